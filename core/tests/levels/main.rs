//! Levels of a cluster: its data directories open for ever, and older programs open them until the level is raised.
//!
//! `level-1.txt` and the others are data directories, written by the first program with that level. They must never
//! change. Parts that are not listed are zero. To add one, list it as an empty file, and run the tests with
//! `UPDATE_EXPECT=1`.

mod recording;

use iosdb_core::{
    Node, NodeConfig, OpenError,
    batch::Batch,
    configuration::{Change, Configuration, ConfigurationDraft},
    ids::{ConnectionId, NodeId},
    interface::{DiskAction, FileId, Input, Output},
    level,
    message::{Admin, ClientRequest, Role},
    options::Options,
    ram_disk::RamDisk,
    time::Time,
};
use iosdb_store::Store;

const DIRECTORIES: [(u32, &str); 2] = [(1, include_str!("level-1.txt")), (2, include_str!("level-2.txt"))];

/// The files of a data directory.
fn read(text: &str) -> RamDisk {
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
    Configuration::new(ConfigurationDraft { window: 4, ..Default::default() }).unwrap()
}

/// Opens the directory with a program that supports levels up to `level`.
fn open(disk: &mut RamDisk, level: u32) -> Result<Node<Store>, OpenError> {
    let config =
        NodeConfig { node: NodeId(0), configuration: genesis(), options: Options { level, ..Options::default() } };
    Node::open(config, Store::default(), 1, Time::ZERO, disk)
}

/// Runs the only member of a cluster until `is_done`. Returns what it has written.
fn run(node: &mut Node<Store>, disk: &mut RamDisk, is_done: impl Fn(&Node<Store>) -> bool) -> Vec<DiskAction> {
    let (mut now, mut inputs, mut out, mut written) = (Time::ZERO, Vec::new(), Vec::new(), Vec::new());
    while !is_done(node) || !inputs.is_empty() {
        // While it waits for its disk only, it has no deadline.
        now = node.deadline().map_or(now, |(at, _)| now.max(at));
        for input in std::mem::take(&mut inputs).into_iter().chain([Input::Wake]) {
            node.step(now, input, &mut out);
        }
        for output in out.drain(..) {
            if let Output::Disk { op, action } = output {
                inputs.push(Input::Disk { op, result: disk.perform(&action) });
                written.push(action);
            }
        }
    }
    written
}

fn leads(node: &Node<Store>) -> bool {
    node.status().role == Role::Leader
}

/// The level in the identity that this action writes: the last byte of the content of a slot.
fn level_of(action: &DiskAction) -> Option<u32> {
    let DiskAction::Write { file: FileId::Identity, writes } = action else { return None };
    let (_, slot) = writes.first()?;
    let length = u32::from_le_bytes(slot[12..16].try_into().unwrap()) as usize;
    Some(slot[16 + length - 1].into())
}

#[test]
fn every_program_opens_the_data_directories_of_all_levels() {
    for (level, text) in DIRECTORIES {
        if text.is_empty() {
            let path = format!("{}/tests/levels/level-{level}.txt", env!("CARGO_MANIFEST_DIR"));
            expect_test::expect_file![path].assert_eq(&recording::directory(level));
            continue;
        }
        let mut disk = read(text);
        let mut node = open(&mut disk, level::NEWEST).unwrap();
        run(&mut node, &mut disk, leads);
        let value = |key: &[u8]| node.service().get(key).map(|(value, _)| value.to_vec());
        let expected = [Some(b"4".to_vec()), Some(b"2".to_vec()), Some(b"3".to_vec()), None];
        assert_eq!([b"a", b"b", b"c", b"d"].map(|key| value(key)), expected, "level {level}");
        assert_eq!((node.roster().level, node.configuration().window()), (level, 7));
    }
}

#[test]
fn an_older_program_opens_a_directory_until_the_level_is_raised() {
    for (old, text) in DIRECTORIES.into_iter().filter(|(level, _)| *level < level::NEWEST) {
        let new = old + 1;
        let mut disk = read(text);
        for level in [old, new, old, new] {
            let mut node = open(&mut disk, level).unwrap();
            let written = run(&mut node, &mut disk, leads);
            assert!(written.iter().filter_map(level_of).all(|level| level == old), "level {old}");
        }
        let mut node = open(&mut disk, new).unwrap();
        run(&mut node, &mut disk, leads);
        let change = Change { level: new, ..node.roster().as_change() };
        let request = ClientRequest::new(1, Admin::ChangeMembers { change: Box::new(change.clone()), force: false });
        node.step(Time::ZERO, Input::Client { connection: ConnectionId(1), request }, &mut Vec::new());
        let written = run(&mut node, &mut disk, |node| node.epoch() == change.epoch && leads(node));

        // Both halves of the marked identity are durable before the change is written.
        let entry = Batch::change(&change);
        let entry = entry.bytes();
        let holds = |(_, bytes): &(u64, bytes::Bytes)| bytes.windows(entry.len()).any(|part| part == entry);
        let is_change = |action: &DiskAction| match action {
            DiskAction::Write { file: FileId::Segment(_), writes } => writes.iter().any(holds),
            _ => false,
        };
        let at = written.iter().position(is_change).expect("the change is written");
        assert_eq!(written[..at].iter().filter(|action| level_of(action) == Some(new)).count(), 2);
        assert_eq!(open(&mut disk, old).err(), Some(OpenError::Level(new)));
    }
}
