//! A cluster and its disks in memory, for examples, tests and benchmarks.

pub(crate) mod cluster;
pub(crate) mod disk;
