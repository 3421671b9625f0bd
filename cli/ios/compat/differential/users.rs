//! Differential tests with authentication: users make the requests, and their roles change at random.
//!
//! A *verdict* is a server's decision to allow or deny a request. If only one server denies a request, that must be a
//! known difference. `root` then repeats the request on that server, so that the states stay equal, and all later
//! responses can be compared too.

use super::{
    Comparison, GRANT, HasHeader, PUT, RANGE, TXN, assert_differences_listed, corners::watch_all, env_number,
    generator::operation, restored::Source, watches::Stream,
};
use iosdb_gateway::{
    Code,
    client::CallError,
    messages::{
        authpb::Permission,
        etcdserverpb::{self as pb, WatchCreateRequest, request_op::Request, watch_request::RequestUnion},
    },
};
use prost::Message;
use std::{collections::BTreeMap, mem};

const VERDICTS_HEADING: &str = "## Differences in permission checks";
const USERS: [&str; 4] = ["root", "ada", "bob", "eve"];
const ROOT: usize = 0;
const ROLES: [&str; 4] = ["one", "two", "three", "four"];
const EMPTY_INTERVAL: &str = "an empty interval";
const DELETE: &str = "KV/DeleteRange";
const KEEP_ALIVE: &str = "Lease/LeaseKeepAlive";
const REVOKE: &str = "Lease/LeaseRevoke";

/// What the test knows about the users. A user is an index into [`USERS`].
#[derive(Default)]
pub struct Users {
    /// The user who makes the calls.
    current_user: usize,
    /// For each user, the token from Ios and the token from etcd.
    tokens: Vec<[String; 2]>,
    /// For each lease, the user who created it.
    lease_owners: BTreeMap<i64, usize>,
    /// For each method, how many calls Ios has allowed, and how many it has denied. Calls by `root` are not counted.
    verdicts: BTreeMap<String, [usize; 2]>,
}

fn is_denied<R>(result: &Result<R, CallError>) -> bool {
    result.as_ref().is_err_and(|error| error.code == Code::PermissionDenied)
}

fn decode<Q: Message + Default>(request: &impl Message) -> Q {
    Q::decode(&request.encode_to_vec()[..]).unwrap()
}

/// The leases that a request refreshes, revokes or attaches a key to, in any branch.
fn used_leases(method: &str, request: &impl Message) -> Vec<i64> {
    let of_operation = |operation: &pb::RequestOp| match &operation.request {
        Some(Request::RequestPut(put)) => vec![put.lease],
        Some(Request::RequestTxn(nested)) => used_leases(TXN, nested),
        _ => Vec::new(),
    };
    match method {
        PUT => vec![decode::<pb::PutRequest>(request).lease],
        TXN => {
            let pb::TxnRequest { success, failure, .. } = decode(request);
            success.iter().chain(&failure).flat_map(of_operation).collect()
        }
        REVOKE | KEEP_ALIVE => vec![decode::<pb::LeaseRevokeRequest>(request).id],
        _ => Vec::new(),
    }
}

fn is_empty_interval(key: &[u8], end: &[u8]) -> bool {
    !matches!(end, b"" | b"\0") && end <= key
}

/// Whether a request names an interval whose end is not after its first key, in any branch.
fn has_empty_interval(method: &str, request: &impl Message) -> bool {
    let in_operation = |operation: &pb::RequestOp| match &operation.request {
        Some(Request::RequestRange(range)) => has_empty_interval(RANGE, range),
        Some(Request::RequestDeleteRange(delete)) => has_empty_interval(DELETE, delete),
        Some(Request::RequestTxn(nested)) => has_empty_interval(TXN, nested),
        _ => false,
    };
    match method {
        // Both messages use the same field numbers for `key` and `range_end`.
        RANGE | DELETE => {
            let pb::RangeRequest { key, range_end, .. } = decode(request);
            is_empty_interval(&key, &range_end)
        }
        TXN => {
            let pb::TxnRequest { compare, success, failure } = decode(request);
            compare.iter().any(|comparison| is_empty_interval(&comparison.key, &comparison.range_end))
                || success.iter().chain(&failure).any(in_operation)
        }
        _ => false,
    }
}

impl Comparison {
    fn act_as(&mut self, user: usize) {
        self.users.current_user = user;
        for (server, token) in self.servers.iter_mut().zip(&self.users.tokens[user]) {
            server.token = Some(token.clone());
        }
    }

    /// Whether the lease `id` has no keys in Ios. Queries Ios as `root`.
    fn query_lease_is_empty(&mut self, id: i64) -> bool {
        let user = self.users.current_user;
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        self.act_as(ROOT);
        let replies = self.servers[0].call::<pb::LeaseTimeToLiveResponse>("Lease/LeaseTimeToLive", &[request]);
        self.act_as(user);
        replies.unwrap()[0].keys.is_empty()
    }

    /// Counts whether Ios allowed or denied a call. If only one server denied the call, and that is a known difference,
    /// `root` repeats the call on that server.
    pub fn reconcile_verdicts<R: HasHeader>(
        &mut self,
        method: &str,
        requests: &[impl Message],
        results: &mut [Result<Vec<R>, CallError>; 2],
    ) {
        let user = self.users.current_user;
        let denied = results.each_ref().map(is_denied);
        let leases = Vec::from_iter(requests.iter().flat_map(|request| used_leases(method, request)));
        if user != ROOT {
            self.users.verdicts.entry(method.to_owned()).or_default()[usize::from(denied[0])] += 1;
            let owned = leases.iter().filter(|lease| self.users.lease_owners.contains_key(lease));
            let (own, foreign): (Vec<i64>, Vec<i64>) = owned.partition(|lease| self.users.lease_owners[*lease] == user);
            // A successful write may itself have removed the lease's last key, so the lease is checked only after calls
            // that changed nothing.
            let is_unchanged = denied[0] || method == KEEP_ALIVE;
            let uses_empty_lease = is_unchanged && foreign.iter().any(|id| self.query_lease_is_empty(*id));
            assert!(!uses_empty_lease || denied[0], "{} has used the empty lease of another user", USERS[user]);
            let difference = match (denied, method) {
                ([true, false], _) if uses_empty_lease => Some("the empty lease of another user"),
                ([false, true], REVOKE | KEEP_ALIVE) if !own.is_empty() => Some("the user's own lease"),
                ([true, false], "Lease/LeaseLeases") => Some("the list of leases"),
                ([false, true], _) if has_empty_interval(method, &requests[0]) => Some(EMPTY_INTERVAL),
                // The caller compares the results, and reports any other difference.
                _ => None,
            };
            if let Some(difference) = difference {
                self.record_difference(difference);
                self.act_as(ROOT);
                let denying_server = usize::from(denied[1]);
                results[denying_server] = self.servers[denying_server].call(method, requests);
                self.act_as(user);
            }
        }
        match method {
            GRANT if results[1].is_ok() => {
                self.users.lease_owners.insert(decode::<pb::LeaseGrantRequest>(&requests[0]).id, user);
            }
            REVOKE if results[1].is_ok() => _ = self.users.lease_owners.remove(&leases[0]),
            _ => {}
        }
    }

    /// Calls a method of `Auth` whose response has only a header. Returns whether the call has succeeded.
    fn call_auth(&mut self, method: &str, request: &(impl Message + std::fmt::Debug)) -> bool {
        self.call_expecting_equal::<pb::AuthEnableResponse>(&format!("Auth/{method}"), request)
    }

    fn turn_on_authentication(&mut self) {
        for name in USERS.map(str::to_owned) {
            self.call_auth("UserAdd", &pb::AuthUserAddRequest { password: name.clone(), name, ..Default::default() });
        }
        for name in ROLES.map(str::to_owned) {
            self.call_auth("RoleAdd", &pb::AuthRoleAddRequest { name });
        }
        self.call_auth("UserGrantRole", &pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() });
        assert!(self.call_auth("AuthEnable", &pb::AuthEnableRequest {}));
        self.log_in_all_users();
    }

    fn log_in_all_users(&mut self) {
        self.users.tokens = USERS.map(|name| self.servers.each_mut().map(|server| server.log_in(name))).into();
    }

    /// The permissions of a role at both servers. They are sorted, because permissions with the same key have no
    /// particular order.
    fn permissions(&mut self, role: &str) -> [Result<Vec<Permission>, CallError>; 2] {
        let results =
            self.call::<pb::AuthRoleGetResponse>("Auth/RoleGet", &pb::AuthRoleGetRequest { role: role.into() });
        let sorted = |mut response: pb::AuthRoleGetResponse| {
            response
                .perm
                .sort_by_key(|permission| (permission.key.clone(), permission.range_end.clone(), permission.perm_type));
            response.perm
        };
        results.map(|result| result.map(sorted))
    }

    fn revoke_permission(&mut self, role: &str, Permission { key, range_end, .. }: Permission) {
        let request = pb::AuthRoleRevokePermissionRequest { role: role.into(), key, range_end };
        self.call_auth("RoleRevokePermission", &request);
    }

    fn grant_permission(&mut self, role: &str, permission: Permission) {
        let grant = pb::AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(permission.clone()) };
        if !self.call_auth("RoleGrantPermission", &grant) {
            return;
        }
        let [ios, etcd] = self.permissions(role).map(Result::unwrap);
        let has_same_keys =
            |granted: &&Permission| (&granted.key, &granted.range_end) == (&permission.key, &permission.range_end);
        if etcd.iter().filter(has_same_keys).count() == 1 {
            return self.assert_same(&grant, &ios, &etcd);
        }
        self.record_difference("a second grant for the same keys");
        self.revoke_permission(role, permission.clone());
        self.grant_permission(role, permission);
    }

    /// Sends a random request about users or roles. The request changes nothing unless the current user is `root`.
    fn random_auth_request(&mut self) {
        let user = self.generator.pick(&USERS[1..]).to_owned();
        let role = self.generator.pick(&ROLES);
        match self.generator.random_below(40) {
            0..8 => _ = self.call_auth("UserGrantRole", &pb::AuthUserGrantRoleRequest { user, role: role.into() }),
            8..13 => {
                _ = self.call_auth("UserRevokeRole", &pb::AuthUserRevokeRoleRequest { name: user, role: role.into() })
            }
            13 => {
                self.call_auth("RoleDelete", &pb::AuthRoleDeleteRequest { role: role.into() });
                self.call_auth("RoleAdd", &pb::AuthRoleAddRequest { name: role.into() });
            }
            14..17 => {
                let request = pb::AuthUserGetRequest { name: user };
                self.call_expecting_equal::<pb::AuthUserGetResponse>("Auth/UserGet", &request);
            }
            _ => {
                let [ios, etcd] = self.permissions(role);
                self.assert_same(&role, &ios, &etcd);
                let granted = etcd.unwrap_or_default();
                let new = self.generator.permission();
                // Roles keep about three permissions each.
                match granted.get(self.generator.random_below(6) as usize) {
                    Some(old) => self.revoke_permission(role, old.clone()),
                    None if self.generator.one_in(20) => self.revoke_permission(role, new),
                    None => self.grant_permission(role, new),
                }
            }
        }
    }

    /// Creates and cancels a watch in the user's own streams, and checks that both servers allow it or both deny it,
    /// except for known differences.
    fn check_random_watch_permission(&mut self, streams: &mut [Stream; 2]) {
        let create = WatchCreateRequest { start_revision: 1 << 60, watch_id: 1, ..self.generator.watch() };
        let request = RequestUnion::CreateRequest(create.clone());
        let cancel = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 1 });
        mem::swap(&mut self.streams, streams);
        let [ios, etcd] = [0, 1].map(|server_index| {
            self.streams[server_index].send(&request);
            let response = self.next_control_response(server_index, &request);
            if !response.canceled {
                self.streams[server_index].send(&cancel);
                self.next_control_response(server_index, &cancel);
            }
            response
        });
        mem::swap(&mut self.streams, streams);
        let key = create.key.clone().max("\0".into());
        let range = [pb::RangeRequest { key, range_end: create.range_end.clone(), ..Default::default() }];
        let is_unreadable = is_denied(&self.servers[1].call::<pb::RangeResponse>(RANGE, &range));
        let is_denied = ios.cancel_reason.contains("permission denied");
        assert!(is_unreadable || !is_denied, "Ios denied a watch of keys that the user can read: {create:?}");
        assert!(!is_unreadable || ios.canceled, "Ios allowed a watch of keys that the user cannot read: {create:?}");
        if self.etcd_minor == 5 && is_denied && !etcd.canceled && create.range_end == "\0" {
            self.record_difference("a watch without an end");
        } else if ios != etcd && !is_denied && is_unreadable && is_empty_interval(&create.key, &create.range_end) {
            self.record_difference(EMPTY_INTERVAL);
        } else {
            self.assert_same(&create, &ios, &etcd);
        }
        self.users.verdicts.entry("Watch/Watch".to_owned()).or_default()[usize::from(is_denied)] += 1;
    }

    fn random_request_of_user(&mut self, streams: &mut [Stream; 2]) {
        match self.generator.random_below(100) {
            0..8 => self.check_random_watch_permission(streams),
            8..28 => {
                let transaction = self.generator.transaction_with_one_part();
                self.transaction(&transaction);
            }
            28..44 => self.random_lease_request(),
            44 => _ = self.compare_leases(),
            45 => self.compact(1),
            46 | 47 => self.random_auth_request(),
            _ => self.random_key_request(),
        }
    }

    /// Covers the cases that random requests reach too rarely for a short run.
    fn check_rare_cases(&mut self) {
        let [ios, etcd] = self.permissions("root");
        self.assert_same(&"the role root before it is added", &ios, &etcd);
        self.call_auth("RoleAdd", &pb::AuthRoleAddRequest { name: "root".into() });
        let [ios, etcd] = self.permissions("root").map(Result::unwrap);
        assert_eq!(ios, [Permission { perm_type: 2, key: "".into(), range_end: "\0".into() }]);
        if self.etcd_minor == 5 && etcd.is_empty() {
            self.record_difference("`role get root`");
        } else {
            self.assert_same(&"the role root", &ios, &etcd);
        }
        let permission = |end: &'static str| Permission { perm_type: 2, key: "a".into(), range_end: end.into() };
        ["b", "c", "b", "c"].into_iter().for_each(|end| self.grant_permission("one", permission(end)));
        self.call_auth("UserGrantRole", &pb::AuthUserGrantRoleRequest { user: "ada".into(), role: "one".into() });
        self.act_as(1);
        self.call_expecting_equal::<pb::LeaseGrantResponse>(GRANT, &pb::LeaseGrantRequest { id: 1, ttl: 100_000 });
        self.compare_leases();
        self.act_as(2);
        self.call_expecting_equal::<pb::LeaseKeepAliveResponse>(KEEP_ALIVE, &pb::LeaseKeepAliveRequest { id: 1 });
        self.act_as(ROOT);
        let put = pb::PutRequest { key: "d".into(), lease: 1, ..Default::default() };
        self.call_expecting_equal::<pb::PutResponse>(PUT, &put);
        self.act_as(1);
        self.call_expecting_equal::<pb::LeaseRevokeResponse>(REVOKE, &pb::LeaseRevokeRequest { id: 1 });
        let range = pb::RangeRequest { key: "a".into(), range_end: "e".into(), revision: -2, ..Default::default() };
        self.transaction(&pb::TxnRequest {
            failure: vec![operation(Request::RequestRange(range))],
            ..Default::default()
        });
    }
}

impl Comparison {
    /// Opens a watch stream for each user. The stream of `root` becomes the main one, and watches all keys.
    fn open_streams_of_users(&mut self) -> [[Stream; 2]; 4] {
        let mut streams = [ROOT, 1, 2, 3].map(|user| {
            self.act_as(user);
            self.servers.each_mut().map(Stream::open)
        });
        mem::swap(&mut self.streams, &mut streams[ROOT]);
        self.act_as(ROOT);
        self.create_watch(&watch_all(0));
        streams
    }

    fn send_random_requests_of_users(&mut self, streams: &mut [[Stream; 2]; 4], count: u64) {
        for number in 1..=count {
            self.act_as(ROOT);
            match self.generator.random_below(40) {
                _ if number % 100 == 0 => self.compare_whole_state(),
                0..10 => self.random_auth_request(),
                10 => self.random_key_request(),
                _ => {}
            }
            let user = 1 + self.generator.random_below(3) as usize;
            self.act_as(user);
            self.random_request_of_user(&mut streams[user]);
        }
        self.act_as(ROOT);
    }
}

#[test]
fn authorization_is_the_same_after_a_restore() {
    let seed = env_number("IOS_DIFFERENTIAL_SEED", 1);
    let (mut original, _original_servers) = Comparison::start(seed);
    original.turn_on_authentication();
    let mut streams = original.open_streams_of_users();
    original.send_random_requests_of_users(&mut streams, 200);
    // The other test of restores covers leases, whose ids change.
    for id in original.compare_leases() {
        original.call_expecting_equal::<pb::LeaseRevokeResponse>(REVOKE, &pb::LeaseRevokeRequest { id });
    }
    if original.etcd_minor >= 7 {
        // This etcd is no control for the keys in a snapshot of Ios: see "Rolling back" in `moving-from-etcd.md`.
        original.delete(&pb::DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false });
    }

    let (mut restored, _servers) = original.restore(Source::Ios, seed + 1);
    restored.users.tokens = mem::take(&mut original.users.tokens);
    restored.act_as(ROOT);
    // etcd is no control here: it waits without end for the log index in the old token.
    let with_old_token = restored.servers[0].call::<pb::RangeResponse>(RANGE, &[super::all_keys()]);
    assert_eq!(with_old_token.unwrap_err().text, "etcdserver: invalid auth token");
    restored.log_in_all_users();
    let mut streams = restored.open_streams_of_users();
    restored.send_random_requests_of_users(&mut streams, env_number("IOS_DIFFERENTIAL_REQUESTS", 500));
    restored.assert_no_unlisted_difference(VERDICTS_HEADING);
}

#[test]
fn authorization_differs_from_etcd_only_as_documented() {
    let seed = env_number("IOS_DIFFERENTIAL_SEED", 1);
    let (mut comparison, _servers) = Comparison::start(seed);
    comparison.turn_on_authentication();
    let mut streams = comparison.open_streams_of_users();
    comparison.check_rare_cases();
    comparison.send_random_requests_of_users(&mut streams, env_number("IOS_DIFFERENTIAL_REQUESTS", 1000));
    let Comparison { users: Users { verdicts, .. }, differences, .. } = comparison;
    println!("seed {seed}: allowed and denied: {verdicts:?}; differences: {differences:#?}");
    for method in [RANGE, PUT, DELETE, TXN, "Watch/Watch", KEEP_ALIVE, REVOKE] {
        let [allowed, denied] = verdicts[method];
        assert!(10 * allowed.min(denied) > allowed + denied, "{method} nearly always gets the same verdict");
    }
    assert_differences_listed(&differences, VERDICTS_HEADING);
}
