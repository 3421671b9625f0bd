//! The memory allocator (mimalloc), set to keep free memory for ten seconds.
//!
//! Under load a member's log grows until a snapshot replaces most of it. The freed memory is needed again within
//! seconds. By default mimalloc returns part of it to the system in the meantime, and the system must clear each page
//! before reuse. With 256 clients, the clearing took 5 % of the members' CPU time. Also, a virtual machine may
//! get its memory from the host on demand. A single page fault can then stall all clients for milliseconds.
//!
//! mimalloc purges (returns free memory to the system) only during allocator calls. So a background thread triggers
//! the purge. Without that thread, an idle member would keep free memory forever, for example after a compaction.

#![expect(unsafe_code, reason = "the allocator is controlled by functions in C")]

use libmimalloc_sys::{mi_collect, mi_option_set_default, mi_option_t, mi_thread_init};
use std::{ffi::c_long, time::Duration};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of mimalloc's option `mi_option_purge_delay`. The Rust bindings have no constant for this option.
const PURGE_DELAY_OPTION: mi_option_t = 15;

/// The purge delay in milliseconds. Under full load, a member takes several snapshots in this time.
const PURGE_DELAY_MS: c_long = 10_000;
/// A member with a smaller memory budget cannot afford to keep free memory for ten seconds, and uses the short delay.
pub const SMALL_BUDGET_BYTES: u64 = 1 << 30;
const SHORT_PURGE_DELAY_MS: c_long = 100;
const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps freed memory for [`PURGE_DELAY_MS`]. The environment variable `MIMALLOC_PURGE_DELAY` takes precedence.
pub fn keep_free_memory() {
    // SAFETY: the call stores a number, and every delay is valid.
    unsafe { mi_option_set_default(PURGE_DELAY_OPTION, PURGE_DELAY_MS) };
}

/// Keeps freed memory for only [`SHORT_PURGE_DELAY_MS`]. Also disables huge pages, because a single byte in use keeps a
/// whole page of 2 MiB resident.
pub fn keep_free_memory_briefly() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::warn!(%error, "huge pages stay enabled, so this member may need more memory");
    }
    // SAFETY: as in `keep_free_memory`.
    unsafe { mi_option_set_default(PURGE_DELAY_OPTION, SHORT_PURGE_DELAY_MS) };
}

/// Loops forever, and gives memory back to the system once the memory has been free for the purge delay. It does not
/// matter which thread freed the memory.
pub fn run_purge_loop() {
    // Without this call, `mi_collect` does nothing on a thread that has never allocated.
    // SAFETY: any thread may call `mi_thread_init`, any number of times.
    unsafe { mi_thread_init() };
    loop {
        #[expect(clippy::disallowed_methods, reason = "this thread has nothing else to do")]
        std::thread::sleep(PURGE_INTERVAL);
        // SAFETY: any thread may call `mi_collect`, which touches only free memory.
        unsafe { mi_collect(false) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use libmimalloc_sys::mi_option_get;

    #[test]
    fn purge_delay_constant_matches_mimalloc() {
        // SAFETY: the call reads a number.
        let get = || unsafe { mi_option_get(PURGE_DELAY_OPTION) };
        assert_eq!(get(), 1000, "only the purge delay has this default");
        keep_free_memory();
        assert_eq!(get(), PURGE_DELAY_MS);
    }
}
