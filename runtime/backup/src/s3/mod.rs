//! An S3 client that lists, reads, writes and deletes objects. It is configured by the AWS environment variables and
//! profiles.

mod client;
mod credentials;
mod host;
mod network;
mod settings;
mod tls;

use crate::error::{S3ConfigError, UsageError};
use client::{Client, SignedRequest};
use rusty_s3::actions::{CompleteMultipartUploadResponse, CreateMultipartUpload, ListObjectsV2};
use std::{
    fmt,
    io::{self, Read},
    sync::Arc,
};
use ureq::{Body, http::Response};

/// The size of each of the first thousand parts of a multipart upload. The size grows by this amount after every
/// thousand parts, because S3 accepts only 10,000 parts.
const PART_BYTES: usize = 5 << 20;

/// Either the object `key`, or the directory of all objects whose keys begin with `key` and a slash.
#[derive(Clone)]
pub struct S3Path {
    client: Arc<Client>,
    key: String,
}

fn parse<T, E>(response: Response<Body>, parser: impl Fn(&str) -> Result<T, E>) -> io::Result<T> {
    let text = response.into_body().read_to_string().map_err(io::Error::other)?;
    parser(text.trim_start())
        .map_err(|_| io::Error::other(format!("S3 responds with {:?}", text.chars().take(300).collect::<String>())))
}

impl fmt::Display for S3Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.client.name, self.key)
    }
}

impl S3Path {
    /// Parses what follows `s3://`.
    pub fn parse(text: &str) -> Result<Self, UsageError> {
        let usage_error = |reason| UsageError::S3 { path: text.to_owned(), reason };
        let (name, key) = text.split_once('/').unwrap_or((text, ""));
        let key = key.trim_matches('/');
        // A path segment that is empty, `.` or `..` may be normalized away in the URL of an object, but it stays in the
        // prefix of a listing. The listing would then miss the object.
        if key.contains("//") || key.split('/').any(|part| part == "." || part == "..") {
            return Err(usage_error(S3ConfigError::Path));
        }
        Ok(Self { client: Arc::new(Client::new(name).map_err(usage_error)?), key: key.to_owned() })
    }

    pub fn join(&self, name: &str) -> Self {
        let key = if self.key.is_empty() { name.to_owned() } else { format!("{}/{name}", self.key) };
        Self { client: self.client.clone(), key }
    }

    /// The object `name` in the same directory as this object.
    pub fn with_name(&self, name: &str) -> Self {
        let directory = self.key.rsplit_once('/').map_or("", |(directory, _)| directory);
        Self { client: self.client.clone(), key: directory.to_owned() }.join(name)
    }

    /// The names of the objects in this directory.
    pub fn list(&self) -> io::Result<Vec<String>> {
        let client = &self.client;
        let prefix = self.join("").key;
        let mut names = Vec::new();
        let mut token = None::<String>;
        loop {
            let response = client.send(|bucket, credentials| {
                let mut action = bucket.list_objects_v2(credentials);
                action.with_prefix(prefix.as_str());
                action.with_delimiter("/");
                token.iter().for_each(|token| action.with_continuation_token(token.as_str()));
                SignedRequest::new(action)
            })?;
            let page = parse(response, ListObjectsV2::parse_response)?;
            names.extend(page.contents.iter().filter_map(|object| object.key.strip_prefix(&prefix)).map(str::to_owned));
            token = page.next_continuation_token;
            if token.is_none() {
                return Ok(names);
            }
        }
    }

    pub fn open(&self) -> io::Result<impl Read + use<>> {
        let Self { client, key } = self;
        let response = client.send(|bucket, credentials| SignedRequest::new(bucket.get_object(credentials, key)))?;
        Ok(Download(response.into_body().into_reader()))
    }

    pub fn delete(&self) -> io::Result<()> {
        let Self { client, key } = self;
        client.send(|bucket, credentials| SignedRequest::new(bucket.delete_object(credentials, key))).map(drop)
    }
}

/// A reader that gives each error the kind `Other`, so that a broken connection is not mistaken for a corrupted object.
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
                let response = client
                    .send(|bucket, credentials| SignedRequest::new(bucket.create_multipart_upload(credentials, key)))?;
                unset.insert(parse(response, CreateMultipartUpload::parse_response)?.upload_id().to_owned())
            }
        };
        let number = u16::try_from(self.etags.len() + 1).map_err(io::Error::other)?;
        let part = &self.buffer[..length];
        let response = client.send(|bucket, credentials| {
            SignedRequest::with_body(bucket.upload_part(credentials, key, number, id), part)
        })?;
        let etag = response.headers().get("etag").and_then(|etag| etag.to_str().ok());
        self.etags.push(etag.ok_or_else(|| io::Error::other("S3 returned no ETag for an uploaded part"))?.to_owned());
        self.buffer.drain(..length);
        Ok(())
    }

    /// Completes the upload, and returns the length of the object.
    pub fn finish(mut self) -> io::Result<u64> {
        let S3Path { client, key } = &self.path.clone();
        let Some(id) = self.id.clone() else {
            client.send(|bucket, credentials| {
                SignedRequest::with_body(bucket.put_object(credentials, key), &self.buffer)
            })?;
            return Ok(self.length);
        };
        self.send_part(self.buffer.len())?;
        let response = client.send(|bucket, credentials| {
            let action = bucket.complete_multipart_upload(credentials, key, &id, self.etags.iter().map(String::as_str));
            // The only error is a character that XML cannot represent, and `send_part` accepts only printable ASCII.
            let body = action.clone().body().expect("the ETags are valid in XML");
            SignedRequest::with_body(action, body.into_bytes())
        })?;
        // S3 may report the failure of this request with status 200, so the response body must be parsed.
        parse(response, CompleteMultipartUploadResponse::parse)?;
        self.id = None;
        Ok(self.length)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let S3Path { client, key } = &self.path;
        let abort = |id| {
            client.send(|bucket, credentials| SignedRequest::new(bucket.abort_multipart_upload(credentials, key, id)))
        };
        if let Some(Err(error)) = self.id.as_deref().map(abort) {
            tracing::error!("cannot remove the unfinished upload of {}: {error}", self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_a_listing_would_miss_is_rejected() {
        for text in ["bucket/a//b", "bucket/./a", "bucket/a/../b"] {
            assert!(matches!(S3Path::parse(text), Err(UsageError::S3 { reason: S3ConfigError::Path, .. })), "{text}");
        }
    }
}
