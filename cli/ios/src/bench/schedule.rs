//! Decides when the load generator's next request is due, in a closed or an open loop.

use super::load::Plan;
use iosdb_core::{Nanos, Time};
use std::collections::VecDeque;

/// The times at which requests are due, and the idle clients that can send them.
pub enum Schedule {
    /// A closed loop. `idle_clients` holds the time of each idle client's next request, earliest first.
    Closed { idle_clients: VecDeque<Time>, interval: Nanos },
    /// An open loop. Request number i is due at `begin` + i / `rate`, with `rate` in requests per second. `next` is the
    /// sequence number of the next request. `idle_clients` counts the clients that can send one.
    Open { begin: Time, rate: u64, next: u64, idle_clients: u32 },
}

impl Schedule {
    pub fn new(plan: &Plan, begin: Time) -> Self {
        match plan.rate {
            Some(rate) => Schedule::Open { begin, rate, next: 0, idle_clients: plan.clients },
            None => {
                let idle_clients = (0..plan.clients).map(|_| begin).collect();
                Schedule::Closed { idle_clients, interval: plan.workload.interval }
            }
        }
    }

    pub fn next_due(&self) -> Option<Time> {
        match self {
            Schedule::Closed { idle_clients, .. } => idle_clients.front().copied(),
            Schedule::Open { idle_clients: 0, .. } => None,
            Schedule::Open { begin, rate, next, .. } => Some(due_time(*begin, *rate, *next)),
        }
    }

    pub fn record_send(&mut self) {
        match self {
            Schedule::Closed { idle_clients, .. } => drop(idle_clients.pop_front()),
            Schedule::Open { next, idle_clients, .. } => {
                *next += 1;
                *idle_clients -= 1;
            }
        }
    }

    pub fn record_completion(&mut self, completed_at: Time) {
        match self {
            Schedule::Closed { idle_clients, interval } => idle_clients.push_back(completed_at + *interval),
            Schedule::Open { idle_clients, .. } => *idle_clients += 1,
        }
    }

    /// The number of requests that were due before `until` and not sent.
    pub fn unsent_requests(&self, until: Time) -> u64 {
        match self {
            Schedule::Closed { .. } => 0,
            Schedule::Open { begin, rate, next, .. } => count_due_before(*begin, *rate, until).saturating_sub(*next),
        }
    }

    /// Drops the unsent requests that were due before `warm_up_end`: they belong to the warm-up and must not delay the
    /// measurement.
    pub fn skip_before(&mut self, warm_up_end: Time) {
        if let Schedule::Open { begin, rate, next, .. } = self {
            *next = count_due_before(*begin, *rate, warm_up_end).max(*next);
        }
    }
}

/// The number of requests due before `until`.
fn count_due_before(begin: Time, rate: u64, until: Time) -> u64 {
    (u128::from(until.since(begin).0) * u128::from(rate)).div_ceil(1_000_000_000) as u64
}

fn due_time(begin: Time, rate: u64, number: u64) -> Time {
    begin + Nanos((u128::from(number) * 1_000_000_000 / u128::from(rate)) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_loop_schedules_by_the_clock() {
        let mut schedule = Schedule::Open { begin: Time(1000), rate: 1_000_000, next: 0, idle_clients: 2 };
        assert_eq!(schedule.next_due(), Some(Time(1000)));
        schedule.record_send();
        assert_eq!(schedule.next_due(), Some(Time(2000)));
        schedule.record_send();
        assert_eq!(schedule.next_due(), None, "both clients are busy");
        assert_eq!(schedule.unsent_requests(Time(12_000)), 9);
        schedule.record_completion(Time(12_000));
        assert_eq!(schedule.next_due(), Some(Time(3000)), "a late request keeps the time at which it was due");
        schedule.skip_before(Time(12_000));
        assert_eq!((schedule.next_due(), schedule.unsent_requests(Time(12_000))), (Some(Time(12_000)), 0));
    }

    #[test]
    fn a_closed_loop_waits_between_response_and_next_request() {
        let mut schedule = Schedule::Closed { idle_clients: VecDeque::from([Time(5)]), interval: Nanos(100) };
        schedule.record_send();
        assert_eq!(schedule.next_due(), None);
        schedule.record_completion(Time(50));
        assert_eq!((schedule.next_due(), schedule.unsent_requests(Time(1000))), (Some(Time(150)), 0));
    }
}
