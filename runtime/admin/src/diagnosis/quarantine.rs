//! Words the remedies for a member that is running, but may not take part in its cluster.

use super::{
    LastResort, Subject,
    hint::{Hint, NEW_DEV_CLUSTER, recover, stop_and_replace},
};
use crate::{
    members::{PolledMember, StartInfo},
    serve_command::ProcessManager,
};
use iosdb_config::shell_commands::{move_aside_command, quoted};
use iosdb_core::{
    Addresses, DataDirectoryId, NodeId,
    diagnosis::Step,
    lifecycle::role_after_takeover,
    message::{DefeatReason, Handshake, LinkRejection, Quarantine, Report},
};

const SAVE_WRITES_HINT: &str = "`ios recover --help` explains how to save the writes of the members that you abandon";

/// The member of another cluster that has put this one in quarantine.
fn other_member<'a>(subject: &Subject<'a>) -> &'a Handshake {
    match &subject.report.quarantine {
        Some(Quarantine::ClusterConflict(other) | Quarantine::TakenOver(other)) => other,
        _ => unreachable!("the remedy is only for a quarantine that another cluster has caused"),
    }
}

fn is_replaced(subject: &Subject<'_>) -> bool {
    subject.report.defeat_reason() == Some(DefeatReason::Replaced)
}

pub(super) fn keep_directory() -> Hint {
    format!("keep its data directory: {SAVE_WRITES_HINT}").into()
}

pub(super) fn find_original_disk(subject: &Subject<'_>) -> Hint {
    let mut text = "check whether the disk with the member's original data is mounted".to_owned();
    if other_member(subject).leader.is_none() {
        text += ". If the older cluster has lost its quorum, recover that cluster first";
    }
    if subject.status.cluster.is_none() && subject.has_etcd_flags() {
        text += ". If you are replacing the older cluster on purpose, restart all new members with the same new \
            --initial-cluster-token";
    }
    text.into()
}

pub(super) fn redirect_clients(subject: &Subject<'_>) -> Hint {
    let other = other_member(subject);
    let step = match subject.report.defeat_reason() {
        Some(DefeatReason::Overruled) => format!(
            "send the clients to {other}, because an operator has abandoned this takeover or this cluster, and the \
             other cluster has continued"
        ),
        Some(DefeatReason::SurvivorRemoved) => format!(
            "send the clients to {other}. That cluster has kept its quorum, and has removed the member that has taken \
             over"
        ),
        _ => "send its clients to the new cluster".to_owned(),
    };
    let revision = subject.status.revision;
    format!(
        "{step}. This member has data up to revision {revision}, which may include writes that the other cluster \
         lacks: {SAVE_WRITES_HINT}"
    )
    .into()
}

pub(super) fn choose_cluster(subject: &Subject<'_>) -> Hint {
    let situation = match subject.report.defeat_reason() {
        Some(DefeatReason::ServedAtRestore) => "This member was restored from a backup while that cluster was serving",
        Some(DefeatReason::KeepsServing) => {
            "That cluster should have stopped, but has kept serving, because it cannot reach this one"
        }
        _ => "The original cluster has split into two",
    };
    format!(
        "choose the cluster to keep, this one or that of {}. {situation}, and only one of them may serve clients. This \
         member has data up to revision {}: {SAVE_WRITES_HINT}",
        other_member(subject),
        subject.status.revision
    )
    .into()
}

pub(super) fn join_other_cluster(subject: &Subject<'_>, step: &Step) -> LastResort {
    let other = other_member(subject);
    let purpose = match step {
        Step::FindOriginalDisk => {
            format!("to abandon the writes of this member (up to revision {}),", subject.status.revision)
        }
        Step::ChooseCluster => "to keep the other cluster,".to_owned(),
        _ if is_replaced(subject) => "to continue with the new cluster,".to_owned(),
        _ => "to continue with the other cluster,".to_owned(),
    };
    join(subject, other).prefixed_with(&purpose)
}

pub(super) fn resume(subject: &Subject<'_>, step: &Step) -> LastResort {
    let text = match step {
        Step::FindOriginalDisk => &format!(
            "to abandon the older cluster instead, with its writes up to revision {}, resume this member",
            other_member(subject).revision
        ),
        _ if is_replaced(subject) => {
            "only if you want to abandon the new cluster and its writes, stop the new cluster and resume this member"
        }
        _ => {
            "to keep this cluster and abandon the writes of the other cluster, stop the other cluster and resume this \
             member"
        }
    };
    match &subject.member.start {
        Some(start) => LastResort::at(subject.member, text, [recover(start, "resume")]),
        None => format!("{text}: `ios recover resume DIRECTORY`").into(),
    }
}

pub(super) fn accept_copy(member: &PolledMember, has_missing_voters: bool) -> LastResort {
    let lost = if has_missing_voters { "the originals and the missing members" } else { "the originals" };
    let text =
        format!("only if {lost} are permanently lost, accept the copy, and give up the writes that only they have");
    match &member.start {
        Some(start) => LastResort::at(member, &text, [recover(start, "accept")]),
        None => format!("{text}: `ios recover accept DIRECTORY`").into(),
    }
}

/// The procedure by which the examined member joins the cluster of `other` with an empty data directory.
fn join(subject: &Subject<'_>, other: &Handshake) -> LastResort {
    let member = subject.member;
    let id = subject.status.node;
    let peer = subject.report.addresses.peer.as_deref().unwrap_or("HOST:PORT");
    let Some(start) = member.start.as_ref() else { return "let it join with an empty directory".into() };
    if start.has_etcd_flags() {
        return join_with_flags(member, start, other, &subject.report.addresses);
    }
    if expected_member_id(other).is_some() {
        return stop_and_replace(member, subject.members);
    }
    let endpoint = quoted(other.addresses.client.as_deref().unwrap_or("HOST:PORT"));
    let Report { spec, zones, .. } = subject.report;
    let role = spec.as_ref().and_then(|old_spec| role_after_takeover(old_spec, other.node, id, |id| zones.get(&id)));
    let placement_flags = role.map(|role| format!(" --role {role}")).unwrap_or_default()
        + &zones.get(&id).map(|zone| format!(" --zone {zone}")).unwrap_or_default();
    let reserve = format!(
        "ios member reserve {} --peer {} --promote{placement_flags} --endpoints {endpoint}",
        id.0,
        quoted(peer)
    );
    let restart = match start.manager() {
        ProcessManager::Shell => format!("{} --join {endpoint}", start.command()),
        ProcessManager::Dev => return NEW_DEV_CLUSTER.into(),
        ProcessManager::Systemd => start.command(),
        ProcessManager::StatefulSet | ProcessManager::Container => {
            return format!("run `{reserve}`, and start it with an empty volume").into();
        }
    };
    LastResort::at(
        member,
        "let it join",
        [reserve, start.startup_options.stop.clone(), move_aside_command(&start.startup_options.data), restart],
    )
}

/// The id of the member that the cluster of `other` expects at this address. A member that a takeover has left behind
/// has no data directory id in that cluster, and yields `None`.
fn expected_member_id(other: &Handshake) -> Option<NodeId> {
    other.expected.as_ref().filter(|(_, disk, _)| *disk != DataDirectoryId(0)).map(|(id, ..)| *id)
}

fn join_with_flags(
    member: &PolledMember,
    start: &StartInfo,
    other: &Handshake,
    own_addresses: &Addresses,
) -> LastResort {
    let etcdctl =
        format!("etcdctl --endpoints={}", quoted(other.addresses.client_urls.first().map_or("URL", String::as_str)));
    let remove =
        expected_member_id(other).map(|id| format!("{etcdctl} member remove {:x}", iosdb_server::member_id(id)));
    let name = quoted(own_addresses.name.as_deref().unwrap_or("NAME"));
    let urls = quoted(&own_addresses.peer_urls.join(","));
    let add = format!("{etcdctl} member add {name} --peer-urls={urls}");
    let move_step = match member.quarantine() {
        Some(Quarantine::ClusterConflict(_)) => String::new(),
        _ => format!(" run `{}`,", move_aside_command(&start.startup_options.data)),
    };
    let text = format!(
        "check with `etcdctl member list` that the endpoint and the member id below are still correct. Register the \
         member with the commands below. Then stop this member,{move_step} and start it with \
         --initial-cluster-state=existing and the --initial-cluster that `etcdctl` has printed"
    );
    LastResort { text, commands: remove.into_iter().chain([add]).collect() }
}

pub(super) fn stop_forked_members() -> Hint {
    format!(
        "stop all members that have this problem, because a new member could copy their forked log ({SAVE_WRITES_HINT})"
    )
    .into()
}

pub(super) fn keep_forked_directories() -> Hint {
    format!(
        "keep all data directories: a member has run on an old copy of its disk, so the members have different writes. \
         {SAVE_WRITES_HINT}"
    )
    .into()
}

pub(super) fn resolve_rejection(subject: &Subject<'_>, reason: LinkRejection) -> Hint {
    match reason {
        LinkRejection::Version => "install the same version of Ios for all members".into(),
        LinkRejection::Outdated(version) => format!("run a binary that has version {version} of the service").into(),
        LinkRejection::Genesis | LinkRejection::NotAMember => {
            let settings = if subject.has_etcd_flags() { "--initial-cluster" } else { "configuration" };
            format!(
                "all members of a new cluster need the same {settings} and the same backup. Find the member that \
                 differs, and stop it"
            )
            .into()
        }
        LinkRejection::Taken(_) | LinkRejection::Clone => {
            "two processes use this member id. Stop the process that should not be running".into()
        }
        LinkRejection::Cluster | LinkRejection::Disk | LinkRejection::Incarnation | LinkRejection::OldCopy => {
            "start the member with the data directory that it used last".into()
        }
    }
}

pub(super) fn empty_differing_member(subject: &Subject<'_>) -> LastResort {
    let join = if subject.has_etcd_flags() { "--initial-cluster-state=existing" } else { "--join" };
    format!(
        "if the member that differs holds no data that you need, empty its directory and start it again. To add it to \
         a running cluster, also pass {join}"
    )
    .into()
}

pub(super) fn replace_rejected_directory(subject: &Subject<'_>) -> LastResort {
    let options = match subject.has_etcd_flags() {
        true => "--initial-cluster-state=existing, after `etcdctl member remove` and `etcdctl member add`",
        false => "`--join HOST:PORT --replace`, or with `replace = \"auto\"`",
    };
    format!(
        "if its data is lost, stop the member, move the subdirectory `member` out of its data directory, and start it \
         with {options}"
    )
    .into()
}
