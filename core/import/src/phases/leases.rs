//! Keeps the leases of etcd alive in Ios.

use super::Importer;
use crate::{authorship::Run, conflict::Conflict, error::Error, options::ExistingKeys};
use alloc::{string::ToString, vec::Vec};
use iosdb_core::{LeaseId, Nanos};
use iosdb_store::{
    ExecutionError, Operation, OperationReply,
    locks::{LeaseCursor, LeaseQuery},
};

/// The maximum number of leases in one refresh request.
const REFRESH_BATCH_LEASES: usize = 10_000;

impl Importer {
    /// Keeps every lease of etcd alive in Ios, by granting or refreshing it. A lease that has expired or was revoked in
    /// etcd no longer has keys, so the import just lets it expire in Ios.
    pub(super) async fn sync_leases(&mut self) -> Result<(), Error> {
        let in_etcd = self.etcd.leases().await?;
        self.leases.retain(|lease, _| in_etcd.contains(lease));
        self.grant_missing_leases(in_etcd.into_iter().collect()).await?;
        let lease_ids: Vec<LeaseId> = self.leases.keys().copied().collect();
        for chunk in lease_ids.chunks(REFRESH_BATCH_LEASES) {
            let expired = self.ios.refresh(chunk).await?;
            if !expired.is_empty() {
                expired.iter().for_each(|lease| _ = self.leases.remove(lease));
                return Err(Error::Stale);
            }
        }
        Ok(())
    }

    /// Brings the next refresh forward if a lease could otherwise expire first.
    pub(super) fn schedule_refresh(&mut self) {
        if let Some(shortest) = self.leases.values().min() {
            self.poll_at = self.poll_at.min(self.driver.now() + Nanos(shortest.0 / 3));
        }
    }

    /// Grants the leases that are missing in Ios, with their etcd ids and TTLs.
    pub(super) async fn grant_missing_leases(&mut self, mut leases: Vec<LeaseId>) -> Result<(), Error> {
        leases.retain(|lease| !self.leases.contains_key(lease));
        if leases.is_empty() {
            return Ok(());
        }
        let ttls = self.etcd.granted_ttls(&leases).await?;
        for ((lease, _), result) in ttls.iter().zip(self.ios.grant(ttls.clone()).await?) {
            match result {
                Err(Error::Rejected(ExecutionError::LeaseExists(_))) => self.check_existing_lease(*lease).await?,
                result => result?,
            }
        }
        self.leases.extend(ttls);
        self.schedule_refresh();
        Ok(())
    }

    /// Fails if `lease` belongs to a client of Ios, who could revoke it and so delete the keys that etcd has attached
    /// to it. `--replace` adopts any lease, because after a rollback both stores rightly have the same ones.
    async fn check_existing_lease(&self, lease: LeaseId) -> Result<(), Error> {
        if self.options.existing_keys != ExistingKeys::Reject {
            return Ok(());
        }
        let query = LeaseQuery { locks: None, from: LeaseCursor { lease, key: b"" } };
        let response = self.ios.execute(Operation::DescribeLeases(query)).await?;
        let OperationReply::LeasePage(page) = response.outcome()? else {
            return Err(Error::UnexpectedReply);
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
