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
    Hello b509010063000000000000001e4325598cae7bf4
      0001013f80808080808080808080808080801c0401ffffffffffffffffffffffffffffffffffff03
      0280808080808080808080808080801c0101ffffffffffffffffff010101010203040207ffffffff
      0f0102010309ac020205ac0202060104edbd01
    Hello b50901003f00000000000000ae5fe91afef8419b
      0001013f80808080808080808080808080801c040000ffffffffffffffffff010001010203040207
      ffffffff0f0102010309ac020205ac0202060104edbd01
    Refused b50901001200000000000000c3d24a70bcdabcf4
      0180808080808080808080808080801c0404
    PreVote b509010005000000000000001cc55857ab6e63c9
      02ac020204
    PreVoteReply b509010008000000000000007da32cdf5b4cc46a
      03ac020201000000
    Prepare b5090100090000000000000039804982e03054c1
      04ac02020504edbd01
    Promise b50901003c0000004b000000a09e355d74c8ce25
      05ac020205090c0204ffffffffffffffffff01030501ac02024a000000010601ac020201000101ac
      0202090100070001ac0202080001ac02020901010201000000000000000100000000000000000000
      0000ffffffffffffffff000000000000000001e80300000000000003000000020000000000000001
      000000000000000300000078787800
    Reject b50901000600000000000000495dfe46d40dac4a
      060000ac0202
    Accept b5090100080000004a000000497b0cdc10444ab6
      07ac0202054a040202010000000000000001000000000000000000000000ffffffffffffffff0000
      00000000000001e80300000000000003000000020000000000000001000000000000000300000078
      7878
    Accept b509010008000000010000006ebc9c8d5fcb769c
      07ac02020501040200
    Accepted b5090100100000000000000004239d26e697ccbc
      08ac0202058080808080808080800104
    Chosen b509010006000000000000001052db2d9c98b724
      09ac02020500
    Heartbeat b50901000a00000000000000a51a9c41ba2806f7
      0aac02020c0404edbd01
    HeartbeatAck b509010019000000000000007e2b1efa72a062f5
      0bac02020c01ffffffffffffffffff010140edbd0104edbd01
    Fetch b50901000a00000000000000d3ac4b70c1ca4707
      0c044d05060204edbd01
    Entries b50901000d0000004b000000c3aab7482c5b425e
      0d044d01ac02020402054a060102010000000000000001000000000000000000000000ffffffffff
      ffffff000000000000000001e8030000000000000300000002000000000000000100000000000000
      0300000078787800
    Entries b50901000500000000000000716a612e259adfa6
      0d044d0000
    Delegate b5090100070000004a00000035f5ea75525d2cfc
      0eac0202054a0402010000000000000001000000000000000000000000ffffffffffffffff000000
      000000000001e8030000000000000300000002000000000000000100000000000000030000007878
      78
    Transfer b5090100040000000000000096975e6e67434046
      13ac0202
    Released b50901000400000000000000d56b30cad1623d28
      19ac0202
    Launched b50901002c000000000000000e0084381da823a0
      1c06010403646231020a09696f73207365727665030100040100050d0c2f7661722f6c69622f696f
      73060100
    Standing b50901001800000000000000d0da831e9ba5cc4b
      1d0402090101076e303a3830393001076e303a3830383000
    Batches b5090100040000004a000000697e19becb67bf51
      2101054a02010000000000000001000000000000000000000000ffffffffffffffff000000000000
      000001e803000000000000030000000200000000000000010000000000000003000000787878
    ForwardChange b509010044000000000000000d6ef40537b08905
      24044dac020208060a00000704100003020100004000000080b09dc2df01808080808020086b762d
      73746f726501080101076e303a3830393001076e303a383038300001
    ChangeAnswer b50901001700000000000000c73c294e88c3bfa1
      25044d01126e3220646f6573206e6f7420616e73776572
    Progress b50901000900000000000000d321d23de204544c
      2702010309ac020205
    Challenge b509010003000000000000005ec75c05c932afd7
      280309
    ChallengeAck b5090100030000000000000095100906954ff96d
      290309
    Forked b5090100050000000000000019ab291831bce14c
      2a04edbd01
    Clock b50901000600000000000000c3a6c62a5425d8bc
      2b0908010700
    Ping b50901000400000000000000b6124e9d75da972d
      2c020701
    Pong b5090100070000000000000029f48dc199e1ad56
      2d020701040105
";

#[test]
fn peer_message_encoding_is_stable() {
    check(&consensus_messages(), PEER_FRAMES);
}

#[test]
fn survey_message_encoding_is_stable() {
    let expected = "
        Survey b50901000800000000000000101e7303530f8560
          2600070003000104
        Survey b50901000700000000000000246e847480e427e9
          26010701020102
        Survey b5090100080000000000000075f7fffb2893d638
          2602070300010401
        Survey b509010006000000000000006cd4485d2f761bb3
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
        SnapshotAsk b50901000200000000000000ce37a92af2dff7b1
          1405
        SnapshotOffer b50901001d00000000000000b9c6e3efba38d384
          15e80780808080808080801005808010808040ffffffffffffffffff01
        SnapshotAck b50901001e000000000000003539be52226df429
          16e80780808080808080801005808010808040ffffffffffffffffff0103
        SnapshotChunk b50901002f00000000000000d8d706dee3b485ae
          17e80780808080808080801005808010808040ffffffffffffffffff01031070617274206f662061
          2073747265616d
        Diverged b509010005000000000000004bcfb32f80bcd577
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
        HighWaterAsk b5090100070000000000000021531194ac652cb9
          11044d04edbd01
        HighWater b50901000c00000000000000fde3d281550a9f4e
          12044d0604ac020204edbd01
        ReadIndexAsk b50901000a0000000000000055c8f4bd42f4971c
          1a044dac020204edbd01
        ReadIndex b50901000a00000000000000df9a57708fb9319d
          1b044d01060304edbd01
        ReadIndex b509010009000000000000007ce5b0fcfc51ab03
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
        Forward b5090100110000004a000000b416e03f482f8956
          0f044d4aac0202010300d836ffffffff0f02010000000000000001000000000000000000000000ff
          ffffffffffffff000000000000000001e80300000000000003000000020000000000000001000000
          0000000003000000787878
        Forwarded b50901000900000000000000487a10aeadd11ced
          10044d000509010203
        Forwarded b5090100060000000000000098bc3b30db4290e6
          10044d010003
        Forwarded b50901000b000000000000003b8c4040f34c6d39
          10044d02010280c6868f01
        Forwarded b50901000400000000000000d8195fd8e843f4ac
          10044d03
        AcceptDigest b50901000800000000000000df8f08ccd6d04581
          1eac020205090402
        Missing b5090100060000000000000024789e66e58e6b0a
          1fac02020502
        BatchesAsk b50901000700000000000000b024dd8e7e7210a9
          20ac0202010509
        Probe b50901000900000000000000cc7751da39cddd21
          220480808080802005
        ProbeAck b5090100090000000000000047ab6cf19238eab8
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
        Hello b5090200080000000000000017ff1cd1200dcbf8
          8080808080200000
        Register b50902000800000000000000d7dae8405533370d
          8080808080200002
        AskOffer b509020008000000000000003c41573019e3d58e
          808080808020000e
        Write b5090200130000000000000042e7364d5bbe695a
          000005e807030908ffffffffffffffffff0100
        Write b50902001300000040000000a4e3d09979f82dc6
          000005e807030908ffffffffffffffffff0140777777777777777777777777777777777777777777
          77777777777777777777777777777777777777777777777777777777777777777777777777777777
          777777
        KeepAlive b50902000b00000000000000345e27604f3ba9a7
          8080808080200003e80703
        Close b50902000b000000000000005e49967f3581cdf1
          8080808080200004e80703
        Read b50902000a00000005000000dce47cd775da1c0d
          808080808020000600056765742041
        Status b5090200090000000000000000c4f299bb5ab41b
          808080808020000b00
        Members b50902000b00000000000000c8d2eaf43e356beb
          80808080802003696f7301
        Read b50902000a000000050000002d0494a10081edb1
          808080808020000601056765742041
        Read b50902000a0000000500000051d303f322b52cda
          808080808020000602056765742041
        Transfer b50902000a00000000000000880530c9e68f3153
          808080808020000b0300
        Transfer b50902000b00000000000000e05ed2bb557ebad4
          808080808020000b030102
        Report b509020009000000000000003ace859ccb357e87
          808080808020000b01
        Watch b50902000d000000010000008193c5b61cb63bf9
          8080808080200008078080400141
        WatchCredit b50902000b000000000000008fae0cae05d22f4a
          8080808080200009808004
        Unwatch b509020008000000000000001f46a28d945c053d
          808080808020000a
        Snapshot b50902000a000000000000004e8060ba19803597
          808080808020000b0505
        SnapshotBlock b50902002600000000000000933dbfb9cbcd7ae0
          808080808020000b06e80780808080808080801005808010808040ffffffffffffffffff0103
        Roster b50902000900000000000000b2bbace566c5f3d2
          808080808020000b02
        ChangeMembers b50902003e000000000000000a2b2cdfde7d4521
          808080808020000b0403020100004000000080b09dc2df01808080808020086b762d73746f726501
          080101076e303a3830393001076e303a383038300001
        Inquire b50902000800000000000000787474c2993a8a1b
          00000701e8070309
        Survey b50902000a00000000000000ef40336227842c2e
          808080808020000b0701
        Login b50902000f000000000000005a7aa08eadfea9e3
          808080808020000c03616461027077
        Relay b50902000a00000000000000d05b77f32061187b
          808080808020000d0201
    ";
    check(&requests(), expected);
}

#[test]
#[expect(clippy::too_many_lines, reason = "the lines are the expected bytes")]
fn client_response_encoding_is_stable() {
    let expected = "
        Welcome b509030005000000000000005588a874955a7a46
          0005000102
        Registered b50903000b00000000000000dbacb84df3ad7a27
          0105e8070380b09dc2df01
        Written b50903000700000002000000bfe23dbc218e3ca2
          02e807030964024f4b
        Done b50903000200000000000000e0b2b1cfcafff4f4
          0305
        Refused b5090300040000000000000065f2491ab0ccdeab
          05000501
        Refused b50903000900000000000000c61d78510ffe5f91
          0501e8070309000101
        Refused b50903000700000000000000080601950a493f53
          0501e807030901
        Refused b50903000800000000000000558ff269f9f3ac85
          0501e80703090200
        Refused b50903001400000000000000745b53034166ea91
          0501e8070309030c6e6f20737563682076657262
        Refused b50903000900000000000000fdb1ed113f5d4fbe
          0501e8070309040a0b
        Refused b5090300080000000000000082d789a4684f16de
          0501e80703090500
        Refused b50903000700000000000000f415dbb34379f653
          0501e807030906
        Refused b509030007000000000000007bcd4f625c0c47e5
          0501e807030907
        Refused b509030008000000000000009173325163b5a32e
          0501e80703090801
        Refused b50903001a00000000000000ced1cdef50a6ff44
          0501e807030909126e3220646f6573206e6f7420616e73776572
        Refused b50903000700000000000000d45ec380623a8358
          0501e80703090a
        Refused b50903000c00000000000000dc9e06ed36ac22bc
          0501e80703090b8080808004
        Refused b509030008000000000000001dfd7e72f5af7bc1
          0501e80703090c07
        Refused b50903001a0000000000000053fd048fac5284bb
          0501e80703090d126e3220646f6573206e6f7420616e73776572
        Refused b50903000800000000000000e1fcf8c7cd288fcf
          0501e80703090e01
        Refused b509030008000000000000008d1cc9f194fe40c7
          0501e80703090f02
        Refused b50903000c000000000000004fd0d64a7a3c3c6a
          0501e807030910e807c0843d
        Refused b50903000800000000000000dd2d585ef1a1f2fe
          0501e80703091164
        Status b509030049000000000000005ec3fb4d2ab41a25
          060513010100020104030201050401070503ac02020602010207040300010208030200020901040a
          01040b01080c01640d01010e01020f0103100104110101120104130580cab5ee01
        Members b509030032000000000000009c4072a14759c626
          0705020105030202000e3132372e302e302e313a383038303f0e6e36332e6578616d706c653a3830
          01e8070380b09dc2df01
        Members b509030006000000000000009dfb1d983ac52832
          070502000000
        Events b5090300050000000600000071fc686df027ab50
          09050765066576656e7473
        Snapshot b5090300230000000000000067219eea2d9ce80c
          0a0501e80780808080808080801005808010808040ffffffffffffffffff0164808040
        Snapshot b50903000600000000000000b9cd66b70d2b9603
          0a0500808040
        SnapshotBlock b509030003000000100000008dde650ce6a6b354
          0b051070617274206f6620612073747265616d
        Roster b50903007f00000000000000889b0dd3a991e6c4
          0c050001000c02090100004000000080b09dc2df01808080808020086b762d73746f726502010008
          01076e303a3830393001076e303a383038300001c08db7010001050401076e303a3830393001076e
          303a383038300001c08db701010901070106050100004000000080b09dc2df01808080808020086b
          762d73746f7265
        Progress b5090300040000000000000083ace0141cfe5bf3
          0d000501
        Survey b50903000300000004000000135d7bb705e28a84
          0e0504726f7773
    ";
    check(&responses(), expected);
}
