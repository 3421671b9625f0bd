//! One HTTP request that is not a gRPC call, and its response. HTTP/1.1 and HTTP/2 share this code, so both give the
//! same responses.
//!
//! A request to the JSON gateway becomes a call. The driver responds to all other requests.

use crate::{
    browsers::{self, HttpRules},
    calls::credentials_of,
    error::{self, Code, Error},
    grpc::CallOptions,
    json::{self, Encoder, Method},
    limits::{UNAUTHENTICATED_BYTES_MAX, pop_and_shrink},
    rejections::Limit,
    services,
    transport::{Event, ReplyPart},
};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, ALLOW, CONTENT_TYPE,
        VARY, WWW_AUTHENTICATE,
    },
};
use iosdb_core::{service::Access, work::Work};
use serde_json::json;
use std::collections::VecDeque;

/// Largest body of a request at the monitoring address. No request there needs a body. A small body is accepted anyway,
/// so that a client that calls this address by mistake can be told the right address.
pub(crate) const MONITORING_BODY_MAX: usize = 1 << 10;

/// A JSON body with at most this many [elements](json::count_elements) (objects and fields) is decoded at once. A
/// larger body is costly to decode, so it is decoded only after its caller is checked.
const SIMPLE_ELEMENTS_MAX: usize = 64;

/// Maximum number of headers in a request. `hyper` has the same limit for HTTP/1.1.
pub(crate) const HEADER_COUNT_MAX: usize = 100;

/// The size of a request's head in memory. This can exceed the bytes received, because HTTP/2 can encode a
/// header in one byte.
pub(crate) fn head_bytes(head: &http::request::Parts) -> usize {
    // An estimate of the memory that each header needs in addition to its name and value.
    const ENTRY_BYTES: usize = 160;
    let headers = head.headers.iter().map(|(name, value)| ENTRY_BYTES + name.as_str().len() + value.len());
    let target = head.uri.path_and_query().map_or(0, |target| target.as_str().len());
    let authority = head.uri.authority().map_or(0, |authority| authority.as_str().len());
    head.method.as_str().len() + authority + target + headers.sum::<usize>()
}

/// The part of a request's body that has arrived.
#[derive(Default)]
pub(crate) struct PartialBody {
    bytes: Vec<u8>,
    /// The response to a rejected request. Once this is set, the rest of the body is discarded. The response is sent
    /// only after the whole body has arrived, because many clients would see an earlier response as a broken
    /// connection.
    rejection: Option<Box<Response<Bytes>>>,
}

impl PartialBody {
    /// Appends `data`. Returns an [`Event::LongBody`] when the body first exceeds [`UNAUTHENTICATED_BYTES_MAX`].
    pub fn push(&mut self, stream: u32, head: &http::request::Parts, data: &[u8]) -> Option<Event> {
        let was_short = self.bytes.len() <= UNAUTHENTICATED_BYTES_MAX;
        if self.rejection.is_none() {
            self.bytes.extend_from_slice(data);
        }
        (was_short && self.bytes.len() > UNAUTHENTICATED_BYTES_MAX).then(|| Event::LongBody {
            stream,
            credentials: credentials_of(&head.headers),
            is_json: json::find(&head.uri).is_some(),
        })
    }

    pub fn reject(&mut self, response: Response<Bytes>) {
        *self = Self { bytes: Vec::new(), rejection: Some(Box::new(response)) };
    }

    pub fn buffered_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Takes the complete body, or the response if the request was rejected.
    pub fn take(&mut self) -> Result<Bytes, Box<Response<Bytes>>> {
        self.rejection.take().map_or_else(|| Ok(std::mem::take(&mut self.bytes).into()), Err)
    }
}

/// The buffered part of the response to one request.
#[derive(Default)]
pub(crate) struct Exchange {
    /// The status and the headers.
    pub head: Option<Response<()>>,
    has_queued_head: bool,
    /// The origin of another site whose page may read the response (CORS).
    origin: Option<HeaderValue>,
    /// Parts of the body. Each comes with the number of protobuf bytes that it was converted from, which the transport
    /// reports as consumed once the part is sent. The number is 0 for a body that is queued as a whole.
    pub parts: VecDeque<(Bytes, usize)>,
    /// Whether the last part of the body has been queued.
    pub is_complete: bool,
    /// The length of the body, if it is known in advance. It is `None` for a streaming reply, so that each line of
    /// JSON is sent as its own HTTP chunk.
    pub length: Option<usize>,
    /// The method being called, until its response is complete.
    method: Option<&'static Method>,
    /// Parts of the reply that wait for [`Exchange::render`].
    unrendered: VecDeque<ReplyPart>,
    pub unrendered_bytes: usize,
    /// The result of the call, which is kept here until all of `unrendered` has been rendered.
    result: Option<Result<(), Error>>,
    /// The JSON encoder for a reply message that arrives in parts.
    encoder: Encoder,
    /// JSON that is not in `parts` yet, and the length of its protobuf form.
    pending_json: (Vec<u8>, usize),
}

impl Exchange {
    /// Starts to serve a complete request.
    pub fn serve(&mut self, stream: u32, request: Request<Bytes>, http_rules: &HttpRules, events: &mut Vec<Event>) {
        self.origin = http_rules.listed_origin(&request).cloned();
        if let Some(response) = response_from_http_rules(&request, http_rules) {
            return self.respond(response);
        }
        let Some(method) = json::find(request.uri()) else {
            return events.push(Event::Request { stream, request });
        };
        match decode(method, &request, http_rules) {
            Ok((method, messages)) => {
                let credentials = credentials_of(request.headers());
                let undecoded = messages.is_none().then_some(method);
                events.push(self.open_call(stream, method, request.headers(), credentials, undecoded));
                let messages = messages.unwrap_or_else(|| vec![request.into_body()]);
                events.extend(messages.into_iter().map(|message| Event::Message { stream, message }));
                events.push(Event::End { stream });
            }
            Err(response) => self.respond(response),
        }
    }

    /// Makes this exchange render the replies of `method`. Returns the event that starts the call.
    pub fn open_call(
        &mut self,
        stream: u32,
        method: &'static Method,
        headers: &HeaderMap,
        credentials: Option<HeaderValue>,
        undecoded: Option<&'static Method>,
    ) -> Event {
        self.method = Some(method);
        // etcd's gateway forwards headers with the prefix `grpc-metadata-` as gRPC metadata.
        let options = CallOptions::new(headers, "grpc-metadata-hasleader");
        // A script in a browser cannot set `User-Agent`, so `X-User-Agent` is accepted too, as in gRPC-Web.
        let user_agent = ["x-user-agent", "user-agent"].iter().find_map(|name| headers.get(*name)).cloned();
        Event::Open { stream, path: method.path.clone(), user_agent, credentials, options, undecoded }
    }

    /// Whether the request is a call that has not ended.
    pub fn has_active_call(&self) -> bool {
        self.method.is_some() && self.result.is_none()
    }

    /// Bytes of the response that wait for the transport.
    pub fn buffered_bytes(&self) -> usize {
        self.unrendered_bytes + self.pending_json.0.len() + self.parts.iter().map(|(part, _)| part.len()).sum::<usize>()
    }

    /// Rejects a request whose body is longer than `max`.
    pub fn reject_long_body(&mut self, max: usize) {
        let message = format!("a body may have at most {max} bytes");
        let error = match max {
            MONITORING_BODY_MAX => Error::with_text(Code::InvalidArgument, message),
            _ => Error::limit_exceeded(Code::InvalidArgument, Limit::MaxRequestBytes, message),
        };
        self.respond(rejection(StatusCode::PAYLOAD_TOO_LARGE, &error));
    }

    /// Rejects a request with more than [`HEADER_COUNT_MAX`] headers.
    pub fn reject_many_headers(&mut self) {
        let error =
            Error::with_text(Code::InvalidArgument, format!("a request may have at most {HEADER_COUNT_MAX} headers"));
        self.respond(rejection(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, &error));
    }

    /// Responds with a whole body.
    pub fn respond(&mut self, response: Response<Bytes>) {
        let (head, body) = response.into_parts();
        self.length = (!self.has_queued_head).then_some(body.len());
        self.queue_head(Response::from_parts(head, ()));
        self.parts.push_back((body, 0));
        self.is_complete = true;
    }

    /// Queues the head of the response, unless it was queued before.
    fn queue_head(&mut self, mut head: Response<()>) {
        if !self.has_queued_head {
            if let Some(origin) = self.origin.take() {
                head.headers_mut().extend([
                    (ACCESS_CONTROL_ALLOW_ORIGIN, origin),
                    (ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST, PUT, DELETE")),
                    (ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("authorization, content-type")),
                    (VARY, HeaderValue::from_static("origin")),
                ]);
            }
            self.head = Some(head);
            self.has_queued_head = true;
        }
    }

    /// Adds the next part of the call's reply to the response. A short part is rendered at once, so that it does not
    /// wait for the long replies of others.
    pub fn send(&mut self, part: ReplyPart) {
        if !self.has_active_call() {
            return;
        }
        self.unrendered_bytes += part.len();
        self.unrendered.push_back(part);
        if self.unrendered_bytes <= json::CHUNK_BYTES_MAX {
            self.render(Work::MAX);
        }
    }

    /// Ends the response with the result of the call, after the parts that are queued.
    pub fn finish(&mut self, result: Result<(), Error>) {
        self.result = Some(result);
        self.render(0);
    }

    pub fn needs_rendering(&self) -> bool {
        !self.unrendered.is_empty()
    }

    /// Converts queued parts to JSON, until `budget` is used up. Returns the work that was done.
    pub fn render(&mut self, budget: Work) -> Work {
        let Some(method) = self.method else { return 0 };
        let mut work = 0;
        while work < budget
            && let Some(part) = pop_and_shrink(&mut self.unrendered)
        {
            work += self.render_part(method, part, budget - work);
        }
        if let Some(result) = self.result.take_if(|_| self.unrendered.is_empty()) {
            self.method = None;
            self.end(method, result);
        }
        work
    }

    fn render_part(&mut self, method: &Method, part: ReplyPart, budget: Work) -> Work {
        if method.is_server_streaming || matches!(part, ReplyPart::First(..)) {
            self.queue_head(response(StatusCode::OK, Bytes::new()).map(drop));
        }
        let (text, rendered_bytes) = &mut self.pending_json;
        let length = part.len();
        if method.is_server_streaming && text.is_empty() {
            text.extend(b"{\"result\":");
        }
        let (mut rest, total) = match part {
            ReplyPart::Whole(message) if length <= json::CHUNK_BYTES_MAX => {
                method.encode(message, text);
                (Bytes::new(), None)
            }
            ReplyPart::Whole(message) => (message, Some(length)),
            ReplyPart::First(part, total) => (part, Some(total)),
            ReplyPart::Next(part) => (part, None),
        };
        if let Some(total) = total {
            self.encoder = method.begin(total, text);
        }
        let work = self.encoder.encode(&mut rest, text, budget).max(json::rendering_work(length - rest.len()));
        *rendered_bytes += length - rest.len();
        self.unrendered_bytes -= length - rest.len();
        if !rest.is_empty() {
            self.unrendered.push_front(ReplyPart::Next(rest));
        }
        if method.is_server_streaming {
            // Clients parse each chunk of the body as one message, so a chunk holds a whole line.
            if !self.encoder.is_complete() {
                return work;
            }
            text.extend(b"}\n");
        }
        if self.has_queued_head {
            let (text, length) = std::mem::take(&mut self.pending_json);
            self.parts.push_back((text.into(), length));
        }
        work
    }

    fn end(&mut self, method: &Method, result: Result<(), Error>) {
        let (text, _) = std::mem::take(&mut self.pending_json);
        match result {
            Ok(()) if method.is_server_streaming || self.has_queued_head => {
                self.queue_head(response(StatusCode::OK, Bytes::new()).map(drop));
                self.is_complete = true;
            }
            Ok(()) => self.respond(response(StatusCode::OK, text)),
            Err(error) if method.is_server_streaming => {
                self.respond(response(error.code.http_status(), error_line(&error)))
            }
            // If part of a long message was already sent, the body is left as invalid JSON, so that no client mistakes
            // it for a complete reply.
            Err(error) => self.respond(rejection(error.code.http_status(), &error)),
        }
    }
}

/// The response to a request that `rules` forbid, or to the CORS preflight request of a page that they allow. `None`
/// for any other request.
pub(crate) fn response_from_http_rules(request: &Request<Bytes>, rules: &HttpRules) -> Option<Response<Bytes>> {
    let reject = |status, code, reason: &str| Some(rejection(status, &Error::with_text(code, reason.to_owned())));
    if !rules.admits_host(request) {
        reject(
            StatusCode::MISDIRECTED_REQUEST,
            Code::PermissionDenied,
            "without TLS, the host must be in --host-whitelist",
        )
    } else if !rules.serves_path(request.uri().path()) {
        reject(
            StatusCode::NOT_FOUND,
            Code::NotFound,
            "--enable-grpc-gateway is off, so HTTP serves only health and metrics",
        )
    } else {
        let is_preflight = request.method() == http::Method::OPTIONS && rules.listed_origin(request).is_some();
        is_preflight.then(|| response(StatusCode::OK, "{}"))
    }
}

/// The method and the messages of a request to the JSON gateway. The messages are `None` if the body has more than
/// [`SIMPLE_ELEMENTS_MAX`] elements or [`UNAUTHENTICATED_BYTES_MAX`] bytes: the call then decodes the body itself.
fn decode(
    method: Result<&'static Method, Error>,
    request: &Request<Bytes>,
    http_rules: &HttpRules,
) -> Result<(&'static Method, Option<Vec<Bytes>>), Response<Bytes>> {
    let method = method.map_err(|error| rejection(StatusCode::NOT_FOUND, &error))?;
    if request.method() != http::Method::POST {
        let mut response = rejection(StatusCode::METHOD_NOT_ALLOWED, &error::METHOD_NOT_ALLOWED);
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("POST"));
        return Err(response);
    }
    let reject = |reason| rejection(StatusCode::FORBIDDEN, &Error::with_text(Code::PermissionDenied, reason));
    browsers::check(request, http_rules, Access::Write).map_err(reject)?;
    let is_long = request.body().len() > UNAUTHENTICATED_BYTES_MAX;
    if is_long && services::is_public(&method.path) {
        return Err(rejection(StatusCode::BAD_REQUEST, &error::REQUEST_TOO_LARGE));
    }
    if is_long || json::count_elements(request.body()) > SIMPLE_ELEMENTS_MAX {
        return Ok((method, None));
    }
    let messages = method.decode(request.body()).map_err(|error| rejection(error.code.http_status(), &error))?;
    Ok((method, Some(messages)))
}

fn response(status: StatusCode, body: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// The response to a request that has failed. The fields have etcd's order, because scripts compare the text.
pub(crate) fn rejection(status: StatusCode, error: &Error) -> Response<Bytes> {
    let text = json!(error.text);
    let code = error.code as u32;
    response(status, format!(r#"{{"error":{text},"code":{code},"message":{text}}}"#))
}

/// The response to a long request whose caller has failed authentication. It has the same HTTP status that a short
/// request would get.
pub(crate) fn rejection_for_unauthenticated(error: &Error, is_json: bool) -> Response<Bytes> {
    if is_json || !error.is_denial() {
        return rejection(error.code.http_status(), error);
    }
    let mut response = rejection(StatusCode::UNAUTHORIZED, error);
    response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    response
}

/// The last line of a stream that has failed. It has the fields of etcd 3.5, which APISIX needs, and also `code`, which
/// replaces them from etcd 3.6 on.
fn error_line(error: &Error) -> String {
    let status = error.code.http_status();
    let code = error.code as u32;
    let text = json!(error.text);
    let reason = json!(status.canonical_reason());
    let status = status.as_u16();
    let old_fields = format!(r#""grpc_code":{code},"http_code":{status},"message":{text},"http_status":{reason}"#);
    format!(r#"{{"error":{{{old_fields},"code":{code}}}}}"#) + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_simple_body_is_decoded_at_once() {
        let is_decoded = |elements: usize| {
            let body = format!(r#"{{"unknown": [{}0]}}"#, "0,".repeat(elements - 1));
            let request = Request::post("/v3/kv/put").header("host", "h").body(Bytes::from(body)).unwrap();
            decode(json::find(request.uri()).unwrap(), &request, &HttpRules::default()).unwrap().1.is_some()
        };
        assert_eq!([SIMPLE_ELEMENTS_MAX, SIMPLE_ELEMENTS_MAX + 1].map(is_decoded), [true, false]);
    }
}
