//! The study: measures the cost of quorum sizes and replication modes, on the real code in simulated time.
//!
//! A study performs a list of runs and evaluates their measurements ([`Figures`]). Each run is a pure function of its
//! [`Setup`]. A study answers three questions ([`Part`]):
//! - What does a commit cost, for every cluster size, quorum size and mode?
//! - How long do clients get no answer after the leader fails completely or partly?
//! - How does one dead or slow follower affect the latency of all clients?
//!
//! The expected results are checked in [`findings`], so a study can fail.
//!
//! | file | contents |
//! | --- | --- |
//! | [`setup`] | the parameters of a run: cluster, mode, conditions, fault |
//! | `run` | the run, on the simulator's world |
//! | [`wires`] | the network: bandwidth, distance, queues |
//! | [`meter`] | the counters of a run, and the figures computed from them |
//! | [`findings`] | expected results, and whether they are met |
//! | [`endurance`] | one long run, in which costs and resource usage must not grow |
//! | [`table`], [`page`], [`plot`] | output as text, CSV and one HTML page |
//!
//! A study deliberately leaves out randomness in the network, faults other than the one in the setup, and checks of the
//! replies that clients get. Ordinary simulator runs cover all of these. Floats are only used to present figures.

pub mod endurance;
pub mod findings;
pub mod meter;
pub mod page;
pub mod plot;
mod run;
pub mod setup;
pub mod table;
pub mod wires;

use iosdb_sim::internals::choice::mix;
use meter::Figures;
use setup::{Conditions, Fault, Mode, Setup};
use std::sync::{
    Mutex,
    atomic::{AtomicUsize, Ordering},
};

/// The cluster size at which leader outages and faulty followers are studied in every mode.
pub const TYPICAL_NODES: u8 = 5;

/// One of the three questions that a study answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// The cost of a commit by cluster size, quorum size and mode.
    Grid,
    /// How long clients get no answer after a fault of the leader.
    Outages,
    /// The effect of one dead or slow follower on latency.
    Followers,
}

impl Part {
    pub const NAMES: [(Part, &'static str); 3] =
        [(Part::Grid, "grid"), (Part::Outages, "outages"), (Part::Followers, "followers")];

    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(part, _)| *part == self).map_or("", |(_, name)| name)
    }
}

/// The parameters of a study.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    pub parts: Vec<Part>,
    /// The cluster sizes to study in the `Grid` part.
    pub nodes: Vec<u8>,
    pub modes: Vec<Mode>,
    /// The number of runs for each kind of outage. Every run has a different seed.
    pub tries: u16,
    pub conditions: Conditions,
    /// The seed of all random choices.
    pub seed: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    pub part: Part,
    pub setup: Setup,
    pub figures: Figures,
}

/// A plan with the results of all its runs, in the plan's order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Study {
    pub plan: Plan,
    pub runs: Vec<Run>,
}

impl Plan {
    /// Every run that the plan requires.
    pub fn setups(&self) -> Vec<(Part, Setup)> {
        let mut setups = Vec::new();
        for part in &self.parts {
            let all = match part {
                Part::Grid => self.grid(),
                Part::Outages => self.outages(),
                Part::Followers => self.followers(),
            };
            setups.extend(all.into_iter().map(|setup| (*part, setup)));
        }
        setups
    }

    fn setup(&self, nodes: u8, phase2_size: u8, mode: Mode, fault: Fault) -> Setup {
        Setup { nodes, phase2_size, mode, fault, conditions: self.conditions.clone(), seed: self.seed }
    }

    fn grid(&self) -> Vec<Setup> {
        let mut setups = Vec::new();
        for nodes in &self.nodes {
            for phase2_size in 1..=Setup::majority(*nodes) {
                let cells = self.modes.iter().map(|mode| self.setup(*nodes, phase2_size, *mode, Fault::None));
                setups.extend(cells);
            }
        }
        setups
    }

    /// The outage runs: [`TYPICAL_NODES`] members in every mode. The first mode is also run with a small cluster
    /// and with a small phase 2 quorum.
    fn outages(&self) -> Vec<Setup> {
        let mut clusters: Vec<_> =
            self.modes.iter().map(|mode| (TYPICAL_NODES, Setup::majority(TYPICAL_NODES), *mode)).collect();
        clusters.extend(self.modes.iter().take(1).flat_map(|mode| [(3, 2, *mode), (TYPICAL_NODES, 2, *mode)]));
        let mut setups = Vec::new();
        for (nodes, phase2_size, mode) in clusters {
            for fault in Fault::OUTAGES {
                let setup = self.setup(nodes, phase2_size, mode, fault);
                setups.extend((0..u64::from(self.tries)).map(|nth| Setup { seed: self.seed + nth, ..setup.clone() }));
            }
        }
        setups
    }

    fn followers(&self) -> Vec<Setup> {
        let mut setups = Vec::new();
        for mode in &self.modes {
            for phase2_size in 1..=Setup::majority(TYPICAL_NODES) {
                let faults = [Fault::None, Fault::FollowerDead, Fault::FollowerSlow];
                setups.extend(faults.map(|fault| self.setup(TYPICAL_NODES, phase2_size, *mode, fault)));
            }
        }
        setups
    }

    /// Executes all runs on `jobs` threads. `progress` is called after each run.
    pub fn run(self, jobs: usize, progress: &(dyn Fn() + Sync)) -> Study {
        let setups = self.setups();
        let next = AtomicUsize::new(0);
        let runs = Mutex::new(Vec::new());
        let work = || {
            loop {
                let position = next.fetch_add(1, Ordering::Relaxed);
                let Some((part, setup)) = setups.get(position) else { break };
                let run = Run { part: *part, setup: setup.clone(), figures: run::run(setup) };
                runs.lock().expect("no thread panics while it adds a run").push((position, run));
                progress();
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..jobs.max(1) {
                scope.spawn(work);
            }
        });
        let mut runs = runs.into_inner().expect("no thread panics while it adds a run");
        runs.sort_by_key(|(position, _)| *position);
        Study { plan: self, runs: runs.into_iter().map(|(_, run)| run).collect() }
    }
}

impl Study {
    /// A hash over all runs; equal studies have equal digests.
    pub fn digest(&self) -> u64 {
        self.runs.iter().fold(0, |digest, run| mix(digest ^ run.figures.digest))
    }

    pub fn part(&self, part: Part) -> impl Iterator<Item = &Run> {
        self.runs.iter().filter(move |run| run.part == part)
    }

    /// The figures of the `Grid` run with this cluster size, quorum size and mode, if it was studied.
    pub fn cell(&self, nodes: u8, phase2_size: u8, mode: Mode) -> Option<&Figures> {
        let wanted = |run: &&Run| {
            (run.setup.nodes, run.setup.phase2_size, run.setup.mode.name) == (nodes, phase2_size, mode.name)
        };
        self.part(Part::Grid).find(wanted).map(|run| &run.figures)
    }
}

#[cfg(test)]
mod tests;
