//! Signs and sends the requests for one bucket, and explains their failures.

use super::{
    credentials::{self, CredentialsError, Key},
    network::Route,
    settings::Settings,
};
use crate::error::S3ConfigError;
use base64::{Engine, prelude::BASE64_STANDARD};
use md5::{Digest, Md5};
use rusty_s3::{Bucket, Credentials, Method, S3Action};
use std::{
    borrow::Cow,
    io,
    sync::{Mutex, PoisonError},
    thread,
    time::Duration,
};
use ureq::{
    Agent, Body,
    http::{Request, Response, StatusCode},
};

/// The delays before the first and the second retry, after a failure of the network or the server.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];
/// How long a signed request is valid. Requests fail if this machine's clock lags the server's by more than this.
const SIGNATURE_TTL: Duration = Duration::from_secs(900);

pub struct Client {
    pub name: String,
    settings: &'static Settings,
    /// The bucket's address and the HTTP agent for it. They are replaced if the server says that the bucket is in
    /// another region.
    server: Mutex<(Bucket, Agent)>,
}

/// A request that is ready to be sent.
pub struct SignedRequest<'b> {
    method: Method,
    url: String,
    body: Cow<'b, [u8]>,
    checksum: Option<String>,
}

impl<'b> SignedRequest<'b> {
    pub fn new<'a, A: S3Action<'a>>(action: A) -> Self {
        Self { method: A::METHOD, url: action.sign(SIGNATURE_TTL).into(), body: Cow::Borrowed(b""), checksum: None }
    }

    /// Adds an MD5 checksum of the body. A bucket with Object Lock requires it, and any server uses it to reject a body
    /// that was corrupted in transit.
    pub fn with_body<'a>(mut action: impl S3Action<'a>, body: impl Into<Cow<'b, [u8]>>) -> Self {
        let body = body.into();
        let checksum = BASE64_STANDARD.encode(Md5::digest(&body));
        action.headers_mut().insert("content-md5", checksum.clone());
        Self { body, checksum: Some(checksum), ..Self::new(action) }
    }

    fn run(&self, agent: &Agent) -> Result<Response<Body>, ureq::Error> {
        let request = Request::builder().method(self.method.to_str()).uri(&self.url);
        let request = self.checksum.iter().fold(request, |request, sum| request.header("content-md5", sum));
        match self.method {
            Method::Put | Method::Post => agent.run(request.body(&self.body[..])?),
            _ => agent.run(request.body(())?),
        }
    }
}

fn server(settings: &Settings, name: &str, region: &str) -> Result<(Bucket, Agent), S3ConfigError> {
    let bucket = settings.bucket(name, region)?;
    let url = bucket.base_url().to_string();
    let uri = url.parse().map_err(|error| S3ConfigError::Url { url, error: io::Error::other(error) })?;
    Ok((bucket, settings.network.agent(&uri, Route::Remote)?))
}

impl Client {
    pub fn new(name: &str) -> Result<Self, S3ConfigError> {
        if name.is_empty() {
            return Err(S3ConfigError::NoBucket);
        }
        let settings = Settings::of_process()?;
        let server = Mutex::new(server(settings, name, &settings.region)?);
        match credentials::current(&settings.network) {
            Err(error @ CredentialsError::NoSource(_)) => Err(S3ConfigError::NoCredentials(error.to_string())),
            // A source of credentials that fails now may recover. If it does not, each request reports the error.
            Ok(_) | Err(CredentialsError::Failed(..)) => Ok(Self { name: name.to_owned(), settings, server }),
        }
    }

    /// Sends the request that `sign` builds. Retries after a temporary failure, once with a new key, and once in
    /// another region. Fails unless the HTTP status means success.
    #[expect(clippy::disallowed_methods, reason = "this thread has nothing else to do")]
    pub fn send<'b>(
        &self,
        sign: impl Fn(&Bucket, Option<&Credentials>) -> SignedRequest<'b>,
    ) -> io::Result<Response<Body>> {
        let network = &self.settings.network;
        let lock = || self.server.lock().unwrap_or_else(PoisonError::into_inner);
        let mut delays = RETRY_DELAYS.into_iter();
        let mut may_change_region = true;
        let mut may_renew = true;
        loop {
            let key = credentials::current(network).map_err(io::Error::other)?;
            let (bucket, agent) = lock().clone();
            let rejection = match sign(&bucket, Some(&key.credentials)).run(&agent) {
                Ok(response) if response.status().is_success() => return Ok(response),
                Ok(response) => Rejection::of(response),
                Err(error) => {
                    let error = io::Error::other(format!("{}: {}", bucket.base_url(), network.describe(&error)));
                    thread::sleep(delays.next().ok_or(error)?);
                    continue;
                }
            };
            let error = rejection.explain(&bucket, &key);
            if let Some(region) =
                rejection.region.as_ref().filter(|region| may_change_region && *region != bucket.region())
            {
                may_change_region = false;
                *lock() = server(self.settings, &self.name, region).map_err(io::Error::other)?;
            } else if may_renew && rejection.is_about_key() {
                may_renew = false;
                if !credentials::replace(&key, network)
                    .map_err(|renewal_error| io::Error::other(format!("{error}; {renewal_error}")))?
                {
                    return Err(error);
                }
            } else {
                thread::sleep(delays.next().filter(|_| rejection.is_temporary()).ok_or(error)?);
            }
        }
    }
}

/// A response with an error status.
struct Rejection {
    status: StatusCode,
    code: String,
    message: String,
    /// The region of the bucket, if the server names it.
    region: Option<String>,
}

impl Rejection {
    fn of(response: Response<Body>) -> Self {
        let (head, mut body) = response.into_parts();
        let text = body.read_to_string().unwrap_or_default();
        let field = |tag| text.split_once(tag)?.1.split('<').next();
        let region =
            head.headers.get("x-amz-bucket-region").and_then(|value| value.to_str().ok()).or(field("<Region>"));
        // The region is validated, because it becomes part of a host name.
        let is_name =
            |name: &&str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let [code, message] = ["<Code>", "<Message>"].map(|tag| field(tag).unwrap_or("").escape_debug().to_string());
        Self { status: head.status, code, message, region: region.filter(is_name).map(str::to_owned) }
    }

    fn is_about_key(&self) -> bool {
        matches!(self.status.as_u16(), 401 | 403)
            || ["ExpiredToken", "InvalidToken", "TokenRefreshRequired"].contains(&&*self.code)
    }

    fn is_temporary(&self) -> bool {
        matches!(self.status.as_u16(), 408 | 429 | 500..) || ["RequestTimeout", "BadDigest"].contains(&&*self.code)
    }

    fn explain(&self, bucket: &Bucket, key: &Key) -> io::Error {
        let Self { status, code, message, .. } = self;
        let url = bucket.base_url();
        let is_about_time = code == "RequestTimeTooSkewed" || message.starts_with("Request has expired");
        let mut kind = io::ErrorKind::Other;
        let mut hint = String::new();
        if code == "NoSuchBucket" {
            hint = format!(". There is no bucket {} at {url}. Create it, or correct its name", bucket.name());
        } else if is_about_time || message.starts_with("Request is not") {
            hint = ". Check the clock of this machine".to_owned();
        } else if self.is_about_key() {
            hint = format!(". Check {key}, and its permissions for the bucket {}", bucket.name());
        } else if status.is_redirection() || code.starts_with("Authorization") || code.is_empty() && *status == 400 {
            hint = format!(". Check AWS_REGION and AWS_ENDPOINT_URL, which lead to {url} in {}", bucket.region());
        } else if *status == 404 {
            kind = io::ErrorKind::NotFound;
        }
        io::Error::new(kind, format!("S3 responds with {status} ({code}: {message}){hint}"))
    }
}
