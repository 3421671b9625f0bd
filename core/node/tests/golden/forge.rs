//! Forged messages, like those that could come from a non-member, a faulty member or a damaged link.

use iosdb_core::{
    Addresses, Batch, DataDirectoryId, Digest, Epoch, Incarnation, Index, NodeId, Time, View,
    message::{ForwardOptions, LinkRejection, PeerMessage, PeerStatus, Probe, Promise, SnapshotMeta},
};

/// The words of a message: its kind, a view, and `key=value` pairs.
struct Tokens<'a>(&'a [&'a str]);

impl Tokens<'_> {
    fn parse_view(text: &str) -> Option<View> {
        let (round, node) = text.split_once(".n")?;
        Some(View { round: round.parse().ok()?, node: NodeId(node.parse().ok()?) })
    }

    fn value(&self, key: &str) -> Option<&str> {
        self.0.iter().find_map(|word| word.split_once('=').filter(|(name, _)| *name == key).map(|(_, value)| value))
    }

    fn view(&self) -> Result<View, String> {
        self.0
            .get(1)
            .and_then(|word| Self::parse_view(word))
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

/// Builds a message from the words of a script. Fields that are not given are zero.
pub fn message(words: &[&str]) -> Result<PeerMessage, String> {
    let words = Tokens(words);
    let incarnation = Incarnation(words.number("incarnation"));
    let digest = Digest(words.number("digest"));
    let index = words.index("index");
    let view = words.view();
    let meta = SnapshotMeta { index, state_hash: 0, log_hash: 0, block: 64, length: 128, checksum: 0 };
    Ok(match words.0.first().copied().unwrap_or("") {
        "PreVote" => PeerMessage::PreVote { view: view?, commit_index: Default::default() },
        "PreVoteReply" => PeerMessage::PreVoteReply {
            view: view?,
            missing_leader: true,
            is_far_ahead: false,
            promised: words.promised(),
        },
        "Prepare" => PeerMessage::Prepare { view: view?, from: words.index("from"), prefix: Default::default() },
        "Promise" => PeerMessage::Promise(Box::new(Promise {
            view: view?,
            from: words.index("from"),
            to: words.index("to"),
            end: words.index("end"),
            compacted_through: Index::ZERO,
            commit_index: words.index("commit"),
            lost_through: Index::ZERO,
            entries: Vec::new(),
        })),
        "Transfer" => PeerMessage::Transfer { view: view? },
        "Released" => PeerMessage::Released { view: view? },
        "Reject" => PeerMessage::Reject { view: view?, promised: words.promised() },
        "Accepted" => PeerMessage::Accepted { view: view?, index, digest, incarnation },
        "Delegate" => PeerMessage::Delegate { view: view?, index, batch: Batch::noop(), commit_index: Index::ZERO },
        "Missing" => PeerMessage::Missing { view: view?, index, attempt: 0 },
        "SnapshotAsk" => PeerMessage::SnapshotAsk { above: index },
        "SnapshotOffer" => PeerMessage::SnapshotOffer { meta },
        "SnapshotChunk" => {
            let data = vec![0; words.number("bytes") as usize].into();
            PeerMessage::SnapshotChunk { meta: Box::new(meta), number: words.number("number"), data }
        }
        "Chosen" => PeerMessage::Chosen { view: view?, index, digest },
        "Heartbeat" => PeerMessage::Heartbeat {
            view: view?,
            number: words.number("number"),
            commit_index: words.index("commit"),
            prefix: Default::default(),
        },
        "HeartbeatAck" => PeerMessage::HeartbeatAck {
            view: view?,
            number: words.number("number"),
            incomplete_until: None,
            can_lead: true,
            checkpoint: Some((words.index("at"), words.number("state")))
                .filter(|(index, _)| *index > Index::ZERO)
                .map(Box::new),
            prefix: Default::default(),
        },
        "Diverged" => PeerMessage::Diverged { index, state_hash: words.number("state") },
        "ProbeAck" => PeerMessage::ProbeAck(Probe { incarnation, sent: Time::ZERO, chosen: index }),
        "Standing" => PeerMessage::Standing(Box::new(PeerStatus {
            disk: DataDirectoryId(0),
            epoch: Epoch::ZERO,
            commit_index: words.index("commit"),
            request: iosdb_core::message::VoteRequest::None,
            addresses: Addresses::default(),
        })),
        "Refused" => PeerMessage::Refused {
            nonce: DataDirectoryId(u128::from(words.number("nonce"))),
            incarnation,
            why: LinkRejection::Disk,
        },
        kind => return message_with_nonce(kind, &words),
    })
}

/// Builds a request or an answer that carries a nonce. The nonce pairs an answer with its request, and consists of the
/// script's values for `incarnation` and `counter`.
fn message_with_nonce(kind: &str, words: &Tokens) -> Result<PeerMessage, String> {
    let nonce = (Incarnation(words.number("incarnation")), words.number("counter"));
    let view = words.view();
    let index = words.index("index");
    Ok(match kind {
        "Fetch" => {
            let from = words.index("from");
            let to = words.index("to");
            let chunks = words.number("pieces").max(1) as u8;
            PeerMessage::Fetch { nonce, from, to, chunks, prefix: Default::default() }
        }
        "Entries" => PeerMessage::Entries { nonce, leading: None, entries: Vec::new() },
        "HighWaterAsk" => PeerMessage::HighWaterAsk { nonce, prefix: Default::default() },
        "ReadIndexAsk" => PeerMessage::ReadIndexAsk { nonce, promised: view?, prefix: Default::default() },
        "ReadIndex" => PeerMessage::ReadIndex {
            nonce,
            index: Some(index).filter(|index| *index > Index::ZERO),
            time: Time::ZERO,
            prefix: Default::default(),
        },
        "HighWater" => {
            let high = words.index("high");
            let commit_index = words.index("commit");
            PeerMessage::HighWater { nonce, high, commit_index, view: words.promised(), prefix: Default::default() }
        }
        "Forward" => {
            let timeouts = vec![0; words.number("timeouts") as usize];
            let forward_options = Box::new(ForwardOptions { view: view?, is_urgent: false, timeouts });
            PeerMessage::Forward { nonce, batch: Batch::noop(), forward_options }
        }
        kind => return Err(format!("a `{kind}` cannot be forged")),
    })
}
