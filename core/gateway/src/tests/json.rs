//! Tests of the JSON gateway: its paths, message format, streams and errors.

use super::World;
use crate::Code;
use iosdb_core::{ConnectionId, Nanos};
use serde_json::{Value, json};

const CONNECTION: ConnectionId = ConnectionId(9);

/// A connection that speaks HTTP/1.1.
struct JsonClient {
    world: World,
    received: String,
}

impl JsonClient {
    fn new() -> Self {
        let mut world = World::new();
        world.gateway.connect(CONNECTION);
        world.run();
        Self { world, received: String::new() }
    }

    fn send(&mut self, text: &str) {
        self.world.gateway.receive(CONNECTION, text.as_bytes());
        self.read();
    }

    fn read(&mut self) {
        loop {
            self.world.run();
            let output = self.world.gateway.take_output(CONNECTION);
            if output.is_empty() {
                return;
            }
            self.received += str::from_utf8(&output).unwrap();
        }
    }

    /// Takes the response received so far: its status and its body.
    fn take_response(&mut self) -> (u16, String) {
        self.read();
        let received = std::mem::take(&mut self.received);
        let (head, body) = received.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no response: {received:?}"));
        (head[9..12].parse().unwrap(), body.to_owned())
    }

    fn post(&mut self, path: &str, headers: &str, body: &str) -> (u16, String) {
        self.send(&format!("POST {path} HTTP/1.1\r\nHost: h\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len()));
        self.take_response()
    }

    /// Calls a method, and returns the JSON response without its `header` field.
    fn call(&mut self, path: &str, request: &Value) -> Value {
        let (status, body) = self.post(path, "", &request.to_string());
        let mut response: Value = serde_json::from_str(&body).unwrap_or_else(|_| panic!("no JSON: {body}"));
        if status == 200 {
            let header = response.as_object_mut().unwrap().remove("header").expect("each response has a header");
            assert_eq!(header["cluster_id"], "5");
        }
        response
    }
}

#[test]
fn numbers_are_strings_and_zeros_are_left_out() {
    let mut client = JsonClient::new();
    assert_eq!(client.call("/v3/kv/put", &json!({"key": "YQ==", "value": "MQ=="})), json!({}));
    let pair = json!({"key": "YQ==", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "MQ=="});
    let found = json!({"kvs": [pair], "count": "1"});
    for path in ["/v3/kv/range", "/v3beta/kv/range", "/v3alpha/kv/range"] {
        assert_eq!(client.call(path, &json!({"key": "YQ=="})), found);
    }
    assert_eq!(client.call("/v3/kv/range", &json!({"key": "Yg=="})), json!({}));
    assert_eq!(client.call("/v3/kv/deleterange", &json!({"key": "YQ=="})), json!({"deleted": "1"}));
}

#[test]
fn requests_accept_json_numbers_camel_case_and_unknown_fields() {
    let mut client = JsonClient::new();
    client.call("/v3/kv/put", &json!({"key": "YQ=="}));
    client.call("/v3/kv/put", &json!({"key": "Yg=="}));
    for request in [
        json!({"key": "YQ==", "range_end": "eg==", "limit": 1, "sort_order": "DESCEND"}),
        json!({"key": "YQ==", "rangeEnd": "eg==", "limit": "1", "sortOrder": 2, "unknown": {"a": [1]}}),
    ] {
        let found = client.call("/v3/kv/range", &request);
        assert_eq!(
            (&found["kvs"][0]["key"], &found["count"], &found["more"]),
            (&json!("Yg=="), &json!("2"), &json!(true))
        );
    }
    // In a `oneof`, a field with the value 0 still counts as present.
    let compare = json!({"key": "Yw==", "target": "CREATE", "createRevision": 0});
    let put = json!({"requestPut": {"key": "Yw==", "value": "MQ=="}});
    let transaction = json!({"compare": [compare], "success": [put]});
    let done = client.call("/v3/kv/txn", &transaction);
    assert_eq!(
        (&done["succeeded"], &done["responses"][0]["response_put"]["header"]["revision"]),
        (&json!(true), &json!("4"))
    );
    assert_eq!(client.call("/v3/kv/txn", &transaction), json!({}));
}

#[test]
fn errors_have_the_status_of_their_code() {
    let mut client = JsonClient::new();
    let failure = |code: Code, text: &str| format!(r#"{{"error":{text:?},"code":{},"message":{text:?}}}"#, code as i32);
    let future_revision = "etcdserver: mvcc: required revision is a future revision";
    for (path, body, status, expected_body) in [
        ("/v3/kv/range", r#"{"key": "YQ==", "revision": 99}"#, 400, failure(Code::OutOfRange, future_revision)),
        ("/v3/kv/range", "{}", 400, failure(Code::InvalidArgument, "etcdserver: key is not provided")),
        ("/v3/kv/range", "", 400, failure(Code::InvalidArgument, "etcdserver: key is not provided")),
        ("/v3/lease/revoke", r#"{"ID": 7}"#, 404, failure(Code::NotFound, "etcdserver: requested lease not found")),
        (
            "/v3/kv/lease/revoke",
            r#"{"ID": "7"}"#,
            404,
            failure(Code::NotFound, "etcdserver: requested lease not found"),
        ),
        ("/v3/election/proclaim", "{}", 500, failure(Code::Unknown, "\"leader\" field must be provided")),
        ("/v3/election/resign", "{}", 500, failure(Code::Unknown, "\"leader\" field must be provided")),
        ("/v3/kv/nothing", "{}", 404, failure(Code::NotFound, "Not Found")),
        (
            "/v3/auth/authenticate",
            "{}",
            400,
            failure(Code::FailedPrecondition, "etcdserver: authentication is not enabled"),
        ),
    ] {
        assert_eq!(client.post(path, "", body), (status, expected_body), "{path} {body}");
    }
    for body in ["{", "[]", r#"{"key": 1}"#, r#"{"limit": "x"}"#] {
        let (status, response) = client.post("/v3/kv/range", "", body);
        assert!(status == 400 && response.contains("\"code\":3"), "{body}: {response}");
    }
    client.send("GET /v3/kv/range HTTP/1.1\r\nHost: h\r\n\r\n");
    assert_eq!(client.take_response().0, 405);
    let (status, _) = client.post("/v3/kv/put", "Origin: http://evil.example\r\n", r#"{"key": "YQ=="}"#);
    assert_eq!(status, 403, "a cross-origin request is refused");
}

/// Parses the JSON lines of a chunked body. Asserts that each chunk is exactly one line, because clients rely on that.
fn lines(mut body: &str) -> Vec<Value> {
    let mut lines = Vec::new();
    while let Some((size, rest)) = body.split_once("\r\n").filter(|(size, _)| *size != "0") {
        let (line, rest) = rest.split_at(usize::from_str_radix(size, 16).unwrap());
        assert_eq!(line.find('\n'), Some(line.len() - 1));
        lines.push(serde_json::from_str(line).unwrap());
        body = &rest[2..];
    }
    lines
}

#[test]
fn watch_streams_one_line_per_response_until_disconnect() {
    let mut client = JsonClient::new();
    let create = json!({"create_request": {"key": "YQ=="}});
    let (status, body) = client.post("/v3/watch", "", &create.to_string());
    let created = lines(&body);
    assert_eq!((status, created.len(), &created[0]["result"]["created"]), (200, 1, &json!(true)));
    assert_eq!(created[0]["result"].get("events"), None, "the first line has no events");
    for (value, revision) in [("1", "2"), ("2", "3")] {
        client.world.put("a", value);
        client.read();
        let events = lines(&std::mem::take(&mut client.received));
        assert_eq!(events.len(), 1);
        assert_eq!(events[0]["result"]["events"][0]["kv"]["mod_revision"], revision);
    }
    assert!(client.world.gateway.is_busy(CONNECTION) && client.world.watches.len() == 1);
    client.world.gateway.end_of_input(CONNECTION);
    client.read();
    assert!(!client.world.gateway.is_busy(CONNECTION) && client.world.watches.is_empty());
    assert_eq!(client.world.gateway.take_closed_connections().len(), 1);
}

#[test]
fn keep_alive_streams_one_line_per_lease() {
    let mut client = JsonClient::new();
    let granted = client.call("/v3/lease/grant", &json!({"TTL": 60, "ID": 0}));
    let id = granted["ID"].as_str().unwrap();
    let (status, body) = client.post("/v3/lease/keepalive", "", &format!("{{\"ID\": {id}}}\n{{\"ID\": \"{}\"}}", 8));
    let responses = lines(&body);
    assert_eq!((status, responses.len()), (200, 2));
    assert_eq!((&responses[0]["result"]["ID"], &responses[0]["result"]["TTL"]), (&json!(id), &json!("60")));
    assert_eq!(responses[1]["result"].get("TTL"), None, "there is no such lease");
    // The connection accepts further requests.
    assert_eq!(client.call("/v3/lease/leases", &json!({})), json!({"leases": [{"ID": id}]}));
}

#[test]
fn requests_have_limits_in_size_and_time() {
    let mut client = JsonClient::new();
    client.send("POST /v3/kv/put HTTP/1.1\r\nHost: h\r\nContent-Length: 99999999\r\n\r\n");
    assert_eq!(client.take_response().0, 413);
    let mut client = JsonClient::new();
    client.send(&format!("GET /{}", "a".repeat(1 << 20)));
    assert_eq!(client.take_response().0, 431);

    let mut client = JsonClient::new();
    let deadline =
        |client: &JsonClient| client.world.gateway.deadline_of(CONNECTION).map(|at| at.since(client.world.now));
    assert_eq!(deadline(&client), Some(Nanos::secs(10)));
    client.world.advance_time(Nanos::secs(1));
    client.send("POST /v3/watch HTTP/1.1\r\n");
    assert_eq!(deadline(&client), Some(Nanos::secs(9)), "the first timeout starts when the client connects");
    client.send("Host: h\r\nContent-Length: 2\r\n\r\n{}");
    assert_eq!(deadline(&client), None, "no timeout while the request is being served");
    let mut client = JsonClient::new();
    client.call("/v3/kv/put", &json!({"key": "YQ=="}));
    assert_eq!(deadline(&client), None);
    client.world.advance_time(Nanos::secs(1));
    client.send("P");
    assert_eq!(deadline(&client), Some(Nanos::secs(10)));
}

#[test]
fn a_long_event_is_one_line() {
    let mut client = JsonClient::new();
    client.world.put("a", &"\0".repeat(6000));
    let (_, body) = client.post("/v3/watch", "", r#"{"create_request": {"key": "YQ==", "start_revision": 2}}"#);
    let line = body.lines().rfind(|line| line.starts_with('{')).unwrap();
    let response: Value = serde_json::from_str(line).unwrap();
    assert_eq!(response["result"]["events"][0]["kv"]["value"], "A".repeat(8000));
}

/// A body with many JSON objects is expensive to decode, so the gateway rejects a body with too many objects.
#[test]
fn complex_bodies_are_bounded() {
    let mut client = JsonClient::new();
    let body = |objects| format!(r#"{{"key": "aw==", "unknown": [{}0]}}"#, "{},".repeat(objects));
    assert!(client.post("/v3/kv/put", "", &body(17_000)).1.contains("request is too large"));
    assert_eq!(client.post("/v3/kv/put", "", &body(16_000)).0, 200);
}

#[test]
fn a_long_reply_is_rendered_over_many_iterations() {
    let mut client = JsonClient::new();
    client.world.reconnect_with(crate::Limits { work_per_turn: 1, ..Default::default() });
    client.world.gateway.connect(CONNECTION);
    (0..100).for_each(|number| _ = client.world.put(&number.to_string(), &"v".repeat(10 * number)));
    let world = &mut client.world;
    let body = r#"{"key":"AA==","range_end":"AA=="}"#;
    let request = format!("POST /v3/kv/range HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    world.gateway.receive(CONNECTION, request.as_bytes());
    for _ in 0..100 {
        world.gateway.run_iteration(world.now, world.member());
        world.serve_requests();
        assert!(world.gateway.is_active() && world.gateway.take_output(CONNECTION).is_empty());
    }
    let found: Value = serde_json::from_str(&client.take_response().1).unwrap();
    assert_eq!(found["kvs"][99]["value"], "dnZ2".repeat(330));
}

/// With a longer iteration, a leader that has a tight CPU limit would miss heartbeats and lose its leadership.
#[test]
fn an_iteration_renders_less_than_100_kb_by_default() {
    let JsonClient { mut world, .. } = JsonClient::new();
    (0..200).for_each(|number| _ = world.put(&number.to_string(), &"v".repeat(1000)));
    let body = r#"{"key":"AA==","range_end":"AA=="}"#;
    let request = format!("POST /v3/kv/range HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    world.gateway.receive(CONNECTION, request.as_bytes());
    world.gateway.run_iteration(world.now, world.member());
    assert_eq!(world.serve_requests(), 1);
    for _ in 0..2 {
        world.gateway.run_iteration(world.now, world.member());
        assert!(world.gateway.is_active() && world.gateway.take_output(CONNECTION).is_empty());
    }
}

#[test]
fn a_response_counts_as_memory_until_the_socket_takes_it() {
    let mut client = JsonClient::new();
    client.world.put("a", &"v".repeat(900_000));
    let request = "POST /v3/kv/range HTTP/1.1\r\nHost: h\r\nContent-Length: 14\r\n\r\n{\"key\":\"YQ==\"}";
    client.world.gateway.receive(CONNECTION, request.as_bytes());
    client.world.run();
    assert!(client.world.gateway.memory() > 1_200_000);
    client.read();
    assert_eq!(client.world.gateway.memory(), 0);
}
