//! A polynomial-time check of linearizability for a single key to which no value is written twice. It follows Gibbons
//! and Korach, *Testing shared memories* (1997).
//!
//! A write and the reads of its value form a group, because no other write can come between them. The paper calls such
//! a group a *cluster*. Its *zone* is the interval between the earliest end and the latest beginning of its operations.
//! If the end comes first, this is a *forward* zone, during which the key holds the value. Otherwise it is a *backward*
//! zone, and all operations of the cluster can take effect at any single point in it. An order exists if and only if no
//! read ends before its write begins, no two forward zones overlap, and no backward zone lies within a forward one.
//!
//! A write with an unknown outcome is treated as if it never ended. Such a write is ignored if nobody read its value.

use super::component::{Action, CompiledCommand, Component, NONE};

/// The write and the reads of one value.
#[derive(Clone, Copy)]
struct Cluster {
    write: u32,
    /// The operation that ends first. `NONE` for the initial value.
    first: u32,
    /// The operation that begins last.
    last: u32,
    first_end: u64,
    last_begin: u64,
    was_read: bool,
}

/// Finds a valid order for a component (an independent part of the history), or else operations that contradict each
/// other. Returns `None` if the check does not apply.
pub fn order(component: &Component<'_>) -> Option<Result<Vec<usize>, Vec<usize>>> {
    let clusters = group_by_value(component)?;
    if let Err(orphan_read) = clusters {
        return Some(Err(vec![component.ops[orphan_read as usize].id]));
    }
    let clusters = clusters.ok()?;
    let id = |op: u32| component.ops[op as usize].id;
    for cluster in clusters.iter().filter(|cluster| cluster.write != NONE && cluster.first_end != u64::MAX) {
        if cluster.first_end < component.ops[cluster.write as usize].earliest {
            return Some(Err(vec![id(cluster.first), id(cluster.write)]));
        }
    }
    let operation_ids = |cluster: &Cluster| {
        let mut operation_ids: Vec<usize> =
            [cluster.write, cluster.first, cluster.last].into_iter().filter(|op| *op != NONE).map(id).collect();
        operation_ids.sort_unstable();
        operation_ids.dedup();
        operation_ids
    };
    let contradiction = |first_cluster: &Cluster, second_cluster: &Cluster| {
        let mut both = operation_ids(first_cluster);
        both.extend(operation_ids(second_cluster));
        both.sort_unstable();
        both.dedup();
        Some(Err(both))
    };
    let mut forward: Vec<&Cluster> = clusters.iter().filter(|cluster| cluster.first_end < cluster.last_begin).collect();
    forward.sort_unstable_by_key(|cluster| cluster.first_end);
    for pair in forward.windows(2) {
        if pair[1].first_end < pair[0].last_begin {
            return contradiction(pair[0], pair[1]);
        }
    }
    // The initial value sorts first, even before operations that begin at the first event.
    let start = |cluster: &Cluster| if cluster.write == NONE { 0 } else { cluster.first_end + 1 };
    let mut sorted: Vec<((u64, u8, u64), &Cluster)> =
        forward.iter().map(|cluster| ((start(cluster), 0, 0), *cluster)).collect();
    for cluster in
        clusters.iter().filter(|cluster| cluster.first_end >= cluster.last_begin && !cluster.can_be_ignored())
    {
        let begin = cluster.last_begin;
        let earlier_zones = forward.partition_point(|zone| start(zone) < begin + 1);
        match earlier_zones.checked_sub(1).map(|at| forward[at]).filter(|zone| begin < zone.last_begin) {
            Some(zone) if cluster.first_end < zone.last_begin => return contradiction(zone, cluster),
            Some(zone) => sorted.push(((start(zone), 1, begin), cluster)),
            None if cluster.write == NONE => sorted.push(((0, 0, 0), cluster)),
            None => sorted.push(((begin + 1, 0, 0), cluster)),
        }
    }
    sorted.sort_by_key(|(position, _)| *position);
    Some(Ok(flatten_clusters(component, &sorted.into_iter().map(|(_, cluster)| *cluster).collect::<Vec<_>>())))
}

impl Cluster {
    const EMPTY: Cluster =
        Cluster { write: NONE, first: NONE, last: NONE, first_end: u64::MAX, last_begin: 0, was_read: false };

    /// Whether the cluster is empty, or holds only a write whose outcome is unknown and whose value nobody read.
    fn can_be_ignored(&self) -> bool {
        self.first_end == u64::MAX
    }
}

/// Groups the operations by value. The inner error is a read of a value that nobody wrote. Returns `None` if there are
/// operations other than reads and writes, or two writes of the same value.
fn group_by_value(component: &Component<'_>) -> Option<Result<Vec<Cluster>, u32>> {
    if !component.is_register || component.values.has_appends() {
        return None;
    }
    let mut clusters = vec![Cluster::EMPTY; component.values.count()];
    clusters[component.initial[0] as usize].first_end = 0;
    let mut initial_was_read = false;
    // All values that nobody reads (*junk*) share one number, so each write of such a value needs its own cluster.
    let mut junk_clusters = Vec::new();
    for (at, op) in (0u32..).zip(&component.ops) {
        let CompiledCommand::Key(_, action) = component.commands[op.commands.0 as usize] else { return None };
        let (value, is_write) = match action {
            Action::Expect(value) => (value, false),
            Action::Put(value) => (value, true),
            Action::Nothing => continue,
            _ => return None,
        };
        let cluster = if is_write && component.values.is_unobserved(value) {
            junk_clusters.push(Cluster::EMPTY);
            junk_clusters.last_mut()?
        } else {
            &mut clusters[value as usize]
        };
        if is_write {
            if cluster.write != NONE || value == component.initial[0] {
                return None;
            }
            cluster.write = at;
        }
        initial_was_read |= value == component.initial[0];
        cluster.was_read |= !is_write;
        if op.deadline < cluster.first_end {
            cluster.first_end = op.deadline;
            cluster.first = at;
        }
        if op.earliest >= cluster.last_begin {
            cluster.last_begin = op.earliest;
            cluster.last = at;
        }
    }
    let initial = component.initial[0] as usize;
    if !initial_was_read {
        clusters[initial] = Cluster::EMPTY;
    }
    let orphan_read = |(value, cluster): (usize, &Cluster)| {
        (cluster.was_read && cluster.write == NONE && value != initial).then_some(cluster.first)
    };
    if let Some(read) = clusters.iter().enumerate().find_map(orphan_read) {
        return Some(Err(read));
    }
    clusters.extend(junk_clusters);
    Some(Ok(clusters))
}

/// The ids of all operations, cluster by cluster: first the cluster's write, and then its reads.
fn flatten_clusters(component: &Component<'_>, clusters: &[Cluster]) -> Vec<usize> {
    let mut position = vec![NONE; component.values.count()];
    for (at, cluster) in (0..).zip(clusters) {
        let op = if cluster.write == NONE { cluster.last } else { cluster.write };
        if let Some(CompiledCommand::Key(_, Action::Expect(value) | Action::Put(value))) = first_command(component, op)
            && !component.values.is_unobserved(*value)
        {
            position[*value as usize] = at;
        }
    }
    let mut reads = vec![Vec::new(); clusters.len()];
    for op in &component.ops {
        if let CompiledCommand::Key(_, Action::Expect(value)) = component.commands[op.commands.0 as usize] {
            reads[position[value as usize] as usize].push(op.id);
        }
    }
    let mut order = Vec::with_capacity(component.ops.len());
    for (cluster, mut reads) in clusters.iter().zip(reads) {
        order.extend((cluster.write != NONE).then(|| component.ops[cluster.write as usize].id));
        reads.sort_unstable();
        order.append(&mut reads);
    }
    order
}

fn first_command<'a, 'h>(component: &'a Component<'h>, op: u32) -> Option<&'a CompiledCommand<'h>> {
    component.commands.get(component.ops.get(op as usize)?.commands.0 as usize)
}
