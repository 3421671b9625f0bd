//! Clients that move money between accounts, and the check that each request took effect atomically.
//!
//! - A transfer changes two accounts in one request, so the sum of all accounts is zero after every revision.
//! - Some requests fail at their second operation. If their first operation takes effect anyway, the sum is no longer
//!   zero.
//! - Two keys share a lease. They are created and deleted together.
//! - Nobody refreshes these leases. So each lease ends at a fixed log time, whatever happens to members, and its keys
//!   exist until then and no longer.
//! - A read at an earlier revision returns the accounts as they were at that revision.

use super::{Phase, World, event_queue::Class, scheduled::Scheduled};
use crate::{choice::Stream, oracle::Oracle, outcome::Counter};
use iosdb_core::{
    LeaseId, NodeId, Revision, Span, Time,
    client::{ClientInput, ClientOutput, ExecutionMode, OperationId, Outcome},
    message::ReadMode,
    service::Service,
};
use iosdb_store as store;
use iosdb_store::{Event, Keys, List, Operation, Range, Reply, Store, encode, encode_list};
use std::collections::{BTreeMap, BTreeSet};

/// The key prefix of the accounts. Their values are numbers.
const ACCOUNT_PREFIX: &[u8] = b"account/";
/// The key prefix of the pairs of keys that share a lease. The two keys of a pair differ in their last byte.
const PAIR_PREFIX: &[u8] = b"pair/";
/// The lowest operation id and lease id that bank clients use.
const FIRST_ID: u64 = 1 << 60;
/// The maximum number of requests per client.
const REQUESTS_MAX: u64 = 40;

/// Whether this is one of the keys that only bank clients change.
pub fn is_bank_key(key: &[u8]) -> bool {
    key.starts_with(ACCOUNT_PREFIX) || key.starts_with(PAIR_PREFIX)
}

/// The progress of a bank client, which moves money between accounts.
#[derive(Clone, Copy, Debug, Default)]
pub struct BankClient {
    /// The number of requests, over all incarnations.
    requests_begun: u64,
    /// The revision at which the last request reads; `None` if that request is a write.
    read_revision: Option<Revision>,
    /// The lease that was requested for the next pair of keys.
    lease: Option<LeaseId>,
}

/// The accounts, the pairs of keys and their leases, as of the recorded changes.
#[derive(Debug, Default)]
pub struct Ledger {
    accounts: BTreeMap<Vec<u8>, i64>,
    sum: i64,
    /// The pairs of which only one key exists.
    incomplete_pairs: BTreeSet<Vec<u8>>,
    /// For each lease of a pair: one of its keys, and the log time at which the lease ends, once that is known.
    leases: BTreeMap<LeaseId, (Vec<u8>, Option<Time>)>,
}

impl Ledger {
    /// Records a change of a key. `None` means that it was deleted.
    fn record(&mut self, key: &[u8], value: Option<&[u8]>) {
        if key.starts_with(ACCOUNT_PREFIX) {
            let amount = value.and_then(|value| str::from_utf8(value).ok()?.parse().ok()).unwrap_or(0);
            self.sum += amount - self.accounts.insert(key.to_vec(), amount).unwrap_or(0);
        } else if key.starts_with(PAIR_PREFIX) {
            let pair = &key[..key.len() - 1];
            if !self.incomplete_pairs.remove(pair) {
                self.incomplete_pairs.insert(pair.to_vec());
            }
        }
    }

    /// Describes the violated rule, if any. Called after the last change of a revision.
    fn violation(&self) -> Option<String> {
        if self.sum != 0 {
            return Some(format!("the sum of all accounts is {}, so a request took effect in part", self.sum));
        }
        let pair = self.incomplete_pairs.first()?.escape_ascii();
        Some(format!("only one key of {pair} exists, although both share a lease"))
    }

    /// Compares the leases with the state of the member that has executed the latest changes. Returns the violated
    /// rule, if any.
    fn lease_violation(&mut self, store: &Store, log_time: Time) -> Option<String> {
        let mut violation = None;
        self.leases.retain(|lease, (key, known_end)| {
            let end = remaining_ttl(store, *lease).map(|left| log_time + left);
            match (&known_end, end) {
                (Some(before), Some(end)) if *before != end => {
                    violation = Some(format!("the end of lease {lease} moves from {before} to {end}"));
                }
                (Some(before), None) if *before > log_time => {
                    violation = Some(format!("lease {lease} has expired at {log_time} instead of {before}"));
                }
                (_, None) if store.get(key).is_some() => {
                    violation = Some(format!("lease {lease} has expired, but its key {} exists", key.escape_ascii()));
                }
                _ => {}
            }
            *known_end = end;
            end.is_some()
        });
        violation
    }
}

/// The remaining TTL of a lease; `None` if it has expired.
fn remaining_ttl(store: &Store, lease: LeaseId) -> Option<Span> {
    let mut reply = Vec::new();
    store.query(&encode_list(&[Operation::ShowLease { lease, keys: false }]), &mut reply);
    match Reply::decode(&reply) {
        Ok(Reply::Outcomes(outcomes)) => match outcomes[..] {
            [store::OperationReply::Lease { left, .. }] => Some(left),
            _ => None,
        },
        _ => None,
    }
}

impl World {
    /// Starts the transfers of a new client process.
    pub(super) fn begin_transfers(&mut self, client_id: u8) {
        if client_id < self.scenario.workload.bank_clients {
            self.schedule_transfer(client_id);
        }
    }

    fn schedule_transfer(&mut self, client_id: u8) {
        let client = &mut self.clients[usize::from(client_id)];
        client.bank_client.requests_begun += 1;
        let (incarnation, requests_begun) = (client.incarnation, client.bank_client.requests_begun);
        if requests_begun <= REQUESTS_MAX {
            let pause = self.choose.span(
                (Span::ZERO, Span::millis(40)),
                Stream::Transfer,
                &[u64::from(client_id), requests_begun],
            );
            self.queue.put(
                self.now() + pause,
                Class::Ready,
                Scheduled::BankTransfer { client: (client_id, incarnation) },
            );
        }
    }

    /// Generates a client's next request.
    pub(super) fn next_bank_request(&mut self, client_id: u8) -> Option<ClientInput> {
        if !matches!(self.phase, Phase::Safety) {
            return None;
        }
        let (now, latest) = (self.now(), self.change_log.latest());
        let client = &mut self.clients[usize::from(client_id)];
        let (number, choose) = (client.bank_client.requests_begun, self.choose);
        let draw = |low, high, salt| choose.between(low, high, Stream::Transfer, &[u64::from(client_id), number, salt]);
        let [from, to] = [0, draw(1, 3, 0)].map(|by| format!("account/{}", (draw(0, 3, 1) + by) % 4).into_bytes());
        let by = draw(1, 100, 2) as i64;
        let withdraw = Operation::Increment { key: &from, by: -by };
        client.bank_client.read_revision = None;
        let kind = if latest < Revision(2) { 0 } else { draw(0, 9, 3) };
        let granted = client.bank_client.lease.take();
        let request = match (granted, kind) {
            (Some(lease), _) => {
                let keys = ["a", "b"].map(|half| format!("pair/{lease}/{half}").into_bytes());
                encode(&[&keys[0], &keys[1]].map(|key| Operation::put_with_lease(key, b"", lease)))
            }
            (_, 0..4) => encode(&[withdraw, Operation::Increment { key: &to, by }]),
            // This lease does not exist, so the second operation fails.
            (_, 4..6) => encode(&[withdraw, Operation::put_with_lease(&to, b"1", LeaseId(FIRST_ID - 1))]),
            (_, 6) => {
                let lease = LeaseId(FIRST_ID + (u64::from(client_id) << 32) + number);
                client.bank_client.lease = Some(lease);
                encode(&[Operation::Grant { lease, ttl: Span::millis(draw(100, 1000, 4)) }])
            }
            _ => {
                // Stay within the recorded changes: a restored cluster has no revisions before its first change.
                let max_lookback = (iosdb_checker::history::store::change_count(latest) - 1).min(100);
                let at = Revision(draw(latest.0 - max_lookback, latest.0, 5));
                client.bank_client.read_revision = Some(at);
                let mut end = Vec::new();
                encode(&[Operation::Range(Range {
                    at,
                    ..Range::new(Keys::with_prefix(ACCOUNT_PREFIX, b"", &mut end))
                })])
            }
        };
        let execution_mode = if client.bank_client.read_revision.is_some() {
            ExecutionMode::Read(ReadMode::Leader)
        } else {
            ExecutionMode::Write
        };
        let deadline = now + self.scenario.cluster.client_deadline;
        let payload = request.expect("the request is valid");
        let is_urgent = iosdb_store::is_refresh(&payload);
        Some(ClientInput::Submit {
            operation: OperationId(FIRST_ID + number),
            execution_mode,
            caller: Default::default(),
            payload,
            deadline,
            is_urgent,
        })
    }

    /// Whether a client's output is the outcome of a transfer. If so, checks the outcome and schedules the next
    /// transfer.
    pub(super) fn end_transfer(&mut self, client_id: u8, output: &ClientOutput) -> bool {
        let ClientOutput::Complete { operation, outcome } = output else { return false };
        if operation.0 < FIRST_ID {
            return false;
        }
        if let (Some(at), Outcome::Done { reply, .. }) =
            (self.clients[usize::from(client_id)].bank_client.read_revision, outcome)
        {
            self.outcome.checks.count(Oracle::Transaction);
            let reply = Reply::decode(reply);
            let is_correct = match &reply {
                Ok(Reply::Outcomes(outcomes)) => match &outcomes[..] {
                    [store::OperationReply::Found(found)] => {
                        self.change_log.matches_at(at, ACCOUNT_PREFIX, found.pairs.items())
                    }
                    _ => false,
                },
                _ => false,
            };
            if !is_correct {
                let text = format!("c{client_id} reads the accounts as they were at revision {at}, and gets {reply:?}");
                self.report_violation(Oracle::Transaction, text);
            }
            self.outcome.counters.count(Counter::HistoricalReads);
        }
        if matches!(self.phase, Phase::Safety) {
            self.schedule_transfer(client_id);
        }
        true
    }

    /// Checks changes that this member is the first to execute. `events` contains only complete revisions.
    pub(super) fn check_ledger(&mut self, id: NodeId, events: &[u8]) {
        if self.scenario.workload.bank_clients == 0 {
            return;
        }
        let mut events = List::<Event<'_>>::new(events).items().peekable();
        while let Some(Event { revision, pair, deleted, .. }) = events.next() {
            self.ledger.record(pair.key, (!deleted).then_some(pair.value));
            if pair.key.starts_with(PAIR_PREFIX) && !deleted {
                self.ledger.leases.entry(pair.metadata.lease).or_insert_with(|| (pair.key.to_vec(), None));
            }
            if events.peek().is_some_and(|next| next.revision == revision) {
                continue;
            }
            self.outcome.checks.count(Oracle::Transaction);
            if let Some(why) = self.ledger.violation() {
                return self.report_violation(Oracle::Transaction, format!("after revision {revision}, {why}"));
            }
        }
        let node = self.processes[usize::from(id.0)].node.as_ref().filter(|_| !self.ledger.leases.is_empty());
        if let Some(node) = node
            && let Some(store) = node.service().store()
            && let Some(why) = self.ledger.lease_violation(store, node.status().log_time)
        {
            self.report_violation(Oracle::Transaction, why);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::{Index, service::ApplyContext};

    #[test]
    fn detects_partial_transfer_and_incomplete_pair() {
        let mut ledger = Ledger::default();
        ledger.record(b"account/0", Some(b"-5"));
        assert!(ledger.violation().unwrap().contains("-5"));
        ledger.record(b"account/1", Some(b"5"));
        ledger.record(b"pair/1/a", Some(b""));
        assert!(ledger.violation().unwrap().contains("pair/1/"));
        ledger.record(b"pair/1/b", Some(b""));
        assert_eq!(ledger.violation(), None);
        ledger.record(b"pair/1/b", None);
        assert!(ledger.violation().is_some());
    }

    /// Executes a request. Returns the lease rule that is violated afterwards, if any.
    fn apply(store: &mut Store, ledger: &mut Ledger, log_time: Time, operation: Operation<'_>) -> Option<String> {
        let at = ApplyContext { index: Index(1), position: 0, log_time, caller: Default::default() };
        store.advance(&at);
        store.apply(&at, &encode_list(&[operation]), &mut Vec::new());
        ledger.lease_violation(store, log_time)
    }

    #[test]
    fn detects_moved_lease_expiry_and_key_that_outlives_its_lease() {
        let lease = LeaseId(1);
        let leases = encode_list(&[lease]);
        let (soon, end) = (Time(1), Time::ZERO + Span::secs(1));
        for (key, log_time, operation, expected) in [
            ("own", end, Operation::get(b"own"), None),
            ("own", soon, Operation::Refresh { leases: List::new(&leases) }, Some("moves")),
            ("own", soon, Operation::Revoke { lease }, Some("has expired at")),
            ("other", end, Operation::get(b"own"), Some("exists")),
        ] {
            let (mut store, mut ledger) = (Store::default(), Ledger::default());
            ledger.leases.insert(lease, (key.into(), None));
            let grant = Operation::Grant { lease, ttl: Span::secs(1) };
            for operation in [grant, Operation::put_with_lease(b"own", b"", lease), Operation::put(b"other", b"")] {
                assert_eq!(apply(&mut store, &mut ledger, Time::ZERO, operation), None);
            }
            let violation = apply(&mut store, &mut ledger, log_time, operation);
            assert_eq!(violation.is_some(), expected.is_some(), "{violation:?}");
            assert!(expected.is_none_or(|text| violation.unwrap().contains(text)));
        }
    }
}
