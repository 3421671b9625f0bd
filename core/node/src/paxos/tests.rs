//! Tests of the Paxos rules without a replica. They use three members, majority quorums and a window of two.

use super::*;
use crate::{
    batch::Batch,
    configuration::ConfigurationSpec,
    ids::{DataDirectoryId, Incarnation, NodeSet},
    interface::{Ignored, Output},
    journal,
    message::{PeerMessage, Promise, Unknown},
    options::JournalOptions,
    ram::disk::RamDisk,
    time::Time,
};
use alloc::{collections::BTreeMap, vec::Vec};

/// The only role state in these tests is the set of members that elected the leader.
#[derive(Clone, Debug)]
pub(crate) struct TestState;

impl RoleState for TestState {
    type PreCandidate = ();
    type Candidate = ();
    type Leader = NodeSet;
}

impl<R: RoleState> Paxos<R> {
    /// Jumps to `epoch`, so that a test need not commit the configuration changes that lead to it.
    pub(crate) fn skip_to_epoch(&mut self, epoch: Epoch) {
        self.epoch = epoch;
    }
}

impl Recorder for Journal {
    fn journal(&mut self) -> &mut Journal {
        self
    }

    fn emit_event(&mut self, _: NodeEvent) {}
}

pub(crate) fn view(round: u64, node: u8) -> View {
    View { round, node: NodeId(node) }
}

fn batch(number: u64) -> Batch {
    Batch::start(crate::backup::StartEntry { unix_ns: number, first: 0, level: 1 })
}

fn configuration() -> Configuration {
    let members = (0..3).map(NodeId).collect();
    Configuration::new(ConfigurationSpec { members, window: 2, ..ConfigurationSpec::default() }).unwrap()
}

pub(crate) struct Voter<R: RoleState = TestState> {
    pub(crate) paxos: Paxos<R>,
    pub(crate) journal: Journal,
    disk: RamDisk,
    inbox: Inbox,
}

impl<R: RoleState> Voter<R> {
    pub(crate) fn new(id: u8) -> Self {
        let mut disk = RamDisk::default();
        journal::format(NodeId(id), DataDirectoryId(1), &configuration())
            .iter()
            .for_each(|action| drop(disk.perform(action)));
        Self::open(NodeId(id), disk, |_| {})
    }

    fn open(id: NodeId, mut disk: RamDisk, corrupt: fn(&mut Recovered)) -> Self {
        let opened = Journal::open(id, configuration().genesis_hash(), JournalOptions::default(), &mut disk);
        let (journal, mut recovered) = opened.unwrap();
        corrupt(&mut recovered);
        let history = ConfigurationHistory::new(configuration());
        let epoch = EpochConfiguration::genesis(configuration());
        let inbox = Inbox::new(&recovered);
        Self { paxos: Paxos::restart(recovered, history, epoch, journal.ticket()), journal, disk, inbox }
    }
}

impl Voter {
    fn restart(self, corrupt: fn(&mut Recovered)) -> Self {
        Self::open(self.paxos.me, self.disk, corrupt)
    }

    /// Performs disk operations until `value` may be sent.
    fn sync<T>(&mut self, value: AfterSync<T>) -> T {
        let mut queue = SyncQueue::default();
        let mut out = Vec::new();
        queue.push(&self.journal, value);
        loop {
            if out.is_empty()
                && let Some(value) = queue.pop(&self.journal)
            {
                return value;
            }
            self.journal.flush(Time::ZERO, &mut out);
            if let Output::Disk { op, action } = out.remove(0) {
                self.journal.complete(Time::ZERO, op, self.disk.perform(&action), &mut out).unwrap();
            }
        }
    }

    fn campaign(&mut self, round: u64) {
        let campaign = self.paxos.campaign(&mut self.journal, view(round, self.paxos.me.0), ());
        let campaign = self.sync(campaign);
        self.paxos.prepare(&mut self.journal, campaign).unwrap();
    }

    /// Collects the promise of `other` for this candidate, and then tries to become the leader.
    fn request_promise(&mut self, other: &mut Voter) -> ElectionOutcome {
        _ = other.paxos.promise(&mut other.journal, self.paxos.promised);
        let (report, _) = other.paxos.report(self.paxos.promised, Index(1), usize::MAX, |_| false);
        self.collect(other.paxos.me, other.sync(report)).unwrap();
        self.paxos.lead(&mut self.journal, &BTreeMap::new(), |_, promisers| promisers)
    }

    fn accept(&mut self, view: View, number: u64) -> Result<Vote, Diverged> {
        let acceptance = self.paxos.accept(&mut self.journal, view, Index(1), batch(number))?;
        Ok(self.sync(acceptance).into_vote(&self.journal))
    }

    fn receive(&self, from: NodeId, message: PeerMessage) -> ReceivedContent {
        self.inbox.receive(from, message).open()
    }

    fn collect(&mut self, from: NodeId, promise: Promise) -> Result<(), Ignored> {
        let ReceivedContent::Promise(chunk) = self.receive(from, PeerMessage::Promise(Box::new(promise))) else {
            unreachable!()
        };
        self.paxos.collect(chunk)
    }

    /// Receives `batch(number)` from a peer as the committed batch at index 1.
    fn commit_fetched(&mut self, number: u64) -> Result<(), Diverged> {
        let entries = Vec::from([(Index(1), batch(number))]);
        let message = PeerMessage::Entries { nonce: (Incarnation(1), 1), leader_state: None, entries };
        let ReceivedContent::Entries { entries, .. } = self.receive(NodeId(2), message) else { unreachable!() };
        self.paxos.commit_fetched(&mut self.journal, &entries[0])
    }

    /// Receives a `Chosen` message for `batch(number)` at index 1.
    fn commit_chosen(&mut self, view: View, number: u64) {
        let message = PeerMessage::Chosen { view, index: Index(1), digest: batch(number).digest() };
        let ReceivedContent::Chosen(chosen) = self.receive(view.node, message) else { unreachable!() };
        self.paxos.commit_chosen(&mut self.journal, chosen);
    }

    /// Receives a heartbeat whose commit index is 1.
    fn commit_by_index(&mut self, view: View) {
        let message = PeerMessage::Heartbeat { view, number: 1, commit_index: Index(1), prefix: Default::default() };
        let ReceivedContent::Heartbeat { commit, .. } = self.receive(view.node, message) else { unreachable!() };
        self.paxos.record_advertised_commit(commit);
        self.paxos.commit_by_index(&mut self.journal, Index(1));
    }

    fn propose(&mut self, number: u64) -> Tally {
        self.paxos.next_slot().unwrap().propose(&mut self.journal, batch(number).digest())
    }

    fn picked_batch(&self) -> Option<Batch> {
        self.paxos.leader()?.next_recovered_batch().map(|picked| picked.batch.clone())
    }
}

/// n0 leads, and has chosen batch 7 at index 1 together with n1. Nobody has committed it.
fn cluster_with_chosen_batch() -> [Voter; 3] {
    let [mut n0, mut n1, n2] = [0, 1, 2].map(Voter::new);
    n0.campaign(1);
    assert_eq!(n0.request_promise(&mut n1), ElectionOutcome::Elected);
    assert_eq!(n0.paxos.leader_mut().copied(), Some(NodeSet::only(NodeId(0)).with(NodeId(1))));
    let mut tally = n0.propose(7);
    let own_vote = n0.accept(view(1, 0), 7).unwrap();
    let peer_vote = n1.accept(view(1, 0), 7).unwrap();
    let Proposal { index, digest, .. } = peer_vote.proposal();
    let stale = PeerMessage::Accepted { view: view(0, 1), index, digest, incarnation: Incarnation(1) };
    let ReceivedContent::Accepted { vote: stale, .. } = n0.receive(NodeId(1), stale) else { unreachable!() };
    let counts = [own_vote, own_vote, stale, peer_vote].map(|vote| n0.paxos.count(&mut n0.journal, &mut tally, vote));
    assert_eq!(
        counts.map(|cluster_with_chosen_batch| cluster_with_chosen_batch.is_some()),
        [false, false, false, true]
    );
    [n0, n1, n2]
}

#[test]
fn chosen_batch_survives_a_power_loss_and_the_election_of_a_member_without_it() {
    let [_, mut n1, mut n2] = cluster_with_chosen_batch().map(|voter| voter.restart(|_| {}));
    assert_eq!(n1.paxos.promised(), view(1, 0));
    n2.campaign(2);
    n2.request_promise(&mut n1);
    assert_eq!(n2.picked_batch(), Some(batch(7)));
}

#[test]
fn candidate_waits_for_another_copy_of_a_corrupted_record() {
    let [mut n0, n1, mut n2] = cluster_with_chosen_batch();
    let mut n1 = n1.restart(|recovered| {
        recovered.entries = Vec::new();
        recovered.lost_through = Index(1);
    });
    assert_eq!(n1.paxos.report_high_water(), None);
    n2.campaign(2);
    assert_eq!(n2.request_promise(&mut n1), ElectionOutcome::Wait);
    n2.request_promise(&mut n0);
    assert_eq!(n2.picked_batch(), Some(batch(7)));
    n1.commit_fetched(7).unwrap();
    n1.paxos.finish_repair(&mut n1.journal);
    assert_eq!(n1.paxos.report_high_water(), Some(Index(1)));
}

#[test]
fn commit_in_a_later_view_does_not_commit_an_older_acceptance() {
    let [_, mut n1, _] = cluster_with_chosen_batch();
    n1.commit_chosen(view(2, 2), 8);
    for (view, commit_index) in [(view(2, 2), 0), (view(1, 0), 1)] {
        n1.commit_by_index(view);
        assert_eq!(n1.paxos.log().commit_index(), Index(commit_index));
    }
    assert_eq!(n1.commit_fetched(8), Err(Diverged));
}

#[test]
#[should_panic = "quorum_accepted"]
fn own_acceptance_is_no_vote_before_the_sync() {
    let mut n1: Voter = Voter::new(1);
    _ = n1.paxos.promise(&mut n1.journal, view(1, 0));
    let acceptance = n1.paxos.accept(&mut n1.journal, view(1, 0), Index(1), batch(7)).unwrap();
    _ = acceptance.map(|acceptance| acceptance.into_vote(&n1.journal));
}

#[test]
fn leader_rejects_another_batch_in_its_own_view() {
    assert_eq!(cluster_with_chosen_batch()[0].accept(view(1, 0), 8), Err(Diverged));
}

#[test]
#[should_panic = "is_promised"]
fn acceptance_needs_a_promise() {
    _ = cluster_with_chosen_batch()[2].accept(view(1, 0), 7);
}

#[test]
fn leader_proposes_only_within_its_window() {
    let [mut n0, ..] = cluster_with_chosen_batch();
    n0.propose(8);
    assert!(n0.paxos.next_slot().is_none());
}

#[test]
fn promise_ends_the_leadership_together_with_its_state() {
    let [mut n0, ..] = cluster_with_chosen_batch();
    assert!(matches!(n0.paxos.promise(&mut n0.journal, view(2, 2)), Proposer::Leader(_)));
    assert!(n0.paxos.leader_mut().is_none() && n0.paxos.next_slot().is_none());
}

#[test]
#[should_panic = "follows_phase1"]
fn leader_proposes_what_it_has_picked() {
    let [_, mut n1, mut n2] = cluster_with_chosen_batch();
    n2.campaign(2);
    n2.request_promise(&mut n1);
    n2.propose(8);
}

#[test]
#[should_panic = "not_overtaken"]
fn overtaken_leader_commits_nothing() {
    let [mut n0, ..] = cluster_with_chosen_batch();
    _ = n0.commit_fetched(8);
}

#[test]
fn member_ignores_its_own_view_if_it_has_not_campaigned_for_it() {
    let [_, n1, _] = cluster_with_chosen_batch();
    let results = [view(0, 2), view(2, 1), view(2, 2)].map(|view| n1.paxos.check_view(view));
    assert_eq!(results, [Err(Ignored::OldView), Err(Ignored::Impostor), Ok(())]);
}

#[test]
fn candidate_accepts_nothing_in_its_own_view() {
    let [_, _, mut n2] = cluster_with_chosen_batch();
    n2.campaign(2);
    assert_eq!(n2.accept(view(2, 2), 8), Err(Diverged));
}

#[test]
fn sync_of_an_earlier_campaign_does_not_start_a_later_one() {
    let mut n0: Voter = Voter::new(0);
    let [earlier, _] = [1, 2].map(|round| n0.paxos.campaign(&mut n0.journal, view(round, 0), ()));
    let earlier = n0.sync(earlier);
    assert_eq!(n0.paxos.prepare(&mut n0.journal, earlier), None);
}

#[test]
fn candidate_ignores_a_chunk_with_an_entry_outside_its_range() {
    let [_, mut n1, mut n2] = cluster_with_chosen_batch();
    n2.campaign(2);
    _ = n1.paxos.promise(&mut n1.journal, view(2, 2));
    let chunk = n1.paxos.chunk(view(2, 2), Index(1), usize::MAX);
    assert_eq!(n2.collect(NodeId(1), Promise { to: Index(1), ..chunk }), Err(Ignored::OutOfRange));
}

#[test]
fn header_of_a_committed_record_rules_out_every_other_batch() {
    let [_, n1, _] = cluster_with_chosen_batch();
    let mut n1 = n1.restart(|recovered| {
        let unknown = Unknown { view: view(1, 0), digest: batch(7).digest(), committed: true };
        recovered.entries[0].accepted = None;
        recovered.entries[0].unknown = Some(unknown);
    });
    assert_eq!(n1.commit_fetched(8), Err(Diverged));
    assert_eq!(n1.accept(view(1, 0), 8), Err(Diverged));
    n1.accept(view(1, 0), 7).unwrap();
    assert_eq!(n1.paxos.log().commit_index(), Index(1));
}

#[test]
fn only_a_leader_of_the_promised_view_or_a_later_one_bounds_a_loss() {
    let [_, mut n1, _] = cluster_with_chosen_batch();
    n1.paxos.restart_incomplete();
    for (view, bound) in [(view(0, 2), None), (view(1, 0), Some(Index(3)))] {
        n1.paxos.set_repair_target(view, Index(1));
        assert_eq!(n1.paxos.incomplete_until(), bound);
    }
}

/// Returns n1 of [`cluster_with_chosen_batch`], after it may have lost a record that is newer than its acceptance.
fn voter_with_lost_record() -> Voter {
    let [_, n1, _] = cluster_with_chosen_batch();
    n1.restart(|recovered| {
        recovered.entries[0].certain = false;
        recovered.lost_through = Index(1);
    })
}

#[test]
fn repeated_proposal_ends_the_doubt_about_its_index() {
    let mut n1 = voter_with_lost_record();
    let before = n1.journal.ticket();
    n1.accept(view(1, 0), 7).unwrap();
    assert!(n1.journal.ticket() > before && n1.paxos.log().at(Index(1)).certain);
}

#[test]
fn commit_of_an_entry_in_doubt_writes_its_batch_again() {
    let mut n1 = voter_with_lost_record();
    n1.commit_chosen(view(1, 0), 7);
    n1.sync(AfterSync::new(()));
    assert_eq!(n1.restart(|_| {}).paxos.log().committed(Index(1)), Some(&batch(7)));
}
