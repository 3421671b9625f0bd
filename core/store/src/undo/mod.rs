//! Undo: new writes that give keys an earlier state.
//!
//! A plan is a list of [`Step`]s in the order of their keys. A [`Planner`] reads it from the history, and a [`Merge`]
//! computes it from another store. An [`Applier`] writes one page of it. None of them has a clock or a connection: a
//! driver sends their `request`, and passes the reply back. After a failure or an unknown outcome, the driver sends the
//! same request again. So `ios`, the gateway and the simulator run the same code.
//!
//! Each write has the condition that its key has not changed since the plan. A write changes its key, so a repeated or
//! delayed request has no further effect.

mod applier;
mod merge;
mod planner;
#[cfg(test)]
mod tests;

pub use applier::{Applier, BATCH_BYTES_MAX};
pub use merge::{Merge, Side};
pub use planner::Planner;

use crate::{
    Codec, Cursor, Keys, List, Pair,
    codec::{push_bytes, push_words},
    locks::claim_of,
};
use alloc::vec::Vec;
use iosdb_core::{LeaseId, Revision};

/// A step has this many bytes of the value that it replaces.
pub const REPLACED_BYTES_MAX: usize = 64;

/// The changes to take back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Scope {
    pub first: Revision,
    /// Inclusive. `Revision(0)` is the current revision.
    pub last: Revision,
    /// Takes back only the last change of each key within the revisions, and only if it is a deletion.
    pub deletions_only: bool,
    /// Includes keys whose lease exists, except those of locks.
    pub with_leases: bool,
}

impl Scope {
    /// All changes after `revision`.
    pub fn after(revision: Revision, with_leases: bool) -> Self {
        Self { first: Revision(revision.0.saturating_add(1)), last: Revision(0), deletions_only: false, with_leases }
    }
}

/// A read of one page of a plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlanQuery<'a> {
    pub keys: Keys<'a>,
    pub scope: Scope,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlanPage<'a> {
    /// May be empty even if more pages follow.
    pub steps: List<'a, Step<'a>>,
    /// The key at which to continue.
    pub next: Option<&'a [u8]>,
}

/// The part of an entry that a write can restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Content<'a> {
    pub value: &'a [u8],
    pub lease: LeaseId,
}

/// A key whose state differs from the wanted one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Step<'a> {
    pub key: &'a [u8],
    pub action: Action,
    /// `None` if the key should not exist.
    pub wanted: Option<Content<'a>>,
    /// The start of the current value, if the key exists.
    pub replaced: Option<&'a [u8]>,
    /// The revision of the key's last write. For an absent key, a revision since which it is absent.
    pub changed: Revision,
}

/// What happens to a key. All but the first two leave it alone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    Restore,
    Delete,
    Conflict,
    Leased,
    LeaseEnded,
    Lock,
    TooLarge,
}

impl Action {
    const ALL: [Action; 7] = {
        use Action::*;
        [Restore, Delete, Conflict, Leased, LeaseEnded, Lock, TooLarge]
    };

    pub fn writes(self) -> bool {
        self.obstacle().is_none()
    }

    pub fn name(self) -> &'static str {
        ["restore", "delete", "conflict", "leased", "lease-ended", "lock", "too-large"][self as usize]
    }

    /// Why the key is left alone.
    pub fn obstacle(self) -> Option<&'static str> {
        Some(match self {
            Action::Restore | Action::Delete => return None,
            Action::Conflict => "it has changed since",
            Action::Leased => "it has or had a lease",
            Action::LeaseEnded => "its lease has ended",
            Action::Lock => "it belongs to a lock, an election or a semaphore",
            Action::TooLarge => "its write exceeds a size limit",
        })
    }
}

/// The number of steps of each kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    pub restored: u64,
    pub deleted: u64,
    pub conflicts: u64,
    pub leased: u64,
    pub too_large: u64,
}

impl Counts {
    pub fn add(&mut self, action: Action) {
        *match action {
            Action::Restore => &mut self.restored,
            Action::Delete => &mut self.deleted,
            Action::Conflict => &mut self.conflicts,
            Action::Leased | Action::LeaseEnded | Action::Lock => &mut self.leased,
            Action::TooLarge => &mut self.too_large,
        } += 1;
    }

    pub fn written(&self) -> u64 {
        self.restored + self.deleted
    }

    pub fn left_alone(&self) -> u64 {
        self.conflicts + self.leased + self.too_large
    }
}

/// The facts about one key that decide its step.
pub(crate) struct Candidate<'a> {
    pub key: &'a [u8],
    pub wanted: Option<Pair<'a>>,
    pub current: Option<Pair<'a>>,
    pub changed: Revision,
    pub has_newer_change: bool,
}

impl<'a> Candidate<'a> {
    /// `None` if the key has the wanted state.
    pub fn step(&self, with_leases: bool, is_alive: impl Fn(LeaseId) -> bool) -> Option<Step<'a>> {
        let content = |pair: Pair<'a>| Content { value: pair.value, lease: pair.metadata.lease };
        let (wanted, current) = (self.wanted.map(content), self.current.map(content));
        let lease_of = |content: Option<Content<'_>>| content.map(|it| it.lease).filter(|it| *it != LeaseId::NONE);
        let leases = || lease_of(wanted).into_iter().chain(lease_of(current));
        let action = if wanted == current {
            return None;
        } else if leases().any(|lease| claim_of(self.key, lease).is_some()) {
            Action::Lock
        } else if self.has_newer_change {
            Action::Conflict
        } else if lease_of(wanted).is_some_and(|lease| !is_alive(lease)) {
            Action::LeaseEnded
        } else if leases().next().is_some() && !with_leases {
            Action::Leased
        } else if wanted.is_some() {
            Action::Restore
        } else {
            Action::Delete
        };
        let replaced = current.map(|it| &it.value[..it.value.len().min(REPLACED_BYTES_MAX)]);
        Some(Step { key: self.key, action, wanted, replaced, changed: self.changed })
    }
}

impl<'a> Codec<'a> for PlanQuery<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        let Scope { first, last, deletions_only, with_leases } = self.scope;
        self.keys.encode(out);
        push_words(out, [first.0, last.0]);
        out.extend([deletions_only, with_leases].map(u8::from));
    }

    fn decode(from: &mut Cursor<'a>) -> Option<Self> {
        let (keys, first, last) = (Keys::decode(from)?, Revision(from.u64()?), Revision(from.u64()?));
        Some(Self { keys, scope: Scope { first, last, deletions_only: from.flag()?, with_leases: from.flag()? } })
    }
}

impl<'a> Codec<'a> for PlanPage<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_bytes(out, self.steps.bytes());
        self.next.encode(out);
    }

    fn decode(from: &mut Cursor<'a>) -> Option<Self> {
        Some(Self { steps: List::new(from.bytes()?), next: Codec::decode(from)? }).filter(|it| it.steps.is_valid())
    }
}

impl<'a> Codec<'a> for Content<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_bytes(out, self.value);
        self.lease.encode(out);
    }

    fn decode(from: &mut Cursor<'a>) -> Option<Self> {
        Some(Self { value: from.bytes()?, lease: LeaseId::decode(from)? })
    }
}

impl<'a> Codec<'a> for Step<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_bytes(out, self.key);
        out.push(self.action as u8);
        self.wanted.encode(out);
        self.replaced.encode(out);
        push_words(out, [self.changed.0]);
    }

    fn decode(from: &mut Cursor<'a>) -> Option<Self> {
        let (key, action) = (from.bytes()?, *Action::ALL.get(usize::from(from.u8()?))?);
        let (wanted, replaced) = (Codec::decode(from)?, Codec::decode(from)?);
        Some(Self { key, action, wanted, replaced, changed: Revision(from.u64()?) })
    }
}
