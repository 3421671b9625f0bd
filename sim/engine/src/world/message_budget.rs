//! Limits the number of messages in the liveness phase, in proportion to the remaining work.
//!
//! Members have two reasons to send messages. The first is time: per heartbeat, every member may send a few
//! messages to every other. The second is work. Each of these is one unit of work: an index that a stable member has
//! yet to execute, a new index, a client operation, an entry in the gap that a new view leaves with
//! `index_exclusivity`, and an entry that is still in flight. Over 20,000 seeds the busiest run needed 1.1 messages per
//! member and unit of time or work, and half of all runs needed 0.3 or fewer. A member that replies to every reply, or
//! retries a request that nobody can answer, exceeds any such budget even if everything gets done in the end.

use super::World;
use crate::{oracle::Oracle, outcome::Counter};
use iosdb_core::{Index, Time};

/// Messages allowed per member for each reason to send: one heartbeat or one unit of work.
const MESSAGES_PER_REASON: u64 = 4;
/// The base allowance of reasons to send, which every run needs to bring up links and elect a leader.
const REASONS_BASE: u64 = 20;

/// The counters that the message budget depends on, at one moment of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Progress {
    at: Time,
    sent: u64,
    /// Messages held back on clogged links. Each may cause one more message when it arrives.
    stuck: u64,
    ended: u64,
    /// The number of executed indexes, summed over the stable members.
    executed: u64,
    /// Acceptances that became durable. A slow disk may finish them long after their indexes were executed.
    accepted: u64,
    furthest: Index,
    /// Proposals that fill the gaps of new views. They might still be unexecuted when all clients are done.
    gaps: u64,
    /// The last index in any log. A leader that is not a stable member may still be filling a window to end an epoch.
    last: Index,
}

impl World {
    /// The current values of the counters that the message budget depends on.
    pub(super) fn progress(&self) -> Progress {
        let pending: usize = self.clients.iter().map(|client| client.pending.len()).sum();
        let nodes = self.processes.iter().filter_map(|process| process.node.as_ref());
        Progress {
            at: self.now(),
            sent: self.outcome.sent.total(),
            stuck: self.stuck.len() as u64,
            ended: (self.records.len() - pending) as u64,
            executed: self.core_applied().map(|index| index.0).sum(),
            accepted: self.outcome.counters.get(Counter::Accepted),
            furthest: self.core_applied().max().unwrap_or(Index::ZERO),
            gaps: self.outcome.counters.get(Counter::GapsFilled),
            last: nodes.map(|node| node.status().last).max().unwrap_or(Index::ZERO),
        }
    }

    /// Checks the number of messages when everything is done.
    pub(super) fn check_message_budget(&mut self) {
        let (before, now) = (self.phase_start, self.progress());
        let (sent, limit) = (now.sent - before.sent, self.messages_max(before, now));
        if sent > limit {
            let took = now.at.since(before.at);
            let text = format!("everything finished within {took}, but it took {sent} messages; the limit is {limit}");
            self.report_violation(Oracle::Liveness, text);
        }
    }

    fn messages_max(&self, before: Progress, now: Progress) -> u64 {
        let nodes = self.processes.len() as u64;
        let heartbeats = now.at.since(before.at).0 / self.scenario.cluster.options.heartbeat.0.max(1) + 1;
        // After a restart a member executes its log again, so its applied index may have dropped.
        let learned = now.executed.saturating_sub(before.executed).max(now.accepted.saturating_sub(before.accepted));
        let new_work = now.furthest.0.saturating_sub(before.furthest.0) + (now.ended - before.ended);
        let gaps = now.gaps.saturating_sub(before.gaps);
        let in_flight = now.last.0.saturating_sub(now.furthest.0);
        let work = learned + 2 * new_work + gaps + in_flight;
        MESSAGES_PER_REASON * nodes * (REASONS_BASE + nodes * heartbeats + work) + before.stuck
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
        let sent = outcome.sent.total() - world.phase_start.sent;
        assert!(world.phase_start.sent > 0 && sent < limit, "{sent} of {limit}, {:?}", world.phase_start);
        // The outcome was already returned, so the counters start from zero here.
        world.phase_start.sent = 0;
        for (count, violated) in [(limit, false), (1, true)] {
            (0..count).for_each(|_| world.outcome.sent.count(MessageKind::Hello));
            world.check_message_budget();
            assert_eq!(world.outcome.violation.is_some(), violated, "{:?}", world.outcome.violation);
        }
    }
}
