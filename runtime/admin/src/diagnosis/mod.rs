//! Turns the problems of [`iosdb_core::diagnosis`] into sentences and shell commands.
//!
//! The core decides what the operator should do. This module only knows how to say it for a member that was started
//! from a shell, by systemd, in Kubernetes, with etcd's flags, or by `ios dev`.

mod causes;
pub(crate) mod hint;
mod last_resort;
mod procedures;
mod quarantine;
mod recovery;
mod steps;
mod text;

pub use last_resort::LastResort;
pub use text::{format_duration, last_resorts_section};

use crate::{
    members::{PolledMember, member_names, observations, uses_etcd_flags},
    serve_command::ProcessManager,
};
use hint::Hint;
use iosdb_config::shell_commands::{quoted, with_runnable_commands};
use iosdb_core::{
    diagnosis::{BlindSpot, Problem, conditions::CLUSTER_WIDE_CONDITIONS, diagnose_members},
    message::{Quarantine, Report, Status},
};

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

    /// Words a problem of `members`.
    pub(crate) fn of(problem: Problem, members: &[PolledMember]) -> Self {
        let hint = hint_for(&problem, members);
        Self { is_current: problem.is_current, ..Self::new(problem.name, problem.member, problem.description, hint) }
    }

    /// What to do if the next step cannot help. These procedures can lose data.
    pub fn last_resorts(&self) -> &[LastResort] {
        &self.last_resorts
    }
}

/// If several members report the same cluster-wide condition, merges their diagnostics into one about the cluster.
pub fn merge_cluster_wide(diagnostics: impl IntoIterator<Item = Diagnostic>) -> Vec<Diagnostic> {
    let mut merged: Vec<Diagnostic> = Vec::new();
    for diagnostic in diagnostics {
        let is_shared = CLUSTER_WIDE_CONDITIONS.contains(&diagnostic.name);
        match merged.iter_mut().find(|earlier| is_shared && earlier.name == diagnostic.name) {
            Some(earlier) => earlier.member = None,
            None => merged.push(diagnostic),
        }
    }
    merged
}

/// The problems of each member.
pub fn diagnose(members: &[PolledMember]) -> Vec<Diagnostic> {
    diagnose_members(&observations(members)).into_iter().map(|problem| Diagnostic::of(problem, members)).collect()
}

fn hint_for(problem: &Problem, members: &[PolledMember]) -> Hint {
    let member = problem.member.map(|position| &members[position]);
    let mut hint = steps::hint(problem, members);
    hint.last_resorts = procedures::last_resorts(problem, members);
    if let Some(member) = member.filter(|_| problem.remedy.may_need_format) {
        hint = hint::or_format(hint, member, members);
    }
    match problem.remedy.blind_spot {
        Some(blind_spot) => hint.preceded_by(&check_blind_spot(blind_spot, member)),
        None => hint,
    }
}

/// The step that comes before all others if a part of the cluster could not be examined.
fn check_blind_spot(blind_spot: BlindSpot, member: Option<&PolledMember>) -> String {
    match (blind_spot, member.and_then(PolledMember::quarantine)) {
        (BlindSpot::Members(unseen), _) => format!(
            "first check the network to {}, which cannot be reached from here and may still be serving",
            member_names(unseen)
        ),
        (BlindSpot::OtherCluster, Some(Quarantine::ClusterConflict(other) | Quarantine::TakenOver(other))) => {
            format!("first run `ios doctor` at {other}, whose cluster was not examined and may still be serving")
        }
        _ => "if the cluster has other members, they may still be serving, so first check the network to them, and \
            pass them with --endpoints"
            .to_owned(),
    }
}

/// A member that has responded, together with the list of all members.
struct Subject<'a> {
    member: &'a PolledMember,
    report: &'a Report,
    status: &'a Status,
    members: &'a [PolledMember],
}

impl<'a> Subject<'a> {
    fn of(member: &'a PolledMember, members: &'a [PolledMember]) -> Self {
        let report = member.response.as_ref().expect("the remedy was chosen from the member's report");
        Self { member, report, status: &report.status, members }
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
}

#[cfg(test)]
mod tests;
