//! A simulated operator takes a backup by copying a member's snapshot, block by block.

use super::{World, event_queue::Class, scheduled::Scheduled};
use crate::{coverage::Mark, oracles::Kind};
use iosdb_core::{
    Index, NodeId, Span, Time,
    message::{Admin, ClientRequest, ClientResponse, DurableSnapshot, Refusal, RequestKey},
};

/// The lowest tag of a backup request. A tag is a number that matches a response to its request.
const FIRST_TAG: u64 = 1000;
/// If the member's snapshot is missing or too old, the operator asks again after this delay, up to `RETRIES_MAX` times.
const RETRY_DELAY: Span = Span::millis(10);
const RETRIES_MAX: u32 = 100;

/// A backup in progress.
#[derive(Debug, Default)]
pub struct BackupCopy {
    /// The serial number of this backup. It is part of the tag, so that late answers for an earlier backup are ignored.
    number: u64,
    /// Everything up to this index was chosen when the backup began.
    required_index: Index,
    source: Option<(NodeId, DurableSnapshot)>,
    stream: Vec<u8>,
    blocks_received: u64,
    retries: u32,
    /// When the copy began, or its member last answered.
    pub(super) active_at: Time,
}

impl BackupCopy {
    pub(super) fn tag(&self) -> u64 {
        FIRST_TAG + self.number
    }

    fn snapshot_request(&self) -> ClientRequest {
        ClientRequest::new(self.tag(), Admin::Snapshot { above: self.required_index })
    }
}

impl World {
    /// Starts a backup of everything that is chosen. A backup in progress is aborted.
    pub(super) fn begin_backup(&mut self, node: NodeId) {
        let (number, required_index) = (self.backup.number + 1, self.ghost().chosen_prefix());
        self.backup = BackupCopy { number, required_index, active_at: self.now(), ..BackupCopy::default() };
        self.send_backup_request(node, self.backup.snapshot_request());
    }

    /// Sends the operator's next request, unless the member is down or paused.
    pub(super) fn send_backup_request(&mut self, node: NodeId, request: ClientRequest) {
        let process = &self.processes[usize::from(node.0)];
        if process.is_running() && !process.paused {
            self.send_operator_request(node, request);
        }
    }

    /// Handles a response to a backup request, and sends the next request.
    pub(super) fn on_backup_response(&mut self, node: NodeId, response: &ClientResponse) {
        if response.key() != RequestKey::Tag(self.backup.tag()) {
            return;
        }
        self.backup.active_at = self.now();
        match response {
            ClientResponse::Snapshot { snapshot: Some(snapshot), .. } => {
                // A later offer means that the first snapshot is gone, and the copy starts again.
                if self.backup.source.is_none() {
                    let (index, required) = (snapshot.meta.index, self.backup.required_index);
                    self.emit(Kind::BackupOffered { id: node, index, required });
                }
                (self.backup.source, self.backup.blocks_received) = (Some((node, **snapshot)), 0);
                self.backup.stream.clear();
            }
            ClientResponse::Snapshot { snapshot: None, .. } => {
                self.backup.retries += 1;
                self.backup.source = None;
                if self.backup.retries < RETRIES_MAX {
                    // The snapshot of a large load takes long, above all on a disk of limited throughput.
                    let is_slow = self.scenario.disk.throughput > 0 || self.backup.retries > RETRIES_MAX * 3 / 4;
                    let delay = if is_slow { self.timeouts(1) } else { RETRY_DELAY };
                    self.schedule_backup_request(node, delay, self.backup.snapshot_request());
                }
                return;
            }
            ClientResponse::SnapshotBlock { payload, .. } => {
                self.backup.stream.extend_from_slice(payload);
                self.backup.blocks_received += 1;
            }
            // The member could not read the block this time, so it is requested again.
            ClientResponse::Refused { refusal: Refusal::Overloaded { .. }, .. } => {}
            _ => return,
        }
        let Some((from, snapshot @ DurableSnapshot { meta, .. })) =
            self.backup.source.filter(|(from, _)| *from == node)
        else {
            return;
        };
        if self.backup.blocks_received < meta.blocks() {
            let request = ClientRequest::new(
                self.backup.tag(),
                Admin::SnapshotBlock { meta, number: self.backup.blocks_received },
            );
            return self.schedule_backup_request(from, Span::millis(1), request);
        }
        self.outcome.marks.insert(Mark::BackupCopied);
        let stream = &std::mem::take(&mut self.backup.stream);
        let blank = &self.initial_state(&self.config.as_ref().expect("set before any node starts").configuration);
        if self.passes(Kind::BackupCopied { id: node, snapshot: &snapshot, stream, blank }) {
            self.offer_base(stream, meta.index);
        }
    }

    fn schedule_backup_request(&mut self, node: NodeId, delay: Span, request: ClientRequest) {
        let at = self.now() + delay;
        self.queue.put(at, Class::Ready, Scheduled::Backup { node, request: Box::new(request) });
    }
}
