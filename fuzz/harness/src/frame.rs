//! Fuzzes the decoder for frames from peers and clients.

use bytes::Bytes;
use iosdb_core::{
    Batch, BatchBuilder, ClusterId, Command, DataDirectoryId, Digest, Incarnation, Index, Nanos, NodeId, Revision,
    Sequence, SessionId, Time, Timestamp, View,
    lifecycle::Metadata,
    message::{
        Ancestry, Body, ClientRequest, ClientResponse, ClusterInfo, ClusterQueryMessage, Handshake, Hello, PeerMessage,
        Promise, PromiseEntry, Quarantine, ReadMode, Rejection, ReportedRole, RequestKey, Status, Unknown,
    },
    wire::{
        Chunk, Encoder, FrameError, FrameReader, Framed, HEAD_LEN, LinkReader, MAGIC, PayloadArena, Received, VERSION,
        checksum, decode_frame,
    },
};
use std::fmt::Debug;

/// Checks bytes received from a peer.
pub fn peer_frame(bytes: &[u8]) {
    check::<PeerMessage>(bytes);
    check_metadata(bytes);
    // A link between peers carries plain frames, and bulk data that is split into chunks. So the link reader gets two
    // streams: the raw input, and a chunk header followed by two repaired copies of the input's first frame.
    let frame = with_repaired_checksums::<PeerMessage>(bytes);
    let chunk = Chunk { frame: Some(()), range: 0..frame.len(), is_last: true, wants_ack: true, has_backlog: false };
    for stream in [bytes, &[&chunk.head()[..], &frame, &frame].concat()] {
        let part_len = 1 + stream.last().map_or(0, |byte| usize::from(*byte));
        assert_eq!(read_link([stream]), read_link(stream.chunks(part_len)), "cut into parts of {part_len} bytes");
    }
}

/// Also decodes the bytes as a member's metadata, because a member stores there what peers have sent. A valid checksum
/// is added, so that the decoder runs.
fn check_metadata(bytes: &[u8]) {
    if let Some(metadata) = Metadata::decode(&[&crc32fast::hash(bytes).to_le_bytes(), bytes].concat()) {
        assert_eq!(Metadata::decode(&metadata.encode()), Some(metadata));
    }
}

fn read_link<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Vec<Result<Received, FrameError>> {
    let mut reader = LinkReader::default();
    let mut payloads = PayloadArena::default();
    let mut events = Vec::new();
    for mut part in parts {
        while let Some(event) = reader.read(&mut part, &mut payloads).transpose() {
            events.push(event);
            if events.last().is_some_and(Result::is_err) {
                return events;
            }
        }
    }
    events
}

/// Checks the bytes both as requests from a client and as responses to a client.
pub fn client_frame(bytes: &[u8]) {
    check::<ClientRequest>(bytes);
    check::<ClientResponse>(bytes);
}

fn check<M: Framed + PartialEq + Debug>(bytes: &[u8]) {
    check_stream::<M>(bytes);
    // Checksums reject almost every change to a frame, so the message decoder would rarely run. A copy with repaired
    // checksums does reach that decoder.
    let repaired = with_repaired_checksums::<M>(bytes);
    check_stream::<M>(&repaired);
    if let Ok(message) = decode_frame::<M>(&Bytes::from(repaired)) {
        let encoded = Encoder::default().encode(&message).map(|chunks| Bytes::from(chunks.concat()));
        let encoded = encoded.expect("a decoded message fits into a frame");
        assert_eq!(decode_frame::<M>(&encoded).as_ref(), Ok(&message), "encoding and decoding changed the message");
    }
}

/// The bytes must produce the same messages and the same error, no matter how they are split into reads.
fn check_stream<M: Framed + PartialEq + Debug>(bytes: &[u8]) {
    let unsplit_result = read_all::<M>([bytes]);
    let part_len = 1 + bytes.last().map_or(0, |byte| usize::from(*byte));
    let parts = read_all::<M>(bytes.chunks(part_len));
    assert_eq!(unsplit_result, parts, "cut into parts of {part_len} bytes");
}

fn read_all<'a, M: Framed>(parts: impl IntoIterator<Item = &'a [u8]>) -> (Vec<M>, Option<FrameError>) {
    let mut reader = FrameReader::<M>::default();
    let mut payloads = PayloadArena::default();
    let mut messages = Vec::new();
    for mut part in parts {
        loop {
            match reader.read(&mut part, &mut payloads) {
                Ok(Some(message)) => messages.push(message),
                Ok(None) => break,
                Err(error) => return (messages, Some(error)),
            }
        }
        assert!(part.is_empty(), "a reader that needs more bytes has consumed all input");
    }
    (messages, None)
}

/// A repaired copy of the first frame in `bytes`: its constants and checksums are valid, and its lengths are limited to
/// the available bytes.
pub fn with_repaired_checksums<M: Framed>(bytes: &[u8]) -> Vec<u8> {
    let mut frame = bytes.to_vec();
    frame.resize(frame.len().max(HEAD_LEN), 0);
    let (head, body) = frame.split_at_mut(HEAD_LEN);
    let length = |offset: usize| u32::from_le_bytes(head[offset..offset + 4].try_into().expect("four bytes")) as usize;
    let header_len = length(4).min(body.len());
    let payload_len = length(8).min(body.len() - header_len);
    head[..4].copy_from_slice(&[MAGIC, VERSION, M::KIND as u8, 0]);
    head[4..8].copy_from_slice(&(header_len as u32).to_le_bytes());
    head[8..12].copy_from_slice(&(payload_len as u32).to_le_bytes());
    head[12..16].copy_from_slice(&checksum(&[&body[..header_len + payload_len]]).to_le_bytes());
    let head_checksum = checksum(&[&head[..16]]);
    head[16..].copy_from_slice(&head_checksum.to_le_bytes());
    frame.truncate(HEAD_LEN + header_len + payload_len);
    frame
}

const VIEW: View = View { round: 5, node: NodeId(1) };
const SESSION: SessionId = SessionId { index: Index(2), position: 0 };

fn batch() -> Batch {
    let mut builder = BatchBuilder::default();
    builder.push(&Command::Register);
    let payload = Bytes::from_static(b"update A 1");
    builder.push(&Command::Request { session: SESSION, sequence: Sequence(1), acked: Sequence(0), payload });
    builder.push(&Command::KeepAlive { session: SESSION });
    builder.push(&Command::Close { session: SESSION });
    builder.finish(Timestamp::without_leader(Time(7)))
}

fn handshake() -> Box<Handshake> {
    let ancestry = Ancestry { token: Some("token".into()), ancestors: vec![(ClusterId(8), DataDirectoryId(1))] };
    let expected = Some((NodeId(2), DataDirectoryId(2), Default::default()));
    Box::new(Handshake { cluster: Some(ClusterId(9)), ancestry, expected, ..Handshake::default() })
}

fn metadata() -> Metadata {
    let quarantine = Some(Quarantine::TakenOver(handshake()));
    let former_members = [(NodeId(1), Default::default())].into();
    Metadata { quarantine, former_members, ..Metadata::default() }
}

/// Sample inputs from peers: single frames with messages of different shapes, and one input with two frames.
pub fn peer_samples() -> Vec<(&'static str, Vec<u8>)> {
    let directory_ids = vec![DataDirectoryId(1), DataDirectoryId(u128::MAX)];
    let hello = Hello {
        feature_levels: (1, 2),
        node: NodeId(1),
        directory_id: DataDirectoryId(1),
        incarnation: Incarnation(3),
        bootstrapped: Some((ClusterId(9), directory_ids)),
        is_bootstrap_complete: true,
        genesis_hash: 77,
        wants_reply: false,
        capacity: None,
        lineage: Default::default(),
        recovered_votes: iosdb_core::RecoveredVotes::NONE,
        prefix: Default::default(),
        has_syncs: true,
        addresses: None,
        binary: None,
    };
    let unknown = Unknown { view: VIEW, digest: batch().digest(), committed: false };
    let entry = |index, accepted, unknown| {
        let committed = index == 2;
        PromiseEntry { index: Index(index), accepted, omitted: None, committed, unknown, certain: true }
    };
    let promise = Promise {
        view: VIEW,
        from: Index(1),
        to: Index(4),
        end: Index(4),
        compacted_through: Index(0),
        commit_index: Index(1),
        lost_through: Index::ZERO,
        entries: vec![entry(2, Some((VIEW, batch())), None), entry(3, Some((VIEW, Batch::noop())), Some(unknown))],
    };
    let accept = PeerMessage::Accept {
        view: VIEW,
        index: Index(8),
        batch: batch(),
        commit_index: Index(7),
        coordinator: NodeId(1),
    };
    let accepted =
        PeerMessage::Accepted { view: VIEW, index: Index(8), digest: Digest(1), incarnation: Incarnation(3) };
    let nonce = (Incarnation(3), 1);
    let entries = vec![(Index(2), batch()), (Index(3), Batch::noop())];
    let entries = PeerMessage::Entries { nonce, leader_state: Some(Box::new((VIEW, Index(3)))), entries };
    vec![
        ("hello", encode(&[PeerMessage::Hello(Box::new(hello))])),
        ("introduction", encode(&[PeerMessage::ClusterQuery(ClusterQueryMessage::Handshake(handshake()).into())])),
        ("metadata", metadata().encode().split_off(4)),
        ("promise", encode(&[PeerMessage::Promise(Box::new(promise))])),
        ("accept", encode(std::slice::from_ref(&accept))),
        ("entries", encode(&[entries])),
        (
            "fetch",
            encode(&[PeerMessage::Fetch {
                nonce,
                from: Index(1),
                to: Index(9),
                chunks: 1,
                prefix: Default::default(),
            }]),
        ),
        ("accept_accepted", encode(&[accept, accepted])),
    ]
}

/// Frames from clients and frames for clients.
pub fn client_samples() -> Vec<(&'static str, Vec<u8>)> {
    let tag = 3;
    let payload = Bytes::from_static(b"get A");
    let write = ClientRequest::new(
        0,
        Body::Write {
            session: SESSION,
            sequence: Sequence(1),
            acked: Sequence(0),
            timeout: Nanos::FOREVER,
            payload: payload.clone(),
        },
    );
    let read = ClientRequest::new(tag, Body::Read { mode: ReadMode::Leader, payload: payload.clone() });
    let rejection = Rejection::Invalid("no such verb".to_string());
    let status = Status {
        node: NodeId(0),
        incarnation: Incarnation(4),
        cluster: Some(ClusterId(5)),
        role: ReportedRole::Follower,
        view: VIEW,
        leader: Some(NodeId(1)),
        members: vec![NodeId(0), NodeId(1), NodeId(2)],
        reachable: vec![NodeId(0)],
        commit_index: Index(4),
        applied: Index(4),
        last_index: Index(8),
        revision: Revision(3),
        state_hash: 1,
        sessions: 2,
        log_time: Time(3),
        wall_clock_time: Default::default(),
        unreadable_entries: 4,
        log_incomplete: true,
        timeout: Nanos::millis(500),
    };
    let written = ClientResponse::Written { session: SESSION, sequence: Sequence(1), revision: Revision(1), payload };
    let registered = ClientResponse::Registered { tag, session: SESSION, ttl: Nanos::secs(60) };
    let members = [(NodeId(0), "127.0.0.1:8080".to_owned()), (NodeId(1), "n1:80".to_owned())].into();
    let cluster = Some(ClusterInfo { id: ClusterId(5), members: 3, quorum: 2 });
    vec![
        ("hello_register", encode(&[ClientRequest::new(tag, Body::Hello), ClientRequest::new(tag, Body::Register)])),
        ("write", encode(std::slice::from_ref(&write))),
        ("write_read", encode(&[write, read])),
        ("registered", encode(&[registered])),
        ("written", encode(&[written])),
        ("refused", encode(&[ClientResponse::Rejected { request: RequestKey::Tag(tag), rejection }])),
        ("status", encode(&[ClientResponse::Status { tag, status: Box::new(status) }])),
        ("hello_members", encode(&[ClientRequest::new(tag, Body::Hello), ClientRequest::new(tag, Body::Members)])),
        ("members", encode(&[ClientResponse::Members { tag, node: NodeId(0), cluster, members, offer: None }])),
    ]
}

fn encode<M: Framed>(messages: &[M]) -> Vec<u8> {
    let mut encoder = Encoder::default();
    messages.iter().flat_map(|message| encoder.encode(message).expect("samples are small").concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutation::Mutator;

    /// How many of 2000 generated inputs decode as messages once their checksums are repaired.
    fn count_decodable<M: Framed>(samples: Vec<(&'static str, Vec<u8>)>) -> usize {
        let mut mutator = Mutator::new(1, samples.into_iter().map(|(_, bytes)| bytes).collect());
        let inputs = (0..2000).map(|_| with_repaired_checksums::<M>(&mutator.next_input()));
        inputs.filter(|frame| decode_frame::<M>(&Bytes::from(frame.clone())).is_ok()).count()
    }

    #[test]
    fn the_codec_accepts_many_random_inputs_and_rejects_many() {
        for count in [
            count_decodable::<PeerMessage>(peer_samples()),
            count_decodable::<ClientRequest>(client_samples()),
            count_decodable::<ClientResponse>(client_samples()),
        ] {
            assert!((100..1900).contains(&count), "{count} of 2000");
        }
    }
}
