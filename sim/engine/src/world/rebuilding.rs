//! Rebuilds the state of the cluster from the disks of some members, as `ios recover` does.
//!
//! At the end of some runs all members stop at once, and a random set of disks is sealed and read. Executing the logs
//! on these disks must give the same results as the members got. If the set contains a phase 1 quorum, the rebuilt
//! state must contain everything that was ever chosen, including every acknowledged write.
//!
//! In the middle of these runs, disks are also read without a seal, while their members keep running. Recovery must not
//! report a state from such disks as complete, because the state lacks whatever the members write afterwards.

use super::{World, disk::Persistence};
use crate::{choice::Stream, coverage::Mark, ghost::Outcome, oracle::Oracle, scenario::Action, subject::AnyService};
use iosdb_core::{
    NodeId, NodeSet,
    journal::seal,
    recover::{Recovery, SurvivingDisk},
};

/// Probability, per million, that a run includes this check.
const REBUILD_PPM: u32 = 100_000;

impl World {
    /// Whether this run includes the rebuild check. Runs in which a disk might lose records undetectably are excluded.
    fn checks_rebuild(&self) -> bool {
        let hides_loss = |action: &Action| matches!(action, Action::Lie(_) | Action::RestoreDisk(_));
        !self.scenario.plan.iter().any(|line| hides_loss(&line.action))
            && self.choose.chance(REBUILD_PPM, Stream::Sample, &[3])
    }

    /// Reads the disks of running members, which are not sealed.
    pub(super) fn read_unsealed_disks(&mut self) {
        if self.checks_rebuild() {
            let everyone = self.processes.iter().map(|process| process.id).collect();
            self.unsealed_recovery = Some(self.read_disks(everyone));
        }
    }

    /// Stops all members, seals and reads some disks, and checks the recovered state.
    pub(super) fn rebuild(&mut self) {
        if let Some(mut unsealed) = self.unsealed_recovery.take() {
            // Only the recovered state is checked, not each batch: a batch that was not yet chosen when the disks were
            // read may have been replaced since.
            while unsealed.execute_next().is_some() {}
            self.check_recovered_state(unsealed);
        }
        if !self.checks_rebuild() || !self.is_bootstrapped() {
            return;
        }
        self.stop_all_disks();
        let choose = self.choose;
        let survives = |id: &NodeId| choose.chance(700_000, Stream::Sample, &[4, u64::from(id.0)]);
        let survivors: NodeSet = self.processes.iter().map(|process| process.id).filter(survives).collect();
        for id in survivors.iter() {
            let disk = &mut self.processes[usize::from(id.0)].disk;
            if let Ok(Some(action)) = seal(disk, None) {
                disk.apply_now(action);
            }
        }
        let is_damaged = self.scenario.plan.iter().any(|line| matches!(line.action, Action::Rot(_)));
        let has_quorum =
            !is_damaged && self.budget.has_phase1_quorum(survivors.intersection(self.budget.stable_members()));
        let recovery = self.read_disks(survivors);
        self.check_rebuilt(recovery, has_quorum);
        if has_quorum {
            self.outcome.marks.insert(Mark::Rebuilt);
        }
    }

    /// Picks a process crash or a power loss at random, and applies it to all disks.
    fn stop_all_disks(&mut self) {
        let choose = self.choose;
        let is_power_loss = choose.chance(500_000, Stream::Sample, &[5]);
        for process in &mut self.processes {
            let is_lost = |rng_key: [u64; 4]| choose.chance(500_000, Stream::WriteEffect, &rng_key);
            let id = process.id;
            if is_power_loss {
                process.disk.crash_power(|unsynced| match is_lost(Self::unsynced_key(id, unsynced)) {
                    true => Persistence::Lost,
                    false => Persistence::Kept,
                });
            } else {
                process.disk.crash_process(|_, steps| steps);
            }
        }
    }

    /// Reads the disks of these nodes for a recovery. Disks that were wiped, or that the cluster has refused, do not
    /// open and are left out.
    fn read_disks(&mut self, nodes: NodeSet) -> Recovery<AnyService> {
        let config = self.config.as_ref().expect("set before any node starts");
        let mut recovery = Recovery::default();
        for id in nodes.iter() {
            let service = self.subject.as_ref().map_or_else(AnyService::default, |subject| subject.service.clone());
            let disk = &mut self.processes[usize::from(id.0)].disk;
            if let Ok(survivor) = SurvivingDisk::read(&config.configuration, &config.options, service, disk)
                && survivor.identity.bootstrapped.is_some()
                && let Err(why) = recovery.add(survivor)
            {
                self.report_violation(
                    Oracle::Recovery,
                    format!("the disk of {id} is inconsistent with the others: {why}"),
                );
                break;
            }
        }
        recovery
    }

    /// Executes the batches recovered from sealed disks, and compares the results with those of the cluster. With
    /// `has_quorum`, the disks must hold everything that was chosen.
    fn check_rebuilt(&mut self, mut recovery: Recovery<AnyService>, has_quorum: bool) {
        self.outcome.checks.count(Oracle::Recovery);
        while let Some((index, digest)) = recovery.execute_next() {
            let state = recovery.state().expect("it has just executed a batch");
            let outcome = Outcome { digest, log_time: state.log_time(), state_hash: state.state_hash() };
            if self.ghost().outcome(index).is_some_and(|executed| executed != outcome) {
                let text = format!("the state rebuilt from the surviving disks differs from the members' at {index}");
                return self.report_violation(Oracle::Recovery, text);
            }
        }
        if has_quorum && !recovery.is_complete() {
            let text = "the surviving disks contain a phase 1 quorum, but the recovery is incomplete".to_string();
            return self.report_violation(Oracle::Recovery, text);
        }
        self.check_recovered_state(recovery);
    }

    /// A state that recovery reports as complete must contain everything that was chosen.
    fn check_recovered_state(&mut self, recovery: Recovery<AnyService>) {
        let (is_complete, chosen) = (recovery.is_complete(), self.ghost().chosen_prefix());
        if let Ok((state, _)) = recovery.finish()
            && is_complete
            && state.applied() < chosen
        {
            let text = format!("the rebuilt state ends at {}, but {chosen} was chosen", state.applied());
            self.report_violation(Oracle::Recovery, text);
        }
    }
}
