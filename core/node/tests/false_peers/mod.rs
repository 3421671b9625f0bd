//! Tests that no message from a peer, however wrong, and no old or corrupted disk makes a node panic. The node may
//! halt.
//!
//! Each seed runs a busy cluster and mixes in forged messages. Their values are so close to the real ones that they
//! pass the first checks.

use iosdb_core::{message::*, *};
use iosdb_store::{Operation, Store, encode};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::{ops::Range, panic::catch_unwind};

#[test]
fn false_messages_cause_no_panic() {
    check(0..16);
}

#[test]
#[ignore = "nightly"]
fn many_false_messages_cause_no_panic() {
    check(16..1000);
}

fn check(seeds: Range<u64>) {
    let failed: Vec<u64> =
        seeds.filter(|seed| catch_unwind(|| run(&mut TestRng::seed_from_u64(*seed))).is_err()).collect();
    assert!(failed.is_empty(), "these seeds panic: {failed:?}");
}

type TestRng = ChaCha8Rng;
type Cluster = RamCluster<Store, Outputs>;

/// The real messages so far, and the proposals among them.
#[derive(Clone)]
struct Outputs(Vec<Envelope>, Vec<(View, Index, Batch)>);

impl StepObserver for Outputs {
    fn observe(&mut self, step: &NodeStep<'_>) {
        for output in step.outputs {
            let Output::Send { to, message } = output else { continue };
            self.0.extend(to.iter().map(|to| Envelope { from: step.node, to, message: message.clone() }));
            if let PeerMessage::Accept { view, index, batch, .. } = message {
                self.1.push((*view, *index, batch.clone()));
            }
        }
    }
}

/// Picks a random item. Four times out of five it is one of the last 12, so that recent messages are preferred.
fn pick<T: Clone>(rng: &mut TestRng, items: &[T]) -> T {
    let first = if rng.random_ratio(1, 5) { 0 } else { items.len().saturating_sub(12) };
    items[rng.random_range(first..items.len())].clone()
}

/// A random number close to `value`, or rarely an extreme one.
fn near(rng: &mut TestRng, value: u64) -> u64 {
    let close = value.saturating_add_signed(pick(rng, &[-2, -1, 0, 0, 0, 0, 1, 1, 2, 5]));
    if rng.random_ratio(1, 30) { pick(rng, &[0, u32::MAX.into(), u64::MAX - 1, u64::MAX]) } else { close }
}

fn start(rng: &mut TestRng) -> Cluster {
    let members = (0..pick(rng, &[2, 3, 3, 3, 5])).map(NodeId).collect();
    let quorum = pick(rng, &[QuorumSpec::Majority, QuorumSpec::Majority, QuorumSpec::AllIn, QuorumSpec::OneIn]);
    let window = pick(rng, &[1, 2, 4, 32]);
    let lease = pick(rng, &[None, None, "300ms/500ppm".parse().ok()]);
    let spec = ConfigurationSpec { members, quorum, window, lease, ..Default::default() };
    let mut options =
        Options { max_batch_bytes: 4 << 10, snapshot_block: 1024, snapshot_growth: 1, ..Options::default() };
    (options.thrifty, options.explicit_commit, options.participant_read) = rng.random();
    options.delegate = pick(rng, &[Delegate::None, Delegate::Rotate(2), Delegate::Forwarder]);
    options.participant = pick(rng, &[Participant::Forward, Participant::Refer]);
    (options.snapshot_interval, options.length) = pick(rng, &[(2, 1), (6, 3), (1000, 1000)]);
    options.journal.segment_bytes = 24 << 10;
    options.journal.segment_records = 16;
    options.limits.promise_entries = pick(rng, &[2, 128]);
    options.limits.log_gap_entries = 64;
    options.limits.log_memory_bytes = pick(rng, &[1, 4000, 1 << 20]);
    let seen = Outputs(vec![], vec![(View::ZERO, Index(1), Batch::noop())]);
    let mut cluster = Cluster::formatted(Configuration::new(spec).unwrap(), options, Store::default(), seen);
    cluster.start_all();
    cluster.run_for(Nanos::secs(2));
    cluster
}

fn run(rng: &mut TestRng) {
    let mut cluster = start(rng);
    let leader = cluster.nodes().find_map(Node::leader).unwrap();
    let session = cluster.register(leader);
    let ids: Vec<_> = cluster.ids().iter().collect();
    let mut copies = cluster.members.clone();
    let has_bad_disks = rng.random_ratio(1, 3);
    // Forged messages soon stall a cluster. So of every 100 steps, only the last 60 have them, and then the cluster is
    // reset to its state before those steps. Only the recorded messages are kept, for replays.
    let mut honest = cluster.clone();
    let mut kinds = [0; 3];
    for step in 1..2000 {
        match step % 100 {
            0 => cluster.observer = std::mem::replace(&mut cluster, honest.clone()).observer,
            40 => {
                honest = cluster.clone();
                kinds = kinds.map(|_| rng.random_range(0..18));
            }
            _ => {}
        }
        let random_id = pick(rng, &ids);
        let owner = cluster.node(random_id).map(|node| node.status().view.node);
        let id = owner.filter(|node_id| ids.contains(node_id) && rng.random()).unwrap_or(random_id);
        let Some(node) = cluster.node(id) else {
            _ = cluster.start(id);
            continue;
        };
        let from = pick(rng, &Vec::from_iter(cluster.ids().without(id).iter()));
        let is_forging = step % 100 >= 40;
        match rng.random_range(0..100) {
            0..20 => {
                let request = ClientRequest::new(step, request(rng, node, session, step));
                cluster.step(id, Input::Client { connection: ConnectionId(1), request });
            }
            20..32 => cluster.fire_timers(cluster.now + Nanos::millis(pick(rng, &[1, 20, 50, 200])), cluster.ids()),
            32 => cluster.stop(id),
            33 => cluster.network.retain(|envelope| envelope.to != id),
            34 => cluster.cuts = ids.iter().map(|sender| (*sender, id)).filter(|_| step % 3 == 0).collect(),
            35..40 => cluster.member(random_id).is_disk_paused = rng.random_ratio(1, 6),
            40..42 => cluster.defers_end_of_iteration = rng.random_ratio(1, 4),
            42 if has_bad_disks => {
                cluster.stop(id);
                tamper_with_disk(rng, &mut cluster.member(id).disk, &mut copies[usize::from(id.0)].disk);
            }
            43..55 if is_forging => (0..pick(rng, &[1, 1, 4, 30])).for_each(|_| {
                let Some(status) = cluster.node(id).map(Node::status) else { return };
                cluster.deliver(Envelope {
                    from,
                    to: id,
                    message: forge_message(rng, &cluster, &kinds, from, &status),
                });
            }),
            // A `Transfer` from the leader makes a follower a candidate.
            60..64 if is_forging => {
                let view = node.status().view;
                cluster.deliver(Envelope { from: view.node, to: id, message: PeerMessage::Transfer { view } });
            }
            55..60 if is_forging => (0..10).for_each(|_| {
                let replayed = pick(rng, &cluster.observer.0);
                cluster.deliver(mutate(rng, replayed));
            }),
            _ => (0..rng.random_range(1..if is_forging { 4 } else { 30 })).for_each(|_| {
                let Some(real) = cluster.network.remove(pick(rng, &[0, 0, 0, 1, 3])) else { return };
                cluster.deliver(if is_forging && rng.random_ratio(1, 30) { mutate(rng, real) } else { real });
            }),
        }
    }
}

fn request(rng: &mut TestRng, node: &Node<Store>, session: SessionId, step: u64) -> Body {
    let mode = pick(rng, &[ReadMode::Leader, ReadMode::Participant, ReadMode::Stale]);
    let payload = encode(&[Operation::put(b"k", &vec![0; pick(rng, &[1, 1, 1500])])]).unwrap();
    let membership = node.membership();
    let member = NodeSet::only(NodeId(rng.random_range(0..12)));
    let remove = member.intersection(membership.voters.keys().copied().collect());
    let edit = Edit { remove, settings: vec![Setting::Window(rng.random_range(1..6))], ..Edit::default() };
    match (rng.random_range(0..30), membership.edited(&edit)) {
        (0, Ok(Some(change))) => Admin::ChangeMembers { change: Box::new(change), force: true }.into(),
        (1..3, _) => Admin::Transfer { to: None }.into(),
        (3..12, _) => Body::Read { mode, payload: encode(&[Operation::get(b"k")]).unwrap() },
        _ => Body::Write {
            session,
            sequence: Sequence(step),
            acked: Sequence(step - 1),
            timeout: Nanos::FOREVER,
            payload,
        },
    }
}

/// Saves a copy of the disk, swaps the disk with that copy, or corrupts a file.
fn tamper_with_disk(rng: &mut TestRng, disk: &mut RamDisk, copy: &mut RamDisk) {
    let (file, size) = pick(rng, &disk.files().unwrap());
    let writes = vec![(rng.random_range(0..=size), vec![7; pick(rng, &[1, 500, 8000])].into())];
    match rng.random_range(0..12) {
        0..3 => copy.clone_from(disk),
        3 => std::mem::swap(disk, copy),
        _ => drop(disk.perform(&DiskAction::Write { file, writes })),
    }
}

/// Changes one number in the encoded message. Keeps the real message if the result does not decode.
fn mutate(rng: &mut TestRng, real: Envelope) -> Envelope {
    let bytes = postcard::to_vec(&real.message).unwrap();
    let (head, tail) = bytes.split_at(rng.random_range(0..bytes.len().min(100)));
    let Ok((number, tail)) = postcard::take_from_bytes(tail) else { return real };
    let bytes = [head, &postcard::to_vec(&near(rng, number)).unwrap(), tail].concat();
    Envelope { message: postcard::from_bytes(&bytes).unwrap_or(real.message), ..real }
}

/// Forges a message from the state of its receiver, a real proposal, and the receiver's latest request. `kinds` holds
/// the numbers of the match arms to choose from.
fn forge_message(rng: &mut TestRng, cluster: &Cluster, kinds: &[u8], from: NodeId, to: &Status) -> PeerMessage {
    use PeerMessage as M;
    let Outputs(messages, proposals) = &cluster.observer;
    let next = to.commit_index.next();
    let random_proposal = pick(rng, proposals);
    let next_proposal = proposals.iter().rfind(|proposal| proposal.1 == next).unwrap_or(&proposals[0]);
    let (proposal_view, proposal_index, batch) =
        pick(rng, &[random_proposal, next_proposal.clone(), (to.view, next, Batch::noop())]);
    let other_view = View { round: near(rng, to.view.round), node: from };
    let [view, promised] = [(); 2].map(|()| pick(rng, &[to.view, to.view, to.view, proposal_view, other_view]));
    let bases = [(); 3].map(|()| pick(rng, &[proposal_index, proposal_index, to.commit_index, to.last_index]));
    let [index, high, low] = bases.map(|base| Index(near(rng, base.0)));
    let [compacted_through, lost_through] = [(); 2].map(|()| pick(rng, &[Index(0), Index(0), Index(0), low]));
    let commit_index = pick(rng, &[Index(0), Index(0), low, low.plus(9)]);
    let digest = batch.digest();
    let prefix = Prefix::default();
    let number = near(rng, 3);
    let sent = messages.iter().rev().filter(|envelope| (envelope.from, envelope.to) == (to.node, from)).take(8);
    let is_request = |message: &M| matches!(message, M::Fetch { .. } | M::Prepare { .. } | M::HighWaterAsk { .. });
    match (
        pick(rng, kinds),
        sent.map(|envelope| &envelope.message).find(|message| is_request(message)).filter(|_| rng.random()),
    ) {
        (_, Some(&M::Fetch { nonce, .. })) => {
            let entries = vec![(index, batch), (high, pick(rng, proposals).2)];
            M::Entries { nonce, leader_state: Some(Box::new((view, low))), entries }
        }
        (_, Some(&M::Prepare { view, from, .. })) => {
            let (accepted, omitted) =
                pick(rng, &[(Some((promised, batch)), None), (None, Some((proposal_view, digest)))]);
            let unknown =
                rng.random_ratio(1, 5).then_some(Unknown { view: other_view, digest, committed: rng.random() });
            let index = index.max(from);
            let end = index.plus(number);
            let (committed, certain) = rng.random();
            let entries = vec![PromiseEntry { index, accepted, omitted, committed, unknown, certain }];
            M::Promise(
                Promise { view, from, to: end, end, compacted_through, commit_index, lost_through, entries }.into(),
            )
        }
        (_, Some(&M::HighWaterAsk { nonce, .. })) => {
            M::HighWater { nonce, highest_index: high, commit_index, view, prefix }
        }
        (..4, _) => M::Accept { view, index, batch, commit_index, coordinator: from },
        (4, _) => M::Delegate { view, index, batch, commit_index },
        (5, _) => M::Prepare { view, from: index, prefix },
        (6, _) => M::Heartbeat { view, number, commit_index, prefix },
        (7, _) => {
            M::HeartbeatAck { view, number, incomplete_until: Some(low), can_lead: true, checkpoint: None, prefix }
        }
        (8, _) => M::Accepted { view, index, digest, incarnation: Incarnation(1) },
        (9, _) => M::Fetch { nonce: (to.incarnation, 1), from: index, to: high, chunks: number as u8, prefix },
        (10, _) => pick(rng, &[M::Released { view }, M::SnapshotAsk { above: index }]),
        (11, _) => pick(rng, &[M::Reject { view, promised }, M::Missing { view, index, attempt: number as u32 }]),
        (12, _) => M::BatchesAsk { view, wanted: vec![(index, digest), (high, digest)] },
        (13..16, _) => M::AcceptDigest(Box::new(AcceptDigest { view, index, digest, commit_index, attempt: 0 })),
        _ => M::Chosen { view, index, digest },
    }
}

#[test]
fn largest_commit_index_causes_no_panic_in_a_quorum_read() {
    let leader = NodeId(0);
    let follower = NodeId(1);
    let mut cluster =
        crate::fixture::formatted::<RamDisk>(3, Options { participant_read: true, ..crate::fixture::options() });
    cluster.start_all();
    assert!(cluster.elect(leader));
    cluster.run_for(Nanos::secs(1));
    let is_heartbeat = |message: &&PeerMessage| matches!(message, PeerMessage::Heartbeat { .. });
    let mut message = cluster.observer.messages.iter().rfind(is_heartbeat).unwrap().clone();
    if let PeerMessage::Heartbeat { commit_index, .. } = &mut message {
        *commit_index = Index(u64::MAX);
    }
    cluster.deliver(Envelope { from: leader, to: follower, message });
    let read = Body::Read { mode: ReadMode::Participant, payload: encode(&[Operation::get(b"key")]).unwrap() };
    cluster.step(follower, Input::Client { connection: ConnectionId(1), request: ClientRequest::new(1, read) });
}
