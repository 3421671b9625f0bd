//! Computes which failures a cluster survives with a given layout of members and zones, and how long a write takes.
//!
//! After a loss of members, the cluster stays available if the remaining members contain a quorum of each phase. No
//! write is lost if the lost members contain no phase 2 quorum: every chosen batch is then on a surviving disk, and a
//! recovery combines those disks.
//!
//! The protocol does not use this module. It serves `ios quorum`, `ios doctor`, a metric, and the checks of a
//! configuration change.

use super::Configuration;
use crate::{
    ids::{NodeId, NodeSet},
    time::Nanos,
};
use alloc::{collections::BTreeMap, format, string::String, vec::Vec};
use core::{cmp::Reverse, fmt};

/// A configuration, and the zones of its members.
#[derive(Clone, Debug)]
pub struct Layout {
    pub configuration: Configuration,
    /// The members of each zone. A member need not be in any zone.
    pub zones: BTreeMap<String, NodeSet>,
}

/// Whether the remaining members of a cluster can make progress after a loss. Ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Progress {
    /// They contain a quorum of each phase.
    Continues,
    /// They contain a phase 2 quorum but no phase 1 quorum, so they make progress only as long as the current leader
    /// works.
    UntilElection,
    /// They contain no phase 2 quorum.
    Stops,
}

/// The worst possible consequences of losing a set of members.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LossImpact {
    /// Whether an acknowledged write may be on lost disks only.
    pub loses_writes: bool,
    pub progress: Progress,
}

/// Which losses of members and zones a cluster survives.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Survival {
    /// A smallest set of members whose loss keeps the cluster from making progress, at least after an election. Of such
    /// sets, this is the one with the worst [`LossImpact`].
    pub smallest_outage_set: NodeSet,
    /// A smallest set of members whose loss can lose acknowledged writes.
    pub smallest_data_loss_set: NodeSet,
    /// The consequences of the loss of each zone. A zone that contains all members is left out.
    pub zones: BTreeMap<String, LossImpact>,
}

/// The measured round-trip times and disk sync times. A missing entry means that the time is unknown.
#[derive(Clone, Debug, Default)]
pub struct Delays {
    /// The round-trip time between two members. An entry for one of the two directions is enough.
    pub round_trips: BTreeMap<(NodeId, NodeId), Nanos>,
    pub syncs: BTreeMap<NodeId, Nanos>,
}

impl LossImpact {
    pub fn stays_available(self) -> bool {
        self.progress == Progress::Continues
    }
}

impl fmt::Display for LossImpact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (self.progress, self.loses_writes) {
            (Progress::Continues, _) => "goes on",
            (Progress::UntilElection, false) => "stops once it needs a new leader, without loss",
            (Progress::UntilElection, true) => "stops once it needs a new leader; a takeover loses the last writes",
            (Progress::Stops, false) => "stops without loss",
            (Progress::Stops, true) => "stops; a takeover loses the last writes",
        })
    }
}

impl Survival {
    /// The number of member failures that the cluster tolerates, whichever members fail.
    pub fn tolerated_failures(&self) -> usize {
        self.smallest_outage_set.len().saturating_sub(1)
    }

    /// The zones for whose loss `predicate` is true.
    pub fn zones_where(&self, predicate: impl Fn(LossImpact) -> bool) -> Vec<&str> {
        self.zones.iter().filter(|(_, impact)| predicate(**impact)).map(|(zone, _)| zone.as_str()).collect()
    }
}

impl Delays {
    pub fn round_trip(&self, from: NodeId, to: NodeId) -> Option<Nanos> {
        let measured = self.round_trips.get(&(from, to)).or_else(|| self.round_trips.get(&(to, from)));
        if from == to { Some(Nanos::ZERO) } else { measured.copied() }
    }
}

impl Layout {
    /// `zones` has the name of each member's zone. A member with an empty name is in no zone.
    pub fn new(configuration: Configuration, zones: impl IntoIterator<Item = (NodeId, String)>) -> Self {
        let mut layout = Self { configuration, zones: BTreeMap::new() };
        for (id, zone) in zones {
            if !zone.is_empty() && layout.configuration.members().contains(&id) {
                layout.zones.entry(zone).or_default().insert(id);
            }
        }
        layout
    }

    pub fn members(&self) -> NodeSet {
        self.configuration.quorums().members()
    }

    /// The members with the most preferred role. One of them is the leader as long as there are no failures.
    pub fn preferred_leaders(&self) -> NodeSet {
        let best_role = self.members().iter().map(|id| self.configuration.role(id)).min();
        self.members().iter().filter(|id| Some(self.configuration.role(*id)) == best_role).collect()
    }

    /// The worst possible consequences of losing the members in `lost`.
    pub fn impact_of_losing(&self, lost: NodeSet) -> LossImpact {
        let quorums = self.configuration.quorums();
        let rest = self.members().difference(lost);
        let progress = match (quorums.has_phase2_quorum(rest), quorums.has_phase1_quorum(rest)) {
            (true, true) => Progress::Continues,
            (true, false) => Progress::UntilElection,
            (false, _) => Progress::Stops,
        };
        LossImpact { loses_writes: quorums.has_phase2_quorum(lost), progress }
    }

    /// Which further losses the cluster survives if the members in `down` are lost already. This tries every subset of
    /// the other members.
    pub fn survival(&self, down: NodeSet) -> Survival {
        let remaining = self.members().difference(down);
        let mut stopping = remaining;
        let mut losing = remaining;
        let rank = |lost: NodeSet| (lost.len(), Reverse(self.impact_of_losing(lost.union(down))));
        for lost in remaining.subsets().collect::<Vec<_>>().into_iter().rev() {
            if lost.len() <= stopping.len().max(losing.len()) {
                let impact = self.impact_of_losing(lost.union(down));
                if !impact.stays_available() && rank(lost) <= rank(stopping) {
                    stopping = lost;
                }
                if impact.loses_writes && rank(lost) <= rank(losing) {
                    losing = lost;
                }
            }
        }
        let zones = self.zones.iter().filter(|(_, members)| **members != self.members());
        let zones = zones.map(|(zone, members)| (zone.clone(), self.impact_of_losing(members.union(down)))).collect();
        Survival { smallest_outage_set: stopping, smallest_data_loss_set: losing, zones }
    }

    /// Describes how this layout is less fault-tolerant than `earlier`, or returns `None` if it is not. Only the
    /// numbers of critical zones are compared, so swapping the roles of two sites is not a regression. A gain in
    /// availability outweighs a higher risk of losing writes.
    pub fn describe_regression_from(&self, earlier: &Self) -> Option<String> {
        let old = earlier.survival(NodeSet::EMPTY);
        let new = self.survival(NodeSet::EMPTY);
        let stopping = [&old, &new].map(|survival| survival.zones_where(|impact| !impact.stays_available()));
        let losing = [&old, &new].map(|survival| survival.zones_where(|impact| impact.loses_writes));
        if new.tolerated_failures() < old.tolerated_failures() {
            let new_failures = new.tolerated_failures();
            let old_failures = old.tolerated_failures();
            Some(match new_failures {
                0 => format!("the cluster would survive no failure of a member, instead of {old_failures}"),
                _ => format!(
                    "the cluster would survive the failure of {new_failures} of its members, instead of {old_failures}"
                ),
            })
        } else if stopping[1].len() > stopping[0].len() {
            Some(format!("the loss of {} would stop the cluster", stopping[1].join(" or ")))
        } else if new.tolerated_failures() > old.tolerated_failures() || stopping[1].len() < stopping[0].len() {
            None
        } else if losing[1].len() > losing[0].len() {
            Some(format!("the loss of {} would lose the last writes", losing[1].join(" or ")))
        } else {
            (new.smallest_data_loss_set.len() < old.smallest_data_loss_set.len())
                .then(|| format!("the loss of {} would lose the last writes", new.smallest_data_loss_set))
        }
    }

    /// The latency of a write that arrives at the member `entry_member`: the round trip to the leader, plus the time
    /// that the fastest phase 2 quorum needs. It makes no difference whether `entry_member` forwards the write, or its
    /// client moves to the leader. `None` if the members with known delays cannot commit.
    pub fn write_latency(&self, delays: &Delays, leader: NodeId, entry_member: NodeId) -> Option<Nanos> {
        // The leader syncs its own disk while its proposal is in transit, so it is treated like any other member.
        let acceptance = |id| Some((delays.round_trip(leader, id)? + *delays.syncs.get(&id)?, id));
        let mut acceptances: Vec<_> = self.members().iter().filter_map(acceptance).collect();
        acceptances.sort_unstable();
        let mut accepted = NodeSet::EMPTY;
        let (commit_time, _) = acceptances.into_iter().find(|(_, id)| {
            accepted.insert(*id);
            self.configuration.quorums().has_phase2_quorum(accepted)
        })?;
        Some(delays.round_trip(entry_member, leader)? + commit_time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConfigurationSpec, ConfiguredRole};
    use alloc::string::ToString;

    /// `members` has two letters for each member, separated by spaces: its zone, and the first letter of its role.
    fn layout(quorum: &str, members: &str) -> Layout {
        let entries = || (0..).map(NodeId).zip(members.split(' ').map(|entry| entry.split_at(1)));
        let role = |letter| ConfiguredRole::ALL.into_iter().find(|role| role.name().starts_with(letter)).unwrap();
        let spec = ConfigurationSpec {
            members: entries().map(|(id, _)| id).collect(),
            roles: entries().map(|(id, (_, letter))| (id, role(letter))).collect(),
            quorum: quorum.parse().unwrap(),
            ..ConfigurationSpec::default()
        };
        Layout::new(Configuration::new(spec).unwrap(), entries().map(|(id, (zone, _))| (id, zone.into())))
    }

    fn layouts() -> impl Iterator<Item = Layout> {
        let systems = "majority non-strict-majority all-in one-in fixed:2 fixed:3 grid:2x2 weighted:3,1,1,1/q2=4/q1=3 \
                       explicit:q2=0+1,1+2/q1=1,0+2";
        systems.split(' ').map(|quorum| layout(quorum, "Ap Av Bv Ct Br"))
    }

    /// Computes the worst case by brute force: any phase 2 quorum may have chosen the last batch.
    fn brute_force_impact(layout: &Layout, lost: NodeSet) -> LossImpact {
        let quorums = layout.configuration.quorums();
        let phase2: Vec<_> = layout.members().subsets().filter(|set| quorums.has_phase2_quorum(*set)).collect();
        let survives = |set: &NodeSet| set.iter().all(|id| !lost.contains(id));
        let can_elect = layout.members().subsets().filter(survives).any(|set| quorums.has_phase1_quorum(set));
        let progress = match phase2.iter().any(survives) {
            true if can_elect => Progress::Continues,
            true => Progress::UntilElection,
            false => Progress::Stops,
        };
        LossImpact { loses_writes: phase2.iter().any(|holders| holders.iter().all(|id| lost.contains(id))), progress }
    }

    #[test]
    fn survival_agrees_with_trying_every_loss() {
        for layout in layouts() {
            for down in layout.members().subsets() {
                let survival = layout.survival(down);
                let remaining = layout.members().difference(down);
                let impact = |lost: NodeSet| brute_force_impact(&layout, lost.union(down));
                let outage_sets = || remaining.subsets().filter(|lost| !impact(*lost).stays_available());
                assert_eq!(outage_sets().map(NodeSet::len).min(), Some(survival.smallest_outage_set.len()));
                let worst =
                    outage_sets().filter(|lost| lost.len() == survival.smallest_outage_set.len()).map(impact).max();
                assert_eq!(worst, Some(layout.impact_of_losing(survival.smallest_outage_set.union(down))));
                let fewest = remaining.subsets().filter(|lost| impact(*lost).loses_writes).map(NodeSet::len).min();
                assert!(
                    fewest == Some(survival.smallest_data_loss_set.len())
                        && impact(survival.smallest_data_loss_set).loses_writes
                );
                assert!(layout.zones.iter().all(|(zone, members)| survival.zones[zone] == impact(*members)));
            }
        }
    }

    #[test]
    fn a_write_waits_for_the_fastest_of_all_quorums() {
        let round_trip = |from: NodeId, to: NodeId| Nanos::millis(u64::from((from.0 + 2) * (to.0 + 2) % 7 * 10));
        for layout in layouts() {
            let members = layout.members();
            let pairs = || members.iter().flat_map(|from| members.iter().map(move |to| (from, to)));
            let round_trips = pairs().filter(|(from, to)| from < to).map(|pair| (pair, round_trip(pair.0, pair.1)));
            let syncs = members.iter().map(|id| (id, Nanos::millis(u64::from(id.0) * 6)));
            let delays = Delays { round_trips: round_trips.collect(), syncs: syncs.collect() };
            for (leader, entry_member) in pairs() {
                let round_trip_to = |id| if id == leader { Nanos::ZERO } else { round_trip(leader, id) };
                let quorums = members.subsets().filter(|set| layout.configuration.quorums().has_phase2_quorum(*set));
                let fastest =
                    quorums.filter_map(|set| set.iter().map(|id| round_trip_to(id) + delays.syncs[&id]).max()).min();
                assert_eq!(
                    layout.write_latency(&delays, leader, entry_member),
                    Some(round_trip_to(entry_member) + fastest.unwrap())
                );
            }
            assert_eq!(layout.write_latency(&Delays::default(), NodeId(0), NodeId(0)), None);
        }
    }

    #[test]
    fn a_less_fault_tolerant_layout_is_reported_as_a_regression() {
        let check = |before: (&str, &str), after: (&str, &str), expected_suffix: &str| {
            let reason = layout(after.0, after.1).describe_regression_from(&layout(before.0, before.1));
            assert!(
                reason.clone().unwrap_or("no".to_string()).ends_with(expected_suffix),
                "{before:?} to {after:?}: {reason:?}"
            );
        };
        let three = ("majority", "Av Av Av");
        let sites = ("majority", "Av Av Av Br Br Br");
        check(three, ("all-in", three.1), "no failure of a member, instead of 1");
        check(three, ("one-in", three.1), "no failure of a member, instead of 1");
        check(("all-in", three.1), three, "no");
        check(sites, ("majority", "Ar Ar Ar Bp Bp Bp"), "no");
        check(("majority", "Av Bv Cv Ar"), ("majority", "Av Bv Cr Av"), "the loss of A would stop the cluster");
        let four = "Av Av Av Av";
        check(("majority", four), ("non-strict-majority", four), "{n0 n1} would lose the last writes");
        let pairs = "Av Av Bv Bv";
        check(("majority", pairs), ("non-strict-majority", pairs), "the loss of A or B would lose the last writes");
    }
}
