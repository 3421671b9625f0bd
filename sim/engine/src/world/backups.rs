//! Operators that back up a member's snapshot, block by block. A complete copy must be restorable, whatever happens to
//! the member during the copy.

use super::{World, event_queue::Class, scheduled::Scheduled};
use crate::{coverage::Mark, oracle::Oracle};
use iosdb_core::{
    NodeId, Span,
    message::{Admin, ClientRequest, ClientResponse, DurableSnapshot, Refusal, RequestKey},
    service::Restorer,
};

/// The lowest tag of a backup request.
const FIRST_TAG: u64 = 1000;
/// If a member has no recent enough snapshot yet, the operator asks again after this delay, up to `RETRIES_MAX` times.
const RETRY_DELAY: Span = Span::millis(10);
const RETRIES_MAX: u32 = 100;

/// A backup in progress.
#[derive(Debug, Default)]
pub struct BackupCopy {
    /// Numbers the backups of a run. It is part of the tag, so that late answers for an earlier backup are ignored.
    number: u64,
    source: Option<(NodeId, DurableSnapshot)>,
    stream: Vec<u8>,
    blocks_received: u64,
    retries: u32,
}

impl BackupCopy {
    fn tag(&self) -> u64 {
        FIRST_TAG + self.number
    }
}

impl World {
    /// Starts a backup of everything that a member has executed. A backup in progress is aborted.
    pub(super) fn begin_backup(&mut self, node: NodeId) {
        self.backup = BackupCopy { number: self.backup.number + 1, ..BackupCopy::default() };
        if let Some(request) = self.snapshot_request(node) {
            self.send_operator_request(node, request);
        }
    }

    pub(super) fn snapshot_request(&self, node: NodeId) -> Option<ClientRequest> {
        let above = self.processes[usize::from(node.0)].node.as_ref()?.applied();
        Some(ClientRequest::new(self.backup.tag(), Admin::Snapshot { above }))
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
        match response {
            ClientResponse::Snapshot { snapshot: Some(snapshot), .. } => {
                (self.backup.source, self.backup.blocks_received) = (Some((node, **snapshot)), 0);
                self.backup.stream.clear();
            }
            ClientResponse::Snapshot { snapshot: None, .. } => {
                self.backup.retries += 1;
                if let Some(request) = self.snapshot_request(node).filter(|_| self.backup.retries < RETRIES_MAX) {
                    self.schedule_backup_request(node, RETRY_DELAY, request);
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
        let Some((from, DurableSnapshot { seal, .. })) = self.backup.source.filter(|(from, _)| *from == node) else {
            return;
        };
        if self.backup.blocks_received < seal.blocks() {
            let request = ClientRequest::new(
                self.backup.tag(),
                Admin::SnapshotBlock { seal, number: self.backup.blocks_received },
            );
            return self.schedule_backup_request(from, Span::millis(1), request);
        }
        self.outcome.marks.insert(Mark::BackupCopied);
        let stream = std::mem::take(&mut self.backup.stream);
        let configuration = self.config.as_ref().expect("set before any node starts").configuration.clone();
        let mut restorer = Restorer::begin_foreign(self.initial_state(&configuration));
        let is_intact = restorer.feed(&stream).is_ok() && restorer.finish(seal.index, seal.state_hash).is_ok();
        if !is_intact {
            self.report_violation(Oracle::Application, format!("a backup of {node} at {} is damaged", seal.index));
        }
    }

    fn schedule_backup_request(&mut self, node: NodeId, delay: Span, request: ClientRequest) {
        let at = self.now() + delay;
        self.queue.put(at, Class::Ready, Scheduled::Backup { node, request: Box::new(request) });
    }
}
