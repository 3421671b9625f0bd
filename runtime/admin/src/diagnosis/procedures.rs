//! Words the last resorts of a remedy, with the commands for the way in which the members are installed.

use super::{
    LastResort, Subject,
    hint::{NEW_DEV_CLUSTER, REBUILD_PROCEDURE, ios_command, replace, stop_and_replace},
    quarantine, recovery,
};
use crate::{
    members::{PolledMember, member_names},
    serve_command::ProcessManager,
};
use iosdb_core::diagnosis::{BlindSpot, LastResort as Procedure, Problem, Step};

/// The last resorts of `problem`.
pub(super) fn last_resorts(problem: &Problem, members: &[PolledMember]) -> Vec<LastResort> {
    problem.remedy.last_resorts.iter().filter_map(|procedure| last_resort(procedure, problem, members)).collect()
}

/// `None` if the procedure does not exist for the way in which the member is installed.
fn last_resort(procedure: &Procedure, problem: &Problem, members: &[PolledMember]) -> Option<LastResort> {
    let member = || &members[problem.member.expect("the procedure concerns a member")];
    let subject = || Subject::of(member(), members);
    let step = &problem.remedy.step;
    let is_dev = || member().manager() == Some(ProcessManager::Dev);
    Some(match procedure {
        // All members of `ios dev` share a machine, so a member that is only stopped has not lost its disk.
        Procedure::Rejoin if *step == Step::Start && is_dev() => return None,
        Procedure::Rejoin if *step == Step::Start && member().manager() == Some(ProcessManager::Systemd) => {
            "if its machine is lost, set up a new machine in the same way, with an empty directory".into()
        }
        Procedure::Rejoin => replace(member(), members),
        Procedure::StopAndRejoin if matches!(step, Step::ResolveRejection(_)) => {
            if is_dev() {
                NEW_DEV_CLUSTER.into()
            } else {
                quarantine::replace_rejected_directory(&subject())
            }
        }
        Procedure::StopAndRejoin => stop_and_replace(member(), members),
        Procedure::JoinOtherCluster => quarantine::join_other_cluster(&subject(), step),
        Procedure::Resume => quarantine::resume(&subject(), step),
        Procedure::AcceptCopy { has_missing_voters } => quarantine::accept_copy(member(), *has_missing_voters),
        Procedure::ReplaceVoter => {
            let arguments = format!("member replace {} --timeout 10m", subject().status.node.0);
            let hint = ios_command(member(), "if the old disk is permanently lost, make it a voter now", &arguments);
            LastResort { text: hint.text, commands: hint.commands }
        }
        Procedure::EmptyDifferingMember => quarantine::empty_differing_member(&subject()),
        Procedure::DeleteKeys => "delete keys that are no longer needed, as a user with permission to write them: \
            `ios delete --prefix PREFIX`"
            .into(),
        Procedure::ContinueRecovery => "continue the recovery as described in `ios recover build --help`".into(),
        Procedure::TakeOver { survivor } => {
            let takeover = recovery::takeover(&members[*survivor], members, problem.remedy.blind_spot.is_some());
            match precondition(problem) {
                Some(precondition) => takeover.prefixed_with(&precondition),
                None => takeover,
            }
        }
        Procedure::ChooseFork => {
            "choose the group of members whose writes you want to keep, and take over on one member of that group"
                .into()
        }
        Procedure::CombineDisks { lost } => recovery::combine_disks(*lost, members),
        Procedure::Rebuild => match step {
            Step::StopAndKeepData => "rebuild the cluster from the intact part of the data or from a backup, as \
                described in `ios recover --help`"
                .into(),
            Step::KeepDataAndWait => "if no leader is elected within a minute, too many disks have lost data. In that \
                case, rebuild the cluster from the disks or from a backup, as described in `ios recover --help`"
                .into(),
            _ => format!("{} follow `ios recover --help`", precondition(problem)?).into(),
        },
        Procedure::RebuildUnfinishedCluster | Procedure::StartOver if is_dev() => return None,
        Procedure::RebuildUnfinishedCluster => REBUILD_PROCEDURE.into(),
        Procedure::StartOver => "if the members do not form a cluster, and have no data that you need, stop them all. \
            Then start each with an empty directory, the same list of members, and the same new cluster token"
            .into(),
        Procedure::RestoreBackup => "if the disks are lost, run `ios restore BACKUP` for each member on its machine, \
            with the same backup or archive. If this is a new cluster that never had data, run `ios init` instead"
            .into(),
    })
}

/// What must be true before the operator gives up the cluster.
fn precondition(problem: &Problem) -> Option<String> {
    match (problem.remedy.blind_spot, &problem.remedy.step) {
        (Some(BlindSpot::Members(unseen)), _) => Some(format!(
            "only if too many members are permanently lost, and you have made sure that no client can still use {},",
            member_names(unseen)
        )),
        (_, Step::FindLostDisks) => Some("if you cannot recover a disk with newer data,".to_owned()),
        (_, Step::KeepForkedDirectories) => None,
        _ => Some("only if too many members are permanently lost,".to_owned()),
    }
}
