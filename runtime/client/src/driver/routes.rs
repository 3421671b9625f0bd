//! Routes responses to the lanes that share a connection. Lanes number their requests independently of each other.
//!
//! A request with tag `t` is sent with tag `t * lanes + lane`, and the response gets its original tag back. A response
//! to a write goes to the lane that last wrote in its session. An invalid response from a node may reach any lane or
//! none; lanes ignore responses that they do not expect.

use iosdb_core::{
    SessionId,
    message::{Body, ClientRequest, ClientResponse, RequestKey},
};
use std::collections::BTreeMap;

#[derive(Debug)]
pub(super) struct Routes {
    lanes: u64,
    /// The inverse of `by_lane`.
    by_session: BTreeMap<SessionId, usize>,
    by_lane: Vec<Option<SessionId>>,
}

impl Routes {
    pub fn new(lanes: usize) -> Self {
        Self { lanes: lanes as u64, by_session: BTreeMap::new(), by_lane: vec![None; lanes] }
    }

    /// Prepares a request so that its response is routed back to `lane`.
    pub fn mark(&mut self, lane: usize, request: &mut ClientRequest) {
        let tag = match &mut request.body {
            Body::Write { session, .. } if self.by_lane[lane] != Some(*session) => {
                return self.assign_session(lane, *session);
            }
            Body::Write { .. } | Body::Inquire { request: RequestKey::Write(..) } => return,
            Body::Inquire { request: RequestKey::Tag(tag) } => tag,
            _ => &mut request.tag,
        };
        *tag = *tag * self.lanes + lane as u64;
    }

    /// Returns the lane that a response belongs to, and restores the lane's own tag in it.
    pub fn claim(&self, response: &mut ClientResponse) -> Option<usize> {
        match response {
            ClientResponse::Written { session, .. }
            | ClientResponse::Progress { request: RequestKey::Write(session, _), .. }
            | ClientResponse::Refused { request: RequestKey::Write(session, _), .. } => {
                self.by_session.get(session).copied()
            }
            ClientResponse::Welcome { tag, .. }
            | ClientResponse::Registered { tag, .. }
            | ClientResponse::Done { tag }
            | ClientResponse::Read { tag, .. }
            | ClientResponse::Refused { request: RequestKey::Tag(tag), .. }
            | ClientResponse::Progress { request: RequestKey::Tag(tag), .. }
            | ClientResponse::Status { tag, .. }
            | ClientResponse::Report { tag, .. }
            | ClientResponse::Members { tag, .. }
            | ClientResponse::Events { tag, .. }
            | ClientResponse::Snapshot { tag, .. }
            | ClientResponse::SnapshotBlock { tag, .. }
            | ClientResponse::Roster { tag, .. } => {
                let lane = *tag % self.lanes;
                *tag /= self.lanes;
                Some(lane as usize)
            }
        }
    }

    fn assign_session(&mut self, lane: usize, session: SessionId) {
        if let Some(old) = self.by_lane[lane].replace(session) {
            self.by_session.remove(&old);
        }
        if let Some(other) = self.by_session.insert(session, lane) {
            // Two lanes have the same session. Only a faulty node causes that.
            self.by_lane[other] = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use iosdb_core::{Index, Revision, Sequence, Span};

    fn session(index: u64) -> SessionId {
        SessionId { index: Index(index), position: 0 }
    }

    fn write(index: u64) -> ClientRequest {
        let (session, sequence, acked) = (session(index), Sequence(1), Sequence(0));
        ClientRequest::new(0, Body::Write { session, sequence, acked, timeout: Span::FOREVER, payload: Bytes::new() })
    }

    fn written(index: u64) -> ClientResponse {
        let (session, sequence, revision) = (session(index), Sequence(1), Revision(1));
        ClientResponse::Written { session, sequence, revision, payload: Bytes::new() }
    }

    #[test]
    fn every_lane_gets_its_own_tags_back() {
        let mut routes = Routes::new(3);
        let mut wire_tags = Vec::new();
        for lane in 0..3 {
            for lane_tag in [0, 1, 77] {
                let mut request = ClientRequest::new(lane_tag, Body::Register);
                routes.mark(lane, &mut request);
                let ClientRequest { tag, body: Body::Register, .. } = request else { unreachable!() };
                assert!(!wire_tags.contains(&tag), "{tag} is used twice");
                wire_tags.push(tag);
                let mut response = ClientResponse::Done { tag };
                assert_eq!(routes.claim(&mut response), Some(lane));
                assert_eq!(response, ClientResponse::Done { tag: lane_tag });
            }
        }
    }

    #[test]
    fn a_write_is_answered_to_the_lane_that_last_used_its_session() {
        let mut routes = Routes::new(2);
        routes.mark(1, &mut write(5));
        assert_eq!(routes.claim(&mut written(5)), Some(1));
        assert_eq!(routes.claim(&mut written(6)), None);
        // The lane switches to a new session.
        routes.mark(1, &mut write(6));
        assert_eq!((routes.claim(&mut written(5)), routes.claim(&mut written(6))), (None, Some(1)));
        // If a faulty node gives two lanes the same session, the lane that wrote last gets the response.
        routes.mark(0, &mut write(6));
        assert_eq!(routes.claim(&mut written(6)), Some(0));
        routes.mark(1, &mut write(6));
        assert_eq!(routes.claim(&mut written(6)), Some(1));
    }
}
