//! An operator announces a member, starts it, and promotes it or cancels its reservation, while members restart. As
//! with etcd's flags, each member is told only its own name and client address. The drill checks these guarantees:
//!
//! - A reservation changes no quorum. It outlasts other changes, restarts and snapshots.
//! - The learner gets a vote without an operator if and only if its reservation asks for that and has its address.
//! - A promotion ends the reservation. A cancellation stops the learner, and nothing else does.
//! - Every member lists the names and URLs of all as they were given.

use super::{Drill, POLL_INTERVAL, configuration_of, draw_options};
use crate::subject::{AnyService, Random};
use iosdb_core::{
    Addresses, Edit, Fault, NodeId, NodeSet, QuorumSpec, Reservation, Setting,
    audit::{self, AuditResult, Inconsistency},
    message::{Admin, ClientResponse},
};
use iosdb_store::Operation;

fn run(random: &mut Random) -> AuditResult {
    let size = 1 + random.below(3) as u8;
    let drill = &mut Drill::new(configuration_of(size, QuorumSpec::Majority), draw_options(random));
    let (members, new) = (drill.cluster.ids(), NodeId(size));
    members.iter().try_for_each(|id| start(drill, id))?;
    check(drill, members, None)?;

    let is_expected = !random.one_in(4);
    let addresses = peer_addresses(if is_expected { new } else { NodeId(9) });
    let reservation = Reservation { addresses, promotes: random.one_in(2) };
    change(drill, &Edit { reserve: [(new, reservation.clone())].into(), ..Edit::default() })?;
    if random.one_in(2) {
        change(drill, &Edit { settings: vec![Setting::Window(4)], ..Edit::default() })?;
        drill.copy_snapshot()?;
    }
    restart_some(drill, members, random)?;
    check(drill, members, Some(&reservation))?;

    drill.cluster.options.addresses = [(new, addresses_of(new))].into();
    drill.start_learner(new)?;
    // The restarts may interrupt the promotion at any message.
    for _ in 0..random.below(100) {
        match drill.cluster.network.pop_front() {
            Some(envelope) => drill.cluster.deliver(envelope),
            None => drill.cluster.fire_timers(drill.cluster.now + POLL_INTERVAL.times(10), members.with(new)),
        }
    }
    restart_some(drill, members.with(new), random)?;
    drill.leader()?;
    drill.run_for_timeouts(4);
    audit::compare("members that have stopped", &drill.cluster.observer.faults[..], &[])?;
    if reservation.promotes && is_expected {
        return check(drill, members.with(new), None);
    }
    check(drill, members, Some(&reservation))?;
    if is_expected && random.one_in(2) {
        change(drill, &Edit { add: NodeSet::only(new), ..Edit::default() })?;
        return check(drill, members.with(new), None);
    }
    change(drill, &Edit { remove: NodeSet::only(new), ..Edit::default() })?;
    drill.run_for_timeouts(2);
    let has_stopped = matches!(drill.cluster.observer.faults[..], [(id, Fault::Removed { .. })] if id == new);
    audit::require(has_stopped, "a learner does not stop when its reservation is cancelled")?;
    check(drill, members, None)
}

fn peer_addresses(id: NodeId) -> Addresses {
    Addresses { peer: Some(format!("{id}:1")), peer_urls: vec![format!("https://{id}:1")], ..Addresses::default() }
}

fn addresses_of(id: NodeId) -> Addresses {
    let (name, client) = (Some(format!("etcd-{id}")), Some(format!("{id}:2")));
    Addresses { name, client, client_urls: vec![format!("https://{id}:2")], ..peer_addresses(id) }
}

fn start(drill: &mut Drill, id: NodeId) -> AuditResult {
    drill.cluster.options.addresses = [(id, addresses_of(id))].into();
    drill.start(id, AnyService::default())
}

fn restart_some(drill: &mut Drill, ids: NodeSet, random: &mut Random) -> AuditResult {
    let ids: NodeSet = ids.iter().filter(|_| random.one_in(2)).collect();
    ids.iter().for_each(|id| drill.cluster.stop(id));
    drill.cluster.network.retain(|envelope| !ids.contains(envelope.from) && !ids.contains(envelope.to));
    ids.iter().try_for_each(|id| start(drill, id))
}

fn change(drill: &mut Drill, edit: &Edit) -> AuditResult {
    let change = match drill.leader()?.roster().edited(edit) {
        Ok(Some(change)) => Box::new(change),
        other => return Err(Inconsistency(format!("a valid edit yields {other:?} instead of a change"))),
    };
    let response = drill.request(Admin::ChangeMembers { change, force: true })?;
    drill.run_for_timeouts(1);
    audit::require(matches!(response, ClientResponse::Done { .. }), &format!("a change is answered with {response}"))
}

/// Checks that the cluster takes a write, and that each voter lists these voters and this reservation.
fn check(drill: &mut Drill, voters: NodeSet, reservation: Option<&Reservation>) -> AuditResult {
    drill.write(&[Operation::put(b"key", b"value")])?;
    drill.run_for_timeouts(1);
    for id in voters.iter() {
        let node = drill.cluster.node(id).ok_or_else(|| Inconsistency(format!("{id} has stopped")))?;
        audit::compare("voters", node.addresses(), voters.iter().map(|id| (id, addresses_of(id))).collect())?;
        audit::compare("reservations", node.roster().reservations.values().collect(), Vec::from_iter(reservation))?;
    }
    drill.audit()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::choice::Chooser;

    #[test]
    fn reservations_keep_their_guarantees() {
        for number in 0..20 {
            assert_eq!(run(&mut Random::new(Chooser::new(1), 0, number)), Ok(()), "{number}");
        }
    }
}
