//! Golden tests of the encoded bytes. If one changes, the format has changed: neighbouring versions could no longer
//! communicate, and stored frames could not be read.

use super::{samples::*, *};
use crate::message::{ClientResponse, PeerMessage};
use alloc::{format, string::String, vec::Vec};
use core::fmt::Debug;
use expect_test::{Expect, expect};

/// The frames of `messages` in hexadecimal, without the large ones: the head, then the body in rows.
fn check<M: Framed + Debug>(messages: &[M], expected: &Expect) {
    let mut text = String::new();
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    for message in messages {
        let bytes = Encoder::default().encode(message).unwrap().concat();
        if bytes.len() >= 150 {
            continue;
        }
        let name: String = format!("{message:?}").chars().take_while(|c| c.is_alphanumeric()).collect();
        text += &format!("{name} {}\n", hex(&bytes[..HEAD_LEN]));
        for row in bytes[HEAD_LEN..].chunks(40) {
            text += &format!("  {}\n", hex(row));
        }
    }
    expected.assert_eq(&text);
}

#[test]
fn the_bytes_of_peer_messages_stay_what_they_are() {
    let mut messages = peer_messages();
    messages.retain(|message| !is_about_state(message) && !is_about_reads(message) && !is_about_load(message));
    for message in &mut messages {
        if let PeerMessage::Promise(promise) = message {
            promise.entries.pop();
        }
        if let PeerMessage::Entries { entries, .. } = message {
            entries.pop();
        }
    }
    let expected = expect![[r#"
        Hello b504010045000000000000009e829287a5c725d1
          0001013f80808080808080808080808080801c0401ffffffffffffffffffffffffffffffffffff03
          0280808080808080808080808080801c0101ffffffffffffffffff0101
        Hello b504010021000000000000004d7de51195c2be5f
          0001013f80808080808080808080808080801c040000ffffffffffffffffff0100
        Refused b50401001200000000000000c3d24a70ea511e37
          0180808080808080808080808080801c0404
        PreVote b50401000400000000000000ad5ecfdc68f9ceb1
          02ac0202
        PreVoteReply b504010007000000000000007e23207de069876b
          03ac0202010000
        Prepare b50401000500000000000000007489b8f149e97c
          04ac020205
        Promise b504010033000000430000003e08c630de052d66
          05ac020205090c020401030501ac020242000000010601ac020201000101ac0202090100070001ac
          0202080001ac020209010102010000000000000001000000000000000000000000ffffffffffffff
          ff01e80300000000000003000000020000000000000001000000000000000300000078787800
        Reject b50401000600000000000000495dfe461d565cab
          060000ac0202
        Accept b5040100080000004200000039414e9ec8a4c52a
          07ac02020542040202010000000000000001000000000000000000000000ffffffffffffffff01e8
          03000000000000030000000200000000000000010000000000000003000000787878
        Accept b504010008000000010000006ebc9c8d6f1cc235
          07ac02020501040200
        Accepted b5040100100000000000000004239d26b78f6835
          08ac0202058080808080808080800104
        Chosen b504010006000000000000001052db2d80e8b5b4
          09ac02020500
        Heartbeat b50401000600000000000000532cef5dbe42157b
          0aac02020c04
        HeartbeatAck b504010015000000000000005dff5481620efc74
          0bac02020c01ffffffffffffffffff010140edbd01
        Fetch b504010005000000000000000aed2ffe90f3a1e8
          0c044d0506
        Entries b50401000d000000430000009836910cb4faf369
          0d044d01ac020204020542060102010000000000000001000000000000000000000000ffffffffff
          ffffff01e80300000000000003000000020000000000000001000000000000000300000078787800
        Entries b50401000500000000000000716a612e22efcc77
          0d044d0000
        Delegate b50401000700000042000000bd95edec97076e09
          0eac020205420402010000000000000001000000000000000000000000ffffffffffffffff01e803
          000000000000030000000200000000000000010000000000000003000000787878
        Transfer b5040100040000000000000096975e6ec35ed052
          13ac0202
        Released b50401000400000000000000d56b30cad7e317f9
          19ac0202
        Launched b50401001f0000000000000054152db0a5590bbf
          1c0364623109696f7320736572766500000c2f7661722f6c69622f696f7300
        Standing b50401001800000000000000d0da831eb993093f
          1d0402090101076e303a3830393001076e303a3830383000
    "#]];
    check(&messages, &expected);
}

#[test]
fn the_bytes_of_messages_about_the_state_stay_what_they_are() {
    let mut messages = peer_messages();
    messages.retain(is_about_state);
    let expected = expect![[r#"
        SnapshotAsk b50401000200000000000000ce37a92af104e574
          1405
        SnapshotOffer b50401001c0000000000000053bc0f902ec5c455
          15e807808080808080808010808010808040ffffffffffffffffff01
        SnapshotAck b50401001d00000000000000885df04ad36c1f2f
          16e807808080808080808010808010808040ffffffffffffffffff0103
        SnapshotChunk b50401002e000000000000002b46317508ccca04
          17e807808080808080808010808010808040ffffffffffffffffff01031070617274206f66206120
          73747265616d
        Diverged b504010005000000000000004bcfb32f72c4ac58
          1840edbd01
    "#]];
    check(&messages, &expected);
}

fn is_about_state(message: &PeerMessage) -> bool {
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
fn the_bytes_of_messages_about_reads_stay_what_they_are() {
    let mut messages = peer_messages();
    messages.retain(is_about_reads);
    let expected = expect![[r#"
        HighWaterAsk b50401000300000000000000e84fc221ca127a41
          11044d
        HighWater b5040100080000000000000094365ccfb5d7f0f9
          12044d0604ac0202
        ReadIndexAsk b50401000300000000000000a55dca35a1b58305
          1a044d
        ReadIndex b5040100050000000000000045fbb7e6c97149d6
          1b044d0106
        ReadIndex b50401000400000000000000a618dc54e54c9345
          1b044d00
    "#]];
    check(&messages, &expected);
}

fn is_about_reads(message: &PeerMessage) -> bool {
    matches!(
        message,
        PeerMessage::HighWaterAsk { .. }
            | PeerMessage::HighWater { .. }
            | PeerMessage::ReadIndexAsk { .. }
            | PeerMessage::ReadIndex { .. }
    )
}

#[test]
fn the_bytes_of_messages_about_load_stay_what_they_are() {
    let mut messages = peer_messages();
    messages.retain(is_about_load);
    let expected = expect![[r#"
        Forward b50401001100000042000000e2f103113fa9435b
          0f044d42ac0202010300d836ffffffff0f02010000000000000001000000000000000000000000ff
          ffffffffffffff01e803000000000000030000000200000000000000010000000000000003000000
          787878
        Forwarded b50401000900000000000000487a10aea5d99254
          10044d000509010203
        Forwarded b5040100060000000000000098bc3b305c47d8c2
          10044d010003
        Forwarded b50401000b000000000000003b8c4040c4b5579d
          10044d02010280c6868f01
        Forwarded b50401000400000000000000d8195fd8d323bdaa
          10044d03
        AcceptDigest b50401000800000000000000df8f08cc4ac55569
          1eac020205090402
        Missing b5040100060000000000000024789e661c31b2a1
          1fac02020502
        BatchesAsk b50401000700000000000000b024dd8ee90dce61
          20ac0202010509
        Probe b50401000900000000000000cc7751da53ad2274
          220480808080802005
        ProbeAck b5040100090000000000000047ab6cf139914469
          230480808080802005
    "#]];
    check(&messages, &expected);
}

fn is_about_load(message: &PeerMessage) -> bool {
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
fn the_bytes_of_client_requests_stay_what_they_are() {
    let expected = expect![[r#"
        Hello b50402000700000000000000e40c05455fe3898d
          00808080808020
        Register b50402000700000000000000dfb80d9827cde768
          01808080808020
        Write b5040200110000000000000075831bae3f360d49
          02e807030908ffffffffffffffffff0100
        Write b504020011000000400000007d753235e3787999
          02e807030908ffffffffffffffffff01407777777777777777777777777777777777777777777777
          77777777777777777777777777777777777777777777777777777777777777777777777777777777
          77
        KeepAlive b50402000a00000000000000c6a69facebd22c03
          03808080808020e80703
        Close b50402000a0000000000000057e0779a06797f28
          04808080808020e80703
        Read b50402000800000005000000c3191c6893920266
          05808080808020056765742041
        Status b50402000700000000000000678f6d24d23b7690
          06808080808020
        Members b50402000700000000000000896e9194b284967d
          07808080808020
        ParticipantRead b50402000800000005000000c49f93e9c03ed748
          08808080808020056765742041
        StaleRead b50402000800000005000000e0ea869614b77b85
          09808080808020056765742041
        Suggest b50402000700000000000000d378f12901326e88
          0a808080808020
        Transfer b50402000800000000000000227c0f2a46625a07
          0b80808080802000
        Transfer b50402000900000000000000e1330acb162feb87
          0b8080808080200102
        Report b504020007000000000000006f2784d00279acb5
          0c808080808020
        Watch b50402000c00000001000000d4d153d5d3cfbd12
          0d808080808020078080400141
        WatchCredit b50402000a0000000000000012c1cb93118d85fd
          0e808080808020808004
        Unwatch b50402000700000000000000c6d21822aa8365df
          0f808080808020
        Snapshot b50402000800000000000000d1ee7cdc94fd6409
          1080808080802005
        SnapshotBlock b504020023000000000000006861e987f5dd752d
          11808080808020e807808080808080808010808010808040ffffffffffffffffff0103
        Configuration b5040200070000000000000023669a7da3ed0a6b
          12808080808020
        Change b504020023000000000000001c50041343591b83
          13808080808020030100004000000080b09dc2df018080808001086b762d73746f7265
        Voters b504020007000000000000006c3e62f8bedd44e0
          14808080808020
        ChangeVoters b50402002500000000000000e4ebedbc3bcebf92
          15808080808020030100004000000080b09dc2df018080808001086b762d73746f72650108
        Roster b50402000700000000000000291d8ffa113efc13
          16808080808020
        ChangeMembers b50402003a0000000000000037df33697a3cc347
          17808080808020030100004000000080b09dc2df018080808001086b762d73746f72650108010107
          6e303a3830393001076e303a383038300001
        Inquire b5040200060000000000000009f3ff0d949836fc
          1801e8070309
    "#]];
    check(&requests(), &expected);
}

#[test]
fn the_bytes_of_client_responses_stay_what_they_are() {
    let expected = expect![[r#"
        Welcome b504030005000000000000005588a8747e964580
          0005000102
        Registered b50403000b00000000000000dbacb84d6b69506a
          0105e8070380b09dc2df01
        Written b50403000700000002000000bfe23dbcf118a72e
          02e807030964024f4b
        Done b50403000200000000000000e0b2b1cf4a945e45
          0305
        Configuration b50403001f00000000000000bb9d7f2b9f7e33ee
          0c0502090100004000000080b09dc2df018080808001086b762d73746f7265
        Refused b5040300040000000000000065f2491a9cb1c0ce
          05000501
        Refused b50403000900000000000000c61d7851f33aafab
          0501e8070309000101
        Refused b5040300070000000000000008060195daa1e276
          0501e807030901
        Refused b50403000800000000000000558ff2691b5c4f81
          0501e80703090200
        Refused b50403001400000000000000745b5303928095e7
          0501e8070309030c6e6f20737563682076657262
        Refused b50403000900000000000000fdb1ed112e030962
          0501e8070309040a0b
        Refused b5040300080000000000000082d789a4e3e479c8
          0501e80703090500
        Refused b50403000700000000000000f415dbb362324554
          0501e807030906
        Refused b504030007000000000000007bcd4f6298c29bb2
          0501e807030907
        Refused b50403000800000000000000917332512ecc1958
          0501e80703090801
        Refused b50403001a00000000000000ced1cdef78a316dd
          0501e807030909126e3220646f6573206e6f7420616e73776572
        Refused b50403000700000000000000d45ec380aaa45aaa
          0501e80703090a
        Refused b50403000c00000000000000dc9e06ed427c464b
          0501e80703090b8080808004
        Refused b504030008000000000000001dfd7e721cd86faa
          0501e80703090c07
        Refused b50403001a0000000000000053fd048fb53d6f8a
          0501e80703090d126e3220646f6573206e6f7420616e73776572
        Status b50403002200000000000000dddcebe545753208
          060500040105066c6561646572ac0202010203000102020002040408640102030401
        Members b504030028000000000000007ae9a23ca0a121e3
          0705020105030202000e3132372e302e302e313a383038303f0e6e36332e6578616d706c653a3830
        Members b5040300050000000000000037bf84dee7de2369
          0705020000
        Report b50403006e0000000000000061dd56acb82dcdc9
          080500040105066c6561646572ac020201020300010202000204040864010203040102000e313237
          2e302e302e313a383038303f0e6e36332e6578616d706c653a383005808004ac02c0843d01020000
          0000000005302e312e30808cee891a000000000000000000000000000000
        Events b5040300050000000600000071fc686ded97688f
          09050765066576656e7473
        Snapshot b5040300220000000000000078e748607fab1909
          0a0501e807808080808080808010808010808040ffffffffffffffffff0164808040
        Snapshot b50403000600000000000000b9cd66b7a06138b9
          0a0500808040
        SnapshotBlock b504030003000000100000008dde650c599d08ac
          0b051070617274206f6620612073747265616d
    "#]];
    check(&split_responses().0, &expected);
}

#[test]
fn the_bytes_of_later_client_responses_stay_what_they_are() {
    let expected = expect![[r#"
        Voters b50403002a00000000000000493012032faf5ca9
          0d0502090100004000000080b09dc2df018080808001086b762d73746f7265020108010004010701
          0605
        Roster b50403007d00000000000000b670c0e34551b245
          0e050001000c02090100004000000080b09dc2df018080808001086b762d73746f72650301000801
          076e303a3830393001076e303a383038300001c08db7010001050401076e303a3830393001076e30
          3a383038300001c08db701010901070106050100004000000080b09dc2df018080808001086b762d
          73746f7265
        Progress b504030004000000000000006761acefa9787cc4
          0f000501
    "#]];
    check(&split_responses().1, &expected);
}

/// The responses of the first versions, and those about changes of the members and about progress.
fn split_responses() -> (Vec<ClientResponse>, Vec<ClientResponse>) {
    use ClientResponse::{Progress, Roster, Voters};
    responses().into_iter().partition(|response| !matches!(response, Voters { .. } | Roster { .. } | Progress { .. }))
}
