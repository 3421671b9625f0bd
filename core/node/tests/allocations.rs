//! Tests of memory usage: a receiver's allocations are bounded by the bytes actually received, no matter what the
//! length fields claim. Healthy links and members allocate almost nothing.
//!
//! Each tier (default and nightly) has a single test here, because the counting allocator covers all threads of the
//! process.

#![expect(unsafe_code, reason = "only an allocator can count what is allocated")]

#[path = "../benches/agreement/clusters.rs"]
mod clusters;

use bytes::Bytes;
use clusters::{NodeCluster, ReplicaCluster};
use iosdb_core::{
    Batch, BatchBuilder, Command, Index, Nanos, NodeId, Sequence, SessionId, Time, Timestamp, View,
    message::{Body, ClientRequest, PeerMessage},
    wire::{Encoder, FrameReader, Framed, HEAD_LEN, MAGIC, PayloadArena, VERSION, checksum},
};
use std::{
    alloc::{GlobalAlloc, Layout, System},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

struct CountingAllocator;

static LIVE_BYTES: AtomicUsize = AtomicUsize::new(0);
static PEAK_BYTES: AtomicUsize = AtomicUsize::new(0);
static ALLOCATIONS: AtomicUsize = AtomicUsize::new(0);

// SAFETY: every call is passed to the system allocator unchanged; counting only touches its own atomics.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let live = LIVE_BYTES.fetch_add(layout.size(), Relaxed) + layout.size();
        PEAK_BYTES.fetch_max(live, Relaxed);
        ALLOCATIONS.fetch_add(1, Relaxed);
        // SAFETY: the caller follows the rules of `GlobalAlloc::alloc`, and `System` has the same rules.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        LIVE_BYTES.fetch_sub(layout.size(), Relaxed);
        // SAFETY: as above; `pointer` was returned by `System`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

struct Cost {
    peak_bytes: usize,
    allocations: usize,
}

fn measure(work: impl FnOnce()) -> Cost {
    let live = LIVE_BYTES.load(Relaxed);
    let allocations = ALLOCATIONS.load(Relaxed);
    PEAK_BYTES.store(live, Relaxed);
    work();
    Cost { peak_bytes: PEAK_BYTES.load(Relaxed) - live, allocations: ALLOCATIONS.load(Relaxed) - allocations }
}

/// Keeps the two tests from running at the same time with `--include-ignored`.
static MEASUREMENT: Mutex<()> = Mutex::new(());

#[test]
fn allocation_is_bounded_by_received_bytes() {
    let _exclusive = MEASUREMENT.lock().unwrap_or_else(PoisonError::into_inner);
    oversized_lengths_allocate_nothing();
    announced_payloads_allocate_only_received_bytes();
    claimed_list_lengths_allocate_less_than_two_megabytes();
    healthy_link_allocates_per_chunk();
    for puts in [1, 16, 64] {
        healthy_replicas_allocate_per_batch(puts);
    }
    healthy_nodes_allocate_little_per_request(16);
}

#[test]
#[ignore = "nightly"]
fn nodes_allocate_little_with_small_and_large_batches() {
    let _exclusive = MEASUREMENT.lock().unwrap_or_else(PoisonError::into_inner);
    healthy_nodes_allocate_little_per_request(1);
    healthy_nodes_allocate_little_per_request(64);
}

/// The fixed-size head of a frame. It claims the given lengths, whatever the length of `body` is.
fn frame_head<M: Framed>(header_len: usize, payload_len: usize, body: &[u8]) -> Vec<u8> {
    let mut head = vec![MAGIC, VERSION, M::KIND as u8, 0];
    head.extend_from_slice(&(header_len as u32).to_le_bytes());
    head.extend_from_slice(&(payload_len as u32).to_le_bytes());
    head.extend_from_slice(&checksum(&[body]).to_le_bytes());
    head.extend_from_slice(&checksum(&[&head]).to_le_bytes());
    head
}

fn oversized_lengths_allocate_nothing() {
    for lengths in [(100 << 20, 0), (0, 100 << 20), (0, u32::MAX as usize), (u32::MAX as usize, u32::MAX as usize)] {
        let head = frame_head::<PeerMessage>(lengths.0, lengths.1, &[]);
        let mut reader = FrameReader::<PeerMessage>::default();
        let cost = measure(|| assert!(reader.read(&mut head.as_slice(), &mut PayloadArena::default()).is_err()));
        assert!(cost.allocations == 0, "{lengths:?}: {} allocations", cost.allocations);
    }
}

fn announced_payloads_allocate_only_received_bytes() {
    let sent = [frame_head::<PeerMessage>(1, 31 << 20, &[]), vec![0; 100]].concat();
    let mut reader = FrameReader::<PeerMessage>::default();
    let cost = measure(|| assert_eq!(reader.read(&mut sent.as_slice(), &mut PayloadArena::default()), Ok(None)));
    assert!(
        reader.buffered_bytes() == HEAD_LEN + 100 && cost.peak_bytes < 80 << 10,
        "receiving 100 bytes allocated {} bytes",
        cost.peak_bytes
    );
    assert!(
        (cost.peak_bytes / 2..=cost.peak_bytes).contains(&reader.allocated_bytes()),
        "the reader reports {} allocated bytes, but the measured peak is {}",
        reader.allocated_bytes(),
        cost.peak_bytes
    );
}

fn claimed_list_lengths_allocate_less_than_two_megabytes() {
    // The messages `Entries`, `Hello` and `Promise` each contain a list. Here each list claims 2^32 - 1 elements.
    let count = [0xff, 0xff, 0xff, 0xff, 0x0f];
    let entries = [&[13, 0, 0, 0][..], &count].concat();
    let hello = [&[0, 1, 1, 0, 1, 1, 1, 1][..], &count].concat();
    let promise = [&[5, 1, 1, 1, 1, 1, 1, 1, 0][..], &count].concat();
    for header in [entries, hello, promise] {
        let frame = [frame_head::<PeerMessage>(header.len(), 0, &header), header].concat();
        let mut reader = FrameReader::<PeerMessage>::default();
        let cost = measure(|| assert!(reader.read(&mut frame.as_slice(), &mut PayloadArena::default()).is_err()));
        assert!(cost.peak_bytes < 2 << 20, "{} bytes allocated for {} received", cost.peak_bytes, frame.len());
    }
}

fn healthy_link_allocates_per_chunk() {
    let heartbeat = PeerMessage::Heartbeat {
        view: View { round: 1, node: NodeId(0) },
        number: 1,
        commit_index: Index(1),
        prefix: Default::default(),
    };
    let session = SessionId { index: Index(1), position: 0 };
    let payload = Bytes::from(vec![0; 64]);
    let write = ClientRequest::new(
        0,
        Body::Write {
            session,
            sequence: Sequence(1),
            acked: Sequence(0),
            timeout: Nanos::FOREVER,
            payload: payload.clone(),
        },
    );
    check_link(&heartbeat, 1000, 10);
    check_link(&write, 1000, 30);

    let mut builder = BatchBuilder::default();
    (0..500).for_each(|_| {
        let sequence = Sequence(1);
        let acked = Sequence(0);
        builder.push(&Command::Request { session, sequence, acked, payload: payload.clone() });
    });
    check_link(&accept_message(builder.finish(Timestamp::without_leader(Time(1)))), 1000, 3000);
}

fn accept_message(batch: Batch) -> PeerMessage {
    let view = View { round: 1, node: NodeId(0) };
    PeerMessage::Accept { view, index: Index(2), batch, commit_index: Index(1), coordinator: NodeId(0) }
}

/// Sends `message` once to warm up the buffers, and then `times` more times. Each received copy is dropped at once.
/// Checks that the repetitions together allocate at most `allocations_max` times.
fn check_link<M: Framed>(message: &M, times: usize, allocations_max: usize) {
    let mut encoder = Encoder::default();
    let mut reader = FrameReader::<M>::default();
    let mut payloads = PayloadArena::default();
    let mut send = || {
        let mut received = 0;
        for mut chunk in encoder.encode(message).expect("below the limit").iter().map(Bytes::as_ref) {
            received += usize::from(reader.read(&mut chunk, &mut payloads).expect("a valid frame").is_some());
        }
        assert_eq!(received, 1);
    };
    send();
    let cost = measure(|| (0..times).for_each(|_| send()));
    assert!(
        cost.allocations <= allocations_max,
        "{} allocations for {times} messages, limit {allocations_max}",
        cost.allocations
    );
}

const BATCHES: usize = 640;

/// Counts the allocations of three replicas together, with `puts` requests in each batch. The allocations per batch
/// must not grow with that number.
fn healthy_replicas_allocate_per_batch(puts: usize) {
    let mut replicas = ReplicaCluster::new(puts);
    // Warms up, so that all buffers have their final size.
    replicas.run(BATCHES as u64, puts);
    let allocations = measure(|| replicas.run(BATCHES as u64, puts)).allocations;
    assert!(allocations <= 3 * BATCHES, "{allocations} allocations for {BATCHES} batches of {puts}");
}

/// Counts the allocations of three whole nodes and the client together, with `puts` requests in each batch. A request
/// may allocate only for its encoding, and for the data that the store and the sessions keep.
fn healthy_nodes_allocate_little_per_request(puts: usize) {
    let mut nodes = NodeCluster::new(puts);
    // Warms up: all keys exist, and all buffers have their final size.
    nodes.run(20_000 / puts as u64, puts);
    let allocations = measure(|| nodes.run(BATCHES as u64, puts)).allocations;
    // The limit is high enough for each member to keep the old value of every put.
    let limit = (12 + 7 * puts) * BATCHES;
    assert!(allocations <= limit, "{allocations} allocations for {BATCHES} batches of {puts} puts, limit {limit}");
}
