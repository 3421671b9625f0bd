//! Sample messages of every variant, for the tests.

use crate::{
    CopyReply,
    batch::{Batch, BatchBuilder, Command, Timestamp},
    caller::Caller,
    configuration::{
        Change, ConfigurationSpec,
        membership::{Addresses, Membership, MembershipEntry},
    },
    copies::{DirectoryState, Trust},
    ids::{ClusterId, DataDirectoryId, Digest, Epoch, Incarnation, Index, NodeId, Revision, Sequence, SessionId, View},
    journal::SnapshotMeta,
    message::*,
    outline::Outline,
    time::{Nanos, Time},
};
use alloc::{boxed::Box, vec, vec::Vec};
use bytes::Bytes;

pub(super) const VIEW: View = View { round: 300, node: NodeId(2) };
const SESSION: SessionId = SessionId { index: Index(1000), position: 3 };

pub(super) fn batch(payload_len: usize) -> Batch {
    let mut builder = BatchBuilder::default();
    let payload = Bytes::from(vec![b'x'; payload_len]);
    builder.push(&Command::Request { session: SESSION, sequence: Sequence(2), acked: Sequence(1), payload });
    builder.finish(Timestamp::without_leader(Time(1)))
}

fn startup_options() -> StartupOptions {
    StartupOptions {
        machine: "db1".into(),
        start: "ios serve".into(),
        data: "/var/lib/ios".into(),
        ..StartupOptions::default()
    }
}

fn promise() -> Promise {
    let unknown = Unknown { view: VIEW, digest: Digest(9), committed: true };
    let entry = |index, accepted, unknown| PromiseEntry {
        index: Index(index),
        accepted,
        omitted: (index == 7).then_some((VIEW, Digest(8))),
        committed: index == 6,
        unknown,
        certain: index != 6,
    };
    Promise {
        view: VIEW,
        from: Index(5),
        to: Index(9),
        end: Index(12),
        compacted_through: Index(2),
        commit_index: Index(4),
        lost_through: Index::MAX,
        entries: vec![
            entry(5, Some((VIEW, batch(3))), None),
            entry(6, Some((VIEW, Batch::noop())), Some(unknown)),
            entry(7, None, Some(unknown)),
            entry(8, Some((VIEW, batch(5000))), None),
        ],
    }
}

const PREFIX: Prefix = Prefix { index: Index(4), hash: 0x5eed };
const PING: Ping = Ping { incarnation: Incarnation(2), sent: Time(7), is_candidate: true };

fn sighting() -> crate::Sighting {
    let start = crate::Start { incarnation: Incarnation(3), token: 9 };
    crate::Sighting { node: NodeId(2), disk: DataDirectoryId(1), start, promised: VIEW, accepted: Index(5) }
}

/// The metadata that identifies a complete snapshot.
fn snapshot_meta() -> SnapshotMeta {
    SnapshotMeta {
        index: Index(1000),
        state_hash: 1 << 60,
        log_hash: 5,
        block: 256 << 10,
        length: 1 << 20,
        checksum: u64::MAX,
    }
}

/// At least one message of each variant, in the order of the enum. The samples include empty, small and large payloads.
pub(crate) fn peer_messages() -> Vec<PeerMessage> {
    let nonce = DataDirectoryId(7 << 100);
    let incarnation = Incarnation(4);
    let hello = Hello {
        feature_levels: (1, 1),
        node: NodeId(63),
        directory_id: nonce,
        incarnation,
        bootstrapped: Some((ClusterId(u128::MAX), vec![nonce, DataDirectoryId(1)])),
        is_bootstrap_complete: true,
        genesis_hash: u64::MAX,
        wants_reply: true,
        capacity: Some(crate::Capacity {
            quota_bytes: 1,
            service_bytes: 2,
            sessions: 3,
            reply_bytes: 4,
            ..crate::Capacity::UNLIMITED
        }),
        lineage: crate::Lineage { tokens: vec![7, u32::MAX], sightings: vec![sighting()] },
        recovered_votes: crate::RecoveredVotes { promised: VIEW, last: Index(6) },
        has_syncs: true,
        addresses: None,
        binary: Some(crate::BinaryInfo { version: 2, names: [9].into() }),
        prefix: PREFIX,
    };
    let hello_before_bootstrap =
        Hello { bootstrapped: None, is_bootstrap_complete: false, wants_reply: false, ..hello.clone() };
    let request_id = (incarnation, 77);
    let commit_index = Index(4);
    let accept =
        |batch| PeerMessage::Accept { view: VIEW, index: Index(5), batch, commit_index, coordinator: NodeId(2) };
    let first_messages = vec![
        PeerMessage::Hello(Box::new(hello)),
        PeerMessage::Hello(Box::new(hello_before_bootstrap)),
        PeerMessage::Refused { directory_id: nonce, incarnation, reason: LinkRejection::Disk },
        PeerMessage::PreVote { view: VIEW, commit_index: Index(4) },
        PeerMessage::PreVoteReply { view: VIEW, missing_leader: true, is_far_ahead: false, promised: View::ZERO },
        PeerMessage::Prepare { view: VIEW, from: Index(5), prefix: PREFIX },
        PeerMessage::Promise(Box::new(promise())),
        PeerMessage::Reject { view: View::ZERO, promised: VIEW },
        accept(batch(3)),
        accept(Batch::noop()),
        accept(batch(100_000)),
        PeerMessage::Accepted { view: VIEW, index: Index(5), digest: Digest(1 << 63), incarnation },
        PeerMessage::Chosen { view: VIEW, index: Index(5), digest: Digest(0) },
        PeerMessage::Heartbeat { view: VIEW, number: 12, commit_index: Index(4), prefix: PREFIX },
        PeerMessage::HeartbeatAck {
            view: VIEW,
            number: 12,
            incomplete_until: Some(Index(u64::MAX)),
            can_lead: true,
            checkpoint: Some(Box::new((Index(64), 0x5eed))),
            prefix: PREFIX,
        },
        PeerMessage::Fetch { nonce: request_id, from: Index(5), to: Index(6), chunks: 2, prefix: PREFIX },
        PeerMessage::Entries {
            nonce: request_id,
            leader_state: Some(Box::new((VIEW, Index(4)))),
            entries: vec![(Index(5), batch(3)), (Index(6), Batch::noop()), (Index(7), batch(2000))],
        },
        PeerMessage::Entries { nonce: request_id, leader_state: None, entries: vec![] },
    ];
    [first_messages, remaining_peer_messages(request_id)].concat()
}

/// The second part of the list that [`peer_messages`] returns.
fn remaining_peer_messages(request_id: (Incarnation, u64)) -> Vec<PeerMessage> {
    let index = Index(5);
    let digest = Digest(9);
    let commit_index = Index(4);
    let options = ForwardOptions { view: VIEW, is_urgent: true, timeouts: vec![0, 7000, u32::MAX] };
    let caller = Caller::from_address(([10, 0, 0, 7], 4100).into());
    let forwarded_change =
        ForwardedChange { nonce: request_id, view: VIEW, caller, change: Box::new(change()), force: true };
    let probe = Probe { incarnation: request_id.0, sent: Time(1 << 40), chosen: index };
    vec![
        PeerMessage::Delegate { view: VIEW, index, batch: batch(3), commit_index },
        PeerMessage::Forward { nonce: request_id, batch: batch(3), forward_options: Box::new(options) },
        PeerMessage::Forwarded {
            nonce: request_id,
            outcome: ForwardOutcome::Proposed {
                index: Index(5),
                digest: Digest(9),
                batch_position: 1,
                first: 2,
                count: 3,
            },
        },
        PeerMessage::Forwarded { nonce: request_id, outcome: ForwardOutcome::Rejected { first: 0, count: 3 } },
        PeerMessage::Forwarded {
            nonce: request_id,
            outcome: ForwardOutcome::Overloaded { first: 1, count: 2, retry_after: Nanos::millis(300) },
        },
        PeerMessage::Forwarded { nonce: request_id, outcome: ForwardOutcome::Received },
        PeerMessage::Forwarded {
            nonce: request_id,
            outcome: ForwardOutcome::Invalid { first: 1, count: 2, reason: "too new".into() },
        },
        PeerMessage::HighWaterAsk { nonce: request_id, prefix: PREFIX },
        PeerMessage::HighWater {
            nonce: request_id,
            highest_index: Index(6),
            commit_index: Index(4),
            view: VIEW,
            prefix: PREFIX,
        },
        PeerMessage::Transfer { view: VIEW },
        PeerMessage::SnapshotAsk { above: Index(5) },
        PeerMessage::SnapshotOffer { meta: snapshot_meta() },
        PeerMessage::SnapshotAck { meta: snapshot_meta(), next: 3 },
        PeerMessage::SnapshotChunk {
            meta: Box::new(snapshot_meta()),
            number: 3,
            data: Bytes::from_static(b"part of a stream"),
        },
        PeerMessage::Diverged { index: Index(64), state_hash: 0x5eed },
        PeerMessage::Released { view: VIEW },
        PeerMessage::ReadIndexAsk { nonce: request_id, promised: VIEW, prefix: PREFIX },
        PeerMessage::ReadIndex { nonce: request_id, index: Some(Index(6)), time: Time(3), prefix: PREFIX },
        PeerMessage::ReadIndex { nonce: request_id, index: None, time: Time::ZERO, prefix: PREFIX },
        PeerMessage::Launched(Box::new(startup_options())),
        PeerMessage::Standing(Box::new(peer_status())),
        PeerMessage::AcceptDigest(Box::new(AcceptDigest { view: VIEW, index, digest, commit_index, attempt: 2 })),
        PeerMessage::Missing { view: VIEW, index, attempt: 2 },
        PeerMessage::BatchesAsk { view: VIEW, wanted: vec![(index, digest)] },
        PeerMessage::Batches { batches: vec![(index, batch(2000))] },
        PeerMessage::Probe(probe),
        PeerMessage::ProbeAck(probe),
        PeerMessage::ForwardChange(Box::new(forwarded_change)),
        PeerMessage::ChangeReply { nonce: request_id, rejection: Some("n2 does not answer".into()) },
        PeerMessage::ClusterQuery(
            ClusterQueryMessage::Query { number: 7, topic: Topic::Top, caller: Caller::member() }.into(),
        ),
        PeerMessage::ClusterQuery(ClusterQueryMessage::QueryReply { number: 7, part: Some(vec![1, 2]) }.into()),
        PeerMessage::ClusterQuery(
            ClusterQueryMessage::Request { number: 7, caller: Caller::member(), request: Admin::Report }.into(),
        ),
        PeerMessage::ClusterQuery(ClusterQueryMessage::Response { number: 7, response: vec![1, 2] }.into()),
        PeerMessage::ClusterQuery(ClusterQueryMessage::MembershipRequest.into()),
        PeerMessage::ClusterQuery(ClusterQueryMessage::Membership(None).into()),
        PeerMessage::ClusterQuery(ClusterQueryMessage::Hints(vec![(NodeId(1), [10, 0, 0, 7].into())]).into()),
        PeerMessage::Progress(Box::new(sighting())),
        PeerMessage::Challenge(sighting().start),
        PeerMessage::ChallengeAck(sighting().start),
        PeerMessage::Forked(PREFIX),
        PeerMessage::Clock(ClockReading { unix_ns: 9, steady_for: Nanos(8), sent: Some(Time(7)), echo: None }.into()),
        PeerMessage::Ping(PING),
        PeerMessage::Pong { ping: PING, pause: Nanos(4), sync: Some(Nanos(5)) },
        PeerMessage::StateDigest(state_digest()),
        PeerMessage::DigestDiffers(state_digest()),
        PeerMessage::CopyQuery(sighting().start),
        PeerMessage::CopyReply(Box::new(CopyReply {
            asker: sighting().start,
            disk: sighting().disk,
            start: sighting().start,
            promised: sighting().promised,
            state: DirectoryState { trust: Trust::Resuming, commit_index: Index(4), last_index: Index(5) },
        })),
        PeerMessage::Outline(outline()),
    ]
}

fn outline() -> Box<Outline> {
    let mut outline = Box::<Outline>::default();
    outline.observe(Index(4), &Batch::skip(7));
    outline
}

fn state_digest() -> Box<StateDigest> {
    Box::new(StateDigest {
        revision: Revision(9),
        index: Index(64),
        hash: 0x5eed,
        details: Bytes::from_static(b"ab"),
        interval: Nanos(300),
        version: 2,
        parts: [(5, 6)].into(),
    })
}

pub(super) fn requests() -> Vec<ClientRequest> {
    let tag = 1 << 40;
    let write = |length| {
        ClientRequest::new(
            0,
            Body::Write {
                session: SESSION,
                sequence: Sequence(9),
                acked: Sequence(8),
                timeout: Nanos::FOREVER,
                payload: Bytes::from(vec![b'w'; length]),
            },
        )
    };
    vec![
        ClientRequest::new(tag, Body::Hello),
        ClientRequest::new(tag, Body::Register),
        ClientRequest::new(tag, Body::RequestOffer),
        write(0),
        write(64),
        write(257),
        write(1025),
        write(1 << 20),
        ClientRequest::new(tag, Body::KeepAlive { session: SESSION }),
        ClientRequest::new(tag, Body::Close { session: SESSION }),
        ClientRequest::new(tag, Body::Read { mode: ReadMode::Leader, payload: Bytes::from_static(b"get A") }),
        ClientRequest::new(tag, Admin::Status),
        ClientRequest::new(tag, Body::Members).with_caller(Caller::ANONYMOUS.with_program("ios")),
        ClientRequest::new(tag, Body::Read { mode: ReadMode::Participant, payload: Bytes::from_static(b"get A") }),
        ClientRequest::new(tag, Body::Read { mode: ReadMode::Stale, payload: Bytes::from_static(b"get A") }),
        ClientRequest::new(tag, Admin::Transfer { to: None }),
        ClientRequest::new(tag, Admin::Transfer { to: Some(NodeId(2)) }),
        ClientRequest::new(tag, Admin::Report),
        ClientRequest::new(tag, Body::Watch { from: Revision(7), credit: 1 << 20, payload: Bytes::from_static(b"A") }),
        ClientRequest::new(tag, Body::WatchCredit { credit: 1 << 16 }),
        ClientRequest::new(tag, Body::Unwatch),
        ClientRequest::new(tag, Admin::Snapshot { above: Index(5) }),
        ClientRequest::new(tag, Admin::SnapshotBlock { meta: snapshot_meta(), number: 3 }),
        ClientRequest::new(tag, Admin::Membership),
        ClientRequest::new(tag, Admin::ChangeMembers { change: Box::new(change()), force: true }),
        ClientRequest::new(0, Body::Inquire { request: RequestKey::Write(SESSION, Sequence(9)) }),
        ClientRequest::new(tag, Admin::ClusterQuery(Topic::Clients)),
        ClientRequest::new(
            tag,
            Body::Login(Box::new(crate::Credentials { user: "ada".into(), password: "pw".into() })),
        ),
        ClientRequest::new(tag, Admin::Report.relay_to(NodeId(2))),
    ]
}

fn change() -> Change {
    Change {
        epoch: Epoch(3),
        level: 2,
        draft: ConfigurationSpec::default(),
        disks: vec![DataDirectoryId(8)],
        addresses: vec![addresses()],
        reservations: [(NodeId(4), None), (NodeId(5), Some(reservation()))].into(),
    }
}

fn addresses() -> Addresses {
    Addresses { peer: Some("n0:8090".into()), client: Some("n0:8080".into()), ..Addresses::default() }
}

fn reservation() -> crate::Reservation {
    let peer_urls = vec!["http://b:1".into()];
    let client_urls = vec!["http://b:2".into()];
    let addresses = Addresses { name: Some("b".into()), peer_urls, client_urls, zone: "east".into(), ..addresses() };
    crate::Reservation { addresses, promotes: true, role: crate::ConfiguredRole::Reader }
}

fn peer_status() -> PeerStatus {
    PeerStatus {
        disk: DataDirectoryId(4),
        epoch: Epoch(2),
        commit_index: Index(9),
        request: VoteRequest::Waiting,
        addresses: addresses(),
    }
}

fn membership() -> Membership {
    let entry = |nonce, commit_index| MembershipEntry {
        nonce: DataDirectoryId(nonce),
        addresses: addresses(),
        silent: Some(Nanos::millis(3)),
        commit_index,
    };
    Membership {
        node: NodeId(0),
        leader: Some(NodeId(0)),
        commit_index: Index(12),
        in_force: in_force(),
        level: 2,
        versions: Some(crate::Versions { cluster: 2, members: [(NodeId(1), 3)].into() }),
        voters: [(NodeId(0), entry(8, None))].into(),
        learners: [(NodeId(5), entry(4, Some(Index(9))))].into(),
        reservations: [(NodeId(5), reservation())].into(),
        bootstrapped: Some(BootstrapInfo { cluster: ClusterId(7), disks: vec![DataDirectoryId(6)], genesis: 5 }),
        genesis: ConfigurationSpec::default(),
    }
}

fn in_force() -> InForce {
    InForce { epoch: Epoch(2), first: Index(9), draft: ConfigurationSpec::default() }
}

fn rejections() -> [Rejection; 20] {
    [
        Rejection::NotLeader { leader: Some(NodeId(1)) },
        Rejection::NotReady,
        Rejection::OVERLOADED,
        Rejection::Invalid("no such verb".into()),
        Rejection::TooLarge { limit: 10, actual: 11 },
        Rejection::Deposed { leader: None },
        Rejection::Expired,
        Rejection::Stale,
        Rejection::NotServed { mode: ReadMode::Participant },
        Rejection::NoTransfer("n2 does not answer".into()),
        Rejection::NoStorage,
        Rejection::Full { limit: 1 << 30 },
        Rejection::Compacted { oldest: Revision(7) },
        Rejection::NoChange("n2 does not answer".into()),
        Rejection::Alarm(AlarmKind::Corrupt),
        Rejection::Denied(crate::caller::permissions::Denial::Forbidden),
        Rejection::Denied(crate::caller::permissions::Denial::ForbiddenBecause("why".into())),
        Rejection::RateLimited { limit: 1000, retry_after: Nanos::millis(1) },
        Rejection::TooManyWatches { limit: 100 },
        Rejection::NoData,
    ]
}

pub(super) fn responses() -> Vec<ClientResponse> {
    let tag = 5;
    let rejected = |rejection| ClientResponse::Rejected { request: RequestKey::Write(SESSION, Sequence(9)), rejection };
    let mut responses = vec![
        ClientResponse::Welcome { tag, node: NodeId(0), leader: Some(NodeId(2)) },
        ClientResponse::Registered { tag, session: SESSION, ttl: Nanos::secs(60) },
        ClientResponse::Written {
            session: SESSION,
            sequence: Sequence(9),
            revision: Revision(100),
            payload: Bytes::from_static(b"OK"),
        },
        ClientResponse::Done { tag },
        ClientResponse::Read { tag, revision: Revision(100), payload: Bytes::from(vec![b'r'; 3000]) },
        ClientResponse::Rejected { request: RequestKey::Tag(tag), rejection: Rejection::NotReady },
    ];
    responses.extend(rejections().map(rejected));
    let status = Status {
        node: NodeId(0),
        incarnation: Incarnation(4),
        cluster: Some(ClusterId(5)),
        role: ReportedRole::Leader,
        view: VIEW,
        leader: Some(NodeId(2)),
        members: vec![NodeId(0), NodeId(1), NodeId(2)],
        reachable: vec![NodeId(0), NodeId(2)],
        commit_index: Index(4),
        applied: Index(4),
        last_index: Index(8),
        revision: Revision(100),
        state_hash: 1,
        sessions: 2,
        log_time: Time(3),
        wall_clock_time: crate::UnixTime(4),
        unreadable_entries: 4,
        log_incomplete: true,
        timeout: Nanos::millis(500),
    };
    responses.push(ClientResponse::Status { tag, status: Box::new(status.clone()) });
    let members = [(NodeId(0), "127.0.0.1:8080".into()), (NodeId(63), "n63.example:80".into())];
    let node = NodeId(2);
    let cluster = Some(ClusterInfo { id: ClusterId(5), members: 3, quorum: 2 });
    let offer = Some(Box::new(SessionOffer { session: SESSION, ttl: Nanos::secs(60) }));
    responses.push(ClientResponse::Members { tag, node, cluster, members: members.clone().into(), offer });
    responses.push(ClientResponse::Members { tag, node, cluster: None, members: [].into(), offer: None });
    let report = Report {
        status,
        client_addresses: members.into(),
        queued_commands: Utilization { used: 5, limit: 65536 },
        log_entries: Utilization { used: 300, limit: 1_000_000 },
        log_bytes: Utilization { used: 9000, limit: 1 << 30 },
        lag: Some(2),
        behind_for: Nanos::secs(3),
        is_catching_up: true,
        usage: Usage { alarms: [Alarm { member: 1, kind: AlarmKind::NoSpace }].into(), ..Usage::default() },
        member_startup_options: [(NodeId(2), StartupOptions::default())].into(),
        quotas: [(NodeId(2), 1000)].into(),
        is_left_out: true,
        scrub: Default::default(),
        host: Host { version: "0.1.0".into(), uptime: Nanos::secs(7), ..Host::default() },
        ..Report::default()
    };
    responses.push(ClientResponse::Report { tag, report: Box::new(report) });
    let payload = Bytes::from_static(b"events");
    responses.push(ClientResponse::Events { tag, from: Revision(7), next: Revision(101), payload });
    let snapshot = Some(Box::new(DurableSnapshot { meta: snapshot_meta(), revision: Revision(100) }));
    responses.extend([snapshot, None].map(|snapshot| ClientResponse::Snapshot { tag, snapshot, written: 1 << 20 }));
    responses.push(ClientResponse::SnapshotBlock { tag, payload: Bytes::from_static(b"part of a stream") });
    responses.push(ClientResponse::Membership { tag, membership: Box::new(membership()) });
    responses.push(ClientResponse::Progress { request: RequestKey::Tag(tag), is_pending: true });
    responses.push(ClientResponse::ClusterQuery { tag, payload: Bytes::from_static(b"rows") });
    responses
}
