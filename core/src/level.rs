//! Feature levels. A cluster's level limits which entries its log may hold, so that members can be upgraded one by one.
//!
//! | level | adds |
//! | ---: | --- |
//! | 1 | everything that no higher level adds |
//! | 2 | nothing |
//! | 3 | users and roles, and the owners of sessions and leases |
//! | 4 | the time and author of each change, and the requests of undo and of the archive |
//!
//! Each member announces in its `Hello` the highest level that its program supports. A leader proposes an entry above
//! the cluster's level only if every member known to the leader supports the entry's level. A
//! [change](crate::configuration::Change) that carries the new level raises the cluster's level permanently. Until then
//! each member can be downgraded.
//!
//! A new cluster has no older version to go back to, so it moves to level 4 at once, unless a member is known to run an
//! older program. To get there, its leader stamps the very first batch with the time of day, which is a feature of
//! level 4. That batch raises the level of the replicated state and of each data directory, without a configuration
//! change.
//!
//! # Why an older program does no harm
//! - *On the wire*, an older program cannot read an entry of a higher level, and closes the link. So the program never
//!   gets past that entry, like a member that loses messages. Members that have the entry refuse links from that
//!   program.
//! - *On disk*, an older program would mistake a record that it cannot read for damage. So the data directory is marked
//!   with the entry's level before the entry reaches the disk, whether in a record or in a snapshot. Older programs
//!   refuse a marked directory ([`Journal::require_level`](crate::journal::Journal::require_level)).
//! - *After a restore*, the cluster is at level 1 again, even if its backup has users, which need level 3. In that
//!   case, each directory is marked before the restored state is written to it. An older program that starts with an
//!   empty disk cannot read that state, so it never becomes a voter.
//!
//! Formats are stable. `core/tests/levels/` has a data directory of each level, which all later versions must open.

/// The level at which a new cluster starts.
pub const FIRST_LEVEL: u32 = 1;
/// The level that introduces users and roles.
pub const USERS_LEVEL: u32 = 3;
/// The level that introduces the time and author of each change.
pub const INSIGHT_LEVEL: u32 = 4;
/// The highest level that this program supports.
pub const NEWEST_LEVEL: u32 = 4;
