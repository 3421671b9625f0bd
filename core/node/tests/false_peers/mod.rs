//! No message of a peer, however false, and no old or damaged disk may make a node panic. The node may stop itself.
//!
//! Each seed runs a busy cluster, and mixes in lies whose values are so near the truth that they pass the first checks.

use iosdb_core::{message::*, *};
use iosdb_store::{Operation, Store, encode};
use rand::{Rng, SeedableRng};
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
        seeds.filter(|seed| catch_unwind(|| run(&mut Dice::seed_from_u64(*seed))).is_err()).collect();
    assert!(failed.is_empty(), "these seeds panic: {failed:?}");
}

type Dice = ChaCha8Rng;
type Cluster = RamCluster<Store, Seen>;

/// The real messages and proposals so far.
#[derive(Clone)]
struct Seen(Vec<Envelope>, Vec<(View, Index, Batch)>);

impl StepObserver for Seen {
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

/// One of the last items, or sometimes any.
fn pick<T: Clone>(dice: &mut Dice, items: &[T]) -> T {
    let first = if dice.random_ratio(1, 5) { 0 } else { items.len().saturating_sub(12) };
    items[dice.random_range(first..items.len())].clone()
}

fn near(dice: &mut Dice, value: u64) -> u64 {
    let close = value.saturating_add_signed(pick(dice, &[-2, -1, 0, 0, 0, 0, 1, 1, 2, 5]));
    if dice.random_ratio(1, 30) { pick(dice, &[0, u32::MAX.into(), u64::MAX - 1, u64::MAX]) } else { close }
}

fn start(dice: &mut Dice) -> Cluster {
    let members = (0..pick(dice, &[2, 3, 3, 3, 5])).map(NodeId).collect();
    let quorum = pick(dice, &[QuorumSpec::Majority, QuorumSpec::Majority, QuorumSpec::AllIn, QuorumSpec::OneIn]);
    let window = pick(dice, &[1, 2, 4, 32]);
    let lease = pick(dice, &[None, None, "300ms/500ppm".parse().ok()]);
    let draft = ConfigurationSpec { members, quorum, window, lease, ..Default::default() };
    let mut options =
        Options { max_batch_bytes: 4 << 10, snapshot_block: 1024, snapshot_growth: 1, ..Options::default() };
    (options.thrifty, options.explicit_commit, options.participant_read) = dice.random();
    options.delegate = pick(dice, &[Delegate::None, Delegate::Rotate(2), Delegate::Forwarder]);
    options.participant = pick(dice, &[Participant::Forward, Participant::Refer]);
    (options.snapshot_interval, options.length) = pick(dice, &[(2, 1), (6, 3), (1000, 1000)]);
    options.journal.segment_bytes = 24 << 10;
    options.journal.segment_records = 16;
    options.limits.promise_entries = pick(dice, &[2, 128]);
    options.limits.log_gap_entries = 64;
    options.limits.log_memory_bytes = pick(dice, &[1, 4000, 1 << 20]);
    let seen = Seen(vec![], vec![(View::ZERO, Index(1), Batch::noop())]);
    let mut cluster = Cluster::formatted(Configuration::new(draft).unwrap(), options, Store::default(), seen);
    cluster.start_all();
    cluster.run_for(Nanos::secs(2));
    cluster
}

fn run(dice: &mut Dice) {
    let mut cluster = start(dice);
    let leader = cluster.nodes().find_map(Node::leader).unwrap();
    let session = cluster.register(leader);
    let ids: Vec<_> = cluster.ids().iter().collect();
    let mut copies = cluster.members.clone();
    let has_bad_disks = dice.random_ratio(1, 3);
    // Lies soon paralyse a cluster. So each spell of them is undone, and only its messages are kept for replays.
    let mut honest = cluster.clone();
    let mut kinds = [0; 3];
    for step in 1..2000 {
        match step % 100 {
            0 => cluster.observer = std::mem::replace(&mut cluster, honest.clone()).observer,
            40 => {
                honest = cluster.clone();
                kinds = kinds.map(|_| dice.random_range(0..18));
            }
            _ => {}
        }
        let any = pick(dice, &ids);
        let owner = cluster.node(any).map(|node| node.status().view.node);
        let id = owner.filter(|it| ids.contains(it) && dice.random()).unwrap_or(any);
        let Some(node) = cluster.node(id) else {
            _ = cluster.start(id);
            continue;
        };
        let from = pick(dice, &Vec::from_iter(cluster.ids().without(id).iter()));
        let lies = step % 100 >= 40;
        match dice.random_range(0..100) {
            0..20 => {
                let request = ClientRequest::new(step, request(dice, node, session, step));
                cluster.step(id, Input::Client { connection: ConnectionId(1), request });
            }
            20..32 => cluster.fire_timers(cluster.now + Nanos::millis(pick(dice, &[1, 20, 50, 200])), cluster.ids()),
            32 => cluster.stop(id),
            33 => cluster.network.retain(|it| it.to != id),
            34 => cluster.cuts = ids.iter().map(|it| (*it, id)).filter(|_| step % 3 == 0).collect(),
            35..40 => cluster.member(any).is_disk_paused = dice.random_ratio(1, 6),
            40..42 => cluster.defers_end_of_iteration = dice.random_ratio(1, 4),
            42 if has_bad_disks => {
                cluster.stop(id);
                spoil(dice, &mut cluster.member(id).disk, &mut copies[usize::from(id.0)].disk);
            }
            43..55 if lies => (0..pick(dice, &[1, 1, 4, 30])).for_each(|_| {
                let Some(status) = cluster.node(id).map(Node::status) else { return };
                cluster.deliver(Envelope { from, to: id, message: invent(dice, &cluster, &kinds, from, &status) });
            }),
            // Makes a follower a candidate.
            60..64 if lies => {
                let view = node.status().view;
                cluster.deliver(Envelope { from: view.node, to: id, message: PeerMessage::Transfer { view } });
            }
            55..60 if lies => (0..10).for_each(|_| {
                let replayed = pick(dice, &cluster.observer.0);
                cluster.deliver(mutate(dice, replayed));
            }),
            _ => (0..dice.random_range(1..if lies { 4 } else { 30 })).for_each(|_| {
                let Some(real) = cluster.network.remove(pick(dice, &[0, 0, 0, 1, 3])) else { return };
                cluster.deliver(if lies && dice.random_ratio(1, 30) { mutate(dice, real) } else { real });
            }),
        }
    }
}

fn request(dice: &mut Dice, node: &Node<Store>, session: SessionId, step: u64) -> Body {
    let mode = pick(dice, &[ReadMode::Leader, ReadMode::Participant, ReadMode::Stale]);
    let payload = encode(&[Operation::put(b"k", &vec![0; pick(dice, &[1, 1, 1500])])]).unwrap();
    let membership = node.membership();
    let member = NodeSet::only(NodeId(dice.random_range(0..12)));
    let remove = member.intersection(membership.voters.keys().copied().collect());
    let edit = Edit { remove, settings: vec![Setting::Window(dice.random_range(1..6))], ..Edit::default() };
    match (dice.random_range(0..30), membership.edited(&edit)) {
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

/// Copies the disk, goes back to the copy, or damages a file.
fn spoil(dice: &mut Dice, disk: &mut RamDisk, copy: &mut RamDisk) {
    let (file, size) = pick(dice, &disk.files().unwrap());
    let writes = vec![(dice.random_range(0..=size), vec![7; pick(dice, &[1, 500, 8000])].into())];
    match dice.random_range(0..12) {
        0..3 => copy.clone_from(disk),
        3 => std::mem::swap(disk, copy),
        _ => drop(disk.perform(&DiskAction::Write { file, writes })),
    }
}

/// Changes one number of the encoded message, if the result is a message again.
fn mutate(dice: &mut Dice, real: Envelope) -> Envelope {
    let bytes = postcard::to_allocvec(&real.message).unwrap();
    let (head, tail) = bytes.split_at(dice.random_range(0..bytes.len().min(100)));
    let Ok((number, tail)) = postcard::take_from_bytes(tail) else { return real };
    let bytes = [head, &postcard::to_allocvec(&near(dice, number)).unwrap(), tail].concat();
    Envelope { message: postcard::from_bytes(&bytes).unwrap_or(real.message), ..real }
}

/// Makes up a message from the state of its receiver, a real proposal, and the receiver's latest question.
fn invent(dice: &mut Dice, cluster: &Cluster, kinds: &[u8], from: NodeId, to: &Status) -> PeerMessage {
    use PeerMessage as M;
    let Seen(messages, proposals) = &cluster.observer;
    let next = to.commit_index.next();
    let any = pick(dice, proposals);
    let due = proposals.iter().rfind(|it| it.1 == next).unwrap_or(&proposals[0]);
    let (old, at, batch) = pick(dice, &[any, due.clone(), (to.view, next, Batch::noop())]);
    let other = View { round: near(dice, to.view.round), node: from };
    let [view, promised] = [(); 2].map(|()| pick(dice, &[to.view, to.view, to.view, old, other]));
    let bases = [(); 3].map(|()| pick(dice, &[at, at, to.commit_index, to.last]));
    let [index, high, low] = bases.map(|base| Index(near(dice, base.0)));
    let [compacted_through, lost_through] = [(); 2].map(|()| pick(dice, &[Index(0), Index(0), Index(0), low]));
    let commit_index = pick(dice, &[Index(0), Index(0), low, low.plus(9)]);
    let digest = batch.digest();
    let prefix = Prefix::default();
    let number = near(dice, 3);
    let sent = messages.iter().rev().filter(|it| (it.from, it.to) == (to.node, from)).take(8);
    let is_question = |it: &M| matches!(it, M::Fetch { .. } | M::Prepare { .. } | M::HighWaterAsk { .. });
    match (pick(dice, kinds), sent.map(|it| &it.message).find(|it| is_question(it)).filter(|_| dice.random())) {
        (_, Some(&M::Fetch { nonce, .. })) => {
            let entries = vec![(index, batch), (high, pick(dice, proposals).2)];
            M::Entries { nonce, leading: Some(Box::new((view, low))), entries }
        }
        (_, Some(&M::Prepare { view, from, .. })) => {
            let (accepted, omitted) = pick(dice, &[(Some((promised, batch)), None), (None, Some((old, digest)))]);
            let unknown = dice.random_ratio(1, 5).then_some(Unknown { view: other, digest, committed: dice.random() });
            let (index, end, (committed, certain)) = (index.max(from), index.max(from).plus(number), dice.random());
            let entries = vec![PromiseEntry { index, accepted, omitted, committed, unknown, certain }];
            M::Promise(
                Promise { view, from, to: end, end, compacted_through, commit_index, lost_through, entries }.into(),
            )
        }
        (_, Some(&M::HighWaterAsk { nonce, .. })) => M::HighWater { nonce, high, commit_index, view, prefix },
        (..4, _) => M::Accept { view, index, batch, commit_index, coordinator: from },
        (4, _) => M::Delegate { view, index, batch, commit_index },
        (5, _) => M::Prepare { view, from: index, prefix },
        (6, _) => M::Heartbeat { view, number, commit_index, prefix },
        (7, _) => {
            M::HeartbeatAck { view, number, incomplete_until: Some(low), can_lead: true, checkpoint: None, prefix }
        }
        (8, _) => M::Accepted { view, index, digest, incarnation: Incarnation(1) },
        (9, _) => M::Fetch { nonce: (to.incarnation, 1), from: index, to: high, chunks: number as u8, prefix },
        (10, _) => pick(dice, &[M::Released { view }, M::SnapshotAsk { above: index }]),
        (11, _) => pick(dice, &[M::Reject { view, promised }, M::Missing { view, index, attempt: number as u32 }]),
        (12, _) => M::BatchesAsk { view, wanted: vec![(index, digest), (high, digest)] },
        (13..16, _) => M::AcceptDigest(Box::new(AcceptDigest { view, index, digest, commit_index, attempt: 0 })),
        _ => M::Chosen { view, index, digest },
    }
}
