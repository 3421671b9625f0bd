//! The part of the oracle `restore` that checks a backup. Whatever happens to the member during the copy, the backup
//! covers all that was chosen when it began, and has the state that the members had at its index. A corrupted copy is
//! either rejected, or has the same contents. A member with a healthy disk keeps a snapshot until its copy is complete.

use crate::{
    oracle::Oracle,
    oracles::{
        Event, Kind, Verdict,
        callers::{ROLES, TENANTS},
        view::OPERATOR_CONNECTION,
    },
    system_under_test::{AnyService, Random},
};
use iosdb_core::{
    Index, LeaseId, Nanos, NodeEvent, NodeId, NodeSet,
    audit::{self, AuditResult, Inconsistency},
    journal::SnapshotMeta,
    message::{Admin, Body, ClientRequest, ClientResponse, DurableSnapshot},
    service::{Costs, Machine, Restorer, Service},
};
use iosdb_store::{BackupFilter, Metadata, Operation, OperationReply, Reply, Store, auth::AuthRequest, encode_list};
use std::collections::BTreeMap;

/// Checks that a member sends the blocks of a snapshot that it has offered, however late the operator requests them.
#[derive(Default)]
pub struct DownloadCheck {
    /// The snapshot on disk that each member has last offered.
    offers: BTreeMap<NodeId, SnapshotMeta>,
    /// The member and the tag of the latest request, if the member owes the operator that block.
    owed: Option<(NodeId, u64)>,
    /// The member that has been asked for a snapshot, and has not offered one yet.
    asked: Option<NodeId>,
    /// The members whose disks have been full or corrupted. They may drop a snapshot.
    excused: NodeSet,
}

impl DownloadCheck {
    pub fn observe(&mut self, event: &Event<'_>) -> Verdict {
        match event.kind {
            Kind::DiskCorrupted(id) | Kind::NodeEvent { id, node_event: NodeEvent::DiskFull { .. } } => {
                self.excused = self.excused.union(NodeSet::only(id));
            }
            Kind::MemberStarting(id) => _ = self.offers.remove(&id),
            Kind::RequestReceived { id, connection: OPERATOR_CONNECTION, request } => self.on_request(id, request),
            Kind::Replied { id, connection: OPERATOR_CONNECTION, response } => {
                return self.on_response(event, id, response);
            }
            _ => {}
        }
        Ok(())
    }

    fn on_request(&mut self, id: NodeId, request: &ClientRequest) {
        match request.body {
            Body::Admin(Admin::Snapshot { .. }) => {
                self.offers.remove(&id);
                self.owed = None;
                self.asked = Some(id);
            }
            Body::Admin(Admin::SnapshotBlock { meta, .. }) => {
                self.asked = None;
                self.owed = (self.offers.get(&id) == Some(&meta)).then_some((id, request.tag));
            }
            _ => {}
        }
    }

    fn on_response(&mut self, event: &Event<'_>, id: NodeId, response: &ClientResponse) -> Verdict {
        let on_disk = || event.cluster.node(id).and_then(|node| node.durable_snapshot()).map(|snapshot| snapshot.meta);
        match response {
            ClientResponse::Snapshot { tag, .. } if self.owed == Some((id, *tag)) && !self.excused.contains(id) => {
                return event.violation(Oracle::Restore, format!("{id} drops a snapshot that is being downloaded"));
            }
            ClientResponse::Snapshot { snapshot: Some(offer), .. } if self.asked.take() == Some(id) => {
                self.offers.extend(on_disk().filter(|meta| *meta == offer.meta).map(|meta| (id, meta)));
            }
            ClientResponse::SnapshotBlock { tag, .. } if self.owed.take() != Some((id, *tag)) => {
                // The block is late, and belongs to an earlier copy. If it is the last one, it ends the download.
                self.offers.remove(&id);
            }
            ClientResponse::SnapshotBlock { .. } => {
                event.count_check(Oracle::Restore);
            }
            _ => {}
        }
        Ok(())
    }
}

pub struct CopyCheck;

impl CopyCheck {
    /// Checks the first offer of a snapshot for a backup, which began when everything up to `required` was chosen.
    pub fn check_offer(&self, event: &Event<'_>, id: NodeId, index: Index, required: Index) -> Verdict {
        if index < required {
            return event.violation(Oracle::Restore, format!("{id} offers a backup that lacks chosen writes"));
        }
        Ok(())
    }

    /// Checks a complete copy. `blank` is the state before the first entry.
    pub fn check(
        &mut self,
        event: &Event<'_>,
        id: NodeId,
        snapshot: DurableSnapshot,
        stream: &[u8],
        blank: &Machine<AnyService>,
    ) -> Verdict {
        event.count_check(Oracle::Restore);
        self.check_copy(event, snapshot, stream, blank)
            .or_else(|problem| event.violation(Oracle::Restore, format!("{id} at {}: {problem}", snapshot.meta.index)))
    }

    #[inline(never)]
    fn check_copy(
        &mut self,
        event: &Event<'_>,
        DurableSnapshot { meta, revision }: DurableSnapshot,
        stream: &[u8],
        blank: &Machine<AnyService>,
    ) -> AuditResult {
        let executed =
            event.ghost.outcome(meta.index).ok_or(Inconsistency("no member has executed the backup's index".into()))?;
        let mut restorer = Restorer::begin_foreign(blank.clone());
        let restored = restorer.feed(stream).and_then(|()| restorer.finish(meta.index, executed.state_hash));
        let (original, _) = restored.map_err(|_| Inconsistency("a backup is corrupted".into()))?;
        // `ios restore` rejects a file whose header and state disagree on the revision.
        audit::compare("announced revision of a backup", revision, original.revision())?;
        let expected = Contents::of(&original);
        let mut restorer = Restorer::begin_foreign(blank.clone());
        let feed_result =
            restorer.feed(&corrupt(stream, &mut Random::new(event.choose(), u8::MAX - 3, event.now.0 as u32)));
        if let Ok((from_corrupted_copy, _)) =
            feed_result.and_then(|()| restorer.finish(meta.index, executed.state_hash))
        {
            audit::require(
                Contents::of(&from_corrupted_copy) == expected,
                "a corrupted copy of a backup is read as other contents",
            )?;
        }
        let state = filter_backup(stream.chunks(meta.block as usize), meta.index, blank.clone())?;
        audit::require(
            Contents::of(&state) == expected,
            "the keys, leases or users of a backup differ from those of its cluster",
        )
    }
}

/// Drops, repeats, moves or alters one part of a snapshot.
fn corrupt(mut stream: &[u8], random: &mut Random) -> Vec<u8> {
    let mut parts = Vec::new();
    while let Some(part) =
        stream.first_chunk().and_then(|length| stream.get(..4 + u32::from_le_bytes(*length) as usize))
    {
        parts.push(part.to_vec());
        stream = &stream[part.len()..];
    }
    let [first, second] = [(); 2].map(|()| random.below(parts.len() as u64) as usize);
    let offset = random.below(parts[first].len() as u64) as usize;
    match random.below(6) {
        0 => _ = parts.remove(first),
        1 => parts.insert(first, parts[first].clone()),
        2 => parts.swap(first, second),
        _ => parts[first][offset] ^= 1 << random.below(8),
    }
    parts.concat()
}

#[derive(PartialEq)]
struct Contents {
    entries: BTreeMap<Vec<u8>, (Vec<u8>, Metadata)>,
    /// The time to live of each lease.
    leases: BTreeMap<LeaseId, Nanos>,
    /// The replies to all queries about users and roles.
    auth_replies: Vec<Vec<u8>>,
}

/// Reduces the blocks of a snapshot to a backup, as `ios backup` does, and reads the backup into the state `blank`.
fn filter_backup<'b>(
    blocks: impl Iterator<Item = &'b [u8]>,
    index: Index,
    blank: Machine<AnyService>,
) -> Result<Machine<AnyService>, Inconsistency> {
    let invalid = |_| Inconsistency("a backup cannot be read".into());
    let mut filter = BackupFilter::default();
    let mut restorer = Restorer::begin_foreign(blank);
    for block in blocks {
        filter.feed(block).and_then(|filtered| restorer.feed(&filtered)).map_err(invalid)?;
    }
    let state = filter.finish().and_then(|_| restorer.finish_backup(index)).map_err(invalid)?;
    let history_bytes = state.service().store().map_or(0, Store::history_size);
    audit::compare("sessions and bytes of history in a backup", (state.sessions(), history_bytes), (0, 0))?;
    Ok(state)
}

impl Contents {
    /// The unexpired leases, and the keys that do not belong to an expired one. `None` if the service is not the store.
    fn of(state: &Machine<AnyService>) -> Option<Self> {
        let store = state.service().store()?;
        let leases: BTreeMap<_, _> = store.leases().filter_map(|lease| Some((lease, ttl_of(store, lease)?))).collect();
        let pairs = store
            .iter()
            .filter(|pair| pair.metadata.lease == LeaseId::NONE || leases.contains_key(&pair.metadata.lease));
        let entries = pairs.map(|pair| (pair.key.to_vec(), (pair.value.to_vec(), pair.metadata))).collect();
        let user_queries = TENANTS.map(|name| [AuthRequest::ShowUser { name }, AuthRequest::PasswordOf { name }]);
        let queries = user_queries.into_iter().flatten().chain(ROLES.map(|name| AuthRequest::ShowRole { name }));
        let auth_replies =
            queries.chain([AuthRequest::Status]).map(|request| query(store, Operation::Auth(request))).collect();
        Some(Self { entries, leases, auth_replies })
    }
}

fn query(store: &Store, operation: Operation<'_>) -> Vec<u8> {
    let mut reply = Vec::new();
    store.query(&encode_list(&[operation]), &mut reply);
    reply
}

fn ttl_of(store: &Store, lease: LeaseId) -> Option<Nanos> {
    let reply = query(store, Operation::ShowLease { lease, keys: false });
    let Ok(Reply::Outcomes(outcomes)) = Reply::decode(&reply) else { return None };
    let [OperationReply::Lease { ttl, .. }] = outcomes[..] else { return None };
    Some(ttl)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracles::{
        Kind,
        fixture::{Fixture, violated_oracle_of},
    };

    #[test]
    fn a_backup_must_cover_what_was_chosen() {
        let fixture = Fixture::new("");
        let event = fixture.event(Kind::Workload);
        let verdicts =
            [4, 5].map(|index| violated_oracle_of(CopyCheck.check_offer(&event, NodeId(0), Index(index), Index(5))));
        assert_eq!(verdicts, [Some(Oracle::Restore), None]);
    }

    #[test]
    fn only_a_member_with_a_faulty_disk_may_drop_a_snapshot_that_it_has_offered() {
        let fixture = Fixture::new("");
        let id = NodeId(0);
        let connection = OPERATOR_CONNECTION;
        let meta = SnapshotMeta { index: Index(1), state_hash: 0, log_hash: 0, block: 64, length: 128, checksum: 0 };
        let request = &ClientRequest::new(1, Admin::SnapshotBlock { meta, number: 1 });
        let response = &ClientResponse::Snapshot { tag: 1, snapshot: None, written: 0 };
        let verdicts = [Kind::Workload, Kind::DiskCorrupted(id)].map(|first| {
            let mut check = DownloadCheck { offers: [(id, meta)].into(), ..DownloadCheck::default() };
            let kinds =
                [first, Kind::RequestReceived { id, connection, request }, Kind::Replied { id, connection, response }];
            kinds.into_iter().find_map(|kind| violated_oracle_of(check.observe(&fixture.event(kind))))
        });
        assert_eq!(verdicts, [Some(Oracle::Restore), None]);
    }
}
