//! Runs the [commands](Command) of a plan.
//!
//! The history for the linearizability checker cannot express leases, conditions or increments. Such requests are
//! checked like random ones: the oracle `model` checks each reply, `read` checks that the reply is recent, and `watch`
//! checks each event. Only the changes that they cause are added to the history.

use super::watches::schedule_planned_watch;
use crate::{
    describe::reply_text,
    oracles::WorkloadState,
    scenario::{
        Action, Command, CommandKind, Scenario,
        assertion::{Expected, Observed},
    },
    world::{
        Phase, World,
        scheduled::IncarnationNumber,
        workload::{Step, Workload, WorldEvent},
    },
};
use bytes::Bytes;
use iosdb_core::{
    LeaseId, Nanos, Time,
    client::{ClientInput, ClientOutput, ExecutionMode, OperationId, Outcome},
    message::ReadMode,
    service::Access,
};
use iosdb_store::{OperationReply, Reply};
use std::collections::BTreeMap;

/// The operation id of a later refresh of a `lease keep` is this value plus the position of its line in the plan. These
/// refreshes have no operation number of their own, so their ids are above the range of `u32`.
const FIRST_REFRESH_ID: u64 = 1 << 32;
/// The pause of `ios lease keep` after a refresh without a response.
const REFRESH_RETRY: Nanos = Nanos::millis(100);

#[derive(Default)]
struct State {
    pending: BTreeMap<(u8, OperationId), Pending>,
    leases: BTreeMap<String, LeaseId>,
    /// The request of each `lease keep`, by its line.
    refreshes: BTreeMap<usize, Bytes>,
    /// The outcome of opening each watch, by its line.
    watch_open_outcomes: BTreeMap<usize, Observed>,
}

struct Pending {
    line: usize,
    request: Bytes,
    sent_at: Time,
}

pub struct Commands;

impl WorkloadState for State {}

struct Driver<'w> {
    world: &'w mut World,
}

impl Workload for Commands {
    fn name(&self) -> &'static str {
        "commands"
    }

    fn create(&self, scenario: &Scenario) -> Option<Box<dyn WorkloadState>> {
        scenario.commands().next()?;
        Some(Box::new(State::default()))
    }

    fn on_event(&self, world: &mut World, event: WorldEvent<'_>) {
        if let WorldEvent::ClientRestarted(client) = event {
            Driver { world }.drop_commands(client);
        }
    }

    fn on_client_output(&self, world: &mut World, client: u8, output: &ClientOutput) -> bool {
        let ClientOutput::Complete { operation, outcome } = output else { return false };
        Driver { world }.complete_command(client, *operation, outcome)
    }

    fn run_line(&self, world: &mut World, line: usize, action: &Action) -> Option<bool> {
        let Action::Client { client, command, .. } = action else { return None };
        Some(Driver { world }.submit_command(line, *client, command))
    }

    /// Covers only watches that have not started. Once a watch has started, the workload `watches` reports it, and that
    /// workload is queried first.
    fn observed_watch_output(&self, world: &World, line: usize) -> Option<Observed> {
        world.state::<State>().watch_open_outcomes.get(&line).cloned()
    }
}

/// A step in which a client refreshes the lease of the `lease keep` at position `line` in the plan.
#[derive(Debug)]
struct Refresh {
    process: (u8, IncarnationNumber),
    line: usize,
}

impl Step for Refresh {
    fn fingerprint(&self) -> (u64, u64, u64) {
        (80, self.process.0.into(), self.line as u64)
    }

    fn client(&self) -> Option<(u8, IncarnationNumber)> {
        Some(self.process)
    }

    fn run(self: Box<Self>, world: &mut World) {
        let client = self.process.0;
        Driver { world }.refresh_lease(client, self.line);
    }
}

impl Driver<'_> {
    fn state(&self) -> &State {
        self.world.state()
    }

    fn state_mut(&mut self) -> &mut State {
        self.world.state_mut()
    }

    /// Returns false if the command names a lease that is not granted yet.
    fn submit_command(&mut self, line: usize, client: u8, command: &Command) -> bool {
        let Ok((access, request)) = command.request(&|name| self.state().leases.get(name).copied()) else {
            return false;
        };
        let number = self.world.begin_unrecorded_operation(line, client, command, command.mode != ReadMode::Stale);
        let mode = if access == Access::Read { ExecutionMode::Read(command.mode) } else { ExecutionMode::Write };
        self.send_command(line, (client, OperationId(number.into())), mode, request);
        true
    }

    fn send_command(
        &mut self,
        line: usize,
        (client, operation): (u8, OperationId),
        execution_mode: ExecutionMode,
        payload: Bytes,
    ) {
        let sent_at = self.world.now();
        self.state_mut().pending.insert((client, operation), Pending { line, request: payload.clone(), sent_at });
        let deadline = sent_at + self.world.time_limit(Some(line)).max(self.world.scenario.cluster.client_deadline);
        let caller = Default::default();
        let is_urgent = iosdb_store::is_refresh(&payload);
        self.world.step_client(
            client,
            ClientInput::Submit { operation, execution_mode, caller, payload, deadline, is_urgent },
        );
    }

    /// Sends the next refresh of a `lease keep`. Refreshes stop after the safety phase, so that all leases can expire.
    fn refresh_lease(&mut self, client: u8, line: usize) {
        if let Some(request) = self.state_mut().refreshes.remove(&line).filter(|_| self.world.phase == Phase::Safety) {
            let operation = OperationId(FIRST_REFRESH_ID + line as u64);
            self.send_command(line, (client, operation), ExecutionMode::Write, request);
        }
    }

    /// Returns false if the operation is not that of a command.
    fn complete_command(&mut self, client: u8, operation: OperationId, outcome: &Outcome) -> bool {
        let Some(pending) = self.state_mut().pending.remove(&(client, operation)) else { return false };
        let Action::Client { command, .. } = self.world.scenario.plan[pending.line].action.clone() else {
            unreachable!("only a command is pending here")
        };
        let (observed, mut description) = match outcome {
            Outcome::Done { reply, .. } => {
                (Observed::of_reply(&pending.request, reply), reply_text(&pending.request, reply))
            }
            Outcome::NotDone { reason } => (Expected::NotDone.into(), reason.to_string()),
            Outcome::Unknown { reason } => (Expected::Unknown.into(), reason.to_string()),
        };
        if let (Some(name), Some(OperationReply::Granted { lease, .. })) = (command.lease_name, last_reply(outcome)) {
            self.state_mut().leases.insert(name, lease);
        }
        if matches!(command.kind, CommandKind::Watch { .. }) {
            let no_events = Observed { text: Vec::new(), ..Expected::value(0).into() };
            self.state_mut()
                .watch_open_outcomes
                .insert(pending.line, if observed.is_ok { no_events } else { observed.clone() });
        }
        match (command.kind, outcome) {
            (CommandKind::KeepAlive, _) => {
                let delay = self.refresh_delay(pending.sent_at, outcome);
                self.state_mut().refreshes.insert(pending.line, pending.request);
                if let Some(delay) = delay {
                    let refresh = Refresh { process: self.world.client_process(client), line: pending.line };
                    self.world.schedule_step(self.world.now() + delay, refresh);
                }
            }
            (CommandKind::Watch { from, .. }, Outcome::Done { revision, .. }) => {
                let from = from.unwrap_or(revision.next());
                description = format!("watching from revision {from}");
                schedule_planned_watch(self.world, client, pending.line, from);
            }
            (_, Outcome::Done { revision, .. }) if observed.is_ok => description += &format!(" @ revision {revision}"),
            _ => {}
        }
        if let Ok(number) = u32::try_from(operation.0) {
            self.world.fold_digest(u64::from(number) << 8 | u64::from(client));
            self.world.end_unrecorded_operation(client, number, &observed, description);
        }
        true
    }

    /// The delay until the next refresh: a third of the TTL after the last was sent, as in `ios lease keep`. Returns
    /// `None` if the lease has expired or was revoked.
    fn refresh_delay(&self, sent_at: Time, outcome: &Outcome) -> Option<Nanos> {
        let Some(OperationReply::Refreshed(ttls)) = last_reply(outcome) else { return Some(REFRESH_RETRY) };
        let ttl = ttls.items().next().filter(|ttl| *ttl > Nanos::ZERO)?;
        Some((sent_at + Nanos(ttl.0 / 3)).max(self.world.now()).since(self.world.now()))
    }

    /// Ends the pending commands of a crashed client with an unknown outcome.
    fn drop_commands(&mut self, client: u8) {
        let dropped: Vec<_> = self.state().pending.keys().copied().filter(|(owner, _)| *owner == client).collect();
        for key @ (_, OperationId(id)) in dropped {
            self.state_mut().pending.remove(&key);
            if let Ok(number) = u32::try_from(id) {
                self.world.end_unrecorded_operation(
                    client,
                    number,
                    &Expected::Unknown.into(),
                    "the client crashed".into(),
                );
            }
        }
    }
}

fn last_reply(outcome: &Outcome) -> Option<OperationReply<'_>> {
    let Outcome::Done { reply, .. } = outcome else { return None };
    let Ok(Reply::Outcomes(mut outcomes)) = Reply::decode(reply) else { return None };
    outcomes.pop()
}
