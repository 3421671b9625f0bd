//! Computes a plan that reverts the cluster's keys to their state in another store, the *source*, such as an archive.
//! Only one page of each store is in memory at a time.

use super::Candidate;
use crate::{
    Codec, ExecutionError, Keys, List, Operation, OperationReply, Pair, Range, RangeResult, Reply, ReplyError,
    encode_list,
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision, service::KeyRange};

/// The store to which a read must be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    Source,
    Cluster,
}

/// Builds a plan by comparing the source with the cluster, page by page.
#[derive(Clone, Debug)]
pub struct Merge {
    /// The revision at which the source is read. `Revision(0)` means the source's current revision.
    source_revision: Revision,
    with_leases: bool,
    /// The keys that are still to be read from the source.
    unread: Option<KeyRange>,
    /// The state to restore: the page that was read from the source most recently, as a list of key-value pairs.
    wanted: Bytes,
    /// The part of that page's key range that is still to be read from the cluster.
    uncompared: Option<KeyRange>,
    /// The leases in `wanted` that have not been looked up in the cluster yet.
    unchecked_leases: BTreeSet<LeaseId>,
    /// The leases in `wanted` that no longer exist in the cluster.
    missing_leases: BTreeSet<LeaseId>,
}

impl Merge {
    pub fn new(keys: Keys<'_>, at: Revision, with_leases: bool) -> Self {
        Self {
            source_revision: at,
            with_leases,
            unread: Some(keys.into()),
            wanted: Bytes::new(),
            uncompared: None,
            unchecked_leases: BTreeSet::new(),
            missing_leases: BTreeSet::new(),
        }
    }

    /// The next read, or `None` if the plan is complete.
    pub fn request(&self) -> Option<(Side, Bytes)> {
        let (side, operation) = if let Some(&lease) = self.unchecked_leases.first() {
            (Side::Cluster, Operation::ShowLease { lease, keys: false })
        } else if let Some(keys) = &self.uncompared {
            (Side::Cluster, Operation::Range(Range::new(keys.into())))
        } else {
            (
                Side::Source,
                Operation::Range(Range { at: self.source_revision, ..Range::new(self.unread.as_ref()?.into()) }),
            )
        };
        Some((side, encode_list(&[operation]).into()))
    }

    /// Processes the reply to the last read. Returns the plan's next [`Step`](super::Step)s as an encoded list, which
    /// may be empty.
    pub fn on_reply(&mut self, revision: Revision, reply: &Bytes) -> Result<Bytes, ReplyError> {
        match (self.unchecked_leases.pop_first(), Reply::only_outcome(reply)) {
            (Some(_), Ok(OperationReply::Lease { .. })) => {}
            (Some(lease), Err(ReplyError::Rejected(ExecutionError::LeaseNotFound(_)))) => {
                self.missing_leases.insert(lease);
            }
            (None, Ok(OperationReply::Found(found))) => match take_covered(&mut self.uncompared, &found) {
                Some(covered) => return Ok(self.compare((&covered).into(), &found, revision)),
                None => self.begin_page(reply, &found),
            },
            (_, other) => return Err(other.err().unwrap_or(ReplyError::Unexpected)),
        }
        Ok(Bytes::new())
    }

    fn begin_page(&mut self, reply: &Bytes, found: &RangeResult<'_>) {
        self.uncompared = take_covered(&mut self.unread, found);
        self.wanted = reply.slice_ref(found.pairs.bytes());
        let leases = found.pairs.items().map(|pair| pair.metadata.lease);
        self.unchecked_leases = leases.filter(|lease| self.with_leases && *lease != LeaseId::NONE).collect();
        self.missing_leases.clear();
    }

    fn compare(&self, covered: Keys<'_>, current: &RangeResult<'_>, revision: Revision) -> Bytes {
        let wanted = List::<Pair<'_>>::new(&self.wanted).items().filter(|pair| covered.contains(pair.key));
        let mut states_by_key: BTreeMap<_, _> = wanted.map(|pair| (pair.key, (Some(pair), None))).collect();
        for pair in current.pairs.items() {
            states_by_key.entry(pair.key).or_default().1 = Some(pair);
        }
        let mut steps = Vec::new();
        for (key, (wanted, current)) in states_by_key {
            let changed = current.map_or(revision, |pair| pair.metadata.modified);
            let candidate = Candidate { key, wanted, current, changed, has_newer_change: false };
            if let Some(step) = candidate.step(self.with_leases, |lease| !self.missing_leases.contains(&lease)) {
                step.encode(&mut steps);
            }
        }
        steps.into()
    }
}

/// Splits off and returns the first part of `keys`: the part that `page` covers. `page` is the reply to a read of
/// `keys`. Afterwards `keys` holds the rest, or `None` if the page covers everything.
pub(super) fn take_covered(keys: &mut Option<KeyRange>, page: &RangeResult<'_>) -> Option<KeyRange> {
    let mut covered = keys.take()?;
    if page.more {
        *keys = Some(KeyRange { first: page.next.to_vec(), end: covered.end.replace(page.next.to_vec()) });
    }
    Some(covered)
}
