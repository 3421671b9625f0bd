//! Tests what SeaweedFS cannot cover: the sources of credentials, the host names of AWS, and the rules that only AWS
//! enforces. One fake server plays all AWS services. It is also the HTTPS proxy, so that requests for the host names of
//! AWS reach it. It does not check signatures.

use crate::fixture::{
    Cluster,
    archive::Archive,
    backups::{incompressible_bytes, unformatted_cluster},
    certificates::write_certificates,
    exit_code_and_output,
};
use rustls::{
    ServerConfig, ServerConnection, StreamOwned,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use std::{
    collections::BTreeMap,
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    net::TcpListener,
    sync::{Arc, Mutex},
    thread,
};

const FAR_FUTURE: &str = "2099-01-01T00:00:00Z";
/// The exit code and the error message if the listing succeeds and finds the bucket empty.
const EMPTY_BUCKET_RESULT: (i32, &str) = (2, "holds no archive");

struct Request {
    method: String,
    /// Begins with `https://` if the request came through the proxy.
    url: String,
    /// The request line and the headers, in lower case.
    headers: String,
    body: Vec<u8>,
}

#[derive(Default)]
struct FakeAwsState {
    /// The URL of each request to S3.
    requests: Vec<String>,
    objects: BTreeMap<String, Vec<u8>>,
    /// How many keys the container's credential agent has issued.
    issued_keys: usize,
    expiry: &'static str,
    /// The agent fails after it has issued this many keys.
    issued_keys_max: usize,
    expired_key: &'static str,
}

fn error_response(status: u16, code: &str) -> (u16, Vec<u8>) {
    (status, format!("<Error><Code>{code}</Code><Region>eu-west-1</Region></Error>").into())
}

fn json_key(id: &str, expiry: &str) -> String {
    let rest = r#""Version": 1, "Code": "Success", "SecretAccessKey": "s", "Token": "t", "SessionToken": "t""#;
    format!(r#"{{"AccessKeyId": "{id}", "Expiration": "{expiry}", {rest}}}"#)
}

fn role_key(action: &str) -> String {
    let key = format!("<AccessKeyId>KeyFrom{action}</AccessKeyId><SecretAccessKey>s</SecretAccessKey>");
    let key =
        format!("<Credentials>{key}<SessionToken>t</SessionToken><Expiration>{FAR_FUTURE}</Expiration></Credentials>");
    format!("<{action}Response><{action}Result>{key}</{action}Result></{action}Response>")
}

fn xml_response(name: &str, content: &str) -> (u16, Vec<u8>) {
    (200, format!(r#"<{name} xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{content}</{name}>"#).into())
}

impl FakeAwsState {
    fn respond(&mut self, request: Request) -> (u16, Vec<u8>) {
        let Request { url, headers, body, .. } = &request;
        let has_token = headers.contains("x-aws-ec2-metadata-token: session");
        let text = if url.contains("X-Amz-Signature=") {
            return self.respond_as_s3(request);
        } else if url.ends_with("/latest/api/token") {
            "session".to_owned()
        } else if url.ends_with("/security-credentials/") && has_token {
            "role".to_owned()
        } else if url.ends_with("/security-credentials/role") && has_token {
            json_key("instance", FAR_FUTURE)
        } else if url.ends_with("/agent")
            && headers.contains("authorization: pod")
            && self.issued_keys < self.issued_keys_max
        {
            self.issued_keys += 1;
            json_key(&format!("container{}", self.issued_keys), self.expiry)
        } else if url.starts_with("https://sts.") && String::from_utf8_lossy(body).contains("WebIdentityToken=pod") {
            role_key("AssumeRoleWithWebIdentity")
        } else if url.starts_with("https://sts.") && headers.contains("credential=named/") {
            role_key("AssumeRole")
        } else if url.starts_with("https://portal.sso.") && headers.contains("bearer_token: login") {
            let key =
                r#""accessKeyId": "sso", "secretAccessKey": "s", "sessionToken": "t", "expiration": 4000000000000"#;
            format!(r#"{{"roleCredentials": {{{key}}}}}"#)
        } else {
            return error_response(403, "AccessDenied");
        };
        (200, text.into())
    }

    /// The bucket is in `eu-west-1`, and has Object Lock.
    fn respond_as_s3(&mut self, Request { method, url, headers, body }: Request) -> (u16, Vec<u8>) {
        self.requests.push(url.clone());
        let (path, query) = url.split_once('?').unwrap();
        if !query.contains("%2Feu-west-1%2F") {
            return error_response(400, "AuthorizationQueryParametersError");
        } else if query.contains(&format!("Credential={}%2F", self.expired_key)) {
            return error_response(400, "ExpiredToken");
        }
        match &*method {
            "PUT" if !headers.contains("content-md5: ") => error_response(400, "InvalidRequest"),
            "PUT" => {
                self.objects.entry(path.to_owned()).or_default().extend(body);
                (200, Vec::new())
            }
            "POST" if query.contains("uploadId=") => xml_response("CompleteMultipartUploadResult", "<ETag>e</ETag>"),
            "POST" => xml_response("InitiateMultipartUploadResult", "<UploadId>1</UploadId>"),
            _ if query.contains("list-type=") => xml_response("ListBucketResult", ""),
            _ => self.objects.get(path).map_or(error_response(404, "NoSuchKey"), |content| (200, content.clone())),
        }
    }
}

/// Responds to one request. Returns false if that was a `CONNECT` request, so that the connection is now a tunnel.
fn serve(stream: &mut (impl Read + Write), scheme: &str, state: &Mutex<FakeAwsState>) -> io::Result<bool> {
    let mut reader = BufReader::new(&mut *stream);
    let mut head = String::new();
    while reader.read_line(&mut head)? > 2 {}
    let [method, target, ..] = head.split(' ').collect::<Vec<_>>()[..] else { return Ok(true) };
    if method == "CONNECT" {
        return stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").map(|()| false);
    }
    let headers = head.to_lowercase();
    let header = |name| headers.lines().find_map(|line| line.strip_prefix(name));
    let mut body = vec![0; header("content-length: ").map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;
    let url = format!("{scheme}://{}{target}", header("host: ").unwrap());
    let (status, body) = state.lock().unwrap().respond(Request { method: method.to_owned(), url, headers, body });
    write!(stream, "HTTP/1.1 {status} X\r\nConnection: close\r\nETag: e\r\nContent-Length: {}\r\n\r\n", body.len())?;
    stream.write_all(&body).and_then(|()| stream.flush()).map(|()| true)
}

const CONFIG: &str = "\
[default]
region = eu-west-1
[profile process]
credential_process = cat key.json
[profile broken]
credential_process = false
[profile role]
role_arn = arn:aws:iam::123456789012:role/backup
source_profile = named
region = eu-west-1
[profile sso]
sso_start_url = start
sso_region = eu-west-1
sso_account_id = 123456789012
sso_role_name = backup
[profile hosted]
endpoint_url = https://s3.example
ca_bundle = ca
s3 =
  addressing_style = virtual
[profile listed]
endpoint_url = https://wrong.example
services = ours
[services ours]
sts =
  endpoint_url = https://wrong.example
s3 =
  endpoint_url = https://s3.example/listed
";

struct Aws {
    url: String,
    state: Arc<Mutex<FakeAwsState>>,
    /// Its root directory is the home directory and the working directory of all commands.
    machine: Cluster,
}

impl Aws {
    fn start(machine: Cluster) -> Self {
        let home = machine.root.path();
        let names = "*.s3.us-east-1.amazonaws.com *.s3.eu-west-1.amazonaws.com *.eu-west-1.amazonaws.com \
                     sts.amazonaws.com portal.sso.eu-west-1.amazonaws.com s3.example bucket.s3.example";
        write_certificates(home, names.split(' ').map(str::to_owned).collect());
        fs::create_dir_all(home.join(".aws/sso/cache")).unwrap();
        let login = format!(r#"{{"accessToken": "login", "expiresAt": "{FAR_FUTURE}"}}"#);
        let keys = |profile| format!("[{profile}]\naws_access_key_id = {profile}\naws_secret_access_key = s\n");
        for (name, text) in [
            (".aws/config", CONFIG),
            (".aws/credentials", &keys("named")),
            // The name is the SHA-1 of the start URL.
            (".aws/sso/cache/2b020927d3c6eb407223a1baa3d6ce3597a3f88d.json", &login),
            ("mounted", &keys("default")),
            ("key.json", &json_key("process", FAR_FUTURE)),
            ("token", "pod"),
        ] {
            fs::write(home.join(name), text).unwrap();
        }
        let chain = vec![CertificateDer::from_pem_file(home.join("cert")).unwrap()];
        #[expect(deprecated, reason = "the provider with post-quantum algorithms takes far longer to compile")]
        let tls = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let tls =
            Arc::new(tls.with_single_cert(chain, PrivateKeyDer::from_pem_file(home.join("key")).unwrap()).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let state = Arc::new(Mutex::new(FakeAwsState {
            expiry: FAR_FUTURE,
            issued_keys_max: usize::MAX,
            ..FakeAwsState::default()
        }));
        let aws = Self { url: format!("http://{}", listener.local_addr().unwrap()), state: state.clone(), machine };
        thread::spawn(move || {
            for mut socket in listener.incoming().flatten() {
                if serve(&mut socket, "http", &state).is_ok_and(|is_done| !is_done) {
                    let mut stream = StreamOwned::new(ServerConnection::new(tls.clone()).unwrap(), socket);
                    _ = serve(&mut stream, "https", &state);
                }
            }
        });
        aws
    }

    /// Runs `ios` as if on an EC2 instance, and asserts its exit code and a part of its output. `variables` holds
    /// environment variables as `NAME=VALUE`, separated by spaces. A value that starts with `URL` refers to the fake
    /// server. Returns the URLs of the command's requests to S3.
    #[track_caller]
    fn run(&self, line: &str, variables: &str, (expected_code, expected_text): (i32, &str)) -> Vec<String> {
        let home = self.machine.root.path().display();
        // Nothing listens at the proxy for plain HTTP.
        let defaults =
            "https_proxy=URL http_proxy=http://127.0.0.1:1 AWS_CA_BUNDLE=ca AWS_EC2_METADATA_SERVICE_ENDPOINT=URL/";
        let assignments = format!("HOME={home} {defaults} {variables}").replace("=URL", &format!("={}", self.url));
        let inherited = std::env::vars().map(|(name, _)| name);
        let inherited = inherited.filter(|name| name.to_lowercase().ends_with("_proxy"));
        let mut command =
            Archive { target: "s3://bucket/ios".into(), variables: Vec::new() }.command(&self.machine, line);
        inherited.for_each(|name| _ = command.env_remove(name));
        let (code, text) = exit_code_and_output(
            command.envs(assignments.split(' ').filter_map(|assignment| assignment.split_once('='))),
        );
        assert!(code == expected_code && text.contains(expected_text), "{variables}: exit {code}: {text}");
        std::mem::take(&mut self.state.lock().unwrap().requests)
    }

    #[track_caller]
    fn list(&self, variables: &str, expected: (i32, &str)) -> Vec<String> {
        self.run("backup inspect TARGET", variables, expected)
    }
}

const CREDENTIAL_VARIABLES: &str = "AWS_ACCESS_KEY_ID=variables AWS_SECRET_ACCESS_KEY=s";
const WEB_IDENTITY_VARIABLES: &str =
    "AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=arn:aws:iam::123456789012:role/pod";
const CONTAINER_VARIABLES: &str =
    "AWS_CONTAINER_CREDENTIALS_FULL_URI=URL/agent AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=token";

fn key_of(url: &str) -> &str {
    url.split_once("X-Amz-Credential=").unwrap().1.split('%').next().unwrap()
}

#[test]
fn each_source_of_credentials_takes_precedence_over_the_later_ones() {
    let aws = Aws::start(unformatted_cluster(1));
    let mut variables = String::new();
    for (added, key, has_token) in [
        ("AWS_ACCESS_KEY_ID=", "instance", true),
        (CONTAINER_VARIABLES, "container1", true),
        ("AWS_SHARED_CREDENTIALS_FILE=mounted", "default", false),
        ("AWS_SHARED_CREDENTIALS_FILE= AWS_PROFILE=named", "named", false),
        ("AWS_PROFILE=process", "process", true),
        ("AWS_PROFILE=sso", "sso", true),
        (WEB_IDENTITY_VARIABLES, "KeyFromAssumeRoleWithWebIdentity", true),
        ("AWS_PROFILE=role", "KeyFromAssumeRole", true),
        (CREDENTIAL_VARIABLES, "variables", false),
        ("AWS_SESSION_TOKEN=t", "variables", true),
    ] {
        variables = format!("{variables} {added}");
        let url = aws.list(&variables, EMPTY_BUCKET_RESULT).pop().unwrap();
        assert_eq!((key_of(&url), url.contains("X-Amz-Security-Token=t&")), (key, has_token), "{added}");
    }
}

#[test]
fn a_source_that_fails_is_named_and_the_role_of_the_instance_is_not_used() {
    let aws = Aws::start(unformatted_cluster(1));
    for (variables, exit, part) in [
        ("AWS_ACCESS_KEY_ID=id", 1, "AWS_SECRET_ACCESS_KEY: only one of them is set"),
        ("AWS_PROFILE=broken", 1, "the profile broken: credential process failed"),
        ("AWS_PROFILE=name", 2, "the profile name, which is not in"),
        ("AWS_SHARED_CREDENTIALS_FILE=.aws", 2, "cannot read .aws"),
        ("AWS_CONFIG_FILE=token", 2, "token"),
        (&format!("{WEB_IDENTITY_VARIABLES} AWS_WEB_IDENTITY_TOKEN_FILE=lost"), 1, "file: lost"),
        (&format!("{WEB_IDENTITY_VARIABLES} AWS_WEB_IDENTITY_TOKEN_FILE=mounted"), 1, "AccessDenied"),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI=URL/agent", 1, "the role of this container"),
        ("AWS_EC2_METADATA_DISABLED=true", 2, "no credentials. Set AWS_ACCESS_KEY_ID"),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT=http://127.0.0.1:1", 2, "no credentials. Set AWS_ACCESS_KEY_ID"),
        ("AWS_CA_BUNDLE=token", 2, "token: the file holds no certificate"),
        ("AWS_S3_ADDRESSING_STYLE=host", 2, "expected auto, path or virtual"),
        ("https_proxy=what://", 2, "HTTPS_PROXY"),
    ] {
        assert_eq!(aws.list(variables, (exit, part)), [""; 0]);
    }
}

#[test]
fn variables_and_profiles_say_where_the_bucket_is() {
    let aws = Aws::start(unformatted_cluster(1));
    let in_region = |region| format!("https://bucket.s3.{region}.amazonaws.com/");
    let custom_endpoint = "AWS_ENDPOINT_URL=https://s3.example";
    for (variables, expected) in [
        ("", vec![in_region("eu-west-1")]),
        ("AWS_REGION=us-east-1", vec![in_region("us-east-1"), in_region("eu-west-1")]),
        ("AWS_S3_ADDRESSING_STYLE=path", vec!["https://s3.eu-west-1.amazonaws.com/bucket/".into()]),
        (custom_endpoint, vec!["https://s3.example/bucket/".into()]),
        (
            &format!("{custom_endpoint} AWS_ENDPOINT_URL_S3=URL NO_PROXY=127.0.0.1"),
            vec![format!("{}/bucket/", aws.url)],
        ),
        ("AWS_PROFILE=hosted AWS_REGION=eu-west-1 AWS_CA_BUNDLE=", vec!["https://bucket.s3.example/".into()]),
        ("AWS_PROFILE=listed AWS_DEFAULT_REGION=eu-west-1", vec!["https://s3.example/listed/bucket/".into()]),
    ] {
        let urls = aws.list(&format!("{CREDENTIAL_VARIABLES} {variables}"), EMPTY_BUCKET_RESULT);
        assert_eq!(urls.iter().map(|url| url.split('?').next().unwrap()).collect::<Vec<_>>(), expected, "{variables}");
    }
}

#[test]
fn a_key_is_renewed_when_it_expires_or_is_rejected() {
    let aws = Aws::start(Cluster::start(1, ""));
    aws.machine.ios(&["put", "a", "1"]);
    let keys = |state: FakeAwsState| {
        *aws.state.lock().unwrap() = state;
        let urls = aws.run("backup TARGET", CONTAINER_VARIABLES, (0, "revision 2"));
        urls.iter().map(|url| key_of(url).to_owned()).collect::<Vec<_>>()
    };
    let lasting = || FakeAwsState { expiry: FAR_FUTURE, issued_keys_max: usize::MAX, ..FakeAwsState::default() };
    assert_eq!(keys(lasting()), ["container1"; 2], "the backup is written and read back");
    assert_eq!(
        keys(FakeAwsState { expired_key: "container1", ..lasting() }),
        ["container1", "container2", "container2"]
    );
    // By the clock of this machine these keys have expired, but the server still accepts them.
    let expiry = "2001-01-01T00:00:00Z";
    let renewed = keys(FakeAwsState { expiry, ..lasting() });
    assert_ne!(renewed[0], renewed[1]);
    assert_eq!(keys(FakeAwsState { expiry, issued_keys_max: 1, ..lasting() }), ["container1"; 2], "the agent fails");
}

#[test]
fn a_bucket_with_object_lock_takes_a_backup_in_parts() {
    let aws = Aws::start(Cluster::start(1, ""));
    let store = super::client(&aws.machine);
    (0..6).for_each(|key| _ = store.put(key.to_string(), incompressible_bytes(key, 1 << 20)).unwrap());
    let urls = aws.run("backup TARGET", CREDENTIAL_VARIABLES, (0, "revision 7"));
    assert_eq!(urls.iter().filter(|url| url.contains("partNumber=")).count(), 2);
}
