//! Clients that watch keys.

mod oracle;
mod planned;

use super::LOCK_CLIENT_IDS;
use crate::{
    choice::Stream,
    oracles::{
        Event, Kind, Verdict, WorkloadState,
        waiters::{CONSUME_DELAY_MAX, ClientWaits, Waiter},
    },
    outcome::Counter,
    scenario::{Scenario, assertion::Observed},
    world::{
        Phase, World,
        scheduled::IncarnationNumber,
        workload::{Step, Workload, WorldEvent},
    },
};
use bytes::Bytes;
use iosdb_core::{
    Nanos, Revision,
    client::{ClientInput, ClientOutput, WatchEnd, WatchId},
    message::Rejection,
};
use oracle::{WatchCheck, WatchEvent};
use planned::PlannedWatch;
use std::collections::BTreeMap;

/// A client's action on a watch.
#[derive(Clone, Copy, Debug)]
enum WatchStep {
    Begin { number: u8, from: Revision },
    BeginPlanned { line: usize, from: Revision },
    Consume { watch: WatchId, bytes: usize },
    Cancel { watch: WatchId },
}

pub struct Watches;

struct State {
    clients: Vec<Watcher>,
    planned: BTreeMap<(u8, WatchId), PlannedWatch>,
    check: WatchCheck,
}

/// The watches of one client.
#[derive(Clone, Default)]
struct Watcher {
    /// The watches of the current process, each with the revision from which it continues.
    watches: BTreeMap<WatchId, Revision>,
    /// The number of watches begun, over all incarnations.
    watches_begun: u64,
}

impl WorkloadState for State {
    fn observe(&mut self, event: &Event<'_>) -> Verdict {
        if let Kind::ClientRestarted(client) = event.kind {
            self.check.forget(client);
        }
        Ok(())
    }

    fn add_waits(&self, event: &Event<'_>, client: u8, waits: &mut ClientWaits) {
        waits.has_waiter |= self.check.has_watch(client);
        let lagging = self.check.lagging_watches(client, event.model());
        waits.waiters.extend(lagging.map(|(watch, next)| Waiter::Watch { watch, next }));
    }
}

struct Driver<'w> {
    world: &'w mut World,
}

impl Workload for Watches {
    fn name(&self) -> &'static str {
        "watches"
    }

    fn create(&self, scenario: &Scenario) -> Option<Box<dyn WorkloadState>> {
        if scenario.workload.watches == 0 && scenario.plan.iter().all(|line| line.action.watch().is_none()) {
            return None;
        }
        let clients = vec![Watcher::default(); scenario.cluster.clients.into()];
        Some(Box::new(State { clients, planned: BTreeMap::new(), check: WatchCheck::new(scenario) }))
    }

    fn on_event(&self, world: &mut World, event: WorldEvent<'_>) {
        match event {
            WorldEvent::ClientStarted(client) => Driver { world }.begin_watches(client),
            WorldEvent::ClientExiting(client) => {
                world.state_mut::<State>().clients[usize::from(client)].watches.clear()
            }
            _ => {}
        }
    }

    fn unfinished_work(&self, world: &World) -> Option<String> {
        let client = (0..world.scenario.cluster.clients).find(|client| self.has_lagging_watch(world, *client))?;
        Some(format!("c{client} still lacks events of its watches"))
    }

    fn on_client_output(&self, world: &mut World, client: u8, output: &ClientOutput) -> bool {
        let mut driver = Driver { world };
        match output {
            ClientOutput::Events { watch, next, payload } if watch.0 < LOCK_CLIENT_IDS.start => {
                driver.on_events(client, *watch, *next, payload);
            }
            ClientOutput::WatchEnded { watch, reason } if watch.0 < LOCK_CLIENT_IDS.start => {
                driver.on_watch_ended(client, *watch, reason)
            }
            _ => return false,
        }
        true
    }

    fn has_open_watch(&self, world: &World, client: u8) -> bool {
        !world.state::<State>().clients[usize::from(client)].watches.is_empty()
    }

    fn observed_watch_output(&self, world: &World, line: usize) -> Option<Observed> {
        world.state::<State>().planned.values().find(|watch| watch.line == line).map(PlannedWatch::observed)
    }

    fn has_lagging_watch(&self, world: &World, client: u8) -> bool {
        world.state::<State>().check.lagging_watches(client, &world.oracles.model).next().is_some()
    }
}

/// A step in which a client creates a watch, consumes its events, or cancels it.
#[derive(Debug)]
struct ScheduledWatch {
    process: (u8, IncarnationNumber),
    step: WatchStep,
}

impl Step for ScheduledWatch {
    fn fingerprint(&self) -> (u64, u64, u64) {
        (21, self.process.0.into(), self.process.1.into())
    }

    fn client(&self) -> Option<(u8, IncarnationNumber)> {
        Some(self.process)
    }

    fn run(self: Box<Self>, world: &mut World) {
        let client = self.process.0;
        if let Some(input) = (Driver { world }).watch_input(client, self.step) {
            world.step_client(client, input);
        }
    }
}

/// Makes a client begin the watch of the line at this position of the plan.
pub(super) fn schedule_planned_watch(world: &mut World, client: u8, line: usize, from: Revision) {
    let step = WatchStep::BeginPlanned { line, from };
    world.schedule_step(world.now(), ScheduledWatch { process: world.client_process(client), step });
}

impl Driver<'_> {
    fn state_mut(&mut self) -> &mut State {
        self.world.state_mut()
    }

    /// Passes an event to the oracle. Returns false if it is a violation.
    fn notify_oracle(&mut self, watch_event: WatchEvent<'_>) -> bool {
        self.world.check(|state: &mut State, event| state.check.observe(event, watch_event))
    }

    /// Schedules the watches of a new client process.
    fn begin_watches(&mut self, client_id: u8) {
        let incarnation = self.world.clients[usize::from(client_id)].incarnation;
        for number in 0..self.world.scenario.workload.watches {
            let rng_key = [u64::from(client_id), u64::from(incarnation), u64::from(number)];
            let due_at = self.world.now()
                + self.world.choose.duration(
                    (Nanos::ZERO, Nanos(self.world.scenario.run.0 / 2)),
                    Stream::Watch,
                    &rng_key,
                );
            // Some watches begin at the first revision, some later, and some wait for a revision that does not exist
            // yet.
            let from =
                Revision(self.world.choose.between(0, 40, Stream::Watch, &[rng_key[0], rng_key[1], rng_key[2], 1]));
            self.world.schedule_step(
                due_at,
                ScheduledWatch { process: (client_id, incarnation), step: WatchStep::Begin { number, from } },
            );
        }
    }

    /// The input for a client that creates, continues or cancels a watch.
    fn watch_input(&mut self, client_id: u8, step: WatchStep) -> Option<ClientInput> {
        let client = &mut self.state_mut().clients[usize::from(client_id)];
        match step {
            WatchStep::Begin { number, from } => {
                let request = self.world.scenario.workload.watch(self.world.choose, client_id, number);
                Some(self.begin_watch(client_id, request, from))
            }
            WatchStep::BeginPlanned { line, from } => {
                let watch = WatchId(client.watches_begun);
                let request = self.begin_planned_watch(line, client_id, watch);
                Some(self.begin_watch(client_id, request, from))
            }
            WatchStep::Consume { watch, bytes } => {
                client.watches.contains_key(&watch).then_some(ClientInput::Consumed { watch, bytes })
            }
            WatchStep::Cancel { watch } => {
                client.watches.remove(&watch)?;
                self.notify_oracle(WatchEvent::Cancelled { client: client_id, watch });
                Some(ClientInput::Unwatch { watch })
            }
        }
    }

    fn begin_watch(&mut self, client_id: u8, request: Bytes, from: Revision) -> ClientInput {
        let client = &mut self.state_mut().clients[usize::from(client_id)];
        let watch = WatchId(client.watches_begun);
        client.watches_begun += 1;
        client.watches.insert(watch, from);
        self.notify_oracle(WatchEvent::Began { client: client_id, watch, request: &request, from });
        self.world.outcome.counters.count(Counter::Watches);
        ClientInput::Watch { watch, payload: request, from }
    }

    /// Handles the events that a client receives for a watch. After a delay, the client consumes them or, rarely,
    /// cancels the watch.
    fn on_events(&mut self, client_id: u8, watch: WatchId, next: Revision, payload: &Bytes) {
        let is_planned = self.on_planned_events(client_id, watch, payload);
        if !self.notify_oracle(WatchEvent::Replied { client: client_id, watch, next, payload }) {
            return;
        }
        let incarnation = self.world.clients[usize::from(client_id)].incarnation;
        let client = &mut self.state_mut().clients[usize::from(client_id)];
        client.watches.insert(watch, next);
        let rng_key = [u64::from(client_id), watch.0, next.0];
        let should_cancel =
            !is_planned && !payload.is_empty() && self.world.choose.chance(20_000, Stream::Watch, &rng_key);
        let step = match should_cancel {
            true => WatchStep::Cancel { watch },
            false if payload.is_empty() => return,
            false => WatchStep::Consume { watch, bytes: payload.len() },
        };
        let due_at =
            self.world.now() + self.world.choose.duration((Nanos::ZERO, CONSUME_DELAY_MAX), Stream::Watch, &rng_key);
        self.world.schedule_step(due_at, ScheduledWatch { process: (client_id, incarnation), step });
    }

    /// Handles the end of a watch. The client restarts it after a valid rejection.
    fn on_watch_ended(&mut self, client_id: u8, watch: WatchId, reason: &WatchEnd) {
        let incarnation = self.world.clients[usize::from(client_id)].incarnation;
        let client = &mut self.state_mut().clients[usize::from(client_id)];
        let Some(next) = client.watches.remove(&watch) else { return };
        if !self.notify_oracle(WatchEvent::Ended {
            client: client_id,
            watch,
            reason,
            may_be_denied: self.world.is_tenant(client_id),
        }) {
            return;
        }
        if self.on_planned_watch_ended(client_id, watch, reason) {
            return;
        }
        match reason {
            WatchEnd::Rejected(Rejection::Compacted { oldest }) => {
                self.world.outcome.counters.count(Counter::WatchesCompacted);
                let step = WatchStep::Begin { number: watch.0 as u8, from: *oldest };
                let due_at = self.world.now() + CONSUME_DELAY_MAX;
                self.world.schedule_step(due_at, ScheduledWatch { process: (client_id, incarnation), step });
            }
            WatchEnd::Rejected(Rejection::Denied(_)) => {
                let step = WatchStep::Begin { number: watch.0 as u8, from: next };
                if self.world.phase == Phase::Safety {
                    let due_at = self.world.now() + Nanos(self.world.scenario.run.0 / 20);
                    self.world.schedule_step(due_at, ScheduledWatch { process: (client_id, incarnation), step });
                }
            }
            WatchEnd::Closed | WatchEnd::Rejected(_) => {}
        }
    }
}
