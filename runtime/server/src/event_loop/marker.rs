//! Decides when the marker of the data directory is replaced, and tells the node when an operator accepts a copy.

use crate::directory::{DirectoryHandle, MarkerWriter};
use iosdb_core::{Index, Input, Nanos, Node, Time, View, service::Service};
use std::io;

/// How often a member that writes replaces its marker. After a crash, an older copy that is written over the existing
/// files is recognized.
const REPLACE_INTERVAL: Nanos = Nanos::secs(60);

pub(crate) struct MarkerDriver {
    directory_handle: DirectoryHandle,
    writer: MarkerWriter,
    /// When the marker was last replaced, and the member's promise and last index at that time.
    replaced: Option<(Time, (View, Index))>,
    is_accepted: bool,
}

impl MarkerDriver {
    pub(crate) fn start(directory_handle: DirectoryHandle) -> io::Result<Self> {
        let writer = MarkerWriter::start(directory_handle.clone())?;
        Ok(Self { directory_handle, writer, replaced: None, is_accepted: false })
    }

    /// Called at startup, once a second, and when the node has resolved a copy. May return an input for the node.
    pub(super) fn update<S: Service>(&mut self, now: Time, node: &Node<S>) -> Option<Input> {
        if node.is_unresolved_copy() {
            let is_newly_accepted = !self.is_accepted && self.directory_handle.is_copy_accepted();
            self.is_accepted |= is_newly_accepted;
            return is_newly_accepted.then_some(Input::AcceptCopy);
        }
        let status = node.status();
        let votes = (status.view, status.last_index);
        if self.replaced.is_none_or(|(time, old_votes)| old_votes != votes && now.since(time) >= REPLACE_INTERVAL) {
            self.replaced = Some((now, votes));
            self.writer.replace_marker();
        }
        None
    }

    /// Called after the node's last write.
    pub(super) fn stop<S: Service>(&self, node: &Node<S>) {
        if !node.is_unresolved_copy() {
            self.writer.replace_marker();
        }
    }
}
