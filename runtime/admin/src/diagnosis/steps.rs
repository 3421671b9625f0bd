//! Words the [`Step`] of a remedy, with the commands for the way in which the member is installed.

use super::{
    Subject, causes,
    hint::{Hint, ios_command, restart, start},
    quarantine,
};
use crate::{
    access::access_hint,
    dev,
    members::{PolledMember, StartInfo, member_names, statuses},
};
use iosdb_config::shell_commands::{find_listener_command, quoted};
use iosdb_core::{
    NodeId,
    diagnosis::{AddressCorrection, AddressKind, Problem, Step, conditions},
};

const START_QUORUM_HINT: &str = "start the stopped members, because electing a leader needs a quorum. If they are \
    already running, check the network between the members";

/// With etcd's flags, a member's id is its position among the sorted names. So ids say nothing while the lists differ.
const ALIGN_INITIAL_CLUSTER_HINT: &str = "give all members the same --initial-cluster, and restart those whose list \
    you change. A missing or mistyped name in one list also shows as a wrong address";

/// The hint for the step of `problem`.
#[expect(clippy::too_many_lines, reason = "one case for each step")]
pub(super) fn hint(problem: &Problem, members: &[PolledMember]) -> Hint {
    let member = || &members[problem.member.expect("the step concerns a member")];
    let subject = || Subject::of(member(), members);
    match &problem.remedy.step {
        Step::RemoveCause => causes::hint(problem.name, &subject()),

        Step::GetAccess => member().error().and_then(access_hint).expect("the member has denied access").into(),
        Step::CorrectEndpoint => "specify the client address of a member with --endpoints".into(),
        Step::CheckPort => free_port(
            member(),
            members,
            "if the member's client address is correct, stop the other process that uses this port",
        ),
        Step::FreePort => free_port(member(), members, "find that process and stop it"),
        Step::Start => start_stopped(member(), members),
        Step::StartIfStopped => {
            let mut hint = start_stopped(member(), members);
            hint.text = format!("if it is running, leave it running, and check the network. Otherwise {}", hint.text);
            hint
        }
        Step::RestartIfHung => restart_hung(member()),
        Step::CheckClientNetwork => check_client_network(member()),
        Step::CheckLinkFrom { observer } => format!(
            "check the network between {observer} and this member, because a connection can stay open without carrying \
             data. If the network works, the member may hang: run `ios doctor`, which contacts it directly"
        )
        .into(),
        Step::WaitForStart => {
            "wait until the member has read its data. If this takes too long, its log says what it is waiting for"
                .into()
        }
        Step::MountDisk => MOUNT_HINT.into(),
        Step::MountDiskOrAwaitJoin { has_leader } => mount_or_await_join(*has_leader),
        Step::PutDirectoryBack => {
            "if the directory was moved or its disk is not mounted, put the directory back and start the member".into()
        }
        Step::KeepSealedDirectory => "keep its data directory, because a disaster recovery has started with it".into(),

        Step::Remount => remount(&subject()).into(),
        Step::RemountOrRescue => remount_or_rescue(&subject()),

        Step::CompleteBootstrap => complete_bootstrap(&subject()),
        Step::CompareInitialMembers { other } => format!(
            "the member at {} runs where this member expects a peer, but belongs to a cluster that does not list this \
             one. Compare their lists of initial members. If that cluster is the right one, add this member to it. If \
             the other list is wrong, export what clients have written there, correct the list, and start that member \
             with a new data directory",
            members[*other].endpoint
        )
        .into(),
        Step::ResolveQuarantinesFirst => "other members of this new cluster are in quarantine, because an older \
            cluster with the same token was still running when they started. Follow the steps for those members first"
            .into(),
        Step::WaitForCopy { leader } => format!(
            "wait until the copy is complete. Meanwhile {leader} leads the cluster without this member. If the copy \
             makes no progress, check the member's disk, and the network between the members"
        )
        .into(),
        Step::WaitForVote => wait_for_vote(&subject()),
        Step::Reserve { leader } => reserve(&subject(), *leader),
        Step::AddMember { needs_force } => {
            let text =
                "if the member was removed, wait: it stops automatically. If it is a new member, add it to the cluster";
            let force = if *needs_force { " --force" } else { "" };
            ios_command(member(), text, &format!("member add {}{force}", subject().status.node.0))
        }
        Step::ReachLeader { leader } => {
            format!("check the network between this member and {leader}, which leads the cluster").into()
        }
        Step::CheckLinks => {
            "check the network and the firewalls between the peer ports. If those members are stopped, start them"
                .into()
        }
        Step::StartQuorum if problem.remedy.blind_spot.is_some() => {
            "start the members that turn out to be stopped, because electing a leader needs a quorum".into()
        }
        Step::StartQuorum => START_QUORUM_HINT.into(),
        Step::FixDisksFirst => {
            "fix the disk problems first, because electing a leader needs a quorum of members with working disks".into()
        }
        Step::WaitForElection => "check again in a few seconds, because an election may be in progress. If there is \
            still no leader, messages between the members are being lost: check the network, and any proxy between them"
            .into(),
        Step::KeepDataAndWait => {
            "keep every data directory, and wait for an election, because only a leader can repair lost data".into()
        }
        Step::StopAndKeepData => "stop this member and keep its data directory, because there is no other member that \
            could repair the lost data"
            .into(),
        Step::WaitForRepair => "wait until the repair is complete. If this happens again, stop the member and move \
            its data directory to another disk"
            .into(),
        Step::WaitForCatchUp => "wait for the member to catch up. If its lag in `ios status` does not decrease, its \
            disk or network is too slow"
            .into(),

        Step::RestoreIdentity { other } => format!(
            "make {} match the configuration of {}, and put the member's original data directory back",
            subject().config_file(),
            members[*other].name()
        )
        .into(),
        Step::StartExpectedMember { stop, start } => {
            let text = "stop it, and start the member that should listen at this address";
            Hint::at(member(), text, [format!("{stop} && {start}")])
        }
        Step::SeparateClusters => "pass only endpoints of one cluster to --endpoints".into(),
        Step::StopOneLeader => "stop the process that runs on the copy, and keep its data directory. If clients have \
            used both, `ios recover --help` explains how to save their writes"
            .into(),
        Step::CheckMemberIds => check_member_ids(&subject()),
        Step::CorrectAddresses(corrections) => correct_addresses(&subject(), corrections),
        Step::FindAddress(_) if subject().has_etcd_flags() && subject().status.cluster.is_none() => {
            ALIGN_INITIAL_CLUSTER_HINT.into()
        }
        Step::FindAddress(node) => format!(
            "start {node}, and add its current client address to --endpoints. The configurations disagree on where it \
             is, and the outdated ones may be the majority"
        )
        .into(),
        Step::MoveOrRevert { recorded, configured } => move_or_revert(&subject(), recorded, configured),
        Step::ListenOnNetwork => listen_on_network(&subject()),

        Step::UseOriginalDirectory => "this copy of the data directory can never vote again. If the original member \
            is running, stop this copy. If the original data directory still exists, start the member with that \
            directory"
            .into(),
        Step::ConfirmCopy => {
            "start the members that it cannot reach, or check the network. It votes by itself once they \
            have responded. If its original data directory still exists, you can start it with that directory instead"
                .into()
        }
        Step::ReplaceOldCopies => {
            "start the members that run on copies with their original data directories, because the copies are old"
                .into()
        }
        Step::KeepDirectory => quarantine::keep_directory(),
        Step::FindOriginalDisk => quarantine::find_original_disk(&subject()),
        Step::RedirectClients => quarantine::redirect_clients(&subject()),
        Step::ChooseCluster => quarantine::choose_cluster(&subject()),
        Step::StopForkedMembers => quarantine::stop_forked_members(),
        Step::KeepForkedDirectories if problem.member.is_none() => {
            "keep all data directories, because each group has writes that the others lack".into()
        }
        Step::KeepForkedDirectories => quarantine::keep_forked_directories(),
        Step::ResolveRejection(reason) => quarantine::resolve_rejection(&subject(), *reason),
        Step::StopRelatedMember => "keep clients away from that member, and stop it, because its writes never reach \
            this cluster. Its log explains how to add it to this cluster as a new member"
            .into(),
        Step::StopUnrelatedMember => {
            "stop that member, or correct its addresses or its cluster token. It has no effect on this cluster".into()
        }
        Step::JoinOrIgnore => "the other cluster has a member with another name at this address. If this member \
            should belong to that cluster, remove the old member there, add this member, and let it join. Otherwise \
            you can ignore this warning"
            .into(),
        Step::CorrectToken => {
            "all members of a new cluster need the same cluster token. Correct the token, and restart the member".into()
        }

        Step::FixMembers if problem.name == conditions::COMMITS_STALLED.name && problem.member.is_some() => {
            "fix the problems of the other members first, because too few members are storing new writes".into()
        }
        Step::FixMembers => "fix the problems listed below. If none are listed, read the logs of the members".into(),
        Step::SetClocks(recorded) => format!(
            "set the clocks of the members. The cluster derives its next revision from the clock, which shows a time \
             before {recorded:.0}, when the data was written. If that time is wrong instead, start the members once \
             with IOS_NODE_IGNORE_CLOCK=true"
        )
        .into(),
        Step::StartMembers => "start the stopped members listed below, until a quorum is running".into(),
        Step::MountAllDisks => "if the disks are not mounted, mount them and restart the members".into(),
        Step::FindLostDisks => "keep every data directory, and look for the lost disks. If a lost disk can still be \
            read, start its member with that disk, on another machine if necessary"
            .into(),
        Step::RecoverClusterFirst => {
            "recover the cluster first. This member can join once the cluster has a leader".into()
        }
        Step::AddVoters { voters, quorum } => format!(
            "its voters are {}, with the quorum system {quorum}. To tolerate one failure, use three voters with \
             majority quorums",
            member_names(*voters)
        )
        .into(),
    }
}

// ---- A member that does not respond.

const MOUNT_HINT: &str = "if its disk is not mounted, mount it and restart the member";

fn mount_or_await_join(has_leader: bool) -> Hint {
    let when = match has_leader {
        true => {
            "within seconds. If it does not join, its log gives the reason: for example, it needs a user if \
             authentication is enabled"
        }
        false => "once the other members have a leader",
    };
    format!("{MOUNT_HINT}. Otherwise the member joins by itself {when}").into()
}

fn free_port(member: &PolledMember, members: &[PolledMember], first_step: &str) -> Hint {
    let mut hint = start(member, members).preceded_by(first_step);
    let port = member.endpoint.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    hint.commands.splice(0..0, port.map(find_listener_command));
    hint
}

fn start_stopped(member: &PolledMember, members: &[PolledMember]) -> Hint {
    let mut hint = start(member, members);
    let listens_on_loopback =
        |other: &PolledMember| other.response.as_ref().is_ok_and(|report| report.host.loopback_peer_address.is_some());
    if let Some((systemctl, unit)) = member.start.as_ref().and_then(StartInfo::service) {
        let journalctl = systemctl.replace("systemctl", "journalctl");
        hint.text += &format!(" (if the member does not start, `{journalctl} -u {unit} -n 20` shows the reason)");
    } else if member.node.is_none() && statuses(members).next().is_none() {
        hint.text += ". If the cluster runs at other addresses, pass them with --endpoints";
    } else if members.iter().any(listens_on_loopback) {
        hint.text +=
            " (if it is already running, check its log: its machine may resolve its host name to a loopback address)";
    }
    hint
}

fn restart_hung(member: &PolledMember) -> Hint {
    let mut hint = restart(member);
    // A hung process might never handle SIGTERM, so the hint uses SIGKILL. A service manager escalates to SIGKILL
    // automatically.
    for command in &mut hint.commands {
        if let Some(rest) = command.strip_prefix("kill ") {
            *command = format!("kill -9 {rest}");
        }
        *command = dev::crash_instead_of_stop(command);
    }
    hint.text = format!("its port accepts connections, so it hangs or is overloaded. If this persists, {}", hint.text);
    hint
}

fn check_client_network(member: &PolledMember) -> Hint {
    let host = member.endpoint.rsplit_once(':').map_or("", |(host, _)| host);
    let mut text =
        format!("check that it listens on {} (run `ss -ltn` on its machine), and check the firewalls", member.endpoint);
    if member.endpoint.parse::<std::net::SocketAddr>().is_err() {
        text += &format!(
            ". Run `getent hosts {}` on this machine and on the member's machine: both must print the same address, \
             which must not be a loopback address such as 127.0.1.1",
            quoted(host)
        );
    }
    text.into()
}

// ---- A member that responds.

fn remount(subject: &Subject<'_>) -> String {
    format!("if {} was moved or unmounted, put it back, and {}", subject.data_directory(), causes::RECOVERY_NOTE)
}

fn remount_or_rescue(subject: &Subject<'_>) -> Hint {
    let text = format!(
        "do not stop it, because its memory may hold the last copy of the data. First, {}. If the directory is lost, \
         save the data for `ios restore`, as a user with the role ios:backup",
        remount(subject)
    );
    let save = format!("ios backup rescued.backup --stale --endpoints {}", quoted(&subject.member.endpoint));
    Hint::with_commands(text, [save])
}

fn complete_bootstrap(subject: &Subject<'_>) -> Hint {
    let mut text =
        "start the missing members. If they are already running, check their peer addresses and the network".to_owned();
    let has_flags = subject.has_etcd_flags();
    if subject.report.may_shorten_members {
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
    text.into()
}

fn wait_for_vote(subject: &Subject<'_>) -> Hint {
    let automatic = if subject.has_etcd_flags() { "" } else { " or with `replace = \"auto\"`" };
    format!(
        "if the member's old disk still exists, start the member with that disk. Otherwise wait: a member that was \
         started as a replacement{automatic} becomes a voter automatically, and its log says when"
    )
    .into()
}

fn reserve(subject: &Subject<'_>, leader_id: NodeId) -> Hint {
    let is_leader = |member: &&PolledMember| {
        member.status().is_some_and(|status| (status.cluster, status.node) == (subject.status.cluster, leader_id))
    };
    let leader = subject.members.iter().find(is_leader).unwrap_or(subject.member);
    let peer = quoted(subject.report.addresses.peer.as_deref().unwrap_or("HOST:PORT"));
    let arguments = format!("member reserve {} --peer {peer} --promote", subject.status.node.0);
    ios_command(leader, "register it with the cluster as a new member", &arguments)
}

fn check_member_ids(subject: &Subject<'_>) -> Hint {
    let (shared, own) = if subject.has_etcd_flags() { ("--initial-cluster", "--name") } else { ("`ios.toml`", "--id") };
    format!(
        "check that all members have the same {shared}, that each member has its own {own}, and that no endpoint is \
         listed twice"
    )
    .into()
}

fn correct_addresses(subject: &Subject<'_>, corrections: &[AddressCorrection]) -> Hint {
    if subject.has_etcd_flags() {
        if subject.status.cluster.is_none() {
            return ALIGN_INITIAL_CLUSTER_HINT.into();
        }
        // A member that has the right address already would see nothing to change.
        let peers = corrections.iter().filter(|correction| correction.kind == AddressKind::Peer);
        let entries = Vec::from_iter(peers.map(|correction| format!("{} for {}", correction.address, correction.node)));
        let addresses = if entries.is_empty() { "the correct address".to_owned() } else { entries.join(" and ") };
        return format!(
            "set {addresses} with `etcdctl member update`, and pass only this member in --endpoints. The address flags \
             apply only at the first start"
        )
        .into();
    }
    let entries = corrections.iter().map(|AddressCorrection { kind, node, address }| {
        format!("{} = \"{address}\" for member {}", kind.name(), node.0)
    });
    let first_step = format!("write {} into {}", Vec::from_iter(entries).join(", "), subject.config_file());
    restart(subject.member).preceded_by(&first_step)
}

fn move_or_revert(subject: &Subject<'_>, recorded: &str, configured: &str) -> Hint {
    let text = format!(
        "if {recorded} is the right address, write it into {}, correct the peer address there too, and restart the \
         member. If {configured} is right, tell the cluster (add --peer if the peer addresses differ too)",
        subject.config_file()
    );
    let arguments = format!("member move {} --client {}", subject.status.node.0, quoted(configured));
    ios_command(subject.member, &text, &arguments)
}

fn listen_on_network(subject: &Subject<'_>) -> Hint {
    let address = subject.report.host.loopback_peer_address.as_deref();
    let port = address.and_then(|address| address.rsplit_once(':')).map_or("PORT", |(_, port)| port);
    let change = if subject.has_etcd_flags() {
        "use the host 0.0.0.0 in --listen-peer-urls and --listen-client-urls".to_owned()
    } else {
        format!("set listen_peer = \"0.0.0.0:{port}\" and listen_client likewise in {}", subject.config_file())
    };
    let first_step = format!("correct the entry for its host name in /etc/hosts on its machine, or {change}");
    restart(subject.member).preceded_by(&first_step)
}
