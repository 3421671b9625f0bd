//! Tests with members whose state has really diverged. In the simulator, members only report wrong hashes.

use crate::fixture::*;
use iosdb_core::{
    Configuration, ConfigurationSpec, Fault, Index, LeaseId, Nanos, NodeId, Options, QuorumSpec, Revision, Time,
    message::{Body, PeerMessage},
    service::{ApplyContext, Service},
};
use iosdb_store::{Operation, Store};

const LEASE: LeaseId = LeaseId(7);
const GRANT: Operation<'static> = Operation::Grant { lease: LEASE, ttl: Nanos::secs(3600) };

fn apply(store: &mut Store, operation: Operation<'_>) {
    let context = ApplyContext { index: Index::ZERO, position: 0, log_time: Time::ZERO, caller: Default::default() };
    store.apply(&context, &payload(operation), &mut Vec::new());
}

#[test]
fn states_with_the_same_revision_differ_in_their_fingerprints() {
    let fingerprint = |operations: &[Operation<'_>]| {
        let mut store = Store::default();
        operations.iter().for_each(|operation| apply(&mut store, *operation));
        store.fingerprint()
    };
    let put = Operation::put_with_lease(b"key", b"right", LEASE);
    for wrong in [
        &[GRANT, Operation::put_with_lease(b"key", b"wrong", LEASE)][..],
        &[GRANT, Operation::put_with_lease(b"kex", b"right", LEASE)],
        &[GRANT, Operation::put(b"key", b"right")],
        &[Operation::Grant { lease: LEASE, ttl: Nanos::secs(3601) }, put],
        &[GRANT, put, Operation::Compact { revision: Revision(1) }],
    ] {
        assert_ne!(fingerprint(wrong), fingerprint(&[GRANT, put]), "{wrong:?}");
    }
}

/// In a cluster of two, the leader stops, because nothing shows which state is right.
#[test]
fn only_the_member_with_a_wrong_state_stops_whatever_the_quorum_system() {
    for case @ (size, quorum, absent, wrong, stops) in &[
        (2, QuorumSpec::Majority, None, 1, 0),
        (3, QuorumSpec::Majority, None, 0, 0),
        (3, QuorumSpec::Majority, Some(2), 2, 2),
        (3, QuorumSpec::AllIn, None, 1, 1),
        (4, QuorumSpec::OneIn, None, 3, 3),
        (5, QuorumSpec::Majority, Some(1), 0, 0),
    ] {
        println!("{case:?}");
        let members = (0..*size).map(NodeId).collect();
        let configuration =
            Configuration::new(ConfigurationSpec { members, quorum: quorum.clone(), ..Default::default() });
        let options = Options { snapshot_interval: 16, length: 32, ..options() };
        let cluster = &mut Cluster::formatted(configuration.unwrap(), options, Store::default(), Outputs::default());
        // The member `wrong` has capacity for only one session, so it alone rejects a second one, and its state
        // diverges.
        let start = |cluster: &mut Cluster, id: u8| {
            cluster.options.limits.sessions = if id == *wrong { 1 } else { 2 };
            cluster.start(NodeId(id)).unwrap();
        };
        (0..*size).for_each(|id| start(cluster, id));
        leader(cluster);
        // Neither an earlier agreement nor a restart with a snapshot may hide the difference.
        absent.iter().for_each(|id| cluster.stop(NodeId(*id)));
        for _ in 0..64 {
            write(cluster, Operation::put(b"key", b"value"));
        }
        absent.iter().for_each(|id| start(cluster, *id));
        run_timeouts(cluster, 2);
        assert_eq!(cluster.observer.faults, []);

        assert_eq!(leader(cluster).id(), NodeId(0));
        // Register the second session. The divergence must be detected although no write follows.
        send_request(cluster, Body::Register);
        run_timeouts(cluster, 1);
        let faults = &cluster.observer.faults;
        assert!(matches!(faults[..], [(id, Fault::State { .. })] if id.0 == *stops), "{faults:?}");
        let reports_divergence =
            cluster.observer.messages.iter().any(|message| matches!(message, PeerMessage::Diverged { .. }));
        assert_eq!(reports_divergence, *stops != 0, "a leader with a wrong state tells nobody to stop");
        audit(cluster);
    }
}
