//! Copies the state of a node as `ios backup` does, and initializes disks from that copy as `ios restore` does.

use super::cluster::Cluster;
use iosdb_core::{
    ConfigurationHistory, NodeId,
    backup::{Restoration, RestoredLeases},
    journal::SnapshotMeta,
    message::{Admin, ClientRequest, ClientResponse, DurableSnapshot},
    service::{Costs, Machine, Restorer, Snapshotter},
};
use iosdb_store::Store;

/// A snapshot that a client has copied.
pub struct Backup {
    snapshot: DurableSnapshot,
    stream: Vec<u8>,
}

impl Backup {
    /// Builds a backup from a given state, instead of copying it from a node.
    pub fn from_state(mut state: Machine<Store>, history: &ConfigurationHistory) -> Self {
        let mut snapshotter = Snapshotter::begin(&mut state, history);
        let index = snapshotter.index();
        let state_hash = snapshotter.state_hash();
        let mut stream = Vec::new();
        while !snapshotter.is_finished() {
            stream.extend(snapshotter.block(&mut state, 4096, <[u8]>::to_vec).unwrap_or_default());
        }
        let meta =
            SnapshotMeta { index, state_hash, log_hash: 0, block: 4096, length: stream.len() as u64, checksum: 0 };
        Self { snapshot: DurableSnapshot { meta, revision: state.revision() }, stream }
    }
}

/// Copies a snapshot of everything that the node has executed.
pub fn back_up(cluster: &mut Cluster, id: NodeId) -> Result<(), String> {
    let above = cluster.node(id)?.applied();
    let mut send = |request: ClientRequest| {
        cluster.last_response = None;
        cluster.send_request(id, request);
        cluster.last_response.take().ok_or("there is no answer yet")
    };
    let snapshot = loop {
        match send(ClientRequest::new(1, Admin::Snapshot { above }))? {
            ClientResponse::Snapshot { snapshot: Some(snapshot), .. } => break *snapshot,
            ClientResponse::Snapshot { .. } => {}
            other => return Err(other.to_string()),
        }
    };
    let mut stream = Vec::new();
    for number in 0..snapshot.meta.blocks() {
        match send(ClientRequest::new(2, Admin::SnapshotBlock { meta: snapshot.meta, number }))? {
            ClientResponse::SnapshotBlock { payload, .. } => stream.extend_from_slice(&payload),
            other => return Err(other.to_string()),
        }
    }
    cluster.backup = Some(Backup { snapshot, stream });
    Ok(())
}

/// Formats the disk of member `id` with the state of the backup.
pub fn restore(cluster: &mut Cluster, id: NodeId) -> Result<(), String> {
    if cluster.is_up(id) {
        return Err(format!("{id} is up"));
    }
    let Backup { snapshot, stream } = cluster.backup.as_ref().ok_or("there is no backup")?;
    let mut service = Store::default();
    service.configure(&cluster.configuration);
    let mut restorer = Restorer::begin_foreign(Machine::new(service, cluster.configuration.session_ttl()));
    restorer.feed(stream).map_err(|_| "the backup is damaged")?;
    let (state, _) =
        restorer.finish(snapshot.meta.index, snapshot.meta.state_hash).map_err(|_| "the backup is incomplete")?;
    let random = u64::from(id.0) + 1000;
    let restoration = Restoration::new(id, &cluster.configuration, state, RestoredLeases::Keep, random);
    cluster.replace_disk(id, restoration.ok_or("the revision is too high")?);
    Ok(())
}
