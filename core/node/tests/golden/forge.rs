//! Forged messages, like those that could come from a non-member, a faulty member or a link that corrupts data.

use iosdb_core::{
    Addresses, Batch, DataDirectoryId, Digest, Epoch, Incarnation, Index, NodeId, Time, View,
    message::{ForwardOptions, LinkRejection, PeerMessage, PeerStatus, Probe, Promise, SnapshotMeta},
};

/// The tokens that describe a message: its kind, a view, and `key=value` pairs.
struct Tokens<'a>(&'a [&'a str]);

impl Tokens<'_> {
    fn parse_view(text: &str) -> Option<View> {
        let (round, node) = text.split_once(".n")?;
        Some(View { round: round.parse().ok()?, node: NodeId(node.parse().ok()?) })
    }

    fn value(&self, key: &str) -> Option<&str> {
        self.0.iter().find_map(|token| token.split_once('=').filter(|(name, _)| *name == key).map(|(_, value)| value))
    }

    fn view(&self) -> Result<View, String> {
        self.0
            .get(1)
            .and_then(|token| Self::parse_view(token))
            .ok_or("the second word must be a view, such as 3.n1".to_string())
    }

    fn promised(&self) -> View {
        self.value("promised").and_then(Self::parse_view).unwrap_or(View::ZERO)
    }

    fn number(&self, key: &str) -> u64 {
        self.value(key).and_then(|value| value.parse().ok()).unwrap_or(0)
    }

    fn index(&self, key: &str) -> Index {
        Index(self.number(key))
    }
}

/// Builds a message from the tokens of a script line. Fields that are not given are zero.
pub fn message(tokens: &[&str]) -> Result<PeerMessage, String> {
    let tokens = Tokens(tokens);
    let incarnation = Incarnation(tokens.number("incarnation"));
    let digest = Digest(tokens.number("digest"));
    let index = tokens.index("index");
    let view = tokens.view();
    let meta = SnapshotMeta { index, state_hash: 0, log_hash: 0, block: 64, length: 128, checksum: 0 };
    Ok(match tokens.0.first().copied().unwrap_or("") {
        "PreVote" => PeerMessage::PreVote { view: view?, commit_index: Default::default() },
        "PreVoteReply" => PeerMessage::PreVoteReply {
            view: view?,
            missing_leader: true,
            is_far_ahead: false,
            promised: tokens.promised(),
        },
        "Prepare" => PeerMessage::Prepare { view: view?, from: tokens.index("from"), prefix: Default::default() },
        "Promise" => PeerMessage::Promise(Box::new(Promise {
            view: view?,
            from: tokens.index("from"),
            to: tokens.index("to"),
            end: tokens.index("end"),
            compacted_through: Index::ZERO,
            commit_index: tokens.index("commit"),
            lost_through: Index::ZERO,
            entries: Vec::new(),
        })),
        "Transfer" => PeerMessage::Transfer { view: view? },
        "Released" => PeerMessage::Released { view: view? },
        "Reject" => PeerMessage::Reject { view: view?, promised: tokens.promised() },
        "Accepted" => PeerMessage::Accepted { view: view?, index, digest, incarnation },
        "Delegate" => PeerMessage::Delegate { view: view?, index, batch: Batch::noop(), commit_index: Index::ZERO },
        "Missing" => PeerMessage::Missing { view: view?, index, attempt: 0 },
        "SnapshotAsk" => PeerMessage::SnapshotAsk { above: index },
        "SnapshotOffer" => PeerMessage::SnapshotOffer { meta },
        "SnapshotChunk" => {
            let data = vec![0; tokens.number("bytes") as usize].into();
            PeerMessage::SnapshotChunk { meta: Box::new(meta), number: tokens.number("number"), data }
        }
        "Chosen" => PeerMessage::Chosen { view: view?, index, digest },
        "Heartbeat" => PeerMessage::Heartbeat {
            view: view?,
            number: tokens.number("number"),
            commit_index: tokens.index("commit"),
            prefix: Default::default(),
        },
        "HeartbeatAck" => PeerMessage::HeartbeatAck {
            view: view?,
            number: tokens.number("number"),
            incomplete_until: None,
            can_lead: true,
            checkpoint: Some((tokens.index("at"), tokens.number("state")))
                .filter(|(index, _)| *index > Index::ZERO)
                .map(Box::new),
            prefix: Default::default(),
        },
        "Diverged" => PeerMessage::Diverged { index, state_hash: tokens.number("state") },
        "ProbeAck" => PeerMessage::ProbeAck(Probe { incarnation, sent: Time::ZERO, chosen: index }),
        "Standing" => PeerMessage::Standing(Box::new(PeerStatus {
            disk: DataDirectoryId(0),
            epoch: Epoch::ZERO,
            commit_index: tokens.index("commit"),
            request: iosdb_core::message::VoteRequest::None,
            addresses: Addresses::default(),
        })),
        "Refused" => PeerMessage::Refused {
            directory_id: DataDirectoryId(u128::from(tokens.number("nonce"))),
            incarnation,
            reason: LinkRejection::Disk,
        },
        kind => return message_with_nonce(kind, &tokens),
    })
}

/// Builds a request or a response that carries a nonce. The nonce pairs a response with its request, and consists of
/// the script's values for `incarnation` and `counter`.
fn message_with_nonce(kind: &str, tokens: &Tokens) -> Result<PeerMessage, String> {
    let nonce = (Incarnation(tokens.number("incarnation")), tokens.number("counter"));
    let view = tokens.view();
    let index = tokens.index("index");
    Ok(match kind {
        "Fetch" => {
            let from = tokens.index("from");
            let to = tokens.index("to");
            let chunks = tokens.number("pieces").max(1) as u8;
            PeerMessage::Fetch { nonce, from, to, chunks, prefix: Default::default() }
        }
        "Entries" => PeerMessage::Entries { nonce, leader_state: None, entries: Vec::new() },
        "HighWaterAsk" => PeerMessage::HighWaterAsk { nonce, prefix: Default::default() },
        "ReadIndexAsk" => PeerMessage::ReadIndexAsk { nonce, promised: view?, prefix: Default::default() },
        "ReadIndex" => PeerMessage::ReadIndex {
            nonce,
            index: Some(index).filter(|index| *index > Index::ZERO),
            time: Time::ZERO,
            prefix: Default::default(),
        },
        "HighWater" => {
            let high = tokens.index("high");
            let commit_index = tokens.index("commit");
            PeerMessage::HighWater {
                nonce,
                highest_index: high,
                commit_index,
                view: tokens.promised(),
                prefix: Default::default(),
            }
        }
        "Forward" => {
            let timeouts = vec![0; tokens.number("timeouts") as usize];
            let forward_options = Box::new(ForwardOptions { view: view?, is_urgent: false, timeouts });
            PeerMessage::Forward { nonce, batch: Batch::noop(), forward_options }
        }
        kind => return Err(format!("a `{kind}` cannot be forged")),
    })
}
