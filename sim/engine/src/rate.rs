//! Rates in bytes per second. A rate of zero means no limit.

use crate::scenario::{Action, Scenario};
use iosdb_core::Nanos;

const SECOND: u128 = 1_000_000_000;

/// The time needed to transfer `bytes` at `rate`.
pub fn time_to_transfer(bytes: u64, rate: u64) -> Nanos {
    Nanos((u128::from(bytes) * SECOND).checked_div(rate.into()).unwrap_or(0) as u64)
}

/// The number of bytes transferred in `time` at `rate`.
pub fn bytes_transferred_in(time: Nanos, rate: u64) -> u64 {
    (u128::from(time.0) * u128::from(rate) / SECOND) as u64
}

/// The lowest nonzero rate; zero if there is none.
pub fn lowest_rate(rates: impl IntoIterator<Item = u64>) -> u64 {
    rates.into_iter().filter(|rate| *rate > 0).min().unwrap_or(0)
}

/// Whether the speed of a link, a disk or a processor is limited at any point in the run.
pub fn limits_resources(scenario: &Scenario) -> bool {
    let Scenario { network, client_network, disk, processor, plan, .. } = scenario;
    lowest_rate([network.bandwidth, client_network.bandwidth, disk.throughput]) > 0
        || processor.has_limited_speed()
        || plan.iter().any(|line| matches!(line.action, Action::Throttle(_)))
}
