//! Fuzzes the readers of etcd's database and WAL files.
//!
//! These files consist mostly of zeros, on which mutations would be wasted. So an input is run-length encoded: the byte
//! [`RUN_MARKER`] followed by a count stands for that many 8-byte words of zeros, or for the byte itself if the
//! count is 0.

use crate::snapshot::{empty_machine, take_snapshot};
use iosdb_core::{
    ClusterId, LeaseId, Nanos, NodeId, Revision,
    backup::RestoredLeases,
    service::{Integrity, Machine, Watchable},
};
use iosdb_gateway::database::{Database, DatabaseError, State, Wal, Writer};
use iosdb_store::{Metadata, Pair, Store, auth::AuthRequest, files::backup::Head};
use std::io::Cursor;

const RUN_MARKER: u8 = 0xfd;

/// The readers must not panic on any file. A state that was imported from etcd must survive an export and a second
/// import, must pass the store's audit, and must have the size that its inventory has predicted.
pub fn etcd_database(input: &[u8]) {
    let file = run_length_decode(input);
    _ = Wal::with_writes_after(0).read(&file[..]);
    let inventory = Database::open(Cursor::new(&file)).and_then(|mut database| database.inventory());
    let Ok(State { mut machine, origin }) = read(&file) else { return };
    if origin.is_none() {
        if let Ok(inventory) = inventory {
            assert_eq!(inventory.state_bytes, machine.service().bytes());
        }
        let copy = read(&write(&mut machine)).expect("Ios reads its own snapshot");
        assert!(copy.origin.is_some() && copy.machine.state_hash() == machine.state_hash());
        let store = machine.service_mut();
        let highest = store.prepare_restore(RestoredLeases::Keep);
        store.start_restored(highest + 1);
        store.audit().expect("the state is consistent");
    }
}

/// Reads a database. A wrong checksum is ignored, because a database that is copied from an etcd member has none.
fn read(file: &[u8]) -> Result<State, DatabaseError> {
    let mut database = Database::open(Cursor::new(file))?;
    _ = database.verify();
    database.state(empty_machine())
}

fn write(machine: &mut Machine<Store>) -> Vec<u8> {
    let snapshot = take_snapshot(machine);
    convert(machine, &snapshot)
}

/// Converts a snapshot of `machine` into a database.
fn convert(machine: &Machine<Store>, snapshot: &[u8]) -> Vec<u8> {
    let head = Head::new(ClusterId(1), NodeId(0), 0, machine.revision(), machine.applied());
    // The little memory makes larger inputs take several passes.
    let mut writer = Writer::new(head, iosdb_gateway::Version::default(), 20_000);
    let mut pages = Vec::new();
    while writer.needs_pass() {
        pages.extend(snapshot.chunks(500).flat_map(|block| writer.block(block).expect("a valid block")));
        writer.end_pass().expect("a whole snapshot");
        pages.extend(std::iter::from_fn(|| writer.write_sorted_rows()).flatten());
    }
    let (layout, last_pages) = writer.finish();
    [layout.first_pages, pages, last_pages].concat()
}

/// Decodes the run-length encoding of an input.
fn run_length_decode(input: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    let mut bytes = input.iter().copied();
    while let Some(byte) = bytes.next() {
        match (byte == RUN_MARKER).then(|| bytes.next()).flatten() {
            None | Some(0) => file.push(byte),
            Some(words) => file.extend(vec![0; 8 * usize::from(words)]),
        }
    }
    // Pad the file, so that a mutation that removes bytes does not always produce a truncated file.
    [file, vec![0; 4096]].concat()
}

/// The inverse of [`run_length_decode`].
fn run_length_encode(mut file: &[u8]) -> Vec<u8> {
    let mut input = Vec::new();
    while let Some(&byte) = file.first() {
        let words = file.iter().take(8 * 255).take_while(|byte| **byte == 0).count() / 8;
        input.extend(if words > 0 || byte == RUN_MARKER { vec![RUN_MARKER, words as u8] } else { vec![byte] });
        file = &file[(8 * words).max(1)..];
    }
    input
}

/// Sample inputs: databases that Ios exports. The corpus also has files that etcd 3.5 wrote.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let mut machine = empty_machine();
    let store = machine.service_mut();
    let revision = Revision(9);
    let lease = LeaseId(7);
    store.load_revision(revision).and_then(|()| store.load_lease(lease, Nanos::secs(5))).expect("a valid lease");
    store.load_auth(AuthRequest::AddUser { name: "ada", password: Some("$2a$04$") }).expect("a valid user");
    for key in [b"a", b"b", b"c"] {
        let metadata = Metadata { created: Revision(2), modified: revision, version: 3, lease };
        store.load_entry(Pair { key, value: &[0; 12_000], metadata }, &Default::default()).expect("a valid entry");
    }
    vec![("empty", run_length_encode(&write(&mut empty_machine()))), ("full", run_length_encode(&write(&mut machine)))]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_a_reordered_snapshot_keep_their_provenance() {
        let mut machine = empty_machine();
        let store = machine.service_mut();
        store.load_revision(Revision(9)).unwrap();
        for (position, key) in [(1, b"a"), (2, b"b")] {
            let metadata = Metadata { created: Revision(2), modified: Revision(2), ..Metadata::default() };
            let mut provenance = iosdb_store::Provenance::default();
            provenance[0] = position;
            store.load_entry(Pair { key, value: b"value", metadata }, &provenance).unwrap();
        }
        // The last two parts are the entries, which have the same length.
        let mut snapshot = take_snapshot(&mut machine);
        let mut value_ends = (0..=snapshot.len()).filter(|end| snapshot[..*end].ends_with(b"value"));
        let part_bytes = snapshot.len() - value_ends.next().unwrap();
        let entries_start = snapshot.len() - 2 * part_bytes;
        snapshot[entries_start..].rotate_left(part_bytes);
        assert_eq!(read(&convert(&machine, &snapshot)).unwrap().machine.state_hash(), machine.state_hash());
    }

    #[test]
    fn the_corpus_is_valid() {
        assert!(samples().iter().all(|(_, input)| read(&run_length_decode(input)).unwrap().origin.is_some()));
        let state = read(&run_length_decode(include_bytes!("../../corpus/etcd_database/real_database"))).unwrap();
        assert_eq!((state.machine.service().len(), state.machine.service().leases().count()), (7, 1));
        let mut wal = Wal::default();
        wal.read(&run_length_decode(include_bytes!("../../corpus/etcd_database/real_wal"))[..]).unwrap();
        assert_eq!((wal.last_request, wal.initial_cluster.len()), (wal.last_index, 1));
    }
}
