//! A simulated member: a machine with a disk and a clock and, most of the time, a running node.

use super::{
    client_table::ClientTable,
    clock::Clock,
    disk::SimDisk,
    event_queue::Handle,
    faults::{LiveClone, NewDisk},
    ghosts::{SCENARIO_GHOST, Seat},
    lying_disk::DiskVersion,
    scheduled::{IncarnationNumber, Scheduled},
    trace_event::MessageId,
};
use crate::system_under_test::AnyService;
use iosdb_core::{DiskResult, FileId, Incarnation, Nanos, Node, NodeId, OpId, Output, ReadDisk, Time, Timer, View};

/// At most this many scheduled events are held back for a paused node; further events are lost. The limit models the
/// finite buffers of the node's peers and clients.
pub const DEFERRED_MAX: usize = 16 * 1024;

/// One member of the cluster.
#[derive(Debug)]
pub struct Process {
    pub id: NodeId,
    /// `None` while the member is down.
    pub node: Option<Node<AnyService>>,
    /// The disk outlives the node.
    pub disk: SimDisk,
    /// `None` if no ghost follows the disk.
    pub seat: Option<Seat>,
    pub clock: Clock,
    /// The number of times that the member has been started.
    pub incarnation: IncarnationNumber,
    /// For each start, the last message that was sent before it.
    pub last_message_before_start: Vec<MessageId>,
    /// The highest feature level that the member's binary supports
    /// (see `core/node/src/configuration/feature_level.rs`).
    pub max_feature_level: u32,
    /// Whether the next start runs the old binary. `None` until an `upgrade` or `downgrade` line has decided that.
    pub has_old_binary: Option<bool>,
    /// Whether the process is paused.
    pub paused: bool,
    /// Whether a bit has flipped in the memory of the running node.
    pub has_flipped_bit: bool,
    /// The scrubber's reads in flight, each with its file, offset and length. They are not ordered with the operations
    /// of `disk`.
    pub device_reads: Vec<(OpId, FileId, u64, u64)>,
    /// Scheduled events that are held back until the pause ends.
    pub deferred_events: Vec<Scheduled>,
    pub client_table: ClientTable,
    /// The view that the member leads, according to its own trace events.
    pub led_view: Option<View>,
    /// For each peer: the peer's incarnation if the link to it is up.
    pub links: Vec<Option<IncarnationNumber>>,
    /// When the member last handed over its leadership.
    pub handed_over_at: Option<Time>,
    /// The deadline that the node reported after its latest step, and the timer that is due then.
    pub deadline: Option<(Time, Timer)>,
    /// The scheduled end of the driver's current loop iteration.
    pub end_of_iteration: Option<Handle>,
    /// The scheduled event that wakes the node for a timer, and its time. That time is never later than `deadline`.
    pub timer: Option<(Handle, Time)>,
    /// The effects of faults. They end at the latest when the simulator heals the member.
    pub impairment: Impairment,
    /// Set if a disk operation failed in this incarnation, which allows the node to stop itself. The inner value is
    /// the time until the restart, or `None` for no restart.
    pub restart_after_disk_error: Option<Option<Nanos>>,
    /// Set if an orderly shutdown was requested. The inner value is the time until the restart, or `None` for no
    /// restart.
    pub restart_after_stop: Option<Option<Nanos>>,
    /// Whether the machine has no power. False if only the process died. After a power loss, peers do not see their
    /// connections close.
    pub is_powered_off: bool,
    /// The drift of the member's clock: how much faster than true time it runs, in parts per million.
    pub clock_skew_ppm: i64,
    /// For each peer, the latest incarnation that this member has seen.
    pub peer_incarnations: Vec<Incarnation>,
    /// The incarnation during which a copy of the member's data directory was taken, if there is a copy.
    pub incarnation_at_copy: Option<Incarnation>,
    /// Whether the member's disk is current or is an old copy.
    pub disk_version: DiskVersion,
    /// Whether the marker of the data directory shows that it is a copy.
    pub is_copy: bool,
    /// Whether the member would recognize the copy that was taken of its directory, if only the files were restored.
    pub would_recognize_copy: bool,
    /// Whether the machine is a spare: its disk is not formatted yet, or its member was removed and has stopped.
    pub is_spare: bool,
    /// Whether the member has ever joined with a new disk.
    pub has_joined: bool,
    /// Whether the member has ever requested the vote of its old disk.
    pub has_requested_vote: bool,
    pub new_disk: Option<NewDisk>,
    pub live_clone: Option<Box<LiveClone>>,
    /// The buffer for the outputs of a step. It is empty between steps.
    pub outputs: Vec<Output>,
}

/// The effects of faults on a member's machine. Crashes and pauses of the node are not included.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Impairment {
    /// Set if the next disk operation will fail. If the failure stops the node, the inner value is the time until the
    /// restart, or `None` for no restart.
    pub pending_disk_error: Option<Option<Nanos>>,
    /// Additional latency of every disk operation.
    pub extra_disk_latency: Nanos,
    /// Bytes per second on each link to or from another member; 0 for the usual bandwidth.
    pub bandwidth: u64,
    /// Bytes per second of the disk; 0 for the usual throughput.
    pub throughput: u64,
    /// Whether the disk has no free space.
    pub is_disk_full: bool,
    /// Whether the disk is unavailable for writes: they wait until the fault ends.
    pub is_disk_blocked: bool,
    /// Whether the member reports wrong hashes of its state.
    pub reports_wrong_hashes: bool,
    /// How far the machine's time of day is ahead, in nanoseconds.
    pub wall_clock_error_ns: i64,
}

impl Process {
    /// A machine that has never run.
    pub fn new(id: NodeId, peers: usize) -> Self {
        Self {
            id,
            max_feature_level: iosdb_core::SYNTHETIC_FEATURE_LEVEL,
            has_old_binary: None,
            node: None,
            disk: SimDisk::default(),
            seat: Some(Seat { ghost: SCENARIO_GHOST, member: id }),
            clock: Clock::new(Time::ZERO, Time::ZERO, 0),
            incarnation: 0,
            last_message_before_start: Vec::new(),
            paused: false,
            has_flipped_bit: false,
            device_reads: Vec::new(),
            deferred_events: Vec::new(),
            led_view: None,
            handed_over_at: None,
            links: vec![None; peers],
            client_table: ClientTable::new(Default::default()),
            deadline: None,
            end_of_iteration: None,
            timer: None,
            impairment: Impairment::default(),
            restart_after_disk_error: None,
            restart_after_stop: None,
            is_powered_off: true,
            clock_skew_ppm: 0,
            peer_incarnations: vec![Incarnation::default(); peers],
            incarnation_at_copy: None,
            disk_version: DiskVersion::Current,
            is_copy: false,
            would_recognize_copy: false,
            is_spare: false,
            has_joined: false,
            has_requested_vote: false,
            new_disk: None,
            live_clone: None,
            outputs: Vec::new(),
        }
    }

    /// Resets the member to a machine that has never run, and keeps its allocations.
    pub fn reset(&mut self, peers: usize) {
        let mut disk = std::mem::take(&mut self.disk);
        let mut deferred = std::mem::take(&mut self.deferred_events);
        let mut links = std::mem::take(&mut self.links);
        let mut peer_incarnations = std::mem::take(&mut self.peer_incarnations);
        disk.clear();
        deferred.clear();
        links.clear();
        links.resize(peers, None);
        peer_incarnations.clear();
        peer_incarnations.resize(peers, Incarnation::default());
        *self = Process { disk, deferred_events: deferred, links, peer_incarnations, ..Process::new(self.id, 0) };
    }

    /// Completes `op` and returns its result, if it is one of `device_reads`.
    pub fn finish_device_read(&mut self, op: OpId) -> Option<DiskResult> {
        let (_, file, offset, length) = self.device_reads.extract_if(.., |read| read.0 == op).next()?;
        let read = self.disk.read(file, offset, length as usize);
        Some(read.map_or_else(DiskResult::Failed, |bytes| DiskResult::Read(bytes.into())))
    }

    /// This member's latest incarnation at the time when `message` was sent. The sender may be anyone.
    pub fn incarnation_at(&self, message: MessageId) -> IncarnationNumber {
        self.last_message_before_start.partition_point(|last| last.0 < message.0) as IncarnationNumber
    }

    /// Whether a node runs here, paused or not.
    pub fn is_running(&self) -> bool {
        self.node.is_some()
    }
}
