//! The import's access to the keys of Ios. Every read and write also checks that nobody else has written, by the rules
//! of [`authorship`](super::authorship).

use super::{
    Conflict, CopyError,
    authorship::{PreviousRunSearch, Run, unchanged_since},
};
use crate::{
    exit::{CommandError, Exit},
    kv_commands::etcd::abbreviated_key,
};
use bytes::Bytes;
use iosdb_client::{Page, Part, PastChange, Rejection, Store, StoreError, WhyNotDone};
use iosdb_core::{LeaseId, Revision};
use iosdb_store::{
    ChangeQuery, ExecutionError, Keys, Limits, OPERATIONS_MAX, Operation, OperationReply, ReplySummary, Transaction,
    encode_list,
};
use std::{collections::BTreeMap, ops::ControlFlow};

/// Copied keys and watched changes are batched into writes of up to this many bytes. Every member accepts this size,
/// whatever its `max_request_bytes`.
pub const BATCH_BYTES: usize = 400 << 10;
/// A request has one transaction, with a condition and an operation for each write.
pub const BATCH_WRITES_MAX: usize = (OPERATIONS_MAX - 1) / 2;
/// The size of a write with its condition in bytes, excluding the key and the value.
const WRITE_OVERHEAD_BYTES: usize = 40;
/// Each author of a compacted change takes a request to read. So only this many of the newest revisions are examined,
/// which show who wrote last, and this many of the oldest, which show whether the keys came from an import.
const COMPACTED_SAMPLE_REVISIONS: usize = 100;

/// A put, or a deletion if there is no value.
pub struct Write<'a> {
    pub key: &'a [u8],
    pub value: Option<&'a [u8]>,
    pub lease: LeaseId,
}

pub struct Target {
    /// A client whose program name identifies `run`.
    pub store: Store,
    run: Run,
    /// Up to this revision, nobody else has written since the run began.
    checked: Revision,
}

/// The size that a write adds to a request. The key counts twice, because of the condition.
pub fn write_bytes(key: &[u8], value: &[u8]) -> usize {
    2 * key.len() + value.len() + WRITE_OVERHEAD_BYTES
}

pub fn current_revision(store: &Store) -> Result<Revision, StoreError> {
    // Any key will do.
    Ok(store.execute(Operation::count(Keys::One(b"-")))?.revision)
}

impl Target {
    pub fn new(store: Store, run: Run) -> Self {
        Self { store, run, checked: run.ios_revision }
    }

    /// The revision of Ios at the last check.
    pub fn revision(&self) -> Revision {
        self.checked
    }

    /// Fails if somebody else has written to Ios.
    pub fn check(&mut self) -> Result<(), CopyError> {
        self.check_until(current_revision(&self.store)?)
    }

    /// Reads the first page of `keys`.
    pub fn read_page(&mut self, keys: Keys<'_>) -> Result<Page, CopyError> {
        let page = self.store.select(keys).pages(Part::Entries).next().ok_or(StoreError::UnexpectedReply)??;
        self.check_until(page.revision)?;
        Ok(page)
    }

    /// Returns the new revision, which is at least `revision`.
    pub fn raise_revision(&mut self, revision: Revision) -> Result<Revision, CopyError> {
        let revision = self.store.execute(Operation::RaiseRevision { revision })?.revision;
        self.check_until(revision)?;
        Ok(revision)
    }

    pub fn compact(&self, revision: Revision) -> Result<(), CopyError> {
        match self.store.compact(revision) {
            Ok(()) | Err(StoreError::Refused(ExecutionError::Compacted(_))) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Writes with as few requests as possible, each of at most `request_bytes`. A single write that is larger gets a
    /// request of its own.
    pub fn write(&mut self, writes: &[Write<'_>], request_bytes: usize) -> Result<(), CopyError> {
        let mut start = 0;
        let mut bytes = 0;
        for (position, write) in writes.iter().enumerate() {
            let length = checked_write_size(write).map_err(CopyError::Fatal)?;
            let is_full = position - start == BATCH_WRITES_MAX || bytes + length > request_bytes;
            if is_full && position > start {
                self.send(&writes[start..position])?;
                start = position;
                bytes = 0;
            }
            bytes += length;
        }
        if start < writes.len() { self.send(&writes[start..]) } else { Ok(()) }
    }

    /// Writes a batch atomically, on the condition that none of its keys has changed since the last check.
    fn send(&mut self, batch: &[Write<'_>]) -> Result<(), CopyError> {
        loop {
            let checked = self.checked;
            let response = match self.store.send(conditional_request(batch, checked)) {
                Err(error @ StoreError::NotDone(WhyNotDone::Refused(Rejection::TooLarge { .. }))) => {
                    return Err(too_large_error(batch, &error));
                }
                result => result?,
            };
            let succeeded = match response.outcome() {
                Ok(OperationReply::Branch { succeeded, outcomes }) => {
                    if response.revision == checked.next() && outcomes.iter().any(has_changed_a_key) {
                        self.checked = response.revision;
                    }
                    succeeded
                }
                Err(StoreError::ReplyLost(ReplySummary::Done { succeeded })) => succeeded,
                // The next reply has the reason for the rejection.
                Err(StoreError::ReplyLost(ReplySummary::Refused)) => continue,
                Err(StoreError::Refused(ExecutionError::LeaseNotFound(_))) => return Err(CopyError::Stale),
                Err(StoreError::Refused(error)) => {
                    return Err(CopyError::Fatal(CommandError::new(Exit::NotDone, error.to_string())));
                }
                other => return Err(other.err().unwrap_or(StoreError::UnexpectedReply).into()),
            };
            self.check_until(response.revision)?;
            if succeeded {
                return Ok(());
            }
            // The check has passed, so the key was changed by the expiry of a lease, or by a delayed write of this run.
        }
    }

    /// Examines the changes from the last check up to `revision`. If some of them are compacted, a deletion may have
    /// gone unnoticed. The copy then counts as stale, so that the stores are compared.
    fn check_until(&mut self, revision: Revision) -> Result<(), CopyError> {
        if revision == self.checked {
            return Ok(());
        }
        if revision < self.checked {
            return Err(Conflict::RevisionFell { store: "Ios", from: self.checked.0, to: revision.0 }.into());
        }
        let mut result = Ok(());
        let is_complete = self.visit_changes(self.checked.next(), revision, |change| {
            result = self.run.check_change(change);
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result?;
        self.checked = revision;
        if is_complete { Ok(()) } else { Err(CopyError::Stale) }
    }

    /// The last run that has written to Ios before this one, with the last key that it wrote. Fails if somebody else
    /// has written since that run began.
    pub fn previous_run(&self) -> Result<Option<(Run, Bytes)>, CopyError> {
        let mut search = PreviousRunSearch::default();
        self.visit_changes(Revision(0), self.run.ios_revision, |change| search.add(change))?;
        Ok(search.finish()?)
    }

    /// Visits the changes of the revisions `first..=last`, newest first. Returns false if the visit has reached
    /// compacted revisions. Of those, only the last writes of existing keys are known, and only a sample is visited.
    fn visit_changes(
        &self,
        first: Revision,
        last: Revision,
        mut visit: impl FnMut(PastChange) -> ControlFlow<()>,
    ) -> Result<bool, CopyError> {
        let mut oldest = Revision(0);
        let mut query = ChangeQuery { first, ..changes_query(Keys::ALL, last) };
        let mut pages = self.store.changes(query);
        while let Some(page) = pages.next() {
            match page {
                Ok(page) => {
                    oldest = page.oldest;
                    if page.changes.into_iter().try_for_each(&mut visit).is_break() {
                        return Ok(true);
                    }
                }
                Err(StoreError::Refused(ExecutionError::Compacted(_))) if query.first > Revision(0) => {
                    query.first = Revision(0);
                    pages = self.store.changes(query);
                }
                Err(error) => return Err(error.into()),
            }
        }
        if oldest <= first {
            return Ok(true);
        }
        let is_compacted = |revision| (first..=last).contains(&revision) && revision < oldest;
        for (revision, key) in self.sample_keys(is_compacted)?.into_iter().rev() {
            let query = ChangeQuery { limit: 1, ..changes_query(Keys::One(&key), revision) };
            let page = self.store.changes(query).next().ok_or(StoreError::UnexpectedReply)??;
            if page.changes.into_iter().try_for_each(&mut visit).is_break() {
                break;
            }
        }
        Ok(false)
    }

    /// One key for each of the newest and the oldest selected revisions at which existing keys were last written.
    fn sample_keys(&self, is_selected: impl Fn(Revision) -> bool) -> Result<BTreeMap<Revision, Vec<u8>>, StoreError> {
        let mut newest = BTreeMap::new();
        let mut oldest = BTreeMap::new();
        for page in self.store.range("").pages(Part::Keys) {
            for (key, value) in page?.entries.into_iter().filter(|(_, value)| is_selected(value.modified)) {
                newest.insert(value.modified, key);
                if newest.len() > COMPACTED_SAMPLE_REVISIONS {
                    oldest.extend(newest.pop_first());
                }
                if oldest.len() > COMPACTED_SAMPLE_REVISIONS {
                    oldest.pop_last();
                }
            }
        }
        oldest.append(&mut newest);
        Ok(oldest)
    }
}

/// A query for the changes of `keys` up to the revision `last`, newest first and without values.
fn changes_query(keys: Keys<'_>, last: Revision) -> ChangeQuery<'_> {
    ChangeQuery { last, newest_first: true, value_bytes: 0, previous: false, ..ChangeQuery::new(keys) }
}

fn conditional_request(batch: &[Write<'_>], checked: Revision) -> Vec<u8> {
    let mut transaction = Transaction::default();
    for &Write { key, value, lease } in batch {
        let operation = value.map_or(Operation::delete(key), |value| Operation::put_with_lease(key, value, lease));
        transaction = transaction.when(unchanged_since(key, checked, &mut Vec::new())).then(operation);
    }
    encode_list(&[transaction.operation()])
}

fn has_changed_a_key(outcome: &OperationReply<'_>) -> bool {
    !matches!(outcome, OperationReply::Deleted(deleted) if deleted.count == 0)
}

/// The error for a batch that the member rejects as too large. The message names the key of the largest write.
fn too_large_error(batch: &[Write<'_>], rejection: &StoreError) -> CopyError {
    let largest = batch.iter().max_by_key(|write| write_bytes(write.key, write.value.unwrap_or_default()));
    let key = abbreviated_key(largest.map_or(b"", |write| write.key));
    let message = format!("{key:?} cannot be copied: {rejection}; raise `max_request_bytes`");
    CopyError::Fatal(CommandError::new(Exit::NotDone, message))
}

/// The size of a write in a request. Fails if the key or the value exceeds the limits of Ios.
fn checked_write_size(&Write { key, value, .. }: &Write<'_>) -> Result<usize, CommandError> {
    let limits = Limits::highest();
    let value = value.unwrap_or_default();
    let value_bytes = value.len();
    if key.len() <= limits.key_bytes_max && value_bytes <= limits.value_bytes_max {
        return Ok(write_bytes(key, value));
    }
    let text = abbreviated_key(key);
    let message = format!(
        "{text:?} cannot be copied: the key has {} bytes and its value has {value_bytes} bytes, but the limits are \
         {} bytes for a key and {} bytes for a value",
        key.len(),
        limits.key_bytes_max,
        limits.value_bytes_max
    );
    Err(CommandError::new(Exit::NotDone, message))
}
