//! In this drill, clients send requests to the members of a fault-free cluster. In an ordinary run, retries and
//! fallbacks would hide a member that answers slowly or not at all. Here no request is retried. The drill checks these
//! guarantees:
//!
//! - A member that waits for the bootstrap reports the role `Bootstrapping`, and refuses commands.
//! - After the bootstrap, each member knows how the others were started. A learner forwards requests as a voter does.
//! - Every request gets exactly one response within a heartbeat interval, even if another connection is closed.
//! - A follower refers a client to the leader if and only if the follower neither forwards nor serves the request. No
//!   other request is refused, except a quorum read at a learner.
//! - Every read sees the writes that were acknowledged before it.
//! - An idle cluster sends only heartbeats, and the messages that replicate log time.
//! - A follower that shuts down refuses every pending request.
//!
//! The time bound holds because links and disks are instant. A request waits only for the batching delay, and
//! for the heartbeat that tells a follower the commit index.

use super::{Drill, MEMBERS_MAX, POLL_INTERVAL, configuration_of, encode};
use crate::{
    scenario::MessageKind,
    subject::{AnyService, Random},
};
use iosdb_core::{
    ConnectionId, Delegate, Input, NodeId, Options, Participant, QuorumSpec, Revision, Sequence, SessionId, Span,
    audit::{self, AuditResult, Inconsistency},
    message::{Body, ClientRequest, ClientResponse, ReadMode, Refusal, Role},
};
use iosdb_store::Operation;

const ROUNDS: u64 = 6;
const REQUESTS_PER_ROUND: u64 = 5;
const IDLE_MESSAGES: [MessageKind; 6] = [
    MessageKind::Heartbeat,
    MessageKind::HeartbeatAck,
    MessageKind::Delegate,
    MessageKind::Accept,
    MessageKind::Accepted,
    MessageKind::Chosen,
];

/// A request that was sent. Each request has a separate connection.
struct SentRequest {
    member: NodeId,
    connection: ConnectionId,
    /// `None` for a write.
    read_mode: Option<ReadMode>,
}

pub(super) fn run(mut options: Options, random: &mut Random) -> AuditResult {
    options.participant = *random.pick(&[Participant::Redirect, Participant::Forward]);
    options.delegate = *random.pick(&[Delegate::None, Delegate::Rotate(2), Delegate::Forwarder]);
    (options.participant_read, options.explicit_commit) = (true, random.below(2) == 0);
    options.launch = Some(Box::default());
    let size = 2 + random.below(u64::from(MEMBERS_MAX) - 1) as u8;
    let mut drill = Drill::new(configuration_of(size, QuorumSpec::Majority), options);
    bootstrap(&mut drill)?;
    let (mut revision, _) = drill.write(&[Operation::put(b"key", b"value")])?;
    let (leader, (session, _)) =
        (drill.leader()?.status().node, drill.session.expect("the write has opened a session"));

    let knows_launches = drill.cluster.nodes().all(|node| node.report().launches.len() == usize::from(size));
    audit::require(knows_launches, "a member does not know how its peers were started")?;
    let has_learner = drill.cluster.options.participant != Participant::Redirect && random.one_in(2);
    if has_learner {
        drill.join(NodeId(size))?;
    }

    for round in 1..=ROUNDS {
        let members = [0, 1].map(|_| NodeId(random.below(u64::from(size) + u64::from(has_learner)) as u8));
        let mut requests = send_round(&mut drill, random, (session, round), &members);
        let SentRequest { member, connection, .. } = requests.swap_remove(random.below(REQUESTS_PER_ROUND) as usize);
        drill.cluster.step(member, Input::ClientClosed { connection });
        drill.cluster.run_for(drill.cluster.options.heartbeat + POLL_INTERVAL);
        let earlier_revision = revision;
        for request in &requests {
            revision = revision.max(check_response(&drill, request, leader, earlier_revision)?);
        }
    }

    if has_learner {
        drill.cluster.stop(NodeId(size));
    }
    drill.cluster.observer.sent_kinds.clear();
    // Each acceptance is followed by one report to the witnesses.
    drill.run_for_timeouts(1);
    drill.cluster.observer.sent_kinds.remove(&MessageKind::Progress);
    drill.run_for_timeouts(2);
    let sent = &drill.cluster.observer.sent_kinds;
    let is_report = |kind: &MessageKind| *kind == MessageKind::Progress && sent.contains(&MessageKind::Accepted);
    let needless = sent.iter().find(|kind| !IDLE_MESSAGES.contains(kind) && !is_report(kind));
    audit::compare("needless message sent by an idle cluster", needless, None)?;

    let follower = NodeId((leader.0 + 1) % size);
    let requests = send_round(&mut drill, random, (session, ROUNDS + 1), &[follower]);
    drill.cluster.step(follower, Input::Shutdown);
    for request in &requests {
        let is_refused = matches!(response_to(&drill, request)?, ClientResponse::Refused { .. });
        audit::require(is_refused, "a follower that shuts down does not refuse a pending request")?;
    }
    drill.audit()
}

/// Starts the first member alone, and then the others.
fn bootstrap(drill: &mut Drill) -> AuditResult {
    let first = NodeId(0);
    drill.start(first, AnyService::default())?;
    let role = drill.cluster.node(first).map(|node| node.status().role);
    audit::compare("role before the bootstrap", role, Some(Role::Bootstrapping))?;
    let response = drill.cluster.request(first, ClientRequest::new(1, Body::Register));
    let is_refused = matches!(response, Some(ClientResponse::Refused { refusal: Refusal::NotReady, .. }));
    audit::require(is_refused, &format!("a registration before the bootstrap is answered with {response:?}"))?;
    drill.cluster.ids().without(first).iter().try_for_each(|id| drill.start(id, AnyService::default()))
}

/// Sends random requests to some of `members`. No message between members is delivered meanwhile.
fn send_round(
    drill: &mut Drill,
    random: &mut Random,
    (session, round): (SessionId, u64),
    members: &[NodeId],
) -> Vec<SentRequest> {
    let first = round * REQUESTS_PER_ROUND;
    let send = |number| {
        let connection = ConnectionId(random.pick(&[0, ConnectionId::FIRST_LOCAL]) + number);
        let read_mode = *random.pick(&[None, Some(ReadMode::Leader), Some(ReadMode::Participant)]);
        let body = match read_mode {
            Some(mode) => Body::Read { mode, payload: encode(&[Operation::get(b"key")]) },
            None => {
                let (sequence, payload) = (Sequence(number), encode(&[Operation::put(b"key", b"value")]));
                Body::Write { session, sequence, acked: Sequence(0), timeout: Span::FOREVER, payload }
            }
        };
        let member = *random.pick(members);
        drill.cluster.step(member, Input::Client { connection, request: ClientRequest::new(number, body) });
        SentRequest { member, connection, read_mode }
    };
    (first..first + REQUESTS_PER_ROUND).map(send).collect()
}

fn response_to<'a>(drill: &'a Drill, request: &SentRequest) -> Result<&'a ClientResponse, Inconsistency> {
    let responses = drill.cluster.observer.responses.iter().filter(|(connection, _)| *connection == request.connection);
    match responses.collect::<Vec<_>>()[..] {
        [(_, response)] => Ok(response),
        ref all => Err(Inconsistency(format!("{} sends {} responses to a request", request.member, all.len()))),
    }
}

/// Checks the response to a request that was sent after a client had seen `earlier_revision`. Returns the response's
/// revision, or `earlier_revision` if the response refers the client to the leader.
fn check_response(
    drill: &Drill,
    request: &SentRequest,
    leader: NodeId,
    earlier_revision: Revision,
) -> Result<Revision, Inconsistency> {
    let SentRequest { member, connection, read_mode } = *request;
    let forwards = drill.cluster.options.participant != Participant::Redirect || connection.is_local();
    let serves = member == leader || forwards || read_mode == Some(ReadMode::Participant);
    let lacks_vote =
        read_mode == Some(ReadMode::Participant) && !drill.cluster.configuration.members().contains(&member);
    match *response_to(drill, request)? {
        // The client then asks for a leader read.
        ClientResponse::Refused { refusal: Refusal::NotReady, .. } if lacks_vote => Ok(earlier_revision),
        ClientResponse::Written { revision, .. } if serves && revision > earlier_revision => Ok(revision),
        ClientResponse::Read { revision, .. } if serves && revision >= earlier_revision => Ok(revision),
        ClientResponse::Refused { refusal: Refusal::NotLeader { leader: Some(to) }, .. } if !serves && to == leader => {
            Ok(earlier_revision)
        }
        ref other => Err(Inconsistency(format!("{member} answers with {other}, while {leader} leads"))),
    }
}
