//! The files that hold a member's [`Metadata`]. The first copy is written first, so it is never the older one.

use super::{DirectoryError, DirectoryHandle, retry_on_shortage};
use iosdb_core::{lifecycle::Metadata, message::Quarantine};
use std::{
    io,
    sync::mpsc::{RecvTimeoutError, Sender, channel},
    thread::{self, JoinHandle},
    time::Duration,
};

pub(super) const COPIES: [&str; 2] = ["metadata", "metadata.copy"];
/// The file that names the cluster whose quarantine `ios recover resume` has lifted. It is separate from the metadata
/// because that command takes no lock.
const RESUMED: &str = "resumed";
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl DirectoryHandle {
    pub(super) fn metadata_copies(&self) -> [Option<Metadata>; 2] {
        COPIES.map(|name| Metadata::decode(&retry_on_shortage(|| self.read(name)).ok()?))
    }

    pub(crate) fn metadata(&self) -> Metadata {
        let mut metadata = self.metadata_copies().into_iter().flatten().next().unwrap_or_default();
        self.resume_if_requested(&mut metadata);
        metadata
    }

    pub(crate) fn store_metadata(&self, metadata: &Metadata) -> Result<(), DirectoryError> {
        let outdated =
            COPIES.into_iter().zip(self.metadata_copies()).filter(|(_, copy)| copy.as_ref() != Some(metadata));
        outdated.map(|(name, _)| name).try_for_each(|name| self.replace(name, &metadata.encode()))
    }

    /// Requests that the member leaves its quarantine. Returns that quarantine, if there is one.
    pub(super) fn request_resume(&self) -> Result<Option<Quarantine>, DirectoryError> {
        let metadata = self.metadata();
        quarantine_cause(&metadata).map_or(Ok(()), |cluster| self.replace(RESUMED, cluster.as_bytes()))?;
        Ok(metadata.quarantine)
    }

    pub(crate) fn resume_if_requested(&self, metadata: &mut Metadata) {
        if quarantine_cause(metadata).is_some_and(|cluster| self.read_text(RESUMED).is_ok_and(|text| text == cluster)) {
            metadata.resume();
        }
    }
}

/// The id of the cluster that has caused the quarantine, formatted as in the file [`RESUMED`]. The same cluster can
/// cause another quarantine after a resume, so the text has the round of later ones.
fn quarantine_cause(metadata: &Metadata) -> Option<String> {
    let (Quarantine::ClusterConflict(other) | Quarantine::TakenOver(other)) = metadata.quarantine.as_ref()? else {
        return None;
    };
    Some(match metadata.defeat.filter(|defeat| defeat.reason.is_some()).map_or(0, |defeat| defeat.bar.round) {
        0 => format!("{:x}\n", other.cluster?.0),
        round => format!("{:x} {round}\n", other.cluster?.0),
    })
}

/// Stores the metadata of a running member on a separate thread. Dropping the writer waits for the last write.
#[derive(Debug)]
pub(crate) struct MetadataWriter(Option<(Sender<Metadata>, JoinHandle<()>)>);

impl MetadataWriter {
    pub(crate) fn start(directory_handle: DirectoryHandle) -> io::Result<Self> {
        let (sender, updates) = channel::<Metadata>();
        let write = move || {
            while let Ok(mut metadata) = updates.recv() {
                let mut has_warned = false;
                while let Err(error) = directory_handle.store_metadata(&metadata) {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!("{error}");
                    }
                    match updates.recv_timeout(RETRY_INTERVAL) {
                        Ok(newer) => metadata = newer,
                        Err(RecvTimeoutError::Timeout) => {}
                        Err(RecvTimeoutError::Disconnected) => return,
                    }
                }
            }
        };
        Ok(Self(Some((sender, thread::Builder::new().name("metadata".to_owned()).spawn(write)?))))
    }

    pub(crate) fn store(&self, metadata: Metadata) {
        let (sender, _) = self.0.as_ref().expect("set until the drop");
        sender.send(metadata).expect("the thread runs until the drop");
    }
}

impl Drop for MetadataWriter {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.0.take() {
            drop(sender);
            _ = thread.join();
        }
    }
}
