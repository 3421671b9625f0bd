//! Levels: which entries the log of a cluster may hold, so that members can be upgraded one by one (rolling upgrade).
//!
//! | level | adds |
//! | ---: | --- |
//! | 1 | everything that this program does |
//! | 2 | nothing: tests and the simulator use this level to exercise an upgrade |
//!
//! Each member announces the highest level of its program in its `Hello`. A leader proposes an entry of a higher level
//! only if every member known to the leader supports that level. A [change](crate::configuration::Change) of that level
//! raises the level of the cluster permanently. Until then each member can be downgraded.
//!
//! # Why an older program does no harm
//! - *On the wire*, an older program cannot read an entry of a higher level, and closes the link. So it never gets past
//!   that entry, and votes only in earlier epochs. Members that know the entry refuse the older program's links.
//! - *On disk*, an older program would mistake a record that it cannot read for damage. So the directory is marked
//!   before such a record, or a snapshot that contains the entry, reaches the disk. Older programs refuse a marked
//!   directory ([`Journal::mark`](crate::journal::Journal::mark)).
//!
//! Formats are stable. `core/tests/levels/` has a data directory of each level, which every later program must open.

/// The level of a new cluster.
pub const FIRST_LEVEL: u32 = 1;
/// The highest level that this program supports.
pub const NEWEST_LEVEL: u32 = 2;
