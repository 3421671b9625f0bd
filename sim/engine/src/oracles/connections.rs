//! The oracle `connections`: checks the decisions of a member's client table against the documented rules, and against
//! the memory that the member's node really holds.

use super::{Event, Kind, Verdict};
use crate::{oracle::Oracle, scenario::ConnectionLimits};
use iosdb_core::{NodeId, fair::Tenant, service::Costs};

/// A decision of a client table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TableDecision {
    /// A new connection is over-limit, or replaces an idle one.
    NoRoomForNew,
    /// A connection from `new_host` replaces one from `host`.
    TakenFromHost { host: Tenant, new_host: Tenant },
    /// Connections are closed because the node needs their memory.
    NoRoomForAll,
    /// The remaining connections stay.
    KeepAll,
}

pub struct Connections;

impl Connections {
    #[inline(always)]
    pub fn observe(&self, event: &Event<'_>) -> Verdict {
        match event.kind {
            Kind::TableDecided { id, decision, hosts, served } => check(event, id, decision, hosts, served),
            _ => Ok(()),
        }
    }
}

fn check(event: &Event<'_>, id: NodeId, decision: TableDecision, hosts: &[Tenant], served: usize) -> Verdict {
    let Some(node) = event.cluster.node(id) else { return Ok(()) };
    event.count_check(Oracle::Connections);
    let limits = event.scenario.cluster.connection_limits;
    let store = node.service();
    // A learner proposes no compactions.
    let optional_bytes = if node.votes() { store.history_size().saturating_sub(limits.history_bytes_min) } else { 0 };
    let room_min = connections_beside(&limits, node.data_bytes() - optional_bytes, node.watch_bytes());
    let room_max = connections_beside(&limits, store.size(), node.watch_bytes());
    let count_of = |host| hosts.iter().filter(|other| **other == host).count();
    let problem = match decision {
        TableDecision::TakenFromHost { host, new_host } if count_of(host) <= 2 * count_of(new_host).max(1) => {
            format!("takes one of the {} connections of an address for one with {}", count_of(host), count_of(new_host))
        }
        // Without a leader, the history cannot be compacted to make room.
        TableDecision::NoRoomForNew | TableDecision::TakenFromHost { .. }
            if served < room_min && node.leader().is_some() =>
        {
            format!("has no room for a new connection beside {served}, although {room_min} fit after a compaction")
        }
        TableDecision::NoRoomForAll if served <= room_min => {
            format!("closes some of its {served} connections, although {room_min} fit after a compaction")
        }
        TableDecision::KeepAll if served > room_max => format!("keeps {served} connections, but only {room_max} fit"),
        _ => return Ok(()),
    };
    event.violation(Oracle::Connections, format!("{id} {problem}"))
}

/// How many connections a member may have beside this much data. The allocator adds a quarter to the data.
fn connections_beside(limits: &ConnectionLimits, data_bytes: u64, watch_bytes: usize) -> usize {
    let free_bytes = limits.pool.saturating_sub(data_bytes.div_ceil(4) as usize * 5 + watch_bytes);
    (free_bytes / ConnectionLimits::CONNECTION_BYTES).max(ConnectionLimits::CONNECTIONS_MIN).min(limits.connections)
}

#[cfg(test)]
mod tests {
    use super::{TableDecision::*, *};
    use crate::oracles::fixture::{Fixture, violated_oracle_of};

    #[test]
    fn a_member_uses_all_its_room_and_no_more() {
        let fixture = Fixture::new("cluster clients_pool=3500");
        let [first, second] = [1, 2].map(Tenant);
        let taken = TakenFromHost { host: first, new_host: second };
        for (decision, served, is_violation) in [
            (NoRoomForAll, 3, true),
            (NoRoomForAll, 4, false),
            (KeepAll, 3, false),
            (KeepAll, 4, true),
            (taken, 2, true),
            (taken, 3, false),
        ] {
            let kind = Kind::TableDecided { id: NodeId(0), decision, hosts: &vec![first; served], served };
            let violated = violated_oracle_of(Connections.observe(&fixture.event(kind)));
            assert_eq!(violated, is_violation.then_some(Oracle::Connections), "{decision:?} with {served}");
        }
    }
}
