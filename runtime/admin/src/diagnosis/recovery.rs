//! The commands that recover a cluster that has permanently lost its quorum.

use super::{LastResort, hint::recover};
use crate::{
    members::{PolledMember, StartInfo, is_reader, member_names, uses_etcd_flags},
    serve_command::{ProcessManager, stateful_set_pod},
};
use iosdb_config::shell_commands::quoted;
use iosdb_core::{NodeSet, message::ReportedRole};
use iosdb_net::names::{host_of, is_loopback};

/// The procedure that continues the cluster from the disk of `member` alone. `has_blind_spot` if some members could not
/// be examined.
pub(super) fn takeover(member: &PolledMember, members: &[PolledMember], has_blind_spot: bool) -> LastResort {
    let status = member.status().expect("the survivor was chosen from its report");
    let voters = status.members.iter().copied().filter(|id| !is_reader(members, *id));
    let dead = member_names(voters.filter(|id| *id != status.node || status.role == ReportedRole::Learner).collect());
    let options = if dead.is_empty() { "--accept-loss".to_owned() } else { format!("--accept-loss --dead {dead}") };
    let reason = match has_blind_spot {
        true => "which has the newest data of the members that respond",
        false => "because it has the newest data",
    };
    let text =
        format!("let {} take over, {reason} (writes after revision {} may be lost)", status.node, status.revision);
    match &member.start {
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
    }
}

/// The commands that build a new cluster from the remaining disks. They first *seal* each disk, which prevents its
/// member from ever voting again.
pub(super) fn combine_disks(lost_members: NodeSet, members: &[PolledMember]) -> LastResort {
    let mut text = "if you cannot recover that data, combine the remaining disks into a new cluster. This saves more \
        writes than `ios recover takeover` on a single disk."
        .to_owned();
    let survivors = members.iter().filter(|member| !member.lacks_data());
    let survivors: Vec<_> = survivors.filter_map(|member| Some((member, member.start.as_ref()?))).collect();
    if survivors.is_empty() || survivors.iter().any(|(_, start)| start.startup_options.stop.is_empty()) {
        text += " Stop the remaining members, mount their volumes in one container or machine, and follow `ios \
            recover --help`";
        return text.into();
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
    LastResort { text: text + " Each command prints the next step", commands }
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
        let LastResort { text, commands } = combine_disks(NodeSet::only(NodeId(0)), &members);

        assert!(text.contains("copy there:/d/n2 to here:/d/n1.n2 "), "{text}");
        let [_, _, stop, seal, copy, build] = &commands[..] else { panic!("{commands:?}") };
        assert_eq!(stop, "kill 102  # on there");
        assert_eq!(seal, "ios recover seal /d/n2 --config /c/ios.toml  # on there");
        assert!(copy.contains("ssh -- there 'cd /d/n2 && tar ") && copy.ends_with(" /d/n1.n2"), "{copy}");
        assert!(build.ends_with(" recover build /d/n1/ /d/n1.n2 --to recovered.ios --config /c/ios.toml"), "{build}");
    }
}
