//! Configuration changes that an operator requests.

use super::{Fault, Occurrence};
use crate::{
    choice::Stream,
    oracles::Kind,
    outcome::Counter,
    scenario::{
        NODES_MAX, Target,
        faults::{Change, Reconfigure, Settings},
    },
    system_under_test::Random,
    world::{World, scheduled::Scheduled},
};
use iosdb_core::{
    Addresses, Configuration, ConfiguredRole, Edit, Epoch, Membership, NodeId, Reservation,
    message::{Admin, ClientRequest},
};

/// Keeps the random choices of addresses independent of those of any client.
const ADDRESS_STREAM: u8 = u8::MAX - 5;

impl Fault for Change {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.request_settings(Target::Node(occurrence.node()), &self.settings)
    }
}

impl Fault for Reconfigure {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        if world.last_epoch() >= self.retry.until {
            return false;
        }
        world.request_settings(Target::Leader, &self.settings);
        let occurrence = Occurrence { nth: occurrence.nth + 1, ..occurrence };
        world.schedule_after(Some(self.retry.every), Scheduled::Fault { occurrence, begins: true });
        true
    }
}

impl World {
    /// The epoch that the last committed change began. Its number equals the count of committed changes so far.
    pub(in crate::world) fn last_epoch(&self) -> Epoch {
        self.ghosts.first().map_or(Epoch::ZERO, |ghost| ghost.last_epoch())
    }

    /// Asks a member to change the configuration to these settings. Even a change that alters nothing begins a new
    /// epoch. Returns false if there is no such member, or if it is down or paused.
    fn request_settings(&mut self, target: Target, settings: &Settings) -> bool {
        let Some(membership) = self.membership_of(target) else { return false };
        let in_force = &membership.in_force;
        let mut change = self
            .generate_address_change(&membership)
            .unwrap_or_else(|| iosdb_core::Change::of_settings(in_force.epoch.next(), in_force.draft.clone()));
        settings.apply(&mut change.draft);
        change.level = settings.level.unwrap_or(membership.level);
        self.outcome.counters.count(Counter::ChangesRequested);
        self.request_change(membership.node, change, false);
        true
    }

    /// With `varied_arguments`, most changes also give a member a new peer address and zone, or create or cancel the
    /// reservation of a machine that never starts. The simulated network ignores peer addresses.
    fn generate_address_change(&self, membership: &Membership) -> Option<iosdb_core::Change> {
        if !self.scenario.workload.varies_arguments {
            return None;
        }
        let epoch = membership.in_force.epoch.0;
        let mut random = Random::new(self.choose, ADDRESS_STREAM, epoch);
        let addresses_of = |id: NodeId| Addresses {
            peer: Some(format!("{id}.epoch{epoch}:1")),
            zone: format!("zone{epoch}"),
            ..Addresses::default()
        };
        let mut edit = Edit::default();
        if random.one_in(2) {
            let id = *random.pick(&membership.in_force.draft.members);
            edit.moves.insert(id, addresses_of(id));
        }
        if random.one_in(2) {
            let id = NodeId(NODES_MAX + random.below(2) as u8);
            if membership.reservations.contains_key(&id) {
                edit.remove.insert(id);
            } else {
                let role = *random.pick(&[ConfiguredRole::Voter, ConfiguredRole::Reader]);
                edit.reserve.insert(id, Reservation { addresses: addresses_of(id), promotes: random.one_in(2), role });
            }
        }
        membership.edited(&edit).ok()?
    }

    /// The target member's membership (its configuration and the disks that it knows), if the member is running and not
    /// paused.
    pub(super) fn membership_of(&self, target: Target) -> Option<Membership> {
        let process = &self.processes[usize::from(self.resolve_target(target, None)?.0)];
        Some(process.node.as_ref().filter(|_| !process.paused)?.membership())
    }

    /// Requests the configuration change for `edit`, if one is needed. Half of the requests go to a random member,
    /// which forwards them to the leader. The other requests go to the member that reported `membership`.
    pub(super) fn request_edit(&mut self, membership: &Membership, edit: &Edit, force: bool) {
        if let Ok(Some(change)) = membership.edited(edit) {
            let rng_key = [self.now().0, u64::from(change.epoch.0)];
            let members = &membership.in_force.draft.members;
            let random_member =
                members.get(self.choose.u64(Stream::ForcedChange, &rng_key) as usize % (2 * members.len()));
            let is_awake = |id: &&NodeId| !self.processes[usize::from(id.0)].paused;
            self.request_change(*random_member.filter(is_awake).unwrap_or(&membership.node), change, force);
        }
    }

    /// Whether the fault budget (the limit on faults that the cluster must survive) admits a change. An invalid change
    /// is always admitted: every member will reject it, so it can do no harm.
    pub fn admit_change(&mut self, change: &iosdb_core::Change) -> bool {
        Configuration::new(change.draft.clone())
            .ok()
            .is_none_or(|configuration| self.budget.admit_configuration(configuration))
    }

    /// Requests a change, if the fault budget admits it.
    fn request_change(&mut self, node: NodeId, change: iosdb_core::Change, force: bool) {
        if !self.admit_change(&change) {
            return;
        }
        self.emit(Kind::ChangeRequested(&change));
        let tag = self.oracles.changes.tag_of(&change);
        self.send_operator_request(
            node,
            ClientRequest::new(tag, Admin::ChangeMembers { change: Box::new(change), force }),
        );
    }
}
