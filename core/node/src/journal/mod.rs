//! The journal: a write-ahead log with group commit. It survives crashes and detects corruption.
//!
//! The replica submits records and promises, and takes a [`Ticket`]. A message that depends on those writes is sent
//! only when [`Journal::is_durable`] says that the ticket is durable. The journal returns [`DiskAction`]s; the driver
//! performs them.
//!
//! # Files
//! The file `identity` holds the id of the data directory, the member's promise, and the [`manifest`] of the log (see
//! [`identity`]). A segment file is created by one operation:
//!
//! ```text
//! segment N     header, header | slot 0 | slot 1 | slot 2 | ...   | record 0 | record 1     | record 2 | ...
//!                                \__ id table: one slot per record  \__ data area: headers and payloads
//! ```
//! A *round* is one group commit: one write and one sync for all records that arrived during the previous round. Each
//! record also has an *id slot*, a second copy of its header in a distant part of the file. Writing at two offsets
//! slows a disk down, so the slots of several rounds are written later, together. That write is the *seal* of those
//! rounds. Once the oldest unwritten slot has waited for 4 * `seal_idle`, the next round includes the seal. If the
//! journal is idle for `seal_idle`, the seal is written alone. A record is *sealed* once its slot is durable. Only one
//! round is in progress at a time, and no round spans two segments. So at any time
//!
//! * all records are durable, except possibly those of the last round, and
//! * all records that come before those of the last seal are durable *and sealed*.
//!
//! When a segment is full, the journal *rolls* to the next one: the last round is sealed, then the identity lists the
//! next segment, and only then is the next segment used. So the identity always lists the segment being written, and
//! all records of older segments are durable and sealed. A roll and a clean shutdown *close* a segment: its manifest
//! entry then covers all of its records. The records of an open segment that the manifest does not cover yet are its
//! *tail*.
//!
//! *Reusing files.* A new file is filled with zeros, which a disk has to write like all other data. To avoid that work,
//! the file of an obsolete segment is reused for the next segment, once the identity durably records that a snapshot
//! has replaced the old segment. The file gets a new name, header and id table, and keeps its old data. That cannot be
//! mistaken for new records: each record stores its segment number, numbers are never reused, and a record
//! with an older number counts as never written. After a crash between the rename and the header write, recovery
//! ignores the file: it is either obsolete, or not yet listed in the identity.
//!
//! # Torn or corrupt
//! A record that does not match its checksum is either *torn* or *corrupt*. A torn record was being written when the
//! node died, and was never acknowledged. A corrupt record was durable, and may have been acknowledged. Dropping a
//! corrupt record can lose acknowledged data; keeping a torn one as "something unknown was here" can block the cluster.
//! [`recovery`] tells them apart. A corrupt record is *unknown* if its index, view and digest can still be read from
//! its header or slot. Otherwise it is a *loss*: up to some index, the member no longer knows all that it has accepted.
//! Nothing tells them apart in the last round, so each round ends with [`parity`], from which recovery restores it.
//!
//! # Opening
//! Opening only reads. The new incarnation appends to the newest segment, so a restart needs no additional disk space.
//! Before the first message is sent, each of these steps is synced:
//! 1. The records of the tail that are not proven durable are written again, with the same bytes.
//! 2. The slots of the tail are written.
//! 3. The identity gets the new incarnation, and a manifest that includes the tail or says that it is lost.
//! 4. If the file cannot take more records, the journal rolls to a new one.
//!
//! *The page cache* (H7). A process that dies leaves writes that can be read but are not durable. After a *failed*
//! sync, no later sync stores them either. So steps 1 and 2 rewrite everything that might not be durable. That is safe,
//! because a torn write of the same bytes corrupts nothing. The proof that a record is durable may itself be in the
//! page cache only, because the proof was written after the sync of that record had completed.
//!
//! *The second opening.* After step 3, the manifest covers every record that the incarnation relies on, so none of them
//! can look torn at a later opening. Leftovers of the torn write have an older generation than the manifest requires,
//! so none of them can reappear. An incarnation that dies before step 3 has sent no message, so the next one may safely
//! decide differently about the tail.
//!
//! *Transient corruption.* The manifest says what was written, not what was readable at some start. So a file that
//! matches its entry again is simply used. A commit record identifies its batches by a hash, so its meaning does not
//! depend on which records are readable ([`fold`]). Only a lost tail is remembered across restarts, because the
//! manifest cannot tell whether the tail has come back.
//!
//! `docs/reference/faults.md` lists the faults that cannot be detected.
//!
//! # Snapshots
//! A [`snapshot`] that the identity lists replaces every record up to the snapshot's index. The log then starts with
//! the oldest segment that has a record above that index. A corrupt snapshot loses everything up to its index, but the
//! lost indexes cannot be mistaken for empty: the identity still records the snapshot's index, and every index up to
//! that one was committed.
//!
//! # A full disk
//! Files in use have their space already: segments are created at full size, and the identity has a fixed size. (On a
//! copy-on-write file system even an overwrite needs space, and there a full disk may stop the node.) So a full disk
//! can only fail the creation of the *next* segment or of a snapshot. Nothing relies on either file yet. The node
//! continues: the snapshot is abandoned, and the creation of the segment is retried every [`DISK_FULL_RETRY_INTERVAL`].
//! When the current segment is full too, records wait. [`Journal::waiting_since`] then reports when the wait began, and
//! the replica leaves leadership to other members. One obsolete segment file is always kept, because it can become the
//! next segment without new space. A restart needs a new file only if the newest one is corrupt.
//!
//! # A blocked disk
//! A driver may find that nothing can be written at all: the data directory was deleted or unmounted, or its file
//! system is read-only. The driver reports that ([`Journal::set_blocked`]), and no operation completes until the disk
//! is writable again, which may never happen. So nothing becomes durable meanwhile, and nothing is acknowledged as
//! durable. Earlier acknowledgements stay valid while this process lives, because the acknowledged data is in memory
//! too. When the process exits, there are two cases. Either the disk is as it was after the last completed operation,
//! as in an ordinary crash. Or the data is lost with the directory, and then the member never votes again (H12).
//!
//! # What the journal deliberately does not do
//! The journal does not retry a failed write: the failure stops the node. It knows nothing of quorums.

mod block;
mod compact_spec;
mod error;
mod facts;
mod fold;
mod bootstrap;
mod identity;
mod image;
mod locations;
mod manifest;
mod options;
mod parity;
mod record;
mod recovery;
pub mod salvage;
mod scrub;
mod seal;
mod segment;
mod snapshot;
mod space;
#[cfg(test)]
mod tests;
mod writer;

pub use crate::{interface::LastRound, message::SnapshotMeta};
pub use bootstrap::RestoreFormatter;
pub use error::JournalError;
pub use facts::{Extent, Fact, batches, contents, durable_extents, extents, facts, has_parity};
pub use identity::{corrupted_slots, identity_of, is_unfinished};
pub use locations::{EvictedBatch, Location};
pub use options::{JournalOptions, Seal};
pub use record::{Record, StateHash};
pub(crate) use scrub::SCRUB_BYTES;
pub use seal::{UnsealedDisk, seal};
pub use segment::segment_bytes_min;
pub use snapshot::{BlockRead, checksum};

use crate::{
    audit::{self, AuditResult},
    batch::Batch,
    configuration::{Configuration, ConfigurationSpec},
    ids::{ClusterId, DataDirectoryId, Incarnation, Index, NodeId, OpId, View},
    interface::{DiskAction, DiskError, DiskResult, Fault, FileId, NodeEvent, Output, ReadDisk},
    message::{BootstrapInfo, Unknown, lineage::Lineage},
    time::{Nanos, Time},
};
use alloc::{boxed::Box, vec::Vec};
use fold::LogReplayer;
use identity::IdentityFile;
use locations::{BatchReads, Locations};
use manifest::SegmentEntry;
use record::Header;
use serde::{Deserialize, Serialize};
use snapshot::Snapshots;
use writer::{Cursor, GroupCommit, SegmentCreation, WriterStage};

/// The interval between attempts to create a file on a full disk.
pub const DISK_FULL_RETRY_INTERVAL: Nanos = Nanos::millis(500);

/// A disk that needs longer than this to write one KiB counts as stalled rather than slow. The limit corresponds to a
/// rate of 50 KiB per second.
const TIME_PER_KIB: Nanos = Nanos::millis(20);

/// Version of every file format in this module.
const FORMAT_VERSION: u32 = 14;

/// A position in the journal. Once the ticket is durable, so is everything that was appended before the ticket was
/// taken.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Ticket {
    /// How many of the records appended in this incarnation must be durable.
    records: u64,
    /// The identity must be durable up to the change with this number.
    identity: u64,
}

/// The identity of a data directory, stored in the file `identity`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Identity {
    /// The node that the data directory belongs to.
    pub node: NodeId,
    /// A random id, chosen when the directory was formatted.
    pub directory_id: DataDirectoryId,
    /// The number of times that the node has started with this data directory.
    pub incarnation: Incarnation,
    /// The highest view promised. No batch of a lower view is accepted.
    pub promised: View,
    /// Hash of the configuration for which the directory was formatted. For a restored directory, the hash also covers
    /// the backup.
    pub genesis: u64,
    /// The cluster's id and the data directory ids of its initial members, in member order. Set when the cluster is
    /// bootstrapped.
    pub bootstrapped: Option<(ClusterId, Vec<DataDirectoryId>)>,
    /// The epoch in which this member votes: the epoch of the view `promised`. `None` in the first epoch.
    pub entered: Option<Box<EnteredEpoch>>,
    pub lineage: Lineage,
}

impl Identity {
    pub(crate) fn blank(node: NodeId, directory_id: DataDirectoryId, genesis: u64) -> Self {
        let incarnation = Incarnation(0);
        let promised = View::ZERO;
        let lineage = Lineage::default();
        Self { node, directory_id, incarnation, promised, genesis, bootstrapped: None, entered: None, lineage }
    }

    /// Whether this data directory was formatted to join a running cluster, and has never belonged to a voter.
    pub fn awaits_vote(&self) -> bool {
        let had_vote =
            self.entered.as_ref().is_some_and(|epoch| epoch.is_removed || epoch.disks.contains(&self.directory_id));
        !had_vote && self.bootstrapped.as_ref().is_some_and(|(_, disks)| !disks.contains(&self.directory_id))
    }

    /// Whether `hash` identifies the initial configuration for which the directory was formatted.
    pub fn has_genesis(&self, hash: u64) -> bool {
        self.genesis == hash || bootstrap::is_restored(self.genesis, hash, self.directory_id)
    }
}

/// The epoch in which a member votes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EnteredEpoch {
    /// The first index of the epoch. Everything below it is committed.
    pub first: Index,
    /// The configuration of the epoch.
    #[serde(with = "compact_spec")]
    pub spec: ConfigurationSpec,
    /// The id of the data directory that holds each member's vote, in member order. Empty as long as these are still
    /// the directories with which the cluster was bootstrapped.
    pub disks: Vec<DataDirectoryId>,
    /// Whether this data directory held a vote in an earlier epoch, and holds none now.
    pub is_removed: bool,
}

/// The content of a disk after recovery.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    /// The identity, with the new incarnation and the highest promise found anywhere on the disk.
    pub identity: Identity,
    /// Everything up to this index is in a snapshot and not in `entries`.
    pub base: Index,
    /// The [log hash](crate::Digest::chain) after `base`.
    pub base_hash: u64,
    /// The descriptor of the snapshot at `base`, if the snapshot is intact. If it is corrupt, the state up to `base` is
    /// lost, but those indexes are known to be committed.
    pub snapshot: Option<SnapshotMeta>,
    /// The batches right above `base` that were passed to [`Replay::spill`] and then dropped from memory.
    pub evicted: Vec<EvictedBatch>,
    /// At most one entry for each index above the evicted batches, in ascending order.
    pub entries: Vec<RecoveredEntry>,
    /// The commit index.
    pub commit_index: Index,
    /// Records that cannot be identified may be lost up to this index: zero if none is, and [`Index::MAX`] if no bound
    /// is known.
    pub lost_through: Index,
    /// An index with two different committed batches, if any; `entries` has the first batch. This never happens on a
    /// correct node.
    pub divergence: Option<Index>,
}

impl Recovered {
    /// Whether records are lost that cannot be identified.
    pub fn has_loss(&self) -> bool {
        self.lost_through > Index::ZERO
    }
}

/// Rebuilds the state while a journal opens: first from the snapshot, then from the prefix of the log that does not fit
/// into memory. The log on disk may be as large as the state itself.
pub trait Replay {
    /// Takes the next block of the snapshot's stream. Returns false if the block is invalid.
    fn block(&mut self, block: &[u8]) -> bool;

    /// Called after the last block of an intact snapshot. Returns false if the stream does not match `meta`.
    fn finish_snapshot(&mut self, _meta: &SnapshotMeta) -> bool {
        true
    }

    /// Called if the snapshot turns out to be corrupt, before any batch is offered.
    fn snapshot_lost(&mut self, _disk: &mut dyn ReadDisk) {}

    /// Takes the state hash of a commit record, before the batches that this record commits are offered.
    fn expect(&mut self, _state: StateHash) {}

    /// Offers the next committed batch for execution. `held_bytes` is the memory that recovered batches currently use.
    /// Returns whether the state no longer needs the batch, so that it can be evicted.
    fn spill(&mut self, _index: Index, _batch: &Batch, _held_bytes: usize) -> bool {
        false
    }

    /// False if the disk is only read to [rebuild a cluster](crate::recover). Lost promises do not matter then, so an
    /// identity that lacks a used segment counts as a loss instead of an error. The intact records of a newly lost tail
    /// are all kept too, even if nothing proves that they were durable.
    fn may_vote(&self) -> bool {
        true
    }
}

impl<F: FnMut(&[u8]) -> bool> Replay for F {
    fn block(&mut self, block: &[u8]) -> bool {
        self(block)
    }
}

/// The recovered state of one index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecoveredEntry {
    pub index: Index,
    /// The newest readable acceptance, or the committed batch. For a committed batch the view has no meaning.
    pub accepted: Option<(View, Batch)>,
    /// Whether the batch in `accepted` is known to be committed.
    pub committed: bool,
    /// A record newer than `accepted` whose payload is lost: only its header or slot is readable.
    pub unknown: Option<Unknown>,
    /// Whether the newest record of this index is newer than every unidentified loss, so that the entry is complete.
    pub certain: bool,
}

/// The disk operations that format a data directory of a new cluster. `directory_id` must be random.
pub fn format(node: NodeId, directory_id: DataDirectoryId, configuration: &Configuration) -> Vec<DiskAction> {
    format_actions(node, directory_id, configuration.genesis_hash(), None)
}

/// Like [`format`], for a member that joins a running cluster. The member votes once a configuration change includes
/// its data directory. The directory's id is derived from `random`, which must be random. Returns `None` if the cluster
/// was bootstrapped with a different configuration.
pub fn format_to_join(
    node: NodeId,
    random: u128,
    configuration: &Configuration,
    BootstrapInfo { cluster, disks, genesis }: BootstrapInfo,
) -> Option<Vec<DiskAction>> {
    let is_unrestored = genesis == configuration.genesis_hash();
    let directory_id =
        if is_unrestored { DataDirectoryId(random) } else { bootstrap::joining_directory_id(*disks.first()?, random) };
    let is_same_genesis = is_unrestored || bootstrap::is_restored(genesis, configuration.genesis_hash(), directory_id);
    is_same_genesis.then(|| format_actions(node, directory_id, genesis, Some((cluster, disks))))
}

fn format_actions(
    node: NodeId,
    directory_id: DataDirectoryId,
    genesis: u64,
    bootstrapped: Option<(ClusterId, Vec<DataDirectoryId>)>,
) -> Vec<DiskAction> {
    let identity = Identity { bootstrapped, ..Identity::blank(node, directory_id, genesis) };
    Vec::from([identity::create(identity, None)])
}

/// The state of a disk that has no space left.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct DiskFull {
    /// When the disk was first found full. No file has been created since.
    since: Time,
    /// When to retry; `None` while a retry is in progress.
    retry_at: Option<Time>,
}

/// The journal of one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Journal {
    options: JournalOptions,
    identity: IdentityFile,
    stage: WriterStage,
    is_ready: bool,
    last_round: LastRound,
    /// Randomness for the ids of new segments.
    pub(crate) seed: u64,
    /// Number of the last disk operation in this incarnation.
    last_op: u64,

    /// The segments in use, ascending.
    manifest: Vec<SegmentEntry>,
    /// The remaining writes of the opening, in reverse order.
    opening_writes: Vec<DiskAction>,
    /// `None` if the newest segment takes no more records.
    cursor: Option<Cursor>,
    /// The segment being created, and the next one once it is ready for use.
    creation: Option<SegmentCreation>,
    next_segment: Option<SegmentEntry>,
    /// See [`Journal::close_segment`].
    wants_new_segment: bool,
    /// Set while the disk is full.
    disk_full: Option<DiskFull>,
    /// Whether the driver has reported that nothing can be written.
    is_disk_blocked: bool,
    /// How long the last write to the log or to the identity took.
    last_sync_duration: Nanos,
    /// How long the last write to the identity took. That write is small, so it shows the latency, not the throughput.
    last_identity_sync_duration: Nanos,
    /// The least time that a write of records or blocks has needed for each KiB. At most [`TIME_PER_KIB`].
    best_time_per_kib: Nanos,

    /// Records that wait for a round. Callers limit their total size by checking [`Journal::backlog`].
    staged: Vec<Record>,
    staged_bytes: usize,
    round: Option<GroupCommit>,
    snapshots: Snapshots,
    locations: Locations,
    batch_reads: BatchReads,
    scrub: scrub::Scrub,
    /// Headers of durable records whose slots are not written yet, and when the first such record became durable.
    unsealed: Vec<Header>,
    unsealed_bytes: usize,
    unsealed_since: Time,
    /// The time since which slots or commit index records have been waiting with no round in progress.
    deferred_since: Option<Time>,
    /// The number of the identity change that raised the directory's [feature
    /// level](crate::configuration::feature_level). No further record is written until that change is durable.
    level_change: Option<u64>,
    /// The state hash for the next commit record, and whether an earlier commit record already contains it.
    state: Option<StateHash>,
    is_state_hash_recorded: bool,

    /// The number of the last record appended. The records of an incarnation are numbered from 1.
    appended: u64,
    /// The number of the last record that needs a sync soon, because a ticket may wait for it.
    last_urgent: u64,
    /// The number of the last record included in a round.
    submitted: u64,
    /// The number of the last durable record.
    synced: u64,
    /// The number of the last record whose slot is durable.
    sealed: u64,
}

impl Journal {
    /// Reads a data directory. Nothing is written, and no message may be sent before [`Journal::is_ready`].
    pub fn open(
        node: NodeId,
        genesis: u64,
        options: JournalOptions,
        disk: &mut dyn ReadDisk,
    ) -> Result<(Journal, Recovered), JournalError> {
        Self::open_with(node, genesis, options, disk, &mut |_: &[u8]| true)
    }

    /// Like [`Journal::open`], but also passes the stored state to `replay`. A snapshot that `replay` rejects counts as
    /// corrupt.
    pub fn open_with(
        node: NodeId,
        genesis: u64,
        options: JournalOptions,
        disk: &mut dyn ReadDisk,
        replay: &mut dyn Replay,
    ) -> Result<(Journal, Recovered), JournalError> {
        let files = disk.files().map_err(JournalError::ListFailed)?;
        let (mut identity, restoration) = identity::open(node, genesis, &files, disk)?;
        let stored_meta = identity.stored.snapshot;
        let snapshot = stored_meta.filter(|meta| snapshot::read_snapshot(disk, meta, replay));
        if snapshot != stored_meta {
            replay.snapshot_lost(disk);
        }
        let base = stored_meta.map_or((Index::ZERO, 0), |meta| (meta.index, meta.log_hash));
        let mut fold = LogReplayer::new(base, identity.stored.identity.promised, replay);
        let (manifest, tail) = recovery::read_log(disk, &files, &mut identity.stored, &mut fold)?;
        let new_identity = &mut identity.stored.identity;
        new_identity.incarnation =
            Incarnation(new_identity.incarnation.0 + u64::from(!new_identity.incarnation.is_retired()));
        let (recovered, locations) = fold.finish(new_identity.clone(), snapshot);
        new_identity.promised = recovered.identity.promised;
        // A member accepts entries of an epoch only after its identity records that epoch.
        let views = recovered.entries.iter().filter_map(|entry| entry.accepted.as_ref().map(|(view, _)| *view));
        let views = views.chain(recovered.entries.iter().filter_map(|entry| entry.unknown.map(|unknown| unknown.view)));
        let views = views.chain(recovered.evicted.iter().map(|evicted| evicted.view));
        if replay.may_vote() && views.max().is_some_and(|view| view.epoch() > new_identity.promised.epoch()) {
            return Err(JournalError::IdentityOutdated);
        }
        let snapshots = Snapshots::open(&files, &identity.stored, snapshot);
        let is_first_start = manifest.is_empty() && !files.iter().any(|(file, _)| matches!(file, FileId::Segment(_)));
        let journal = Journal {
            options,
            identity,
            stage: WriterStage::Unstarted,
            is_ready: false,
            last_round: tail.last_round,
            seed: 0,
            last_op: 0,
            cursor: manifest
                .last()
                .zip(tail.next_offset)
                .map(|(entry, offset)| Cursor { ordinal: entry.records, offset }),
            manifest,
            opening_writes: (!is_first_start).then_some(restoration).into_iter().chain(tail.writes()).collect(),
            wants_new_segment: false,
            creation: None,
            next_segment: None,
            disk_full: None,
            is_disk_blocked: false,
            last_sync_duration: Nanos::ZERO,
            last_identity_sync_duration: Nanos::ZERO,
            best_time_per_kib: TIME_PER_KIB,
            staged: Vec::new(),
            staged_bytes: 0,
            round: None,
            snapshots,
            locations,
            batch_reads: BatchReads::default(),
            scrub: scrub::Scrub::default(),
            unsealed: Vec::new(),
            unsealed_bytes: 0,
            unsealed_since: Time(0),
            deferred_since: None,
            level_change: None,
            state: None,
            is_state_hash_recorded: true,
            appended: 0,
            last_urgent: 0,
            submitted: 0,
            synced: 0,
            sealed: 0,
        };
        Ok((journal, recovered))
    }

    /// What recovery has done with the last group commit of the previous incarnation.
    pub fn last_round(&self) -> LastRound {
        self.last_round
    }

    /// Whether the opening is complete: the recovered records and the new incarnation are durable.
    pub fn is_ready(&self) -> bool {
        self.is_ready
    }

    /// The identity in memory. The node must honor its promise, even if that promise is not durable yet.
    pub fn identity(&self) -> &Identity {
        &self.identity.stored.identity
    }

    /// Raises the promised view. The caller must honor the promise at once. The promise is durable once
    /// [`Journal::is_durable`] is true for a ticket taken after this call.
    pub fn promise(&mut self, view: View) {
        let promised = &mut self.identity.stored.identity.promised;
        if view > *promised {
            *promised = view;
            self.identity.record_change();
        }
    }

    /// Enters the epoch of `view`, and promises that view. The promise takes effect and becomes durable as in
    /// [`Journal::promise`].
    pub fn enter(&mut self, view: View, entered: EnteredEpoch) {
        assert!(view.epoch() > self.identity().promised.epoch(), "an epoch is entered once");
        self.identity.stored.identity.entered = Some(Box::new(entered));
        self.promise(view);
    }

    /// Marks the directory so that versions of Ios that do not support this [feature
    /// level](crate::configuration::feature_level) refuse to open it. Later records wait until the mark is durable.
    /// Called before writing anything that those versions cannot read.
    pub fn require_feature_level(&mut self, level: u32) {
        if level > self.identity.stored.level {
            self.identity.stored.level = level;
            self.level_change = Some(self.identity.record_change());
        }
    }

    /// The feature level that a binary must support to open the directory.
    pub fn feature_level(&self) -> u32 {
        self.identity.stored.level
    }

    /// Whether records must wait until the level set by `require_feature_level` is durable.
    fn awaits_feature_level_change(&self) -> bool {
        self.level_change.is_some_and(|change| !self.identity.is_durable(change))
    }

    /// Retires this data directory, so that only `ios recover` can use it again. `mark` is the reserved incarnation
    /// number that encodes the reason.
    pub fn retire(&mut self, mark: Incarnation) -> Ticket {
        debug_assert!(mark.is_retired());
        self.identity.stored.identity.incarnation = mark;
        Ticket { records: 0, identity: self.identity.record_change() }
    }

    /// The lineage in the identity. Changes to it become durable with the next update of the identity.
    pub(crate) fn lineage_mut(&mut self) -> &mut Lineage {
        &mut self.identity.stored.identity.lineage
    }

    /// Starts an update of the identity that stores the changed lineage. No ticket waits for this update.
    pub(crate) fn store_lineage(&mut self, now: Time, out: &mut Vec<Output>) {
        self.identity.is_dirty = true;
        self.start_ready_operations(now, out);
    }

    /// Records the bootstrap of the cluster.
    pub fn record_bootstrap(&mut self, cluster: ClusterId, directory_ids: Vec<DataDirectoryId>) {
        self.identity.stored.identity.bootstrapped = Some((cluster, directory_ids));
        self.identity.record_change();
    }

    /// Queues a record for the next group commit.
    pub fn append(&mut self, record: Record) {
        if let Record::Accepted { batch, .. } | Record::Committed { batch, .. } = &record {
            self.require_feature_level(batch.feature_level());
        }
        if let Record::CommitIndex { .. } = record {
            // A commit record supersedes a commit record that directly precedes it.
            if let Some(last @ Record::CommitIndex { .. }) = self.staged.last_mut() {
                *last = record;
                return;
            }
            self.appended += 1;
        } else {
            self.appended += 1;
            self.last_urgent = self.appended;
        }
        self.staged_bytes += record.footprint() as usize;
        self.staged.push(record);
    }

    /// Appends a commit index record that is written along with the next sync.
    pub fn stage_commit_index(&mut self, index: Index, hash: u64) {
        let state = self.state.filter(|state| state.lag(index).is_some());
        self.is_state_hash_recorded = true;
        self.append(Record::CommitIndex { index, hash, state });
    }

    /// Appends a commit index record that must become durable: a ticket taken after this call covers it.
    pub fn append_commit_index(&mut self, index: Index, hash: u64) {
        self.stage_commit_index(index, hash);
        self.last_urgent = self.appended;
    }

    /// Sets the state hash for the next commit records.
    pub fn set_state_hash(&mut self, state: StateHash) {
        self.state = Some(state);
        self.is_state_hash_recorded = false;
    }

    /// Whether a commit record was appended since the last [`Journal::set_state_hash`].
    pub fn is_state_hash_recorded(&self) -> bool {
        self.is_state_hash_recorded
    }

    /// Records the result of a repair: none of the records lost so far matters above the index `through`.
    pub fn set_loss_bound(&mut self, through: Index) {
        if let Some(lost) = self.identity.stored.lost_tail.as_mut().filter(|lost| lost.through == Index::MAX) {
            lost.through = through;
            self.identity.record_change();
        }
    }

    /// The oldest segment whose tail was lost, with the index bound of the latest loss. The identity records only the
    /// latest loss. But a segment with an earlier loss may hold intact records after its gap, and its `highest_index`
    /// does not cover them.
    fn first_lost_tail(&self) -> Option<manifest::LostTail> {
        let latest = self.identity.stored.lost_tail?;
        let open = self.manifest.iter().filter(|entry| !entry.is_closed).map(|entry| entry.number);
        Some(manifest::LostTail { segment: open.fold(latest.segment, u64::min), ..latest })
    }

    /// A ticket for everything appended so far.
    pub fn ticket(&self) -> Ticket {
        Ticket { records: self.last_urgent, identity: self.identity.newest_change() }
    }

    /// Whether everything before `ticket` is durable. A commit index record need not be durable, unless it comes from
    /// [`Journal::append_commit_index`].
    pub fn is_durable(&self, ticket: Ticket) -> bool {
        let records = match self.options.seal {
            Seal::Lazy => self.synced,
            Seal::Eager => self.sealed,
        };
        self.is_ready() && records >= ticket.records && self.identity.is_durable(ticket.identity)
    }

    /// Starts the next group commit, if one is needed. Called at the end of the driver's loop iteration.
    pub fn flush(&mut self, now: Time, out: &mut Vec<Output>) {
        self.start_ready_operations(now, out);
        if self.wants_group_commit() {
            self.begin_group_commit(now, out);
        }
        if self.has_deferred_writes() && self.deferred_since.is_none() {
            self.deferred_since = Some(now);
        }
    }

    /// Whether [`Journal::flush`] has something to do now.
    pub fn wants_flush(&self) -> bool {
        self.stage == WriterStage::Unstarted
            || self.may_write_identity() && self.identity.wants_update()
            || self.wants_group_commit()
            || self.has_deferred_writes() && self.deferred_since.is_none()
    }

    /// Writes slots without delay from now on, because the node is shutting down. If a record is corrupted later,
    /// recovery can identify the record by its slot.
    pub fn seal_eagerly(&mut self) {
        self.options.seal = Seal::Eager;
    }

    /// Whether a group commit is in progress.
    pub fn is_writing(&self) -> bool {
        self.round.is_some()
    }

    /// Handles a completed disk operation, and continues any multi-step work in progress: the opening, the switch to
    /// the next segment, or the second half of an identity update. Records that have arrived meanwhile wait for
    /// [`Journal::flush`]. Returns whether `op` belongs to the journal. An error is a fault that must stop the node.
    pub fn complete(&mut self, now: Time, op: OpId, result: DiskResult, out: &mut Vec<Output>) -> Result<bool, Fault> {
        if self.complete_scrub(now, op, &result, out) {
            return Ok(true);
        }
        let Some(file) = self.file_of_op(op) else { return Ok(false) };
        if self.snapshots.complete_read(op, &result) || self.batch_reads.complete(op, &result) {
            return Ok(true);
        }
        if let DiskResult::Failed(error) = result {
            if error == DiskError::Full && self.abandon_creation(op) {
                self.snapshots.release_spares();
                out.push(Output::Event(NodeEvent::DiskFull { file }));
                let since = self.disk_full.map_or(now, |full| full.since);
                self.disk_full = Some(DiskFull { since, retry_at: Some(now + DISK_FULL_RETRY_INTERVAL) });
                self.start_ready_operations(now, out);
                return Ok(true);
            }
            return Err(Fault::Disk { file, error });
        }
        if self.identity.awaits(op) {
            self.last_sync_duration = now.since(self.identity.waiting_since().unwrap_or(now));
            self.last_identity_sync_duration = self.last_sync_duration;
            let next_op = self.next_op();
            self.identity.advance(now, next_op, out);
        } else if self.creation.as_ref().is_some_and(|creation| creation.op == op) {
            self.complete_creation();
        } else if self.round.as_ref().is_some_and(|round| round.op == op) {
            self.complete_group_commit(now);
        } else {
            self.snapshots.complete_op(op);
        }
        self.start_ready_operations(now, out);
        Ok(true)
    }

    /// Abandons the file that a failed operation was creating, if nothing relies on that file yet.
    fn abandon_creation(&mut self, op: OpId) -> bool {
        if let Some(abandoned) = self.creation.take_if(|creation| creation.op == op) {
            self.snapshots.to_remove.extend(abandoned.old.map(FileId::Segment));
            return true;
        }
        self.snapshots.handle_disk_full(op)
    }

    /// When to call [`Journal::wake`]: to write slots and commit index records after the idle time, or to retry on a
    /// full disk.
    pub fn deadline(&self) -> Option<Time> {
        let retry_at = self.disk_full.and_then(|full| full.retry_at);
        Time::earlier(self.seal_deadline(), retry_at)
    }

    /// Writes slots and commit index records that are due, and retries on a full disk.
    pub fn wake(&mut self, now: Time, out: &mut Vec<Output>) {
        if let Some(full) = self.disk_full.as_mut().filter(|full| full.retry_at.is_some_and(|at| at <= now)) {
            full.retry_at = None;
            self.snapshots.are_removals_paused = false;
            self.start_ready_operations(now, out);
        }
        if self.seal_deadline().is_some_and(|due| due <= now) {
            self.begin_group_commit(now, out);
        }
    }

    fn seal_deadline(&self) -> Option<Time> {
        // A slow disk gets a longer idle time, because a batch that arrives just after the seal has started must wait a
        // whole sync for it.
        let idle = self.options.seal_idle.max(Nanos(self.last_sync_duration.0 / 16));
        self.deferred_since.filter(|_| self.has_deferred_writes()).map(|since| since + idle)
    }

    /// Whether files may be created: the disk is not known to be full, or it is time for a retry.
    fn may_create_files(&self) -> bool {
        self.disk_full.is_none_or(|full| full.retry_at.is_none())
    }

    /// Records the driver's report that the disk has become unwritable, or writable again.
    pub fn set_blocked(&mut self, blocked: bool) {
        self.is_disk_blocked = blocked;
    }

    /// Whether new records cannot become durable until the driver unblocks the disk.
    pub fn is_blocked(&self) -> bool {
        self.is_disk_blocked
    }

    /// The time when the disk was first found to be full. `None` if the disk is not full now.
    pub fn disk_full_since(&self) -> Option<Time> {
        self.disk_full.map(|full| full.since)
    }

    /// The start time of the oldest unfinished disk operation that the node is waiting for.
    pub fn waiting_since(&self) -> Option<Time> {
        // Retries on a full disk do not count as progress.
        let creating_since =
            self.disk_full.map(|full| full.since).or(self.creation.as_ref().map(|creation| creation.since));
        let creation = creating_since.and_then(|creating_since| match self.stage {
            WriterStage::Rolling { since } => Some(creating_since.max(since)),
            _ => None,
        });
        let round = self.round.as_ref().map(|round| round.since);
        Time::earlier(self.identity.waiting_since(), Time::earlier(creation, round))
    }

    /// The duration of the last sync, or of the one in progress if that is longer. `None` if the disk takes no writes,
    /// or has not responded for more than `limit`. Such an outage says nothing about the syncs after it.
    pub fn sync_time(&self, now: Time, limit: Nanos) -> Option<Nanos> {
        let lacks_space = self.disk_full.is_some() && matches!(self.stage, WriterStage::Rolling { .. });
        let waited = now.since(self.waiting_since().unwrap_or(now));
        let last = if self.last_sync_duration <= limit { self.last_sync_duration } else { Nanos::ZERO };
        (!self.is_blocked() && !lacks_space && waited <= limit).then(|| waited.max(last))
    }

    /// The time that a slow but working disk may need to write both the current group commit and the snapshot's
    /// blocks that may be queued ahead of the group commit.
    pub fn transfer_time(&self) -> Nanos {
        let block_bytes = self
            .snapshots
            .builder
            .as_ref()
            .map_or(0, |builder| builder.blocks_in_write().max(1) * builder.meta().block as usize);
        TIME_PER_KIB.times((self.group_commit_bytes() + block_bytes) as u64 >> 10)
    }

    /// If the current group commit began behind blocks of a snapshot: the time that this disk needs for both at its
    /// best rate. Zero otherwise.
    pub fn time_behind_snapshot(&self) -> Nanos {
        let round = self.round.as_ref().filter(|round| round.snapshot_bytes_ahead > 0);
        self.best_time_per_kib.times(round.map_or(0, |round| round.snapshot_bytes_ahead + round.bytes as u64) >> 10)
    }

    fn record_write_time(&mut self, bytes: u64, time: Nanos) {
        if let Some(time_per_kib) = time.0.saturating_mul(1 << 10).checked_div(bytes) {
            self.best_time_per_kib = self.best_time_per_kib.min(Nanos(time_per_kib));
        }
    }

    /// Bytes appended and not durable yet.
    pub fn backlog(&self) -> usize {
        let unsealed = if self.options.seal == Seal::Eager { self.unsealed_bytes } else { 0 };
        self.staged_bytes + self.group_commit_bytes() + unsealed
    }

    /// Checks the counters of records and bytes, and looks for leaked files. `files` lists the files on the disk.
    pub(crate) fn audit(&self, files: &[FileId]) -> AuditResult {
        let staged_bytes = self.staged.iter().map(|record| record.footprint() as usize).sum();
        audit::compare("staged bytes", self.staged_bytes, staged_bytes)?;
        audit::compare("appended records", self.appended, self.submitted + self.staged.len() as u64)?;
        audit::require(self.sealed <= self.synced && self.synced <= self.submitted, "a record has skipped a stage")?;
        // `unsealed_bytes` is reset only when the round that writes the slots completes.
        if !self.unsealed.is_empty() || self.round.is_none() {
            let unsealed_bytes = self.unsealed.iter().map(|header| (header.end() - header.offset) as usize).sum();
            audit::compare("unsealed bytes", self.unsealed_bytes, unsealed_bytes)?;
        }
        self.audit_files(files)
    }

    /// Whether slots or commit index records are waiting, with no round in progress to write them.
    fn has_deferred_writes(&self) -> bool {
        let has_waiting_data = !(self.unsealed.is_empty() && self.staged.is_empty());
        has_waiting_data
            && self.stage == WriterStage::Running
            && self.round.is_none()
            && !self.awaits_feature_level_change()
    }

    /// The file of an operation in progress.
    fn file_of_op(&self, op: OpId) -> Option<FileId> {
        if self.identity.awaits(op) {
            return Some(FileId::Identity);
        }
        let creation = self.creation.as_ref().filter(|creation| creation.op == op);
        let round = self.round.as_ref().filter(|round| round.op == op);
        let file = creation.map(SegmentCreation::file).or_else(|| round.map(|round| round.file));
        file.or_else(|| self.snapshots.file_of_op(op)).or_else(|| self.batch_reads.file_of_op(op))
    }
}
