//! The native protocol on one connection: frames become inputs of the node.

use iosdb_core::{
    Caller, ConnectionId, Credentials, Input, Principal, SessionId, Time,
    connections::is_status_request,
    message::{ANNOUNCEMENT, Body, ClientRequest, ClientResponse, Rejection, RequestKey},
    permissions::Denial,
    wire::{Encoder, FrameError, FrameReader, PayloadArena},
};
use iosdb_net::{PROGRESS_INTERVAL, Pipe};
use std::collections::VecDeque;

/// Maximum number of handshakes (`Members` requests) queued behind a connection's login. Each session on the connection
/// sends one.
const HANDSHAKES_MAX: usize = 4096;
/// Maximum number of sessions that are listed for a connection. Most connections have only one session.
const LISTED_SESSIONS_MAX: usize = 8;

/// Which requests reach the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Admission {
    All,
    /// The connection exceeds the limit on connections. Only status requests pass, so that a client can find another
    /// member, and an operator can diagnose the overload.
    StatusOnly,
    /// No request passes, because the node is not open yet.
    NotOpen,
    /// No request passes, because the data directory is empty.
    NoData,
}

#[derive(Default)]
pub(super) struct NativeState {
    reader: FrameReader<ClientRequest>,
    /// The number of bytes of a rejected request that have yet to arrive. They are discarded.
    bytes_to_skip: usize,
    /// The connection is known to come from a real client: a complete request has been admitted under `Admission::All`.
    pub(super) is_identified: bool,
    /// The node has received a request on this connection, and so must be told when it closes.
    pub(super) is_known_to_node: bool,
    /// The node has been told that this connection is under backpressure.
    is_backpressure_reported: bool,
    /// While a request is only partly received: when the upload began, or when the client last got a progress report.
    uploading_since: Option<Time>,
    /// Rejections that do not come from the node. They wait here until [`NativeState::respond`] sends them.
    rejections: Vec<ClientResponse>,
    /// The credentials from the connection's login request, until they are passed to the gateway for verification.
    pub(super) credentials: Option<Box<Credentials>>,
    /// Tags of the `Members` requests that are deferred while a login is being verified. A client sends nothing else
    /// until it has the responses to these requests. `None` if no login is being verified.
    handshakes: Option<Vec<u64>>,
    /// The sessions that the connection has used and not closed, up to [`LISTED_SESSIONS_MAX`].
    pub(super) sessions: Vec<SessionId>,
}

impl NativeState {
    /// Decodes `bytes`, and appends each complete request that `admission` allows to `inputs`. The others are rejected.
    ///
    /// A login does not go to the node: its credentials are kept for the gateway to verify. Until then, `Members`
    /// requests are deferred, and all other requests are rejected.
    #[inline]
    pub(super) fn receive(
        &mut self,
        (connection, caller): (ConnectionId, &mut Caller),
        bytes: &[u8],
        admission: Admission,
        payloads: &mut PayloadArena,
        inputs: &mut VecDeque<Input>,
    ) -> Result<(), FrameError> {
        let (skipped, mut bytes) = bytes.split_at(self.bytes_to_skip.min(bytes.len()));
        self.bytes_to_skip -= skipped.len();
        while let Some(mut request) = self.reader.read(&mut bytes, payloads)? {
            request.set_caller(caller);
            if let Body::Login(credentials) = &request.body
                && !self.is_known_to_node
                && matches!(admission, Admission::All | Admission::StatusOnly)
            {
                self.credentials = Some(credentials.clone());
                self.handshakes = Some(Vec::new());
                self.is_known_to_node = true;
                self.is_identified = admission == Admission::All;
                continue;
            }
            if let Some(tags) = &mut self.handshakes
                && request.body == Body::Members
                && tags.len() < HANDSHAKES_MAX
            {
                tags.push(request.tag);
                continue;
            }
            let rejection = match admission {
                Admission::StatusOnly if !is_status_request(&request) => Rejection::OVERLOADED,
                Admission::NoData => Rejection::NoData,
                _ if admission == Admission::NotOpen || self.handshakes.is_some() => Rejection::NotReady,
                _ => {
                    self.is_known_to_node = true;
                    self.is_identified |= admission == Admission::All;
                    self.track_sessions(&request.body);
                    inputs.push_back(Input::Client { connection, request });
                    continue;
                }
            };
            self.rejections.push(ClientResponse::Rejected { request: request.key(), rejection });
        }
        Ok(())
    }

    /// Rejects the partly received request of an unauthenticated caller if its payload has more than `max` bytes.
    /// Returns the rejection, if any.
    pub(super) fn reject_above(&mut self, max: usize, caller: &Caller) -> Result<Option<Rejection>, FrameError> {
        let Some((request, remaining_bytes)) = self.reader.abandon_if_larger_than(max)? else { return Ok(None) };
        let rejection = match caller.borrowed().principal() {
            _ if self.handshakes.is_some() => Rejection::NotReady,
            Principal::Rejected => Rejection::Denied(Denial::Credentials),
            _ => Rejection::Denied(Denial::NoUser),
        };
        self.bytes_to_skip = remaining_bytes;
        self.rejections.push(ClientResponse::Rejected { request: request.key(), rejection: rejection.clone() });
        Ok(Some(rejection))
    }

    #[inline]
    fn track_sessions(&mut self, body: &Body) {
        match body {
            Body::Write { session, .. } | Body::KeepAlive { session }
                if self.sessions.len() < LISTED_SESSIONS_MAX && !self.sessions.contains(session) =>
            {
                self.sessions.push(*session);
            }
            Body::Close { session } => self.sessions.retain(|other| other != session),
            _ => {}
        }
    }

    /// Gives the node the requests that were deferred during the login.
    pub(super) fn finish_login(&mut self, connection: ConnectionId, inputs: &mut VecDeque<Input>) {
        let requests = self.handshakes.take().into_iter().flatten().map(|tag| ClientRequest::new(tag, Body::Members));
        inputs.extend(requests.map(|request| Input::Client { connection, request }));
    }

    /// Queues the rejections that the last socket read produced. Also tells a client on a slow link that its request is
    /// arriving; otherwise the client would time out and send the request again.
    pub(super) fn respond(&mut self, now: Time, pipe: &mut Pipe) {
        let mut push = |response| {
            pipe.push(Encoder::default().encode_for_one_recipient(&response).expect("the response is short"))
        };
        std::mem::take(&mut self.rejections).into_iter().for_each(&mut push);
        if self.reader.buffered_bytes() == 0 || !self.is_identified {
            self.uploading_since = None;
        } else if now.since(*self.uploading_since.get_or_insert(now)) >= PROGRESS_INTERVAL {
            self.uploading_since = Some(now);
            push(ClientResponse::Progress { request: RequestKey::Tag(ANNOUNCEMENT), is_pending: false });
        }
    }

    /// Tells the node when backpressure begins or ends.
    pub(super) fn report_backpressure(
        &mut self,
        connection: ConnectionId,
        has_backpressure: bool,
        inputs: &mut VecDeque<Input>,
    ) {
        if self.is_known_to_node && self.is_backpressure_reported != has_backpressure {
            self.is_backpressure_reported = has_backpressure;
            super::queue_input(inputs, Input::FlowControl { connection, open: !has_backpressure });
        }
    }

    /// Bytes held for the request that is still arriving.
    pub(super) fn memory(&self) -> usize {
        self.reader.allocated_bytes() + self.handshakes.as_ref().map_or(0, |tags| size_of_val(&tags[..]))
    }
}

/// Responds to a client of another protocol version with an arbitrary frame, whose header tells the client this
/// member's version.
pub(super) fn announce_version(pipe: &mut Pipe) {
    let response: ClientResponse = ClientResponse::Done { tag: ANNOUNCEMENT };
    pipe.push_chunks(Encoder::default().encode(&response).expect("the frame is small"));
}

/// The rejection to send instead of a read response that exceeds the frame limit. A write cannot be rejected at this
/// point, because it was already executed. Its client gets no response and reports an unknown outcome.
pub(super) fn rejection_for(response: &ClientResponse, error: FrameError) -> Option<ClientResponse> {
    match (response, error) {
        (ClientResponse::Read { tag, .. }, FrameError::TooLarge { limit, actual }) => Some(ClientResponse::Rejected {
            request: RequestKey::Tag(*tag),
            rejection: Rejection::TooLarge { limit, actual },
        }),
        _ => None,
    }
}
