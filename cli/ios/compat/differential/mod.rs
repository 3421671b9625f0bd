//! The differential test: the same requests go to Ios and to a real etcd. All responses, all events and the stored
//! state must match, except for the differences that `docs/reference/etcd.md` lists. Each listed difference must occur
//! at least once.
//!
//! `IOS_DIFFERENTIAL_REQUESTS` is the number of random requests, and `IOS_DIFFERENTIAL_SEED` is their seed. To compare
//! with a later release than 3.5, put its `etcd` and `etcdutl` into a directory, and name that in `IOS_TEST_TOOLS`.

mod corners;
mod generator;
mod restored;
mod server;
mod tokens;
mod users;
mod watches;

use crate::{
    etcd_import::Etcd,
    fixture::{Cluster, unique_loopback_address},
    tools::{INSTALL_HINT, require_success, tool},
};
use generator::Generator;
use iosdb_gateway::{
    client::CallError,
    messages::{
        etcdserverpb::{
            AuthEnableResponse, AuthRoleGetResponse, AuthUserGetResponse, CompactionRequest, CompactionResponse,
            DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest,
            LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
            LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
            ResponseHeader, TxnRequest, TxnResponse, range_request::SortTarget, request_op::Request,
            response_op::Response,
        },
        mvccpb::KeyValue,
    },
};
use prost::Message;
use server::Server;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
};
use users::Users;
use watches::Stream;

const ETCD_PAGE: &str = include_str!("../../../../docs/reference/etcd.md");
/// The heading in [`ETCD_PAGE`] above the table of the known differences in responses.
const RESPONSES_HEADING: &str = "## Differences in individual responses";
/// The heading above the differences that occur only with some releases of etcd.
const RELEASES_HEADING: &str = "## Where etcd's releases differ";
/// With bcrypt, etcd can verify the passwords in a snapshot of Ios. The election timeout is the default of etcd,
/// because the shortest lease follows from it.
const SETTINGS: &str = "[node]\nbcrypt_cost = 4\n[timing]\nelection_timeout = \"1s\"\n";
const RANGE: &str = "KV/Range";
const PUT: &str = "KV/Put";
const TXN: &str = "KV/Txn";
const GRANT: &str = "Lease/LeaseGrant";

/// The state of the test. In both arrays, Ios comes first and etcd second.
struct Comparison {
    servers: [Server; 2],
    streams: [Stream; 2],
    /// The minor version of the etcd under comparison, such as 5 for 3.5.
    etcd_minor: u32,
    generator: Generator,
    users: Users,
    /// The ids of the open watches. The watch with id 0 is never cancelled, and sees every change.
    watches: BTreeSet<i64>,
    /// The highest start revision of any watch so far.
    start_revision_max: i64,
    /// How often each listed difference has occurred.
    differences: BTreeMap<&'static str, usize>,
    call_count: usize,
    failed_calls: usize,
    events: usize,
}

trait HasHeader: Message + Default + PartialEq + Debug {
    fn header(&mut self) -> &mut Option<ResponseHeader>;
}

macro_rules! impl_has_header {
    ($($response:ty),*) => {
        $(impl HasHeader for $response {
            fn header(&mut self) -> &mut Option<ResponseHeader> {
                &mut self.header
            }
        })*
    };
}

impl_has_header!(RangeResponse, PutResponse, DeleteRangeResponse, TxnResponse, CompactionResponse, LeaseGrantResponse);
impl_has_header!(LeaseRevokeResponse, LeaseKeepAliveResponse, LeaseTimeToLiveResponse, LeaseLeasesResponse);
impl_has_header!(AuthEnableResponse, AuthRoleGetResponse, AuthUserGetResponse);

/// Replaces a nonzero cluster id, member id or term with 1, so that the headers of the two servers can be compared.
fn normalize_identity(header: &mut Option<ResponseHeader>) {
    if let Some(ResponseHeader { cluster_id, member_id, raft_term, .. }) = header {
        [cluster_id, member_id, raft_term].into_iter().for_each(|number| *number = (*number).min(1));
    }
}

fn all_keys() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}

impl Comparison {
    /// Starts both servers. They stop when the returned `(Etcd, Cluster)` is dropped.
    fn start(seed: u64) -> (Self, (Etcd, Cluster)) {
        let cluster = Cluster::start(1, SETTINGS);
        let etcd = Etcd::start(unique_loopback_address(), cluster.root.path());
        cluster.leader();
        (Self::connect(seed, &cluster, &etcd), (etcd, cluster))
    }

    fn connect(seed: u64, cluster: &Cluster, etcd: &Etcd) -> Self {
        let etcd_minor = etcd_minor_version();
        let mut servers = [cluster.etcd_address(0), etcd.address.parse().unwrap()].map(Server::connect);
        Self {
            streams: servers.each_mut().map(Stream::open),
            servers,
            etcd_minor,
            generator: Generator::new(seed, etcd_minor >= 6),
            users: Users::default(),
            watches: BTreeSet::new(),
            start_revision_max: 0,
            differences: BTreeMap::new(),
            call_count: 0,
            failed_calls: 0,
            events: 0,
        }
    }

    fn record_difference(&mut self, name: &'static str) {
        *self.differences.entry(name).or_default() += 1;
    }

    /// Checks that each observed difference is listed below `heading`, or in one of the general tables.
    fn assert_no_unlisted_difference(&self, heading: &str) {
        let listed = [heading, RESPONSES_HEADING, RELEASES_HEADING].map(listed_differences);
        for name in self.differences.keys() {
            assert!(listed.iter().any(|table| table.contains(name)), "the difference {name:?} is not documented");
        }
    }

    #[track_caller]
    fn assert_same<T: PartialEq + Debug>(&self, request: &impl Debug, ios: &T, etcd: &T) {
        let truncated = |value: &dyn Debug| format!("{value:?}").chars().take(8000).collect::<String>();
        let calls = self.call_count;
        let Generator { revision, compacted_revision, .. } = &self.generator;
        assert!(
            ios == etcd,
            "call {calls}, revision {revision}, compacted at {compacted_revision}\nrequest: {}\nIos:  {}\netcd: {}",
            truncated(request),
            truncated(ios),
            truncated(etcd)
        );
    }

    /// Sends `requests` to each server in one streaming call, and returns the responses of both.
    fn call_with_many<R: HasHeader>(
        &mut self,
        method: &str,
        requests: &[impl Message],
    ) -> [Result<Vec<R>, CallError>; 2] {
        let mut results = self.servers.each_mut().map(|server| server.call::<R>(method, requests));
        self.reconcile_verdicts(method, requests, &mut results);
        for response in results.iter_mut().flatten().flatten() {
            normalize_identity(response.header());
            self.generator.revision = self.generator.revision.max(response.header().unwrap().revision);
        }
        self.call_count += 1;
        self.failed_calls += usize::from(results[1].is_err());
        results
    }

    fn call<R: HasHeader>(&mut self, method: &str, request: &impl Message) -> [Result<R, CallError>; 2] {
        let results = self.call_with_many(method, std::slice::from_ref(request));
        results.map(|result| result.map(|mut responses| responses.pop().unwrap()))
    }

    /// Makes a call whose responses must be equal on both servers. Returns whether the call succeeded.
    fn call_expecting_equal<R: HasHeader>(&mut self, method: &str, request: &(impl Message + Debug)) -> bool {
        let [ios, etcd] = self.call::<R>(method, request);
        self.assert_same(request, &ios, &etcd);
        etcd.is_ok()
    }

    // ---- Calls whose responses may differ in a listed way. The differing part is normalized before the comparison.

    /// Puts a key on both servers, with the default options.
    fn put_plain(&mut self, key: &str, value: &str, lease: i64) {
        self.put(&PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            lease,
            ..Default::default()
        });
    }

    fn put(&mut self, put: &PutRequest) {
        self.call_expecting_equal::<PutResponse>(PUT, put);
    }

    fn delete(&mut self, delete: &DeleteRangeRequest) {
        self.call_expecting_equal::<DeleteRangeResponse>("KV/DeleteRange", delete);
    }

    fn range(&mut self, range: &RangeRequest) {
        let mut results = self.call::<RangeResponse>(RANGE, range);
        if let [Ok(ios), Ok(etcd)] = &mut results {
            self.align_range(range, ios, etcd);
        }
        self.assert_same(range, &results[0], &results[1]);
    }

    /// Tolerates a different order among keys that compare equal in a sorted range. etcd uses Go's sort, which is
    /// stable only for up to 12 items. Also tolerates that etcd 3.7 omits the leases if only keys are requested.
    fn align_range(&mut self, range: &RangeRequest, ios: &mut RangeResponse, etcd: &RangeResponse) {
        if self.etcd_minor >= 7 && range.keys_only && range.sort_target() != SortTarget::Value {
            for pair in ios.kvs.iter_mut().filter(|pair| pair.lease != 0) {
                self.record_difference("the lease with `keys_only`");
                pair.lease = 0;
            }
        }
        let sort_key = |pair: &KeyValue| match range.sort_target() {
            SortTarget::Key => (0, pair.key.clone()),
            SortTarget::Value => (0, pair.value.clone()),
            SortTarget::Version => (pair.version, Default::default()),
            SortTarget::Create => (pair.create_revision, Default::default()),
            SortTarget::Mod => (pair.mod_revision, Default::default()),
        };
        let is_tie =
            |(ios, etcd): (&KeyValue, &KeyValue)| ios == etcd || ios.key != etcd.key && sort_key(ios) == sort_key(etcd);
        let only_ties_differ = ios.kvs.len() == etcd.kvs.len() && ios.kvs.iter().zip(&etcd.kvs).all(is_tie);
        if etcd.count > 12 && ios.kvs != etcd.kvs && only_ties_differ {
            self.record_difference("order of ties");
            ios.kvs = etcd.kvs.clone();
        }
    }

    fn transaction(&mut self, transaction: &TxnRequest) {
        let mut results = self.call::<TxnResponse>(TXN, transaction);
        match &mut results {
            [Ok(ios), Ok(etcd)] => self.align_branch(transaction, ios, etcd),
            [Err(ios), Err(etcd)] if self.is_other_choice_of_error(ios, etcd) => {
                self.record_difference("one of several errors in a transaction");
                *ios = etcd.clone();
            }
            _ => {}
        }
        self.assert_same(transaction, &results[0], &results[1]);
    }

    /// Whether the servers have reported different errors because they check a transaction in different orders.
    fn is_other_choice_of_error(&self, ios: &CallError, etcd: &CallError) -> bool {
        if self.etcd_minor >= 7 {
            ios.text.ends_with("key not found") && etcd.text.ends_with("lease not found")
        } else {
            ios.text.contains("required revision") && etcd.text.ends_with("not found")
        }
    }

    /// Applies [`Comparison::align_range`] to every range request in the branch that was taken.
    fn align_branch(&mut self, transaction: &TxnRequest, ios: &mut TxnResponse, etcd: &TxnResponse) {
        let branch = if etcd.succeeded { &transaction.success } else { &transaction.failure };
        for ((operation, ios), etcd) in branch.iter().zip(&mut ios.responses).zip(&etcd.responses) {
            match (operation.request.as_ref().unwrap(), ios.response.as_mut().unwrap(), etcd.response.as_ref().unwrap())
            {
                (Request::RequestRange(range), Response::ResponseRange(ios), Response::ResponseRange(etcd)) => {
                    self.align_range(range, ios, etcd);
                }
                (Request::RequestTxn(nested), Response::ResponseTxn(ios), Response::ResponseTxn(etcd)) => {
                    self.align_branch(nested, ios, etcd);
                }
                _ => {}
            }
        }
    }

    /// Compacts both servers. The caller must ensure that no watch events are in flight, because etcd would deliver
    /// such events without their previous key-value pairs (`prev_kv`).
    fn compact(&mut self, revision: i64) {
        let request = CompactionRequest { revision, physical: true };
        if self.call_expecting_equal::<CompactionResponse>("KV/Compact", &request) {
            self.generator.compacted_revision = revision;
        }
    }

    fn time_to_live(&mut self, request: &LeaseTimeToLiveRequest) {
        let mut results = self.call::<LeaseTimeToLiveResponse>("Lease/LeaseTimeToLive", request);
        if let [Ok(ios), Ok(etcd)] = &mut results {
            if !etcd.keys.is_sorted() {
                self.record_difference("order of leases and their keys");
                etcd.keys.sort();
            }
            // The remaining TTLs may differ, because the servers are queried one after the other on a machine that may
            // be busy.
            if ios.ttl > 0 && ios.ttl <= ios.granted_ttl && ios.ttl.abs_diff(etcd.ttl) <= 20 {
                ios.ttl = etcd.ttl;
            }
        }
        self.assert_same(request, &results[0], &results[1]);
    }

    fn compare_leases(&mut self) -> Vec<i64> {
        let [ios, mut etcd] = self.call::<LeaseLeasesResponse>("Lease/LeaseLeases", &LeaseLeasesRequest {});
        if ios != etcd
            && let Ok(etcd) = &mut etcd
        {
            self.record_difference("order of leases and their keys");
            etcd.leases.sort_by_key(|lease| lease.id.cast_unsigned());
        }
        self.assert_same(&"all leases", &ios, &etcd);
        etcd.unwrap_or_default().leases.iter().map(|lease| lease.id).collect()
    }

    /// Compares the servers' watch events so far, their leases, and their keys at both the current and the oldest
    /// revision.
    fn compare_whole_state(&mut self) {
        self.await_and_compare_events();
        self.range(&all_keys());
        self.range(&RangeRequest { revision: self.generator.compacted_revision, ..all_keys() });
        self.compare_leases().into_iter().for_each(|id| self.time_to_live(&LeaseTimeToLiveRequest { id, keys: true }));
    }

    fn send_random_requests(&mut self, count: u64) {
        for number in 1..=count {
            self.random_request();
            if number % 100 == 0 {
                self.compare_whole_state();
            }
        }
    }

    fn random_request(&mut self) {
        match self.generator.random_below(100) {
            0..86 => self.random_key_request(),
            86..93 => self.random_lease_request(),
            93 => {
                self.await_and_compare_events();
                let revision = self.generator.revision();
                self.compact(revision);
            }
            _ => self.random_watch_request(),
        }
    }

    fn random_key_request(&mut self) {
        let generator = &mut self.generator;
        match generator.random_below(86) {
            0..27 => {
                let put = generator.put();
                self.put(&put);
            }
            27..47 => {
                let range = generator.range();
                self.range(&range);
            }
            47..51 => {
                let delete = generator.delete();
                self.delete(&delete);
            }
            _ => {
                let transaction = generator.transaction();
                self.transaction(&transaction);
            }
        }
    }

    fn random_lease_request(&mut self) {
        let generator = &mut self.generator;
        let id = if generator.one_in(20) { 0 } else { generator.lease() };
        match generator.random_below(7) {
            0..3 => {
                let request =
                    LeaseGrantRequest { id: generator.lease(), ttl: 100_000 * (1 + generator.random_below(3)) };
                self.call_expecting_equal::<LeaseGrantResponse>(GRANT, &request);
            }
            3 => _ = self.call_expecting_equal::<LeaseRevokeResponse>("Lease/LeaseRevoke", &LeaseRevokeRequest { id }),
            4 | 5 => {
                let keys = generator.one_in(2);
                self.time_to_live(&LeaseTimeToLiveRequest { id, keys });
            }
            _ => {
                let requests = [id, generator.lease(), generator.lease()].map(|id| LeaseKeepAliveRequest { id });
                let requests = &requests[..=generator.random_below(3) as usize];
                let [ios, etcd] = self.call_with_many::<LeaseKeepAliveResponse>("Lease/LeaseKeepAlive", requests);
                self.assert_same(&requests, &ios, &etcd);
            }
        }
    }

    fn random_watch_request(&mut self) {
        let open_watches: Vec<i64> = self.watches.iter().copied().filter(|id| *id != 0).collect();
        if self.generator.random_below(12) >= open_watches.len() as i64 {
            let create = self.generator.watch();
            return self.create_watch(&create);
        }
        let id = if self.generator.one_in(5) { self.generator.watch_id() } else { self.generator.pick(&open_watches) };
        self.await_and_compare_events();
        self.cancel_watch(id);
    }
}

/// The minor version of the installed `etcd`. Fails if the list of differences is not valid for that release.
fn etcd_minor_version() -> u32 {
    let output = require_success(tool("etcd").arg("--version"));
    let parse = || {
        let (minor, patch) = output.lines().next()?.strip_prefix("etcd Version: 3.")?.split_once('.')?;
        Some((minor.parse().ok()?, patch.parse().ok()?))
    };
    match parse() {
        Some((minor @ 5, 30..=u32::MAX) | (minor @ 7, 1..)) => minor,
        _ => panic!("this needs etcd 3.5.30 or a later 3.5, or 3.7.1 or a later 3.7. {INSTALL_HINT}\n{output}"),
    }
}

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// The first column of the table of differences below `heading`.
fn listed_differences(heading: &str) -> BTreeSet<&'static str> {
    let (_, section) = ETCD_PAGE.split_once(heading).expect("the page has the list");
    let rows = section.lines().skip_while(|line| !line.starts_with('|')).take_while(|line| line.starts_with('|'));
    rows.skip(2).map(|row| row.split('|').nth(1).unwrap().trim()).collect()
}

/// Checks that each difference below `heading` has occurred, and that each observed one is in some table.
fn assert_differences_listed(observed: &BTreeMap<&'static str, usize>, heading: &str) {
    let listed = listed_differences(heading);
    let mut observed: BTreeSet<_> = observed.keys().copied().collect();
    for other_heading in [RESPONSES_HEADING, RELEASES_HEADING].into_iter().filter(|other| *other != heading) {
        observed = &observed - &listed_differences(other_heading);
    }
    assert_eq!(observed, listed, "left: observed differences, right: documented ones");
}

#[test]
fn ios_and_etcd_differ_only_in_the_listed_ways() {
    let seed = env_number("IOS_DIFFERENTIAL_SEED", 1);
    let (mut comparison, _servers) = Comparison::start(seed);
    let idle = comparison.begin_idle_streams();
    comparison.check_first_compaction();
    comparison.check_errors_and_ties();
    comparison.check_invalid_recipes();
    comparison.check_lease_ttls();
    comparison.send_random_requests(env_number("IOS_DIFFERENTIAL_REQUESTS", 2000));
    comparison.check_limits();
    comparison.check_large_revision();
    comparison.compare_whole_state();
    comparison.end_idle_streams(idle);
    let Comparison { call_count: calls, failed_calls, events, differences, .. } = comparison;
    println!(
        "seed {seed}: {calls} calls, {failed_calls} of them failed, {events} events; differences: {differences:#?}"
    );
    assert_differences_listed(&differences, RESPONSES_HEADING);
}
