//! The oracles. Each is a value with its own state and one entry, `observe`, which takes an [`Event`] and says whether
//! the event violates a promise. An oracle cannot change the run. It sees members and clients only through
//! [`view::ClusterView`], so its tests need no simulation (`fixture.rs`).
//!
//! The [`ghost`] checks the protocol. It has one method for each kind of event, and other oracles read it.
//!
//! An oracle that concerns only one workload belongs to that workload's [`WorkloadState`].
//!
//! Simulated clients and the phases of a run may read what an oracle knows, such as the model's state.

mod audit;
mod allowances;
pub mod availability;
pub mod callers;
mod client_check;
mod clones;
mod divergence;
mod event;
pub mod fixture;
pub mod ghost;
pub mod health;
mod history_check;
mod leader_contact;
pub mod leaks;
mod lease_duration;
pub mod message_budget;
pub mod model_check;
mod overload;
pub mod repairs;
mod requested_changes;
mod permissions;
mod roles;
mod scrub;
mod survival;
pub mod view;
pub mod waiters;
pub mod wall_clocks;

pub use event::{Earlier, Event, Kind, Tally};

use crate::{oracle::Violation, scenario::Scenario, system_under_test::ServiceUnderTest};
use std::{any::Any, sync::Arc};

pub type Verdict = Result<(), Violation>;

/// The clients and oracles of a [workload](crate::world::workload) in one run.
pub trait WorkloadState: Any {
    /// Passes an event to the workload's oracles. They may build on the model and on the oracle `availability`.
    fn observe(&mut self, _event: &Event<'_>) -> Verdict {
        Ok(())
    }

    /// Adds what a client waits for, so that the oracle `wakeup` can check that it is told in time.
    fn add_waits(&self, _event: &Event<'_>, _client: u8, _waits: &mut waiters::ClientWaits) {}
}

/// Gives `body` a stack frame of its own. That of a rare check holds a whole node, and each call probes all its pages.
#[inline(never)]
fn outlined<T>(body: impl FnOnce() -> T) -> T {
    body()
}

/// The oracles of one run.
pub struct Oracles {
    leader_contacts: leader_contact::LeaderContacts,
    pub model: model_check::ModelCheck,
    pub permissions: permissions::Permissions,
    allowances: allowances::Allowances,
    lease_duration: lease_duration::LeaseDuration,
    divergence: divergence::Divergence,
    clocks: wall_clocks::ClockCheck,
    clients: client_check::ClientChecks,
    history: history_check::HistoryCheck,
    pub availability: availability::Availability,
    /// The same promise for the slowest delays of the scenario, if it has slow ones.
    slow_availability: Option<availability::Availability>,
    roles: roles::Roles,
    waiters: waiters::Waiters,
    pub overload: overload::Overload,
    pub survival: survival::Survival,
    scrubbers: scrub::Scrubbers,
    audit: audit::Audit,
    pub changes: requested_changes::RequestedChanges,
    pub repairs: repairs::Repairs,
    message_budget: message_budget::MessageBudget,
    leaks: leaks::Leaks,
}

impl Default for Oracles {
    fn default() -> Self {
        Self::new(&Scenario::default(), None)
    }
}

impl Oracles {
    /// `system_under_test` is the service that the members run, if it is not the store.
    pub(crate) fn new(scenario: &Scenario, system_under_test: Option<Arc<ServiceUnderTest>>) -> Self {
        Self {
            leader_contacts: leader_contact::LeaderContacts::new(scenario),
            model: model_check::ModelCheck::new(scenario, system_under_test.is_none()),
            permissions: Default::default(),
            allowances: Default::default(),
            lease_duration: Default::default(),
            divergence: Default::default(),
            clocks: Default::default(),
            clients: client_check::ClientChecks::new(scenario),
            history: history_check::HistoryCheck { system_under_test },
            availability: availability::Availability::new(scenario),
            slow_availability: availability::Availability::slow(scenario),
            roles: roles::Roles::new(scenario),
            waiters: waiters::Waiters::new(scenario),
            overload: overload::Overload::new(scenario),
            survival: survival::Survival::new(scenario),
            scrubbers: scrub::Scrubbers::new(scenario),
            audit: Default::default(),
            changes: Default::default(),
            repairs: Default::default(),
            message_budget: Default::default(),
            leaks: Default::default(),
        }
    }

    /// The oracles that those of a workload build on.
    pub fn as_earlier(&self) -> Earlier<'_> {
        Earlier { model: Some(&self.model), availability: Some(&self.availability) }
    }

    /// Returns the first violation. All oracles see the event even then, because a run with `refinement only` goes on.
    #[inline]
    pub fn observe(&mut self, event: &Event<'_>, workloads: &mut [Box<dyn WorkloadState>]) -> Verdict {
        // Each frequent kind gets its own copy of `pass_on`, from which the compiler drops the oracles that ignore it.
        macro_rules! by_kind {
            ($($kind:ident { $($field:ident),* })*) => {
                match event.kind {
                    $(Kind::$kind { $($field),* } => {
                        outlined(|| self.pass_on(Kind::$kind { $($field),* }, event, workloads))
                    })*
                    kind => outlined(|| self.pass_on(kind, event, workloads)),
                }
            };
        }
        by_kind! {
            StepBegins { id, local_time, input }
            Stepped { id, local_time, unix_ns, outputs }
            NodeEvent { id, node_event }
            Broadcast { from, message }
            Sent { from, to, message, bytes }
            Routed { from, to, message, arrives_at, is_link_full }
            Received { to, message, bytes }
            ClientStepBegins { client, input }
            ClientStepped { client, outputs }
        }
    }

    #[inline(always)]
    fn pass_on(&mut self, kind: Kind<'_>, event: &Event<'_>, workloads: &mut [Box<dyn WorkloadState>]) -> Verdict {
        let mut event = Event { kind, ..*event };
        let mut first = None;
        let mut keep = |verdict: Verdict| {
            if let Err(violation) = verdict {
                first.get_or_insert(violation);
            }
        };
        keep(self.leader_contacts.observe(&event));
        keep(self.model.observe(&event));
        event.earlier.model = Some(&self.model);
        keep(self.permissions.observe(&event));
        keep(self.allowances.observe(&event));
        keep(self.lease_duration.observe(&event));
        keep(self.divergence.observe(&event));
        keep(self.clocks.observe(&event));
        keep(callers::Callers.observe(&event));
        keep(self.clients.observe(&event));
        keep(self.history.observe(&event));
        keep(self.availability.observe(&event));
        if let Some(oracle) = &mut self.slow_availability {
            keep(oracle.observe(&event));
        }
        event.earlier.availability = Some(&self.availability);
        keep(self.roles.observe(&event));
        for workload in &mut *workloads {
            keep(workload.observe(&event));
        }
        keep(clones::Clones.observe(&event));
        keep(self.waiters.observe(&event, workloads));
        keep(self.overload.observe(&event));
        keep(self.survival.observe(&event));
        keep(health::Health.observe(&event));
        keep(self.scrubbers.observe(&event));
        keep(self.audit.observe(&event));
        keep(self.changes.observe(&event));
        keep(self.repairs.observe(&event));
        keep(self.message_budget.observe(&event));
        keep(self.leaks.observe(&event));
        first.map_or(Ok(()), Err)
    }
}
