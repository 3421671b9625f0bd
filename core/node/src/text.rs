//! The text form of inputs, outputs, messages and disk operations. Simulator traces, golden scripts and logs all use
//! this form, so you can take a line from a log, for example, and search for it in a trace.
//!
//! A line starts with the variant's name. The common fields (view, index, digest) follow as bare values. Other fields
//! are printed as `key=value`. A flag is a word that appears only if it is set. Of a payload, only the length is shown.

use crate::{
    ids::{Incarnation, Index, NodeId, NodeSet},
    interface::{DiskAction, DiskResult, FileId, Ignored, Input, Learned, NodeEvent, Output, StepDown},
    journal::{Extent, Fact, SnapshotMeta, extents},
    message::{
        AcceptDigest, Admin, Body, ClientRequest, ClientResponse, DurableSnapshot, ForwardOutcome, Hello, PeerMessage,
        PeerStatus, Promise, PromiseEntry, ReadMode, RequestKey, Unknown,
    },
};
use core::fmt::{Debug, Display, Formatter, Result};

/// Prints `name` if `is_set` is true.
fn write_flag(f: &mut Formatter<'_>, name: &str, is_set: bool) -> Result {
    if is_set { write!(f, " {name}") } else { Ok(()) }
}

/// Prints `key=value` if there is a value.
fn write_option(f: &mut Formatter<'_>, key: &str, value: Option<impl Display>) -> Result {
    value.map_or(Ok(()), |value| write!(f, " {key}={value}"))
}

macro_rules! display_as_debug {
    ($($type:ty),*) => {$(
        impl Display for $type {
            fn fmt(&self, f: &mut Formatter<'_>) -> Result {
                Debug::fmt(self, f)
            }
        }
    )*};
}

display_as_debug!(Ignored, StepDown, Learned);

impl Display for NodeEvent {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            NodeEvent::Opened { incarnation, promised, unknown, loss } => {
                write!(f, "Opened incarnation={incarnation} promised={promised} unknown={unknown}")?;
                write_flag(f, "loss", *loss)
            }
            NodeEvent::LastRoundDamaged(round) => {
                write!(f, "LastRoundDamaged restored={} dropped={}", round.restored, round.dropped)
            }
            NodeEvent::Entered { epoch, first } => write!(f, "Entered {epoch} first={first}"),
            NodeEvent::Bootstrapped { cluster } => write!(f, "Bootstrapped {cluster}"),
            NodeEvent::Verified { peer, incarnation } => write!(f, "Verified {peer} incarnation={incarnation}"),
            NodeEvent::LinkRejected { peer, reason } => write!(f, "LinkRejected {peer} {reason:?}"),
            NodeEvent::Ignored(reason) => write!(f, "Ignored {reason}"),
            NodeEvent::PreVoteStarted { view } => write!(f, "PreVoteStarted {view}"),
            NodeEvent::Candidate { view } => write!(f, "Candidate {view}"),
            NodeEvent::Leading { view, recovered } => write!(f, "Leading {view} recovered={recovered}"),
            NodeEvent::WindowOpened { view, commit_index } => write!(f, "WindowOpened {view} commit={commit_index}"),
            NodeEvent::SteppedDown { view, reason } => write!(f, "SteppedDown {view} {reason}"),
            NodeEvent::Promised { view } => write!(f, "Promised {view}"),
            NodeEvent::Proposed { view, index, digest, recovered } => {
                write!(f, "Proposed {view} {index} {digest}")?;
                write_flag(f, "recovered", *recovered)
            }
            NodeEvent::Accepted { view, index, digest } => write!(f, "Accepted {view} {index} {digest}"),
            NodeEvent::Chosen { view, index, digest } => write!(f, "Chosen {view} {index} {digest}"),
            NodeEvent::Committed { index, digest, learned: source } => {
                write!(f, "Committed {index} {digest} how={source}")
            }
            NodeEvent::Applied { index, digest, log_time, state_hash, .. } => {
                write!(f, "Applied {index} {digest} log_time={log_time} state={state_hash:016x}")
            }
            NodeEvent::Executed { index, position, session, sequence } => {
                write!(f, "Executed {index}/{position} session={session} sequence={sequence}")
            }
            NodeEvent::Repeated { session, sequence } => write!(f, "Repeated session={session} sequence={sequence}"),
            NodeEvent::Expired { session } => write!(f, "Expired session={session}"),
            NodeEvent::ReadQueued { index } => write!(f, "ReadQueued {index}"),
            NodeEvent::ReadIndexServed { to, index } => write!(f, "ReadIndexServed {index} to={to}"),
            NodeEvent::LeaseRead { index } => write!(f, "LeaseRead {index}"),
            NodeEvent::LeaseExpired { at } => write!(f, "LeaseExpired at={at}"),
            NodeEvent::QuorumReadConfirmed { high, commit_index } => {
                write!(f, "QuorumReadConfirmed {high} commit={commit_index}")
            }
            NodeEvent::Repaired { index } => write!(f, "Repaired {index}"),
            NodeEvent::LimitReached(limit) => write!(f, "LimitReached {}", limit.name()),
            NodeEvent::Shed => f.write_str("Shed"),
            NodeEvent::LogRepaired => f.write_str("LogRepaired"),
            NodeEvent::DiskFull { file } => write!(f, "DiskFull {file}"),
            NodeEvent::Fetching { from, to } => write!(f, "Fetching {from}..={to}"),
            NodeEvent::Retransmitted { index } => write!(f, "Retransmitted {index}"),
            NodeEvent::ForwardQueued { from, commands } => write!(f, "ForwardQueued from={from} commands={commands}"),
            NodeEvent::ForwardProposed { index } => write!(f, "ForwardProposed {index}"),
            NodeEvent::HandingOver { to } => write!(f, "HandingOver to={to}"),
            NodeEvent::Widened { index } => write!(f, "Widened {index}"),
            NodeEvent::Reassigned { index, from, to } => write!(f, "Reassigned {index} from={from} to={to}"),
            NodeEvent::SnapshotBegun { index } => write!(f, "SnapshotBegun {index}"),
            NodeEvent::SnapshotTaken { index, state_hash } => {
                write!(f, "SnapshotTaken {index} state={state_hash:016x}")
            }
            NodeEvent::BatchUnreadable { index } => write!(f, "BatchUnreadable {index}"),
            NodeEvent::Corrupted { file } => write!(f, "Corrupted {file}"),
            NodeEvent::SnapshotLost { index } => write!(f, "SnapshotLost {index}"),
            NodeEvent::StateDropped { index } => write!(f, "StateDropped {index}"),
            NodeEvent::LogIncomparable { commit_index } => write!(f, "LogIncomparable {commit_index}"),
            NodeEvent::CopyConfirmed { view, resumes } => write!(f, "CopyConfirmed {view} resumes={resumes}"),
            NodeEvent::CopyResolved => f.write_str("CopyResolved"),
            NodeEvent::Restored { index, state_hash } => write!(f, "Restored {index} state={state_hash:016x}"),
            NodeEvent::Receiving { from, index, number } => write!(f, "Receiving {index} from={from} number={number}"),
            NodeEvent::Installed { index, state_hash } => write!(f, "Installed {index} state={state_hash:016x}"),
            NodeEvent::TransferAborted { index } => write!(f, "TransferAborted {index}"),
            NodeEvent::StateDiffers { from, index } => write!(f, "StateDiffers {index} from={from}"),
            NodeEvent::Quarantined(reason) => write!(f, "Quarantined: {reason}"),
            NodeEvent::CapacitiesBatch { batch } => write!(f, "CapacitiesBatch {batch}"),
            NodeEvent::TimeOfDayBatch { batch } => write!(f, "TimeOfDayBatch {batch}"),
            NodeEvent::Audit { index, caller, description } => {
                write!(f, "Audit {index} {description} by {caller}")
            }
            NodeEvent::AuditedRead { caller, description } => write!(f, "AuditedRead {description} by {caller}"),
            NodeEvent::Denied { caller, denial, request } => write!(f, "Denied {denial:?} {request} by {caller}"),
            NodeEvent::Admin { caller, request, .. } => write!(f, "Admin {request} by {caller}"),
            NodeEvent::Slow { index, requests, queue, sync, consensus, .. } => {
                write!(f, "Slow {index} requests={requests} queue={queue} sync={sync} consensus={consensus}")
            }
        }
    }
}

impl<P: Display> Display for PeerMessage<P> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            PeerMessage::Hello(hello) => Display::fmt(hello, f),
            PeerMessage::Refused { directory_id: nonce, incarnation, reason } => {
                write!(f, "Refused nonce={nonce} incarnation={incarnation} {reason:?}")
            }
            PeerMessage::PreVote { view, .. } => write!(f, "PreVote {view}"),
            PeerMessage::PreVoteReply { view, missing_leader, is_far_ahead, promised } => {
                write!(f, "PreVoteReply {view} promised={promised}")?;
                write_flag(f, "missing_leader", *missing_leader)?;
                write_flag(f, "far_ahead", *is_far_ahead)
            }
            PeerMessage::Prepare { view, from, .. } => write!(f, "Prepare {view} from={from}"),
            PeerMessage::Promise(promise) => Display::fmt(promise, f),
            PeerMessage::Reject { view, promised } => write!(f, "Reject {view} promised={promised}"),
            PeerMessage::Accept { view, index, batch, commit_index, coordinator } => {
                write!(f, "Accept {view} {index} {batch} commit={commit_index} coordinator={coordinator}")
            }
            PeerMessage::Accepted { view, index, digest, incarnation } => {
                write!(f, "Accepted {view} {index} {digest} incarnation={incarnation}")
            }
            PeerMessage::Chosen { view, index, digest } => write!(f, "Chosen {view} {index} {digest}"),
            PeerMessage::Heartbeat { view, number, commit_index, .. } => {
                write!(f, "Heartbeat {view} number={number} commit={commit_index}")
            }
            PeerMessage::HeartbeatAck { view, number, incomplete_until, can_lead, checkpoint, .. } => {
                write!(f, "HeartbeatAck {view} number={number}")?;
                write_option(f, "incomplete_until", *incomplete_until)?;
                f.write_str(if *can_lead { "" } else { " cannot_lead" })?;
                checkpoint.iter().try_for_each(|state| write!(f, " state={:016x} at={}", state.1, state.0))
            }
            PeerMessage::Fetch { nonce, from, to, .. } => write!(f, "Fetch {from}..={to} {}", Nonce(nonce)),
            PeerMessage::Entries { nonce: (incarnation, counter), leader_state: leading, entries } => {
                write!(f, "Entries nonce={incarnation}/{counter}")?;
                leading.iter().try_for_each(|leader| write!(f, " leading={} commit={}", leader.0, leader.1))?;
                write_indexed_list(f, entries)
            }
            PeerMessage::Delegate { view, index, batch, commit_index } => {
                write!(f, "Delegate {view} {index} {batch} commit={commit_index}")
            }
            PeerMessage::Transfer { view } => write!(f, "Transfer {view}"),
            PeerMessage::Released { view } => write!(f, "Released {view}"),
            PeerMessage::Forward { nonce, batch, forward_options } => {
                write!(f, "Forward {} {batch}", Nonce(nonce))?;
                write_flag(f, "urgent", forward_options.is_urgent)
            }
            PeerMessage::ForwardChange(request) => {
                write!(f, "ForwardChange {} epoch={}", Nonce(&request.nonce), request.change.epoch)
            }
            PeerMessage::ChangeReply { nonce, rejection } => {
                write!(f, "ChangeReply {}", Nonce(nonce))?;
                write_flag(f, "refused", rejection.is_some())
            }
            PeerMessage::Progress(progress) => {
                write!(f, "Progress promised={} accepted={}", progress.promised, progress.accepted)
            }
            PeerMessage::Forked(prefix) => write!(f, "Forked {}", prefix.index),
            PeerMessage::Challenge(start) => write!(f, "Challenge incarnation={}", start.incarnation),
            PeerMessage::ChallengeAck(start) => write!(f, "ChallengeAck incarnation={}", start.incarnation),
            PeerMessage::CopyQuery(start) => write!(f, "CopyQuery incarnation={}", start.incarnation),
            PeerMessage::CopyReply(reply) => write!(f, "CopyReply {} {:?}", reply.promised, reply.state.trust),
            PeerMessage::Outline(_) => f.write_str("Outline"),
            PeerMessage::Clock(reading) => write!(f, "Clock {}", reading.unix_ns),
            PeerMessage::Ping(_) => f.write_str("Ping"),
            PeerMessage::Pong { .. } => f.write_str("Pong"),
            PeerMessage::ClusterQuery(_) => f.write_str("ClusterQuery"),
            PeerMessage::Forwarded { nonce, outcome } => write!(f, "Forwarded {} {outcome}", Nonce(nonce)),
            PeerMessage::HighWaterAsk { nonce, .. } => write!(f, "HighWaterAsk {}", Nonce(nonce)),
            PeerMessage::HighWater {
                nonce: (incarnation, counter), highest_index: high, commit_index, view, ..
            } => {
                write!(f, "HighWater {high} nonce={incarnation}/{counter} commit={commit_index} promised={view}")
            }
            PeerMessage::ReadIndexAsk { nonce, promised, .. } => write!(f, "ReadIndexAsk {} {promised}", Nonce(nonce)),
            PeerMessage::ReadIndex { nonce, index, .. } => {
                write!(f, "ReadIndex {}", Nonce(nonce))?;
                write_option(f, "index", *index)
            }
            PeerMessage::SnapshotAsk { above } => write!(f, "SnapshotAsk above={above}"),
            PeerMessage::SnapshotOffer { meta } => write!(f, "SnapshotOffer {meta}"),
            PeerMessage::SnapshotAck { meta, next } => write!(f, "SnapshotAck {meta} next={next}"),
            PeerMessage::SnapshotChunk { meta, number, data } => {
                write!(f, "SnapshotChunk {meta} number={number} bytes={}", data.len())
            }
            PeerMessage::Diverged { index, state_hash } => write!(f, "Diverged {index} state={state_hash:016x}"),
            PeerMessage::StateDigest(digest) => write!(f, "StateDigest {} hash={:016x}", digest.index, digest.hash),
            PeerMessage::DigestDiffers(digest) => write!(f, "DigestDiffers {} hash={:016x}", digest.index, digest.hash),
            PeerMessage::Launched(startup_options) => write!(f, "Launched machine={}", startup_options.machine),
            PeerMessage::Standing(standing) => Display::fmt(standing, f),
            PeerMessage::AcceptDigest(accept) => Display::fmt(accept, f),
            PeerMessage::Missing { view, index, attempt } => write!(f, "Missing {view} {index} attempt={attempt}"),
            PeerMessage::BatchesAsk { view, wanted } => {
                write!(f, "BatchesAsk {view}").and(write_indexed_list(f, wanted))
            }
            PeerMessage::Batches { batches } => f.write_str("Batches").and(write_indexed_list(f, batches)),
            PeerMessage::Probe(probe) => write!(f, "Probe sent={} chosen={}", probe.sent, probe.chosen),
            PeerMessage::ProbeAck(probe) => write!(f, "ProbeAck sent={} chosen={}", probe.sent, probe.chosen),
        }
    }
}

impl Display for AcceptDigest {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let AcceptDigest { view, index, digest, commit_index, attempt } = self;
        write!(f, "AcceptDigest {view} {index} {digest} commit={commit_index} attempt={attempt}")
    }
}

impl Display for ForwardOutcome {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            ForwardOutcome::Proposed { index, digest, batch_position: at, first, count } => {
                write!(f, "{first}+{count} at {index}/{at} {digest}")
            }
            ForwardOutcome::Rejected { first, count } => write!(f, "{first}+{count} refused"),
            ForwardOutcome::Overloaded { first, count, .. } => write!(f, "{first}+{count} overloaded"),
            ForwardOutcome::Invalid { first, count, .. } => write!(f, "{first}+{count} invalid"),
            ForwardOutcome::Received => f.write_str("received"),
        }
    }
}

impl Display for PeerStatus {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "Standing epoch={} commit={}", self.epoch, self.commit_index)?;
        write_flag(f, "wants_vote", self.wants_vote())
    }
}

impl Display for SnapshotMeta {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{} blocks={}", self.index, self.blocks())
    }
}

/// The incarnation and counter by which a response is matched to its request.
struct Nonce<'a>(&'a (Incarnation, u64));

impl Display for Nonce<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let (incarnation, counter) = self.0;
        write!(f, "nonce={incarnation}/{counter}")
    }
}

/// An index with its batch, or with the batch's digest.
struct Indexed<'a, P>(Index, &'a P);

impl<P: Display> Display for Indexed<'_, P> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{}: {}", self.0, self.1)
    }
}

fn write_indexed_list(f: &mut Formatter<'_>, items: &[(Index, impl Display)]) -> Result {
    write_list(f, items.iter().map(|(index, item)| Indexed(*index, item)))
}

fn write_list(f: &mut Formatter<'_>, items: impl Iterator<Item = impl Display>) -> Result {
    f.write_str(" {")?;
    for (position, item) in items.enumerate() {
        write!(f, "{}{item}", if position == 0 { "" } else { ", " })?;
    }
    f.write_str("}")
}

impl Display for Hello {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "Hello {} nonce={} incarnation={}", self.node, self.directory_id, self.incarnation)?;
        write_option(f, "bootstrapped", self.bootstrapped.as_ref().map(|(cluster, _)| cluster))?;
        write_flag(f, "complete", self.is_bootstrap_complete)?;
        write_flag(f, "answer", self.wants_reply)
    }
}

impl<P: Display> Display for Promise<P> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "Promise {} covers={}..{} end={}", self.view, self.from, self.to, self.end)?;
        write!(f, " commit={} compacted={}", self.commit_index, self.compacted_through)?;
        match self.lost_through {
            Index::ZERO => {}
            Index::MAX => f.write_str(" loss")?,
            index => write!(f, " lost_through={index}")?,
        }
        write_list(f, self.entries.iter())
    }
}

impl<P: Display> Display for PromiseEntry<P> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{}:", self.index)?;
        match &self.accepted {
            Some((_, batch)) if self.committed => write!(f, " committed {batch}")?,
            Some((view, batch)) => write!(f, " {view} {batch}")?,
            None => {}
        }
        match self.omitted {
            Some((_, digest)) if self.committed => write!(f, " committed {digest} omitted")?,
            Some((view, digest)) => write!(f, " {view} {digest} omitted")?,
            None => {}
        }
        if let Some(Unknown { view, digest, committed }) = self.unknown {
            write!(f, " unknown {view} {digest}")?;
            write_flag(f, "committed", committed)?;
        }
        write_flag(f, "uncertain", !self.certain)
    }
}

impl Display for RequestKey {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            RequestKey::Tag(tag) => write!(f, "tag={tag}"),
            RequestKey::Write(session, sequence) => write!(f, "session={session} sequence={sequence}"),
        }
    }
}

impl Display for ClientRequest {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let tag = self.tag;
        match &self.body {
            Body::Hello => write!(f, "Hello tag={tag}"),
            Body::Members => write!(f, "Members tag={tag}"),
            Body::RequestOffer => write!(f, "RequestOffer tag={tag}"),
            Body::Register => write!(f, "Register tag={tag}"),
            Body::KeepAlive { session } => write!(f, "KeepAlive tag={tag} session={session}"),
            Body::Close { session } => write!(f, "Close tag={tag} session={session}"),
            Body::Write { session, sequence, acked, payload, .. } => {
                write!(f, "Write session={session} sequence={sequence} acked={acked} bytes={}", payload.len())
            }
            Body::Read { mode, payload } => {
                let name = match mode {
                    ReadMode::Leader => "Read",
                    ReadMode::Participant => "ParticipantRead",
                    ReadMode::Stale => "StaleRead",
                };
                write!(f, "{name} tag={tag} bytes={}", payload.len())
            }
            Body::Inquire { request } => write!(f, "Inquire {request}"),
            Body::Login(credentials) => write!(f, "Login user={:?}", credentials.user),
            Body::Watch { from, credit, payload } => {
                write!(f, "Watch tag={tag} from={from} credit={credit} bytes={}", payload.len())
            }
            Body::WatchCredit { credit } => write!(f, "WatchCredit tag={tag} credit={credit}"),
            Body::Unwatch => write!(f, "Unwatch tag={tag}"),
            Body::Admin(admin) => write!(f, "{admin} tag={tag}"),
            Body::Relay { to, request } => write!(f, "{request} at={to} tag={tag}"),
        }
    }
}

impl Display for Admin {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Admin::Status => f.write_str("Status"),
            Admin::Report => f.write_str("Report"),
            Admin::Membership => f.write_str("Membership"),
            Admin::ClusterQuery(topic) => write!(f, "ClusterQuery {topic:?}"),
            Admin::Transfer { to } => {
                f.write_str("Transfer")?;
                write_option(f, "to", *to)
            }
            Admin::ChangeMembers { change, force } => {
                let members: NodeSet = change.draft.members.iter().copied().filter(|id| id.0 < NodeId::LIMIT).collect();
                write!(f, "ChangeMembers epoch={} members={members}", change.epoch)?;
                write_flag(f, "force", *force)
            }
            Admin::Snapshot { above } => write!(f, "Snapshot above={above}"),
            Admin::SnapshotBlock { meta, number } => write!(f, "SnapshotBlock snapshot={} number={number}", meta.index),
        }
    }
}

impl<P: AsRef<[u8]>> Display for ClientResponse<P> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            ClientResponse::Welcome { tag, node, leader } => {
                write!(f, "Welcome tag={tag} node={node}")?;
                write_option(f, "leader", *leader)
            }
            ClientResponse::Registered { tag, session, ttl } => {
                write!(f, "Registered tag={tag} session={session} ttl={ttl}")
            }
            ClientResponse::Written { session, sequence, revision, payload } => {
                let bytes = payload.as_ref().len();
                write!(f, "Written session={session} sequence={sequence} revision={revision} bytes={bytes}")
            }
            ClientResponse::Progress { request, is_pending } => {
                write!(f, "Progress {request}")?;
                write_flag(f, "pending", *is_pending)
            }
            ClientResponse::Done { tag } => write!(f, "Done tag={tag}"),
            ClientResponse::ClusterQuery { tag, .. } => write!(f, "ClusterQuery tag={tag}"),
            ClientResponse::Membership { tag, membership } => {
                write!(f, "Membership tag={tag} epoch={}", membership.in_force.epoch)
            }
            ClientResponse::Read { tag, revision, payload } => {
                write!(f, "Read tag={tag} revision={revision} bytes={}", payload.as_ref().len())
            }
            ClientResponse::Rejected { request, rejection } => write!(f, "Rejected {request}: {rejection}"),
            ClientResponse::Status { tag, .. } => write!(f, "Status tag={tag}"),
            ClientResponse::Report { tag, .. } => write!(f, "Report tag={tag}"),
            ClientResponse::Events { tag, from, next, payload } => {
                write!(f, "Events tag={tag} from={from} next={next} bytes={}", payload.as_ref().len())
            }
            ClientResponse::Snapshot { tag, snapshot, written } => {
                write!(f, "Snapshot tag={tag}")?;
                match snapshot.as_deref() {
                    Some(DurableSnapshot { meta, revision }) => write!(f, " {} revision={revision}", meta.index),
                    None => write!(f, " written={written}"),
                }
            }
            ClientResponse::SnapshotBlock { tag, payload } => {
                write!(f, "SnapshotBlock tag={tag} bytes={}", payload.as_ref().len())
            }
            ClientResponse::Members { tag, node, cluster, members, .. } => {
                write!(f, "Members tag={tag} node={node}")?;
                write_option(f, "cluster", cluster.map(|cluster| cluster.id))?;
                members.iter().try_for_each(|(node, address)| write!(f, " {node}={address}"))
            }
        }
    }
}

impl Display for Fact {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Fact::Accepted { view, index, digest } => write!(f, "accepted {view} {index} {digest}"),
            Fact::Committed { index, digest } => write!(f, "committed {index} {digest}"),
            Fact::CommitIndex { index } => write!(f, "commit={index}"),
            Fact::Slot { ordinal, .. } => write!(f, "slot {ordinal}"),
            Fact::Identity(identity) => {
                write!(f, "incarnation={} promised={}", identity.incarnation, identity.promised)?;
                write_flag(f, "bootstrapped", identity.bootstrapped.is_some())
            }
            Fact::Snapshot(meta) => write!(f, "snapshot={}", meta.index),
        }
    }
}

impl Display for Extent {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        Display::fmt(&self.fact, f)
    }
}

impl Display for DiskAction {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            DiskAction::Create { file, size, .. } => write!(f, "create {file} bytes={size}"),
            DiskAction::Reuse { file, old, .. } => write!(f, "reuse {old} as {file}"),
            DiskAction::Write { file: file @ FileId::Snapshot(_), writes } => {
                let bytes: usize = writes.iter().map(|(_, bytes)| bytes.len()).sum();
                write!(f, "write {file} bytes={bytes}")
            }
            DiskAction::Write { file, writes } => {
                write!(f, "write {file}")?;
                write_list(f, extents(*file, writes).into_iter())
            }
            DiskAction::Remove { file } => write!(f, "remove {file}"),
            DiskAction::Read { file, offset, length, .. } => write!(f, "read {file} offset={offset} bytes={length}"),
        }
    }
}

impl Display for Output {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Output::Send { to, message } => write!(f, "-> {to} {message}"),
            Output::Reply { connection, response } => write!(f, "=> {connection} {response}"),
            Output::Close { connection, reason } => write!(f, "close {connection} {reason:?}"),
            Output::Disk { op, action } => write!(f, "{op} {action}"),
            Output::Event(node_event) => Display::fmt(node_event, f),
            Output::Fence(fault) => write!(f, "Fence: {fault}"),
            Output::Newcomer { peer, rejection: None, .. } => write!(f, "admit newcomer {peer}"),
            Output::Newcomer { peer, rejection: Some(rejection), .. } => write!(f, "-> newcomer {peer} {rejection}"),
            Output::Stopped => f.write_str("Stopped"),
        }
    }
}

impl Display for Input {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Input::Peer { from, message } => write!(f, "<- {from} {message}"),
            Input::Link { peer, up } => write!(f, "link {peer} {}", if *up { "up" } else { "down" }),
            Input::Client { connection, request } => write!(f, "<= {connection} {request}"),
            Input::FlowControl { connection, open } => {
                write!(f, "{connection} {}", if *open { "open" } else { "full" })
            }
            Input::ClientClosed { connection } => write!(f, "gone {connection}"),
            Input::Disk { op, result: DiskResult::Done } => write!(f, "{op} done"),
            Input::Disk { op, result: DiskResult::Failed(error) } => write!(f, "{op} failed: {error}"),
            Input::Disk { op, result: DiskResult::Read(bytes) } => write!(f, "{op} read bytes={}", bytes.len()),
            Input::Wake => f.write_str("wake"),
            Input::FileMissing { file } => write!(f, "{file} is missing"),
            Input::Shutdown => f.write_str("shutdown"),
            Input::Newcomer(hello) => write!(f, "newcomer {} incarnation={}", hello.node, hello.incarnation),
            Input::Quarantine(Some(reason)) => write!(f, "quarantine: {reason}"),
            Input::Quarantine(None) => f.write_str("end of quarantine"),
            Input::RevisionFloor(floor) => write!(f, "revision floor {floor}"),
            Input::EnableSuccessorSearch => f.write_str("enable the search for a successor"),
            Input::SuccessorSearchEnded { number } => write!(f, "end of search {number}"),
            Input::AcceptCopy => f.write_str("accept copy"),
            Input::Transferring { peer } => write!(f, "transferring {peer}"),
            Input::TimeOfDay { unix_ns } => write!(f, "time of day {unix_ns}"),
            Input::DiskBlocked { blocked } => {
                write!(f, "the disk {}", if *blocked { "blocks writes" } else { "accepts writes again" })
            }
        }
    }
}
