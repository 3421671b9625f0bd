//! The writers. Each write has a key of its own, so that its reported outcome can be checked at the end.

use iosdb::{
    bench::{measurement::Measurement, schedule::Schedule},
    exit::{CommandError, Exit},
};
use iosdb_client::driver::{Completion, Driver, DriverOptions};
use iosdb_core::{
    Span, Time,
    client::{ClientOptions, ExecutionMode, OperationId, Outcome, WhyUnknown},
};
use iosdb_store::{Operation, encode};
use std::collections::{BTreeMap, BTreeSet};

pub const KEY_PREFIX: &str = "bench/";
/// The number of sessions. It is high enough that excess load reaches the cluster instead of queueing in the clients.
const SESSIONS: usize = 64;
const CONNECTIONS: usize = 8;
/// The number of clients that measure the capacity: enough to keep the bottleneck busy, too few to overload it.
const CAPACITY_CLIENTS: usize = 8;
const CAPACITY_WARM_UP: Span = Span::secs(1);
const CAPACITY_TIMEOUT: Span = Span::secs(10);

/// The numbers of writes whose outcome was reported wrongly.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Audit {
    /// Reported as not done, but the key exists.
    pub not_done_but_written: usize,
    /// Reported as done, but the key does not exist.
    pub done_but_missing: usize,
    /// Sent only once and refused, so certainly not done, but reported with an unknown outcome.
    pub refused_but_unknown: usize,
}

/// The sequence numbers of the writes, grouped by outcome.
#[derive(Default)]
struct Outcomes {
    done: Vec<u64>,
    not_done: Vec<u64>,
    refused_but_unknown: usize,
}

pub struct Writers {
    driver: Driver,
    value: Vec<u8>,
    /// The number of the next write.
    next_number: u64,
    outcomes: Outcomes,
}

impl Writers {
    pub fn new(endpoints: &[String], client: ClientOptions, value_size: usize) -> Result<Self, CommandError> {
        let options = DriverOptions { sessions: SESSIONS, connections: CONNECTIONS, client };
        let driver = Driver::new(endpoints, options).map_err(|error| CommandError::system("create a client", error))?;
        Ok(Self { driver, value: vec![b'x'; value_size], next_number: 0, outcomes: Outcomes::default() })
    }

    /// Measures the capacity in writes per second, with a closed loop.
    pub fn measure_capacity(&mut self, length: Span) -> Result<f64, CommandError> {
        let idle_clients = [self.driver.now(); CAPACITY_CLIENTS].into();
        let schedule = Schedule::Closed { idle_clients, interval: Span::ZERO };
        match self.run(schedule, CAPACITY_WARM_UP, length, CAPACITY_TIMEOUT)? {
            measured if measured.done_in_window > 0 => Ok(measured.per_second()),
            _ => Err(CommandError::new(Exit::Error, "no write succeeded: raise --mbits, or lower --value-size")),
        }
    }

    /// Offers `rate` writes per second, regardless of their outcomes. Queues may keep growing until the first writes
    /// time out, so the measurement begins only after one `timeout`.
    pub fn offer_load(&mut self, rate: u64, length: Span, timeout: Span) -> Result<Measurement, CommandError> {
        let schedule = Schedule::Open { begin: self.driver.now(), rate, next: 0, idle_clients: u32::MAX };
        self.run(schedule, timeout, length, timeout)
    }

    /// Compares all outcomes with the keys that exist.
    pub fn audit(&self, keys: &[Vec<u8>]) -> Audit {
        self.outcomes.audit(keys)
    }

    /// Sends writes until the end of the measurement, and waits for all their outcomes.
    fn run(
        &mut self,
        mut schedule: Schedule,
        warm_up: Span,
        length: Span,
        timeout: Span,
    ) -> Result<Measurement, CommandError> {
        let window_start = self.driver.now() + warm_up;
        let window = window_start..window_start + length;
        let mut measured = Measurement { window: length, ..Measurement::new(0) };
        let mut pending: BTreeMap<OperationId, (u64, Time)> = BTreeMap::new();
        let next_due = |schedule: &Schedule| schedule.next_due().filter(|due_at| *due_at < window.end);
        while next_due(&schedule).is_some() || !pending.is_empty() {
            let now = self.driver.now();
            while let Some(due_at) = next_due(&schedule).filter(|due_at| *due_at <= now) {
                schedule.record_send();
                let put = encode(&[Operation::put(&key(self.next_number), &self.value)])
                    .expect("the request is not too large");
                pending.insert(
                    self.driver.submit(ExecutionMode::Write, put, due_at + timeout),
                    (self.next_number, due_at),
                );
                self.next_number += 1;
            }
            self.driver.turn(next_due(&schedule)).map_err(|error| CommandError::system("wait for answers", error))?;
            for completion in self.driver.completions() {
                let (number, due_at) = pending.remove(&completion.operation).expect("each write ends once");
                schedule.record_completion(completion.at);
                self.outcomes.add(number, &completion);
                let is_done = matches!(completion.outcome, Outcome::Done { .. });
                measured.done_in_window += u64::from(is_done && window.contains(&completion.at));
                if window.contains(&due_at) {
                    measured.record(false, completion.at.since(due_at), &completion);
                }
            }
        }
        Ok(measured)
    }
}

impl Outcomes {
    fn add(&mut self, number: u64, completion: &Completion) {
        match completion.outcome {
            Outcome::Done { .. } => self.done.push(number),
            Outcome::NotDone { .. } => self.not_done.push(number),
            Outcome::Unknown { why: WhyUnknown::Refused(_) } if completion.attempts == 1 => {
                self.refused_but_unknown += 1
            }
            Outcome::Unknown { .. } => {}
        }
    }

    fn audit(&self, keys: &[Vec<u8>]) -> Audit {
        let keys: BTreeSet<&Vec<u8>> = keys.iter().collect();
        let count_existing = |numbers: &[u64]| numbers.iter().filter(|number| keys.contains(&key(**number))).count();
        Audit {
            not_done_but_written: count_existing(&self.not_done),
            done_but_missing: self.done.len() - count_existing(&self.done),
            refused_but_unknown: self.refused_but_unknown,
        }
    }
}

fn key(number: u64) -> Vec<u8> {
    format!("{KEY_PREFIX}{number}").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_finds_keys_that_contradict_their_outcomes() {
        let outcomes = Outcomes { done: vec![1, 2], not_done: vec![3, 4], refused_but_unknown: 0 };
        assert_eq!(outcomes.audit(&[1, 2, 5].map(key)), Audit::default());
        let wrong = Audit { not_done_but_written: 2, done_but_missing: 1, refused_but_unknown: 0 };
        assert_eq!(outcomes.audit(&[1, 3, 4].map(key)), wrong);
    }
}
