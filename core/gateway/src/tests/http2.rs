//! Tests of HTTP/2 requests that are not gRPC.

use super::World;
use crate::{HttpRequest, transport::Pipe};
use bytes::Bytes;
use h2::{
    Reason, RecvStream, SendStream,
    client::{self, Connection, ResponseFuture, SendRequest},
};
use http::{Request, Response};
use iosdb_core::{ConnectionId, service::Watchable};
use std::{
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
};

const CONNECTION: ConnectionId = ConnectionId(9);

struct Http2Client {
    world: World,
    pipe: Pipe,
    connection: Connection<Pipe, Bytes>,
    sender: SendRequest<Bytes>,
}

fn noop_context() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

impl Http2Client {
    fn new() -> Self {
        let mut world = World::new();
        let pipe = Pipe::default();
        world.gateway.connect(CONNECTION);
        let Poll::Ready(Ok((sender, connection))) = pin!(client::handshake(pipe.clone())).poll(&mut noop_context())
        else {
            panic!("the handshake must complete at once")
        };
        let mut client = Self { world, pipe, connection, sender };
        client.run();
        client
    }

    /// Runs both sides until neither makes progress.
    fn run(&mut self) {
        loop {
            assert!(Pin::new(&mut self.connection).poll(&mut noop_context()).is_pending());
            let sent = self.pipe.take_output();
            self.world.gateway.receive(CONNECTION, &sent);
            self.world.run();
            let output = self.world.gateway.take_output(CONNECTION);
            self.pipe.receive(|input| input.extend_from_slice(&output));
            if sent.is_empty() && output.is_empty() {
                return;
            }
        }
    }

    /// Sends a request, but not the end of its body. `line` has the method and the path, such as `GET /metrics`.
    fn begin(&mut self, line: &str, headers: &[(&str, &str)], body: &str) -> (ResponseFuture, SendStream<Bytes>) {
        let (method, path) = line.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(format!("https://10.0.0.1:2379{path}"));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        assert!(self.sender.poll_ready(&mut noop_context()).is_ready());
        let (response, mut stream) = self.sender.send_request(request.body(()).unwrap(), false).unwrap();
        stream.send_data(body.to_owned().into(), false).unwrap();
        (response, stream)
    }

    fn send(&mut self, line: &str, headers: &[(&str, &str)], body: &str) -> ResponseFuture {
        let (response, mut stream) = self.begin(line, headers, body);
        stream.send_data(Bytes::new(), true).unwrap();
        self.run();
        response
    }

    /// Returns the status and headers of a response. Its body is still to be read.
    fn head(&mut self, response: ResponseFuture) -> Response<RecvStream> {
        self.run();
        let Poll::Ready(response) = pin!(response).poll(&mut noop_context()) else { panic!("there is no response") };
        response.unwrap()
    }

    /// Reads the available part of a body.
    fn read(&mut self, body: &mut RecvStream) -> String {
        let mut text = String::new();
        self.run();
        while let Poll::Ready(Some(Ok(data))) = body.poll_data(&mut noop_context()) {
            let _ = body.flow_control().release_capacity(data.len());
            text += str::from_utf8(&data).unwrap();
            self.run();
        }
        text
    }

    fn round_trip(&mut self, line: &str, headers: &[(&str, &str)], body: &str) -> (u16, String) {
        let response = self.send(line, headers, body);
        let mut response = self.head(response);
        (response.status().as_u16(), self.read(response.body_mut()))
    }

    /// Acts as the driver: responds with 503 to all requests that wait for the driver. Returns how many there were.
    fn reject_requests(&mut self) -> usize {
        let requests = self.world.gateway.take_requests();
        for HttpRequest { id, .. } in &requests {
            let response = Response::builder().status(503).body("not ready".into()).unwrap();
            self.world.gateway.respond_to(*id, response);
        }
        self.run();
        requests.len()
    }
}

const PUT: &str = r#"{"key": "YQ==", "value": "MQ=="}"#;

#[test]
fn json_requests_get_the_right_http_status() {
    let mut client = Http2Client::new();
    let (status, body) = client.round_trip("POST /v3/kv/put", &[], PUT);
    assert!(status == 200 && body.contains(r#""revision":"2""#), "{status} {body}");
    assert_eq!(client.round_trip("POST /v3/kv/put", &[], "{}").0, 400);
    assert_eq!(client.round_trip("POST /v3/kv/nothing", &[], "{}").0, 404);
    assert_eq!(client.round_trip("GET /v3/kv/put", &[], "").0, 405);
    assert_eq!(client.round_trip("POST /v3/kv/put", &[], &" ".repeat((3 << 20) + 1)).0, 413);
    assert_eq!(client.world.store.revision().0, 2);
    assert_eq!(client.world.gateway.responses().values().sum::<u64>(), 5);
}

#[test]
fn driver_responds_to_plain_http_requests() {
    let mut client = Http2Client::new();
    let put = "POST /etcdserverpb.KV/Put";
    for (line, content_type, body) in [
        ("GET /readyz", "text/plain", "not ready"),
        ("GET /readyz", "application/grpc", "not ready"),
        ("HEAD /readyz", "text/plain", ""),
        (put, "text/plain", "not ready"),
        (put, "application/grpc-web", "not ready"),
    ] {
        let response = client.send(line, &[("content-type", content_type)], "");
        assert_eq!(client.reject_requests(), 1, "{line} {content_type}");
        let mut response = client.head(response);
        assert_eq!((response.status().as_u16(), client.read(response.body_mut())), (503, body.to_owned()));
        assert_eq!(response.headers()["content-length"], "9");
    }
}

#[test]
fn a_watch_in_json_follows_flow_control_and_ends_with_its_stream() {
    let mut client = Http2Client::new();
    let response = client.send("POST /v3/watch", &[], r#"{"create_request": {"key": "YQ=="}}"#);
    let mut body = client.head(response).into_body();
    assert!(client.read(&mut body).ends_with("\"created\":true}}\n"));
    // Together the events exceed the backpressure limit of a call.
    for _ in 0..5 {
        client.world.put("a", &"v".repeat(300_000));
    }
    assert_eq!(client.read(&mut body).matches("\"mod_revision\"").count(), 5);
    drop(body);
    client.run();
    assert_eq!((client.world.gateway.watches(), client.world.gateway.is_busy(CONNECTION)), (0, false));
}

#[test]
fn truncated_request_is_not_served() {
    for reason in [Reason::CANCEL, Reason::NO_ERROR] {
        let mut client = Http2Client::new();
        let (_response, mut stream) = client.begin("PUT /keys/a", &[], "the first half");
        client.run();
        stream.send_reset(reason);
        client.run();
        assert_eq!(client.reject_requests(), 0);
    }
}

#[test]
fn driver_requests_are_limited_per_connection() {
    let mut client = Http2Client::new();
    let _responses: Vec<_> = (0..70).map(|_| client.send("GET /metrics", &[], "")).collect();
    assert_eq!(client.round_trip("POST /v3/kv/put", &[], PUT).0, 200, "etcd calls bypass the driver's queue");
    assert_eq!([(); 4].map(|()| client.reject_requests()), [32, 32, 6, 0]);
}

#[test]
fn browser_origin_is_checked_over_http2() {
    let mut client = Http2Client::new();
    assert_eq!(client.round_trip("POST /v3/kv/put", &[("origin", "https://10.0.0.1:2379")], PUT).0, 200);
    assert_eq!(client.round_trip("POST /v3/kv/put", &[("origin", "https://evil.example")], PUT).0, 403);
}

#[test]
fn headers_and_streams_count_as_memory() {
    let mut client = Http2Client::new();
    let _call = client.begin("POST /etcdserverpb.KV/Range", &[("content-type", "application/grpc")], "");
    client.run();
    assert!(client.world.gateway.memory() >= 2 << 10);
    let _request = client.begin("POST /metrics", &[("a", "b"); 100], "");
    client.run();
    assert!(client.world.gateway.memory() >= 16 << 10);
    assert_eq!(client.round_trip("GET /metrics", &[("a", "b"); 101], "").0, 431);
}

#[test]
fn an_oversized_body_is_discarded_only_up_to_a_limit() {
    let mut client = Http2Client::new();
    let (mut response, mut stream) = client.begin("POST /v3/kv/put", &[], &" ".repeat(64 << 20));
    client.run();
    assert!(Pin::new(&mut response).poll(&mut noop_context()).is_pending());
    stream.send_data(" ".into(), false).unwrap();
    assert_eq!(client.head(response).status(), 413);
}
