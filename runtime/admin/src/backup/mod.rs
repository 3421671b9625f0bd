//! The parts of a backup that are the same for all services: choosing a member, copying its snapshot, and
//! [reading](read) the [file](iosdb_core::service::backup_file). `iosdb-backup` adds targets, series and archives for
//! the store.

mod file;
mod replace;
mod snapshot_copy;

pub use file::{ReadError, RestoredBackup, Sha256, ends_with_checksum, read};
pub use replace::{KeptBackup, Occupant, install, not_a_backup};
pub use snapshot_copy::SnapshotCopy;

use crate::{
    Cluster,
    members::{self, PolledMember},
};
use iosdb_config::ConfigError;
use iosdb_core::{
    ClusterId, Index, Nanos, Revision,
    message::{Report, ReportedRole},
    service::{SnapshotError, backup_file::Head},
};
use iosdb_engine_client::{MemberError, MemberErrors};
use iosdb_net::clock::Clock;
use std::{cmp::Reverse, io, thread};

/// Delay before the members are queried again.
const RETRY_DELAY: Nanos = Nanos::millis(100);
/// A backup gives up after this many failed copies.
const FAILED_COPIES_MAX: usize = 6;

/// Why no member has provided its snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotSourceError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("no backup was taken: {0}")]
    Denied(MemberError),
    #[error("no backup was taken: none of the members that respond has reached revision {0}")]
    NoSource(Revision),
    #[error("no backup was taken: {0}")]
    CopiesFailed(MemberErrors),
}

/// A member that can provide a snapshot.
pub struct SnapshotSource {
    endpoint: String,
    is_relayed: bool,
    report: Report,
    /// Whether the member was chosen without asking a quorum for the current revision.
    is_stale: bool,
}

impl SnapshotSource {
    /// The member's id and address, for messages.
    pub fn name(&self) -> String {
        format!("{} at {}", self.report.status.node, self.endpoint)
    }

    /// Whether the member has applied the entry at `index`, or a write that came after `revision`.
    fn has_reached(&self, revision: Revision, index: Index) -> bool {
        self.report.status.revision > revision || self.report.status.applied >= index
    }

    /// Waits until the member has a snapshot of everything that it had applied when it was polled. Returns the copy,
    /// from which no block has been read yet, and the header of the backup.
    pub fn begin(&self, access: &Cluster, cluster: ClusterId) -> io::Result<(SnapshotCopy, Head)> {
        let copy = SnapshotCopy::begin(cluster, access.at(&self.endpoint), self.report.status.applied, access.timeout)?;
        let snapshot = copy.snapshot();
        // The backups of a series are ordered by their dates, so the date comes from the cluster and not from this
        // machine's clock.
        let unix_ns = self.report.status.wall_clock_time.0.saturating_mul(1_000_000);
        let head = Head::new(cluster, copy.node, unix_ns, snapshot.revision, snapshot.meta.index);
        Ok((copy, Head { is_stale: self.is_stale, ..head }.with_family_of(&self.report)))
    }
}

/// Why the copy of a snapshot has failed.
pub enum CopyError<E> {
    /// The source member failed, so the copy can be retried with another one.
    Member(io::Error),
    /// A retry cannot help: the user lacks permission, the target is not writable, or the target is a stream that has
    /// already received part of a failed copy.
    Fatal(E),
}

impl<E: From<SnapshotSourceError>> From<io::Error> for CopyError<E> {
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<MemberError>()) {
            Some(denial) if denial.is_denial() => Self::Fatal(SnapshotSourceError::Denied(denial.clone()).into()),
            _ => Self::Member(error),
        }
    }
}

pub fn not_a_snapshot(_: SnapshotError) -> io::Error {
    io::Error::other("the received data is not a snapshot")
}

/// Calls `copy` for one member after another until it succeeds. `revision` is the result of a linearizable read,
/// and only members that have every write before that read are used. With `None`, any member is used, and the backup is
/// marked as stale.
pub fn copy_from_any<T, E: From<SnapshotSourceError>>(
    access: &Cluster,
    cluster: ClusterId,
    revision: Option<Revision>,
    mut copy: impl FnMut(&SnapshotSource) -> Result<T, CopyError<E>>,
) -> Result<T, E> {
    let mut clock = Clock::default();
    let deadline = clock.now() + access.timeout;
    let mut errors = MemberErrors::default();
    let mut index_min = None;
    loop {
        // The addresses that members advertise may be unreachable from this machine. So they are tried only after a
        // copy from the given endpoints has failed, or half of the timeout has passed.
        let tries_all = !errors.0.is_empty() || deadline.since(clock.now()).times(2) < access.timeout;
        let mut sources = rank_sources(access, cluster, revision, tries_all)?;
        // A write need not raise the revision, so a member that is cut off may have `revision` and still lack writes.
        // Such a member must also have reached the highest index that any member had after the read.
        if let Some(revision) = revision {
            let is_first_poll = index_min.is_none();
            index_min = index_min.or(sources.iter().map(|source| source.report.status.applied).max());
            let has_all_writes = |source: &SnapshotSource| source.has_reached(revision, index_min.unwrap_or_default());
            // A healthy follower is only a moment behind, and is still preferred to the leader.
            if is_first_poll && !sources.first().is_none_or(has_all_writes) {
                wait(RETRY_DELAY);
                continue;
            }
            sources.retain(has_all_writes);
        }
        for source in sources.into_iter().filter(|source| tries_all || !source.is_relayed) {
            match copy(&source) {
                Ok(copied) => return Ok(copied),
                Err(CopyError::Fatal(error)) => return Err(error),
                Err(CopyError::Member(error)) => errors.push(&source.name(), error),
            }
        }
        if tries_all && (errors.0.len() >= FAILED_COPIES_MAX || clock.now() >= deadline) {
            errors.0.dedup_by_key(|(member, error)| format!("{member}: {error}"));
            return Err(E::from(match errors.0.is_empty() {
                true => SnapshotSourceError::NoSource(revision.unwrap_or_default()),
                false => SnapshotSourceError::CopiesFailed(errors),
            }));
        }
        wait(RETRY_DELAY);
    }
}

/// The members that have reached `revision`, best source first. Members that responded directly come before those whose
/// report was relayed. Within each group the leader comes last, and the others are sorted by descending applied index.
fn rank_sources(
    access: &Cluster,
    cluster: ClusterId,
    revision: Option<Revision>,
    tries_all: bool,
) -> Result<Vec<SnapshotSource>, SnapshotSourceError> {
    let to_source = |PolledMember { endpoint, relayed_by: through, response, .. }| {
        Some(SnapshotSource {
            endpoint,
            is_relayed: through.is_some(),
            report: response.ok()?,
            is_stale: revision.is_none(),
        })
    };
    let members = if tries_all { members::query_all(access)? } else { members::query_reachable(access)? };
    let denial = members.iter().find_map(|member| member.error().filter(|error| error.is_denial()));
    if let Some(denial) = denial.filter(|_| members::statuses(&members).next().is_none()) {
        return Err(SnapshotSourceError::Denied(denial.clone()));
    }
    let mut sources: Vec<SnapshotSource> = members.into_iter().filter_map(to_source).collect();
    sources.retain(|source| {
        source.report.status.cluster == Some(cluster) && Some(source.report.status.revision) >= revision
    });
    sources.sort_by_key(|source| {
        (source.is_relayed, source.report.status.role == ReportedRole::Leader, Reverse(source.report.status.applied))
    });
    Ok(sources)
}

#[expect(clippy::disallowed_methods, reason = "this process has nothing else to do")]
fn wait(duration: Nanos) {
    thread::sleep(duration.into());
}
