//! Checks that members are reachable at their addresses, and that all configurations agree on those addresses.
//!
//! Until the first change of the membership, each member takes all addresses from its own configuration. So does a
//! restored cluster. If the configurations disagree, the majority is not always right: after a member has moved, only
//! its own file has the new address. [`true_address`] weighs the evidence.

use super::{
    AddressCorrection, AddressKind, Diagnosis, LastResort, Step,
    conditions::{ADDRESS_CHANGED, LISTENS_ON_LOOPBACK, describe_changed_address},
    consensus::is_bootstrap_disputed,
    observations::{Subject, most_common, takes_part},
};
use crate::{ids::NodeId, message::Report};
use alloc::{borrow::ToOwned, collections::BTreeMap, format, string::String, vec::Vec};

pub(super) const ADDRESSES_DIFFER: &str = "addresses-differ";

/// An address in this member's configuration that another member contradicts, and that is not known to be right.
struct Difference<'a> {
    kind: AddressKind,
    /// The member that the address belongs to.
    node: NodeId,
    own_address: &'a str,
    /// `None` if nothing shows which address is right.
    true_address: Option<&'a str>,
}

/// An address mismatch that prevents peers or clients from connecting.
pub(super) fn harmful_mismatch(subject: &Subject<'_>) -> Option<Diagnosis> {
    diagnose_mismatch(subject).filter(|_| is_harmful(subject))
}

/// An address mismatch that has no effect yet.
pub(super) fn harmless_mismatch(subject: &Subject<'_>) -> Option<Diagnosis> {
    diagnose_mismatch(subject).filter(|_| !is_harmful(subject))
}

/// The member listens where other machines cannot reach it, and has no connection to at least one peer.
pub(super) fn harmful_loopback(subject: &Subject<'_>) -> Option<Diagnosis> {
    diagnose_loopback(subject).filter(|_| !subject.missing_peers().is_empty())
}

/// The member listens on a loopback address, but is connected to all peers through its outgoing connections.
pub(super) fn harmless_loopback(subject: &Subject<'_>) -> Option<Diagnosis> {
    diagnose_loopback(subject).filter(|_| subject.missing_peers().is_empty())
}

fn diagnose_loopback(subject: &Subject<'_>) -> Option<Diagnosis> {
    Some((LISTENS_ON_LOOPBACK.describe(subject.report)?, Step::ListenOnNetwork.into()))
}

pub(super) fn address_changed(subject: &Subject<'_>) -> Option<Diagnosis> {
    let node = subject.status.node;
    let newest = subject.newest_report();
    let configured = subject.report.member_startup_options.get(&node)?.client.clone();
    // A member that is still copying the log knows only its earlier address.
    let recorded = newest.client_addresses.get(&node).filter(|recorded| **recorded != configured)?;
    // Before the first change of the membership, the log has no addresses. So a member that has missed all changes
    // cannot notice that it has moved.
    let has_missed_changes = takes_part(subject.status)
        && subject.status.leader.is_none()
        && subject.status.view.epoch() < newest.status.view.epoch()
        && !configured.is_empty();
    let description = ADDRESS_CHANGED
        .describe(subject.report)
        .or_else(|| has_missed_changes.then(|| describe_changed_address(recorded, &configured)))?;
    Some((description, Step::MoveOrRevert { recorded: recorded.clone(), configured }.into()))
}

/// Whether an address mismatch explains why `subject` has no connection to `peer`.
pub(super) fn explains_missing_link(subject: &Subject<'_>, peer: NodeId) -> bool {
    let mut reports = current_reports(subject).filter(|other| other.status.node == peer);
    reports.any(|other| other.host.peer_addresses != subject.report.host.peer_addresses)
}

fn is_harmful(subject: &Subject<'_>) -> bool {
    let misleads_clients =
        |difference: &Difference<'_>| difference.kind == AddressKind::Client && difference.node == subject.status.node;
    !subject.missing_peers().is_empty() || differences(subject).iter().any(misleads_clients)
}

/// The reports of this member's cluster, including its own, whose addresses can be compared. A member in an earlier
/// epoch has outdated addresses only until it has caught up with the log.
fn current_reports<'a>(subject: &Subject<'a>) -> impl Iterator<Item = &'a Report> {
    let epoch = subject.newest_report().status.view.epoch();
    let reports = subject.observations.reports_in(subject.status.cluster);
    reports.filter(move |report| report.quarantine.is_none() && report.status.view.epoch() == epoch)
}

fn addresses_of(report: &Report, kind: AddressKind) -> &BTreeMap<NodeId, String> {
    match kind {
        AddressKind::Peer => &report.host.peer_addresses,
        AddressKind::Client => &report.client_addresses,
    }
}

/// The address at which `node` should be. `None` if that member has not responded, and the cluster is not running.
fn true_address<'a>(subject: &Subject<'a>, kind: AddressKind, node: NodeId) -> Option<&'a str> {
    let address_in = |report: &'a Report, kind| addresses_of(report, kind).get(&node).map(String::as_str);
    let common = |kind| most_common(current_reports(subject).filter_map(|report| address_in(report, kind)));
    let is_running = subject.observations.has_leader_in(subject.status.cluster);
    let Some(itself) = current_reports(subject).find(|report| report.status.node == node) else {
        return common(kind).filter(|_| is_running);
    };
    // A member listens at the address in its own configuration, so that address always works. The common address is
    // preferred only if it is certain to work too, and the difference looks like a typing error: a single port differs.
    let other_kind = if kind == AddressKind::Peer { AddressKind::Client } else { AddressKind::Peer };
    let own = address_in(itself, kind);
    let is_typing_error =
        own.map(host_of) == common(kind).map(host_of) && address_in(itself, other_kind) == common(other_kind);
    if is_running && is_typing_error { common(kind) } else { own }
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

fn differences<'a>(subject: &Subject<'a>) -> Vec<Difference<'a>> {
    let mut differences = Vec::new();
    if !current_reports(subject).any(|report| core::ptr::eq(report, subject.report)) {
        return differences;
    }
    for kind in [AddressKind::Peer, AddressKind::Client] {
        for (&node, own_address) in addresses_of(subject.report, kind) {
            let contradicts =
                |other: &Report| addresses_of(other, kind).get(&node).is_some_and(|its| its != own_address);
            if !current_reports(subject).any(contradicts) {
                continue;
            }
            let true_address = true_address(subject, kind, node);
            if true_address != Some(own_address) {
                differences.push(Difference { kind, node, own_address, true_address });
            }
        }
    }
    differences
}

fn diagnose_mismatch(subject: &Subject<'_>) -> Option<Diagnosis> {
    let differences = differences(subject);
    let first = differences.first()?;
    let describe = |Difference { kind, node, own_address, .. }: &Difference<'_>| {
        format!("the {} address {own_address} for {node}", kind.name())
    };
    let list = differences.iter().map(describe).collect::<Vec<_>>().join(", ");
    let description = format!("its addresses differ from those in the configurations of other members: {list}");
    let correction = |&Difference { kind, node, true_address, .. }: &Difference<'_>| {
        Some(AddressCorrection { kind, node, address: true_address?.to_owned() })
    };
    let corrections: Vec<_> = differences.iter().filter_map(correction).collect();
    let step = if corrections.is_empty() { Step::FindAddress(first.node) } else { Step::CorrectAddresses(corrections) };
    // The lists may also differ in their length, or a member may have stored a bootstrap that can never complete.
    let remedy =
        if is_bootstrap_disputed(subject.observations) { step.or_else(LastResort::StartOver) } else { step.into() };
    Some((description, remedy))
}
