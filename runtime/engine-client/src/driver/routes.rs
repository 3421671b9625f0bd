//! Routes each response to the right slot. A *slot* is one of several client state machines that share a connection.
//! Each slot has its own session, and chooses the tags of its requests independently of the other slots.
//!
//! A request with tag `t` is sent with tag `t * slot_count + slot`, and the response gets its original tag back. The
//! response to a write has no tag, but names a session. Such a response goes to the slot that last sent a write in that
//! session. An invalid response from a node may reach any slot or none. That is harmless, because a slot ignores
//! unexpected responses.

use iosdb_core::{
    SessionId,
    message::{Body, ClientRequest, ClientResponse, RequestKey},
};
use std::collections::BTreeMap;

/// The state needed to route responses to slots.
#[derive(Debug)]
pub(super) struct Routes {
    slot_count: u64,
    /// The inverse of `session_by_slot`.
    slot_by_session: BTreeMap<SessionId, usize>,
    session_by_slot: Vec<Option<SessionId>>,
}

impl Routes {
    pub fn new(slot_count: usize) -> Self {
        Self {
            slot_count: slot_count as u64,
            slot_by_session: BTreeMap::new(),
            session_by_slot: vec![None; slot_count],
        }
    }

    /// Prepares a request so that its response is routed back to `slot`.
    pub fn route_request(&mut self, slot: usize, request: &mut ClientRequest) {
        let tag = match &mut request.body {
            Body::Write { session, .. } if self.session_by_slot[slot] != Some(*session) => {
                return self.assign_session(slot, *session);
            }
            Body::Write { .. } | Body::Inquire { request: RequestKey::Write(..) } => return,
            Body::Inquire { request: RequestKey::Tag(tag) } => tag,
            _ => &mut request.tag,
        };
        *tag = *tag * self.slot_count + slot as u64;
    }

    /// Returns the slot that a response belongs to, and restores the slot's own tag in it.
    pub fn route_response(&self, response: &mut ClientResponse) -> Option<usize> {
        match response {
            ClientResponse::Written { session, .. }
            | ClientResponse::Progress { request: RequestKey::Write(session, _), .. }
            | ClientResponse::Rejected { request: RequestKey::Write(session, _), .. } => {
                self.slot_by_session.get(session).copied()
            }
            ClientResponse::Welcome { tag, .. }
            | ClientResponse::Registered { tag, .. }
            | ClientResponse::Done { tag }
            | ClientResponse::Read { tag, .. }
            | ClientResponse::Rejected { request: RequestKey::Tag(tag), .. }
            | ClientResponse::Progress { request: RequestKey::Tag(tag), .. }
            | ClientResponse::Status { tag, .. }
            | ClientResponse::Report { tag, .. }
            | ClientResponse::Members { tag, .. }
            | ClientResponse::Events { tag, .. }
            | ClientResponse::Snapshot { tag, .. }
            | ClientResponse::SnapshotBlock { tag, .. }
            | ClientResponse::ClusterQuery { tag, .. }
            | ClientResponse::Membership { tag, .. } => {
                let slot = *tag % self.slot_count;
                *tag /= self.slot_count;
                Some(slot as usize)
            }
        }
    }

    fn assign_session(&mut self, slot: usize, session: SessionId) {
        if let Some(old) = self.session_by_slot[slot].replace(session) {
            self.slot_by_session.remove(&old);
        }
        if let Some(other) = self.slot_by_session.insert(session, slot) {
            // Two slots have the same session. Only a faulty node causes that.
            self.session_by_slot[other] = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use iosdb_core::{Index, Nanos, Revision, Sequence};

    fn session(index: u64) -> SessionId {
        SessionId { index: Index(index), position: 0 }
    }

    fn write(index: u64) -> ClientRequest {
        let session = session(index);
        let sequence = Sequence(1);
        let acked = Sequence(0);
        ClientRequest::new(0, Body::Write { session, sequence, acked, timeout: Nanos::FOREVER, payload: Bytes::new() })
    }

    fn write_response(index: u64) -> ClientResponse {
        let session = session(index);
        let sequence = Sequence(1);
        let revision = Revision(1);
        ClientResponse::Written { session, sequence, revision, payload: Bytes::new() }
    }

    #[test]
    fn every_slot_gets_its_own_tags_back() {
        let mut routes = Routes::new(3);
        let mut wire_tags = Vec::new();
        for slot in 0..3 {
            for slot_tag in [0, 1, 77] {
                let mut request = ClientRequest::new(slot_tag, Body::Register);
                routes.route_request(slot, &mut request);
                let ClientRequest { tag, body: Body::Register, .. } = request else { unreachable!() };
                assert!(!wire_tags.contains(&tag), "{tag} is used twice");
                wire_tags.push(tag);
                let mut response = ClientResponse::Done { tag };
                assert_eq!(routes.route_response(&mut response), Some(slot));
                assert_eq!(response, ClientResponse::Done { tag: slot_tag });
            }
        }
    }

    #[test]
    fn write_response_goes_to_the_slot_that_last_used_its_session() {
        let mut routes = Routes::new(2);
        routes.route_request(1, &mut write(5));
        assert_eq!(routes.route_response(&mut write_response(5)), Some(1));
        assert_eq!(routes.route_response(&mut write_response(6)), None);
        // The slot switches to a new session.
        routes.route_request(1, &mut write(6));
        assert_eq!(
            (routes.route_response(&mut write_response(5)), routes.route_response(&mut write_response(6))),
            (None, Some(1))
        );
        // If a faulty node gives two slots the same session, the slot that wrote last gets the response.
        routes.route_request(0, &mut write(6));
        assert_eq!(routes.route_response(&mut write_response(6)), Some(0));
        routes.route_request(1, &mut write(6));
        assert_eq!(routes.route_response(&mut write_response(6)), Some(1));
    }
}
