//! An HTTP/2 stream that carries a non-gRPC request: either a plain HTTP request, such as for a web page or a key, or
//! a call of etcd's JSON API.

use super::send_part;
use crate::{
    browsers::HttpRules,
    exchange::{Exchange, HEADER_COUNT_MAX, PartialBody, head_bytes},
    limits::pop_and_shrink,
    transport::Event,
};
use bytes::Bytes;
use h2::{RecvStream, SendStream, server::SendResponse};
use http::{
    Method, Request, Response, StatusCode,
    header::{CONTENT_LENGTH, EXPECT},
    request::Parts,
};
use std::task::{Context, Poll};

/// Up to this many bytes of an oversized body are read and discarded before the request is rejected. Responding before
/// the body is complete would reset the stream, and curl would then report the reset instead of the response.
const DISCARDED_BYTES_MAX: usize = 64 << 20;

pub(super) struct Stream {
    /// The head of the request. `None` once the request is being served.
    request: Option<Parts>,
    pub partial_body: PartialBody,
    /// The size in bytes of the head of `request` (everything but the body).
    head_bytes: usize,
    /// `None` after the end of the request's body.
    body: Option<RecvStream>,
    /// Bytes of the body that have arrived.
    received_bytes: usize,
    body_max: usize,
    /// Whether the method is HEAD, in which case the response has no body.
    is_head_request: bool,
    /// Whether the driver (the server around the gateway) responds to the request. Such a request starts no call.
    pub is_for_driver: bool,
    pub exchange: Exchange,
    /// The number of bytes already sent from the first unsent part. They stay allocated until the whole part is sent.
    part_bytes_sent: usize,
    responder: SendResponse<Bytes>,
    /// `None` until the head of the response is sent.
    reply: Option<SendStream<Bytes>>,
    pub is_finished: bool,
}

impl Stream {
    pub fn new(request: Request<RecvStream>, mut responder: SendResponse<Bytes>, body_max: usize) -> Self {
        let (head, body) = request.into_parts();
        if head.headers.get(EXPECT).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue")) {
            let mut interim = Response::new(());
            *interim.status_mut() = StatusCode::CONTINUE;
            // An error means that the client has cancelled the request, which the next poll of the body reports.
            let _ = responder.send_informational(interim);
        }
        let has_too_many_headers = head.headers.len() > HEADER_COUNT_MAX;
        let mut stream = Self {
            is_head_request: head.method == Method::HEAD,
            head_bytes: head_bytes(&head),
            request: Some(head),
            partial_body: PartialBody::default(),
            body: Some(body),
            received_bytes: 0,
            body_max,
            is_for_driver: false,
            exchange: Exchange::default(),
            part_bytes_sent: 0,
            responder,
            reply: None,
            is_finished: false,
        };
        if has_too_many_headers {
            stream.request = None;
            stream.body = None;
            stream.exchange.reject_many_headers();
        }
        stream
    }

    /// Collects the body. `has_resets` means that the client has reset some stream of the connection, maybe this one.
    pub fn receive(&mut self, stream: u32, has_resets: bool, context: &mut Context<'_>, events: &mut Vec<Event>) {
        while let (Some(body), Some(request)) = (&mut self.body, &self.request) {
            match body.poll_data(context) {
                Poll::Pending => return,
                Poll::Ready(Some(Ok(data))) => {
                    // An error means that the stream has ended, which the next poll reports.
                    let _ = body.flow_control().release_capacity(data.len());
                    self.received_bytes += data.len();
                    if self.received_bytes <= self.body_max {
                        events.extend(self.partial_body.push(stream, request, &data));
                    } else if self.received_bytes > DISCARDED_BYTES_MAX {
                        self.body = None;
                    }
                }
                Poll::Ready(Some(Err(_))) => return self.cancel(stream, events),
                Poll::Ready(None) => self.body = None,
            }
        }
        if self.received_bytes > self.body_max && self.request.take().is_some() {
            self.partial_body = PartialBody::default();
            self.exchange.reject_long_body(self.body_max);
        }
        // Always check for a reset before serving a request: the body of a cancelled request may be incomplete.
        if (has_resets || self.request.is_some()) && self.is_reset(context) {
            self.cancel(stream, events);
        }
    }

    fn is_reset(&mut self, context: &mut Context<'_>) -> bool {
        match &mut self.reply {
            Some(reply) => reply.poll_reset(context).is_ready(),
            None => self.responder.poll_reset(context).is_ready(),
        }
    }

    fn cancel(&mut self, stream: u32, events: &mut Vec<Event>) {
        self.body = None;
        self.request = None;
        self.is_finished = true;
        events.push(Event::Cancel { stream });
    }

    /// Resets the stream, and discards any unsent part of the response.
    pub fn reset(mut self) {
        self.responder.send_reset(h2::Reason::ENHANCE_YOUR_CALM);
    }

    /// The request, if it is complete and is waiting for [`Stream::serve`].
    pub fn waiting_request(&self) -> Option<&Parts> {
        self.request.as_ref().filter(|_| self.body.is_none())
    }

    /// Starts to serve the waiting request.
    pub fn serve(&mut self, stream: u32, http_rules: &HttpRules, events: &mut Vec<Event>) {
        let request = self.request.take().expect("a request is waiting");
        match self.partial_body.take() {
            Ok(body) => self.exchange.serve(stream, Request::from_parts(request, body), http_rules, events),
            Err(rejection) => self.exchange.respond(*rejection),
        }
    }

    /// Hands the response to the `h2` crate, as far as flow control allows. Returns the number of body bytes handed
    /// over, or `None` if there was no progress.
    pub fn send(&mut self, stream: u32, events: &mut Vec<Event>) -> Option<usize> {
        let mut sent = None;
        if self.is_finished {
            return sent;
        }
        if let Some(mut head) = self.exchange.head.take() {
            events.push(Event::Responded(head.status()));
            if let Some(length) = self.exchange.length {
                head.headers_mut().insert(CONTENT_LENGTH, length.into());
            }
            match self.responder.send_response(head, self.is_head_request) {
                Ok(_) if self.is_head_request => self.is_finished = true,
                Ok(reply) => self.reply = Some(reply),
                Err(_) => self.cancel(stream, events),
            }
            sent = Some(0);
        }
        let Some(reply) = &mut self.reply else { return sent };
        while let Some((part, message_length)) = self.exchange.parts.front_mut() {
            let length = send_part(reply, part, &mut self.part_bytes_sent);
            if length > 0 {
                *sent.get_or_insert(0) += length;
            }
            if !part.is_empty() {
                return sent;
            }
            events.push(Event::ReplyConsumed { stream, bytes: *message_length });
            pop_and_shrink(&mut self.exchange.parts);
        }
        if self.exchange.is_complete {
            // An error means that the client has reset the stream.
            let _ = reply.send_data(Bytes::new(), true);
            self.is_finished = true;
        }
        sent
    }

    /// Whether the stream is blocked on its client, which has yet to finish the request or read the response.
    pub fn waits_for_client(&self) -> bool {
        self.body.is_some() || !self.exchange.parts.is_empty()
    }

    pub fn buffered_bytes(&self) -> usize {
        self.request.as_ref().map_or(0, |_| self.head_bytes + self.partial_body.buffered_bytes())
            + self.exchange.buffered_bytes()
            + self.part_bytes_sent
    }
}
