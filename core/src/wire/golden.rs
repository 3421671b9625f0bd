//! Golden tests of the encoded bytes. If one changes, the format has changed: neighbouring versions could no longer
//! communicate, and stored frames could not be read.

use super::{samples::*, *};
use crate::message::PeerMessage;
use alloc::{format, string::String};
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
        let name: String = text_of(message).chars().take_while(|c| c.is_alphanumeric()).collect();
        text += &format!("{name} {}\n", hex(&bytes[..HEAD_LEN]));
        for row in bytes[HEAD_LEN..].chunks(40) {
            text += &format!("  {}\n", hex(row));
        }
    }
    expected.assert_eq(&text);
}

/// The debug form of a message, from the name of its variant on.
fn text_of(message: &impl Debug) -> String {
    let text = format!("{message:?}");
    let body = text.split_once("body: ").map_or(&*text, |(_, body)| body);
    body.trim_start_matches("Admin(").into()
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
        Hello b505010045000000000000009e8292877f3225ad
          0001013f80808080808080808080808080801c0401ffffffffffffffffffffffffffffffffffff03
          0280808080808080808080808080801c0101ffffffffffffffffff0101
        Hello b505010021000000000000004d7de51112130f41
          0001013f80808080808080808080808080801c040000ffffffffffffffffff0100
        Refused b50501001200000000000000c3d24a70975d0ea3
          0180808080808080808080808080801c0404
        PreVote b50501000400000000000000ad5ecfdce0ff0f5c
          02ac0202
        PreVoteReply b505010007000000000000007e23207d316e4a60
          03ac0202010000
        Prepare b50501000500000000000000007489b816455756
          04ac020205
        Promise b505010033000000430000003e08c63090a69c5a
          05ac020205090c020401030501ac020242000000010601ac020201000101ac0202090100070001ac
          0202080001ac020209010102010000000000000001000000000000000000000000ffffffffffffff
          ff01e80300000000000003000000020000000000000001000000000000000300000078787800
        Reject b50501000600000000000000495dfe461e303a8e
          060000ac0202
        Accept b5050100080000004200000039414e9eb1490c90
          07ac02020542040202010000000000000001000000000000000000000000ffffffffffffffff01e8
          03000000000000030000000200000000000000010000000000000003000000787878
        Accept b505010008000000010000006ebc9c8d35dc2630
          07ac02020501040200
        Accepted b5050100100000000000000004239d26606a01e5
          08ac0202058080808080808080800104
        Chosen b505010006000000000000001052db2db18035f3
          09ac02020500
        Heartbeat b50501000600000000000000532cef5d4232752e
          0aac02020c04
        HeartbeatAck b505010015000000000000005dff548188d19208
          0bac02020c01ffffffffffffffffff010140edbd01
        Fetch b505010005000000000000000aed2ffe3f2737e3
          0c044d0506
        Entries b50501000d000000430000009836910c1192b44d
          0d044d01ac020204020542060102010000000000000001000000000000000000000000ffffffffff
          ffffff01e80300000000000003000000020000000000000001000000000000000300000078787800
        Entries b50501000500000000000000716a612e85e79d28
          0d044d0000
        Delegate b50501000700000042000000bd95edec9e562784
          0eac020205420402010000000000000001000000000000000000000000ffffffffffffffff01e803
          000000000000030000000200000000000000010000000000000003000000787878
        Transfer b5050100040000000000000096975e6e10414df7
          13ac0202
        Released b50501000400000000000000d56b30ca9918475d
          19ac0202
        Launched b50501001f0000000000000054152db0b8722099
          1c0364623109696f7320736572766500000c2f7661722f6c69622f696f7300
        Standing b50501001800000000000000d0da831e66bcc3ce
          1d0402090101076e303a3830393001076e303a3830383000
    "#]];
    check(&messages, &expected);
}

#[test]
fn the_bytes_of_messages_about_the_state_stay_what_they_are() {
    let mut messages = peer_messages();
    messages.retain(is_about_state);
    let expected = expect![[r#"
        SnapshotAsk b50501000200000000000000ce37a92a6c62a144
          1405
        SnapshotOffer b50501001c0000000000000053bc0f906e34dab3
          15e807808080808080808010808010808040ffffffffffffffffff01
        SnapshotAck b50501001d00000000000000885df04af3cd4d2f
          16e807808080808080808010808010808040ffffffffffffffffff0103
        SnapshotChunk b50501002e000000000000002b463175e88955ee
          17e807808080808080808010808010808040ffffffffffffffffff01031070617274206f66206120
          73747265616d
        Diverged b505010005000000000000004bcfb32f64a84063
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
        HighWaterAsk b50501000300000000000000e84fc221205763d4
          11044d
        HighWater b5050100080000000000000094365ccff91a5400
          12044d0604ac0202
        ReadIndexAsk b50501000300000000000000a55dca3564b56c0d
          1a044d
        ReadIndex b5050100050000000000000045fbb7e68a559868
          1b044d0106
        ReadIndex b50501000400000000000000a618dc5453ec6838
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
        Forward b50501001100000042000000e2f103113727aaaf
          0f044d42ac0202010300d836ffffffff0f02010000000000000001000000000000000000000000ff
          ffffffffffffff01e803000000000000030000000200000000000000010000000000000003000000
          787878
        Forwarded b50501000900000000000000487a10ae4f0ca767
          10044d000509010203
        Forwarded b5050100060000000000000098bc3b302975a292
          10044d010003
        Forwarded b50501000b000000000000003b8c40403b802074
          10044d02010280c6868f01
        Forwarded b50501000400000000000000d8195fd8a53c5e40
          10044d03
        AcceptDigest b50501000800000000000000df8f08cc1eca91bd
          1eac020205090402
        Missing b5050100060000000000000024789e66850a6e43
          1fac02020502
        BatchesAsk b50501000700000000000000b024dd8e0b729644
          20ac0202010509
        Probe b50501000900000000000000cc7751dae56cac38
          220480808080802005
        ProbeAck b5050100090000000000000047ab6cf155d5b0c7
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
        Hello b50502000700000000000000e40c054533a34341
          00808080808020
        Register b50502000700000000000000dfb80d98bd034dcd
          01808080808020
        Write b5050200110000000000000075831bae82ee5428
          02e807030908ffffffffffffffffff0100
        Write b505020011000000400000007d75323524eacf0b
          02e807030908ffffffffffffffffff01407777777777777777777777777777777777777777777777
          77777777777777777777777777777777777777777777777777777777777777777777777777777777
          77
        KeepAlive b50502000a00000000000000c6a69fac0f55fb94
          03808080808020e80703
        Close b50502000a0000000000000057e0779a4173a1e5
          04808080808020e80703
        Read b50502000800000005000000c3191c68b81b4202
          05808080808020056765742041
        Status b50502000700000000000000678f6d244666b546
          06808080808020
        Members b50502000700000000000000896e91942e37bc12
          07808080808020
        ParticipantRead b50502000800000005000000c49f93e9c999c2b3
          08808080808020056765742041
        StaleRead b50502000800000005000000e0ea86968f493eb2
          09808080808020056765742041
        Suggest b50502000700000000000000d378f12986280592
          0a808080808020
        Transfer b50502000800000000000000227c0f2af1ccc3cf
          0b80808080802000
        Transfer b50502000900000000000000e1330acbcfe6470b
          0b8080808080200102
        Report b505020007000000000000006f2784d0aadc0f5c
          0c808080808020
        Watch b50502000c00000001000000d4d153d5526d14a1
          0d808080808020078080400141
        WatchCredit b50502000a0000000000000012c1cb934d247650
          0e808080808020808004
        Unwatch b50502000700000000000000c6d218220c8eef89
          0f808080808020
        Snapshot b50502000800000000000000d1ee7cdc13fd414d
          1080808080802005
        SnapshotBlock b505020023000000000000006861e9876f02d3a9
          11808080808020e807808080808080808010808010808040ffffffffffffffffff0103
        Configuration b5050200070000000000000023669a7dcbdcd714
          12808080808020
        Change b505020023000000000000001c500413721d1300
          13808080808020030100004000000080b09dc2df018080808001086b762d73746f7265
        Voters b505020007000000000000006c3e62f8ae710b70
          14808080808020
        ChangeVoters b50502002500000000000000e4ebedbc4fd99f6c
          15808080808020030100004000000080b09dc2df018080808001086b762d73746f72650108
        Roster b50502000700000000000000291d8ffaf1d367ee
          16808080808020
        ChangeMembers b50502003a0000000000000037df3369ed0adc7e
          17808080808020030100004000000080b09dc2df018080808001086b762d73746f72650108010107
          6e303a3830393001076e303a383038300001
        Inquire b5050200060000000000000009f3ff0d1a813412
          1801e8070309
    "#]];
    check(&requests(), &expected);
}

#[test]
fn the_bytes_of_client_responses_stay_what_they_are() {
    let expected = expect![[r#"
        Welcome b505030005000000000000005588a874585885d7
          0005000102
        Registered b50503000b00000000000000dbacb84da4fa8639
          0105e8070380b09dc2df01
        Written b50503000700000002000000bfe23dbce2fff6e3
          02e807030964024f4b
        Done b50503000200000000000000e0b2b1cfea796fe7
          0305
        Configuration b50503001f00000000000000bb9d7f2b24914418
          0c0502090100004000000080b09dc2df018080808001086b762d73746f7265
        Refused b5050300040000000000000065f2491af2591416
          05000501
        Refused b50503000900000000000000c61d7851853dc9b1
          0501e8070309000101
        Refused b50503000700000000000000080601957d33e9f9
          0501e807030901
        Refused b50503000800000000000000558ff2691c5666fb
          0501e80703090200
        Refused b50503001400000000000000745b530330953912
          0501e8070309030c6e6f20737563682076657262
        Refused b50503000900000000000000fdb1ed11fc73f213
          0501e8070309040a0b
        Refused b5050300080000000000000082d789a4d48f493e
          0501e80703090500
        Refused b50503000700000000000000f415dbb309857666
          0501e807030906
        Refused b505030007000000000000007bcd4f6220c4f481
          0501e807030907
        Refused b50503000800000000000000917332517c423918
          0501e80703090801
        Refused b50503001a00000000000000ced1cdefbf60ed6e
          0501e807030909126e3220646f6573206e6f7420616e73776572
        Refused b50503000700000000000000d45ec38084b7205c
          0501e80703090a
        Refused b50503000c00000000000000dc9e06ed5124dcd1
          0501e80703090b8080808004
        Refused b505030008000000000000001dfd7e72a46839cc
          0501e80703090c07
        Refused b50503001a0000000000000053fd048f7e3cf6ad
          0501e80703090d126e3220646f6573206e6f7420616e73776572
        Refused b50503000800000000000000e1fcf8c7febabb3e
          0501e80703090e01
        Status b50503002200000000000000dddcebe5d857ef13
          060500040105066c6561646572ac0202010203000102020002040408640102030401
        Members b505030028000000000000007ae9a23cd7129b00
          0705020105030202000e3132372e302e302e313a383038303f0e6e36332e6578616d706c653a3830
        Members b5050300050000000000000037bf84de28fe693e
          0705020000
        Events b5050300050000000600000071fc686d88060460
          09050765066576656e7473
        Snapshot b5050300220000000000000078e74860301965a6
          0a0501e807808080808080808010808010808040ffffffffffffffffff0164808040
        Snapshot b50503000600000000000000b9cd66b70498d9ec
          0a0500808040
        SnapshotBlock b505030003000000100000008dde650cb22c828b
          0b051070617274206f6620612073747265616d
    "#]];
    check(&responses(), &expected);
}
