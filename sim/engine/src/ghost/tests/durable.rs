//! Tests of the rules about durability: promises, acceptances, and their reports after a restart.

use super::*;

#[test]
fn every_message_that_relies_on_a_promise_before_it_is_durable_is_found() {
    let higher = view(2, N1);
    let relies = [
        PeerMessage::Promise(Box::new(promise(higher, Vec::new()))),
        PeerMessage::HeartbeatAck { view: higher, round: 1, incomplete_until: None, checkpoint: None },
        PeerMessage::Prepare { view: higher, from: Index(1) },
        PeerMessage::Heartbeat { view: higher, round: 1, commit_index: Index::ZERO },
        PeerMessage::Accept {
            view: higher,
            index: Index(1),
            batch: batch(1),
            commit_index: Index::ZERO,
            coordinator: N1,
        },
    ];
    for message in relies {
        for good in [true, false] {
            let mut play = Play::new(QuorumSpec::Majority);
            play.note(N1, Note::Promised { view: higher });
            if good {
                play.identity(N1, higher, 1);
            }
            play.sends(N1, message.clone());
            if good { play.fine() } else { play.found(Oracle::Promise, "only the promise of 0.n0 is durable") }
        }
    }
}

#[test]
fn a_promise_that_goes_back_is_found_in_memory_and_over_a_restart() {
    let (low, high) = (view(1, N1), view(2, N0));
    for (next, good) in [(view(3, N0), true), (low, false)] {
        let mut play = Play::new(QuorumSpec::Majority);
        play.note(N1, Note::Promised { view: high });
        play.note(N1, Note::Promised { view: next });
        if good { play.fine() } else { play.found(Oracle::Promise, "after 2.n0") }
    }
    for (promised, incarnation, text) in [(high, 2, ""), (low, 2, "2.n0 was durable"), (high, 1, "incarnation 1")] {
        let mut play = Play::new(QuorumSpec::Majority);
        play.identity(N1, high, 1);
        play.opens(N1, promised, incarnation);
        if text.is_empty() { play.fine() } else { play.found(Oracle::Promise, text) }
    }
}

#[test]
fn an_incarnation_that_is_not_durable_is_found_when_it_sends() {
    for (durable, good) in [(2, true), (1, false)] {
        let mut play = Play::new(QuorumSpec::Majority);
        play.opens(N1, View::ZERO, 2);
        play.identity(N1, View::ZERO, durable);
        let (nonce, incarnation) = (DiskNonce(1), Incarnation(2));
        let hello = Hello {
            levels: (1, 1),
            node: N1,
            nonce,
            incarnation,
            bootstrapped: None,
            complete: false,
            genesis: 0,
            answer: true,
        };
        play.sends(N1, PeerMessage::Hello(Box::new(hello)));
        if good { play.fine() } else { play.found(Oracle::Promise, "speaks as incarnation 2") }
    }
}

#[test]
fn an_acceptance_below_a_given_promise_is_found_and_one_from_before_is_not() {
    for good in [true, false] {
        let mut play = Play::led(N0, N1, 1);
        let (old, new) = (view(1, N0), view(2, N2));
        play.proposes(old, 1, 1);
        let before = vec![entry(1, Some((old, 1)))];
        if good {
            play.stores(N1, old, 1, 1);
        }
        play.note(N1, Note::Promised { view: new });
        play.identity(N1, new, 1);
        play.promises(N1, new, if good { before } else { Vec::new() });
        // Rewriting the tail of the log after a restart is not a new acceptance.
        play.stores(N1, old, 1, 1);
        if good { play.fine() } else { play.found(Oracle::Acceptance, "after it has vouched for 2.n2") }
    }
}

#[test]
fn an_acceptance_is_found_that_is_told_or_counted_before_it_is_durable() {
    for counted in [true, false] {
        for good in [true, false] {
            let mut play = Play::led(N0, N1, 1);
            let view = view(1, N0);
            play.proposes(view, 1, 1);
            let node = if counted { N0 } else { N1 };
            if good {
                play.stores(node, view, 1, 1);
            }
            if counted {
                play.note(N0, Note::Accepted { view, index: Index(1), digest: digest(1) });
            } else {
                play.acknowledges(N1, view, 1, 1);
            }
            if good { play.fine() } else { play.found(Oracle::Durability, "not durable there") }
        }
    }
}

#[test]
fn a_batch_held_from_another_view_stands_in_only_once_it_is_chosen() {
    for good in [true, false] {
        let mut play = Play::led(N0, N1, 1);
        let (old, new) = (view(1, N0), view(2, N2));
        play.proposes(old, 1, 1);
        play.stores(N1, old, 1, 1);
        if good {
            play.stores(N0, old, 1, 1);
        }
        play.identity(N1, new, 1);
        play.acknowledges(N1, new, 1, 1);
        if good { play.fine() } else { play.found(Oracle::Durability, "acknowledges") }
    }
}

#[test]
fn a_promise_that_omits_an_acceptance_is_found() {
    let (old, older, new) = (view(1, N0), view(0, N1), view(2, N2));
    let unknown = |view| Unknown { view, digest: digest(1), committed: false };
    let cases = [
        (vec![entry(1, Some((old, 1)))], false, true),
        (vec![], false, false),
        (vec![], true, true),
        (vec![PromiseEntry { certain: false, ..entry(1, None) }], true, true),
        (vec![entry(1, None)], true, false),
        (vec![PromiseEntry { unknown: Some(unknown(old)), ..entry(1, None) }], false, true),
        (vec![PromiseEntry { unknown: Some(unknown(older)), ..entry(1, None) }], false, false),
    ];
    for (entries, loss, good) in cases {
        let mut play = Play::led(N0, N1, 1);
        play.proposes(old, 1, 1);
        play.stores(N1, old, 1, 1);
        play.identity(N1, new, 1);
        play.sends(N1, PeerMessage::Promise(Box::new(Promise { loss, ..promise(new, entries.clone()) })));
        if good { play.fine() } else { play.found(Oracle::Recovery, "accepted") }
    }
}

/// A repeated promise may leave after its view has begun to propose.
#[test]
fn a_promise_need_not_report_proposals_of_its_own_view() {
    for (view, good) in [(view(2, N2), true), (view(2, N0), false)] {
        let mut play = Play::led(N0, N1, 1);
        play.elect(N2, N1, 2, Vec::new());
        play.stores(N1, view, 1, 1);
        play.promises(N1, View { round: 2, node: N2 }, Vec::new());
        if good { play.fine() } else { play.found(Oracle::Acceptance, "") }
    }
}

/// A promise waits for its sync. Records that become durable meanwhile need not be part of it.
#[test]
fn a_promise_tells_of_commits_recorded_before_it_was_made_and_of_no_others() {
    for (recorded_before, good) in [(true, false), (false, true)] {
        let mut play = Play::led(N0, N1, 1);
        play.chooses(1, 1);
        let (new, record) = (view(2, N1), Fact::Committed { index: Index(1), digest: digest(1) });
        if recorded_before {
            play.durable(N2, record.clone());
        }
        play.note(N2, Note::Promised { view: new });
        if !recorded_before {
            play.durable(N2, record);
        }
        play.identity(N2, new, 1);
        play.promises(N2, new, Vec::new());
        if good { play.fine() } else { play.found(Oracle::Recovery, "committed") }
    }
}

/// Swarm seed 1081369: with a slow disk, a promise left only after the node had promised a higher view as well. The
/// rule wrongly required it to include records that had become durable in between.
#[test]
fn a_promise_must_report_the_records_that_were_durable_when_it_was_made() {
    for (recorded_between, good) in [(true, true), (false, false)] {
        let mut play = Play::led(N0, N1, 1);
        play.chooses(1, 1);
        let (made, next, record) = (view(2, N1), view(3, N1), Fact::Committed { index: Index(1), digest: digest(1) });
        if !recorded_between {
            play.durable(N2, record.clone());
        }
        play.note(N2, Note::Promised { view: made });
        if recorded_between {
            play.durable(N2, record);
        }
        play.note(N2, Note::Promised { view: next });
        play.identity(N2, made, 1);
        play.promises(N2, made, Vec::new());
        if good { play.fine() } else { play.found(Oracle::Recovery, "committed") }
    }
}

fn recovers(identity: Identity, base: Index, entries: Vec<RecoveredEntry>) -> Recovered {
    Recovered { identity, base, snapshot: None, entries, commit_index: base, loss: false, divergence: None }
}

#[test]
fn only_a_durable_snapshot_of_the_true_state_stands_for_the_log() {
    let played = || {
        let mut play = Play::led(N0, N1, 1);
        play.chooses(1, 1);
        play.applies(N0, 1, 1, Span::millis(1), 77);
        play
    };
    let seal = SnapshotSeal { index: Index(1), state_hash: 77, block: 64, length: 100, checksum: 5 };
    let snapshot = |state_hash| Fact::Snapshot(SnapshotSeal { state_hash, ..seal });
    let restart = |play: &mut Play| {
        let recovered = recovers(identity(N1, view(1, N0), 1), Index(1), Vec::new());
        play.ghost.restarted(play.now, N1, &recovered);
    };
    let mut good = played();
    good.durable(N1, snapshot(77));
    restart(&mut good);
    good.fine();

    good.durable(N2, Fact::Snapshot(SnapshotSeal { block: 128, checksum: 6, ..seal }));
    good.fine();
    good.durable(N0, Fact::Snapshot(SnapshotSeal { checksum: 6, ..seal }));
    good.found(Oracle::Application, "n0 has a snapshot of 1 that differs from another");

    let mut none = played();
    restart(&mut none);
    none.found(Oracle::Durability, "n1 recovers what is compacted up to 1");

    let mut wrong = played();
    wrong.durable(N1, snapshot(78));
    wrong.found(Oracle::Application, "n1 has a snapshot of state");

    let installed = Note::Installed { index: Index(1), state_hash: 77 };
    let mut early = played();
    early.note(N1, installed.clone());
    early.found(Oracle::Durability, "n1 installs what is compacted up to 1");

    let mut back = played();
    back.durable(N0, snapshot(77));
    back.note(N0, installed);
    back.found(Oracle::Application, "n0 goes from 1 back to a snapshot of 1");
}

#[test]
fn what_was_durable_must_be_found_again_by_a_restart() {
    let (old, new) = (view(1, N0), view(2, N0));
    let held = |accepted: Option<(View, u64)>, committed| RecoveredEntry {
        index: Index(1),
        accepted: accepted.map(|(view, number)| (view, batch(number))),
        committed,
        unknown: None,
        certain: true,
    };
    let cases = [
        (false, vec![held(Some((old, 1)), false)], true),
        (false, vec![held(Some((new, 1)), false)], true),
        (false, vec![], false),
        (true, vec![held(Some((old, 1)), true)], true),
        (true, vec![held(Some((old, 1)), false)], false),
    ];
    for (committed, entries, good) in cases {
        let mut play = Play::led(N0, N1, 1);
        play.chooses(1, 1);
        if committed {
            play.durable(N1, Fact::Committed { index: Index(1), digest: digest(1) });
        }
        let identity = identity(N1, old, 1);
        let recovered = recovers(identity, Index::ZERO, entries);
        play.ghost.restarted(play.now, N1, &recovered);
        if good { play.fine() } else { play.found(Oracle::Recovery, "n1 recovers 1") }
    }
}

/// n1 had accepted `1` and `2`. It restarts and reports that it has lost records it cannot identify.
fn incomplete() -> Play {
    let mut play = Play::led(N0, N1, 1);
    play.chooses(1, 1);
    play.proposes(view(1, N0), 2, 2);
    play.stores(N1, view(1, N0), 2, 2);
    let (incarnation, promised) = (Incarnation(2), view(1, N0));
    play.note(N1, Note::Opened { incarnation, promised, unknown: 0, loss: true });
    play.identity(N1, promised, 2);
    play
}

#[test]
fn a_member_with_an_incomplete_log_says_so_and_sends_no_high_water() {
    let high_water = || PeerMessage::HighWater {
        nonce: (Incarnation(1), 1),
        high: Index(9),
        commit_index: Index::ZERO,
        view: view(1, N0),
    };
    let mut play = incomplete();
    play.sends(N2, high_water());
    play.fine();
    play.sends(N1, high_water());
    play.found(Oracle::Read, "although it has lost records");

    let mut play = incomplete();
    let reported = || Promise { loss: true, ..promise(view(1, N0), Vec::new()) };
    play.sends(N1, PeerMessage::Promise(Box::new(reported())));
    play.fine();
    play.sends(N1, PeerMessage::Promise(Box::new(Promise { loss: false, ..reported() })));
    play.found(Oracle::Recovery, "although it has lost records");
}

#[test]
fn an_incomplete_log_is_complete_again_once_all_it_had_accepted_is_decided() {
    for decided in [true, false] {
        let mut play = incomplete();
        if decided {
            play.stores(N0, view(1, N0), 2, 2);
        }
        play.note(N1, Note::Whole);
        if decided { play.fine() } else { play.found(Oracle::Recovery, "considers its log complete") }
    }
}

#[test]
fn no_read_is_answered_from_a_state_that_was_lost_with_its_snapshot() {
    for lost in [true, false] {
        let mut play = Play::led(N0, N1, 1);
        play.chooses(1, 1);
        play.applies(N0, 1, 1, Span::ZERO, 0);
        if lost {
            play.note(N1, Note::SnapshotLost { index: Index(1) });
        }
        // A snapshot that can no longer be served costs nothing to a member that has executed as much.
        play.note(N0, Note::SnapshotLost { index: Index(1) });
        for node in [N0, N1] {
            let stale = ClientRequest::new(1, Body::Read { mode: ReadMode::Stale, payload: "".into() });
            play.ghost.asked(node, ConnectionId(1), &stale);
            let response = ClientResponse::Read { tag: 1, revision: Revision(0), payload: "".into() };
            play.ghost.replied(play.now, node, ConnectionId(1), &response);
        }
        if lost {
            play.found(Oracle::Read, "n1 answers a read after 0; it has lost its state up to 1")
        } else {
            play.fine()
        }
    }
}
