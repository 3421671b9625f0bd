//! Raises the revision after an operator has [abandoned](crate::message::Abandonment) a takeover.
//!
//! The abandoned cluster has issued revisions far above those of the remaining cluster, and clients may have used them
//! as fencing tokens. So the remaining cluster must continue above them. While its revision is below the *floor*, its
//! leader proposes no client request. It proposes one batch of its own instead, which raises the revision to the
//! leader's clock and compacts the history. Watches from earlier revisions then fail, and their clients start over.
//! A leader whose clock is [too early](super::early_clock) waits.
//!
//! # Why it is safe
//! - *Agreement.* The batch holds ordinary requests, which every version executes in the same way. The floor decides
//!   only what a leader proposes.
//! - *Crashes.* The driver stores the floor, and passes it in at every start. The floor is reached only once the batch
//!   is executed, so a leader that has crashed before that, or the next leader, proposes it again.
//! - *Repeats and competing leaders.* A second batch only raises the revision further.
//! - *Order.* Client requests wait until the batch is executed, and not only until it is proposed. Otherwise a later
//!   index could be chosen while the batch itself is lost in a change of leader.
//! - *Lost messages.* A member learns of the floor in the handshake that precedes a link. So a leader knows the floor
//!   before it counts a vote of a member that was resumed.

use super::Node;
use crate::{
    ids::Revision,
    replica::flow::control::{ControlEntry, OwnRequests, Purpose},
    service::{
        Service,
        origin::{first_number_from_clock, floor_for_revision},
    },
};

impl<S: Service> Node<S> {
    /// Tells the replica which batch it must propose before any client request, or that none is needed any more.
    #[cold]
    pub(super) fn enforce_revision_floor(&mut self, floor: Revision) {
        let mut floor = floor_for_revision(floor, self.machine.revision());
        // Copies may have skipped past the floor. That keeps the history, which the other cluster does not share.
        let service = self.machine.service();
        if service.skipped_revisions().is_some_and(|skipped| {
            (skipped.start..=skipped.end).contains(&floor) && service.oldest_revision() < skipped.end
        }) {
            floor = self.machine.revision().next();
        }
        let unix_ns = self.time_for_revision();
        let target = unix_ns.and_then(|unix_ns| first_number_from_clock(floor.0, unix_ns)).map_or(floor, Revision);
        let requests =
            if self.machine.revision() < floor { self.machine.service().requests_to_skip_to(target) } else { None };
        if requests.is_none() {
            self.revision_floor = None;
        } else if unix_ns.is_none() {
            // Even an empty batch must wait, because it would record the early time in the state.
            self.replica.are_proposals_blocked = true;
        }
        let origin = self.origin();
        let entry = requests.map(|(caller, requests)| ControlEntry::Requests(OwnRequests { origin, caller, requests }));
        self.replica.set_control_entry(Purpose::RevisionFloor, entry);
    }
}
