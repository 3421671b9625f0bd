//! The workload of an exploration: the service that the members run, and the writes that their clients send.

use crate::subject::AnyService;
use bytes::Bytes;
use iosdb_core::{
    Index, Sequence, SessionId, Span,
    message::{Body, ClientRequest},
};

/// The service and the client writes of an exploration.
#[derive(Clone, Debug)]
pub struct Program {
    pub(crate) service: AnyService,
    /// The writes for index 1, 2 and so on. After its last write, the list starts over. If the list is empty, clients
    /// write in a session that does not exist, so no request is ever executed. The search then explores only the
    /// protocol, which has fewer states.
    pub(crate) writes: Vec<Bytes>,
}

impl Default for Program {
    fn default() -> Self {
        Self { service: AnyService::Other(Box::new(())), writes: Vec::new() }
    }
}

impl Program {
    /// The requests that form the batch at `index`.
    pub(crate) fn requests(&self, index: Index) -> Vec<ClientRequest> {
        let write = |session, sequence, payload| {
            ClientRequest::new(
                0,
                Body::Write {
                    session,
                    sequence: Sequence(sequence),
                    acked: Sequence(0),
                    timeout: Span::FOREVER,
                    payload,
                },
            )
        };
        let Some(payload) = self.writes.get((index.0.max(1) - 1) as usize % self.writes.len().max(1)) else {
            let session = SessionId { index: Index(0), position: 0 };
            return Vec::from([write(session, index.0, Bytes::from_static(b"ping"))]);
        };
        // A session's id is the log position of its registration, so one batch can register a session and use it.
        let session = SessionId { index, position: 0 };
        Vec::from([ClientRequest::new(0, Body::Register), write(session, 1, payload.clone())])
    }
}
