//! Notifies connected clients when the members or their addresses change.
//!
//! A client asks for the addresses when it connects. While it stays connected to one member, all other members may
//! move or be replaced. Without these *announcements*, the client would know no valid address when its own member
//! fails.

use super::Node;
use crate::{
    ids::{ConnectionId, Epoch, NodeId, NodeSet},
    interface::Output,
    message::{ANNOUNCEMENT, ClientResponse, ClusterInfo},
    service::Service,
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};

/// The connections to notify of a change, and the last known addresses, which are kept to detect a change.
#[derive(Clone, Debug, Default)]
pub(super) struct Announcements {
    pub(super) subscribers: BTreeSet<ConnectionId>,
    /// The epoch and the members that `addresses` come from; `None` before the first step.
    source: Option<(Epoch, NodeSet)>,
    addresses: BTreeMap<NodeId, String>,
}

impl<S: Service> Node<S> {
    /// Answers a request for the members, and subscribes the connection to changes. Announcements carry the reserved
    /// tag [`ANNOUNCEMENT`]. A request that itself uses this tag is answered once and does not subscribe.
    pub(super) fn subscribe_to_members(&mut self, connection: ConnectionId, tag: u64) -> ClientResponse {
        if tag != ANNOUNCEMENT {
            self.announcements.subscribers.insert(connection);
        }
        self.members_response(tag)
    }

    fn members_response(&self, tag: u64) -> ClientResponse {
        let cluster = self.replica.cluster().map(|id| ClusterInfo::new(id, self.replica.configuration()));
        ClientResponse::Members { tag, node: self.config.node, cluster, members: self.client_addresses() }
    }

    /// If the addresses have changed, sends them to all subscribers.
    #[inline]
    pub(super) fn announce_members(&mut self, out: &mut Vec<Output>) {
        let log = self.replica.log();
        // A new epoch takes effect in two steps. The addresses change when the commit index reaches the epoch. The set
        // of members changes later, when the replica enters the epoch.
        let source = (log.history().epoch_after(log.commit_index()).epoch, self.replica.members());
        if self.announcements.source.replace(source) != Some(source) {
            self.announce_if_changed(out);
        }
    }

    #[cold]
    fn announce_if_changed(&mut self, out: &mut Vec<Output>) {
        let addresses = self.client_addresses();
        if addresses != self.announcements.addresses {
            self.announcements.addresses = addresses;
            let response = self.members_response(ANNOUNCEMENT);
            let subscribers = self.announcements.subscribers.iter();
            out.extend(subscribers.map(|&connection| Output::Reply { connection, response: response.clone() }));
        }
    }
}
