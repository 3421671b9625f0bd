//! Limits the number of messages in the liveness phase, in proportion to the remaining work. In that phase the *stable*
//! members suffer no more faults, and must complete all work.
//!
//! Members have two reasons to send messages. The first is time: in each heartbeat interval, every member may send a
//! few messages to every other member. The second is work. Each of the following is one unit of work:
//! - an index that a stable member has yet to execute
//! - a new index
//! - a client operation
//! - a no-op that a new leader proposes because of `index_exclusivity`
//! - an entry that is still in flight
//!
//! Over 20,000 seeds the busiest run needed 1.1 messages per member for each heartbeat or unit of work, and half of all
//! runs needed 0.3 or fewer. The budget catches a member that replies to every reply or keeps retrying an unanswerable
//! request, even if everything gets done in the end.

use super::World;
use crate::{oracle::Oracle, outcome::Counter};
use iosdb_core::{Index, Time};

/// Messages allowed per member for each heartbeat and for each unit of work.
const MESSAGES_PER_UNIT: u64 = 4;
/// Extra units of work that every run is granted, for bringing up links and electing a leader.
const EXTRA_UNITS: u64 = 20;

/// The counters that the message budget depends on, at one moment of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Progress {
    at: Time,
    messages_sent: u64,
    /// Messages held back on clogged links. Each may cause one more message when it arrives.
    clogged_messages: u64,
    operations_ended: u64,
    /// The number of executed indexes, summed over the stable members.
    indexes_executed: u64,
    /// Acceptances that became durable. On a slow disk, that may happen long after their indexes were executed.
    acceptances: u64,
    highest_applied: Index,
    /// Proposals with which new leaders fill gaps in the log. These proposals might still be unexecuted when all
    /// clients are done.
    gap_proposals: u64,
    /// The highest index in any log. It may be above `highest_applied` when all work is done: a leader that is not a
    /// stable member may still be proposing the remaining indexes of an epoch.
    last_index: Index,
}

impl World {
    /// The current values of the counters that the message budget depends on.
    pub(super) fn progress(&self) -> Progress {
        let pending: usize = self.clients.iter().map(|client| client.pending.len()).sum();
        let nodes = self.processes.iter().filter_map(|process| process.node.as_ref());
        Progress {
            at: self.now(),
            messages_sent: self.outcome.sent.total(),
            clogged_messages: self.clogged_items.len() as u64,
            operations_ended: (self.records.len() - pending) as u64
                + self.archiver.as_ref().map_or(0, |it| it.requests_begun),
            indexes_executed: self.stable_applied_indexes().map(|index| index.0).sum(),
            acceptances: self.outcome.counters.get(Counter::Accepted),
            highest_applied: self.stable_applied_indexes().max().unwrap_or(Index::ZERO),
            gap_proposals: self.outcome.counters.get(Counter::GapsFilled),
            last_index: nodes.map(|node| node.status().last).max().unwrap_or(Index::ZERO),
        }
    }

    /// Checks that the liveness phase has stayed within its message budget. Called once all work is done.
    pub(super) fn check_message_budget(&mut self) {
        let (before, now) = (self.phase_start, self.progress());
        let (sent, limit) = (now.messages_sent - before.messages_sent, self.messages_max(before, now));
        if sent > limit {
            let duration = now.at.since(before.at);
            let text =
                format!("everything finished within {duration}, but it took {sent} messages; the limit is {limit}");
            self.report_violation(Oracle::Liveness, text);
        }
    }

    fn messages_max(&self, before: Progress, now: Progress) -> u64 {
        let nodes = self.processes.len() as u64;
        let heartbeats = now.at.since(before.at).0 / self.scenario.cluster.options.heartbeat.0.max(1) + 1;
        // After a restart a member executes its log again, so its applied index may have dropped.
        let catch_up_work = now
            .indexes_executed
            .saturating_sub(before.indexes_executed)
            .max(now.acceptances.saturating_sub(before.acceptances));
        let new_work = now.highest_applied.0.saturating_sub(before.highest_applied.0)
            + (now.operations_ended - before.operations_ended);
        let gap_proposals = now.gap_proposals.saturating_sub(before.gap_proposals);
        let in_flight = now.last_index.0.saturating_sub(now.highest_applied.0);
        let work = catch_up_work + 2 * new_work + gap_proposals + in_flight;
        MESSAGES_PER_UNIT * nodes * (EXTRA_UNITS + nodes * heartbeats + work) + before.clogged_messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        generator::{Profile, generate},
        scenario::MessageKind,
    };

    #[test]
    fn exceeding_the_message_budget_is_a_violation() {
        let mut world = World::default();
        let outcome = world.run(&generate(Profile::Calm, 1));
        assert_eq!(outcome.violation, None);
        let limit = world.messages_max(world.phase_start, world.progress());
        let sent = outcome.sent.total() - world.phase_start.messages_sent;
        assert!(world.phase_start.messages_sent > 0 && sent < limit, "{sent} of {limit}, {:?}", world.phase_start);
        // `run` has moved the outcome out of the world, so the world's message counts are zero again.
        world.phase_start.messages_sent = 0;
        for (count, violated) in [(limit, false), (1, true)] {
            (0..count).for_each(|_| world.outcome.sent.count(MessageKind::Hello));
            world.check_message_budget();
            assert_eq!(world.outcome.violation.is_some(), violated, "{:?}", world.outcome.violation);
        }
    }
}
