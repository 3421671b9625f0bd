//! A stream of HTTP/2 with a call of gRPC: the messages that arrive, and the reply.

use super::send_part;
use crate::{
    error::{self, Error},
    grpc::{self, PREFIX},
    shared_replies::SharedReplies,
    transport::{Event, MESSAGE_MAX},
};
use bytes::{Buf, Bytes, BytesMut};
use h2::{RecvStream, SendStream, server::SendResponse};
use http::{HeaderMap, HeaderValue, Method, Request, Response, header::CONTENT_TYPE};
use std::{
    collections::VecDeque,
    task::{Context, Poll},
};

const GRPC: &str = "application/grpc";
/// Messages up to this size are sent together with their prefix.
const SMALL: usize = 4 << 10;

/// Whether a request is a call of gRPC. Other clients take the status 200 of a failed call for success.
pub(super) fn is_grpc<B>(request: &Request<B>) -> bool {
    let suffix = request.headers().get(CONTENT_TYPE).and_then(|kind| kind.as_bytes().strip_prefix(GRPC.as_bytes()));
    request.method() == Method::POST && matches!(suffix, Some([] | [b'+' | b';', ..]))
}

pub(super) struct Stream {
    /// `None` after the last message of the client.
    body: Option<RecvStream>,
    /// The beginning of a message.
    arrived: BytesMut,
    has_message: bool,
    respond: SendResponse<Bytes>,
    /// `None` until the first message of the reply.
    reply: Option<SendStream<Bytes>>,
    /// Parts of messages that `h2` has not taken yet.
    unsent: VecDeque<Bytes>,
    /// The result of the call, which follows its messages.
    pub end: Option<Result<(), Error>>,
}

impl Stream {
    pub fn open(
        stream: u32,
        request: Request<RecvStream>,
        respond: SendResponse<Bytes>,
        events: &mut Vec<Event>,
    ) -> Self {
        let needs_leader = request.headers().get("hasleader").is_some_and(|value| value == "true");
        events.push(Event::Open { stream, path: request.uri().path().to_owned(), needs_leader });
        Self {
            body: Some(request.into_body()),
            arrived: BytesMut::new(),
            has_message: false,
            respond,
            reply: None,
            unsent: VecDeque::new(),
            end: None,
        }
    }

    /// Takes the messages that have arrived. `has_resets` tells that the client has cancelled some of its calls.
    pub fn receive(&mut self, stream: u32, has_resets: bool, context: &mut Context<'_>, events: &mut Vec<Event>) {
        if self.body.is_none() && has_resets && self.is_reset(context) {
            self.cancel(stream, error::CANCELLED, events);
        }
        while let Some(body) = &mut self.body {
            match body.poll_data(context) {
                Poll::Pending => return,
                Poll::Ready(Some(Ok(data))) => {
                    // An error means that the stream has ended, which the next poll reports.
                    let _ = body.flow_control().release_capacity(data.len());
                    if let Err(error) = self.take(stream, data, events) {
                        self.cancel(stream, error, events);
                    }
                }
                Poll::Ready(Some(Err(_))) => self.cancel(stream, error::CANCELLED, events),
                Poll::Ready(None) => {
                    self.body = None;
                    events.push(Event::End { stream });
                }
            }
        }
    }

    /// Ends the call with an error, which the client may not want to know.
    fn cancel(&mut self, stream: u32, error: Error, events: &mut Vec<Event>) {
        self.body = None;
        self.unsent.clear();
        self.end = Some(Err(error));
        events.push(Event::Cancel { stream });
    }

    /// Takes the messages out of received data.
    fn take(&mut self, stream: u32, mut data: Bytes, events: &mut Vec<Event>) -> Result<(), Error> {
        if !self.arrived.is_empty() {
            self.arrived.extend_from_slice(&data);
            if message_length(&self.arrived)?.is_none_or(|length| self.arrived.len() < length) {
                return Ok(());
            }
            data = std::mem::take(&mut self.arrived).freeze();
        }
        while let Some(length) = message_length(&data)?.filter(|length| *length <= data.len()) {
            let mut message = data.split_to(length);
            message.advance(PREFIX);
            self.has_message = true;
            events.push(Event::Message { stream, message });
        }
        self.arrived.extend_from_slice(&data);
        Ok(())
    }

    /// Whether the client has to take a part of the reply, or to complete a message, before the call goes on.
    pub fn waits_for_client(&self) -> bool {
        let is_incomplete = !self.has_message || !self.arrived.is_empty();
        !self.unsent.is_empty() || (self.body.is_some() && is_incomplete)
    }

    pub fn held(&self) -> usize {
        self.arrived.len() + self.unsent.iter().map(Bytes::len).sum::<usize>()
    }

    fn is_reset(&mut self, context: &mut Context<'_>) -> bool {
        match &mut self.reply {
            Some(reply) => reply.poll_reset(context).is_ready(),
            None => self.respond.poll_reset(context).is_ready(),
        }
    }

    /// Queues a message of the reply.
    pub fn queue(&mut self, message: Bytes, shared: &mut SharedReplies) {
        let prefix = grpc::prefix(&message);
        if message.len() <= SMALL {
            self.unsent.push_back(Bytes::from([&prefix, &message[..]].concat()));
        } else {
            let (header, body) = shared.split(message);
            self.unsent.extend([Bytes::from([&prefix, &header[..]].concat()), body]);
        }
    }

    /// Gives `h2` as much as the client takes. Returns the number of bytes.
    pub fn send(&mut self) -> usize {
        let mut taken = 0;
        while let Some(part) = self.unsent.front_mut() {
            let reply = match &mut self.reply {
                Some(reply) => reply,
                reply => match self.respond.send_response(head(), false) {
                    Ok(stream) => reply.insert(stream),
                    // The client has cancelled the call. That is reported when messages are received.
                    Err(_) => return 0,
                },
            };
            taken += send_part(reply, part);
            if !part.is_empty() {
                break;
            }
            self.unsent.pop_front();
        }
        taken
    }

    /// Whether only the result remains to be sent.
    pub fn has_ended(&self) -> bool {
        self.unsent.is_empty() && self.end.is_some()
    }

    /// Sends the result of the call. Errors mean that the client does not want it any more.
    pub fn finish(&mut self) {
        let result = self.end.take().expect("the call has ended");
        let mut status = HeaderMap::new();
        match result {
            Ok(()) => _ = status.insert("grpc-status", HeaderValue::from_static("0")),
            Err(Error { code, text }) => {
                status.insert("grpc-status", HeaderValue::from(code as u32));
                let text = HeaderValue::try_from(grpc::percent_encoded(&text)).expect("it is printable ASCII");
                status.insert("grpc-message", text);
            }
        }
        match &mut self.reply {
            Some(reply) => _ = reply.send_trailers(status),
            None => {
                let mut response = head();
                response.headers_mut().extend(status);
                let _ = self.respond.send_response(response, true);
            }
        }
    }
}

fn head() -> Response<()> {
    let mut response = Response::new(());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(GRPC));
    response
}

fn message_length(data: &[u8]) -> Result<Option<usize>, Error> {
    grpc::message_length(data, MESSAGE_MAX)
}
