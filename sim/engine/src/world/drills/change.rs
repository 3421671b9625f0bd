//! An operator requests a configuration change that may be unsafe, while some members are unreachable. The change may
//! add or replace a member, which then joins with a *new disk*. The drill checks these guarantees:
//!
//! - The change alters what the operator has asked for, and nothing else.
//! - The leader accepts the change if and only if the reachable members contain a phase 1 and a phase 2 quorum of the
//!   new configuration, and the new disk (if any) is up to date. Without `force`, the new disk does not count towards
//!   these quorums. A higher level also needs every member to be upgraded, except one that is stopped and removed.
//! - A refused change has no effect. Repeating an accepted change succeeds, and has no further effect.
//! - As soon as an accepted change is reported as done, the cluster works without the removed disks. If the change was
//!   not forced, the cluster also works without the new disk. No acknowledged write is lost.

use super::{Drill, ELECTION_TIMEOUTS_MAX, MEMBERS_MAX, POLL_INTERVAL, configuration_of};
use crate::{
    oracles::ghost::Quorums,
    subject::{AnyService, Random},
};
use iosdb_core::{
    Change, ChangeProgress, Configuration, ConfigurationDraft, ConnectionId, Edit, Epoch, FIRST_LEVEL, Input,
    NEWEST_LEVEL, NodeId, NodeSet, Options, QuorumSpec, SYNTHETIC_LEVEL, Setting,
    audit::{self, AuditResult, Inconsistency},
    message::{Admin, ClientRequest, ClientResponse},
};
use iosdb_store::Operation;

/// The state of the drill's machines when the change is requested.
struct Situation {
    leader: NodeId,
    /// The machines that are reachable from the leader and have up-to-date disks.
    healthy: NodeSet,
    /// The machine with a new disk, if there is one.
    joined: NodeSet,
    edit: Edit,
}

pub(super) fn run(options: Options, random: &mut Random) -> AuditResult {
    let size = 1 + random.below(MEMBERS_MAX.into()) as u8;
    let mut drill = Drill::new(configuration_of(size, QuorumSpec::Majority), options);
    // An id beyond the members means that all of them are upgraded.
    let older = NodeId(random.below(3 * u64::from(size)) as u8);
    for id in drill.cluster.ids().iter() {
        drill.cluster.options.level = if id == older { NEWEST_LEVEL } else { SYNTHETIC_LEVEL };
        drill.start(id, AnyService::default())?;
    }
    drill.cluster.options.level = SYNTHETIC_LEVEL;
    drill.write(&[Operation::put(b"first", b"value")])?;
    let members = drill.cluster.ids();
    let Situation { leader, healthy, joined, mut edit } = prepare(&mut drill, random)?;

    let quorums = [QuorumSpec::Majority, QuorumSpec::NonStrictMajority, QuorumSpec::AllIn, QuorumSpec::OneIn];
    let (quorum, window) = (random.pick(&quorums[..]).clone(), 1 + random.below(4));
    let quorum = if random.below(2) == 0 { quorum } else { QuorumSpec::Majority };
    edit.settings = vec![Setting::Quorum(quorum.clone()), Setting::Window(window)];
    edit.level = *random.pick(&[FIRST_LEVEL, SYNTHETIC_LEVEL]);
    let members = members.union(edit.add).difference(edit.remove);
    let old_draft = drill.cluster.configuration.draft().clone();
    let draft = ConfigurationDraft { members: members.iter().collect(), quorum, window, ..old_draft };
    let change = match drill.leader()?.roster().edited(&edit) {
        Ok(Some(change)) => change,
        other => {
            let problem = format!("a valid edit yields {other:?} instead of a change");
            return audit::require(!joined.difference(healthy).is_empty(), &problem);
        }
    };
    audit::compare("edited configuration", (change.epoch, &change.draft), (Epoch(1), &draft))?;

    let is_forced = random.below(2) == 0;
    let quorums = Quorums::new(&Configuration::new(draft.clone()).expect("these quorum systems suit any members"));
    let survivors = members.intersection(healthy).difference(if is_forced { NodeSet::EMPTY } else { joined });
    let stays_or_runs = members.contains(older) || drill.cluster.node(older).is_some();
    let is_too_new = edit.level > NEWEST_LEVEL && older.0 < size && !joined.contains(older) && stays_or_runs;
    let is_safe =
        !is_too_new && joined.difference(healthy).is_empty() && quorums.phase1(survivors) && quorums.phase2(survivors);
    let request = ClientRequest::new(1, Admin::ChangeMembers { change: Box::new(change.clone()), force: is_forced });
    drill.cluster.step(leader, Input::Client { connection: ConnectionId(1), request: request.clone() });
    let response = drill.cluster.last_response.take();
    let is_accepted = matches!(response, Some(ClientResponse::Done { .. }));
    let description =
        format!("a change to {} of {members}, with {healthy} healthy and force={is_forced}", draft.quorum);
    audit::require(is_accepted == is_safe, &format!("{description}, is answered with {response:?}"))?;

    if is_accepted {
        wait_until_done(&mut drill, leader, &change)?;
        drill.cluster.network.retain(|envelope| survivors.contains(envelope.from));
        drill.cluster.ids().difference(survivors).iter().for_each(|id| drill.cluster.stop(id));
    }
    drill.run_for_timeouts(2);
    drill.write(&[Operation::put(b"third", b"value")])?;
    if is_accepted {
        let response = drill.request(request.body)?;
        audit::require(matches!(response, ClientResponse::Done { .. }), "the repetition of a change is refused")?;
    }
    let leader = drill.leader()?;
    audit::compare("epoch", leader.epoch(), Epoch(is_accepted.into()))?;
    audit::require(!is_accepted || leader.in_force().draft == draft, "another configuration is in force")?;
    audit::compare("keys after the change", leader.report().usage.keys, 3)?;
    drill.audit()
}

/// Makes a minority unreachable, lets a new disk join, and draws the members to add, replace and remove.
fn prepare(drill: &mut Drill, random: &mut Random) -> Result<Situation, Inconsistency> {
    let (members, roster) = (drill.cluster.ids(), drill.leader()?.roster());
    let followers: Vec<NodeId> = members.without(roster.node).iter().collect();
    let failure_draws = (0..random.below(members.len().div_ceil(2) as u64)).map(|_| *random.pick(&followers));
    let failed: NodeSet = failure_draws.collect();
    let mut edit = Edit::default();
    match (random.below(3), failed.iter().next()) {
        (0, _) => {}
        (1, Some(id)) => edit.replace = NodeSet::only(id),
        _ => edit.add = NodeSet::only(NodeId(members.len() as u8)),
    }
    if !followers.is_empty() && random.below(2) == 0 {
        edit.remove = NodeSet::only(*random.pick(&followers)).difference(edit.replace);
    }
    let joined = edit.add.union(edit.replace);
    let everyone = members.union(joined);
    for id in failed.iter() {
        if edit.replace.contains(id) || random.below(2) == 0 {
            drill.cluster.stop(id);
        } else {
            drill.cluster.cuts.extend(everyone.iter().flat_map(|other| [(id, other), (other, id)]));
        }
    }
    let mut healthy = members.difference(failed);
    if let Some(id) = joined.iter().next() {
        drill.run_for_timeouts(1);
        drill.join(id)?;
        match random.below(5) {
            0 => drill.cluster.stop(id),
            // The leader still hears the new member, but that member receives nothing and falls behind.
            1 => drill.cluster.cuts.extend(members.iter().map(|other| (other, id))),
            _ => healthy = healthy.with(id),
        }
    }
    drill.write(&[Operation::put(b"second", b"value")])?;
    drill.run_for_timeouts(3);
    Ok(Situation { leader: roster.node, healthy, joined, edit })
}

/// Delivers one message at a time, until `member` reports the change as done.
fn wait_until_done(drill: &mut Drill, member: NodeId, change: &Change) -> AuditResult {
    let cluster = &mut drill.cluster;
    let deadline = cluster.now + cluster.options.election_timeout.times(ELECTION_TIMEOUTS_MAX);
    while cluster.node(member).is_none_or(|node| node.roster().progress_of(change) != ChangeProgress::Done) {
        audit::require(cluster.now < deadline, "an accepted change never completes")?;
        match cluster.network.pop_front() {
            Some(envelope) => cluster.deliver(envelope),
            None => cluster.fire_timers(cluster.now + POLL_INTERVAL, cluster.ids()),
        }
    }
    Ok(())
}
