//! The memory allocator (mimalloc), set to keep free memory for ten seconds. Only a large member uses huge pages.
//!
//! Under load a member's log grows until a snapshot replaces most of it. The freed memory is needed again within
//! seconds. By default mimalloc returns part of it to the system in the meantime, and the system must clear each page
//! before reuse. With 256 clients, the clearing took 5 % of the members' CPU time. Also, a virtual machine may
//! get its memory from the host on demand. A single page fault can then stall all clients for milliseconds.
//!
//! mimalloc purges (returns free memory to the system) only during allocator calls. So a background thread triggers
//! the purge. Without that thread, an idle member would keep free memory forever, for example after a compaction.
//!
//! mimalloc asks for transparent huge pages, which make a large heap faster. However, a single byte in use keeps a
//! whole page of 2 MiB resident, and each thread and each size of block touches other pages. That costs about 35 MiB,
//! which is more than all the data of a small cluster. So a member starts without huge pages, and the same background
//! thread enables them once the member has grown. Under heavy load that takes a few seconds. Some ARM64 kernels have
//! huge pages of 32 or 512 MiB. There the waste could exceed the memory budget, so huge pages stay disabled.

#![expect(unsafe_code, reason = "the allocator is controlled by functions in C")]

use libmimalloc_sys::{
    mi_collect, mi_option_allow_thp, mi_option_arena_purge_immediate_size, mi_option_arena_purge_mult,
    mi_option_purge_delay, mi_option_remap_threshold, mi_option_set_default,
};
use std::{
    ffi::c_long,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The purge delay in milliseconds. Under full load, a member takes several snapshots in this time.
const PURGE_DELAY_MS: c_long = 10_000;
/// A member with a smaller memory budget cannot afford to keep free memory for ten seconds, and uses the short delay.
pub const SMALL_BUDGET_BYTES: u64 = 1 << 30;
const SHORT_PURGE_DELAY_MS: c_long = 100;
/// The value of `mi_option_allow_thp` with which mimalloc purges any free range. By default it purges only whole huge
/// pages, even in a process that has none, so a fragmented heap would never shrink.
const PURGE_PARTS_OF_HUGE_PAGES: c_long = 1;
/// A block size that no member allocates.
const UNREACHABLE_BLOCK_KIB: c_long = 1 << 30;
const PURGE_INTERVAL: Duration = Duration::from_secs(1);
/// A member that uses more memory than this gets huge pages.
const HUGE_PAGES_FROM_BYTES: u64 = 128 << 20;
/// Huge pages are used only if they are at most this large.
const HUGE_PAGE_BYTES_MAX: u64 = 2 << 20;

/// Whether huge pages are disabled only until this process reaches [`HUGE_PAGES_FROM_BYTES`].
static AWAITS_HUGE_PAGES: AtomicBool = AtomicBool::new(false);

/// Keeps freed memory for [`PURGE_DELAY_MS`]. The environment variable `MIMALLOC_PURGE_DELAY` takes precedence.
pub fn keep_free_memory() {
    // SAFETY: each call stores a number that is valid for its option.
    unsafe {
        mi_option_set_default(mi_option_purge_delay, PURGE_DELAY_MS);
        // By default, mimalloc waits for a multiple of the delay.
        mi_option_set_default(mi_option_arena_purge_mult, 1);
        mi_option_set_default(mi_option_allow_thp, PURGE_PARTS_OF_HUGE_PAGES);
        // By default, a block of 32 MiB or more skips the delay, and the thread that frees it waits for the system.
        mi_option_set_default(mi_option_arena_purge_immediate_size, UNREACHABLE_BLOCK_KIB);
        mi_option_set_default(mi_option_remap_threshold, 0);
    }
}

/// Disables huge pages while this process is small. Only a member may call this, because child processes inherit the
/// setting. If the operator has disabled huge pages, they stay disabled.
pub fn avoid_huge_pages() {
    #[cfg(target_os = "linux")]
    if rustix::thread::transparent_huge_pages_are_disabled() == Ok(false) {
        AWAITS_HUGE_PAGES.store(rustix::thread::disable_transparent_huge_pages(true).is_ok(), Ordering::Relaxed);
    }
}

fn enable_huge_pages_if_large() {
    if AWAITS_HUGE_PAGES.load(Ordering::Relaxed) && iosdb_server::anonymous_bytes() > HUGE_PAGES_FROM_BYTES {
        AWAITS_HUGE_PAGES.store(false, Ordering::Relaxed);
        if huge_page_bytes().is_none_or(|bytes| bytes <= HUGE_PAGE_BYTES_MAX) {
            enable_huge_pages();
        }
    }
}

fn enable_huge_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(false) {
        tracing::warn!(%error, "huge pages stay disabled, so this member may be slower");
    }
}

/// The size of a transparent huge page, if the system reports it.
fn huge_page_bytes() -> Option<u64> {
    std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size").ok()?.trim().parse().ok()
}

/// Keeps freed memory for only [`SHORT_PURGE_DELAY_MS`], and never uses huge pages. This must be called before
/// [`run_purge_loop`] starts.
pub fn keep_free_memory_briefly() {
    AWAITS_HUGE_PAGES.store(false, Ordering::Relaxed);
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::warn!(%error, "huge pages stay enabled, so this member may need more memory");
    }
    // SAFETY: as in `keep_free_memory`.
    unsafe { mi_option_set_default(mi_option_purge_delay, SHORT_PURGE_DELAY_MS) };
}

/// Loops forever, and gives memory back to the system once the memory has been free for the purge delay. It does not
/// matter which thread freed the memory. Also enables huge pages once the process is large.
pub fn run_purge_loop() {
    loop {
        #[expect(clippy::disallowed_methods, reason = "this thread has nothing else to do")]
        std::thread::sleep(PURGE_INTERVAL);
        // SAFETY: any thread may call `mi_collect`, which touches only free memory.
        unsafe { mi_collect(false) };
        enable_huge_pages_if_large();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use libmimalloc_sys::mi_option_get;

    #[test]
    fn the_purge_delay_is_changed() {
        // SAFETY: the call reads a number.
        let get = || unsafe { mi_option_get(mi_option_purge_delay) };
        assert_ne!(get(), PURGE_DELAY_MS);
        keep_free_memory();
        assert_eq!(get(), PURGE_DELAY_MS);
    }
}
