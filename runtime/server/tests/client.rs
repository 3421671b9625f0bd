//! Tests of the client libraries against a server in the same process.

use bytes::Bytes;
use iosdb_client::driver::{Completion, Driver, DriverOptions};
use iosdb_core::{
    Addresses, Configuration, ConfigurationSpec, Nanos, NodeId, Options,
    client::{ClientOptions, OperationId, Outcome},
    service::Access,
};
use iosdb_net::random;
use iosdb_server::{Persistence, Server, ServerConfig};
use iosdb_store::{Keys, Operation, Reply, Store, encode};
use std::{collections::BTreeMap, net::SocketAddr};

const TIMEOUT: Nanos = Nanos::secs(20);

/// A cluster of one member. Dropping it stops the server.
struct SingleMember {
    server: Option<Server>,
    address: String,
    _root: tempfile::TempDir,
}

impl SingleMember {
    fn start() -> Self {
        Self::start_announcing(BTreeMap::new())
    }

    /// Starts a member that announces these client addresses.
    fn start_announcing(client_addresses: BTreeMap<NodeId, String>) -> Self {
        let announced = |(id, client)| (id, Addresses { client: Some(client), ..Addresses::default() });
        let addresses = client_addresses.into_iter().map(announced).collect();
        let root = tempfile::tempdir().unwrap();
        // Use a random loopback address: all of 127.0.0.0/8 belongs to this machine.
        let [a, b, c, ..] = random().unwrap().to_le_bytes().map(|byte| byte.clamp(1, 254));
        let peers = SocketAddr::from(([127, a, b, c], 7100));
        let clients = SocketAddr::from(([127, a, b, c], 7200));
        let node = NodeId(0);
        let configuration = Configuration::new(ConfigurationSpec { members: vec![node], ..Default::default() });
        let peers = BTreeMap::from([(node, peers.to_string())]);
        let data = root.path().join("n0");
        let config = ServerConfig {
            options: Options { addresses, ..Options::default() },
            persistence: Persistence::None,
            ..ServerConfig::new(node, configuration.unwrap(), peers, clients.to_string(), data)
        };
        iosdb_server::format(&config.data, node, &config.configuration).unwrap();
        let server = Server::start(config, Store::default()).unwrap();
        Self { server: Some(server), address: clients.to_string(), _root: root }
    }
}

impl Drop for SingleMember {
    fn drop(&mut self) {
        let server = self.server.take().unwrap();
        server.stopper().stop();
        let _ = server.join();
    }
}

fn put(key: u32) -> Bytes {
    encode(&[Operation::put(&key.to_le_bytes(), b"v")]).unwrap()
}

fn count() -> Bytes {
    encode(&[Operation::count(Keys::ALL)]).unwrap()
}

/// Extracts two numbers from the outcome of a [`count`] request: the number of keys, and the number of revisions that
/// earlier writes have created.
fn keys_and_revisions(outcome: Outcome) -> (u64, u64) {
    let Outcome::Done { revision, reply } = outcome else { panic!("{outcome:?}") };
    let Reply::Outcomes(outcomes) = Reply::decode(&reply).unwrap() else { panic!("{reply:?}") };
    let [iosdb_store::OperationReply::Found(found)] = &outcomes[..] else { panic!("{outcomes:?}") };
    // An empty store is at revision 1.
    (found.count, revision.0 - 1)
}

fn await_completions(driver: &mut Driver, operations: usize) -> Vec<Completion> {
    let mut all = Vec::new();
    while all.len() < operations {
        driver.run_iteration(None).unwrap();
        all.extend(driver.completions());
    }
    all
}

#[test]
fn each_operation_is_executed_once_when_many_sessions_share_two_connections() {
    let member = SingleMember::start();
    let options = DriverOptions { sessions: 7, connections: 2, client: ClientOptions::default() };
    let mut driver = Driver::new(std::slice::from_ref(&member.address), options).unwrap();
    let deadline = driver.now() + TIMEOUT;
    let mut submitted: Vec<OperationId> =
        (0..1000).map(|key| driver.submit(Access::Write, put(key), deadline)).collect();
    submitted.extend((0..100).map(|_| driver.submit(Access::Read, count(), deadline)));
    let mut completions = await_completions(&mut driver, submitted.len());
    assert_eq!(driver.connections(), 2);
    completions.sort_by_key(|completion| completion.operation);
    assert!(completions.iter().all(|completion| matches!(completion.outcome, Outcome::Done { .. })), "{completions:?}");
    assert_eq!(completions.iter().map(|completion| completion.operation).collect::<Vec<_>>(), submitted);

    driver.submit(Access::Read, count(), deadline);
    let last = await_completions(&mut driver, 1).remove(0);
    let (keys, revisions) = keys_and_revisions(last.outcome);
    assert_eq!((keys, revisions), (1000, 1000), "a put executed twice would create an extra revision");
    driver.close(deadline).unwrap();
    assert_eq!(driver.connections(), 0);
}

#[test]
fn many_threads_share_a_store_client_with_a_low_limit_on_concurrent_calls() {
    let member = SingleMember::start();
    let options = ClientOptions { operations_max: 4, ..ClientOptions::default() };
    let store = iosdb_client::Store::with_options([&member.address], TIMEOUT.into(), options).unwrap();
    std::thread::scope(|scope| {
        for _ in 0..16 {
            scope.spawn(|| (0..10).for_each(|_| _ = store.increment("n", 1).unwrap()));
        }
    });
    assert_eq!(store.increment("n", 0).unwrap(), 160);
    store.close();
}

#[test]
fn an_unresolvable_name_does_not_affect_other_addresses() {
    // Other machines know the member by this name, but this machine cannot resolve it.
    let unresolvable = "gone.invalid:7200".to_owned();
    let member = SingleMember::start_announcing(BTreeMap::from([(NodeId(0), unresolvable.clone())]));
    let addresses = [unresolvable, member.address.clone()];
    let mut client = Driver::new(&addresses, DriverOptions::default()).unwrap();
    assert!(matches!(client.call(Access::Write, put(1), TIMEOUT).unwrap(), Outcome::Done { .. }));
}

#[test]
fn an_iteration_does_not_return_before_its_deadline() {
    let member = SingleMember::start();
    let mut driver = Driver::new(std::slice::from_ref(&member.address), DriverOptions::default()).unwrap();
    let until = driver.now() + Nanos::micros(300);
    driver.run_iteration(Some(until)).unwrap();
    assert!(driver.now() >= until, "the turn must not end early");
    // The test does not check how late the iteration ends, because a busy machine may delay it. The next iteration has
    // a deadline in the past, and must return too.
    driver.run_iteration(Some(until)).unwrap();
}

#[test]
fn a_server_rejects_quorums_that_do_not_intersect() {
    let safe = Configuration::new(ConfigurationSpec { members: vec![NodeId(0), NodeId(1)], ..Default::default() });
    let disjoint = safe.unwrap().with_unsafe_quorums("explicit:q2=0/q1=1".parse().unwrap()).unwrap();
    let root = tempfile::tempdir().unwrap();
    let config = ServerConfig::new(NodeId(0), disjoint, BTreeMap::new(), "127.0.0.1:0".into(), root.path().join("n0"));
    let error = Server::start(config, Store::default()).map(drop).unwrap_err();
    assert!(error.to_string().contains("have no member in common"), "{error}");
}
