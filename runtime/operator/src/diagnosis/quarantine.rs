//! The way back for a member that runs, but may not take part in its cluster.

use super::{
    Subject,
    advice::{Advice, REBUILD, recover, stop_and_replace},
};
use crate::{
    members::{PolledMember, StartInfo, leader},
    serve_command::Manager,
};
use iosdb_config::shell_commands::{move_aside, quoted};
use iosdb_core::{
    Addresses, DiskNonce, NodeId,
    lifecycle::role_after_takeover,
    message::{Introduction, LinkRefusal, Quarantine, Relation, Report},
};

const SAVE_WRITES: &str = "`ios recover --help` says how to save the writes of the side that is given up";

pub(super) fn way_back(subject: &Subject<'_>) -> Advice {
    let (member, revision) = (subject.member, subject.status.revision);
    let resume =
        member.start.as_ref().map_or("ios recover resume DIRECTORY".to_owned(), |start| recover(start, "resume"));
    let (first, mut advice) = match subject.report.quarantine.as_ref().expect("the condition holds") {
        Quarantine::OldCopy => (
            "if the original runs, stop this copy, and if it exists, start from it. This disk never votes again"
                .to_owned(),
            stop_and_replace(member, subject.members),
        ),
        Quarantine::Forked => (format!("keep its files: {SAVE_WRITES}"), stop_and_replace(member, subject.members)),
        Quarantine::Displaced(other) => {
            let no_quorum = if other.leader.is_none() {
                " If that cluster has lost its quorum, first follow `ios doctor` there."
            } else {
                ""
            };
            let text = format!(
                "check whether its disk is mounted. To abandon the older cluster with its writes up to revision {}, \
                 run `{resume}`.{no_quorum} To abandon the writes of this member instead, up to revision {revision}",
                other.revision
            );
            (text, join(subject, other))
        }
        Quarantine::TakenOver(other) => {
            let text = format!(
                "this member should join the new cluster. Its files end at revision {revision}, and may have writes \
                 that the takeover has lost. Only to abandon the new cluster with its writes, stop that cluster and \
                 run `{resume}`. Otherwise"
            );
            (text, join(subject, other))
        }
    };
    advice.text = format!("{first}: {}", advice.text);
    advice
}

/// Advice to become a member of the cluster of `other`, with a new disk.
fn join(subject: &Subject<'_>, other: &Introduction) -> Advice {
    let (member, id) = (subject.member, subject.status.node);
    let peer = subject.report.addresses.peer.as_deref().unwrap_or("HOST:PORT");
    let Some(start) = member.start.as_ref() else { return "let it join with an empty directory".into() };
    if start.has_etcd_flags() {
        return join_with_flags(member, start, other, &subject.report.addresses);
    }
    if old_id(other).is_some() {
        return stop_and_replace(member, subject.members);
    }
    let endpoint = quoted(other.addresses.client.as_deref().unwrap_or("HOST:PORT"));
    let Report { draft, zones, .. } = subject.report;
    let role = draft.as_ref().and_then(|old| role_after_takeover(old, other.node, id, |id| zones.get(&id)));
    let place = role.map(|role| format!(" --role {role}")).unwrap_or_default()
        + &zones.get(&id).map(|zone| format!(" --zone {zone}")).unwrap_or_default();
    let reserve =
        format!("ios member reserve {} --peer {} --promote{place} --endpoints {endpoint}", id.0, quoted(peer));
    let restart = match start.manager() {
        Manager::Shell => format!("{} --join {endpoint}", start.command()),
        Manager::Systemd => start.command(),
        Manager::StatefulSet | Manager::Container => {
            return format!("run `{reserve}`, and start it with an empty volume").into();
        }
    };
    let command = format!("{reserve} && {} && {} && {restart}", start.launch.stop, move_aside(&start.launch.data));
    Advice::at(member, "let it join", [command])
}

/// The member that the cluster of `other` has at this address. One that a takeover has left behind has no disk.
fn old_id(other: &Introduction) -> Option<NodeId> {
    other.expected.as_ref().filter(|(_, disk, _)| *disk != DiskNonce(0)).map(|(id, ..)| *id)
}

/// Whether another cluster with the same past takes writes.
pub(super) fn is_split(report: &Report) -> bool {
    report
        .foreigners
        .iter()
        .any(|(it, other)| matches!(it, Relation::Ancestor | Relation::Rival) && other.leader.is_some())
}

fn join_with_flags(member: &PolledMember, start: &StartInfo, other: &Introduction, own: &Addresses) -> Advice {
    let etcdctl =
        format!("etcdctl --endpoints={}", quoted(other.addresses.client_urls.first().map_or("URL", String::as_str)));
    let remove = old_id(other).map(|id| format!("{etcdctl} member remove {:x}; ", iosdb_server::member_id(id)));
    let (name, urls) = (quoted(own.name.as_deref().unwrap_or("NAME")), quoted(&own.peer_urls.join(",")));
    let announce = format!("{}{etcdctl} member add {name} --peer-urls={urls}", remove.unwrap_or_default());
    let empty = match member.quarantine() {
        Some(Quarantine::Displaced(_)) => String::new(),
        _ => format!(" run `{}`,", move_aside(&start.launch.data)),
    };
    format!(
        "run `{announce}`. Then stop this member,{empty} and start it with the --initial-cluster that was printed and \
         --initial-cluster-state=existing"
    )
    .into()
}

pub(super) fn forked(subject: &Subject<'_>) -> Advice {
    if leader(subject.members).is_some() {
        let first =
            format!("stop all members with this finding, because a new disk could copy their log ({SAVE_WRITES})");
        return stop_and_replace(subject.member, subject.members).preceded_by(&first);
    }
    format!(
        "a member has run on an old copy of its disk. Keep all directories, and take over on one side; {SAVE_WRITES}"
    )
    .into()
}

pub(super) fn refused(subject: &Subject<'_>) -> Advice {
    let has_flags = subject.member.start.as_ref().is_some_and(StartInfo::has_etcd_flags);
    let (settings, join) =
        if has_flags { ("--initial-cluster", "--initial-cluster-state=existing") } else { ("configuration", "--join") };
    match subject.report.refusal.expect("the condition holds").1 {
        LinkRefusal::Version => "install the same version of Ios for all members".into(),
        LinkRefusal::Outdated(version) => format!("run a program that has version {version} of the service").into(),
        LinkRefusal::Genesis | LinkRefusal::Stranger => format!(
            "all members of a new cluster need the same {settings} and the same backup. Stop the one that differs, \
             empty its directory, and start it again. To add it to a running cluster, start it empty and with {join}"
        )
        .into(),
        LinkRefusal::Taken(_) | LinkRefusal::Clone => {
            "two processes have this id: stop the one that is not meant to run".into()
        }
        LinkRefusal::Cluster | LinkRefusal::Disk | LinkRefusal::Incarnation | LinkRefusal::OldCopy => {
            let replace = match has_flags {
                true => format!("{join}, after `etcdctl member remove` and `etcdctl member add`"),
                false => "`--join HOST:PORT --replace`, or with `replace = \"auto\"`".to_owned(),
            };
            format!(
                "start it with the data directory that it used last. If that is lost, stop it, move its folder \
                 `member` away, and start it with {replace}; {REBUILD}"
            )
            .into()
        }
    }
}

pub(super) fn foreign_member(subject: &Subject<'_>) -> Advice {
    let is_related = subject.report.foreigners.iter().any(|(it, _)| matches!(it, Relation::Ancestor | Relation::Rival));
    let text = match is_related {
        true => {
            "keep clients away from it, and stop it: its writes never reach this cluster. Its log says how to \
             bring it back as a new member"
        }
        false if subject.status.cluster.is_none() => {
            "all members of a new cluster need the same token; correct it, and restart"
        }
        false => "stop it, or correct its addresses or its token. It has no effect on this cluster",
    };
    text.into()
}
