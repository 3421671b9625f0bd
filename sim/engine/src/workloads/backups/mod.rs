//! A simulated operator takes a backup by copying a member's snapshot, block by block. The [`archiver`] uses
//! such copies as the bases of its archive. The operator often pauses, so that the member replaces the snapshot during
//! the copy.

mod archive_oracle;
mod archiver;
mod copy_oracle;

use crate::{
    choice::Stream,
    coverage::CoveragePoint,
    oracles::{Event, Kind, Verdict, WorkloadState},
    scenario::{Action, Scenario},
    world::{
        World,
        workload::{Step, Workload, WorldEvent},
    },
};
use archive_oracle::{ArchiveCheck, ArchiveEvent};
use archiver::Archiver;
use copy_oracle::{CopyCheck, DownloadCheck};
use iosdb_core::{
    Index, Nanos, NodeId, Time,
    client::ClientOutput,
    message::{Admin, ClientRequest, ClientResponse, DurableSnapshot, Rejection, RequestKey},
};

/// The lowest tag of a backup request. A tag is a number that matches a response to its request.
pub const FIRST_TAG: u64 = 1000;
/// If the member's snapshot is missing or too old, the operator retries after this delay, up to `RETRIES_MAX` times.
const RETRY_DELAY: Nanos = Nanos::millis(10);
const RETRIES_MAX: u32 = 100;
/// The operator's longest pause in a copy, in election timeouts.
const PAUSE_TIMEOUTS_MAX: u64 = 6;

/// A backup in progress.
#[derive(Debug, Default)]
struct BackupCopy {
    /// The serial number of this backup. It is part of the tag, so that late responses for an earlier backup are
    /// ignored.
    number: u64,
    /// Everything up to this index was chosen when the backup began.
    required_index: Index,
    source: Option<(NodeId, DurableSnapshot)>,
    stream: Vec<u8>,
    blocks_received: u64,
    retries: u32,
    /// The pause before the last block.
    pause: Nanos,
    /// When the copy began, or its member last responded.
    active_at: Time,
}

impl BackupCopy {
    fn tag(&self) -> u64 {
        FIRST_TAG + self.number
    }

    fn snapshot_request(&self) -> ClientRequest {
        ClientRequest::new(self.tag(), Admin::Snapshot { above: self.required_index })
    }
}

pub struct Backups;

#[derive(Default)]
struct State {
    /// The backup that the operator is currently taking.
    copy: BackupCopy,
    archiver: Option<Archiver>,
    archive_check: ArchiveCheck,
    download_check: DownloadCheck,
}

impl WorkloadState for State {
    fn observe(&mut self, event: &Event<'_>) -> Verdict {
        self.download_check.observe(event)
    }
}

struct Driver<'w> {
    world: &'w mut World,
}

impl Workload for Backups {
    fn name(&self) -> &'static str {
        "backups"
    }

    fn create(&self, scenario: &Scenario) -> Option<Box<dyn WorkloadState>> {
        let has_inspection = scenario.plan.iter().any(|line| matches!(line.action, Action::Inspect(_)));
        if scenario.workload.archive == Nanos::ZERO && !has_inspection {
            return None;
        }
        Some(Box::new(State::default()))
    }

    fn start(&self, world: &mut World) {
        Driver { world }.create_archiver();
    }

    fn on_event(&self, world: &mut World, event: WorldEvent<'_>) {
        let mut driver = Driver { world };
        match event {
            WorldEvent::Inspected(id) => driver.begin_paused_backup(id),
            WorldEvent::SnapshotResponse { id, response } => driver.on_backup_response(id, response),
            WorldEvent::ClientRestarted(client) => driver.restart_archiver(client),
            _ => {}
        }
    }

    fn finish(&self, world: &mut World) {
        Driver { world }.emit_archive_event(ArchiveEvent::Inspected);
    }

    fn is_sending(&self, world: &World) -> bool {
        world.state::<State>().is_archiving()
    }

    fn extra_requests(&self, world: &World) -> u64 {
        world.state::<State>().archiver.as_ref().map_or(0, |archiver| archiver.requests_begun)
    }

    fn unfinished_work(&self, world: &World) -> Option<String> {
        self.is_sending(world).then(|| "the archive has not caught up".into())
    }

    fn on_client_output(&self, world: &mut World, _: u8, output: &ClientOutput) -> bool {
        Driver { world }.pass_to_archiver(output)
    }
}

/// A step in which the operator requests the next part of a backup.
#[derive(Debug)]
struct NextRequest {
    node: NodeId,
    request: ClientRequest,
}

impl Step for NextRequest {
    fn fingerprint(&self) -> (u64, u64, u64) {
        (24, self.node.0.into(), 0)
    }

    fn run(self: Box<Self>, world: &mut World) {
        Driver { world }.send_backup_request(self.node, self.request);
    }
}

impl Driver<'_> {
    fn state(&self) -> &State {
        self.world.state()
    }

    fn state_mut(&mut self) -> &mut State {
        self.world.state_mut()
    }

    /// Starts a backup of everything that is chosen. A backup in progress is aborted.
    fn begin_backup(&mut self, node: NodeId) {
        let number = self.state().copy.number + 1;
        let required_index = self.world.ghost().chosen_prefix();
        self.state_mut().copy =
            BackupCopy { number, required_index, active_at: self.world.now(), ..BackupCopy::default() };
        self.send_backup_request(node, self.state().copy.snapshot_request());
    }

    /// Like [`Driver::begin_backup`], but pauses in half of the copies. It never does while the archiver runs, which
    /// would take a pause for a failure of the member.
    fn begin_paused_backup(&mut self, node: NodeId) {
        self.begin_backup(node);
        let number = self.state().copy.number;
        if self.state().archiver.is_none() && self.world.choose.chance(500_000, Stream::Download, &[number, 0]) {
            let range = (Nanos::ZERO, self.world.election_timeouts(PAUSE_TIMEOUTS_MAX));
            self.state_mut().copy.pause = self.world.choose.duration(range, Stream::Download, &[number, 1]);
        }
    }

    /// Sends the operator's next request, unless the member is down or paused.
    fn send_backup_request(&mut self, node: NodeId, request: ClientRequest) {
        let process = &self.world.processes[usize::from(node.0)];
        // A request of an aborted backup would end the download of the current one, because both use one connection.
        if process.is_running() && !process.paused && request.tag == self.state().copy.tag() {
            self.world.send_operator_request(node, request);
        }
    }

    /// Handles a response to a backup request, and sends the next request.
    fn on_backup_response(&mut self, node: NodeId, response: &ClientResponse) {
        if response.key() != RequestKey::Tag(self.state().copy.tag()) {
            return;
        }
        self.state_mut().copy.active_at = self.world.now();
        match response {
            ClientResponse::Snapshot { snapshot: Some(snapshot), .. } => {
                // A later offer means that the first snapshot is gone, and the copy starts again.
                if self.state().copy.source.is_none() {
                    let index = snapshot.meta.index;
                    let required = self.state().copy.required_index;
                    self.world.check(|_: &mut State, event| CopyCheck.check_offer(event, node, index, required));
                }
                self.state_mut().copy.source = Some((node, **snapshot));
                self.state_mut().copy.blocks_received = 0;
                self.state_mut().copy.stream.clear();
            }
            ClientResponse::Snapshot { snapshot: None, .. } => {
                self.state_mut().copy.retries += 1;
                self.state_mut().copy.source = None;
                if self.state().copy.retries < RETRIES_MAX {
                    // Retry less often if the snapshot is slow, as it is with a large state or on a disk with limited
                    // throughput.
                    let is_slow =
                        self.world.scenario.disk.throughput > 0 || self.state().copy.retries > RETRIES_MAX * 3 / 4;
                    let delay = if is_slow { self.world.election_timeouts(1) } else { RETRY_DELAY };
                    self.schedule_backup_request(node, delay, self.state().copy.snapshot_request());
                }
                return;
            }
            ClientResponse::SnapshotBlock { payload, .. } => {
                self.state_mut().copy.stream.extend_from_slice(payload);
                self.state_mut().copy.blocks_received += 1;
            }
            // The member could not read the block this time, so it is requested again.
            ClientResponse::Rejected { rejection: Rejection::Overloaded { .. }, .. } => {}
            _ => return,
        }
        let Some((from, snapshot @ DurableSnapshot { meta, .. })) =
            self.state().copy.source.filter(|(from, _)| *from == node)
        else {
            return;
        };
        if self.state().copy.blocks_received < meta.blocks() {
            let request = ClientRequest::new(
                self.state().copy.tag(),
                Admin::SnapshotBlock { meta, number: self.state().copy.blocks_received },
            );
            let copy = &mut self.state_mut().copy;
            let is_last = copy.blocks_received + 1 == meta.blocks();
            let pause = if is_last { std::mem::take(&mut copy.pause) } else { Nanos::ZERO };
            return self.schedule_backup_request(from, pause + Nanos::millis(1), request);
        }
        self.world.outcome.coverage.insert(CoveragePoint::BackupCopied);
        let stream = &std::mem::take(&mut self.state_mut().copy.stream);
        let blank =
            &self.world.initial_state(&self.world.config.as_ref().expect("set before any node starts").configuration);
        let is_valid = self.world.check(|_: &mut State, event| CopyCheck.check(event, node, snapshot, stream, blank));
        self.world.emit(Kind::BackupCopied(node));
        if is_valid {
            self.offer_base(stream, meta.index);
        }
    }

    fn schedule_backup_request(&mut self, node: NodeId, delay: Nanos, request: ClientRequest) {
        let due_at = self.world.now() + delay;
        self.world.schedule_step(due_at, NextRequest { node, request });
    }
}
