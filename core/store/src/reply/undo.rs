//! The plan of an [undo](crate::undo).

use crate::codec::{Codec, Cursor, List, push_bytes, push_words};
use alloc::vec::Vec;
use iosdb_core::{LeaseId, Revision};

/// One page of a plan. A plan has one step for each key that the undo would have to change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlanPage<'a> {
    /// May be empty even if more pages follow.
    pub steps: List<'a, Step<'a>>,
    /// The key at which the next page begins. `None` on the last page.
    pub next: Option<&'a [u8]>,
}

/// The part of a key's state that a write can restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Content<'a> {
    pub value: &'a [u8],
    pub lease: LeaseId,
}

/// The plan for one key whose current state differs from the state that it should have after the undo.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Step<'a> {
    pub key: &'a [u8],
    pub action: Action,
    /// `None` if the key should not exist.
    pub wanted: Option<Content<'a>>,
    /// The first bytes of the current value, if the key exists.
    pub replaced: Option<&'a [u8]>,
    /// The revision of the key's last write. If the key is absent, it has been absent at least since this revision.
    pub changed: Revision,
}

/// What an undo does with a key. `Restore` and `Delete` change the key. Every other variant is a reason to leave the
/// key alone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    Restore,
    Delete,
    /// The key has changed again after the changes to undo.
    Conflict,
    /// The key has or had a lease, and the undo does not include such keys.
    Leased,
    /// The lease that the restored key would need no longer exists.
    LeaseEnded,
    /// The key belongs to a lock, an election or a semaphore.
    Lock,
    TooLarge,
    /// The key exists in another state, and the revert only recreates missing keys. Members never send this action.
    Exists,
}

impl Action {
    const ALL: [Action; 8] = {
        use Action::*;
        [Restore, Delete, Conflict, Leased, LeaseEnded, Lock, TooLarge, Exists]
    };

    pub fn writes(self) -> bool {
        self.skip_reason().is_none()
    }

    pub fn name(self) -> &'static str {
        ["restore", "delete", "conflict", "leased", "lease-ended", "lock", "too-large", "exists"][self as usize]
    }

    /// The reason why the key is left alone, or `None` if the undo changes the key.
    pub fn skip_reason(self) -> Option<&'static str> {
        Some(match self {
            Action::Restore | Action::Delete => return None,
            Action::Conflict => "it has changed since",
            Action::Leased => "it has or had a lease",
            Action::LeaseEnded => "its lease has ended",
            Action::Lock => "it belongs to a lock, an election or a semaphore",
            Action::TooLarge => "its write exceeds a size limit",
            Action::Exists => "it exists, but has changed",
        })
    }
}

impl<'a> Codec<'a> for PlanPage<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_bytes(out, self.steps.bytes());
        self.next.encode(out);
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        Some(Self { steps: List::new(input.bytes()?), next: Codec::decode(input)? })
            .filter(|page| page.steps.is_valid())
    }
}

impl<'a> Codec<'a> for Content<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_bytes(out, self.value);
        self.lease.encode(out);
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        Some(Self { value: input.bytes()?, lease: LeaseId::decode(input)? })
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

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        let key = input.bytes()?;
        let action = *Action::ALL.get(usize::from(input.u8()?))?;
        let wanted = Codec::decode(input)?;
        let replaced = Codec::decode(input)?;
        Some(Self { key, action, wanted, replaced, changed: Revision(input.u64()?) })
    }
}
