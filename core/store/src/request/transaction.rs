//! The conditions of a transaction, and a builder for transactions.

use super::{Keys, Operation, Part, Range};
use crate::codec::{Codec, Cursor, List, push_bytes, push_numbers};
use alloc::vec::Vec;
use iosdb_core::{LeaseId, Revision};

/// A condition that must hold for every key in an interval. If the interval has no keys, the condition is checked
/// once, as if for a key whose version, revisions and lease are all 0. A condition on the value then always fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Compare<'a> {
    pub keys: Keys<'a>,
    pub relation: Relation,
    pub target: Target<'a>,
}

/// How a field of the stored key must compare with the value in a condition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Relation {
    /// The stored field equals the given value.
    Equal,
    /// The stored field differs from the given value.
    NotEqual,
    /// The stored field is less than the given value.
    Less,
    /// The stored field is greater than the given value.
    Greater,
}

/// A field of an entry, and what to compare it with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target<'a> {
    Value(&'a [u8]),
    Version(u64),
    Created(Revision),
    Modified(Revision),
    Lease(LeaseId),
    /// Like `Modified`, but a deletion also counts as a change. If the condition names a single key and that key was
    /// deleted, the revision of the deletion is compared, as long as compaction has not removed the deletion.
    Changed(Revision),
}

impl<'a> Compare<'a> {
    /// The condition that the key has this value.
    pub const fn value(key: &'a [u8], value: &'a [u8]) -> Self {
        Self { keys: Keys::One(key), relation: Relation::Equal, target: Target::Value(value) }
    }

    /// The condition that the key does not exist.
    pub const fn absent(key: &'a [u8]) -> Self {
        Self { keys: Keys::One(key), relation: Relation::Equal, target: Target::Version(0) }
    }

    /// The condition that the key exists.
    pub const fn present(key: &'a [u8]) -> Self {
        Self { relation: Relation::Greater, ..Self::absent(key) }
    }
}

impl<'a> Codec<'a> for Compare<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.keys.encode(out);
        out.push(self.relation as u8);
        match self.target {
            Target::Value(value) => {
                out.push(0);
                push_bytes(out, value);
            }
            Target::Version(number) => push_numbers(out, 1, [number]),
            Target::Created(revision) => push_numbers(out, 2, [revision.0]),
            Target::Modified(revision) => push_numbers(out, 3, [revision.0]),
            Target::Lease(lease) => push_numbers(out, 4, [lease.0]),
            Target::Changed(revision) => push_numbers(out, 5, [revision.0]),
        }
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        let keys = Keys::decode(input)?;
        let relations = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
        let relation = *relations.get(usize::from(input.u8()?))?;
        let target = match input.u8()? {
            0 => Target::Value(input.bytes()?),
            1 => Target::Version(input.u64()?),
            2 => Target::Created(Revision(input.u64()?)),
            3 => Target::Modified(Revision(input.u64()?)),
            4 => Target::Lease(LeaseId(input.u64()?)),
            5 => Target::Changed(Revision(input.u64()?)),
            _ => return None,
        };
        Some(Compare { keys, relation, target })
    }
}

/// A transaction builder. It owns the encoded lists that [`Operation::If`] refers to.
#[derive(Clone, Default, Debug)]
pub struct Transaction {
    compares: Vec<u8>,
    then: Vec<u8>,
    otherwise: Vec<u8>,
}

impl Transaction {
    /// Adds a condition. The `then` branch runs only if all conditions hold.
    pub fn when(mut self, compare: Compare<'_>) -> Self {
        compare.encode(&mut self.compares);
        self
    }

    /// Adds an operation that runs if all conditions hold.
    pub fn then(mut self, operation: Operation<'_>) -> Self {
        operation.encode(&mut self.then);
        self
    }

    /// Adds an operation that runs if any condition fails.
    pub fn otherwise(mut self, operation: Operation<'_>) -> Self {
        operation.encode(&mut self.otherwise);
        self
    }

    /// Writes `value` if the key's current value is `expected`, where `None` means that the key is absent. Otherwise
    /// nothing changes, and the outcome shows the key with its revisions, but without its value.
    pub fn compare_and_set(key: &[u8], expected: Option<&[u8]>, value: &[u8]) -> Self {
        let compare = expected.map_or(Compare::absent(key), |expected| Compare::value(key, expected));
        let current = Operation::Range(Range { part: Part::Keys, ..Range::new(Keys::One(key)) });
        Self::default().when(compare).then(Operation::put(key, value)).otherwise(current)
    }

    pub fn operation(&self) -> Operation<'_> {
        Operation::If {
            compares: List::new(&self.compares),
            then: List::new(&self.then),
            otherwise: List::new(&self.otherwise),
        }
    }
}
