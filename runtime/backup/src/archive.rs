//! Loads the state of a store from a single backup, from the newest backup in a directory, or from an archive.

use crate::{
    error::{BackupError, Defect, UsageError},
    file::{self, Backup},
    input::{self, Decryption},
    location::Location,
    notice::{Notice, NoticeHandler},
    series::{DIRECTORY_SERIES, SeriesFile, format_date},
    timeline::{covered_period, may_succeed_timeline, timeline_catalogs},
};
use iosdb_core::{
    ClusterId, Configuration, ConfigurationSpec, Nanos, UnixTime,
    service::{Costs, Timed},
};
use iosdb_net::clock::unix_ns;
use iosdb_store::{
    Keys,
    archive::{Catalog, NotRestorable, Object, Period, Plan, Replay, ReplayLimit},
    files::backup::{Head, utc},
};
use std::{collections::BTreeSet, io::Read, path::Path};

/// No valid segment is this large. The limit bounds the memory that reading a corrupted segment takes.
const SEGMENT_BYTES_MAX: u64 = 256 << 20;
/// The maximum size of the history that a replay keeps. Older changes are dropped. Without a limit, one hour of
/// changes to a busy prefix might not fit into memory.
const HISTORY_BYTES_MAX: u64 = 128 << 20;
/// A timestamp is in the future if it is ahead of the local clock by more than this.
const CLOCK_TOLERANCE: Nanos = Nanos::secs(60);

/// A source of past states: a single backup file, or a directory that holds plain backups, an archive, or both.
pub struct Archive {
    pub location: Location,
    /// One catalog for each cluster that `ios backup --follow` has archived here, oldest first.
    pub(crate) timeline_catalogs: Vec<Catalog>,
    /// If set, only the files of this cluster are used.
    selected_cluster: Option<ClusterId>,
    /// The plain backups in the directory, oldest first. A plain backup is one that is not part of an archive.
    pub(crate) backups: Vec<SeriesFile>,
    /// The configuration of the cluster that will use the restored state.
    pub configuration: Configuration,
    decryption: Decryption,
    notify: NoticeHandler,
}

impl Archive {
    pub fn open(
        target: &Path,
        selected_cluster: Option<ClusterId>,
        decryption: Decryption,
        notify: NoticeHandler,
    ) -> Result<Self, BackupError> {
        let location = Location::of(target)?;
        let names = if location.is_directory() { location.list()? } else { Vec::new() };
        let mut timeline_catalogs = timeline_catalogs(&names);
        let mut backups = SeriesFile::all(Path::new(DIRECTORY_SERIES), &names);
        if let Some(selected_cluster) = selected_cluster {
            timeline_catalogs.retain(|timeline| timeline.cluster == selected_cluster);
            backups.retain(|file| file.cluster == Some(selected_cluster));
        }
        if location.is_directory() && timeline_catalogs.is_empty() && backups.is_empty() {
            let no_timeline =
                selected_cluster.map(|selected_cluster| UsageError::NoTimeline(location.to_string(), selected_cluster));
            return Err(no_timeline.unwrap_or(UsageError::EmptyDirectory(location.to_string())).into());
        }
        let spec = ConfigurationSpec { history_bytes: HISTORY_BYTES_MAX, ..ConfigurationSpec::default() };
        let configuration = Configuration::new(spec).expect("the defaults are valid");
        Ok(Self { location, timeline_catalogs, selected_cluster, backups, configuration, decryption, notify })
    }

    pub fn read_backup(&self, file: &Location) -> Result<Backup, BackupError> {
        file::read_store(file, &self.decryption, &self.configuration)
    }

    pub fn read_segment(&self, file: &Location) -> Result<Vec<u8>, BackupError> {
        read_segment(file, input::open(file, &self.decryption)?)
    }

    /// The archived clusters, oldest first. Fails unless each of them could have been restored from the one before it.
    pub fn timeline_catalogs(&self) -> Result<&[Catalog], BackupError> {
        match self.timeline_catalogs.windows(2).find(|pair| !may_succeed_timeline(&pair[0], &pair[1])) {
            Some(pair) => Err(self.location.defect_error(Defect::TwoClusters(pair[0].cluster, pair[1].cluster))),
            None => Ok(&self.timeline_catalogs),
        }
    }

    /// The ids of all clusters that appear in the file names, except for `cluster`.
    pub fn other_clusters(&self, cluster: ClusterId) -> BTreeSet<ClusterId> {
        let archived = self.timeline_catalogs.iter().map(|timeline| timeline.cluster);
        archived.chain(self.backups.iter().filter_map(|file| file.cluster)).filter(|other| *other != cluster).collect()
    }

    /// The state at the revision or time `at`, or the newest state if `at` is `None`.
    pub fn state_at(&self, at: Option<ReplayLimit>) -> Result<Backup, BackupError> {
        let backup = self.load(at)?;
        if let Some(selected_cluster) =
            self.selected_cluster.filter(|selected_cluster| *selected_cluster != backup.head.cluster)
        {
            return Err(UsageError::NoTimeline(self.location.to_string(), selected_cluster).into());
        }
        if let Some(since) = backup.stale_since() {
            (self.notify)(Notice::StaleBackup { file: &backup.file, since });
        }
        Ok(backup)
    }

    fn load(&self, at: Option<ReplayLimit>) -> Result<Backup, BackupError> {
        let timeline_catalogs = self.timeline_catalogs()?;
        let has_begun = |timeline: &&Catalog| {
            let start = timeline.bases.first().copied().unwrap_or_else(|| covered_period(timeline).start);
            at.and_then(|at| self.resolve(timeline, at).ok()).is_none_or(|at| at.reaches(start))
        };
        let Some(catalog) = timeline_catalogs.iter().rfind(has_begun).or(timeline_catalogs.first()) else {
            let backup = self.newest_backup()?.map_or_else(|| self.read_backup(&self.location), Ok)?;
            let revision = backup.head.revision;
            if at.is_some_and(|at| at != ReplayLimit::Revision(revision)) {
                return Err(backup.file.defect_error(Defect::OnlyRevision(revision)));
            }
            return Ok(backup);
        };
        if at.is_none()
            && let Some(backup) = self.newest_backup()?
        {
            return Ok(backup);
        }
        let next = timeline_catalogs.iter().skip_while(|timeline| timeline.cluster != catalog.cluster).nth(1);
        let dir = self.location.to_string();
        let uncovered = |reason| match (reason, next.and_then(|next| next.bases.first())) {
            (NotRestorable::EndsAt(start), Some(&end)) => {
                BackupError::BetweenTimelines { dir, at, gap: Period { start, end } }
            }
            _ => BackupError::Uncovered { dir, at, reason },
        };
        let until = at.map(|at| self.resolve(catalog, at)).transpose()?;
        let backup = self.replay(&catalog.plan(until).map_err(uncovered)?, None)?;
        if catalog.cluster != timeline_catalogs[0].cluster && !self.has_ancestor_of(&backup) {
            return Err(self.location.defect_error(Defect::TwoClusters(timeline_catalogs[0].cluster, catalog.cluster)));
        }
        Ok(backup)
    }

    /// Whether the directory has files of a cluster from which the cluster of `backup` was restored.
    fn has_ancestor_of(&self, backup: &Backup) -> bool {
        let others = self.other_clusters(backup.head.cluster);
        backup.state.service().ancestors().any(|ancestor| others.contains(&ancestor))
    }

    /// Converts a time of day into the steady time of `timeline`. Fails if a wrong clock makes the result doubtful: see
    /// [`Catalog::resolve`].
    pub fn resolve(&self, timeline: &Catalog, at: ReplayLimit) -> Result<ReplayLimit, BackupError> {
        let uncovered = |reason| BackupError::Uncovered { dir: self.location.to_string(), at: Some(at), reason };
        timeline.resolve(at, future_threshold()).map_err(uncovered)
    }

    /// The last plain backup, if it is the newest state in the directory. A later date in the backup's name does not
    /// prove that: it may come from a lagging member or another cluster, and the clock may have been wrong.
    pub(crate) fn newest_backup(&self) -> Result<Option<Backup>, BackupError> {
        let date_at = |time: UnixTime| format_date(&utc(time.0.saturating_mul(1_000_000)));
        let timeline = self.timeline_catalogs()?.last();
        let end = timeline.and_then(Catalog::end);
        let is_newer = |file: &&SeriesFile| {
            let is_archived = file.cluster == timeline.map(|timeline| timeline.cluster);
            end.is_none_or(|end| {
                file.date > date_at(end.wall_clock_time()) || is_archived && file.revision > Some(end.revision)
            })
        };
        let mut candidates = self.backups.iter().rev().filter(is_newer);
        let (SeriesFile { name, date, cluster: named_cluster, .. }, backup) = loop {
            let Some(file) = candidates.next() else { return Ok(None) };
            let backup = self.read_backup(&self.location.join(&file.name))?;
            // A stale backup that is behind another one has a later date only because it was downloaded later.
            if !backup.head.is_stale || self.backup_ahead_of(&backup.head).is_none() {
                break (file, backup);
            }
        };
        let cluster = backup.head.cluster;
        let revision = backup.head.revision;
        if named_cluster.is_some_and(|named_cluster| named_cluster != cluster) {
            return Err(backup.file.defect_error(Defect::Misnamed));
        }
        if let Some(timeline) = timeline.filter(|timeline| timeline.cluster == cluster) {
            if end.is_some() && revision < covered_period(timeline).end.revision {
                (self.notify)(Notice::BackupNotUsed { name, revision });
                return Ok(None);
            }
        } else if let Some(other) = self.other_clusters(cluster).first()
            && (timeline.is_some() || !self.has_ancestor_of(&backup))
        {
            return Err(self.location.defect_error(Defect::TwoClusters(*other, cluster)));
        } else if *date > format_date(&backup.head.time).min(date_at(future_threshold())) {
            return Err(backup.file.defect_error(Defect::Misdated));
        }
        if let Some(ahead) = self.backup_ahead_of(&backup.head) {
            return Err(self.location.join(&ahead.name).defect_error(Defect::AheadOfLast));
        }
        Ok(Some(backup))
    }

    /// The last plain backup of the same cluster that has a higher revision than `head`.
    fn backup_ahead_of(&self, head: &Head) -> Option<&SeriesFile> {
        self.backups.iter().rfind(|file| file.cluster == Some(head.cluster) && file.revision > Some(head.revision))
    }

    /// Reads the plan's base, and applies the plan's segments to it. See [`Replay::begin`] for `history_of`.
    pub fn replay(&self, plan: &Plan, history_of: Option<Keys<'_>>) -> Result<Backup, BackupError> {
        let file = self.location.join(&Object::Base(plan.base).name(plan.cluster));
        let mut backup = self.read_backup(&file)?;
        if history_of.is_some() {
            // Reading the base has set `history_bytes` to the archived cluster's value. Set it back to our value.
            backup.state.service_mut().configure(&self.configuration);
        }
        let replay = Replay::begin(backup.state.service_mut(), plan, history_of);
        let replay = replay.filter(|_| backup.head.cluster == plan.cluster);
        let mut replay = replay.ok_or_else(|| file.defect_error(Defect::Misnamed))?;
        for segment in &plan.segments {
            let file = self.location.join(&Object::Segment(*segment).name(plan.cluster));
            let apply =
                |content: Vec<u8>| replay.apply(*segment, &content).map_err(|_| file.defect_error(Defect::Corrupted));
            self.read_segment(&file)
                .and_then(apply)
                .map_err(|error| BackupError::Segment { error: error.into(), period: *segment })?;
        }
        let time = backup.state.service().wall_clock_time().unwrap_or_default();
        backup.head.revision = backup.state.revision();
        backup.head.time = utc(time.0.saturating_mul(1_000_000));
        Ok(backup)
    }
}

pub(crate) fn read_segment(file: &Location, input: impl Read) -> Result<Vec<u8>, BackupError> {
    let mut content = Vec::new();
    input.take(SEGMENT_BYTES_MAX).read_to_end(&mut content).map_err(file.read_error())?;
    Ok(content)
}

/// The time from which a timestamp counts as being in the future: now, plus the tolerated clock skew.
pub fn future_threshold() -> UnixTime {
    UnixTime::from_nanos(unix_ns()) + CLOCK_TOLERANCE
}
