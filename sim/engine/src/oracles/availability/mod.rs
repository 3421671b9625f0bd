//! The availability oracle: a healthy part of the cluster must serve clients while faults continue elsewhere.
//!
//! A *healthy set* is a set of members that contains a quorum of each phase. Each of these members runs on working
//! hardware with a complete log, and every link among them delivers in time. An event that breaks these conditions for
//! a member or a link is a *disturbance*. Faults of other members do not count. A new epoch disturbs every member, and
//! a member remains disturbed until it has entered that epoch and has a vote in it. A leadership transfer to a member
//! with a preferred role disturbs every member too, which allows one election; the oracle `roles` limits the number of
//! such transfers. While nothing disturbs a healthy set, these rules hold:
//!
//! | rule | within |
//! | --- | --- |
//! | a member leads, and a phase 2 quorum follows it | [`Availability::election_bound`] |
//! | if the leader is in the set, the whole set follows it | the same bound |
//! | if the leader is in the set, no member of the set keeps rejecting requests as unavailable | the same bound |
//! | if the leader is in the set, each of its members responds to every request | [`Availability::response_bound`] |
//! | a leader outside the set responds to every request, or is replaced and rejects it | the sum of both bounds |
//!
//! *Unavailable* means that there is no leader, no capacity or no usable disk. One more rule holds even without a
//! healthy set: every member except a leader serves or rejects each request within the response bound. Only a leader
//! may wait for other members. A command may also wait behind a bulk transfer, for a bounded time. However, this
//! exception does not apply to a member that already knows that it is far behind: other members could serve the client,
//! so it must not accept the command and keep the client waiting. Only renewals of leases and sessions may still wait.
//!
//! `docs/reference/faults.md` states these bounds and their conditions as the guarantee "Slow is not dead". A run
//! checks the guarantee for fast members, and also for the longest delays of its scenario ([`Tolerance`]).

use super::{Event, Kind, Verdict, view::is_gateway};
use crate::{
    coverage::sometimes,
    describe::format_for_violation,
    oracle::{Oracle, Violation},
    rate::limits_resources,
    scenario::{Action, Scenario, faults::Component},
    system_under_test::AnyService,
};
use iosdb_core::{
    Batch, Configuration, ConnectionId, Delegate, Digest, DiskError, DiskResult, Epoch, Index, Input,
    LARGE_PAYLOAD_BYTES, Nanos, Node, NodeEvent, NodeId, NodeSet, Options, SYNTHETIC_FEATURE_LEVEL, Time, View,
    journal::DISK_FULL_RETRY_INTERVAL,
    message::{
        Admin, Body, ClientRequest, ClientResponse, LinkRejection, PeerMessage, ReadMode, Rejection, ReportedRole,
        RequestKey, Status,
    },
    service::Costs,
};
use std::collections::BTreeSet;

/// A message or disk operation is timely if it takes at most the election timeout divided by this number. The usual
/// delays of generated scenarios are shorter.
const TIMELY_DIVISOR: u64 = 8;
/// By default, a leader resends at most this many proposals per retry interval, which lasts two heartbeats.
const RESEND_MAX: u64 = 16;
/// During a bulk transfer, a command may remain without a response for this many times [`Tolerance::step`] after its
/// client's deadline.
const BULK_WAIT_STEPS: u64 = 32;
/// A member is far behind if it has not applied an index this many of its timeouts after learning that it is committed.
/// A member that lags by four timeouts rejects writes, and it may need twice that time to notice its lag.
const FAR_BEHIND_TIMEOUTS: u64 = 9;
/// The cluster is checked this many times in each election timeout.
const CHECKS_PER_TIMEOUT: u64 = 4;

/// The longest message and sync delays that do not count as disturbances. `docs/reference/faults.md` calls them `d` and
/// `s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tolerance {
    message: Nanos,
    sync: Nanos,
    /// The longest tolerated pause of a process. A pause adds to both of the other delays.
    pause: Nanos,
    /// The unit of all bounds, which `docs/reference/faults.md` calls `t`.
    pub step: Nanos,
}

impl Tolerance {
    fn new(scenario: &Scenario, message: Nanos, sync: Nanos, pause: Nanos) -> Self {
        let timeout = scenario.cluster.options.election_timeout;
        // The guarantee only covers delays up to a little more than these limits, so longer ones count as disturbances.
        let clamp = |delay: Nanos, timeouts| delay.clamp(Nanos(timeout.0 / TIMELY_DIVISOR), timeout.times(timeouts));
        let message = clamp(message, 3);
        let sync = clamp(sync, 11);
        let pause = pause.min(timeout.times(2));
        Self { message, sync, pause, step: timeout.max((message + pause + sync + pause).times(4)) }
    }

    /// Tolerates only the delays of a fast network and fast disks (see [`TIMELY_DIVISOR`]).
    fn fast(scenario: &Scenario) -> Self {
        Self::new(scenario, Nanos::ZERO, Nanos::ZERO, Nanos::ZERO)
    }

    /// Tolerates the long-lasting delays of a scenario: slow links, slow disks and repeated pauses.
    pub fn slow(scenario: &Scenario) -> Self {
        let mut link_delay = Nanos::ZERO;
        let mut disk_delay = Nanos::ZERO;
        let mut pause = Nanos::ZERO;
        for line in &scenario.plan {
            match &line.action {
                Action::SlowDown(slowdown) if slowdown.component == Component::Links => {
                    link_delay = link_delay.max(slowdown.delay)
                }
                Action::SlowDown(slowdown) => disk_delay = disk_delay.max(slowdown.delay),
                Action::Pause(fault) if fault.fault_duration.flap.is_some() => {
                    pause = pause.max(fault.fault_duration.time.unwrap_or_default())
                }
                _ => {}
            }
        }
        let (distance, sync) = scenario.sites.longest_distance_and_sync();
        let message = scenario.network.delay.1 + distance + link_delay.times(2);
        Self::new(scenario, message, scenario.disk.latency.1.max(sync) + disk_delay, pause)
    }
}

/// The oracle's state: the disturbances of a run, and the requests that wait for a response.
#[derive(Debug)]
pub struct Availability {
    tolerance: Tolerance,
    /// When the cluster is checked next.
    next_check_at: Time,
    has_limited_resources: bool,
    /// The digests of the large batches that members have received.
    large_batches: BTreeSet<Digest>,
    /// The latest epoch that a member has entered, and its configuration.
    latest_epoch: (Epoch, Configuration),
    /// Whether a leader may propose a whole window of no-ops at once. A leader does so to end an epoch, or to let a
    /// member repair an incomplete log.
    may_fill_window: bool,
    /// When a member last responded to a command with its result.
    command_served_at: Time,
    /// The number of members.
    member_count: usize,
    /// For each ordered pair of members: when the latest disturbance of their link ends. The diagonal (a member
    /// paired with itself) records the disturbances of the members themselves.
    disturbed_until: Vec<Time>,
    /// The most recent leader with a phase 2 quorum of followers, and when a check last saw that leader with such a
    /// quorum, or when a fault last halted a leader.
    last_leader: (Option<NodeId>, Time),
    /// When a check last found no such leader in the healthy set. The response bound is measured from this time.
    leaderless_at: Time,
    members: Vec<MemberActivity>,
}

/// Tracks how one member serves its clients.
#[derive(Clone, Debug, Default)]
struct MemberActivity {
    /// When the member last followed a leader that had a quorum.
    last_followed_at: Time,
    /// When the member last led.
    last_led_at: Time,
    paused_at: Time,
    /// The longest timeout that the member has reported while requests were waiting.
    timeout: Nanos,
    /// When the member last sent or received bulk data.
    last_transfer_at: Time,
    /// Whether the member is writing a snapshot of its own state.
    is_taking_snapshot: bool,
    /// When the running node retries an operation that found no space, on the member's own clock.
    disk_retry_at: Option<Time>,
    /// A committed index that the member has yet to apply, and the time on its clock from which it is far behind.
    unapplied: Option<(Index, Time)>,
    is_far_behind: bool,
    /// Requests that have not received a response yet.
    waiting: Vec<PendingRequest>,
    /// Whether the member has served a request since the cluster was last checked.
    has_served: bool,
    /// For each [`RequestKind`]: the rejections since the member last served such a request.
    rejections: [Option<RejectionStreak>; 2],
}

#[derive(Clone, Copy, Debug)]
struct PendingRequest {
    connection: ConnectionId,
    key: RequestKey,
    kind: Option<RequestKind>,
    /// True for commands, and for `RequestOffer`: a member that cannot offer a session registers one.
    may_wait_for_bulk: bool,
    since: Time,
    /// The number of requests that were waiting in the whole cluster when this one arrived.
    requests_ahead: usize,
}

/// Consecutive rejections with no long pause between them.
#[derive(Clone, Copy, Debug)]
struct RejectionStreak {
    first: Time,
    last: Time,
}

/// The kinds of request that need a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RequestKind {
    Command,
    Read,
}

impl RequestKind {
    fn of(request: &ClientRequest) -> Option<Self> {
        match request.body {
            Body::Register | Body::Write { .. } | Body::KeepAlive { .. } | Body::Close { .. } => {
                Some(RequestKind::Command)
            }
            Body::Read { mode: ReadMode::Leader, .. } | Body::Read { mode: ReadMode::Participant, .. } => {
                Some(RequestKind::Read)
            }
            _ => None,
        }
    }
}

impl Availability {
    pub fn new(scenario: &Scenario) -> Self {
        let nodes = usize::from(scenario.cluster.nodes);
        Self {
            tolerance: Tolerance::fast(scenario),
            next_check_at: Time::ZERO,
            has_limited_resources: limits_resources(scenario),
            large_batches: BTreeSet::new(),
            latest_epoch: (Epoch::ZERO, scenario.cluster.configuration().expect("the scenario has been checked")),
            may_fill_window: false,
            command_served_at: Time::ZERO,
            member_count: nodes,
            disturbed_until: vec![Time::ZERO; nodes * nodes],
            last_leader: (None, Time::ZERO),
            leaderless_at: Time::ZERO,
            members: vec![MemberActivity::default(); nodes],
        }
    }

    /// Creates the variant of the oracle that tolerates the scenario's delays. Returns `None` if the scenario has no
    /// slow links, disks or CPUs.
    pub fn slow(scenario: &Scenario) -> Option<Self> {
        let tolerance = Tolerance::slow(scenario);
        (tolerance != Tolerance::fast(scenario)).then(|| Self { tolerance, ..Self::new(scenario) })
    }

    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Result<(), Violation> {
        match event.kind {
            Kind::Sample { has_backlog } => self.check_cluster(event, has_backlog)?,
            Kind::MemberStarting(id) => {
                self.members[usize::from(id.0)].disk_retry_at = None;
                self.disturb(id, event.now);
            }
            Kind::MemberPausing(id) => {
                self.members[usize::from(id.0)].paused_at = event.now;
                if self.tolerance.pause == Nanos::ZERO {
                    self.observe_halt(event, id);
                }
            }
            Kind::Slowed(id) if self.tolerance.pause == Nanos::ZERO => self.disturb(id, event.now),
            Kind::MemberExiting(id) => {
                self.observe_halt(event, id);
                self.on_stop(id, event.now);
            }
            Kind::Disturbed(id) => self.disturb(id, event.now),
            Kind::LinkDisturbed { from, to, until } => self.disturb_link(from, to, until),
            Kind::StepBegins {
                id,
                local_time,
                input: Input::Disk { result: DiskResult::Failed(DiskError::Full), .. },
            } => self.members[usize::from(id.0)].disk_retry_at = Some(local_time + DISK_FULL_RETRY_INTERVAL),
            Kind::NodeEvent { id, node_event } => self.on_node_event(id, node_event, event.now),
            Kind::DiskSubmitted { id, latency } | Kind::DiskQueued { id, delay: latency } => {
                self.observe_disk_latency(event, id, latency)
            }
            Kind::Routed { from, to, message, arrives_at, is_link_full } => {
                self.observe_delay(event, (from, to), message, arrives_at, is_link_full)
            }
            Kind::Received { to, message, bytes } => {
                self.observe_catch_up(to, message);
                self.observe_feature_level(event, to, message);
                if bytes >= LARGE_PAYLOAD_BYTES as u64 {
                    self.observe_bulk(message);
                    if self.has_limited_resources {
                        self.on_bulk_transfer(to, event.now);
                    }
                }
            }
            Kind::BulkChunkTransferred(id) => self.on_bulk_transfer(id, event.now),
            Kind::RequestReceived { id, connection, request } => self.on_request(event, id, connection, request),
            Kind::Replied { id, connection, response } => self.check_response(event, id, connection, response)?,
            Kind::ConnectionClosed { id, connection } => self.on_close(id, connection),
            _ => {}
        }
        Ok(())
    }

    /// Marks the link as disturbed until the given time.
    #[inline]
    fn disturb_link(&mut self, from: NodeId, to: NodeId, until: Time) {
        let position = usize::from(from.0) * self.member_count + usize::from(to.0);
        self.disturbed_until[position] = self.disturbed_until[position].max(until);
    }

    /// Marks the member as disturbed until the given time.
    #[inline]
    fn disturb(&mut self, id: NodeId, until: Time) {
        self.disturb_link(id, id, until);
    }

    /// Called when a member's process has ended. The member's connections are then closed.
    fn on_stop(&mut self, id: NodeId, now: Time) {
        let activity = &mut self.members[usize::from(id.0)];
        activity.waiting.clear();
        activity.is_taking_snapshot = false;
        activity.unapplied = None;
        activity.is_far_behind = false;
        self.disturb(id, now);
    }

    #[inline]
    fn on_node_event(&mut self, id: NodeId, node_event: &NodeEvent, now: Time) {
        let is_taking_snapshot = &mut self.members[usize::from(id.0)].is_taking_snapshot;
        match node_event {
            NodeEvent::SnapshotBegun { .. } => *is_taking_snapshot = true,
            NodeEvent::SnapshotTaken { .. } | NodeEvent::Receiving { .. } => *is_taking_snapshot = false,
            NodeEvent::HandingOver { .. } => (0..self.member_count as u8).for_each(|id| self.disturb(NodeId(id), now)),
            // The leader has to renew its view, which takes an election.
            NodeEvent::CopyConfirmed { .. } => {
                self.may_fill_window = true;
                (0..self.member_count as u8).for_each(|id| self.disturb(NodeId(id), now));
            }
            NodeEvent::Opened { loss, .. } => self.may_fill_window |= loss,
            NodeEvent::Admin { request, .. } => {
                self.may_fill_window |= matches!(**request, Admin::ChangeMembers { .. })
            }
            NodeEvent::Applied { digest, .. } => self.on_execute(id, *digest, now),
            _ => {}
        }
    }

    /// Records a request that the member receives.
    fn on_request(&mut self, event: &Event<'_>, id: NodeId, connection: ConnectionId, request: &ClientRequest) {
        // These requests are not tracked. A watch gets a response only when its keys change. An `Inquire` only queries
        // the progress of another request, and shares the key of that request.
        if !matches!(request.body, Body::Watch { .. } | Body::WatchCredit { .. } | Body::Inquire { .. }) {
            let key = request.key();
            let kind = RequestKind::of(request);
            let may_use_log =
                matches!((kind, &request.body), (Some(RequestKind::Command), _) | (_, Body::RequestOffer));
            let should_go_elsewhere = self.is_far_behind(event, id) && !is_renewal(event, id, request);
            let pending = PendingRequest {
                connection,
                key,
                kind,
                may_wait_for_bulk: may_use_log && !should_go_elsewhere,
                since: event.now,
                requests_ahead: self.queue_length(),
            };
            self.members[usize::from(id.0)].waiting.push(pending);
        }
    }

    /// Whether the member was far behind at the last check, and still has not applied the index that it lacked then.
    fn is_far_behind(&self, event: &Event<'_>, id: NodeId) -> bool {
        let activity = &self.members[usize::from(id.0)];
        let lacks = |index| event.cluster.node(id).is_some_and(|node| node.applied() < index);
        activity.is_far_behind && activity.unapplied.is_some_and(|(index, _)| lacks(index))
    }

    /// Finds the members that have known of a committed index for a long time, and have not applied it.
    fn observe_lag(&mut self, event: &Event<'_>) {
        for member in event.members() {
            let Some(node) = member.node else { continue };
            let activity = &mut self.members[usize::from(member.id.0)];
            let now = event.cluster.local_time(member.id);
            activity.unapplied.take_if(|(index, _)| *index <= node.applied());
            // A member that waits for a snapshot reports no lag, but knows its own commit index.
            let committed = node.lag().map_or_else(|| node.status().commit_index, |lag| node.applied().plus(lag));
            if activity.unapplied.is_none() && committed > node.applied() {
                activity.unapplied = Some((committed, now + node.timeout().times(FAR_BEHIND_TIMEOUTS)));
            }
            let is_overdue = activity.unapplied.is_some_and(|(_, due)| now > due);
            activity.is_far_behind = is_overdue && member.led_view.is_none() && !member.paused;
        }
    }

    /// Records that the member sends or receives bulk data.
    fn on_bulk_transfer(&mut self, id: NodeId, now: Time) {
        self.members[usize::from(id.0)].last_transfer_at = now;
    }

    /// Resets a member's streaks of rejections when it receives a chunk of a snapshot. The liveness oracle checks that
    /// the transfer finishes.
    #[inline]
    fn observe_catch_up(&mut self, id: NodeId, message: &PeerMessage) {
        if matches!(message, PeerMessage::SnapshotChunk { .. }) {
            self.members[usize::from(id.0)].rejections = [None; 2];
        }
    }

    /// Records the large batches in a message that arrives.
    fn observe_bulk(&mut self, message: &PeerMessage) {
        let mut record_if_large = |batch: &Batch| self.large_batches.extend(batch.is_large().then(|| batch.digest()));
        match message {
            PeerMessage::Accept { batch, .. } | PeerMessage::Delegate { batch, .. } => record_if_large(batch),
            PeerMessage::Entries { entries, .. } | PeerMessage::Batches { batches: entries } => {
                entries.iter().for_each(|(_, batch)| record_if_large(batch));
            }
            _ => {}
        }
    }

    /// Records that the member executes a batch. A large batch counts as bulk data, because the disks had to write it.
    fn on_execute(&mut self, id: NodeId, digest: Digest, now: Time) {
        if self.large_batches.contains(&digest) {
            self.on_bulk_transfer(id, now);
        }
    }

    /// Forgets a connection's waiting requests when the member learns that the connection is closed.
    fn on_close(&mut self, id: NodeId, connection: ConnectionId) {
        self.members[usize::from(id.0)].waiting.retain(|waiting| waiting.connection != connection);
    }

    /// The number of requests that wait in the whole cluster.
    fn queue_length(&self) -> usize {
        self.members.iter().map(|activity| activity.waiting.len()).sum()
    }

    /// Whether the member has yet to respond to a request from its own gateway.
    pub fn has_pending_gateway_request(&self, id: NodeId) -> bool {
        self.members[usize::from(id.0)].waiting.iter().any(|pending| is_gateway(pending.connection))
    }

    /// When the latest disturbance of the member itself has ended, or will end.
    pub fn undisturbed_since(&self, id: NodeId) -> Time {
        self.disturbed_until[usize::from(id.0) * (self.member_count + 1)]
    }

    /// Whether the link between two members has been undisturbed in both directions. If `first` and `second` are the
    /// same member, the result is about that member itself.
    pub fn is_link_undisturbed(&self, first: NodeId, second: NodeId, since: Time) -> bool {
        self.is_undisturbed(first, second, since) && self.is_undisturbed(second, first, since)
    }

    fn is_undisturbed(&self, from: NodeId, to: NodeId, since: Time) -> bool {
        self.disturbed_until[usize::from(from.0) * self.member_count + usize::from(to.0)] <= since
    }

    // ---- Disturbances.

    /// Marks a link as disturbed if a message is late or lost.
    ///
    /// Heartbeats and retransmitted proposals are both sent at fixed intervals. So a link with a full queue may happen
    /// to deliver every heartbeat and to drop every proposal. The same can happen to their acknowledgements. The leader
    /// then makes no progress. Yet the follower may have no reason to start an election: either the follower has never
    /// seen the proposal, or a delegate has reported the proposal as chosen. So if a full queue drops a proposal or its
    /// acknowledgement, the follower counts as disturbed too.
    #[inline]
    fn observe_delay(
        &mut self,
        event: &Event<'_>,
        (from, to): (NodeId, NodeId),
        message: &PeerMessage,
        arrives_at: Option<Time>,
        is_link_full: bool,
    ) {
        let now = event.now;
        match message {
            _ if !is_link_full => {}
            PeerMessage::Accept { .. } | PeerMessage::AcceptDigest(_) => self.disturb(to, now),
            PeerMessage::Accepted { .. } => self.disturb(from, now),
            _ => {}
        }
        match arrives_at {
            Some(arrival) if arrival <= now + self.tolerance.message => {}
            late => self.disturb_link(from, to, late.unwrap_or(now)),
        }
    }

    /// Marks a member as disturbed if its binary is too old to decode an incoming message, or if a peer rejects the
    /// link because of the binary's version. That happens if a member is downgraded just as the cluster's feature level
    /// is raised.
    #[inline]
    fn observe_feature_level(&mut self, event: &Event<'_>, id: NodeId, message: &PeerMessage) {
        let level = event.member(id).max_feature_level;
        let is_rejected = matches!(message, PeerMessage::Refused { reason: LinkRejection::Version, .. });
        if level < SYNTHETIC_FEATURE_LEVEL && (is_rejected || message.feature_level() > level) {
            self.disturb(id, event.now);
        }
    }

    /// Marks a member as disturbed if a disk operation is slow.
    #[inline]
    fn observe_disk_latency(&mut self, event: &Event<'_>, id: NodeId, latency: Nanos) {
        if latency > self.tolerance.sync {
            let until = event.now + latency;
            self.disturb(id, until);
        }
    }

    /// Marks as disturbed every member that has waited to retry an operation on a full disk since the last check. Such
    /// a member waits even if the disk has space again sooner, and a slow or frozen clock extends the wait.
    fn observe_disk_retries(&mut self, event: &Event<'_>, now: Time) {
        for id in event.members().map(|member| member.id) {
            let retry_at = &mut self.members[usize::from(id.0)].disk_retry_at;
            if retry_at.is_some() {
                retry_at.take_if(|due| *due <= event.cluster.local_time(id));
                self.disturb(id, now);
            }
        }
    }

    /// Called before a member is stopped or paused. If the member is a leader, the election bound starts again. This is
    /// necessary because the periodic check misses a leader that is halted within milliseconds of its election, and a
    /// large cluster can lose many leaders that way and still have a healthy set.
    fn observe_halt(&mut self, event: &Event<'_>, id: NodeId) {
        if event.member(id).led_view.is_some() {
            self.last_leader.1 = event.now;
        }
    }

    /// A set of members that contains a quorum of each phase and has been undisturbed since `since`. Empty if no such
    /// set is found.
    pub fn healthy_set(&self, since: Time) -> NodeSet {
        let healthy = self.undisturbed_set(since);
        if self.latest_configuration().quorums().has_both_quorums(healthy) { healthy } else { NodeSet::EMPTY }
    }

    /// When a leader was last seen with a phase 2 quorum of followers.
    pub fn last_quorum_leader_at(&self) -> Time {
        self.last_leader.1
    }

    /// Returns members that have been undisturbed since `since`, as have the links among them. The search is greedy: it
    /// removes the member with the most disturbed links until none is left.
    pub fn undisturbed_set(&self, since: Time) -> NodeSet {
        let is_undisturbed = |from: NodeId, to: NodeId| self.is_undisturbed(from, to, since);
        let mut healthy: NodeSet =
            (0..self.member_count as u8).map(NodeId).filter(|id| is_undisturbed(*id, *id)).collect();
        loop {
            let disturbances = |id: &NodeId| {
                healthy.iter().filter(|other| !is_undisturbed(*id, *other) || !is_undisturbed(*other, *id)).count()
            };
            let Some(worst) = healthy.iter().max_by_key(disturbances).filter(|id| disturbances(id) > 0) else { break };
            healthy = healthy.without(worst);
        }
        healthy
    }

    /// The configuration of the latest epoch that a member has entered.
    pub fn latest_configuration(&self) -> &Configuration {
        &self.latest_epoch.1
    }

    /// Finds the latest epoch. If it is new, marks every member as disturbed. Otherwise marks only the members that are
    /// still in an earlier epoch or have no vote.
    fn observe_epochs(&mut self, event: &Event<'_>, now: Time) {
        let previous_epoch = self.latest_epoch.0;
        let running = || event.members().filter_map(|member| Some((member.id, member.node?)));
        let latest = running().max_by_key(|(_, node)| node.epoch()).filter(|(_, node)| node.epoch() > previous_epoch);
        let latest = latest.map(|(_, node)| (node.epoch(), node.configuration().clone()));
        let epoch = latest.as_ref().map_or(previous_epoch, |(epoch, _)| *epoch);
        // A member with a new data directory follows no leader until it has a vote.
        let is_behind = |node: &Node<AnyService>| node.epoch() < epoch || !node.votes();
        let behind = running().filter(|(_, node)| latest.is_some() || is_behind(node));
        for id in behind.map(|(id, _)| id).collect::<NodeSet>().iter() {
            self.disturb(id, now);
        }
        if let Some(latest) = latest {
            self.latest_epoch = latest;
        }
    }

    // ---- Bounds.

    /// How long a healthy set may be without a leader: four election attempts of two election timeouts each.
    ///
    /// A follower campaigns between one and two election timeouts after it has last heard from a leader or a candidate.
    /// An attempt fails if two members campaign at once, or if the candidate lacks too much of the log. Three attempts
    /// are enough; the fourth is a margin for members that wait longer before they campaign.
    ///
    /// Four things extend the bound:
    /// - A phase 1 quorum that is smaller than a majority may elect a member that lacks entries, and then a second such
    ///   member. So if the smallest phase 2 quorum has k more members than a majority, the bound allows k more
    ///   attempts.
    /// - A lease that was granted to the last leader, or that a restarted member may have granted, delays the first
    ///   attempt.
    /// - If a new leader's first proposals are lost, the leader resends them a few at a time. For a window of 512, that
    ///   takes longer than four attempts.
    /// - Late duplicates of a dead leader's heartbeats make that leader seem alive.
    pub fn election_bound(&self, scenario: &Scenario) -> Nanos {
        let configuration = self.latest_configuration();
        let lease = configuration.lease().map_or(Nanos::ZERO, |lease| lease.duration);
        let majority = configuration.quorums().voters().len() / 2 + 1;
        let extra_attempts = configuration.quorums().smallest_phase2_quorum().saturating_sub(majority);
        let network = &scenario.network;
        let duplicate_delay = if network.late > 0 { network.late_by.1 } else { Nanos::ZERO };
        self.tolerance.step.times((4 + extra_attempts as u64) * 2)
            + lease
            + self.resend_time(scenario, configuration.window())
            + duplicate_delay
    }

    /// How long a leader takes to resend this many proposals. If a link's queue drops some, the retries back off up to
    /// an election timeout.
    fn resend_time(&self, scenario: &Scenario, proposals: u64) -> Nanos {
        let per_retry = RESEND_MAX.min(u64::from(scenario.network.queue));
        let Options { heartbeat, election_timeout, .. } = scenario.cluster.options;
        let interval = if per_retry < RESEND_MAX { election_timeout } else { heartbeat.times(2) };
        interval.times(proposals / per_retry)
    }

    /// How long a request may wait. The worst case is a quorum read at a follower. Such a read may wait four times: for
    /// the quorum check that is already in progress, for its own quorum check, for the read index request that is
    /// already in progress, and for its own read index request. Each of these four waits ends after an election timeout
    /// plus at most one retry interval. At a leader, the worst case is a command for which one delegate after another
    /// times out.
    ///
    /// Requests may also queue. The bound assumes one request per batch, and adds half an election timeout for each
    /// window of queued requests. The queue length that counts is the greatest of the current length and the lengths at
    /// the arrival of each waiting request.
    ///
    /// Finally, the no-ops that end an epoch or repair an incomplete log are all sent together. If they are lost,
    /// requests wait until the last no-op is resent.
    fn response_bound(&self, event: &Event<'_>, step: Nanos) -> Nanos {
        let Options { heartbeat, delegate, .. } = &event.scenario.cluster.options;
        let requests = self.members.iter().flat_map(|activity| &activity.waiting);
        let waiting = requests.map(|pending| pending.requests_ahead).fold(self.queue_length(), usize::max);
        let window = self.latest_configuration().window();
        let queue = Nanos(step.0 / 2).times(waiting as u64 / window.min(event.scenario.cluster.window));
        let retry = heartbeat.times(2);
        let delegates = if let Delegate::Rotate(count) = delegate { u64::from(*count) } else { 1 };
        let resend_time = if self.may_fill_window { self.resend_time(event.scenario, window) } else { Nanos::ZERO };
        (step + retry).times(4).max(step + retry.times(delegates + 1)) + resend_time + queue
    }

    // ---- Rules.

    /// The unit of the bounds (see [`Tolerance::step`]).
    pub fn step(&self) -> Nanos {
        self.tolerance.step
    }

    #[inline]
    pub fn is_sample_due(&self, now: Time) -> bool {
        now >= self.next_check_at
    }

    fn check_cluster(&mut self, event: &Event<'_>, has_backlog: bool) -> Verdict {
        let now = event.now;
        self.next_check_at = now + Nanos(event.scenario.cluster.options.election_timeout.0 / CHECKS_PER_TIMEOUT);
        let mut running = Vec::with_capacity(self.member_count);
        for member in event.members() {
            let paused_for = now.since(self.members[usize::from(member.id.0)].paused_at);
            let is_halted = member.paused && paused_for > self.tolerance.pause;
            let status = member.node.filter(|_| !is_halted).map(|node| node.status());
            // No leader is elected before the cluster is bootstrapped.
            let is_bootstrapped =
                |status: &Status| status.view > View::ZERO && status.role != ReportedRole::Bootstrapping;
            let is_complete =
                |status: &Status| !status.log_incomplete && status.unreadable_entries == 0 && !has_lost_state(status);
            let is_healthy = status.as_ref().is_some_and(|status| is_bootstrapped(status) && is_complete(status))
                && !member.node.is_some_and(Node::is_unresolved_copy)
                && !member.is_impaired
                && event.scenario.disk.latency.0 + member.disk_delay <= self.tolerance.sync
                && !event.cluster.is_clock_frozen(member.id)
                && !has_backlog;
            if !is_healthy {
                self.disturb(member.id, now);
            }
            running.extend(status);
        }
        self.observe_disk_retries(event, now);
        self.observe_lag(event);
        self.observe_epochs(event, now);
        self.check_leadership(event, now, &running)?;
        self.check_pending_requests(event, now)
    }

    fn check_leadership(&mut self, event: &Event<'_>, now: Time, running: &[Status]) -> Verdict {
        let quorums = self.latest_configuration().quorums();
        let followers = |leader: &Status| -> NodeSet {
            let follows = |status: &&Status| (status.view, status.leader) == (leader.view, Some(leader.node));
            running.iter().filter(follows).map(|status| status.node).collect()
        };
        let has_quorum =
            |status: &&Status| status.role == ReportedRole::Leader && quorums.has_phase2_quorum(followers(status));
        if let Some(leader) = running.iter().find(has_quorum) {
            self.last_leader = (Some(leader.node), now);
            for id in followers(leader).iter() {
                self.members[usize::from(id.0)].last_followed_at = now;
            }
        }
        let bound = self.election_bound(event.scenario);
        let healthy = self.healthy_set(now - bound);
        if healthy.is_empty() {
            return Ok(());
        }
        event.count_check(Oracle::Availability);
        let (leader, last_seen_at) = self.last_leader;
        if now.since(last_seen_at) > bound {
            let state: Vec<(NodeId, &str, View)> =
                running.iter().map(|status| (status.node, status.role.name(), status.view)).collect();
            let text = format!(
                "{healthy} was healthy, but the cluster has had no leader for {bound}: {}",
                format_for_violation(&state)
            );
            return event.violation(Oracle::Availability, text);
        }
        // Healthy members need not follow an unhealthy leader, so their bound is measured from the last time at which a
        // member outside the healthy set was leader.
        let activity = |id: NodeId| &self.members[usize::from(id.0)];
        let outsiders = event.members().map(|member| member.id).filter(|id| !healthy.contains(*id));
        let outsider_led_at = outsiders.map(|id| activity(id).last_led_at).max().unwrap_or(Time::ZERO);
        let last_followed_at = |id: NodeId| activity(id).last_followed_at.max(outsider_led_at);
        if let Some(leader) = leader.filter(|leader| healthy.contains(*leader))
            && let Some(straggler) = healthy.iter().find(|id| now.since(last_followed_at(*id)) > bound)
        {
            let text =
                format!("{healthy} was healthy, but {straggler} has not followed its leader {leader} for {bound}");
            return event.violation(Oracle::Availability, text);
        }
        Ok(())
    }

    /// Checks that no request has waited too long for its response.
    fn check_pending_requests(&mut self, event: &Event<'_>, now: Time) -> Verdict {
        let timeout = self.response_bound(event, self.tolerance.step);
        let failover = timeout + self.election_bound(event.scenario);
        let healthy = self.healthy_set(now - timeout);
        let (leader, seen_at) = self.last_leader;
        if seen_at < now || leader.is_none_or(|leader| !healthy.is_empty() && !healthy.contains(leader)) {
            self.leaderless_at = now;
        }
        self.cover_served_during_faults(event, healthy, now - timeout);
        let cluster = &event.scenario.cluster;
        let bulk_wait_max = cluster.client_deadline + self.tolerance.step.times(BULK_WAIT_STEPS);
        let may_stay_overloaded = self.commits_one_by_one(event.scenario);
        let has_healthy_set = !self.healthy_set(now - failover).is_empty();
        for position in 0..self.member_count {
            self.restart_suspended_waits(event, position, now);
            let id = NodeId(position as u8);
            let activity = &mut self.members[position];
            if event.member(id).led_view.is_some() {
                activity.last_led_at = now;
            }
            let own_timeout = event.cluster.node(id).map_or(Nanos::ZERO, Node::timeout);
            activity.timeout =
                if activity.waiting.is_empty() { own_timeout } else { activity.timeout.max(own_timeout) };
            let activity = &self.members[position];
            let checked = activity.waiting.iter().filter(|pending| !may_stay_overloaded || pending.kind.is_none());
            let since = |pending: &PendingRequest| match pending.may_wait_for_bulk {
                true => activity.last_transfer_at.clamp(pending.since, pending.since + bulk_wait_max),
                false => pending.since,
            };
            let Some(oldest) = checked.min_by_key(|pending| since(pending)) else { continue };
            let has_waited_longer_than = |bound| now.since(since(oldest)) > bound;
            if !has_waited_longer_than(timeout) {
                continue;
            }
            // A member outside the healthy set may have slower links, and then waits longer.
            let own_bound = self.response_bound(event, activity.timeout.max(self.tolerance.step));
            let text = if now.since(since(oldest).max(activity.last_led_at)) > own_bound {
                format!(
                    "{id} does not lead, but has not replied to a request for {own_bound}: {}",
                    format_for_violation(&oldest)
                )
            } else if healthy.contains(id) && now.since(self.leaderless_at) > timeout {
                format!(
                    "{healthy} was healthy, but {id} has not replied to a request for {timeout}: {}",
                    format_for_violation(&oldest)
                )
            } else if has_healthy_set && has_waited_longer_than(failover.max(own_bound)) {
                format!(
                    "{id} cannot serve, but others can, and it has not replied to a request for \
                     {failover}: {}",
                    format_for_violation(&oldest)
                )
            } else {
                continue;
            };
            return event.violation(Oracle::Availability, text);
        }
        Ok(())
    }

    /// Updates the waiting requests of the member at `position`. Resets a request's waiting time if its client is
    /// paused, if the member is paused, or if the member's clock is frozen. Also drops requests whose connection the
    /// client has closed.
    fn restart_suspended_waits(&mut self, event: &Event<'_>, position: usize, now: Time) {
        let id = NodeId(position as u8);
        let is_suspended = event.member(id).paused || event.cluster.is_clock_frozen(id);
        self.members[position].waiting.retain_mut(|pending| {
            let is_paused = if pending.connection.is_local() {
                Some(false)
            } else {
                event.cluster.is_client_paused(pending.connection)
            };
            if is_suspended || is_paused == Some(true) {
                pending.since = now;
            }
            is_paused.is_some()
        });
    }

    /// Whether the cluster can commit only one request at a time.
    pub fn commits_one_by_one(&self, scenario: &Scenario) -> bool {
        let Scenario { cluster, workload, .. } = scenario;
        let window = self.latest_configuration().window();
        let Options { max_batch, max_batch_bytes, .. } = cluster.options;
        // Besides its value, a request takes about 100 bytes.
        window == 1 && (max_batch == 1 || max_batch_bytes < 2 * (workload.value as usize + 100))
    }

    /// Records a coverage point if a healthy member has served a request, although some member or link has been
    /// disturbed after `since`.
    fn cover_served_during_faults(&mut self, event: &Event<'_>, healthy: NodeSet, since: Time) {
        let served = self.members.iter_mut().map(|activity| std::mem::take(&mut activity.has_served));
        let has_served = served
            .enumerate()
            .fold(false, |any, (position, has_served)| any | (has_served && healthy.contains(NodeId(position as u8))));
        let is_disturbed = self.disturbed_until.iter().any(|until| *until > since);
        sometimes!(event.tally(), ServedDuringFaults, has_served && is_disturbed && event.is_safety_phase);
    }

    /// Checks a member's response to a request, and tracks its rejections.
    fn check_response(
        &mut self,
        event: &Event<'_>,
        id: NodeId,
        connection: ConnectionId,
        response: &ClientResponse,
    ) -> Verdict {
        let now = event.now;
        let (leader, _) = self.last_leader;
        let is_leader_taking_snapshot =
            leader.is_some_and(|leader| self.members[usize::from(leader.0)].is_taking_snapshot);
        let activity = &mut self.members[usize::from(id.0)];
        let has_response = |pending: &PendingRequest| (pending.connection, pending.key) == (connection, response.key());
        let is_final = !matches!(response, ClientResponse::Progress { .. });
        let Some(position) = activity.waiting.iter().position(has_response).filter(|_| is_final) else { return Ok(()) };
        let Some(kind) = activity.waiting.remove(position).kind else { return Ok(()) };
        if let RequestKey::Write(..) = response.key() {
            // One response completes all attempts of a write on a connection.
            activity.waiting.retain(|pending| !has_response(pending));
        }
        let rejections = &mut activity.rejections[kind as usize];
        // A member that reports that it is behind redirects its clients, so such a redirect counts as an outage too.
        let is_behind = || event.cluster.node(id).is_some_and(|node| node.unavailability().is_some());
        match response {
            ClientResponse::Rejected { rejection: Rejection::NotLeader { leader: Some(other) }, .. }
                if *other != id && leader != Some(id) && !is_behind() =>
            {
                *rejections = None;
            }
            ClientResponse::Rejected { rejection, .. } if is_outage(rejection) => {
                let streak = rejections.get_or_insert(RejectionStreak { first: now, last: now });
                // Neither a long pause without requests nor a busy leader is an outage, so the streak starts again.
                let has_paused = now.since(streak.last) > self.tolerance.step;
                let leader_node = leader.and_then(|leader| event.cluster.node(leader));
                let has_served = self.command_served_at > streak.first;
                let is_leader_busy = kind == RequestKind::Command
                    && matches!(rejection, Rejection::Overloaded { .. })
                    && leader_node.is_some_and(|node| {
                        has_served && node.queued_bytes() > 0 || is_leader_taking_snapshot && is_log_full(node)
                    });
                if has_paused || is_leader_busy {
                    streak.first = now;
                }
                streak.last = now;
                let first = streak.first;
                self.check_rejections(event, id, kind, rejection, first)?;
            }
            ClientResponse::Rejected { .. } => {}
            _ => {
                *rejections = None;
                activity.has_served = true;
                if kind == RequestKind::Command {
                    self.command_served_at = now;
                }
            }
        }
        Ok(())
    }

    /// Checks that a disturbance explains why the member has rejected every request of this kind since the time
    /// `first`.
    fn check_rejections(
        &mut self,
        event: &Event<'_>,
        id: NodeId,
        kind: RequestKind,
        rejection: &Rejection,
        first: Time,
    ) -> Verdict {
        let now = event.now;
        let bound = self.election_bound(event.scenario);
        if now.since(first) <= bound {
            return Ok(());
        }
        let healthy = self.healthy_set(now - bound);
        if healthy.contains(id) && self.last_leader.0.is_some_and(|leader| healthy.contains(leader)) {
            let text = format!("{healthy} was healthy, but {id} has rejected every {kind:?} for {bound}: {rejection}");
            return event.violation(Oracle::Availability, text);
        }
        Ok(())
    }
}

/// Whether a message that is sent now and arrives at `arrives_at` is timely.
pub fn is_timely(event: &Event<'_>, arrives_at: Time) -> bool {
    arrives_at <= event.now + Nanos(event.election_timeouts(1).0 / TIMELY_DIVISOR)
}

/// Whether a member is waiting for a snapshot to replace the state that it has lost.
pub fn has_lost_state(status: &Status) -> bool {
    status.applied == Index::ZERO && status.commit_index > Index::ZERO
}

/// Whether the log has reached its maximum length, in entries or in bytes.
pub fn is_log_full(node: &Node<AnyService>) -> bool {
    let report = node.report();
    [report.log_entries, report.log_bytes].iter().any(|log| log.used >= log.limit)
}

/// Whether a request only renews or closes a session, or renews leases.
fn is_renewal(event: &Event<'_>, id: NodeId, request: &ClientRequest) -> bool {
    match &request.body {
        Body::KeepAlive { .. } | Body::Close { .. } => true,
        Body::Write { payload, .. } => event.cluster.node(id).is_some_and(|node| node.service().is_urgent(payload)),
        _ => false,
    }
}

/// Whether a rejection means that the cluster is unavailable.
fn is_outage(rejection: &Rejection) -> bool {
    matches!(
        rejection,
        Rejection::NotLeader { .. }
            | Rejection::NotReady
            | Rejection::NoData
            | Rejection::Overloaded { .. }
            | Rejection::Deposed { .. }
            | Rejection::NoStorage
    )
}

#[cfg(test)]
mod tests;
