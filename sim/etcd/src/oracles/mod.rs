//! The oracle `etcd`, and the parts of other oracles that concern etcd's clients.
//!
//! Each reply names a revision, and the simulator records the store at every revision. So a reply can be checked as
//! soon as it arrives: its contents must match a naive model of etcd at that revision. Unless the call allows a stale
//! reply, the revision must be at least the one that was current when the call began.

pub mod alarms;
pub mod auth;
mod call;
pub mod console;
pub mod kv;
pub mod leases;
mod maintenance;
pub mod model;
mod progress;
mod reason;
pub mod retention;
pub mod tokens;
pub mod watches;

pub use call::{CallOptions, Context, Failure, Query, Reply, decode, revision_of};
pub use reason::Reason;

use bytes::Bytes;
use call::Verdict;
use iosdb_core::{NodeEvent, NodeId, Revision, Time, Unavailability, message::ClientResponse};
use iosdb_gateway::messages::{
    etcdserverpb::{AuthDisableResponse, WatchCreateRequest, WatchResponse, request_op::Request},
    mvccpb::KeyValue,
};
use iosdb_sim::{
    Oracle, Scenario, Violation,
    internals::{
        coverage::{PendingWork, sometimes},
        describe::format_for_violation,
        oracles::{Event, Kind, view::is_gateway},
        scenario::GatewayLimits,
    },
};
use prost::Message;
use std::collections::BTreeMap;

/// The events that the gateways and the etcd clients report to their oracles.
#[rustfmt::skip]
pub enum EtcdEvent {
    /// A gateway has begun an iteration, and has read this status of its member. The store's history begins at
    /// `oldest`.
    GatewayIterationBegan {
        id: NodeId, has_leader: bool, is_learner: bool, unavailability: Option<Unavailability>, oldest: Revision,
    },
    /// The simulator has suspended all gateways to let the cluster settle, and now lets them run again.
    GatewaysResumed,
    Called { context: Context, query: Query },
    Replied { context: Context, reply: Reply<Bytes> },
    /// Follows a `Sample`, once for each call that is waiting only for its gateway: the client is running, and no bytes
    /// are in flight on the connection.
    Awaited(Context),
    WatchRequested { client: u8, request: WatchCreateRequest },
    WatchCancelled { client: u8, id: i64 },
}

/// The state of the oracles that check etcd calls.
#[derive(Default)]
pub struct EtcdCheck {
    revisions: model::Revisions,
    /// The highest compaction revision that any gateway has seen at its member.
    pub compacted: i64,
    /// For each gateway: when it last saw that its member had no leader.
    leaderless_at: BTreeMap<NodeId, Time>,
    delay_causes: BTreeMap<NodeId, progress::DelayCauses>,
    pub leases: BTreeMap<i64, leases::Lease>,
    /// The first hash that was reported for each revision.
    hashes: BTreeMap<i64, u32>,
    /// The watch stream of each client.
    pub streams: Vec<watches::Watches>,
    /// The calls that have begun, by client and [`Context::id`].
    calls: BTreeMap<(u8, u32), Call>,
    /// Whether any member has installed a snapshot.
    has_installed_snapshot: bool,
    /// For each member: the highest revision that it has served, or that the cluster had when the member last started.
    revision_floors: BTreeMap<NodeId, i64>,
}

/// A call, and what its stream has delivered so far.
struct Call {
    query: Query,
    replies: usize,
    /// The number of consecutive samples since the last reply that have found the gateway idle although a reply was
    /// due.
    idle_samples: u8,
    /// The simulated time by which the gateway has to reject the call. Set once the member has had no leader for the
    /// grace period.
    rejection_due: Option<Time>,
    /// For `RangeStream`: the entries of the chunks so far. `None` after the last chunk.
    pairs: Option<Vec<KeyValue>>,
    /// For `Observe`: the create and modification revisions of the leader that was observed last.
    last_modified: (i64, i64),
    /// For `Snapshot`: the number of remaining bytes that the last reply has reported.
    remaining_bytes: Option<u64>,
    /// The member's entry in [`EtcdCheck::revision_floors`] when the call began.
    revision_floor: i64,
}

impl EtcdCheck {
    pub fn new(scenario: &Scenario) -> Self {
        Self { streams: (0..scenario.cluster.clients).map(|_| Default::default()).collect(), ..Self::default() }
    }

    pub fn observe(&mut self, event: &Event<'_>) -> Result<(), Violation> {
        match event.kind {
            Kind::StoreChanged(change) => {
                self.revisions.record(change);
                if change.deleted && self.is_lock_held(event, change.pair.key) {
                    let key = change.pair.key.escape_ascii();
                    return event.violation(Oracle::Lock, format!("{key} is deleted while its client holds the lock"));
                }
            }
            Kind::NodeEvent { node_event: NodeEvent::Installed { .. }, .. } => self.has_installed_snapshot = true,
            Kind::NodeEvent { id, .. } => self.notice_new_leader(event, id),
            Kind::MemberStarting(id) => _ = self.revision_floors.insert(id, executed_revision(event)),
            Kind::Replied {
                id,
                response: ClientResponse::Written { revision, .. } | ClientResponse::Read { revision, .. },
                ..
            } => {
                let floor = self.revision_floors.entry(id).or_default();
                *floor = revision.0.cast_signed().max(*floor);
            }
            Kind::ClientRestarted(client) => self.streams[usize::from(client)] = Default::default(),
            Kind::Replied { id, connection, response: ClientResponse::Rejected { rejection, .. } }
                if is_gateway(connection) =>
            {
                self.on_rejection_or_disconnect(event, id, Some(rejection));
            }
            Kind::ConnectionClosed { id, connection } if is_gateway(connection) => {
                self.on_rejection_or_disconnect(event, id, None)
            }
            Kind::MemberExiting(id) => {
                let delay_causes = self.delay_causes.entry(id).or_default();
                delay_causes.backoff_until = Time::ZERO;
                delay_causes.leaderless_since = None;
                delay_causes.unavailable_at = Some(event.now);
                delay_causes.may_reject_at = [Some(event.now); 2];
            }
            _ => {}
        }
        Ok(())
    }

    pub fn observe_etcd(&mut self, event: &Event<'_>, etcd_event: &EtcdEvent) -> Result<(), Violation> {
        match *etcd_event {
            EtcdEvent::GatewayIterationBegan { id, has_leader, is_learner, unavailability, oldest } => {
                self.delay_causes.entry(id).or_default().last_iteration_at = event.cluster.local_time(id);
                self.observe_unavailability(event, id, unavailability);
                if is_learner {
                    self.delay_causes.entry(id).or_default().learner_at = Some(event.now);
                }
                if !has_leader {
                    self.leaderless_at.insert(id, event.now);
                }
                self.observe_leader(event, id, has_leader);
                self.compacted = self.compacted.max(oldest.0.cast_signed());
            }
            EtcdEvent::GatewaysResumed => self.extend_backoffs(event),
            EtcdEvent::Awaited(ref context) => {
                self.record_pending_call(event, context);
                self.check_not_idle(event, context)?;
                self.check_not_held_without_leader(event, context)?;
            }
            EtcdEvent::WatchRequested { client, ref request } => {
                let request = request.clone();
                let requested = (event.now, executed_revision(event));
                let watch = watches::Watch { request, id: None, requested, is_canceled: false };
                self.streams[usize::from(client)].watches.push(watch);
            }
            EtcdEvent::WatchCancelled { client, id } => {
                let watches = &mut self.streams[usize::from(client)].watches;
                watches.iter_mut().for_each(|watch| watch.is_canceled |= watch.id == Some(id));
            }
            EtcdEvent::Called { ref context, ref query } => self.on_call(context, query.clone()),
            EtcdEvent::Replied { context: ref context @ Context { client, path, node, .. }, ref reply } => {
                self.record_pending_call(event, context);
                if let Err((oracle, violation)) = self.check_reply(event, context, reply) {
                    return event.violation(oracle, format!("c{client} calls {path} at {node}: {violation}"));
                }
            }
        }
        Ok(())
    }

    /// Whether the client still waits for a response on its watch stream, if the store is at the revision `last`.
    pub fn is_lagging(&self, client: u8, last: i64) -> bool {
        self.streams[usize::from(client)].is_lagging(&self.revisions, last)
    }

    /// Pairs a call with the rare events of its member. A gateway holds some calls without any request to its node.
    fn record_pending_call(&self, event: &Event<'_>, context: &Context) {
        let Some(call) = self.calls.get(&(context.client, context.id)) else { return };
        let work = match &call.query {
            Query::Kv(Request::RequestRange(_)) | Query::RangeStream(_) => PendingWork::Read,
            Query::Kv(_) if event.member(context.node).led_view.is_none() => PendingWork::ForwardedWrite,
            Query::Lock(_) | Query::Campaign(_) => PendingWork::LockWaiter,
            Query::Snapshot => PendingWork::Download,
            _ => return,
        };
        event.tally().record_pending_work(context.node, work, context.began_at);
    }

    fn on_call(&mut self, context: &Context, query: Query) {
        match &query {
            Query::Revoke(id) => self.lease(*id).is_revocation_sent = true,
            Query::Lock(id) | Query::Campaign(id) => self.lease(*id).lock_calls += 1,
            Query::Release(leader) => self.lease(leader.lease).held_key = None,
            _ => {}
        }
        let call = Call {
            query,
            replies: 0,
            idle_samples: 0,
            rejection_due: None,
            pairs: Some(Vec::new()),
            last_modified: (0, 0),
            remaining_bytes: None,
            revision_floor: self.revision_floors.get(&context.node).copied().unwrap_or(0),
        };
        self.calls.insert((context.client, context.id), call);
    }

    fn check_reply(
        &mut self,
        event: &Event<'_>,
        context: &Context,
        reply: &Reply<Bytes>,
    ) -> Result<(), (Oracle, String)> {
        if matches!(reply, Ok(_) | Err(Failure::Error(..))) {
            event.count_check(context.oracle);
        }
        if let Err(Failure::Rejected(reason, _)) = *reply {
            let has_only_quota = event.scenario.may_reject_puts() && !event.scenario.workload.alarms;
            sometimes!(event.tally(), EtcdAboveQuota, has_only_quota && reason == Reason::NoSpace);
            sometimes!(event.tally(), EtcdCorruptAlarm, reason == Reason::Corrupt);
            if reason == Reason::Corrupt {
                alarms::check_corrupt_alarm_was_active(event, context)
                    .map_err(|violation| (Oracle::Model, violation))?;
            }
        }
        let is_own_user = !matches!(self.calls[&(context.client, context.id)].query, Query::WithPassword { .. });
        if is_own_user && context.is_tenant {
            self.check_etcd_permissions(event, context, reply.as_ref().err())
                .map_err(|violation| (Oracle::Permissions, violation))?;
        } else if is_own_user && reply.as_ref().is_err_and(Failure::is_denial) {
            return Err((Oracle::Permissions, "the call is denied".into()));
        }
        let key = (context.client, context.id);
        if let Some(failure) = reply
            .as_ref()
            .err()
            .filter(|failure| !self.is_failure_justified(event, context, &self.calls[&key], failure))
        {
            return Err((Oracle::Availability, format!("nothing justifies {}", format_for_violation(failure))));
        }
        if let (Err(Failure::Rejected(reason, text)), Query::Kv(_)) = (reply, &self.calls[&key].query) {
            self.check_rejection(event, context, *reason, text).map_err(|problem| (Oracle::Availability, problem))?;
        }
        let mut call = self.calls.remove(&key).expect("a reply belongs to a call");
        let header = reply.as_ref().map_or(Ok(()), |bytes| self.check_header(event, context, bytes));
        let verdict = header.and_then(|()| self.check_content(event, context, &mut call, reply));
        self.calls.insert(key, Call { replies: call.replies + 1, idle_samples: 0, ..call });
        verdict.map_err(|violation| (context.oracle, violation))
    }

    fn check_content(
        &mut self,
        event: &Event<'_>,
        context: &Context,
        call: &mut Call,
        reply: &Reply<Bytes>,
    ) -> Verdict {
        match &call.query {
            Query::Kv(request) => self.check_kv(event, context, request, reply),
            Query::RangeStream(request) => self.check_chunk(event, context, request, &mut call.pairs, decode(reply)),
            Query::Compact(revision) => self.check_compaction(context, *revision, decode(reply)),
            Query::Grant { id, ttl } => self.check_grant(event, context, (*id, *ttl), decode(reply)),
            Query::KeepAlive(ids) => {
                self.check_keep_alive(event, context, ids.get(call.replies).copied(), decode(reply))
            }
            Query::Revoke(id) => self.check_revocation(event, context, *id, decode(reply)),
            Query::TimeToLive(id) => self.check_time_to_live(event, context, *id, decode(reply)),
            Query::ListLeases => self.check_lease_list(event, context, decode(reply)),
            Query::Lock(lease) => self.check_lock(event, context, *lease, decode(reply)),
            Query::Campaign(lease) => self.check_campaign(event, context, *lease, decode(reply)),
            Query::Release(leader) => self.check_release(event, context, leader, decode(reply)),
            Query::Proclaim(leader, value) => self.check_proclamation(event, leader, value, decode(reply)),
            Query::Leader => self.check_leader_reply(event, context, decode(reply)),
            Query::Observe => self.check_observed(event, context, &mut call.last_modified, decode(reply)),
            Query::ChangeAlarm(alarm, action) => {
                self.check_alarm_change(event, context, *alarm, *action, decode(reply))
            }
            Query::ListAlarms => self.check_alarm_list(event, context, decode(reply)),
            Query::Login { is_wrong } => tokens::check_login(event, context, *is_wrong, decode(reply)),
            Query::ListMembers { linearizable } => self.check_member_list(event, context, *linearizable, decode(reply)),
            Query::Promote(node) => self.check_promotion(event, *node, decode(reply)),
            Query::Remove(node) => self.check_removal(event, *node, decode(reply)),
            Query::Status => self.check_status(event, call.revision_floor, decode(reply)),
            Query::Snapshot => self.check_snapshot(event, context, &mut call.remaining_bytes, decode(reply)),
            Query::Hash => self.check_latest_hash(decode(reply)),
            Query::HashKv(revision) => self.check_hash_kv(*revision, decode(reply)),
            Query::Watch => match decode(reply) {
                Ok(response) => self.check_watch_response(event, context, response),
                Err(failure) => self.end_watch_stream(event, context.client, &failure),
            },
            // A leadership transfer may be rejected with many different messages. The ghost checks the transfer itself.
            Query::MoveLeader => Ok(()),
            Query::Manage(request) => auth::check_management(event, context, request, reply),
            Query::WithPassword { is_wrong } => auth::check_password(event, context, *is_wrong, reply),
            Query::Read { operation, rows_max } => console::check_read(event, context, operation, *rows_max, reply),
            Query::ListLocks => self.check_lock_list(event, context, decode(reply)),
            Query::WhoAmI => console::check_identity(context, decode(reply)),
            Query::Undo(undo) => self.check_undo(event, context, *undo, decode(reply)),
            Query::InvalidWatch => check_rejected_watch(decode(reply)),
            Query::Invalid(reason) => check_rejected(*reason, decode(reply)),
            Query::Other => decode(reply).or_else(|failure| failure.check()),
        }
    }

    fn check_header(&self, event: &Event<'_>, context: &Context, reply: &Bytes) -> Verdict {
        // Every etcd reply has its header in field 1. `AuthDisableResponse` has only that field, so it can decode the
        // header of any reply.
        let header = AuthDisableResponse::decode(reply.clone()).ok().and_then(|reply| reply.header);
        let is_etcd_method = !["/grpc.health", "/iospb"].iter().any(|prefix| context.path.starts_with(prefix));
        let Some(header) = header.filter(|_| is_etcd_method) else { return Ok(()) };
        ensure!(header.member_id == u64::from(context.node.0) + 1, "the header names the member {}", header.member_id);
        let executed = executed_revision(event);
        ensure!(
            header.revision <= executed,
            "the header has revision {}, but the highest executed revision is {executed}",
            header.revision
        );
        Ok(())
    }

    /// Whether the member that serves the call knew a leader throughout the call. While a member knows no leader, some
    /// methods read that member's local state.
    fn had_leader(&self, context: &Context) -> bool {
        self.leaderless_at.get(&context.node).is_none_or(|at| *at < context.began_at)
    }
}

/// Checks that an invalid request fails with the expected error, or with a generic error that any call may get.
fn check_rejected(reason: Reason, reply: Reply<()>) -> Verdict {
    match reply {
        Ok(_) => Err(format!("an invalid request succeeds instead of failing with {}", format_for_violation(&reason))),
        Err(failure) if failure.is(reason) => Ok(()),
        Err(failure) => failure.check(),
    }
}

fn check_rejected_watch(reply: Reply<WatchResponse>) -> Verdict {
    let response = or_check_failure!(reply);
    ensure!(response.created && response.canceled, "an invalid watch gets {}", format_for_violation(&response));
    Ok(())
}

/// The highest revision that any member has executed. An empty store is at revision 1.
fn executed_revision(event: &Event<'_>) -> i64 {
    event.model().model.state().revision.0.cast_signed()
}

/// Whether the scenario lowers the gateways' limit on reply length. No simulated reply reaches the default limit.
fn has_lowered_reply_limit(scenario: &Scenario) -> bool {
    scenario.cluster.gateway_limits.reply_bytes_max < GatewayLimits::default().reply_bytes_max
}

/// Returns an error with a formatted message unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($text:tt)*) => {{
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($text)*));
        }
    }};
}
use ensure;

/// Unwraps the reply of a call. If the call failed, the enclosing function returns the verdict of `Failure::check`.
macro_rules! or_check_failure {
    ($reply:expr) => {
        match $reply {
            Ok(reply) => reply,
            Err(failure) => return failure.check(),
        }
    };
}
use or_check_failure;

#[cfg(test)]
mod tests;
