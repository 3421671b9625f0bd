//! The diagnostic and recovery procedure that `ios doctor` gives for a cluster that has permanently lost its quorum.

use crate::{
    Cluster,
    diagnosis::{
        Diagnostic, LastResort,
        hint::{Hint, is_new_cluster, recover},
    },
    members::{PolledMember, StartInfo, is_embedded, is_reader, leader, member_names, statuses, uses_etcd_flags},
    serve_command::{ProcessManager, stateful_set_pod},
};
use iosdb_config::{ClusterFile, shell_commands::quoted};
use iosdb_core::{
    Configuration, NodeSet, QuorumSystem,
    message::{Quarantine, ReportedRole, Status, Storage},
};
use iosdb_net::names::{host_of, is_loopback};

const FIND_DISKS_HINT: &str = "keep every data directory, and look for the lost disks. If a lost disk can still be \
    read, start its member with that disk, on another machine if necessary";

/// The diagnostic for a permanently lost quorum. A member counts as lost only if its data directory is known to be
/// gone, or if it runs with a new disk. Returns `None` if the remaining members form both a phase 1 and a phase 2
/// quorum.
pub fn lost_quorum(cluster: &Cluster, members: &[PolledMember]) -> Option<Diagnostic> {
    if members.iter().all(PolledMember::lacks_data) {
        let mount = "if the disks are not mounted, mount them and restart the members";
        let restore = "if the disks are lost, run `ios restore BACKUP` for each member on its machine, with the same \
            backup or archive. If this is a new cluster that never had data, run `ios init` instead";
        return Some(diagnostic("no member has any data", mount, restore.into()));
    }
    let has_lost_disk = |member: &&PolledMember| {
        member.lacks_data()
            || member
                .status()
                .is_some_and(|status| matches!(status.role, ReportedRole::Learner | ReportedRole::Quarantined))
    };
    let lost_members: NodeSet = members.iter().filter(has_lost_disk).filter_map(|member| member.node).collect();
    // If a running member has lost its directory, its memory might hold the only copy of the data. Recovery is then not
    // advised, because it would stop that member.
    let runs_without_directory = |member: &PolledMember| {
        member.response.as_ref().is_ok_and(|report| matches!(report.host.storage, Storage::Gone(_)))
    };
    let is_taken_over = members.iter().any(|member| matches!(member.quarantine(), Some(Quarantine::TakenOver(_))));
    if leader(members).is_some()
        || is_taken_over
        || is_new_cluster(members)
        || members.iter().any(runs_without_directory)
    {
        return None;
    }
    // A sealed disk means that a recovery has begun, and its member will never start again.
    let is_sealed =
        |member: &&PolledMember| !member.is_connected && member.start.as_ref().is_some_and(StartInfo::is_sealed);
    let sealed: NodeSet = members.iter().filter(is_sealed).filter_map(|member| member.node).collect();
    let reports = members.iter().filter_map(|member| member.response.as_ref().ok());
    let forked: NodeSet = reports.flat_map(|report| report.forks.iter().copied()).collect();
    let configuration = match statuses(members).next() {
        Some(_) if !lost_members.union(forked).is_empty() => Configuration::new(cluster.in_force().ok()?.draft).ok()?,
        None if !sealed.is_empty() => ClusterFile::load(cluster.config.as_ref()?).ok()?.configuration,
        _ => return None,
    };
    let quorums = configuration.quorums();
    let remaining_members = quorums.members().difference(lost_members).difference(sealed);
    let is_stuck = |member: &PolledMember| {
        member.response.as_ref().ok().is_none_or(|report| {
            !quorums.has_both_quorums(remaining_members.difference(report.forks.iter().copied().collect()))
                || report.quarantine.is_some()
        })
    };
    if !forked.is_empty() && members.iter().all(is_stuck) {
        let cause = "the log has forked, and no group of members with the same log is a quorum";
        let keep = "keep all data directories, because each group has writes that the others lack";
        return Some(diagnostic(cause, keep, takeover(members)?));
    }
    if quorums.has_both_quorums(remaining_members) || lost_members.is_empty() {
        return None;
    }
    let cause = format!(
        "the data of {} is gone or may not vote, and the remaining members are not a quorum",
        member_names(lost_members)
    );
    // `ios recover` can combine only disks of the key-value store, not those of an embedded service.
    let should_combine = !sealed.is_empty() || !is_embedded(members) && combining_saves_more(members, quorums);
    match takeover(members).filter(|_| !should_combine) {
        Some(takeover) => Some(diagnostic(
            &cause,
            FIND_DISKS_HINT,
            takeover.prefixed_with("if you cannot recover a disk with newer data,"),
        )),
        None if members.iter().all(|member| member.lacks_data() || member.response.is_ok())
            && freshest_survivor(members).is_none() =>
        {
            None
        }
        None => Some(recovery_diagnostic(&cause, lost_members, members)),
    }
}

/// The members that respond and have data of the cluster.
fn survivors(members: &[PolledMember]) -> impl Iterator<Item = (&PolledMember, &Status)> {
    let responding =
        members.iter().filter_map(|member| Some((member, member.status().filter(|status| status.cluster.is_some())?)));
    responding.filter(|(member, _)| member.quarantine().is_none_or(|reason| reason.marker_incarnation().is_some()))
}

/// The survivor with the most recent log. In a tie, a member that takes part in consensus is preferred.
fn freshest_survivor(members: &[PolledMember]) -> Option<(&PolledMember, &Status)> {
    let takes_part = |status: &Status| !matches!(status.role, ReportedRole::Quarantined | ReportedRole::Learner);
    survivors(members).max_by_key(|(_, status)| {
        (status.commit_index, status.last_index, takes_part(status), !is_reader(members, status.node))
    })
}

/// Whether combining all surviving disks saves more than a takeover by the freshest one. It does if another disk may
/// have writes that the freshest lacks, or if only the disks together are certain to have every committed write.
fn combining_saves_more(members: &[PolledMember], quorums: &QuorumSystem) -> bool {
    let Some((_, best)) = freshest_survivor(members) else { return true };
    let voters = survivors(members)
        .filter(|(_, status)| !matches!(status.role, ReportedRole::Quarantined | ReportedRole::Learner));
    let is_complete = |disks| !quorums.has_phase2_quorum(quorums.members().difference(disks));
    survivors(members).any(|(_, other)| {
        other.last_index > best.last_index
            || other.node != best.node && (best.log_incomplete || best.unreadable_entries > 0)
    }) || is_complete(voters.map(|(_, status)| status.node).collect()) && !is_complete(NodeSet::only(best.node))
}

/// The procedure that continues the cluster from the freshest disk alone.
pub fn takeover(members: &[PolledMember]) -> Option<LastResort> {
    let (member, status) = freshest_survivor(members)?;
    let voters = status.members.iter().copied().filter(|id| !is_reader(members, *id));
    let dead = member_names(voters.filter(|id| *id != status.node || status.role == ReportedRole::Learner).collect());
    let options = if dead.is_empty() { "--accept-loss".to_owned() } else { format!("--accept-loss --dead {dead}") };
    let text = format!(
        "let {} take over, because it has the newest data (writes after revision {} may be lost)",
        status.node, status.revision
    );
    Some(match &member.start {
        Some(start) if !start.startup_options.stop.is_empty() => {
            let takeover = format!("{} {options}", recover(start, "takeover"));
            LastResort::at(member, &text, [start.startup_options.stop.clone(), takeover, start.command()])
        }
        Some(start) if start.has_etcd_flags() => format!("{text}: start it once with --force-new-cluster").into(),
        Some(start) => match stateful_set_pod(&start.startup_options.client) {
            Some((kubectl, pod)) => {
                let set = pod.rsplit_once('-').map_or(&*pod, |(set, _)| set);
                let id = status.node.0;
                let force = format!("{kubectl} set env statefulset/{set} IOS_FORCE_NEW_CLUSTER={id}");
                LastResort::at(member, &text, [force, format!("{kubectl} delete pod {pod}")])
            }
            None => format!("{text}: start its container once with IOS_FORCE_NEW_CLUSTER={}", status.node.0).into(),
        },
        None if uses_etcd_flags(member, members) => format!("{text}: start it once with --force-new-cluster").into(),
        _ => format!("{text}: start its program once with `takeover`").into(),
    })
}

fn diagnostic(cause: &str, safe_step: &str, last_resort: LastResort) -> Diagnostic {
    let description = format!("new writes cannot be committed: {cause}");
    let hint = Hint::from(safe_step).with_last_resort(last_resort);
    Diagnostic::new(iosdb_server::conditions::NO_LEADER.name, None, description, hint)
}

/// A diagnostic with the commands that build a new cluster from the remaining disks. The commands first *seal* each
/// disk, which prevents its member from ever voting again.
fn recovery_diagnostic(cause: &str, lost_members: NodeSet, members: &[PolledMember]) -> Diagnostic {
    let mut text = "if you cannot recover that data, combine the remaining disks into a new cluster. This saves more \
        writes than `ios recover takeover` on a single disk."
        .to_owned();
    let survivors = members.iter().filter(|member| !member.lacks_data());
    let survivors: Vec<_> = survivors.filter_map(|member| Some((member, member.start.as_ref()?))).collect();
    if survivors.is_empty() || survivors.iter().any(|(_, start)| start.startup_options.stop.is_empty()) {
        text += " Stop the remaining members, mount their volumes in one container or machine, and follow `ios \
            recover --help`";
        return diagnostic(cause, FIND_DISKS_HINT, text.into());
    }
    let machine_comment = |member: &PolledMember| match member.machine_suffix().replace("its machine, ", "") {
        suffix if suffix.is_empty() => suffix,
        suffix => format!("  #{suffix}"),
    };
    let recover = |(member, start): &(&PolledMember, &StartInfo), step: String| {
        let program = start.program();
        let cluster = match start.has_etcd_flags() {
            true => {
                let endpoints: Vec<_> = members.iter().map(|member| member.endpoint.as_str()).collect();
                format!("--endpoints {}", quoted(&endpoints.join(",")))
            }
            false => format!("--config {}", quoted(&start.startup_options.config)),
        };
        format!("{program} recover {step} {cluster}{}", machine_comment(member))
    };
    let seal = |survivor @ (member, start): &(&PolledMember, &StartInfo)| {
        let seal = recover(survivor, format!("seal {}", quoted(&start.startup_options.data)));
        let may_run = member.is_connected || start.manager() == ProcessManager::Systemd;
        let stop = may_run.then(|| format!("{}{}", start.startup_options.stop, machine_comment(member)));
        stop.into_iter().chain([seal])
    };
    let mut commands: Vec<String> = survivors.iter().flat_map(seal).collect();
    let build_machine = &survivors[0].1.startup_options.machine;
    let copy_prefix = survivors[0].1.startup_options.data.trim_end_matches('/');
    let mut disks = Vec::new();
    for (member, StartInfo { startup_options, .. }) in &survivors {
        let is_copied = startup_options.machine != *build_machine;
        let disk =
            quoted(&if is_copied { format!("{copy_prefix}.{}", member.name()) } else { startup_options.data.clone() });
        if member.node.is_some_and(|id| lost_members.contains(id)) {
            text += &format!(" The new disk of {} has no vote, but may hold recent writes.", member.name());
        }
        if is_copied {
            let data = quoted(&startup_options.data);
            text += &format!(
                " If you cannot use ssh, copy {}:{data} to {build_machine}:{disk} in another way.",
                startup_options.machine
            );
            // The copy gets its final name only once it is complete. gzip detects a transfer that broke off between two
            // files, which tar alone would not.
            let pack = quoted(&format!("cd {data} && tar -czf - member"));
            let host = quoted(ssh_host(&member.endpoint, &startup_options.machine));
            let comment = machine_comment(survivors[0].0);
            let copy = format!(r#"ssh -- {host} {pack} | tar -C "$part" -xzf -"#);
            let create = format!(r#"part=$(mktemp -d -p "$(dirname {disk})")"#);
            commands.push(format!(r#"{create} && {copy} && mv -T "$part" {disk}{comment}"#));
        }
        disks.push(disk);
    }
    commands.push(recover(&survivors[0], format!("build {} --to recovered.ios", disks.join(" "))));
    diagnostic(cause, FIND_DISKS_HINT, LastResort { text: text + " Each command prints the next step", commands })
}

/// The host to pass to ssh: the host in the member's `endpoint`, because other machines may not be able to resolve the
/// name `machine`. If `endpoint` is a loopback or wildcard address, `machine` is used.
fn ssh_host<'a>(endpoint: &'a str, machine: &'a str) -> &'a str {
    let host = host_of(endpoint);
    if is_loopback(endpoint) || matches!(host, "" | "0.0.0.0" | "::") { machine } else { host }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{member, unresponsive_member};
    use iosdb_core::NodeId;

    #[test]
    fn surviving_disks_are_sealed_on_their_machines() {
        let mut members = [unresponsive_member(0), member(1, |_| ()), member(2, |_| ())];
        members[0].start.as_mut().unwrap().is_blank = true;
        members[1].start.as_mut().unwrap().startup_options.data.push('/');
        members[2].endpoint = "127.0.0.1:7200".to_owned();
        let remote = members[2].start.as_mut().unwrap();
        remote.is_local = false;
        remote.startup_options.machine = "there".to_owned();
        let diagnostic = recovery_diagnostic("", NodeSet::only(NodeId(0)), &members);

        let [LastResort { text, commands }] = diagnostic.last_resorts() else { panic!("{diagnostic:?}") };
        assert!(text.contains("copy there:/d/n2 to here:/d/n1.n2 "), "{diagnostic:?}");
        let [_, _, stop, seal, copy, build] = &commands[..] else { panic!("{diagnostic:?}") };
        assert_eq!(stop, "kill 102  # on there");
        assert_eq!(seal, "ios recover seal /d/n2 --config /c/ios.toml  # on there");
        assert!(copy.contains("ssh -- there 'cd /d/n2 && tar ") && copy.ends_with(" /d/n1.n2"), "{copy}");
        assert!(build.ends_with(" recover build /d/n1/ /d/n1.n2 --to recovered.ios --config /c/ios.toml"), "{build}");
    }
}
