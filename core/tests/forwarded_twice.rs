//! A forwarded write whose message arrives twice: its refusal is final, because the leader takes no second copy.

use bytes::Bytes;
use iosdb_core::{
    Node, NodeConfig,
    configuration::{Configuration, ConfigurationDraft},
    ids::{ConnectionId, DiskNonce, NodeId, Revision, Sequence},
    interface::{Input, Note, Output},
    journal,
    message::{Body, ClientRequest, ClientResponse, PeerMessage, Refusal},
    options::{Options, Participant},
    ram_disk::RamDisk,
    service::{Access, Applied, Captured, Objection, Service, session::BATCH_REPLY_BYTES_MAX},
    time::{Span, Time},
};

/// Answers `long` with more than the replies of one batch may have.
#[derive(Clone, Debug)]
struct Long;

impl Service for Long {
    fn apply(&mut self, _: &Applied, request: &[u8], reply: &mut Vec<u8>) {
        reply.resize(reply.len() + if request == b"long" { BATCH_REPLY_BYTES_MAX } else { 1 }, 0);
    }
    fn revision(&self) -> Revision {
        Revision(0)
    }
    fn abridge(&self, _: &[u8], _: &mut Vec<u8>) {}
    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    fn check(&self, _: Access, _: &[u8]) -> Result<(), Objection> {
        Ok(())
    }
    fn fingerprint(&self) -> u64 {
        0
    }
    fn snapshot_begin(&mut self) {}
    fn snapshot_next(&mut self, _: &mut Vec<u8>) -> Captured {
        Captured::End
    }
    fn snapshot_end(&mut self) {}
    fn blank(&self) -> Self {
        Long
    }
    fn restore(&mut self, _: &[u8]) -> bool {
        false
    }
}

fn open(members: &[NodeId]) -> (Vec<Node<Long>>, Vec<RamDisk>) {
    let draft = ConfigurationDraft { members: members.to_vec(), ..Default::default() };
    let configuration = Configuration::new(draft).unwrap();
    let open = |node: &NodeId| {
        let mut disk = RamDisk::default();
        for action in journal::format(*node, DiskNonce(node.0.into()), &configuration) {
            disk.perform(&action);
        }
        let options = Options { participant: Participant::Forward, ..Options::default() };
        let config = NodeConfig { node: *node, configuration: configuration.clone(), options };
        (Node::open(config, Long, node.0.into(), Time::ZERO, &mut disk).unwrap(), disk)
    };
    members.iter().map(open).unzip()
}

#[test]
fn a_second_copy_of_a_refused_write_is_not_executed() {
    let members: Vec<NodeId> = (0..3).map(NodeId).collect();
    let (mut nodes, mut disks) = open(&members);
    let client = |request| Input::Client { connection: ConnectionId(1), request };
    let link = |n: usize| members.iter().map(move |peer| (n, Input::Link { peer: *peer, up: true }));
    let mut inputs: Vec<(usize, Input)> = (0..3).flat_map(link).collect();
    let (mut now, mut out, mut follower, mut copy) = (Time::ZERO, Vec::new(), None, None);
    let (mut refused, mut is_delivered) = (None, false);
    while now < Time::ZERO + Span::secs(10) {
        let due = |n: &usize| nodes[*n].deadline().filter(|(time, _)| inputs.is_empty() || *time <= now);
        if let Some(n) = (0..3).filter(|n| due(n).is_some()).min_by_key(|n| due(n)) {
            now = now.max(due(&n).unwrap().0);
            inputs.push((n, Input::Wake));
        }
        for (n, input) in std::mem::take(&mut inputs) {
            nodes[n].step(now, input, &mut out);
            for output in out.drain(..) {
                match output {
                    Output::Send { to, message } => {
                        let arrivals: Vec<_> = to
                            .iter()
                            .map(|peer| {
                                (usize::from(peer.0), Input::Peer { from: members[n], message: message.clone() })
                            })
                            .collect();
                        if matches!(&message, PeerMessage::Forward { batch, .. } if batch.len() == 2) {
                            copy = arrivals.first().cloned();
                        }
                        inputs.extend(arrivals);
                    }
                    Output::Disk { op, action } => {
                        inputs.push((n, Input::Disk { op, result: disks[n].perform(&action) }));
                    }
                    Output::Note(Note::WindowOpened { .. }) => follower = Some((n + 1) % 3),
                    Output::Note(Note::Executed { sequence: Sequence(2), .. }) => panic!("it was refused"),
                    Output::Reply { response: ClientResponse::Registered { session, .. }, .. } => {
                        for (sequence, text) in [(1, "long"), (2, "short")] {
                            let (sequence, acked, payload) = (Sequence(sequence), Sequence(0), Bytes::from(text));
                            inputs.push((
                                n,
                                client(ClientRequest::new(
                                    0,
                                    Body::Write { session, sequence, acked, timeout: Span::FOREVER, payload },
                                )),
                            ));
                        }
                    }
                    Output::Reply { response: ClientResponse::Refused { refusal, .. }, .. } => {
                        refused = Some(refusal);
                        is_delivered = copy.is_some();
                        inputs.extend(copy.take());
                    }
                    _ => {}
                }
            }
        }
        if let Some(n) = follower.take_if(|n| nodes[*n].status().leader.is_some()) {
            inputs.push((n, client(ClientRequest::new(1, Body::Register))));
        }
    }
    assert_eq!((refused, is_delivered), (Some(Refusal::OVERLOADED), true));
}
