//! Feature levels. A cluster's feature level limits which entries its log may hold, so that members can be upgraded one
//! by one. A release that adds an entry which older binaries cannot execute adds the next level.
//!
//! Each member announces in its `Hello` the highest level that its binary supports. A
//! [change](crate::configuration::Change) that carries a new level raises the cluster's level permanently. The leader
//! proposes it only if every member known to the leader supports that level. Until then each member can be downgraded.
//!
//! A new or [restored](crate::node::backup) cluster has no earlier version to return to. So its first leader raises the
//! level with a [start entry](crate::backup::StartEntry), to the highest one that every member known to the leader
//! supports. This entry begins no epoch, because it changes neither the members nor the quorums.
//!
//! A level may also change how entries are executed. The new rules apply from the entry that raises the level, so they
//! depend on the log alone: all members switch at the same index, whoever leads and whenever they crash, and a replay
//! executes earlier entries by the earlier rules. A snapshot records its level.
//!
//! # Why an older binary does no harm
//! - *On the wire*, an older binary ignores an entry of a higher level, or cannot read it and closes the link. So the
//!   binary never gets past that entry, like a member that loses messages. Members that have the entry reject links
//!   from that binary.
//! - *On disk*, an older binary would mistake a record that it cannot read for corruption. So the data directory is
//!   marked with the entry's level before the entry reaches the disk, whether in a record or in a snapshot. Older
//!   binaries refuse to open a marked directory
//!   ([`Journal::require_feature_level`](crate::journal::Journal::require_feature_level)).

/// The feature level of an empty log, and of the data that version 1.0.0-rc.3 has stored.
pub const FIRST_FEATURE_LEVEL: u32 = 1;
/// The feature level that adds the [start entry](crate::backup::StartEntry) with a number.
pub const SHORT_REVISIONS_FEATURE_LEVEL: u32 = 2;
/// The feature level that adds [reordered snapshots](crate::service::Costs::reorder_snapshot), and with them the
/// [larger capacity](crate::Options::upgraded_capacity).
pub const LARGE_CAPACITY_FEATURE_LEVEL: u32 = 2;
/// The feature level that adds the [start entry](crate::backup::StartEntry) that names its level.
pub const NAMED_START_FEATURE_LEVEL: u32 = 3;
/// The feature level from which a service gets [seeds for its ids](crate::service::Watchable::seed_ids).
pub const ID_SEEDS_FEATURE_LEVEL: u32 = 3;
/// The feature level from which a service learns [how much log time it has lost](crate::service::Timed::on_time_lost).
pub const LOST_TIME_FEATURE_LEVEL: u32 = 3;
/// The feature level that protects against [copies](crate::copies) of a data directory. It adds the
/// [skip entry](crate::Batch::skip), the messages that confirm a copy, and the outline of the log in snapshots.
pub const COPIES_FEATURE_LEVEL: u32 = 3;
/// The highest feature level of the previous release. A member accepts no link from an older binary, whatever the level
/// of its cluster is.
pub const PREVIOUS_FEATURE_LEVEL: u32 = 2;
/// The highest feature level that this binary supports.
pub const NEWEST_FEATURE_LEVEL: u32 = 3;
/// A feature level that adds nothing. The simulator gives a node this level in its [`Options`](crate::Options) to
/// imitate the next release. A real cluster must not use it, because that release will give the number a meaning.
pub const SYNTHETIC_FEATURE_LEVEL: u32 = NEWEST_FEATURE_LEVEL + 1;
