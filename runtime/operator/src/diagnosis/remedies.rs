//! Advice to the operator for each of the [conditions](iosdb_server::conditions) that a member detects locally.

use super::{
    Subject,
    advice::{Advice, REBUILD, is_bootstrap_incomplete, other_endpoint, replace, replace_inline, restart},
};
use crate::{access::RENEWAL_ADVICE, members::leader_of};
use iosdb_config::shell_commands::quoted;
use iosdb_core::message::{Report, Role, Storage};
use iosdb_server::conditions::{smallest_voters, unreachable_peers};

const RECOVERS: &str = "the member recovers automatically";

// ---- The disk.

pub(super) fn data_directory_gone(subject: &Subject<'_>) -> Advice {
    let put_back = format!("if {} was moved or unmounted, put it back, and {RECOVERS}", subject.data_directory());
    if !has_writable_leader(subject) {
        let save = format!("ios ls --read stale --endpoints {} -o json", quoted(&subject.member.endpoint));
        let text = format!(
            "do not stop it: its memory may hold the last copy of the data; {put_back}. Otherwise save the data first"
        );
        return format!("{text}: `{save}`").into();
    }
    let mut advice = replace(subject.member, subject.members);
    advice.text = format!("{put_back}; {}", advice.text);
    advice.commands.splice(0..0, subject.member.start.as_ref().map(|start| start.launch.stop.clone()));
    advice
}

/// Whether the cluster has a leader with a writable disk. If so, a quorum still stores the leader's writes, because a
/// leader without a quorum steps down.
fn has_writable_leader(subject: &Subject<'_>) -> bool {
    let leader = subject.status.cluster.and_then(|cluster| leader_of(subject.members, cluster));
    let report: Option<&Report> = leader.and_then(|leader| leader.answer.as_ref().ok());
    report.is_some_and(|report| report.host.storage == Storage::Writable)
}

pub(super) fn disk_full(subject: &Subject<'_>) -> Advice {
    format!("delete other files on the disk of {}: {RECOVERS}", subject.data_directory()).into()
}

pub(super) fn disk_read_only(subject: &Subject<'_>) -> Advice {
    let data = subject.data_directory();
    format!("find the reason in the system's log (`dmesg`), then mount the disk of {data} writable: {RECOVERS}").into()
}

pub(super) fn disk_permission_denied(subject: &Subject<'_>) -> Advice {
    let chown =
        format!("make the member's user the owner of {} and its contents (`chown -R`)", subject.data_directory());
    format!("{chown}, and let that user write there (`chmod -R u+rwX`): {RECOVERS}").into()
}

pub(super) fn disk_stalled(subject: &Subject<'_>) -> Advice {
    format!("stop no other member now; check the disk or the file server of {}: {RECOVERS}", subject.data_directory())
        .into()
}

pub(super) fn out_of_resources(_: &Subject<'_>) -> Advice {
    format!("stop other processes on its machine, or raise the member's resource limits: {RECOVERS}").into()
}

pub(super) fn root_on_loopback(subject: &Subject<'_>) -> Advice {
    restart(subject.member).preceded_by("remove --root-on-loopback from the command that starts it")
}

pub(super) fn not_durable(subject: &Subject<'_>) -> Advice {
    let first_step = format!(
        "if [unsafe] in {} has `forget`, leave the member running and set up a new cluster; otherwise remove \
         `persistence` from [unsafe]",
        subject.config_file()
    );
    restart(subject.member).preceded_by(&first_step)
}

pub(super) fn disk_damaged(subject: &Subject<'_>) -> Advice {
    format!(
        "do not stop it: it repairs the file from its memory. If this lasts, make room on the disk of {}, or replace \
         that disk",
        subject.data_directory()
    )
    .into()
}

pub(super) fn disk_slow(_: &Subject<'_>) -> Advice {
    "give the data directory a disk of its own, or a faster one".into()
}

pub(super) fn disk_nearly_full(subject: &Subject<'_>) -> Advice {
    format!(
        "delete other files on the disk of {}: when it is full, the member accepts no writes",
        subject.data_directory()
    )
    .into()
}

// ---- Consensus.

pub(super) fn bootstrapping(subject: &Subject<'_>) -> Advice {
    let advice = "start the missing members; if they run, check their `peer` addresses and the network";
    if is_bootstrap_incomplete(subject.members) { format!("{advice}; {REBUILD}").into() } else { advice.into() }
}

pub(super) fn learner(subject: &Subject<'_>) -> Advice {
    // Only a leader can make the member a voter.
    if subject.status.leader.is_none() {
        return no_leader(subject);
    }
    let (id, endpoint) = (subject.status.node.0, other_endpoint(subject.member, subject.members));
    if !subject.status.members.contains(&subject.status.node) {
        let add = format!("ios member add {id} --endpoints {endpoint}");
        return format!("a removed member stops automatically; to add a new member: `{add}`").into();
    }
    format!(
        "if the member runs with `--replace` or `replace = \"auto\"`, it becomes a voter automatically, and its log \
         says when; to make it a voter now: `ios member replace {id} --endpoints {endpoint}`"
    )
    .into()
}

pub(super) fn no_leader(subject: &Subject<'_>) -> Advice {
    let has_failing_disk = |report: &Report| report.host.storage != Storage::Writable;
    let reports = || subject.others().chain([subject.report]);
    // Voters report no link to a member that runs with a new disk, although it is neither stopped nor partitioned.
    let has_new_disk = |node| reports().any(|report| report.status.node == node && report.status.role == Role::Learner);
    let are_all_linked = reports().flat_map(|report| unreachable_peers(&report.status)).all(has_new_disk);
    // A member that hangs keeps its links.
    let advice = if !are_all_linked || subject.members.iter().any(|member| member.answer.is_err()) {
        "start the stopped members, because a leader needs a quorum; if they run, check the network between them"
    } else if reports().any(has_failing_disk) {
        "solve the problems of the disks first, because a leader needs a quorum of working disks"
    } else if subject.report.lag.is_none() && subject.status.members.len() == 1 {
        "no other member can repair the lost data: stop this one and keep its directory, then make a new cluster from \
         what is intact or from a backup, see `ios recover --help`"
    } else if subject.report.lag.is_none() || subject.status.members.iter().copied().any(has_new_disk) {
        "keep every directory: only a leader can repair lost data. If none is elected within a minute, too many disks \
         have lost data; then rebuild the cluster from the disks or from a backup, see `ios recover --help`"
    } else {
        "an election is under way: run this command again in a few seconds"
    };
    advice.into()
}

pub(super) fn repairing(subject: &Subject<'_>) -> Advice {
    if subject.status.leader.is_none() {
        return no_leader(subject);
    }
    format!(
        "wait until the repair is complete; if it happens again, stop the member and move its directory to another \
         disk; {}",
        replace_inline(subject.member, subject.members)
    )
    .into()
}

pub(super) fn commits_stalled(_: &Subject<'_>) -> Advice {
    "too few members store its writes: solve the problems of the other members first".into()
}

pub(super) fn many_elections(_: &Subject<'_>) -> Advice {
    "look for a leader that crashed, or for a disk, network or processor that stalls; on a slow network, raise \
     `election_timeout`"
        .into()
}

pub(super) fn address_changed(subject: &Subject<'_>) -> Advice {
    // Indexing cannot fail: this condition is raised only if the report has both the configured and the recorded
    // address.
    let node = subject.status.node;
    let (configured, recorded) = (&subject.report.launches[&node].client, &subject.report.client_addresses[&node]);
    format!(
        "if it has moved, tell the cluster: `ios member move {} --client {configured}`, and add --peer if the \
         peer address has changed too; otherwise write {recorded} into {}, and restart the member",
        node.0,
        subject.config_file()
    )
    .into()
}

// ---- Limits.

pub(super) fn long_log(subject: &Subject<'_>) -> Advice {
    let file = subject.config_file();
    format!("raise `length`, `length_bytes` or `snapshot_block` in {file} and restart the member, or use a faster disk")
        .into()
}

pub(super) fn quota(subject: &Subject<'_>) -> Advice {
    let smallest = smallest_voters(subject.report).join(" and ");
    let members = if smallest.is_empty() { "each member in turn" } else { &smallest };
    format!(
        "delete keys (`ios delete --prefix PREFIX`), or restart {members} with more `memory`, disk space or \
         `max_state_bytes`"
    )
    .into()
}

pub(super) fn smallest_member(subject: &Subject<'_>) -> Advice {
    let file = subject.config_file();
    format!(
        "give it as much memory and disk space as the others, check `memory`, `disk` and `max_state_bytes` in \
         {file}, and restart it"
    )
    .into()
}

pub(super) fn alarm(_: &Subject<'_>) -> Advice {
    "once the cause is fixed, run `etcdctl alarm disarm` with the `client` address of any member".into()
}

pub(super) fn overloaded(_: &Subject<'_>) -> Advice {
    "reduce the load, or look for \"slow requests\" in its log: those lines show the cause".into()
}

pub(super) fn connections(subject: &Subject<'_>) -> Advice {
    let file = subject.config_file();
    format!("let programs share connections, or raise `clients_max` in {file}").into()
}

pub(super) fn client_memory(subject: &Subject<'_>) -> Advice {
    let raise = format!("you can also raise `clients_memory` in {}", subject.config_file());
    format!("find the clients that do not read their answers (`ss -tn` there shows a long Send-Q); {raise}").into()
}

pub(super) fn backup_overdue(_: &Subject<'_>) -> Advice {
    "read the messages of `ios backup`, and start it again; a backup with `--warn-after 0` ends this warning".into()
}

pub(super) fn memory_nearly_full(_: &Subject<'_>) -> Advice {
    "stop other processes on its machine, or add memory: when memory runs out, the system kills the member".into()
}

pub(super) fn file_limit_low(subject: &Subject<'_>) -> Advice {
    format!(
        "raise the hard limit to {} (`ulimit -Hn`, or LimitNOFILE of systemd), or lower `clients_max` in {}; then \
         restart the member",
        subject.report.host.files.used,
        subject.config_file()
    )
    .into()
}

pub(super) fn certificate(subject: &Subject<'_>) -> Advice {
    let files = format!("the files that [tls] names in {}", subject.config_file());
    format!("write a valid certificate and its key into {files}: the member reads them within seconds").into()
}

pub(super) fn invalid_certificate(subject: &Subject<'_>) -> Advice {
    format!("if its clock is right, {RENEWAL_ADVICE}. [tls] in {} names its files", subject.config_file()).into()
}

pub(super) fn expiring_certificate(_: &Subject<'_>) -> Advice {
    let users = "A member lists a user until it reconnects with new files, is revoked, or stays away for 25 hours";
    format!("{RENEWAL_ADVICE}. {users}").into()
}

pub(super) fn unsuitable_certificate(_: &Subject<'_>) -> Advice {
    "replace that file, and also the key file if the key changes: the member reads the new files within seconds".into()
}
