//! The role of a member: whether it counts in quorums, and how much it is wanted as the leader.

use alloc::{format, string::String};
use core::{fmt, str::FromStr};
use serde::{Deserialize, Serialize};

/// Roles are ordered best first: of two members, the one with the lesser role should lead. A member of any role holds
/// the data and serves every request.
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
    pub const ALL: [ConfiguredRole; 4] =
        [ConfiguredRole::Preferred, ConfiguredRole::Voter, ConfiguredRole::Tiebreaker, ConfiguredRole::Reader];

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
    pub role: ConfiguredRole,
    /// Empty if the member has none.
    pub zone: String,
}

impl Placement {
    pub fn zone(&self) -> Option<&str> {
        Some(self.zone.as_str()).filter(|zone| !zone.is_empty())
    }

    /// What a member does now, with its role unless that is obvious: `leader (preferred)`.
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
