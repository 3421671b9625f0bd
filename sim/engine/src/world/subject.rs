//! Simulated clients of the *subject*: a service under test other than the key-value store. Their requests are bytes
//! that only the service understands.

use super::{World, client::Origin};
use crate::subject::{Random, Request, ServiceUnderTest};
use bytes::Bytes;
use iosdb_checker::history::{self, Answer, Data, Verb};
use iosdb_core::{
    client::{ExecutionMode, Outcome},
    message::ReadMode,
};

impl World {
    /// Makes a client submit a random request.
    pub(super) fn submit_request(&mut self, subject: &ServiceUnderTest, client_id: u8, origin: Origin) {
        let number = self.clients[usize::from(client_id)].operations_begun + 1;
        let (execution_mode, bytes) = match (subject.request)(&mut Random::new(self.choose, client_id, number)) {
            Request::Write(bytes) => (ExecutionMode::Write, bytes),
            Request::Read(bytes) => (ExecutionMode::Read(ReadMode::Leader), bytes),
        };
        assert!(!bytes.is_empty(), "a request has at least one byte");
        let request = Data(Bytes::from(bytes));
        let verbs = vec![Verb::Get { key: request.clone() }];
        self.send_operation(client_id, (execution_mode, request.0.clone()), verbs, origin, &request);
    }
}

/// Converts the outcome of a request to the form used in the history. The history stores the reply as an
/// `Answer::Value`.
pub(super) fn subject_history_outcome(outcome: &Outcome) -> history::Outcome {
    match outcome {
        Outcome::Done { revision, reply } => {
            let answers = vec![Answer::Value { value: Data(reply.clone()), metadata: None }];
            history::Outcome::Done { revision: Some(revision.0), answers }
        }
        Outcome::NotDone { .. } => history::Outcome::NotDone,
        Outcome::Unknown { .. } => history::Outcome::Unknown,
    }
}
