//! Diagnoses a cluster's problems from its members' reports, and suggests a next step for each.
//!
//! Most problems are [conditions] that a member detects by itself; [`remedies`] has their next steps. The checks in
//! this file compare members. For each member, only the first problem that [`ROOT_CAUSE_CHECKS`] find is reported,
//! because later ones usually follow from it. All problems that [`INDEPENDENT_CHECKS`] find are reported.

mod addresses;
pub(crate) mod hint;
mod last_resort;
mod quarantine;
mod remedies;
mod text;

pub use last_resort::LastResort;
pub use text::{format_duration, last_resorts_section};

use crate::{
    dev,
    members::{PolledMember, ReportError, StartInfo, leader, leader_of, statuses, uses_etcd_flags},
    serve_command::ProcessManager,
};
use Check::{CrossMember, Local};
use hint::{Hint, is_bootstrap_incomplete, is_new_cluster, or_without_data, restart, start, stop_and_replace};
use iosdb_config::shell_commands::{find_listener_command, quoted, with_runnable_commands};
use iosdb_core::{
    Nanos, NodeId,
    message::{Rejection, Report, ReportedRole, Status, Storage},
};
use iosdb_engine_client::MemberError;
use iosdb_server::conditions::{self, Condition, names, unreachable_peers};

/// Clock skew above this value causes a warning. More skew makes it hard to correlate the logs of several members.
const CLOCK_SKEW_MAX: Nanos = Nanos::secs(1);
/// The name of the diagnostic for a member that does not respond.
pub const MEMBER_DOWN: &str = "member-down";

/// A problem that `ios doctor` has found, and what to do about it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Diagnostic {
    /// The name of the diagnostic. The matching alert and the section in `docs/operations/runbook.md` are named after
    /// it.
    pub name: &'static str,
    /// The member's position in the list that [`diagnose`] examined. `None` for a problem of the whole cluster.
    pub member: Option<usize>,
    /// True for a current problem, false for a warning about a possible future problem.
    pub is_current: bool,
    /// The problem, in one sentence.
    pub description: String,
    /// The remedy, which cannot lose data. This sentence introduces the commands, if there are any.
    pub next_step: String,
    /// Complete shell commands for the next step, to be run in this order.
    pub commands: Vec<String>,
    /// This field is private, so that other modules have to use [`Diagnostic::new`].
    last_resorts: Vec<LastResort>,
}

impl Diagnostic {
    /// A current problem. In a debug build, this panics if `hint` presents a destructive step as safe, or chains it to
    /// another command. So every test that provokes a diagnostic also checks its steps.
    pub(crate) fn new(name: &'static str, member: Option<usize>, description: String, hint: Hint) -> Self {
        debug_assert_eq!(last_resort::misplaced_step(&hint), None, "{name} must offer this step as a last resort");
        let Hint { text: mut next_step, mut commands, mut last_resorts } = hint;
        let mut description = description;
        let last_resort_texts =
            last_resorts.iter_mut().flat_map(|step| step.commands.iter_mut().chain([&mut step.text]));
        for text in commands.iter_mut().chain([&mut description, &mut next_step]).chain(last_resort_texts) {
            *text = with_runnable_commands(text).into_owned();
        }
        Self { name, member, is_current: true, description, next_step, commands, last_resorts }
    }

    /// Marks the diagnostic as a warning about a possible future problem.
    pub(crate) fn into_warning(self) -> Self {
        Self { is_current: false, ..self }
    }

    pub(crate) fn without_last_resorts(self) -> Self {
        Self { last_resorts: Vec::new(), ..self }
    }

    /// What to do if the next step cannot help. These procedures can lose data.
    pub fn last_resorts(&self) -> &[LastResort] {
        &self.last_resorts
    }
}

/// Conditions of the whole cluster, which all members report alike.
const CLUSTER_WIDE_CONDITIONS: [&Condition; 5] = [
    &conditions::FOREIGN_MEMBER,
    &conditions::QUOTA_EXCEEDED,
    &conditions::QUOTA_NEARLY_FULL,
    &conditions::ALARM,
    &conditions::BACKUP_OVERDUE,
];

/// If several members report the same cluster-wide condition, merges their diagnostics into one about the cluster.
pub fn merge_cluster_wide(diagnostics: impl IntoIterator<Item = Diagnostic>) -> Vec<Diagnostic> {
    let mut merged: Vec<Diagnostic> = Vec::new();
    for diagnostic in diagnostics {
        let is_shared = CLUSTER_WIDE_CONDITIONS.iter().any(|condition| condition.name == diagnostic.name);
        match merged.iter_mut().find(|earlier| is_shared && earlier.name == diagnostic.name) {
            Some(earlier) => earlier.member = None,
            None => merged.push(diagnostic),
        }
    }
    merged
}

/// A sentence that describes a problem, and the next step.
type Diagnosis = (String, Hint);

enum Check {
    /// A condition that the member detects locally, and its remedy.
    Local(&'static Condition, fn(&Subject<'_>) -> Hint),
    /// A diagnostic that also depends on the reports of other members: its name, and the function that checks for it.
    CrossMember(&'static str, fn(&Subject<'_>) -> Option<Diagnosis>),
}

/// The member being examined, together with the list of all members. Only members that have responded are examined.
struct Subject<'a> {
    position: usize,
    member: &'a PolledMember,
    report: &'a Report,
    status: &'a Status,
    members: &'a [PolledMember],
}

/// Checks for current problems. Causes are listed before their consequences.
const ROOT_CAUSE_CHECKS: &[Check] = &[
    Local(&conditions::QUARANTINED, quarantine::recovery_procedure),
    Local(&conditions::LOG_FORKED, quarantine::forked),
    CrossMember("other-cluster", cluster_mismatch),
    CrossMember(conditions::LISTENS_ON_LOOPBACK.name, addresses::harmful_loopback),
    CrossMember(addresses::ADDRESSES_DIFFER, addresses::harmful_mismatch),
    Local(&conditions::ADDRESS_CHANGED, remedies::address_changed),
    CrossMember("other-member", id_mismatch),
    CrossMember("state-differs", state_mismatch),
    Local(&conditions::DATA_DIRECTORY_GONE, remedies::data_directory_gone),
    Local(&conditions::DISK_FULL, remedies::disk_full),
    Local(&conditions::DISK_READ_ONLY, remedies::disk_read_only),
    Local(&conditions::DISK_PERMISSION_DENIED, remedies::disk_permission_denied),
    Local(&conditions::DISK_STALLED, remedies::disk_stalled),
    Local(&conditions::OUT_OF_RESOURCES, remedies::out_of_resources),
    Local(&conditions::REFUSED, quarantine::link_rejected),
    Local(&conditions::BOOTSTRAPPING, remedies::bootstrapping),
    Local(&conditions::LEARNER, remedies::learner),
    Local(&conditions::NO_LEADER, remedies::no_leader),
    CrossMember("stale-view", stale_view),
    CrossMember(conditions::BEHIND.name, lagging),
    CrossMember(conditions::PEER_UNREACHABLE.name, partitioned),
    Local(&conditions::COMMITS_STALLED, remedies::commits_stalled),
];

/// Checks for independent problems, and for warnings.
const INDEPENDENT_CHECKS: &[Check] = &[
    Local(&conditions::REPAIRING, remedies::repairing),
    Local(&conditions::LOG_FULL, remedies::long_log),
    Local(&conditions::QUOTA_EXCEEDED, remedies::quota),
    Local(&conditions::TOO_SMALL, remedies::smallest_member),
    Local(&conditions::ALARM, remedies::alarm),
    Local(&conditions::CONNECTIONS_REFUSED, remedies::connections),
    Local(&conditions::CERTIFICATE_INVALID, remedies::invalid_certificate),
    Local(&conditions::FOREIGN_MEMBER, quarantine::foreign_member),
    Local(&conditions::OVERLOADED, remedies::overloaded),
    Local(&conditions::CLIENT_MEMORY, remedies::client_memory),
    Local(&conditions::NOT_DURABLE, remedies::not_durable),
    Local(&conditions::ROOT_ON_LOOPBACK, remedies::root_on_loopback),
    Local(&conditions::FOR_TESTS, remedies::for_tests),
    Local(&conditions::DISK_DAMAGED, remedies::disk_damaged),
    Local(&conditions::DISK_SLOW, remedies::disk_slow),
    Local(&conditions::DISK_NEARLY_FULL, remedies::disk_nearly_full),
    Local(&conditions::MEMORY_NEARLY_FULL, remedies::memory_nearly_full),
    Local(&conditions::FILE_LIMIT_LOW, remedies::file_limit_low),
    Local(&conditions::CONNECTIONS_NEARLY_FULL, remedies::connections),
    Local(&conditions::LOG_NEARLY_FULL, remedies::long_log),
    Local(&conditions::QUOTA_NEARLY_FULL, remedies::quota),
    Local(&conditions::SMALLEST_MEMBER, remedies::smallest_member),
    Local(&conditions::MANY_ELECTIONS, remedies::many_elections),
    Local(&conditions::BACKUP_OVERDUE, remedies::backup_overdue),
    Local(&conditions::CERTIFICATE_EXPIRING, remedies::expiring_certificate),
    Local(&conditions::CERTIFICATE_REJECTED, remedies::certificate),
    Local(&conditions::CERTIFICATE_UNSUITABLE, remedies::unsuitable_certificate),
    Local(&conditions::TLS_WITHOUT_IDENTITY, remedies::tls_without_identity),
    CrossMember("versions-differ", version_mismatch),
    CrossMember(addresses::ADDRESSES_DIFFER, addresses::harmless_mismatch),
    CrossMember(conditions::LISTENS_ON_LOOPBACK.name, addresses::harmless_loopback),
    CrossMember("clock-off", clock_skew),
];

/// Runs all checks on all members.
pub fn diagnose(members: &[PolledMember]) -> Vec<Diagnostic> {
    let mut diagnostics = Vec::new();
    for (position, member) in members.iter().enumerate() {
        let mut add = |name, is_current, (description, hint): Diagnosis| {
            diagnostics.push(Diagnostic { is_current, ..Diagnostic::new(name, Some(position), description, hint) });
        };
        let report = match &member.response {
            Ok(report) => report,
            Err(error) => {
                add(MEMBER_DOWN, true, unresponsive(member, error, members));
                continue;
            }
        };
        let subject = Subject { position, member, report, status: &report.status, members };
        let run = |check: &'static Check| Some((check, check.run(&subject)?));
        if let Some((check, problem)) = ROOT_CAUSE_CHECKS.iter().find_map(run) {
            add(check.name(), true, problem);
        }
        for (check, problem) in INDEPENDENT_CHECKS.iter().filter_map(run) {
            let is_split = check.name() == conditions::FOREIGN_MEMBER.name && quarantine::is_split(report);
            add(check.name(), is_split || matches!(check, Local(condition, _) if condition.is_error), problem);
        }
    }
    diagnostics
}

impl Check {
    fn name(&self) -> &'static str {
        match self {
            Local(condition, _) => condition.name,
            CrossMember(name, _) => name,
        }
    }

    fn run(&self, subject: &Subject<'_>) -> Option<Diagnosis> {
        match self {
            Local(condition, remedy) => Some((condition.describe(subject.report)?, remedy(subject))),
            CrossMember(_, check) => check(subject),
        }
    }
}

fn problem(description: impl Into<String>, next_step: impl Into<Hint>) -> Option<Diagnosis> {
    Some((description.into(), next_step.into()))
}

impl Subject<'_> {
    /// The reports of all other members that are not quarantined, whichever cluster they belong to, with their
    /// positions in `members`.
    fn all_other_reports(&self) -> impl Iterator<Item = (usize, &Report)> {
        let reports =
            self.members.iter().enumerate().filter_map(|(index, other)| Some((index, other.response.as_ref().ok()?)));
        reports.filter(|(index, other)| *index != self.position && other.quarantine.is_none())
    }

    /// The reports of the other members in this member's cluster.
    fn other_reports(&self) -> impl Iterator<Item = &Report> {
        self.all_other_reports().map(|(_, other)| other).filter(|other| other.status.cluster == self.status.cluster)
    }

    /// The peers to which the examined member has no connection.
    fn missing_peers(&self) -> Vec<NodeId> {
        unreachable_peers(self.status)
    }

    /// The member's configuration file, worded for use in a sentence.
    fn config_file(&self) -> String {
        match &self.member.start {
            _ if self.has_etcd_flags() => "its flags or environment variables".to_owned(),
            Some(start) if start.manager() == ProcessManager::StatefulSet => "the values of its Helm chart".to_owned(),
            Some(start) if !start.startup_options.config.is_empty() => quoted(&start.startup_options.config),
            _ => "its configuration".to_owned(),
        }
    }

    fn has_etcd_flags(&self) -> bool {
        uses_etcd_flags(self.member, self.members)
    }

    /// Names settings in the form in which the operator of this member can change them: as keys of the configuration
    /// file, or as etcd's flags. A key of `[node]` for which etcd has no flag is set by an environment variable.
    fn settings(&self, keys: &[&str]) -> String {
        let name = |key: &&str| match *key {
            _ if !self.has_etcd_flags() => format!("`{key}`"),
            "election_timeout" => "--election-timeout".to_owned(),
            "max_state_bytes" => "--quota-backend-bytes".to_owned(),
            _ => format!("IOS_NODE_{}", key.to_uppercase()),
        };
        let names: Vec<String> = keys.iter().map(name).collect();
        let list = match names.split_last() {
            Some((last, others)) if !others.is_empty() => format!("{} or {last}", others.join(", ")),
            _ => names.concat(),
        };
        format!("{list} in {}", self.config_file())
    }

    fn service(&self) -> Option<(&str, &str)> {
        self.member.start.as_ref()?.service()
    }

    /// The member's data directory, worded for use in a sentence.
    fn data_directory(&self) -> String {
        let start = self.member.start.as_ref();
        start.map_or_else(|| "its data directory".to_owned(), |start| quoted(&start.startup_options.data))
    }

    /// Compares one property across all reports. If another value is more common than this member's, returns the report
    /// of a member with that value.
    fn more_common_report<T: PartialEq>(&self, property: impl Fn(&Report) -> T) -> Option<&Report> {
        let own_value = property(self.report);
        let own_count = 1 + self.all_other_reports().filter(|(_, other)| property(other) == own_value).count();
        let is_more_common = |(index, other): &(usize, &Report)| {
            let their_value = property(other);
            let their_count = self.all_other_reports().filter(|(_, third)| property(third) == their_value).count();
            // In a tie, the value of the member that comes first in the list wins.
            their_value != own_value && (their_count > own_count || their_count == own_count && *index < self.position)
        };
        self.all_other_reports().find(is_more_common).map(|(_, other)| other)
    }
}

// ---- Current problems.

fn unresponsive(member: &PolledMember, error: &ReportError, members: &[PolledMember]) -> Diagnosis {
    if let Some(problem) = addresses::wrong_port(member, members) {
        return problem;
    }
    if member.waits_without_data() {
        return ("it is running, but its data directory is empty".to_owned(), lost_data_hint(member, members));
    }
    if matches!(error, ReportError::Failed(MemberError::Refused(Rejection::NotReady))) {
        let hint =
            "wait until the member has read its data. If this takes too long, its log says what it is waiting for";
        return ("it is still starting".to_owned(), hint.into());
    }
    let is_reachable_by_peers = |node| statuses(members).any(|status| status.reachable.contains(node));
    if member.node.as_ref().is_some_and(is_reachable_by_peers) {
        let description = format!("it is running, but does not respond to this machine ({error})");
        if !member.is_connected {
            return (description, addresses::unreachable_hint(member));
        }
        let mut hint = restart(member);
        // A hung process might never handle SIGTERM, so the hint uses SIGKILL. A service manager escalates to SIGKILL
        // automatically.
        for command in &mut hint.commands {
            if let Some(rest) = command.strip_prefix("kill ") {
                *command = format!("kill -9 {rest}");
            }
            *command = dev::crash_instead_of_stop(command);
        }
        hint.text =
            format!("its port accepts connections, so it hangs or is overloaded. If this persists, {}", hint.text);
        return (description, hint);
    }
    if let Some(start_info) = member.start.as_ref().filter(|start| start.is_blank) {
        let description = format!(
            "it is not running, and its data directory {} is missing or empty",
            start_info.startup_options.data
        );
        let first_step =
            "if the directory was moved or its disk is not mounted, put the directory back and start the member";
        return (description, or_without_data(first_step.into(), member, members));
    }

    if !member.is_connected && member.start.as_ref().is_some_and(StartInfo::is_sealed) {
        let hint = Hint::from("keep its data directory, because a disaster recovery has started with it")
            .with_last_resort("continue the recovery as described in `ios recover build --help`");
        return ("it can never start again, because its disk is sealed for a disaster recovery".to_owned(), hint);
    }
    let port = member.endpoint.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    if let Some(port) = port.filter(|_| member.is_connected) {
        let description =
            format!("another process listens at its address, and does not respond like a member ({error})");
        let mut hint = start(member, members).preceded_by("find that process and stop it");
        hint.commands.insert(0, find_listener_command(port));
        return (description, hint);
    }
    let mut hint = start(member, members);
    if let Some((systemctl, unit)) = member.start.as_ref().and_then(StartInfo::service) {
        let journalctl = systemctl.replace("systemctl", "journalctl");
        hint.text += &format!(" (if the member does not start, `{journalctl} -u {unit} -n 20` shows the reason)");
        hint = hint
            .with_last_resort("if its machine is lost, set up a new machine in the same way, with an empty directory");
    } else if statuses(members).next().is_none() {
        // No member responds, so nothing more is known. The hint does not mention a lost disk, because a new disk would
        // have no cluster to join.
        if member.node.is_none() {
            hint.text += ". If the cluster runs at other addresses, pass them with --endpoints";
        }
    } else if members
        .iter()
        .any(|other| other.response.as_ref().is_ok_and(|report| report.host.loopback_peer_address.is_some()))
    {
        hint.text +=
            " (if it is already running, check its log: its machine may resolve its host name to a loopback address)";
    } else if member.node.is_some()
        && member.start.as_ref().is_none_or(|start| !start.is_local && start.manager() != ProcessManager::Dev)
    {
        // The member's data directory cannot be inspected from here, so the hint also covers a lost disk.
        hint = or_without_data(hint, member, members);
    }
    (format!("it does not respond ({error})"), hint)
}

fn lost_data_hint(member: &PolledMember, members: &[PolledMember]) -> Hint {
    let mount = "if its disk is not mounted, mount it and restart the member";
    if is_new_cluster(members) || is_bootstrap_incomplete(members) {
        return or_without_data(mount.into(), member, members);
    }
    let joining = match leader(members) {
        Some(_) => {
            "within seconds. If it does not join, its log gives the reason: for example, it needs a user if \
            authentication is enabled"
        }
        None => "once the other members have a leader",
    };
    format!("{mount}. Otherwise the member joins by itself {joining}").into()
}

fn cluster_mismatch(subject: &Subject<'_>) -> Option<Diagnosis> {
    subject.status.cluster?;
    let other =
        subject.more_common_report(|report| report.status.cluster).filter(|other| other.status.cluster.is_some())?;
    let description = format!("it belongs to another cluster than {}", other.status.node);
    // The examined member may be listening at an address that the other cluster has assigned to one of its own members.
    // If so, the report `other` has the command that starts that member.
    let expected_options = other
        .member_startup_options
        .get(&subject.status.node)
        .filter(|_| other.client_addresses.get(&subject.status.node) == Some(&subject.member.endpoint));
    match (expected_options, &subject.member.start) {
        // The member already runs with the expected command, or has no stop command. A restart would only start it on
        // the same data again.
        (Some(expected), Some(own_start))
            if expected.start == own_start.startup_options.start || own_start.startup_options.stop.is_empty() =>
        {
            let file = subject.config_file();
            let text = format!(
                "make {file} match the configuration of {}, and put the member's original data directory back",
                other.status.node
            );
            problem(description, Hint::from(text).with_last_resort(stop_and_replace(subject.member, subject.members)))
        }
        (Some(expected_options), Some(own_start)) => {
            let text = format!(
                "stop it, and start the member that should listen at this address{}",
                subject.member.machine_suffix()
            );
            let command = format!("{} && {}", own_start.startup_options.stop, expected_options.start);
            problem(description, Hint::with_commands(text, [command]))
        }
        _ => problem(description, "pass only endpoints of one cluster to --endpoints"),
    }
}

fn id_mismatch(subject: &Subject<'_>) -> Option<Diagnosis> {
    let known_addresses = subject.other_reports().chain([subject.report]).flat_map(|report| &report.client_addresses);
    let mut expected =
        known_addresses.filter(|(_, address)| **address == subject.member.endpoint).map(|(node, _)| node);
    let expected = expected.find(|node| **node != subject.status.node)?;
    let description =
        format!("{} is the address of {expected}, but {} responds there", subject.member.endpoint, subject.status.node);
    let (shared, own) = if subject.has_etcd_flags() { ("--initial-cluster", "--name") } else { ("`ios.toml`", "--id") };
    let next_step = format!(
        "check that all members have the same {shared}, that each member has its own {own}, and that no endpoint is \
         listed twice"
    );
    problem(description, next_step)
}

fn state_mismatch(subject: &Subject<'_>) -> Option<Diagnosis> {
    let Status { applied, state_hash, .. } = subject.status;
    let comparable = subject.other_reports().map(|other| &other.status).filter(|other| other.applied == *applied);
    let (agreeing, differing): (Vec<&Status>, _) = comparable.partition(|other| other.state_hash == *state_hash);
    // The examined member is reported only if its hash is not shared by a majority of the members at this index.
    // Otherwise the diagnostic goes to the members that differ.
    let diverged = differing.first().filter(|_| agreeing.len() < differing.len())?;
    let description = format!("its data differs from that of {} at index {applied}", diverged.node);
    problem(description, "keep copies of both data directories, because each may contain writes that the other lacks")
}

/// Detects a member that has not learned of the new leader yet: the deposed leader, or one of its followers.
fn stale_view(subject: &Subject<'_>) -> Option<Diagnosis> {
    let leader = leader_of(subject.members, subject.status.cluster?)?.status()?;
    if subject.status.view >= leader.view || subject.status.leader == Some(leader.node) {
        return None;
    }
    let description = format!(
        "it has missed an election: it is in view {}, while {} leads view {}",
        subject.status.view, leader.node, leader.view
    );
    problem(description, format!("check the network between this member and {}", leader.node))
}

fn lagging(subject: &Subject<'_>) -> Option<Diagnosis> {
    // The lag is computed here, because a partitioned member does not know the commit index of the others.
    let highest_commit = subject.other_reports().map(|other| other.status.commit_index.0).max().unwrap_or(0);
    let lag = highest_commit.saturating_sub(subject.status.applied.0);
    let description = (lag > conditions::LAG_MAX).then(|| format!("it is {lag} entries behind"));
    let next_step = "wait for the member to catch up. If its lag in `ios status` does not decrease, its disk or \
        network is too slow";
    problem(description.or_else(|| conditions::BEHIND.describe(subject.report))?, next_step)
}

fn partitioned(subject: &Subject<'_>) -> Option<Diagnosis> {
    // Peers that get their own diagnostic are not reported here: those that do not respond, cannot write, have no vote,
    // or belong to another cluster.
    let has_own_diagnostic = |other: &PolledMember| {
        other.response.as_ref().map_or(true, |report| {
            report.status.cluster != subject.status.cluster
                || report.host.storage != Storage::Writable
                || matches!(report.status.role, ReportedRole::Learner | ReportedRole::Quarantined)
        })
    };
    let mut missing = subject.missing_peers();
    missing.retain(|node| !subject.members.iter().any(|other| other.node == Some(*node) && has_own_diagnostic(other)));
    missing.retain(|node| !addresses::explains_missing_link(subject, *node));
    (!missing.is_empty()).then(|| {
        let next_step = "if those members are stopped, start them. If they are running, check the network and the \
            firewalls between the peer ports";
        (format!("it has no connection to {}", names(&missing)), next_step.into())
    })
}

// ---- Warnings.

fn version_mismatch(subject: &Subject<'_>) -> Option<Diagnosis> {
    let other = subject.more_common_report(|report| report.host.version.clone())?;
    let description =
        format!("it runs {}, {} runs {}", subject.report.host.version, other.status.node, other.host.version);
    problem(
        description,
        "finish the upgrade: install the same version on all machines. Restart the members one at a time. Then run \
         `ios cluster upgrade`",
    )
}

fn clock_skew(subject: &Subject<'_>) -> Option<Diagnosis> {
    // The skew is measured from the median of all clocks. The clock of this machine counts too, with an offset of 0.
    let mut offsets: Vec<i64> =
        subject.members.iter().filter(|other| other.response.is_ok()).map(|other| other.clock_offset_ns).collect();
    offsets.push(0);
    offsets.sort_unstable();
    let offset = subject.member.clock_offset_ns.saturating_sub(offsets[(offsets.len() - 1) / 2]);
    let skew = Nanos(offset.unsigned_abs());
    let description =
        || format!("its clock is {} {}", format_duration(skew), if offset > 0 { "ahead" } else { "behind" });
    let next_step = "set up NTP on its machine. A wrong clock makes logs hard to compare, and a restored cluster \
        derives its first revision from the clock";
    (skew.0 > CLOCK_SKEW_MAX.0 + subject.member.latency.0).then(|| (description(), next_step.into()))
}

#[cfg(test)]
mod tests;
