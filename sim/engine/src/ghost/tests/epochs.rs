//! Tests of the rules about changes of the configuration.

use super::*;
use iosdb_core::{Addresses, Change, journal::Entered};

fn disks() -> Vec<DiskNonce> {
    (0..3).map(DiskNonce).collect()
}

/// n0 and n1 choose a change at index 1. The window is 2, so epoch 0 ends at index 2, which is chosen as well.
fn changed() -> (Play, ConfigurationDraft) {
    changed_by(|_| {})
}

fn changed_by(edit: impl FnOnce(&mut Change)) -> (Play, ConfigurationDraft) {
    let mut play = Play::led(N0, N1, 1);
    let genesis = play.ghost.log.epochs().of(Epoch::ZERO).unwrap().draft.clone();
    let draft = ConfigurationDraft { window: 1, ..genesis };
    let mut change = Change { disks: disks(), ..Change::of_settings(Epoch(1), draft) };
    edit(&mut change);
    let request = ClientRequest::new(1, Admin::ChangeMembers { change: Box::new(change.clone()), force: false });
    play.ghost.asked(N0, ConnectionId(0), &request);
    let (view, index, digest) = (view(1, N0), Index(1), Batch::change(&change).digest());
    play.note(N0, Note::Proposed { view, index, digest, recovered: false });
    for node in [N0, N1] {
        play.durable(node, Fact::Accepted { view, index, digest });
    }
    play.chooses(2, 2);
    play.fine();
    (play, change.draft)
}

#[test]
fn a_member_leaves_only_without_a_vote_and_after_the_first_entry_of_the_new_members() {
    for (node, text) in [(N0, "n0 leaves, and has a vote"), (N2, "n2 leaves before epoch 1 has chosen its first entry")]
    {
        let (mut play, _) = changed_by(|change| {
            change.draft.members.pop();
            change.disks.pop();
            change.addresses = vec![Addresses::default(); 2];
        });
        play.ghost.leaves(play.now, node, Epoch(1));
        play.found(Oracle::Epoch, text);
    }
}

fn enters(play: &mut Play, node: NodeId, draft: ConfigurationDraft) {
    let entered = Some(Box::new(Entered { first: Index(3), draft, disks: disks(), is_removed: false }));
    let promised = View::first_of(Epoch(1));
    play.durable(node, Fact::Identity(Identity { entered, ..identity(node, promised, 1) }));
}

#[test]
fn a_member_enters_an_epoch_only_with_everything_before_it() {
    let (mut play, draft) = changed();
    play.durable(N0, Fact::CommitIndex { index: Index(2) });
    enters(&mut play, N0, draft.clone());
    play.fine();
    enters(&mut play, N1, draft);
    play.found(Oracle::Epoch, "has recorded only 0 as committed");

    let (mut play, draft) = changed();
    play.durable(N2, Fact::CommitIndex { index: Index(2) });
    enters(&mut play, N2, draft);
    play.found(Oracle::Epoch, "n2 enters epoch 1 at 3, and lacks 1");

    let (mut play, draft) = changed();
    play.durable(N0, Fact::CommitIndex { index: Index(2) });
    enters(&mut play, N0, ConfigurationDraft { window: 7, ..draft });
    play.found(Oracle::Epoch, "with another configuration");
}

#[test]
fn an_epoch_decides_only_its_own_stretch_by_votes_of_members_that_have_entered_it() {
    let later = |epoch| View { round: View::first_of(Epoch(epoch)).round + 1, node: N0 };
    for (view, index, text) in [
        (view(1, N0), 3, "3 is proposed in epoch 0, which decides only 1 to 2"),
        (later(1), 2, "2 is proposed in epoch 1, which decides only 3 to its end"),
        (later(2), 3, "epoch 2 is named, and no change to it is chosen"),
        (later(1), 3, "n0 accepts 3 in 1:1.n0, and has durably entered only epoch 0"),
    ] {
        let (mut play, _) = changed();
        play.stores(N0, view, index, 9);
        play.found(Oracle::Epoch, text);
    }
}

/// n2 starts with an empty disk that has joined in place of its own.
fn replaced() -> Play {
    let (mut play, _) = changed();
    play.ghost.joins(N2);
    play.opens(N2, View::ZERO, 1);
    let (nonce, incarnation) = (DiskNonce(7), Incarnation(0));
    let (levels, bootstrapped, complete) = ((1, 1), None, true);
    let hello = Hello { levels, node: N2, nonce, incarnation, bootstrapped, complete, genesis: 0, answer: true };
    play.sends(N2, PeerMessage::Hello(Box::new(hello)));
    play.fine();
    play
}

#[test]
fn a_disk_votes_only_in_an_epoch_that_names_it() {
    let later = View { round: View::first_of(Epoch(1)).round + 1, node: N0 };
    for view in [view(1, N0), later] {
        let mut play = replaced();
        play.sends(N2, PeerMessage::HeartbeatAck { view, round: 1, incomplete_until: None, checkpoint: None });
        play.found(Oracle::Epoch, &format!("n2 sends HeartbeatAck of {view}, and its disk has no vote there"));

        let mut play = replaced();
        let (nonce, high) = ((Incarnation(1), 1), Index::ZERO);
        play.sends(N2, PeerMessage::HighWater { nonce, high, commit_index: high, view });
        play.found(Oracle::Epoch, "n2 answers a quorum read, and has no vote");
    }
}

#[test]
fn an_acceptance_of_a_lost_disk_is_none_of_the_disk_that_replaces_it() {
    let mut play = Play::led(N0, N2, 1);
    play.proposes(view(1, N0), 1, 1);
    play.stores(N2, view(1, N0), 1, 1);
    play.ghost.joins(N2);
    play.acknowledges(N2, view(1, N0), 1, 1);
    play.found(Oracle::Durability, "n2 acknowledges");
}

#[test]
fn a_forwarded_change_is_answered_once() {
    let mut play = Play::led(N0, N1, 1);
    let answer = |refusal| PeerMessage::ChangeAnswer { nonce: (Incarnation(1), 7), refusal };
    play.sends(N0, answer(Some("n2 does not answer".into())));
    play.fine();
    play.sends(N0, answer(None));
    play.found(Oracle::Proposal, "for the second time");
}

#[test]
fn a_disk_numbers_its_questions_above_those_of_the_disk_that_it_replaces() {
    let mut play = Play::led(N0, N1, 1);
    let asks = |play: &mut Play, number| play.sends(N2, PeerMessage::ReadIndexAsk { nonce: (Incarnation(1), number) });
    asks(&mut play, 7);
    play.ghost.joins(N2);
    asks(&mut play, 8);
    play.fine();
    asks(&mut play, 7);
    play.found(Oracle::Epoch, "n2 asks question 7; a disk that it replaces has asked up to 7");
}

#[test]
fn a_lease_ends_with_its_epoch() {
    let (mut play, _) = changed();
    let view = view(1, N0);
    play.sends(N1, PeerMessage::HeartbeatAck { view, round: 1, incomplete_until: None, checkpoint: None });
    let digest = play.ghost.log.chosen(Index(1)).unwrap();
    play.note(N0, Note::Applied { index: Index(1), digest, log_time: Time::ZERO, state_hash: 1 });
    play.note(N0, Note::LeaseRead { index: Index(1) });
    play.fine();
    play.applies(N0, 2, 2, Span::millis(2), 2);
    play.note(N0, Note::LeaseRead { index: Index(2) });
    play.found(Oracle::Read, "n0 relies on a lease of 1.n0, and has executed all of that epoch");
}

#[test]
fn an_epoch_confirms_no_read_of_a_member_that_holds_its_last_entry() {
    // Only n0 and n1 hold that entry.
    for (reader, is_confirmed) in [(N2, true), (N1, false)] {
        let (mut play, _) = changed();
        play.ghost.asked(
            reader,
            ConnectionId(0),
            &ClientRequest::new(1, Body::Read { mode: ReadMode::Participant, payload: "".into() }),
        );
        let (nonce, commit_index) = ((Incarnation(1), 1), Index::ZERO);
        play.sends(N0, PeerMessage::HighWater { nonce, high: Index(2), commit_index, view: view(1, N0) });
        let answer = ClientResponse::Read { tag: 1, revision: Revision(1), payload: "".into() };
        play.ghost.replied(play.now, reader, ConnectionId(0), &answer);
        if is_confirmed { play.fine() } else { play.found(Oracle::Read, "n1 answers a participant read") }
    }
}
