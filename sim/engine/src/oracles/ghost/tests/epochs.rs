//! Tests of the rules about changes of the configuration.

use super::*;
use iosdb_core::{Addresses, Change, journal::EnteredEpoch};

fn disks() -> Vec<DataDirectoryId> {
    (0..3).map(DataDirectoryId).collect()
}

/// n0 and n1 choose a change at index 1. The window is 2, so epoch 0 ends at index 2, which is also chosen.
fn after_change() -> (Fixture, ConfigurationSpec) {
    after_edited_change(|_| {})
}

/// Like [`after_change`], but `edit` modifies the change before it is requested.
fn after_edited_change(edit: impl FnOnce(&mut Change)) -> (Fixture, ConfigurationSpec) {
    let mut test = Fixture::with_leader(N0, N1, 1);
    let genesis = test.ghost.log.epochs().range_of(Epoch::ZERO).unwrap().spec.clone();
    let spec = ConfigurationSpec { window: 1, ..genesis };
    let mut change = Change { disks: disks(), ..Change::of_settings(Epoch(1), spec) };
    edit(&mut change);
    let request = ClientRequest::new(1, Admin::ChangeMembers { change: Box::new(change.clone()), force: false });
    test.ghost.on_request(N0, ConnectionId(0), &request);
    let view = view(1, N0);
    let index = Index(1);
    let digest = Batch::change(&change).digest();
    test.emit_event(N0, NodeEvent::Proposed { view, index, digest, recovered: false });
    for node in [N0, N1] {
        test.makes_durable(node, Fact::Accepted { view, index, digest });
    }
    test.chooses(2, 2);
    test.assert_ok();
    (test, change.draft)
}

#[test]
fn member_leaves_only_after_removal_takes_effect() {
    for (node, text) in [(N0, "n0 leaves but has a vote"), (N2, "n2 leaves before epoch 1 has chosen its first entry")]
    {
        let (mut test, _) = after_edited_change(|change| {
            change.draft.members.pop();
            change.disks.pop();
            change.addresses = vec![Addresses::default(); 2];
        });
        test.ghost.on_leave(test.now, node, Epoch(1));
        test.assert_violation(Oracle::Epoch, text);
    }
}

/// Makes it durable that `node` has entered epoch 1 with the configuration `spec`.
fn enters_epoch(test: &mut Fixture, node: NodeId, spec: ConfigurationSpec) {
    let entered = Some(Box::new(EnteredEpoch { first: Index(3), spec, disks: disks(), is_removed: false }));
    let promised = View::first_of(Epoch(1));
    test.makes_durable(node, Fact::Identity(Identity { entered, ..identity(node, promised, 1) }));
}

#[test]
fn entering_an_epoch_requires_all_earlier_entries() {
    let (mut test, spec) = after_change();
    test.makes_durable(N0, Fact::CommitIndex { index: Index(2) });
    enters_epoch(&mut test, N0, spec.clone());
    test.assert_ok();
    enters_epoch(&mut test, N1, spec);
    test.assert_violation(Oracle::Epoch, "has recorded only 0 as committed");

    let (mut test, spec) = after_change();
    test.makes_durable(N2, Fact::CommitIndex { index: Index(2) });
    enters_epoch(&mut test, N2, spec);
    test.assert_violation(Oracle::Epoch, "n2 enters epoch 1 at 3, but lacks entry 1");

    let (mut test, spec) = after_change();
    test.makes_durable(N0, Fact::CommitIndex { index: Index(2) });
    enters_epoch(&mut test, N0, ConfigurationSpec { window: 7, ..spec });
    test.assert_violation(Oracle::Epoch, "with the wrong configuration");
}

#[test]
fn detects_acceptance_outside_its_epoch() {
    let view_in = |epoch| View { round: View::first_of(Epoch(epoch)).round + 1, node: N0 };
    for (view, index, text) in [
        (view(1, N0), 3, "3 is proposed in epoch 0, which decides only 1 to 2"),
        (view_in(1), 2, "2 is proposed in epoch 1, which decides only 3 to its end"),
        (view_in(2), 3, "epoch 2 is used, but no change to it is chosen"),
        (view_in(1), 3, "n0 accepts index 3 in view 1:1.n0, but has durably entered only epoch 0"),
    ] {
        let (mut test, _) = after_change();
        test.stores_acceptance(N0, view, index, 9);
        test.assert_violation(Oracle::Epoch, text);
    }
}

/// n2 starts with an empty disk that replaces its original disk.
fn with_replaced_disk() -> Fixture {
    let (mut test, _) = after_change();
    test.ghost.on_disk_replaced(N2);
    test.opens(N2, View::ZERO, 1);
    let nonce = DataDirectoryId(7);
    let incarnation = Incarnation(0);
    let levels = (1, 1);
    let bootstrapped = None;
    let complete = true;
    let hello = Hello {
        feature_levels: levels,
        node: N2,
        directory_id: nonce,
        incarnation,
        bootstrapped,
        is_bootstrap_complete: complete,
        genesis_hash: 0,
        wants_reply: true,
        capacity: None,
        lineage: Default::default(),
        recovered_votes: iosdb_core::RecoveredVotes::NONE,
        prefix: Default::default(),
        has_syncs: true,
        addresses: None,
        binary: None,
    };
    test.sends(N2, PeerMessage::Hello(Box::new(hello)));
    test.assert_ok();
    test
}

#[test]
fn a_disk_votes_only_in_an_epoch_that_lists_it() {
    let later = View { round: View::first_of(Epoch(1)).round + 1, node: N0 };
    for view in [view(1, N0), later] {
        let mut test = with_replaced_disk();
        test.sends(
            N2,
            PeerMessage::HeartbeatAck {
                view,
                number: 1,
                incomplete_until: None,
                can_lead: true,
                checkpoint: None,
                prefix: Default::default(),
            },
        );
        test.assert_violation(
            Oracle::Epoch,
            &format!("n2 sends HeartbeatAck of {view}, but its disk has no vote in that epoch"),
        );

        let mut test = with_replaced_disk();
        let nonce = (Incarnation(1), 1);
        let high = Index::ZERO;
        test.sends(
            N2,
            PeerMessage::HighWater { nonce, highest_index: high, commit_index: high, view, prefix: Default::default() },
        );
        test.assert_violation(Oracle::Epoch, "n2 responds to a quorum read, and has no vote");
    }
}

#[test]
fn replacement_disk_inherits_no_acceptances() {
    let mut test = Fixture::with_leader(N0, N2, 1);
    test.proposes(view(1, N0), 1, 1);
    test.stores_acceptance(N2, view(1, N0), 1, 1);
    test.ghost.on_disk_replaced(N2);
    test.acknowledges(N2, view(1, N0), 1, 1);
    test.assert_violation(Oracle::Durability, "n2 acknowledges");
}

#[test]
fn a_forwarded_change_gets_only_one_reply() {
    let mut test = Fixture::with_leader(N0, N1, 1);
    let reply = |rejection| PeerMessage::ChangeReply { nonce: (Incarnation(1), 7), rejection };
    test.sends(N0, reply(Some("n2 does not answer".into())));
    test.assert_ok();
    test.sends(N0, reply(None));
    test.assert_violation(Oracle::Proposal, "for the second time");
}

#[test]
fn replacement_disk_must_not_reuse_request_numbers() {
    let mut test = Fixture::with_leader(N0, N1, 1);
    let sends_request = |test: &mut Fixture, number| {
        test.sends(
            N2,
            PeerMessage::ReadIndexAsk {
                nonce: (Incarnation(1), number),
                promised: View::ZERO,
                prefix: Default::default(),
            },
        )
    };
    sends_request(&mut test, 7);
    test.ghost.on_disk_replaced(N2);
    sends_request(&mut test, 8);
    test.assert_ok();
    sends_request(&mut test, 7);
    test.assert_violation(Oracle::Epoch, "n2 sends request 7, but its earlier disk used numbers up to 7");
}

#[test]
fn two_learners_must_not_share_an_incarnation_alias() {
    let mut test = Fixture::with_leader(N0, N1, 1);
    for alias in [1 << 63, 1 << 62, 1 << 63] {
        test.assert_ok();
        test.ghost.on_disk_replaced(N2);
        test.sends(
            N2,
            PeerMessage::ReadIndexAsk {
                nonce: (Incarnation(alias), 1),
                promised: View::ZERO,
                prefix: Default::default(),
            },
        );
    }
    test.assert_violation(Oracle::Epoch, "under the name of its earlier disk");
}

#[test]
fn a_lease_expires_with_its_epoch() {
    let (mut test, _) = after_change();
    let view = view(1, N0);
    test.sends(
        N1,
        PeerMessage::HeartbeatAck {
            view,
            number: 1,
            incomplete_until: None,
            can_lead: true,
            checkpoint: None,
            prefix: Default::default(),
        },
    );
    let digest = test.ghost.log.chosen(Index(1)).unwrap();
    test.emit_event(N0, NodeEvent::Applied { index: Index(1), digest, log_time: Time::ZERO, state_hash: 1, level: 1 });
    test.emit_event(N0, NodeEvent::LeaseRead { index: Index(1) });
    test.assert_ok();
    test.applies(N0, 2, 2, Nanos::millis(2), 2);
    test.emit_event(N0, NodeEvent::LeaseRead { index: Index(2) });
    test.assert_violation(Oracle::Read, "n0 relies on a lease of 1.n0, but has executed that view's whole epoch");
}

#[test]
fn quorum_read_is_invalid_once_reader_holds_last_entry_of_epoch() {
    // Only n0 and n1 hold the last entry of the epoch.
    for (reader, is_confirmed) in [(N2, true), (N1, false)] {
        let (mut test, _) = after_change();
        test.ghost.on_request(
            reader,
            ConnectionId(0),
            &ClientRequest::new(1, Body::Read { mode: ReadMode::Participant, payload: "".into() }),
        );
        let nonce = (Incarnation(1), 1);
        let commit_index = Index::ZERO;
        test.sends(
            N0,
            PeerMessage::HighWater {
                nonce,
                highest_index: Index(2),
                commit_index,
                view: view(1, N0),
                prefix: Default::default(),
            },
        );
        let response = ClientResponse::Read { tag: 1, revision: Revision(1), payload: "".into() };
        test.ghost.on_reply(test.now, reader, ConnectionId(0), &response);
        if is_confirmed {
            test.assert_ok()
        } else {
            test.assert_violation(Oracle::Read, "n1 responds to a participant read")
        }
    }
}
