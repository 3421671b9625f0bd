//! The oracle `wakeup`: once an awaited event has happened, the waiter learns of it in time.
//!
//! | waiter | awaited event | required reaction | bound in election timeouts |
//! | --- | --- | --- | --- |
//! | a watch | a key of the watch has changed | the client gets the event | 1 |
//! | a claim with n permits | its key is among the queue's n oldest | the client gets a permit or reads the queue | 1 |
//! | an observer | the election has a new leader or a new value | the observer reads the election's leader | 1 |
//! | the users of a lease | the lease's time is up | the cluster's leader proposes the batch that ends it | 2 |
//! | an operator | a change of the configuration is committed | the leader takes its next step to end the epoch | 2 |
//!
//! A *claim* is a client's attempt to obtain a lock, a permit of a semaphore, or the leadership of an election.
//!
//! The bounds are short because each rule covers only the wake-up itself, during which no request is pending. The
//! oracle `availability` bounds the duration of the requests that follow.
//!
//! # Why correct code never violates the rules for clients
//! The *path* of a client is the client, its connections, and the members at their ends. Waiting time counts only while
//! the client runs, every message on the path is timely, and every member on the path is undisturbed and has executed
//! the change. Such a member either refuses the watch, or sends the event in the same iteration of its event loop. At
//! worst the client must first open the watch, or consume earlier events and return their flow-control credit. That
//! takes only a few timely messages. A refusal or a closed connection makes the client back off, so counting resumes
//! only after the longest backoff. Waiting time does not count while the client uses a connection that has lost a
//! message, because the lost message may have been the one that opens the watch or returns credit.
//!
//! A recipe (a claim or an observer) without a pending request has a watch that starts at the revision after its last
//! read. If a claim's key has become one of the n oldest since that read, then a watched key ahead of it in the queue
//! must have been deleted. If an election's leader has changed since an observer's read, then the watched key must have
//! changed too. Either event makes the recipe send a request.
//!
//! # Why correct code never violates the rules for the leader
//! Idle time counts only while the leader is undisturbed, its window is open, it has executed all its proposals, and
//! its disk is idle. Then the leader needs no other member for its next step. Only a transfer of leadership holds that
//! step back, for at most one election timeout after an operator's request.

use super::{World, claims::RecipeWait, client::SimClient, network::Arrivals, watches::CONSUME_DELAY_MAX};
use crate::{oracle::Oracle, scenario::Scenario};
use iosdb_core::{
    ConnectionId, Index, NodeId, Note, Revision, Span, Time, View,
    client::{ClientInput, ClientOptions, ClientOutput, WatchId},
    message::{ClientResponse, Role, Status},
    service::Service,
};

/// How long a leader may stay idle while it has work, in election timeouts.
const IDLE_LEADER_TIMEOUTS: u64 = 2;

/// The state of the oracle.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    paths: Vec<Path>,
    /// The leader that most recently opened its window.
    leader: Option<Leader>,
}

/// The health of a client's path, and the notifications that the client has not received yet.
#[derive(Clone, Debug, Default)]
struct Path {
    disturbed_until: Time,
    /// For each member, the lowest connection id that counts as intact. The client's connections to that member with
    /// lower ids may have lost a message.
    first_intact_connection: Vec<u64>,
    waits: Vec<Wait>,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    waiter: Waiter,
    /// The awaited change is at this revision or before it.
    revision: Revision,
    /// When the oracle first saw that all members on the path had executed `revision`.
    executed_at: Option<Time>,
}

/// A waiter and how far it has got. Any progress changes this value, and so starts a new [`Wait`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Waiter {
    Watch { watch: WatchId, next: Revision },
    Recipe(RecipeWait),
}

#[derive(Clone, Copy, Debug)]
struct Leader {
    id: NodeId,
    view: View,
    last_proposed: Index,
    /// When the oracle first saw the leader idle, by the leader's clock.
    idle_since: Option<Time>,
}

impl Waiters {
    pub(super) fn new(Scenario { cluster, .. }: &Scenario) -> Self {
        let path = Path { first_intact_connection: vec![0; usize::from(cluster.nodes)], ..Path::default() };
        Self { paths: vec![path; usize::from(cluster.clients)], leader: None }
    }

    /// Marks the path of a client as disturbed until the given time.
    pub(super) fn disturb(&mut self, client_id: u8, until: Time) {
        let path = &mut self.paths[usize::from(client_id)];
        path.disturbed_until = path.disturbed_until.max(until);
    }

    /// Marks the path of a client as disturbed if this input may delay the client's watches.
    #[inline]
    pub(super) fn on_client_input(&mut self, client_id: u8, input: &ClientInput, now: Time) {
        match input {
            ClientInput::Disconnected { .. }
            | ClientInput::Received { response: ClientResponse::Refused { .. }, .. } => {
                self.allow_backoff(client_id, now);
            }
            ClientInput::Connected { .. } => self.disturb(client_id, now),
            // The events of a large revision arrive in fragments. Each fragment is progress, although the application
            // sees no event yet.
            ClientInput::Received { response: ClientResponse::Events { from, next, payload, .. }, .. }
                if from == next && !payload.is_empty() =>
            {
                self.disturb(client_id, now);
            }
            _ => {}
        }
    }

    #[inline]
    pub(super) fn on_client_output(&mut self, client_id: u8, output: &ClientOutput, now: Time) {
        if let ClientOutput::Disconnect { .. } = output {
            self.allow_backoff(client_id, now);
        }
    }

    fn allow_backoff(&mut self, client_id: u8, now: Time) {
        self.disturb(client_id, now + ClientOptions::default().backoff_max);
    }

    #[inline]
    pub(super) fn on_note(&mut self, id: NodeId, note: &Note) {
        match (note, &mut self.leader) {
            (Note::WindowOpened { view, commit_index }, leader) => {
                *leader = Some(Leader { id, view: *view, last_proposed: *commit_index, idle_since: None });
            }
            (Note::Proposed { index, .. }, Some(leader)) if leader.id == id => {
                (leader.last_proposed, leader.idle_since) = (leader.last_proposed.max(*index), None);
            }
            _ => {}
        }
    }

    /// Resets the leader's idle time. An operator's request may begin a transfer of leadership, during which the
    /// leader proposes nothing.
    pub(super) fn on_operator_request(&mut self) {
        if let Some(leader) = &mut self.leader {
            leader.idle_since = None;
        }
    }
}

impl World {
    /// The client and the member at the ends of a link; `None` for a link between members.
    pub(super) fn client_link(&self, (from, to): (u8, u8)) -> Option<(u8, NodeId)> {
        Some((from.max(to).checked_sub(self.scenario.cluster.nodes)?, NodeId(from.min(to))))
    }

    /// Marks the path of a client as disturbed if a message on it is late or lost.
    #[inline]
    pub(super) fn observe_client_delay(&mut self, link: (u8, u8), arrivals: Arrivals) {
        let Some((client_id, member)) = self.client_link(link) else { return };
        match arrivals.iter().next() {
            Some(at) if self.is_timely(at) => {}
            Some(at) => self.waiters.disturb(client_id, at),
            None => {
                let path = &mut self.waiters.paths[usize::from(client_id)];
                path.first_intact_connection[usize::from(member.0)] = self.connections.len() as u64;
            }
        }
    }

    pub(super) fn check_waiters(&mut self, now: Time) {
        self.check_idle_leader(now);
        // Clients are not checked if resources are limited: an event may then queue behind any amount of other work.
        if !self.resources.has_limits {
            (0..self.scenario.cluster.clients).for_each(|client_id| self.check_client_waits(client_id, now));
        }
    }

    fn check_client_waits(&mut self, client_id: u8, now: Time) {
        let (client, path) = (&self.clients[usize::from(client_id)], &self.waiters.paths[usize::from(client_id)]);
        let has_waiter = !client.watches.is_empty() || client.recipes.has_waiter();
        let health = has_waiter.then(|| self.path_health(client, path)).flatten();
        let Some((healthy_since, executed_revision)) = health.filter(|(since, _)| *since <= now) else {
            return self.waiters.paths[usize::from(client_id)].waits.clear();
        };
        let watches = self.lagging_watches(client).map(|(watch, next)| Waiter::Watch { watch, next });
        let wait_of = |waiter: Waiter| {
            let known = path.waits.iter().find(|wait| wait.waiter == waiter).copied();
            let wait = known.unwrap_or(Wait { waiter, revision: self.change_log.latest(), executed_at: None });
            let is_executed = executed_revision.is_none_or(|revision| revision >= wait.revision);
            Wait { executed_at: is_executed.then_some(wait.executed_at.unwrap_or(now)), ..wait }
        };
        let waits: Vec<Wait> = watches.chain(self.recipe_waits(client).map(Waiter::Recipe)).map(wait_of).collect();
        let bound = self.scenario.cluster.options.election_timeout + CONSUME_DELAY_MAX;
        let is_overdue = |wait: &&Wait| {
            // A client cannot obtain a claim while a refresh of the claim's lease is unanswered.
            let is_refreshing = matches!(wait.waiter, Waiter::Recipe(_)) && client.recipes.is_refreshing();
            !is_refreshing && wait.executed_at.is_some_and(|at| now.since(at) > bound)
        };
        let overdue = waits.iter().find(is_overdue).copied();
        self.waiters.paths[usize::from(client_id)].waits = waits;
        if now.since(healthy_since) <= bound {
            return;
        }
        self.outcome.checks.count(Oracle::Wakeup);
        let Some(Wait { waiter, revision, .. }) = overdue else { return };
        let what = match waiter {
            Waiter::Watch { next, .. } => format!("its watch from revision {next} has an event"),
            Waiter::Recipe(RecipeWait::Claim { .. }) => "it is the turn of its claim".to_string(),
            Waiter::Recipe(RecipeWait::Observer { .. }) => "the election has changed".to_string(),
        };
        let text = format!(
            "c{client_id} has not learned that {what}, although its path was healthy for {bound} after revision \
             {revision}"
        );
        self.report_violation(Oracle::Wakeup, text);
    }

    /// The time since which a client's path has been healthy, and the revision that all members on the path have
    /// executed. The revision is `None` if the client has no connection. The result is `None` if the path is unhealthy.
    fn path_health(&self, client: &SimClient, path: &Path) -> Option<(Time, Option<Revision>)> {
        if client.paused || client.endpoints.iter().any(|endpoint| endpoint.is_connecting) {
            return None;
        }
        let (mut healthy_since, mut executed) = (path.disturbed_until, None);
        for connection in client.endpoints.iter().filter_map(|endpoint| endpoint.connection) {
            let (id, revision) = self.member_behind(connection, path)?;
            healthy_since = healthy_since.max(self.availability.undisturbed_since(id));
            executed = Some(revision.min(executed.unwrap_or(revision)));
        }
        Some((healthy_since, executed))
    }

    /// The member at the end of a connection, and the revision of its store. `None` if the connection does not work.
    fn member_behind(&self, connection: ConnectionId, path: &Path) -> Option<(NodeId, Revision)> {
        let state = &self.connections[connection.0 as usize];
        let (id, incarnation) = state.node;
        let process = &self.processes[usize::from(id.0)];
        let (client_end, member_end) = self.link_ends(connection);
        let is_cut = |from, to| self.network.is_blocked(from, to) || self.network.is_clogged(from, to);
        let works = connection.0 >= path.first_intact_connection[usize::from(id.0)]
            && !(state.is_broken
                || state.is_closed
                || is_cut(client_end, member_end)
                || is_cut(member_end, client_end))
            && process.incarnation == incarnation
            && process.restart_after_stop.is_none();
        Some((id, process.node.as_ref().filter(|_| works)?.service().revision()))
    }

    fn check_idle_leader(&mut self, now: Time) {
        let Some(leader) = self.waiters.leader else { return };
        let Leader { id, view, last_proposed, idle_since } = leader;
        let process = &self.processes[usize::from(id.0)];
        let timeout = self.scenario.cluster.options.election_timeout;
        let is_idle = process.restart_after_stop.is_none()
            && self.availability.undisturbed_since(id) + timeout < now
            && process.disk.in_flight().next().is_none();
        let leads = |status: Status| (status.role, status.view) == (Role::Leader, view);
        let node =
            process.node.as_ref().filter(|node| is_idle && node.applied() >= last_proposed && leads(node.status()));
        let local_now = process.clock.at(now);
        let idle_since = node.map(|_| idle_since.unwrap_or(local_now));
        self.waiters.leader = Some(Leader { idle_since, ..leader });
        let Some((node, idle_since)) = node.zip(idle_since) else { return };
        let has_executed_all = self.ghost.as_ref().is_some_and(|ghost| node.applied() >= ghost.chosen_prefix());
        let (due_after, what) = match node.service().next_expiry() {
            _ if has_executed_all && node.epoch() < self.last_epoch() => (Span::ZERO, "its epoch had to end"),
            Some(expiry) => (expiry.since(node.status().log_time), "a lease had to expire"),
            None => return,
        };
        self.outcome.checks.count(Oracle::Wakeup);
        let bound = timeout.times(IDLE_LEADER_TIMEOUTS);
        if local_now.since(idle_since) > due_after + bound {
            self.report_violation(Oracle::Wakeup, format!("the leader {id} was idle for {bound} although {what}"));
        }
    }
}

#[cfg(test)]
mod tests;
