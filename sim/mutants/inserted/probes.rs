//! Counts how often a run takes each side of a condition. In the scratch copy of `mutants sides`, this file becomes the
//! module `iosdb_core::probes`, together with the constant `SIDES`. A false side has the number after its true side.

use alloc::string::String;
use core::sync::atomic::{AtomicI32, Ordering::Relaxed};

static COUNTS: [AtomicI32; SIDES] = [const { AtomicI32::new(0) }; SIDES];

/// A worker has one thread, so this needs no costly atomic addition.
#[inline(always)]
pub fn add(side: usize, count: i32) {
    COUNTS[side].store(COUNTS[side].load(Relaxed).wrapping_add(count), Relaxed);
}

#[inline(always)]
pub fn test(side: usize, condition: bool) -> bool {
    add(side + !condition as usize, 1);
    condition
}

/// No code can be inserted where a `let` in a condition fails. So it counts as failed until `matched` says otherwise.
#[inline(always)]
pub fn attempt<T>(side: usize, value: T) -> T {
    add(side + 1, 1);
    value
}

#[inline(always)]
pub fn matched(side: usize) -> bool {
    add(side + 1, -1);
    test(side, true)
}

/// For each side, `1` if it was taken since the last call, otherwise `0`.
pub fn take() -> String {
    COUNTS.iter().map(|count| if count.swap(0, Relaxed) == 0 { '0' } else { '1' }).collect()
}
