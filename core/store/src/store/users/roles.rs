//! Roles, and the check whether a set of roles covers a key range.

use crate::{
    Keys,
    auth::{Allow, Permission},
};
use alloc::vec::Vec;
use iosdb_core::service::KeyRange;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<Permission>", into = "Vec<Permission>")]
pub(super) struct Role {
    /// The permissions, sorted by their keys.
    pub permissions: Vec<Permission>,
    pub readable: Intervals,
    pub writable: Intervals,
}

impl From<Vec<Permission>> for Role {
    fn from(permissions: Vec<Permission>) -> Self {
        // A key is readable by every permission except a write-only one, and writable by all except a read-only one.
        let intervals_except =
            |excluded| Intervals::of(permissions.iter().filter(|permission| permission.allow != excluded));
        Self { readable: intervals_except(Allow::Write), writable: intervals_except(Allow::Read), permissions }
    }
}

impl From<Role> for Vec<Permission> {
    fn from(role: Role) -> Self {
        role.permissions
    }
}

/// Sorted, disjoint and non-adjacent key intervals.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Intervals(Vec<KeyRange>);

impl Intervals {
    fn of<'p>(permissions: impl Iterator<Item = &'p Permission>) -> Self {
        let mut ranges: Vec<KeyRange> = permissions.map(|permission| permission.keys().into()).collect();
        ranges.sort();
        ranges.dedup_by(|next, merged| {
            let touches = merged.end.as_ref().is_none_or(|end| next.first <= *end);
            if touches {
                merged.end =
                    merged.end.take().zip(next.end.take()).map(|(merged_end, next_end)| merged_end.max(next_end));
            }
            touches
        });
        Self(ranges)
    }

    /// The interval that contains `key`.
    pub fn containing(&self, key: &[u8]) -> Option<&KeyRange> {
        let range = self.0[..self.0.partition_point(|range| range.first[..] <= *key)].last()?;
        range.end.as_ref().is_none_or(|end| *key < end[..]).then_some(range)
    }
}

/// Whether every key in `keys` is in an interval of some role. For an empty range, only the lower bound is checked.
/// `interval_of` finds an interval that contains a key.
pub(super) fn covers<'r>(keys: Keys<'_>, interval_of: impl Fn(&[u8]) -> Option<&'r KeyRange>) -> bool {
    let mut from = keys.first();
    // The loop terminates: `from` strictly increases, so each interval is found at most once.
    while let Some(range) = interval_of(from) {
        match (keys, range.end.as_deref()) {
            (_, None) | (Keys::One(_), _) => return true,
            (Keys::Between(_, keys_end), Some(end)) if keys_end <= end => return true,
            (Keys::Between(..) | Keys::From(_), Some(end)) => from = end,
        }
    }
    false
}
