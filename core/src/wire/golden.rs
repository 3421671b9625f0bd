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
    Hello b50b010068000000000000000b4d0cc9ca7e2f0b
      0001013f80808080808080808080808080801c0401ffffffffffffffffffffffffffffffffffff03
      0280808080808080808080808080801c0101ffffffffffffffffff010101010203040207ffffffff
      0f0102010309ac020205ac0202060104edbd010001020109
    Hello b50b01004400000000000000b5acdc0880e0412e
      0001013f80808080808080808080808080801c040000ffffffffffffffffff010001010203040207
      ffffffff0f0102010309ac020205ac0202060104edbd010001020109
    Refused b50b01001200000000000000c3d24a70f1343ae7
      0180808080808080808080808080801c0404
    PreVote b50b010005000000000000001cc55857a3eb46eb
      02ac020204
    PreVoteReply b50b010008000000000000007da32cdfe21ebf72
      03ac020201000000
    Prepare b50b01000900000000000000398049826ff4882f
      04ac02020504edbd01
    Promise b50b01003c0000004b000000a09e355dd09b7105
      05ac020205090c0204ffffffffffffffffff01030501ac02024a000000010601ac020201000101ac
      0202090100070001ac0202080001ac02020901010201000000000000000100000000000000000000
      0000ffffffffffffffff000000000000000001e80300000000000003000000020000000000000001
      000000000000000300000078787800
    Reject b50b01000600000000000000495dfe46409d567e
      060000ac0202
    Accept b50b0100080000004a000000497b0cdc82a1bf2c
      07ac0202054a040202010000000000000001000000000000000000000000ffffffffffffffff0000
      00000000000001e80300000000000003000000020000000000000001000000000000000300000078
      7878
    Accept b50b010008000000010000006ebc9c8d41bc8af3
      07ac02020501040200
    Accepted b50b0100100000000000000004239d2685a4f6cc
      08ac0202058080808080808080800104
    Chosen b50b010006000000000000001052db2d2bb08a53
      09ac02020500
    Heartbeat b50b01000a00000000000000a51a9c412881a57d
      0aac02020c0404edbd01
    HeartbeatAck b50b01001a00000000000000dd267109e688604a
      0bac02020c01ffffffffffffffffff01010140edbd0104edbd01
    Fetch b50b01000a00000000000000d3ac4b70d359544c
      0c044d05060204edbd01
    Entries b50b01000d0000004b000000c3aab748a51aad16
      0d044d01ac02020402054a060102010000000000000001000000000000000000000000ffffffffff
      ffffff000000000000000001e8030000000000000300000002000000000000000100000000000000
      0300000078787800
    Entries b50b01000500000000000000716a612e9e186941
      0d044d0000
    Delegate b50b0100070000004a00000035f5ea75e47c504f
      0eac0202054a0402010000000000000001000000000000000000000000ffffffffffffffff000000
      000000000001e8030000000000000300000002000000000000000100000000000000030000007878
      78
    Transfer b50b0100040000000000000096975e6efe612718
      13ac0202
    Released b50b01000400000000000000d56b30ca9bb9529d
      19ac0202
    Launched b50b01002c000000000000000e008438a32e8c7d
      1c06010403646231020a09696f73207365727665030100040100050d0c2f7661722f6c69622f696f
      73060100
    Standing b50b01001c00000000000000ffa41124a1e65756
      1d0402090101076e303a3830393001076e303a383038300000000000
    Batches b50b0100040000004a000000697e19bef3baeffd
      2101054a02010000000000000001000000000000000000000000ffffffffffffffff000000000000
      000001e803000000000000030000000200000000000000010000000000000003000000787878
    ForwardChange b50b01008100000000000000a847ad72f1604743
      24044dac020208060a000007041000030201000000400080b09dc2df01808080808020086b762d73
      746f726501080101076e303a3830393001076e303a383038300000000000020400050101076e303a
      3830393001076e303a3830383000010162010a687474703a2f2f623a31010a687474703a2f2f623a
      320465617374010301
    ChangeAnswer b50b01001700000000000000c73c294e7ff80a07
      25044d01126e3220646f6573206e6f7420616e73776572
    Progress b50b01000900000000000000d321d23d3faf997a
      2702010309ac020205
    Challenge b50b010003000000000000005ec75c0560d2a537
      280309
    ChallengeAck b50b0100030000000000000095100906160e66d2
      290309
    Forked b50b0100050000000000000019ab29188122baf1
      2a04edbd01
    Clock b50b01000600000000000000c3a6c62af62437ce
      2b0908010700
    Ping b50b01000400000000000000b6124e9d8e08a1f6
      2c020701
    Pong b50b0100070000000000000029f48dc18339a83d
      2d020701040105
";

#[test]
fn peer_message_encoding_is_stable() {
    check(&consensus_messages(), PEER_FRAMES);
}

#[test]
fn survey_message_encoding_is_stable() {
    let expected = "
        Survey b50b01000800000000000000101e730340fb419d
          2600070003000104
        Survey b50b01000700000000000000246e8474e8b05b8f
          26010701020102
        Survey b50b0100080000000000000075f7fffb5ae1d20d
          2602070300010401
        Survey b50b010006000000000000006cd4485d1a43f312
          260307020102
        Survey b50b01000200000000000000ffc3f3f6bb2d31a4
          2604
        Survey b50b010003000000000000003f61378368a1ca88
          260500
        Survey b50b01000900000000000000acfb9025c22efc4c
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
        SnapshotAsk b50b01000200000000000000ce37a92a55804888
          1405
        SnapshotOffer b50b01001d00000000000000b9c6e3ef5da7ac0c
          15e80780808080808080801005808010808040ffffffffffffffffff01
        SnapshotAck b50b01001e000000000000003539be529903c719
          16e80780808080808080801005808010808040ffffffffffffffffff0103
        SnapshotChunk b50b01002f00000000000000d8d706de0b0e2085
          17e80780808080808080801005808010808040ffffffffffffffffff01031070617274206f662061
          2073747265616d
        Diverged b50b010005000000000000004bcfb32fcb40fee3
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
        HighWaterAsk b50b0100070000000000000021531194ad16fa16
          11044d04edbd01
        HighWater b50b01000c00000000000000fde3d281694ff948
          12044d0604ac020204edbd01
        ReadIndexAsk b50b01000a0000000000000055c8f4bd0aa41ca1
          1a044dac020204edbd01
        ReadIndex b50b01000a00000000000000df9a577023bce249
          1b044d01060304edbd01
        ReadIndex b50b010009000000000000007ce5b0fcda8175b3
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
        Forward b50b0100110000004a000000b416e03f1907030b
          0f044d4aac0202010300d836ffffffff0f02010000000000000001000000000000000000000000ff
          ffffffffffffff000000000000000001e80300000000000003000000020000000000000001000000
          0000000003000000787878
        Forwarded b50b01000900000000000000487a10ae85c53f8e
          10044d000509010203
        Forwarded b50b0100060000000000000098bc3b3064e31a37
          10044d010003
        Forwarded b50b01000b000000000000003b8c4040e715a975
          10044d02010280c6868f01
        Forwarded b50b01000400000000000000d8195fd8bcc8bb73
          10044d03
        Forwarded b50b01000e0000000000000014eec8f3e8606416
          10044d04010207746f6f206e6577
        AcceptDigest b50b01000800000000000000df8f08cc58430a69
          1eac020205090402
        Missing b50b0100060000000000000024789e66da461342
          1fac02020502
        BatchesAsk b50b01000700000000000000b024dd8eb734155e
          20ac0202010509
        Probe b50b01000900000000000000cc7751dabc941d3d
          220480808080802005
        ProbeAck b50b0100090000000000000047ab6cf117d5a7e3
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
        Hello b50b0200080000000000000017ff1cd1b8bcaebe
          8080808080200000
        Register b50b02000800000000000000d7dae840e7450933
          8080808080200002
        AskOffer b50b020008000000000000003c415730c036dcb3
          808080808020000e
        Write b50b0200130000000000000042e7364dfdb87c71
          000005e807030908ffffffffffffffffff0100
        Write b50b02001300000040000000a4e3d099734f55a4
          000005e807030908ffffffffffffffffff0140777777777777777777777777777777777777777777
          77777777777777777777777777777777777777777777777777777777777777777777777777777777
          777777
        KeepAlive b50b02000b00000000000000345e2760e8fca0be
          8080808080200003e80703
        Close b50b02000b000000000000005e49967fdb7c6c0d
          8080808080200004e80703
        Read b50b02000a00000005000000dce47cd731ef104f
          808080808020000600056765742041
        Status b50b0200090000000000000000c4f2994a0458a6
          808080808020000b00
        Members b50b02000b00000000000000c8d2eaf4717bef27
          80808080802003696f7301
        Read b50b02000a000000050000002d0494a13a7296f0
          808080808020000601056765742041
        Read b50b02000a0000000500000051d303f395ed2e4e
          808080808020000602056765742041
        Transfer b50b02000a00000000000000880530c924efb152
          808080808020000b0300
        Transfer b50b02000b00000000000000e05ed2bb561a1e7f
          808080808020000b030102
        Report b50b020009000000000000003ace859ce0d2ca3a
          808080808020000b01
        Watch b50b02000d000000010000008193c5b685ec65ac
          8080808080200008078080400141
        WatchCredit b50b02000b000000000000008fae0caed8858c92
          8080808080200009808004
        Unwatch b50b020008000000000000001f46a28dc01cc832
          808080808020000a
        Snapshot b50b02000a000000000000004e8060bac4ada440
          808080808020000b0505
        SnapshotBlock b50b02002600000000000000933dbfb9957d718d
          808080808020000b06e80780808080808080801005808010808040ffffffffffffffffff0103
        Roster b50b02000900000000000000b2bbace52a6160fd
          808080808020000b02
        ChangeMembers b50b02007b0000000000000004fe88d84467ab83
          808080808020000b04030201000000400080b09dc2df01808080808020086b762d73746f72650108
          0101076e303a3830393001076e303a383038300000000000020400050101076e303a383039300107
          6e303a3830383000010162010a687474703a2f2f623a31010a687474703a2f2f623a320465617374
          010301
        Inquire b50b02000800000000000000787474c2e88e5766
          00000701e8070309
        Survey b50b02000a00000000000000ef403362eff1c9aa
          808080808020000b0701
        Login b50b02000f000000000000005a7aa08e13a53902
          808080808020000c03616461027077
        Relay b50b02000a00000000000000d05b77f34a1d710c
          808080808020000d0201
    ";
    check(&requests(), expected);
}

#[test]
#[expect(clippy::too_many_lines, reason = "the lines are the expected bytes")]
fn client_response_encoding_is_stable() {
    let expected = "
        Welcome b50b030005000000000000005588a87408dbd1ca
          0005000102
        Registered b50b03000b00000000000000dbacb84ddaceb6e7
          0105e8070380b09dc2df01
        Written b50b03000700000002000000bfe23dbc85ba6a28
          02e807030964024f4b
        Done b50b03000200000000000000e0b2b1cfbe0f10c9
          0305
        Refused b50b0300040000000000000065f2491a6a059632
          05000501
        Refused b50b03000900000000000000c61d78515db626bc
          0501e8070309000101
        Refused b50b0300070000000000000008060195b58fd6b2
          0501e807030901
        Refused b50b03000800000000000000558ff2695cb804cf
          0501e80703090200
        Refused b50b03001400000000000000745b53038c9f1a90
          0501e8070309030c6e6f20737563682076657262
        Refused b50b03000900000000000000fdb1ed1106d3f38a
          0501e8070309040a0b
        Refused b50b0300080000000000000082d789a44790f6ec
          0501e80703090500
        Refused b50b03000700000000000000f415dbb390da6ad7
          0501e807030906
        Refused b50b030007000000000000007bcd4f6208076146
          0501e807030907
        Refused b50b03000800000000000000917332510cf685b9
          0501e80703090801
        Refused b50b03001a00000000000000ced1cdefd9d9c4c9
          0501e807030909126e3220646f6573206e6f7420616e73776572
        Refused b50b03000700000000000000d45ec38048e32190
          0501e80703090a
        Refused b50b03000c00000000000000dc9e06ed5fe1e302
          0501e80703090b8080808004
        Refused b50b030008000000000000001dfd7e7260e6da9d
          0501e80703090c07
        Refused b50b03001a0000000000000053fd048f69c0366c
          0501e80703090d126e3220646f6573206e6f7420616e73776572
        Refused b50b03000800000000000000e1fcf8c77ec020a2
          0501e80703090e01
        Refused b50b030008000000000000008d1cc9f1753e8c83
          0501e80703090f02
        Refused b50b03000c00000000000000a26ba54c212ce70c
          0501e80703090f0303776879
        Refused b50b03000c000000000000004fd0d64a6d7a2341
          0501e807030910e807c0843d
        Refused b50b03000800000000000000dd2d585ef24ab127
          0501e80703091164
        Refused b50b030007000000000000000535303f38111cc8
          0501e807030912
        Status b50b030049000000000000005ec3fb4d186a24de
          060513010100020104030201050401070503ac02020602010207040300010208030200020901040a
          01040b01080c01640d01010e01020f0103100104110101120104130580cab5ee01
        Members b50b030032000000000000009c4072a1a6d08ad8
          0705020105030202000e3132372e302e302e313a383038303f0e6e36332e6578616d706c653a3830
          01e8070380b09dc2df01
        Members b50b030006000000000000009dfb1d9844bbac61
          070502000000
        Events b50b0300050000000600000071fc686d3fdafde6
          09050765066576656e7473
        Snapshot b50b0300230000000000000067219eeac4256266
          0a0501e80780808080808080801005808010808040ffffffffffffffffff0164808040
        Snapshot b50b03000600000000000000b9cd66b7194d01bf
          0a0500808040
        SnapshotBlock b50b030003000000100000008dde650c71a86240
          0b051070617274206f6620612073747265616d
        Roster b50b0300c1000000000000006697779ec59b52c5
          0c050001000c020901000000400080b09dc2df01808080808020086b762d73746f72650201020101
          0301000801076e303a3830393001076e303a38303830000000000001c08db7010001050401076e30
          3a3830393001076e303a38303830000000000001c08db7010109010501076e303a3830393001076e
          303a3830383000010162010a687474703a2f2f623a31010a687474703a2f2f623a32046561737401
          03010701060501000000400080b09dc2df01808080808020086b762d73746f7265
        Progress b50b0300040000000000000083ace01427a683e8
          0d000501
        Survey b50b03000300000004000000135d7bb7690ec526
          0e0504726f7773
    ";
    check(&responses(), expected);
}
