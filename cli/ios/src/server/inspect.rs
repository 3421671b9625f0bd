//! `ios inspect` and `ios fsck`: show and check the data directory of a stopped member.
//!
//! Both commands open the directory with the same journal code as a member, so they detect the same corruption as crash
//! recovery. They write nothing, so they also work on a read-only file system.

use crate::{
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{format_table, print_bytes, print_line},
};
use bytes::Bytes;
use iosdb_core::{
    Digest, FileId, Index, JournalOptions, ReadDisk,
    journal::{
        Extent, Fact, Identity, Journal, JournalError, LastRound, Recovered, UnsealedDisk, contents, corrupted_slots,
        identity_of, salvage::replay_from_start,
    },
};
use iosdb_server::{Directory, ServerError};
use serde_json::{Value, json};
use std::{collections::BTreeSet, path::Path};

/// Files are read in chunks of this many bytes, because disks lose data page by page. This way, a read error in one
/// page does not affect the neighbouring pages.
const PAGE_BYTES: usize = 4096;

pub fn inspect(global: &Global, path: &Path) -> Result<Exit, CommandError> {
    let directory = DataDirectory::read(path)?;
    match global.output.unwrap_or(Format::Table) {
        Format::Json => print_line(directory.to_json())?,
        Format::Table | Format::Wide | Format::Simple => print_bytes(directory.to_text().as_bytes())?,
    }
    Ok(Exit::Ok)
}

pub fn fsck(global: &Global, path: &Path) -> Result<Exit, CommandError> {
    let problems = DataDirectory::read(path)?.problems();
    match global.output.unwrap_or(Format::Table) {
        Format::Json => print_line(Value::from_iter(problems.iter().map(String::as_str)))?,
        Format::Table | Format::Wide | Format::Simple if problems.is_empty() => {
            print_line(format_args!("{}: nothing is wrong", path.display()))?;
        }
        Format::Table | Format::Wide | Format::Simple => {
            problems.iter().try_for_each(|problem| print_line(format_args!("{}: {problem}", path.display())))?;
        }
    }
    Ok(if problems.is_empty() { Exit::Ok } else { Exit::Unhealthy })
}

/// The problems of the data directory of a stopped member, one sentence per problem.
pub fn find_problems(data: &Path) -> Result<Vec<String>, CommandError> {
    Ok(DataDirectory::read(data)?.problems())
}

struct DataDirectory {
    /// The slots of the identity file that hold a corrupted copy of the identity.
    corrupted_slots: Vec<usize>,
    segments_with_corrupted_copies: Vec<FileId>,
    /// Whether `ios recover seal` has sealed the directory, so that its member never votes again.
    is_sealed: bool,
    /// The names of the corrupted files that the next start rewrites from a copy, such as the genesis file, which holds
    /// the cluster's first configuration.
    corrupted_files: Vec<&'static str>,
    /// Whether the snapshot is corrupted but can be rebuilt, because the log has all of its batches.
    can_rebuild_snapshot: bool,
    identity: Identity,
    recovered: Recovered,
    last_round: LastRound,
    files: Vec<FileSummary>,
}

struct FileSummary {
    id: FileId,
    /// The size of the file.
    bytes: u64,
    /// The number of intact records.
    records: usize,
    /// The number of corrupt records. A segment keeps a second copy of each record's header in a *slot*. A record
    /// counts as corrupt if its slot is readable, but the file has no intact copy of the record itself.
    corrupt_records: usize,
    /// The lowest and the highest log index among the records.
    indexes: Option<(Index, Index)>,
}

impl DataDirectory {
    fn read(path: &Path) -> Result<Self, CommandError> {
        let mut directory =
            Directory::open_to_read(path).map_err(|error| CommandError::server(ServerError::Directory(error)))?;
        let disk_error = |error: JournalError| CommandError::new(Exit::Disk, format!("{}: {error}", path.display()));
        let mut unsealed = UnsealedDisk::new(&mut directory);
        let listed = unsealed.files().map_err(|error| disk_error(JournalError::ListFailed(error)))?;
        let mut files = Vec::new();
        let mut identity_corruption = Vec::new();
        let mut identity = Err(JournalError::IdentityMissing);
        for (id, bytes) in listed {
            let image = match id {
                // Snapshots are not read here, because `Journal::open` checks them.
                FileId::Snapshot(_) => Vec::new(),
                _ => read_with_holes(&mut unsealed, id, bytes),
            };
            if id == FileId::Identity {
                identity = identity_of(&image);
                identity_corruption = corrupted_slots(&image);
            }
            files.push(FileSummary::of(id, bytes, image.into()));
        }
        let identity = identity.map_err(disk_error)?;
        let options = JournalOptions::default();
        let (journal, recovered) =
            Journal::open(identity.node, identity.genesis, options, &mut unsealed).map_err(disk_error)?;
        let can_rebuild_snapshot =
            recovered.snapshot.is_none() && replay_from_start(&mut unsealed, |_, _| {}).is_some();
        let segments_with_corrupted_copies = journal.segments_with_corrupted_copies(&mut unsealed);
        let is_sealed = unsealed.is_sealed();
        let corrupted_files = directory.corrupted_files(&identity);
        Ok(Self {
            corrupted_slots: identity_corruption,
            segments_with_corrupted_copies,
            is_sealed,
            corrupted_files,
            can_rebuild_snapshot,
            identity,
            recovered,
            last_round: journal.last_round(),
            files,
        })
    }

    fn remedy(&self) -> &'static str {
        let initial_members = self.identity.bootstrapped.as_ref().map(|(_, disks)| disks.len());
        let members = self.identity.entered.as_ref().map(|epoch| epoch.spec.members.len()).or(initial_members);
        if self.is_sealed || members == Some(1) {
            "no other member can repair this: save the intact data with `ios recover`, or restore a backup"
        } else {
            "the member repairs this from the other members"
        }
    }

    fn problems(&self) -> Vec<String> {
        let Recovered { base, snapshot, entries, divergence, .. } = &self.recovered;
        let mut problems = Vec::new();
        let remedy = self.remedy();
        if !self.corrupted_slots.is_empty() {
            problems.push(format!("identity: copies {:?} are corrupted; the others agree", self.corrupted_slots));
        }
        problems.extend(
            self.corrupted_files
                .iter()
                .map(|file| format!("{file}: corrupted; the next start rewrites it from a copy")),
        );
        if *base > Index::ZERO && snapshot.is_none() {
            let remedy =
                if self.can_rebuild_snapshot { "nothing is lost, because the log has all of its data" } else { remedy };
            problems.push(format!("snapshot {base}: corrupted; {remedy}"));
        }
        let unknown: Vec<Index> =
            entries.iter().filter(|entry| entry.unknown.is_some()).map(|entry| entry.index).collect();
        if let (Some(first), Some(last)) = (unknown.first(), unknown.last()) {
            problems.push(format!(
                "log: {} corrupt, indexes {first} to {last}; {remedy}",
                count_with_is_or_are(unknown.len(), "record")
            ));
        }
        if self.recovered.has_loss() {
            problems.push(format!("log: incomplete, but the lost records cannot be identified; {remedy}"));
        } else {
            for file in &self.segments_with_corrupted_copies {
                problems.push(format!("{file}: a copy of a header is corrupted; the running member replaces the file"));
            }
        }
        problems.extend(self.last_round.describe().iter().map(|sentence| format!("last write: {sentence}")));
        if let Some(index) = divergence {
            problems.push(format!(
                "log: two different batches are committed at index {index}; keep this directory and report a bug in Ios"
            ));
        }
        problems
    }

    fn to_text(&self) -> String {
        let Self { identity, recovered, .. } = self;
        let cluster =
            identity.bootstrapped.as_ref().map_or("(none yet)".to_owned(), |(cluster, _)| cluster.to_string());
        let log = match (recovered.entries.first(), recovered.entries.last()) {
            (Some(first), Some(last)) => format!("indexes {} to {}", first.index, last.index),
            _ => "empty".to_owned(),
        };
        let snapshot = match (&recovered.snapshot, recovered.base) {
            (Some(snapshot), _) => format!("up to index {}, {} bytes, intact", snapshot.index, snapshot.length),
            (None, Index::ZERO) => "none".to_owned(),
            (None, base) => format!("up to index {base}, corrupted"),
        };
        let sealed = if self.is_sealed { ", sealed" } else { "" };
        let mut text = format!(
            "member    {} of cluster {cluster}, disk {}, incarnation {}{sealed}\npromised  view {}\nlog       {log}, \
             committed up to {}\nsnapshot  {snapshot}\n\n",
            identity.node, identity.directory_id, identity.incarnation, identity.promised, recovered.commit_index,
        );
        let rows: Vec<Vec<String>> = self.files.iter().map(FileSummary::row).collect();
        text += &format_table(&["FILE", "BYTES", "RECORDS", "CORRUPT", "INDEXES"], &rows);
        for problem in self.problems() {
            text += &format!("\n{problem}\n");
        }
        text
    }

    fn to_json(&self) -> Value {
        let Self { identity, recovered, files, .. } = self;
        json!({
            "member": identity.node.0,
            "cluster": identity.bootstrapped.as_ref().map(|(cluster, _)| cluster.to_string()),
            "disk": identity.directory_id.to_string(),
            "incarnation": identity.incarnation.0,
            "sealed": self.is_sealed,
            "promised": identity.promised.to_string(),
            "first": recovered.entries.first().map(|entry| entry.index.0),
            "last": recovered.entries.last().map(|entry| entry.index.0),
            "commit_index": recovered.commit_index.0,
            "base": recovered.base.0,
            "snapshot": recovered.snapshot.map(|seal| json!({"index": seal.index.0, "bytes": seal.length})),
            "files": files.iter().map(FileSummary::to_json).collect::<Vec<_>>(),
            "problems": self.problems(),
        })
    }
}

impl FileSummary {
    fn of(id: FileId, bytes: u64, image: Bytes) -> Self {
        let facts = if matches!(id, FileId::Segment(_)) { contents(&image) } else { Vec::new() };
        let record_id = |extent: &Extent| match extent.fact {
            Fact::Accepted { index, digest, .. } | Fact::Committed { index, digest } => Some((index, digest)),
            _ => None,
        };
        let records: BTreeSet<(Index, Digest)> = facts.iter().filter_map(record_id).collect();
        let corrupt_records = facts.iter().filter(|extent| match extent.fact {
            Fact::Slot { index, digest, .. } => digest != Digest(0) && !records.contains(&(index, digest)),
            _ => false,
        });
        let indexes = records.first().zip(records.last()).map(|(first, last)| (first.0, last.0));
        Self { id, bytes, records: records.len(), corrupt_records: corrupt_records.count(), indexes }
    }

    fn row(&self) -> Vec<String> {
        let (records, corrupt_records, indexes) = match self.id {
            FileId::Segment(_) => (
                self.records.to_string(),
                self.corrupt_records.to_string(),
                self.indexes.map_or("-".to_owned(), |(first, last)| format!("{first}..={last}")),
            ),
            FileId::Identity | FileId::Snapshot(_) => ("-".to_owned(), "-".to_owned(), "-".to_owned()),
        };
        vec![self.id.to_string(), self.bytes.to_string(), records, corrupt_records, indexes]
    }

    fn to_json(&self) -> Value {
        json!({
            "file": self.id.to_string(),
            "bytes": self.bytes,
            "records": self.records,
            "corrupt": self.corrupt_records,
            "first": self.indexes.map(|(first, _)| first.0),
            "last": self.indexes.map(|(_, last)| last.0),
        })
    }
}

/// The content of a file, with zeros in place of unreadable pages.
fn read_with_holes(directory: &mut dyn ReadDisk, id: FileId, bytes: u64) -> Vec<u8> {
    let mut image = Vec::with_capacity(bytes as usize);
    for offset in (0..bytes).step_by(PAGE_BYTES) {
        let length = PAGE_BYTES.min((bytes - offset) as usize);
        image.extend(directory.read(id, offset, length).unwrap_or_default());
        image.resize(offset as usize + length, 0);
    }
    image
}

/// For example "1 record is" or "2 records are".
fn count_with_is_or_are(count: usize, noun: &str) -> String {
    if count == 1 { format!("1 {noun} is") } else { format!("{count} {noun}s are") }
}
