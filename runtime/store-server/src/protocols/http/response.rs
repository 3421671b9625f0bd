//! A builder for the HTTP responses of the routes outside etcd's API.

use bytes::Bytes;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    content_type: &'static str,
    /// Headers in addition to those that every response has.
    headers: Vec<(&'static str, String)>,
    pub(super) body: Bytes,
}

const TEXT: &str = "text/plain; charset=utf-8";

impl Response {
    /// A plain-text response. Adds a final line break if there is none.
    pub(super) fn text(status: u16, text: impl Into<String>) -> Self {
        let mut body = text.into();
        if !body.ends_with('\n') {
            body.push('\n');
        }
        Self { status, content_type: TEXT, headers: Vec::new(), body: body.into() }
    }

    /// A response with status 200 and this body, as `application/octet-stream`.
    pub(super) fn bytes(body: Bytes) -> Self {
        Self { status: 200, content_type: "application/octet-stream", headers: Vec::new(), body }
    }

    /// Changes the content type.
    pub(super) fn with_content_type(self, content_type: &'static str) -> Self {
        Self { content_type, ..self }
    }

    /// Adds a header. The value must not contain line breaks.
    pub(super) fn with_header(mut self, name: &'static str, value: impl ToString) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }

    /// Converts to an HTTP response. `nosniff` keeps browsers from treating a stored value as a page or script.
    pub(super) fn into_http(self) -> http::Response<Bytes> {
        let mut response = http::Response::builder()
            .status(self.status)
            .header("Content-Type", self.content_type)
            .header("Content-Length", self.body.len())
            .header("Cache-Control", "no-store")
            .header("X-Content-Type-Options", "nosniff");
        for (name, value) in self.headers {
            response = response.header(name, value);
        }
        response.body(self.body).expect("names and values are valid")
    }
}
