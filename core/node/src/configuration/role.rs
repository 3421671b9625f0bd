//! The configured role of a member: whether it counts in quorums, and its priority for leadership.

use alloc::{format, string::String};
use core::{fmt, str::FromStr};
use serde::{Deserialize, Serialize};

/// The role that an operator has given to a member. Roles are ordered by priority: of two members, the one whose role
/// compares as less should lead. A member of any role holds the data and serves every request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum ConfiguredRole {
    /// Leads whenever it can.
    Preferred,
    /// Leads if no preferred member can.
    #[default]
    Voter,
    /// Counts in quorums, but leads only until another member can.
    Tiebreaker,
    /// Counts in no quorum, and never starts an election.
    Reader,
}

impl ConfiguredRole {
    /// All roles, in order of priority.
    pub const ALL: [ConfiguredRole; 4] =
        [ConfiguredRole::Preferred, ConfiguredRole::Voter, ConfiguredRole::Tiebreaker, ConfiguredRole::Reader];

    /// The name of the role in commands and configuration files, such as `preferred`.
    pub fn name(self) -> &'static str {
        match self {
            ConfiguredRole::Preferred => "preferred",
            ConfiguredRole::Voter => "voter",
            ConfiguredRole::Tiebreaker => "tiebreaker",
            ConfiguredRole::Reader => "reader",
        }
    }
}

impl fmt::Display for ConfiguredRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for ConfiguredRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let role = ConfiguredRole::ALL.into_iter().find(|role| role.name() == text);
        role.ok_or_else(|| format!("\"{text}\" is not a role; write preferred, voter, tiebreaker or reader"))
    }
}

/// The role and the zone of a member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Placement {
    /// The configured role of the member.
    pub role: ConfiguredRole,
    /// The zone of the member; empty if it has none.
    pub zone: String,
}

impl Placement {
    /// The zone of the member, if it has one.
    pub fn zone(&self) -> Option<&str> {
        Some(self.zone.as_str()).filter(|zone| !zone.is_empty())
    }

    /// Appends the role to the member's current `state`, as in `leader (preferred)`. The role is omitted if it is the
    /// default, or has the same name as the state.
    pub fn qualify(&self, state: &str) -> String {
        let is_obvious = self.role == Default::default() || self.role.name() == state;
        if is_obvious { state.into() } else { format!("{state} ({})", self.role) }
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the role {}", self.role)?;
        self.zone().map_or(Ok(()), |zone| write!(f, " in the zone {zone}"))
    }
}
