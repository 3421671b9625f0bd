//! Checks the flow control of watches. A client grants each watch *credit*, a number of bytes. A member may send events
//! only while the watch has credit left.
//!
//! The ghost keeps an upper bound on each watch's credit. It adds every grant of credit that a member receives, even if
//! the member rejects the request, and subtracts only the bytes of the events that the member sends.

use super::PropertyViolation;
use crate::oracle::Oracle;
use iosdb_core::{
    ConnectionId, NodeId,
    message::{Body, ClientRequest, ClientResponse},
};
use std::collections::BTreeMap;

/// The credit in bytes, by member, connection and tag.
#[derive(Debug, Default)]
pub(super) struct Credits(BTreeMap<(NodeId, ConnectionId, u64), i64>);

impl Credits {
    pub(super) fn on_request(&mut self, node: NodeId, connection: ConnectionId, request: &ClientRequest) {
        let watch = (node, connection, request.tag);
        match request.body {
            // A new watch does not inherit the negative credit of an earlier watch with the same tag.
            Body::Watch { credit, .. } => {
                let credit_left = self.0.entry(watch).or_default();
                *credit_left = (*credit_left).max(0) + i64::from(credit);
            }
            Body::WatchCredit { credit } => *self.0.entry(watch).or_default() += i64::from(credit),
            _ => {}
        }
    }

    pub(super) fn on_reply(
        &mut self,
        node: NodeId,
        connection: ConnectionId,
        response: &ClientResponse,
    ) -> Result<(), PropertyViolation> {
        let ClientResponse::Events { tag, payload, .. } = response else { return Ok(()) };
        let Some(credit_left) = self.0.get_mut(&(node, connection, *tag)) else { return Ok(()) };
        if *credit_left <= 0 && !payload.is_empty() {
            return Err((Oracle::Audit, format!("{node} sends events to a watch that has no credit")));
        }
        *credit_left -= payload.len() as i64;
        Ok(())
    }
}
