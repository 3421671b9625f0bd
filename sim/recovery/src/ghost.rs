//! What has really happened, which no member can see. The guarantees are stated in these terms.
//!
//! Writes are not counted. Two writes of one cluster and era that the same directories hold cannot be told apart by any
//! guarantee, so they are one [`Fact`]. That keeps the number of states finite while clients write all the time.

use crate::ids::{ClusterNumber, DiskId, Era, MACHINES_MAX, MachineId, MachineSet};

/// A place that can hold the data of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place {
    Directory(MachineId),
    /// The file backup of a machine's directory.
    SavedFiles(MachineId),
    /// The result of `ios backup`.
    Backup,
}

/// A set of places.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Places(u16);

impl Places {
    pub fn with(self, place: Place) -> Self {
        let position = match place {
            Place::Directory(machine) => machine.index(),
            Place::SavedFiles(machine) => MACHINES_MAX + machine.index(),
            Place::Backup => 2 * MACHINES_MAX,
        };
        Self(self.0 | 1 << position)
    }

    fn without(self, place: Place) -> Self {
        Self(self.0 & !Self::default().with(place).0)
    }

    fn contains(self, place: Place) -> bool {
        self.with(place) == self
    }

    fn directories_of(machines: MachineSet) -> Self {
        machines.iter().map(Place::Directory).fold(Self::default(), Self::with)
    }
}

/// An event that some places have a record of.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Fact {
    /// An acknowledged write. It stays a fact when its last copy is gone.
    Write {
        cluster: ClusterNumber,
        era: Era,
    },
    /// A start or a vote of a disk. A peer that has seen it can expose a copy of that disk which has not.
    Activity(DiskId),
    Overruling(Overruling),
    /// An operator has removed the member with this disk.
    Removal(DiskId),
}

/// An operator's decision against a cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Overruling {
    pub against: ClusterNumber,
    /// The time of the decision.
    pub era: Era,
    /// Whether a quorum has served with it.
    pub is_accepted: bool,
}

/// How a cluster was created.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Origin {
    /// A bootstrap without data, which begins a family.
    Empty,
    /// It begins a family too.
    Clone,
    /// A restore of a backup of `source` at other addresses. It begins a family too.
    Drill {
        source: ClusterNumber,
    },
    /// A drill that its source has called at the address of a voter. It may then join the family of that cluster.
    UnlistedRestore,
    Takeover {
        parent: ClusterNumber,
        survivor: DiskId,
    },
    /// A restore at an address of the backup's cluster.
    Restore {
        parent: ClusterNumber,
    },
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Ghost {
    /// Indexed by [`ClusterNumber`].
    origins: Vec<Origin>,
    /// Each fact, with the places that hold it.
    facts: Vec<(Fact, Places)>,
    /// The era that began each time that copies of a cluster resumed.
    resumptions: Vec<(ClusterNumber, Era)>,
}

impl Ghost {
    pub fn add_cluster(&mut self, origin: Origin) -> ClusterNumber {
        self.origins.push(origin);
        ClusterNumber(self.origins.len() as u8 - 1)
    }

    pub fn clusters(&self) -> impl Iterator<Item = ClusterNumber> + use<> {
        (0..self.origins.len() as u8).map(ClusterNumber)
    }

    pub fn origin(&self, cluster: ClusterNumber) -> Origin {
        self.origins[usize::from(cluster.0)]
    }

    /// Records that a member of `caller` has dialed one of its voters, and has reached a member of `cluster`.
    pub fn record_call_as_voter(&mut self, caller: ClusterNumber, cluster: ClusterNumber) {
        if self.origin(cluster) == (Origin::Drill { source: caller }) {
            self.origins[usize::from(cluster.0)] = Origin::UnlistedRestore;
        }
    }

    /// Whether `cluster` is an [`Origin::UnlistedRestore`], or descends from one.
    pub fn may_have_joined_family(&self, cluster: ClusterNumber) -> bool {
        self.lineage(cluster).any(|known| self.origin(known) == Origin::UnlistedRestore)
    }

    /// `cluster` and the clusters that it has replaced, newest first.
    pub fn lineage(&self, cluster: ClusterNumber) -> impl Iterator<Item = ClusterNumber> {
        std::iter::successors(Some(cluster), |cluster| match self.origin(*cluster) {
            Origin::Empty | Origin::Clone | Origin::Drill { .. } | Origin::UnlistedRestore => None,
            Origin::Takeover { parent, .. } | Origin::Restore { parent } => Some(parent),
        })
    }

    pub fn is_in_lineage(&self, ancestor: ClusterNumber, cluster: ClusterNumber) -> bool {
        self.lineage(cluster).any(|known| known == ancestor)
    }

    /// The part of the lineage of `cluster` that `other` does not share. Each of these was an operator's decision.
    pub fn branch(&self, cluster: ClusterNumber, other: ClusterNumber) -> impl Iterator<Item = ClusterNumber> {
        self.lineage(cluster).take_while(move |ancestor| !self.is_in_lineage(*ancestor, other))
    }

    pub fn is_same_family(&self, first: ClusterNumber, second: ClusterNumber) -> bool {
        self.lineage(first).last() == self.lineage(second).last()
    }

    pub fn record_resumption(&mut self, cluster: ClusterNumber, era: Era) {
        self.resumptions.push((cluster, era));
    }

    pub fn resumptions(&self) -> impl Iterator<Item = (ClusterNumber, Era)> {
        self.resumptions.iter().copied()
    }

    pub fn record(&mut self, fact: Fact, holders: MachineSet) {
        self.facts.push((fact, Places::directories_of(holders)));
    }

    pub fn facts_at(&self, machine: MachineId) -> impl Iterator<Item = Fact> {
        self.facts.iter().filter(move |(_, places)| places.contains(Place::Directory(machine))).map(|(fact, _)| *fact)
    }

    /// The cluster and the era of each acknowledged write that the directory on `machine` lacks.
    pub fn writes_missing_at(&self, machine: MachineId) -> impl Iterator<Item = (ClusterNumber, Era)> {
        self.facts.iter().filter_map(move |(fact, places)| match fact {
            Fact::Write { cluster, era } if !places.contains(Place::Directory(machine)) => Some((*cluster, *era)),
            _ => None,
        })
    }

    pub fn has_written_after(&self, writer: ClusterNumber, time: Era) -> bool {
        self.facts
            .iter()
            .any(|(fact, _)| matches!(*fact, Fact::Write { cluster, era } if cluster == writer && era > time))
    }

    /// The facts that the directory on `machine` holds, and that on `other` lacks.
    pub fn facts_beyond(&self, machine: MachineId, other: MachineId) -> impl Iterator<Item = Fact> {
        let is_beyond = move |places: &Places| {
            places.contains(Place::Directory(machine)) && !places.contains(Place::Directory(other))
        };
        self.facts.iter().filter(move |(_, places)| is_beyond(places)).map(|(fact, _)| *fact)
    }

    pub fn has_writes_beyond(&self, machine: MachineId, other: MachineId) -> bool {
        self.facts_beyond(machine, other).any(|fact| matches!(fact, Fact::Write { .. }))
    }

    /// Replaces the contents of `target` with those facts of `source` that are `is_copied`.
    pub fn copy(&mut self, source: Place, target: Place, is_copied: impl Fn(Fact) -> bool) {
        for (fact, places) in &mut self.facts {
            let is_held = places.contains(source) && is_copied(*fact);
            *places = if is_held { places.with(target) } else { places.without(target) };
        }
    }

    pub fn erase(&mut self, place: Place) {
        self.copy(place, place, |_| false);
    }

    /// Gives `followers` the writes and the removals that the log on `leader` has.
    pub fn replicate(&mut self, leader: MachineId, followers: MachineSet) {
        for (fact, places) in &mut self.facts {
            if matches!(fact, Fact::Write { .. } | Fact::Removal(_)) && places.contains(Place::Directory(leader)) {
                places.0 |= Places::directories_of(followers).0;
            }
        }
    }

    /// Makes the overrulings of any member of `quorum` binding for all of them.
    pub fn accept_overrulings(&mut self, quorum: MachineSet) {
        let directories = Places::directories_of(quorum);
        for position in 0..self.facts.len() {
            let (fact, places) = &mut self.facts[position];
            match *fact {
                _ if places.0 & directories.0 == 0 => {}
                Fact::Overruling(overruling) if overruling.is_accepted => places.0 |= directories.0,
                Fact::Overruling(overruling) => {
                    places.0 &= !directories.0;
                    self.record(Fact::Overruling(Overruling { is_accepted: true, ..overruling }), quorum);
                }
                _ => {}
            }
        }
    }

    /// Merges and drops facts, so that states which no guarantee can tell apart are equal. `places_of` returns the
    /// places that hold a copy of a disk.
    pub fn normalize(&mut self, places_of: impl Fn(DiskId) -> Places) {
        // Facts with the same key become one fact, with the places of all of them.
        let key = |(fact, places): &(Fact, Places)| match fact {
            Fact::Write { .. } => (*fact, places.0),
            Fact::Activity(disk) => (*fact, places.0 & places_of(*disk).0),
            Fact::Overruling(_) | Fact::Removal(_) => (*fact, 0),
        };
        self.facts.retain(|(fact, places)| match fact {
            Fact::Write { .. } => true,
            Fact::Activity(disk) => places_of(*disk).0 & !places.0 != 0 && places.0 & !places_of(*disk).0 != 0,
            Fact::Overruling(_) | Fact::Removal(_) => places.0 != 0,
        });
        self.facts.sort_by_key(key);
        self.facts.dedup_by(|next, kept| {
            let is_same = key(next) == key(kept);
            if is_same {
                kept.1.0 |= next.1.0;
            }
            is_same
        });
    }
}
