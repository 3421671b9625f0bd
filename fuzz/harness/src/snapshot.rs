//! Fuzzes the installation of a snapshot from a peer.

use crate::cluster::config;
use bytes::Bytes;
use iosdb_core::{
    BatchBuilder, Command, Configuration, ConfigurationHistory, Index, Seal, Sequence, SessionId, Time, Timestamp,
    service::{Machine, Restorer, SnapshotError, Snapshotter},
};
use iosdb_store::{Operation, Store};

/// Length of an input's header: the index and the state hash that the snapshot claims to have.
const HEADER_LEN: usize = 16;
/// Each stream is restored twice: as a whole, and in chunks of this many bytes. Chunking must not affect the result.
const CHUNK_SIZE: usize = 7;

/// Restores a snapshot stream as a whole and in chunks. Both must fail, or both must give the same state. Taking a
/// snapshot of that state and restoring it must give the same state again.
pub fn snapshot_stream(bytes: &[u8]) {
    let Some((head, stream)) = bytes.split_first_chunk::<HEADER_LEN>() else { return };
    let [index, state_hash] = [&head[..8], &head[8..]].map(|n| u64::from_le_bytes(n.try_into().expect("eight bytes")));
    let unsplit_result = restore(index, state_hash, [stream]);
    let chunked = restore(index, state_hash, stream.chunks(CHUNK_SIZE));
    assert_eq!(unsplit_result.is_ok(), chunked.is_ok(), "chunking changed the result");
    if let (Ok(mut unsplit_result), Ok(chunked)) = (unsplit_result, chunked) {
        assert_eq!(unsplit_result.state_hash(), chunked.state_hash());
        let new_stream = take_snapshot(&mut unsplit_result);
        let restored = restore(index, state_hash, [&new_stream[..]]).expect("a snapshot can be restored");
        assert_eq!(restored.state_hash(), unsplit_result.state_hash());
    }
}

fn genesis() -> Configuration {
    config(0, 1, Seal::Lazy).configuration
}

pub(crate) fn empty_machine() -> Machine<Store> {
    Machine::new(Store::default(), genesis().session_ttl())
}

fn restore<'a>(
    index: u64,
    state_hash: u64,
    chunks: impl IntoIterator<Item = &'a [u8]>,
) -> Result<Machine<Store>, SnapshotError> {
    let mut restorer = Restorer::begin(&empty_machine(), &genesis());
    for chunk in chunks {
        restorer.feed(chunk)?;
    }
    restorer.finish(Index(index), state_hash).map(|(machine, _)| machine)
}

pub(crate) fn take_snapshot(machine: &mut Machine<Store>) -> Vec<u8> {
    let mut snapshotter = Snapshotter::begin(machine, &ConfigurationHistory::new(genesis()));
    let mut stream = Vec::new();
    while !snapshotter.is_finished() {
        stream.extend(snapshotter.block(machine, 64, <[u8]>::to_vec).into_iter().flatten());
    }
    machine.snapshot_end();
    stream
}

/// Snapshots of states of several sizes.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let sample = |batches: &[Vec<Command>]| {
        let mut machine = empty_machine();
        for (index, commands) in (1..).map(Index).zip(batches) {
            let mut builder = BatchBuilder::default();
            commands.iter().for_each(|command| builder.push(command));
            machine.apply(
                index,
                &builder.finish(Timestamp::without_leader(Time(index.0))),
                &mut Vec::new(),
                &mut Vec::new(),
            );
        }
        let head = [machine.applied().0, machine.state_hash()].map(u64::to_le_bytes).concat();
        [head, take_snapshot(&mut machine)].concat()
    };
    let session = SessionId { index: Index(1), position: 0 };
    let put = |sequence: u64| {
        let key = [b'k', sequence as u8];
        let payload = iosdb_store::encode(&[Operation::put(&key, b"value")]).expect("a small request");
        vec![Command::Request { session, sequence: Sequence(sequence), acked: Sequence(0), payload }]
    };
    let register = vec![Command::Register, Command::Register];
    let malformed = vec![Command::Request {
        session,
        sequence: Sequence(40),
        acked: Sequence(3),
        payload: Bytes::from_static(b"?"),
    }];
    let full: Vec<_> = [register.clone()].into_iter().chain((1..9).map(put)).chain([malformed]).collect();
    vec![("nothing", sample(&[])), ("sessions", sample(&[register])), ("full", sample(&full))]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutation::Mutator;

    #[test]
    fn samples_restore_and_most_mutations_do_not() {
        let can_restore = |input: &[u8]| {
            let number = |offset: usize| u64::from_le_bytes(input[offset..offset + 8].try_into().expect("eight bytes"));
            restore(number(0), number(8), [&input[HEADER_LEN..]]).is_ok()
        };
        let corpus: Vec<Vec<u8>> = samples().into_iter().map(|(_, input)| input).collect();
        assert!(corpus.iter().all(|input| can_restore(input)));
        let mut mutator = Mutator::new(1, corpus.clone());
        let mutated: Vec<Vec<u8>> = (0..1000).map(|_| mutator.next_input()).collect();
        let restored = mutated.iter().filter(|input| input.len() >= HEADER_LEN && can_restore(input)).count();
        let unchanged = mutated.iter().filter(|input| corpus.contains(input)).count();
        assert!(restored >= unchanged && restored < unchanged + 50, "{restored} of 1000, {unchanged} unchanged");
    }
}
