//! The remedies for a member that has sent no report.

use super::{Diagnosis, DirectoryState, LastResort, Observation, Observations, Remedy, Silence, SilenceCause, Step};
use alloc::{borrow::ToOwned, format};

pub(super) fn diagnose(observations: &Observations<'_>, member: &Observation<'_>, silence: &Silence) -> Diagnosis {
    let Silence { cause, error, directory } = silence;
    let is_linked =
        member.node.is_some_and(|node| observations.statuses().any(|status| status.reachable.contains(&node)));
    match (cause, directory) {
        (SilenceCause::AccessDenied, _) => (error.clone(), Step::GetAccess.into()),
        (SilenceCause::WrongPort, _) => {
            let step = if member.node.is_some() { Step::CheckPort } else { Step::CorrectEndpoint };
            (format!("this is {error}"), step.into())
        }
        (SilenceCause::WaitsWithoutData, _) => {
            let remedy = if observations.is_new_cluster() && observations.uses_etcd_flags(member) {
                // Its flags tell the member to join a cluster, which cannot form without it.
                Step::MountDisk.or_else(LastResort::StartOver)
            } else if observations.is_new_cluster() || observations.is_bootstrap_incomplete() {
                or_without_data(Step::MountDisk, observations, member)
            } else {
                Step::MountDiskOrAwaitJoin { has_leader: observations.has_leader() }.into()
            };
            ("it is running, but its data directory is empty".to_owned(), remedy)
        }
        (SilenceCause::Starting, _) => ("it is still starting".to_owned(), Step::WaitForStart.into()),
        // A member polls through its links, which can stay open during a partition. It cannot tell that from a hang.
        _ if is_linked && let Some(observer) = observations.observer => {
            (format!("it does not respond to {observer} ({error})"), Step::CheckLinkFrom { observer }.into())
        }
        _ if is_linked => {
            let step =
                if *cause == SilenceCause::Unresponsive { Step::RestartIfHung } else { Step::CheckClientNetwork };
            (format!("it is running, but does not respond to this machine ({error})"), step.into())
        }
        (_, Some(DirectoryState::Blank)) => {
            let path = member.startup_options.map_or("", |options| &options.data);
            let description = format!("it is not running, and its data directory {path} is missing or empty");
            (description, or_without_data(Step::PutDirectoryBack, observations, member))
        }
        (SilenceCause::Unresponsive, _) => {
            let description =
                format!("another process listens at its address, and does not respond like a member ({error})");
            (description, Step::FreePort.into())
        }
        (_, Some(DirectoryState::Sealed)) => {
            let description = "it can never start again, because its disk is sealed for a disaster recovery";
            let last_resort =
                if observations.has_leader() { LastResort::StopAndRejoin } else { LastResort::ContinueRecovery };
            (description.to_owned(), Step::KeepSealedDirectory.or_else(last_resort))
        }
        _ => (format!("it does not respond ({error})"), start(observations, member)),
    }
}

fn start(observations: &Observations<'_>, member: &Observation<'_>) -> Remedy {
    // If the members that respond have no leader, they may be the ones that are cut off. Starting a member through its
    // service manager would then restart a member of the healthy quorum.
    let may_be_cut_off = member.may_be_serving() && !observations.has_leader();
    let step = if may_be_cut_off { Step::StartIfStopped } else { Step::Start };
    // A member that listens on a loopback address is a more likely cause than a lost disk.
    let has_loopback = observations.reports().any(|report| report.host.loopback_peer_address.is_some());
    let may_lack_data = member.directory().is_none() && member.node.is_some() && !has_loopback;
    // A new disk can join only a cluster that has a leader, or that is about to form.
    let can_join = observations.has_leader() || observations.is_new_cluster() || observations.is_bootstrap_incomplete();
    if may_lack_data && can_join { or_without_data(step, observations, member) } else { step.into() }
}

/// Adds to `step` what to do if the member has no data. If all members that respond are still waiting to bootstrap, the
/// member has probably never run. Otherwise its disk has to be replaced.
fn or_without_data(step: Step, observations: &Observations<'_>, member: &Observation<'_>) -> Remedy {
    // With etcd's flags, a member formats its directory itself.
    if observations.is_new_cluster() && !observations.uses_etcd_flags(member) {
        return Remedy { may_need_format: true, ..step.into() };
    }
    step.or_else(observations.replacement(LastResort::Rejoin))
}
