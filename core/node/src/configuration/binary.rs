//! The programs that members run, for a service that its author changes. The [level](super::feature_level) does the same for
//! Ios itself.
//!
//! A member that cannot execute a committed command has to stop. So such a command must stay out of the log:
//! 1. Each member announces its [`BinaryInfo`] in `Hello`.
//! 2. The leader logs the programs with the [capacities](super::capacity). So a later leader knows the program of a
//!    member that is down, and such a member blocks only what it lacks.
//! 3. Before the leader proposes a command, the service [compares](crate::service::Service::admit) it with all
//!    programs.
//!
//! The cluster's [version](crate::service::Service::version) is part of the service's state, and a command raises it.
//! So it changes at one place in the log, and whatever keeps the state keeps the version.
//!
//! # Why a wrong belief loses nothing
//! The leader's knowledge may be out of date, because a member may be downgraded at any time. That member then meets a
//! command or a snapshot that it cannot read, or a peer that refuses its version. In each case it stops, which is a
//! crash. Until then it has only stored and voted on bytes, which needs no knowledge of the service.

use crate::ids::NodeId;
use alloc::collections::{BTreeMap, BTreeSet};
use serde::{Deserialize, Serialize};

/// What the program of a member can execute.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BinaryInfo {
    /// The newest version of the service that it knows.
    pub version: u32,
    /// Hashes of the names that its commands may contain. Only the service knows their meaning.
    pub names: BTreeSet<u64>,
}

impl BinaryInfo {
    /// A `Hello` must be small, because its sender is not known yet. A name takes up to 10 bytes.
    pub const NAMES_MAX: usize = 2048;
}

/// The last known program of each voter and learner. `None` for a voter that no leader has ever heard.
pub type MemberBinaries<'a> = BTreeMap<NodeId, Option<&'a BinaryInfo>>;

/// The versions of a service in a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Versions {
    /// The version by which commands are executed.
    pub cluster: u32,
    /// The newest version that each voter and learner knew when it was last heard.
    pub members: BTreeMap<NodeId, u32>,
}
