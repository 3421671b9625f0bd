//! Records how the role, the log and the keys of each member change, so that a diagram can show them at any point in
//! time.
//!
//! What is durable or lost is read from the simulated disk, because a member may be wrong about both.

use super::{World, process::Process, trace_event::TraceEvent};
use crate::{
    describe::{request_text, shortened},
    system_under_test::AnyService,
};
use bytes::Bytes;
use iosdb_core::{
    Batch, Command, Digest, DiskAction, FileId, Index, NodeConfig, NodeEvent, NodeId, Time,
    journal::{self, Extent, Fact, Journal},
    recover::identity_in,
};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// How many keys of a member, and requests of a batch, are recorded.
const LISTED_MAX: usize = 24;
/// The length at which a key or value is truncated.
const VALUE_CHARS_MAX: usize = 32;
/// The length at which a request, or the state of a service other than the store, is truncated.
const TEXT_CHARS_MAX: usize = 240;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Timeline {
    /// The changes in chronological order.
    pub changes: Vec<Change>,
    /// The requests of each batch, by the batch's digest. Commands that are not requests to the service are in
    /// parentheses.
    pub batches: BTreeMap<String, Vec<String>>,
    /// The member and time of each sync that was reported but not performed.
    #[serde(skip)]
    pub false_syncs: BTreeSet<(u8, u64)>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Change {
    pub at: u64,
    pub member: u8,
    #[serde(flatten)]
    pub part: Part,
}

/// The new value of one part of a member's state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Part {
    /// The role and the promised view.
    Role(&'static str, String),
    /// The log at an index.
    Entry(u64, Entry),
    /// The last index that a snapshot covers.
    Snapshot(u64),
    /// A key and its value, or `None` if the key was removed.
    Key(String, Option<String>),
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Entry {
    /// A key of [`Timeline::batches`].
    pub batch: String,
    /// The view in which the member accepted the batch, if it did.
    pub view: Option<String>,
    pub durable: bool,
    pub committed: bool,
    /// The member had the batch, and cannot recover it from its disk.
    pub lost: bool,
}

#[derive(Default)]
pub(super) struct Recorder {
    timeline: Timeline,
    now: Time,
    members: BTreeMap<NodeId, Member>,
    /// The text of each request that a client has made, by its bytes.
    requests: BTreeMap<Bytes, String>,
}

#[derive(Default)]
struct Member {
    role: Option<Part>,
    log: BTreeMap<Index, Entry>,
    /// The records that were written and are not durable yet.
    unsynced: Vec<(FileId, Extent)>,
    keys: BTreeMap<String, String>,
    /// The hash of the state from which `keys` was read.
    state_hash: Option<u64>,
}

impl World {
    /// Calls `listen`, which must trace one run, and returns the timeline of that run too.
    pub fn with_timeline<R>(&mut self, listen: impl FnOnce(&mut World) -> R) -> (R, Timeline) {
        self.tracer.recorder = Some(Box::default());
        let result = listen(self);
        (result, self.tracer.recorder.take().expect("a run keeps its recorder").timeline)
    }

    pub(super) fn add_event_to_timeline(&mut self, event: &TraceEvent) {
        let (Some(recorder), Some(config)) = (&mut self.tracer.recorder, &self.config) else { return };
        recorder.now = self.queue.now();
        let process = |id: &NodeId| &self.processes[usize::from(id.0)];
        match event {
            TraceEvent::OperationBegan { client, number, request, .. } => {
                if let Some(record) =
                    self.records.last().filter(|record| (record.client, record.number) == (*client, *number))
                {
                    recorder.requests.insert(record.request.clone(), shortened(request, TEXT_CHARS_MAX));
                }
            }
            TraceEvent::NodeEvent { node, node_event } => recorder.on_node_event(*node, node_event),
            TraceEvent::Synced { node, .. } => recorder.on_sync(process(node)),
            TraceEvent::Crashed { node, lost_power: true } => recorder.on_stop(*node, "no power"),
            TraceEvent::Crashed { node, .. } => recorder.on_stop(*node, "crashed"),
            TraceEvent::Fenced { node, .. } | TraceEvent::Stopped { node } => recorder.on_stop(*node, "stopped"),
            TraceEvent::PowerLost { node, .. } => recorder.read_disk(process(node), config, true),
            TraceEvent::Started { node, .. } | TraceEvent::StartRejected { node, .. } => {
                recorder.read_disk(process(node), config, false);
            }
            TraceEvent::Fault { node, .. } if !process(node).is_running() => {
                recorder.read_disk(process(node), config, false);
            }
            _ => {}
        }
    }

    pub(super) fn add_write_to_timeline(&mut self, id: NodeId, action: &DiskAction) {
        let (Some(recorder), DiskAction::Write { file: file @ FileId::Segment(_), writes }) =
            (&mut self.tracer.recorder, action)
        else {
            return;
        };
        recorder.now = self.queue.now();
        journal::batches(writes).iter().for_each(|batch| recorder.record_batch(batch));
        for extent in journal::extents(*file, writes) {
            match extent.fact {
                Fact::Accepted { view, index, digest } => {
                    recorder.update_entry(id, index, digest, |entry| entry.view = Some(view.to_string()));
                }
                Fact::Committed { index, digest } => {
                    recorder.update_entry(id, index, digest, |entry| entry.committed = true)
                }
                _ => continue,
            }
            recorder.member(id).unsynced.push((*file, extent));
        }
    }

    #[cold]
    pub(super) fn add_step_to_timeline(&mut self, id: NodeId) {
        let (Some(recorder), Some(node)) = (&mut self.tracer.recorder, &self.processes[usize::from(id.0)].node) else {
            return;
        };
        recorder.now = self.queue.now();
        let status = node.status();
        recorder.set_role(id, Part::Role(status.role.name(), status.view.to_string()));
        if recorder.member(id).state_hash.replace(status.state_hash) != Some(status.state_hash) {
            recorder.set_keys(id, keys_of(node.service()));
        }
    }
}

impl Recorder {
    fn member(&mut self, id: NodeId) -> &mut Member {
        self.members.entry(id).or_default()
    }

    fn push(&mut self, id: NodeId, part: Part) {
        self.timeline.changes.push(Change { at: self.now.0, member: id.0, part });
    }

    fn set_role(&mut self, id: NodeId, role: Part) {
        if self.member(id).role.as_ref() != Some(&role) {
            self.member(id).role = Some(role.clone());
            self.push(id, role);
        }
    }

    fn set_keys(&mut self, id: NodeId, keys: BTreeMap<String, String>) {
        let mut old = std::mem::take(&mut self.member(id).keys);
        for (key, value) in &keys {
            if old.remove(key).as_ref() != Some(value) {
                self.push(id, Part::Key(key.clone(), Some(value.clone())));
            }
        }
        old.into_keys().for_each(|key| self.push(id, Part::Key(key, None)));
        self.member(id).keys = keys;
    }

    /// Changes the entry at an index. If the log has another batch there, or none, starts with a new entry.
    fn update_entry(&mut self, id: NodeId, index: Index, digest: Digest, change: impl FnOnce(&mut Entry)) {
        let batch = batch_name(digest);
        let old = self.member(id).log.get(&index).filter(|entry| entry.batch == batch);
        let mut entry = old.cloned().unwrap_or(Entry { batch, ..Entry::default() });
        change(&mut entry);
        if old != Some(&entry) {
            self.member(id).log.insert(index, entry.clone());
            self.push(id, Part::Entry(index.0, entry));
        }
    }

    fn on_node_event(&mut self, id: NodeId, node_event: &NodeEvent) {
        match *node_event {
            NodeEvent::Committed { index, digest, .. } | NodeEvent::Applied { index, digest, .. } => {
                self.update_entry(id, index, digest, |entry| entry.committed = true);
            }
            NodeEvent::SnapshotTaken { index, .. } | NodeEvent::Installed { index, .. } => {
                self.push(id, Part::Snapshot(index.0))
            }
            _ => {}
        }
    }

    fn on_sync(&mut self, Process { id, disk, .. }: &Process) {
        if disk.is_lying() {
            self.timeline.false_syncs.insert((id.0, self.now.0));
            return;
        }
        for (file, extent) in std::mem::take(&mut self.member(*id).unsynced) {
            let (Fact::Accepted { index, digest, .. } | Fact::Committed { index, digest }) = extent.fact else {
                continue;
            };
            let stored = disk.read_durable(file, extent.offset, extent.length as usize);
            if !journal::facts(file, &[(extent.offset, stored.into())]).contains(&extent.fact) {
                self.member(*id).unsynced.push((file, extent));
            } else if self.member(*id).log.get(&index).is_some_and(|entry| entry.batch == batch_name(digest)) {
                self.update_entry(*id, index, digest, |entry| entry.durable = true);
            }
        }
    }

    fn on_stop(&mut self, id: NodeId, state: &'static str) {
        self.set_role(id, Part::Role(state, String::new()));
        self.set_keys(id, BTreeMap::new());
        self.member(id).state_hash = None;
    }

    /// Sets the log to what the member would recover from its disk now. Entries that have survived a power loss are
    /// durable.
    fn read_disk(&mut self, Process { id, disk, .. }: &Process, config: &NodeConfig, has_lost_power: bool) {
        let (member, genesis) = identity_in(&mut &*disk).map_or((*id, 0), |identity| (identity.node, identity.genesis));
        let opened = Journal::open(member, genesis, config.options.journal.clone(), &mut disk.clone());
        let (base, entries) = opened.map(|(_, recovered)| (recovered.base, recovered.entries)).unwrap_or_default();
        self.push(*id, Part::Snapshot(base.0));
        let mut missing = self.member(*id).log.clone().split_off(&base.next());
        for recovered_entry in entries {
            let Some((view, batch)) = recovered_entry.accepted else { continue };
            let was_known =
                missing.remove(&recovered_entry.index).is_some_and(|old| old.batch == batch_name(batch.digest()));
            self.record_batch(&batch);
            self.update_entry(*id, recovered_entry.index, batch.digest(), |entry| {
                entry.durable |= has_lost_power || !was_known;
                entry.committed = recovered_entry.committed;
                if !recovered_entry.committed {
                    entry.view = Some(view.to_string());
                }
            });
        }
        for (index, entry) in missing {
            self.member(*id).log.remove(&index);
            self.push(*id, Part::Entry(index.0, Entry { lost: true, ..entry }));
        }
        if has_lost_power {
            self.member(*id).unsynced.clear();
        }
    }

    /// Records a short text for each command of `batch`, unless the timeline already has that batch.
    fn record_batch(&mut self, batch: &Batch) {
        let describe = |command: Command<&[u8]>| match command {
            Command::Request { payload, .. } => {
                self.requests.get(payload).cloned().unwrap_or_else(|| shortened(&request_text(payload), TEXT_CHARS_MAX))
            }
            Command::Register => "(new session)".to_string(),
            Command::KeepAlive { .. } => "(keep session)".to_string(),
            Command::Close { .. } => "(end session)".to_string(),
        };
        self.timeline.batches.entry(batch_name(batch.digest())).or_insert_with(|| {
            let mut texts: Vec<String> = batch.commands().take(LISTED_MAX).map(describe).collect();
            if texts.is_empty() {
                texts.push(describe_batch_without_commands(batch));
            } else if batch.len() > LISTED_MAX {
                texts.push(format!("(and {} more)", batch.len() - LISTED_MAX));
            }
            texts
        });
    }
}

/// Only a change of the configuration matters to a reader. The other batches are the bookkeeping of the protocol.
fn describe_batch_without_commands(batch: &Batch) -> String {
    if batch.as_change().is_some() { "(configuration)" } else { "(internal)" }.to_string()
}

fn batch_name(digest: Digest) -> String {
    format!("{:016x}", digest.0)
}

fn keys_of(service: &AnyService) -> BTreeMap<String, String> {
    match service {
        AnyService::Store(store) => {
            let rest =
                (store.len() > LISTED_MAX).then(|| ("… more keys".into(), (store.len() - LISTED_MAX).to_string()));
            store
                .iter()
                .take(LISTED_MAX)
                .map(|pair| (escape_and_shorten(pair.key), escape_and_shorten(pair.value)))
                .chain(rest)
                .collect()
        }
        AnyService::Other(other) => [("state".into(), shortened(&format!("{other:?}"), TEXT_CHARS_MAX))].into(),
    }
}

fn escape_and_shorten(bytes: &[u8]) -> String {
    shortened(&bytes[..bytes.len().min(VALUE_CHARS_MAX + 1)].escape_ascii().to_string(), VALUE_CHARS_MAX)
}
