//! Keeps the leases of etcd alive in Ios.

use super::{Conflict, CopyError, ExistingKeys, Import, authorship::Run};
use iosdb_client::StoreError;
use iosdb_core::{LeaseId, Nanos};
use iosdb_store::{
    ExecutionError, Operation, OperationReply, encode_list,
    locks::{LeaseCursor, LeaseQuery},
};

/// The maximum number of leases in one refresh request.
const REFRESH_BATCH_LEASES: usize = 10_000;

impl Import {
    /// Keeps every lease of etcd alive in Ios, by granting or refreshing it. A lease that has expired or was revoked in
    /// etcd no longer has keys, so the import just lets it expire in Ios.
    pub(super) fn sync_leases(&mut self) -> Result<(), CopyError> {
        let in_etcd = self.etcd.leases()?;
        self.leases.retain(|lease, _| in_etcd.contains(lease));
        self.grant_missing_leases(in_etcd.into_iter().collect())?;
        let lease_ids: Vec<LeaseId> = self.leases.keys().copied().collect();
        for chunk in lease_ids.chunks(REFRESH_BATCH_LEASES) {
            let ttls = self.target.store.refresh_all(chunk)?;
            let expired: Vec<LeaseId> =
                chunk.iter().zip(ttls).filter(|(_, ttl)| ttl.is_none()).map(|(lease, _)| *lease).collect();
            if !expired.is_empty() {
                expired.iter().for_each(|lease| _ = self.leases.remove(lease));
                return Err(CopyError::Stale);
            }
        }
        Ok(())
    }

    /// Brings the next refresh forward if a lease could otherwise expire first.
    pub(super) fn schedule_refresh(&mut self) {
        if let Some(shortest) = self.leases.values().min() {
            self.poll_at = self.poll_at.min(self.etcd.now() + Nanos(shortest.0 / 3));
        }
    }

    /// Grants the leases that are missing in Ios, with their etcd ids and TTLs.
    pub(super) fn grant_missing_leases(&mut self, mut leases: Vec<LeaseId>) -> Result<(), CopyError> {
        leases.retain(|lease| !self.leases.contains_key(lease));
        if leases.is_empty() {
            return Ok(());
        }
        let ttls = self.etcd.granted_ttls(&leases)?;
        let grants = ttls.iter().map(|(lease, ttl)| Operation::Grant { lease: *lease, ttl: *ttl }.into());
        for ((lease, _), result) in ttls.iter().zip(self.target.store.execute_all(grants.collect())) {
            match result {
                Err(StoreError::Refused(ExecutionError::LeaseExists(_))) => self.check_existing_lease(*lease)?,
                result => drop(result?),
            }
        }
        self.leases.extend(ttls);
        self.schedule_refresh();
        Ok(())
    }

    /// Fails if `lease` belongs to a client of Ios, who could revoke it and so delete the keys that etcd has attached
    /// to it. `--replace` adopts any lease, because after a rollback both stores rightly have the same ones.
    fn check_existing_lease(&self, lease: LeaseId) -> Result<(), CopyError> {
        if self.existing_keys != ExistingKeys::Reject {
            return Ok(());
        }
        let query = LeaseQuery { locks: None, from: LeaseCursor { lease, key: b"" } };
        let response = self.target.store.send(encode_list(&[Operation::DescribeLeases(query)]))?;
        let OperationReply::LeasePage(page) = response.outcome()? else {
            return Err(StoreError::UnexpectedReply.into());
        };
        let author = page.rows.items().next().filter(|row| row.lease == lease).map(|row| row.granted.author);
        match author {
            Some(author) if author.program().and_then(Run::from_program_name).is_none() => {
                Err(Conflict::OtherLease { lease, author: author.to_string() }.into())
            }
            _ => Ok(()),
        }
    }
}
