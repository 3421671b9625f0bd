//! The import's access to the keys of Ios. Every read and write also checks that nobody else has written, by the rules
//! of [`authorship`](crate::authorship).

use crate::{
    authorship::{Change, PreviousRunSearch, Run, unchanged_since},
    conflict::Conflict,
    error::Error,
    ios::{Ios, Page},
};
use alloc::{collections::BTreeMap, vec::Vec};
use bytes::Bytes;
use core::ops::ControlFlow;
use iosdb_core::{LeaseId, Revision, client::WhyNotDone, message::Rejection};
use iosdb_store::{
    ChangeQuery, ExecutionError, Keys, Limits, Operation, OperationReply, Part, ReplySummary, Transaction, encode_list,
};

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
    /// Its program name identifies `run`.
    ios: Ios,
    batch_writes_max: usize,
    run: Run,
    /// Up to this revision, nobody else has written since the run began.
    checked: Revision,
}

/// The size that a write adds to a request. The key counts twice, because of the condition.
pub fn write_bytes(key: &[u8], value: &[u8]) -> usize {
    2 * key.len() + value.len() + WRITE_OVERHEAD_BYTES
}

impl Target {
    pub fn new(ios: Ios, run: Run, batch_writes_max: usize) -> Self {
        Self { ios, batch_writes_max, run, checked: run.ios_revision }
    }

    /// The revision of Ios at the last check.
    pub fn revision(&self) -> Revision {
        self.checked
    }

    /// Fails if somebody else has written to Ios.
    pub async fn check(&mut self) -> Result<(), Error> {
        let revision = self.ios.revision().await?;
        self.check_until(revision).await
    }

    /// Reads the first page of `keys`.
    pub async fn read_page(&mut self, keys: Keys<'_>) -> Result<Page, Error> {
        let page = self.ios.first_page(keys, Part::Entries).await?;
        self.check_until(page.revision).await?;
        Ok(page)
    }

    /// Returns the new revision, which is at least `revision`.
    pub async fn raise_revision(&mut self, revision: Revision) -> Result<Revision, Error> {
        let revision = self.ios.execute(Operation::RaiseRevision { revision }).await?.accepted_revision()?;
        self.check_until(revision).await?;
        Ok(revision)
    }

    pub async fn compact(&self, revision: Revision) -> Result<(), Error> {
        match self.ios.execute(Operation::Compact { revision }).await?.outcome() {
            Ok(_) | Err(Error::Rejected(ExecutionError::Compacted(_))) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Writes with as few requests as possible, each of at most `request_bytes`. A single write that is larger gets a
    /// request of its own.
    pub async fn write(&mut self, writes: &[Write<'_>], request_bytes: usize) -> Result<(), Error> {
        let mut start = 0;
        let mut bytes = 0;
        for (position, write) in writes.iter().enumerate() {
            let length = checked_write_size(write)?;
            let is_full = position - start == self.batch_writes_max || bytes + length > request_bytes;
            if is_full && position > start {
                self.send(&writes[start..position]).await?;
                start = position;
                bytes = 0;
            }
            bytes += length;
        }
        if start < writes.len() { self.send(&writes[start..]).await } else { Ok(()) }
    }

    /// Writes a batch atomically, on the condition that none of its keys has changed since the last check.
    async fn send(&mut self, batch: &[Write<'_>]) -> Result<(), Error> {
        loop {
            let checked = self.checked;
            let response = match self.ios.send(conditional_request(batch, checked).into()).await {
                Err(Error::NotDone(WhyNotDone::Refused(rejection @ Rejection::TooLarge { .. }))) => {
                    return Err(too_large_error(batch, rejection));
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
                Err(Error::ReplyLost(ReplySummary::Done { succeeded })) => succeeded,
                // The next reply has the reason for the rejection.
                Err(Error::ReplyLost(ReplySummary::Refused)) => continue,
                Err(Error::Rejected(ExecutionError::LeaseNotFound(_))) => return Err(Error::Stale),
                Err(Error::Rejected(error)) => return Err(Error::WriteRejected(error)),
                other => return Err(other.err().unwrap_or(Error::UnexpectedReply)),
            };
            self.check_until(response.revision).await?;
            if succeeded {
                return Ok(());
            }
            // The check has passed, so the key was changed by the expiry of a lease, or by a delayed write of this run.
        }
    }

    /// Examines the changes from the last check up to `revision`. If some of them are compacted, a deletion may have
    /// gone unnoticed. The copy then counts as stale, so that the stores are compared.
    async fn check_until(&mut self, revision: Revision) -> Result<(), Error> {
        if revision == self.checked {
            return Ok(());
        }
        if revision < self.checked {
            return Err(Conflict::RevisionFell { store: "Ios", from: self.checked.0, to: revision.0 }.into());
        }
        let mut result = Ok(());
        let is_complete = self
            .visit_changes(self.checked.next(), revision, |change| {
                result = self.run.check_change(change);
                if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })
            .await?;
        result.map_err(Conflict::OtherWriter)?;
        self.checked = revision;
        if is_complete { Ok(()) } else { Err(Error::Stale) }
    }

    /// The last run that has written to Ios before this one, with the last key that it wrote. Fails if somebody else
    /// has written since that run began.
    pub async fn previous_run(&self) -> Result<Option<(Run, Bytes)>, Error> {
        let mut search = PreviousRunSearch::default();
        self.visit_changes(Revision(0), self.run.ios_revision, |change| search.add(change)).await?;
        Ok(search.finish().map_err(Conflict::OtherWriter)?)
    }

    /// Visits the changes of the revisions `first..=last`, newest first. Returns false if the visit has reached
    /// compacted revisions. Of those, only the last writes of existing keys are known, and only a sample is visited.
    async fn visit_changes(
        &self,
        first: Revision,
        last: Revision,
        mut visit: impl FnMut(Change) -> ControlFlow<()>,
    ) -> Result<bool, Error> {
        let mut query = ChangeQuery { first, ..changes_query(Keys::ALL, last) };
        let oldest = loop {
            match self.ios.changes(query).await {
                Ok(page) => {
                    if page.changes.into_iter().try_for_each(&mut visit).is_break() {
                        return Ok(true);
                    }
                    if page.cursor.is_none() {
                        break page.oldest;
                    }
                    query.cursor = page.cursor;
                }
                Err(Error::Rejected(ExecutionError::Compacted(_))) if query.first > Revision(0) => {
                    query = changes_query(Keys::ALL, last);
                }
                Err(error) => return Err(error),
            }
        };
        if oldest <= first {
            return Ok(true);
        }
        let is_compacted = |revision| (first..=last).contains(&revision) && revision < oldest;
        for (revision, key) in self.sample_keys(is_compacted).await?.into_iter().rev() {
            let query = ChangeQuery { limit: 1, ..changes_query(Keys::One(&key), revision) };
            let page = self.ios.changes(query).await?;
            if page.changes.into_iter().try_for_each(&mut visit).is_break() {
                break;
            }
        }
        Ok(false)
    }

    /// One key for each of the newest and the oldest selected revisions at which existing keys were last written.
    async fn sample_keys(&self, is_selected: impl Fn(Revision) -> bool) -> Result<BTreeMap<Revision, Bytes>, Error> {
        let mut newest = BTreeMap::new();
        let mut oldest = BTreeMap::new();
        let visit = |page: Page| {
            for entry in page.entries.into_iter().filter(|entry| is_selected(entry.metadata.modified)) {
                newest.insert(entry.metadata.modified, entry.key);
                if newest.len() > COMPACTED_SAMPLE_REVISIONS {
                    oldest.extend(newest.pop_first());
                }
                if oldest.len() > COMPACTED_SAMPLE_REVISIONS {
                    oldest.pop_last();
                }
            }
        };
        self.ios.visit_pages(Part::Keys, visit).await?;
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
fn too_large_error(batch: &[Write<'_>], rejection: Rejection) -> Error {
    let largest = batch.iter().max_by_key(|write| write_bytes(write.key, write.value.unwrap_or_default()));
    let key = Bytes::copy_from_slice(largest.map_or(b"", |write| write.key));
    Error::RequestTooLarge { key, rejection }
}

/// The size of a write in a request. Fails if the key or the value exceeds the limits of Ios.
fn checked_write_size(&Write { key, value, .. }: &Write<'_>) -> Result<usize, Error> {
    let limits = Limits::highest();
    let value = value.unwrap_or_default();
    let value_bytes = value.len();
    if key.len() <= limits.key_bytes_max && value_bytes <= limits.value_bytes_max {
        return Ok(write_bytes(key, value));
    }
    Err(Error::EntryTooLarge { key: Bytes::copy_from_slice(key), value_bytes })
}
