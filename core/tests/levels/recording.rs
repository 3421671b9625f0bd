//! Writes the data directory of a new level.

use super::*;
use iosdb_core::{
    ids::{DiskNonce, Index, Sequence, SessionId},
    interface::ReadDisk,
    journal,
    membership::Addresses,
    message::Body,
    time::Span,
};
use iosdb_store::{Operation, request};

/// A directory with a snapshot, changes before and after it, and the keys that the tests expect, as text.
pub fn directory(level: u32) -> String {
    let mut disk = RamDisk::default();
    for action in journal::format(NodeId(0), DiskNonce(7), &genesis()) {
        disk.perform(&action);
    }
    let mut node = open(&mut disk, level).unwrap();
    run(&mut node, &mut disk, leads);
    let session = SessionId { index: node.applied().next(), position: 0 };
    let put = |sequence, key: &str, value: &str| {
        let payload = request::encode(&[Operation::put(key.as_bytes(), value.as_bytes())]).unwrap();
        let (sequence, acked) = (Sequence(sequence), Sequence(0));
        ClientRequest::new(0, Body::Write { session, sequence, acked, timeout: Span::FOREVER, payload })
    };
    let change = |node: &Node<Store>, window| {
        let mut change = Change { level, ..node.roster().as_change() };
        change.draft.window = window;
        change.addresses = vec![Addresses { client: Some(format!("n0:{window}")), ..Addresses::default() }];
        ClientRequest::new(1, Admin::ChangeMembers { change: Box::new(change), force: false })
    };
    let mut ask = |node: &mut Node<Store>, request| {
        node.step(Time::ZERO, Input::Client { connection: ConnectionId(1), request }, &mut Vec::new());
        let rounds = std::cell::Cell::new(0);
        run(node, &mut disk, |_| rounds.replace(rounds.get() + 1) > 40);
    };
    let first = [ClientRequest::new(1, Body::Register), put(1, "a", "1"), put(2, "b", "2"), change(&node, 5)];
    for request in first.into_iter().chain([ClientRequest::new(1, Admin::Snapshot { above: Index(4) })]) {
        ask(&mut node, request);
    }
    for request in [put(3, "c", "3"), change(&node, 7), put(4, "a", "4")] {
        ask(&mut node, request);
    }
    format!("# The data directory of a single member, written by the first program with level {level}.\n") + &text(disk)
}

fn text(mut disk: RamDisk) -> String {
    const ROW: usize = 48;
    let mut text = String::new();
    for (file, size) in disk.files().unwrap() {
        text += &match file {
            FileId::Segment(number) => format!("file segment {number} {size}\n"),
            FileId::Snapshot(number) => format!("file snapshot {number} {size}\n"),
            _ => format!("file identity {size}\n"),
        };
        let bytes = disk.read(file, 0, size as usize).unwrap();
        for (row, bytes) in bytes.chunks(ROW).enumerate().filter(|(_, bytes)| **bytes != [0; ROW][..bytes.len()]) {
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            text += &format!("at {} {hex}\n", row * ROW);
        }
    }
    text
}
