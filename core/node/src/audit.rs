//! An audit recomputes incrementally maintained counters and indexes, and compares the results with the stored values.
//!
//! A counter that misses a decrement has no visible effect until it reaches a limit, which may take weeks. An audit
//! finds such a leak at once. An audit takes time in proportion to the size of the state, so it is meant for tests of a
//! service or a driver. See [`Node::audit`](crate::Node::audit) and [`crate::service::Integrity::audit`].

use alloc::{format, string::String};
use core::fmt;

/// The first contradiction that an audit has found.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Inconsistency(pub String);

pub type AuditResult = Result<(), Inconsistency>;

/// Compares a stored value with the value that was computed from scratch.
pub fn compare<T: PartialEq + fmt::Debug>(name: &str, stored: T, computed: T) -> AuditResult {
    if stored == computed { Ok(()) } else { Err(Inconsistency(format!("{name}: {stored:?} instead of {computed:?}"))) }
}

/// Fails with `problem` if an invariant is not satisfied.
pub fn require(is_satisfied: bool, problem: &str) -> AuditResult {
    if is_satisfied { Ok(()) } else { Err(Inconsistency(problem.into())) }
}
