//! The workload of a live import: the real [`Import`](iosdb_import::Import) copies a [model of etcd](source) to the
//! simulated cluster.
//!
//! - [`importer`] drives the import in the process of the first client, and acts as its operator.
//! - [`surroundings`] changes the source, makes it lose data, and lets the second client write to the imported keys.
//! - [`oracle`] checks every change in the cluster, and each claim that it is safe to switch.
//!
//! The import works only in the safety phase, because the writes of the liveness phase would stop it.

mod importer;
mod oracle;
mod source;
mod surroundings;

use bytes::Bytes;
use importer::Importer;
use iosdb_core::{
    Caller,
    client::{ClientInput, ClientOutput, ExecutionMode, OperationId},
    message::ReadMode,
    service::Access,
};
use iosdb_sim::{
    Scenario,
    internals::{
        oracles::{Event, Kind, Verdict, WorkloadState},
        scenario::ImportWorkload,
        world::{
            World,
            workload::{Workload, WorldEvent},
        },
    },
};
use oracle::{ImportCheck, TargetChange};
use source::Source;
use std::collections::BTreeMap;
use surroundings::Surroundings;

/// The client in whose process the import runs.
const IMPORTER: u8 = 0;
/// The client that writes to the cluster during the import.
const OTHER_CLIENT: u8 = 1;
/// The prefix of the source's keys.
const KEY_PREFIX: &str = "imported/";
/// The lowest operation id of this workload. It lies between those of the history and those of the locks.
const FIRST_ID: u64 = 1 << 39;

/// The workload that a scenario enables with `import`.
pub struct LiveImport;

struct State {
    source: Source,
    surroundings: Surroundings,
    importer: Importer,
    /// The writes that any run of the import has sent, each with the caller that names the run.
    import_writes: BTreeMap<Bytes, Caller>,
    requests_begun: u64,
    check: ImportCheck,
}

impl WorkloadState for State {
    fn observe(&mut self, event: &Event<'_>) -> Verdict {
        let Kind::StoreChanged(change) = event.kind else { return Ok(()) };
        let model = event.model();
        let mut executions = model.executions.iter();
        let cause =
            executions.find(|execution| execution.before < change.revision && execution.after == change.revision);
        let change = TargetChange {
            revision: change.revision,
            key: Bytes::copy_from_slice(change.pair.key),
            entry: (!change.deleted).then(|| (Bytes::copy_from_slice(change.pair.value), change.pair.metadata.lease)),
            writer: match cause {
                None => oracle::Writer::LeaseExpiry,
                Some(execution) if self.import_writes.contains_key(&execution.request) => oracle::Writer::Import,
                Some(_) => oracle::Writer::OtherClient,
            },
            oldest_revision: model.model.state().oldest,
        };
        self.check.on_target_change(event, change)
    }
}

impl Workload for LiveImport {
    fn name(&self) -> &'static str {
        ImportWorkload::NAME
    }

    fn create(&self, scenario: &Scenario) -> Option<Box<dyn WorkloadState>> {
        if !scenario.workload.import.is_enabled() {
            return None;
        }
        let importer = Importer::new(scenario);
        Some(Box::new(State {
            source: Source::new(1),
            surroundings: Surroundings::default(),
            check: ImportCheck::new(importer.limits.quiet_period),
            importer,
            import_writes: BTreeMap::new(),
            requests_begun: 0,
        }))
    }

    fn start(&self, world: &mut World) {
        Driver { world }.plan_incidents();
    }

    fn on_event(&self, world: &mut World, event: WorldEvent<'_>) {
        match event {
            WorldEvent::ClientStarted(IMPORTER) => Driver { world }.plan_run(),
            WorldEvent::ClientClosing(IMPORTER) | WorldEvent::ClientExiting(IMPORTER) => Driver { world }.abort_run(),
            _ => {}
        }
    }

    fn owns_key(&self, key: &[u8]) -> bool {
        key.starts_with(KEY_PREFIX.as_bytes())
    }

    fn extra_requests(&self, world: &World) -> u64 {
        world.state::<State>().requests_begun
    }

    fn on_client_output(&self, world: &mut World, _: u8, output: &ClientOutput) -> bool {
        let ClientOutput::Complete { operation: operation @ OperationId(id), outcome } = output else { return false };
        let is_own = (FIRST_ID..2 * FIRST_ID).contains(id);
        if is_own {
            Driver { world }.on_outcome(*operation, outcome);
        }
        is_own
    }

    fn caller_of_write(&self, world: &World, request: &[u8]) -> Option<Caller> {
        world.state::<State>().import_writes.get(request).cloned()
    }
}

struct Driver<'w> {
    world: &'w mut World,
}

impl Driver<'_> {
    fn state(&mut self) -> &mut State {
        self.world.state_mut()
    }

    fn next_operation_id(&mut self) -> OperationId {
        self.state().requests_begun += 1;
        OperationId(FIRST_ID + self.state().requests_begun)
    }

    fn submit(&mut self, client: u8, operation: OperationId, request: Bytes) {
        let execution_mode = match iosdb_store::check(&request).expect("the request is valid") {
            Access::Read => ExecutionMode::Read(ReadMode::Leader),
            _ => ExecutionMode::Write,
        };
        let input = ClientInput::Submit {
            operation,
            execution_mode,
            caller: Caller::default(),
            is_urgent: iosdb_store::is_refresh(&request),
            payload: request,
            deadline: self.world.now() + self.world.scenario.cluster.client_deadline,
        };
        self.world.step_client(client, input);
    }
}
