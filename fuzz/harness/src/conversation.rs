//! Fuzzes a running node with messages from peers and clients, in any order and with any contents.
//!
//! The first byte of an input selects the node. The rest is a list of steps:
//!
//! ```text
//! role u8              even: the leader of three members; odd: a follower
//! step*   00 .. 7f     a peer's frame follows; the lowest bit selects one of the two other members as its sender
//!         80 .. bf     a client's frame follows
//!         c0 .. df     the disk performs its oldest operation
//!         e0 .. ef     time advances to the next deadline
//!         f0 .. ff     a link goes down (even) or comes up (odd); bit 1 selects the link
//! ```
//! The checksums of each frame are corrected before decoding. A frame that still does not decode is ignored.

use crate::{
    cluster::{Cluster, advance_time, config, formatted_cluster},
    frame::with_repaired_checksums,
};
use bytes::Bytes;
use iosdb_core::{
    Change, ConfigurationSpec, ConnectionId, DataDirectoryId, Epoch, Input, Nanos, NodeId, Revision, Seal, Sequence,
    SessionId,
    message::{Admin, Body, ClientRequest, ReadMode},
    wire::{Encoder, Framed, decode_frame},
};
use iosdb_store::{Keys, Operation, Watch};
use std::sync::OnceLock;

const MEMBERS: u8 = 3;
const LEADER: NodeId = NodeId(0);
const FOLLOWER: NodeId = NodeId(1);
const OTHER_FOLLOWER: NodeId = NodeId(2);
const CLIENT: ConnectionId = ConnectionId(1);

/// A node must not panic on any message, and each message that it sends must fit into a frame. The node may halt, for
/// example because a peer lies about commits or a disk operation fails.
pub fn conversation(bytes: &[u8]) {
    let Some((role, mut rest)) = bytes.split_first() else { return };
    let (id, others) = select_node(*role);
    let mut cluster = fixture().single_node_clusters[usize::from(id.0)].clone();
    while let Some((step, after)) = rest.split_first() {
        rest = after;
        let input = match step {
            0x00..0x80 => {
                take_frame(&mut rest).map(|message| Input::Peer { from: others[usize::from(step % 2)], message })
            }
            0x80..0xc0 => take_frame(&mut rest).map(|request| Input::Client { connection: CLIENT, request }),
            0xc0..0xe0 => cluster.perform_disk_operation(id),
            0xe0..0xf0 => {
                advance_time(&mut cluster, id);
                None
            }
            0xf0..=0xff => Some(Input::Link { peer: others[usize::from(step / 2 % 2)], up: step % 2 == 1 }),
        };
        if let Some(input) = input {
            cluster.feed(id, input);
        }
    }
    cluster.finish_iteration(id);
    advance_time(&mut cluster, id);
    cluster.nodes().for_each(|node| drop(node.status()));
}

/// The node that the first byte of an input selects, and the two others.
fn select_node(role: u8) -> (NodeId, [NodeId; 2]) {
    if role.is_multiple_of(2) { (LEADER, [FOLLOWER, OTHER_FOLLOWER]) } else { (FOLLOWER, [LEADER, OTHER_FOLLOWER]) }
}

/// Removes one frame from the front of `rest` and decodes it. The frame's length fields determine how many bytes are
/// removed.
fn take_frame<M: Framed>(rest: &mut &[u8]) -> Option<M> {
    let frame = with_repaired_checksums::<M>(rest);
    *rest = &rest[frame.len().min(rest.len())..];
    decode_frame::<M>(&Bytes::from(frame)).ok()
}

/// The working cluster from which every fuzz run starts. It is created once.
struct Fixture {
    cluster: Cluster,
    session: SessionId,
    /// Two copies of the cluster: only the leader runs in the first, and only `FOLLOWER` in the second. Each fuzz run
    /// clones one of the copies.
    single_node_clusters: [Cluster; 2],
}

fn fixture() -> &'static Fixture {
    static FIXTURE: OnceLock<Fixture> = OnceLock::new();
    FIXTURE.get_or_init(|| {
        let mut cluster = formatted_cluster(MEMBERS, Seal::Lazy);
        cluster.start_all();
        assert!(cluster.elect(LEADER));
        let session = cluster.register(LEADER);
        write(&mut cluster, session, 1, b"A");
        write(&mut cluster, session, 2, b"B");
        cluster.settle();
        cluster.observer.0.clear();
        let single_node_clusters = [0, 1].map(|role| {
            let mut isolated = cluster.clone();
            select_node(role).1.into_iter().for_each(|other| isolated.replace_disk(other, []));
            isolated
        });
        Fixture { cluster, session, single_node_clusters }
    })
}

fn write(cluster: &mut Cluster, session: SessionId, sequence: u64, key: &[u8]) {
    let payload = iosdb_store::encode(&[Operation::put(key, b"1")]).expect("a small request");
    let write =
        Body::Write { session, sequence: Sequence(sequence), acked: Sequence(0), timeout: Nanos::FOREVER, payload };
    cluster.step(LEADER, Input::Client { connection: CLIENT, request: ClientRequest::new(0, write) });
}

/// Sample inputs: a client's requests, and the messages that the leader and a follower receive in four situations:
/// - a client writes;
/// - an election takes place;
/// - a member returns after missing a few entries;
/// - a member returns after missing so many entries that it needs a snapshot.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let session = fixture().session;
    let writing = record_inputs(|cluster| {
        write(cluster, session, 3, b"C");
        write(cluster, session, 4, b"A");
        cluster.settle();
    });
    let electing = record_inputs(|cluster| {
        cluster.stop(LEADER);
        assert!(cluster.elect(FOLLOWER));
    });
    let [short_absence, long_absence] = [3..5, 3..20].map(|sequences| {
        record_inputs(|cluster| {
            cluster.cuts.insert((LEADER, FOLLOWER));
            for sequence in sequences {
                write(cluster, session, sequence, b"D");
                cluster.settle();
            }
            cluster.cuts.clear();
            // Forgets the messages recorded while the follower was partitioned. Otherwise they would use up the
            // sample's limit of messages.
            cluster.observer.0.clear();
            cluster.run_for(cluster.options.heartbeat.times(10));
        })
    });
    let mut samples = vec![("asking", client_requests())];
    for (names, [leader, follower]) in [
        (["writing_leader", "writing_follower"], writing),
        (["electing_leader", "electing_follower"], electing),
        (["returning_leader", "returning_follower"], short_absence),
        (["missing_leader", "missing_follower"], long_absence),
    ] {
        samples.extend([(names[0], leader), (names[1], follower)]);
    }
    samples
}

/// A fuzz input with every kind of request that a client can send to a leader.
fn client_requests() -> Vec<u8> {
    let session = fixture().session;
    let payload = iosdb_store::encode(&[Operation::get(b"A")]).expect("a small request");
    let sequence = Sequence(3);
    let acked = Sequence(2);
    let bootstrapped = config(0, MEMBERS, Seal::Lazy).configuration;
    let spec = ConfigurationSpec { window: 2, ..bootstrapped.spec().clone() };
    let disks: Vec<DataDirectoryId> = (1..=bootstrapped.members().len() as u128).map(DataDirectoryId).collect();
    let addresses = vec![Default::default(); disks.len()];
    let change = Change { disks, addresses, ..Change::of_settings(Epoch(1), spec) };
    let requests = [
        ClientRequest::new(1, Body::Hello),
        ClientRequest::new(2, Body::Register),
        ClientRequest::new(
            0,
            Body::Write { session, sequence, acked, timeout: Nanos::FOREVER, payload: payload.clone() },
        ),
        ClientRequest::new(3, Body::Read { mode: ReadMode::Leader, payload: payload.clone() }),
        ClientRequest::new(8, Body::Read { mode: ReadMode::Participant, payload: payload.clone() }),
        ClientRequest::new(9, Body::Read { mode: ReadMode::Stale, payload }),
        ClientRequest::new(
            13,
            Body::Watch { from: Revision(1), credit: 1000, payload: Watch::new(Keys::ALL).to_bytes() },
        ),
        ClientRequest::new(13, Body::WatchCredit { credit: 1000 }),
        ClientRequest::new(13, Body::Unwatch),
        ClientRequest::new(4, Body::KeepAlive { session }),
        ClientRequest::new(5, Body::Close { session }),
        ClientRequest::new(6, Admin::Status),
        ClientRequest::new(7, Body::Members),
        ClientRequest::new(11, Admin::Transfer { to: None }),
        ClientRequest::new(12, Admin::Report),
        ClientRequest::new(18, Admin::Membership),
        ClientRequest::new(19, Admin::ChangeMembers { change: Box::new(change), force: false }),
    ];
    let mut input = vec![0];
    for request in requests {
        input.extend([&[0x80][..], &encode(&request), &[0xe0]].concat());
    }
    input
}

/// Maximum number of messages in a sample.
const SAMPLE_MESSAGES_MAX: usize = 24;

/// Records the messages that the leader and the follower receive during the call of `run`. Returns one fuzz input for
/// each of the two members.
fn record_inputs(run: impl FnOnce(&mut Cluster)) -> [Vec<u8>; 2] {
    let mut cluster = fixture().cluster.clone();
    run(&mut cluster);
    [0, 1].map(|role| {
        let (id, others) = select_node(role);
        let mut input = vec![role];
        for envelope in cluster.observer.0.iter().filter(|envelope| envelope.to == id).take(SAMPLE_MESSAGES_MAX) {
            input.push(u8::from(envelope.from == others[1]));
            input.extend(encode(&envelope.message));
            input.push(0xc0);
        }
        input
    })
}

fn encode<M: Framed>(message: &M) -> Vec<u8> {
    Encoder::default().encode(message).expect("samples are small").concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::{message::PeerMessage, wire::HEAD_LEN};

    /// The frames of all samples, each with the sample's role byte and the step byte that precedes the frame.
    fn frames() -> Vec<(u8, u8, Vec<u8>)> {
        let mut frames = Vec::new();
        for (_, input) in samples() {
            let mut rest = &input[1..];
            while let Some((step, after)) = rest.split_first() {
                rest = after;
                if *step < 0xc0 {
                    take_frame::<PeerMessage>(&mut rest);
                    frames.push((input[0], *step, after[..after.len() - rest.len()].to_vec()));
                }
            }
        }
        frames.sort();
        frames.dedup();
        frames
    }

    #[test]
    fn samples_cover_most_message_kinds() {
        let decode = |frame: Vec<u8>| decode_frame::<PeerMessage>(&Bytes::from(frame)).ok();
        let mut kinds: Vec<String> = frames()
            .into_iter()
            .filter_map(|(_, _, frame)| decode(frame))
            .map(|message| format!("{message:?}").split([' ', '(']).next().expect("a name").to_string())
            .collect();
        kinds.sort();
        kinds.dedup();
        let snapshots = ["SnapshotOffer", "SnapshotAck", "SnapshotChunk"];
        let others = ["Accept", "Accepted", "Entries", "Fetch", "Heartbeat", "HeartbeatAck", "Prepare", "Promise"];
        for kind in others.iter().chain(&snapshots) {
            assert!(kinds.iter().any(|seen| seen == kind), "no {kind} among {kinds:?}");
        }
    }

    /// A copy of the frame in which `number` replaces the varint at `offset` in the header.
    fn with_replaced_varint(frame: &[u8], offset: usize, number: u64) -> Option<Vec<u8>> {
        let header_len = u32::from_le_bytes(frame[4..8].try_into().expect("four bytes")) as usize;
        let (header, payload) = frame[HEAD_LEN..].split_at(header_len);
        let old_len = 1 + header[offset..].iter().position(|byte| *byte < 0x80)?;
        let mut encoded = Vec::new();
        let mut remaining = number;
        while remaining >= 0x80 {
            encoded.push(remaining as u8 | 0x80);
            remaining >>= 7;
        }
        encoded.push(remaining as u8);
        let header = [&header[..offset], &encoded, &header[offset + old_len..]].concat();
        let mut head = frame[..HEAD_LEN].to_vec();
        head[4..8].copy_from_slice(&(header.len() as u32).to_le_bytes());
        Some([&head, header.as_slice(), payload].concat())
    }

    /// Replaces each number in the sample messages with boundary values, such as 0, 1 and `u64::MAX`.
    #[test]
    #[ignore = "nightly"]
    fn boundary_values_in_messages_never_panic() {
        let boundary_values = [0, 1, 63, u64::from(u32::MAX), u64::MAX >> 1, u64::MAX - 1, u64::MAX];
        let mut decoded = 0;
        for (role, step, frame) in frames() {
            let header_len = u32::from_le_bytes(frame[4..8].try_into().expect("four bytes")) as usize;
            for (offset, value) in (0..header_len).flat_map(|offset| boundary_values.map(|value| (offset, value))) {
                let Some(changed) = with_replaced_varint(&frame, offset, value) else { continue };
                let repaired = with_repaired_checksums::<PeerMessage>(&changed);
                decoded += usize::from(decode_frame::<PeerMessage>(&Bytes::from(repaired)).is_ok());
                let wait = vec![0xe0; 4];
                let input = [&[role, step], changed.as_slice(), &wait, &[step], &frame, &wait].concat();
                let hex = hex::encode(&input);
                let result = std::panic::catch_unwind(|| conversation(&input));
                assert!(result.is_ok(), "{value} at {offset} of {frame:02x?}: {hex}");
            }
        }
        assert!(decoded > 1000, "only {decoded} mutated messages decode");
    }
}
