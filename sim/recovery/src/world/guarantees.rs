//! The first four guarantees. They read the ghost state, and who serves, dials or yields. They never read a member's
//! metadata, so they hold for any mechanism.
//!
//! Each check first decides whether its guarantee is violated. It then names the violation by its circumstances, so
//! that a known fault does not hide another one.

use super::World;
use crate::{
    ghost::{Fact, Origin, Overruling},
    ids::{ClusterNumber, Era, MachineId, MachineSet},
    rules::Successor,
    violation::{Violation, Violations},
};

/// Checks a state in which nothing changes any more, before its leaders acknowledge their next writes.
pub fn check_settled(world: &World, violations: &mut Violations) {
    for leader in world.leaders().iter() {
        for other in world.leaders().iter().filter(|other| leader < *other) {
            violations.extend(check_one_writer(world, leader, other));
        }
        violations.extend(check_numbers(world, leader));
    }
    for machine in world.running().iter() {
        violations.extend(check_no_false_stop(world, machine));
    }
}

/// A member of one cluster, as seen against another cluster.
#[derive(Clone, Copy)]
struct Side<'a> {
    world: &'a World,
    machine: MachineId,
    cluster: ClusterNumber,
    other: ClusterNumber,
}

impl<'a> Side<'a> {
    fn new(world: &'a World, machine: MachineId, other: ClusterNumber) -> Self {
        Self { world, machine, cluster: world.cluster_at(machine).expect("the member has a cluster"), other }
    }

    /// How the clusters were created that lead to this one, and not to the other.
    fn own_origins(self) -> impl Iterator<Item = Origin> {
        self.world.ghost.branch(self.cluster, self.other).map(move |cluster| self.world.ghost.origin(cluster))
    }

    /// The overrulings in this directory that apply to the other cluster.
    fn overrulings(self) -> impl Iterator<Item = Overruling> {
        let ghost = &self.world.ghost;
        ghost.facts_at(self.machine).filter_map(move |fact| {
            let Fact::Overruling(overruling) = fact else { return None };
            // A decision against an ancestor is no decision against one's own successors.
            let is_own_successor =
                ghost.is_in_lineage(overruling.against, self.cluster) && ghost.is_in_lineage(self.cluster, self.other);
            let applies = ghost.is_in_lineage(overruling.against, self.other) && !is_own_successor;
            applies.then_some(overruling)
        })
    }

    fn has_overruled(self) -> bool {
        self.overrulings().next().is_some()
    }

    fn has_accepted_overruling(self) -> bool {
        self.overrulings().any(|overruling| overruling.is_accepted)
    }

    /// Whether the other cluster comes from a takeover by a member that this one has removed.
    fn has_removed_survivor(self) -> bool {
        let ghost = &self.world.ghost;
        ghost.branch(self.other, self.cluster).any(|cluster| match ghost.origin(cluster) {
            Origin::Takeover { survivor, .. } => {
                ghost.facts_at(self.machine).any(|fact| fact == Fact::Removal(survivor))
            }
            _ => false,
        })
    }
}

/// Whether a member of one group exchanges handshakes with a member of the other.
pub fn are_in_contact(world: &World, first: MachineSet, second: MachineSet) -> bool {
    dials(world, first, second) || dials(world, second, first)
}

fn dials(world: &World, dialers: MachineSet, acceptors: MachineSet) -> bool {
    dialers.iter().any(|dialer| !world.machine(dialer).dialed.intersection(acceptors).is_empty())
}

fn running_members_of(world: &World, cluster: ClusterNumber) -> MachineSet {
    world.running().filter(|machine| world.cluster_at(machine) == Some(cluster))
}

/// Whether the serving members on this side are in contact with one of their own that has yielded to the other cluster.
fn has_report(side: Side<'_>) -> bool {
    let world = side.world;
    let has_yielded =
        |machine| world.machine(machine).data.and_then(|data| data.stop).is_some_and(|stop| stop.by == side.other);
    let is_voter = |machine| {
        let mut voters = world.directory(side.machine).log.voters();
        voters.any(|voter| voter.disk == world.directory(machine).disk && voter.address == machine)
    };
    let reporters = running_members_of(world, side.cluster).filter(is_voter).filter(has_yielded);
    are_in_contact(world, world.led_by(side.machine), reporters)
}

/// Guarantee 1: two clusters of one family that are in contact do not both serve.
fn check_one_writer(world: &World, first: MachineId, second: MachineId) -> Option<Violation> {
    let sides =
        [Side::new(world, first, world.cluster_at(second)?), Side::new(world, second, world.cluster_at(first)?)];
    let is_direct = are_in_contact(world, world.led_by(first), world.led_by(second));
    let is_in_contact = is_direct || sides.into_iter().any(has_report);
    if !is_in_contact || !world.ghost.is_same_family(sides[0].cluster, sides[1].cluster) {
        return None;
    }
    let origins = || sides.into_iter().flat_map(Side::own_origins);
    let is_mutual = dials(world, world.led_by(first), world.led_by(second))
        && dials(world, world.led_by(second), world.led_by(first));
    Some(if sides[0].cluster == sides[1].cluster {
        Violation::CopiesBothServe
    } else if !is_direct {
        Violation::ReportIsIgnored
    } else if origins().any(|origin| matches!(origin, Origin::Restore { .. })) {
        Violation::RestoredClusterServesToo
    } else if sides.into_iter().all(Side::has_overruled) {
        Violation::BothResumedServe
    } else if sides.into_iter().any(Side::has_removed_survivor) {
        Violation::RemovedSurvivorServesToo
    } else if sides.into_iter().any(Side::has_overruled) {
        Violation::OverruledClusterServesToo
    } else if !is_mutual {
        Violation::ClusterElsewhereServesToo
    } else {
        Violation::TwoWriters
    })
}

/// Whether copies have resumed without the directory on `machine`, before the writes of `era`.
fn has_missed_resumption(world: &World, machine: MachineId, era: Era) -> bool {
    let log = &world.directory(machine).log;
    world
        .ghost
        .resumptions()
        .any(|(cluster, began)| Some(cluster) == log.cluster && log.resumed_in < began && began <= era)
}

/// Guarantees 2 and 4, for a takeover that the rules have just permitted on `machine`.
pub fn check_takeover(
    world: &World,
    machine: MachineId,
    successor: &Successor,
    is_forced: bool,
    violations: &mut Violations,
) {
    let ghost = &world.ghost;
    let cluster = world.cluster_at(machine).expect("a survivor has a cluster");
    let is_accepted = is_forced || successor.needs_acceptance;
    // The writes of other branches were given up when this cluster was created.
    for (writer, era) in ghost.writes_missing_at(machine).filter(|(writer, _)| ghost.is_in_lineage(cluster, *writer)) {
        let side = Side::new(world, machine, writer);
        let is_given_up = writer == cluster && era < world.directory(machine).log.resumed_in;
        if is_given_up || side.has_accepted_overruling() || is_accepted && !successor.claims_every_write {
            continue;
        }
        violations.insert(if writer == cluster && has_missed_resumption(world, machine, era) {
            Violation::TakeoverMissesUnseenCopy
        } else if writer == cluster {
            Violation::OldCopyClaimsEveryWrite
        } else if side.has_overruled() {
            Violation::KnownLossIsNotAccepted
        } else {
            Violation::TakeoverMissesUnseenSuccessor
        });
    }

    for responder in successor.responders.intersection(world.serving()).iter() {
        let side = Side::new(world, responder, cluster);
        if ghost.is_same_family(side.cluster, cluster) {
            violations.insert(if side.cluster == cluster {
                Violation::TakeoverBesideOwnLeader
            } else if side.own_origins().any(|origin| matches!(origin, Origin::Restore { .. })) {
                Violation::TakeoverBesideRestoredLeader
            } else if Side::new(world, machine, side.cluster).has_overruled() {
                Violation::TakeoverBesideOverruledLeader
            } else {
                Violation::TakeoverBesideRelatedLeader
            });
        }
    }
}

/// Guarantee 4, for the restored member that has just started on `machine`. If it completes its cluster, that must not
/// begin beside a leader of the family at an address of the backup.
pub fn check_restore(world: &World, machine: MachineId, backup_addresses: MachineSet) -> Option<Violation> {
    let data = world.machine(machine).data.filter(|data| data.stop.is_none())?;
    let Some(Origin::Restore { parent }) = data.pending_origin else { return None };
    let in_reach = world.running().intersection(world.side_of(machine));
    let is_ready = |member| {
        let other = world.machine(member).data;
        in_reach.contains(member) && other.is_some_and(|other| other.is_restored() && other.stop.is_none())
    };
    let is_resumed = world.ghost.facts_at(machine).any(|fact| matches!(fact, Fact::Overruling(_)));
    let is_related =
        |leader| world.cluster_at(leader).is_some_and(|cluster| world.ghost.is_same_family(cluster, parent));
    let has_leader = world.serving().intersection(in_reach).intersection(backup_addresses).iter().any(is_related);
    let begins = data.directory.log.addresses().iter().all(is_ready);
    (begins && has_leader && !is_resumed).then_some(Violation::RestoreBesideLeader)
}

/// Guarantee 3: the next write of `leader` gets a revision above all that its family has issued.
fn check_numbers(world: &World, leader: MachineId) -> Violations {
    let log = &world.directory(leader).log;
    let cluster = log.cluster.expect("a leader has a cluster");
    let mut violations = Violations::default();
    for (writer, era) in world.ghost.writes_missing_at(leader) {
        if era < log.era || !world.ghost.is_same_family(writer, cluster) {
            continue;
        }
        // While both serve, either guarantee 1 is violated, or this is the site that is cut off and cannot be told.
        if world.leaders().without(leader).iter().any(|other| world.cluster_at(other) == Some(writer)) {
            continue;
        }
        let witnesses = running_members_of(world, writer).filter(|machine| world.directory(machine).log.era >= era);
        // Anybody can call, so a cluster knows only those that it dials.
        let is_in_contact = dials(world, world.led_by(leader), witnesses);
        violations.insert(if writer == cluster && has_missed_resumption(world, leader, era) {
            Violation::RevisionsFallBelowUnseenCopy
        } else if writer == cluster {
            Violation::OldCopyRepeatsRevisions
        } else if is_in_contact {
            Violation::RevisionsFallBelowKnownCluster
        } else if Side::new(world, leader, writer)
            .overrulings()
            .any(|known| known.against == writer && known.era >= era)
        {
            Violation::RevisionsFallBelowOverruledCluster
        } else {
            Violation::RevisionsFallBelowUnseenCluster
        });
    }
    violations
}

/// Guarantee 4: judges the quarantine that a member enters at its start. A new cluster may yield to one that exists.
pub fn judge_stop_at_start(world: &World, machine: MachineId, by: ClusterNumber) -> Option<Violation> {
    let data = world.machine(machine).data?;
    match data.pending_origin {
        Some(Origin::Restore { parent }) if world.ghost.is_same_family(parent, by) => None,
        Some(Origin::Empty) => None,
        None if world.ghost.origin(data.directory.log.cluster?) == Origin::Empty => None,
        _ => Some(Violation::StoppedByOtherFamily),
    }
}

/// Guarantee 4: judges the quarantine for the cluster `by` that the member on `machine` enters after a handshake with
/// `peer`. Returns `None` if it follows from an operator's decision that the member has not overruled.
pub fn judge_stop(world: &World, machine: MachineId, peer: MachineId, by: ClusterNumber) -> Option<Violation> {
    let own = Side::new(world, machine, world.cluster_at(machine).and(Some(by))?);
    if !world.ghost.is_same_family(own.cluster, by) {
        // A member that has lost its disk may begin an empty cluster in place of the real one. That one has to yield.
        let is_older_family = world.ghost.lineage(by).any(|cluster| cluster < own.cluster);
        let is_mistake = world.ghost.origin(own.cluster) == Origin::Empty && is_older_family;
        let may_have_joined_family =
            [by, own.cluster].into_iter().any(|cluster| world.ghost.may_have_joined_family(cluster));
        return (!is_mistake && !may_have_joined_family).then_some(Violation::StoppedByOtherFamily);
    }
    if world.cluster_at(peer) != Some(by) {
        // The peer reports its own quarantine. That is as good as its cause, unless this member knows a later decision.
        let is_later = |fact: Fact| match fact {
            Fact::Overruling(overruling) => own.overrulings().any(|known| known == overruling),
            _ => false,
        };
        let is_outdated =
            world.ghost.facts_beyond(machine, peer).any(is_later) && !is_overruled(world, machine, peer, by);
        let cause = world.machine(peer).data.and_then(|data| data.stop).expect("only a quarantine is reported");
        return if is_outdated { Some(Violation::StoppedByOverruledCluster) } else { cause.violation };
    }
    let other = Side::new(world, peer, own.cluster);
    // Guarantee 1 needs one of the two to stop, and the other one cannot be told.
    let are_both_serving = world.serving().contains(machine) && world.serving().contains(peer);
    let is_last_resort = are_both_serving
        && !dials(
            world,
            running_members_of(world, by),
            running_members_of(world, own.cluster).intersection(world.serving()),
        );
    if is_overruled(world, machine, peer, by) || other.has_removed_survivor() || is_last_resort {
        return None;
    }
    if own.overrulings().any(|overruling| overruling.against == other.cluster) {
        return Some(Violation::StoppedByOverruledCluster);
    }
    if own.has_overruled() {
        return Some(Violation::StoppedByDescendantOfOverruled);
    }
    if own.has_removed_survivor() {
        return Some(Violation::StoppedByRemovedMember);
    }
    let peers = running_members_of(world, other.cluster).intersection(world.side_of(peer));
    let has_quorum = world.is_quorum(&world.directory(peer).log, peers);
    match (own.own_origins().next(), other.own_origins().next()) {
        (None, Some(_)) => None,
        // The operator has decided twice without knowing.
        (Some(_), Some(_)) => (!has_quorum).then_some(Violation::StoppedByRivalWithoutQuorum),
        (_, None) => Some(Violation::StoppedByReplacedCluster),
    }
}

/// Whether a quorum of the cluster `by` has accepted an overruling of the cluster of `machine`. Its directories may be
/// gone by the time that `peer` reports it.
pub fn is_overruled(world: &World, machine: MachineId, peer: MachineId, by: ClusterNumber) -> bool {
    let Some(cluster) = world.cluster_at(machine) else { return false };
    let members = world.all.filter(|member| world.cluster_at(member) == Some(by));
    let report = world.machine(peer).data.and_then(|data| data.stop).filter(|stop| stop.by == by);
    // A quorum may also accept what a resumed member has told it, and then shows that by raising its revision.
    let is_accepted =
        |overruling: Overruling| overruling.is_accepted || world.ghost.has_written_after(by, overruling.era);
    members.iter().any(|member| Side::new(world, member, cluster).overrulings().any(is_accepted))
        || report.is_some_and(|stop| stop.is_overruled)
}

/// Guarantee 4: the cluster of `machine` is not kept from serving by quarantines without a justification.
fn check_no_false_stop(world: &World, machine: MachineId) -> Option<Violation> {
    let data = world.machine(machine).data?;
    let violation = data.stop?.violation?;
    let members = running_members_of(world, world.cluster_at(machine)?).intersection(world.side_of(machine));
    let healthy = members.filter(|member| {
        let data = world.machine(member).data.expect("a running member has data");
        data.directory.retirement.is_none() && data.stop.is_none_or(|stop| stop.violation.is_some())
    });
    let is_stopped = members.intersection(world.serving()).is_empty() && world.is_quorum(&data.directory.log, healthy);
    is_stopped.then_some(violation)
}
