//! Tests of cluster levels. A level is the version of the features that a cluster may use. Old data directories must
//! stay readable, and an older binary must be able to open a directory until the cluster's level is raised.
//!
//! `level-1.txt` and its siblings are text dumps of data directories. Each was written by the first binary that
//! supported its level, and must never change. A dump may omit bytes that are zero. To add a level, create an empty
//! file, list it in `DIRECTORIES`, and run the tests with `UPDATE_EXPECT=1`.

mod recording;
mod users;

use iosdb_core::{
    Batch, Change, Configuration, ConfigurationDraft, DiskAction, FileId, INSIGHT_LEVEL, Input, NodeId, NodeStep,
    OpenError, Options, Output, RamCluster, RamDisk, Span, StepObserver, USERS_LEVEL, UnixTime,
    backup::{Restoration, RestoredLeases},
    journal,
    message::{Admin, ClientRequest, PeerMessage},
    service::{Machine, Service},
};
use iosdb_store::Store;

const DIRECTORIES: [(u32, &str); 4] = [
    (1, include_str!("level-1.txt")),
    (2, include_str!("level-2.txt")),
    (3, include_str!("level-3.txt")),
    (4, include_str!("level-4.txt")),
];

/// Parses the text form of a data directory.
fn parse_directory(text: &str) -> RamDisk {
    let (mut disk, mut file) = (RamDisk::default(), FileId::Identity);
    let number = |word: &str| word.parse::<u64>().unwrap();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let words: Vec<&str> = line.split(' ').collect();
        let action = match words[..] {
            ["at", offset, bytes] => {
                let byte = |at| u8::from_str_radix(&bytes[at..at + 2], 16).unwrap();
                let bytes: Vec<u8> = (0..bytes.len()).step_by(2).map(byte).collect();
                DiskAction::Write { file, writes: vec![(number(offset), bytes.into())] }
            }
            ["file", .., size] => {
                file = match words[1] {
                    "segment" => FileId::Segment(number(words[2])),
                    "snapshot" => FileId::Snapshot(number(words[2])),
                    _ => FileId::Identity,
                };
                DiskAction::Create { file, size: number(size), head: Default::default() }
            }
            _ => panic!("{line}"),
        };
        disk.perform(&action);
    }
    disk
}

fn genesis() -> Configuration {
    Configuration::new(ConfigurationDraft { window: 4, history_bytes: 256 << 20, ..Default::default() }).unwrap()
}

const N0: NodeId = NodeId(0);
const UNIX_NS: u64 = 1_800_000_000_000_000_000;

type Cluster = RamCluster<Store, DiskLog>;

/// The disk operations of all members.
#[derive(Default)]
struct DiskLog(Vec<DiskAction>);

impl StepObserver for DiskLog {
    fn observe(&mut self, step: &NodeStep<'_>) {
        for output in step.outputs {
            if let Output::Disk { action, .. } = output {
                self.0.push(action.clone());
            }
        }
    }
}

/// A cluster with a single, stopped member. Its data directory is parsed from `text`, or is new if `text` is `None`.
fn cluster(text: Option<&str>) -> Cluster {
    let mut cluster = Cluster::formatted(genesis(), Options::default(), Store::default(), DiskLog::default());
    if let Some(text) = text {
        cluster.member(N0).disk = parse_directory(text);
    }
    cluster
}

/// Restarts the member with a binary that supports levels up to `level`, and makes the member leader.
fn restart(cluster: &mut Cluster, level: u32) -> Result<(), OpenError> {
    cluster.stop(N0);
    cluster.options.level = level;
    cluster.start(N0)?;
    cluster.step(N0, Input::TimeOfDay { unix_ns: UNIX_NS });
    assert!(cluster.elect(N0));
    Ok(())
}

/// If this action writes to the identity file, returns the level that it records. That file holds copies of one record
/// in fixed-size slots, and the level is the last byte of the record.
fn level_of(action: &DiskAction) -> Option<u32> {
    let DiskAction::Write { file: FileId::Identity, writes } = action else { return None };
    let (_, slot) = writes.first()?;
    let length = u32::from_le_bytes(slot[12..16].try_into().unwrap()) as usize;
    Some(slot[16 + length - 1].into())
}

#[test]
fn data_directories_of_all_levels_open() {
    for (level, text) in DIRECTORIES {
        if text.is_empty() {
            let path = format!("{}/tests/levels/level-{level}.txt", env!("CARGO_MANIFEST_DIR"));
            expect_test::expect_file![path].assert_eq(&recording::directory(level));
            continue;
        }
        let mut cluster = cluster(Some(text));
        restart(&mut cluster, iosdb_core::NEWEST_LEVEL).unwrap();
        let node = cluster.node(N0).unwrap();
        let value = |key: &[u8]| node.service().get(key).map(|(value, _)| value.to_vec());
        let expected = [Some(b"4".to_vec()), Some(b"2".to_vec()), Some(b"3".to_vec()), None];
        assert_eq!([b"a", b"b", b"c", b"d"].map(|key| value(key)), expected, "level {level}");
        assert_eq!((node.roster().level, node.configuration().window()), (level, 7));
        for stamp in [b"a", b"b"].map(|key| node.service().key_stamp(key).unwrap()) {
            let expected = (level >= INSIGHT_LEVEL).then_some(("root", UnixTime::from_nanos(UNIX_NS)));
            assert_eq!(stamp.author.user().map(|user| (user, stamp.time)), expected);
        }
        if level >= USERS_LEVEL {
            users::check(&mut cluster);
        }
    }
}

#[test]
fn downgrade_works_until_level_is_raised() {
    for (old, text) in DIRECTORIES.into_iter().filter(|(level, _)| *level < iosdb_core::NEWEST_LEVEL) {
        let new = old + 1;
        let mut cluster = cluster(Some(text));
        for level in [old, new, old, new] {
            restart(&mut cluster, level).unwrap();
            assert!(cluster.observer.0.iter().filter_map(level_of).all(|level| level == old), "level {old}");
        }
        cluster.observer.0.clear();
        let change = Change { level: new, ..cluster.node(N0).unwrap().roster().as_change() };
        let request = ClientRequest::new(1, Admin::ChangeMembers { change: Box::new(change.clone()), force: false });
        cluster.request(N0, request.by(users::caller("root")));
        cluster.run_for(Span::secs(1));
        assert_eq!(cluster.node(N0).unwrap().epoch(), change.epoch);
        let written = std::mem::take(&mut cluster.observer.0);

        // The identity file is updated in two halves. Both must durably record the new level before the change is
        // written to the log.
        let entry = Batch::change(&change);
        let entry = entry.bytes();
        let has_entry = |(_, bytes): &(u64, bytes::Bytes)| bytes.windows(entry.len()).any(|part| part == entry);
        let is_change = |action: &DiskAction| match action {
            DiskAction::Write { file: FileId::Segment(_), writes } => writes.iter().any(has_entry),
            _ => false,
        };
        let at = written.iter().position(is_change).expect("the change is written");
        assert_eq!(written[..at].iter().filter(|action| level_of(action) == Some(new)).count(), 2);
        assert_eq!(restart(&mut cluster, old).err(), Some(OpenError::Level(new)));
    }
}

#[test]
fn older_programs_refuse_directories_that_are_restored_with_users() {
    for (level, text) in DIRECTORIES {
        let mut cluster = cluster(Some(text));
        restart(&mut cluster, level).unwrap();
        let state = Machine::new(cluster.node(N0).unwrap().service().clone(), genesis().session_ttl());
        cluster.stop(N0);
        cluster.replace_disk(N0, Restoration::new(N0, &genesis(), state, RestoredLeases::Keep, 1).unwrap());
        let refusal = (level >= USERS_LEVEL).then_some(OpenError::Level(level));
        assert_eq!(restart(&mut cluster, USERS_LEVEL - 1).err(), refusal);
        restart(&mut cluster, level.max(USERS_LEVEL)).unwrap();

        // A new member receives the users in a snapshot. From then on, older programs refuse its directory too.
        let (id, bootstrap) = (NodeId(1), cluster.node(N0).unwrap().roster().bootstrapped.unwrap());
        cluster.replace_disk(id, journal::format_to_join(id, 2, &genesis(), bootstrap).unwrap());
        cluster.start(id).unwrap();
        cluster.run_for(Span::secs(3));
        assert_eq!(cluster.node(id).unwrap().service().len(), 3);
        cluster.stop(id);
        cluster.options.level = USERS_LEVEL - 1;
        assert_eq!(cluster.start(id).err(), refusal);
    }
}

#[test]
fn a_member_accepts_no_batch_above_its_level() {
    let configuration = RamCluster::new(3, Store::default()).configuration;
    let options = Options { level: 1, ..Options::default() };
    let mut cluster = Cluster::formatted(configuration, options, Store::default(), DiskLog::default());
    cluster.start_all();
    assert!(cluster.elect(N0));
    let status = cluster.node(N0).unwrap().status();
    for (level, is_accepted) in [(2, false), (1, true)] {
        let batch = Batch::change(&Change { level, ..cluster.node(N0).unwrap().roster().as_change() });
        let (view, index, commit_index) = (status.view, status.commit_index.next(), status.commit_index);
        let message = PeerMessage::Accept { view, index, batch, commit_index, coordinator: N0 };
        cluster.observer.0.clear();
        cluster.step(NodeId(1), Input::Peer { from: N0, message });
        assert_eq!(!cluster.observer.0.is_empty(), is_accepted, "level {level}");
    }
}

#[test]
fn a_new_cluster_stamps_its_batches_unless_a_member_is_older() {
    for (level, is_stamped) in [(INSIGHT_LEVEL, true), (USERS_LEVEL, false)] {
        let configuration = RamCluster::new(3, Store::default()).configuration;
        let mut cluster = Cluster::formatted(configuration, Options::default(), Store::default(), DiskLog::default());
        for (id, level) in (0..).map(NodeId).zip([INSIGHT_LEVEL, INSIGHT_LEVEL, level]) {
            cluster.options.level = level;
            cluster.start(id).unwrap();
            cluster.step(id, Input::TimeOfDay { unix_ns: UNIX_NS });
        }
        assert!(cluster.elect(N0));
        cluster.register(N0);
        assert_eq!(cluster.node(N0).unwrap().service().time_of_day().unwrap().is_known(), is_stamped);
        cluster.stop(N0);
        cluster.options.level = USERS_LEVEL;
        assert_eq!(cluster.start(N0).err(), is_stamped.then_some(OpenError::Level(INSIGHT_LEVEL)));
    }
}
