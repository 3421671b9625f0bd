//! The rules alone, without a replica: three members, majorities, and a window of two.

use super::*;
use crate::{
    batch::Batch,
    configuration::ConfigurationDraft,
    ids::{DiskNonce, NodeSet},
    interface::{Learned, Output},
    journal,
    options::JournalOptions,
    ram::disk::RamDisk,
    time::Time,
};
use alloc::{collections::BTreeMap, vec::Vec};

impl Recorder for Journal {
    fn journal(&mut self) -> &mut Journal {
        self
    }

    fn note(&mut self, _: Note) {}
}

pub(crate) fn view(round: u64, node: u8) -> View {
    View { round, node: NodeId(node) }
}

fn batch(number: u64) -> Batch {
    Batch::start(number)
}

fn configuration() -> Configuration {
    let members = (0..3).map(NodeId).collect();
    Configuration::new(ConfigurationDraft { members, window: 2, ..ConfigurationDraft::default() }).unwrap()
}

pub(crate) struct Voter {
    pub(crate) paxos: Paxos,
    pub(crate) journal: Journal,
    disk: RamDisk,
}

impl Voter {
    pub(crate) fn new(id: u8) -> Self {
        let mut disk = RamDisk::default();
        journal::format(NodeId(id), DiskNonce(1), &configuration()).iter().for_each(|it| drop(disk.perform(it)));
        Self::open(NodeId(id), disk, |_| {})
    }

    fn open(id: NodeId, mut disk: RamDisk, damage: fn(&mut Recovered)) -> Self {
        let opened = Journal::open(id, configuration().genesis_hash(), JournalOptions::default(), &mut disk);
        let (journal, mut recovered) = opened.unwrap();
        damage(&mut recovered);
        let (history, epoch) =
            (ConfigurationHistory::new(configuration()), EpochConfiguration::genesis(configuration()));
        Self { paxos: Paxos::restart(recovered, history, epoch, journal.ticket()), journal, disk }
    }

    fn restart(self, damage: fn(&mut Recovered)) -> Self {
        Self::open(self.paxos.me, self.disk, damage)
    }

    /// Runs the disk until `value` may leave.
    fn sync<T>(&mut self, value: AfterSync<T>) -> T {
        let (mut queue, mut out) = (SyncQueue::default(), Vec::new());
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
        let campaign = self.paxos.campaign(&mut self.journal, view(round, self.paxos.me.0));
        let campaign = self.sync(campaign);
        self.paxos.prepare(&mut self.journal, campaign).unwrap();
    }

    fn ask(&mut self, other: &mut Voter) -> Outcome {
        other.paxos.promise(&mut other.journal, self.paxos.promised);
        let (report, _) = other.paxos.report(self.paxos.promised, Index(1), usize::MAX, |_| false);
        self.paxos.collect(other.paxos.me, other.sync(report)).unwrap();
        self.paxos.lead(&mut self.journal, &BTreeMap::new())
    }

    fn accept(&mut self, view: View, number: u64) -> Result<Proposal, Diverged> {
        self.paxos.accept(&mut self.journal, view, Index(1), batch(number)).map(|accepted| self.sync(accepted))
    }

    fn propose(&mut self, number: u64) -> Tally {
        self.paxos.propose(&mut self.journal, batch(number).digest())
    }

    fn picked(&self) -> Option<Batch> {
        self.paxos.next_recovered().map(|picked| picked.batch.clone())
    }
}

/// n0 leads, and has chosen batch 7 at index 1 together with n1. Nobody has committed it.
fn chosen() -> [Voter; 3] {
    let [mut n0, mut n1, n2] = [0, 1, 2].map(Voter::new);
    n0.campaign(1);
    assert_eq!(n0.ask(&mut n1), Outcome::Elected(NodeSet::only(NodeId(0)).with(NodeId(1))));
    let mut tally = n0.propose(7);
    let (own, other) = (n0.accept(view(1, 0), 7).unwrap(), n1.accept(view(1, 0), 7).unwrap());
    let votes = [(0, own), (0, own), (1, Proposal { view: view(0, 1), ..other }), (1, other)];
    let counts = votes.map(|(from, vote)| n0.paxos.count(&mut n0.journal, &mut tally, NodeId(from), vote));
    assert_eq!(counts, [false, false, false, true]);
    [n0, n1, n2]
}

#[test]
fn chosen_batch_survives_a_power_loss_and_the_election_of_a_member_without_it() {
    let [_, mut n1, mut n2] = chosen().map(|voter| voter.restart(|_| {}));
    assert_eq!(n1.paxos.promised(), view(1, 0));
    n2.campaign(2);
    n2.ask(&mut n1);
    assert_eq!(n2.picked(), Some(batch(7)));
}

#[test]
fn candidate_waits_for_another_copy_of_a_damaged_record() {
    let [mut n0, n1, mut n2] = chosen();
    let mut n1 = n1.restart(|found| (found.entries, found.lost_through) = (Vec::new(), Index(1)));
    assert_eq!(n1.paxos.report_high_water(), None);
    n2.campaign(2);
    assert_eq!(n2.ask(&mut n1), Outcome::Wait);
    n2.ask(&mut n0);
    assert_eq!(n2.picked(), Some(batch(7)));
    n1.paxos.fetch(&mut n1.journal, Index(1), &batch(7)).unwrap();
    n1.paxos.finish_repair(&mut n1.journal);
    assert_eq!(n1.paxos.report_high_water(), Some(Index(1)));
}

#[test]
fn news_of_a_later_view_commits_no_older_acceptance() {
    let [_, Voter { mut paxos, mut journal, .. }, _] = chosen();
    let later = Proposal { view: view(2, 2), index: Index(1), digest: batch(8).digest() };
    paxos.commit_chosen(&mut journal, later, Learned::Chosen);
    for (view, commit_index) in [(later.view, 0), (view(1, 0), 1)] {
        paxos.note_advertised(view, Index(1));
        paxos.commit_by_index(&mut journal, Index(1));
        assert_eq!(paxos.log().commit_index(), Index(commit_index));
    }
    assert_eq!(paxos.fetch(&mut journal, Index(1), &batch(8)), Err(Diverged));
}

#[test]
fn leader_refuses_another_batch_in_its_own_view() {
    assert_eq!(chosen()[0].accept(view(1, 0), 8), Err(Diverged));
}

#[test]
#[should_panic = "is_promised"]
fn acceptance_needs_a_promise() {
    _ = chosen()[2].accept(view(1, 0), 7);
}

#[test]
#[should_panic = "within_window"]
fn leader_keeps_to_its_window() {
    let [mut n0, ..] = chosen();
    _ = [8, 9].map(|number| n0.propose(number));
}

#[test]
#[should_panic = "follows_phase1"]
fn leader_proposes_what_it_has_picked() {
    let [_, mut n1, mut n2] = chosen();
    n2.campaign(2);
    n2.ask(&mut n1);
    n2.propose(8);
}

#[test]
#[should_panic = "not_overtaken"]
fn overtaken_leader_commits_nothing() {
    let [mut n0, ..] = chosen();
    _ = n0.paxos.fetch(&mut n0.journal, Index(1), &batch(8));
}
