//! The report of a run, as text and as JSON.

use crate::{
    load::OutcomeCounts, lock_rules::LockAndLeaseCounts, outcome::FaultOutcome, plan::Fault, soak::Summary,
    versions::VersionSummary,
};
use iosdb::{
    exit::CommandError,
    options::{Format, Global},
    output::{format_table, print_bytes, print_line},
};
use iosdb_checker::{Verdict, check, history::History};
use iosdb_core::{Nanos, Time};
use serde_json::{Value, json};
use std::path::PathBuf;

/// One injected fault with its times and its outcome.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FaultRecord {
    pub fault: Fault,
    pub began_at: Time,
    /// The time when the cluster had recovered.
    pub recovered_at: Time,
    pub outcome: FaultOutcome,
}

/// The verdict on a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RunVerdict {
    /// All checks succeeded.
    Ok,
    /// A check failed, or could not be decided.
    Violation(String),
    /// All checks succeeded, but no fault had an effect, or `--require-all` was given and some fault had none.
    Incomplete(String),
    /// All checks succeeded, but the two versions of `--previous` never ran together during the faults.
    Unmixed,
    /// The user stopped the run early; all checks so far succeeded.
    Stopped,
}

/// The results of a finished run.
#[derive(Clone, PartialEq, Debug)]
pub struct Report {
    pub seed: u64,
    /// The number of members.
    pub nodes: u8,
    /// The time from the first fault to the last recovery.
    pub duration: Nanos,
    /// The faults that were chosen on the command line.
    pub faults: Vec<Fault>,
    /// The injected faults in order.
    pub injections: Vec<FaultRecord>,
    pub counts: OutcomeCounts,
    /// The duration and the end of the longest period in which no request that needs a quorum got a response.
    pub longest_gap: (Nanos, Time),
    /// The longest time from the end of a fault until clients got responses again.
    pub longest_recovery: Nanos,
    /// The number of keys that were put once and checked at the end.
    pub write_once_keys: usize,
    /// The number of changes that every watch received.
    pub watched_changes: usize,
    pub locks_and_leases: LockAndLeaseCounts,
    /// The result of the linearizability check, as a sentence.
    pub linearizability: String,
    pub soak: Option<Summary>,
    pub versions: Option<VersionSummary>,
    pub verdict: RunVerdict,
    /// The directory with data, logs and history; `None` if it was removed.
    pub saved_directory: Option<PathBuf>,
}

/// For one kind of fault: how often it was tried, how often it took effect, and the text of its last outcome.
struct FaultSummary<'r> {
    tried: usize,
    took_effect: usize,
    last_outcome: &'r str,
}

/// Checks that a history is linearizable, and describes the result. An error means that the history is not
/// linearizable, or that the checker cannot decide.
pub fn check_history(history: &History) -> Result<String, String> {
    let operations = history.operations().len();
    match check(history) {
        Verdict::Ok { layer, .. } => Ok(format!("{operations} operations are linearizable, by {layer}")),
        Verdict::Illegal(illegal) => Err(format!("the history is not linearizable: {}", illegal.describe(history))),
        Verdict::Unknown { reason } => {
            Err(format!("the checker cannot decide whether the history is linearizable: {reason}"))
        }
    }
}

impl Report {
    /// The faults without any proven effect, each with the reason.
    pub fn ineffective_faults(&self) -> Vec<String> {
        let ineffective = self
            .faults
            .iter()
            .map(|fault| (fault, self.summarize(*fault)))
            .filter(|(_, summary)| summary.took_effect == 0);
        ineffective.map(|(fault, summary)| format!("{fault} ({})", summary.last_outcome)).collect()
    }

    pub fn print(&self, global: &Global) -> Result<(), CommandError> {
        match global.output.unwrap_or(Format::Table) {
            Format::Json => print_line(self.to_json()),
            Format::Table | Format::Wide | Format::Simple => print_bytes(self.to_text().as_bytes()),
        }
    }

    fn summarize(&self, fault: Fault) -> FaultSummary<'_> {
        let injections = || self.injections.iter().filter(|injection| injection.fault == fault);
        let tried = injections().filter(|injection| !matches!(injection.outcome, FaultOutcome::Skipped(_))).count();
        let took_effect =
            injections().filter(|injection| matches!(injection.outcome, FaultOutcome::TookEffect(_))).count();
        let last_outcome = injections().next_back().map_or("not reached", |injection| match &injection.outcome {
            FaultOutcome::TookEffect(text) | FaultOutcome::NoEffect(text) | FaultOutcome::Skipped(text) => text,
        });
        FaultSummary { tried, took_effect, last_outcome }
    }

    /// The number of injected faults, without skipped ones.
    fn faults_tried(&self) -> usize {
        self.injections.iter().filter(|injection| !matches!(injection.outcome, FaultOutcome::Skipped(_))).count()
    }

    /// The likely cause of the longest gap between responses: the last fault that began before that gap ended.
    fn longest_gap_cause(&self) -> Option<Fault> {
        let gap_end = self.longest_gap.1;
        self.injections.iter().rfind(|injection| injection.began_at <= gap_end).map(|injection| injection.fault)
    }

    fn to_text(&self) -> String {
        let row = |fault: &Fault| {
            let FaultSummary { tried, took_effect, last_outcome } = self.summarize(*fault);
            vec![fault.to_string(), tried.to_string(), took_effect.to_string(), last_outcome.to_owned()]
        };
        let rows: Vec<Vec<String>> = self.faults.iter().map(row).collect();
        let OutcomeCounts { done, done_through_etcd, not_done, unknown } = self.counts;
        let gap_cause = self.longest_gap_cause().map_or(String::new(), |fault| format!(", during the fault {fault}"));
        let LockAndLeaseCounts { lock_holds, rejected_writes, leases } = self.locks_and_leases;
        let mut text = format_table(&["FAULT", "TRIED", "TOOK EFFECT", "LAST OUTCOME"], &rows);
        text += &format!(
            "\n{} members, {} faults in {}, seed {}\noperations: {done} completed, {not_done} failed, {unknown} with \
             an unknown outcome\n\
             operations completed through the etcd API: {done_through_etcd}\n\
             longest time without a reply: {}{gap_cause}; longest recovery after a fault: {}\n\
             write-once keys whose put was acknowledged: {}\n\
             changes that every watch received: {}\n\
             locks taken: {lock_holds}; writes under a released lock, all rejected: {rejected_writes}; \
             leases: {leases}\n\
             history: {}\n",
            self.nodes,
            self.faults_tried(),
            format_seconds(self.duration),
            self.seed,
            format_seconds(self.longest_gap.0),
            format_seconds(self.longest_recovery),
            self.write_once_keys,
            self.watched_changes,
            self.linearizability,
        );
        text.extend(self.versions.map(VersionSummary::to_text));
        text.extend(self.soak.iter().map(|soak| format!("\n{}", soak.to_text())));
        text += &match &self.verdict {
            RunVerdict::Ok => "verdict: ok\n".to_owned(),
            RunVerdict::Stopped => "verdict: stopped early; all checks so far have passed\n".to_owned(),
            RunVerdict::Incomplete(reason) => format!("verdict: faults without effect: {reason}\n"),
            RunVerdict::Unmixed => "verdict: the two versions never ran together during the faults; run for longer, \
                                    with faults that restart members\n"
                .to_owned(),
            RunVerdict::Violation(reason) => format!("verdict: VIOLATION: {reason}\n"),
        };
        if let Some(saved_in) = &self.saved_directory {
            text += &format!("directories, logs and history.jsonl are in {}\n", saved_in.display());
        }
        text
    }

    fn to_json(&self) -> Value {
        let fault = |fault: &Fault| {
            let FaultSummary { tried, took_effect, last_outcome } = self.summarize(*fault);
            json!({"name": fault.name(), "tried": tried, "took_effect": took_effect, "last": last_outcome})
        };
        let (verdict, reason) = match &self.verdict {
            RunVerdict::Ok => ("ok", None),
            RunVerdict::Stopped => ("stopped", None),
            RunVerdict::Incomplete(reason) => ("toothless", Some(reason)),
            RunVerdict::Unmixed => ("unmixed", None),
            RunVerdict::Violation(reason) => ("violation", Some(reason)),
        };
        json!({
            "seed": self.seed,
            "members": self.nodes,
            "lasted_ns": self.duration.0,
            "faults": self.faults.iter().map(fault).collect::<Vec<_>>(),
            "rounds": self.faults_tried(),
            "done": self.counts.done,
            "done_through_etcd": self.counts.done_through_etcd,
            "not_done": self.counts.not_done,
            "unknown": self.counts.unknown,
            "longest_gap_ns": self.longest_gap.0.0,
            "longest_gap_at": self.longest_gap_cause().map(Fault::name),
            "longest_recovery_ns": self.longest_recovery.0,
            "kept": self.write_once_keys,
            "watched": self.watched_changes,
            "locks": self.locks_and_leases.lock_holds,
            "refused_writes": self.locks_and_leases.rejected_writes,
            "leases": self.locks_and_leases.leases,
            "judged": self.linearizability,
            "soak": self.soak.as_ref().map(Summary::to_json),
            "versions": self.versions.map(VersionSummary::to_json),
            "verdict": verdict,
            "why": reason,
            "kept_in": self.saved_directory,
        })
    }
}

pub fn format_seconds(duration: Nanos) -> String {
    format!("{:.1} s", duration.0 as f64 / 1e9)
}

#[cfg(test)]
mod tests;
