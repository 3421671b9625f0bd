//! Hints for the operator, one for each of the [conditions](iosdb_server::conditions) that a member detects locally.

use super::{
    LastResort, Subject,
    hint::{Hint, REBUILD_PROCEDURE, ios_command, is_bootstrap_incomplete, restart, stop_and_replace},
};
use crate::{
    access::RENEWAL_HINT,
    members::{StartInfo, leader_of},
    package,
    serve_command::ProcessManager,
};
use iosdb_config::shell_commands::quoted;
use iosdb_core::message::{Quarantine, Report, ReportedRole, Storage};
use iosdb_server::conditions::{smallest_voters, unreachable_peers};

const RECOVERY_NOTE: &str = "the member recovers automatically";

// ---- The disk.

pub(super) fn data_directory_gone(subject: &Subject<'_>) -> Hint {
    let put_back = format!("if {} was moved or unmounted, put it back, and {RECOVERY_NOTE}", subject.data_directory());
    if !has_writable_leader(subject) {
        let text = format!(
            "do not stop it: its memory may hold the last copy of the data; {put_back}. Otherwise save the data for \
             `ios restore` first, as a user with the role ios:backup"
        );
        let save = format!("ios backup rescued.backup --stale --endpoints {}", quoted(&subject.member.endpoint));
        return Hint::with_commands(text, [save]);
    }
    Hint::from(put_back).with_last_resort(stop_and_replace(subject.member, subject.members))
}

/// Whether the cluster has a leader with a writable disk. If so, a quorum still stores the leader's writes, because a
/// leader without a quorum steps down.
fn has_writable_leader(subject: &Subject<'_>) -> bool {
    let leader = subject.status.cluster.and_then(|cluster| leader_of(subject.members, cluster));
    let report: Option<&Report> = leader.and_then(|leader| leader.response.as_ref().ok());
    report.is_some_and(|report| report.host.storage == Storage::Writable)
}

pub(super) fn disk_full(subject: &Subject<'_>) -> Hint {
    format!("delete other files on the disk of {}: {RECOVERY_NOTE}", subject.data_directory()).into()
}

pub(super) fn disk_read_only(subject: &Subject<'_>) -> Hint {
    let data = subject.data_directory();
    let mount = format!("find the reason in the system's log (`dmesg`), and mount the disk of {data} writable");
    match subject.member.manager() {
        // A service or a container has its own mounts, which stay read-only until it is restarted. A member that was
        // started from a shell needs no restart.
        Some(ProcessManager::Shell) | None => format!("{mount}: {RECOVERY_NOTE}").into(),
        Some(_) => restart(subject.member).preceded_by(&mount),
    }
}

pub(super) fn disk_permission_denied(subject: &Subject<'_>) -> Hint {
    let data = subject.data_directory();
    if subject.member.manager() == Some(ProcessManager::Systemd) && data == package::DATA {
        let command = format!("chown -R ios:ios {data}/ && chmod -R u+rwX {data}/");
        return Hint::at(subject.member, &format!("{RECOVERY_NOTE} once you give it its files back"), [command]);
    }
    let chown = format!("make the member's user the owner of {data} and its contents (`chown -R`)");
    let links = "If it runs as root, remove the links there";
    format!("{chown}, and let that user write there (`chmod -R u+rwX`). {links}: {RECOVERY_NOTE}").into()
}

pub(super) fn disk_stalled(subject: &Subject<'_>) -> Hint {
    format!(
        "stop no other member now; check the disk or the file server of {}: {RECOVERY_NOTE}",
        subject.data_directory()
    )
    .into()
}

pub(super) fn out_of_resources(_: &Subject<'_>) -> Hint {
    format!("stop other processes on its machine, or raise the member's resource limits: {RECOVERY_NOTE}").into()
}

pub(super) fn root_on_loopback(subject: &Subject<'_>) -> Hint {
    restart_with_change(subject, "remove --root-on-loopback from the command that starts it")
}

pub(super) fn for_tests(_: &Subject<'_>) -> Hint {
    "keep no real data in it; for that, bootstrap a cluster without IOS_FAULTS or --faults".to_owned().into()
}

/// The hint to make `change` to the way in which the member is started, and then to restart it.
fn restart_with_change(subject: &Subject<'_>, change: &str) -> Hint {
    let mut hint = restart(subject.member).preceded_by(change);
    // Without a reload, systemd would start the unit as it was before the change.
    hint.commands.splice(0..0, subject.service().map(|(systemctl, _)| format!("{systemctl} daemon-reload")));
    hint
}

pub(super) fn not_durable(subject: &Subject<'_>) -> Hint {
    let first_step = format!("remove `persistence` from [unsafe] in {}", subject.config_file());
    restart(subject.member).preceded_by(&first_step)
}

pub(super) fn disk_damaged(subject: &Subject<'_>) -> Hint {
    format!(
        "do not stop it: it repairs the file from its memory. If this lasts, make room on the disk of {}, or replace \
         that disk",
        subject.data_directory()
    )
    .into()
}

pub(super) fn disk_slow(_: &Subject<'_>) -> Hint {
    "give the data directory a disk of its own, or a faster one".into()
}

pub(super) fn disk_nearly_full(subject: &Subject<'_>) -> Hint {
    format!(
        "delete other files on the disk of {}: when it is full, the member accepts no writes",
        subject.data_directory()
    )
    .into()
}

// ---- Consensus.

pub(super) fn bootstrapping(subject: &Subject<'_>) -> Hint {
    let mut text = "start the missing members; if they run, check their `peer` addresses and the network".to_owned();
    let has_flags = subject.member.start.as_ref().is_some_and(StartInfo::has_etcd_flags);
    if subject.members.iter().any(|member| matches!(member.quarantine(), Some(Quarantine::ClusterConflict(_)))) {
        text = "other members of this new cluster are in quarantine, because an older cluster with the same token was \
            still running when they started. Follow the steps for those members first"
            .to_owned();
    } else if subject.report.may_shorten_members {
        let list = if has_flags { "--initial-cluster" } else { "the configuration file" };
        text += &format!(
            ". To begin without a machine that stays down, remove it from {list} on all other machines, and restart \
             them. A majority of the restored members must remain. Only a change of the list counts, so a member that \
             had the short list already must first start once with the full one"
        );
    } else if subject.status.cluster.is_none() && has_flags {
        text += ". To begin without a machine that stays down, remove it from --initial-cluster on all other \
            machines, and restart them";
    }
    let hint = Hint::from(text);
    if is_bootstrap_incomplete(subject.members) { hint.with_last_resort(REBUILD_PROCEDURE) } else { hint }
}

pub(super) fn learner(subject: &Subject<'_>) -> Hint {
    // Only a leader can make the member a voter.
    if subject.status.leader.is_none() {
        // With TLS, a cluster rejects connections from a host that it does not expect. So the member may see no leader
        // only because it has not been announced yet.
        let id = subject.status.node;
        let leader = crate::members::leader(subject.members);
        let leader = leader.filter(|leader| leader.status().is_some_and(|status| !status.members.contains(&id)));
        let Some((leader, peer)) = leader.zip(subject.report.addresses.peer.as_ref()) else {
            return no_leader(subject);
        };
        return ios_command(
            leader,
            "announce it as a new member",
            &format!("member reserve {} --peer {} --promote", id.0, quoted(peer)),
        );
    }
    let id = subject.status.node.0;
    if !subject.status.members.contains(&subject.status.node) {
        let text = "a removed member stops automatically; if it is a new member, add it";
        let voters = subject.status.members.iter().filter(|id| !crate::members::is_reader(subject.members, **id));
        let force = if voters.count() == 1 { " --force" } else { "" };
        return ios_command(subject.member, text, &format!("member add {id}{force}"));
    }
    let wait = "if its old disk still exists, start the member with that. Otherwise wait: if it was started as a \
        replacement, or with `replace = \"auto\"`, it becomes a voter automatically, and its log says when";
    let text = "if the old disk is lost for good, make it a voter now";
    let Hint { text, commands, .. } = ios_command(subject.member, text, &format!("member replace {id} --timeout 10m"));
    Hint::from(wait).with_last_resort(LastResort { text, commands })
}

pub(super) fn no_leader(subject: &Subject<'_>) -> Hint {
    let has_failing_disk = |report: &Report| report.host.storage != Storage::Writable;
    let reports = || subject.other_reports().chain([subject.report]);
    // Voters report no link to a member that runs with a new disk, although it is neither stopped nor partitioned.
    let has_new_disk =
        |node| reports().any(|report| report.status.node == node && report.status.role == ReportedRole::Learner);
    let are_all_linked = reports().flat_map(|report| unreachable_peers(&report.status)).all(has_new_disk);
    // A hung member keeps its connections open, so members that do not respond are checked for separately.
    let text = if !are_all_linked || subject.members.iter().any(|member| member.response.is_err()) {
        "start the stopped members, because a leader needs a quorum; if they run, check the network between them"
    } else if reports().any(has_failing_disk) {
        "solve the problems of the disks first, because a leader needs a quorum of working disks"
    } else if subject.report.lag.is_none() && subject.status.members.len() == 1 {
        return Hint::from("no other member can repair the lost data: stop this one, and keep its directory")
            .with_last_resort("rebuild the cluster from what is intact or from a backup, see `ios recover --help`");
    } else if subject.report.lag.is_none() || subject.status.members.iter().copied().any(has_new_disk) {
        let rebuild = "if no leader is elected within a minute, too many disks have lost data; then rebuild the \
            cluster from the disks or from a backup, see `ios recover --help`";
        return Hint::from("keep every directory, and wait: only a leader can repair lost data")
            .with_last_resort(rebuild);
    } else {
        "an election may be under way: run this command again in a few seconds. If this lasts, messages between the \
         members are lost: check the network, and any proxy between them"
    };
    text.into()
}

pub(super) fn repairing(subject: &Subject<'_>) -> Hint {
    if subject.status.leader.is_none() {
        return no_leader(subject);
    }
    "wait until the repair is complete; if it happens again, stop the member and move its files to another disk".into()
}

pub(super) fn commits_stalled(_: &Subject<'_>) -> Hint {
    "too few members store its writes: solve the problems of the other members first".into()
}

pub(super) fn many_elections(_: &Subject<'_>) -> Hint {
    "look for a leader that crashed, or for a disk, network or processor that stalls; on a slow network, raise \
     `election_timeout` and restart the members in turn"
        .into()
}

pub(super) fn address_changed(subject: &Subject<'_>) -> Hint {
    // Indexing cannot fail: this condition is raised only if the report has both the configured and the recorded
    // address.
    let node = subject.status.node;
    let configured = &subject.report.member_startup_options[&node].client;
    let recorded = &subject.report.client_addresses[&node];
    let text = format!(
        "if that is a mistake, write {recorded} into {}, and restart the member; if it has moved, tell the cluster \
         (with --peer, if that address has changed too)",
        subject.config_file()
    );
    ios_command(subject.member, &text, &format!("member move {} --client {}", node.0, quoted(configured)))
}

// ---- Limits.

pub(super) fn long_log(subject: &Subject<'_>) -> Hint {
    let file = subject.config_file();
    format!("raise `length`, `length_bytes` or `snapshot_block` in {file} and restart the member, or use a faster disk")
        .into()
}

pub(super) fn quota(subject: &Subject<'_>) -> Hint {
    let smallest = smallest_voters(subject.report).join(" and ");
    let members = if smallest.is_empty() { "each member in turn" } else { &smallest };
    let grow = format!("restart {members} with more `memory`, disk space or `max_state_bytes`");
    Hint::from(format!("{grow}; `ios du` shows what takes the space"))
        .with_last_resort("as a user who may write them, delete keys that nobody needs: `ios delete --prefix PREFIX`")
}

pub(super) fn smallest_member(subject: &Subject<'_>) -> Hint {
    let file = subject.config_file();
    format!(
        "give it as much memory and disk space as the others, check `memory`, `disk` and `max_state_bytes` in \
         {file}, and restart it"
    )
    .into()
}

pub(super) fn alarm(subject: &Subject<'_>) -> Hint {
    ios_command(subject.member, "once the cause is fixed, clear the alarm", "cluster disarm")
}

pub(super) fn overloaded(_: &Subject<'_>) -> Hint {
    "reduce the load, or look for \"slow requests\" in its log: those lines show the cause".into()
}

pub(super) fn connections(subject: &Subject<'_>) -> Hint {
    let file = subject.config_file();
    format!("let programs share connections, or raise `clients_max` in {file} and restart the member").into()
}

pub(super) fn client_memory(subject: &Subject<'_>) -> Hint {
    let raise = format!("you can also raise `clients_memory` in {} and restart the member", subject.config_file());
    format!("find the clients that do not read their answers (`ss -tn` there shows a long Send-Q); {raise}").into()
}

pub(super) fn backup_overdue(subject: &Subject<'_>) -> Hint {
    let unplanned = "if no more backups are planned, take one with `--warn-after 0`";
    if subject.service().is_none() || subject.config_file() != package::CONFIG {
        return format!("read the messages of `ios backup`, and start it again; {unplanned}").into();
    }
    let text = format!(
        "{unplanned}; otherwise read `journalctl -u ios-backup`, correct {}, and start the backups as root on the \
         machine that takes them",
        package::BACKUP_VARIABLES
    );
    Hint::with_commands(text, ["systemctl enable ios-backup && systemctl restart ios-backup".to_owned()])
}

pub(super) fn memory_nearly_full(_: &Subject<'_>) -> Hint {
    "stop other processes on its machine, or add memory: when memory runs out, the system kills the member".into()
}

pub(super) fn file_limit_low(subject: &Subject<'_>) -> Hint {
    let needed = subject.report.host.file_descriptors.used;
    let file = subject.config_file();
    let limit_setting =
        subject.service().map_or("`ulimit -Hn`".to_owned(), |(_, unit)| format!("LimitNOFILE of {unit}"));
    restart_with_change(
        subject,
        &format!("raise the hard limit to {needed} ({limit_setting}), or lower `clients_max` in {file}"),
    )
}

pub(super) fn certificate(subject: &Subject<'_>) -> Hint {
    let files = format!("the files that [tls] names in {}", subject.config_file());
    format!("write a valid certificate and its key into {files}: the member reads them within seconds").into()
}

pub(super) fn invalid_certificate(subject: &Subject<'_>) -> Hint {
    format!("if its clock is right, {RENEWAL_HINT}. [tls] in {} names its files", subject.config_file()).into()
}

pub(super) fn expiring_certificate(_: &Subject<'_>) -> Hint {
    let users = "A member lists a user until it reconnects with new files, is revoked, or stays away for 25 hours";
    format!("{RENEWAL_HINT}. {users}").into()
}

pub(super) fn tls_without_identity(_: &Subject<'_>) -> Hint {
    "issue certificates with an authority. Pass them in --cert-file and --key-file, and in --peer-cert-file, \
     --peer-key-file and --peer-trusted-ca-file"
        .into()
}

pub(super) fn unsuitable_certificate(_: &Subject<'_>) -> Hint {
    "replace that file, and also the key file if the key changes: the member reads the new files within seconds".into()
}
