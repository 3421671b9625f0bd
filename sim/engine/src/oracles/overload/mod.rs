//! The overload oracles: an overloaded cluster slows down, but stays stable.
//!
//! | oracle | holds if |
//! | --- | --- |
//! | `stability` | load alone causes no election, and expires no session or lease that its owner refreshes |
//! | `goodput` | under steady overload, the goodput is at least half of the bottleneck's rate |
//! | `resumption` | service resumes within [`RESUME_TIMEOUTS`] election timeouts plus twice the backlog's drain time |
//! | `amplification` | a leader logs a large request once, and no link carries more than a few copies of the requests |
//! | `memory` | no send buffer overflows, and under steady overload a leader adds no writes to a long queue |
//!
//! Goodput counts only the writes that are executed before their clients time out. The *bottleneck* is the link, disk
//! or CPU that limits a leader's writes. Every *rate* is in bytes per second.
//!
//! These oracles apply to runs that have a `load` line, and whose links and disks have no random faults. After a fault
//! of the plan, the cluster gets time to settle. Then the rules on elections, goodput and queues hold again, even if a
//! minority stays down. All time limits are multiples of the election timeout, so the same limits hold if a scenario
//! scales its sizes and rates.

use super::{
    Event, Kind, Verdict,
    view::{Member, OperationRecord, Origin},
};
use crate::{
    oracle::{Oracle, Violation},
    rate::{bytes_transferred_in, lowest_rate, time_to_transfer},
    scenario::{Action, GATEWAY_REQUEST_TIMEOUT, Links, Order, Reach, Scenario, faults::Writes},
};
use iosdb_core::{
    Batch, Command, Digest, Index, Limits, Nanos, NodeEvent, NodeId, NodeSet, Sequence, SessionId, StepDown, Time,
    View,
    client::{ClientEvent, ClientInput, ClientOutput, EndpointId},
    message::{Admin, Body, PeerMessage, ReportedRole},
};
use iosdb_store::recipes::EndReason;
use std::collections::{BTreeMap, BTreeSet};

/// The cluster is sampled this many times in each election timeout.
const SAMPLES_PER_TIMEOUT: u64 = 4;
/// After a fault, a change of capacity or the start of a load, the cluster has this many election timeouts to settle.
const SETTLE_TIMEOUTS: u64 = 2;
/// Election timeouts over which goodput is measured. A queue with more work than that must not grow.
const MEASURED_TIMEOUTS: u64 = 8;
/// Without a backlog, service must resume within this many election timeouts: enough for a few election attempts.
const RESUME_TIMEOUTS: u64 = 10;
/// A client doubles its timeout for an address that does not respond, up to this multiple of `client_retry`.
const CONNECT_TIMEOUT_FACTOR: u64 = 8;
/// While a learner catches up, writes get the rate of the bottleneck divided by this number. See `Throttle` in
/// `core/node/src/replica/flow/request_queue.rs`.
const CATCH_UP_RATE_DIVISOR: u64 = 3;
/// The syncs of a journal for each segment: one for records, one for the seal, and two for the identity.
const SYNCS_PER_SEGMENT: u64 = 4;
/// The `amplification` oracle ignores frames and requests below this size: they may be resent any number of times.
const LARGE_FRAME_BYTES: u64 = iosdb_core::LARGE_PAYLOAD_BYTES as u64;
/// A link may carry each request this many times: in a proposal, in a fetch, and in a snapshot.
const COPIES_MAX: u64 = 3;

/// The state of the overload oracles.
#[derive(Debug, Default)]
pub struct Overload {
    /// Whether the oracles apply to this scenario.
    is_enabled: bool,
    next_sample_at: Time,
    has_load_begun: bool,
    /// Whether something other than load has disturbed the cluster: a fault has acted, or a throttled disk or link has
    /// caused an election.
    has_other_disturbance: bool,
    /// `Some` from a disturbance until the cluster has settled again.
    settling: Option<Settling>,
    /// The most recent view whose leader began to accept requests (`NodeEvent::WindowOpened`), and when that happened.
    leader_view: Option<(View, Time)>,
    /// When the capacity of a resource last changed.
    capacity_changed_at: Option<Time>,
    /// Until this time, heartbeats that waited on a throttled link may cause an election.
    heartbeats_late_until: Time,
    /// Until this time, send buffers may be full because a partition or a pause has kept them from draining.
    undrained_until: Time,
    /// The start time of each snapshot in progress.
    snapshots: BTreeMap<NodeId, Time>,
    load: LatestLoad,
    /// The bytes of all writes that `load` lines have offered.
    offered_bytes: u64,
    /// The bytes of the offered writes that have completed, with or without success.
    ended_bytes: u64,
    /// The bytes of the offered writes that a leader executed while their client still waited.
    goodput_bytes: u64,
    measurement: Option<Measurement>,
    /// The size of the leader's queue at the last two samples. A burst may span both.
    queued_bytes: [u64; 2],
    backlog: Backlog,
    /// The start time of the pending probe, if there is one. A probe is a write that tests whether service has resumed.
    probe_started_at: Option<Time>,
    needs_probe: bool,
    /// The connection attempt for which the client of the probes waits, if that client tries one address at a time.
    probe_connecting: Option<(EndpointId, Time)>,
    /// The requests that members have sent to each other, and their total size in bytes.
    requests: BTreeSet<(SessionId, Sequence)>,
    distinct_bytes: u64,
    /// The digests of the proposed batches.
    batches: BTreeSet<Digest>,
    /// The large requests of the proposed batches, each paired with the view whose leader put the request into a batch.
    logged_requests: BTreeSet<(View, (SessionId, Sequence))>,
    /// Bytes of large frames on each link between members.
    link_bytes: BTreeMap<(NodeId, NodeId), u64>,
    /// Bytes of large requests that clients have sent.
    client_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Settling {
    /// The highest index that was executed before the disturbance ended.
    index: Index,
    /// Since when a phase 2 quorum has followed a leader and has applied `index`.
    is_stable_since: Time,
}

/// The `load` line that began last.
#[derive(Clone, Copy, Debug, Default)]
struct LatestLoad {
    /// When this load and all earlier loads will have ended.
    end: Time,
    /// The offered bytes per second.
    rate: u64,
    /// The size of each written value.
    value_bytes: u64,
}

/// A goodput measurement over a period of uninterrupted overload.
#[derive(Debug)]
struct Measurement {
    /// The start time of the measurement.
    from: Time,
    /// `Overload::goodput_bytes` at that time.
    goodput_bytes: u64,
    /// The bytes that the bottleneck could have moved since `from`.
    capacity: u64,
    /// Bytes of snapshots that each disk has read or written since `from`.
    snapshots: BTreeMap<NodeId, u64>,
    /// The largest standing queue to which the leader has added more writes, in bytes.
    growing_queue_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Backlog {
    #[default]
    None,
    /// A load or a fault continues, or has just ended.
    Growing,
    /// The backlog drains, and service must be back to normal by `until`.
    Draining { since: Time, until: Time, bytes: u64 },
}

impl Overload {
    pub fn new(scenario: &Scenario) -> Self {
        let is_reliable = |links: &Links| {
            let reliable =
                Links { delay: links.delay, bandwidth: links.bandwidth, buffer: links.buffer, ..Links::default() };
            *links == reliable
        };
        let actions = || scenario.plan.iter().map(|line| &line.action);
        // Without a lasting bottleneck, `availability` bounds the recovery from other faults.
        let is_allowed = |action: &Action| {
            rate_without_faults(scenario) > 0
                || !is_disturbance(action)
                || matches!(action, Action::Crash(_) | Action::CrashAll(_))
        };
        let is_enabled = actions().any(|action| matches!(action, Action::Load(_)))
            && actions().all(is_allowed)
            && is_reliable(&scenario.network)
            && is_reliable(&scenario.client_network)
            && (scenario.disk.slow, scenario.order) == (0, Order::Independent)
            && scenario.overrides.is_empty()
            && !scenario.may_reject_puts()
            && !scenario.disk.has_unlimited_corruption
            && has_generous_limits(scenario);
        Self { is_enabled, ..Self::default() }
    }

    /// Records that a disk reads or writes bytes of a snapshot.
    fn observe_snapshot_bytes(&mut self, id: NodeId, bytes: u64) {
        if let Some(measurement) = &mut self.measurement {
            *measurement.snapshots.entry(id).or_default() += bytes;
        }
    }

    /// Records the requests of a batch that a member sends.
    fn observe_requests(&mut self, batch: &Batch) {
        for command in batch.commands() {
            if let Command::Request { session, sequence, payload, .. } = command
                && self.requests.insert((session, sequence))
            {
                // A small request occupies several times the size of its payload in a batch or in a snapshot.
                self.distinct_bytes += (payload.len() as u64).max(256);
            }
        }
    }

    /// Records a proposal. If the batch has a large request that the same leader already put into another batch,
    /// returns that request.
    fn observe_proposal(&mut self, batch: &Batch) -> Option<(SessionId, Sequence)> {
        let view = batch.timestamp().filter(|_| self.batches.insert(batch.digest()))?.view;
        self.observe_requests(batch);
        let mut large = batch.commands().filter_map(|command| match command {
            Command::Request { session, sequence, payload, .. } if payload.len() as u64 >= LARGE_FRAME_BYTES => {
                Some((session, sequence))
            }
            _ => None,
        });
        large.find(|request| !self.logged_requests.insert((view, *request)))
    }
}

/// Whether an action may cost the cluster its leader, or keep clients from it.
fn is_disturbance(action: &Action) -> bool {
    use Action::{Client, CloneMember, Disconnect, Load, Members, SetDate, Throttle};
    !matches!(action, Load(_) | Throttle(_) | Members(_) | Disconnect(_) | SetDate(_) | CloneMember(_) | Client { .. })
}

/// Whether an admin request causes a change of leader. That includes the removal of the leader, which first transfers
/// its leadership.
fn changes_leader(event: &Event<'_>, request: &Body) -> bool {
    match request {
        Body::Admin(Admin::Transfer { .. }) => true,
        Body::Admin(Admin::ChangeMembers { change, .. }) => {
            event.leader().is_some_and(|leader| !change.draft.members.contains(&leader))
        }
        _ => false,
    }
}

/// Whether the resources, rather than the settings, limit throughput. With a tiny window, queue or log, or with clients
/// that time out before a queue drains, no protocol could saturate a link.
fn has_generous_limits(Scenario { cluster, .. }: &Scenario) -> bool {
    let options = &cluster.options;
    cluster.window >= 8
        && options.limits == Limits::DEFAULT
        && options.queue_max >= 1024
        && options.length.min(options.length_bytes) >= 1 << 19
        && cluster.client_deadline.min(cluster.session_ttl) >= options.election_timeout.times(MEASURED_TIMEOUTS)
}

impl Overload {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Result<(), Violation> {
        if self.is_enabled && !event.scenario.cluster.quick_start {
            self.observe_connecting(event);
        }
        match event.kind {
            Kind::LoadBegan(writes) => self.observe_load(event, writes),
            Kind::RateChanged => self.observe_capacity_change(event),
            Kind::MemberExiting(_) => self.observe_disturbance(event),
            Kind::SnapshotOnDisk { id, bytes } => self.observe_snapshot_bytes(id, bytes),
            Kind::FrameBuffered { link, drained_at } => self.observe_send_buffer(event, link, drained_at),
            Kind::ProbeBegan => {
                self.probe_started_at = Some(event.now);
                self.needs_probe = false;
            }
            Kind::WaitEnded { position, is_done } => self.observe_completion(event, position, is_done),
            _ if !self.is_enabled => {}
            Kind::NodeEvent { id, node_event } => self.check_node_event(event, id, node_event)?,
            Kind::Sent { from, to, message, bytes } => self.check_traffic(event, from, to, message, bytes)?,
            Kind::RequestSent { to, bytes } => self.check_request(event, to, bytes)?,
            Kind::SendBufferOverflowed { link, queued_bytes, budget } => {
                self.observe_overflow(event, link, queued_bytes, budget)?
            }
            Kind::LoadSample { has_fault } => self.check_overload(event, has_fault)?,
            Kind::FaultBeganOrEnded(action) if is_disturbance(action) => self.observe_disturbance(event),
            Kind::MemberStarting(_) if self.has_other_disturbance => self.observe_disturbance(event),
            Kind::RequestReceived { request, .. } if changes_leader(event, &request.body) => {
                self.observe_disturbance(event)
            }
            // A session or lease may expire long after the fault that kept its owner from refreshing it.
            _ if self.has_other_disturbance => {}
            // A session or lease also expires when its user loses the permission for it. Only client 0, which is root,
            // is safe from that.
            Kind::ClientStepped { client: 1.., .. } | Kind::RecipeEnded { client: 1.., .. }
                if event.scenario.workload.users => {}
            Kind::ClientStepped { client, outputs } if outputs.iter().any(gives_up_session) => {
                self.check_stability(event, || format!("the session of c{client}"))?
            }
            // Losing a lease can be a violation only if the scenario sets the TTL. Otherwise the TTL is random,
            // and might be shorter than any round trip.
            Kind::RecipeEnded { client, end: EndReason::Lost } if event.scenario.workload.lease > Nanos::ZERO => {
                self.check_stability(event, || format!("the lease of c{client}"))?
            }
            _ => {}
        }
        Ok(())
    }

    fn is_active(&self, event: &Event<'_>) -> bool {
        self.is_enabled && event.is_safety_phase
    }

    // ---- Observations.

    /// Records the start of a load.
    fn observe_load(&mut self, event: &Event<'_>, Writes { writes, value, over }: Writes) {
        let rate = (u128::from(writes) * u128::from(value) * 1_000_000_000).checked_div(over.0.into());
        let end = self.load.end.max(event.now + over);
        self.load = LatestLoad { end, rate: rate.unwrap_or(0) as u64, value_bytes: value.into() };
        self.offered_bytes += u64::from(writes) * u64::from(value);
        self.has_load_begun = true;
        self.backlog = Backlog::Growing;
    }

    /// Records that the capacity of a resource has changed.
    fn observe_capacity_change(&mut self, event: &Event<'_>) {
        self.measurement = None;
        self.backlog = Backlog::Growing;
        self.capacity_changed_at = Some(event.now);
    }

    fn observe_disturbance(&mut self, event: &Event<'_>) {
        self.has_other_disturbance = true;
        let index = event.members().map(|member| event.applied(member.id)).max().unwrap_or_default();
        self.settling = Some(Settling { index, is_stable_since: event.now });
        self.observe_capacity_change(event);
    }

    fn observe_settling(&mut self, event: &Event<'_>) {
        let Some(Settling { index, is_stable_since: works_since }) = &mut self.settling else { return };
        let has_caught_up_quorum = |leader: NodeId| {
            let followers = event.members().filter_map(|member| Some(member.node?.status()));
            let ready = followers
                .filter(|status| (status.node == leader || status.leader == Some(leader)) && status.applied >= *index)
                .map(|status| status.node);
            event
                .cluster
                .node(leader)
                .is_some_and(|node| node.configuration().quorums().has_phase2_quorum(ready.collect()))
        };
        if !event.leader().is_some_and(has_caught_up_quorum) {
            *works_since = event.now;
        } else if event.now.since(*works_since) >= event.election_timeouts(SETTLE_TIMEOUTS) {
            self.settling = None;
        }
    }

    /// Records when the send buffer of a link will be empty. Just after a link is throttled, the sender's flow control
    /// still assumes the earlier bandwidth. So the sender may fill the buffer, and heartbeats must wait behind those
    /// bytes. An election that results from such a delay is not a violation.
    fn observe_send_buffer(&mut self, event: &Event<'_>, (from, to): (u8, u8), drained_at: Time) {
        let is_throttled = |member: u8| event.member(NodeId(member)).link_throttle > 0;
        if drained_at.since(event.now) > Nanos(event.election_timeouts(1).0 / 2)
            && from.max(to) < event.scenario.cluster.nodes
            && (is_throttled(from) || is_throttled(to))
        {
            self.heartbeats_late_until = self.heartbeats_late_until.max(drained_at + event.election_timeouts(1));
        }
    }

    #[inline(always)]
    fn observe_connecting(&mut self, event: &Event<'_>) {
        match event.kind {
            Kind::ClientStepBegins {
                client: 0,
                input: ClientInput::Connected { endpoint } | ClientInput::Disconnected { endpoint },
            } => self.end_connecting(*endpoint),
            Kind::ClientStepped { client: 0, outputs } => {
                for output in outputs {
                    match *output {
                        ClientOutput::Connect { endpoint } => self.probe_connecting = Some((endpoint, event.now)),
                        ClientOutput::Disconnect { endpoint } => self.end_connecting(endpoint),
                        _ => {}
                    }
                }
            }
            Kind::ClientRestarted(0) => self.probe_connecting = None,
            _ => {}
        }
    }

    fn end_connecting(&mut self, endpoint: EndpointId) {
        self.probe_connecting.take_if(|(pending, _)| *pending == endpoint);
    }

    /// Moves the deadline for resumption by `interval` if the probe cannot have reached the cluster in that time.
    ///
    /// With `quick_start=off`, a client is configured to try one address at a time. A machine without power does not
    /// reject a connection, so the client must wait there for its whole timeout, which does not depend on the election
    /// timeout. This oracle blamed the cluster for that wait in seed 8823877. A default client tries the other
    /// addresses meanwhile, and gets no extra time. Nor does a client that exceeds its timeout.
    fn allow_for_connecting(&mut self, event: &Event<'_>, interval: Nanos) {
        let timeout_max = event.scenario.cluster.client_retry.times(CONNECT_TIMEOUT_FACTOR);
        if let Backlog::Draining { until, .. } = &mut self.backlog
            && let Some((_, since)) = self.probe_connecting
            && (interval..=timeout_max).contains(&event.now.since(since))
        {
            *until = *until + interval;
        }
    }

    /// Records the completion of a probe, or of an operation from a `load` line.
    fn observe_completion(&mut self, event: &Event<'_>, position: usize, succeeded: bool) {
        let OperationRecord { origin, request, .. } = &event.cluster.records()[position];
        if *origin == Origin::Load {
            self.ended_bytes += request.len() as u64;
        } else if *origin == Origin::Probe
            && let Some(began) = self.probe_started_at.take()
            && let Backlog::Draining { since, .. } = self.backlog
            && succeeded
            && began >= since
            && event.now.since(began) <= event.election_timeouts(1)
            && self.ended_bytes >= self.offered_bytes
        {
            event.count_check(Oracle::Resumption);
            self.backlog = Backlog::None;
        }
    }

    // ---- Stability.

    /// Whether load is the only possible disturbance: a load has begun, a leader was elected, and faults have settled.
    fn is_load_the_only_disturbance(&self, event: &Event<'_>) -> bool {
        let Overload { has_load_begun, settling, leader_view, .. } = self;
        self.is_active(event) && *has_load_begun && settling.is_none() && leader_view.is_some()
    }

    fn check_node_event(&mut self, event: &Event<'_>, id: NodeId, node_event: &NodeEvent) -> Verdict {
        match node_event {
            NodeEvent::Executed { session, sequence, .. } if event.member(id).led_view.is_some() => {
                let write = event.cluster.pending_load_write((*session, *sequence));
                self.goodput_bytes += write.map_or(0, |write| write.request.len() as u64);
            }
            // A new leader has to estimate the rate again, so the measurement restarts.
            NodeEvent::WindowOpened { view, .. } => {
                self.leader_view = Some((*view, event.now));
                self.measurement = None;
            }
            NodeEvent::SnapshotBegun { .. } => {
                self.snapshots.insert(id, event.now);
            }
            NodeEvent::SnapshotTaken { .. } => self.snapshots.retain(|member, _| *member != id),
            // Not a violation: a leader with a throttled disk steps down in favour of a member with a faster disk.
            NodeEvent::SteppedDown { reason: StepDown::DiskStalled, .. } if self.is_disk_behind(event, id) => {
                self.observe_disturbance(event);
            }
            NodeEvent::Candidate { .. } | NodeEvent::SteppedDown { reason: StepDown::NoQuorum, .. }
                if event.now < self.heartbeats_late_until =>
            {
                self.observe_disturbance(event);
            }
            NodeEvent::Candidate { view }
            | NodeEvent::SteppedDown { view, reason: StepDown::NoQuorum | StepDown::DiskStalled } => {
                self.check_election(event, id, node_event, *view)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn check_election(&self, event: &Event<'_>, id: NodeId, node_event: &NodeEvent, view: View) -> Verdict {
        // Two kinds of election are not violations: the first election of a new epoch, and an election that a
        // competing candidate starts within one election timeout after a leader began to accept requests.
        let is_settled = |(leader_view, opened_at): (View, Time)| {
            leader_view.epoch() == view.epoch() && opened_at + event.election_timeouts(1) < event.now
        };
        if self.leader_view.is_some_and(is_settled) {
            self.check_stability(event, || format!("its leader ({id} reports \"{node_event}\")"))?;
        }
        Ok(())
    }

    /// Whether a member's disk is throttled, or still has work left from an earlier throttle: queued operations, or an
    /// unfinished snapshot.
    fn is_disk_behind(&self, event: &Event<'_>, id: NodeId) -> bool {
        let Overload { capacity_changed_at, snapshots, .. } = self;
        let has_leftover_work = |changed_at| {
            event.now < changed_at + event.election_timeouts(SETTLE_TIMEOUTS)
                || snapshots.get(&id).is_some_and(|began| *began < changed_at)
        };
        event.member(id).disk_throttle > 0 || capacity_changed_at.is_some_and(has_leftover_work)
    }

    /// Reports the loss of a leader, session or lease as a violation, if load is the only disturbance.
    fn check_stability(&self, event: &Event<'_>, describe_loss: impl FnOnce() -> String) -> Verdict {
        if self.is_load_the_only_disturbance(event) {
            return event
                .violation(Oracle::Stability, format!("under load alone, the cluster loses {}", describe_loss()));
        }
        Ok(())
    }

    // ---- Amplification.

    /// Checks the amplification rules when a member sends a message to another member.
    fn check_traffic(
        &mut self,
        event: &Event<'_>,
        from: NodeId,
        to: NodeId,
        message: &PeerMessage,
        bytes: u64,
    ) -> Verdict {
        if !self.is_active(event) {
            return Ok(());
        }
        match message {
            PeerMessage::Accept { batch, .. } | PeerMessage::Delegate { batch, .. } => {
                // Runs with users are exempt, because the log does not remember a request that was denied, or a copy
                // that another user has sent.
                if let Some((session, sequence)) = self.observe_proposal(batch)
                    && !event.scenario.workload.users
                {
                    let text = format!("one leader puts request {sequence} of session {session} into the log twice");
                    return event.violation(Oracle::Amplification, text);
                }
            }
            // These forwards do not count, because clients repeat their requests until the follower notices that its
            // leader is gone. `check_request` makes the same exception.
            PeerMessage::Forward { .. } if event.member(to).led_view.is_none() => return Ok(()),
            PeerMessage::Forward { batch, .. } => self.observe_requests(batch),
            // A thrifty leader sends a batch only to a phase 2 quorum. If the leader is such a quorum by itself, it
            // sends no `Accept`, and the requests first appear in `Entries`.
            PeerMessage::Entries { entries, .. } => {
                entries.iter().for_each(|(_, batch)| self.observe_requests(batch));
            }
            _ => {}
        }
        if bytes < LARGE_FRAME_BYTES {
            return Ok(());
        }
        event.count_check(Oracle::Amplification);
        let link_bytes = self.link_bytes.entry((from, to)).or_default();
        *link_bytes += bytes;
        // If a leader is a quorum by itself, an executed request might cross the link only inside a snapshot.
        // `distinct_bytes` does not count such requests, so the goodput is used if it is larger.
        let link_bytes = *link_bytes;
        let distinct_bytes = self.distinct_bytes.max(self.goodput_bytes);
        if link_bytes > COPIES_MAX * (distinct_bytes + 4 * LARGE_FRAME_BYTES) {
            let text =
                format!("{from} has sent {to} {link_bytes} bytes for {distinct_bytes} bytes of distinct requests");
            return event.violation(Oracle::Amplification, text);
        }
        Ok(())
    }

    /// If a client's request is large, adds its size to `client_bytes`, and checks that total against a limit. The
    /// limit allows a client to try each member, and to try each again after a rejection. A request to a member that
    /// knows no leader does not count: clients repeat such a request as long as the election takes, and the `client`
    /// oracle checks their backoff.
    fn check_request(&mut self, event: &Event<'_>, to: NodeId, bytes: u64) -> Verdict {
        if self.is_active(event) && bytes >= LARGE_FRAME_BYTES && self.has_leader(event, to) {
            self.client_bytes += bytes;
            let Overload { client_bytes, offered_bytes, has_other_disturbance, .. } = *self;
            if !has_other_disturbance
                && u64::from(event.scenario.workload.value) < LARGE_FRAME_BYTES / 8
                && client_bytes > 2 * COPIES_MAX * offered_bytes
            {
                let text =
                    format!("clients have sent {client_bytes} bytes for {offered_bytes} bytes of distinct requests");
                return event.violation(Oracle::Amplification, text);
            }
        }
        Ok(())
    }

    /// Whether a member knows of a leader, and that leader has not stepped down.
    fn has_leader(&self, event: &Event<'_>, id: NodeId) -> bool {
        let leader = event.cluster.node(id).and_then(|node| node.status().leader);
        leader.is_some_and(|leader| event.member(leader).led_view.is_some())
    }

    // ---- Memory.

    /// Checks a frame that does not fit into the send buffer of a link. On a link between members, such an
    /// overflow violates the `memory` oracle, unless a fault keeps the buffer from draining.
    fn observe_overflow(&mut self, event: &Event<'_>, (from, to): (u8, u8), queued_bytes: u64, budget: u64) -> Verdict {
        if self.is_active(event) && event.now >= self.undrained_until && from.max(to) < event.scenario.cluster.nodes {
            let text = format!("n{from} buffers {queued_bytes} bytes for n{to}; the limit is {budget}");
            return event.violation(Oracle::Memory, text);
        }
        Ok(())
    }

    fn check_queue(&mut self, event: &Event<'_>, leader: NodeId, queued_bytes: u64, rate: u64) -> Verdict {
        event.count_check(Oracle::Memory);
        let budget = bytes_transferred_in(event.election_timeouts(MEASURED_TIMEOUTS), rate) + self.load.value_bytes;
        if queued_bytes > budget {
            let text = format!("{leader} admits writes to a queue of {queued_bytes} bytes; its budget is {budget}");
            return event.violation(Oracle::Memory, text);
        }
        Ok(())
    }

    // ---- Goodput and resumption.

    #[inline]
    pub fn is_sample_due(&self, now: Time) -> bool {
        self.is_enabled && self.has_load_begun && now >= self.next_sample_at
    }

    /// Whether a client should now begin a write that shows whether service has resumed.
    pub fn needs_probe(&self) -> bool {
        self.needs_probe
    }

    fn check_overload(&mut self, event: &Event<'_>, has_fault: bool) -> Verdict {
        let is_hindered = |member: Member<'_>| match member.node.map(|node| node.status()) {
            Some(status) => status.log_incomplete || status.unreadable_entries > 0,
            // A member that is down counts as a disturbance if clients may know only its address.
            None => event.scenario.cluster.reach != Reach::All,
        };
        if has_fault {
            self.undrained_until = event.now + event.election_timeouts(1);
        }
        if has_fault || event.members().any(is_hindered) {
            self.observe_disturbance(event);
        }
        self.observe_settling(event);
        let interval = Nanos(event.election_timeouts(1).0 / SAMPLES_PER_TIMEOUT);
        self.next_sample_at = self.next_sample_at.max(event.now - interval) + interval;
        event.count_check(Oracle::Stability);
        self.check_goodput(event, interval)?;
        self.allow_for_connecting(event, interval);
        self.check_resumption(event)
    }

    /// The rate in bytes per second at which the fastest phase 2 quorum accepts a leader's writes; zero if nothing
    /// limits it.
    fn bottleneck_rate(&self, event: &Event<'_>, leader: NodeId) -> u64 {
        let cpu_rate = event.scenario.processor.throughput;
        let rate_of = |id: NodeId| {
            let link_rate = if id == leader { 0 } else { bandwidth(event, leader, id) };
            lowest_rate([link_rate, throughput(event, id), throughput(event, leader), cpu_rate, u64::MAX])
        };
        let Some(node) = event.cluster.node(leader) else { return 0 };
        let members = || {
            node.configuration()
                .members()
                .iter()
                .copied()
                .filter(|id| event.member(*id).node.is_some_and(|node| node.votes()))
        };
        let has_quorum = |rate: &u64| {
            let fast: NodeSet = members().filter(|id| rate_of(*id) >= *rate).collect();
            node.configuration().quorums().has_phase2_quorum(fast)
        };
        // A client of etcd cannot follow a referral, so its writes may have to pass through the slowest member.
        let rates = members().map(rate_of);
        let rate = if has_load_at_gateways(event.scenario) { rates.min() } else { rates.filter(has_quorum).max() };
        rate.filter(|rate| *rate < u64::MAX).unwrap_or(0)
    }

    fn check_goodput(&mut self, event: &Event<'_>, interval: Nanos) -> Verdict {
        let now = event.now;
        let LatestLoad { end, rate: load_rate, value_bytes } = self.load;
        let goodput_bytes = self.goodput_bytes;
        let leader = event.leader().filter(|_| self.is_load_the_only_disturbance(event) && now < end);
        // With authentication, an unknown part of the load is denied.
        let leader =
            leader.filter(|_| !event.scenario.workload.users || !event.model().model.state().users.status.is_enabled);
        let leader_and_rate = leader.map(|leader| (leader, self.bottleneck_rate(event, leader)));
        let Some((leader, rate)) = leader_and_rate.filter(|(_, rate)| (1..=load_rate).contains(rate)) else {
            self.measurement = None;
            return Ok(());
        };
        let node = event.cluster.node(leader);
        let queued_bytes = node.map_or(0, |node| node.queued_bytes() as u64);
        let has_learner = node.is_some_and(|node| !node.membership().learners.is_empty());
        let [older, previous] = self.queued_bytes;
        self.queued_bytes = [previous, queued_bytes];
        let ramp_time = event.election_timeouts(SETTLE_TIMEOUTS);
        let measured_time = event.election_timeouts(MEASURED_TIMEOUTS);
        let disk_rate = throughput(event, leader);
        let starting_at =
            |from| Measurement { from, goodput_bytes, capacity: 0, snapshots: BTreeMap::new(), growing_queue_bytes: 0 };
        let measurement = self.measurement.get_or_insert_with(|| starting_at(now + ramp_time));
        if now <= measurement.from {
            *measurement = starting_at(measurement.from);
            return Ok(());
        }
        let usable_rate = lowest_rate([rate, segment_rate(event.scenario)]);
        measurement.capacity +=
            bytes_transferred_in(interval, usable_rate) / if has_learner { CATCH_UP_RATE_DIVISOR } else { 1 };
        if queued_bytes > previous + value_bytes {
            measurement.growing_queue_bytes = measurement.growing_queue_bytes.max(older.min(previous));
        }
        if now < measurement.from + measured_time {
            return Ok(());
        }
        // Snapshots use part of a disk's throughput.
        let snapshot_bytes = measurement.snapshots.values().max().copied().unwrap_or(0);
        let disk_capacity = if disk_rate == 0 {
            u64::MAX
        } else {
            bytes_transferred_in(measured_time, disk_rate).saturating_sub(snapshot_bytes)
        };
        let capacity = measurement.capacity.min(disk_capacity);
        let executed_bytes = goodput_bytes - measurement.goodput_bytes;
        let growing_queue_bytes = measurement.growing_queue_bytes;
        *measurement = starting_at(now);
        event.count_check(Oracle::Goodput);
        if 2 * (executed_bytes + value_bytes) < capacity {
            let text = format!(
                "goodput was {executed_bytes} bytes in {measured_time} of overload; the capacity was {capacity}"
            );
            return event.violation(Oracle::Goodput, text);
        }
        // With delegates, a leader uses several links, so its measured rate may exceed the bottleneck.
        self.check_queue(event, leader, growing_queue_bytes, rate.max(executed_bytes * 1_000_000_000 / measured_time.0))
    }

    fn check_resumption(&mut self, event: &Event<'_>) -> Verdict {
        let now = event.now;
        let is_throttled = event.members().any(|member| member.link_throttle + member.disk_throttle > 0);
        let running: NodeSet = event
            .members()
            .filter(|member| {
                member.node.is_some_and(|node| node.votes() && node.status().role != ReportedRole::Bootstrapping)
            })
            .map(|member| member.id)
            .collect();
        let quorums = event.availability().latest_configuration().quorums();
        let can_serve = quorums.has_phase1_quorum(running) && quorums.has_phase2_quorum(running);
        match self.backlog {
            Backlog::Growing if now >= self.load.end && !is_throttled && can_serve => {
                let (bytes, drain_time) = self.backlog(event);
                let until = now + event.election_timeouts(RESUME_TIMEOUTS) + drain_time.times(2);
                self.backlog = Backlog::Draining { since: now, until, bytes };
            }
            Backlog::Draining { since, until, bytes } if now > until => {
                let waited = now.since(since);
                let text = format!("service has not resumed {waited} after a backlog of {bytes} bytes stopped growing");
                return event.violation(Oracle::Resumption, text);
            }
            Backlog::Draining { .. } => self.needs_probe = self.probe_started_at.is_none(),
            Backlog::None | Backlog::Growing => {}
        }
        Ok(())
    }

    /// The size of the backlog in bytes, and the time in which the bottleneck drains it. Writes that have timed out do
    /// not count. Until a fault has settled, the executed writes count too: the quorum may need a lagging member, which
    /// must first receive all these writes as entries or as a snapshot.
    fn backlog(&self, event: &Event<'_>) -> (u64, Nanos) {
        let rate = rate_without_faults(event.scenario);
        let deadline = event.scenario.cluster.client_deadline;
        // A gateway has a timeout of its own, and continues a write whose client has disconnected.
        let has_gateways = has_load_at_gateways(event.scenario);
        let deadline = if has_gateways { deadline.max(GATEWAY_REQUEST_TIMEOUT) } else { deadline };
        let Overload { offered_bytes, ended_bytes, goodput_bytes, settling, .. } = *self;
        let ended_bytes = if has_gateways { goodput_bytes } else { ended_bytes };
        let waiting_bytes = offered_bytes.saturating_sub(ended_bytes);
        let catch_up_bytes = if settling.is_some() { goodput_bytes } else { 0 };
        (
            waiting_bytes + catch_up_bytes,
            time_to_transfer(waiting_bytes, rate).min(deadline) + time_to_transfer(catch_up_bytes, rate),
        )
    }

    /// Whether bytes might be queued somewhere. If so, the bounds of the availability oracle do not apply.
    pub fn has_backlog(&self, scenario: &Scenario) -> bool {
        rate_without_faults(scenario) > 0 && self.has_load_begun && self.backlog != Backlog::None
    }
}

/// The lowest rate limit that the scenario sets for members, ignoring faults; in bytes per second.
fn rate_without_faults(scenario: &Scenario) -> u64 {
    let Scenario { network, disk, processor, .. } = scenario;
    lowest_rate([network.bandwidth, disk.throughput, processor.throughput])
}

/// The rate at which a journal fills segments if only its syncs take time; zero if they take none. A segment is at
/// least half full. This is the bottleneck only if segments are far smaller than those of a real member, as with the
/// default of 64 KiB, values of 50 kB and syncs of 5 ms.
fn segment_rate(Scenario { cluster, disk, .. }: &Scenario) -> u64 {
    let bytes = cluster.options.journal.segment_bytes / 2;
    (bytes * Nanos::secs(1).0).checked_div(disk.latency.1.times(SYNCS_PER_SEGMENT).0).unwrap_or(0)
}

/// The first client sends no load, so one client of etcd is not enough.
fn has_load_at_gateways(scenario: &Scenario) -> bool {
    scenario.workload.etcd.clients > 1
}

/// The bandwidth of a link between two members in bytes per second; zero if it is unlimited.
fn bandwidth(event: &Event<'_>, from: NodeId, to: NodeId) -> u64 {
    lowest_rate([event.scenario.network.bandwidth, event.member(from).link_throttle, event.member(to).link_throttle])
}

/// The throughput of a member's disk in bytes per second; zero if it is unlimited.
fn throughput(event: &Event<'_>, id: NodeId) -> u64 {
    lowest_rate([event.scenario.disk.throughput, event.member(id).disk_throttle])
}

fn gives_up_session(output: &ClientOutput) -> bool {
    matches!(output, ClientOutput::Event(ClientEvent::GaveUpSession { .. }))
}

#[cfg(test)]
mod tests;
