//! Searches the history of etcd for the values that a copy would overwrite or delete in Ios.

use super::Importer;
use crate::{continuity::Evidence, error::Error};
use iosdb_core::Nanos;
use iosdb_gateway::messages::mvccpb::event::EventType;

/// A longer history is not searched, because a watch that is far behind takes much of etcd's memory and time.
const SEARCHED_REVISIONS_MAX: i64 = 100_000;
/// The search gives up if the watch is silent for this long. The last revision may have no change to wait for.
const SILENCE_MAX: Nanos = Nanos::secs(10);

impl Importer {
    /// Adds past entries of etcd to `evidence`, up to `last_revision`. Returns false if a part of the history that
    /// matters could not be read.
    pub(super) async fn search_history(
        &mut self,
        evidence: &mut Evidence<'_>,
        baseline_revision: i64,
        last_revision: i64,
    ) -> Result<bool, Error> {
        let Some(entries) = self.etcd.entries_at(evidence.unexplained_keys(), baseline_revision).await? else {
            return Ok(false);
        };
        entries.iter().for_each(|entry| evidence.add_past_entry(entry));
        match evidence.search_start() {
            None => Ok(true),
            // A new etcd is at revision 1, which has no change.
            Some(first) if first.max(2) > last_revision => Ok(true),
            Some(first) if last_revision - first >= SEARCHED_REVISIONS_MAX => Ok(false),
            Some(first) => self.search_changes(evidence, first, last_revision).await,
        }
    }

    async fn search_changes(&mut self, evidence: &mut Evidence<'_>, first: i64, last: i64) -> Result<bool, Error> {
        self.etcd.watch(first).await?;
        let mut heard_at = self.driver.now();
        while self.driver.now() < heard_at + SILENCE_MAX {
            self.poll().await?;
            let response = match self.etcd.next_watch_response(self.poll_at).await {
                Ok(Some(response)) => response,
                Ok(None) => continue,
                Err(Error::Stale) => break,
                Err(error) => return Err(error),
            };
            heard_at = self.driver.now();
            let puts = response.events.iter().filter(|event| event.r#type() == EventType::Put);
            puts.filter_map(|event| event.kv.as_ref()).for_each(|entry| evidence.add_past_entry(entry));
            let reached = response.events.last().and_then(|event| event.kv.as_ref()).map(|entry| entry.mod_revision);
            let is_complete = !response.fragment && reached.is_some_and(|revision| revision >= last);
            if is_complete || evidence.search_start().is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
