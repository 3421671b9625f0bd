//! Tests that all members agree on permissions and on the owners of sessions, even with crashes, snapshots and
//! forwarded requests.

use bytes::Bytes;
use iosdb_core::{
    Caller, Configuration, ConfigurationSpec, ConnectionId, Index, Input, LeaseId, Nanos, NodeEvent, NodeId, NodeStep,
    Options, Output, Participant, RamCluster, Revision, Sequence, SessionId, StepObserver, journal,
    message::{Admin, Alarm, AlarmKind, Body, ClientRequest, ClientResponse, ReadMode, Rejection, ReportedRole},
    permissions::{Denial, UserLimits},
    service::{Integrity, Permissions},
};
use iosdb_store::{
    Keys, List, Operation, Store, Watch,
    auth::{Allow, AuthReply, AuthRequest, Subject},
    encode, encode_list,
};
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};
use std::mem::discriminant;

/// Counts snapshot loads, as `[from the member's own disk, from a peer]`.
#[derive(Default)]
struct SnapshotLoadCounter([usize; 2]);

impl StepObserver for SnapshotLoadCounter {
    fn observe(&mut self, step: &NodeStep<'_>) {
        for output in step.outputs {
            self.0[0] += usize::from(matches!(output, Output::Event(NodeEvent::Restored { .. })));
            self.0[1] += usize::from(matches!(output, Output::Event(NodeEvent::Installed { .. })));
        }
    }
}

struct World {
    cluster: RamCluster<Store, SnapshotLoadCounter>,
    sequence: u64,
}

const N0: NodeId = NodeId(0);

impl World {
    /// Three members with authentication, and the users `root` and `ada`. Ada has the role `r`, which grants nothing.
    fn new() -> Self {
        Self::with_participant(Participant::Forward)
    }

    fn with_participant(participant: Participant) -> Self {
        let spec = ConfigurationSpec { members: (0..3).map(NodeId).collect(), window: 4, ..Default::default() };
        // Without `explicit_commit`, followers learn of commits late. Some of the tests need that lag.
        let options =
            Options { participant, explicit_commit: false, snapshot_interval: 8, length: 32, ..Options::default() };
        let mut cluster = RamCluster::formatted(
            Configuration::new(spec).unwrap(),
            options,
            Store::default(),
            SnapshotLoadCounter::default(),
        );
        cluster.start_all();
        assert!(cluster.elect(N0));
        let mut world = Self { cluster, sequence: 0 };
        ["root", "ada"]
            .into_iter()
            .for_each(|name| world.manage_as_root(N0, AuthRequest::AddUser { name, password: None }));
        world.manage_as_root(N0, AuthRequest::AddRole { name: "r" });
        world.manage_as_root(N0, AuthRequest::GrantRole { user: "ada", role: "r" });
        world.manage_as_root(N0, AuthRequest::GrantRole { user: "root", role: "root" });
        world.manage_as_root(N0, AuthRequest::Enable);
        world
    }

    /// Restarts a member with a new disk, which makes it a learner.
    fn replace_disk(&mut self, new: NodeId) {
        self.cluster.stop(new);
        self.cluster.run_for(Nanos::secs(1));
        let bootstrapped = self.cluster.node(N0).unwrap().membership().bootstrapped.unwrap();
        let disk = journal::format_to_join(new, 99, &self.cluster.configuration, bootstrapped).unwrap();
        self.cluster.replace_disk(new, disk);
        self.cluster.start(new).unwrap();
        self.cluster.settle();
    }

    fn send_request(&mut self, id: NodeId, user: &str, body: impl Into<Body>) -> Result<ClientResponse, Rejection> {
        let request = ClientRequest::new(1, body).with_caller(Caller::ANONYMOUS.with_user(user).unwrap());
        match self.cluster.request(id, request).expect("the member responds") {
            ClientResponse::Rejected { rejection: Rejection::Denied(denial), .. } => {
                Err(Rejection::Denied(denial.kind()))
            }
            ClientResponse::Rejected { rejection, .. } => Err(rejection),
            response => Ok(response),
        }
    }

    fn register(&mut self, id: NodeId, user: &str) -> SessionId {
        let Ok(ClientResponse::Registered { session, .. }) = self.send_request(id, user, Body::Register) else {
            panic!()
        };
        session
    }

    fn write(
        &mut self,
        id: NodeId,
        user: &str,
        session: SessionId,
        payload: Bytes,
    ) -> Result<ClientResponse, Rejection> {
        self.sequence += 1;
        let sequence = Sequence(self.sequence);
        let acked = Sequence(self.sequence - 1);
        self.send_request(id, user, Body::Write { session, sequence, acked, timeout: Nanos::FOREVER, payload })
    }

    /// Changes users or roles as `root`, in a new session, and asserts that the request succeeds.
    fn manage_as_root(&mut self, id: NodeId, request: AuthRequest<'_>) {
        let session = self.register(id, "root");
        let Ok(ClientResponse::Written { payload, .. }) = self.write(id, "root", session, request.to_bytes()) else {
            panic!()
        };
        assert_eq!(AuthReply::from_reply(&payload), Some(Ok(AuthReply::Done)));
    }
}

#[test]
fn every_member_enforces_the_latest_permissions() {
    let mut world = World::new();
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let put = encode(&[Operation::put(b"k", b"")]).unwrap();
    let get = encode(&[Operation::get(b"k")]).unwrap();
    let session = world.register(N0, "ada");
    let mut down = None;
    for step in 0..300 {
        let id = NodeId((rng.next_u32() % 3) as u8);
        if step % 20 == 0 {
            down.into_iter().for_each(|down| world.cluster.start(down).unwrap());
            world.cluster.run_for(Nanos::secs(3));
            world.cluster.stop(*down.insert(id));
            world.cluster.run_for(Nanos::secs(3));
        }
        let up: Vec<NodeId> = (0..3).map(NodeId).filter(|id| down != Some(*id)).collect();
        let allow = [Allow::Read, Allow::Write, Allow::ReadWrite][rng.next_u32() as usize % 3];
        let [admin_member, user_member] = [(); 2].map(|()| up[rng.next_u32() as usize % 2]);
        world.manage_as_root(admin_member, AuthRequest::GrantPermission { role: "r", key: b"k", end: b"", allow });
        let expected_rejection = |is_denied: bool| is_denied.then_some(Rejection::Denied(Denial::Forbidden));
        let read = world.send_request(user_member, "ada", Body::Read { mode: ReadMode::Leader, payload: get.clone() });
        assert_eq!(read.err(), expected_rejection(allow == Allow::Write), "step {step}");
        // The session belongs to Ada, so even root cannot use it.
        let write_by_root = world.write(user_member, "root", session, put.clone());
        assert_eq!(write_by_root.err(), Some(Rejection::Expired), "step {step}");
        let write_by_ada = world.write(user_member, "ada", session, put.clone());
        assert_eq!(write_by_ada.err(), expected_rejection(allow == Allow::Read), "step {step}");
        world.cluster.nodes().for_each(|node| node.service().audit().unwrap());
    }
    assert!(world.cluster.observer.0.iter().all(|count| *count > 2), "{:?}", world.cluster.observer.0);
}

#[test]
fn duplicate_of_a_pending_write_does_not_leak_the_reply_to_another_user() {
    for is_proposed in [false, true] {
        let mut world = World::new();
        let session = world.register(N0, "root");
        let payload = encode(&[Operation::get(b"secret")]).unwrap();
        let write =
            Body::Write { session, sequence: Sequence(1), acked: Sequence(0), timeout: Nanos::FOREVER, payload };
        let request = ClientRequest::new(1, write.clone()).with_caller(Caller::ANONYMOUS.with_user("root").unwrap());
        world.cluster.defers_end_of_iteration = !is_proposed;
        world.cluster.step(N0, Input::Client { connection: ConnectionId(2), request });
        world.cluster.defers_end_of_iteration = false;
        assert_eq!(world.send_request(N0, "ada", write).err(), Some(Rejection::Expired));
    }
}

#[test]
fn leader_reauthorizes_a_change_forwarded_by_a_stale_follower() {
    for is_revoked in [false, true] {
        let mut world = World::new();
        let follower = NodeId(1);
        world.manage_as_root(N0, AuthRequest::GrantRole { user: "ada", role: "ios:operator" });
        world.cluster.run_for(Nanos::secs(1));
        world.cluster.cuts.insert((N0, follower));
        if is_revoked {
            world.manage_as_root(N0, AuthRequest::RevokeRole { user: "ada", role: "ios:operator" });
        }
        let change = Box::new(world.cluster.node(N0).unwrap().membership().as_change());
        let epoch = change.epoch;
        let rejection = world.send_request(follower, "ada", Admin::ChangeMembers { change, force: false }).unwrap_err();
        assert!(matches!(rejection, Rejection::Deposed { .. }), "the follower has forwarded the change: {rejection}");
        assert_eq!(world.cluster.node(N0).unwrap().epoch() == epoch, !is_revoked);
    }
}

#[test]
fn a_member_enforces_the_limits_of_a_user() {
    let mut world = World::new();
    world.manage_as_root(N0, AuthRequest::GrantPermission { role: "r", key: b"k", end: b"", allow: Allow::Read });
    let limits = UserLimits { requests_per_second: 3.try_into().ok(), watches: 1.try_into().ok(), leases: None };
    world.manage_as_root(N0, AuthRequest::SetLimits { subject: Subject::Role, name: "r", limits });
    let payload = Watch::new(Keys::One(b"k")).to_bytes();
    let watch = Body::Watch { from: Revision(1), credit: 1000, payload };
    let read = Body::Read { mode: ReadMode::Stale, payload: encode(&[Operation::get(b"k")]).unwrap() };
    assert!(world.send_request(N0, "ada", watch.clone()).is_ok());
    assert_eq!(world.send_request(N0, "ada", watch), Err(Rejection::TooManyWatches { limit: 1 }));
    let rejections = ["ada", "ada", "root", "ada"].map(|user| world.send_request(N0, user, read.clone()).err());
    assert!(matches!(rejections, [None, None, None, Some(Rejection::RateLimited { limit: 3, .. })]), "{rejections:?}");
}

#[test]
fn a_follower_redirects_a_write_under_an_alarm_and_does_not_charge_its_gateway_for_the_rejection() {
    let mut world = World::with_participant(Participant::Redirect);
    let limits = UserLimits { requests_per_second: 1.try_into().ok(), ..UserLimits::default() };
    world.manage_as_root(N0, AuthRequest::SetLimits { subject: Subject::User, name: "ada", limits });
    let session = world.register(N0, "root");
    let kind = AlarmKind::NoSpace;
    let raise = Operation::Alarm { alarm: Alarm { member: 1, kind }, is_active: true };
    world.write(N0, "root", session, encode(&[raise]).unwrap()).unwrap();
    let session = world.register(N0, "ada");
    let payload = encode(&[Operation::put(b"k", b"")]).unwrap();
    let write = Body::Write { session, sequence: Sequence(1), acked: Sequence(0), timeout: Nanos::FOREVER, payload };
    let request = ClientRequest::new(1, write).with_caller(Caller::ANONYMOUS.with_user("ada").unwrap());
    let limited = Rejection::RateLimited { limit: 1, retry_after: Nanos::secs(1) };
    for (id, connection, expected) in [
        (N0, 2, [Rejection::Alarm(kind), limited.clone()]),
        (NodeId(1), 2, [Rejection::NotLeader { leader: Some(N0) }, limited]),
        (NodeId(1), ConnectionId::FIRST_LOCAL, [Rejection::Alarm(kind), Rejection::Alarm(kind)]),
    ] {
        world.cluster.run_for(Nanos::secs(3));
        for expected in expected {
            world.cluster.feed(id, Input::Client { connection: ConnectionId(connection), request: request.clone() });
            let Some(ClientResponse::Rejected { rejection, .. }) = world.cluster.last_response.take() else { panic!() };
            assert_eq!(discriminant(&rejection), discriminant(&expected), "{id} on {connection}: {rejection}");
        }
        world.cluster.finish_iteration(id);
    }
}

#[test]
fn partitioned_member_honours_stale_permissions_for_a_minute() {
    let mut world = World::new();
    let follower = NodeId(1);
    world.manage_as_root(N0, AuthRequest::GrantPermission { role: "r", key: b"k", end: b"", allow: Allow::Read });
    world.cluster.run_for(Nanos::secs(1));
    [N0, NodeId(2)].into_iter().for_each(|other| world.cluster.stop(other));
    let read = Body::Read { mode: ReadMode::Stale, payload: encode(&[Operation::get(b"k")]).unwrap() };
    for (wait, rejection) in [(50, None), (20, Some(Rejection::NotReady))] {
        world.cluster.run_for(Nanos::secs(wait));
        assert_eq!(
            ["ada", "root"].map(|user| world.send_request(follower, user, read.clone()).err()),
            [rejection, None]
        );
    }
}

#[test]
fn follower_does_not_forward_unauthenticated_requests() {
    let mut world = World::new();
    world.cluster.run_for(Nanos::secs(1));
    assert_eq!(world.send_request(NodeId(1), "eve", Body::Register), Err(Rejection::Denied(Denial::Forbidden)));
    assert_eq!(world.send_request(N0, "eve", Body::Register), Err(Rejection::Denied(Denial::Forbidden)));
}

#[test]
fn a_new_disk_serves_no_data_until_it_knows_the_users() {
    let mut world = World::new();
    let new = NodeId(2);
    world.replace_disk(new);
    world.cluster.cuts.extend([(new, N0), (new, NodeId(1))]);
    let requests = [
        Body::Read { mode: ReadMode::Stale, payload: encode(&[Operation::get(b"k")]).unwrap() },
        Body::Watch { from: Revision(1), credit: 1000, payload: Watch::new(Keys::ALL).to_bytes() },
        Admin::Snapshot { above: Index::ZERO }.into(),
    ];
    for rejection in [Rejection::NotReady, Rejection::Denied(Denial::Forbidden)] {
        world.cluster.run_for(Nanos::secs(3));
        requests.iter().for_each(|body| {
            assert_eq!(world.send_request(new, "eve", body.clone()), Err(rejection.clone()), "{body:?}")
        });
        world.cluster.cuts.clear();
    }
}

#[test]
fn a_new_disk_serves_stale_reads_in_a_cluster_without_any_write() {
    let spec = ConfigurationSpec { members: (0..3).map(NodeId).collect(), ..Default::default() };
    let configuration = Configuration::new(spec).unwrap();
    let new = NodeId(2);
    let mut cluster =
        RamCluster::formatted(configuration, Options::default(), Store::default(), SnapshotLoadCounter::default());
    cluster.start_all();
    assert!(cluster.elect(N0));
    let mut world = World { cluster, sequence: 0 };
    world.replace_disk(new);
    world.cluster.run_for(Nanos::secs(3));
    let read = Body::Read { mode: ReadMode::Stale, payload: encode(&[Operation::get(b"k")]).unwrap() };
    world.send_request(new, "eve", read).unwrap();
}

#[test]
fn one_user_cannot_take_all_sessions() {
    let mut world = World::new();
    world.cluster.options.limits.sessions = 20;
    (0..3).for_each(|id| world.cluster.stop(NodeId(id)));
    world.cluster.start_all();
    assert!(world.cluster.elect(N0));
    // Root has six sessions already, and Ada can take only half of the remaining 14.
    let opened = (0..).take_while(|_| world.send_request(N0, "ada", Body::Register).is_ok()).count();
    assert_eq!(opened, 7);
    world.manage_as_root(N0, AuthRequest::DeleteUser { name: "ada" });
}

#[test]
fn the_hash_of_the_state_needs_the_permission_to_monitor() {
    let mut world = World::new();
    let hashes = ["ada", "root"].map(|user| match world.send_request(N0, user, Admin::Status) {
        Ok(ClientResponse::Status { status, .. }) => status.state_hash,
        other => panic!("{other:?}"),
    });
    assert_eq!(hashes, [0, world.cluster.node(N0).unwrap().status().state_hash]);
}

#[test]
fn a_recovering_leader_does_not_deny_a_user_whose_creation_it_has_not_applied() {
    let mut world = World::new();
    let new = NodeId(1);
    world.manage_as_root(N0, AuthRequest::AddUser { name: "bob", password: None });
    let cluster = &mut world.cluster;
    let bob = Caller::ANONYMOUS.with_user("bob").unwrap();
    cluster.stop(N0);
    cluster.now = cluster.now + Nanos::secs(2);
    let mut has_lagged = false;
    while let node = cluster.node(new).unwrap()
        && node.status().role != ReportedRole::Leader
    {
        has_lagged |=
            node.status().role == ReportedRole::Recovering && node.service().identify(bob.borrowed()).is_err();
        let request = ClientRequest::new(1, Body::Register).with_caller(bob.clone());
        cluster.step(new, Input::Client { connection: ConnectionId(2), request });
        assert!(!matches!(
            cluster.last_response,
            Some(ClientResponse::Rejected { rejection: Rejection::Denied(_), .. })
        ));
        match cluster.network.pop_front() {
            Some(envelope) => cluster.deliver(envelope),
            None => assert!(cluster.wake(new)),
        }
    }
    assert!(has_lagged);
    world.register(new, "bob");
}

#[test]
fn a_member_throttles_a_limited_users_lease_and_session_refreshes_and_an_unknown_users_writes() {
    let mut world = World::new();
    let session = world.register(N0, "ada");
    let limits = UserLimits { requests_per_second: 1.try_into().ok(), ..UserLimits::default() };
    world.manage_as_root(N0, AuthRequest::SetLimits { subject: Subject::User, name: "ada", limits });
    let ids = encode_list(&[LeaseId(u64::MAX); 13_000]);
    let payload = encode(&[Operation::Refresh { leases: List::new(&ids) }]).unwrap();
    let write = Body::Write { session, sequence: Sequence(1), acked: Sequence(0), timeout: Nanos::FOREVER, payload };
    for (id, connection, user, body, expected) in [
        (N0, 2, "ada", write.clone(), 5..15),
        (N0, 2, "ada", Body::KeepAlive { session }, 1000..1005),
        (NodeId(1), ConnectionId::FIRST_LOCAL, "eve", write, 5..15),
    ] {
        world.cluster.run_for(Nanos::secs(3));
        world.cluster.last_response = None;
        let request = ClientRequest::new(1, body).with_caller(Caller::ANONYMOUS.with_user(user).unwrap());
        let admitted = (0..2000).take_while(|_| {
            world.cluster.feed(id, Input::Client { connection: ConnectionId(connection), request: request.clone() });
            world.cluster.last_response.is_none()
        });
        let admitted = admitted.count();
        assert!(expected.contains(&admitted), "{admitted} times {request}");
        world.cluster.finish_iteration(id);
    }
}

#[test]
fn the_long_read_of_an_unknown_user_is_denied_unparsed() {
    let mut world = World::new();
    let read = Body::Read { mode: ReadMode::Leader, payload: vec![0xff; 2000].into() };
    assert_eq!(world.send_request(N0, "eve", read.clone()), Err(Rejection::Denied(Denial::Forbidden)));
    assert!(matches!(world.send_request(N0, "ada", read), Err(Rejection::Invalid(_))));
}

/// A denial would fail all calls that wait for the gateway's session, even those of `root`.
#[test]
fn a_gateway_that_registers_as_authentication_begins_is_told_to_retry() {
    for (connection, expected) in
        [(2, Rejection::Denied(Denial::NoUser)), (ConnectionId::FIRST_LOCAL, Rejection::OVERLOADED)]
    {
        let mut world = World::new();
        world.manage_as_root(N0, AuthRequest::Disable);
        let session = world.register(N0, "root");
        let payload = AuthRequest::Enable.to_bytes();
        let enable =
            Body::Write { session, sequence: Sequence(1), acked: Sequence(0), timeout: Nanos::FOREVER, payload };
        let request = ClientRequest::new(1, enable).with_caller(Caller::ANONYMOUS.with_user("root").unwrap());
        world.cluster.step(N0, Input::Client { connection: ConnectionId(1), request });
        let request = ClientRequest::new(2, Body::Register);
        world.cluster.step(N0, Input::Client { connection: ConnectionId(connection), request });
        world.cluster.run_for(Nanos::millis(100));
        let Some(ClientResponse::Rejected { rejection, .. }) = world.cluster.last_response else { panic!() };
        assert_eq!(discriminant(&rejection), discriminant(&expected), "{rejection}");
    }
}
