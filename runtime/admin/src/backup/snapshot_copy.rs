//! Copies the snapshot of one member, block by block, for a backup.
//!
//! In the error messages of this file, "it" is the member.

use bytes::Bytes;
use iosdb_core::{
    ClusterId, Index, Nanos, NodeId,
    journal::checksum,
    message::{Admin, ClientRequest, ClientResponse, DurableSnapshot, Rejection},
};
use iosdb_engine_client::{
    MemberError,
    driver::{DirectConnection, Target},
};
use iosdb_net::clock::Clock;
use std::{io, thread, time::Duration};

/// Polling interval while a member is still taking its snapshot, or is overloaded.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The longest pause after copying a block. A longer delay was probably caused by the target, and not by the member.
const THROTTLE_MAX: Nanos = Nanos::millis(50);

/// A snapshot copy in progress.
#[derive(Debug)]
pub struct SnapshotCopy {
    connection: DirectConnection,
    pub node: NodeId,
    /// The timeout, which restarts whenever the copy makes progress.
    timeout: Nanos,
    snapshot: DurableSnapshot,
    received_blocks: u64,
    /// The checksum over the received blocks.
    checksum: u64,
}

impl SnapshotCopy {
    /// Connects to `member`, and waits until it has a snapshot that covers `min_index`.
    pub fn begin(cluster: ClusterId, member: Target, min_index: Index, timeout: Nanos) -> io::Result<SnapshotCopy> {
        let (mut connection, node) = DirectConnection::identify(cluster, &member, timeout).map_err(io::Error::other)?;
        let mut last_written = None;
        loop {
            match connection
                .send_request(&ClientRequest::new(0, Admin::Snapshot { above: min_index.max(Index(1)) }))
                .map_err(io::Error::other)?
            {
                ClientResponse::Snapshot { snapshot: Some(snapshot), .. } => {
                    return Ok(Self {
                        connection,
                        node,
                        timeout,
                        snapshot: *snapshot,
                        received_blocks: 0,
                        checksum: 0,
                    });
                }
                // The number of bytes that the member has written has changed, so its snapshot makes progress.
                ClientResponse::Snapshot { written, .. } if last_written.replace(written) != Some(written) => {
                    connection.set_timeout(timeout)
                }
                ClientResponse::Snapshot { .. } => {}
                other => return Err(io::Error::other(MemberError::from_response(other))),
            }
            let timeout_message = "the transfer of its snapshot has stalled, perhaps \
                because the member is sending an older snapshot to a peer";
            wait_to_retry(&mut connection, timeout_message)?;
        }
    }

    pub fn snapshot(&self) -> &DurableSnapshot {
        &self.snapshot
    }

    /// Passes the remaining blocks to `write`. After each block, it pauses for as long as that block took (at most
    /// `THROTTLE_MAX`), which leaves the member about half of its time for other clients.
    pub fn for_each_block<E: From<io::Error>>(
        mut self,
        mut write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut clock = Clock::default();
        let mut started = clock.now();
        while let Some(block) = self.next_block()? {
            write(&block)?;
            super::wait(clock.now().since(started).min(THROTTLE_MAX));
            started = clock.now();
        }
        Ok(())
    }

    /// The next block, or `None` after the last one. Only the call that would return `None` verifies the checksum, so
    /// the caller must read to the end.
    pub fn next_block(&mut self) -> io::Result<Option<Bytes>> {
        let meta = self.snapshot.meta;
        if self.received_blocks == meta.blocks() {
            let is_intact = self.checksum == meta.checksum;
            return if is_intact { Ok(None) } else { Err(io::Error::other("its snapshot has a wrong checksum")) };
        }
        self.connection.set_timeout(self.timeout);
        loop {
            match self
                .connection
                .send_request(&ClientRequest::new(0, Admin::SnapshotBlock { meta, number: self.received_blocks }))
                .map_err(io::Error::other)?
            {
                ClientResponse::SnapshotBlock { payload, .. }
                    if payload.len() == meta.bytes_of(self.received_blocks) =>
                {
                    self.checksum = checksum(self.checksum, &payload);
                    self.received_blocks += 1;
                    return Ok(Some(payload));
                }
                ClientResponse::Snapshot { .. } => {
                    return Err(io::Error::other(
                        "it has dropped its snapshot, because it needs the space or has found corruption",
                    ));
                }
                ClientResponse::Rejected { rejection: Rejection::Overloaded { .. }, .. } => {}
                other => return Err(io::Error::other(MemberError::from_response(other))),
            }
            wait_to_retry(&mut self.connection, "it is overloaded with other snapshot transfers")?;
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "this process has nothing else to do")]
fn wait_to_retry(connection: &mut DirectConnection, timeout_message: &str) -> io::Result<()> {
    if connection.has_timed_out() {
        return Err(io::Error::new(io::ErrorKind::TimedOut, timeout_message));
    }
    thread::sleep(POLL_INTERVAL);
    Ok(())
}
