//! An S3 client that lists, reads, writes and deletes objects. The usual `AWS_*` environment variables configure it.

use crate::error::{Mistake, S3Mistake};
use rusty_s3::{
    Bucket, Credentials, Method, S3Action, UrlStyle,
    actions::{CompleteMultipartUploadResponse, CreateMultipartUpload, ListObjectsV2},
};
use std::{
    fmt,
    io::{self, Read},
    sync::Arc,
    thread,
    time::Duration,
};
use ureq::{
    Agent, Body,
    http::{Request, Response},
    tls::{Certificate, RootCerts, TlsConfig},
};

/// The size of each of the first thousand parts of a multipart upload. The size grows by this amount after every
/// thousand parts, because S3 accepts only 10,000 parts.
const PART_BYTES: usize = 5 << 20;
/// A request fails after this long without progress.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The delays before the first and the second retry, after a failure of the network or the server.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];
/// How long a signed request is valid. Requests fail if this machine's clock lags the server's by more than this.
const SIGNATURE_TTL: Duration = Duration::from_secs(900);

/// Either the object `key`, or the folder of all objects whose keys begin with `key` and a slash.
#[derive(Clone)]
pub struct S3Path {
    client: Arc<Client>,
    key: String,
}

struct Client {
    agent: Agent,
    bucket: Bucket,
    credentials: Credentials,
}

/// The value of the first of these environment variables that is set and not empty.
fn variable(names: &[&str]) -> Option<String> {
    names.iter().filter_map(|name| std::env::var_os(name)?.into_string().ok()).find(|value| !value.is_empty())
}

impl Client {
    fn new(name: &str) -> Result<Self, S3Mistake> {
        if name.is_empty() {
            return Err(S3Mistake::NoBucket);
        }
        let credentials = Credentials::from_env().ok_or(S3Mistake::NoCredentials)?;
        let region = variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or("us-east-1".to_owned());
        let url = variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
        // A bucket name with dots cannot be part of the host name, because AWS's wildcard certificate would not match.
        let style = if url.is_some() || name.contains('.') { UrlStyle::Path } else { UrlStyle::VirtualHost };
        let url = url.unwrap_or(format!("https://s3.{region}.amazonaws.com"));
        let roots = match url.split_once("://") {
            Some(("http", _)) => Vec::new(),
            Some(("https", _)) => Some(rustls_native_certs::load_native_certs().certs)
                .filter(|roots| !roots.is_empty())
                .ok_or(S3Mistake::NoAuthorities)?,
            _ => return Err(S3Mistake::Scheme),
        };
        let roots: Vec<_> = roots.iter().map(|root| Certificate::from_der(root).to_owned()).collect();
        #[expect(deprecated, reason = "the provider with post-quantum algorithms takes far longer to compile")]
        let tls = TlsConfig::builder()
            .root_certs(RootCerts::new_with_certs(&roots))
            .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .http_status_as_error(false)
            .max_redirects(0)
            .timeout_connect(Some(TIMEOUT))
            .timeout_per_read(Some(TIMEOUT))
            .timeout_per_write(Some(TIMEOUT));
        let invalid = |error| S3Mistake::Url { url: url.clone(), error };
        let endpoint = url.parse().map_err(io::Error::other).map_err(invalid)?;
        let bucket =
            Bucket::new(endpoint, style, name.to_owned(), region).map_err(io::Error::other).map_err(invalid)?;
        Ok(Self { agent: config.build().into(), bucket, credentials })
    }

    /// Signs and sends a request, and retries after a temporary failure. Fails unless the HTTP status means success.
    #[expect(clippy::disallowed_methods, reason = "this thread has nothing else to do")]
    fn send<'a, A: S3Action<'a>>(&self, action: &A, body: &[u8]) -> io::Result<Response<Body>> {
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            let request = Request::builder().method(A::METHOD.to_str()).uri(action.sign(SIGNATURE_TTL).as_str());
            let result = match A::METHOD {
                Method::Put | Method::Post => request.body(body).map(|request| self.agent.run(request)),
                _ => request.body(()).map(|request| self.agent.run(request)),
            };
            let error = match result.map_err(io::Error::other)? {
                Ok(response) if response.status().is_success() => return Ok(response),
                Ok(response) if matches!(response.status().as_u16(), 408 | 429 | 500..) => refusal(response),
                Ok(response) => return Err(refusal(response)),
                Err(error) => io::Error::other(format!("{}: {error}", self.bucket.base_url())),
            };
            thread::sleep(delays.next().ok_or(error)?);
        }
    }
}

fn parse<T, E>(response: Response<Body>, parser: impl Fn(&str) -> Result<T, E>) -> io::Result<T> {
    let text = response.into_body().read_to_string().map_err(io::Error::other)?;
    parser(text.trim_start())
        .map_err(|_| io::Error::other(format!("S3 answers {:?}", text.chars().take(300).collect::<String>())))
}

/// Converts a response with an error status into an error, with advice for common causes.
fn refusal(response: Response<Body>) -> io::Error {
    let (status, text) = (response.status(), response.into_body().read_to_string().unwrap_or_default());
    let details = ["<Code>", "<Message>"].into_iter().filter_map(|tag| text.split_once(tag)?.1.split('<').next());
    let details = details.collect::<Vec<_>>().join(": ");
    let advice = match status.as_u16() {
        301 | 307 | 400 => ". Check AWS_REGION and AWS_ENDPOINT_URL",
        403 => ". Check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and the rights of that key",
        _ => "",
    };
    let kind = if status == 404 { io::ErrorKind::NotFound } else { io::ErrorKind::Other };
    io::Error::new(kind, format!("S3 answers {status} ({}){advice}", details.escape_debug()))
}

impl fmt::Display for S3Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.client.bucket.name(), self.key)
    }
}

impl S3Path {
    /// Parses what follows `s3://`.
    pub fn parse(text: &str) -> Result<Self, Mistake> {
        let mistake = |why| Mistake::S3 { path: text.to_owned(), why };
        let (name, key) = text.split_once('/').unwrap_or((text, ""));
        let key = key.trim_matches('/');
        // A path segment that is empty, `.` or `..` may be normalized away in the URL of an object, but it stays in the
        // prefix of a listing. The listing would then miss the object.
        if key.contains("//") || key.split('/').any(|part| part == "." || part == "..") {
            return Err(mistake(S3Mistake::Path));
        }
        Ok(Self { client: Arc::new(Client::new(name).map_err(mistake)?), key: key.to_owned() })
    }

    pub fn join(&self, name: &str) -> Self {
        let key = if self.key.is_empty() { name.to_owned() } else { format!("{}/{name}", self.key) };
        Self { client: self.client.clone(), key }
    }

    /// The names of the objects in this folder.
    pub fn list(&self) -> io::Result<Vec<String>> {
        let (client, prefix, mut names, mut token) = (&self.client, self.join("").key, Vec::new(), None::<String>);
        loop {
            let mut action = client.bucket.list_objects_v2(Some(&client.credentials));
            action.with_prefix(prefix.as_str());
            action.with_delimiter("/");
            token.into_iter().for_each(|token| action.with_continuation_token(token));
            let page = parse(client.send(&action, b"")?, ListObjectsV2::parse_response)?;
            names.extend(page.contents.iter().filter_map(|object| object.key.strip_prefix(&prefix)).map(str::to_owned));
            token = page.next_continuation_token;
            if token.is_none() {
                return Ok(names);
            }
        }
    }

    pub fn open(&self) -> io::Result<impl Read + use<>> {
        let Self { client, key } = self;
        let response = client.send(&client.bucket.get_object(Some(&client.credentials), key), b"")?;
        Ok(Download(response.into_body().into_reader()))
    }

    pub fn delete(&self) -> io::Result<()> {
        let Self { client, key } = self;
        client.send(&client.bucket.delete_object(Some(&client.credentials), key), b"").map(drop)
    }
}

/// A reader that gives each error the kind `Other`, so that a broken connection is not mistaken for a damaged object.
struct Download<R>(R);

impl<R: Read> Read for Download<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(io::Error::other)
    }
}

/// An object that is being uploaded. Only the current part is kept in memory. The object appears in S3 only when it is
/// complete.
pub struct Upload {
    path: S3Path,
    buffer: Vec<u8>,
    /// The id of the multipart upload, while one is in progress.
    id: Option<String>,
    etags: Vec<String>,
    length: u64,
}

impl Upload {
    pub fn new(path: S3Path) -> Self {
        Self { path, buffer: Vec::new(), id: None, etags: Vec::new(), length: 0 }
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.buffer.extend_from_slice(bytes);
        self.length += bytes.len() as u64;
        loop {
            let length = PART_BYTES * (1 + self.etags.len() / 1000);
            if self.buffer.len() <= length {
                return Ok(());
            }
            self.send_part(length)?;
        }
    }

    fn send_part(&mut self, length: usize) -> io::Result<()> {
        let S3Path { client, key } = &self.path;
        let id = match &mut self.id {
            Some(id) => id,
            unset @ None => {
                let response =
                    client.send(&client.bucket.create_multipart_upload(Some(&client.credentials), key), b"")?;
                unset.insert(parse(response, CreateMultipartUpload::parse_response)?.upload_id().to_owned())
            }
        };
        let number = u16::try_from(self.etags.len() + 1).map_err(io::Error::other)?;
        let action = client.bucket.upload_part(Some(&client.credentials), key, number, id);
        let response = client.send(&action, &self.buffer[..length])?;
        let etag = response.headers().get("etag").and_then(|etag| etag.to_str().ok());
        self.etags.push(etag.ok_or_else(|| io::Error::other("S3 returned no ETag for an uploaded part"))?.to_owned());
        self.buffer.drain(..length);
        Ok(())
    }

    /// Completes the upload, and returns the length of the object.
    pub fn finish(mut self) -> io::Result<u64> {
        let S3Path { client, key } = &self.path.clone();
        let Some(id) = self.id.clone() else {
            client.send(&client.bucket.put_object(Some(&client.credentials), key), &self.buffer)?;
            return Ok(self.length);
        };
        self.send_part(self.buffer.len())?;
        let etags = self.etags.iter().map(String::as_str);
        let action = client.bucket.complete_multipart_upload(Some(&client.credentials), key, &id, etags);
        // S3 may report the failure of this request with status 200, so the response body must be parsed.
        parse(client.send(&action, action.clone().body().as_bytes())?, CompleteMultipartUploadResponse::parse)?;
        self.id = None;
        Ok(self.length)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let S3Path { client, key } = &self.path;
        let abort = |id| client.send(&client.bucket.abort_multipart_upload(Some(&client.credentials), key, id), b"");
        if let Some(Err(error)) = self.id.as_deref().map(abort) {
            tracing::error!("cannot remove the unfinished upload of {}: {error}", self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_a_listing_would_miss_is_refused() {
        for text in ["bucket/a//b", "bucket/./a", "bucket/a/../b"] {
            assert!(matches!(S3Path::parse(text), Err(Mistake::S3 { why: S3Mistake::Path, .. })), "{text}");
        }
    }
}
