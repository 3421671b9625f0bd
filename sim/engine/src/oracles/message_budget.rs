//! Limits the number of messages in the liveness phase, in proportion to the remaining work. In that phase the *stable*
//! members suffer no more faults, and must complete all work.
//!
//! Members have two reasons to send messages. The first is time: in each heartbeat interval, every member may send a
//! few messages to every other member. The second is work. Each of the following is one unit of work:
//! - an index that a stable member has yet to execute
//! - a new index
//! - a client operation
//! - an entry that is still in flight
//!
//! Each chunk of a snapshot that a member receives for the first time adds two messages: the request and the chunk.
//!
//! Over 20,000 seeds the busiest run needed 1.1 messages per member for each heartbeat or unit of work, and half of all
//! runs needed 0.3 or fewer. The budget catches a member that replies to every reply or keeps retrying a request that
//! can never succeed, even if all work eventually gets done.

use super::{Event, Kind, Verdict};
use crate::oracle::{Oracle, Violation};
use iosdb_core::{Index, NodeId, Time, message::PeerMessage};
use std::collections::BTreeSet;

/// Messages allowed per member for each heartbeat and for each unit of work.
const MESSAGES_PER_UNIT: u64 = 4;
/// Extra units of work that every run is granted, for bringing up links and electing a leader.
const EXTRA_UNITS: u64 = 20;

/// The counters that the message budget depends on, at one point in time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    pub sampled_at: Time,
    pub messages_sent: u64,
    /// Messages held back on clogged links. Each may cause one more message when it arrives.
    pub clogged_messages: u64,
    pub operations_ended: u64,
    /// The number of executed indexes, summed over the stable members.
    pub indexes_executed: u64,
    /// Acceptances that became durable. On a slow disk, that may happen long after their indexes were executed.
    pub acceptances: u64,
    pub highest_applied: Index,
    /// The highest index in any log. It may be above `highest_applied` when all work is done: a leader that is not a
    /// stable member may still be proposing the remaining indexes of an epoch.
    pub last_index: Index,
}

#[derive(Default)]
pub struct MessageBudget {
    /// The counters when the current part of the liveness phase began.
    phase_start: Progress,
    /// The snapshot chunks received since then, each as its receiver, the index of its snapshot, and its number.
    blocks: BTreeSet<(NodeId, Index, u64)>,
}

impl MessageBudget {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Result<(), Violation> {
        match event.kind {
            Kind::WorkBegan(progress) => *self = Self { phase_start: *progress, blocks: BTreeSet::new() },
            Kind::Received { to, message: PeerMessage::SnapshotChunk { meta, number, .. }, .. } => {
                self.blocks.insert((to, meta.index, *number));
            }
            Kind::WorkDone(progress) => self.check_message_budget(event, *progress)?,
            _ => {}
        }
        Ok(())
    }

    /// Checks that the liveness phase has stayed within its message budget. Called once all work is done.
    fn check_message_budget(&self, event: &Event<'_>, now: Progress) -> Verdict {
        let before = self.phase_start;
        let sent = now.messages_sent - before.messages_sent;
        let limit = self.messages_max(event, before, now);
        if sent > limit {
            let duration = now.sampled_at.since(before.sampled_at);
            let text =
                format!("everything finished within {duration}, but it took {sent} messages; the limit is {limit}");
            return event.violation(Oracle::Liveness, text);
        }
        Ok(())
    }

    fn messages_max(&self, event: &Event<'_>, before: Progress, now: Progress) -> u64 {
        let nodes = u64::from(event.scenario.cluster.nodes);
        let heartbeats =
            now.sampled_at.since(before.sampled_at).0 / event.scenario.cluster.options.heartbeat.0.max(1) + 1;
        // After a restart a member executes its log again, so its applied index may have dropped.
        let catch_up_work = now
            .indexes_executed
            .saturating_sub(before.indexes_executed)
            .max(now.acceptances.saturating_sub(before.acceptances));
        let new_work = now.highest_applied.0.saturating_sub(before.highest_applied.0)
            + (now.operations_ended - before.operations_ended);
        let in_flight = now.last_index.0.saturating_sub(now.highest_applied.0);
        let work = catch_up_work + 2 * new_work + in_flight;
        MESSAGES_PER_UNIT * nodes * (EXTRA_UNITS + nodes * heartbeats + work)
            + before.clogged_messages
            + 2 * self.blocks.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracles::fixture::{Fixture, violated_oracle_of};

    #[test]
    fn exceeding_the_message_budget_is_a_violation() {
        let fixture = Fixture::new("");
        let mut budget = MessageBudget::default();
        let before = Progress { messages_sent: 1000, ..Progress::default() };
        let began = fixture.event(Kind::WorkBegan(&before));
        budget.observe(&began).unwrap();
        let limit = budget.messages_max(&began, before, before);
        for (sent, expected) in [(limit, None), (limit + 1, Some(Oracle::Liveness))] {
            let after = Progress { messages_sent: before.messages_sent + sent, ..before };
            assert_eq!(violated_oracle_of(budget.observe(&fixture.event(Kind::WorkDone(&after)))), expected);
        }
    }
}
