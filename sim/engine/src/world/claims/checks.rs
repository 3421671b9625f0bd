//! The rules for claims (locks, leadership and semaphore permits), checked against what clients believe and
//! against the changes of the store.
//!
//! - The number of clients that believe they hold a claim never exceeds the number of permits.
//! - The key of a holder exists until the holder's deadline, and is gone once its release is acknowledged.
//! - Fencing tokens grow from holder to holder, and no write of an earlier holder takes effect after a write of a later
//!   holder.
//! - A leader's proclaimed value never reverts to an earlier one.
//! - An observer reports only states that the election really had, in the order in which they occurred. It eventually
//!   reports the last state.

use super::{GUARDED_KEY, QUEUE_PREFIX};
use crate::{coverage::sometimes, oracle::Oracle, outcome::Counter, scenario::ClaimKind, world::World};
use bytes::Bytes;
use iosdb_core::Revision;
use iosdb_store::{
    Event,
    recipes::{Fence, Holding, Leader},
};
use std::collections::BTreeMap;

/// The claims as clients see them, and as the store has executed them.
#[derive(Debug)]
pub struct ClaimLog {
    /// For each holder: its latest report that it holds the claim. Removed when the client stops holding or dies.
    holders: BTreeMap<u8, Holding>,
    /// The fencing token of the latest holder.
    last_token: Revision,
    /// The fencing token that was last written to [`GUARDED_KEY`], the key that the claim protects.
    last_written_token: u64,
    /// The keys of the queue with their values, oldest first. Every entry has the type `Leader`, but only the first one
    /// is the leader.
    queue: Vec<Leader>,
    /// The history of the queue's first entry, oldest state first. `None` stands for an empty queue.
    leaders: Vec<Option<Leader>>,
    observers: BTreeMap<u8, ObserverProgress>,
}

#[derive(Clone, Copy, Debug)]
struct ObserverProgress {
    /// The position in `leaders` of the earliest state that the observer may still report.
    index: usize,
    has_reported: bool,
}

impl Default for ClaimLog {
    fn default() -> Self {
        let (holders, observers) = (BTreeMap::new(), BTreeMap::new());
        Self {
            holders,
            last_token: Revision(0),
            last_written_token: 0,
            queue: Vec::new(),
            leaders: vec![None],
            observers,
        }
    }
}

impl ClaimLog {
    pub(super) fn is_holder(&self, client_id: u8) -> bool {
        self.holders.contains_key(&client_id)
    }

    /// Registers a new process of an observing client. That process must not report an earlier state than the client's
    /// previous process did.
    pub(super) fn begin_observing(&mut self, client_id: u8) {
        self.observers.entry(client_id).or_insert(ObserverProgress { index: 0, has_reported: false }).has_reported =
            false;
    }

    pub(super) fn has_stale_observer(&self) -> bool {
        self.observers.keys().any(|client_id| self.is_stale_observer(*client_id))
    }

    /// Whether this observer has not reported the current state of the election.
    pub(super) fn is_stale_observer(&self, client_id: u8) -> bool {
        let progress = self.observers[&client_id];
        !progress.has_reported || self.leaders.get(progress.index) != self.leaders.last()
    }

    /// Whether this is one of the `count` oldest keys of the queue.
    pub(super) fn is_among_oldest(&self, key: &[u8], count: u8) -> bool {
        self.queue.iter().take(usize::from(count)).any(|entry| entry.fence.key == key)
    }

    /// Applies a change to the queue. Returns the key's previous value, if it had one.
    fn record(&mut self, Event { pair, deleted, .. }: &Event<'_>) -> Option<Bytes> {
        let value = Bytes::copy_from_slice(pair.value);
        let replaced = match self.queue.iter().position(|entry| entry.fence.key == pair.key) {
            Some(index) if !deleted => Some(std::mem::replace(&mut self.queue[index].value, value)),
            Some(index) => Some(self.queue.remove(index).value),
            None => {
                let fence = Fence { key: Bytes::copy_from_slice(pair.key), token: pair.metadata.created };
                self.queue.extend((!deleted).then_some(Leader { fence, value }));
                None
            }
        };
        if self.leaders.last().and_then(Option::as_ref) != self.queue.first() {
            self.leaders.push(self.queue.first().cloned());
        }
        replaced
    }
}

impl World {
    /// Checks a client's report that it holds its claim. Returns whether the claim is newly held.
    pub(super) fn check_holder(&mut self, client_id: u8, holding: Holding) -> bool {
        self.outcome.checks.count(Oracle::Lock);
        let (now, kind, log) = (self.now(), self.scenario.workload.claim, &mut self.claim_log);
        let token = holding.fence.as_ref().map(|fence| fence.token);
        let is_new = log.holders.insert(client_id, holding.clone()).is_none_or(|before| before.fence != holding.fence);
        let Some(token) = token else { return is_new };
        let others = log.holders.iter().filter(|(other, holding)| **other != client_id && holding.until > now);
        let (other_holders, last_token) = (others.clone().count(), log.last_token);
        if other_holders >= usize::from(kind.permits()) {
            let others: String =
                others.map(|(other, holding)| format!(", but so does c{other} until {}", holding.until)).collect();
            self.report_violation(Oracle::Lock, format!("c{client_id} holds {}{others}", claim_noun(kind)));
        } else if is_new && kind.permits() == 1 && token <= last_token {
            self.report_violation(Oracle::Lock, format!("c{client_id} gets the token {token} after {last_token}"));
        } else if is_new {
            self.claim_log.last_token = token;
            self.outcome.counters.count(Counter::LocksTaken);
            sometimes!(self.outcome, PermitsShared, other_holders > 0);
            self.trace_claim(client_id, "holds", || format!("gets {}, with the token {token}", claim_noun(kind)));
        }
        is_new
    }

    pub(super) fn stop_holding(&mut self, client_id: u8) {
        if let Some(Fence { token, .. }) = self.claim_log.holders.remove(&client_id).and_then(|holding| holding.fence) {
            let claim_noun = claim_noun(self.scenario.workload.claim);
            let text = || format!("knows that it does not hold {claim_noun} with the token {token} any more");
            self.trace_claim(client_id, "stops holding", text);
        }
    }

    /// Checks that a claim's key is gone once the store has answered the revocation of its lease.
    pub(super) fn check_released(&mut self, client_id: u8, fence: &Fence) {
        if self.claim_log.queue.iter().any(|entry| entry.fence == *fence) {
            let text =
                format!("c{client_id} has released its claim, but the key with the token {} remains", fence.token);
            self.report_violation(Oracle::Lock, text);
        }
    }

    pub(super) fn check_observed(&mut self, client_id: u8, leader: Option<Leader>) {
        self.outcome.checks.count(Oracle::Lock);
        let ClaimLog { observers, leaders, .. } = &mut self.claim_log;
        let progress = observers.get_mut(&client_id).expect("only observers report leaders");
        let describe = || match &leader {
            Some(Leader { fence, value }) => {
                format!("the leader with the token {} and the value \"{}\"", fence.token, value.escape_ascii())
            }
            None => "no leader".to_owned(),
        };
        let Some(skipped) = leaders[progress.index..].iter().position(|state| *state == leader) else {
            let text =
                format!("c{client_id} observes {}, a state that has not existed since its last report", describe());
            return self.report_violation(Oracle::Lock, text);
        };
        *progress = ObserverProgress { index: progress.index + skipped, has_reported: true };
        sometimes!(self.outcome, LeaderObserved, leader.is_some());
        self.trace_claim(client_id, "observes", || format!("observes {}", describe()));
    }

    /// Checks a change of the store. Called once for each change, when a member executes it for the first time.
    pub(in crate::world) fn check_claim_change(&mut self, event: &Event<'_>) {
        let (now, key, written_number) =
            (self.now(), event.pair.key, parse_number(event.pair.value).filter(|_| !event.deleted));
        if let Some(token) = written_number.filter(|_| key == GUARDED_KEY) {
            let last = std::mem::replace(&mut self.claim_log.last_written_token, token);
            if token < last {
                let text = format!("the write \"guarded = {token}\" takes effect after \"guarded = {last}\"");
                self.report_violation(Oracle::Lock, text);
            }
        }
        if !key.starts_with(QUEUE_PREFIX) {
            return;
        }
        let replaced_number = self.claim_log.record(event).and_then(|value| parse_number(&value));
        if let Some((value, before)) = written_number.zip(replaced_number).filter(|(value, before)| value < before) {
            self.report_violation(Oracle::Lock, format!("the value of a leader goes back from {before} to {value}"));
        }
        let holder = self.claim_log.holders.iter().find(|(_, holding)| {
            event.deleted && holding.until > now && holding.fence.as_ref().is_some_and(|fence| fence.key == key)
        });
        if let Some((client_id, Holding { until, .. })) = holder {
            let claim_noun = claim_noun(self.scenario.workload.claim);
            let text = format!("the key of c{client_id} is gone, but c{client_id} holds {claim_noun} until {until}");
            self.report_violation(Oracle::Lock, text);
        }
    }
}

/// The name of the claimed object, for messages.
fn claim_noun(kind: ClaimKind) -> &'static str {
    match kind {
        ClaimKind::Lock | ClaimKind::Contender => "the lock",
        ClaimKind::Election => "the leadership",
        ClaimKind::Semaphore(_) => "a permit",
        ClaimKind::Lease => "a lease",
    }
}

fn parse_number(value: &[u8]) -> Option<u64> {
    str::from_utf8(value).ok()?.parse().ok()
}
