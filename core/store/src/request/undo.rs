//! The read request for the plan of an [undo](crate::undo).

use super::Keys;
use crate::codec::{Codec, Cursor, push_words};
use alloc::vec::Vec;
use iosdb_core::Revision;

/// The changes to revert.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Scope {
    pub first: Revision,
    /// Inclusive. `Revision(0)` stands for the current revision.
    pub last: Revision,
    /// Considers only each key's latest change in `first..=last`, and reverts it only if it is a deletion.
    pub deletions_only: bool,
    /// Also reverts changes of keys that have a lease, if the lease still exists. Keys of locks are always left alone.
    pub with_leases: bool,
}

impl Scope {
    /// All changes after `revision`.
    pub fn after(revision: Revision, with_leases: bool) -> Self {
        Self { first: Revision(revision.0.saturating_add(1)), last: Revision(0), deletions_only: false, with_leases }
    }
}

/// A request for one page of an undo's plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlanQuery<'a> {
    pub keys: Keys<'a>,
    pub scope: Scope,
}

impl<'a> Codec<'a> for PlanQuery<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        let Scope { first, last, deletions_only, with_leases } = self.scope;
        self.keys.encode(out);
        push_words(out, [first.0, last.0]);
        out.extend([deletions_only, with_leases].map(u8::from));
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        let keys = Keys::decode(input)?;
        let first = Revision(input.u64()?);
        let last = Revision(input.u64()?);
        Some(Self { keys, scope: Scope { first, last, deletions_only: input.flag()?, with_leases: input.flag()? } })
    }
}
