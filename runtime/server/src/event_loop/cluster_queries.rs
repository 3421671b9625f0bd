//! Connects [cluster-wide queries](crate::cluster_query) to the node, to the peer links and to the client connections.
//! In such a query, this member sends a request to all members and combines their replies, for example for `ios top`.

use super::EventLoop;
use crate::{
    cluster_query::{ClusterQueryRequest, MemberReplies, NoReplyReason},
    events,
    seam::ConnectionStatus,
    usage::{self, Viewer},
};
use iosdb_core::{
    Caller, Input, NodeId, NodeSet, Output, Time,
    message::{
        Admin, Body, ClientRequest, ClientResponse, ClusterQueryMessage, PeerMessage, Rejection, RequestKey, Topic,
    },
    permissions::{Action, ClusterPermission},
    service::Service,
};
use std::sync::mpsc::{Receiver, TryRecvError, channel};

/// The maximum number of queries that wait for this member's worker threads. Further queries get no reply.
const QUERIES_MAX: usize = 32;

/// A cluster-wide query that this member has received, but not replied to yet.
pub(super) struct PendingQuery {
    from: NodeId,
    number: u64,
    topic: Topic,
    caller: Caller,
    connections: Vec<ConnectionStatus>,
    /// Receives a list of connections from each worker that was queried. The channel closes after the last list.
    lists: Receiver<Vec<ConnectionStatus>>,
}

impl PendingQuery {
    /// Collects the connection lists that workers have sent. Returns whether every queried worker has replied.
    fn collect_lists(&mut self) -> bool {
        loop {
            match self.lists.try_recv() {
                Ok(list) => self.connections.extend(list),
                Err(error) => return error == TryRecvError::Disconnected,
            }
        }
    }
}

/// Whether a request changes the replicas of the cluster or the reservations for new members.
fn changes_replicas(body: &Body) -> bool {
    let request = match body {
        Body::Admin(request) => request,
        Body::Relay { request, .. } => request,
        _ => return false,
    };
    let Admin::ChangeMembers { change, .. } = request else { return false };
    !change.disks.is_empty() || !change.reservations.is_empty()
}

impl<S: Service> EventLoop<S> {
    /// Passes an input to the node, unless it belongs to a cluster-wide query or a relayed request.
    #[inline]
    pub(super) fn dispatch_input(&mut self, input: Input) {
        let now = self.clock.tick();
        match input {
            Input::Client { connection, request } if self.host_info.is_for_tests && changes_replicas(&request.body) => {
                let rejection =
                    Rejection::NoChange("this cluster was created for tests, so its members cannot be changed".into());
                let response = ClientResponse::Rejected { request: request.key(), rejection };
                self.state.out.push(Output::Reply { connection, response });
            }
            Input::Peer { from, message: PeerMessage::ClusterQuery(message) } => {
                if self.node.is_linked(from) {
                    self.receive_cluster_query(from, *message);
                }
            }
            Input::Client {
                connection,
                request: ClientRequest { tag, caller, body: Body::Admin(Admin::ClusterQuery(topic)) },
            } if topic != Topic::Overview => {
                self.admit_cluster_query(now, ClusterQueryRequest { connection, tag, topic, caller });
            }
            Input::Client { connection, request: ClientRequest { tag, caller, body: Body::Relay { to, request } } }
                if self.may_relay(to, &caller, &request) =>
            {
                self.relay(now, (connection, tag), to, caller, *request)
            }
            Input::Link { peer, .. } => {
                self.event_log.is_outdated = true;
                self.relays.abandon(|relay| relay.to == peer, &mut self.state.out);
                self.node.step(now, input, &mut self.state.out);
            }
            input => self.node.step(now, input, &mut self.state.out),
        }
    }

    /// Passes the request for a cluster-wide query to the node, only so that the node checks the client's permissions.
    /// If the client has them, the node responds with `ClientResponse::ClusterQuery`. This function drops that response
    /// and queues the query. The client gets its real response when the query finishes.
    #[cold]
    fn admit_cluster_query(&mut self, now: Time, cluster_query: ClusterQueryRequest) {
        let ClusterQueryRequest { connection, tag, topic, caller } = cluster_query.clone();
        let out = &mut self.state.out;
        let request = ClientRequest::new(tag, Admin::ClusterQuery(topic)).with_caller(caller);
        let first_new = out.len();
        self.node.step(now, Input::Client { connection, request }, out);
        let is_admission =
            |output: &mut Output| matches!(output, Output::Reply { response: ClientResponse::ClusterQuery { .. }, .. });
        if out.extract_if(first_new.., is_admission).count() > 0 && !self.cluster_queries.push(cluster_query) {
            let response = ClientResponse::Rejected { request: RequestKey::Tag(tag), rejection: Rejection::OVERLOADED };
            out.push(Output::Reply { connection, response });
        }
    }

    pub(super) fn has_cluster_queries(&self, now: Time) -> bool {
        !self.pending_queries.is_empty() || self.cluster_queries.deadline().is_some() || self.overview.is_due(now)
    }

    /// Starts, replies to and finishes the cluster-wide queries that are due. The resulting messages and responses are
    /// appended to the node's outputs.
    pub(super) fn advance_cluster_queries(&mut self, now: Time) {
        if self.overview.is_due(now) {
            self.overview.start(now, self.node.latencies(), self.host_info.usage_sampler.resident_bytes());
            self.cluster_queries.push_overview();
        }
        let own_id = self.node.id();
        let members = self.node.configuration().members().to_vec();
        if let Some((number, ClusterQueryRequest { topic, caller, .. })) =
            self.cluster_queries.start(now, &members, self.node.status().timeout)
        {
            for member in members {
                if member == own_id || self.node.is_linked(member) {
                    self.send_cluster_query(
                        member,
                        ClusterQueryMessage::Query { number, topic, caller: caller.clone() },
                    );
                } else {
                    self.cluster_queries.record(number, member, Err(NoReplyReason::NoLink));
                }
            }
        }
        while let Some(query) = self.pending_queries.pop_front_if(PendingQuery::collect_lists) {
            let PendingQuery { from, number, .. } = query;
            let caller = query.caller.borrowed();
            let may_respond = match query.topic {
                Topic::Overview => true,
                // Check the permission here too, because the querying member may have a new data directory, in which
                // authentication is still off.
                Topic::Events => self.node.service().authorize(caller, Action::Use(ClusterPermission::Monitor)).is_ok(),
                Topic::Top | Topic::Clients => self.node.has_current_permissions_of(caller),
            };
            let part = may_respond.then(|| self.respond_to_cluster_query(now, query));
            self.send_cluster_query(from, ClusterQueryMessage::QueryReply { number, part });
        }
        while let Some((request, parts)) = self.cluster_queries.take_finished(now) {
            self.finish_cluster_query(now, request, parts);
        }
    }

    /// Pings all linked peers to measure the round-trip times for `ios quorum`. The node's own measurements are not
    /// suitable, because they are maxima, and only the leader takes most of them.
    pub(super) fn ping_peers(&mut self, now: Time) {
        let others = self.node.configuration().quorums().members().without(self.node.id());
        let linked: NodeSet = others.iter().filter(|id| self.node.is_linked(*id)).collect();
        self.round_trips.retain(|peer, _| linked.contains(*peer));
        linked.iter().for_each(|peer| self.send_cluster_query(peer, ClusterQueryMessage::Ping(now)));
    }

    pub(super) fn send_cluster_query(&mut self, to: NodeId, message: ClusterQueryMessage) {
        if to == self.node.id() {
            self.receive_cluster_query(to, message);
        } else {
            self.state
                .out
                .push(Output::Send { to: NodeSet::only(to), message: PeerMessage::ClusterQuery(message.into()) });
        }
    }

    #[cold]
    fn receive_cluster_query(&mut self, from: NodeId, message: ClusterQueryMessage) {
        match message {
            ClusterQueryMessage::Query { .. } if self.pending_queries.len() == QUERIES_MAX => {}
            // The peer links handle these messages themselves.
            ClusterQueryMessage::Handshake(_)
            | ClusterQueryMessage::DetailedHandshake(..)
            | ClusterQueryMessage::MembershipRequest
            | ClusterQueryMessage::Membership(_)
            | ClusterQueryMessage::Hints(_) => {}
            ClusterQueryMessage::Query { number, topic, caller } => {
                let (sender, lists) = channel();
                let mut connections = Vec::new();
                if topic == Topic::Clients {
                    connections = self.clients.list_connections(self.clock.now());
                    self.workers.list_connections(&sender);
                }
                self.pending_queries.push_back(PendingQuery { from, number, topic, caller, connections, lists });
            }
            ClusterQueryMessage::Ping(sent_at) => self.send_cluster_query(from, ClusterQueryMessage::Pong(sent_at)),
            ClusterQueryMessage::Pong(sent_at) => {
                self.round_trips.entry(from).or_default().record(self.clock.now().since(sent_at))
            }
            ClusterQueryMessage::Request { number, caller, request } => {
                self.serve_relayed(from, number, caller, request)
            }
            ClusterQueryMessage::Response { number, response } => {
                self.state.out.extend(self.relays.finish(from, number, &response))
            }
            ClusterQueryMessage::QueryReply { number, part } => {
                self.cluster_queries.record(number, from, part.ok_or(NoReplyReason::StalePermissions));
            }
        }
    }

    /// This member's reply to a cluster-wide query.
    fn respond_to_cluster_query(&mut self, now: Time, query: PendingQuery) -> Vec<u8> {
        let service = self.node.service();
        let caller = query.caller.borrowed();
        // With thousands of adjacent permissions, a single check takes milliseconds. So the work is limited, and the
        // keys that could not be checked within the limit stay hidden.
        let work_end = service.work() + iosdb_core::Limits::DEFAULT.work_per_step as u64;
        let is_allowed = |action: Action<'_>| service.work() < work_end && service.authorize(caller, action).is_ok();
        let viewer = Viewer::new(caller, &is_allowed, self.meter.payload_describer);
        match query.topic {
            Topic::Top => usage::top::encode_reply(&self.meter.totals(now), &viewer),
            Topic::Clients => usage::connections::encode_reply(query.connections, self.node.watches(), &viewer),
            Topic::Events => self.event_log.encode_reply(),
            Topic::Overview => self.overview.encode_reply(self.report(now)),
        }
    }

    fn finish_cluster_query(
        &mut self,
        now: Time,
        ClusterQueryRequest { connection, tag, topic, .. }: ClusterQueryRequest,
        parts: MemberReplies,
    ) {
        let payload = match topic {
            Topic::Top => usage::top::merge(parts).into(),
            Topic::Clients => usage::connections::merge(parts).into(),
            Topic::Events => events::merge(parts).into(),
            Topic::Overview => return self.overview.finish(now, self.report(now), parts),
        };
        self.state.out.push(Output::Reply { connection, response: ClientResponse::ClusterQuery { tag, payload } });
    }
}
