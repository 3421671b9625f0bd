//! Determines whether a configuration change would reduce the failures that a cluster survives. [`Layout`] has the
//! rules.

use crate::members::member_names;
use iosdb_core::{Change, Configuration, Layout, Membership, Nanos, NodeId, NodeSet};
use std::collections::BTreeMap;

/// A member that the leader has not heard from for this long counts as down.
const SILENCE_MAX: Nanos = Nanos::secs(2);

/// Describes how `change` would reduce the cluster's fault tolerance. `None` if it would not.
pub fn fault_tolerance_loss(membership: &Membership, change: &Change) -> Option<String> {
    // Both layouts use the new zone labels, because relabeling does not move a machine. A change may list no addresses,
    // so the current ones serve as defaults.
    let current_addresses = membership.voters.iter().map(|(id, entry)| (id, &entry.addresses));
    let addresses = current_addresses.chain(change.draft.members.iter().zip(&change.addresses));
    let zones: BTreeMap<_, _> = addresses.map(|(id, addresses)| (*id, addresses.zone.clone())).collect();
    let [before, after] = [&membership.in_force.draft, &change.draft]
        .map(|spec| Some(Layout::new(Configuration::new(spec.clone()).ok()?, zones.clone())));
    let before = before?;
    let after = after?;
    let is_down = |id: &NodeId| {
        *id != membership.node && membership.voters[id].silent.is_none_or(|silence| silence > SILENCE_MAX)
    };
    let down: NodeSet = membership.voters.keys().copied().filter(is_down).collect();
    let [failures_before, failures_after] = [&before, &after].map(|layout| layout.survival(down).tolerated_failures());
    let describe_while_down =
        || format!("the cluster would survive fewer failures while {} does not respond", member_names(down));
    after.describe_regression_from(&before).or_else(|| (failures_after < failures_before).then(describe_while_down))
}

/// Rejects a change that would reduce the cluster's fault tolerance, unless `force` is set.
pub fn check_survival(membership: &Membership, change: &Change, force: bool) -> Result<(), String> {
    fault_tolerance_loss(membership, change)
        .filter(|_| !force)
        .map_or(Ok(()), |reason| Err(format!("{reason}; pass --force to continue anyway")))
}
