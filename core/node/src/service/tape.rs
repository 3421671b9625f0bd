//! A small service for tests.

use super::{Access, ApplyContext, Captured, Costs, Integrity, Permissions, RequestError, Service, Timed, Watchable};
use crate::ids::Revision;
use alloc::vec::Vec;
use xxhash_rust::xxh3::xxh3_64;

/// A service that records each execution. It appends the request to a list, and replies with the list's length. The
/// reply is padded with 100 * n bytes, where n is the request's first byte.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecordingService(pub Vec<Vec<u8>>);

impl Service for RecordingService {
    fn apply(&mut self, _: &ApplyContext, request: &[u8], reply: &mut Vec<u8>) {
        let start = reply.len();
        self.0.push(request.to_vec());
        reply.extend_from_slice(&self.0.len().to_le_bytes());
        let padding = request.first().map_or(0, |&units| usize::from(units) * 100);
        reply.resize(start + 8 + padding, b'.');
    }

    fn write_reply_summary(&self, reply: &[u8], summary: &mut Vec<u8>) {
        summary.extend_from_slice(&reply[..8]);
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.0.len().to_le_bytes());
    }

    fn check(&self, _: Access, _: &[u8]) -> Result<(), RequestError> {
        Ok(())
    }

    fn fingerprint(&self) -> u64 {
        xxh3_64(&self.0.concat())
    }

    fn snapshot_begin(&mut self) {}

    fn snapshot_next(&mut self, _: &mut Vec<u8>) -> Captured {
        Captured::End
    }

    fn snapshot_end(&mut self) {}

    fn blank(&self) -> Self {
        Self::default()
    }

    fn restore(&mut self, _: &[u8]) -> bool {
        false
    }
}

impl Watchable for RecordingService {
    fn revision(&self) -> Revision {
        Revision(self.0.len() as u64)
    }
}

impl Permissions for RecordingService {}
impl Costs for RecordingService {}
impl Timed for RecordingService {}
impl Integrity for RecordingService {}
