//! The oracle `leak`: a member's memory and idle work do not grow with its uptime.
//!
//! At the end of each quiet period, everything that a burst has left behind has expired. The oracle then takes a
//! *census* of each member. A size leaks if it has grown in each of the last four periods, and has tripled meanwhile.
//!
//! The census counts the elements of every collection in the node's `Debug` form. So it covers a new field without a
//! change here, and a violation names that field.

use super::{Event, Kind, Verdict};
use crate::{coverage::sometimes, oracle::Oracle, scenario::Cluster};
use iosdb_core::{NodeEvent, NodeId, NodeSet};
use iosdb_store::auth::DEFAULT_TOKEN_TTL;
use std::{collections::BTreeMap, fmt::Debug};

/// The prefix of the locks that etcd clients take without a lease, and never release.
pub const ABANDONED_LOCKS: &str = "etcd/abandoned/";
/// How many consecutive censuses are compared. Five censuses span four periods.
const COMPARED_CENSUSES: usize = 5;

/// The size up to which the field `name` may grow steadily without counting as a leak.
fn growth_allowance(name: &str, cluster: &Cluster) -> u64 {
    let is_in = |fields: &[&str]| fields.iter().any(|field| name.starts_with(field));
    match name {
        // Ring buffers that take more than an hour to fill.
        "replica.peer_evidence.checkpoints.own" => 8192,
        "machine.sessions.ended.ids" => 1024,
        "replica.member.paxos.log.compacted_digests" => 4096,
        // The send window to a dead follower fills up to its limit in bytes.
        "replica.replication.inflights.send_window.flights" => u64::MAX,
        // A change counts for at least 160 bytes of the history's limit. Up to the same number of changes stay in
        // memory for a while after their compaction, hence the division by 80.
        "machine.service.history.chunks.changes" => cluster.history_bytes / 80 + 256,
        // These fields hold the clients' data, whose size the oracles `model` and `audit` check.
        _ if is_in(&[
            "machine.service.entries",
            "machine.service.history",
            "machine.service.timestamps",
            "replica.requests.builder",
        ]) =>
        {
            u64::MAX
        }
        _ if is_in(&["replica.member.paxos.log", "journal.locations"]) => match cluster.options.snapshot_interval {
            0 => cluster.options.length,
            interval => interval.saturating_mul(3),
        },
        // Smaller sizes may grow four times in a row by chance.
        _ => 64,
    }
}

/// Sizes by name, such as `replica.requests.queue`.
type Census = BTreeMap<String, u64>;

#[derive(Default)]
pub struct Leaks {
    members: BTreeMap<NodeId, Process>,
    with_snapshot_in_memory: NodeSet,
}

#[derive(Default)]
struct Process {
    steps: u64,
    censuses: Vec<Census>,
}

impl Leaks {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Verdict {
        match event.kind {
            _ if !event.scenario.workload.has_bursts() => {}
            Kind::MemberExiting(id) => {
                self.members.remove(&id);
                self.with_snapshot_in_memory.remove(id);
            }
            Kind::Stepped { id, .. } => self.members.entry(id).or_default().steps += 1,
            // The quiet period must be longer than every TTL, or state that has yet to expire would look like a leak.
            Kind::QuietPeriodEnds { id, gateway } if event.scenario.workload.quiet > DEFAULT_TOKEN_TTL => {
                return self.check(event, id, gateway);
            }
            Kind::BackupCopied(id) if has_snapshot_in_memory(&census_of(&event.cluster.node(id))) => {
                self.with_snapshot_in_memory.insert(id);
            }
            Kind::NodeEvent { node_event: NodeEvent::Expired { .. }, .. } => {
                sometimes!(event.tally(), SessionExpired, event.is_safety_phase)
            }
            Kind::StoreChanged(change) if change.deleted && change.pair.key.starts_with(ABANDONED_LOCKS.as_bytes()) => {
                sometimes!(event.tally(), DefaultLeaseExpired, event.model().executions.is_empty());
            }
            _ => {}
        }
        Ok(())
    }

    fn check(&mut self, event: &Event<'_>, id: NodeId, gateway: &[(&str, usize)]) -> Verdict {
        let Some(node) = event.cluster.node(id) else { return Ok(()) };
        let mut census = census_of(node);
        let is_freed = self.with_snapshot_in_memory.contains(id) && !has_snapshot_in_memory(&census);
        sometimes!(event.tally(), IdleSnapshotFreed, is_freed);
        let users = &event.model().model.state().users;
        sometimes!(event.tally(), TokenExpired, users.has_expired_token(node.status().log_time));

        let process = self.members.entry(id).or_default();
        census.insert("steps".into(), std::mem::take(&mut process.steps));
        census.extend(gateway.iter().map(|(name, size)| (format!("gateway.{name}"), *size as u64)));
        process.censuses.push(census);
        let Some(latest) = process.censuses.last_chunk() else { return Ok(()) };
        event.count_check(Oracle::Leak);
        let Some((name, sizes)) = find_leak(latest, &event.scenario.cluster) else { return Ok(()) };
        let sizes = sizes.map(|size| size.to_string()).join(", ");
        event.violation(Oracle::Leak, format!("`{name}` of {id} grows from one quiet period to the next: {sizes}"))
    }
}

fn has_snapshot_in_memory(census: &Census) -> bool {
    census.keys().any(|name| name.starts_with("snapshots.in_memory"))
}

/// Finds a field that has grown in every period by more than 5 % of its final size, has tripled, and exceeds its
/// allowance.
fn find_leak<'a>(
    censuses: &'a [Census; COMPARED_CENSUSES],
    cluster: &Cluster,
) -> Option<(&'a str, [u64; COMPARED_CENSUSES])> {
    let sizes_of = |name| censuses.each_ref().map(|census| census.get(name).copied().unwrap_or(0));
    let mut fields = censuses[COMPARED_CENSUSES - 1].keys().map(|name| (name.as_str(), sizes_of(name)));
    fields.find(|(name, sizes @ [first, .., last])| {
        sizes.is_sorted_by(|previous, next| previous + last / 20 < *next)
            && *last >= first * 3
            && *last > growth_allowance(name, cluster)
    })
}

/// The number of elements in the lists, sets and maps under each path of field names.
fn census_of(value: &impl Debug) -> Census {
    let text = format!("{value:?}");
    let mut census = Census::new();
    // For each open bracket: whether it holds a collection, and otherwise the name of the current field.
    let mut open_brackets: Vec<(bool, &str)> = Vec::new();
    let mut bytes = text.bytes().enumerate();
    while let Some((position, byte)) = bytes.next() {
        let next = text.as_bytes().get(position + 1);
        match (byte, open_brackets.last_mut()) {
            (b'"', _) => {
                while let Some((_, b'\\')) = bytes.find(|(_, byte)| matches!(byte, b'"' | b'\\')) {
                    bytes.next();
                }
            }
            // In `Debug` output, the brace of a struct is followed by a space, and that of a set or map is not.
            (b'[' | b'{' | b'(', _) => open_brackets.push((byte != b'(' && next != Some(&b' '), "")),
            (b']' | b'}' | b')', _) => _ = open_brackets.pop(),
            (b':', Some((false, field))) => *field = text[..position].rsplit(' ').next().unwrap_or_default(),
            _ => {}
        }
        let begins_element = matches!(byte, b'[' | b'{' | b',') && !matches!(next, Some(b']' | b'}'));
        if begins_element && matches!(open_brackets.last(), Some((true, _))) {
            let path: Vec<&str> =
                open_brackets.iter().map(|(_, field)| *field).filter(|field| !field.is_empty()).collect();
            *census.entry(path.join(".")).or_default() += 1;
        }
    }
    census
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    #[expect(dead_code, reason = "only `Debug` reads the fields")]
    struct Tree {
        names: BTreeMap<u8, &'static str>,
        children: Vec<Tree>,
    }

    #[test]
    fn census_counts_the_elements_of_each_field() {
        let leaf = || Tree { names: [(1, "a, \" [b"), (2, "")].into(), children: Vec::new() };
        let census = census_of(&Tree { names: BTreeMap::new(), children: vec![leaf(), leaf(), leaf()] });
        assert_eq!(census, [("children".into(), 3), ("children.names".into(), 6)].into());
    }

    #[test]
    fn only_steady_growth_is_a_leak() {
        let leaks = |sizes: [u64; 5]| {
            find_leak(&sizes.map(|size| [("queue".into(), size)].into()), &Cluster::default()).is_some()
        };
        assert!(leaks([20, 40, 60, 80, 100]));
        assert!(!leaks([20, 40, 60, 50, 100]) && !leaks([100, 150, 175, 187, 193]) && !leaks([1, 2, 3, 4, 5]));
    }
}
