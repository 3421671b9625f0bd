//! The phases of an import, in their order: the preparation, the first copy, following, and the cutover.

mod copy;
mod history;
mod leases;

use crate::{
    authorship::Run,
    conflict::Conflict,
    continuity::{self, Baseline, Extent, Position},
    driver::Driver,
    error::{Error, Failure},
    interface::{Notice, Request, Summary},
    ios::Ios,
    options::{COMPARISONS_MAX, ExistingKeys, Options},
    source::Source,
    target::Target,
    users::{self, Users},
};
use alloc::collections::BTreeMap;
use copy::CopySummary;
use iosdb_core::{
    LeaseId, Nanos, Revision, Time, UnixTime,
    backup::{first_number_from_clock, first_restored_number},
};
use iosdb_store::Part;

/// How far the revisions of Ios start above those of etcd, at least. At 10,000 writes a second, etcd would need 11 days
/// to create this many revisions during the import.
const REVISION_GAP: u64 = 10_000_000_000;

struct Importer {
    driver: Driver,
    options: Options,
    etcd: Source,
    /// For requests that neither read nor write keys.
    ios: Ios,
    target: Target,
    /// The latest position that etcd has reported.
    position: Position,
    /// What Ios holds of etcd. `None` until this run has completed a copy.
    baseline: Option<Baseline>,
    /// Whether the connection to etcd is another one than that over which `baseline` was last confirmed.
    has_reconnected: bool,
    /// The etcd leases that also exist in Ios, with their TTLs.
    leases: BTreeMap<LeaseId, Nanos>,
    /// When [`Self::poll`] is next due.
    poll_at: Time,
    users: Users,
}

pub async fn run(driver: Driver, options: Options) -> Result<Summary, Failure> {
    let mut importer =
        Importer::prepare(driver, options).await.map_err(|error| Failure { error, has_begun_copying: false })?;
    importer.replicate().await.map_err(|error| Failure { error, has_begun_copying: true })
}

impl Importer {
    // ---- Preparation.

    async fn prepare(driver: Driver, options: Options) -> Result<Self, Error> {
        let etcd = Source::new(driver.clone(), options.limits.page_keys);
        let ios = Ios(driver.clone());
        let position = etcd.position().await?;
        let run = Run {
            etcd_cluster: position.cluster,
            etcd_revision: position.revision,
            ios_revision: ios.revision().await?,
        };
        let users = Users::new(&ios).await?;
        driver.perform(Request::SetProgram(run.program_name())).await?;
        let mut importer = Self {
            target: Target::new(ios.clone(), run, options.limits.batch_writes),
            driver,
            options,
            etcd,
            ios,
            position,
            baseline: None,
            has_reconnected: false,
            leases: BTreeMap::new(),
            poll_at: Time::ZERO,
            users,
        };
        importer.check_existing_keys().await?;
        importer.driver.perform(Request::CheckQuota).await?;
        importer.raise_revision_and_compact().await?;
        Ok(importer)
    }

    /// Fails if Ios has keys that the import must not replace.
    async fn check_existing_keys(&mut self) -> Result<(), Error> {
        let mut keys = 0;
        self.ios.visit_pages(Part::Count, |page| keys += page.count).await?;
        match self.options.existing_keys {
            _ if keys == 0 => Ok(()),
            ExistingKeys::Discard => Ok(()),
            ExistingKeys::Replace => self.check_previous_run().await,
            ExistingKeys::Reject => Err(Error::NotEmpty { keys }),
        }
    }

    /// Checks that this run resumes an earlier one, and makes the checks that the earlier run would have made had it
    /// kept running. Clients may have overwritten every trace of that run, so without one the keys count as theirs.
    async fn check_previous_run(&mut self) -> Result<(), Error> {
        let Some((run, last_key)) = self.target.previous_run().await? else {
            return Err(Conflict::NoPreviousRun.into());
        };
        let earlier = Position { cluster: run.etcd_cluster, revision: run.etcd_revision, log_index: 0 };
        continuity::check_position(earlier, self.position)?;
        let extent = Extent::Through { last_key, began_at: run.ios_revision };
        let baseline = Baseline { revision: run.etcd_revision, extent };
        self.has_reconnected = true;
        retry_if_stale(async || {
            let revision = self.update_position().await?;
            self.verify(&baseline, revision).await.map(drop)
        })
        .await
    }

    /// Raises the revision of Ios, and compacts all lower revisions.
    async fn raise_revision_and_compact(&mut self) -> Result<(), Error> {
        self.users.refresh(&self.etcd).await?;
        if self.users.access.is_enabled && !users::auth_status(&self.ios).await?.is_enabled {
            self.driver.notify(Notice::IosIsOpen).await?;
        }
        // The revision comes from the clock, as in a restore. So a later restore of this cluster continues above it.
        let highest = self.update_position().await?.max(0).cast_unsigned() + REVISION_GAP;
        let unix_ns = self.driver.unix_ns();
        if first_number_from_clock(highest, unix_ns).is_none() {
            self.driver.notify(Notice::WrongClock(UnixTime::from_nanos(unix_ns))).await?;
        }
        let revision = self.target.raise_revision(Revision(first_restored_number(highest, unix_ns))).await?;
        self.driver.notify(Notice::RevisionRaised(revision)).await?;
        self.target.compact(revision).await
    }

    // ---- Copying and following.

    async fn replicate(&mut self) -> Result<Summary, Error> {
        let CopySummary { keys, revision, .. } = retry_if_stale(async || self.copy().await).await?;
        self.driver.notify(Notice::Copied { keys, etcd_revision: revision }).await?;
        self.follow_with_retries(revision).await?;
        // Reconnect, because the token may have expired, and because the old connection has a watch that is no longer
        // read. A conflict in Ios matters more than an etcd that is gone, so it is reported first.
        retry_if_stale(async || self.target.check().await).await?;
        self.reconnect().await?;
        self.finish().await
    }

    /// Follows etcd from `copied_revision` until the cutover is requested, and copies again after each gap.
    async fn follow_with_retries(&mut self, copied_revision: i64) -> Result<(), Error> {
        let mut result = self.follow(copied_revision).await;
        while let Err(error) = result {
            if !error.is_transient() && !matches!(error, Error::Stale) {
                return Err(error);
            }
            if self.driver.is_cutover_requested() {
                break;
            }
            if error.is_transient() {
                self.driver.notify(Notice::Retrying(error)).await?;
                self.driver.perform(Request::Sleep(self.options.limits.reconnect_delay)).await?;
                // If this fails, so does the next call, and the loop tries again.
                _ = self.reconnect().await;
            }
            result = self.copy_and_follow().await;
        }
        Ok(())
    }

    async fn copy_and_follow(&mut self) -> Result<(), Error> {
        self.target.check().await?;
        let summary = self.copy().await?;
        self.follow(summary.revision).await
    }

    async fn reconnect(&mut self) -> Result<(), Error> {
        self.driver.perform(Request::Connect).await?;
        self.has_reconnected = true;
        self.poll_at = Time::ZERO;
        Ok(())
    }

    /// Reads the position of etcd, and checks that it follows the previous one. Returns etcd's revision.
    async fn update_position(&mut self) -> Result<i64, Error> {
        let position = self.etcd.position().await?;
        continuity::check_position(self.position, position)?;
        if self.has_reconnected {
            continuity::check_log_index(self.position, position)?;
        }
        self.position = position;
        Ok(position.revision)
    }

    /// If it is time, checks both stores and keeps the leases alive. Every long step must call this often.
    async fn poll(&mut self) -> Result<(), Error> {
        if self.driver.now() < self.poll_at {
            return Ok(());
        }
        self.target.check().await?;
        self.update_position().await?;
        self.sync_leases().await?;
        self.poll_at = self.driver.now() + self.options.limits.poll_interval;
        self.schedule_refresh();
        Ok(())
    }

    // ---- Cutover.

    /// Copies repeatedly, until a full comparison finds no difference and etcd has received no writes in the meantime.
    /// Users are copied last, because the import may lose its permissions once they are in force.
    async fn finish(&mut self) -> Result<Summary, Error> {
        for _ in 0..COMPARISONS_MAX {
            match self.compare().await {
                Ok(Some(copy)) => {
                    self.copy_users().await?;
                    return Ok(self.summary(&copy));
                }
                Ok(None) | Err(Error::Stale) => {}
                Err(error) => return Err(error),
            }
        }
        Err(Error::StillWriting)
    }

    /// Compares both stores and repairs any differences. Returns `None` if there were differences, or if etcd received
    /// a write during the comparison or the quiet period after it.
    async fn compare(&mut self) -> Result<Option<CopySummary>, Error> {
        self.users.refresh(&self.etcd).await?;
        let summary = self.copy().await?;
        if summary.changed_keys > 0 {
            return Ok(None);
        }
        let end = self.driver.now() + self.options.limits.quiet_period;
        while self.driver.now() < end {
            self.poll().await?;
            self.etcd.wait(end.min(self.poll_at)).await?;
        }
        self.poll_at = Time::ZERO;
        self.poll().await?;
        let is_same = self.update_position().await? == summary.revision && !self.users.have_changed(&self.etcd).await?;
        Ok(is_same.then_some(summary))
    }

    async fn copy_users(&mut self) -> Result<(), Error> {
        for request in self.users.import_requests(&self.driver, &self.ios, self.options.login.as_deref()).await? {
            self.poll().await?;
            users::send_request(&self.ios, request).await?;
        }
        Ok(())
    }

    fn summary(&self, copy: &CopySummary) -> Summary {
        let access = &self.users.access;
        Summary {
            keys: copy.keys,
            leases: self.leases.len(),
            users: access.users.len(),
            roles: access.roles.len(),
            has_authentication: access.is_enabled,
            etcd_revision: copy.revision,
            ios_revision: self.target.revision(),
        }
    }
}

/// Repeats `attempt` a limited number of times, as long as it finds the copy stale.
async fn retry_if_stale<T>(mut attempt: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, Error> {
    for _ in 1..COMPARISONS_MAX {
        match attempt().await {
            Err(Error::Stale) => {}
            result => return result,
        }
    }
    attempt().await
}
