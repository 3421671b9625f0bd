//! A drill in which one member executes one request wrongly. Members compare their states at every log index that is a
//! multiple of 64. The faulty member must stop within an election timeout after the next such index, whatever the
//! quorum system, and no other member may stop. In a cluster of two, the leader must stop instead, because nothing
//! shows which state is right.

use super::{Drill, MEMBERS_MAX, configuration_of, encode};
use crate::{
    oracles::ghost::Quorums,
    scenario::Cluster,
    subject::{AnyService, Random},
};
use bytes::Bytes;
use iosdb_core::{
    Fault, LeaseId, NodeId, Options, QuorumSpec, Revision, Span,
    audit::{self, AuditResult},
    service::{Access, ApplyContext, Captured, Costs, Integrity, RequestError, Rights, Service, Timed, Watchable},
};
use iosdb_store::{Operation, Store};

/// The documented number of indexes between two comparisons of the states.
const INDEXES_PER_COMPARISON: u64 = 64;

const LEASE: LeaseId = LeaseId(7);
const GRANT: Operation<'static> = Operation::Grant { lease: LEASE, ttl: Span::secs(3600) };
const PUT: Operation<'static> = Operation::put_with_lease(b"key", b"right", LEASE);
const READ: Operation<'static> = Operation::get(b"key");
/// Pairs of a request and the request that the faulty member executes instead. Each substitution corrupts a different
/// part of the state, but not the revision.
const SUBSTITUTIONS: [(Operation<'static>, Operation<'static>); 5] = [
    (PUT, Operation::put_with_lease(b"key", b"wrong", LEASE)),
    (PUT, Operation::put_with_lease(b"kex", b"right", LEASE)),
    (PUT, Operation::put(b"key", b"right")),
    (GRANT, Operation::Grant { lease: LEASE, ttl: Span::secs(3601) }),
    (READ, Operation::Compact { revision: Revision(1) }),
];

pub(super) fn run(scenario: &Cluster, options: Options, random: &mut Random) -> AuditResult {
    let configuration = match scenario.initial_members().len() as u8 {
        members @ 2..=MEMBERS_MAX => configuration_of(members, scenario.quorum.clone()),
        _ => configuration_of(3, QuorumSpec::Majority),
    };
    let (members, quorums) = (configuration.members().to_vec(), Quorums::new(&configuration));
    let (faulty_member, absent_member) = (*random.pick(&members), *random.pick(&members));
    let (right, wrong) = *random.pick(&SUBSTITUTIONS);
    let faulty_store =
        FaultyStore { store: Store::default(), right_request: encode(&[right]), wrong_request: encode(&[wrong]) };
    let service = |id: NodeId| match id == faulty_member {
        true => AnyService::Other(Box::new(faulty_store.clone())),
        false => AnyService::default(),
    };
    let mut drill = Drill::new(configuration, options);
    members.iter().try_for_each(|id| drill.start(*id, service(*id)))?;
    drill.leader()?;

    // One member may be down for a while: the states must also be compared after a restart or a snapshot transfer.
    let others = drill.cluster.ids().without(absent_member);
    let is_absent = quorums.phase1(others) && quorums.phase2(others) && random.below(2) == 0;
    if is_absent {
        drill.cluster.stop(absent_member);
    }
    // These writes may cause a comparison at which all states agree. That earlier agreement must not hide the
    // divergence that follows.
    for _ in 0..random.below(2 * INDEXES_PER_COMPARISON) {
        drill.write(&[Operation::put(b"other", b"value")])?;
    }
    if is_absent {
        drill.start(absent_member, service(absent_member))?;
    }
    drill.run_for_timeouts(2);
    audit::compare("members that stop before any state is wrong", &drill.cluster.observer.faults[..], &[])?;

    if right == PUT {
        drill.write(&[GRANT])?;
    }
    drill.write(&[right])?;
    let status = drill.leader()?.status();
    let compared_index = status.applied.0.next_multiple_of(INDEXES_PER_COMPARISON);
    while drill.cluster.observer.faults.is_empty() && drill.leader()?.applied().0 < compared_index {
        drill.write(&[Operation::put(b"other", b"value")])?;
    }
    drill.run_for_timeouts(1);
    let wrongly_stopped = drill.cluster.observer.told_to_stop.without(faulty_member);
    audit::require(wrongly_stopped.is_empty(), "a member with the right state is told to stop")?;
    let expected = if members.len() == 2 { status.node } else { faulty_member };
    let stopped = drill.cluster.observer.faults.iter().map(|(id, fault)| (*id, matches!(fault, Fault::State { .. })));
    audit::compare("members that stop because states differ", stopped.collect(), vec![(expected, true)])?;
    drill.audit()
}

/// A store that executes `wrong_request` instead of `right_request`.
#[derive(Clone, Debug)]
struct FaultyStore {
    store: Store,
    right_request: Bytes,
    wrong_request: Bytes,
}

impl Service for FaultyStore {
    fn apply(&mut self, at: &ApplyContext, request: &[u8], reply: &mut Vec<u8>) {
        if request != self.right_request {
            return self.store.apply(at, request, reply);
        }
        // The reply is right, so that only the store's fingerprint shows the difference.
        self.store.clone().apply(at, request, reply);
        self.store.apply(at, &self.wrong_request, &mut Vec::new());
    }

    fn write_brief_reply(&self, reply: &[u8], brief: &mut Vec<u8>) {
        self.store.write_brief_reply(reply, brief);
    }

    fn query(&self, request: &[u8], reply: &mut Vec<u8>) {
        self.store.query(request, reply);
    }

    fn check(&self, access: Access, request: &[u8]) -> Result<(), RequestError> {
        self.store.check(access, request)
    }

    fn fingerprint(&self) -> u64 {
        self.store.fingerprint()
    }

    fn snapshot_begin(&mut self) {
        self.store.snapshot_begin();
    }

    fn snapshot_next(&mut self, part: &mut Vec<u8>) -> Captured {
        self.store.snapshot_next(part)
    }

    fn snapshot_end(&mut self) {
        self.store.snapshot_end();
    }

    fn blank(&self) -> Self {
        Self { store: self.store.blank(), ..self.clone() }
    }

    fn restore(&mut self, part: &[u8]) -> bool {
        self.store.restore(part)
    }
}

impl Watchable for FaultyStore {
    fn revision(&self) -> Revision {
        self.store.revision()
    }
}

impl Costs for FaultyStore {
    fn check_quota(&self, caller: iosdb_core::CallerRef<'_>, request: &[u8]) -> Result<(), RequestError> {
        self.store.check_quota(caller, request)
    }
}

impl Timed for FaultyStore {
    fn advance(&mut self, at: &ApplyContext) {
        self.store.advance(at);
    }
}

impl Rights for FaultyStore {}
impl Integrity for FaultyStore {}
