//! Copies the keys of etcd, and follows their changes.

use super::Importer;
use crate::{
    continuity::{Baseline, Evidence, Extent, KeyState, Versions},
    error::Error,
    paging::{FIRST_KEY, key_after},
    target::{Write, write_bytes},
};
use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    vec::Vec,
};
use bytes::Bytes;
use iosdb_core::LeaseId;
use iosdb_gateway::messages::mvccpb::{Event, KeyValue, event::EventType};
use iosdb_store::{Keys, Limits};

type Changes = BTreeMap<Bytes, KeyState>;

/// The result of a copy.
pub struct CopySummary {
    /// The revision of etcd that was copied.
    pub revision: i64,
    pub keys: u64,
    /// The number of keys that differed before the copy.
    pub changed_keys: u64,
}

impl Versions {
    fn wanted(&self) -> KeyState {
        self.in_etcd.as_ref().and_then(key_state)
    }
}

impl Importer {
    /// Makes Ios equal to etcd as it is now.
    pub(super) async fn copy(&mut self) -> Result<CopySummary, Error> {
        let revision = self.update_position().await?;
        let verified = match self.baseline.clone() {
            Some(baseline) => Some(self.verify(&baseline, revision).await?),
            None => None,
        };
        let summary = match verified {
            Some(summary) if summary.changed_keys == 0 => summary,
            _ => self.compare_pages(revision, Self::write_differences).await?,
        };
        self.baseline = Some(Baseline { revision, extent: Extent::Exact });
        Ok(summary)
    }

    async fn write_differences(&mut self, mut page: BTreeMap<Bytes, Versions>) -> Result<(), Error> {
        page.retain(|_, versions| versions.in_ios != versions.wanted());
        let changes = page.into_iter().map(|(key, versions)| (key, versions.wanted())).collect();
        self.write(changes, self.options.limits.batch_bytes).await
    }

    /// Compares the stores without writing a key. Fails unless etcd at `revision` continues `baseline`.
    pub(super) async fn verify(&mut self, baseline: &Baseline, revision: i64) -> Result<CopySummary, Error> {
        let mut evidence = Evidence::new(baseline, self.has_reconnected);
        let add_page = async |_: &mut Self, page: BTreeMap<Bytes, Versions>| {
            Ok(page.iter().try_for_each(|(key, versions)| evidence.add(key, versions))?)
        };
        let summary = self.compare_pages(revision, add_page).await?;
        let has_read_history = self.search_history(&mut evidence, baseline.revision, revision).await?;
        evidence.verdict(has_read_history)?;
        self.has_reconnected = false;
        Ok(summary)
    }

    /// Reads Ios and this `revision` of etcd side by side, and passes each page of keys to `on_page`.
    async fn compare_pages(
        &mut self,
        revision: i64,
        mut on_page: impl AsyncFnMut(&mut Self, BTreeMap<Bytes, Versions>) -> Result<(), Error>,
    ) -> Result<CopySummary, Error> {
        let mut summary = CopySummary { revision, keys: 0, changed_keys: 0 };
        let mut in_etcd: VecDeque<KeyValue> = VecDeque::new();
        let mut from = FIRST_KEY;
        let mut more = true;
        loop {
            self.poll().await?;
            if in_etcd.is_empty() && more {
                let (page, is_truncated) = self.etcd.read_page(&from, revision).await?;
                in_etcd = page.into();
                more = is_truncated;
            }
            // The pages fetched from etcd so far cover all keys before `fetched_end`.
            let fetched_end = in_etcd.back().filter(|_| more).map(|last| key_after(&last.key));
            let keys = fetched_end.as_ref().map_or(Keys::From(&from), |end| Keys::Between(&from, end));
            let in_ios = self.target.read_page(keys).await?;
            let end = in_ios.next.or(fetched_end);
            let mut page = BTreeMap::<Bytes, Versions>::new();
            for entry in in_ios.entries {
                let versions = page.entry(entry.key).or_default();
                versions.in_ios = Some((entry.value, entry.metadata.lease));
                versions.ios_revision = entry.metadata.modified;
            }
            while let Some(entry) = in_etcd.pop_front_if(|entry| end.as_ref().is_none_or(|end| entry.key < *end)) {
                summary.keys += 1;
                let versions = page.entry(entry.key.clone()).or_default();
                versions.in_etcd = Some(entry);
            }
            summary.changed_keys +=
                page.values().filter(|versions| versions.in_ios != versions.wanted()).count() as u64;
            on_page(self, page).await?;
            match end {
                Some(end) => from = end,
                None => return Ok(summary),
            }
        }
    }

    /// Watches etcd after `copied_revision`, and writes each change to Ios as it arrives.
    pub(super) async fn follow(&mut self, copied_revision: i64) -> Result<(), Error> {
        self.etcd.watch(copied_revision.saturating_add(1)).await?;
        let mut events = Vec::new();
        while !self.driver.is_cutover_requested() {
            self.poll().await?;
            let Some(response) = self.etcd.next_watch_response(self.poll_at).await? else { continue };
            events.extend(response.events);
            // If the response is a fragment, more events of its last revision may follow. So the events of that
            // revision are held back.
            let held_revision = events.last().filter(|_| response.fragment).map(revision_of);
            let complete_count = events.iter().take_while(|event| Some(revision_of(event)) != held_revision).count();
            self.apply_events(events.drain(..complete_count).collect()).await?;
        }
        Ok(())
    }

    /// Writes watch events to Ios. Each revision of etcd is applied atomically, unless it is too large for one request.
    async fn apply_events(&mut self, events: Vec<Event>) -> Result<(), Error> {
        let Some(revision) = events.last().map(revision_of) else { return Ok(()) };
        // A write may take effect although it fails, so from now on etcd must not fall below this revision.
        self.position.revision = self.position.revision.max(revision);
        let mut changes = Changes::new();
        let mut bytes = 0;
        let limits = self.options.limits;
        let request_bytes = Limits::default().request_bytes_max;
        for revision_events in events.chunk_by(|event, next| revision_of(event) == revision_of(next)) {
            let entries = || revision_events.iter().filter_map(|event| Some((event.r#type(), event.kv.clone()?)));
            let revision_bytes: usize = entries().map(|(_, entry)| write_bytes(&entry.key, &entry.value)).sum();
            if bytes + revision_bytes > limits.batch_bytes
                || changes.len() + revision_events.len() > limits.batch_writes
            {
                self.write(core::mem::take(&mut changes), request_bytes).await?;
                bytes = 0;
            }
            bytes += revision_bytes;
            changes.extend(entries().map(|(kind, entry)| {
                let state = if kind == EventType::Put { key_state(&entry) } else { None };
                (entry.key, state)
            }));
        }
        self.write(changes, request_bytes).await?;
        self.baseline = Some(Baseline { revision, extent: Extent::Exact });
        Ok(())
    }

    /// Writes changes in requests of at most `request_bytes`, after granting their leases.
    async fn write(&mut self, changes: Changes, request_bytes: usize) -> Result<(), Error> {
        if changes.is_empty() {
            return Ok(());
        }
        if let Some(baseline) = &mut self.baseline {
            baseline.extent = Extent::AtLeast;
        }
        let referenced: BTreeSet<LeaseId> = changes.values().flatten().map(|(_, lease)| *lease).collect();
        self.grant_missing_leases(referenced.into_iter().filter(|lease| *lease != LeaseId::NONE).collect()).await?;
        let mut writes = Vec::new();
        for (key, state) in &changes {
            // If the lease has already expired in etcd, the key is written without a lease. etcd will send a delete
            // event for it.
            let lease = state.as_ref().map(|(_, lease)| *lease).filter(|lease| self.leases.contains_key(lease));
            let value = state.as_ref().map(|(value, _)| &value[..]);
            writes.push(Write { key, value, lease: lease.unwrap_or(LeaseId::NONE) });
        }
        match self.target.write(&writes, request_bytes).await {
            // A lease may have expired in Ios. The next poll finds out which.
            Err(Error::Stale) => {
                self.poll_at = self.driver.now();
                Err(Error::Stale)
            }
            result => result,
        }
    }
}

fn key_state(entry: &KeyValue) -> KeyState {
    Some((entry.value.clone(), LeaseId(entry.lease as u64)))
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |entry| entry.mod_revision)
}
