//! An etcd v3 client, as a state machine over bytes: the counterpart of [`http2`](crate::http2).
//!
//! The caller owns the socket. After the caller has received bytes or started gRPC calls, it runs [`Client::advance`]
//! to drive the connection, and [`Client::take_output`] to get the bytes to send. Then each [`ClientCall`] can be
//! polled for its reply.

use crate::{
    error::{AUTH_FAILED, COMPACTED, Code, LEASE_EXISTS, NO_USER, UNEXPECTED_COMPRESSION},
    grpc::{self, PREFIX_LENGTH},
    transport::{CloseReason, Pipe, RESET_STREAM_DURATION},
};
use bytes::{Buf, Bytes, BytesMut};
use h2::{
    RecvStream, SendStream,
    client::{self, Connection, ResponseFuture, SendRequest},
};
use http::{HeaderMap, Request, header::CONTENT_TYPE};
use prost::Message;
use std::{
    fmt,
    pin::Pin,
    task::{Context, Poll, Waker},
};

/// The `grpc-status` of a call that has succeeded.
const OK: i32 = 0;
/// The longest reply that is accepted.
const REPLY_MAX: usize = 64 << 20;
/// The flow control windows in bytes, for one stream and for the connection.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 8 << 20;

/// One connection to a server.
pub struct Client {
    pipe: Pipe,
    connection: Connection<Pipe, Bytes>,
    sender: SendRequest<Bytes>,
    /// The server's base URL, to which each request appends its path.
    url: String,
}

/// The error of a failed call.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text}")]
pub struct CallError {
    pub code: Code,
    pub text: String,
}

impl CallError {
    fn new(code: Code, text: impl fmt::Display) -> Self {
        Self { code, text: text.to_string() }
    }

    /// The error for a lost connection.
    pub fn unavailable(reason: impl fmt::Display) -> Self {
        Self::new(Code::Unavailable, reason)
    }

    /// The error for a compacted revision.
    pub fn compacted() -> Self {
        Self::new(Code::OutOfRange, COMPACTED.text)
    }

    /// Whether the call failed because the server is unavailable, rather than because of the request.
    pub fn is_unavailable(&self) -> bool {
        self.code == Code::Unavailable
    }

    /// Whether the call failed because it had no user, a wrong password, or insufficient permissions.
    pub fn is_denial(&self) -> bool {
        // The method `Snapshot` of etcd 3.5 returns the internal errors of its package `auth`, with the code `Unknown`.
        self.code == Code::PermissionDenied
            || [NO_USER.text, AUTH_FAILED.text].iter().any(|text| *text == self.text)
            || self.text == "etcdserver: user name not found"
            || self.text.starts_with("auth: ")
    }

    /// Whether the reply exceeded a size limit.
    pub fn is_too_long(&self) -> bool {
        self.code == Code::ResourceExhausted
    }

    /// Whether a lease with the requested id exists. etcd tells this from other failed preconditions only by its text.
    pub fn is_duplicate_lease(&self) -> bool {
        self.text == LEASE_EXISTS.text
    }

    /// Whether the requested revision is compacted.
    pub fn is_compacted(&self) -> bool {
        self.code == Code::OutOfRange
    }
}

/// Decodes one message of a reply.
pub fn decode_reply<R: Message + Default>(message: Bytes) -> Result<R, CallError> {
    R::decode(message).map_err(|error| CallError::new(Code::Internal, error))
}

fn noop_context() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

impl Client {
    /// A client that has queued only the connection preface. `url` has no path: `http://host:port`.
    pub fn new(url: &str) -> Self {
        Self::with_windows(url, STREAM_WINDOW, CONNECTION_WINDOW)
    }

    /// Like [`Client::new`], with other flow control windows, in bytes.
    pub fn with_windows(url: &str, stream_window: u32, connection_window: u32) -> Self {
        let pipe = Pipe::default();
        let mut handshake = Box::pin(
            client::Builder::new()
                .reset_stream_duration(RESET_STREAM_DURATION)
                .initial_window_size(stream_window)
                .initial_connection_window_size(connection_window)
                .handshake(pipe.clone()),
        );
        let Poll::Ready(Ok((sender, connection))) = handshake.as_mut().poll(&mut noop_context()) else {
            unreachable!("the preface does not wait for the server, and fits into the pipe")
        };
        Self { pipe, connection, sender, url: url.to_owned() }
    }

    /// Buffers received bytes for the next [`Client::advance`].
    pub fn receive(&mut self, bytes: &[u8]) {
        self.pipe.receive(|input| input.extend_from_slice(bytes));
    }

    /// Makes all possible progress without blocking. An error means that the connection is lost.
    pub fn advance(&mut self) -> Result<(), CloseReason> {
        match Pin::new(&mut self.connection).poll(&mut noop_context()) {
            Poll::Pending => Ok(()),
            Poll::Ready(Ok(())) => Err("the server has closed the connection".to_owned()),
            Poll::Ready(Err(error)) => Err(error.to_string()),
        }
    }

    /// Bytes to send.
    pub fn take_output(&mut self) -> Bytes {
        self.pipe.take_output()
    }

    /// Starts a call. Returns `None` while the server accepts no more streams.
    pub fn open(&mut self, path: &str, headers: &[(&'static str, &str)]) -> Result<Option<ClientCall>, CallError> {
        match self.sender.poll_ready(&mut noop_context()) {
            Poll::Pending => return Ok(None),
            Poll::Ready(ready) => ready.map_err(CallError::unavailable)?,
        }
        let mut request = Request::post(format!("{}{path}", self.url));
        for (name, value) in [("te", "trailers"), (CONTENT_TYPE.as_str(), "application/grpc")].iter().chain(headers) {
            request = request.header(*name, *value);
        }
        let request = request.body(()).map_err(|error| CallError::new(Code::InvalidArgument, error))?;
        let (response, sender) = self.sender.send_request(request, false).map_err(CallError::unavailable)?;
        let head = HeaderMap::new();
        let buffer = BytesMut::new();
        Ok(Some(ClientCall { sender, response: Some(response), response_headers: head, body: None, buffer, end: None }))
    }
}

/// One call of a method. Dropping it cancels the call.
pub struct ClientCall {
    pub(crate) sender: SendStream<Bytes>,
    response: Option<ResponseFuture>,
    /// The response headers. In a trailers-only response they carry the status.
    response_headers: HeaderMap,
    body: Option<RecvStream>,
    /// Received bytes that are not decoded yet.
    pub(crate) buffer: BytesMut,
    /// The result, once the call has ended.
    end: Option<Result<(), CallError>>,
}

impl ClientCall {
    /// Sends a message. Errors are ignored: sending fails only if the call has ended, and the call's result says why.
    pub fn send(&mut self, message: &impl Message) {
        self.send_encoded(&message.encode_to_vec());
    }

    /// Like [`ClientCall::send`], for a message that is already encoded.
    pub fn send_encoded(&mut self, message: &[u8]) {
        self.send_bytes([&grpc::prefix(message.len())[..], message].concat());
    }

    /// Sends bytes that already have the prefixes of their messages.
    pub fn send_bytes(&mut self, bytes: Vec<u8>) {
        let _ = self.sender.send_data(bytes.into(), false);
    }

    /// Tells the server that no more messages follow.
    pub fn close(&mut self) {
        let _ = self.sender.send_data(Bytes::new(), true);
    }

    /// The next message of the reply, or `None` at its end.
    pub fn poll_next<R: Message + Default>(&mut self) -> Poll<Result<Option<R>, CallError>> {
        let message = std::task::ready!(self.poll_encoded())?;
        Poll::Ready(message.map(decode_reply).transpose())
    }

    /// Like [`ClientCall::poll_next`], but leaves the message encoded.
    pub fn poll_encoded(&mut self) -> Poll<Result<Option<Bytes>, CallError>> {
        loop {
            if let Some(message) = self.take_message()? {
                return Poll::Ready(Ok(Some(message.freeze())));
            }
            if let Some(end) = &self.end {
                return Poll::Ready(end.clone().map(|()| None));
            }
            if self.receive().is_pending() {
                return Poll::Pending;
            }
        }
    }

    fn take_message(&mut self) -> Result<Option<BytesMut>, CallError> {
        let length = grpc::message_length(&self.buffer, REPLY_MAX);
        let length = length.map_err(|error| CallError::new(error.code, error.text))?;
        let Some(length) = length.filter(|length| *length <= self.buffer.len()) else { return Ok(None) };
        if grpc::is_compressed(&self.buffer) {
            return Err(CallError::new(UNEXPECTED_COMPRESSION.code, UNEXPECTED_COMPRESSION.text));
        }
        let mut message = self.buffer.split_to(length);
        message.advance(PREFIX_LENGTH);
        Ok(Some(message))
    }

    /// Takes the next part of the reply: its headers, data, or its end.
    fn receive(&mut self) -> Poll<()> {
        let context = &mut noop_context();
        if let Some(response) = &mut self.response {
            match std::task::ready!(Pin::new(response).poll(context)) {
                Ok(response) => {
                    let (head, body) = response.into_parts();
                    self.response_headers = head.headers;
                    self.body = Some(body);
                }
                Err(error) => self.end = Some(Err(CallError::unavailable(error))),
            }
            self.response = None;
            return Poll::Ready(());
        }
        let body = self.body.as_mut().expect("the body follows the headers");
        match std::task::ready!(body.poll_data(context)) {
            Some(Ok(data)) => {
                // An error means that the call has ended, which the next poll reports.
                let _ = body.flow_control().release_capacity(data.len());
                self.buffer.extend_from_slice(&data);
            }
            Some(Err(error)) => self.end = Some(Err(CallError::unavailable(error))),
            None => {
                let trailers = std::task::ready!(body.poll_trailers(context));
                self.end = Some(match trailers {
                    Ok(trailers) => result_from_trailers(trailers.as_ref().unwrap_or(&self.response_headers)),
                    Err(error) => Err(CallError::unavailable(error)),
                });
            }
        }
        Poll::Ready(())
    }
}

/// The result of a call, from its trailers.
fn result_from_trailers(headers: &HeaderMap) -> Result<(), CallError> {
    let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let code = header("grpc-status").and_then(|code| code.parse().ok());
    match code {
        Some(OK) => Ok(()),
        Some(code) => Err(CallError {
            code: Code::from_number(code),
            text: decode_grpc_message(header("grpc-message").unwrap_or_default()),
        }),
        None => Err(CallError::new(Code::Unknown, "the server does not speak gRPC")),
    }
}

/// Decodes `grpc-message`. Text with an invalid encoding is returned unchanged.
fn decode_grpc_message(text: &str) -> String {
    grpc::percent_decoded(text).map_or(text.to_owned(), |bytes| String::from_utf8_lossy(&bytes).into_owned())
}
