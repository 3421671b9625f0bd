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
    Hello b50a0100640000000000000061a1991e97d201cb
      0001013f80808080808080808080808080801c0401ffffffffffffffffffffffffffffffffffff03
      0280808080808080808080808080801c0101ffffffffffffffffff010101010203040207ffffffff
      0f0102010309ac020205ac0202060104edbd0100
    Hello b50a0100400000000000000029613f90993bf2d6
      0001013f80808080808080808080808080801c040000ffffffffffffffffff010001010203040207
      ffffffff0f0102010309ac020205ac0202060104edbd0100
    Refused b50a01001200000000000000c3d24a701ee00b1b
      0180808080808080808080808080801c0404
    PreVote b50a010005000000000000001cc55857a5b6e948
      02ac020204
    PreVoteReply b50a010008000000000000007da32cdf13792c04
      03ac020201000000
    Prepare b50a010009000000000000003980498226136fc2
      04ac02020504edbd01
    Promise b50a01003c0000004b000000a09e355dce0d127d
      05ac020205090c0204ffffffffffffffffff01030501ac02024a000000010601ac020201000101ac
      0202090100070001ac0202080001ac02020901010201000000000000000100000000000000000000
      0000ffffffffffffffff000000000000000001e80300000000000003000000020000000000000001
      000000000000000300000078787800
    Reject b50a01000600000000000000495dfe460e749229
      060000ac0202
    Accept b50a0100080000004a000000497b0cdcf6ea9a32
      07ac0202054a040202010000000000000001000000000000000000000000ffffffffffffffff0000
      00000000000001e80300000000000003000000020000000000000001000000000000000300000078
      7878
    Accept b50a010008000000010000006ebc9c8d8daae33e
      07ac02020501040200
    Accepted b50a0100100000000000000004239d26b55a0183
      08ac0202058080808080808080800104
    Chosen b50a010006000000000000001052db2dcbf6c84b
      09ac02020500
    Heartbeat b50a01000a00000000000000a51a9c413b271516
      0aac02020c0404edbd01
    HeartbeatAck b50a010019000000000000007e2b1efa656a1d4e
      0bac02020c01ffffffffffffffffff010140edbd0104edbd01
    Fetch b50a01000a00000000000000d3ac4b7065a4abf4
      0c044d05060204edbd01
    Entries b50a01000d0000004b000000c3aab748d410b079
      0d044d01ac02020402054a060102010000000000000001000000000000000000000000ffffffffff
      ffffff000000000000000001e8030000000000000300000002000000000000000100000000000000
      0300000078787800
    Entries b50a01000500000000000000716a612e795e1224
      0d044d0000
    Delegate b50a0100070000004a00000035f5ea75bbb0f52c
      0eac0202054a0402010000000000000001000000000000000000000000ffffffffffffffff000000
      000000000001e8030000000000000300000002000000000000000100000000000000030000007878
      78
    Transfer b50a0100040000000000000096975e6ee7deb514
      13ac0202
    Released b50a01000400000000000000d56b30caf5e28d1c
      19ac0202
    Launched b50a01002c000000000000000e0084389a9f51aa
      1c06010403646231020a09696f73207365727665030100040100050d0c2f7661722f6c69622f696f
      73060100
    Standing b50a01001b000000000000007016b9b42780d33d
      1d0402090101076e303a3830393001076e303a3830383000000000
    Batches b50a0100040000004a000000697e19be35c53831
      2101054a02010000000000000001000000000000000000000000ffffffffffffffff000000000000
      000001e803000000000000030000000200000000000000010000000000000003000000787878
    ForwardChange b50a01007b0000000000000063fabff35015dff6
      24044dac020208060a00000704100003020100004000000080b09dc2df01808080808020086b762d
      73746f726501080101076e303a3830393001076e303a3830383000000000020400050101076e303a
      3830393001076e303a3830383000010162010a687474703a2f2f623a31010a687474703a2f2f623a
      320101
    ChangeAnswer b50a01001700000000000000c73c294efac5170f
      25044d01126e3220646f6573206e6f7420616e73776572
    Progress b50a01000900000000000000d321d23d12ca01b6
      2702010309ac020205
    Challenge b50a010003000000000000005ec75c0552a0cfcc
      280309
    ChallengeAck b50a01000300000000000000951009064da2ffdd
      290309
    Forked b50a0100050000000000000019ab2918750691d9
      2a04edbd01
    Clock b50a01000600000000000000c3a6c62a0c5dbe12
      2b0908010700
    Ping b50a01000400000000000000b6124e9de02cf1f8
      2c020701
    Pong b50a0100070000000000000029f48dc1feea7d14
      2d020701040105
";

#[test]
fn peer_message_encoding_is_stable() {
    check(&consensus_messages(), PEER_FRAMES);
}

#[test]
fn survey_message_encoding_is_stable() {
    let expected = "
        Survey b50a01000800000000000000101e7303f327ffac
          2600070003000104
        Survey b50a01000700000000000000246e84745ffa7b54
          26010701020102
        Survey b50a0100080000000000000075f7fffbe153fa99
          2602070300010401
        Survey b50a010006000000000000006cd4485d08ac6130
          260307020102
        Survey b50a01000200000000000000ffc3f3f64fd2c9b4
          2604
        Survey b50a010003000000000000003f6137836d87c6d5
          260500
        Survey b50a01000900000000000000acfb9025ada4c3ef
          26060101000a000007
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
        SnapshotAsk b50a01000200000000000000ce37a92a23b94054
          1405
        SnapshotOffer b50a01001d00000000000000b9c6e3ef42938a65
          15e80780808080808080801005808010808040ffffffffffffffffff01
        SnapshotAck b50a01001e000000000000003539be52b6c17416
          16e80780808080808080801005808010808040ffffffffffffffffff0103
        SnapshotChunk b50a01002f00000000000000d8d706decbb7d033
          17e80780808080808080801005808010808040ffffffffffffffffff01031070617274206f662061
          2073747265616d
        Diverged b50a010005000000000000004bcfb32f4bdc632c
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
        HighWaterAsk b50a0100070000000000000021531194498f32f5
          11044d04edbd01
        HighWater b50a01000c00000000000000fde3d281fbd0ccc4
          12044d0604ac020204edbd01
        ReadIndexAsk b50a01000a0000000000000055c8f4bd2e9a30b3
          1a044dac020204edbd01
        ReadIndex b50a01000a00000000000000df9a57702461e5a9
          1b044d01060304edbd01
        ReadIndex b50a010009000000000000007ce5b0fc19a2628b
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
        Forward b50a0100110000004a000000b416e03f0a1ed1c7
          0f044d4aac0202010300d836ffffffff0f02010000000000000001000000000000000000000000ff
          ffffffffffffff000000000000000001e80300000000000003000000020000000000000001000000
          0000000003000000787878
        Forwarded b50a01000900000000000000487a10aeabda4bd5
          10044d000509010203
        Forwarded b50a0100060000000000000098bc3b30ae078a5a
          10044d010003
        Forwarded b50a01000b000000000000003b8c4040387662f2
          10044d02010280c6868f01
        Forwarded b50a01000400000000000000d8195fd8a0fb1780
          10044d03
        AcceptDigest b50a01000800000000000000df8f08cc665ffa18
          1eac020205090402
        Missing b50a0100060000000000000024789e66b8e9f03c
          1fac02020502
        BatchesAsk b50a01000700000000000000b024dd8e71d67abb
          20ac0202010509
        Probe b50a01000900000000000000cc7751da637146be
          220480808080802005
        ProbeAck b50a0100090000000000000047ab6cf1a126decf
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
        Hello b50a0200080000000000000017ff1cd1dcd94148
          8080808080200000
        Register b50a02000800000000000000d7dae8400f28f766
          8080808080200002
        AskOffer b50a020008000000000000003c41573067188942
          808080808020000e
        Write b50a0200130000000000000042e7364d2823bd78
          000005e807030908ffffffffffffffffff0100
        Write b50a02001300000040000000a4e3d0995a170296
          000005e807030908ffffffffffffffffff0140777777777777777777777777777777777777777777
          77777777777777777777777777777777777777777777777777777777777777777777777777777777
          777777
        KeepAlive b50a02000b00000000000000345e2760ad783ed1
          8080808080200003e80703
        Close b50a02000b000000000000005e49967f71098a25
          8080808080200004e80703
        Read b50a02000a00000005000000dce47cd7f05b20fe
          808080808020000600056765742041
        Status b50a0200090000000000000000c4f299f7ae21ba
          808080808020000b00
        Members b50a02000b00000000000000c8d2eaf43b653d83
          80808080802003696f7301
        Read b50a02000a000000050000002d0494a19aee9b34
          808080808020000601056765742041
        Read b50a02000a0000000500000051d303f345049b31
          808080808020000602056765742041
        Transfer b50a02000a00000000000000880530c9ecf4da3e
          808080808020000b0300
        Transfer b50a02000b00000000000000e05ed2bb687a2509
          808080808020000b030102
        Report b50a020009000000000000003ace859c51d59751
          808080808020000b01
        Watch b50a02000d000000010000008193c5b6c111f349
          8080808080200008078080400141
        WatchCredit b50a02000b000000000000008fae0cae13aa07bd
          8080808080200009808004
        Unwatch b50a020008000000000000001f46a28dfcec7a88
          808080808020000a
        Snapshot b50a02000a000000000000004e8060ba2319e255
          808080808020000b0505
        SnapshotBlock b50a02002600000000000000933dbfb9ece87b1e
          808080808020000b06e80780808080808080801005808010808040ffffffffffffffffff0103
        Roster b50a02000900000000000000b2bbace5b996ca8d
          808080808020000b02
        ChangeMembers b50a020075000000000000009e49d5706e4d8f4a
          808080808020000b0403020100004000000080b09dc2df01808080808020086b762d73746f726501
          080101076e303a3830393001076e303a3830383000000000020400050101076e303a383039300107
          6e303a3830383000010162010a687474703a2f2f623a31010a687474703a2f2f623a320101
        Inquire b50a02000800000000000000787474c24aef18a5
          00000701e8070309
        Survey b50a02000a00000000000000ef4033621fd68bb4
          808080808020000b0701
        Login b50a02000f000000000000005a7aa08e8fcaaf5c
          808080808020000c03616461027077
        Relay b50a02000a00000000000000d05b77f34245545c
          808080808020000d0201
    ";
    check(&requests(), expected);
}

#[test]
#[expect(clippy::too_many_lines, reason = "the lines are the expected bytes")]
fn client_response_encoding_is_stable() {
    let expected = "
        Welcome b50a030005000000000000005588a8740d2055c5
          0005000102
        Registered b50a03000b00000000000000dbacb84d90a2ad78
          0105e8070380b09dc2df01
        Written b50a03000700000002000000bfe23dbc8d59a938
          02e807030964024f4b
        Done b50a03000200000000000000e0b2b1cf347ac671
          0305
        Refused b50a0300040000000000000065f2491a2a141f3b
          05000501
        Refused b50a03000900000000000000c61d785161d7b750
          0501e8070309000101
        Refused b50a030007000000000000000806019595aad5c5
          0501e807030901
        Refused b50a03000800000000000000558ff2698dd5b52e
          0501e80703090200
        Refused b50a03001400000000000000745b530344b7a5fa
          0501e8070309030c6e6f20737563682076657262
        Refused b50a03000900000000000000fdb1ed110310f84d
          0501e8070309040a0b
        Refused b50a0300080000000000000082d789a4cf724f6b
          0501e80703090500
        Refused b50a03000700000000000000f415dbb3140bd22a
          0501e807030906
        Refused b50a030007000000000000007bcd4f62f978587b
          0501e807030907
        Refused b50a0300080000000000000091733251ce51fcb7
          0501e80703090801
        Refused b50a03001a00000000000000ced1cdef88ad6e37
          0501e807030909126e3220646f6573206e6f7420616e73776572
        Refused b50a03000700000000000000d45ec380703c0e8a
          0501e80703090a
        Refused b50a03000c00000000000000dc9e06ed710d3db8
          0501e80703090b8080808004
        Refused b50a030008000000000000001dfd7e7238d4e5b6
          0501e80703090c07
        Refused b50a03001a0000000000000053fd048fdbb9f4c9
          0501e80703090d126e3220646f6573206e6f7420616e73776572
        Refused b50a03000800000000000000e1fcf8c7717fed70
          0501e80703090e01
        Refused b50a030008000000000000008d1cc9f153f46217
          0501e80703090f02
        Refused b50a03000c00000000000000a26ba54cbe5465df
          0501e80703090f0303776879
        Refused b50a03000c000000000000004fd0d64a51988865
          0501e807030910e807c0843d
        Refused b50a03000800000000000000dd2d585e556b745d
          0501e80703091164
        Refused b50a030007000000000000000535303f7fd2d69b
          0501e807030912
        Status b50a030049000000000000005ec3fb4d18ef5bbe
          060513010100020104030201050401070503ac02020602010207040300010208030200020901040a
          01040b01080c01640d01010e01020f0103100104110101120104130580cab5ee01
        Members b50a030032000000000000009c4072a1e9ce4591
          0705020105030202000e3132372e302e302e313a383038303f0e6e36332e6578616d706c653a3830
          01e8070380b09dc2df01
        Members b50a030006000000000000009dfb1d985085305f
          070502000000
        Events b50a0300050000000600000071fc686d8136bc10
          09050765066576656e7473
        Snapshot b50a0300230000000000000067219eeab6c8d756
          0a0501e80780808080808080801005808010808040ffffffffffffffffff0164808040
        Snapshot b50a03000600000000000000b9cd66b74d3cfe72
          0a0500808040
        SnapshotBlock b50a030003000000100000008dde650cfb0a5f9d
          0b051070617274206f6620612073747265616d
        Roster b50a0300b60000000000000060faec5c1d9f3e1c
          0c050001000c02090100004000000080b09dc2df01808080808020086b762d73746f726502010008
          01076e303a3830393001076e303a383038300000000001c08db7010001050401076e303a38303930
          01076e303a383038300000000001c08db7010109010501076e303a3830393001076e303a38303830
          00010162010a687474703a2f2f623a31010a687474703a2f2f623a32010107010605010000400000
          0080b09dc2df01808080808020086b762d73746f7265
        Progress b50a0300040000000000000083ace014e54767ff
          0d000501
        Survey b50a03000300000004000000135d7bb74bb73b78
          0e0504726f7773
    ";
    check(&responses(), expected);
}
