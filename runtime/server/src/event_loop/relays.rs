//! Passes an operator's request to another member, and the response back, for a client that reaches only this member.
//!
//! The other member treats the request like one from its own clients: it checks the caller's permissions, and writes
//! the audit log. A request is sent once, and a link delivers it at most once, so a rejection has the same meaning as
//! without a relay.

use super::EventLoop;
use iosdb_core::{
    Caller, ConnectionId, Input, Nanos, NodeId, NodeSet, Output, Time,
    fair::Tenant,
    message::{Admin, ClientRequest, ClientResponse, ClusterQueryMessage, PeerMessage, Rejection, RequestKey},
    permissions::Action,
    service::Service,
};
use std::collections::BTreeMap;

/// The node gets the requests from a peer on the connection with this number plus the peer's id. No socket has these
/// numbers, because they would belong to worker 127.
const FIRST_CONNECTION: u64 = ConnectionId::FIRST_LOCAL - NodeId::LIMIT as u64;
/// The maximum number of requests that wait for one member: in total, and per tenant.
const WAITING_MAX: usize = 128;
const WAITING_PER_TENANT_MAX: usize = 32;
/// After this time, a request without a response is abandoned to free capacity for new ones.
const TIMEOUT: Nanos = Nanos::secs(30);
/// The rejection for a relayed request whose response is lost or cannot be decoded. No leader needs to have been
/// deposed: the protocol has no rejection for this case, and clients treat `Deposed` as "the outcome is unknown".
const OUTCOME_UNKNOWN: Rejection = Rejection::Deposed { leader: None };

pub(super) struct Relay {
    client: (ConnectionId, u64),
    tenant: Tenant,
    pub(super) to: NodeId,
    sent_at: Time,
}

/// The requests that this member has relayed, and that wait for a response.
pub(super) struct Relays {
    waiting: BTreeMap<u64, Relay>,
    last_number: u64,
}

impl Relays {
    /// `last_number` must differ between runs of the process, so that a late response reaches no other client.
    pub(super) fn new(last_number: u64) -> Self {
        Self { waiting: BTreeMap::new(), last_number }
    }

    /// Returns the number assigned to the request, or `None` if too many requests are waiting.
    fn insert(&mut self, relay: Relay) -> Option<u64> {
        let to_same_member = self.waiting.values().filter(|other| other.to == relay.to);
        let of_tenant = to_same_member.clone().filter(|other| other.tenant == relay.tenant);
        (to_same_member.count() < WAITING_MAX && of_tenant.count() < WAITING_PER_TENANT_MAX).then(|| {
            self.last_number = self.last_number.wrapping_add(1);
            self.waiting.insert(self.last_number, relay);
            self.last_number
        })
    }

    /// Removes the requests for which `is_lost` is true, and tells their clients that the outcome is unknown.
    pub(super) fn abandon(&mut self, is_lost: impl Fn(&Relay) -> bool, out: &mut Vec<Output>) {
        let lost = self.waiting.extract_if(.., |_, relay| is_lost(relay));
        out.extend(lost.map(|(_, relay)| reject(relay.client, OUTCOME_UNKNOWN)));
    }

    /// Converts a peer's response to a relayed request into the reply for the client that waits for it.
    pub(super) fn finish(&mut self, from: NodeId, number: u64, response: &[u8]) -> Option<Output> {
        let client @ (connection, tag) = self.waiting.get(&number).filter(|relay| relay.to == from)?.client;
        self.waiting.remove(&number);
        let response = match postcard::from_bytes::<ClientResponse>(response) {
            Ok(ClientResponse::Done { .. }) => ClientResponse::Done { tag },
            Ok(ClientResponse::Status { status, .. }) => ClientResponse::Status { tag, status },
            Ok(ClientResponse::Report { report, .. }) => ClientResponse::Report { tag, report },
            Ok(ClientResponse::Membership { membership, .. }) => ClientResponse::Membership { tag, membership },
            Ok(ClientResponse::Rejected { rejection, .. }) => return Some(reject(client, rejection)),
            _ => return Some(reject(client, OUTCOME_UNKNOWN)),
        };
        Some(Output::Reply { connection, response })
    }
}

fn reject((connection, tag): (ConnectionId, u64), rejection: Rejection) -> Output {
    Output::Reply { connection, response: ClientResponse::Rejected { request: RequestKey::Tag(tag), rejection } }
}

/// Whether this is the pseudo-connection on which the node receives the requests that a peer has relayed.
pub(super) fn is_relay_connection(connection: ConnectionId) -> bool {
    (FIRST_CONNECTION..ConnectionId::FIRST_LOCAL).contains(&connection.0)
}

/// If `output` is the response to a request that a peer has relayed, converts it into a message to that peer.
#[inline]
pub(super) fn address_to_peer(output: &mut Output) {
    if let Output::Reply { connection, response } = output
        && is_relay_connection(*connection)
        && let RequestKey::Tag(number) = response.key()
    {
        let to = NodeSet::only(NodeId((connection.0 - FIRST_CONNECTION) as u8));
        let response = postcard::to_vec(response).expect("serializing into a vector cannot fail");
        *output = Output::Send {
            to,
            message: PeerMessage::ClusterQuery(ClusterQueryMessage::Response { number, response }.into()),
        };
    }
}

impl<S: Service> EventLoop<S> {
    /// Whether `request` can be relayed to the member `to`. If not, the local node serves or rejects it.
    pub(super) fn may_relay(&self, to: NodeId, caller: &Caller, request: &Admin) -> bool {
        let is_allowed =
            self.node.service().authorize(caller.borrowed(), Action::Use(request.required_permission())).is_ok();
        is_allowed && request.can_be_relayed() && self.node.is_linked(to)
    }

    #[cold]
    pub(super) fn relay(&mut self, now: Time, client: (ConnectionId, u64), to: NodeId, caller: Caller, request: Admin) {
        self.relays.abandon(|relay| now.since(relay.sent_at) >= TIMEOUT, &mut self.state.out);
        match self.relays.insert(Relay { client, tenant: caller.borrowed().tenant(), to, sent_at: now }) {
            Some(number) => self.send_cluster_query(to, ClusterQueryMessage::Request { number, caller, request }),
            // The queue is full because the peer does not respond, not because this member is overloaded. So the client
            // gets the same rejection as for a peer without a link.
            None => self.state.out.push(reject(client, Rejection::NotLeader { leader: None })),
        }
    }

    pub(super) fn serve_relayed(&mut self, from: NodeId, number: u64, caller: Caller, request: Admin) {
        let connection = ConnectionId(FIRST_CONNECTION + u64::from(from.0));
        let request = ClientRequest::new(number, request.relay_to(self.node.id())).with_caller(caller);
        self.node.step(self.clock.tick(), Input::Client { connection, request }, &mut self.state.out);
    }
}
