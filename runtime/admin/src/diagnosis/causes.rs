//! Words the step [`RemoveCause`](iosdb_core::diagnosis::Step::RemoveCause), for each problem that has it.

use super::{
    Subject,
    hint::{Hint, ios_command, restart},
};
use crate::{access::RENEWAL_HINT, package, serve_command::ProcessManager};
use iosdb_core::diagnosis::conditions::{self, smallest_voters};

pub(super) const RECOVERY_NOTE: &str = "the member recovers automatically";

type Wording = fn(&Subject<'_>) -> Hint;

/// The name of each problem, and the hint that says how to remove its cause.
pub(super) const CAUSES: &[(&str, Wording)] = &[
    (conditions::DISK_FULL.name, disk_full),
    (conditions::DISK_READ_ONLY.name, disk_read_only),
    (conditions::DISK_PERMISSION_DENIED.name, disk_permission_denied),
    (conditions::DISK_STALLED.name, disk_stalled),
    (conditions::OUT_OF_RESOURCES.name, out_of_resources),
    (conditions::LOG_FULL.name, long_log),
    (conditions::QUOTA_EXCEEDED.name, quota),
    (conditions::TOO_SMALL.name, smallest_member),
    (conditions::ALARM.name, alarm),
    (conditions::CONNECTIONS_REFUSED.name, connections),
    (conditions::CERTIFICATE_INVALID.name, invalid_certificate),
    (conditions::OVERLOADED.name, overloaded),
    (conditions::CLIENT_MEMORY.name, client_memory),
    (conditions::NOT_DURABLE.name, not_durable),
    (conditions::ROOT_ON_LOOPBACK.name, root_on_loopback),
    (conditions::FOR_TESTS.name, for_tests),
    (conditions::DISK_DAMAGED.name, disk_damaged),
    (conditions::DISK_SLOW.name, disk_slow),
    (conditions::DISK_NEARLY_FULL.name, disk_nearly_full),
    (conditions::MEMORY_NEARLY_FULL.name, memory_nearly_full),
    (conditions::FILE_LIMIT_LOW.name, file_limit_low),
    (conditions::CONNECTIONS_NEARLY_FULL.name, connections),
    (conditions::LOG_NEARLY_FULL.name, long_log),
    (conditions::QUOTA_NEARLY_FULL.name, quota),
    (conditions::SMALLEST_MEMBER.name, smallest_member),
    (conditions::MANY_ELECTIONS.name, many_elections),
    (conditions::BACKUP_OVERDUE.name, backup_overdue),
    (conditions::CERTIFICATE_EXPIRING.name, expiring_certificate),
    (conditions::CERTIFICATE_REJECTED.name, certificate),
    (conditions::CERTIFICATE_UNSUITABLE.name, unsuitable_certificate),
    (conditions::TLS_WITHOUT_IDENTITY.name, tls_without_identity),
    ("state-differs", state_differs),
    ("versions-differ", versions_differ),
    ("clock-off", clock_off),
];

pub(super) fn hint(name: &str, subject: &Subject<'_>) -> Hint {
    let (_, wording) = CAUSES.iter().find(|(known, _)| *known == name).expect("every cause is in the table");
    wording(subject)
}

// ---- The disk.

fn disk_full(subject: &Subject<'_>) -> Hint {
    format!("delete other files on the disk of {}. Once there is free space, {RECOVERY_NOTE}", subject.data_directory())
        .into()
}

fn disk_read_only(subject: &Subject<'_>) -> Hint {
    let data = subject.data_directory();
    let mount = format!("find the reason in the kernel log (`dmesg`), and remount the disk of {data} as writable");
    match subject.member.manager() {
        // A service or a container has its own mounts, which stay read-only until it is restarted. A member that was
        // started from a shell needs no restart.
        Some(ProcessManager::Shell | ProcessManager::Dev) | None => format!("{mount}: {RECOVERY_NOTE}").into(),
        Some(_) => restart(subject.member).preceded_by(&mount),
    }
}

fn disk_permission_denied(subject: &Subject<'_>) -> Hint {
    let data = subject.data_directory();
    if subject.member.manager() == Some(ProcessManager::Systemd) && data == package::DATA {
        let command = format!("chown -R ios:ios {data}/ && chmod -R u+rwX {data}/");
        return Hint::at(subject.member, &format!("{RECOVERY_NOTE} once it owns its files again"), [command]);
    }
    let chown = format!("make the member's user the owner of {data} and its contents (`chown -R`)");
    let links = "If the member runs as root, remove any links from that directory";
    format!("{chown}, and give that user write permission (`chmod -R u+rwX`). {links}. Then {RECOVERY_NOTE}").into()
}

fn disk_stalled(subject: &Subject<'_>) -> Hint {
    format!(
        "do not stop any other member now. Check the disk or the file server that holds {}. Once the disk responds, \
         {RECOVERY_NOTE}",
        subject.data_directory()
    )
    .into()
}

fn out_of_resources(_: &Subject<'_>) -> Hint {
    format!("stop other processes on its machine, or raise the member's resource limits. Then {RECOVERY_NOTE}").into()
}

fn root_on_loopback(subject: &Subject<'_>) -> Hint {
    restart_with_change(subject, "remove --root-on-loopback from the command that starts it")
}

fn for_tests(_: &Subject<'_>) -> Hint {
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

fn not_durable(subject: &Subject<'_>) -> Hint {
    if subject.has_etcd_flags() {
        // The member's own start command would set the flag again, so it is not printed.
        return "restart the member without --unsafe-no-fsync and without IOS_UNSAFE_PERSISTENCE".into();
    }
    let first_step = format!("remove `persistence` from [unsafe] in {}", subject.config_file());
    restart(subject.member).preceded_by(&first_step)
}

fn disk_damaged(subject: &Subject<'_>) -> Hint {
    format!(
        "do not stop it, because it repairs the file from the data in its memory. If the problem persists, free some \
         space on the disk of {}, or replace that disk",
        subject.data_directory()
    )
    .into()
}

fn disk_slow(_: &Subject<'_>) -> Hint {
    "move the data directory to a dedicated or faster disk".into()
}

fn disk_nearly_full(subject: &Subject<'_>) -> Hint {
    format!(
        "delete other files on the disk of {}. When the disk is full, the member accepts no writes",
        subject.data_directory()
    )
    .into()
}

// ---- Consensus.

fn state_differs(_: &Subject<'_>) -> Hint {
    "keep copies of both data directories, because each may contain writes that the other lacks".into()
}

fn versions_differ(_: &Subject<'_>) -> Hint {
    "finish the upgrade: install the same version on all machines. Restart the members one at a time. Then run \
     `ios cluster upgrade`"
        .into()
}

fn clock_off(_: &Subject<'_>) -> Hint {
    "set up NTP on its machine. A wrong clock makes logs hard to compare, and a restored cluster derives its first \
     revision from the clock"
        .into()
}

fn many_elections(subject: &Subject<'_>) -> Hint {
    let setting = subject.settings(&["election_timeout"]);
    format!(
        "check the logs for a leader that crashed, and for stalls of a disk, the network or a CPU. If the network is \
         slow, raise {setting} and on all other members, and restart the members one at a time"
    )
    .into()
}

// ---- Limits.

fn long_log(subject: &Subject<'_>) -> Hint {
    let settings = subject.settings(&["length", "length_bytes", "snapshot_block"]);
    format!("raise {settings}, and restart the member. Alternatively, move its data to a faster disk").into()
}

fn quota(subject: &Subject<'_>) -> Hint {
    let smallest = smallest_voters(subject.report).join(" and ");
    let members = if smallest.is_empty() { "each member in turn" } else { &smallest };
    let settings = subject.settings(&["memory", "max_state_bytes"]);
    let text = format!(
        "run `ios du` to see which keys take the space. To raise the quota, restart {members} with more memory or disk \
         space, or with a higher value of {settings}"
    );
    text.into()
}

fn smallest_member(subject: &Subject<'_>) -> Hint {
    let settings = subject.settings(&["memory", "disk", "max_state_bytes"]);
    format!(
        "give the member as much memory and disk space as the other members. Check that it is not limited by \
         {settings}. Then restart the member"
    )
    .into()
}

fn alarm(subject: &Subject<'_>) -> Hint {
    ios_command(subject.member, "once the cause is fixed, clear the alarm", "cluster disarm")
}

fn overloaded(_: &Subject<'_>) -> Hint {
    "reduce the load, or search its log for \"slow requests\" to find the cause".into()
}

fn connections(subject: &Subject<'_>) -> Hint {
    let setting = subject.settings(&["clients_max"]);
    format!("let your clients share connections, or raise {setting} and restart the member").into()
}

fn client_memory(subject: &Subject<'_>) -> Hint {
    let setting = subject.settings(&["clients_memory"]);
    format!(
        "find the clients that do not read their responses: on the member's machine, `ss -tn` shows a large Send-Q for \
         them. You can also raise {setting} and restart the member"
    )
    .into()
}

fn backup_overdue(subject: &Subject<'_>) -> Hint {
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

fn memory_nearly_full(_: &Subject<'_>) -> Hint {
    "stop other processes on its machine, or add memory. If memory runs out, the operating system kills the member"
        .into()
}

fn file_limit_low(subject: &Subject<'_>) -> Hint {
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

fn certificate(subject: &Subject<'_>) -> Hint {
    let files = tls_files(subject);
    format!("write a valid certificate and its key to {files}. The member reads them within seconds").into()
}

fn invalid_certificate(subject: &Subject<'_>) -> Hint {
    let renew = renewal_hint(subject);
    let files = tls_files(subject);
    format!("check the member's clock. If the clock is right, {renew}. The member uses {files}").into()
}

fn expiring_certificate(subject: &Subject<'_>) -> Hint {
    let users = "The warning about a user's certificate disappears when the user connects with a new certificate, when \
        the certificate is revoked, or when the user has not connected for 25 hours";
    format!("{}. {users}", renewal_hint(subject)).into()
}

fn tls_without_identity(_: &Subject<'_>) -> Hint {
    "issue certificates from a CA. Pass the certificate for clients in --cert-file and --key-file. Pass the \
     certificate for peers and its CA in --peer-cert-file, --peer-key-file and --peer-trusted-ca-file"
        .into()
}

fn unsuitable_certificate(_: &Subject<'_>) -> Hint {
    "replace that file, and also the key file if the key changes. The member reads the new files within seconds".into()
}
