//! Levels: which entries the log of a cluster may hold, so that members can be upgraded one by one.
//!
//! | level | since protocol | the log may hold |
//! | ---: | ---: | --- |
//! | 1 | 4 | changes of quorum system, window and lease |
//! | 2 | 5 | changes that name the disks that vote |
//! | 3 | 6 | changes of the members, of their addresses, and of the other settings |
//!
//! A leader proposes an entry of a higher level only if every member that it knows runs a program that supports it. The
//! first such entry raises the level of the cluster for good. Until then each member can go back to the older program.
//!
//! # Why an older program does no harm
//! - *On the wire* it cannot read an entry of a higher level, and closes the link. So it never passes that entry, and
//!   votes only in the epochs before. Members that know the entry refuse its links.
//! - *On disk* it would take a record that it cannot read for damage. So before such a record, or a snapshot that
//!   contains the entry, reaches the disk, the directory is marked, and older programs refuse it
//!   ([`Journal::mark`](crate::journal::Journal::mark)).
//!
//! Formats are promised. `core/tests/levels/` has a data directory of each level, which every later program must open.

/// The level of a cluster whose log holds no entry of a higher one.
pub const FIRST: u32 = 1;
/// The level at which changes name the disks that vote.
pub const DISKS: u32 = 2;
/// The level at which changes name the members with their addresses.
pub const MEMBERS: u32 = 3;
/// The highest level that this program supports.
pub const NEWEST: u32 = MEMBERS;

/// The first protocol version of programs that support `level`.
pub(crate) fn protocol(level: u32) -> u16 {
    3 + level as u16
}
