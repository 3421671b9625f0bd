//! Finds the problems of a cluster in the reports of its members, and chooses a [`Remedy`] for each.
//!
//! A caller polls the members, and passes its [`Observations`]. `ios doctor`, `ios status` and the web
//! console turn the remedies into sentences and shell commands. The simulated operator executes them.
//!
//! # Why the advice is safe
//! A member that is cut off, or that is still copying the log, cannot tell a healthy cluster from a dead one. So no
//! remedy is chosen from one member's report alone, and every problem passes through [`guard`]:
//!
//! - While any member of a cluster is in contact with a leader, no procedure that gives up writes of that cluster is
//!   offered.
//! - Otherwise, if some members could not be examined, such a procedure comes with a [`BlindSpot`]. The operator is
//!   then told that those members may still be serving, and to check the network first.
//!
//! | file | contents |
//! | --- | --- |
//! | `conditions` | the problems that a member detects by itself |
//! | `observations` | the input, and what it shows about the cluster as a whole |
//! | `remedy` | the output |
//! | `checks` | the list of checks for a member that responds |
//! | `consensus`, `copies`, `quarantine`, `addresses` | the remedies of those checks |
//! | `unresponsive` | the remedies for a member that does not respond |
//! | `outage` | the remedies for a cluster that commits nothing |
//! | `survival` | which further failures the cluster survives |

mod addresses;
mod checks;
pub mod conditions;
mod consensus;
mod copies;
mod outage;
mod quarantine;
mod remedy;
mod observations;
mod survival;
mod unresponsive;

pub use checks::check_names;
pub use observations::{
    DirectoryState, Observation, Observations, Silence, SilenceCause, leader, leader_of, newest_report,
};
pub use outage::describe_missing_leader;
pub use remedy::{AddressCorrection, AddressKind, BlindSpot, LastResort, Remedy, Step};
pub use survival::{ClusterSurvival, NO_FAILURE_SURVIVED};

use crate::message::Quarantine;
use alloc::{string::String, vec::Vec};
use conditions::{LEARNER, NO_LEADER, QUARANTINED};

/// The name of the problem that a member does not respond.
pub const MEMBER_DOWN: &str = "member-down";

/// A problem, and what to do about it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// The matching alert and the section in `docs/operations/runbook.md` have this name too.
    pub name: &'static str,
    /// The member's position in [`Observations::members`]. `None` for a problem of the whole cluster.
    pub member: Option<usize>,
    /// True for a current problem, false for a warning about a possible future problem.
    pub is_current: bool,
    /// The problem, in one sentence.
    pub description: String,
    pub remedy: Remedy,
}

/// A sentence that describes a problem, and its remedy.
type Diagnosis = (String, Remedy);

impl Problem {
    fn new(name: &'static str, member: Option<usize>, (description, remedy): Diagnosis) -> Self {
        Self { name, member, is_current: true, description, remedy }
    }
}

/// The problems of each member, in the order of the observations, unless that order could stop a quorum.
pub fn diagnose_members(observations: &Observations<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (position, member) in observations.members.iter().enumerate() {
        match &member.response {
            Ok(report) => problems.extend(checks::run_all(observations, position, report)),
            Err(silence) => {
                let diagnosis = unresponsive::diagnose(observations, member, silence);
                problems.push(Problem::new(MEMBER_DOWN, Some(position), diagnosis));
            }
        }
    }
    // A step may restart its member. If the cluster survives no further failure, the lost members must return first.
    if let Some(survival) = ClusterSurvival::of(observations).filter(ClusterSurvival::is_at_its_limit) {
        let is_lost = |member: &Observation<'_>| member.node.is_none_or(|node| survival.down.contains_key(&node));
        problems
            .sort_by_key(|problem| !problem.member.is_some_and(|position| is_lost(&observations.members[position])));
    }
    problems.into_iter().map(|problem| guard(observations, problem)).collect()
}

/// The problems of each member, preceded by the loss of the quorum if that is permanent. Unlike [`diagnose_cluster`],
/// this lists every member that has a problem.
pub fn diagnose_status(observations: &Observations<'_>) -> Vec<Problem> {
    let mut problems = diagnose_members(observations);
    if let Some(lost_quorum) = outage::lost_quorum(observations) {
        // Replacing a member needs a quorum, so the recovery of the cluster is the only last resort.
        problems.iter_mut().for_each(|problem| problem.remedy.last_resorts.clear());
        postpone_quarantines(&mut problems);
        problems.insert(0, guard(observations, lost_quorum));
    }
    problems
}

/// All problems in the order in which to address them: an outage, other current problems, then warnings.
/// `commit_error` says why the cluster is not known to commit writes, and is `None` if it is.
pub fn diagnose_cluster(observations: &Observations<'_>, commit_error: Option<String>) -> Vec<Problem> {
    let mut problems = diagnose_members(observations);
    let is_taken_over = observations.is_taken_over();
    if is_taken_over {
        problems.retain(|problem| problem.name != MEMBER_DOWN);
    }
    match commit_error.map(|error| (error, outage::lost_quorum(observations))) {
        None => problems.extend(ClusterSurvival::of(observations).and_then(|survival| survival.problem())),
        Some((_, Some(lost_quorum))) => {
            // If the quorum is lost for good, it does not help to start members or to replace disks.
            problems.retain(|problem| ![MEMBER_DOWN, NO_LEADER.name, LEARNER.name].contains(&problem.name));
            postpone_quarantines(&mut problems);
            problems.insert(0, guard(observations, lost_quorum));
        }
        Some(_) if is_taken_over => {}
        Some((error, None)) => problems.insert(0, guard(observations, outage::failed_commit(observations, error))),
    }
    problems.sort_by_key(|problem| !problem.is_current);
    problems
}

fn postpone_quarantines(problems: &mut [Problem]) {
    for problem in problems.iter_mut().filter(|problem| problem.name == QUARANTINED.name) {
        problem.remedy = Step::RecoverClusterFirst.into();
    }
}

/// Removes the last resorts that would give up writes of a cluster that has a leader or is about to begin. Adds the
/// blind spot, if there is one, to a remedy that still has such a last resort.
fn guard(observations: &Observations<'_>, mut problem: Problem) -> Problem {
    let remedy = &mut problem.remedy;
    if observations.has_leader() || observations.will_complete_bootstrap() {
        remedy.last_resorts.retain(|last_resort| !last_resort.replaces_cluster());
    } else if remedy.last_resorts.iter().any(LastResort::replaces_cluster) {
        remedy.blind_spot = observations.blind_spot();
    }
    // Resuming a member gives up the cluster that has put it in quarantine.
    let quarantine = problem.member.and_then(|position| observations.members[position].quarantine());
    if let Some(Quarantine::ClusterConflict(other) | Quarantine::TakenOver(other)) = quarantine
        && remedy.last_resorts.contains(&LastResort::Resume)
    {
        if observations.has_leader_in(other.cluster) || observations.has_quorum_in(other.cluster) {
            remedy.last_resorts.retain(|last_resort| *last_resort != LastResort::Resume);
        } else if observations.blind_spot_in(other.cluster).is_some() {
            remedy.blind_spot = Some(BlindSpot::OtherCluster);
        }
    }
    problem
}

#[cfg(test)]
mod tests;
