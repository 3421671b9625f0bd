//! Measures the node's thread from outside. An allocator counts the bytes that the thread allocates, and the log events
//! with the target `steps` show where each step ends.

#![expect(unsafe_code, reason = "only an allocator can count what is allocated")]

use iosdb_net::clock::thread_cpu_time;
use mimalloc::MiMalloc;
use std::{
    alloc::{GlobalAlloc, Layout},
    cell::Cell,
    fmt,
    fs::File,
    os::unix::fs::FileExt,
    sync::{
        Mutex, Once,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::{filter::Targets, layer::Context, prelude::*};

/// What a request costs the node. Times are CPU time in nanoseconds.
#[derive(Clone, Copy, Default, Debug)]
pub struct Cost {
    pub step_time: u64,
    /// The most bytes that one step allocates, whether it frees them or not. This reveals copying without depending on
    /// a clock.
    pub step_bytes: u64,
    pub total_time: u64,
    /// The most bytes in use at once, including the state.
    pub peak_bytes: u64,
    /// How many more bytes are in use after the request than before it.
    pub retained_bytes: u64,
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = self.step_time / 1_000_000;
        let bytes = self.step_bytes >> 20;
        let peak = self.peak_bytes >> 20;
        write!(f, "step {time} ms and {bytes} MiB, peak {peak} MiB")
    }
}

static LIVE_BYTES: AtomicU64 = AtomicU64::new(0);
static PEAK_BYTES: AtomicU64 = AtomicU64::new(0);
static CURRENT_COST: Mutex<Option<Cost>> = Mutex::new(None);
/// The kernel's file `stat` for the node's thread.
static NODE_THREAD_STAT: Mutex<Option<File>> = Mutex::new(None);

thread_local! {
    /// Set only on a node's thread: the CPU time at which its current step began, and the bytes allocated since.
    static STEP: Cell<Option<(u64, u64)>> = const { Cell::new(None) };
}

/// Counts the node's allocations. A marker byte after each block says whether the node's thread allocated it, because
/// another thread may free it.
struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: each block comes from `MiMalloc` and is returned to it with the same layout, which includes the marker byte.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let size = layout.size();
        let step = STEP.get();
        let Ok(marked) = Layout::from_size_align(size + 1, layout.align()) else { return std::ptr::null_mut() };
        if let Some((start, bytes)) = step {
            STEP.set(Some((start, bytes + size as u64)));
            PEAK_BYTES.fetch_max(LIVE_BYTES.fetch_add(size as u64, Relaxed) + size as u64, Relaxed);
        }
        // SAFETY: the layout is not empty, and the marker is its last byte.
        unsafe {
            let block = MiMalloc.alloc(marked);
            if !block.is_null() {
                *block.add(size) = u8::from(step.is_some());
            }
            block
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let size = layout.size();
        // SAFETY: `alloc` has checked this layout, and written the marker.
        unsafe {
            if *block.add(size) == 1 {
                LIVE_BYTES.fetch_sub(size as u64, Relaxed);
            }
            MiMalloc.dealloc(block, Layout::from_size_align_unchecked(size + 1, layout.align()));
        }
    }
}

/// Receives the log event at the end of each step, and adds the step to the current measurement.
struct StepRecorder;

impl<S: Subscriber> tracing_subscriber::Layer<S> for StepRecorder {
    fn on_event(&self, _: &Event<'_>, _: Context<'_, S>) {
        let now = thread_cpu_time().0;
        let Some((start, bytes)) = STEP.replace(Some((now, 0))) else {
            *NODE_THREAD_STAT.lock().unwrap() = Some(File::open("/proc/thread-self/stat").unwrap());
            return;
        };
        if let Some(cost) = &mut *CURRENT_COST.lock().unwrap() {
            cost.step_time = cost.step_time.max(now - start);
            cost.step_bytes = cost.step_bytes.max(bytes);
            cost.total_time += now - start;
        }
    }
}

/// Call this before a node starts. Only one node may run at a time.
pub fn install() {
    static ONCE: Once = Once::new();
    let targets = Targets::new().with_target("steps", Level::TRACE);
    ONCE.call_once(|| tracing_subscriber::registry().with(StepRecorder).with(targets).init());
}

/// Whether the node's thread sleeps, waiting for input. Bytes on the loopback interface wake it before the sender's
/// `write` returns, so a sleeping node has no unread input.
pub fn is_node_idle() -> bool {
    let mut text = [0; 48];
    NODE_THREAD_STAT
        .lock()
        .unwrap()
        .as_ref()
        .expect("the node logs its steps")
        .read_at(&mut text, 0)
        .expect("the node is alive");
    String::from_utf8_lossy(&text).contains(") S ")
}

/// Blocks the node at the end of its next step while `send` runs, so that everything which `send` sends arrives
/// together.
pub fn with_node_blocked<T>(send: impl FnOnce() -> T) -> T {
    let _held = CURRENT_COST.lock().unwrap();
    send()
}

pub fn live_bytes() -> u64 {
    LIVE_BYTES.load(Relaxed)
}

pub fn measure(work: impl FnOnce()) -> Cost {
    let live = live_bytes();
    PEAK_BYTES.store(live, Relaxed);
    *CURRENT_COST.lock().unwrap() = Some(Cost::default());
    work();
    let cost = CURRENT_COST.lock().unwrap().take().unwrap();
    Cost { peak_bytes: PEAK_BYTES.load(Relaxed), retained_bytes: live_bytes().saturating_sub(live), ..cost }
}
