//! Reads and writes single keys at `/keys/NAME`, with the raw value as the HTTP body.
//!
//! | request | what it does | status |
//! | --- | --- | --- |
//! | `GET`, `HEAD` | reads the value | 200, with the revision of its last write in `Ios-Revision`; 404 if absent |
//! | `PUT` | writes the value | 200 |
//! | `PUT` with `If-None-Match: *` | creates the key if it is absent | 200; 412 if it exists |
//! | `DELETE` | removes the key if it exists | 200 |
//!
//! The name is the rest of the path, slashes included. It is percent-decoded, so it may contain any bytes.
//!
//! `If-None-Match: *` is the only supported precondition. A request with any other precondition is rejected, so that
//! the precondition is never silently ignored.

use super::{
    command::{Command, ReplyFormat},
    response::Response,
};
use bytes::Bytes;
use http::{HeaderValue, Method, Request};
use iosdb_core::{Revision, service::Access};
use iosdb_gateway::percent_decoded;
use iosdb_store::{Operation, OperationReply, Reply, ReplySummary, Transaction, encode};

/// The path prefix that precedes a key's name.
pub(super) const PREFIX: &str = "/keys/";
/// The methods allowed for a key.
pub(super) const METHODS: &str = "GET, HEAD, PUT, DELETE, OPTIONS";

/// Parses an HTTP request for a key, with any method, into a command for the store.
pub(super) fn read(request: &Request<Bytes>) -> Result<Command, Response> {
    let name = request.uri().path().strip_prefix(PREFIX).expect("the router checked the prefix");
    if name.is_empty() || request.uri().query().is_some() {
        let message =
            "the name of a key must follow /keys/; write a question mark in it as %3F, and a percent sign as %25";
        return Err(Response::text(400, message));
    }
    let key =
        percent_decoded(name).ok_or_else(|| Response::text(400, "the name is not percent-encoded; write % as %25"))?;
    let create;
    let (operation, reply_format) = match *request.method() {
        Method::GET | Method::HEAD => (Operation::get(&key), ReplyFormat::Value),
        Method::DELETE => (Operation::delete(&key), ReplyFormat::Written),
        Method::PUT if request.headers().contains_key("if-none-match") => {
            create = Transaction::compare_and_set(&key, None, request.body());
            (create.operation(), ReplyFormat::Written)
        }
        Method::PUT => (Operation::put(&key, request.body()), ReplyFormat::Written),
        _ => return Err(Response::text(405, "use GET, HEAD, PUT or DELETE for a key").with_header("Allow", METHODS)),
    };
    let access = if operation.writes() { Access::Write } else { Access::Read };
    if access == Access::Write {
        check_preconditions(request)?;
    }
    let payload = encode(&[operation]).expect("a single operation is a valid request");
    Ok(Command { access, payload, reply_format })
}

/// Rejects partial writes (`Content-Range`) and all preconditions, except `If-None-Match: *` with PUT.
fn check_preconditions(request: &Request<Bytes>) -> Result<(), Response> {
    let headers = request.headers();
    let is_create = |value: &HeaderValue| request.method() == Method::PUT && value == "*";
    let unsupported = ["if-match", "if-modified-since", "if-unmodified-since", "content-range"];
    if unsupported.iter().any(|name| headers.contains_key(*name))
        || !headers.get_all("if-none-match").iter().all(is_create)
    {
        let message = "not done: the only supported precondition is If-None-Match: * with PUT, which creates a key";
        return Err(Response::text(501, message));
    }
    Ok(())
}

/// The response to a read.
pub(super) fn read_response(reply: &Bytes) -> Response {
    match first_outcome(reply) {
        Some(OperationReply::Found(found)) => match found.first() {
            Some(pair) => {
                Response::bytes(reply.slice_ref(pair.value)).with_header("Ios-Revision", pair.metadata.modified)
            }
            None => Response::text(404, "key not found"),
        },
        _ => unexpected_reply_response(),
    }
}

/// The response to a write: 200 with `revision`, or 412 if the precondition failed.
pub(super) fn write_response(revision: Revision, reply: &[u8]) -> Response {
    let is_written = match (Reply::decode(reply), first_outcome(reply)) {
        (Ok(Reply::Summary(ReplySummary::Done { succeeded })), _)
        | (_, Some(OperationReply::Branch { succeeded, .. })) => succeeded,
        (_, Some(OperationReply::Written { .. } | OperationReply::Deleted(_))) => true,
        _ => return unexpected_reply_response(),
    };
    match is_written {
        true => Response::text(200, "OK").with_header("Ios-Revision", revision),
        false => Response::text(412, "not done: the key already exists"),
    }
}

fn first_outcome(reply: &[u8]) -> Option<OperationReply<'_>> {
    match Reply::decode(reply) {
        Ok(Reply::Outcomes(outcomes)) => outcomes.into_iter().next(),
        _ => None,
    }
}

/// The HTTP response to an unexpected reply of the store. The requests made here never get such a reply, because every
/// stored value fits into a single reply.
fn unexpected_reply_response() -> Response {
    Response::text(500, "the store's reply does not match the request")
}

#[cfg(test)]
mod tests {
    use super::{super::command::request, *};

    fn read(method: &str, path: &str, header: &str) -> Result<Bytes, u16> {
        let mut request = request(method, path, "\r\n");
        if let Some((name, value)) = header.split_once(": ") {
            let name = http::HeaderName::from_bytes(name.as_bytes()).unwrap();
            request.headers_mut().insert(name, value.parse().unwrap());
        }
        let command = super::read(&request);
        command.map(|command| command.payload).map_err(|response| response.status)
    }

    fn encoded(operation: Operation<'_>) -> Result<Bytes, u16> {
        Ok(encode(&[operation]).unwrap())
    }

    #[test]
    fn names_and_values_are_any_bytes() {
        let put = |key| encoded(Operation::put(key, b"\r\n"));
        for (path, key) in [
            ("/keys/a", &b"a"[..]),
            ("/keys/a/b%2Fc//", b"a/b/c//"),
            ("/keys/%2e%2E/+%20%0a%00%ff", b"../+ \n\0\xff"),
            ("/keys/%E2%82%AC%3F%25", "\u{20ac}?%".as_bytes()),
        ] {
            assert_eq!(read("PUT", path, ""), put(key), "{path}");
            assert_eq!(read("GET", path, ""), encoded(Operation::get(key)), "{path}");
            assert_eq!(read("DELETE", path, ""), encoded(Operation::delete(key)), "{path}");
        }
    }

    #[test]
    fn missing_or_truncated_name_writes_nothing() {
        for path in ["/keys/", "/keys/a?b", "/keys/%", "/keys/100%"] {
            assert_eq!(read("PUT", path, ""), Err(400), "{path}");
        }
        assert_eq!(read("POST", "/keys/a", ""), Err(405));
    }

    #[test]
    fn preconditions_are_enforced_or_rejected() {
        let create = Transaction::compare_and_set(b"a", None, b"\r\n");
        assert_eq!(read("PUT", "/keys/a", "If-None-Match: *"), encoded(create.operation()));
        for (method, condition) in [
            ("PUT", "If-None-Match: \"7\""),
            ("PUT", "If-Match: \"7\""),
            ("DELETE", "If-Match: *"),
            ("DELETE", "If-None-Match: *"),
            ("PUT", "Content-Range: bytes 0-1/9"),
        ] {
            assert_eq!(read(method, "/keys/a", condition), Err(501), "{method} {condition}");
        }
    }
}
