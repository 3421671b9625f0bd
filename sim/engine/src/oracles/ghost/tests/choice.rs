//! Tests of the rules about chosen batches and their consequences: commits, execution, replies, log time.
//!
//! The tests identify each batch by a `number`: equal numbers mean the same batch.

use super::*;

#[test]
fn detects_two_batches_in_one_view_and_index() {
    for (number, valid) in [(1, true), (2, false)] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.proposes(view(1, N0), 1, 1);
        test.sends_accept(view(1, N0), 1, number, 0);
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::Proposal, "1.n0 proposes") }
    }
}

#[test]
fn detects_proposal_that_conflicts_with_chosen_batch() {
    let old = view(1, N0);
    let new = view(2, N2);
    for (number, valid) in [(1, true), (2, false)] {
        for proposed_first in [true, false] {
            let mut test = Fixture::with_leader(N0, N1, 1);
            test.proposes(old, 1, 1);
            test.stores_acceptance(N0, old, 1, 1);
            test.elect(N2, N0, 2, vec![entry(1, Some((old, 1)))]);
            if proposed_first {
                test.proposes(new, 1, number);
                test.stores_acceptance(N1, old, 1, 1);
            } else {
                test.stores_acceptance(N1, old, 1, 1);
                test.proposes(new, 1, number);
            }
            if valid { test.assert_ok() } else { test.assert_violation(Oracle::Agreement, "chosen there in view 1.n0") }
        }
    }
}

#[test]
fn acceptances_of_different_views_do_not_form_a_quorum() {
    let old = view(1, N0);
    let new = view(2, N1);
    for valid in [true, false] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.proposes(old, 1, 1);
        test.stores_acceptance(N0, old, 1, 1);
        let in_view = if valid { old } else { new };
        test.stores_acceptance(N1, in_view, 1, 1);
        test.commits(N0, 1, 1);
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::Commit, "nothing is chosen there") }
    }
}

#[test]
fn detects_commit_of_unchosen_batch() {
    let cases: [fn(&mut Fixture, u64); 6] = [
        |test, number| test.commits(N2, 1, number),
        |test, number| test.applies(N2, 1, number, Nanos::ZERO, 0),
        |test, number| test.makes_durable(N2, Fact::Committed { index: Index(1), digest: digest(number) }),
        |test, number| {
            let chosen =
                PeerMessage::Chosen { view: View { round: 1, node: N0 }, index: Index(1), digest: digest(number) };
            test.sends(N0, chosen);
        },
        |test, number| {
            let entries = vec![(Index(1), batch(number))];
            test.sends(N2, PeerMessage::Entries { nonce: (Incarnation(1), 1), leader_state: None, entries });
        },
        |test, number| {
            let reported = PromiseEntry { committed: true, ..entry(1, Some((View::ZERO, number))) };
            test.promises(N2, View::ZERO, vec![reported]);
        },
    ];
    for case in cases {
        for (number, valid) in [(1, true), (2, false)] {
            let mut test = Fixture::with_leader(N0, N1, 1);
            test.chooses(1, 1);
            case(&mut test, number);
            if valid { test.assert_ok() } else { test.assert_violation(Oracle::Commit, "is chosen there") }
        }
    }
}

#[test]
fn detects_reply_before_execution() {
    for valid in [true, false] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.chooses(1, 1);
        test.executes(N0, 1, 0, 1);
        if valid {
            test.applies(N0, 1, 1, Nanos::ZERO, 0);
        }
        test.replies_to_write(N0, 1, 1);
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::Commit, "has executed up to 0") }
    }
}

#[test]
fn detects_commit_index_above_chosen_prefix() {
    let view = view(1, N0);
    let nonce = (Incarnation(1), 1);
    for (commit_index, valid) in [(Index(1), true), (Index(2), false)] {
        let messages = [
            PeerMessage::Heartbeat { view, number: 1, commit_index, prefix: Default::default() },
            PeerMessage::Accept { view, index: Index(3), batch: batch(3), commit_index, coordinator: N0 },
            PeerMessage::Entries { nonce, leader_state: Some(Box::new((view, commit_index))), entries: Vec::new() },
            PeerMessage::Promise(Box::new(Promise { commit_index, ..promise(view, Vec::new()) })),
        ];
        for message in messages {
            let mut test = Fixture::with_leader(N0, N1, 1);
            test.chooses(1, 1);
            test.sends(N0, message);
            if valid { test.assert_ok() } else { test.assert_violation(Oracle::Floor, "has commit index 2") }
        }
    }
}

#[test]
fn gap_ends_the_chosen_prefix() {
    let mut test = Fixture::with_leader(N0, N1, 1);
    test.chooses(2, 2);
    assert_eq!(test.ghost.chosen_prefix(), Index::ZERO);
    test.chooses(1, 1);
    assert_eq!(test.ghost.chosen_prefix(), Index(2));
    test.assert_ok();
}

#[test]
fn detects_leader_without_phase1_quorum() {
    // In a cluster of three, phase 1 needs two members if phase 2 needs a majority, and all three with `fixed:1`.
    for (quorum, valid) in [(QuorumSpec::Majority, true), (QuorumSpec::Fixed(1), false), (QuorumSpec::OneIn, false)] {
        let mut test = Fixture::new(quorum);
        test.elect(N0, N1, 1, Vec::new());
        if valid {
            test.assert_ok()
        } else {
            test.assert_violation(Oracle::Leadership, "which only {n0 n1} have promised")
        }
    }
}

#[test]
fn detects_leading_a_view_of_another_member_or_incarnation() {
    let owned = view(1, N0);
    for (node, valid) in [(N0, true), (N1, false)] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.emit_event(node, NodeEvent::WindowOpened { view: owned, commit_index: Index::ZERO });
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::Leadership, "a view of n0") }
    }
    for (round, valid) in [(2, true), (1, false)] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.opens(N0, owned, 2);
        test.emit_event(N0, NodeEvent::Candidate { view: view(round, N0) });
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::Leadership, "after incarnation 1 led it") }
    }
}

/// A batch can still become chosen if each member of some quorum has accepted it or can still accept it.
#[test]
fn detects_conflict_with_batch_that_may_still_be_chosen() {
    let old = view(1, N0);
    let new = view(2, N2);
    // Only n0 has accepted. Either n1 has promised the new view, or it may still accept in the old one.
    for (promised, number, valid) in [(true, 2, true), (false, 1, true), (false, 2, false)] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.proposes(old, 1, 1);
        test.stores_acceptance(N0, old, 1, 1);
        test.stores_identity(N2, new, 1);
        if promised {
            test.stores_identity(N1, new, 1);
        }
        test.emit_event(
            N2,
            NodeEvent::Proposed { view: new, index: Index(1), digest: digest(number), recovered: true },
        );
        if valid {
            test.assert_ok()
        } else {
            test.assert_violation(Oracle::Agreement, "may be chosen there in view 1.n0, by {n0 n1}")
        }
    }
}

#[test]
fn detects_unconfirmed_leader_read() {
    let view = view(1, N0);
    let connection = ConnectionId(3);
    let read = ClientRequest::new(5, Body::Read { mode: ReadMode::Leader, payload: "".into() });
    let response = |tag| ClientResponse::Read { tag, revision: Revision(0), payload: "".into() };
    let ack = |view| PeerMessage::HeartbeatAck {
        view,
        number: 1,
        incomplete_until: None,
        can_lead: true,
        checkpoint: None,
        prefix: Default::default(),
    };
    // Each case gives the view that n1 acknowledges after the read arrives (if any), whether n0 restarts before it
    // responds, and the tag in the response.
    for (acked_view, restarts, tag, valid) in [
        (Some(view), false, 5, true),
        (None, false, 5, false),
        (Some(View::ZERO), false, 5, false),
        (Some(view), false, 6, false),
        (Some(view), true, 5, false),
    ] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.sends(N1, ack(view));
        test.ghost.on_request(N0, connection, &read);
        if let Some(acked_view) = acked_view {
            test.sends(N1, ack(acked_view));
        }
        if restarts {
            test.opens(N0, view, 2);
        }
        test.ghost.on_reply(test.now, N0, connection, &response(tag));
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::Read, "") }
    }
}

#[test]
fn a_read_confirmed_in_an_earlier_view_may_be_served_late() {
    let connection = ConnectionId(3);
    let read = ClientRequest::new(5, Body::Read { mode: ReadMode::Leader, payload: "".into() });
    let response = ClientResponse::Read { tag: 5, revision: Revision(0), payload: "".into() };
    for valid in [true, false] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.ghost.on_request(N0, connection, &read);
        if valid {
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
        }
        test.elect(N0, N1, 2, Vec::new());
        test.ghost.on_reply(test.now, N0, connection, &response);
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::Read, "only {n0} followed") }
    }
}

#[test]
fn detects_unconfirmed_read_index() {
    let view = view(1, N0);
    let connection = ConnectionId(3);
    let read = ClientRequest::new(5, Body::Read { mode: ReadMode::Leader, payload: "".into() });
    let response = ClientResponse::Read { tag: 5, revision: Revision(0), payload: "".into() };
    let ack = || PeerMessage::HeartbeatAck {
        view,
        number: 1,
        incomplete_until: None,
        can_lead: true,
        checkpoint: None,
        prefix: Default::default(),
    };
    let read_index = |index| PeerMessage::ReadIndex {
        nonce: (Incarnation(1), 1),
        index,
        time: Time::ZERO,
        prefix: Default::default(),
    };
    // The read arrives at n2. Each case says whether n1 then acknowledges the leader's heartbeat. It also gives the
    // member that sends a read index to n2, and that index.
    for (is_acked, sender, reported, valid) in [
        (true, N0, Some(Index::ZERO), true),
        (false, N0, Some(Index::ZERO), false),
        (true, N1, Some(Index::ZERO), false),
        (true, N0, None, false),
    ] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.sends(N1, ack());
        test.ghost.on_request(N2, connection, &read);
        if is_acked {
            test.sends(N1, ack());
        }
        test.ghost.on_send(test.now, sender, NodeSet::only(N2), &read_index(reported));
        test.ghost.on_reply(test.now, N2, connection, &response);
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::Read, "") }
    }
}

#[test]
fn detects_read_index_that_omits_entries_recovered_by_the_leader() {
    let mut test = Fixture::with_leader(N0, N1, 1);
    let view = view(1, N0);
    test.chooses(1, 1);
    test.emit_event(N0, NodeEvent::WindowOpened { view, commit_index: Index(1) });
    test.sends(
        N0,
        PeerMessage::ReadIndex {
            nonce: (Incarnation(1), 1),
            index: Some(Index::ZERO),
            time: Time::ZERO,
            prefix: Default::default(),
        },
    );
    test.assert_violation(Oracle::Read, "1.n0 began at 1");
}

#[test]
fn detects_quorum_read_without_quorum_or_with_stale_state() {
    let connection = ConnectionId(3);
    let read = ClientRequest::new(5, Body::Read { mode: ReadMode::Participant, payload: "".into() });
    let response = ClientResponse::Read { tag: 5, revision: Revision(0), payload: "".into() };
    let high_water = |high| {
        let nonce = (Incarnation(1), 1);
        let high = Index(high);
        let commit_index = Index::ZERO;
        let view = view(1, N0);
        PeerMessage::HighWater { nonce, highest_index: high, commit_index, view, prefix: Default::default() }
    };
    // A report is a `HighWater` message, written here as a pair of its sender and the sender's last index. Each case
    // gives the report that is sent before the read arrives, the report that is sent afterwards, whether n2 has
    // executed as much as n0, and the expected violation.
    for (before, after, has_caught_up, violation) in [
        (None, Some((N1, 1)), true, None),
        (Some((N1, 1)), None, true, Some("only {n2} reported")),
        (None, Some((N1, 0)), true, Some("it has accepted 1 durably")),
        (None, Some((N1, 1)), false, Some("from the state after index 0, but index 1 was executed before the read")),
    ] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.chooses(1, 1);
        test.applies(N0, 1, 1, Nanos::ZERO, 0);
        let send_report = |test: &mut Fixture, report: Option<(NodeId, u64)>| {
            if let Some((node, high)) = report {
                test.ghost.on_send(test.now, node, NodeSet::only(N2), &high_water(high));
            }
        };
        send_report(&mut test, before);
        test.ghost.on_request(N2, connection, &read);
        send_report(&mut test, after);
        if has_caught_up {
            test.applies(N2, 1, 1, Nanos::ZERO, 0);
        }
        test.ghost.on_reply(test.now, N2, connection, &response);
        match violation {
            None => test.assert_ok(),
            Some(expected_text) => test.assert_violation(Oracle::Read, expected_text),
        }
    }
}

/// A client retries a read; the retry is rejected and the original read is served.
#[test]
fn rejected_retry_keeps_the_original_read_pending() {
    let view = view(1, N0);
    let connection = ConnectionId(3);
    let read = ClientRequest::new(5, Body::Read { mode: ReadMode::Leader, payload: "".into() });
    let rejected = ClientResponse::Rejected { request: RequestKey::Tag(5), rejection: Rejection::OVERLOADED };
    let response = ClientResponse::Read { tag: 5, revision: Revision(0), payload: "".into() };
    for (response_count, valid) in [(1, true), (2, false)] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.ghost.on_request(N0, connection, &read);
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
        test.ghost.on_request(N0, connection, &read);
        test.ghost.on_reply(test.now, N0, connection, &rejected);
        for _ in 0..response_count {
            test.ghost.on_reply(test.now, N0, connection, &response);
        }
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::Read, "nobody sent") }
    }
}

#[test]
fn detects_out_of_order_execution_and_state_divergence() {
    for (node, index, valid) in [(N0, 1, true), (N0, 2, false)] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.chooses(1, 1);
        test.chooses(2, 2);
        test.applies(node, index, index, Nanos::ZERO, 0);
        if valid {
            test.assert_ok()
        } else {
            test.assert_violation(Oracle::Application, "executes index 2 right after index 0")
        }
    }
    for (hash, valid) in [(7, true), (8, false)] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.chooses(1, 1);
        test.applies(N0, 1, 1, Nanos::ZERO, 7);
        test.applies(N1, 1, 1, Nanos::ZERO, hash);
        // After a restart a member executes everything again.
        test.opens(N0, view(1, N0), 2);
        test.applies(N0, 1, 1, Nanos::ZERO, 7);
        if valid {
            test.assert_ok()
        } else {
            test.assert_violation(Oracle::Application, "but an earlier execution had")
        }
    }
}

#[test]
fn detects_proposal_beyond_the_window() {
    for (index, valid) in [(3, true), (4, false)] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.chooses(1, 1);
        test.proposes(view(1, N0), index, 9);
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::Window, "the window ends at 3") }
    }
    let mut test = Fixture::with_leader(N0, N1, 1);
    test.stores_acceptance(N1, view(1, N0), u64::MAX, 1);
    test.assert_violation(Oracle::Window, "is used while");
}

#[test]
fn detects_duplicate_execution() {
    // Each case says where the same request is executed again: on another member, in another incarnation of n0, or in
    // the same incarnation.
    for (node, index, position, restarted, valid) in [
        (N1, 1, 0, false, true),
        (N1, 2, 0, false, false),
        (N1, 1, 1, false, false),
        (N0, 1, 0, true, true),
        (N0, 1, 0, false, false),
        (N0, 2, 0, false, false),
    ] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.executes(N0, 1, 0, 1);
        if restarted {
            test.opens(N0, view(1, N0), 2);
        }
        test.executes(node, index, position, 1);
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::Once, "") }
    }
}

#[test]
fn detects_inconsistent_or_unrequested_reply() {
    for (sequence, revision, valid) in [(1, 1, true), (1, 2, false), (2, 1, false)] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.chooses(1, 1);
        test.executes(N0, 1, 0, 1);
        test.applies(N0, 1, 1, Nanos::ZERO, 0);
        test.replies_to_write(N0, 1, 1);
        test.replies_to_write(N0, sequence, revision);
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::Once, "") }
    }
    let mut test = Fixture::with_leader(N0, N1, 1);
    test.emit_event(N0, NodeEvent::Repeated { session: SESSION, sequence: Sequence(1) });
    test.assert_violation(Oracle::Once, "never took effect");
}

#[test]
fn detects_log_time_that_runs_fast_or_backward() {
    // Log time starts at 100 ms. Each case gives the log time, in milliseconds, after one second of real time. Clocks
    // are at most 1000 ppm fast, and the check allows one more millisecond of slack.
    for (log_time, valid) in [(1_000, true), (1_101, true), (1_103, false), (99, false)] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.chooses(1, 1);
        test.applies(N0, 1, 1, Nanos::millis(100), 0);
        test.now = test.now + Nanos::secs(1);
        test.chooses(2, 2);
        test.applies(N0, 2, 2, Nanos::millis(log_time), 0);
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::LogTime, "") }
    }
}

#[test]
fn log_time_jump_is_bounded_by_clock_jump() {
    for (log_time, valid) in [(5_101, true), (5_103, false)] {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.chooses(1, 1);
        test.applies(N0, 1, 1, Nanos::millis(100), 0);
        test.now = test.now + Nanos::secs(1);
        test.ghost.on_clock_jump(Nanos::secs(4));
        test.chooses(2, 2);
        test.applies(N0, 2, 2, Nanos::millis(log_time), 0);
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::LogTime, "that jumped by 4s") }
    }
}

#[test]
fn detects_lease_read_once_the_lease_may_have_expired() {
    // The lease lasts 100 ms and allows a clock error of 10 %, so it is certain to hold for 100 ms / 1.1.
    for (micros, valid) in [(90_909, true), (90_910, false)] {
        let mut test = Fixture::with_leader(N0, N1, 1);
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
        test.now = test.now + Nanos::micros(micros);
        test.emit_event(N0, NodeEvent::LeaseRead { index: Index(0) });
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::Read, "only {n0} are certain to honour it") }
    }
}

#[test]
fn detects_log_time_that_passes_without_commits() {
    let mut test = Fixture::with_leader(N0, N1, 1);
    for (index, timestamp) in [(1, 500), (2, 1_000), (3, 1_500)] {
        test.assert_ok();
        test.now = test.now + Nanos::millis(500);
        test.sends_accept(view(1, N0), index, timestamp, 0);
    }
    test.assert_violation(Oracle::LogTime, "is stamped");
}

#[test]
fn each_timestamp_exceeds_the_previous_one_by_at_most_timestamp_step_max() {
    for (timestamp, valid) in [(100, true), (1_000, true), (99, false), (1_101, false)] {
        // The number of a batch is also its timestamp, in milliseconds of log time.
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.chooses(1, 100);
        test.now = test.now + Nanos::secs(2);
        test.applies(N0, 1, 100, Nanos::millis(100), 0);
        // The rule holds within one view (`test`) and across a view change (`failover`). In `failover`, the new leader
        // starts from the log time after index 1.
        let new_view = view(2, N1);
        let mut failover = Fixture::with_leader(N0, N1, 1);
        failover.chooses(1, 100);
        failover.applies(N0, 1, 100, Nanos::millis(100), 0);
        failover.emit_event(N1, NodeEvent::Promised { view: new_view });
        failover.stores_identity(N1, new_view, 1);
        failover.emit_event(N1, NodeEvent::WindowOpened { view: new_view, commit_index: Index(1) });
        for (mut test, view) in [(test, view(1, N0)), (failover, new_view)] {
            test.sends_accept(view, 2, timestamp, 0);
            if valid {
                test.assert_ok()
            } else {
                test.assert_violation(Oracle::LogTime, "is stamped")
            }
            // A repeated message does not count as a newer timestamp.
            test.sends_accept(view, 2, timestamp, 0);
        }
    }
}

#[test]
fn detects_early_session_expiry() {
    // A session lives for one second of log time after its registration (here at 100 ms) or after its last request
    // (here at 600 ms, if there is one).
    for (has_request, log_time, valid) in
        [(false, 1_100, true), (false, 1_099, false), (true, 1_599, false), (true, 1_600, true)]
    {
        let mut test = Fixture::with_leader(N0, N1, 1);
        test.chooses(1, 1);
        test.applies(N0, 1, 1, Nanos::millis(100), 0);
        test.now = test.now + Nanos::secs(3);
        test.chooses(2, 2);
        if has_request {
            test.executes(N0, 2, 0, 1);
        }
        test.applies(N0, 2, 2, Nanos::millis(600), 0);
        test.now = test.now + Nanos::secs(1);
        test.chooses(3, 3);
        test.emit_event(N0, NodeEvent::Expired { session: SESSION });
        test.applies(N0, 3, 3, Nanos::millis(log_time), 0);
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::LogTime, "expires on n0 after") }
    }
}

#[test]
fn detects_session_that_outlives_its_close() {
    let mut test = Fixture::with_leader(N0, N1, 1);
    test.ghost.on_request(N0, ConnectionId(1), &ClientRequest::new(5, Body::Close { session: SESSION }));
    test.chooses(1, 1);
    test.applies(N0, 1, 1, Nanos::ZERO, 0);
    test.ghost.on_reply(test.now, N0, ConnectionId(1), &ClientResponse::Done { tag: 5 });
    // n1 has not executed the `Close` yet, so it may still execute a request of the session.
    test.executes(N1, 1, 0, 1);
    test.assert_ok();
    test.emit_event(N0, NodeEvent::Expired { session: SESSION });
    test.assert_violation(Oracle::Once, "which was closed at 1");
}

#[test]
fn detects_oversized_batch_and_message_to_self() {
    let keep_alive = Command::KeepAlive { session: SESSION };
    for (command_count, valid) in [(2, true), (3, false)] {
        let mut builder = BatchBuilder::default();
        (0..command_count).for_each(|_| builder.push(&keep_alive));
        let mut test = Fixture::with_leader(N0, N1, 1);
        let view = view(1, N0);
        let index = Index(1);
        let batch = builder.finish(Timestamp::without_leader(Time::ZERO));
        test.sends(N0, PeerMessage::Accept { view, index, batch, commit_index: Index::ZERO, coordinator: N0 });
        if valid { test.assert_ok() } else { test.assert_violation(Oracle::Bounds, "batch holds 3") }
    }
    let mut test = Fixture::with_leader(N0, N1, 1);
    let ack = PeerMessage::HeartbeatAck {
        view: view(1, N0),
        number: 1,
        incomplete_until: None,
        can_lead: true,
        checkpoint: None,
        prefix: Default::default(),
    };
    test.ghost.on_send(test.now, N0, NodeSet::only(N0), &ack);
    assert_eq!(test.ghost.violation().map(|violation| violation.oracle), Some(Oracle::Bounds));
}
