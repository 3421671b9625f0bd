//! What an operator can do to a fleet. The lines of a plan use these procedures, and so do the remedies of a diagnosis.
//! Nothing here decides whether a procedure is needed.

use super::{addresses_of, machine_at};
use crate::{
    scenario::{
        faults::{CommandLine, Mode},
        parse,
    },
    world::{World, trace_event::TraceEvent},
};
use iosdb_core::{
    ConfiguredRole, Edit, Membership, NodeId, NodeSet, Reservation,
    diagnosis::AddressCorrection,
    message::{Admin, ClientRequest, Quarantine},
};

/// The token with which the operator bootstraps a new cluster. No generated scenario uses it.
const NEW_TOKEN: u8 = u8::MAX;

impl World {
    pub(super) fn trace_operator(&mut self, text: String) {
        self.trace(TraceEvent::Remark(format!("+ The operator {text}.")));
    }

    /// Takes the next step to make a machine join the cluster of `leader` with an empty directory. Returns true once
    /// the machine has been started.
    pub(super) fn continue_join(&mut self, leader: NodeId, machine_id: NodeId) -> bool {
        let membership = self.node_at(leader).expect("a leader runs").membership();
        // Exercise both ways to become a voter, depending on the seed: through a reservation, or as the replacement of
        // a lost disk.
        let replaces = member_id_at(&membership, machine_id).is_some() && self.scenario.seed.is_multiple_of(2);
        let is_reserved =
            membership.reservations.values().any(|reservation| machine_at(&reservation.addresses) == Some(machine_id));
        if !replaces && !is_reserved {
            self.prepare_for_new_member(leader, machine_id, true);
            return false;
        }
        self.trace_operator(format!("lets {machine_id} join the cluster of {leader}"));
        // A member that is told to join an existing cluster discards a directory with this quarantine by itself.
        let quarantine = self.node_at(machine_id).and_then(|node| node.quarantine());
        if replaces || !matches!(quarantine, Some(Quarantine::ClusterConflict(_))) {
            self.wipe_directory(machine_id);
        }
        let mode = if replaces { Mode::Auto } else { Mode::Existing };
        self.start_with_command(machine_id, CommandLine { members: NodeSet::only(leader), ..CommandLine::of(mode) });
        true
    }

    /// Empties the directories of all initial members, and bootstraps a new cluster.
    pub(super) fn start_over(&mut self) {
        self.trace_operator("creates a new cluster with another token".into());
        let members = self.initial_machines();
        for machine_id in members.iter() {
            self.wipe_directory(machine_id);
            self.start_with_command(
                machine_id,
                CommandLine { members, token: Some(NEW_TOKEN), ..CommandLine::of(Mode::New) },
            );
        }
    }

    /// Puts other addresses into the list of initial members of a machine, and restarts it.
    pub(super) fn correct_member_list(&mut self, machine_id: NodeId, corrections: &[AddressCorrection]) {
        let command = self.machine(machine_id).image.command;
        let corrected = |(id, listed): (u8, NodeId)| {
            corrections.iter().find(|correction| correction.node == NodeId(id)).map_or(listed, machine_of)
        };
        let members = (0..).zip(command.members.iter()).map(corrected).collect();
        self.trace_operator(format!("starts {machine_id} with the initial members {members}"));
        self.start_with_command(machine_id, CommandLine { members, ..command });
    }

    /// Asks the member that has wrong addresses to record the correct ones for its whole cluster.
    pub(super) fn update_addresses(&mut self, machine_id: NodeId, corrections: &[AddressCorrection]) -> bool {
        let moves = corrections.iter().map(|correction| (correction.node, addresses_of(machine_of(correction))));
        self.edit_members(
            machine_id,
            &Edit { moves: moves.collect(), ..Edit::default() },
            "correct the addresses of members",
        )
    }

    pub(super) fn resolve_leader(&self) -> Option<NodeId> {
        let leaders = self.processes.iter().filter(|process| process.led_view.is_some());
        leaders.max_by_key(|process| process.node.as_ref().map(|node| node.status().revision)).map(|process| process.id)
    }

    /// Prepares for a new member on a machine: requests the removal of the voter at that address, or a reservation if
    /// there is no such voter. `promotes` is false for a member that should stay a learner. Returns whether a change
    /// was requested.
    pub(super) fn prepare_for_new_member(&mut self, leader: NodeId, machine_id: NodeId, promotes: bool) -> bool {
        let membership = self.node_at(leader).expect("a leader runs").membership();
        let is_free = |id: &NodeId| !membership.voters.contains_key(id) && !membership.reservations.contains_key(id);
        let free_id = (machine_id.0..).map(NodeId).find(is_free).expect("there are more ids than machines");
        let reservation = Reservation { addresses: addresses_of(machine_id), promotes, role: ConfiguredRole::Voter };
        let (edit, text) = match member_id_at(&membership, machine_id) {
            Some(id) => (Edit { remove: NodeSet::only(id), ..Edit::default() }, "remove the member"),
            None => (Edit { reserve: [(free_id, reservation)].into(), ..Edit::default() }, "expect a member"),
        };
        self.edit_members(leader, &edit, &format!("{text} at {machine_id}"))
    }

    pub(super) fn edit_members(&mut self, leader: NodeId, edit: &Edit, text: &str) -> bool {
        let Some(Ok(Some(change))) = self.node_at(leader).map(|node| node.membership().edited(edit)) else {
            return false;
        };
        self.record_removals(leader, edit);
        self.trace_machine(leader, "members", || format!("is asked to {text}"));
        self.allow_change(leader, &change);
        let request = ClientRequest::new(0, Admin::ChangeMembers { change: Box::new(change), force: true });
        self.send_operator_request(leader, request);
        true
    }

    pub(super) fn lift_quarantine(&mut self, machine_id: NodeId) -> bool {
        let Some(metadata) =
            self.directory(machine_id).metadata.as_mut().filter(|metadata| metadata.quarantine.is_some())
        else {
            return false;
        };
        let quarantine = metadata.quarantine.clone();
        metadata.resume();
        if let Some(Quarantine::TakenOver(other)) = quarantine {
            self.record_abandonment(machine_id, other.cluster);
        }
        self.trace_machine(machine_id, "resumes", || "is told to leave its quarantine".into());
        self.with_gate(machine_id, |gate, _| gate.metadata.resume());
        true
    }
}

fn machine_of(correction: &AddressCorrection) -> NodeId {
    parse::node(&correction.address).expect("an address names a machine")
}

pub(super) fn member_id_at(membership: &Membership, machine_id: NodeId) -> Option<NodeId> {
    membership.voters.iter().find(|(_, disk)| machine_at(&disk.addresses) == Some(machine_id)).map(|(id, _)| *id)
}
