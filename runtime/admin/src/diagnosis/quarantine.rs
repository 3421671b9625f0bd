//! Recovery procedures for a member that is running, but may not take part in its cluster.

use super::{
    LastResort, Subject,
    hint::{Hint, REBUILD_PROCEDURE, recover, stop_and_replace},
};
use crate::{
    members::{PolledMember, StartInfo, leader},
    serve_command::ProcessManager,
};
use iosdb_config::shell_commands::{move_aside_command, quoted};
use iosdb_core::{
    Addresses, DataDirectoryId, NodeId,
    lifecycle::role_after_takeover,
    message::{Handshake, LinkRejection, Quarantine, Relation, Report},
};

const SAVE_WRITES_HINT: &str = "`ios recover --help` says how to save the writes of the side that is given up";

pub(super) fn recovery_procedure(subject: &Subject<'_>) -> Hint {
    let member = subject.member;
    let revision = subject.status.revision;
    let resume = |text: &str| match &member.start {
        Some(start) => LastResort::at(member, text, [recover(start, "resume")]),
        None => format!("{text}: `ios recover resume DIRECTORY`").into(),
    };
    match subject.report.quarantine.as_ref().expect("the condition holds") {
        Quarantine::OldCopy => {
            let text = "this disk never votes again. If the original runs, stop this copy. If the original directory \
                exists, start the member from it";
            Hint::from(text).with_last_resort(stop_and_replace(member, subject.members))
        }
        Quarantine::Forked => Hint::from(format!("keep its files: {SAVE_WRITES_HINT}"))
            .with_last_resort(stop_and_replace(member, subject.members)),
        Quarantine::ClusterConflict(other) => {
            let mut text = "check whether its disk is mounted".to_owned();
            if other.leader.is_none() {
                text += ". If the older cluster has lost its quorum, first follow `ios doctor` there";
            }
            if subject.status.cluster.is_none() && member.start.as_ref().is_some_and(StartInfo::has_etcd_flags) {
                text += ". If you are replacing the older cluster on purpose, restart all new members with the same \
                    new --initial-cluster-token";
            }
            let abandon_own = format!("to abandon the writes of this member (up to revision {revision}),");
            let abandon_older = format!(
                "to abandon the older cluster instead, with its writes up to revision {}, resume this member",
                other.revision
            );
            Hint::from(text)
                .with_last_resort(join(subject, other).prefixed_with(&abandon_own))
                .with_last_resort(resume(&abandon_older))
        }
        // Only a cluster that was created by a takeover has ancestors, so this is the original cluster.
        Quarantine::TakenOver(other) if other.ancestry.ancestors.is_empty() => {
            let text = format!(
                "an operator has abandoned this takeover, and the original cluster has continued. Send the clients to \
                 {other}. The files of this member end at revision {revision}: {SAVE_WRITES_HINT}"
            );
            Hint::from(text).with_last_resort(join(subject, other).prefixed_with("to return to the original cluster,"))
        }
        Quarantine::TakenOver(other) if !other.ancestry.descends_from(subject.status.cluster) => {
            let text = format!(
                "two clusters have come from one, and only one may serve. The files of this member end at revision \
                 {revision}. Run `ios doctor` at {other} too, and choose the cluster to keep: {SAVE_WRITES_HINT}"
            );
            Hint::from(text)
                .with_last_resort(join(subject, other).prefixed_with("to keep the other cluster,"))
                .with_last_resort(resume(
                    "to keep this cluster, and to abandon the other one with its writes, stop that cluster, and resume \
                     this member",
                ))
        }
        Quarantine::TakenOver(other) => {
            let text = format!(
                "send its clients to the new cluster. The files of this member end at revision {revision}, and may \
                 have writes that the new cluster lacks: {SAVE_WRITES_HINT}"
            );
            Hint::from(text)
                .with_last_resort(join(subject, other).prefixed_with("to continue with the new cluster,"))
                .with_last_resort(resume(
                    "only to abandon the new cluster with its writes, stop that cluster, and resume this member",
                ))
        }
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

/// Whether there is a split brain: another cluster that shares this cluster's history has a leader, and so accepts
/// writes.
pub(super) fn is_split(report: &Report) -> bool {
    report
        .foreign_members
        .iter()
        .any(|(relation, other)| matches!(relation, Relation::Ancestor | Relation::Rival) && other.leader.is_some())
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
        "check with `etcdctl member list` that the endpoint and the id below are still right, and announce it with the \
         following commands. Then stop this member,{move_step} and start it with the --initial-cluster that was \
         printed and --initial-cluster-state=existing"
    );
    LastResort { text, commands: remove.into_iter().chain([add]).collect() }
}

pub(super) fn forked(subject: &Subject<'_>) -> Hint {
    if leader(subject.members).is_some() {
        let first_step =
            format!("stop all members with this finding, because a new disk could copy their log ({SAVE_WRITES_HINT})");
        return Hint::from(first_step).with_last_resort(stop_and_replace(subject.member, subject.members));
    }
    Hint::from(format!("a member has run on an old copy of its disk. Keep all directories; {SAVE_WRITES_HINT}"))
        .with_last_resort("choose one side of the fork, and take over on one of its members")
}

pub(super) fn link_rejected(subject: &Subject<'_>) -> Hint {
    let has_flags = subject.member.start.as_ref().is_some_and(StartInfo::has_etcd_flags);
    let (settings, join) =
        if has_flags { ("--initial-cluster", "--initial-cluster-state=existing") } else { ("configuration", "--join") };
    match subject.report.rejection.expect("the condition holds").1 {
        LinkRejection::Version => "install the same version of Ios for all members".into(),
        LinkRejection::Outdated(version) => format!("run a program that has version {version} of the service").into(),
        LinkRejection::Genesis | LinkRejection::NotAMember => {
            let compare = format!(
                "all members of a new cluster need the same {settings} and the same backup: find the one that \
                 differs, and stop it"
            );
            Hint::from(compare).with_last_resort(format!(
                "if the member that differs holds no data that you need, empty its directory, and start it again. To \
                 add it to a running cluster, start it empty and with {join}"
            ))
        }
        LinkRejection::Taken(_) | LinkRejection::Clone => {
            "two processes have this id: stop the one that is not meant to run".into()
        }
        LinkRejection::Cluster | LinkRejection::Disk | LinkRejection::Incarnation | LinkRejection::OldCopy => {
            let replace = match has_flags {
                true => format!("{join}, after `etcdctl member remove` and `etcdctl member add`"),
                false => "`--join HOST:PORT --replace`, or with `replace = \"auto\"`".to_owned(),
            };
            Hint::from("start it with the data directory that it used last")
                .with_last_resort(format!(
                    "if its data is lost, stop it, move its directory `member` away, and start it with {replace}"
                ))
                .with_last_resort(REBUILD_PROCEDURE)
        }
    }
}

pub(super) fn foreign_member(subject: &Subject<'_>) -> Hint {
    let is_related = subject
        .report
        .foreign_members
        .iter()
        .any(|(relation, _)| matches!(relation, Relation::Ancestor | Relation::Rival));
    let has_other_token = subject.report.foreign_members.iter().any(|(relation, _)| *relation == Relation::OtherToken);
    let text = match is_related {
        true => {
            "keep clients away from it, and stop it: its writes never reach this cluster. Its log says how to \
             bring it back as a new member"
        }
        false if subject.status.cluster.is_none() && !has_other_token => {
            "that cluster has a member of another name at this address. If this member should belong to it, remove \
             that member there, add this one, and let it join. Otherwise nothing needs to be done here"
        }
        false if subject.status.cluster.is_none() => {
            "all members of a new cluster need the same token; correct it, and restart"
        }
        false => "stop it, or correct its addresses or its token. It has no effect on this cluster",
    };
    text.into()
}
