//! The names of machines, disks, clusters and points in time in the model.

use std::fmt;

pub const MACHINES_MAX: usize = 5;

/// A machine. It also stands for that machine's peer address, and for the name of a member that was set up there.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct MachineId(pub u8);

impl MachineId {
    pub fn index(self) -> usize {
        self.0.into()
    }
}

impl fmt::Display for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "m{}", self.0)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct MachineSet(u8);

impl MachineSet {
    pub const EMPTY: Self = Self(0);

    pub fn only(machine: MachineId) -> Self {
        Self(1 << machine.0)
    }

    pub fn first(count: u8) -> Self {
        Self((1 << count) - 1)
    }

    pub fn contains(self, machine: MachineId) -> bool {
        self.0 >> machine.0 & 1 == 1
    }

    pub fn with(self, machine: MachineId) -> Self {
        self.union(Self::only(machine))
    }

    pub fn without(self, machine: MachineId) -> Self {
        self.difference(Self::only(machine))
    }

    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub fn difference(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn iter(self) -> impl Iterator<Item = MachineId> {
        (0..MACHINES_MAX as u8).map(MachineId).filter(move |machine| self.contains(*machine))
    }

    pub fn filter(self, predicate: impl Fn(MachineId) -> bool) -> Self {
        self.iter().filter(|machine| predicate(*machine)).collect()
    }

    pub fn subsets(self) -> impl Iterator<Item = Self> {
        (0..=self.0).filter(move |bits| bits & !self.0 == 0).map(Self)
    }
}

impl FromIterator<MachineId> for MachineSet {
    fn from_iter<I: IntoIterator<Item = MachineId>>(machines: I) -> Self {
        machines.into_iter().fold(Self::EMPTY, Self::with)
    }
}

impl fmt::Display for MachineSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.iter().map(|machine| machine.to_string())).join(", "))
    }
}

/// The identity of a data directory, which its copies share. Each machine counts the disks that it has formatted, so
/// that the id does not depend on the order of independent actions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct DiskId {
    pub machine: MachineId,
    /// Starts at 1. The default stands for a disk that is not known yet.
    pub serial: u8,
}

/// Clusters are numbered in the order of their bootstraps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClusterNumber(pub u8);

impl fmt::Display for ClusterNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}", self.0)
    }
}

/// A reading of the clock, and the range of revisions that starts at that reading. The clock advances only when a
/// cluster takes its revision from it, and no cluster writes enough to reach the revisions of the next era.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Era(pub u8);

/// Stands for the core's metadata, which only the module `rules` can read. Equal metadata have equal ids.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct MetadataId(pub u32);
