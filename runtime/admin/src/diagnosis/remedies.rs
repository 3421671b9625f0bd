//! Hints for the operator, one for each of the [conditions](iosdb_server::conditions) that a member detects locally.

use super::{
    LastResort, Subject,
    hint::{Hint, REBUILD_PROCEDURE, ios_command, is_bootstrap_incomplete, restart, stop_and_replace},
};
use crate::{access::RENEWAL_HINT, members::leader_of, package, serve_command::ProcessManager};
use iosdb_config::shell_commands::quoted;
use iosdb_core::message::{Quarantine, Report, ReportedRole, Storage};
use iosdb_server::conditions::{smallest_voters, unreachable_peers};

const RECOVERY_NOTE: &str = "the member recovers automatically";

// ---- The disk.

pub(super) fn data_directory_gone(subject: &Subject<'_>) -> Hint {
    let put_back = format!("if {} was moved or unmounted, put it back, and {RECOVERY_NOTE}", subject.data_directory());
    if !has_writable_leader(subject) {
        let text = format!(
            "do not stop it, because its memory may hold the last copy of the data. First, {put_back}. If the \
             directory is lost, save the data for `ios restore`, as a user with the role ios:backup"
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
    format!("delete other files on the disk of {}. Once there is free space, {RECOVERY_NOTE}", subject.data_directory())
        .into()
}

pub(super) fn disk_read_only(subject: &Subject<'_>) -> Hint {
    let data = subject.data_directory();
    let mount = format!("find the reason in the kernel log (`dmesg`), and remount the disk of {data} as writable");
    match subject.member.manager() {
        // A service or a container has its own mounts, which stay read-only until it is restarted. A member that was
        // started from a shell needs no restart.
        Some(ProcessManager::Shell | ProcessManager::Dev) | None => format!("{mount}: {RECOVERY_NOTE}").into(),
        Some(_) => restart(subject.member).preceded_by(&mount),
    }
}

pub(super) fn disk_permission_denied(subject: &Subject<'_>) -> Hint {
    let data = subject.data_directory();
    if subject.member.manager() == Some(ProcessManager::Systemd) && data == package::DATA {
        let command = format!("chown -R ios:ios {data}/ && chmod -R u+rwX {data}/");
        return Hint::at(subject.member, &format!("{RECOVERY_NOTE} once it owns its files again"), [command]);
    }
    let chown = format!("make the member's user the owner of {data} and its contents (`chown -R`)");
    let links = "If the member runs as root, remove any links from that directory";
    format!("{chown}, and give that user write permission (`chmod -R u+rwX`). {links}. Then {RECOVERY_NOTE}").into()
}

pub(super) fn disk_stalled(subject: &Subject<'_>) -> Hint {
    format!(
        "do not stop any other member now. Check the disk or the file server that holds {}. Once the disk responds, \
         {RECOVERY_NOTE}",
        subject.data_directory()
    )
    .into()
}

pub(super) fn out_of_resources(_: &Subject<'_>) -> Hint {
    format!("stop other processes on its machine, or raise the member's resource limits. Then {RECOVERY_NOTE}").into()
}

pub(super) fn root_on_loopback(subject: &Subject<'_>) -> Hint {
    restart_with_change(subject, "remove --root-on-loopback from the command that starts it")
}

pub(super) fn for_tests(_: &Subject<'_>) -> Hint {
    "do not store real data in this cluster. For real data, create a new cluster without IOS_FAULTS or --faults"
        .to_owned()
        .into()
}

/// The hint to make `change` to the way in which the member is started, and then to restart it.
fn restart_with_change(subject: &Subject<'_>, change: &str) -> Hint {
    let mut hint = restart(subject.member).preceded_by(change);
    // Without a reload, systemd would start the unit as it was before the change.
    hint.commands.splice(0..0, subject.service().map(|(systemctl, _)| format!("{systemctl} daemon-reload")));
    hint
}

pub(super) fn not_durable(subject: &Subject<'_>) -> Hint {
    if subject.has_etcd_flags() {
        // The member's own start command would set the flag again, so it is not printed.
        return "restart the member without --unsafe-no-fsync and without IOS_UNSAFE_PERSISTENCE".into();
    }
    let first_step = format!("remove `persistence` from [unsafe] in {}", subject.config_file());
    restart(subject.member).preceded_by(&first_step)
}

pub(super) fn disk_damaged(subject: &Subject<'_>) -> Hint {
    format!(
        "do not stop it, because it repairs the file from the data in its memory. If the problem persists, free some \
         space on the disk of {}, or replace that disk",
        subject.data_directory()
    )
    .into()
}

pub(super) fn disk_slow(_: &Subject<'_>) -> Hint {
    "move the data directory to a dedicated or faster disk".into()
}

pub(super) fn disk_nearly_full(subject: &Subject<'_>) -> Hint {
    format!(
        "delete other files on the disk of {}. When the disk is full, the member accepts no writes",
        subject.data_directory()
    )
    .into()
}

// ---- Consensus.

pub(super) fn bootstrapping(subject: &Subject<'_>) -> Hint {
    let mut text =
        "start the missing members. If they are already running, check their peer addresses and the network".to_owned();
    let has_flags = subject.has_etcd_flags();
    if subject.members.iter().any(|member| matches!(member.quarantine(), Some(Quarantine::ClusterConflict(_)))) {
        text = "other members of this new cluster are in quarantine, because an older cluster with the same token was \
            still running when they started. Follow the steps for those members first"
            .to_owned();
    } else if subject.report.may_shorten_members {
        let list = if has_flags { "--initial-cluster" } else { "the configuration file" };
        text += &format!(
            ". To start the cluster without a machine that stays down, remove it from {list} on all other machines, \
             and restart those members. A majority of the restored members must remain in the list. A member \
             reacts only when its list changes, so if it already has the shorter list, first start it once with \
             the full list"
        );
    } else if subject.status.cluster.is_none() && has_flags {
        text += ". To start the cluster without a machine that stays down, remove it from --initial-cluster on all \
            other machines, and restart those members";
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
            "register it with the cluster as a new member",
            &format!("member reserve {} --peer {} --promote", id.0, quoted(peer)),
        );
    }
    let id = subject.status.node.0;
    if !subject.status.members.contains(&subject.status.node) {
        let text =
            "if the member was removed, wait: it stops automatically. If it is a new member, add it to the cluster";
        let voters = subject.status.members.iter().filter(|id| !crate::members::is_reader(subject.members, **id));
        let force = if voters.count() == 1 { " --force" } else { "" };
        return ios_command(subject.member, text, &format!("member add {id}{force}"));
    }
    let automatic = if subject.has_etcd_flags() { "" } else { " or with `replace = \"auto\"`" };
    let wait = format!(
        "if the member's old disk still exists, start the member with that disk. Otherwise wait: a member that was \
         started as a replacement{automatic} becomes a voter automatically, and its log says when"
    );
    let text = "if the old disk is permanently lost, make it a voter now";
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
        "start the stopped members, because electing a leader needs a quorum. If they are already running, check the \
         network between the members"
    } else if reports().any(has_failing_disk) {
        "fix the disk problems first, because electing a leader needs a quorum of members with working disks"
    } else if subject.report.lag.is_none() && subject.status.members.len() == 1 {
        return Hint::from(
            "stop this member and keep its data directory, because there is no other member that could \
            repair the lost data",
        )
        .with_last_resort(
            "rebuild the cluster from the intact part of the data or from a backup, as described in \
                `ios recover --help`",
        );
    } else if subject.report.lag.is_none() || subject.status.members.iter().copied().any(has_new_disk) {
        let rebuild = "if no leader is elected within a minute, too many disks have lost data. In that case, rebuild \
            the cluster from the disks or from a backup, as described in `ios recover --help`";
        return Hint::from(
            "keep every data directory, and wait for an election, because only a leader can repair lost data",
        )
        .with_last_resort(rebuild);
    } else {
        "check again in a few seconds, because an election may be in progress. If there is still no leader, messages \
         between the members are being lost: check the network, and any proxy between them"
    };
    text.into()
}

pub(super) fn repairing(subject: &Subject<'_>) -> Hint {
    if subject.status.leader.is_none() {
        return no_leader(subject);
    }
    "wait until the repair is complete. If this happens again, stop the member and move its data directory to another \
     disk"
        .into()
}

pub(super) fn commits_stalled(_: &Subject<'_>) -> Hint {
    "fix the problems of the other members first, because too few members are storing new writes".into()
}

pub(super) fn many_elections(subject: &Subject<'_>) -> Hint {
    let setting = subject.settings(&["election_timeout"]);
    format!(
        "check the logs for a leader that crashed, and for stalls of a disk, the network or a CPU. If the network is \
         slow, raise {setting} and on all other members, and restart the members one at a time"
    )
    .into()
}

pub(super) fn address_changed(subject: &Subject<'_>) -> Hint {
    // Indexing cannot fail: this condition is raised only if the report has both the configured and the recorded
    // address.
    let node = subject.status.node;
    let configured = &subject.report.member_startup_options[&node].client;
    let recorded = &subject.report.client_addresses[&node];
    let text = format!(
        "if the new address is a mistake, put {recorded} back into {}, and restart the member. If the member has \
         moved, tell the cluster its new address (add --peer if the peer address has changed too)",
        subject.config_file()
    );
    ios_command(subject.member, &text, &format!("member move {} --client {}", node.0, quoted(configured)))
}

// ---- Limits.

pub(super) fn long_log(subject: &Subject<'_>) -> Hint {
    let settings = subject.settings(&["length", "length_bytes", "snapshot_block"]);
    format!("raise {settings}, and restart the member. Alternatively, move its data to a faster disk").into()
}

pub(super) fn quota(subject: &Subject<'_>) -> Hint {
    let smallest = smallest_voters(subject.report).join(" and ");
    let members = if smallest.is_empty() { "each member in turn" } else { &smallest };
    let settings = subject.settings(&["memory", "max_state_bytes"]);
    let text = format!(
        "run `ios du` to see which keys take the space. To raise the quota, restart {members} with more memory or disk \
         space, or with a higher value of {settings}"
    );
    Hint::from(text).with_last_resort(
        "delete keys that are no longer needed, as a user with permission to write them: `ios delete --prefix PREFIX`",
    )
}

pub(super) fn smallest_member(subject: &Subject<'_>) -> Hint {
    let settings = subject.settings(&["memory", "disk", "max_state_bytes"]);
    format!(
        "give the member as much memory and disk space as the other members. Check that it is not limited by \
         {settings}. Then restart the member"
    )
    .into()
}

pub(super) fn alarm(subject: &Subject<'_>) -> Hint {
    ios_command(subject.member, "once the cause is fixed, clear the alarm", "cluster disarm")
}

pub(super) fn overloaded(_: &Subject<'_>) -> Hint {
    "reduce the load, or search its log for \"slow requests\" to find the cause".into()
}

pub(super) fn connections(subject: &Subject<'_>) -> Hint {
    let setting = subject.settings(&["clients_max"]);
    format!("let your clients share connections, or raise {setting} and restart the member").into()
}

pub(super) fn client_memory(subject: &Subject<'_>) -> Hint {
    let setting = subject.settings(&["clients_memory"]);
    format!(
        "find the clients that do not read their responses: on the member's machine, `ss -tn` shows a large Send-Q for \
         them. You can also raise {setting} and restart the member"
    )
    .into()
}

pub(super) fn backup_overdue(subject: &Subject<'_>) -> Hint {
    let unplanned = "if you plan no more backups, take a last backup with `--warn-after 0` to turn this warning off";
    if subject.service().is_none() || subject.config_file() != package::CONFIG {
        return format!(
            "read the output of `ios backup` to see why it has stopped, and start it again. Alternatively, {unplanned}"
        )
        .into();
    }
    let text = format!(
        "{unplanned}. Otherwise read `journalctl -u ios-backup`, correct {}, and start the backups as root on the \
         machine that takes them",
        package::BACKUP_VARIABLES
    );
    Hint::with_commands(text, ["systemctl enable ios-backup && systemctl restart ios-backup".to_owned()])
}

pub(super) fn memory_nearly_full(_: &Subject<'_>) -> Hint {
    "stop other processes on its machine, or add memory. If memory runs out, the operating system kills the member"
        .into()
}

pub(super) fn file_limit_low(subject: &Subject<'_>) -> Hint {
    let needed = subject.report.host.file_descriptors.used;
    let setting = subject.settings(&["clients_max"]);
    let limit_setting =
        subject.service().map_or("`ulimit -Hn`".to_owned(), |(_, unit)| format!("LimitNOFILE of {unit}"));
    restart_with_change(subject, &format!("raise the hard limit to {needed} ({limit_setting}), or lower {setting}"))
}

/// Says where the paths of the member's TLS files are configured.
fn tls_files(subject: &Subject<'_>) -> String {
    if subject.has_etcd_flags() {
        return "the files given in --cert-file, --key-file, --peer-cert-file and --peer-key-file".to_owned();
    }
    format!("the files listed under [tls] in {}", subject.config_file())
}

/// How to get new certificates. `ios tls renew` is not suggested for a member with etcd's flags, whose certificates
/// normally come from another CA.
fn renewal_hint(subject: &Subject<'_>) -> &'static str {
    if subject.has_etcd_flags() {
        return "get new certificates from your CA, and overwrite the old files. The member needs no restart";
    }
    RENEWAL_HINT
}

pub(super) fn certificate(subject: &Subject<'_>) -> Hint {
    let files = tls_files(subject);
    format!("write a valid certificate and its key to {files}. The member reads them within seconds").into()
}

pub(super) fn invalid_certificate(subject: &Subject<'_>) -> Hint {
    let renew = renewal_hint(subject);
    let files = tls_files(subject);
    format!("check the member's clock. If the clock is right, {renew}. The member uses {files}").into()
}

pub(super) fn expiring_certificate(subject: &Subject<'_>) -> Hint {
    let users = "The warning about a user's certificate disappears when the user connects with a new certificate, when \
        the certificate is revoked, or when the user has not connected for 25 hours";
    format!("{}. {users}", renewal_hint(subject)).into()
}

pub(super) fn tls_without_identity(_: &Subject<'_>) -> Hint {
    "issue certificates from a CA. Pass the certificate for clients in --cert-file and --key-file. Pass the \
     certificate for peers and its CA in --peer-cert-file, --peer-key-file and --peer-trusted-ca-file"
        .into()
}

pub(super) fn unsuitable_certificate(_: &Subject<'_>) -> Hint {
    "replace that file, and also the key file if the key changes. The member reads the new files within seconds".into()
}
