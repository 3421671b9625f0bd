//! The HTTP path `/request`, which passes text commands to the replicated service. Each outcome has an HTTP status:
//!
//! | outcome | status |
//! | --- | --- |
//! | done | 200, with the reply, and its revision in the header `Ios-Revision`; see also [`keys`] |
//! | definitely not done, because the request is not valid or too large | 400, 413 |
//! | definitely not done, because the caller is unknown or lacks a permission | 401, 403 |
//! | definitely not done, because the user's rate limit is exceeded | 429 |
//! | definitely not done, for another reason | 503 |
//! | unknown: the command may have been executed, or may be executed later, but at most once | 504 |

use super::{keys, response::Response};
use bytes::Bytes;
use http::{Method, Request};
use iosdb_core::{
    client::{Outcome, WhyNotDone},
    message::Rejection,
    permissions::Denial,
    service::Access,
};
use iosdb_gateway::percent_decoded;
use iosdb_store::{List, Operation, text};

/// A command for the service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Command {
    pub(super) access: Access,
    pub(super) payload: Bytes,
    pub(super) reply_format: ReplyFormat,
}

/// How to show the reply of the service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum ReplyFormat {
    /// Show the reply as text, as the command line does. The field is the request, needed to interpret the reply.
    Text(Bytes),
    /// Use the value that was read as the whole body of the response.
    Value,
    /// Show only whether the write took effect.
    Written,
}

/// The methods allowed for `/request`.
pub(super) const METHODS: &str = "GET, HEAD, POST, OPTIONS";

/// Parses a request to `/request`.
pub(super) fn read(request: &Request<Bytes>) -> Result<Command, Response> {
    if ![Method::GET, Method::HEAD, Method::POST].contains(request.method()) {
        let message = "send a command with GET or POST; HEAD works for commands that only read";
        return Err(Response::text(405, message).with_header("Allow", METHODS));
    }
    let (access, payload) = parse(request)?;
    if request.method() != Method::POST && !List::new(&payload).items().all(is_idempotent) {
        let message = "not done: send this command with POST, because a proxy may repeat a GET";
        return Err(Response::text(405, message).with_header("Allow", "POST, OPTIONS"));
    }
    if request.method() == Method::HEAD && access == Access::Write {
        return Err(Response::text(405, "HEAD must not change anything").with_header("Allow", "GET, POST, OPTIONS"));
    }
    Ok(Command { access, reply_format: ReplyFormat::Text(payload.clone()), payload })
}

/// Whether executing `operation` twice has the same effect as executing it once.
fn is_idempotent(operation: Operation<'_>) -> bool {
    match operation {
        Operation::Put(_) | Operation::Refresh { .. } | Operation::Revoke { .. } | Operation::Compact { .. } => true,
        // With a limit, each execution deletes the next keys.
        Operation::Delete { limit, .. } => limit == u32::MAX,
        // This includes transactions. A repeated one may take its other branch, and then also reports that its
        // condition has failed.
        operation => !operation.writes(),
    }
}

/// Stands in for the unparsed body of a caller who is not logged in. The gateway responds to such a caller's write with
/// the store's denial, and never submits its payload.
pub(super) const UNAUTHENTICATED: Command =
    Command { access: Access::Write, payload: Bytes::new(), reply_format: ReplyFormat::Written };

/// Parses a command line from the body, or the arguments of one command from the path. The arguments in a path are
/// already separated by slashes, so they can contain any bytes, and none of them can inject another command.
fn parse(request: &Request<Bytes>) -> Result<(Access, Bytes), Response> {
    let path =
        request.uri().path().strip_prefix("/request").expect("the router checked the prefix").trim_start_matches('/');
    let parsed = match (path.is_empty(), request.body().is_empty()) {
        (true, _) => {
            let message = "the line is not UTF-8; write other bytes with PUT /keys/NAME";
            let line = std::str::from_utf8(request.body()).map_err(|_| Response::text(400, message))?;
            text::parse_line(line)
        }
        (false, false) => return Err(Response::text(400, "send the command in the path or in the body, not in both")),
        (false, true) => {
            let arguments: Option<Vec<Vec<u8>>> = path.split('/').map(percent_decoded).collect();
            let arguments =
                arguments.ok_or_else(|| Response::text(400, "the path is not percent-encoded; write % as %25"))?;
            text::parse_arguments(&arguments.iter().map(|argument| &argument[..]).collect::<Vec<_>>())
        }
    };
    parsed.map_err(|invalid| Response::text(400, invalid.to_string()))
}

/// The response for the outcome of a command.
pub(super) fn respond(outcome: &Outcome, reply_format: &ReplyFormat) -> Response {
    match outcome {
        Outcome::Done { revision, reply } => match reply_format {
            ReplyFormat::Text(request) => {
                let (status, text) = match text::format_reply(request, reply) {
                    Ok(text) => (200, text),
                    Err(text) => (500, text),
                };
                Response::text(status, String::from_utf8_lossy(&text)).with_header("Ios-Revision", revision)
            }
            ReplyFormat::Value => keys::read_response(reply),
            ReplyFormat::Written => keys::write_response(*revision, reply),
        },
        Outcome::NotDone {
            reason: reason @ WhyNotDone::Refused(Rejection::Denied(Denial::NoUser | Denial::Credentials)),
        } => {
            // Challenge with `Bearer`. After a `Basic` challenge, a browser would cache the password and attach it to
            // all requests to this member, whichever web page makes them.
            Response::text(401, format!("not done: {reason}")).with_header("WWW-Authenticate", "Bearer")
        }
        Outcome::NotDone { reason } => {
            let status = match reason {
                WhyNotDone::Refused(Rejection::Invalid(_)) => 400,
                WhyNotDone::Refused(Rejection::Denied(_)) => 403,
                WhyNotDone::Deadline { last: Some(Rejection::RateLimited { .. }) } => 429,
                WhyNotDone::Refused(Rejection::TooLarge { .. }) => 413,
                _ => 503,
            };
            Response::text(status, format!("not done: {reason}"))
        }
        Outcome::Unknown { reason } => Response::text(
            504,
            format!(
                "outcome unknown: {reason}. The request may have taken effect, or may still take effect, but at \
                most once"
            ),
        ),
    }
}

/// A request without headers.
#[cfg(test)]
pub(super) fn request(method: &str, path: &str, body: &'static str) -> Request<Bytes> {
    Request::builder().method(method).uri(path).body(body.into()).unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_store::encode;

    fn read(method: &str, path: &str, body: &str) -> Result<(Access, Bytes), u16> {
        let request = request(method, path, "").map(|_| body.to_owned().into());
        super::read(&request).map(|command| (command.access, command.payload)).map_err(|response| response.status)
    }

    fn read_path(method: &str, path: &str) -> Result<(Access, Bytes), u16> {
        read(method, path, "")
    }

    fn post(line: &str) -> Result<(Access, Bytes), u16> {
        read("POST", "/request", line)
    }

    fn line(line: &str) -> Result<(Access, Bytes), u16> {
        Ok(text::parse_line(line).unwrap())
    }

    #[test]
    fn commands_in_path_and_body_are_parsed_like_a_line() {
        assert_eq!(read_path("GET", "/request/update/A/3"), line("update A 3"));
        assert_eq!(read_path("POST", "/request/update/A/a%2Fb%3bc"), line("update A a/b;c"));
        assert_eq!(read_path("HEAD", "/request/get/A"), line("get A"));
        assert_eq!(post("update A 1; get A"), line("update A 1; get A"));
        // A path segment is one argument of the command, whatever it contains.
        assert_eq!(read_path("GET", "/request/update/A/1;%20delete%20B"), line("update A '1; delete B'"));
        let put = encode(&[Operation::put(b"\xff", b"")]).unwrap();
        assert_eq!(read_path("GET", "/request/update/%ff/"), Ok((Access::Write, put)));
    }

    #[test]
    fn a_line_needs_post_if_any_of_its_commands_is_not_idempotent() {
        let not_idempotent = [
            "incr n",
            "put jobs/ a --sequential",
            "delete --prefix jobs/ --limit 1",
            "cas a 1 2",
            "lease grant 10s",
            "if version(a) = 0 then put a 1 else delete a",
            "if version(a) = 0 then get a else if version(b) = 0 then incr n",
            "put a 1; incr n",
        ];
        for text in not_idempotent {
            assert_eq!([read("GET", "/request", text), read("HEAD", "/request", text)], [Err(405), Err(405)], "{text}");
            assert_eq!(post(text), line(text));
        }
        let idempotent = [
            "update a 1; delete b; get a; exists a; count; print",
            "put a 1 --lease 7",
            "delete --prefix jobs/",
            "if version(a) = 0 then get a",
            "lease refresh 7",
            "lease revoke 7",
            "compact 5",
        ];
        for text in idempotent {
            assert_eq!(read("GET", "/request", text), line(text));
        }
    }

    #[test]
    fn trailing_newline_is_stripped_from_a_body() {
        for end in ["", "\n", "\r\n"] {
            assert_eq!(post(&format!("update C 1{end}")), line("update C 1"), "{end:?}");
        }
    }

    #[test]
    fn invalid_commands_are_rejected() {
        assert_eq!(read_path("GET", "/request"), Err(400));
        assert_eq!(read_path("GET", "/request/update/A"), Err(400));
        assert_eq!(read_path("GET", "/request/get/%f"), Err(400));
        assert_eq!(read_path("GET", "/request/get%20A"), Err(400));
        assert_eq!(read_path("DELETE", "/request/delete/A"), Err(405));
        assert_eq!(read_path("HEAD", "/request/delete/A"), Err(405));
        assert_eq!(read("POST", "/request/count", "x"), Err(400));
    }
}
