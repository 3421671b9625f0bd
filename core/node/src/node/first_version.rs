//! Starts a new cluster at the [version](crate::service::Service::version) of its members' binaries.
//!
//! Every state begins with version 1. Without a raise, a new cluster of a later binary would run the rules of version
//! 1. So its leader proposes a raise to the lowest version of the members, before it proposes anything else.
//!
//! A cluster is *new* if it is not restored, and has executed neither a command nor an entry with its members'
//! [binaries](crate::configuration::binary). The first leader logs that entry as soon as no raise is due. So a cluster
//! that is upgraded later is never raised automatically, even if it has never had a client.
//!
//! # Why it is safe
//! - *Agreement.* The batch holds an ordinary request, which every version of Ios executes in the same way.
//! - *Crashes and competing leaders.* The cluster stays new until the batch is executed, so the next leader proposes it
//!   again. A second raise to the same or a lower version changes nothing.
//! - *Order.* Client requests and the entry with the binaries wait until the batch is executed, and not only until it
//!   is proposed. Otherwise they could be chosen while the batch itself is lost in a change of leader.
//! - *Unknown binaries.* A bootstrap needs all members, so the leader normally knows all binaries. If it has restarted
//!   since, it ignores a member that is down, because waiting would block a cluster that has a quorum. If that member
//!   has an older binary, it stops when it returns, and keeps its data.

use super::Node;
use crate::{
    caller::Caller,
    replica::flow::control::{ControlEntry, OwnRequests, Purpose},
    service::{Service, origin::Origin},
};
use alloc::vec;

impl<S: Service> Node<S> {
    /// Tells the replica to propose the raise before anything else, or that no raise is needed any more.
    #[inline]
    pub(super) fn enforce_first_version(&mut self) {
        if self.replica.member.binary_version().is_none() {
            return;
        }
        self.replica.set_control_entry(Purpose::FirstVersion, None);
        let origin = self.origin();
        let service = self.machine.service();
        let is_new = origin == Origin::Empty && service.revision().0 == 0 && self.machine.capacities().is_empty();
        if is_new
            && let Some(version) = self.replica.member.lowest_binary_version()
            && version > service.version()
            && let Some(request) = service.request_to_raise_version(version)
        {
            let requests = OwnRequests { origin, caller: Caller::ANONYMOUS, requests: vec![request] };
            self.replica.set_control_entry(Purpose::FirstVersion, Some(ControlEntry::Requests(requests)));
        }
    }
}
