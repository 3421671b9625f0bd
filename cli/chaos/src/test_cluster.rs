//! The cluster under test, with its members, network and client load. This module also holds the run's random number
//! generator and clock, and the checks that run between two faults.

use crate::{
    access::Access,
    arguments::ChaosOptions,
    deployment::Deployment,
    load::{Load, Observations},
    outcome::{FaultOutcome, RunError, system_error, violation},
    soak::{ResourceRecorder, SURVIVING_MEMBER},
    versions::Versions,
};
use iosdb::{exit::CommandError, signals::stop_flag};
use iosdb_core::{Index, Nanos, Revision, Time};
use iosdb_harness::{LocalCluster, MemberProcess, relay::Relay};
use iosdb_net::clock::{Clock, until};
use rand::RngExt;
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};
use rustix::process::Signal;
use std::{
    ffi::OsString,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, Sender, channel},
    },
};

/// Shortest time between two checks of a condition.
const POLL_INTERVAL: Nanos = Nanos::millis(50);
/// How soon clients must get responses again once a fault has ended and all members are running. The same timeout
/// limits the wait for a member to exit.
pub const RESPONSE_TIMEOUT: Nanos = Nanos::secs(20);
/// How soon every member must catch up and repair its lost records.
pub const RECOVERY_TIMEOUT: Nanos = Nanos::secs(60);
/// After a fault, the cluster counts as available again once clients have received this many responses.
const RESPONSES_MIN: u64 = 20;

/// The state that all fault injectors share.
#[derive(Debug)]
pub struct TestCluster {
    pub members: LocalCluster,
    /// The network between the members.
    pub relay: Relay,
    pub deployment: Option<Deployment>,
    /// Exists only with `--previous`.
    pub versions: Option<Versions>,
    pub access: Access,
    pub load: Load,
    /// The results of the loads that have finished. Each restore finishes one load, because clients must then be
    /// restarted.
    pub finished_loads: Vec<Observations>,
    /// The times at which a member's monotonic clock has jumped.
    pub clock_jumps: Vec<Time>,
    /// The time from which [`Self::wait`] heals a slow network, even if the fault that it accompanies continues.
    pub heal_at: Time,
    /// Records the members' use of resources. It exists only in a soak.
    pub recorder: Option<ResourceRecorder>,
    options: ChaosOptions,
    /// Chooses the faults, their targets and their times. Its seed is the seed of the run.
    pub rng: ChaCha8Rng,
    clock: Clock,
    should_stop: Arc<AtomicBool>,
    /// A channel that never gets a message. Receiving from it with a timeout is a way to sleep.
    sleep_channel: (Sender<()>, Receiver<()>),
    /// The longest time from the end of a fault until clients got responses again.
    pub longest_recovery: Nanos,
}

impl TestCluster {
    /// Also installs signal handlers. From then on, a signal to stop makes every wait fail with [`RunError::Stopped`].
    pub fn new(
        options: &ChaosOptions,
        members: LocalCluster,
        relay: Relay,
        deployment: Option<Deployment>,
        seed: u64,
    ) -> Result<Self, CommandError> {
        let access = Access::new(members.endpoints(), deployment.as_ref().map(|deployment| deployment.secrets.clone()));
        Ok(Self {
            load: Load::default(),
            members,
            relay,
            deployment,
            versions: options.previous.as_ref().map(|previous| Versions::new(previous, seed)).transpose()?,
            access,
            finished_loads: Vec::new(),
            clock_jumps: Vec::new(),
            heal_at: Time::NEVER,
            recorder: options
                .soak
                .then(|| ResourceRecorder::new(Clock::default().now(), options.length, options.nodes)),
            options: options.clone(),
            rng: ChaCha8Rng::seed_from_u64(seed),
            clock: Clock::default(),
            should_stop: stop_flag()?,
            sleep_channel: channel(),
            longest_recovery: Nanos::ZERO,
        })
    }

    pub fn deployment(&mut self) -> &mut Deployment {
        self.deployment.as_mut().expect("the options allow this fault only with a deployment")
    }

    pub fn versions(&mut self) -> &mut Versions {
        self.versions.as_mut().expect("the run has a previous binary")
    }

    /// Runs a command of the operator, as [`Deployment::ios`] does.
    pub fn ios(&mut self, arguments: &str) -> Result<String, RunError> {
        self.deployment().ios(arguments)
    }

    pub fn finish_load(&mut self, is_aborted: bool) -> Result<(), CommandError> {
        self.load.finish(is_aborted).map(|observations| self.finished_loads.push(observations))
    }

    /// Starts new clients. The store must be empty at every member, and have the revision `start`.
    pub fn start_load(&mut self, start: Revision) -> Result<(), CommandError> {
        Load::start(&self.options, &self.access, start, self.rng.random()).map(|load| self.load = load)
    }

    pub fn now(&mut self) -> Time {
        self.clock.now()
    }

    /// Waits for `duration`. Fails with [`RunError::Stopped`] as soon as the run is stopped.
    pub fn wait(&mut self, duration: Nanos) -> Result<(), RunError> {
        let end = self.now() + duration;
        loop {
            let now = self.now();
            if self.should_stop.load(Ordering::Acquire) {
                return Err(RunError::Stopped);
            }
            if now >= self.heal_at {
                self.relay.heal();
            }
            if let Some((recorder, kubernetes)) = self.recorder.as_mut().zip(self.load.kubernetes.as_ref()) {
                recorder.observe(now, &self.members, &kubernetes.latencies);
            }
            if now >= end {
                return Ok(());
            }
            let _ = self.sleep_channel.1.recv_timeout(until(now, end.min(now + POLL_INTERVAL)));
        }
    }

    /// Waits for a random time between `shortest` and `longest`, and returns how long it waited.
    pub fn wait_between(&mut self, shortest: Nanos, longest: Nanos) -> Result<Nanos, RunError> {
        let duration = Nanos::millis(self.rng.random_range(shortest.0 / 1_000_000..=longest.0 / 1_000_000));
        self.wait(duration)?;
        Ok(duration)
    }

    /// Waits until the condition holds; returns false if it does not hold in time.
    pub fn wait_until(&mut self, timeout: Nanos, mut holds: impl FnMut(&mut Self) -> bool) -> Result<bool, RunError> {
        let deadline = self.now() + timeout;
        while !holds(self) {
            if self.now() >= deadline {
                return Ok(false);
            }
            self.wait(POLL_INTERVAL.max(self.options.pace))?;
        }
        Ok(true)
    }

    /// Like [`Self::wait_until`], but a timeout is a violation.
    pub fn require(
        &mut self,
        timeout: Nanos,
        condition: &str,
        holds: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), RunError> {
        if self.wait_until(timeout, holds)? {
            return Ok(());
        }
        Err(RunError::Violation(format!("timed out after {timeout} waiting until {condition}")))
    }

    /// Repeats `attempt` while it reports a violation, for at most [`RECOVERY_TIMEOUT`].
    pub fn retry<T>(&mut self, mut attempt: impl FnMut(&mut Self) -> Result<T, RunError>) -> Result<T, RunError> {
        let deadline = self.now() + RECOVERY_TIMEOUT;
        loop {
            match attempt(self) {
                Err(RunError::Violation(_)) if self.now() < deadline => self.wait(Nanos::secs(1))?,
                result => return result,
            }
        }
    }

    /// Waits until a process on the spare host exits, and returns its exit code.
    pub fn await_exit_of(&mut self, process: &mut MemberProcess) -> Result<Option<i32>, RunError> {
        let still_runs = RunError::Violation(format!("n{} on the spare host does not exit", process.id));
        Ok(self.retry(|_| process.exit_status().ok_or(still_runs.clone()))?.code())
    }

    /// Picks the leader half of the time, if there is one. Otherwise picks a random member, which may also be the
    /// leader. A soak never picks its survivor.
    pub fn pick_member(&mut self) -> u8 {
        let candidates =
            if self.options.soak { SURVIVING_MEMBER + 1..self.members.ids().end } else { self.members.ids() };
        let leader = self.members.leader().filter(|leader| candidates.contains(leader) && self.rng.random_bool(0.5));
        leader.unwrap_or_else(|| self.rng.random_range(candidates))
    }

    /// Names a member for reports. The text also says whether the member is the leader.
    pub fn describe_member(&self, id: u8) -> String {
        if self.members.leader() == Some(id) { format!("n{id}, the leader") } else { format!("n{id}") }
    }

    pub fn start(&mut self, id: u8) -> Result<(), RunError> {
        self.start_with(id, &[], &[])
    }

    /// Starts a member with additional options and environment variables.
    pub fn start_with(&mut self, id: u8, options: &[&str], environment: &[(&str, OsString)]) -> Result<(), RunError> {
        let member = self.members.get_mut(id);
        if let Some(versions) = &mut self.versions {
            versions.choose_for(member);
        }
        Ok(member.start(options, environment)?)
    }

    /// Starts a process on the spare host.
    pub fn start_spare(&mut self, spare: &mut MemberProcess, options: &[&str]) -> Result<(), RunError> {
        if let Some(versions) = &mut self.versions {
            versions.choose_for(spare);
        }
        Ok(spare.start(options, &[])?)
    }

    /// Sends a signal to a member. It is a violation if the member is not running.
    pub fn signal(&self, id: u8, signal: Signal) -> Result<(), RunError> {
        self.members.get(id).signal(signal).map_err(violation)
    }

    /// Stops a member with SIGTERM. Any exit code except 0 is a violation.
    pub fn stop(&mut self, id: u8) -> Result<(), RunError> {
        self.signal(id, Signal::TERM)?;
        match self.await_exit(id)? {
            Some(0) => Ok(()),
            code => {
                let last_line = self.members.get(id).last_log_line();
                Err(RunError::Violation(format!(
                    "n{id} was asked to stop and exited with {code:?} instead of 0: {last_line}"
                )))
            }
        }
    }

    /// Waits until a member exits, and returns its exit code; `None` if a signal killed it.
    pub fn await_exit(&mut self, id: u8) -> Result<Option<i32>, RunError> {
        let mut status = None;
        self.require(RESPONSE_TIMEOUT, &format!("n{id} exits"), |cluster| {
            status = cluster.members.get_mut(id).exit_status();
            status.is_some()
        })?;
        Ok(status.and_then(|status| status.code()))
    }

    /// Waits until the cluster has its first leader.
    pub fn await_first_leader(&mut self) -> Result<(), RunError> {
        self.require(RECOVERY_TIMEOUT, "the new cluster finds a leader", |cluster| {
            cluster.members.check().is_err() || cluster.members.leader().is_some()
        })?;
        self.members.check().map_err(violation)
    }

    pub fn await_responses(&mut self) -> Result<(), RunError> {
        let target = self.load.response_count() + RESPONSES_MIN;
        self.require(RESPONSE_TIMEOUT, "clients get replies from a quorum", |cluster| {
            cluster.load.response_count() >= target
        })
    }

    /// Waits until clients get responses and every member has caught up and repaired its data. The next fault may begin
    /// only then.
    pub fn await_recovery(&mut self) -> Result<(), RunError> {
        let started_at = self.now();
        self.await_responses()?;
        let elapsed = self.now().since(started_at);
        self.longest_recovery = self.longest_recovery.max(elapsed);
        let target_index = self.commit_index();
        for id in self.members.ids() {
            let condition =
                format!("n{id} runs, follows a leader, has caught up to index {target_index} and has a complete log");
            self.require(RECOVERY_TIMEOUT, &condition, |cluster| cluster.has_recovered(id, target_index))?;
        }
        self.members.check().map_err(violation)?;
        if let Some(versions) = &mut self.versions {
            versions.record_recovery(self.members.members());
        }
        if self.load.has_exited() { Err(system_error("continue", "a client thread has ended early")) } else { Ok(()) }
    }

    /// The highest commit index that a member reports.
    fn commit_index(&self) -> Index {
        let indexes =
            self.members.ids().filter_map(|id| self.members.get(id).status()).map(|status| status.commit_index);
        indexes.max().unwrap_or(Index::ZERO)
    }

    fn has_recovered(&self, id: u8, target_index: Index) -> bool {
        let Some(status) = self.members.get(id).status() else { return false };
        let reaches_all = status.reachable.len() == status.members.len();
        reaches_all
            && status.leader.is_some()
            && status.applied >= target_index
            && status.unreadable_entries == 0
            && !status.log_incomplete
    }

    /// Waits until all members have the same state, and returns its hash. The clients must have stopped.
    pub fn await_agreement(&mut self) -> Result<u64, RunError> {
        let mut hash = 0;
        let condition = "all members have the same state after the last write";
        self.require(RECOVERY_TIMEOUT, condition, |cluster| {
            let statuses: Option<Vec<_>> = cluster.members.ids().map(|id| cluster.members.get(id).status()).collect();
            let Some(statuses) = statuses else { return false };
            hash = statuses[0].state_hash;
            statuses.iter().all(|status| (status.applied, status.state_hash) == (statuses[0].applied, hash))
        })?;
        Ok(hash)
    }
}

pub fn took_effect(proof: impl Into<String>) -> Result<FaultOutcome, RunError> {
    Ok(FaultOutcome::TookEffect(proof.into()))
}

pub fn no_effect(reason: impl Into<String>) -> Result<FaultOutcome, RunError> {
    Ok(FaultOutcome::NoEffect(reason.into()))
}

pub fn skipped(reason: impl Into<String>) -> Result<FaultOutcome, RunError> {
    Ok(FaultOutcome::Skipped(reason.into()))
}
