//! One connection: HTTP/2 with the framing of gRPC, as a state machine over bytes.
//!
//! `h2` reads from and writes to a [`Pipe`]. [`Connection::advance`] polls it until nothing moves, so its wakers are
//! not needed.
//!
//! A message is sent only as far as the client's flow control allows, and the rest waits here. `h2` in turn writes
//! only while little data waits for the socket, and until then it gets no more.
//!
//! A connection where nothing moves is closed after [`IDLE_MAX`], unless only this member is to blame: a watch may wait
//! for events for ever, but a client that neither takes its replies nor completes its requests may not.

use crate::{
    authority,
    error::{self, Error},
    grpc::{self, PREFIX},
    shared_replies::SharedReplies,
    transport::{Closed, Event, MESSAGE_MAX, Pipe, Protocol, REQUEST_WITHIN},
};
use bytes::{Buf, Bytes, BytesMut};
use h2::{
    RecvStream, SendStream,
    server::{self, Handshake, SendResponse},
};
use http::{HeaderMap, HeaderValue, Request, Response, header::CONTENT_TYPE};
use ios_core::time::{Span, Time};
use std::{
    collections::{BTreeMap, VecDeque},
    pin::Pin,
    task::{Context, Poll, Waker},
};

/// Calls on one connection at the same time. Clients make further ones wait.
const STREAMS_MAX: u32 = 2048;
const HEADERS_MAX: u32 = 16 << 10;
/// What a client may send before it has to wait for this member: for one call, and for all of them.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 8 << 20;
/// How long a connection may have no call, or only calls that wait for the client.
const IDLE_MAX: Span = Span::secs(300);
/// Messages up to this size are sent together with their prefix.
const SMALL: usize = 4 << 10;

enum Stage {
    Greeting(Handshake<Pipe, Bytes>),
    Open(server::Connection<Pipe, Bytes>),
}

/// One gRPC call: the messages that arrive, and the reply.
struct Stream {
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
    end: Option<Result<(), Error>>,
}

pub(crate) struct Connection {
    since: Time,
    pipe: Pipe,
    filter: authority::Filter,
    stage: Stage,
    streams: BTreeMap<u32, Stream>,
    /// Bytes of incomplete messages.
    incoming: usize,
    /// Bytes of replies that may still wait inside `h2`.
    outgoing: usize,
    /// The client has cancelled calls. `h2` tells for each call, and only if asked.
    has_resets: bool,
    /// When the last call, message or part of a reply came or went.
    moved_at: Time,
    /// There is a call that waits for its client, or none at all.
    is_idle: bool,
    /// When the client was told to close the connection.
    retired_at: Option<Time>,
}

impl Connection {
    pub fn new(since: Time) -> Self {
        let pipe = Pipe::default();
        let greeting = server::Builder::new()
            .max_concurrent_streams(STREAMS_MAX)
            .max_pending_accept_reset_streams(STREAMS_MAX as usize)
            .max_header_list_size(HEADERS_MAX)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .handshake(pipe.clone());
        let stage = Stage::Greeting(greeting);
        let filter = authority::Filter::default();
        Self {
            since,
            pipe,
            filter,
            stage,
            streams: BTreeMap::new(),
            incoming: 0,
            outgoing: 0,
            has_resets: false,
            moved_at: since,
            is_idle: true,
            retired_at: None,
        }
    }

    /// Lets `h2` read and write, and accepts calls. Returns whether there were any.
    fn accept(&mut self, context: &mut Context<'_>, events: &mut Vec<Event>) -> Result<bool, Closed> {
        let Stage::Open(connection) = &mut self.stage else { unreachable!("the handshake is complete") };
        let mut is_accepting = false;
        while let Poll::Ready(next) = connection.poll_accept(context) {
            let (request, respond) = next.ok_or("closed by the client")?.map_err(|error| error.to_string())?;
            let number = respond.stream_id().as_u32();
            events.push(opening(number, &request));
            let stream = Stream {
                body: Some(request.into_body()),
                arrived: BytesMut::new(),
                has_message: false,
                respond,
                reply: None,
                unsent: VecDeque::new(),
                end: None,
            };
            self.streams.insert(number, stream);
            is_accepting = true;
        }
        Ok(is_accepting)
    }

    fn receive_messages(&mut self, context: &mut Context<'_>, events: &mut Vec<Event>) {
        let has_resets = self.has_resets;
        // While `h2` cannot write, it may not have read them yet.
        self.has_resets &= self.pipe.is_full();
        for (number, stream) in &mut self.streams {
            if stream.body.is_some() {
                let before = stream.arrived.len();
                stream.receive(*number, context, events);
                self.incoming = self.incoming + stream.arrived.len() - before;
            } else if has_resets && stream.is_reset(context) {
                stream.cancel(*number, error::CANCELLED, events);
            }
        }
    }

    /// Returns whether anything was given to `h2`.
    fn send_replies(&mut self, events: &mut Vec<Event>) -> bool {
        if self.pipe.is_full() {
            return false;
        }
        // `h2` was polled before, so it has written everything.
        self.outgoing = 0;
        let mut is_sending = false;
        let incoming = &mut self.incoming;
        self.streams.retain(|number, stream| {
            let taken = stream.send();
            self.outgoing += taken;
            if taken > 0 {
                events.push(Event::Taken { stream: *number, bytes: taken });
            }
            let is_over = stream.unsent.is_empty() && stream.end.is_some();
            if is_over {
                stream.finish();
                *incoming -= stream.arrived.len();
            }
            is_sending |= is_over || taken > 0;
            !is_over
        });
        self.is_idle = self.streams.is_empty() || self.streams.values().any(Stream::waits_for_client);
        is_sending
    }
}

impl Protocol for Connection {
    fn receive(&mut self, bytes: &[u8]) {
        self.pipe.receive(|input| self.filter.pass(bytes, input));
        self.has_resets |= self.filter.take_reset();
    }

    fn pipe(&self) -> &Pipe {
        &self.pipe
    }

    fn deadline(&self) -> Option<Time> {
        match (&self.stage, self.retired_at) {
            (Stage::Greeting(_), _) => Some(self.since + REQUEST_WITHIN),
            (Stage::Open(_), Some(retired_at)) => Some(retired_at + REQUEST_WITHIN),
            (Stage::Open(_), None) => self.is_idle.then_some(self.moved_at + IDLE_MAX),
        }
    }

    fn held(&self) -> usize {
        let unsent = self.streams.values().flat_map(|stream| &stream.unsent).map(Bytes::len).sum::<usize>();
        self.pipe.unread() + self.incoming + self.outgoing + unsent
    }

    fn stop(&mut self) {
        if let Stage::Open(connection) = &mut self.stage {
            connection.graceful_shutdown();
        }
    }

    fn retire(&mut self, now: Time) -> bool {
        let is_first = matches!(self.stage, Stage::Open(_)) && self.retired_at.is_none();
        if is_first {
            self.stop();
            self.retired_at = Some(now);
        }
        is_first
    }

    fn send(&mut self, stream: u32, message: Bytes, shared: &mut SharedReplies) {
        let Some(stream) = self.streams.get_mut(&stream) else { return };
        let prefix = grpc::prefix(&message);
        if message.len() <= SMALL {
            stream.unsent.push_back(Bytes::from([&prefix, &message[..]].concat()));
        } else {
            let (header, body) = shared.split(message);
            stream.unsent.extend([Bytes::from([&prefix, &header[..]].concat()), body]);
        }
    }

    fn finish(&mut self, stream: u32, result: Result<(), Error>) {
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.end = Some(result);
        }
    }

    fn advance(&mut self, now: Time, events: &mut Vec<Event>) -> Result<(), Closed> {
        let context = &mut Context::from_waker(Waker::noop());
        if let Stage::Greeting(greeting) = &mut self.stage {
            match Pin::new(greeting).poll(context) {
                Poll::Ready(connection) => self.stage = Stage::Open(connection.map_err(|error| error.to_string())?),
                Poll::Pending => return Ok(()),
            }
        }
        let before = events.len();
        loop {
            let is_accepting = self.accept(context, events)?;
            self.receive_messages(context, events);
            let is_sending = self.send_replies(events);
            if is_sending || events.len() > before {
                self.moved_at = now;
            }
            if !is_sending && !is_accepting {
                return Ok(());
            }
        }
    }
}

fn opening(stream: u32, request: &Request<RecvStream>) -> Event {
    let needs_leader = request.headers().get("hasleader").is_some_and(|value| value == "true");
    Event::Open { stream, path: request.uri().path().to_owned(), needs_leader }
}

impl Stream {
    fn receive(&mut self, stream: u32, context: &mut Context<'_>, events: &mut Vec<Event>) {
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
    fn waits_for_client(&self) -> bool {
        let is_incomplete = !self.has_message || !self.arrived.is_empty();
        !self.unsent.is_empty() || (self.body.is_some() && is_incomplete)
    }

    fn is_reset(&mut self, context: &mut Context<'_>) -> bool {
        match &mut self.reply {
            Some(reply) => reply.poll_reset(context).is_ready(),
            None => self.respond.poll_reset(context).is_ready(),
        }
    }

    /// Gives `h2` as much as the client takes. Returns the number of bytes.
    fn send(&mut self) -> usize {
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
            reply.reserve_capacity(part.len());
            let length = reply.capacity().min(part.len());
            if length == 0 || reply.send_data(part.split_to(length), false).is_err() {
                break;
            }
            taken += length;
            if part.is_empty() {
                self.unsent.pop_front();
            }
        }
        taken
    }

    /// Sends the result of the call. Errors mean that the client does not want it any more.
    fn finish(&mut self) {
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
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

fn message_length(data: &[u8]) -> Result<Option<usize>, Error> {
    grpc::message_length(data, MESSAGE_MAX)
}
