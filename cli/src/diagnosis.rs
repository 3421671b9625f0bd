//! Finds the problems of a cluster in the reports of its members, with the next step for each.
//!
//! [`WRONG`] lists the checks for present problems, [`SOON`] those for coming ones. Of the present problems of a member
//! only the first is reported, because the others mostly follow from it. Coming problems are all reported.

mod addresses;
mod advice;
mod storage;
mod text;

use crate::{
    member::LEARNER,
    members::{Member, leader_of, statuses},
    output::format_span,
    shell_commands::{find_listener, is_service, quoted},
};
use advice::{Advice, replace, replace_in_words, restart, running, start};
use ios_core::{
    ids::NodeId,
    message::{Filled, Host, Report, Status, Storage},
    time::Span,
};

/// Entries. Members do not answer at the same moment, so a smaller difference means nothing.
const LAG_MAX: u64 = 4096;
/// A disk slows all clients down if one of a hundred syncs takes longer.
const SYNC_P99_MAX: Span = Span::millis(25);
/// With a larger difference it is hard to compare the logs of several members.
const CLOCKS_APART_MAX: Span = Span::secs(1);
/// Unplanned elections in ten minutes. A healthy cluster has one only after a failure.
const VIEWS_MAX: u64 = 5;
/// Bytes. A disk is nearly full if less than this and less than a tenth of it is free.
const DISK_FREE_MIN: u64 = 10 << 30;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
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
type Check = fn(&Subject<'_>) -> Option<Problem>;

/// The member under examination, which has answered, and all members.
struct Subject<'a> {
    position: usize,
    member: &'a Member,
    report: &'a Report,
    status: &'a Status,
    all: &'a [Member],
}

/// Checks for present problems. Causes come before their consequences.
const WRONG: [Check; 15] = [
    other_cluster,
    addresses::harmful_loopback,
    addresses::harmful,
    addresses::moved,
    other_member,
    other_state,
    storage::takes_no_writes,
    not_founded,
    without_vote,
    no_leader,
    deposed,
    repairing,
    behind,
    cut_off,
    overloaded,
];

/// Checks for coming problems.
const SOON: [Check; 12] = [
    not_durable,
    slow_disk,
    little_space,
    little_memory,
    few_files,
    many_clients,
    long_log,
    unrest,
    other_version,
    addresses::harmless,
    addresses::harmless_loopback,
    clock_off,
];

/// Runs all checks on all members.
pub fn diagnose(members: &[Member]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (position, member) in members.iter().enumerate() {
        let mut add = |now, (what, advice): Problem| {
            let Advice { text: next_step, commands } = advice;
            findings.push(Finding { member: Some(position), now, what, next_step, commands });
        };
        match &member.answer {
            Err(error) => add(true, silent(member, error, members)),
            Ok(report) => {
                let subject = Subject { position, member, report, status: &report.status, all: members };
                WRONG.iter().find_map(|check| check(&subject)).into_iter().for_each(|found| add(true, found));
                SOON.iter().filter_map(|check| check(&subject)).for_each(|found| add(false, found));
            }
        }
    }
    findings
}

fn names(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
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
        let Status { members, reachable, .. } = self.status;
        members.iter().filter(|peer| !reachable.contains(peer)).copied().collect()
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
    let reached = |node| statuses(all).any(|status| status.reachable.contains(node));
    if member.node.as_ref().is_some_and(reached) {
        let what = format!("it runs, but does not answer from here ({error})");
        if !member.is_connected {
            return (what, addresses::unreachable(member));
        }
        let mut next = restart(member);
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

fn not_founded(subject: &Subject<'_>) -> Option<Problem> {
    if subject.status.cluster.is_some() {
        return None;
    }
    let (count, missing) = (subject.status.members.len(), names(&subject.missing()));
    let what = format!("first start: waiting until all {count} members have been up once; missing: {missing}");
    problem(what, "start the missing members; if they run, check their `peer` addresses and the network")
}

fn without_vote(subject: &Subject<'_>) -> Option<Problem> {
    if subject.status.role != LEARNER {
        return None;
    }
    let (id, running) = (subject.status.node.0, running(subject.member, subject.all));
    if !subject.status.members.contains(&subject.status.node) {
        let next =
            format!("a removed one stops by itself; to add a new one: `ios member add {id} --endpoints {running}`");
        return problem("it is not a member", next);
    }
    let next = format!(
        "with `--replace` or `replace = \"auto\"` it takes the vote of the lost disk by itself, and its log says when; \
         to give it the vote now: `ios member replace {id} --endpoints {running}`"
    );
    problem("its disk is new and has no vote yet", next)
}

fn no_leader(subject: &Subject<'_>) -> Option<Problem> {
    if subject.status.leader.is_some() {
        return None;
    }
    match &subject.missing()[..] {
        [] => problem(
            "it knows no leader, although it reaches all members",
            "an election is under way: run this command again in a few seconds",
        ),
        missing => problem(
            format!("it knows no leader, and has no link to {}", names(missing)),
            "start the stopped members, because a leader needs a quorum; if they run, check the network between them",
        ),
    }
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

fn repairing(subject: &Subject<'_>) -> Option<Problem> {
    let repairs = subject.status.log_incomplete || subject.status.unknown > 0;
    let next = format!(
        "wait until the repair is complete; if it happens again, stop the member and move its directory to another \
         disk; {}",
        replace_in_words(subject.member, subject.all)
    );
    repairs.then(|| ("its disk lost records, which are being repaired from other members".to_owned(), next.into()))
}

fn behind(subject: &Subject<'_>) -> Option<Problem> {
    let ahead = subject.others().map(|other| other.status.commit_index).max()?;
    let lag = ahead.0.saturating_sub(subject.status.applied.0);
    (lag > LAG_MAX).then(|| {
        let next = "wait while the number falls; if it does not, the member's disk or network is too slow";
        (format!("it is {lag} entries behind"), next.into())
    })
}

fn cut_off(subject: &Subject<'_>) -> Option<Problem> {
    // These members have findings of their own: no answer, no writes, no vote, or another cluster at their address.
    let is_gone = |other: &Member| {
        other.answer.as_ref().map_or(true, |report| {
            report.status.cluster != subject.status.cluster
                || report.host.storage != Storage::Writable
                || report.status.role == LEARNER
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

fn overloaded(subject: &Subject<'_>) -> Option<Problem> {
    let Filled { used, limit } = subject.report.queued;
    let what = || format!("it is overloaded: {used} of at most {limit} requests are queued");
    let next = "reduce the load, or look for \"slow requests\" in its log: these lines name the cause";
    subject.report.queued.exceeds(80).then(|| (what(), next.into()))
}

// ---- Coming problems.

fn not_durable(subject: &Subject<'_>) -> Option<Problem> {
    let what = "a power loss destroys writes that it has acknowledged";
    let first = format!(
        "if [unsafe] in {} has `forget`, leave it running and set up a new cluster; otherwise remove `persistence` \
         from [unsafe]",
        subject.file()
    );
    (!subject.report.host.durable).then(|| (what.to_owned(), restart(subject.member).after(&first)))
}

fn slow_disk(subject: &Subject<'_>) -> Option<Problem> {
    let p99 = subject.report.host.sync_p99;
    let what = || format!("its disk is slow: one sync of a hundred takes {} or longer", format_span(p99));
    let next = "give the data directory a disk of its own, or a faster one";
    (p99 > SYNC_P99_MAX).then(|| (what(), next.into()))
}

fn little_space(subject: &Subject<'_>) -> Option<Problem> {
    let disk = subject.report.host.disk;
    let free = disk.limit.saturating_sub(disk.used);
    let what = || format!("its disk is nearly full: {} MiB are free", free >> 20);
    let next =
        format!("delete other files on the disk of {}: when it is full, the member accepts no writes", subject.data());
    (disk.exceeds(90) && free < DISK_FREE_MIN).then(|| (what(), next.into()))
}

fn little_memory(subject: &Subject<'_>) -> Option<Problem> {
    let memory = subject.report.host.memory;
    let what = || format!("{} of {} MiB of memory are used on its machine", memory.used >> 20, memory.limit >> 20);
    let next = "stop other processes there, or add memory: when memory runs out, the system kills the member";
    memory.exceeds(90).then(|| (what(), next.into()))
}

fn few_files(subject: &Subject<'_>) -> Option<Problem> {
    let Filled { used, limit } = subject.report.host.files;
    let what = || format!("it may open {limit} files, but `clients_max` connections need {used}");
    let next = format!(
        "raise the hard limit to {used} (`ulimit -Hn`, or LimitNOFILE of systemd), or lower `clients_max` in {}; then \
         restart it",
        subject.file()
    );
    subject.report.host.files.exceeds(100).then(|| (what(), next.into()))
}

fn many_clients(subject: &Subject<'_>) -> Option<Problem> {
    let Filled { used, limit } = subject.report.host.clients;
    let what = || format!("{used} of at most {limit} clients are connected");
    let next = format!("raise `clients_max` in {} and restart it, or let programs share connections", subject.file());
    subject.report.host.clients.exceeds(80).then(|| (what(), next.into()))
}

fn long_log(subject: &Subject<'_>) -> Option<Problem> {
    let Filled { used, limit } = subject.report.kept;
    let what = || format!("its log holds {used} of at most {limit} batches: snapshots take too long");
    let next = format!("raise `length` or `snapshot_block` in {} and restart it, or use a faster disk", subject.file());
    subject.report.kept.exceeds(80).then(|| (what(), next.into()))
}

fn unrest(subject: &Subject<'_>) -> Option<Problem> {
    let views = subject.report.host.views_lately;
    let minutes = Host::UNREST_WITHIN.0 / Span::secs(60).0;
    let what = || format!("it took part in {views} unplanned elections in the last {minutes} minutes");
    let next = "look for a leader that crashed, or a disk, network or processor that stalls, or raise \
                `election_timeout`";
    (views >= VIEWS_MAX).then(|| (what(), next.into()))
}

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
    let next = "set up NTP there, so that logs can be compared; data is not at risk";
    (apart.0 > CLOCKS_APART_MAX.0 + subject.member.took.0).then(|| (what(), next.into()))
}

#[cfg(test)]
pub mod sample;
#[cfg(test)]
mod tests;
