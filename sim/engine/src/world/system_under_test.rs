//! Simulated clients of a service other than the key-value store. Their requests are bytes that only the service
//! understands.

use super::{World, client::Origin};
use crate::{
    oracle::Oracle,
    scenario::Call,
    system_under_test::{Random, Request, ServiceUnderTest},
};
use iosdb_checker::history::{self, CommandReply, Data, StoreCommand};
use iosdb_core::{
    client::{ExecutionMode, Outcome},
    message::ReadMode,
    service::Access,
};

impl World {
    /// Makes a client submit a random request.
    pub(super) fn submit_request(&mut self, system_under_test: &ServiceUnderTest, client_id: u8, origin: Origin) {
        let now = self.now();
        let client = &mut self.clients[usize::from(client_id)];
        let random = &mut Random::new(self.choose, client_id, client.operations_begun + 1);
        let (access, bytes) = match client.actor.get_or_insert_with(&system_under_test.actor).request(random, now) {
            Request::Write(bytes) => (Access::Write, bytes),
            Request::Read(bytes) => (Access::Read, bytes),
        };
        assert!(!bytes.is_empty(), "a request has at least one byte");
        self.send_call(
            client_id,
            &Call { access, arguments: (system_under_test.notation.request)(&bytes) },
            bytes,
            origin,
        );
    }

    /// Submits the request of a plan line. The scenario parser does not know the service and cannot check the request,
    /// so an invalid one is reported here as a violation.
    pub(super) fn submit_call(&mut self, line: usize, client_id: u8, call: &Call) {
        let parsed = match &self.system_under_test {
            Some(system_under_test) => (system_under_test.notation.parse)(call.access, &call.arguments),
            None => Err("these members run the store; see docs/recipes/your-own-service.md".into()),
        };
        match parsed {
            Ok(bytes) => {
                self.await_operation(Some(line), client_id);
                self.send_call(client_id, call, bytes, Origin::Plan);
            }
            Err(error) => self.report_violation(Oracle::Assertion, format!("c{client_id} cannot {call}: {error}")),
        }
    }

    /// Whether the cluster has begun with a version that the old binary does not support, or a client has requested
    /// one.
    pub(super) fn may_old_binary_be_rejected(&self) -> bool {
        let Some(system_under_test) = &self.system_under_test else { return false };
        let Some(old) = &system_under_test.old else { return false };
        let is_too_new = |request: &[u8]| (system_under_test.notation.raised_version)(request) > Some(old.version);
        self.oracles.first_version() > Some(old.version)
            || self.records.iter().any(|record| is_too_new(&record.request))
    }

    fn send_call(&mut self, client_id: u8, call: &Call, bytes: Vec<u8>, origin: Origin) {
        let execution_mode = match call.access {
            Access::Write => ExecutionMode::Write,
            Access::Read => ExecutionMode::Read(ReadMode::Leader),
        };
        let commands = vec![StoreCommand::Get { key: Data(call.arguments.join(&b' ').into()) }];
        self.send_operation(client_id, (execution_mode, bytes.into()), commands, origin, call);
    }
}

/// Converts the outcome of a request to the form used in the history. The history stores the reply as a
/// `CommandReply::Value`.
pub(super) fn system_history_outcome(
    system_under_test: &ServiceUnderTest,
    mode: ExecutionMode,
    outcome: &Outcome,
) -> history::Outcome {
    let access = if mode == ExecutionMode::Write { Access::Write } else { Access::Read };
    match outcome {
        Outcome::Done { revision, reply } => {
            let answers = vec![CommandReply::Value {
                value: Data((system_under_test.notation.reply)(access, reply).into()),
                metadata: None,
            }];
            history::Outcome::Done { revision: Some(revision.0), answers }
        }
        Outcome::NotDone { .. } => history::Outcome::NotDone,
        Outcome::Unknown { .. } => history::Outcome::Unknown,
    }
}
