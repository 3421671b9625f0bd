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
        if bytes.len() >= 150 {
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
    let messages = consensus_messages();
    let expected = "
        Hello b506010045000000000000009e82928786e979b1
          0001013f80808080808080808080808080801c0401ffffffffffffffffffffffffffffffffffff03
          0280808080808080808080808080801c0101ffffffffffffffffff0101
        Hello b506010021000000000000004d7de511a4b75bd7
          0001013f80808080808080808080808080801c040000ffffffffffffffffff0100
        Refused b50601001200000000000000c3d24a702e420b86
          0180808080808080808080808080801c0404
        PreVote b50601000400000000000000ad5ecfdc71ca0810
          02ac0202
        PreVoteReply b506010007000000000000007e23207d1bc15e76
          03ac0202010000
        Prepare b50601000500000000000000007489b8c03d6513
          04ac020205
        Promise b506010033000000430000003e08c63079ce4f21
          05ac020205090c020401030501ac020242000000010601ac020201000101ac0202090100070001ac
          0202080001ac020209010102010000000000000001000000000000000000000000ffffffffffffff
          ff01e80300000000000003000000020000000000000001000000000000000300000078787800
        Reject b50601000600000000000000495dfe469901cdaa
          060000ac0202
        Accept b5060100080000004200000039414e9e42861041
          07ac02020542040202010000000000000001000000000000000000000000ffffffffffffffff01e8
          03000000000000030000000200000000000000010000000000000003000000787878
        Accept b506010008000000010000006ebc9c8db90bb74f
          07ac02020501040200
        Accepted b5060100100000000000000004239d265a4969f9
          08ac0202058080808080808080800104
        Chosen b506010006000000000000001052db2de50e92b4
          09ac02020500
        Heartbeat b50601000600000000000000532cef5df4e7356a
          0aac02020c04
        HeartbeatAck b506010015000000000000005dff548118d2a41b
          0bac02020c01ffffffffffffffffff010140edbd01
        Fetch b506010005000000000000000aed2ffe556b4b51
          0c044d0506
        Entries b50601000d000000430000009836910ce3b91a88
          0d044d01ac020204020542060102010000000000000001000000000000000000000000ffffffffff
          ffffff01e80300000000000003000000020000000000000001000000000000000300000078787800
        Entries b50601000500000000000000716a612e6c4f4fa4
          0d044d0000
        Delegate b50601000700000042000000bd95edecb8d4aabf
          0eac020205420402010000000000000001000000000000000000000000ffffffffffffffff01e803
          000000000000030000000200000000000000010000000000000003000000787878
        Transfer b5060100040000000000000096975e6e44a116fa
          13ac0202
        Released b50601000400000000000000d56b30ca34408e52
          19ac0202
        Launched b50601001f0000000000000054152db04619baf7
          1c0364623109696f7320736572766500000c2f7661722f6c69622f696f7300
        Standing b50601001800000000000000d0da831eddecf811
          1d0402090101076e303a3830393001076e303a3830383000
        Batches b50601000400000042000000f37e362ef1702195
          2101054202010000000000000001000000000000000000000000ffffffffffffffff01e803000000
          000000030000000200000000000000010000000000000003000000787878
        ForwardChange b506010044000000000000000d6ef4058278427b
          24044dac020208060a00000704100003020100004000000080b09dc2df01808080808020086b762d
          73746f726501080101076e303a3830393001076e303a383038300001
        ChangeAnswer b50601001700000000000000c73c294ed1ff33e7
          25044d01126e3220646f6573206e6f7420616e73776572
        Survey b50601000800000000000000101e7303083b9046
          2600070003000104
        Survey b50601000700000000000000246e847440502d52
          26010701020102
    ";
    check(&messages, expected);
}

#[test]
fn state_message_encoding_is_stable() {
    let mut messages = peer_messages();
    messages.retain(is_state_message);
    let expected = "
        SnapshotAsk b50601000200000000000000ce37a92aa3b759cc
          1405
        SnapshotOffer b50601001c0000000000000053bc0f904c914e87
          15e807808080808080808010808010808040ffffffffffffffffff01
        SnapshotAck b50601001d00000000000000885df04ad148e83f
          16e807808080808080808010808010808040ffffffffffffffffff0103
        SnapshotChunk b50601002e000000000000002b46317564ef6df0
          17e807808080808080808010808010808040ffffffffffffffffff01031070617274206f66206120
          73747265616d
        Diverged b506010005000000000000004bcfb32f93044666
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
        HighWaterAsk b50601000300000000000000e84fc2215bad84b0
          11044d
        HighWater b5060100080000000000000094365ccfec53d96c
          12044d0604ac0202
        ReadIndexAsk b50601000300000000000000a55dca35ea6b8e89
          1a044d
        ReadIndex b5060100050000000000000045fbb7e64d35c89d
          1b044d0106
        ReadIndex b50601000400000000000000a618dc54764125ee
          1b044d00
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
        Forward b50601001100000042000000e2f1031141f5f2d4
          0f044d42ac0202010300d836ffffffff0f02010000000000000001000000000000000000000000ff
          ffffffffffffff01e803000000000000030000000200000000000000010000000000000003000000
          787878
        Forwarded b50601000900000000000000487a10aee8ed9027
          10044d000509010203
        Forwarded b5060100060000000000000098bc3b30d4542e04
          10044d010003
        Forwarded b50601000b000000000000003b8c404019f9b09c
          10044d02010280c6868f01
        Forwarded b50601000400000000000000d8195fd8e8c87173
          10044d03
        AcceptDigest b50601000800000000000000df8f08cc6558f441
          1eac020205090402
        Missing b5060100060000000000000024789e668fc73a10
          1fac02020502
        BatchesAsk b50601000700000000000000b024dd8eed7a583d
          20ac0202010509
        Probe b50601000900000000000000cc7751da4e577fd1
          220480808080802005
        ProbeAck b5060100090000000000000047ab6cf130b7151a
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
        Hello b5060200080000000000000017ff1cd185f18827
          8080808080200000
        Register b50602000800000000000000d7dae840448d5c77
          8080808080200002
        Write b5060200130000000000000042e7364d795afd79
          000005e807030908ffffffffffffffffff0100
        Write b50602001300000040000000a4e3d0993de839f5
          000005e807030908ffffffffffffffffff0140777777777777777777777777777777777777777777
          77777777777777777777777777777777777777777777777777777777777777777777777777777777
          777777
        KeepAlive b50602000b00000000000000345e2760473ac44d
          8080808080200003e80703
        Close b50602000b000000000000005e49967f421d6244
          8080808080200004e80703
        Read b50602000a00000005000000dce47cd70a499ce5
          808080808020000600056765742041
        Status b50602000900000000000000a0b2ddb1e5282b87
          808080808020000c00
        Members b50602000b00000000000000c8d2eaf4bb27411b
          80808080802003696f7301
        Read b50602000a000000050000002d0494a102edc5c0
          808080808020000601056765742041
        Read b50602000a0000000500000051d303f3d0a3f008
          808080808020000602056765742041
        Suggest b506020008000000000000008575eb48780244ed
          8080808080200008
        Transfer b50602000a00000000000000340e38b704c2480c
          808080808020000c0300
        Transfer b50602000b00000000000000b05e444e6296cf7d
          808080808020000c030102
        Report b506020009000000000000009c79d60d5e492b8e
          808080808020000c01
        Watch b50602000d0000000100000035c8048eca26d54a
          8080808080200009078080400141
        WatchCredit b50602000b0000000000000067b237dd174afd99
          808080808020000a808004
        Unwatch b50602000800000000000000ecd752ff24fa4c8a
          808080808020000b
        Snapshot b50602000a00000000000000d3b88062c2b461cd
          808080808020000c0505
        SnapshotBlock b50602002500000000000000659d9039a51e1f19
          808080808020000c06e807808080808080808010808010808040ffffffffffffffffff0103
        Roster b506020009000000000000004c20c41f23e096a8
          808080808020000c02
        ChangeMembers b50602003e00000000000000ff115d1fb3b204e9
          808080808020000c0403020100004000000080b09dc2df01808080808020086b762d73746f726501
          080101076e303a3830393001076e303a383038300001
        Inquire b50602000800000000000000787474c25f3176ce
          00000701e8070309
        Survey b50602000a000000000000004c759e882060324f
          808080808020000c0701
        Login b50602000f00000000000000b55569b4a8fa78e5
          808080808020000d03616461027077
    ";
    check(&requests(), expected);
}

#[test]
#[expect(clippy::too_many_lines, reason = "the lines are the expected bytes")]
fn client_response_encoding_is_stable() {
    let expected = "
        Welcome b506030005000000000000005588a8744b3204f9
          0005000102
        Registered b50603000b00000000000000dbacb84d7a2081b1
          0105e8070380b09dc2df01
        Written b50603000700000002000000bfe23dbca242325a
          02e807030964024f4b
        Done b50603000200000000000000e0b2b1cfea5b5c05
          0305
        Refused b5060300040000000000000065f2491a216d4aaa
          05000501
        Refused b50603000900000000000000c61d78516776e838
          0501e8070309000101
        Refused b5060300070000000000000008060195260acbc5
          0501e807030901
        Refused b50603000800000000000000558ff2699646631a
          0501e80703090200
        Refused b50603001400000000000000745b5303007018e4
          0501e8070309030c6e6f20737563682076657262
        Refused b50603000900000000000000fdb1ed117a1ed5eb
          0501e8070309040a0b
        Refused b5060300080000000000000082d789a4b4e3ff18
          0501e80703090500
        Refused b50603000700000000000000f415dbb3c13010e5
          0501e807030906
        Refused b506030007000000000000007bcd4f62ac0a1891
          0501e807030907
        Refused b50603000800000000000000917332517b7c3a20
          0501e80703090801
        Refused b50603001a00000000000000ced1cdefd34fb78c
          0501e807030909126e3220646f6573206e6f7420616e73776572
        Refused b50603000700000000000000d45ec380989503b2
          0501e80703090a
        Refused b50603000c00000000000000dc9e06ed52cf45a4
          0501e80703090b8080808004
        Refused b506030008000000000000001dfd7e725ec5b787
          0501e80703090c07
        Refused b50603001a0000000000000053fd048ffb5d3526
          0501e80703090d126e3220646f6573206e6f7420616e73776572
        Refused b50603000800000000000000e1fcf8c76109f164
          0501e80703090e01
        Refused b506030008000000000000008d1cc9f1292fc85b
          0501e80703090f02
        Refused b50603000c000000000000004fd0d64ade53fd59
          0501e807030910e807c0843d
        Refused b50603000800000000000000dd2d585e062a95e3
          0501e80703091164
        Status b50603001c00000000000000e8edad7fa5ca4390
          06050004010507ac0202010203000102020002040408640102030401
        Members b506030028000000000000007ae9a23c05392c15
          0705020105030202000e3132372e302e302e313a383038303f0e6e36332e6578616d706c653a3830
        Members b5060300050000000000000037bf84de2ec22543
          0705020000
        Report b506030081000000000000003b085d695843a5fd
          08050004010507ac020201020300010202000204040864010203040102000e3132372e302e302e31
          3a383038303f0e6e36332e6578616d706c653a383005808004ac02c0843da8468080808004010200
          0000000000010100010200000000000005302e312e30808cee891a00000000000000000000000000
          000000000000000000
        Events b5060300050000000600000071fc686d98ca0ab4
          09050765066576656e7473
        Snapshot b5060300220000000000000078e74860344e2f0f
          0a0501e807808080808080808010808010808040ffffffffffffffffff0164808040
        Snapshot b50603000600000000000000b9cd66b701c9f2d5
          0a0500808040
        SnapshotBlock b506030003000000100000008dde650c4a97f6bd
          0b051070617274206f6620612073747265616d
        Roster b50603007f00000000000000889b0dd3b1eb03dc
          0c050001000c02090100004000000080b09dc2df01808080808020086b762d73746f726502010008
          01076e303a3830393001076e303a383038300001c08db7010001050401076e303a3830393001076e
          303a383038300001c08db701010901070106050100004000000080b09dc2df01808080808020086b
          762d73746f7265
        Progress b5060300040000000000000083ace014bffe8a2d
          0d000501
        Survey b50603000300000004000000135d7bb72ededfae
          0e0504726f7773
    ";
    check(&responses(), expected);
}
