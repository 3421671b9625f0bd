//! An operator's request to change the configuration, and the leader's checks of it.
//!
//! A leader rejects a change that might leave the cluster unavailable. Safety does not depend on these checks. If an
//! unchecked change is committed, it either takes effect by the rules of [`super`] or has no effect.
//!
//! A voter is identified by its disk, that is, its data directory. Here, a *new disk* is the disk of a learner that the
//! change makes a voter.
//!
//! # Forwarding (`ForwardChange`, `ChangeReply`)
//! A follower that [forwards](crate::replica::flow::forwarding) a client's writes also forwards that client's changes.
//! The leader checks a forwarded change in the same way as a change from one of its own clients.
//! - *Duplicates.* The message is addressed to the leader of one view, which detects duplicates by nonce. Only the
//!   first copy gets a reply, and only from that leader. So a rejection is final: no other copy can be accepted.
//! - *Loss, or another leader.* If the follower gets no reply within two election timeouts, or learns of another view,
//!   it reports that the outcome is unknown. It never sends the message again.
//! - *Delay.* A change carries the number of the epoch that it is meant to start. So a delayed change has no effect if
//!   another change has already started that epoch.

use super::capacities::check_capacity;
use crate::{
    batch::Batch,
    caller::Caller,
    configuration::{Change, Configuration},
    ids::{ConnectionId, DataDirectoryId, Incarnation, Index, NodeId, NodeSet, View},
    interface::{Ignored, NodeEvent},
    message::{Admin, ForwardedChange, PeerMessage, Rejection},
    paxos::Leadership,
    replica::{
        Replica,
        flow::{
            control::{ControlEntry, Purpose},
            forwarding::{Forwards, SentChange},
        },
        leader::Leader,
        member::Member,
        peers::lag::Standing,
        step_context::{StepContext, respond},
    },
    time::Time,
};
use alloc::{
    boxed::Box,
    format,
    string::{String, ToString},
};

const CHANGE_IN_PROGRESS: &str = "another change is in progress";
const LEADER_IS_CHANGING: &str = "the leader is changing";

impl Forwards {
    pub(crate) fn on_change_reply(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        nonce: (Incarnation, u64),
        rejection: Option<Box<str>>,
    ) {
        match self.change.take_if(|sent| (sent.to, sent.nonce) == (from, nonce)) {
            Some(sent) => respond(
                context,
                sent.client,
                rejection.map_or(Ok(()), |reason| Err(Rejection::NoChange(reason.into()))),
            ),
            None => context.ignore(Ignored::Unsolicited),
        }
    }
}

impl Replica {
    /// Handles an operator's request for a change. If the leader accepts the change, the change becomes its next
    /// proposal. The operator has to read the configuration to see whether the change took effect. With `force`, the
    /// change is accepted even if the failure of one new disk would then stop the cluster.
    pub fn change_requested(
        &mut self,
        context: &mut StepContext,
        client: (ConnectionId, u64),
        caller: Caller,
        change: Box<Change>,
        force: bool,
    ) {
        let result = match self.member.forwarding_target().filter(|_| self.member.forwards_for_client(client.0)) {
            _ if self.member.paxos.is_leader() => {
                self.queue_change(context, &change, force).map_err(Rejection::NoChange)
            }
            None => Err(self.member.not_leader_rejection()),
            Some(_) if !self.member.votes() => Err(self.member.not_leader_rejection()),
            Some(_) if self.forwards.change.is_some() => Err(Rejection::NoChange(CHANGE_IN_PROGRESS.to_string())),
            Some(to) => {
                let nonce = (self.member.incarnation, self.forwards.next_number());
                self.forwards.change = Some(SentChange { to, nonce, at: context.now, client });
                let request = ForwardedChange { nonce, view: self.member.promised(), caller, change, force };
                return context.send_to(to, PeerMessage::ForwardChange(Box::new(request)));
            }
        };
        respond(context, client, result);
    }

    /// Handles a forwarded change. It is ignored if it is a duplicate or this node does not lead the request's view.
    pub(crate) fn change_forwarded(&mut self, context: &mut StepContext, from: NodeId, request: ForwardedChange) {
        let ForwardedChange { nonce, view, caller, change, force } = request;
        let latest_nonce = match self.member.paxos.leader_mut() {
            // Changes and urgent commands travel in the same queue of the link, so their nonces arrive in ascending
            // order. Both kinds therefore share the entry whose key has `true`.
            Some(leader) if leader.view == view => {
                leader.last_forward_nonces.entry((from, None, true)).or_insert((Incarnation(0), 0))
            }
            _ => return context.ignore(Ignored::OldView),
        };
        if nonce <= *latest_nonce {
            return context.ignore(Ignored::Duplicate);
        }
        *latest_nonce = nonce;
        let rejection = self.queue_change(context, &change, force).err().map(String::into_boxed_str);
        context.emit_event(NodeEvent::Admin {
            caller,
            request: Box::new(Admin::ChangeMembers { change, force }),
            client: None,
        });
        context.send_to(from, PeerMessage::ChangeReply { nonce, rejection });
    }

    /// Validates a change and queues it as the next proposal. The error is the reason for the rejection.
    pub(super) fn queue_change(
        &mut self,
        context: &mut StepContext,
        change: &Change,
        force: bool,
    ) -> Result<(), String> {
        let epoch_config = self.member.log().history().epoch_after(self.member.commit_index());
        if change.epoch == self.member.paxos.epoch() && epoch_config.is_result_of(change) {
            // A repeated request: this change is committed already.
            return Ok(());
        }
        let leader = self.member.paxos.leader().ok_or(LEADER_IS_CHANGING)?;
        let changed = check_change(&self.member, leader, change)?;
        check_versions(&self.member, &changed, change.level)?;
        let members = changed.quorums().members();
        if !members.contains(self.member.id) {
            return Err(match self.transfer_before_removal(context, members) {
                Some(to) => format!("{} leads, so it hands over to {to} first; repeat the request", self.member.id),
                None => format!("{} is the leader, and none of the remaining members is ready to lead", self.member.id),
            });
        }
        check_voters(&self.member, context.now, leader, &changed, &change.disks, force)?;
        self.set_control_entry(Purpose::Change, Some(ControlEntry::Batch(Batch::change(change))));
        Ok(())
    }
}

/// Whether a change waits to be proposed, is in flight, or is committed and ends this epoch.
pub(crate) fn is_change_in_progress(member: &Member, leader: &Leadership<Leader>) -> bool {
    let mut in_flight = (member.commit_index().next().0..=leader.next_index().minus(1).0).map(Index);
    leader.control.contains(Purpose::Change)
        || member.paxos.epoch_boundary().is_some()
        || in_flight.any(|index| member.log().accepted_batch(index).is_change())
}

/// The configuration after the change, provided that the change is valid and no other change is in progress.
fn check_change(member: &Member, leader: &Leadership<Leader>, change: &Change) -> Result<Configuration, String> {
    if !member.paxos.has_recovered() || leader.successor.is_some() {
        return Err(LEADER_IS_CHANGING.to_string());
    }
    if is_change_in_progress(member, leader) {
        return Err(CHANGE_IN_PROGRESS.to_string());
    }
    if change.epoch != member.paxos.epoch().next() {
        return Err(format!("epoch {} is in force, so {} cannot be the next one", member.paxos.epoch(), change.epoch));
    }
    if change.epoch > View::EPOCH_MAX {
        return Err(format!("a configuration can change at most {} times", View::EPOCH_MAX));
    }
    let changed = member.paxos.configuration().with_change(change).map_err(|error| error.to_string())?;
    if changed.lease() != member.paxos.configuration().lease() {
        member.options.check_for(&changed).map_err(|error| format!("{}: {error}", member.id))?;
    }
    Ok(changed)
}

impl Member {
    /// A member that is known to be unable to read an entry of this feature level: one of `members`, a connected peer,
    /// or this member.
    pub(crate) fn member_below_feature_level(&self, members: NodeSet, level: u32) -> Option<NodeId> {
        let is_older = |id: &NodeId| {
            if *id == self.id { self.options.level < level } else { self.links.is_below_feature_level(*id, level) }
        };
        members.union(self.links.verified()).union(NodeSet::only(self.id)).iter().find(is_older)
    }
}

/// Checks that the members can read an entry of this feature level. A member that the change removes is checked only if
/// it is connected.
fn check_versions(member: &Member, configuration: &Configuration, level: u32) -> Result<(), String> {
    match member.member_below_feature_level(configuration.quorums().members(), level) {
        Some(old) => Err(format!("{old} runs a version that is too old for this change; upgrade it first")),
        None => Ok(()),
    }
}

/// Checks that the responsive, up-to-date voters of the new configuration form both a phase 1 and a phase 2 quorum.
/// They must be up to date because a member votes in an epoch only once it holds all earlier entries. Without `force`,
/// the quorums must remain even if one new disk fails.
fn check_voters(
    member: &Member,
    now: Time,
    leader: &Leader,
    changed: &Configuration,
    disks: &[DataDirectoryId],
    force: bool,
) -> Result<(), String> {
    let members = changed.quorums().members();
    let mut new_voters = NodeSet::EMPTY;
    for (id, disk) in members.iter().zip(disks).filter(|(id, disk)| member.links.voting_disk(*id) != Some(**disk)) {
        check_new_disk(member, now, leader, id, *disk)?;
        new_voters.insert(id);
    }
    let is_responsive = |id: &NodeId| *id == member.id || new_voters.contains(*id) || member.is_responsive(*id, now);
    let live: NodeSet = members.iter().filter(is_responsive).collect();
    let quorums = changed.quorums();
    let has_quorums = |nodes| quorums.has_both_quorums(nodes);
    if !has_quorums(live) {
        return Err(format!("only {live} respond, and the new quorums would need more members"));
    }
    let lagging = live.intersection(quorums.voters()).difference(new_voters).without(member.id);
    let lagging: NodeSet = lagging.iter().filter(|id| is_lagging(member, now, *id)).collect();
    let live = live.difference(lagging);
    if !has_quorums(live) {
        return Err(format!("the new quorums need {lagging}, which lag behind; try again when they have caught up"));
    }
    match new_voters.iter().find(|id| !force && !has_quorums(live.without(*id))) {
        Some(id) => Err(format!(
            "only {live} respond, so the cluster would stop if the new disk of {id} failed; pass --force to continue \
             anyway"
        )),
        None => Ok(()),
    }
}

/// Whether a member would take a long time to reach the end of this epoch. A member that has had no time to respond to
/// a new leader is assumed to be up to date only if it is already a voter.
fn is_lagging(member: &Member, now: Time, id: NodeId) -> bool {
    member.standing_of(id, now) != Standing::Current
        || member.peers.follower(id).is_none() && !member.voters().contains(id)
}

/// Checks that the learner with a new disk is connected and up to date, and that the voter which it replaces no
/// longer responds.
fn check_new_disk(
    member: &Member,
    now: Time,
    leader: &Leader,
    id: NodeId,
    disk: DataDirectoryId,
) -> Result<(), String> {
    if member.links.learners().all(|learner| learner != (id, disk)) {
        return Err(format!("disk {disk} is not connected as {id}"));
    }
    check_capacity(member, leader, id, disk)?;
    if !is_up_to_date(member, now, id) {
        return Err(format!("disk {disk} is not up to date yet"));
    }
    match member.links.voting_disk(id).filter(|_| id == member.id || member.has_heard_follower(id, now)) {
        Some(old_disk) => Err(format!("{id} is still running with disk {old_disk}; stop that process first")),
        None => Ok(()),
    }
}

/// Whether a learner is waiting to become a voter, and is current.
fn is_up_to_date(member: &Member, now: Time, id: NodeId) -> bool {
    let recent_since = now - member.timeout();
    let is_waiting = member.links.status(id).is_some_and(|(status, reported_at)| {
        status.wants_vote() && status.epoch == member.paxos.epoch() && reported_at >= recent_since
    });
    is_waiting && member.standing_by_report(id) == Standing::Current
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ids::Epoch, node::tests::cluster};
    use alloc::vec::Vec;

    #[test]
    fn the_last_epoch_that_a_view_can_encode_has_no_successor() {
        cluster().take(0).with_test_context(|Replica { member, .. }, _| {
            let mut check_after = |epoch: Epoch| {
                member.paxos.skip_to_epoch(epoch);
                let change = Change {
                    epoch: epoch.next(),
                    level: member.options.level,
                    draft: member.paxos.configuration().spec().clone(),
                    disks: Vec::new(),
                    addresses: Vec::new(),
                    reservations: Default::default(),
                };
                check_change(member, member.paxos.leader().unwrap(), &change).map(drop)
            };
            assert_eq!(check_after(Epoch(View::EPOCH_MAX.0 - 1)), Ok(()));
            assert!(check_after(View::EPOCH_MAX).unwrap_err().contains("can change at most"));
        });
    }
}
