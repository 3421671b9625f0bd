//! Rebuilds the state of the cluster from the disks of some members, as `ios recover` does.
//!
//! Some runs include this check, both at random times during the faults and at the end of the run. The check copies a
//! random set of disks, as if all members had stopped at once. It *seals* each copy, which marks the disk so that its
//! member never votes again, and then reads the copies. These guarantees of `docs/operations/disasters.md` are checked:
//! - No member starts from a sealed disk.
//! - Executing the logs on these disks gives the same results as the members got.
//! - If the disks are intact and their members contain a phase 1 quorum, the recovery is *complete*: it needs no
//!   further disks.
//! - The state of a complete recovery has everything that was ever chosen, and the members whose disks are missing
//!   cannot choose anything more.
//! - After an operator has accepted a loss, the state still has every entry that any surviving disk records as
//!   committed. The state ends at the first gap in the logs.
//!
//! In the middle of these runs, disks are also read without a seal, while their members keep running. Recovery must not
//! produce a state from such disks, because that state would lack the members' later writes.

use super::{
    Phase, World,
    disk::{Persistence, SimDisk},
};
use crate::{
    choice::Stream,
    coverage::CoveragePoint,
    oracle::Oracle,
    oracles::{Kind, ghost::Outcome},
    scenario::Action,
    system_under_test::AnyService,
};
use iosdb_core::{
    Index, Node, NodeConfig, NodeId, NodeSet, Time,
    audit::{self, AuditResult, Inconsistency},
    journal::{salvage::PooledSnapshots, seal},
    recover::{Recovery, SurvivingDisk},
};

/// Probability, per million, that a run includes this check.
const REBUILD_PPM: u32 = 100_000;
/// In such a run, each audit also rebuilds the state, until the run has processed this many events.
const REBUILD_EVENTS_MAX: u64 = 3000;

impl World {
    /// Whether this run includes the rebuild check. Runs in which a disk might lose records undetectably are excluded.
    fn has_rebuild_check(&self) -> bool {
        self.choose.chance(REBUILD_PPM, Stream::Sample, &[3])
            && !self.plan_has_action(|action| matches!(action, Action::FakeSyncs(_) | Action::RestoreDisk(_)))
    }

    fn plan_has_action(&self, is_wanted: impl Fn(&Action) -> bool) -> bool {
        self.scenario.plan.iter().any(|line| is_wanted(&line.action))
    }

    /// Reads the disks of running members, which are not sealed.
    pub(super) fn read_unsealed_disks(&mut self) {
        if self.has_rebuild_check() {
            let disks = self.processes.iter().map(|process| (process.id, process.disk.clone())).collect();
            match self.read_disks(disks) {
                Ok((recovery, _)) => self.pending_checks.unsealed_recovery = Some(recovery),
                Err(problem) => self.report_violation(Oracle::Recovery, problem.0),
            }
        }
    }

    /// Rebuilds the state during the faults, while the disks differ. A check at the end of a run would not be enough:
    /// by then every stable member (one whose faults have ended) has the whole log, so a recovery has little to decide.
    pub(super) fn rebuild_during_faults(&mut self) {
        if self.phase == Phase::Safety && self.outcome.events <= REBUILD_EVENTS_MAX {
            self.check_rebuild();
        }
    }

    pub(super) fn check_rebuild(&mut self) {
        // The guarantees of a recovery depend on the fault budget, which unsafe runs and fleets ignore.
        if self.scenario.cluster.is_unsafe || self.scenario.is_fleet {
            return;
        }
        if let Err(problem) = self.check_unsealed_recovery().and_then(|()| self.check_sealed_recovery()) {
            self.report_violation(Oracle::Recovery, problem.0);
        }
    }

    fn check_unsealed_recovery(&mut self) -> AuditResult {
        let Some(mut recovery) = self.pending_checks.unsealed_recovery.take() else { return Ok(()) };
        while recovery.execute_next().is_some() {}
        audit::require(recovery.finish().is_err(), "a state is rebuilt from disks that are not sealed")
    }

    fn check_sealed_recovery(&mut self) -> AuditResult {
        if !self.has_rebuild_check() || !self.is_bootstrapped() {
            return Ok(());
        }
        self.outcome.checks.count(Oracle::Recovery);
        let choose = self.choose;
        let event = self.outcome.events;
        let survives = |id: &NodeId| choose.chance(700_000, Stream::Sample, &[4, u64::from(id.0), event]);
        let survivors: NodeSet = self.processes.iter().map(|process| process.id).filter(survives).collect();
        // No line of the scenario shows the recovery, so the failure message has to say which disks it used.
        let in_context =
            |problem| Inconsistency(format!("`ios recover` gets copies of the disks {survivors}: {problem}"));
        self.recover_from(survivors).map(|_| ()).map_err(in_context)
    }

    /// Rebuilds the state without the disks of a zone that was lost, for the oracle `survival`. It is skipped if other
    /// disks may be corrupted, because the oracle's prediction assumes that they are intact.
    pub(super) fn rebuild_without_lost_zone(&mut self) {
        let Some(zone) = self.oracles.survival.unrecovered.take() else { return };
        let is_corrupted = self.plan_has_action(|action| {
            action.empties_disk() || matches!(action, Action::BitRot(_) | Action::FakeSyncs(_) | Action::RestoreDisk(_))
        });
        if is_corrupted || self.scenario.cluster.is_unsafe || self.phase != Phase::Safety || !self.is_bootstrapped() {
            return;
        }
        let machines: NodeSet = self.processes.iter().map(|process| process.id).collect();
        match self.recover_from(machines.difference(zone)) {
            Ok((readable, applied)) => {
                self.emit(Kind::RebuiltAfterZoneLoss { lost: machines.difference(readable), applied })
            }
            Err(problem) => self.report_violation(Oracle::Recovery, format!("without {zone}: {problem}")),
        }
    }

    /// Recovers from the disks of `survivors` and checks the result. Returns the members whose disks were usable, and
    /// the last index of the rebuilt state.
    fn recover_from(&mut self, survivors: NodeSet) -> Result<(NodeSet, Index), Inconsistency> {
        let disks = survivors.iter().map(|id| Ok((id, self.sealed_copy(id)?)));
        let (mut recovery, readable) = self.read_disks(disks.collect::<Result<_, Inconsistency>>()?)?;
        self.compare_batches(&mut recovery)?;

        let is_corrupted = self.plan_has_action(|action| matches!(action, Action::BitRot(_)));
        // Only disks that can vote count towards the quorum. During the faults, a stable member might not know of the
        // bootstrap yet, or might have a new disk that cannot vote yet.
        let voters = match self.phase {
            Phase::Safety
                if self.plan_has_action(|action| {
                    matches!(action, Action::Members(_) | Action::Replace(_) | Action::AutoReplace(_))
                }) =>
            {
                NodeSet::EMPTY
            }
            Phase::Safety => readable,
            _ => survivors,
        };
        if !is_corrupted && self.budget.has_phase1_quorum(voters.intersection(self.budget.stable_members())) {
            self.outcome.coverage.insert(CoveragePoint::Rebuilt);
            let problem = "the surviving disks contain a phase 1 quorum, but the recovery is incomplete";
            audit::require(recovery.is_complete(), problem)?;
        }
        let required_index = if recovery.is_complete() {
            self.check_missing_disks(readable)?;
            self.ghost().chosen_prefix()
        } else {
            self.accept_loss(&mut recovery)?;
            let known_commit_indexes =
                readable.iter().filter(|_| !is_corrupted).map(|id| self.ghost().recorded_commit_index(id));
            known_commit_indexes.max().unwrap_or(Index::ZERO)
        };
        let state = recovery.finish().ok().map(|(state, _)| state);
        let applied = state.as_ref().map_or(Index::ZERO, |state| state.applied());
        audit::require(
            applied >= required_index,
            &format!("the rebuilt state ends at {applied}, before {required_index}"),
        )?;
        Ok((readable, applied))
    }

    /// Copies a member's disk, applies a process crash or a power loss to the copy, and seals the copy.
    fn sealed_copy(&self, id: NodeId) -> Result<SimDisk, Inconsistency> {
        let choose = self.choose;
        let mut disk = self.processes[usize::from(id.0)].disk.clone();
        if choose.chance(500_000, Stream::Sample, &[5, self.outcome.events]) {
            disk.simulate_power_loss(|unsynced| {
                let is_lost = choose.chance(500_000, Stream::WriteEffect, &Self::unsynced_write_rng_key(id, unsynced));
                if is_lost { Persistence::Lost } else { Persistence::Kept }
            });
        } else {
            disk.crash_process(|_, steps| steps);
        }
        if let Ok(Some(action)) = seal(&mut disk) {
            disk.apply_now(action);
            let config = NodeConfig { node: id, ..self.config.clone().expect("set before any node starts") };
            let opened = Node::open(config, self.empty_service(), 0, Time::ZERO, &mut disk);
            audit::require(opened.is_err(), "a member starts from a sealed disk")?;
        }
        Ok(disk)
    }

    /// Reads disks for a recovery, and returns the recovery and the members whose disks it uses. A disk that was wiped
    /// cannot be read and is left out.
    fn read_disks(&self, disks: Vec<(NodeId, SimDisk)>) -> Result<(Recovery<AnyService>, NodeSet), Inconsistency> {
        let config = self.config.as_ref().expect("set before any node starts");
        let mut recovery = Recovery::default();
        let mut readable = NodeSet::EMPTY;
        let (ids, mut disks): (Vec<_>, Vec<_>) = disks.into_iter().unzip();
        for (own, id) in ids.into_iter().enumerate() {
            let mut disk = PooledSnapshots { disks: &mut disks, own };
            if let Ok(survivor) =
                SurvivingDisk::read(&config.configuration, &config.options, self.empty_service(), &mut disk)
                && survivor.identity.bootstrapped.is_some()
                && !survivor.is_identity_lost
            {
                let inconsistent =
                    |error| Inconsistency(format!("the disk of {id} is inconsistent with the others: {error}"));
                recovery.add(survivor).map_err(inconsistent)?;
                readable.insert(id);
            }
        }
        Ok((recovery, readable))
    }

    /// Executes the recovered batches, and compares them and their results with the cluster's.
    fn compare_batches(&mut self, recovery: &mut Recovery<AnyService>) -> AuditResult {
        while let Some((index, digest)) = recovery.execute_next() {
            let state = recovery.state().expect("a recovery that has executed a batch has a state");
            let outcome = Outcome { digest, log_time: state.log_time(), state_hash: state.state_hash() };
            let ghost = self.ghost();
            if ghost.chosen(index).is_some_and(|chosen| chosen != digest)
                || ghost.outcome(index).is_some_and(|expected| expected != outcome)
            {
                let text = format!("the state rebuilt from the surviving disks differs from the members' at {index}");
                return Err(Inconsistency(text));
            }
        }
        Ok(())
    }

    /// Checks that the members without a sealed disk do not form a phase 2 quorum. Runs with configuration changes are
    /// not checked, because a recovery may complete a change that the ghost does not regard as chosen.
    fn check_missing_disks(&mut self, sealed: NodeSet) -> AuditResult {
        let has_changes = self.scenario.configurations().is_ok_and(|configurations| configurations.len() > 1);
        let epoch = self.ghost().epochs().last_range();
        let others = epoch.spec.members.iter().copied().filter(|id| !sealed.contains(*id)).collect();
        audit::require(
            has_changes || !epoch.quorums.is_phase2_quorum(others),
            "a recovery is complete, but the old cluster can still commit",
        )
    }

    /// Declares all missing disks lost, as `--accept-loss` does. The result may have batches that were never chosen.
    fn accept_loss(&mut self, recovery: &mut Recovery<AnyService>) -> AuditResult {
        self.outcome.coverage.insert(CoveragePoint::RebuiltWithLoss);
        recovery.declare_lost(recovery.missing_voters());
        while let Some((index, digest)) = recovery.execute_next() {
            audit::require(self.ghost().was_proposed(index, digest), "a recovery with loss continues after a gap")?;
        }
        audit::require(!recovery.is_complete(), "a recovery without a quorum is reported as complete")
    }
}
