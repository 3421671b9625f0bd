//! A part of the oracle `etcd`: a gateway with memory to spare compacts only revisions that are older than its
//! retention time.

use super::{EtcdEvent, Query};
use iosdb_core::{Nanos, Revision, Time, message::Body};
use iosdb_sim::{
    Oracle, Violation,
    internals::{
        coverage::CoveragePoint,
        oracles::{Event, Kind, view::is_gateway},
        scenario::Retention,
    },
};
use iosdb_store::{List, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// Ages are checked only while no clock is off by more than this.
const SKEW_MAX_PPM: u64 = 5000;

#[derive(Debug, Default)]
pub struct RetentionCheck {
    executed_at: BTreeMap<Revision, Time>,
    /// The revisions up to which clients have asked a gateway to compact.
    requested: BTreeSet<Revision>,
}

impl RetentionCheck {
    pub fn observe_etcd(&mut self, etcd_event: &EtcdEvent) {
        if let EtcdEvent::Called { query: Query::Compact(revision), .. } = etcd_event {
            self.requested.insert(Revision(revision.cast_unsigned()));
        }
    }

    pub fn observe(&mut self, event: &Event<'_>) -> Result<(), Violation> {
        let retention = event.scenario.cluster.retention;
        let default = Retention::default();
        match event.kind {
            _ if retention.small_bytes == default.small_bytes && retention.time == default.time
                || retention.store_bytes != default.store_bytes
                || event.scenario.cluster.connection_limits.has_pool() => {}
            Kind::StoreChanged(change) => _ = self.executed_at.insert(change.revision, event.now),
            Kind::RequestReceived { id, connection, request } if is_gateway(connection) => {
                if let Body::Write { payload, .. } = &request.body
                    && let Some(Operation::Compact { revision }) = List::new(payload).items().next()
                    && !self.requested.contains(&revision)
                    && event.scenario.has_steady_clocks(SKEW_MAX_PPM as i32)
                    && let Some(age) = self.executed_at.get(&revision).map(|at| event.now.since(*at))
                {
                    event.tally().coverage.insert(CoveragePoint::CompactedByAge);
                    if age + Nanos(retention.time.0 / 1_000_000 * SKEW_MAX_PPM) < retention.time {
                        return event.violation(Oracle::Etcd, format!("{id} compacts {revision} after only {age}"));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::{ConnectionId, Index, NodeId, Sequence, SessionId, message::ClientRequest};
    use iosdb_sim::internals::oracles::fixture::{Fixture, violated_oracle_of};
    use iosdb_store::{Pair, encode_list};

    #[test]
    fn a_gateway_must_not_compact_a_young_revision() {
        let mut fixture = Fixture::new("cluster retention_time=1s");
        let mut oracle = RetentionCheck::default();
        let revision = Revision(2);
        let pair = Pair { key: b"k", value: b"", metadata: Default::default() };
        let change = iosdb_store::Event { revision, pair, deleted: false, previous: None };
        oracle.observe(&fixture.event(Kind::StoreChanged(&change))).unwrap();
        let session = SessionId { index: Index(1), position: 0 };
        let sequence = Sequence(1);
        let payload = encode_list(&[Operation::Compact { revision }]).into();
        let write = Body::Write { session, sequence, acked: Sequence(0), timeout: Nanos::FOREVER, payload };
        let connection = ConnectionId(ConnectionId::FIRST_LOCAL);
        let request = &ClientRequest::new(0, write);
        for (millis, expected) in [(900, Some(Oracle::Etcd)), (1000, None)] {
            fixture.now = Time::ZERO + Nanos::millis(millis);
            let event = fixture.event(Kind::RequestReceived { id: NodeId(0), connection, request });
            assert_eq!(violated_oracle_of(oracle.observe(&event)), expected);
        }
    }
}
