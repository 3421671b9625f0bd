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

#[test]
fn peer_message_encoding_is_stable() {
    let expected = "
        Hello b50701004a00000000000000e68c0e5c38651c35
          0001013f80808080808080808080808080801c0401ffffffffffffffffffffffffffffffffffff03
          0280808080808080808080808080801c0101ffffffffffffffffff01010101020304
        Hello b5070100260000000000000066dc90c702a5b0da
          0001013f80808080808080808080808080801c040000ffffffffffffffffff01000101020304
        Refused b50701001200000000000000c3d24a703b06387e
          0180808080808080808080808080801c0404
        PreVote b50701000400000000000000ad5ecfdc9fc90952
          02ac0202
        PreVoteReply b507010007000000000000007e23207d5b51c834
          03ac0202010000
        Prepare b50701000500000000000000007489b8dcedd86a
          04ac020205
        Promise b5070100330000004b00000039489d98eedb5897
          05ac020205090c020401030501ac02024a000000010601ac020201000101ac0202090100070001ac
          0202080001ac020209010102010000000000000001000000000000000000000000ffffffffffffff
          ff000000000000000001e80300000000000003000000020000000000000001000000000000000300
          000078787800
        Reject b50701000600000000000000495dfe461bdf7481
          060000ac0202
        Accept b5070100080000004a000000497b0cdc29465e6e
          07ac0202054a040202010000000000000001000000000000000000000000ffffffffffffffff0000
          00000000000001e80300000000000003000000020000000000000001000000000000000300000078
          7878
        Accept b507010008000000010000006ebc9c8d3e41ec37
          07ac02020501040200
        Accepted b5070100100000000000000004239d26a65275a3
          08ac0202058080808080808080800104
        Chosen b507010006000000000000001052db2d48a08fd0
          09ac02020500
        Heartbeat b50701000600000000000000532cef5d3cafe32d
          0aac02020c04
        HeartbeatAck b507010015000000000000005dff54813047ecdd
          0bac02020c01ffffffffffffffffff010140edbd01
        Fetch b507010005000000000000000aed2ffee4484d36
          0c044d0506
        Entries b50701000d0000004b000000c3aab7480ff30c3c
          0d044d01ac02020402054a060102010000000000000001000000000000000000000000ffffffffff
          ffffff000000000000000001e8030000000000000300000002000000000000000100000000000000
          0300000078787800
        Entries b50701000500000000000000716a612e2b26df39
          0d044d0000
        Delegate b5070100070000004a00000035f5ea75d1032ee4
          0eac0202054a0402010000000000000001000000000000000000000000ffffffffffffffff000000
          000000000001e8030000000000000300000002000000000000000100000000000000030000007878
          78
        Transfer b5070100040000000000000096975e6e2572fd20
          13ac0202
        Released b50701000400000000000000d56b30cae069d205
          19ac0202
        Launched b50701002c000000000000000e00843859872f9b
          1c06010403646231020a09696f73207365727665030100040100050d0c2f7661722f6c69622f696f
          73060100
        Standing b50701001800000000000000d0da831e74c4c61f
          1d0402090101076e303a3830393001076e303a3830383000
        Batches b5070100040000004a000000697e19be7ec63c95
          2101054a02010000000000000001000000000000000000000000ffffffffffffffff000000000000
          000001e803000000000000030000000200000000000000010000000000000003000000787878
        ForwardChange b507010044000000000000000d6ef4058e5825bb
          24044dac020208060a00000704100003020100004000000080b09dc2df01808080808020086b762d
          73746f726501080101076e303a3830393001076e303a383038300001
        ChangeAnswer b50701001700000000000000c73c294ed2b30bb7
          25044d01126e3220646f6573206e6f7420616e73776572
    ";
    check(&consensus_messages(), expected);
}

#[test]
fn survey_message_encoding_is_stable() {
    let expected = "
        Survey b50701000800000000000000101e73034cc7f30c
          2600070003000104
        Survey b50701000700000000000000246e847491a45a91
          26010701020102
        Survey b5070100080000000000000075f7fffb41f84226
          2602070300010401
        Survey b507010006000000000000006cd4485d1dabe304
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
        SnapshotAsk b50701000200000000000000ce37a92a45f49e78
          1405
        SnapshotOffer b50701001c0000000000000053bc0f90e61568da
          15e807808080808080808010808010808040ffffffffffffffffff01
        SnapshotAck b50701001d00000000000000885df04a20db5ffc
          16e807808080808080808010808010808040ffffffffffffffffff0103
        SnapshotChunk b50701002e000000000000002b4631755029afc5
          17e807808080808080808010808010808040ffffffffffffffffff01031070617274206f66206120
          73747265616d
        Diverged b507010005000000000000004bcfb32f8671cad9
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
        HighWaterAsk b50701000300000000000000e84fc221e21b4706
          11044d
        HighWater b5070100080000000000000094365ccfff343bef
          12044d0604ac0202
        ReadIndexAsk b507010006000000000000004d280a17560cc296
          1a044dac0202
        ReadIndex b507010006000000000000002daf691da74ffeb5
          1b044d010603
        ReadIndex b50701000500000000000000013b3479ee83ba98
          1b044d0000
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
        Forward b5070100110000004a000000b416e03f29bd1fb7
          0f044d4aac0202010300d836ffffffff0f02010000000000000001000000000000000000000000ff
          ffffffffffffff000000000000000001e80300000000000003000000020000000000000001000000
          0000000003000000787878
        Forwarded b50701000900000000000000487a10ae6632166d
          10044d000509010203
        Forwarded b5070100060000000000000098bc3b30b6b5bfa7
          10044d010003
        Forwarded b50701000b000000000000003b8c40405508c27e
          10044d02010280c6868f01
        Forwarded b50701000400000000000000d8195fd8d6edfa53
          10044d03
        AcceptDigest b50701000800000000000000df8f08cc4be183fa
          1eac020205090402
        Missing b5070100060000000000000024789e6649e8a4ba
          1fac02020502
        BatchesAsk b50701000700000000000000b024dd8ede955cb4
          20ac0202010509
        Probe b50701000900000000000000cc7751daf5d26fa0
          220480808080802005
        ProbeAck b5070100090000000000000047ab6cf1056a9f6f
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
        Hello b5070200080000000000000017ff1cd11d4ac5cf
          8080808080200000
        Register b50702000800000000000000d7dae8408b219190
          8080808080200002
        AskOffer b50702000800000000000000486fc793cf0e5480
          808080808020000f
        Write b5070200130000000000000042e7364dab91565e
          000005e807030908ffffffffffffffffff0100
        Write b50702001300000040000000a4e3d099c15584bd
          000005e807030908ffffffffffffffffff0140777777777777777777777777777777777777777777
          77777777777777777777777777777777777777777777777777777777777777777777777777777777
          777777
        KeepAlive b50702000b00000000000000345e2760a770e0fb
          8080808080200003e80703
        Close b50702000b000000000000005e49967fd67d3085
          8080808080200004e80703
        Read b50702000a00000005000000dce47cd730a3e358
          808080808020000600056765742041
        Status b50702000900000000000000a0b2ddb11c8e48fe
          808080808020000c00
        Members b50702000b00000000000000c8d2eaf4a8d18514
          80808080802003696f7301
        Read b50702000a000000050000002d0494a13e4e520b
          808080808020000601056765742041
        Read b50702000a0000000500000051d303f38748e787
          808080808020000602056765742041
        Suggest b507020008000000000000008575eb485d4c650f
          8080808080200008
        Transfer b50702000a00000000000000340e38b7ee4934ca
          808080808020000c0300
        Transfer b50702000b00000000000000b05e444e6e182403
          808080808020000c030102
        Report b507020009000000000000009c79d60da07fe593
          808080808020000c01
        Watch b50702000d0000000100000035c8048ebdea21c4
          8080808080200009078080400141
        WatchCredit b50702000b0000000000000067b237ddf3021fa3
          808080808020000a808004
        Unwatch b50702000800000000000000ecd752ff5fe3d78f
          808080808020000b
        Snapshot b50702000a00000000000000d3b88062fb2fb3ea
          808080808020000c0505
        SnapshotBlock b50702002500000000000000659d9039b8ca5992
          808080808020000c06e807808080808080808010808010808040ffffffffffffffffff0103
        Roster b507020009000000000000004c20c41fe01e681b
          808080808020000c02
        ChangeMembers b50702003e00000000000000ff115d1fa082fc06
          808080808020000c0403020100004000000080b09dc2df01808080808020086b762d73746f726501
          080101076e303a3830393001076e303a383038300001
        Inquire b50702000800000000000000787474c251995d51
          00000701e8070309
        Survey b50702000a000000000000004c759e88b3085eb6
          808080808020000c0701
        Login b50702000f00000000000000b55569b44879eb0d
          808080808020000d03616461027077
        Relay b50702000a000000000000008b8103fbb38eb860
          808080808020000e0201
    ";
    check(&requests(), expected);
}

#[test]
#[expect(clippy::too_many_lines, reason = "the lines are the expected bytes")]
fn client_response_encoding_is_stable() {
    let expected = "
        Welcome b507030005000000000000005588a874fd3348ac
          0005000102
        Registered b50703000b00000000000000dbacb84d89b60652
          0105e8070380b09dc2df01
        Written b50703000700000002000000bfe23dbc4def8ef5
          02e807030964024f4b
        Done b50703000200000000000000e0b2b1cfc627afc7
          0305
        Refused b5070300040000000000000065f2491a0d5f935b
          05000501
        Refused b50703000900000000000000c61d785112c4944c
          0501e8070309000101
        Refused b507030007000000000000000806019532b357fd
          0501e807030901
        Refused b50703000800000000000000558ff26933d43921
          0501e80703090200
        Refused b50703001400000000000000745b53034e8d2463
          0501e8070309030c6e6f20737563682076657262
        Refused b50703000900000000000000fdb1ed11fbe26583
          0501e8070309040a0b
        Refused b5070300080000000000000082d789a420e3a2fa
          0501e80703090500
        Refused b50703000700000000000000f415dbb3f64b843b
          0501e807030906
        Refused b507030007000000000000007bcd4f6258a5043f
          0501e807030907
        Refused b50703000800000000000000917332513f133dd6
          0501e80703090801
        Refused b50703001a00000000000000ced1cdefb72600d4
          0501e807030909126e3220646f6573206e6f7420616e73776572
        Refused b50703000700000000000000d45ec3802bce9923
          0501e80703090a
        Refused b50703000c00000000000000dc9e06ed0291726a
          0501e80703090b8080808004
        Refused b507030008000000000000001dfd7e72667cefad
          0501e80703090c07
        Refused b50703001a0000000000000053fd048fd7117148
          0501e80703090d126e3220646f6573206e6f7420616e73776572
        Refused b50703000800000000000000e1fcf8c75cc587f6
          0501e80703090e01
        Refused b507030008000000000000008d1cc9f16c4d4273
          0501e80703090f02
        Refused b50703000c000000000000004fd0d64a7753895b
          0501e807030910e807c0843d
        Refused b50703000800000000000000dd2d585eacdc06c8
          0501e80703091164
        Status b50703003f000000000000006626c9cd346ff67a
          060511010100020104030201050401070503ac02020602010207040300010208030200020901040a
          01040b01080c01640d01010e01020f0103100104110101
        Members b507030032000000000000009c4072a1aadd4cb5
          0705020105030202000e3132372e302e302e313a383038303f0e6e36332e6578616d706c653a3830
          01e8070380b09dc2df01
        Members b507030006000000000000009dfb1d985047fdb5
          070502000000
        Report b5070300080100000000000084f03f2f318a619b
          08050a013d11010100020104030201050401070503ac020206020102070403000102080302000209
          01040a01040b01080c01640d01010e01020f0103100104110101022102000e3132372e302e302e31
          3a383038303f0e6e36332e6578616d706c653a38300304058080040405ac02c0843d0507a8468080
          80800406020102071706010200000202000003010004010005030101000601000815010206010100
          020100030100040100050100060100095113010605302e312e300205808cee891a03010004010005
          010006010007010008020000090200000a0200000b0200000c01000d01000e01000f020000100a03
          0101000201000301001101001201001301000a040102e807
        Events b5070300050000000600000071fc686d4e807d28
          09050765066576656e7473
        Snapshot b5070300220000000000000078e74860996cc407
          0a0501e807808080808080808010808010808040ffffffffffffffffff0164808040
        Snapshot b50703000600000000000000b9cd66b70b6a7987
          0a0500808040
        SnapshotBlock b507030003000000100000008dde650c31e4d124
          0b051070617274206f6620612073747265616d
        Roster b50703007f00000000000000889b0dd342c11743
          0c050001000c02090100004000000080b09dc2df01808080808020086b762d73746f726502010008
          01076e303a3830393001076e303a383038300001c08db7010001050401076e303a3830393001076e
          303a383038300001c08db701010901070106050100004000000080b09dc2df01808080808020086b
          762d73746f7265
        Progress b5070300040000000000000083ace01496b51ef5
          0d000501
        Survey b50703000300000004000000135d7bb7037a8497
          0e0504726f7773
    ";
    check(&responses(), expected);
}
