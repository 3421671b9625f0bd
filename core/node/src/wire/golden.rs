//! Golden tests of the encoded bytes. A change of these bytes is a change of the format: consecutive versions of Ios
//! can then no longer communicate, and stored frames cannot be read.
//!
//! These bytes are frozen, so `UPDATE_EXPECT` does not rewrite them. A new message adds rows, and changes none.

use super::{samples::*, *};
use crate::{
    ids::{ClusterId, NodeId, Revision},
    message::{
        Abandonment, Decisions, Defeat, DefeatReason, EvidenceOfUse, Handshake, HandshakeDetails, Overruling,
        PeerAddress, PeerMessage, Precedence, RemovedDisk, Stage,
    },
};
use alloc::{format, string::String, vec::Vec};
use core::fmt::Debug;

/// Compares `expected` with the frames of `messages` in hexadecimal: the head, then the body in rows. Large frames are
/// skipped.
fn check<M: Framed + Debug>(messages: &[M], expected: &str) {
    let mut text = String::new();
    for message in messages {
        let bytes = Encoder::default().encode(message).unwrap().concat();
        if bytes.len() >= 290 {
            continue;
        }
        let name: String = debug_from_variant(message).chars().take_while(|c| c.is_alphanumeric()).collect();
        text += &format!("{name} {}\n", hex::encode(&bytes[..HEAD_LEN]));
        for row in bytes[HEAD_LEN..].chunks(40) {
            text += &format!("  {}\n", hex::encode(row));
        }
    }
    let is_unchanged = text.split_whitespace().eq(expected.split_whitespace());
    assert!(
        is_unchanged,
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
    messages.retain(|message| !matches!(message, PeerMessage::ClusterQuery(_)));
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
    Hello b50c010068000000000000000b4d0cc982572e73
      0001013f80808080808080808080808080801c0401ffffffffffffffffffffffffffffffffffff03
      0280808080808080808080808080801c0101ffffffffffffffffff010101010203040207ffffffff
      0f0102010309ac020205ac0202060104edbd010001020109
    Hello b50c01004400000000000000b5acdc08d970f529
      0001013f80808080808080808080808080801c040000ffffffffffffffffff010001010203040207
      ffffffff0f0102010309ac020205ac0202060104edbd010001020109
    Refused b50c01001200000000000000c3d24a70eb3d51eb
      0180808080808080808080808080801c0404
    PreVote b50c010005000000000000001cc558575fcc0a97
      02ac020204
    PreVoteReply b50c010008000000000000007da32cdfc462c895
      03ac020201000000
    Prepare b50c0100090000000000000039804982f397587c
      04ac02020504edbd01
    Promise b50c01003c0000004b000000a09e355d144467e1
      05ac020205090c0204ffffffffffffffffff01030501ac02024a000000010601ac020201000101ac
      0202090100070001ac0202080001ac02020901010201000000000000000100000000000000000000
      0000ffffffffffffffff000000000000000001e80300000000000003000000020000000000000001
      000000000000000300000078787800
    Reject b50c01000600000000000000495dfe4604385ec7
      060000ac0202
    Accept b50c0100080000004a000000497b0cdcced8c530
      07ac0202054a040202010000000000000001000000000000000000000000ffffffffffffffff0000
      00000000000001e80300000000000003000000020000000000000001000000000000000300000078
      7878
    Accept b50c010008000000010000006ebc9c8d598a1ff7
      07ac02020501040200
    Accepted b50c0100100000000000000004239d2649994d38
      08ac0202058080808080808080800104
    Chosen b50c010006000000000000001052db2daa98f356
      09ac02020500
    Heartbeat b50c01000a00000000000000a51a9c41d0e42b52
      0aac02020c0404edbd01
    HeartbeatAck b50c01001a00000000000000dd26710958d5bb36
      0bac02020c01ffffffffffffffffff01010140edbd0104edbd01
    Fetch b50c01000a00000000000000d3ac4b700709ec6e
      0c044d05060204edbd01
    Entries b50c01000d0000004b000000c3aab74821186c2e
      0d044d01ac02020402054a060102010000000000000001000000000000000000000000ffffffffff
      ffffff000000000000000001e8030000000000000300000002000000000000000100000000000000
      0300000078787800
    Entries b50c01000500000000000000716a612e19b59560
      0d044d0000
    Delegate b50c0100070000004a00000035f5ea7522dddef7
      0eac0202054a0402010000000000000001000000000000000000000000ffffffffffffffff000000
      000000000001e8030000000000000300000002000000000000000100000000000000030000007878
      78
    Transfer b50c0100040000000000000096975e6ea9923bf4
      13ac0202
    Released b50c01000400000000000000d56b30ca483d0457
      19ac0202
    Launched b50c01002c000000000000000e008438cf611a40
      1c06010403646231020a09696f73207365727665030100040100050d0c2f7661722f6c69622f696f
      73060100
    Standing b50c01001c00000000000000ffa411241f4edcfe
      1d0402090101076e303a3830393001076e303a383038300000000000
    Batches b50c0100040000004a000000697e19bebf0707b5
      2101054a02010000000000000001000000000000000000000000ffffffffffffffff000000000000
      000001e803000000000000030000000200000000000000010000000000000003000000787878
    ForwardChange b50c01008100000000000000a847ad72a03d7827
      24044dac020208060a000007041000030201000000400080b09dc2df01808080808020086b762d73
      746f726501080101076e303a3830393001076e303a383038300000000000020400050101076e303a
      3830393001076e303a3830383000010162010a687474703a2f2f623a31010a687474703a2f2f623a
      320465617374010301
    ChangeReply b50c01001700000000000000c73c294e12a55214
      25044d01126e3220646f6573206e6f7420616e73776572
    Progress b50c01000900000000000000d321d23ddef6f788
      2702010309ac020205
    Challenge b50c010003000000000000005ec75c05c01369e5
      280309
    ChallengeAck b50c010003000000000000009510090607b5a873
      290309
    Forked b50c0100050000000000000019ab29184bf5bb17
      2a04edbd01
    Clock b50c01000600000000000000c3a6c62adac5fe5c
      2b0908010700
    Ping b50c01000400000000000000b6124e9daccae8a3
      2c020701
    Pong b50c0100070000000000000029f48dc126eb8f95
      2d020701040105
";

#[test]
fn peer_message_encoding_is_stable() {
    check(&consensus_messages(), PEER_FRAMES);
}

#[test]
fn cluster_query_message_encoding_is_stable() {
    let expected = "
        ClusterQuery b50c01000800000000000000101e73038bd77965
          2600070003000104
        ClusterQuery b50c01000700000000000000246e847496291370
          26010701020102
        ClusterQuery b50c0100080000000000000075f7fffb0861c554
          2602070300010401
        ClusterQuery b50c010006000000000000006cd4485df49b6003
          260307020102
        ClusterQuery b50c01000200000000000000ffc3f3f611fe3e14
          2604
        ClusterQuery b50c010003000000000000003f6137835acacd89
          260500
        ClusterQuery b50c01000900000000000000acfb9025d0648e3c
          26060101000a000007
    ";
    let mut messages = peer_messages();
    messages.retain(|message| matches!(message, PeerMessage::ClusterQuery(_)));
    check(&messages, expected);
}

#[test]
fn handshake_encoding_is_stable() {
    let expected = "
        ClusterQuery b50c010014000000000000004ce2c67516500322
          2607010000000000000001020000000000000200
        ClusterQuery b50c010064000000000000007461269da23beafe
          260a010000000000000001020000000000000000080101010202010303070103613a310101040401
          0304020b140103010401030201020701050103623a310301040c01010d1b01010000000000000001
          02000000000000000001030301000206000e0101
    ";
    let handshake = Handshake { node: NodeId(1), cluster: Some(ClusterId(2)), ..Handshake::default() };
    let evidence = EvidenceOfUse::HasHadSeveralVoters;
    let bar = Precedence { round: 3, has_removed_survivor: true, is_descendant: false, evidence };
    let defeat = Defeat { reason: Some(DefeatReason::Tie), bar, revision: Revision(6), contends_until: None };
    let details = HandshakeDetails {
        is_starting: true,
        extended_successor: Some(ClusterId(3)),
        former_peers: [PeerAddress { address: "a:1".into(), is_https: Some(true) }].into(),
        abandonments: [Abandonment { cluster: ClusterId(3), revision_floor: Revision(4), stage: Stage::Accepted }]
            .into(),
        decisions: Some(Decisions {
            overrulings: [Overruling { cluster: ClusterId(3), round: 2, stage: Stage::Resumed }].into(),
            removed_disks: [RemovedDisk { disk: crate::DataDirectoryId(5), peer: Some("b:1".into()) }].into(),
            revision_floor: Revision(4),
        }),
        has_quorum: true,
        is_log_incomplete: true,
        defeat: Some((handshake.clone(), defeat)),
    };
    let handshakes = [handshake.clone().into_greeting(), Handshake { details: Some(details.into()), ..handshake }];
    check(&handshakes.map(|handshake| PeerMessage::ClusterQuery(handshake.into_message().into())), expected);
}

#[test]
fn the_handshake_of_the_previous_release_is_read() {
    let body = "260a010000000000000001020000000000000000040101010202010303070103613a310101040401030402";
    let byte_at = |position| u8::from_str_radix(&body[position..position + 2], 16).unwrap();
    let bytes = Vec::from_iter((0..body.len()).step_by(2).map(byte_at));
    let decoded = postcard::from_bytes::<PeerMessage<()>>(&bytes);
    let Ok(PeerMessage::ClusterQuery(message)) = decoded else { panic!("{decoded:?}") };
    let handshake = Handshake::from_message(&message).unwrap();
    let overrulings = [Overruling { cluster: ClusterId(3), round: 1, stage: Stage::Accepted }].into();
    assert_eq!(
        handshake.decisions(),
        Decisions { overrulings, removed_disks: Vec::new(), revision_floor: Revision(4) }
    );
    assert!(handshake.is_starting());
}

#[test]
fn state_message_encoding_is_stable() {
    let mut messages = peer_messages();
    messages.retain(is_state_message);
    let expected = "
        SnapshotAsk b50c01000200000000000000ce37a92a203efabd
          1405
        SnapshotOffer b50c01001d00000000000000b9c6e3efe7ac7354
          15e80780808080808080801005808010808040ffffffffffffffffff01
        SnapshotAck b50c01001e000000000000003539be52dcf94631
          16e80780808080808080801005808010808040ffffffffffffffffff0103
        SnapshotChunk b50c01002f00000000000000d8d706de9db043ec
          17e80780808080808080801005808010808040ffffffffffffffffff01031070617274206f662061
          2073747265616d
        Diverged b50c010005000000000000004bcfb32ff77a4073
          1840edbd01
        StateDigest b50c01000f0000000000000080af0a1edb6bd513
          2e0940edbd01026162ac0202010506
        DigestDiffers b50c01000f00000000000000aad56468984d82bc
          2f0940edbd01026162ac0202010506
        CopyQuery b50c010003000000000000003c45e478d6e7df84
          300309
        CopyReply b50c01000c00000000000000117b1d2b3db87a13
          310309010309ac0202030405
        Outline b50c010010000000000000000962b79ae0b43676
          320104aac1dfceeeecb7b7b001010402
    ";
    check(&messages, expected);
}

/// Whether the message is about snapshots, diverged state or copied data directories.
fn is_state_message(message: &PeerMessage) -> bool {
    matches!(
        message,
        PeerMessage::SnapshotAsk { .. }
            | PeerMessage::SnapshotOffer { .. }
            | PeerMessage::SnapshotAck { .. }
            | PeerMessage::SnapshotChunk { .. }
            | PeerMessage::Diverged { .. }
            | PeerMessage::StateDigest(_)
            | PeerMessage::DigestDiffers(_)
            | PeerMessage::CopyQuery(_)
            | PeerMessage::CopyReply(_)
            | PeerMessage::Outline(_)
    )
}

#[test]
fn read_message_encoding_is_stable() {
    let mut messages = peer_messages();
    messages.retain(is_read_message);
    let expected = "
        HighWaterAsk b50c010007000000000000002153119408f0f81e
          11044d04edbd01
        HighWater b50c01000c00000000000000fde3d281232d6b4a
          12044d0604ac020204edbd01
        ReadIndexAsk b50c01000a0000000000000055c8f4bd156d9649
          1a044dac020204edbd01
        ReadIndex b50c01000a00000000000000df9a5770c6bde2b7
          1b044d01060304edbd01
        ReadIndex b50c010009000000000000007ce5b0fc1fd2043e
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
        Forward b50c0100110000004a000000b416e03f28833a88
          0f044d4aac0202010300d836ffffffff0f02010000000000000001000000000000000000000000ff
          ffffffffffffff000000000000000001e80300000000000003000000020000000000000001000000
          0000000003000000787878
        Forwarded b50c01000900000000000000487a10ae4917014a
          10044d000509010203
        Forwarded b50c0100060000000000000098bc3b3057a3463f
          10044d010003
        Forwarded b50c01000b000000000000003b8c4040b3ad7a72
          10044d02010280c6868f01
        Forwarded b50c01000400000000000000d8195fd83e9ebed3
          10044d03
        Forwarded b50c01000e0000000000000014eec8f3f8aa1ccb
          10044d04010207746f6f206e6577
        AcceptDigest b50c01000800000000000000df8f08cc86190bc6
          1eac020205090402
        Missing b50c0100060000000000000024789e6665517e9e
          1fac02020502
        BatchesAsk b50c01000700000000000000b024dd8ee348bdf2
          20ac0202010509
        Probe b50c01000900000000000000cc7751daa4d06483
          220480808080802005
        ProbeAck b50c0100090000000000000047ab6cf13036e837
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
        Hello b50c0200080000000000000017ff1cd1ed0ff453
          8080808080200000
        Register b50c02000800000000000000d7dae84070f028a8
          8080808080200002
        RequestOffer b50c020008000000000000003c415730297db594
          808080808020000e
        Write b50c0200130000000000000042e7364d36f8aeaa
          000005e807030908ffffffffffffffffff0100
        Write b50c02001300000040000000a4e3d0998a301495
          000005e807030908ffffffffffffffffff0140777777777777777777777777777777777777777777
          77777777777777777777777777777777777777777777777777777777777777777777777777777777
          777777
        KeepAlive b50c02000b00000000000000345e2760433c5fe8
          8080808080200003e80703
        Close b50c02000b000000000000005e49967fa9ddcd0f
          8080808080200004e80703
        Read b50c02000a00000005000000dce47cd77590f176
          808080808020000600056765742041
        Status b50c0200090000000000000000c4f299ac1c0499
          808080808020000b00
        Members b50c02000b00000000000000c8d2eaf4149c0c0b
          80808080802003696f7301
        Read b50c02000a000000050000002d0494a178c803d7
          808080808020000601056765742041
        Read b50c02000a0000000500000051d303f39cfcee82
          808080808020000602056765742041
        Transfer b50c02000a00000000000000880530c990221195
          808080808020000b0300
        Transfer b50c02000b00000000000000e05ed2bb1cd41504
          808080808020000b030102
        Report b50c020009000000000000003ace859c10934b78
          808080808020000b01
        Watch b50c02000d000000010000008193c5b695955de6
          8080808080200008078080400141
        WatchCredit b50c02000b000000000000008fae0caef160077d
          8080808080200009808004
        Unwatch b50c020008000000000000001f46a28de43deea5
          808080808020000a
        Snapshot b50c02000a000000000000004e8060ba381e44d4
          808080808020000b0505
        SnapshotBlock b50c02002600000000000000933dbfb90bb8049e
          808080808020000b06e80780808080808080801005808010808040ffffffffffffffffff0103
        Membership b50c02000900000000000000b2bbace52aa65f16
          808080808020000b02
        ChangeMembers b50c02007b0000000000000004fe88d85d2e8fcb
          808080808020000b04030201000000400080b09dc2df01808080808020086b762d73746f72650108
          0101076e303a3830393001076e303a383038300000000000020400050101076e303a383039300107
          6e303a3830383000010162010a687474703a2f2f623a31010a687474703a2f2f623a320465617374
          010301
        Inquire b50c02000800000000000000787474c29171ac0b
          00000701e8070309
        ClusterQuery b50c02000a00000000000000ef40336230abd980
          808080808020000b0701
        Login b50c02000f000000000000005a7aa08ef58a5519
          808080808020000c03616461027077
        Relay b50c02000a00000000000000d05b77f3ceb798e2
          808080808020000d0201
    ";
    check(&requests(), expected);
}

#[test]
fn client_response_encoding_is_stable() {
    let expected = "
        Welcome b50c030005000000000000005588a874d5771d3a
          0005000102
        Registered b50c03000b00000000000000dbacb84d685ffe2f
          0105e8070380b09dc2df01
        Written b50c03000700000002000000bfe23dbcc0efb902
          02e807030964024f4b
        Done b50c03000200000000000000e0b2b1cf3d96f379
          0305
        Rejected b50c0300040000000000000065f2491aadf4be4e
          05000501
        Rejected b50c03000900000000000000c61d78514d9a37ca
          0501e8070309000101
        Rejected b50c0300070000000000000008060195789ff9ba
          0501e807030901
        Rejected b50c03000800000000000000558ff269f7913100
          0501e80703090200
        Rejected b50c03001400000000000000745b53032d2b0606
          0501e8070309030c6e6f20737563682076657262
        Rejected b50c03000900000000000000fdb1ed11151101f3
          0501e8070309040a0b
        Rejected b50c0300080000000000000082d789a4698812d0
          0501e80703090500
        Rejected b50c03000700000000000000f415dbb33518467a
          0501e807030906
        Rejected b50c030007000000000000007bcd4f622a9f2d9c
          0501e807030907
        Rejected b50c0300080000000000000091733251339c5bae
          0501e80703090801
        Rejected b50c03001a00000000000000ced1cdeffea2d855
          0501e807030909126e3220646f6573206e6f7420616e73776572
        Rejected b50c03000700000000000000d45ec380620da836
          0501e80703090a
        Rejected b50c03000c00000000000000dc9e06ed2bfaf478
          0501e80703090b8080808004
        Rejected b50c030008000000000000001dfd7e7211628c9b
          0501e80703090c07
        Rejected b50c03001a0000000000000053fd048f142ec473
          0501e80703090d126e3220646f6573206e6f7420616e73776572
        Rejected b50c03000800000000000000e1fcf8c70d6e06b1
          0501e80703090e01
        Rejected b50c030008000000000000008d1cc9f19f6aed3e
          0501e80703090f02
        Rejected b50c03000c00000000000000a26ba54c922981eb
          0501e80703090f0303776879
        Rejected b50c03000c000000000000004fd0d64aad397992
          0501e807030910e807c0843d
        Rejected b50c03000800000000000000dd2d585e33a5c909
          0501e80703091164
        Rejected b50c030007000000000000000535303faf38c4c2
          0501e807030912
        Status b50c030049000000000000005ec3fb4dd49b2b7d
          060513010100020104030201050401070503ac02020602010207040300010208030200020901040a
          01040b01080c01640d01010e01020f0103100104110101120104130580cab5ee01
        Members b50c030032000000000000009c4072a1620fa459
          0705020105030202000e3132372e302e302e313a383038303f0e6e36332e6578616d706c653a3830
          01e8070380b09dc2df01
        Members b50c030006000000000000009dfb1d98d7d49893
          070502000000
        Events b50c0300050000000600000071fc686daf5f85ed
          09050765066576656e7473
        Snapshot b50c0300230000000000000067219eeac5830ce9
          0a0501e80780808080808080801005808010808040ffffffffffffffffff0164808040
        Snapshot b50c03000600000000000000b9cd66b7e1842223
          0a0500808040
        SnapshotBlock b50c030003000000100000008dde650ceb0a5c1c
          0b051070617274206f6620612073747265616d
        Membership b50c0300c1000000000000006697779e59372b4f
          0c050001000c020901000000400080b09dc2df01808080808020086b762d73746f72650201020101
          0301000801076e303a3830393001076e303a38303830000000000001c08db7010001050401076e30
          3a3830393001076e303a38303830000000000001c08db7010109010501076e303a3830393001076e
          303a3830383000010162010a687474703a2f2f623a31010a687474703a2f2f623a32046561737401
          03010701060501000000400080b09dc2df01808080808020086b762d73746f7265
        Progress b50c0300040000000000000083ace01457020803
          0d000501
        ClusterQuery b50c03000300000004000000135d7bb7b9bb0d52
          0e0504726f7773
    ";
    check(&responses(), expected);
}
