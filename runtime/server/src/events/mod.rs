//! The history of this member, such as restarts, elections and lost links, for `ios events` and the console.
//!
//! Events are not replicated, because those that matter most happen while nothing can be committed. Each member keeps
//! its own in a [file](mod@file), and a [cluster-wide query](crate::cluster_query) merges them.

mod file;

use crate::{
    Directory, VERSION,
    cluster_query::MemberReplies,
    condition_monitor::ConditionMonitor,
    protobuf::{EventsResponse, MemberEvent},
    usage::decode_replies,
};
use file::EventFile;
use iosdb_core::{
    Membership, Nanos, Node, NodeEvent, NodeId, StepDown, Time, UnixTime,
    diagnosis::conditions::{CERTIFICATE_EXPIRING, CERTIFICATE_INVALID, Condition, NO_LEADER, PEER_UNREACHABLE},
    message::{Admin, Report, Status},
    service::Service,
};
use iosdb_net::clock::unix_ns;
use prost::Message;
use std::{collections::BTreeMap, io};

const ERROR: &str = "error";
const WARNING: &str = "warning";
const INFO: &str = "info";
/// The level of an event that marks the end of a problem.
const OK: &str = "ok";

/// A shorter wait, for a leader or for a request, is not recorded as an event.
const REPORTED_WAIT_MIN: Nanos = Nanos::secs(1);
/// The shortest time between two events whose cause may repeat with every request or connection.
const REPEAT_INTERVAL: Nanos = Nanos::secs(30);

pub(crate) struct EventLog {
    file: EventFile,
    leader: Option<NodeId>,
    /// Describes the time since `leader` last changed.
    leaderless_period: LeaderlessPeriod,
    /// The members to which this process has had a link, each with the time at which the link was lost. That time is
    /// `None` while the link is up.
    links: BTreeMap<NodeId, Option<Time>>,
    quorum_lost_at: Option<Time>,
    membership: Membership,
    /// When each recorded condition began.
    conditions: BTreeMap<&'static str, Time>,
    next_check_at: Option<Time>,
    /// Links or members may have changed since the last [`EventLog::observe_node`].
    pub(crate) is_outdated: bool,
}

/// A period during which this member knows no leader.
#[derive(Default)]
struct LeaderlessPeriod {
    since: Time,
    previous: Option<NodeId>,
    /// Why this member has started an election.
    reason: Option<String>,
    is_recorded: bool,
}

impl EventLog {
    /// Opens the event file and records the startup. Call this before the node writes to `directory`, because the time
    /// of the last write is used to describe a crash.
    pub(crate) fn open(now: Time, directory: &Directory, membership: Membership) -> io::Result<Self> {
        let file = EventFile::open(directory.directory_handle().clone())?;
        let age = |time| format_rounded(UnixTime::from_nanos(unix_ns()).since(time));
        let (level, after) = match file.events().next_back() {
            None => (INFO, String::new()),
            // The corruption may have destroyed the record of an orderly stop, so do not report a crash.
            Some(_) if file.was_corrupted => (INFO, String::new()),
            Some(last) if last.kind == "stop" => (INFO, format!(", {} after it stopped", age(UnixTime(last.time_ms)))),
            Some(last) => {
                let last_write_age = age(directory.last_write().max(UnixTime(last.time_ms)));
                (WARNING, format!(" after a crash, kill or power loss; its last write was {last_write_age} earlier"))
            }
        };
        let leaderless_period = LeaderlessPeriod { since: now, ..LeaderlessPeriod::default() };
        let links = [].into();
        let conditions = [].into();
        let mut log = Self {
            file,
            leader: None,
            leaderless_period,
            links,
            quorum_lost_at: None,
            membership,
            conditions,
            next_check_at: None,
            is_outdated: false,
        };
        log.record("start", level, format!("started version {VERSION}{after}"));
        if log.file.was_corrupted {
            let text = "found corruption in its event log, so earlier events may be missing";
            tracing::warn!("this member {text}");
            log.record("repair", WARNING, text.into());
        }
        Ok(log)
    }

    fn record(&mut self, kind: &str, level: &str, text: String) {
        self.record_past(Nanos::ZERO, kind, level, text);
    }

    fn record_past(&mut self, age: Nanos, kind: &str, level: &str, text: String) {
        let time_ms = (UnixTime::from_nanos(unix_ns()) - age).0;
        self.file.push(MemberEvent { time_ms, member: String::new(), kind: kind.into(), level: level.into(), text });
    }

    fn has_recent(&self, is_match: impl Fn(&MemberEvent) -> bool) -> bool {
        let now = UnixTime::from_nanos(unix_ns());
        let recent = (now - REPEAT_INTERVAL).0..=now.0;
        self.file.events().rev().any(|event| recent.contains(&event.time_ms) && is_match(event))
    }

    fn record_unless_repeated(&mut self, kind: &str, level: &str, text: String) {
        if !self.has_recent(|event| text.starts_with(event.text.trim_end_matches('.'))) {
            self.record(kind, level, text);
        }
    }

    /// `fault` is `None` for an orderly stop.
    pub(crate) fn record_stop(&mut self, fault: Option<String>) {
        match fault {
            None => self.record("stop", INFO, "stopped on request".into()),
            Some(fault) => self.record("stop", ERROR, format!("stopped itself: {fault}")),
        }
    }

    /// Call this after each check of `monitor`.
    pub(crate) fn check(&mut self, now: Time, monitor: &ConditionMonitor, report: &Report) {
        let delay = self.next_check_at.replace(monitor.deadline()).map_or(Nanos::ZERO, |due| now.since(due));
        if delay >= REPORTED_WAIT_MIN {
            let text =
                format!("did not run for {}: it was suspended, or short of CPU time or memory", format_rounded(delay));
            self.record_past(delay, "pause", WARNING, text);
        }
        for (condition, age) in monitor.confirmed_conditions() {
            self.observe_condition(now, condition, age.and_then(|age| Some((age, condition.describe(report)?))));
        }
        self.is_outdated = true;
    }

    /// `state` is the age and the description of a condition that holds.
    fn observe_condition(&mut self, now: Time, condition: &Condition, state: Option<(Nanos, String)>) {
        let name = condition.name;
        let has_own_event = name == NO_LEADER.name && self.leaderless_period.previous.is_some()
            || name == PEER_UNREACHABLE.name && self.links.values().any(Option::is_some);
        match (state, self.conditions.get(name).copied()) {
            (Some((age, sentence)), None) if !has_own_event => {
                self.conditions.insert(name, Time(now.0.saturating_sub(age.0)));
                self.record_past(age, name, if condition.is_error { ERROR } else { WARNING }, sentence);
            }
            (None, Some(since)) => {
                self.conditions.remove(name);
                let has_worsened =
                    name == CERTIFICATE_EXPIRING.name && self.conditions.contains_key(CERTIFICATE_INVALID.name);
                if !has_worsened {
                    self.record(name, OK, format!("ended after {}", format_rounded(now.since(since))));
                }
            }
            _ => {}
        }
    }

    #[inline]
    pub(crate) fn observe_node_event<S: Service>(&mut self, event: &NodeEvent, node: &Node<S>) {
        match event {
            NodeEvent::Verified { .. } | NodeEvent::Bootstrapped { .. } | NodeEvent::Entered { .. } => {
                self.is_outdated = true
            }
            NodeEvent::PreVoteStarted { .. } if self.leaderless_period.reason.is_none() => {
                self.leaderless_period.reason =
                    self.leader.or(self.leaderless_period.previous).map(|old| match node.is_linked(old) {
                        _ if old == node.id() => "there has been no leader since it stepped down".into(),
                        true => format!("the leader {old} stopped responding"),
                        false => format!("the link to the leader {old} broke"),
                    });
            }
            NodeEvent::SteppedDown { reason, .. } if self.leader == Some(node.id()) => {
                if let Some((level, reason)) = describe_step_down(*reason) {
                    self.record("leader", level, format!("stepped down: {reason}"));
                }
            }
            NodeEvent::Admin { caller, request, client: Some(_) } => {
                let requested = match **request {
                    Admin::Transfer { .. } => "another leader",
                    Admin::ChangeMembers { .. } => "a change of members or settings",
                    _ => return,
                };
                self.record_unless_repeated("request", INFO, format!("was asked for {requested} by {caller}"));
            }
            NodeEvent::LinkRejected { peer, reason } => {
                self.record_unless_repeated("link", WARNING, format!("its link to {peer} was rejected: {reason}"));
            }
            NodeEvent::Slow { queue, sync, consensus, .. } => {
                let (wait, cause) = (*queue, "in the queue").max((*sync, "for its disk"));
                let (wait, cause) = (wait, cause).max((*consensus, "for other members"));
                if wait >= REPORTED_WAIT_MIN && !self.has_recent(|event| event.kind == "slow") {
                    self.record("slow", WARNING, format!("requests waited {} {cause}", format_rounded(wait)));
                }
            }
            NodeEvent::Corrupted { file } => {
                self.record_unless_repeated(
                    "repair",
                    WARNING,
                    format!("found that its file {file} is corrupted or missing"),
                );
            }
            NodeEvent::CopyConfirmed { resumes: false, .. } => {
                self.record("repair", INFO, "started from a copy of its data directory, which the others repair".into())
            }
            NodeEvent::CopyConfirmed { resumes: true, .. } => {
                let text = "started from a copy of its data directory that may lack writes, so revisions are skipped";
                self.record("repair", WARNING, text.into())
            }
            NodeEvent::LogIncomparable { .. } => {
                let text = "could not compare its log with another member's snapshot before it loaded that snapshot";
                self.record("repair", INFO, text.into())
            }
            NodeEvent::Installed { .. } => {
                self.record("repair", INFO, "caught up by loading a snapshot from another member".into())
            }
            _ => {}
        }
    }

    /// Records what has changed in the node's members, links and leader.
    #[inline]
    pub(crate) fn observe_node<S: Service>(&mut self, now: Time, node: &Node<S>) {
        if std::mem::take(&mut self.is_outdated) || node.leader() != self.leader {
            let status = node.status();
            let quorums = node.configuration().quorums();
            let reachable = status.reachable.iter().copied().collect();
            let can_have_leader = status.leader.is_some() || quorums.has_phase1_quorum(reachable);
            self.observe_membership(node.membership(), node.is_catching_up());
            self.observe_links(now, &status, can_have_leader && quorums.has_phase2_quorum(reachable));
            self.observe_leader(now, &status);
        }
    }

    fn observe_membership(&mut self, membership: Membership, is_catching_up: bool) {
        let old = std::mem::replace(&mut self.membership, membership);
        // Skip the past configurations that a new or restarted member passes through while it catches up.
        if old.in_force.epoch < self.membership.in_force.epoch && !is_catching_up {
            let title = format!("configuration {}: ", self.membership.in_force.epoch.0);
            if !self.file.events().any(|event| event.text.starts_with(&title)) {
                self.record("members", INFO, title + &describe_change(&old, &self.membership));
            }
        }
    }

    fn observe_links(&mut self, now: Time, status: &Status, has_quorum: bool) {
        self.links.retain(|peer, _| status.members.contains(peer));
        for peer in &status.members {
            if status.reachable.contains(peer) {
                if let Some(Some(since)) = self.links.insert(*peer, None) {
                    self.record(
                        "link",
                        OK,
                        format!("restored its link to {peer} after {}", format_rounded(now.since(since))),
                    );
                }
            } else if let Some(lost_at @ None) = self.links.get_mut(peer) {
                *lost_at = Some(now);
                self.record("link", WARNING, format!("lost its link to {peer}"));
            }
        }
        let linked = self.links.values().filter(|lost_at| lost_at.is_none()).count();
        if let Some(since) = self.quorum_lost_at.take_if(|_| has_quorum) {
            self.record("quorum", OK, format!("regained the quorum after {}", format_rounded(now.since(since))));
        } else if !has_quorum && self.quorum_lost_at.is_none() && linked < self.links.len() {
            self.quorum_lost_at = Some(now);
            let text = format!("lost the quorum: it can reach only {linked} of {} members", status.members.len());
            self.record("quorum", ERROR, text);
        }
    }

    fn observe_leader(&mut self, now: Time, status: &Status) {
        if let Some(old) = self.leader.take() {
            self.leaderless_period.since = now;
            self.leaderless_period.previous = Some(old);
        }
        let wait = now.since(self.leaderless_period.since);
        if self.leaderless_period.previous.is_some() && wait >= REPORTED_WAIT_MIN && !self.leaderless_period.is_recorded
        {
            self.leaderless_period.is_recorded = true;
            self.record_past(wait, "leader", ERROR, "has no leader, so it cannot serve writes".into());
        }
        let Some(leader) = status.leader else { return };
        let LeaderlessPeriod { previous, reason, is_recorded, .. } = std::mem::take(&mut self.leaderless_period);
        self.leader = Some(leader);
        if previous == Some(leader) && !is_recorded && (reason.is_none() || leader != status.node) {
            return;
        }
        let (level, after) = match is_recorded {
            true => (OK, format!(" after {} without a leader", format_rounded(wait))),
            false if leader == status.node && reason.is_some() => (WARNING, String::new()),
            false => (INFO, String::new()),
        };
        let reason = match (previous, reason) {
            _ if leader != status.node => return self.record("leader", level, format!("follows {leader}{after}")),
            (None, _) => "there was no leader when it started".into(),
            (Some(old), _) if !status.members.contains(&old) => format!("the leader {old} was removed"),
            (_, Some(reason)) => reason,
            (Some(old), None) if old == leader => "it renewed its leadership".into(),
            (Some(old), None) => format!("{old} handed over"),
        };
        self.record("election", level, format!("was elected{after}, because {reason}"));
    }

    /// This member's part of the result of a cluster-wide query.
    pub(crate) fn encode_reply(&self) -> Vec<u8> {
        EventsResponse { events: self.file.events().cloned().collect(), missing: Vec::new() }.encode_to_vec()
    }
}

/// Merges the events of all members in the order of time, and returns the encoded response.
pub(crate) fn merge(parts: MemberReplies) -> Vec<u8> {
    let mut events = Vec::new();
    let missing = decode_replies(parts, |member, part: EventsResponse| {
        events.extend(part.events.into_iter().map(|event| MemberEvent { member: member.clone(), ..event }));
    });
    // Other members often follow a leader within the millisecond of its election, so `leader` events sort after other
    // events of the same time.
    events.sort_by_key(|event| (event.time_ms, event.kind == "leader"));
    EventsResponse { events, missing }.encode_to_vec()
}

/// The level and the text of the event for a step-down, or `None` if it needs no event.
fn describe_step_down(reason: StepDown) -> Option<(&'static str, &'static str)> {
    Some(match reason {
        StepDown::Renewed => return None,
        StepDown::NoQuorum | StepDown::TimedOut => (ERROR, "no quorum responded in time"),
        StepDown::DiskStalled => (ERROR, "its disk did not complete a write"),
        StepDown::HigherView | StepDown::HigherPromise | StepDown::Overtaken => {
            (WARNING, "other members held an election")
        }
        StepDown::Stopping => (INFO, "it is stopping"),
        StepDown::Transferred => (INFO, "it is transferring leadership to another member"),
    })
}

fn describe_change(old: &Membership, new: &Membership) -> String {
    let removed = old.voters.keys().filter(|id| !new.voters.contains_key(id)).map(|id| format!("{id} was removed"));
    let changed = new.voters.iter().filter_map(|(id, disk)| match old.voters.get(id) {
        None => Some(format!("{id} was added")),
        Some(old) if old.nonce != disk.nonce => Some(format!("{id} has a new disk")),
        Some(old) => (old.addresses != disk.addresses).then(|| format!("{id} has a new address")),
    });
    let reserved = new.reservations.keys().filter(|id| !old.reservations.contains_key(id));
    let changes = Vec::from_iter(removed.chain(changed).chain(reserved.map(|id| format!("{id} may join"))));
    if changes.is_empty() { "see `ios cluster show` for its settings".into() } else { changes.join(", ") }
}

fn format_rounded(duration: Nanos) -> String {
    match duration.0 / Nanos::secs(1).0 {
        ..10 => format!("{:.1}s", duration.0 as f64 / 1e9),
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ ..3600 => format!("{}m{}s", seconds / 60, seconds % 60),
        seconds => format!("{}h{}m", seconds / 3600, seconds / 60 % 60),
    }
}
