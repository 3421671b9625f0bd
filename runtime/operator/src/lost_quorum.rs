//! The advice of `ios doctor` for a cluster that has permanently lost its quorum.

use crate::{
    Cluster,
    diagnosis::Finding,
    members::{PolledMember, StartInfo, member_names},
};
use iosdb_config::shell_commands::{program, quoted};
use iosdb_core::{Configuration, NodeSet, message::Storage};

/// The finding for a permanently lost quorum. A member counts as lost only if its data directory is known to be gone.
/// Returns `None` if the remaining members form both a phase 1 and a phase 2 quorum.
pub fn lost_quorum(cluster: &Cluster, members: &[PolledMember]) -> Option<Finding> {
    let has_lost_disk =
        |member: &&PolledMember| member.answer.is_err() && member.start.as_ref().is_some_and(|start| start.is_blank);
    let lost_members: NodeSet = members.iter().filter(has_lost_disk).filter_map(|member| member.node).collect();
    // If a running member has lost its directory, its memory might hold the only copy of the data. Recovery is then not
    // advised, because it would stop that member.
    let runs_without_directory = |member: &PolledMember| {
        member.answer.as_ref().is_ok_and(|report| matches!(report.host.storage, Storage::Gone(_)))
    };
    if lost_members.is_empty() || members.iter().any(runs_without_directory) {
        return None;
    }
    let configuration = Configuration::new(cluster.in_force().ok()?.draft).ok()?;
    let quorums = configuration.quorums();
    let remaining_members = quorums.members().difference(lost_members);
    let is_quorum_lost = !quorums.has_phase1_quorum(remaining_members) || !quorums.has_phase2_quorum(remaining_members);
    is_quorum_lost.then(|| recovery_finding(lost_members, members))
}

/// A finding with the commands that make a new cluster from the disks of the members that still answer. The commands
/// first *seal* each disk, which prevents its member from ever voting again.
fn recovery_finding(lost_members: NodeSet, members: &[PolledMember]) -> Finding {
    let survivors = members.iter().filter(|member| member.answer.is_ok());
    let survivors: Vec<&StartInfo> = survivors.filter_map(|member| member.start.as_ref()).collect();
    let program = quoted(&program());
    let disks: Vec<String> = survivors.iter().map(|start| quoted(&start.launch.data)).collect();
    let config = survivors.first().map(|start| quoted(&start.launch.config)).unwrap_or_default();
    let seal = |(start, disk): (&&StartInfo, &String)| {
        format!("{} && {program} recover seal {disk} --config {config}", start.launch.stop)
    };
    let mut commands: Vec<String> = survivors.iter().zip(&disks).map(seal).collect();
    commands.push(format!("{program} recover build {} --to recovered.ios --config {config}", disks.join(" ")));
    let remote_machines: Vec<&str> =
        survivors.iter().filter(|start| !start.is_local).map(|start| start.launch.machine.as_str()).collect();
    let copy_advice = match remote_machines.join(", ").as_str() {
        "" => String::new(),
        machines => format!(" Seal each remote disk on its machine ({machines}), then copy all disks to one machine."),
    };
    Finding {
        name: iosdb_server::conditions::NO_LEADER.name,
        member: None,
        is_current: true,
        description: format!(
            "nothing is committed: the data of {} is gone, and the remaining members are not a quorum",
            member_names(lost_members)
        ),
        next_step: format!(
            "if that data cannot be brought back, make a new cluster from the disks that are left.{copy_advice} Each \
             command says what comes next"
        ),
        commands,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{member, silent};
    use iosdb_core::NodeId;

    #[test]
    fn surviving_disks_are_sealed_on_their_machines() {
        let mut members = [silent(0), member(1, |_| ())];
        members[1].start.as_mut().unwrap().is_local = false;
        let finding = recovery_finding(NodeSet::only(NodeId(0)), &members);
        assert!(finding.description.contains("the data of n0 is gone"), "{finding:?}");
        assert!(finding.next_step.contains("on its machine (here), then copy all disks"), "{finding:?}");
        let [seal, build] = &finding.commands[..] else { panic!("{finding:?}") };
        assert!(
            seal.starts_with("kill 101 && ") && seal.ends_with(" recover seal /d/n1 --config /c/ios.toml"),
            "{seal}"
        );
        assert!(build.ends_with(" recover build /d/n1 --to recovered.ios --config /c/ios.toml"), "{build}");
    }
}
