//! Passes an operator's request to another member, and the response back, for a client that reaches only this member.
//!
//! The other member treats the request like one of its own clients: it checks the caller's rights, and writes the audit
//! log. A request is sent once, and a link delivers it at most once, so a refusal means what it always means.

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
/// After this time, an unanswered request makes room for new ones.
const TIMEOUT: Nanos = Nanos::secs(30);

pub(super) struct Relay {
    client: (ConnectionId, u64),
    tenant: Tenant,
    pub(super) to: NodeId,
    at: Time,
}

/// The requests that this member has passed on.
pub(super) struct Relays {
    waiting: BTreeMap<u64, Relay>,
    last_number: u64,
}

impl Relays {
    /// `last_number` must differ between runs of the process, so that a late response reaches no other client.
    pub(super) fn new(last_number: u64) -> Self {
        Self { waiting: BTreeMap::new(), last_number }
    }

    /// Returns the number of the request, or `None` if too many wait.
    fn insert(&mut self, relay: Relay) -> Option<u64> {
        let ahead = self.waiting.values().filter(|other| other.to == relay.to);
        let of_tenant = ahead.clone().filter(|other| other.tenant == relay.tenant);
        (ahead.count() < WAITING_MAX && of_tenant.count() < WAITING_PER_TENANT_MAX).then(|| {
            self.last_number = self.last_number.wrapping_add(1);
            self.waiting.insert(self.last_number, relay);
            self.last_number
        })
    }

    /// Tells the clients of some requests that their outcome is unknown.
    pub(super) fn abandon(&mut self, is_lost: impl Fn(&Relay) -> bool, out: &mut Vec<Output>) {
        let lost = self.waiting.extract_if(.., |_, relay| is_lost(relay));
        out.extend(lost.map(|(_, relay)| reject(relay.client, Rejection::Deposed { leader: None })));
    }

    /// The reply to the client that waits for this response of a peer.
    pub(super) fn finish(&mut self, from: NodeId, number: u64, response: &[u8]) -> Option<Output> {
        let client @ (connection, tag) = self.waiting.get(&number).filter(|relay| relay.to == from)?.client;
        self.waiting.remove(&number);
        let response = match postcard::from_bytes::<ClientResponse>(response) {
            Ok(ClientResponse::Done { .. }) => ClientResponse::Done { tag },
            Ok(ClientResponse::Status { status, .. }) => ClientResponse::Status { tag, status },
            Ok(ClientResponse::Report { report, .. }) => ClientResponse::Report { tag, report },
            Ok(ClientResponse::Membership { membership, .. }) => ClientResponse::Membership { tag, membership },
            Ok(ClientResponse::Rejected { rejection, .. }) => return Some(reject(client, rejection)),
            _ => return Some(reject(client, Rejection::Deposed { leader: None })),
        };
        Some(Output::Reply { connection, response })
    }
}

fn reject((connection, tag): (ConnectionId, u64), rejection: Rejection) -> Output {
    Output::Reply { connection, response: ClientResponse::Rejected { request: RequestKey::Tag(tag), rejection } }
}

pub(super) fn is_of_peer(connection: ConnectionId) -> bool {
    (FIRST_CONNECTION..ConnectionId::FIRST_LOCAL).contains(&connection.0)
}

/// If `output` answers a request that a peer has relayed, turns it into a message to that peer.
#[inline]
pub(super) fn address_to_peer(output: &mut Output) {
    if let Output::Reply { connection, response } = output
        && is_of_peer(*connection)
        && let RequestKey::Tag(number) = response.key()
    {
        let to = NodeSet::only(NodeId((connection.0 - FIRST_CONNECTION) as u8));
        let response = postcard::to_allocvec(response).expect("serializing into a vector cannot fail");
        *output = Output::Send {
            to,
            message: PeerMessage::ClusterQuery(ClusterQueryMessage::Response { number, response }.into()),
        };
    }
}

impl<S: Service> EventLoop<S> {
    /// If this is false, the node answers or refuses the request.
    pub(super) fn may_relay(&self, to: NodeId, caller: &Caller, request: &Admin) -> bool {
        let is_allowed =
            self.node.service().authorize(caller.borrowed(), Action::Use(request.required_permission())).is_ok();
        is_allowed && request.can_be_relayed() && self.node.is_linked(to)
    }

    #[cold]
    pub(super) fn relay(&mut self, now: Time, client: (ConnectionId, u64), to: NodeId, caller: Caller, request: Admin) {
        self.relays.abandon(|relay| now.since(relay.at) >= TIMEOUT, &mut self.state.out);
        match self.relays.insert(Relay { client, tenant: caller.borrowed().tenant(), to, at: now }) {
            Some(number) => self.send_cluster_query(to, ClusterQueryMessage::Request { number, caller, request }),
            // The peer is silent, and this member is not overloaded. So the refusal is that for a peer without a link.
            None => self.state.out.push(reject(client, Rejection::NotLeader { leader: None })),
        }
    }

    pub(super) fn serve_relayed(&mut self, from: NodeId, number: u64, caller: Caller, request: Admin) {
        let connection = ConnectionId(FIRST_CONNECTION + u64::from(from.0));
        let request = ClientRequest::new(number, request.at(self.node.id())).by(caller);
        self.node.step(self.clock.tick(), Input::Client { connection, request }, &mut self.state.out);
    }
}
