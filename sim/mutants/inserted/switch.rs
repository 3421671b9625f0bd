//! The run-time switches of mutants and planted bugs. Both are built in a scratch copy of the workspace, where this
//! file becomes the module `iosdb_core::mutant`.
//!
//! The environment variable `IOS_MUTANT` holds the number of the active mutant, or `survey`. A *survey* is a run in
//! which no mutant is active (it is unrelated to the surveys among members). In a survey, each switch records whether
//! it is reached, and how often its mutant would *infect* the run, that is, change a value.

extern crate std;

use core::ops::{Add, Sub};
use std::{
    format,
    io::Write,
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    vec::Vec,
};

const SURVEY: u32 = u32::MAX - 1;
/// The value of `MODE` until `IOS_MUTANT` has been read.
const UNREAD: u32 = u32::MAX;
const MUTANTS_MAX: usize = 1 << 14;

/// The number of the active mutant, or `SURVEY`, or `UNREAD`.
static MODE: AtomicU32 = AtomicU32::new(UNREAD);
/// For each mutant: 0 if it was not reached, otherwise 1 plus the number of infections.
static COUNTS: [AtomicU64; MUTANTS_MAX] = [const { AtomicU64::new(0) }; MUTANTS_MAX];

/// Whether the mutant is active. `is_infecting` is false if the mutant is known to give the original value here.
#[inline]
pub fn is_active(mutant: u32, is_infecting: bool) -> bool {
    let mode = MODE.load(Relaxed);
    if mode < SURVEY { mode == mutant } else { init_or_count(mutant, is_infecting) }
}

/// The slow path of `is_active`: reads the mode on the first call, and counts infections in a survey.
#[cold]
fn init_or_count(mutant: u32, is_infecting: bool) -> bool {
    if MODE.load(Relaxed) == UNREAD {
        let mode = std::env::var("IOS_MUTANT").expect("IOS_MUTANT is set");
        MODE.store(
            if mode == "survey" { SURVEY } else { mode.parse().expect("IOS_MUTANT is `survey` or a number") },
            Relaxed,
        );
        return is_active(mutant, is_infecting);
    }
    let before = COUNTS[mutant as usize].load(Relaxed);
    COUNTS[mutant as usize].store(before.max(1) + u64::from(is_infecting), Relaxed);
    // A crate's tests do not call `take_counts`, so each mutant's first infection is written to a file at once.
    if is_infecting
        && before <= 1
        && let Some(path) = std::env::var_os("IOS_MUTANT_LOG")
    {
        let mut log = std::fs::File::options().append(true).open(path).expect("the log exists");
        log.write_all(format!("{mutant}\n").as_bytes()).expect("the log is writable");
    }
    false
}

/// The mutants that were reached since the last call, with their numbers of infections.
pub fn take_counts() -> Vec<(usize, u64)> {
    let reached = COUNTS.iter().enumerate().filter(|(_, count)| count.load(Relaxed) > 0);
    reached.map(|(mutant, count)| (mutant, count.swap(0, Relaxed) - 1)).collect()
}

#[inline]
fn choose<T: PartialEq>(mutant: u32, original: T, mutated: T) -> T {
    if is_active(mutant, original != mutated) { mutated } else { original }
}

#[inline]
pub fn force(mutant: u32, original: bool, constant: bool) -> bool {
    choose(mutant, original, constant)
}

#[inline]
pub fn negate(mutant: u32, original: bool) -> bool {
    choose(mutant, original, !original)
}

#[inline]
pub fn less<A: PartialOrd<B> + ?Sized, B: ?Sized>(mutant: u32, left: &A, right: &B, or_equal: bool) -> bool {
    if left == right { negate(mutant, or_equal) } else { choose(mutant, left < right, left < right) }
}

#[inline]
pub fn greater<A: PartialOrd<B> + ?Sized, B: ?Sized>(mutant: u32, left: &A, right: &B, or_equal: bool) -> bool {
    !less(mutant, left, right, !or_equal)
}

#[inline]
pub fn min<T: Ord>(mutant: u32, left: T, right: T) -> T {
    if is_active(mutant, left != right) { left.max(right) } else { left.min(right) }
}

#[inline]
pub fn max<T: Ord>(mutant: u32, left: T, right: T) -> T {
    if is_active(mutant, left != right) { left.min(right) } else { left.max(right) }
}

#[inline]
pub fn add<A: Add<B, Output = A> + Sub<B, Output = A>, B>(mutant: u32, left: A, right: B) -> A {
    if is_active(mutant, true) { left - right } else { left + right }
}

#[inline]
pub fn subtract<A: Add<B, Output = A> + Sub<B, Output = A>, B>(mutant: u32, left: A, right: B) -> A {
    if is_active(mutant, true) { left + right } else { left - right }
}

/// The mutant subtracts one. Zero stays zero, because a mutant that overflowed would be too easy to catch.
#[inline]
pub fn decrement<T: Sub<Output = T> + From<u8> + PartialEq>(mutant: u32, original: T) -> T {
    let is_nonzero = original != T::from(0);
    if is_active(mutant, is_nonzero) && is_nonzero { original - T::from(1) } else { original }
}
