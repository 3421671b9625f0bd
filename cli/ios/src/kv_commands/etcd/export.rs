//! `ios export --etcd`: copies the keys and leases of Ios to an etcd cluster, in order to roll back a migration.
//!
//! The command compares both stores key by key, and corrects the differences in etcd. It repeats this until the stores
//! are equal. etcd's API cannot raise the revision, so the command ends by printing the `etcdutl` option that does so.
//!
//! The command never overwrites what a client has written to etcd after the command began. It stops if it reads such a
//! key, and each write has the condition that its key is as it was read.

use super::{CopyError, abbreviated_key, client::EtcdClient, connector};
use crate::{
    exit::{CommandError, Exit},
    kv_commands::{arguments::Etcd, dump::ttl_of},
    options::{Format, Global},
    process::output::{format_count, print_line},
};
use bytes::Bytes;
use iosdb_client::Store;
use iosdb_core::{LeaseId, Revision};
use iosdb_gateway::messages::{
    etcdserverpb::{
        Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest, TxnResponse,
        compare::{CompareTarget, TargetUnion},
        request_op::Request,
    },
    mvccpb::KeyValue,
};
use iosdb_import::{COMPARISONS_MAX, FIRST_KEY, QUIET_PERIOD, key_after};
use iosdb_store::Part;
use serde_json::json;
use std::collections::{BTreeSet, VecDeque};

/// The gap between the last copied revision and the first revision that etcd will use. A gap is needed because expiring
/// leases keep raising the revision of Ios.
const REVISION_MARGIN: u64 = 1_000_000_000;

/// Makes the etcd at `url` equal to Ios.
pub fn export(
    store: &Store,
    global: &Global,
    url: &str,
    etcd_options: &Etcd,
    replace: bool,
) -> Result<Exit, CommandError> {
    let to_error = |error| CopyError::from(error).into_command_error();
    let mut etcd = connector(global, url, etcd_options)?().map_err(CopyError::into_command_error)?;
    let start_revision = etcd.revision().map_err(to_error)?;
    if !replace && !etcd.read_page(&FIRST_KEY, 0).map_err(to_error)?.0.is_empty() {
        let message = "nothing was written: etcd has keys; to overwrite them, and delete those that Ios does not \
                   have, add --replace";
        return Err(CommandError::new(Exit::NotDone, message));
    }
    let own_revisions = BTreeSet::new();
    let mut export = Export { store, etcd, start_revision, own_revisions, copied_revision: Revision(0) };
    let Comparison { revision, keys, .. } = export.copy().map_err(CopyError::with_resume_hint)?;
    // etcdutl adds `revision_bump` to etcd's current revision. The current revision may already be high after an
    // earlier rollback, so it is subtracted here.
    let revision_bump =
        revision.0.saturating_sub(export.etcd.revision().map_err(to_error)?.cast_unsigned()) + REVISION_MARGIN;
    match global.output.unwrap_or(Format::Simple) {
        Format::Json => {
            print_line(
                json!({"operation": "export", "keys": keys, "revision": revision.0, "bump_revision": revision_bump}),
            )?;
        }
        Format::Simple | Format::Table | Format::Wide => print_line(format_args!(
            "both stores have the same {}, as of revision {revision} of Ios\nbefore clients use etcd, take \
             a snapshot of etcd, and restore it with: --bump-revision {revision_bump} --mark-compacted",
            format_count(keys, "key")
        ))?,
    }
    Ok(Exit::Ok)
}

struct Export<'c> {
    store: &'c Store,
    etcd: EtcdClient,
    /// The revision of etcd when the command began.
    start_revision: i64,
    /// The revisions of etcd that the command's writes have created.
    own_revisions: BTreeSet<i64>,
    /// The revision of Ios that the last complete pass has copied.
    copied_revision: Revision,
}

/// A change of one key in etcd.
#[derive(Clone)]
struct Write {
    key: Bytes,
    /// The key's `mod_revision` when it was read, or 0 if it was absent.
    read_revision: i64,
    /// The new value. `None` deletes the key.
    value: Option<Bytes>,
    lease: LeaseId,
}

impl Write {
    fn transaction(&self) -> TxnRequest {
        let key = self.key.clone();
        let is_unchanged = Compare {
            key: key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(self.read_revision)),
            ..Default::default()
        };
        let lease = self.lease.0.cast_signed();
        let request = match self.value.clone() {
            Some(value) => Request::RequestPut(PutRequest { key, value, lease, ..Default::default() }),
            None => Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }),
        };
        TxnRequest { compare: vec![is_unchanged], success: vec![RequestOp { request: Some(request) }], failure: vec![] }
    }
}

fn other_writer_error(key: &[u8]) -> CopyError {
    let message = format!(
        "the export has stopped, because another client has changed {:?} in etcd. That change is kept, and the stores \
         differ. Stop the clients that write to etcd, and save what they wrote. Then repeat the command with \
         --replace, which discards their changes",
        abbreviated_key(key)
    );
    CopyError::Conflict(CommandError::new(Exit::NotDone, message))
}

struct Comparison {
    /// The revision of Ios that was compared.
    revision: Revision,
    keys: u64,
    /// Whether a client's write has made the stores differ. Differences due to expired leases do not count.
    has_changed: bool,
}

/// The etcd keys that have not been compared yet.
struct EtcdCursor {
    /// The rest of the page that was last read from etcd.
    page: VecDeque<KeyValue>,
    /// Where the next page starts, or `None` after the last page.
    next_page_start: Option<Bytes>,
}

impl Export<'_> {
    /// Copies repeatedly, until a pass finds no change since the previous pass.
    fn copy(&mut self) -> Result<Comparison, CopyError> {
        self.make_equal()?;
        for _ in 0..COMPARISONS_MAX {
            let quiet_until = self.etcd.now() + QUIET_PERIOD;
            self.etcd.wait(quiet_until)?;
            let comparison = self.make_equal()?;
            if !comparison.has_changed {
                // Leases without keys are copied too, because clients may hold them.
                let leases = self.store.leases()?;
                self.grant_leases(leases.into_iter().collect())?;
                return Ok(comparison);
            }
        }
        Err(CopyError::Fatal(CommandError::new(Exit::NotDone, "not safe to switch: clients are still writing to Ios")))
    }

    /// One pass: compares etcd with Ios as it is now, and writes the differences to etcd.
    fn make_equal(&mut self) -> Result<Comparison, CopyError> {
        let mut revision = Revision(0);
        let mut in_etcd = EtcdCursor { page: VecDeque::new(), next_page_start: Some(FIRST_KEY) };
        let mut keys = 0;
        let mut has_changed = false;
        for page in self.store.range("").pages(Part::Entries) {
            let page = page?;
            revision = page.revision;
            let mut puts = Vec::new();
            for (key, value) in page.entries {
                keys += 1;
                has_changed |= self.delete_before(&mut in_etcd, Some(&key))?;
                let lease = value.lease.0.cast_signed();
                let etcd_entry = in_etcd.page.pop_front_if(|etcd_entry| etcd_entry.key == key);
                if etcd_entry.is_none() && lease == 0 && value.modified <= self.copied_revision {
                    return Err(other_writer_error(&key));
                }
                let read_revision = etcd_entry.as_ref().map_or(0, |etcd_entry| etcd_entry.mod_revision);
                if etcd_entry.is_none_or(|etcd_entry| etcd_entry.value != value.bytes || etcd_entry.lease != lease) {
                    let lease = value.lease;
                    puts.push(Write { key: key.into(), read_revision, value: Some(value.bytes.into()), lease });
                }
            }
            let expired_leases =
                self.grant_leases(puts.iter().map(|put| put.lease).filter(|lease| *lease != LeaseId::NONE).collect())?;
            puts.retain(|put| !expired_leases.contains(&put.lease));
            has_changed |= !puts.is_empty();
            self.write(&puts)?;
        }
        has_changed |= self.delete_before(&mut in_etcd, None)?;
        self.copied_revision = revision;
        Ok(Comparison { revision, keys, has_changed })
    }

    /// Sends each write as a transaction. Fails if a key has changed in etcd since it was read.
    fn write(&mut self, writes: &[Write]) -> Result<(), CopyError> {
        let transactions: Vec<TxnRequest> = writes.iter().map(Write::transaction).collect();
        for (write, result) in writes.iter().zip(self.etcd.call_all("/etcdserverpb.KV/Txn", &transactions)?) {
            let response: TxnResponse = result.map_err(|error| {
                let message = format!("{:?} cannot be copied: etcd: {error}", abbreviated_key(&write.key));
                CopyError::Fatal(CommandError::new(Exit::NotDone, message))
            })?;
            if response.succeeded {
                self.own_revisions.extend(response.header.map(|header| header.revision));
            } else if self.etcd.had_key(&write.key, 0)? {
                return Err(other_writer_error(&write.key));
            } else if write.value.is_some() {
                // The key was deleted, usually because its old lease has expired.
                self.write(&[Write { read_revision: 0, ..write.clone() }])?;
            }
        }
        Ok(())
    }

    /// Advances the cursor `in_etcd` to the key `end`, or past the last key if `end` is `None`. Deletes from etcd every
    /// key that the cursor passes, because Ios does not have those keys. Returns whether any deleted key had no lease.
    /// Such a key cannot have expired in Ios, so a client must have deleted it there.
    fn delete_before(&mut self, in_etcd: &mut EtcdCursor, end: Option<&[u8]>) -> Result<bool, CopyError> {
        let mut has_changed = false;
        loop {
            let mut deletes = Vec::new();
            while let Some(etcd_entry) =
                in_etcd.page.pop_front_if(|etcd_entry| end.is_none_or(|end| etcd_entry.key < *end))
            {
                has_changed |= etcd_entry.lease == 0;
                let KeyValue { key, mod_revision, .. } = etcd_entry;
                deletes.push(Write { key, read_revision: mod_revision, value: None, lease: LeaseId::NONE });
            }
            self.write(&deletes)?;
            let Some(from) = in_etcd.next_page_start.take_if(|_| in_etcd.page.is_empty()) else {
                return Ok(has_changed);
            };
            let (page, more) = self.etcd.read_page(&from, 0)?;
            let is_expected = |revision| revision <= self.start_revision || self.own_revisions.contains(&revision);
            if let Some(etcd_entry) = page.iter().find(|etcd_entry| !is_expected(etcd_entry.mod_revision)) {
                return Err(other_writer_error(&etcd_entry.key));
            }
            in_etcd.next_page_start = page.last().filter(|_| more).map(|last| key_after(&last.key));
            in_etcd.page = page.into();
        }
    }

    /// Creates these leases in etcd with the same ids, unless they already exist there. Returns the leases that no
    /// longer exist in Ios.
    fn grant_leases(&mut self, leases: BTreeSet<LeaseId>) -> Result<BTreeSet<LeaseId>, CopyError> {
        let mut grants = Vec::new();
        let mut expired = BTreeSet::new();
        for lease in leases {
            match ttl_of(self.store, lease).map_err(CopyError::Fatal)? {
                Some(ttl) => {
                    let ttl = ttl.0.div_ceil(1_000_000_000).cast_signed();
                    grants.push(LeaseGrantRequest { id: lease.0.cast_signed(), ttl });
                }
                None => drop(expired.insert(lease)),
            }
        }
        let results = self.etcd.call_all::<()>("/etcdserverpb.Lease/LeaseGrant", &grants)?;
        let mut errors = results.into_iter().filter_map(Result::err);
        errors.find(|error| !error.is_duplicate_lease()).map_or(Ok(expired), |error| Err(error.into()))
    }
}
