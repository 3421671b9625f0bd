//! Reports the write latencies and waits that the clients of each zone have seen before, during and after the loss of
//! each zone.

use super::{World, client::Origin};
use crate::scenario::Endpoint;
use iosdb_checker::history::Outcome;
use iosdb_core::{Nanos, Time};
use std::collections::BTreeMap;

struct Write<'a> {
    zone: &'a String,
    began: Time,
    /// When the write was acknowledged; `None` if it never was.
    acknowledged_at: Option<Time>,
    /// When the client next received an acknowledgement, for this write or for a later one.
    next_ack_at: Time,
}

fn format_milliseconds(time: Nanos) -> String {
    match (time.0 + 50_000) / 100_000 {
        tenths @ 0..100 => format!("{}.{} ms", tenths / 10, tenths % 10),
        tenths => format!("{} ms", (tenths + 5) / 10),
    }
}

/// Describes the median latency in each zone, the fastest first. `None` if no write both began and was acknowledged in
/// the period.
fn describe_latencies(writes: &[&Write<'_>], from: Time, until: Time) -> Option<String> {
    let mut times: BTreeMap<&String, Vec<Nanos>> = BTreeMap::new();
    for write in writes.iter().filter(|write| write.began >= from) {
        if let Some(done) = write.acknowledged_at.filter(|done| *done <= until) {
            times.entry(write.zone).or_default().push(done.since(write.began));
        }
    }
    let median = |mut times: Vec<Nanos>| {
        let middle = times.len() / 2;
        *times.select_nth_unstable(middle).1
    };
    let mut medians: Vec<_> = times.into_iter().map(|(zone, times)| (median(times), zone)).collect();
    medians.sort_unstable();
    let parts: Vec<String> =
        medians.iter().map(|(time, zone)| format!("{} in {zone}", format_milliseconds(*time))).collect();
    (!parts.is_empty()).then(|| format!("a write takes {}", parts.join(", ")))
}

/// Describes the longest wait and the latencies in a period. The text begins with `prefix` if any write was
/// acknowledged.
fn describe_period(writes: &[&Write<'_>], from: Time, until: Time, prefix: &str) -> String {
    let waits = writes.iter().filter(|write| write.began < until && write.next_ack_at > from);
    let longest = waits.map(|write| write.next_ack_at.min(until).since(write.began.max(from))).max();
    match (describe_latencies(writes, from, until), longest.map(format_milliseconds)) {
        (Some(latencies), Some(longest)) => format!("{prefix}longest wait {longest}; {latencies}"),
        (None, Some(longest)) => format!("unavailable: no write completes in {longest}"),
        (_, None) => "no client of another zone writes".to_owned(),
    }
}

impl World {
    /// The lines of the report on the last run. There are none unless a client in a zone has submitted a write.
    pub fn rehearsal(&self) -> Vec<String> {
        let writes = self.writes_in_zones();
        let all = Vec::from_iter(&writes);
        let losses = &self.oracles.survival.losses;
        let end = self.now();
        // Ignore losses after the last write, such as the crash that the liveness phase injects.
        let losses: Vec<_> =
            losses.iter().filter(|loss| writes.iter().any(|write| write.next_ack_at > loss.from)).collect();
        let next_loss = |after: usize| losses.get(after).map_or(end, |loss| loss.from);
        let at_first = describe_latencies(&all, Time::ZERO, next_loss(0));
        let mut rows = Vec::from_iter(at_first.map(|text| ("at first".to_owned(), text)));
        for (position, loss) in losses.iter().enumerate() {
            let others: Vec<_> = writes.iter().filter(|write| *write.zone != loss.zone).collect();
            let until = loss.until.unwrap_or(end);
            let next = next_loss(position + 1);
            rows.push((format!("lose {}", loss.zone), describe_period(&others, loss.from, until, "stays available; ")));
            if until < next && others.iter().any(|write| write.began > until) {
                rows.push((format!("{} returns", loss.zone), describe_period(&others, until, next, "")));
            }
        }
        let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
        rows.iter().map(|(name, text)| format!("{name:<width$}  {text}")).collect()
    }

    fn writes_in_zones(&self) -> Vec<Write<'_>> {
        let mut writes = Vec::new();
        let mut served = BTreeMap::new();
        for (record, operation) in self.records.iter().zip(self.history.operations()).rev() {
            let is_wanted = matches!(record.origin, Origin::Plan | Origin::Workload) && !operation.is_read();
            if let Some(zone) = self.scenario.sites.zone_of(Endpoint::Client(record.client)).filter(|_| is_wanted) {
                let ended = operation.ended.map(|position| Time(position.time));
                let done = ended.filter(|_| matches!(operation.outcome, Outcome::Done { .. }));
                let next = served.entry(record.client).or_insert(ended.unwrap_or(self.now()));
                *next = done.unwrap_or(*next);
                writes.push(Write {
                    zone,
                    began: Time(operation.began.time),
                    acknowledged_at: done,
                    next_ack_at: *next,
                });
            }
        }
        writes
    }
}
