//! Golden tests of the encoded bytes. A change of these bytes is a change of the format: consecutive versions of the
//! program can then no longer communicate, and stored frames cannot be read.
//!
//! These bytes are frozen, so `UPDATE_EXPECT` does not rewrite them. A new message adds rows, and changes none.

use super::{samples::*, *};
use crate::message::PeerMessage;
use alloc::{format, string::String, vec::Vec};
use core::fmt::Debug;

/// Compares `expected` with the frames of `messages` in hexadecimal: the head, then the body in rows. Large frames are
/// skipped.
fn check<M: Framed + Debug>(messages: &[M], expected: &str) {
    let mut text = String::new();
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    for message in messages {
        let bytes = Encoder::default().encode(message).unwrap().concat();
        if bytes.len() >= 290 {
            continue;
        }
        let name: String = debug_from_variant(message).chars().take_while(|c| c.is_alphanumeric()).collect();
        text += &format!("{name} {}\n", hex(&bytes[..HEAD_LEN]));
        for row in bytes[HEAD_LEN..].chunks(40) {
            text += &format!("  {}\n", hex(row));
        }
    }
    let same = text.split_whitespace().eq(expected.split_whitespace());
    assert!(
        same,
        "the frames differ from the frozen ones (see docs/reference/compatibility.md). They are now:\n{text}"
    );
}

/// The debug form of a message, starting at the name of its variant.
fn debug_from_variant(message: &impl Debug) -> String {
    let text = format!("{message:?}");
    let body = text.split_once("body: ").map_or(&*text, |(_, body)| body);
    body.trim_start_matches("Admin(").into()
}

/// The peer messages that the other golden tests leave out. `Promise`, `Entries` and `Batches` messages are made
/// smaller here, because `check` would otherwise skip them as large frames.
fn consensus_messages() -> Vec<PeerMessage> {
    let mut messages = peer_messages();
    messages
        .retain(|message| !is_state_message(message) && !is_read_message(message) && !is_flow_control_message(message));
    messages.retain(|message| !matches!(message, PeerMessage::Survey(_)));
    for message in &mut messages {
        if let PeerMessage::Promise(promise) = message {
            promise.entries.pop();
        }
        if let PeerMessage::Entries { entries, .. } = message {
            entries.pop();
        }
        if let PeerMessage::Batches { batches } = message {
            batches[0].1 = batch(3);
        }
    }
    messages
}

const PEER_FRAMES: &str = "
    Hello b508010063000000000000001e432559cf88dc0d
      0001013f80808080808080808080808080801c0401ffffffffffffffffffffffffffffffffffff03
      0280808080808080808080808080801c0101ffffffffffffffffff010101010203040207ffffffff
      0f0102010309ac020205ac0202060104edbd01
    Hello b50801003f00000000000000ae5fe91aff4b091e
      0001013f80808080808080808080808080801c040000ffffffffffffffffff010001010203040207
      ffffffff0f0102010309ac020205ac0202060104edbd01
    Refused b50801001200000000000000c3d24a701c0608d9
      0180808080808080808080808080801c0404
    PreVote b50801000400000000000000ad5ecfdc2f741f74
      02ac0202
    PreVoteReply b508010007000000000000007e23207d3ad45747
      03ac0202010000
    Prepare b5080100090000000000000039804982b51dfd71
      04ac02020504edbd01
    Promise b50801003c0000004b000000a09e355dc5027ff1
      05ac020205090c0204ffffffffffffffffff01030501ac02024a000000010601ac020201000101ac
      0202090100070001ac0202080001ac02020901010201000000000000000100000000000000000000
      0000ffffffffffffffff000000000000000001e80300000000000003000000020000000000000001
      000000000000000300000078787800
    Reject b50801000600000000000000495dfe46aab30b72
      060000ac0202
    Accept b5080100080000004a000000497b0cdc83ec557b
      07ac0202054a040202010000000000000001000000000000000000000000ffffffffffffffff0000
      00000000000001e80300000000000003000000020000000000000001000000000000000300000078
      7878
    Accept b508010008000000010000006ebc9c8db8ecb7f2
      07ac02020501040200
    Accepted b5080100100000000000000004239d261372aa11
      08ac0202058080808080808080800104
    Chosen b508010006000000000000001052db2dc59c6dd6
      09ac02020500
    Heartbeat b50801000a00000000000000a51a9c416bd8c749
      0aac02020c0404edbd01
    HeartbeatAck b508010019000000000000007e2b1efa606f8884
      0bac02020c01ffffffffffffffffff010140edbd0104edbd01
    Fetch b50801000a00000000000000d3ac4b70de4123d0
      0c044d05060204edbd01
    Entries b50801000d0000004b000000c3aab748b365cfcf
      0d044d01ac02020402054a060102010000000000000001000000000000000000000000ffffffffff
      ffffff000000000000000001e8030000000000000300000002000000000000000100000000000000
      0300000078787800
    Entries b50801000500000000000000716a612eb8ececc9
      0d044d0000
    Delegate b5080100070000004a00000035f5ea75e085b77a
      0eac0202054a0402010000000000000001000000000000000000000000ffffffffffffffff000000
      000000000001e8030000000000000300000002000000000000000100000000000000030000007878
      78
    Transfer b5080100040000000000000096975e6e723924f8
      13ac0202
    Released b50801000400000000000000d56b30ca5525ffc3
      19ac0202
    Launched b50801002c000000000000000e0084381eda6155
      1c06010403646231020a09696f73207365727665030100040100050d0c2f7661722f6c69622f696f
      73060100
    Standing b50801001800000000000000d0da831e5632663b
      1d0402090101076e303a3830393001076e303a3830383000
    Batches b5080100040000004a000000697e19be9fba5c2f
      2101054a02010000000000000001000000000000000000000000ffffffffffffffff000000000000
      000001e803000000000000030000000200000000000000010000000000000003000000787878
    ForwardChange b508010044000000000000000d6ef4051742856b
      24044dac020208060a00000704100003020100004000000080b09dc2df01808080808020086b762d
      73746f726501080101076e303a3830393001076e303a383038300001
    ChangeAnswer b50801001700000000000000c73c294e1beaa657
      25044d01126e3220646f6573206e6f7420616e73776572
    Progress b50801000900000000000000d321d23d76574f95
      2702010309ac020205
    Challenge b508010003000000000000005ec75c05c3787bf9
      280309
    ChallengeAck b508010003000000000000009510090688fcf1b0
      290309
    Forked b5080100050000000000000019ab291841649318
      2a04edbd01
    Clock b50801000600000000000000c3a6c62ac2e7389a
      2b0908010700
";

#[test]
fn peer_message_encoding_is_stable() {
    check(&consensus_messages(), PEER_FRAMES);
}

#[test]
fn survey_message_encoding_is_stable() {
    let expected = "
        Survey b50801000800000000000000101e73034aca3fa8
          2600070003000104
        Survey b50801000700000000000000246e84748a58c8cb
          26010701020102
        Survey b5080100080000000000000075f7fffbae950028
          2602070300010401
        Survey b508010006000000000000006cd4485dacaf7b30
          260307020102
    ";
    let mut messages = peer_messages();
    messages.retain(|message| matches!(message, PeerMessage::Survey(_)));
    check(&messages, expected);
}

#[test]
fn state_message_encoding_is_stable() {
    let mut messages = peer_messages();
    messages.retain(is_state_message);
    let expected = "
        SnapshotAsk b50801000200000000000000ce37a92af81c607e
          1405
        SnapshotOffer b50801001d00000000000000b9c6e3ef56ae56d6
          15e80780808080808080801005808010808040ffffffffffffffffff01
        SnapshotAck b50801001e000000000000003539be52f101f320
          16e80780808080808080801005808010808040ffffffffffffffffff0103
        SnapshotChunk b50801002f00000000000000d8d706ded6f92788
          17e80780808080808080801005808010808040ffffffffffffffffff01031070617274206f662061
          2073747265616d
        Diverged b508010005000000000000004bcfb32f93307690
          1840edbd01
    ";
    check(&messages, expected);
}

/// Whether the message is about snapshots or about diverged state.
fn is_state_message(message: &PeerMessage) -> bool {
    matches!(
        message,
        PeerMessage::SnapshotAsk { .. }
            | PeerMessage::SnapshotOffer { .. }
            | PeerMessage::SnapshotAck { .. }
            | PeerMessage::SnapshotChunk { .. }
            | PeerMessage::Diverged { .. }
    )
}

#[test]
fn read_message_encoding_is_stable() {
    let mut messages = peer_messages();
    messages.retain(is_read_message);
    let expected = "
        HighWaterAsk b5080100070000000000000021531194b5cd9180
          11044d04edbd01
        HighWater b50801000c00000000000000fde3d281988b4806
          12044d0604ac020204edbd01
        ReadIndexAsk b50801000a0000000000000055c8f4bd323edc67
          1a044dac020204edbd01
        ReadIndex b50801000a00000000000000df9a577040fd99cc
          1b044d01060304edbd01
        ReadIndex b508010009000000000000007ce5b0fc258cdd0e
          1b044d000004edbd01
    ";
    check(&messages, expected);
}

fn is_read_message(message: &PeerMessage) -> bool {
    matches!(
        message,
        PeerMessage::HighWaterAsk { .. }
            | PeerMessage::HighWater { .. }
            | PeerMessage::ReadIndexAsk { .. }
            | PeerMessage::ReadIndex { .. }
    )
}

#[test]
fn flow_control_message_encoding_is_stable() {
    let mut messages = peer_messages();
    messages.retain(is_flow_control_message);
    let expected = "
        Forward b5080100110000004a000000b416e03f3896cfb6
          0f044d4aac0202010300d836ffffffff0f02010000000000000001000000000000000000000000ff
          ffffffffffffff000000000000000001e80300000000000003000000020000000000000001000000
          0000000003000000787878
        Forwarded b50801000900000000000000487a10ae47b07131
          10044d000509010203
        Forwarded b5080100060000000000000098bc3b30605362c5
          10044d010003
        Forwarded b50801000b000000000000003b8c40406d81404a
          10044d02010280c6868f01
        Forwarded b50801000400000000000000d8195fd8cb9f3440
          10044d03
        AcceptDigest b50801000800000000000000df8f08cce956ff59
          1eac020205090402
        Missing b5080100060000000000000024789e66ac26d249
          1fac02020502
        BatchesAsk b50801000700000000000000b024dd8eb92cd966
          20ac0202010509
        Probe b50801000900000000000000cc7751da8d1698c3
          220480808080802005
        ProbeAck b5080100090000000000000047ab6cf1b4025a8e
          230480808080802005
    ";
    check(&messages, expected);
}

fn is_flow_control_message(message: &PeerMessage) -> bool {
    use PeerMessage::{AcceptDigest, BatchesAsk, Forward, Forwarded, Missing, Probe, ProbeAck};
    matches!(
        message,
        Forward { .. }
            | Forwarded { .. }
            | AcceptDigest(_)
            | Missing { .. }
            | BatchesAsk { .. }
            | Probe(_)
            | ProbeAck(_)
    )
}

#[test]
fn client_request_encoding_is_stable() {
    let expected = "
        Hello b5080200080000000000000017ff1cd1236d3611
          8080808080200000
        Register b50802000800000000000000d7dae8409ddb9616
          8080808080200002
        AskOffer b50802000800000000000000486fc79383a2eea4
          808080808020000f
        Write b5080200130000000000000042e7364d1d2edcd8
          000005e807030908ffffffffffffffffff0100
        Write b50802001300000040000000a4e3d099710f79d8
          000005e807030908ffffffffffffffffff0140777777777777777777777777777777777777777777
          77777777777777777777777777777777777777777777777777777777777777777777777777777777
          777777
        KeepAlive b50802000b00000000000000345e276069f3dbce
          8080808080200003e80703
        Close b50802000b000000000000005e49967f303d7c55
          8080808080200004e80703
        Read b50802000a00000005000000dce47cd7c61aea27
          808080808020000600056765742041
        Status b50802000900000000000000a0b2ddb1916bec6e
          808080808020000c00
        Members b50802000b00000000000000c8d2eaf45519e615
          80808080802003696f7301
        Read b50802000a000000050000002d0494a14f0abba0
          808080808020000601056765742041
        Read b50802000a0000000500000051d303f3f87bf223
          808080808020000602056765742041
        Suggest b508020008000000000000008575eb48683ad1a0
          8080808080200008
        Transfer b50802000a00000000000000340e38b7ebb65e44
          808080808020000c0300
        Transfer b50802000b00000000000000b05e444ea63c80a2
          808080808020000c030102
        Report b508020009000000000000009c79d60deff54d35
          808080808020000c01
        Watch b50802000d0000000100000035c8048ea62e2366
          8080808080200009078080400141
        WatchCredit b50802000b0000000000000067b237dddebc43ff
          808080808020000a808004
        Unwatch b50802000800000000000000ecd752ffec2a31ba
          808080808020000b
        Snapshot b50802000a00000000000000d3b88062bb9cd2ba
          808080808020000c0505
        SnapshotBlock b50802002600000000000000f5cfec1d68c57644
          808080808020000c06e80780808080808080801005808010808040ffffffffffffffffff0103
        Roster b508020009000000000000004c20c41f69f875af
          808080808020000c02
        ChangeMembers b50802003e00000000000000ff115d1f031f03d9
          808080808020000c0403020100004000000080b09dc2df01808080808020086b762d73746f726501
          080101076e303a3830393001076e303a383038300001
        Inquire b50802000800000000000000787474c2b4703cc4
          00000701e8070309
        Survey b50802000a000000000000004c759e88daa992a3
          808080808020000c0701
        Login b50802000f00000000000000b55569b4e9dded54
          808080808020000d03616461027077
        Relay b50802000a000000000000008b8103fb3dc7a9bd
          808080808020000e0201
    ";
    check(&requests(), expected);
}

#[test]
#[expect(clippy::too_many_lines, reason = "the lines are the expected bytes")]
fn client_response_encoding_is_stable() {
    let expected = "
        Welcome b508030005000000000000005588a87465a4221d
          0005000102
        Registered b50803000b00000000000000dbacb84d2383868f
          0105e8070380b09dc2df01
        Written b50803000700000002000000bfe23dbcfc86c05f
          02e807030964024f4b
        Done b50803000200000000000000e0b2b1cf5cb4af60
          0305
        Refused b5080300040000000000000065f2491a02a80895
          05000501
        Refused b50803000900000000000000c61d78517ad21442
          0501e8070309000101
        Refused b5080300070000000000000008060195f8dc6ca1
          0501e807030901
        Refused b50803000800000000000000558ff269d0768aa8
          0501e80703090200
        Refused b50803001400000000000000745b53035e935ee5
          0501e8070309030c6e6f20737563682076657262
        Refused b50803000900000000000000fdb1ed11cdd85515
          0501e8070309040a0b
        Refused b5080300080000000000000082d789a48f7bad45
          0501e80703090500
        Refused b50803000700000000000000f415dbb3a0b43409
          0501e807030906
        Refused b508030007000000000000007bcd4f628796a5a3
          0501e807030907
        Refused b5080300080000000000000091733251f3571c1a
          0501e80703090801
        Refused b50803001a00000000000000ced1cdef8129c499
          0501e807030909126e3220646f6573206e6f7420616e73776572
        Refused b50803000700000000000000d45ec380915802f2
          0501e80703090a
        Refused b50803000c00000000000000dc9e06edcc50d597
          0501e80703090b8080808004
        Refused b508030008000000000000001dfd7e72c33e9fd4
          0501e80703090c07
        Refused b50803001a0000000000000053fd048f1e81b9f3
          0501e80703090d126e3220646f6573206e6f7420616e73776572
        Refused b50803000800000000000000e1fcf8c71ccc8fcc
          0501e80703090e01
        Refused b508030008000000000000008d1cc9f11251faf4
          0501e80703090f02
        Refused b50803000c000000000000004fd0d64a9f519fa6
          0501e807030910e807c0843d
        Refused b50803000800000000000000dd2d585ecf96b9c3
          0501e80703091164
        Status b508030049000000000000005ec3fb4d80339f45
          060513010100020104030201050401070503ac02020602010207040300010208030200020901040a
          01040b01080c01640d01010e01020f0103100104110101120104130580cab5ee01
        Members b508030032000000000000009c4072a18a23b4c5
          0705020105030202000e3132372e302e302e313a383038303f0e6e36332e6578616d706c653a3830
          01e8070380b09dc2df01
        Members b508030006000000000000009dfb1d98e0a62ce4
          070502000000
        Events b5080300050000000600000071fc686dc221fbcd
          09050765066576656e7473
        Snapshot b5080300230000000000000067219eea48897459
          0a0501e80780808080808080801005808010808040ffffffffffffffffff0164808040
        Snapshot b50803000600000000000000b9cd66b72b79ee73
          0a0500808040
        SnapshotBlock b508030003000000100000008dde650c2063b17f
          0b051070617274206f6620612073747265616d
        Roster b50803007f00000000000000889b0dd35bb3d82d
          0c050001000c02090100004000000080b09dc2df01808080808020086b762d73746f726502010008
          01076e303a3830393001076e303a383038300001c08db7010001050401076e303a3830393001076e
          303a383038300001c08db701010901070106050100004000000080b09dc2df01808080808020086b
          762d73746f7265
        Progress b5080300040000000000000083ace014fab2a77e
          0d000501
        Survey b50803000300000004000000135d7bb703785ba6
          0e0504726f7773
    ";
    check(&responses(), expected);
}
