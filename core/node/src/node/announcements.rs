//! Notifies connected clients when the members or their addresses change.
//!
//! A client requests the addresses when it connects. While it stays connected to one member, all other members may move
//! or be replaced. Without these *announcements*, the client would know no valid address when its own member fails.
//!
//! A *referral* is the announcement of the leader to a client whose requests this member forwards. It is only a hint:
//! the member keeps forwarding, because the client may be unable to reach the leader.

use super::Node;
use crate::{
    ids::{ConnectionId, Epoch, Index, NodeId, NodeSet, SessionId},
    interface::Output,
    message::{ANNOUNCEMENT, ClientResponse, ClusterInfo, SessionOffer},
    options::Participant,
    service::Service,
    time::{Nanos, Time},
};
use alloc::{boxed::Box, collections::BTreeMap, string::String, vec::Vec};

/// A client is referred after this many forwarded requests. For fewer, a new connection costs more than it saves.
const REFERRAL_REQUESTS: u32 = 4;
/// The pause between two referrals of a client to one leader doubles from the first value to the second.
const REFERRAL_PAUSES: (Nanos, Nanos) = (Nanos::secs(1), Nanos::secs(60));

/// When a connection gets its next referral.
#[derive(Clone, Debug, Default)]
pub(super) struct Subscriber {
    leader: Option<NodeId>,
    forwarded: u32,
    pause: Nanos,
    not_before: Time,
}

/// The connections to notify of a change, and the last known addresses, which are kept to detect a change.
#[derive(Clone, Debug, Default)]
pub(super) struct Announcements {
    pub(super) subscribers: BTreeMap<ConnectionId, Subscriber>,
    /// The epoch and the members that `addresses` come from; `None` before the first step.
    addresses_source: Option<(Epoch, NodeSet)>,
    addresses: BTreeMap<NodeId, String>,
    /// The applied index at the latest offer of a session, and the number of that offer among those at this index.
    last_offer: Option<(Index, u32)>,
}

impl<S: Service> Node<S> {
    /// Responds to a request for the members, and subscribes the connection to changes. Announcements carry the
    /// reserved tag [`ANNOUNCEMENT`]. A request that itself uses this tag gets one response and does not subscribe.
    pub(super) fn subscribe_to_members(&mut self, connection: ConnectionId, tag: u64) -> ClientResponse {
        if tag == ANNOUNCEMENT {
            return self.members_response(tag, None);
        }
        self.announcements.subscribers.insert(connection, Subscriber::default());
        let offer = self.offer_session();
        self.members_response(tag, offer.map(Box::new))
    }

    /// Offers a session id that no other client gets: see `core/node/src/service/session/offers.rs`.
    pub(super) fn offer_session(&mut self) -> Option<SessionOffer> {
        // The id includes the incarnation, which is durable once the node participates.
        let votes_at_index =
            self.participates() && self.votes() && self.history.epoch_after(self.applied).epoch == self.epoch();
        // The original of a copy may have offered the same id.
        if !votes_at_index
            || self.is_unresolved_copy()
            || self.origin().is_waiting()
            || self.replica.member.paxos().has_lost_state()
        {
            return None;
        }
        let number = match self.announcements.last_offer {
            Some((index, _)) if index > self.applied => return None,
            Some((index, number)) if index == self.applied => number + 1,
            _ => 0,
        };
        let index = self.origin().session_index(self.applied);
        let session = SessionId::offered(index, self.config.node, self.replica.member.incarnation(), number)?;
        self.announcements.last_offer = Some((self.applied, number));
        Some(SessionOffer { session, ttl: self.machine.session_ttl() })
    }

    #[inline]
    pub(super) fn refers_clients(&self) -> bool {
        self.replica.member.leader().is_some_and(|leader| leader != self.config.node)
            && self.config.options.participant == Participant::Refer
    }

    /// Counts a request that needs the leader, and sends a referral if one is due.
    pub(super) fn count_forwarded(&mut self, out: &mut Vec<Output>, connection: ConnectionId) {
        let requests_min = if self.is_behind() { 1 } else { REFERRAL_REQUESTS };
        let Some(subscriber) = self.announcements.subscribers.get_mut(&connection) else { return };
        let leader = self.replica.member.leader();
        if subscriber.leader != leader {
            *subscriber = Subscriber { leader, ..Subscriber::default() };
        }
        subscriber.forwarded = subscriber.forwarded.saturating_add(1);
        if subscriber.forwarded >= requests_min && self.now >= subscriber.not_before {
            subscriber.pause = subscriber.pause.times(2).clamp(REFERRAL_PAUSES.0, REFERRAL_PAUSES.1);
            subscriber.not_before = self.now + subscriber.pause;
            let response = ClientResponse::Welcome { tag: ANNOUNCEMENT, node: self.config.node, leader };
            out.push(Output::Reply { connection, response });
        }
    }

    fn members_response(&self, tag: u64, offer: Option<Box<SessionOffer>>) -> ClientResponse {
        let cluster =
            self.replica.member.cluster().map(|id| ClusterInfo::new(id, self.replica.member.paxos().configuration()));
        let mut members = BTreeMap::new();
        if self.config.options.is_successor && self.configuration().members().len() == 1 {
            members.extend(
                self.config
                    .options
                    .addresses
                    .iter()
                    .filter_map(|(id, addresses)| Some((*id, addresses.client.clone()?))),
            );
        }
        members.extend(self.client_addresses());
        let cluster = cluster.filter(|_| self.quarantine().is_none());
        ClientResponse::Members { tag, node: self.config.node, cluster, members, offer }
    }

    /// If the addresses have changed, sends them to all subscribers.
    #[inline]
    pub(super) fn announce_members(&mut self, out: &mut Vec<Output>) {
        let log = self.replica.member.log();
        // A new epoch takes effect in two steps. The addresses change when the commit index reaches the epoch. The set
        // of members changes later, when the replica enters the epoch.
        let source = (log.history().epoch_after(log.commit_index()).epoch, self.replica.member.members());
        if self.announcements.addresses_source.replace(source) != Some(source) {
            self.announce_if_changed(out);
        }
    }

    #[cold]
    fn announce_if_changed(&mut self, out: &mut Vec<Output>) {
        let addresses = self.client_addresses();
        if addresses != self.announcements.addresses {
            self.announcements.addresses = addresses;
            let response = self.members_response(ANNOUNCEMENT, None);
            let subscribers = self.announcements.subscribers.keys();
            out.extend(subscribers.map(|&connection| Output::Reply { connection, response: response.clone() }));
        }
    }
}
