//! Fuzzes recovery with corrupted data directories.

use crate::{
    cluster::{self, Cluster, config},
    directory::Directory,
};
use bytes::Bytes;
use iosdb_core::{
    Batch, BatchBuilder, Command, DataDirectoryId, DiskResult, FileId, Index, Nanos, NodeConfig, NodeId, OpenError,
    Output, Seal, Sequence, SessionId, Time, Timestamp, View,
    journal::{self, Journal, JournalError, Record, Recovered},
    message::{Body, ClientRequest},
};
use iosdb_store::Operation;

/// Tests a directory as given, and again with all checksums repaired. A node must open the directory or say why it
/// cannot. The recovered entries must be in order, a second recovery must find the same entries, and records appended
/// afterwards must be recovered too.
pub fn journal_image(bytes: &[u8]) {
    let original = Directory::decode(bytes);
    let mut repaired = original.clone();
    for (_, bytes) in repaired.contents() {
        repair_checksums(bytes);
    }
    // `Seal` is the journal's rule for when a record counts as durable. The length of the input selects the rule.
    let seal = if bytes.len().is_multiple_of(2) { Seal::Lazy } else { Seal::Eager };
    if repaired != original {
        check(repaired, seal);
    }
    check(original, seal);
}

fn check(directory: Directory, seal: Seal) {
    check_journal(directory.clone(), seal);
    check_node(directory, seal);
}

fn node_config(seal: Seal) -> NodeConfig {
    config(0, 1, seal)
}

/// Starts a node that is alone in its cluster. Its disk is paused, so none of its disk operations complete.
fn start(directory: Directory, seal: Seal) -> Result<Cluster, OpenError> {
    let mut cluster = cluster::formatted_cluster(1, seal);
    let member = cluster.member(NODE);
    member.disk = directory;
    member.is_disk_paused = true;
    cluster.start(NODE).map(|()| cluster)
}

fn open(directory: &mut Directory, seal: Seal) -> Result<(Journal, Recovered), JournalError> {
    let NodeConfig { node, configuration, options } = node_config(seal);
    Journal::open(node, configuration.genesis_hash(), options.journal, directory)
}

fn check_journal(mut directory: Directory, seal: Seal) {
    let (mut journal, recovered) = match open(&mut directory, seal) {
        Ok(opened) => opened,
        Err(error) => return assert!(error.to_string().contains(' '), "{error:?} has no explanation"),
    };
    check_recovered(&recovered);
    run_disk_operations(&mut journal, &mut directory);
    assert!(journal.is_ready(), "the journal finishes opening");

    let (_, reopened) = open(&mut directory, seal).expect("the directory opens a second time");
    assert!(reopened.identity.incarnation > recovered.identity.incarnation, "every incarnation has its own number");
    assert_eq!(
        without_incarnation(&reopened),
        without_incarnation(&recovered),
        "two openings of the same directory recover different states"
    );

    let added = append(&mut journal, &mut directory, &recovered);
    let (_, reopened) = open(&mut directory, seal).expect("the directory opens after the appends");
    for (index, batch) in added {
        let entry = reopened.entries.iter().find(|entry| entry.index == index);
        let accepted = entry.and_then(|entry| entry.accepted.as_ref());
        assert_eq!(accepted, Some(&(recovered.identity.promised, batch)), "the acceptance at {index} is durable");
    }
}

/// A copy of `recovered` without the incarnation, which changes with each start.
fn without_incarnation(recovered: &Recovered) -> Recovered {
    let mut recovered = recovered.clone();
    recovered.identity.incarnation = Default::default();
    recovered
}

fn check_recovered(recovered: &Recovered) {
    let pairs = recovered.entries.windows(2);
    assert!(pairs.into_iter().all(|pair| pair[0].index < pair[1].index), "one entry per index, in order");
    for entry in &recovered.entries {
        assert!(entry.accepted.is_some() || entry.unknown.is_some(), "an empty entry at {}", entry.index);
        assert!(recovered.has_loss() || entry.certain, "entry {} is uncertain although nothing is lost", entry.index);
    }
}

/// Appends more accept records than one segment can hold, at unused indexes.
fn append(journal: &mut Journal, directory: &mut Directory, recovered: &Recovered) -> Vec<(Index, Batch)> {
    let is_free = |index: &Index| recovered.entries.iter().all(|entry| entry.index != *index);
    let free: Vec<Index> = (recovered.base.0 + 1..).map(Index).filter(is_free).take(20).collect();
    let added: Vec<_> = free.into_iter().map(|index| (index, batch(index.0 as usize % 50))).collect();
    for (index, batch) in &added {
        let view = recovered.identity.promised;
        journal.append(Record::Accepted { view, index: *index, batch: batch.clone() });
        let ticket = journal.ticket();
        run_disk_operations(journal, directory);
        assert!(journal.is_durable(ticket), "every appended record eventually becomes durable");
    }
    added
}

/// Performs the disk operations of the journal until there are no more.
fn run_disk_operations(journal: &mut Journal, directory: &mut Directory) {
    let mut now = Time::ZERO;
    let mut out = Vec::new();
    for _ in 0..DISK_ROUNDS_MAX {
        if journal.wants_flush() {
            journal.flush(now, &mut out);
        }
        if let Some(deadline) = journal.deadline() {
            now = now.max(deadline);
            journal.wake(now, &mut out);
        }
        if out.is_empty() {
            return assert!(!journal.wants_flush(), "the journal requests a flush that does nothing");
        }
        for output in std::mem::take(&mut out) {
            let (op, action) = match output {
                Output::Disk { op, action } => (op, action),
                Output::Event(iosdb_core::NodeEvent::LastRoundDamaged(_)) => continue,
                _ => panic!("a journal asks for {output:?}"),
            };
            let result = directory.perform(&action);
            assert!(result == DiskResult::Done, "{action:?} refers to a missing file");
            assert_eq!(
                journal.complete(now, op, result, &mut out),
                Ok(true),
                "the journal recognizes its own operation"
            );
        }
    }
    panic!("the journal never becomes idle");
}

/// Limit on the rounds of disk operations in `run_disk_operations`. Opening a full directory takes far fewer.
const DISK_ROUNDS_MAX: usize = 1000;
const NODE: NodeId = NodeId(0);

/// Tests a complete node that is alone in its cluster. For any contents with valid checksums, the node must open or
/// give a reason. If it opens, it then runs for a while, so that it can become leader and execute the recovered
/// entries. That run is skipped if the log reaches a very high index, because a leader must first fill all gaps.
fn check_node(directory: Directory, seal: Seal) {
    let is_log_short = open(&mut directory.clone(), seal).is_ok_and(|(_, recovered)| has_short_log(&recovered));
    let mut cluster = match start(directory, seal) {
        Ok(cluster) => cluster,
        Err(OpenError::Option(_) | OpenError::NotAMember(_)) => panic!("a valid configuration was rejected"),
        Err(_) => return,
    };
    if !is_log_short {
        return;
    }
    cluster.member(NODE).is_disk_paused = false;
    for _ in 0..30 {
        cluster::advance_time(&mut cluster, NODE);
    }
    assert_eq!(cluster.observer.0, [], "a node without peers sends no messages");
}

/// Whether the recovered log is so short that a leader can fill all its gaps quickly.
fn has_short_log(recovered: &Recovered) -> bool {
    let last = recovered.entries.last().map_or(Index::ZERO, |entry| entry.index).max(recovered.commit_index);
    last <= Index(10_000)
}

/// Repairs the checksum of everything that looks like a part of a journal: blocks that have a length field, and
/// fixed-size headers.
fn repair_checksums(bytes: &mut [u8]) {
    const BLOCK: usize = 4096;
    const HEADER: usize = 96;
    for offset in (0..bytes.len()).step_by(8) {
        let Some(magic) = bytes[offset..].first_chunk::<4>() else { return };
        let part_len = match magic {
            b"ioNd" | b"ioSg" | b"ioSn" if offset % BLOCK == 0 => {
                let length = bytes
                    .get(offset + 12..offset + 16)
                    .map(|field| u32::from_le_bytes(field.try_into().expect("four bytes")));
                16 + length.unwrap_or(0) as usize
            }
            b"ioRc" | b"ioId" => HEADER,
            _ => continue,
        };
        if let Some(part) = bytes.get_mut(offset..offset.saturating_add(part_len)).filter(|part| part.len() >= 16) {
            let checksum = crc32fast::hash(&part[8..]);
            part[4..8].copy_from_slice(&checksum.to_le_bytes());
        }
    }
}

fn batch(payload_len: usize) -> Batch {
    let mut builder = BatchBuilder::default();
    builder.push(&Command::Register);
    let session = SessionId { index: Index(1), position: 0 };
    let payload = Bytes::from(vec![b'p'; payload_len]);
    builder.push(&Command::Request { session, sequence: Sequence(1), acked: Sequence(0), payload });
    builder.finish(Timestamp::without_leader(Time(1)))
}

fn commit_index(index: usize) -> Record {
    let hash = (1..=index).fold(0, |hash, index| batch(index).digest().chain(hash));
    Record::CommitIndex { index: Index(index as u64), hash, state: None }
}

/// Sample directories written by nodes, at several stages of their life, some of them corrupted.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let mut fresh = Directory::default();
    let configuration = node_config(Seal::Lazy).configuration;
    for action in journal::format(NodeId(0), DataDirectoryId(7), &configuration) {
        fresh.perform(&action);
    }
    let first = run_incarnation(fresh.clone(), |opened| {
        opened.journal.record_bootstrap(configuration.cluster_id(&[DataDirectoryId(7)]), vec![DataDirectoryId(7)]);
        opened.journal.promise(View { round: 1, node: NodeId(0) });
        (1..=5).for_each(|index| opened.accept(index));
        opened.append(commit_index(3));
    });
    let second = run_incarnation(first.clone(), |opened| {
        opened.append(Record::Committed { index: Index(4), batch: batch(4) });
        (6..=9).for_each(|index| opened.accept(index));
        opened.append(commit_index(6));
    });
    let long = run_incarnation(first.clone(), |opened| (6..=40).for_each(|index| opened.accept(index)));
    let crashed = run_incarnation(first.clone(), |opened| {
        opened.journal.append(Record::Accepted { view: VIEW, index: Index(6), batch: batch(6) });
        opened.journal.append(Record::Accepted { view: VIEW, index: Index(7), batch: batch(7) });
        let mut out = Vec::new();
        opened.journal.flush(Time::ZERO, &mut out);
        for output in out {
            let Output::Disk { action, .. } = output else { continue };
            opened.directory.perform(&action);
        }
    });
    let sparse = run_incarnation(first.clone(), |opened| {
        opened.append(Record::Accepted { view: VIEW, index: Index(1 << 40), batch: batch(1) });
    });
    let impossible_promise = run_incarnation(first.clone(), |opened| {
        opened.journal.promise(View { round: 3 * View::ROUND_MAX, node: NodeId(0) });
        opened.accept(6);
    });
    let mut corrupted = second.clone();
    for (_, bytes) in corrupted.contents() {
        // Corrupts the payload at index 9. The record's id slot (the second copy of its header) stays intact.
        if let Some(offset) = bytes.windows(9).position(|window| window == b"ppppppppp") {
            bytes[offset] ^= 1;
        }
    }
    let mut unreadable = second.clone();
    let holds_batches = |bytes: &[u8]| bytes.windows(4).any(|window| window == b"pppp");
    let (last_segment, size) = unreadable
        .contents()
        .filter_map(|(file, bytes)| holds_batches(bytes).then_some((file, bytes.len())))
        .last()
        .expect("a segment holds a batch");
    unreadable.make_unreadable(last_segment, 8192..size);
    let snapshot = directory_with_snapshots(fresh.clone());
    let mut snapshot_lost = snapshot.clone();
    let (file, size) = snapshot_lost
        .contents()
        .find_map(|(file, bytes)| matches!(file, FileId::Snapshot(_)).then_some((file, bytes.len())))
        .expect("the node has taken snapshots");
    snapshot_lost.make_unreadable(file, 4096..size);
    let all = [
        ("fresh", fresh),
        ("first", first),
        ("second", second),
        ("long", long),
        ("crashed", crashed),
        ("rotten", corrupted),
        ("unreadable", unreadable),
        ("apart", sparse),
        ("promised", impossible_promise),
        ("snapshot", snapshot),
        ("snapshot_lost", snapshot_lost),
    ];
    all.map(|(name, directory)| (name, directory.encode())).to_vec()
}

/// The directory of a complete node that is alone in its cluster and has taken snapshots.
fn directory_with_snapshots(fresh: Directory) -> Directory {
    let mut cluster = start(fresh, Seal::Lazy).expect("a fresh directory opens");
    cluster.member(NODE).is_disk_paused = false;
    cluster.finish_iteration(NODE);
    assert!(cluster.elect(NODE));
    let session = cluster.register(NODE);
    let put = |sequence: u64| {
        let key = sequence.to_le_bytes();
        let value = [b'v'; 40];
        let payload = iosdb_store::encode(&[Operation::put(&key, &value)]).expect("a small request");
        ClientRequest::new(
            0,
            Body::Write { session, sequence: Sequence(sequence), acked: Sequence(0), timeout: Nanos::FOREVER, payload },
        )
    };
    for sequence in 1..=20 {
        cluster.request(NODE, put(sequence));
    }
    cluster.member(NODE).disk.clone()
}

const VIEW: View = View { round: 1, node: NodeId(0) };

struct OpenJournal {
    journal: Journal,
    directory: Directory,
}

impl OpenJournal {
    fn accept(&mut self, index: u64) {
        self.append(Record::Accepted { view: VIEW, index: Index(index), batch: batch(index as usize) });
    }

    fn append(&mut self, record: Record) {
        self.journal.append(record);
        run_disk_operations(&mut self.journal, &mut self.directory);
    }
}

/// Opens a directory, runs `run` on its journal, and returns the resulting directory.
fn run_incarnation(mut directory: Directory, run: impl FnOnce(&mut OpenJournal)) -> Directory {
    let (mut journal, _) = open(&mut directory, Seal::Lazy).expect("an undamaged directory opens");
    run_disk_operations(&mut journal, &mut directory);
    let mut opened = OpenJournal { journal, directory };
    run(&mut opened);
    opened.directory
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutation::Mutator;

    fn recovered(input: &[u8]) -> Recovered {
        open(&mut Directory::decode(input), Seal::Lazy).expect("a sample opens").1
    }

    #[test]
    fn samples_contain_every_kind_of_entry() {
        let samples: Vec<_> = samples().into_iter().map(|(name, input)| (name, recovered(&input))).collect();
        let find = |wanted: &str| &samples.iter().find(|(name, _)| *name == wanted).expect("a sample").1;
        assert_eq!(find("fresh").entries, []);
        assert_eq!((find("first").entries.len(), find("first").commit_index), (5, Index(3)));
        assert_eq!(find("long").entries.len(), 40);
        assert_eq!(find("crashed").entries.len(), 7);
        assert!(find("rotten").entries.iter().any(|entry| entry.unknown.is_some()), "{:?}", find("rotten"));
        assert!(find("unreadable").has_loss());
        let snapshot = find("snapshot").snapshot.expect("its snapshot can be read");
        assert_eq!((find("snapshot_lost").snapshot, find("snapshot_lost").base), (None, snapshot.index));
        assert!(samples.iter().any(|(_, recovered)| recovered.entries.iter().any(|entry| entry.committed)));
    }

    #[test]
    fn impossible_directories_are_rejected() {
        let open_error = |wanted: &str| {
            let (_, input) = samples().into_iter().find(|(name, _)| *name == wanted).expect("a sample");
            start(Directory::decode(&input), Seal::Lazy).expect_err("the directory must not open")
        };
        assert!(matches!(open_error("apart"), OpenError::LogGap(_)));
        assert!(matches!(open_error("promised"), OpenError::Promise(_)));
    }

    #[test]
    fn many_random_directories_open_and_many_are_rejected() {
        let corpus = samples().into_iter().map(|(_, input)| input).collect();
        let mut mutator = Mutator::new(1, corpus);
        let inputs = (0..1000).map(|_| Directory::decode(&mutator.next_input()));
        let opened = inputs.filter(|directory| open(&mut directory.clone(), Seal::Lazy).is_ok()).count();
        assert!((200..900).contains(&opened), "{opened} of 1000");
    }
}
