//! Calls the diagnosis of `ios doctor`, for an operator who can log in to every machine.

use super::{
    Rules,
    copies::report_of_copy,
    gate::OpenMember,
    node::{addresses_of, endpoint_of, machine_at},
};
use crate::{
    hashing::{Map, fingerprint},
    ids::MachineId,
    member::{CopyReplies, Member},
};
use iosdb_core::{
    Index, Nanos, NodeId,
    diagnosis::{
        DirectoryState, LastResort, Observation, Observations, Problem, Silence, SilenceCause, Step,
        describe_missing_leader, diagnose_cluster, newest_report,
    },
    lifecycle::NodeState,
    message::{LinkRejection, Report, StartupOptions},
};
use std::rc::Rc;

/// What the operator finds on a machine.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Examined {
    Stopped {
        has_data: bool,
    },
    WaitsToJoin,
    Running {
        member: Member,
        /// Orders the logs of one cluster.
        log_length: usize,
        /// Whether it holds a backup, and waits for the bootstrap.
        is_restored: bool,
        /// A member whose node rejects this one's links.
        rejected_by: Option<NodeId>,
        /// Set for a voter whose directory is a copy.
        copy_replies: Option<CopyReplies>,
    },
}

/// A printed step that the model can perform. The others, such as waiting, change nothing in a settled state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Advice {
    Start(MachineId),
    Stop(MachineId),
    Resume(MachineId),
    AcceptCopy(MachineId),
    TakeOver(MachineId),
    /// Make the addresses agree. The model has no configuration files to edit, so it moves the member back instead.
    MoveBack(MachineId),
    /// Move the directory aside, in order to join another cluster.
    Empty(MachineId),
    /// Create a new cluster on the examined machines, from the backup.
    Restore,
}

pub(super) type Cache = Map<u64, Rc<[Advice]>>;

impl Rules {
    /// The advice for the `examined` machines, with the safe steps before the last resorts. The network is whole.
    pub fn diagnose(&mut self, examined: &[(MachineId, Examined)]) -> Rc<[Advice]> {
        let key = fingerprint(&examined);
        if let Some(advice) = self.diagnosis_cache.get(&key) {
            return advice.clone();
        }
        let reports = self.reports_of(examined);
        let problems = current_problems(examined, &reports);
        let advice: Rc<[Advice]> = advice_for(&problems, examined, &reports).into();
        self.diagnosis_cache.insert(key, advice.clone());
        advice
    }

    /// Each problem and its remedy, for a counterexample.
    pub fn describe_diagnosis(&mut self, examined: &[(MachineId, Examined)]) -> Vec<String> {
        let describe = |Problem { name, member, remedy, .. }: &Problem| {
            let subject = member.map_or("the cluster".to_owned(), |position| examined[position].0.to_string());
            format!("{name} for {subject}: {:?}, or else {:?}", remedy.step, remedy.last_resorts)
        };
        current_problems(examined, &self.reports_of(examined)).iter().map(describe).collect()
    }

    fn reports_of(&mut self, examined: &[(MachineId, Examined)]) -> Vec<Option<Report>> {
        let mut members = Vec::from_iter(examined.iter().map(|(_, state)| match state {
            Examined::Running { member, .. } => Some(self.open(member)),
            _ => None,
        }));
        // A gate reports the members of other clusters with which it has exchanged handshakes.
        for dialer in 0..members.len() {
            let Some(member) = members[dialer].as_ref().map(|open| open.node.member) else { continue };
            for dial in self.dials(&member).iter() {
                if !dial.peer.is_some_and(|peer| member.linked_voters.contains(peer))
                    && let Some(acceptor) = examined.iter().position(|(machine, _)| *machine == dial.address)
                    && let Ok([Some(dialer), Some(acceptor)]) = members.get_disjoint_mut([dialer, acceptor])
                {
                    dialer.connect(*dial, acceptor);
                }
            }
        }
        members.iter().zip(examined).map(|(open, (_, state))| report_of(open.as_ref()?, *state)).collect()
    }
}

fn current_problems(examined: &[(MachineId, Examined)], reports: &[Option<Report>]) -> Vec<Problem> {
    let endpoints = Vec::from_iter(examined.iter().map(|(machine, _)| endpoint_of(*machine)));
    let options = StartupOptions { config: StartupOptions::ETCD_FLAGS.to_owned(), ..StartupOptions::default() };
    let listed = newest_report(reports.iter().flatten()).map(|report| &report.client_addresses);
    let mut observations = Observations::default();
    for (((_, state), report), endpoint) in examined.iter().zip(reports).zip(&endpoints) {
        let expected = listed.into_iter().flatten().find(|(_, address)| *address == endpoint).map(|(id, _)| *id);
        observations.members.push(Observation {
            endpoint,
            node: report.as_ref().map(|report| report.status.node).or(expected),
            response: report.as_ref().ok_or_else(|| silence_of(*state)),
            startup_options: Some(&options),
            latency: Nanos::ZERO,
            clock_offset_ns: 0,
        });
    }
    let commit_error = (!observations.has_leader()).then(|| describe_missing_leader(&observations));
    let mut problems = diagnose_cluster(&observations, commit_error);
    problems.retain(|problem| problem.is_current);
    problems
}

fn report_of(OpenMember { gate, node, .. }: &OpenMember, state: Examined) -> Option<Report> {
    let Examined::Running { log_length, is_restored, rejected_by, copy_replies, .. } = state else { return None };
    let mut report = node.report();
    report.status.commit_index = Index(log_length as u64);
    report.status.applied = report.status.commit_index;
    report.status.last_index = report.status.commit_index;
    report.rejection = rejected_by.map(|peer| (peer, LinkRejection::Disk));
    report.addresses = addresses_of(node.member.address, node.member.name);
    let options = StartupOptions { client: endpoint_of(node.member.address), ..StartupOptions::default() };
    report.member_startup_options.insert(node.id(), options);
    report.spec = Some(node.configuration().spec().clone());
    report.client_addresses = node.addresses().into_iter().filter_map(|(id, own)| Some((id, own.peer?))).collect();
    report.may_shorten_members = is_restored;
    report.copy = copy_replies.map(|replies| report_of_copy(&node.member.directory, replies));
    report.host.is_durable = true;
    gate.complete_report(&mut report);
    Some(report)
}

fn silence_of(state: Examined) -> Silence {
    let (cause, directory) = match state {
        Examined::Stopped { has_data: true } => (SilenceCause::Stopped, DirectoryState::Present),
        Examined::Stopped { has_data: false } => (SilenceCause::Stopped, DirectoryState::Blank),
        _ => (SilenceCause::WaitsWithoutData, DirectoryState::Blank),
    };
    Silence { cause, error: String::new(), directory: Some(directory) }
}

fn advice_for(problems: &[Problem], examined: &[(MachineId, Examined)], reports: &[Option<Report>]) -> Vec<Advice> {
    let machines = || examined.iter().map(|(machine, _)| *machine);
    let stopped = examined.iter().filter(|(_, state)| *state == Examined::Stopped { has_data: true });
    let mut steps = Vec::new();
    let mut last_resorts = Vec::new();
    for problem in problems {
        let subject = problem.member.map(|position| examined[position].0);
        match problem.remedy.step {
            Step::Start | Step::StartIfStopped => steps.extend(subject.map(Advice::Start)),
            Step::StartMembers | Step::StartQuorum | Step::CompleteBootstrap | Step::ConfirmCopy => {
                steps.extend(stopped.clone().map(|(machine, _)| Advice::Start(*machine)));
            }
            Step::UseOriginalDirectory | Step::StopForkedMembers | Step::StopOneLeader => {
                steps.extend(subject.map(Advice::Stop));
            }
            Step::CheckMemberIds | Step::CorrectAddresses(_) | Step::MoveOrRevert { .. } => {
                steps.extend(subject.map(Advice::MoveBack));
            }
            Step::StopRelatedMember | Step::StopUnrelatedMember => {
                let report = problem.member.and_then(|position| reports[position].as_ref());
                let foreign = report.into_iter().flat_map(|report| &report.foreign_members);
                steps.extend(foreign.map(|(_, other)| Advice::Stop(machine_at(other.address()))));
            }
            _ => {}
        }
        for last_resort in &problem.remedy.last_resorts {
            match last_resort {
                LastResort::Resume => last_resorts.extend(subject.map(Advice::Resume)),
                LastResort::AcceptCopy { .. } => last_resorts.extend(subject.map(Advice::AcceptCopy)),
                LastResort::TakeOver { survivor } => last_resorts.push(Advice::TakeOver(examined[*survivor].0)),
                LastResort::ContinueRecovery => last_resorts.extend(subject.map(Advice::TakeOver)),
                LastResort::ChooseFork => last_resorts.extend(machines().map(Advice::TakeOver)),
                // The result of combining disks is a backup.
                LastResort::CombineDisks { .. } | LastResort::StartOver | LastResort::RestoreBackup => {
                    last_resorts.push(Advice::Restore);
                }
                LastResort::Rebuild | LastResort::RebuildUnfinishedCluster => {
                    last_resorts.extend(machines().map(Advice::TakeOver).chain([Advice::Restore]));
                }
                LastResort::Rejoin
                | LastResort::StopAndRejoin
                | LastResort::JoinOtherCluster
                | LastResort::EmptyDifferingMember => last_resorts.extend(subject.map(Advice::Empty)),
                LastResort::ReplaceVoter | LastResort::DeleteKeys => {}
            }
        }
    }
    steps.extend(last_resorts);
    steps
}
