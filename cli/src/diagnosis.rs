//! Finds the problems of a cluster in the reports of its members, with the next step for each.
//!
//! A member judges most [conditions] by itself, and [`remedies`] has the next step for each. The checks in this file
//! compare members. Of a member's problems in [`CAUSES`] only the first is reported, because the others mostly follow
//! from it. Those in [`OTHERS`] are all reported.

mod addresses;
mod advice;
mod remedies;
mod text;

use crate::{
    members::{Member, leader_of, statuses},
    output::format_span,
    shell_commands::{find_listener, is_service, quoted},
};
use Check::{Compare, Own};
use advice::{Advice, replace, replace_in_words, restart, start};
use iosdb_core::{
    NodeId, Span,
    message::{Refusal, Report, Role, Status, Storage},
};
use iosdb_server::conditions::{self, Condition, LAG_MAX, names, unreachable_peers};

/// With a larger difference it is hard to compare the logs of several members.
const CLOCKS_APART_MAX: Span = Span::secs(1);
/// The name of the finding about a member that does not answer.
pub const MEMBER_DOWN: &str = "member-down";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// Its section in `docs/runbook.md`. The alert has the same name.
    pub name: &'static str,
    /// Index of the member in the list that was examined. None for a problem of the whole cluster.
    pub member: Option<usize>,
    /// A present problem, not a coming one.
    pub now: bool,
    /// The problem, in one sentence.
    pub what: String,
    /// What to do about it. It introduces the commands, if there are any.
    pub next_step: String,
    /// Complete shell commands for the next step, to be run in this order.
    pub commands: Vec<String>,
}

/// A sentence that describes a problem, and the next step.
type Problem = (String, Advice);

enum Check {
    /// A condition that the member sees by itself, and its remedy.
    Own(&'static Condition, fn(&Subject<'_>) -> Advice),
    /// The name of a finding that needs the reports of others too, and its check.
    Compare(&'static str, fn(&Subject<'_>) -> Option<Problem>),
}

/// The member under examination, which has answered, and all members.
struct Subject<'a> {
    position: usize,
    member: &'a Member,
    report: &'a Report,
    status: &'a Status,
    all: &'a [Member],
}

/// Checks for present problems. Causes come before their consequences.
const CAUSES: &[Check] = &[
    Compare("other-cluster", other_cluster),
    Compare(conditions::LISTENS_ON_LOOPBACK.name, addresses::harmful_loopback),
    Compare(addresses::DIFFER, addresses::harmful),
    Own(&conditions::ADDRESS_CHANGED, remedies::address_changed),
    Compare("other-member", other_member),
    Compare("state-differs", other_state),
    Own(&conditions::DATA_DIRECTORY_GONE, remedies::data_directory_gone),
    Own(&conditions::DISK_FULL, remedies::disk_full),
    Own(&conditions::DISK_READ_ONLY, remedies::disk_read_only),
    Own(&conditions::DISK_PERMISSION_DENIED, remedies::disk_permission_denied),
    Own(&conditions::DISK_STALLED, remedies::disk_stalled),
    Own(&conditions::OUT_OF_RESOURCES, remedies::out_of_resources),
    Own(&conditions::BOOTSTRAPPING, remedies::bootstrapping),
    Own(&conditions::LEARNER, remedies::learner),
    Own(&conditions::NO_LEADER, remedies::no_leader),
    Compare("stale-view", deposed),
    Compare(conditions::BEHIND.name, behind),
    Compare(conditions::PEER_UNREACHABLE.name, cut_off),
    Own(&conditions::COMMITS_STALLED, remedies::commits_stalled),
];

/// Checks for independent problems, and for coming ones.
const OTHERS: &[Check] = &[
    Own(&conditions::REPAIRING, remedies::repairing),
    Own(&conditions::LOG_FULL, remedies::long_log),
    Own(&conditions::QUOTA_EXCEEDED, remedies::quota),
    Own(&conditions::ALARM, remedies::alarm),
    Own(&conditions::CONNECTIONS_REFUSED, remedies::connections),
    Own(&conditions::CERTIFICATE_INVALID, remedies::certificate),
    Own(&conditions::OVERLOADED, remedies::overloaded),
    Own(&conditions::CLIENT_MEMORY, remedies::client_memory),
    Own(&conditions::NOT_DURABLE, remedies::not_durable),
    Own(&conditions::DISK_SLOW, remedies::disk_slow),
    Own(&conditions::DISK_NEARLY_FULL, remedies::disk_nearly_full),
    Own(&conditions::MEMORY_NEARLY_FULL, remedies::memory_nearly_full),
    Own(&conditions::FILE_LIMIT_LOW, remedies::file_limit_low),
    Own(&conditions::CONNECTIONS_NEARLY_FULL, remedies::connections),
    Own(&conditions::LOG_NEARLY_FULL, remedies::long_log),
    Own(&conditions::QUOTA_NEARLY_FULL, remedies::quota),
    Own(&conditions::MANY_ELECTIONS, remedies::many_elections),
    Own(&conditions::CERTIFICATE_EXPIRING, remedies::certificate),
    Own(&conditions::CERTIFICATE_REJECTED, remedies::certificate),
    Own(&conditions::CERTIFICATE_UNSUITABLE, remedies::unsuitable_certificate),
    Compare("versions-differ", other_version),
    Compare(addresses::DIFFER, addresses::harmless),
    Compare(conditions::LISTENS_ON_LOOPBACK.name, addresses::harmless_loopback),
    Compare("clock-off", clock_off),
];

/// Runs all checks on all members.
pub fn diagnose(members: &[Member]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (position, member) in members.iter().enumerate() {
        let mut add = |name, now, (what, advice): Problem| {
            let Advice { text: next_step, commands } = advice;
            findings.push(Finding { name, member: Some(position), now, what, next_step, commands });
        };
        let report = match &member.answer {
            Ok(report) => report,
            Err(error) => {
                add(MEMBER_DOWN, true, silent(member, error, members));
                continue;
            }
        };
        let subject = Subject { position, member, report, status: &report.status, all: members };
        let run = |check: &'static Check| Some((check, check.run(&subject)?));
        if let Some((check, problem)) = CAUSES.iter().find_map(run) {
            add(check.name(), true, problem);
        }
        for (check, problem) in OTHERS.iter().filter_map(run) {
            add(check.name(), matches!(check, Own(condition, _) if condition.is_error), problem);
        }
    }
    findings
}

impl Check {
    fn name(&self) -> &'static str {
        match self {
            Own(condition, _) => condition.name,
            Compare(name, _) => name,
        }
    }

    fn run(&self, subject: &Subject<'_>) -> Option<Problem> {
        match self {
            Own(condition, remedy) => Some((condition.describe(subject.report)?, remedy(subject))),
            Compare(_, check) => check(subject),
        }
    }
}

fn problem(what: impl Into<String>, next_step: impl Into<Advice>) -> Option<Problem> {
    Some((what.into(), next_step.into()))
}

impl Subject<'_> {
    /// The reports of all other members, with their indexes in the list.
    fn all_others(&self) -> impl Iterator<Item = (usize, &Report)> {
        let answered = self.all.iter().enumerate().filter_map(|(at, other)| Some((at, other.answer.as_ref().ok()?)));
        answered.filter(|(at, _)| *at != self.position)
    }

    /// The reports of the other members of its cluster.
    fn others(&self) -> impl Iterator<Item = &Report> {
        self.all_others().map(|(_, other)| other).filter(|other| other.status.cluster == self.status.cluster)
    }

    /// Members to which this one has no connection.
    fn missing(&self) -> Vec<NodeId> {
        unreachable_peers(self.status)
    }

    /// Its configuration file, as a part of a sentence.
    fn file(&self) -> String {
        let file = self.member.start.as_ref().map(|start| &start.launch.config).filter(|file| !file.is_empty());
        file.map_or_else(|| "its configuration".to_owned(), |file| quoted(file))
    }

    /// Its data directory, as a part of a sentence.
    fn data(&self) -> String {
        let start = self.member.start.as_ref();
        start.map_or_else(|| "its data directory".to_owned(), |start| quoted(&start.launch.data))
    }

    /// Compares one property of all reports. If more members agree on another value than on the value of this member,
    /// returns one of them.
    fn outvoted_by<T: PartialEq>(&self, about: impl Fn(&Report) -> T) -> Option<&Report> {
        let own = about(self.report);
        let alike = 1 + self.all_others().filter(|(_, other)| about(other) == own).count();
        let right = |(at, other): &(usize, &Report)| {
            let theirs = about(other);
            let like_them = self.all_others().filter(|(_, third)| about(third) == theirs).count();
            // Of two equal groups, the one of the first member in the list is taken for right.
            theirs != own && (like_them > alike || like_them == alike && *at < self.position)
        };
        self.all_others().find(right).map(|(_, other)| other)
    }
}

// ---- Present problems.

fn silent(member: &Member, error: &str, all: &[Member]) -> Problem {
    if let Some(problem) = addresses::wrong_port(member, error) {
        return problem;
    }
    if error == Refusal::NotReady.to_string() {
        let next = "wait until it has read its data; if that lasts, its log says what it waits for";
        return ("it is still starting".to_owned(), next.into());
    }
    let reached = |node| statuses(all).any(|status| status.reachable.contains(node));
    if member.node.as_ref().is_some_and(reached) {
        let what = format!("it runs, but does not answer from here ({error})");
        if !member.is_connected {
            return (what, addresses::unreachable(member));
        }
        let mut next = restart(member);
        // A process that hangs may never handle SIGTERM. A service manager follows it with SIGKILL by itself.
        for command in &mut next.commands {
            if let Some(rest) = command.strip_prefix("kill ") {
                *command = format!("kill -9 {rest}");
            }
        }
        next.text = format!("its port accepts connections, so it hangs or is overloaded; if that lasts, {}", next.text);
        return (what, next);
    }
    if let Some(started) = member.start.as_ref().filter(|start| start.is_blank) {
        let what = format!("it does not run, and its data directory {} is missing or empty", started.launch.data);
        let first = format!(
            "if the directory was moved or its disk is not mounted, put it back and run `{}`",
            started.command()
        );
        let mut next = replace(member, all);
        next.text = format!("{first}; {}", next.text);
        return (what, next);
    }
    let port = member.endpoint.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    if let Some(port) = port.filter(|_| member.is_connected) {
        let what = format!("a process listens at its address, but does not answer as a member ({error})");
        let mut next = start(member).after("find that process and stop it");
        next.commands.insert(0, find_listener(port));
        return (what, next);
    }
    let mut next = start(member);
    if statuses(all).next().is_none() {
        // Nobody can tell more about it, and a new disk would have no cluster to join.
    } else if all.iter().any(|other| other.answer.as_ref().is_ok_and(|report| report.host.loopback.is_some())) {
        next.text += " (if it runs, its name may stand for a loopback address on its machine too: see its log)";
    } else if member.node.is_some() && member.start.as_ref().is_none_or(|start| !start.is_here) {
        // Its data directory cannot be seen from here.
        next.text += &format!(" ({})", replace_in_words(member, all));
    } else if let Some(started) = member.start.as_ref().filter(|start| is_service(&start.launch.start)) {
        // A service with `--init` formats an empty directory, which the others refuse if the member has served before.
        let (stop, data) = (&started.launch.stop, &started.launch.data);
        next.text +=
            &format!(" (if its log says that its data is refused: run `{stop}`, delete {data}, and ask again)");
    }
    (format!("it does not answer ({error})"), next)
}

fn other_cluster(subject: &Subject<'_>) -> Option<Problem> {
    subject.status.cluster?;
    let other = subject.outvoted_by(|report| report.status.cluster).filter(|other| other.status.cluster.is_some())?;
    let what = format!("it belongs to another cluster than {}", other.status.node);
    // If it answers at the address of a member of the other cluster, that cluster knows how to start its member.
    let rightful = other
        .launches
        .get(&subject.status.node)
        .filter(|_| other.client_addresses.get(&subject.status.node) == Some(&subject.member.endpoint));
    match (rightful, &subject.member.start) {
        (Some(rightful), Some(own)) => {
            let text = format!("stop it, and start the member that has this address{}", subject.member.on_machine());
            Some((what, Advice { text, commands: vec![format!("{} && {}", own.launch.stop, rightful.start)] }))
        }
        _ => problem(what, "name endpoints of one cluster only with --endpoints"),
    }
}

fn other_member(subject: &Subject<'_>) -> Option<Problem> {
    let known = subject.others().chain([subject.report]).flat_map(|report| &report.client_addresses);
    let mut expected = known.filter(|(_, at)| **at == subject.member.endpoint).map(|(node, _)| node);
    let expected = expected.find(|node| **node != subject.status.node)?;
    let what = format!("{} is the address of {expected}, but {} answers", subject.member.endpoint, subject.status.node);
    problem(what, "give all members the same `ios.toml`, start each with its own --id, and name each endpoint once")
}

fn other_state(subject: &Subject<'_>) -> Option<Problem> {
    let Status { applied, state_hash, .. } = subject.status;
    let twin =
        subject.others().find(|other| other.status.applied == *applied && other.status.state_hash != *state_hash)?;
    let what = format!("its data differs from that of {} at index {applied}", twin.status.node);
    problem(what, "this is a bug in Ios: keep copies of both data directories and report it")
}

/// A leader that lost its followers, or a follower of one, does not know yet that the others have a new leader.
fn deposed(subject: &Subject<'_>) -> Option<Problem> {
    let leader = leader_of(subject.all, subject.status.cluster?)?.status()?;
    if subject.status.view >= leader.view || subject.status.leader == Some(leader.node) {
        return None;
    }
    let what = format!("it is in view {}, while {} leads view {}", subject.status.view, leader.node, leader.view);
    problem(what, format!("check the network between it and {}", leader.node))
}

fn behind(subject: &Subject<'_>) -> Option<Problem> {
    // A member that is cut off does not know how far the others are.
    let ahead = subject.others().map(|other| other.status.commit_index.0).max().unwrap_or(0);
    let lag = ahead.saturating_sub(subject.status.applied.0);
    let what = (lag > LAG_MAX).then(|| format!("it is {lag} entries behind"));
    let next = "wait while its lag in `ios status` falls; if it does not, the member's disk or network is too slow";
    problem(what.or_else(|| conditions::BEHIND.describe(subject.report))?, next)
}

fn cut_off(subject: &Subject<'_>) -> Option<Problem> {
    // These members have findings of their own: no answer, no writes, no vote, or another cluster at their address.
    let is_gone = |other: &Member| {
        other.answer.as_ref().map_or(true, |report| {
            report.status.cluster != subject.status.cluster
                || report.host.storage != Storage::Writable
                || report.status.role == Role::Learner
        })
    };
    let mut missing = subject.missing();
    missing.retain(|node| !subject.all.iter().any(|other| other.node == Some(*node) && is_gone(other)));
    missing.retain(|node| !addresses::explain_silence(subject, *node));
    (!missing.is_empty()).then(|| {
        let next =
            "start them if they are stopped; if they run, check the network and firewalls between the peer ports";
        (format!("it has no link to {}", names(&missing)), next.into())
    })
}

// ---- Coming problems.

fn other_version(subject: &Subject<'_>) -> Option<Problem> {
    let other = subject.outvoted_by(|report| report.host.version.clone())?;
    let what = format!("it runs {}, {} runs {}", subject.report.host.version, other.status.node, other.host.version);
    problem(
        what,
        "finish the upgrade: install the same version on all machines, and restart one member after the other",
    )
}

fn clock_off(subject: &Subject<'_>) -> Option<Problem> {
    // The clock of this machine takes part in the comparison.
    let mut all: Vec<i64> =
        subject.all.iter().filter(|other| other.answer.is_ok()).map(|other| other.ahead_ns).collect();
    all.push(0);
    all.sort_unstable();
    let off = subject.member.ahead_ns - all[(all.len() - 1) / 2];
    let apart = Span(off.unsigned_abs());
    let what = || format!("its clock is {} {}", format_span(apart), if off > 0 { "ahead" } else { "behind" });
    let next = "set up NTP there: logs are hard to compare, and a restore takes its first revision from the clock";
    (apart.0 > CLOCKS_APART_MAX.0 + subject.member.took.0).then(|| (what(), next.into()))
}

#[cfg(test)]
pub mod sample;
#[cfg(test)]
mod tests;
