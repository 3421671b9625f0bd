//! The differential test of invalid tokens on streams. Clients log in again only if they get the right error in the
//! right place: as the status of a call, or in a response while the stream stays open.
//!
//! The same script runs against each server, and notes what it observes at each step.

use super::{Comparison, GRANT, PUT, RANGE, SETTINGS, assert_differences_listed, server::Server};
use crate::{
    etcd_import::Etcd,
    fixture::{Cluster, connect, unique_loopback_address},
};
use iosdb_gateway::{
    client::{CallError, ClientCall},
    messages::{
        authpb::Permission,
        etcdserverpb::{self as pb, watch_request::RequestUnion},
        v3electionpb::{CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ResignRequest},
        v3lockpb::LockRequest,
    },
};
use prost::Message;
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    io::{Read, Write},
    thread,
    time::Duration,
};

const TOKEN_TTL_SECONDS: u64 = 3;
const LEASE: i64 = 7;
const WATCH: &str = "Watch/Watch";
const KEEP_ALIVE: &str = "Lease/LeaseKeepAlive";
const OBSERVE: &str = "/v3electionpb.Election/Observe";
const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";
const INVALID_TOKEN: &str = "etcdserver: invalid auth token";

/// The streams of a user, which were opened while the user's token was valid.
struct OpenStreams {
    token: String,
    watch: ClientCall,
    keep_alive: ClientCall,
    observe: ClientCall,
}

struct Script<'s> {
    server: &'s mut Server,
    /// The observation at each step, by the name of the step.
    observations: BTreeMap<String, String>,
}

fn create_watch(start_revision: i64) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest { key: "k".into(), start_revision, ..Default::default() };
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

fn describe<R>(result: Result<Option<R>, CallError>, describe_response: impl FnOnce(R) -> String) -> String {
    match result {
        Ok(Some(response)) => describe_response(response),
        Ok(None) => "closed".to_owned(),
        Err(CallError { code, text }) => format!("{code:?}: {text}"),
    }
}

impl Script<'_> {
    fn note(&mut self, step: impl Into<String>, observation: String) {
        assert!(self.observations.insert(step.into(), observation).is_none(), "each step has its own name");
    }

    /// Makes a call as `root`. On a busy machine even a new token may expire before the call, which is then repeated.
    fn call_as_root<R: Message + Default>(&mut self, method: &str, request: impl Message) -> R {
        let requests = [request];
        loop {
            self.server.log_in("root");
            match self.server.call(method, &requests) {
                Err(error) if error.text == INVALID_TOKEN => {}
                result => return result.unwrap().remove(0),
            }
        }
    }

    fn put(&mut self) {
        self.call_as_root::<()>(PUT, pb::PutRequest { key: "k".into(), ..Default::default() });
    }

    fn campaign(&mut self, value: &'static str) -> Option<LeaderKey> {
        let request = CampaignRequest { name: "e".into(), lease: LEASE, value: value.into() };
        self.call_as_root::<CampaignResponse>(CAMPAIGN, request).leader
    }

    fn next_watch_response(&mut self, watch: &mut ClientCall) -> String {
        describe(self.server.next_response(watch), |response: pb::WatchResponse| {
            let pb::WatchResponse { watch_id, created, canceled, cancel_reason, events, .. } = response;
            format!(
                "watch {watch_id}, created {created}, canceled {canceled} {cancel_reason:?}, {} events",
                events.len()
            )
        })
    }

    fn keep_alive(&mut self, stream: &mut ClientCall) -> String {
        stream.send(&pb::LeaseKeepAliveRequest { id: LEASE });
        describe(self.server.next_response(stream), |response: pb::LeaseKeepAliveResponse| format!("{}", response.ttl))
    }

    fn next_leader(&mut self, observe: &mut ClientCall) -> String {
        let response = self.server.next_response(observe);
        describe(response, |response: LeaderResponse| response.kv.unwrap().value.escape_ascii().to_string())
    }

    /// Opens a stream of each kind as `user`. Starts over if the token expires meanwhile.
    fn open_streams(&mut self, user: &str) -> OpenStreams {
        for _ in 0..10 {
            let token = self.server.log_in(user);
            let [mut watch, mut keep_alive, mut observe] =
                [WATCH, KEEP_ALIVE, OBSERVE].map(|path| self.server.open(path));
            watch.send(&create_watch(0));
            observe.send(&LeaderRequest { name: "e".into() });
            observe.close();
            if self.next_leader(&mut observe) != "closed"
                && self.next_watch_response(&mut watch).starts_with("watch 0, created true")
                && self.keep_alive(&mut keep_alive) == "1000"
            {
                return OpenStreams { token, watch, keep_alive, observe };
            }
        }
        panic!("{user} cannot open streams at {}", self.server.address());
    }

    /// Waits until all tokens that exist now have expired. Testing a token renews it, so this method tests newer tokens
    /// instead, and each of them only once.
    fn wait_until_tokens_expire(&mut self) {
        let newer_tokens: Vec<String> = (0..20).map(|_| self.server.log_in("root")).collect();
        thread::sleep(Duration::from_secs(TOKEN_TTL_SECONDS));
        for token in newer_tokens {
            thread::sleep(Duration::from_secs(1));
            self.server.token = Some(token);
            if self.server.call::<()>(RANGE, &[super::all_keys()]).is_err_and(|error| error.text == INVALID_TOKEN) {
                return;
            }
        }
        panic!("tokens do not expire at {}", self.server.address());
    }

    /// Notes the result of a call with one request.
    fn note_call(&mut self, credentials: &str, method: &str, request: impl Message) {
        let result = self.server.call::<()>(method, &[request]).map(|mut responses| responses.pop());
        self.note(format!("{credentials}: {method}"), describe(result, |()| "a response".to_owned()));
    }

    /// Notes the HTTP status and the first message of a JSON call.
    fn note_json_call(&mut self, credentials: &str, path: &str, body: &Value) {
        let body = body.to_string();
        let token = self.server.token.as_ref().map_or(String::new(), |token| format!("Authorization: {token}\r\n"));
        let head = format!("POST /v3/{path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n", self.server.address());
        let mut socket = connect(self.server.address());
        socket.write_all(format!("{head}{token}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes()).unwrap();
        let mut response = String::new();
        let mut buffer = [0; 4096];
        let first_message = loop {
            let length = socket.read(&mut buffer).unwrap();
            response += str::from_utf8(&buffer[..length]).unwrap();
            let text = response.find('{').map_or("", |start| &response[start..]);
            match serde_json::Deserializer::from_str(text).into_iter::<Value>().next() {
                Some(Ok(message)) => break message,
                _ if length == 0 => break Value::Null,
                _ => {}
            }
        };
        let fields = match (&first_message["result"], &first_message["error"]) {
            (result @ Value::Object(_), _) => {
                json!(["watch_id", "created", "canceled", "cancel_reason"].map(|name| &result[name]))
            }
            // etcd 3.5 has another name for the code of a stream.
            (_, Value::Object(error)) => json!([error.get("code").or(error.get("grpc_code")), error["message"]]),
            _ => json!([first_message["code"], first_message["message"]]),
        };
        self.note(format!("{credentials}: /v3/{path}"), format!("{} {fields}", &response[9..12]));
    }

    /// Opens each kind of stream with credentials that are not valid.
    fn try_new_streams(&mut self, credentials: &str, token: Option<String>) {
        self.server.token = token;
        let mut watch = self.server.open(WATCH);
        for (name, start_revision) in [("a watch", 0), ("a watch that resumes", 1), ("an invalid watch", -1)] {
            watch.send(&create_watch(start_revision));
            let response = self.next_watch_response(&mut watch);
            self.note(format!("{credentials}: {name}"), response);
        }
        let no_keep_alives = self.server.call::<()>(KEEP_ALIVE, &[(); 0]);
        self.note(format!("{credentials}: a stream without keep-alives"), format!("{no_keep_alives:?}"));
        self.note_call(credentials, KEEP_ALIVE, pb::LeaseKeepAliveRequest { id: LEASE });
        self.note_call(credentials, OBSERVE, LeaderRequest { name: "e".into() });
        self.note_call(credentials, "Maintenance/Snapshot", ());
        self.note_call(credentials, "KV/RangeStream", super::all_keys());
        self.note_call(credentials, "/v3lockpb.Lock/Lock", LockRequest { name: "l".into(), lease: LEASE });
        self.note_call(credentials, CAMPAIGN, CampaignRequest { name: "f".into(), lease: LEASE, value: "".into() });
        self.note_call(credentials, "Auth/AuthStatus", ());
        self.note_json_call(credentials, "watch", &json!({"create_request": {"key": "aw=="}}));
        self.note_json_call(credentials, "lease/keepalive", &json!({"ID": LEASE}));
        self.note_json_call(credentials, "election/observe", &json!({"name": "ZQ=="}));
        self.note_json_call(credentials, "maintenance/snapshot", &json!({}));
        self.note_json_call(credentials, "lock/lock", &json!({"name": "bA==", "lease": LEASE}));
    }

    /// Uses streams whose token has become invalid for the reason `cause`.
    fn try_open_streams(&mut self, cause: &str, streams: &mut OpenStreams) {
        self.put();
        let response = self.next_watch_response(&mut streams.watch);
        self.note(format!("{cause}: a running watch"), response);
        streams.watch.send(&create_watch(0));
        let response = self.next_watch_response(&mut streams.watch);
        self.note(format!("{cause}: a new watch on an open stream"), response);
        let response = self.keep_alive(&mut streams.keep_alive);
        self.note(format!("{cause}: a keep-alive on an open stream"), response);
    }

    fn run(mut self) -> BTreeMap<String, String> {
        self.call_as_root::<()>(GRANT, pb::LeaseGrantRequest { id: LEASE, ttl: 1000 });
        let leader = self.campaign("first");
        let mut streams = self.open_streams("ada");
        self.wait_until_tokens_expire();
        self.try_new_streams("expired", Some(streams.token.clone()));
        self.try_new_streams("no token", None);
        self.try_open_streams("expired", &mut streams);
        self.put();
        let response = self.next_watch_response(&mut streams.watch);
        self.note("expired: a running watch after a rejected one", response);
        self.call_as_root::<()>("/v3electionpb.Election/Resign", ResignRequest { leader });
        self.campaign("second");
        let response = self.next_leader(&mut streams.observe);
        self.note("expired: a running observer", response);

        let mut streams = self.open_streams("ada");
        let change =
            pb::AuthUserChangePasswordRequest { name: "ada".into(), password: "new".into(), ..Default::default() };
        self.call_as_root::<()>("Auth/UserChangePassword", change);
        self.try_open_streams("new password", &mut streams);
        self.observations
    }
}

/// Adds `root` and `ada`, who may both use all keys, and turns on authentication.
fn add_users(server: &mut Server) {
    for name in ["root", "ada"] {
        let user = pb::AuthUserAddRequest { name: name.into(), password: name.into(), ..Default::default() };
        server.call::<()>("Auth/UserAdd", &[user]).unwrap();
        server.call::<()>("Auth/RoleAdd", &[pb::AuthRoleAddRequest { name: name.into() }]).unwrap();
        let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        server.call::<()>("Auth/UserGrantRole", &[grant]).unwrap();
    }
    let perm = Some(Permission { perm_type: 2, key: "a".into(), range_end: "z".into() });
    let grant = pb::AuthRoleGrantPermissionRequest { name: "ada".into(), perm };
    server.call::<()>("Auth/RoleGrantPermission", &[grant]).unwrap();
    server.call::<()>("Auth/AuthEnable", &[()]).unwrap();
}

#[test]
fn invalid_tokens_get_the_errors_of_etcd_on_every_stream() {
    let cluster = Cluster::start(1, SETTINGS);
    let ttl = TOKEN_TTL_SECONDS.to_string();
    let etcd = Etcd::start_with_flags(unique_loopback_address(), cluster.root.path(), &["--auth-token-ttl", &ttl]);
    cluster.ios(&["auth", "token-ttl", &format!("{ttl}s")]);
    let mut comparison = Comparison::connect(0, &cluster, &etcd);
    let addresses = comparison.servers.each_ref().map(Server::address);
    let scripts = addresses.map(|address| {
        thread::spawn(move || {
            let server = &mut Server::connect(address);
            add_users(server);
            Script { server, observations: BTreeMap::new() }.run()
        })
    });
    let [ios_observations, etcd_observations] = scripts.map(|script| script.join().unwrap());

    let is_3_5 = comparison.etcd_minor == 5;
    let mut unexpected = Vec::new();
    for (step, ios) in &ios_observations {
        let etcd = &etcd_observations[step];
        // Where etcd 3.5 is no control for a stream, Ios must report the error that etcd has for keep-alives.
        let (credentials, _) = step.split_once(": ").unwrap();
        let error_of_keep_alive = |method| etcd_observations[&format!("{credentials}: {method}")].clone();
        match step.as_str() {
            _ if ios == etcd => {}
            "expired: a running observer" if ios == "second" && etcd == "closed" => {
                comparison.record_difference("a waiting call whose token expires");
            }
            "new password: a running watch" if ios.contains("canceled true") && ios.ends_with("0 events") => {
                comparison.record_difference("a running watch whose user loses access");
            }
            "no token: Auth/AuthStatus" if is_3_5 && ios == "a response" => {
                comparison.record_difference("`auth status`");
            }
            "expired: KV/RangeStream" | "no token: KV/RangeStream" if is_3_5 && etcd.starts_with("Unimplemented") => {
                assert_eq!(ios, &error_of_keep_alive(KEEP_ALIVE));
                comparison.record_difference("`RangeStream`");
            }
            _ if is_3_5 && step.to_lowercase().ends_with("maintenance/snapshot") && etcd.contains("auth: ") => {
                let is_json = step.contains("/v3/");
                assert_eq!(ios, &error_of_keep_alive(if is_json { "/v3/lease/keepalive" } else { KEEP_ALIVE }));
                comparison.record_difference("an invalid token for `Snapshot`");
            }
            _ => unexpected.push(format!("{step}\n  Ios:  {ios}\n  etcd: {etcd}")),
        }
    }
    assert!(unexpected.is_empty(), "{}", unexpected.join("\n"));
    assert_differences_listed(&comparison.differences, "## Differences on open streams");
}
