//! What the lifecycle rules read of an open node.

use crate::{
    configuration::{Configuration, address::Addresses, membership::Membership},
    ids::{NodeId, Revision},
    journal::Identity,
    message::{Quarantine, Report, Status},
    node::Node,
    service::Service,
};
use alloc::collections::BTreeMap;

/// Drivers pass a [`Node`], whose methods have the same names. The exhaustive search in `sim/recovery/` passes a node
/// with an abstract log, so that it runs the same rules.
pub trait NodeState {
    fn id(&self) -> NodeId;

    fn identity(&self) -> &Identity;

    fn status(&self) -> Status;

    fn report(&self) -> Report;

    fn configuration(&self) -> &Configuration;

    fn membership(&self) -> Membership;

    fn addresses(&self) -> BTreeMap<NodeId, Addresses>;

    /// Whether the addresses come from the log, and not from the members' own configuration files.
    fn are_addresses_logged(&self) -> bool;

    fn is_bootstrap_complete(&self) -> bool;

    fn votes(&self) -> bool;

    fn is_catching_up(&self) -> bool;

    fn is_linked(&self, peer: NodeId) -> bool;

    fn quarantine(&self) -> Option<&Quarantine>;

    /// Whether the service has a request that raises its revision.
    fn can_raise_revision(&self) -> bool;
}

impl<S: Service> NodeState for Node<S> {
    fn id(&self) -> NodeId {
        Node::id(self)
    }

    fn identity(&self) -> &Identity {
        Node::identity(self)
    }

    fn status(&self) -> Status {
        Node::status(self)
    }

    fn report(&self) -> Report {
        Node::report(self)
    }

    fn configuration(&self) -> &Configuration {
        Node::configuration(self)
    }

    fn membership(&self) -> Membership {
        Node::membership(self)
    }

    fn addresses(&self) -> BTreeMap<NodeId, Addresses> {
        Node::addresses(self)
    }

    fn are_addresses_logged(&self) -> bool {
        Node::are_addresses_logged(self)
    }

    fn is_bootstrap_complete(&self) -> bool {
        Node::is_bootstrap_complete(self)
    }

    fn votes(&self) -> bool {
        Node::votes(self)
    }

    fn is_catching_up(&self) -> bool {
        Node::is_catching_up(self)
    }

    fn is_linked(&self, peer: NodeId) -> bool {
        Node::is_linked(self, peer)
    }

    fn quarantine(&self) -> Option<&Quarantine> {
        Node::quarantine(self)
    }

    fn can_raise_revision(&self) -> bool {
        self.service().requests_to_skip_to(Revision(1)).is_some()
    }
}
