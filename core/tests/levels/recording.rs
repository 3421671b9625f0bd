//! Generates the sample data directory for a new feature level. All later versions must be able to open that directory.

use super::*;
use iosdb_core::{Addresses, ReadDisk, Sequence, message::Body};
use iosdb_store::Operation;

/// The text form of a new data directory. It contains a snapshot, configuration changes before and after the snapshot,
/// and the keys and users that the tests expect.
pub fn directory(level: u32) -> String {
    let mut cluster = cluster(None);
    restart(&mut cluster, level).unwrap();
    let session = cluster.register(N0);
    let put = |sequence, key: &str, value: &str| {
        let payload = iosdb_store::encode(&[Operation::put(key.as_bytes(), value.as_bytes())]).unwrap();
        let (sequence, acked) = (Sequence(sequence), Sequence(0));
        ClientRequest::new(0, Body::Write { session, sequence, acked, timeout: Span::FOREVER, payload })
            .by(users::caller("root"))
    };
    let window_change = |cluster: &Cluster, window| {
        let mut change = Change { level, ..cluster.node(N0).unwrap().roster().as_change() };
        change.draft.window = window;
        change.addresses = vec![Addresses { client: Some(format!("n0:{window}")), ..Addresses::default() }];
        ClientRequest::new(1, Admin::ChangeMembers { change: Box::new(change), force: false }).by(users::caller("root"))
    };
    let execute = |cluster: &mut Cluster, request| {
        cluster.request(N0, request);
        cluster.run_for(Span::secs(1));
    };
    execute(&mut cluster, put(1, "a", "1"));
    execute(&mut cluster, put(2, "b", "2"));
    let request = window_change(&cluster, 5);
    execute(&mut cluster, request);
    users::add(&mut cluster);
    let above = cluster.node(N0).unwrap().applied();
    execute(&mut cluster, ClientRequest::new(1, Admin::Snapshot { above }).by(users::caller("root")));
    users::change(&mut cluster);
    execute(&mut cluster, put(3, "c", "3"));
    let request = window_change(&cluster, 7);
    execute(&mut cluster, request);
    execute(&mut cluster, put(4, "a", "4"));
    let disk = cluster.member(N0).disk.clone();
    format!("# The data directory of a single member, written by the first program with level {level}.\n") + &text(disk)
}

/// The text form of `disk`, which `parse_directory` reads. Rows of zeros are left out.
fn text(mut disk: RamDisk) -> String {
    const ROW_BYTES: usize = 48;
    let mut text = String::new();
    for (file, size) in disk.files().unwrap() {
        text += &match file {
            FileId::Segment(number) => format!("file segment {number} {size}\n"),
            FileId::Snapshot(number) => format!("file snapshot {number} {size}\n"),
            _ => format!("file identity {size}\n"),
        };
        let bytes = disk.read(file, 0, size as usize).unwrap();
        for (row, bytes) in
            bytes.chunks(ROW_BYTES).enumerate().filter(|(_, bytes)| **bytes != [0; ROW_BYTES][..bytes.len()])
        {
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            text += &format!("at {} {hex}\n", row * ROW_BYTES);
        }
    }
    text
}
