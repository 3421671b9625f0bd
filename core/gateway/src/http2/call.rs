//! An HTTP/2 stream that carries a gRPC call: its incoming messages and its reply.

use super::send_part;
use crate::{
    calls::credentials_of,
    error::{self, Code, Error},
    grpc::{self, PREFIX_LENGTH},
    limits::{UNAUTHENTICATED_BYTES_MAX, pop_and_shrink},
    services,
    shared_replies::ReplyBodyCache,
    transport::{Event, ReplyPart},
};
use bytes::{Buf, Bytes, BytesMut};
use h2::{RecvStream, SendStream, server::SendResponse};
use http::{HeaderMap, HeaderValue, Method, Request, Response, header::CONTENT_TYPE};
use iosdb_core::work::{self, Work};
use std::{
    collections::VecDeque,
    task::{Context, Poll},
};

const GRPC_CONTENT_TYPE: &str = "application/grpc";
/// The methods whose clients send any number of requests, at any time.
const CLIENT_STREAMS: [&str; 2] = ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"];
/// A message of up to this many bytes is copied into one buffer with its gRPC prefix.
const COALESCE_MAX: usize = 4 << 10;
/// The fixed cost of decompressing a message: the setup takes about as long as decompressing this many bytes.
const GZIP_SETUP_COST: usize = 16 << 10;
/// A call becomes [idle](super::idle) after this many polls in which it was quiet. Most unary calls end sooner.
const QUIET_POLLS_MAX: u8 = 16;

/// Whether a request is a gRPC call. Other requests must not get a gRPC response: gRPC uses the HTTP status 200
/// even on failure, so a client without gRPC would mistake a failure for success.
pub(super) fn is_grpc<B>(request: &Request<B>) -> bool {
    let suffix = request
        .headers()
        .get(CONTENT_TYPE)
        .and_then(|value| value.as_bytes().strip_prefix(GRPC_CONTENT_TYPE.as_bytes()));
    request.method() == Method::POST && matches!(suffix, Some([] | [b'+' | b';', ..]))
}

pub(super) struct Stream {
    /// `None` after the last message of the client.
    body: Option<RecvStream>,
    /// Received bytes that are not delivered yet: either an incomplete message, or a compressed message and the bytes
    /// after it.
    buffer: BytesMut,
    /// Delivered bytes that the allocation of `buffer` may still hold.
    taken_bytes: usize,
    /// Whether the client's messages may be compressed with gzip.
    uses_gzip: bool,
    /// False while the call waits for its caller to be authenticated.
    pub may_decompress: bool,
    /// A further limit on decompressed messages, for a call that stays open although its caller is unknown.
    pub decompressed_max: usize,
    is_public: bool,
    message_max: usize,
    /// Whether the method needs a request, and none has arrived.
    awaits_request: bool,
    responder: SendResponse<Bytes>,
    /// `None` until the first message of the reply.
    reply: Option<SendStream<Bytes>>,
    /// Parts of messages that `h2` has not taken yet.
    unsent_parts: VecDeque<Bytes>,
    /// The number of bytes already sent from the first of `unsent_parts`. They stay allocated until the whole part is
    /// sent.
    part_bytes_sent: usize,
    quiet_polls: u8,
    /// The result of the call, which is sent after its messages.
    pub end: Option<Result<(), Error>>,
}

impl Stream {
    pub fn open(
        stream: u32,
        request: Request<RecvStream>,
        responder: SendResponse<Bytes>,
        message_max: usize,
        events: &mut Vec<Event>,
    ) -> Self {
        let options = grpc::CallOptions::new(request.headers(), "hasleader");
        let encoding = request.headers().get("grpc-encoding").filter(|encoding| *encoding != "identity");
        let uses_gzip = encoding.is_some_and(|encoding| encoding == "gzip");
        let end = encoding.filter(|_| !uses_gzip).map(|encoding| {
            // Truncate the value in the error, because with HPACK a client can repeat a long header by sending one
            // byte.
            let encoding = String::from_utf8_lossy(&encoding.as_bytes()[..encoding.len().min(32)]);
            let text = format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}");
            Err(Error::with_text(Code::Unimplemented, text))
        });
        if end.is_none() {
            let user_agent = request.headers().get(http::header::USER_AGENT).cloned();
            let credentials = credentials_of(request.headers());
            events.push(Event::Open {
                undecoded: None,
                stream,
                path: request.uri().path().to_owned(),
                user_agent,
                credentials,
                options,
            });
        }
        let is_public = services::is_public(request.uri().path());
        Self {
            awaits_request: !CLIENT_STREAMS.contains(&request.uri().path()),
            body: end.is_none().then(|| request.into_body()),
            buffer: BytesMut::new(),
            taken_bytes: 0,
            uses_gzip,
            may_decompress: true,
            decompressed_max: usize::MAX,
            is_public,
            message_max: if is_public { message_max.min(UNAUTHENTICATED_BYTES_MAX) } else { message_max },
            responder,
            reply: None,
            unsent_parts: VecDeque::new(),
            part_bytes_sent: 0,
            quiet_polls: 0,
            end,
        }
    }

    /// Takes the messages that have arrived. `has_resets` means that the client has reset at least one stream of the
    /// connection, so this stream must check whether it was reset.
    pub fn receive(&mut self, stream: u32, has_resets: bool, context: &mut Context<'_>, events: &mut Vec<Event>) {
        if self.body.is_none() && has_resets && self.is_reset(context) {
            self.cancel(stream, error::CANCELLED, events);
        }
        while let Some(body) = &mut self.body {
            match body.poll_data(context) {
                Poll::Pending => return,
                Poll::Ready(Some(Ok(data))) => {
                    // An error means that the stream has ended. It is ignored here, because the next poll reports it.
                    let _ = body.flow_control().release_capacity(data.len());
                    if let Err(error) = self.extract_messages(stream, data, events) {
                        self.cancel(stream, error, events);
                    }
                }
                Poll::Ready(Some(Err(_))) => self.cancel(stream, error::CANCELLED, events),
                Poll::Ready(None) => {
                    self.body = None;
                    self.end_messages(stream, events);
                }
            }
        }
    }

    /// Reports the end of the client's messages, once all of them are delivered.
    fn end_messages(&mut self, stream: u32, events: &mut Vec<Event>) {
        if self.buffer.is_empty() {
            events.push(Event::End { stream });
        } else if !self.has_compressed_message() {
            self.cancel(stream, error::INCOMPLETE_MESSAGE, events);
        }
    }

    /// Whether a message waits for [`Stream::decompress`].
    pub fn needs_decompression(&self) -> bool {
        self.has_compressed_message() && self.may_decompress && self.end.is_none()
    }

    fn has_compressed_message(&self) -> bool {
        grpc::is_compressed(&self.buffer)
            && self
                .message_length(&self.buffer)
                .is_ok_and(|length| length.is_some_and(|length| length <= self.buffer.len()))
    }

    /// Decompresses and delivers the waiting message, and the uncompressed messages after it. Returns the work.
    pub fn decompress(&mut self, stream: u32, events: &mut Vec<Event>) -> Work {
        let length = self.message_length(&self.buffer).ok().flatten().expect("the message is complete");
        let compressed = self.take_buffered(length);
        let mut decompressed = Vec::new();
        let limit = self.message_max.min(self.decompressed_max);
        let result = grpc::gunzip(&compressed[PREFIX_LENGTH..], limit, &mut decompressed);
        let cost = 4 * work::cost_of_copying(GZIP_SETUP_COST + length + decompressed.len());
        let result = result.and_then(|()| {
            self.awaits_request = false;
            events.push(Event::Message { stream, message: decompressed.into() });
            self.extract_buffered_messages(stream, events)
        });
        match result {
            Err(error) => self.cancel(stream, error, events),
            Ok(()) if self.body.is_none() => self.end_messages(stream, events),
            Ok(()) => {}
        }
        cost
    }

    /// Ends the call with an error, and discards its buffers.
    pub fn cancel(&mut self, stream: u32, error: Error, events: &mut Vec<Event>) {
        self.body = None;
        self.buffer = BytesMut::new();
        self.unsent_parts = VecDeque::new();
        self.part_bytes_sent = 0;
        events.extend(error.limit.map(Event::Rejected));
        self.end = Some(Err(error));
        events.push(Event::Cancel { stream });
    }

    /// Extracts the messages from received data, and stops before the first compressed message.
    fn extract_messages(&mut self, stream: u32, mut data: Bytes, events: &mut Vec<Event>) -> Result<(), Error> {
        // Received data usually consists of whole messages, which need not be copied.
        while self.buffer.is_empty()
            && let Some(length) = self.uncompressed_message_length(&data)?
        {
            self.deliver(stream, data.split_to(length), events);
        }
        self.buffer.extend_from_slice(&data);
        self.extract_buffered_messages(stream, events)
    }

    fn extract_buffered_messages(&mut self, stream: u32, events: &mut Vec<Event>) -> Result<(), Error> {
        while let Some(length) = self.uncompressed_message_length(&self.buffer)? {
            let message = self.take_buffered(length);
            self.deliver(stream, message, events);
        }
        Ok(())
    }

    /// Takes the first `length` bytes of the buffer. Both halves of a split buffer keep its whole allocation alive, so
    /// a short message or a short remainder is copied.
    fn take_buffered(&mut self, length: usize) -> Bytes {
        let message = self.buffer.split_to(length);
        self.taken_bytes += length;
        let is_short = 2 * length < self.taken_bytes + self.buffer.len();
        if self.taken_bytes >= self.buffer.len() {
            self.buffer = self.buffer[..].into();
            self.taken_bytes = 0;
        }
        if is_short { Bytes::copy_from_slice(&message) } else { message.freeze() }
    }

    /// The length of the first message with its prefix; `None` until the prefix is complete.
    fn message_length(&self, data: &[u8]) -> Result<Option<usize>, Error> {
        grpc::message_length(data, self.message_max)
    }

    /// The length of the first message with its prefix, if it is complete and not compressed.
    fn uncompressed_message_length(&self, data: &[u8]) -> Result<Option<usize>, Error> {
        if self.is_public && !self.awaits_request && !data.is_empty() {
            return Err(error::BAD_MESSAGE);
        }
        if grpc::is_compressed(data) && !self.uses_gzip {
            return Err(error::UNEXPECTED_COMPRESSION);
        }
        Ok(self.message_length(data)?.filter(|length| *length <= data.len() && !grpc::is_compressed(data)))
    }

    fn deliver(&mut self, stream: u32, mut message: Bytes, events: &mut Vec<Event>) {
        message.advance(PREFIX_LENGTH);
        self.awaits_request = false;
        events.push(Event::Message { stream, message });
    }

    /// Whether the call is blocked on its client, which has yet to read a part of the reply or finish a message.
    pub fn waits_for_client(&self) -> bool {
        let is_incomplete = self.awaits_request || !self.buffer.is_empty();
        !self.unsent_parts.is_empty() || (self.body.is_some() && is_incomplete)
    }

    /// Whether the stream has nothing to do until the client or the service sends something, and is not waiting for
    /// either of them.
    pub fn is_quiet(&self) -> bool {
        self.buffer.is_empty() && self.end.is_none() && !self.waits_for_client()
    }

    /// Counts a poll. Returns true once in every [`QUIET_POLLS_MAX`] consecutive polls in which the stream is quiet.
    pub fn count_quiet_poll(&mut self) -> bool {
        self.quiet_polls = if self.is_quiet() { self.quiet_polls % QUIET_POLLS_MAX + 1 } else { 0 };
        self.quiet_polls == QUIET_POLLS_MAX
    }

    pub fn buffered_bytes(&self) -> usize {
        self.buffer.len() + self.part_bytes_sent + self.unsent_parts.iter().map(Bytes::len).sum::<usize>()
    }

    fn is_reset(&mut self, context: &mut Context<'_>) -> bool {
        match &mut self.reply {
            Some(reply) => reply.poll_reset(context).is_ready(),
            None => self.responder.poll_reset(context).is_ready(),
        }
    }

    /// Queues the next part of the reply.
    pub fn queue(&mut self, part: ReplyPart, shared: &mut ReplyBodyCache) {
        let (prefix, message) = match part {
            ReplyPart::Whole(message) => (grpc::prefix(message.len()), message),
            ReplyPart::First(head, length) => (grpc::prefix(length), head),
            ReplyPart::Next(part) => {
                let (header, body) = shared.split(part);
                return self.unsent_parts.extend([header.into(), body]);
            }
        };
        if message.len() <= COALESCE_MAX {
            self.unsent_parts.push_back(Bytes::from([&prefix, &message[..]].concat()));
        } else {
            let (header, body) = shared.split(message);
            self.unsent_parts.extend([Bytes::from([&prefix, &header[..]].concat()), body]);
        }
    }

    /// Passes as much of the reply to `h2` as flow control allows. Returns the number of bytes.
    pub fn send(&mut self) -> usize {
        let mut sent_bytes = 0;
        while let Some(part) = self.unsent_parts.front_mut() {
            let reply = match &mut self.reply {
                Some(reply) => reply,
                reply => match self.responder.send_response(response_head(), false) {
                    Ok(send_stream) => reply.insert(send_stream),
                    // The client has cancelled the call. `receive` reports that.
                    Err(_) => return 0,
                },
            };
            sent_bytes += send_part(reply, part, &mut self.part_bytes_sent);
            if !part.is_empty() {
                break;
            }
            pop_and_shrink(&mut self.unsent_parts);
        }
        sent_bytes
    }

    /// Whether only the call's final status remains to be sent.
    pub fn has_ended(&self) -> bool {
        self.unsent_parts.is_empty() && self.end.is_some()
    }

    /// Sends the status of the call. Errors are ignored: they mean that the client has reset the stream.
    pub fn finish(&mut self) {
        let result = self.end.take().expect("the call has ended");
        let mut status = HeaderMap::new();
        match result {
            Ok(()) => _ = status.insert("grpc-status", HeaderValue::from_static("0")),
            Err(Error { code, text, .. }) => {
                status.insert("grpc-status", HeaderValue::from(code as u32));
                let text = HeaderValue::try_from(grpc::percent_encoded(&text))
                    .expect("percent-encoded text is printable ASCII");
                status.insert("grpc-message", text);
            }
        }
        match &mut self.reply {
            Some(reply) => _ = reply.send_trailers(status),
            None => {
                let mut response = response_head();
                response.headers_mut().extend(status);
                response.headers_mut().insert("grpc-accept-encoding", HeaderValue::from_static("gzip"));
                let _ = self.responder.send_response(response, true);
            }
        }
    }
}

fn response_head() -> Response<()> {
    let mut response = Response::new(());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(GRPC_CONTENT_TYPE));
    response
}
