//! Tests of the wire format: every variant encoded and decoded, every small corruption, and hostile lengths.
//!
//! A frame consists of a *head* of fixed size, a *header* with the fields of the message, and a payload area.

use super::{samples::*, *};
use crate::{
    batch::Batch,
    ids::{Incarnation, Index, NodeId},
    message::*,
};
use alloc::{string::ToString, vec, vec::Vec};
use bytes::Bytes;
use core::fmt::Debug;
use expect_test::expect;

fn encode<M: Framed>(message: &M) -> Bytes {
    Bytes::from(Encoder::default().encode(message).unwrap().concat())
}

/// Builds a frame of `M` with any header and payload area, and valid checksums.
fn forge_frame<M: Framed>(header: &[u8], payload: &[u8]) -> Bytes {
    let body_checksum = checksum(&[header, payload]);
    let head = frame::Head { kind: M::KIND, header_len: header.len(), payload_len: payload.len(), body_checksum };
    Bytes::from([head.encode().as_slice(), header, payload].concat())
}

fn encode_head(kind: u8, header_len: u32, payload_len: u32) -> Vec<u8> {
    let mut head = vec![MAGIC, VERSION, kind, 0];
    head.extend_from_slice(&header_len.to_le_bytes());
    head.extend_from_slice(&payload_len.to_le_bytes());
    head.extend_from_slice(&checksum(&[&[]]).to_le_bytes());
    head.extend_from_slice(&checksum(&[&head]).to_le_bytes());
    head
}

/// The error that a link reports when it receives `bytes`. Further reads must return the same error.
fn read_error<M: Framed + Debug>(bytes: &[u8]) -> FrameError {
    let mut reader = FrameReader::<M>::default();
    let mut payloads = PayloadArena::default();
    let mut rest = bytes;
    let error = loop {
        match reader.read(&mut rest, &mut payloads) {
            Ok(Some(_)) => {}
            Ok(None) => panic!("all bytes were consumed without an error"),
            Err(error) => break error,
        }
    };
    assert_eq!(
        reader.read(&mut encode(&ClientRequest::new(0, Body::Hello)).as_ref(), &mut payloads).unwrap_err(),
        error,
        "after an error the stream stays unreadable"
    );
    error
}

fn check_round_trip<M: Framed + PartialEq + Debug>(messages: &[M]) {
    let mut encoder = Encoder::default();
    let mut stream = Vec::new();
    for message in messages {
        let bytes = Bytes::from(encoder.encode(message).unwrap().concat());
        let decoded = decode_frame::<M>(&bytes).unwrap();
        assert_eq!(&decoded, message);
        assert_eq!(encode(&decoded), bytes, "{message:?}");
        stream.extend_from_slice(&bytes);
    }
    // Read the stream in parts of every size up to a few times `HEAD_LEN`, then in parts that hold many frames.
    for part_len in (1..64).chain([1000, 5000, stream.len()]) {
        let mut reader = FrameReader::<M>::default();
        let mut payloads = PayloadArena::default();
        let mut received = Vec::new();
        for mut bytes in stream.chunks(part_len) {
            while let Some(message) = reader.read(&mut bytes, &mut payloads).unwrap() {
                received.push(message);
            }
        }
        assert_eq!(reader.buffered_bytes(), 0);
        assert_eq!(received, messages, "in parts of {part_len}");
    }
}

/// Checks that the samples include every variant: the number after the highest sampled variant must not decode. The
/// forged header consists of `prefix`, that number, and zeros. `prefix` holds the bytes that precede the variant number
/// in a header, and zeros are a valid encoding of any field.
fn check_all_variants<M: Framed + Debug>(messages: &[M], prefix: &[u8]) {
    let variants: Vec<u8> =
        messages.iter().filter_map(|message| Some(encode(message)[HEAD_LEN..].strip_prefix(prefix)?[0])).collect();
    let last = *variants.iter().max().unwrap();
    assert!((0..=last).all(|variant| variants.contains(&variant)));
    let mut header = [0; 100];
    header[..prefix.len()].copy_from_slice(prefix);
    header[prefix.len()] = last + 1;
    let error = decode_frame::<M>(&forge_frame::<M>(&header, &[])).unwrap_err();
    assert_eq!(error, FrameError::Header(M::KIND), "a variant after number {last} has no sample");
}

#[test]
fn every_variant_has_a_sample() {
    check_all_variants(&peer_messages(), &[]);
    let requests: Vec<_> = requests().into_iter().map(|request| ClientRequest::new(0, request.body)).collect();
    check_all_variants(&requests, &[0, 0]);
    let admin = encode(&ClientRequest::new(0, Admin::Status));
    check_all_variants(&requests, &admin[HEAD_LEN..][..3]);
    check_all_variants(&responses(), &[]);
}

#[test]
fn messages_round_trip_with_any_fragmentation() {
    check_round_trip(&peer_messages());
    check_round_trip(&requests());
    check_round_trip(&responses());
}

/// Applies every small corruption to each frame. Frames over 20 KB are skipped, because testing them takes too long.
fn check_corruption<M: Framed + PartialEq + Debug>(messages: &[M]) {
    for message in messages {
        let bytes = encode(message);
        if bytes.len() > 20_000 {
            continue;
        }
        let assert_rejected = |bytes: Vec<u8>, corruption: &str| {
            let result = decode_frame::<M>(&Bytes::from(bytes));
            assert!(result.is_err(), "{message:?} with {corruption} became {result:?}");
        };
        for end in 0..bytes.len() {
            assert_rejected(bytes[..end].to_vec(), "its end cut off");
        }
        assert_rejected([&bytes[..], &[0]].concat(), "an extra byte");
        for bit in 0..bytes.len() * 8 {
            let mut corrupted = bytes.to_vec();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            assert_rejected(corrupted, "a bit flipped");
        }
    }
}

#[test]
fn truncation_trailing_bytes_and_bit_flips_are_rejected() {
    check_corruption(&peer_messages());
    check_corruption(&requests());
    check_corruption(&responses());
}

/// Forges headers with valid checksums. A header that is cut short or extended must be rejected, and changing a byte
/// must never cause a panic. Each byte takes the boundary values of a varint, and one in `stride` of the other values.
fn check_forgery<M: Framed + PartialEq + Debug>(messages: &[M], stride: usize) {
    for (position, message) in messages.iter().enumerate() {
        let bytes = encode(message);
        let header_len = u32::from_le_bytes(bytes[4..8].try_into().unwrap()) as usize;
        let (header, payload) = bytes[HEAD_LEN..].split_at(header_len);
        if payload.len() > 20_000 {
            continue;
        }
        assert_eq!(decode_frame::<M>(&forge_frame::<M>(header, payload)).as_ref(), Ok(message));
        for end in 0..header.len() {
            let error = decode_frame::<M>(&forge_frame::<M>(&header[..end], payload)).unwrap_err();
            assert_eq!(error, FrameError::Header(M::KIND), "{message:?} cut to {end}");
        }
        let longer = [header, &[0]].concat();
        let error = decode_frame::<M>(&forge_frame::<M>(&longer, payload)).unwrap_err();
        assert_eq!(error, FrameError::HeaderTrailing { bytes: 1 });
        let error = decode_frame::<M>(&forge_frame::<M>(header, &[payload, &[0]].concat())).unwrap_err();
        assert_eq!(error, FrameError::PayloadTrailing { bytes: 1 });
        if let Some(end) = payload.len().checked_sub(1) {
            let error = decode_frame::<M>(&forge_frame::<M>(header, &payload[..end])).unwrap_err();
            assert_eq!(error, FrameError::PayloadShort { bytes: 1 });
        }
        for offset in 0..header.len() {
            for byte in 0..=u8::MAX {
                let is_boundary = matches!(byte, 0 | 1 | 0x7f | 0x80 | 0xff);
                if !is_boundary && !(position + offset + usize::from(byte)).is_multiple_of(stride) {
                    continue;
                }
                let mut header = header.to_vec();
                header[offset] = byte;
                if let Ok(other) = decode_frame::<M>(&forge_frame::<M>(&header, payload)) {
                    assert_eq!(decode_frame::<M>(&encode(&other)).as_ref(), Ok(&other));
                }
            }
        }
    }
}

#[test]
fn forged_header_is_rejected_without_panic() {
    check_forgery(&peer_messages(), 17);
    check_forgery(&requests(), 17);
    check_forgery(&responses(), 17);
}

#[test]
#[ignore = "nightly"]
fn no_value_of_a_header_byte_causes_a_panic() {
    check_forgery(&peer_messages(), 1);
    check_forgery(&requests(), 1);
    check_forgery(&responses(), 1);
}

#[test]
fn payloads_are_zero_copy() {
    let sent = batch(5000);
    let message =
        PeerMessage::Entries { nonce: (Incarnation(1), 1), leader_state: None, entries: vec![(Index(1), sent)] };
    let PeerMessage::Entries { entries, .. } = &message else { unreachable!() };
    let mut encoder = Encoder::default();
    let chunks = encoder.encode(&message).unwrap();
    assert_eq!(chunks.len(), 2);
    assert_eq!(chunks[1].as_ptr(), entries[0].1.bytes().as_ptr());

    let frame = Bytes::from(chunks.concat());
    let PeerMessage::Entries { entries, .. } = decode_frame(&frame).unwrap() else { unreachable!() };
    let payload_at = frame.len() - entries[0].1.bytes().len();
    assert_eq!(entries[0].1.bytes().as_ptr(), frame[payload_at..].as_ptr());
}

#[test]
fn each_invalid_head_has_its_own_error() {
    let limit = 32 << 20;
    let check = |bytes: &[u8], error: FrameError| assert_eq!(read_error::<PeerMessage>(bytes), error);
    check(b"GET / HTTP/1.1\r\n", FrameError::Magic(b'G'));
    check(&[0], FrameError::Magic(0));
    let mut newer = encode_head(1, 0, 0);
    newer[1] = VERSION + 1;
    check(&newer, FrameError::Version(VERSION + 1));
    let mut corrupted = encode_head(1, 0, 0);
    corrupted[9] ^= 1;
    check(&corrupted, FrameError::HeadChecksum);
    check(&encode_head(0, 0, 0), FrameError::UnknownKind(0));
    let mut reserved = encode_head(1, 0, 0);
    reserved[3] = 1;
    let head_checksum = checksum(&[&reserved[..16]]).to_le_bytes();
    reserved[16..].copy_from_slice(&head_checksum);
    check(&reserved, FrameError::Reserved(1));
    check(&encode_head(2, 0, 0), FrameError::WrongKind { expected: Kind::Peer, actual: Kind::Request });
    check(&encode_head(1, 1, 100 << 20), FrameError::TooLarge { limit, actual: (100 << 20) + 21 });
    check(&encode_head(1, 1, u32::MAX), FrameError::TooLarge { limit, actual: u64::from(u32::MAX) + 21 });
    check(&encode_head(1, u32::MAX, u32::MAX), FrameError::TooLarge { limit, actual: 2 * u64::from(u32::MAX) + 20 });
    let header_len = (1 << 20) + 1;
    check(&encode_head(1, header_len, 0), FrameError::HeaderTooLarge { limit: 1 << 20, actual: u64::from(header_len) });
    check(&encode_head(1, 0, 0), FrameError::Header(Kind::Peer));
    check(&forge_frame::<PeerMessage>(&[200], &[]), FrameError::Header(Kind::Peer));
    let mut corrupt = forge_frame::<PeerMessage>(&[200], &[]).to_vec();
    corrupt[HEAD_LEN] ^= 1;
    check(&corrupt, FrameError::BodyChecksum);
}

#[test]
fn oversized_frame_is_rejected_by_reader_and_encoder() {
    let error = read_error::<ClientRequest>(&encode_head(2, 20, 100_000_000));
    expect!["a frame of 100000040 bytes is over the limit of 11075584"].assert_eq(&error.to_string());
    let mut limited_reader = FrameReader::<ClientRequest>::new(99);
    let error = limited_reader.read(&mut encode_head(2, 20, 60).as_slice(), &mut PayloadArena::default()).unwrap_err();
    assert_eq!(error, FrameError::TooLarge { limit: 99, actual: 100 });

    let mut encoder = Encoder::default();
    let read_request =
        |length| ClientRequest::new(1, Body::Read { mode: ReadMode::Leader, payload: Bytes::from(vec![0; length]) });
    let limit = ClientRequest::FRAME_MAX;
    let error = encoder.encode(&read_request(limit)).unwrap_err();
    assert_eq!(error, FrameError::TooLarge { limit: limit as u64, actual: limit as u64 + 20 });
    let entries = (0..300_000).map(|index| (Index(index), Batch::noop())).collect();
    let entries = PeerMessage::Entries { nonce: (Incarnation(1), 1), leader_state: None, entries };
    let error = encoder.encode(&entries).err().unwrap();
    assert!(matches!(error, FrameError::HeaderTooLarge { limit: 0x10_0000, .. }), "{error}");
    let small = ClientRequest::new(1, Body::Hello);
    assert_eq!(encoder.encode(&small).unwrap().concat(), encode(&small), "an error leaves no bytes in the encoder");
}

#[test]
fn invalid_node_id_and_batch_are_rejected() {
    // A node id has only 64 values, and sets of nodes rely on that.
    // The header of a `PreVote` holds its variant number, the round and the node id of its view, and an index.
    let pre_vote = [2, 1, 63, 0];
    assert!(decode_frame::<PeerMessage>(&forge_frame::<PeerMessage>(&pre_vote, &[])).is_ok());
    let error = decode_frame::<PeerMessage>(&forge_frame::<PeerMessage>(&[2, 1, 64, 0], &[])).unwrap_err();
    assert_eq!(error, FrameError::Header(Kind::Peer));
    let bytes = encode(&PeerMessage::Accept {
        view: VIEW,
        index: Index(1),
        batch: Batch::noop(),
        commit_index: Index(0),
        coordinator: NodeId(0),
    });
    let header = &bytes[HEAD_LEN..bytes.len() - 1];
    let error = decode_frame::<PeerMessage>(&forge_frame::<PeerMessage>(header, &[9])).unwrap_err();
    assert_eq!(error, FrameError::Batch);
}

#[test]
fn unicast_and_broadcast_encodings_are_equal() {
    let mut encoder = Encoder::default();
    for length in [0, 10, 256, 257, 5000, 3] {
        let request = ClientRequest::new(
            length as u64,
            Body::Read { mode: ReadMode::Leader, payload: Bytes::from(vec![7; length]) },
        );
        let bytes = match encoder.encode_for_one_recipient(&request).unwrap() {
            Encoded::Contiguous(slice) => slice.to_vec(),
            Encoded::Chunks(chunks) => chunks.concat(),
        };
        assert_eq!(bytes, encode(&request), "{length} bytes, with no leftovers from earlier frames");
    }
}

#[test]
fn short_and_long_headers_round_trip() {
    for length in 0..200 {
        let response =
            ClientResponse::Rejected { request: RequestKey::Tag(1), rejection: Rejection::Invalid("x".repeat(length)) };
        assert_eq!(decode_frame::<ClientResponse>(&encode(&response)), Ok(response));
    }
}
