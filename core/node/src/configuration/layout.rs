//! What a layout of members survives, and what a write costs in it.
//!
//! After a loss, the cluster goes on if the rest holds a quorum of each phase. No write is lost if the lost members
//! hold no phase 2 quorum: every chosen batch is then on a surviving disk, and a recovery combines those disks.
//!
//! The protocol reads none of this. `ios quorum`, `ios doctor`, a metric and the checks of a change do.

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
    /// A member may be in none.
    pub zones: BTreeMap<String, NodeSet>,
}

/// What the rest of a cluster can do after a loss. Ordered best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Progress {
    GoesOn,
    /// It holds a phase 2 quorum but no phase 1 quorum, so it works only as long as its leader does.
    UntilElection,
    Stops,
}

/// The worst that a loss can do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Fate {
    /// Whether an acknowledged write may be on lost disks only.
    pub loses_writes: bool,
    pub progress: Progress,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Survival {
    /// The fewest members whose loss keeps the cluster from going on. Of such sets, the one with the worst fate.
    pub stopping: NodeSet,
    /// The fewest members whose loss can lose writes.
    pub losing: NodeSet,
    /// The fate after the loss of each zone. A zone with all members is left out.
    pub zones: BTreeMap<String, Fate>,
}

/// How long messages and disks take. What is missing is unknown.
#[derive(Clone, Debug, Default)]
pub struct Delays {
    /// Between two members. One direction is enough.
    pub round_trips: BTreeMap<(NodeId, NodeId), Nanos>,
    pub syncs: BTreeMap<NodeId, Nanos>,
}

impl Fate {
    pub fn goes_on(self) -> bool {
        self.progress == Progress::GoesOn
    }
}

impl fmt::Display for Fate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (self.progress, self.loses_writes) {
            (Progress::GoesOn, _) => "goes on",
            (Progress::UntilElection, false) => "stops once it needs a new leader, without loss",
            (Progress::UntilElection, true) => "stops once it needs a new leader; a takeover loses the last writes",
            (Progress::Stops, false) => "stops without loss",
            (Progress::Stops, true) => "stops; a takeover loses the last writes",
        })
    }
}

impl Survival {
    /// The cluster goes on after the loss of any this many members.
    pub fn failures(&self) -> usize {
        self.stopping.len().saturating_sub(1)
    }

    /// The zones whose loss has such a fate.
    pub fn zones_where(&self, holds: impl Fn(Fate) -> bool) -> Vec<&str> {
        self.zones.iter().filter(|(_, fate)| holds(**fate)).map(|(zone, _)| zone.as_str()).collect()
    }
}

impl Delays {
    pub fn round_trip(&self, one: NodeId, other: NodeId) -> Option<Nanos> {
        let measured = self.round_trips.get(&(one, other)).or_else(|| self.round_trips.get(&(other, one)));
        if one == other { Some(Nanos::ZERO) } else { measured.copied() }
    }
}

impl Layout {
    /// An empty name is no zone.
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

    /// The members with the best role. One of them leads while all is well.
    pub fn leaders(&self) -> NodeSet {
        let best = self.members().iter().map(|id| self.configuration.role(id)).min();
        self.members().iter().filter(|id| Some(self.configuration.role(*id)) == best).collect()
    }

    pub fn fate(&self, lost: NodeSet) -> Fate {
        let quorums = self.configuration.quorums();
        let rest = self.members().difference(lost);
        let progress = match (quorums.has_phase2_quorum(rest), quorums.has_phase1_quorum(rest)) {
            (true, true) => Progress::GoesOn,
            (true, false) => Progress::UntilElection,
            (false, _) => Progress::Stops,
        };
        Fate { loses_writes: quorums.has_phase2_quorum(lost), progress }
    }

    /// What the cluster survives on top of the loss of `down`. It tries every set of the other members.
    pub fn survival(&self, down: NodeSet) -> Survival {
        let working = self.members().difference(down);
        let mut stopping = working;
        let mut losing = working;
        let rank = |lost: NodeSet| (lost.len(), Reverse(self.fate(lost.union(down))));
        for lost in working.subsets().collect::<Vec<_>>().into_iter().rev() {
            if lost.len() <= stopping.len().max(losing.len()) {
                let fate = self.fate(lost.union(down));
                if !fate.goes_on() && rank(lost) <= rank(stopping) {
                    stopping = lost;
                }
                if fate.loses_writes && rank(lost) <= rank(losing) {
                    losing = lost;
                }
            }
        }
        let zones = self.zones.iter().filter(|(_, members)| **members != self.members());
        let zones = zones.map(|(zone, members)| (zone.clone(), self.fate(members.union(down)))).collect();
        Survival { stopping, losing, zones }
    }

    /// Says in what this layout survives less than `earlier`. Zones are counted, so it is no step back if two sites
    /// swap their parts. To stop less often outweighs a risk for writes.
    pub fn falls_short_of(&self, earlier: &Self) -> Option<String> {
        let old = earlier.survival(NodeSet::EMPTY);
        let new = self.survival(NodeSet::EMPTY);
        let stopping = [&old, &new].map(|it| it.zones_where(|fate| !fate.goes_on()));
        let losing = [&old, &new].map(|it| it.zones_where(|fate| fate.loses_writes));
        if new.failures() < old.failures() {
            let now = new.failures();
            let before = old.failures();
            Some(match now {
                0 => format!("the cluster would survive no failure of a member, instead of {before}"),
                _ => format!("the cluster would survive the failure of {now} of its members, instead of {before}"),
            })
        } else if stopping[1].len() > stopping[0].len() {
            Some(format!("the loss of {} would stop the cluster", stopping[1].join(" or ")))
        } else if new.failures() > old.failures() || stopping[1].len() < stopping[0].len() {
            None
        } else if losing[1].len() > losing[0].len() {
            Some(format!("the loss of {} would lose the last writes", losing[1].join(" or ")))
        } else {
            (new.losing.len() < old.losing.len())
                .then(|| format!("the loss of {} would lose the last writes", new.losing))
        }
    }

    /// How long a write takes that arrives at the member `at`: the way to the leader and back, and the quickest phase 2
    /// quorum from there. It makes no difference whether `at` forwards the write, or its client moves to the leader.
    /// `None` if the members with known delays cannot commit.
    pub fn write_time(&self, delays: &Delays, leader: NodeId, at: NodeId) -> Option<Nanos> {
        // The leader syncs while its proposal travels.
        let acceptance = |id| Some((delays.round_trip(leader, id)? + *delays.syncs.get(&id)?, id));
        let mut acceptances: Vec<_> = self.members().iter().filter_map(acceptance).collect();
        acceptances.sort_unstable();
        let mut accepted = NodeSet::EMPTY;
        let (commit, _) = acceptances.into_iter().find(|(_, id)| {
            accepted.insert(*id);
            self.configuration.quorums().has_phase2_quorum(accepted)
        })?;
        Some(delays.round_trip(at, leader)? + commit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConfigurationSpec, ConfiguredRole};
    use alloc::string::ToString;

    /// `members` has a word for each member: its zone, and the first letter of its role.
    fn layout(quorum: &str, members: &str) -> Layout {
        let words = || (0..).map(NodeId).zip(members.split(' ').map(|word| word.split_at(1)));
        let role = |letter| ConfiguredRole::ALL.into_iter().find(|role| role.name().starts_with(letter)).unwrap();
        let draft = ConfigurationSpec {
            members: words().map(|(id, _)| id).collect(),
            roles: words().map(|(id, (_, letter))| (id, role(letter))).collect(),
            quorum: quorum.parse().unwrap(),
            ..ConfigurationSpec::default()
        };
        Layout::new(Configuration::new(draft).unwrap(), words().map(|(id, (zone, _))| (id, zone.into())))
    }

    fn layouts() -> impl Iterator<Item = Layout> {
        let systems = "majority non-strict-majority all-in one-in fixed:2 fixed:3 grid:2x2 weighted:3,1,1,1/q2=4/q1=3 \
                       explicit:q2=0+1,1+2/q1=1,0+2";
        systems.split(' ').map(|quorum| layout(quorum, "Ap Av Bv Ct Br"))
    }

    /// Plays the worst case: any phase 2 quorum may have chosen the last batch.
    fn play(layout: &Layout, lost: NodeSet) -> Fate {
        let quorums = layout.configuration.quorums();
        let phase2: Vec<_> = layout.members().subsets().filter(|set| quorums.has_phase2_quorum(*set)).collect();
        let is_whole = |set: &NodeSet| set.iter().all(|id| !lost.contains(id));
        let can_elect = layout.members().subsets().filter(is_whole).any(|set| quorums.has_phase1_quorum(set));
        let progress = match phase2.iter().any(is_whole) {
            true if can_elect => Progress::GoesOn,
            true => Progress::UntilElection,
            false => Progress::Stops,
        };
        Fate { loses_writes: phase2.iter().any(|holders| holders.iter().all(|id| lost.contains(id))), progress }
    }

    #[test]
    fn survival_agrees_with_trying_every_loss() {
        for layout in layouts() {
            for down in layout.members().subsets() {
                let survival = layout.survival(down);
                let working = layout.members().difference(down);
                let fate = |lost: NodeSet| play(&layout, lost.union(down));
                let stops = || working.subsets().filter(|lost| !fate(*lost).goes_on());
                assert_eq!(stops().map(NodeSet::len).min(), Some(survival.stopping.len()));
                let worst = stops().filter(|lost| lost.len() == survival.stopping.len()).map(fate).max();
                assert_eq!(worst, Some(layout.fate(survival.stopping.union(down))));
                let fewest = working.subsets().filter(|lost| fate(*lost).loses_writes).map(NodeSet::len).min();
                assert!(fewest == Some(survival.losing.len()) && fate(survival.losing).loses_writes);
                assert!(layout.zones.iter().all(|(zone, members)| survival.zones[zone] == fate(*members)));
            }
        }
    }

    #[test]
    fn a_write_waits_for_the_fastest_of_all_quorums() {
        let round_trip = |one: NodeId, other: NodeId| Nanos::millis(u64::from((one.0 + 2) * (other.0 + 2) % 7 * 10));
        for layout in layouts() {
            let members = layout.members();
            let pairs = || members.iter().flat_map(|one| members.iter().map(move |other| (one, other)));
            let round_trips = pairs().filter(|(one, other)| one < other).map(|it| (it, round_trip(it.0, it.1)));
            let syncs = members.iter().map(|id| (id, Nanos::millis(u64::from(id.0) * 6)));
            let delays = Delays { round_trips: round_trips.collect(), syncs: syncs.collect() };
            for (leader, at) in pairs() {
                let way = |id| if id == leader { Nanos::ZERO } else { round_trip(leader, id) };
                let quorums = members.subsets().filter(|set| layout.configuration.quorums().has_phase2_quorum(*set));
                let quickest = quorums.filter_map(|set| set.iter().map(|id| way(id) + delays.syncs[&id]).max()).min();
                assert_eq!(layout.write_time(&delays, leader, at), Some(way(at) + quickest.unwrap()));
            }
            assert_eq!(layout.write_time(&Delays::default(), NodeId(0), NodeId(0)), None);
        }
    }

    #[test]
    fn a_change_falls_short_if_more_can_go_wrong() {
        let check = |before: (&str, &str), after: (&str, &str), words: &str| {
            let why = layout(after.0, after.1).falls_short_of(&layout(before.0, before.1));
            assert!(why.clone().unwrap_or("no".to_string()).ends_with(words), "{before:?} to {after:?}: {why:?}");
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
