//! The oracle `lease`: a lease or a session lasts for its full TTL of real time, counted from when the cluster first
//! knew that its grant or its latest refresh was committed. A client gets its response no earlier than that.
//!
//! There is one exception, which the documentation states. If the leader that expires the lease has restarted or has
//! had to catch up since the refresh, it cannot know the time of the commit. The oracles `lock`, `etcd` and `log-time`
//! still check that the TTL has passed since the request.

use super::{Event, Kind, Verdict};
use crate::oracle::Oracle;
use iosdb_core::{Digest, Index, Learned, Nanos, NodeEvent, NodeId, Output, SessionId, Time};
use std::collections::BTreeMap;

/// A lease may be short by one part in this many, in addition to the errors of the simulated clocks.
const TOLERANCE_DIVISOR: u64 = 1000;

#[derive(Debug, Default)]
pub struct LeaseDuration {
    /// When each index was first committed at any member.
    committed_at: BTreeMap<Index, Time>,
    /// The highest index whose commit each member may have missed.
    missed_through: BTreeMap<NodeId, Index>,
    /// For each batch that is not executed yet: `missed_through` of the leader that first proposed it.
    proposals: BTreeMap<(Index, Digest), Index>,
    highest_proposed: Index,
    highest_executed: Index,
    /// The index of the latest request of each session.
    last_requests: BTreeMap<SessionId, Index>,
}

/// A lease or a session that has expired.
struct Expiration {
    name: String,
    ttl: Nanos,
    /// The index of the batch that last started its TTL.
    renewed_at: Index,
}

impl LeaseDuration {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Verdict {
        match event.kind {
            Kind::MemberStarting(id) => self.record_missed(id, self.highest_proposed),
            // The member has detected memory corruption, and has discarded what it computed in this step.
            Kind::Stepped { outputs: [.., Output::Fence(iosdb_core::Fault::Memory)], .. } => {}
            Kind::Stepped { id, outputs, .. } => self.observe_step(event, id, outputs)?,
            _ => {}
        }
        Ok(())
    }

    fn record_missed(&mut self, id: NodeId, index: Index) {
        let missed = self.missed_through.entry(id).or_default();
        *missed = index.max(*missed);
    }

    fn observe_step(&mut self, event: &Event<'_>, id: NodeId, outputs: &[Output]) -> Verdict {
        let mut expired_sessions = Vec::new();
        for output in outputs {
            let Output::Event(node_event) = output else { continue };
            match *node_event {
                NodeEvent::Proposed { index, digest, .. } if index > self.highest_executed => {
                    let missed = self.missed_through.get(&id).copied().unwrap_or_default();
                    self.proposals.entry((index, digest)).or_insert(missed);
                    self.highest_proposed = self.highest_proposed.max(index);
                }
                NodeEvent::Committed { index, learned: source, .. } => {
                    self.committed_at.entry(index).or_insert(event.now);
                    if source == Learned::Fetched {
                        self.record_missed(id, index);
                    }
                }
                NodeEvent::Installed { index, .. } => self.record_missed(id, index),
                NodeEvent::Executed { index, session, .. } if index > self.highest_executed => {
                    self.last_requests.insert(session, index);
                }
                NodeEvent::Expired { session } => expired_sessions.push(session),
                NodeEvent::Applied { index, digest, log_time, .. } => {
                    let sessions = std::mem::take(&mut expired_sessions);
                    if index > self.highest_executed {
                        self.highest_executed = index;
                        let expired = self.expired_in_batch(event, index, log_time, &sessions);
                        self.check(event, (index, digest), &expired)?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn expired_in_batch(
        &self,
        event: &Event<'_>,
        index: Index,
        log_time: Time,
        sessions: &[SessionId],
    ) -> Vec<Expiration> {
        let mut expired = Vec::new();
        let previous = index.minus(1);
        for state in event.model().states_during((previous, previous)) {
            for (lease, ttl, renewed_at) in state.leases_expiring_by(log_time) {
                expired.push(Expiration { name: format!("lease {lease}"), ttl, renewed_at });
            }
        }
        for session in sessions {
            if let Some(&renewed_at) = self.last_requests.get(session) {
                let ttl = event.ghost.epochs().range_at_index(renewed_at).spec.session_ttl;
                expired.push(Expiration { name: format!("session {session}"), ttl, renewed_at });
            }
        }
        expired
    }

    /// Checks what has expired at the first execution of a batch.
    fn check(&mut self, event: &Event<'_>, batch: (Index, Digest), expired: &[Expiration]) -> Verdict {
        let missed_through = self.proposals.remove(&batch).unwrap_or_default();
        for Expiration { name, ttl, renewed_at } in expired {
            let Some(committed_at) = self.committed_at.get(renewed_at) else { continue };
            if *renewed_at <= missed_through {
                continue;
            }
            event.count_check(Oracle::Lease);
            let lifetime = event.now.since(*committed_at);
            if event.ghost.max_clock_advance(lifetime) + Nanos(ttl.0 / TOLERANCE_DIVISOR) < *ttl {
                let text = format!(
                    "{name} has a TTL of {ttl}, but expires at {} only {lifetime} after its renewal at {renewed_at} \
                     was committed",
                    batch.0
                );
                return event.violation(Oracle::Lease, text);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracles::fixture::{Fixture, violated_oracle_of};
    use iosdb_core::{Batch, Sequence};

    #[test]
    fn a_session_must_last_for_its_ttl_after_the_commit_of_its_request() {
        let session = SessionId { index: Index(1), position: 0 };
        let digest = Batch::noop().digest();
        let applied = |index| NodeEvent::Applied { index, digest, log_time: Time::ZERO, state_hash: 0, level: 1 };
        for (millis, expected) in [(4900, Some(Oracle::Lease)), (5000, None)] {
            let mut fixture = Fixture::new("cluster session_ttl=2s");
            let mut oracle = LeaseDuration::default();
            let mut step = |millis, node_events: Vec<NodeEvent>| {
                fixture.now = Time::ZERO + Nanos::millis(millis);
                let outputs: Vec<Output> = node_events.into_iter().map(Output::Event).collect();
                let kind = Kind::Stepped { id: NodeId(0), local_time: fixture.now, unix_ns: None, outputs: &outputs };
                violated_oracle_of(oracle.observe(&fixture.event(kind)))
            };
            let committed = NodeEvent::Committed { index: Index(1), digest, learned: Learned::Counted };
            let executed = NodeEvent::Executed { index: Index(1), position: 0, session, sequence: Sequence(1) };
            assert_eq!(step(3000, vec![committed, executed, applied(Index(1))]), None);
            assert_eq!(step(millis, vec![NodeEvent::Expired { session }, applied(Index(2))]), expected);
        }
    }
}
