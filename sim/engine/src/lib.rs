//! The deterministic simulator of Ios. It runs whole clusters of a replicated service in one thread and in virtual
//! time, with crashes, partitions, corrupted disks and wrong clocks, and checks every step.
//!
//! This example tests a replicated sum in a run in which one member loses power:
//!
//! ```
//! use iosdb_sim::{Random, Request, Scenario, Simulation};
//! use iosdb_typed::{Context, StateMachine};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Clone, Default, Serialize, Deserialize)]
//! struct Sum(u64);
//!
//! impl StateMachine for Sum {
//!     const NAME: &str = "sum";
//!     type Command = u64;
//!     type Reply = u64;
//!     type Query = ();
//!     type QueryReply = u64;
//!
//!     fn apply(&mut self, amount: u64, _: &Context) -> u64 {
//!         self.0 += amount;
//!         self.0
//!     }
//!
//!     fn query(&self, (): ()) -> u64 {
//!         self.0
//!     }
//! }
//!
//! // Clients add only even numbers, so the sum must always be even.
//! let request = |random: &mut Random| match random.below(3) {
//!     0 => Request::Read(()),
//!     _ => Request::Write(2 * random.below(10)),
//! };
//! let invariant = |sum: &Sum| sum.0 % 2 == 0;
//! let simulation = Simulation::typed(request, invariant);
//!
//! let text = "ios-scenario 1\nworkload ops=20\nat 100ms crash n0 power for=50ms\n";
//! let scenario: Scenario = text.parse().unwrap();
//! assert_eq!(simulation.run(&scenario).violation, None);
//! ```
//!
//! A [`Scenario`] describes one run: the cluster, the workload and the faults. Most tests do not write scenarios, but
//! call [`Simulation::check`], which generates one scenario for each seed and shrinks the first one that fails.
//! `docs/recipes/your-own-service.md` shows how to find a bug that way.

mod choice;
mod coverage;
mod diagram;
mod exemptions;
mod generator;
mod guard;
mod measurement;
#[warn(missing_docs)]
mod oracle;
mod oracles;
#[warn(missing_docs)]
mod outcome;
mod rate;
mod scenario;
#[warn(missing_docs)]
mod shrink;
#[warn(missing_docs)]
mod simulation;
mod store_model;
mod explanation;
#[warn(missing_docs)]
mod system_under_test;
mod sweep;
mod describe;
mod workloads;
mod world;

pub use oracle::{Oracle, Violation};
pub use outcome::{Counter, Outcome};
pub use scenario::{ParseError, Scenario};
pub use shrink::Shrunk;
pub use simulation::Simulation;
pub use sweep::FailedRun;
pub use system_under_test::{Applied, News, Random, Request};

/// Internals for the `sim` binary and for workloads in other crates. They are not part of the stable API.
#[doc(hidden)]
pub mod internals {
    pub mod choice {
        pub use crate::choice::{Chooser, Stream, mix};
    }
    pub mod coverage {
        pub use crate::coverage::{
            CoveragePoint, LIFETIMES, all,
            coincidences::{EXEMPT_COINCIDENCES, PendingWork},
            etcd_methods::ETCD_METHODS,
            features::{EXEMPT_PAIRS, pair_names},
            lowered::GATEWAY_PREFIX,
            options::{EXEMPT_OPTIONS, OptionValues},
            sometimes,
        };
    }
    pub mod diagram {
        pub use crate::diagram::{
            SHOWN_EVENTS_MAX, Window, diagram, html,
            model::{CopyOutcome, Counts, Diagram},
        };
    }
    pub mod measurement {
        pub use crate::{
            measurement::{Durations, Measurements, NO_ZONE, Outage, Requests, Service, Work},
            world::stages::{Stage, StageStart},
        };
    }
    pub mod oracles {
        pub use crate::{
            exemptions::Exemption,
            oracles::{Event, Kind, Verdict, WorkloadState, callers, fixture, leaks, view},
        };
    }
    pub mod scenario {
        pub use crate::scenario::{
            EtcdWorkload, Expect, Focus, GATEWAY_REQUEST_TIMEOUT, GatewayLimits, ImportWorkload, LockRequestKind,
            MessageKind, Refinement, Retention, Setting, Template, check, event, parse,
        };
    }
    pub mod store_model {
        pub use crate::store_model::{ALARM_MEMBERS, Change, KeyGroup};
    }
    pub mod sweep {
        pub use crate::sweep::{Campaign, ScenarioSource, Shard, Sweep, failure};
    }
    pub mod describe {
        pub use crate::describe::{format_for_violation, summarize};
    }
    pub mod workloads {
        pub use crate::workloads::{
            locks::oracle::LOCK_NAME,
            requests::{generate_key_group, users},
        };
    }
    pub mod world {
        pub use crate::world::{
            Phase, TriggerPoint, World, client, client_table,
            crashed_disks::{CrashKind, CrashedDisk, before_upgrade},
            event_queue, network, trace_event, workload,
        };
    }
    pub use crate::{
        explanation::narrate,
        generator::{Profile, generate},
        guard::run_catching_panics,
        oracles::action_names,
        outcome::{CounterKind, MessageCounts, StepCounts, expectation_mismatch, first_ineffective_line},
        rate::limits_resources,
        shrink::{Runner, SHRINK_BUDGET_EVENTS, shrink},
    };
}
