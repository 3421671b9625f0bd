//! One connection: HTTP/1.1 as a state machine over bytes. Requests with JSON are calls, and the driver answers others.
//!
//! `hyper` reads from and writes to a [`Pipe`]. It passes each request to a [`Handler`], and waits for the [`Exchange`]
//! to have a response. Requests on one connection are served one after the other.

use crate::{
    browsers::{self, Names},
    error::{self, Code, Error},
    json::{self, Method},
    shared_replies::SharedReplies,
    transport::{Closed, Event, INPUT_MAX, Pipe, Protocol, REQUEST_WITHIN},
};
use bytes::Bytes;
use http::{
    HeaderValue, Request, Response, StatusCode, Version,
    header::{ALLOW, CONNECTION, CONTENT_TYPE, HOST},
};
use hyper::{
    body::{Body, Frame, Incoming, SizeHint},
    server::conn::http1,
    service::Service,
};
use ios_core::{
    service::Access,
    time::{Span, Time},
};
use serde_json::json;
use std::{
    cell::RefCell,
    collections::VecDeque,
    convert::Infallible,
    future::poll_fn,
    pin::{Pin, pin},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

/// Largest body of a request. In JSON, messages take a third more than [`crate::transport::MESSAGE_MAX`].
const BODY_MAX: usize = 3 << 20;
const HEAD_MAX: usize = 16 << 10;
/// Largest reply that is translated to JSON. Translating takes much longer than sending, and blocks all other clients.
const REPLY_MAX: usize = 16 << 20;
/// Longest pause between two requests.
const IDLE_MAX: Span = Span::secs(60);

/// The request that is being served, and its response.
#[derive(Default)]
struct Exchange {
    /// Number of requests so far.
    number: u32,
    /// The body of a request that is still arriving.
    body: Vec<u8>,
    /// A complete request that waits to be served.
    request: Option<Request<Bytes>>,
    response: Option<Response<()>>,
    has_response: bool,
    /// The status of the response, until an event tells it.
    status: Option<StatusCode>,
    /// Parts of the response's body, each with the length of the message in it.
    parts: VecDeque<(Bytes, usize)>,
    /// The body has no further parts.
    is_complete: bool,
    /// The length of the body is known from the beginning. Streams have none, so that each line is a chunk.
    has_length: bool,
    /// Length of the messages that were sent since the last event.
    taken: usize,
    is_serving: bool,
}

impl Exchange {
    /// Responds with a whole body.
    fn respond(&mut self, response: Response<Bytes>) {
        let (head, body) = response.into_parts();
        self.has_length = !self.has_response;
        self.begin(Response::from_parts(head, ()));
        self.parts.push_back((body, 0));
        self.is_complete = true;
    }

    /// Sends the head of the response, unless it was sent before.
    fn begin(&mut self, response: Response<()>) {
        if !self.has_response {
            self.status = Some(response.status());
            (self.response, self.has_response) = (Some(response), true);
        }
    }
}

/// Receives the requests of a connection from `hyper`.
struct Handler(Rc<RefCell<Exchange>>);

impl Service<Request<Incoming>> for Handler {
    type Response = Response<Parts>;
    type Error = hyper::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>>>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let exchange = self.0.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let (number, status) = (exchange.borrow().number.wrapping_add(1), exchange.borrow().status);
            *exchange.borrow_mut() = Exchange { number, status, ..Exchange::default() };
            let is_whole = collect(body, &exchange).await?;
            let body = std::mem::take(&mut exchange.borrow_mut().body).into();
            if is_whole {
                let mut exchange = exchange.borrow_mut();
                (exchange.request, exchange.is_serving) = (Some(Request::from_parts(head, body)), true);
            } else {
                let why = Error::with(Code::InvalidArgument, format!("a body may have at most {BODY_MAX} bytes"));
                exchange.borrow_mut().respond(refusal(StatusCode::PAYLOAD_TOO_LARGE, &why));
            }
            let respond =
                |_: &mut Context<'_>| exchange.borrow_mut().response.take().map_or(Poll::Pending, Poll::Ready);
            let response = poll_fn(respond).await;
            Ok(response.map(|()| Parts(exchange)))
        })
    }
}

/// Reads a body into the exchange. Returns whether that is the whole body: it may be too large.
async fn collect(body: Incoming, exchange: &RefCell<Exchange>) -> Result<bool, hyper::Error> {
    let mut body = pin!(body);
    if body.size_hint().lower() > BODY_MAX as u64 {
        return Ok(false);
    }
    while let Some(frame) = poll_fn(|context| body.as_mut().poll_frame(context)).await {
        let Ok(data) = frame?.into_data() else { continue };
        let mut exchange = exchange.borrow_mut();
        if exchange.body.len() + data.len() > BODY_MAX {
            return Ok(false);
        }
        exchange.body.extend_from_slice(&data);
    }
    Ok(true)
}

/// The body of a response, in the parts that are there.
struct Parts(Rc<RefCell<Exchange>>);

impl Body for Parts {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let mut exchange = self.0.borrow_mut();
        match exchange.parts.pop_front() {
            Some((part, length)) => {
                exchange.taken += length;
                Poll::Ready(Some(Ok(Frame::data(part))))
            }
            None if exchange.is_complete => Poll::Ready(None),
            None => Poll::Pending,
        }
    }

    fn is_end_stream(&self) -> bool {
        let exchange = self.0.borrow();
        exchange.is_complete && exchange.parts.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        let exchange = self.0.borrow();
        let length = exchange.parts.iter().map(|(part, _)| part.len() as u64).sum();
        if exchange.has_length { SizeHint::with_exact(length) } else { SizeHint::default() }
    }
}

impl Drop for Parts {
    fn drop(&mut self) {
        self.0.borrow_mut().is_serving = false;
    }
}

/// Tells that `hyper` wants to be polled again at once.
#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Receiving,
    Serving,
    Idle,
}

pub(crate) struct Connection {
    pipe: Pipe,
    http: http1::Connection<Pipe, Handler>,
    exchange: Rc<RefCell<Exchange>>,
    woken: Arc<Woken>,
    names: Rc<Names>,
    /// The method of the current request, with the reply of a method that has one.
    call: Option<(&'static Method, Bytes)>,
    stage: Stage,
    since: Time,
    /// A request has begun to arrive.
    has_begun: bool,
    is_over: bool,
}

impl Connection {
    pub fn new(since: Time, names: Rc<Names>) -> Self {
        let (pipe, exchange) = (Pipe::default(), Rc::<RefCell<Exchange>>::default());
        let http = http1::Builder::new()
            .half_close(true)
            .title_case_headers(true)
            .max_header_size(HEAD_MAX)
            .max_buf_size(INPUT_MAX)
            .serve_connection(pipe.clone(), Handler(exchange.clone()));
        Self {
            pipe,
            http,
            exchange,
            woken: Arc::default(),
            names,
            call: None,
            stage: Stage::Receiving,
            since,
            has_begun: true,
            is_over: false,
        }
    }

    fn serve(&mut self, request: Request<Bytes>, events: &mut Vec<Event>) {
        let stream = self.exchange.borrow().number;
        if request.version() == Version::HTTP_11 && request.headers().get_all(HOST).iter().count() != 1 {
            let mut response = refusal(StatusCode::BAD_REQUEST, &error::NO_HOST);
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            return self.exchange.borrow_mut().respond(response);
        }
        let Some(method) = json::find(request.uri()) else {
            return events.push(Event::Request { stream, request });
        };
        match self.call(method, &request) {
            Ok((method, messages)) => {
                self.call = Some((method, Bytes::new()));
                // The gateway of etcd passes on headers that begin so.
                let needs_leader =
                    request.headers().get("grpc-metadata-hasleader").is_some_and(|value| value == "true");
                events.push(Event::Open { stream, path: method.path.clone(), needs_leader });
                events.extend(messages.into_iter().map(|message| Event::Message { stream, message }));
                events.push(Event::End { stream });
            }
            Err(response) => self.exchange.borrow_mut().respond(response),
        }
    }

    fn call(
        &self,
        method: Result<&'static Method, Error>,
        request: &Request<Bytes>,
    ) -> Result<(&'static Method, Vec<Bytes>), Response<Bytes>> {
        let method = method.map_err(|why| refusal(StatusCode::NOT_FOUND, &why))?;
        if request.method() != http::Method::POST {
            let mut response = refusal(StatusCode::METHOD_NOT_ALLOWED, &error::NO_POST);
            response.headers_mut().insert(ALLOW, HeaderValue::from_static("POST"));
            return Err(response);
        }
        let refuse = |why| refusal(StatusCode::FORBIDDEN, &Error::with(Code::PermissionDenied, why));
        browsers::check(request, &self.names, Access::Write).map_err(refuse)?;
        let messages = method.decode(request.body()).map_err(|why| refusal(why.code.http_status(), &why))?;
        Ok((method, messages))
    }
}

fn response(status: StatusCode, body: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// The response to a request that has failed.
fn refusal(status: StatusCode, error: &Error) -> Response<Bytes> {
    response(status, json!({"error": error.text, "code": error.code as u32, "message": error.text}).to_string())
}

/// The last line of a stream that has failed.
fn last_line(error: &Error) -> String {
    let status = error.code.http_status();
    let error = json!({
        "grpc_code": error.code as u32,
        "http_code": status.as_u16(),
        "message": error.text,
        "http_status": status.canonical_reason(),
    });
    format!("{}\n", json!({"error": error}))
}

impl Protocol for Connection {
    fn receive(&mut self, bytes: &[u8]) {
        self.pipe.receive(|input| input.extend_from_slice(bytes));
        self.has_begun = true;
    }

    fn pipe(&self) -> &Pipe {
        &self.pipe
    }

    fn deadline(&self) -> Option<Time> {
        match self.stage {
            Stage::Receiving => Some(self.since + REQUEST_WITHIN),
            Stage::Idle => Some(self.since + IDLE_MAX),
            Stage::Serving => None,
        }
    }

    fn held(&self) -> usize {
        let exchange = self.exchange.borrow();
        let request = exchange.request.as_ref().map_or(0, |request| request.body().len());
        self.pipe.unread()
            + exchange.body.len()
            + request
            + exchange.parts.iter().map(|(part, _)| part.len()).sum::<usize>()
    }

    fn stop(&mut self) {
        if !self.is_over {
            Pin::new(&mut self.http).graceful_shutdown();
        }
    }

    fn send(&mut self, stream: u32, message: Bytes, _: &mut SharedReplies) {
        let mut exchange = self.exchange.borrow_mut();
        let Some((method, reply)) = self.call.as_mut().filter(|_| stream == exchange.number) else { return };
        if !method.has_lines {
            *reply = message;
            return;
        }
        // Clients take each chunk of the body for one message, so it has a whole line.
        let (mut line, length) = (b"{\"result\":".to_vec(), message.len());
        method.encode(message, &mut line);
        line.extend_from_slice(b"}\n");
        exchange.begin(response(StatusCode::OK, Bytes::new()).map(drop));
        exchange.parts.push_back((line.into(), length));
    }

    fn finish(&mut self, stream: u32, result: Result<(), Error>) {
        let mut exchange = self.exchange.borrow_mut();
        let Some((method, reply)) = self.call.take_if(|_| stream == exchange.number) else { return };
        let result = match result {
            Ok(()) if reply.len() > REPLY_MAX => Err(Error::reply_too_long(REPLY_MAX)),
            result => result,
        };
        match result {
            Ok(()) if method.has_lines => {
                exchange.begin(response(StatusCode::OK, Bytes::new()).map(drop));
                exchange.is_complete = true;
            }
            Ok(()) => {
                let mut text = Vec::new();
                method.encode(reply, &mut text);
                exchange.respond(response(StatusCode::OK, text));
            }
            Err(error) if method.has_lines => exchange.respond(response(error.code.http_status(), last_line(&error))),
            Err(error) => exchange.respond(refusal(error.code.http_status(), &error)),
        }
    }

    fn respond(&mut self, stream: u32, response: Response<Bytes>) {
        let mut exchange = self.exchange.borrow_mut();
        if stream == exchange.number {
            exchange.respond(response);
        }
    }

    fn advance(&mut self, now: Time, events: &mut Vec<Event>) -> Result<(), Closed> {
        if self.is_over {
            return Ok(());
        }
        let waker = Waker::from(self.woken.clone());
        loop {
            let polled = Pin::new(&mut self.http).poll(&mut Context::from_waker(&waker));
            let (stream, taken, request) = {
                let mut exchange = self.exchange.borrow_mut();
                events.extend(exchange.status.take().map(Event::Responded));
                (exchange.number, std::mem::take(&mut exchange.taken), exchange.request.take())
            };
            if taken > 0 {
                events.push(Event::Taken { stream, bytes: taken });
            }
            if let Poll::Ready(result) = polled {
                self.is_over = true;
                return Err(result.map_or_else(|error| error.to_string(), |()| "it was the last answer".to_owned()));
            }
            if let Some(request) = request {
                (self.stage, self.since, self.has_begun) = (Stage::Serving, now, false);
                self.serve(request, events);
            } else if !self.woken.0.swap(false, Ordering::Relaxed) {
                break;
            }
        }
        if self.pipe.has_ended() && self.call.is_some() {
            // Watches and locks would wait for ever.
            self.is_over = true;
            return Err("closed by the client".to_owned());
        }
        let stage = match self.exchange.borrow().is_serving {
            true => Stage::Serving,
            false if self.has_begun => Stage::Receiving,
            false => Stage::Idle,
        };
        if stage != self.stage {
            (self.stage, self.since) = (stage, now);
        }
        Ok(())
    }
}
