//! Tracks which binary each member runs, so that the author of a service can change that service in a rolling upgrade.
//! The [feature level](super::feature_level) does the same for Ios itself.
//!
//! A member that cannot execute a committed command has to stop. So such a command must stay out of the log:
//! 1. Each member announces its [`BinaryInfo`] in `Hello`.
//! 2. The leader logs the members' [`BinaryInfo`]s together with the [capacities](super::capacity). So a later leader
//!    knows the binary of a member that is down, and such a member blocks only the commands that its binary cannot
//!    execute.
//! 3. Before the leader proposes a command, the service [checks](crate::service::Service::admit) that all binaries can
//!    execute it.
//!
//! The cluster's [version](crate::service::Service::version) is part of the service's state, and a command raises it.
//! So the version changes at one index of the log, and every snapshot or backup of the state includes it.
//!
//! # Why outdated information loses no data
//! The leader's knowledge may be out of date, because a member may be downgraded at any time. That member then meets a
//! command or a snapshot that it cannot read, or a peer that rejects its version. In each case the member stops, which
//! the protocol tolerates like any crash. Until then it has only stored and voted on bytes, which needs no knowledge of
//! the service.

use crate::ids::NodeId;
use alloc::collections::{BTreeMap, BTreeSet};
use serde::{Deserialize, Serialize};

/// What the binary of a member can execute.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BinaryInfo {
    /// The newest version of the service that the binary supports.
    pub version: u32,
    /// Hashes of the names that the binary understands in commands. Only the service knows their meaning.
    pub names: BTreeSet<u64>,
}

impl BinaryInfo {
    /// The maximum number of `names`, each of which takes up to 10 bytes. They are limited because a `Hello` must be
    /// small: it arrives before its sender is verified.
    pub const NAMES_MAX: usize = 2048;
}

/// The last known binary of each voter and learner. `None` for a voter from which no leader has ever received a
/// `Hello`.
pub type MemberBinaries<'a> = BTreeMap<NodeId, Option<&'a BinaryInfo>>;

/// The versions of a service in a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Versions {
    /// The version by which commands are executed.
    pub cluster: u32,
    /// The newest version that each voter and learner supported when it last announced its binary.
    pub members: BTreeMap<NodeId, u32>,
}
