//! Loads the state of a store from a single backup, from the newest backup in a folder, or from an archive.

use crate::{
    error::{BackupError, Defect, Mistake},
    file::{self, Backup},
    input::{self, Decryption},
    location::Location,
    notice::{Notice, Notify},
    series::{Dated, FOLDER_SERIES, date_of},
};
use iosdb_core::{Configuration, ConfigurationDraft, UnixTime, message::Host, service::Service};
use iosdb_net::clock::unix_ns;
use iosdb_store::{
    Keys,
    archive::{Catalog, Object, Period, Plan, Replay, Until},
    files::backup::utc,
};
use std::{io::Read, path::Path};

/// No valid segment is this large. The limit bounds the memory that reading a damaged segment takes.
const SEGMENT_BYTES_MAX: u64 = 256 << 20;
/// The maximum size of the history that a replay keeps. Older changes are dropped. Without a limit, one hour of
/// changes to a busy prefix might not fit into memory.
const HISTORY_BYTES_MAX: u64 = 128 << 20;

/// The catalog of the archive's files (bases and segments) among `names`; `None` if there is no such file.
pub fn catalog_of(folder: &Location, names: &[String]) -> Result<Option<Catalog>, BackupError> {
    let objects: Vec<_> = names.iter().filter_map(|name| Object::parse(name)).collect();
    let Some(&(cluster, _)) = objects.first() else { return Ok(None) };
    if let Some((other, _)) = objects.iter().find(|(other, _)| *other != cluster) {
        return Err(folder.defective(Defect::TwoClusters(cluster, *other)));
    }
    Ok(Some(Catalog::new(cluster, objects.into_iter().map(|(_, object)| object))))
}

/// A source of past states: a single backup file, or a folder that holds plain backups, an archive, or both.
pub struct Archive {
    pub location: Location,
    /// `None` if `ios backup --follow` has not written here.
    pub catalog: Option<Catalog>,
    /// The plain backups in the folder, oldest first. A plain backup is one that is not part of an archive.
    pub(crate) backups: Vec<Dated>,
    /// The configuration of the cluster that will use the restored state.
    pub configuration: Configuration,
    decryption: Decryption,
    notify: Notify,
}

impl Archive {
    pub fn open(target: &Path, decryption: Decryption, notify: Notify) -> Result<Self, BackupError> {
        let location = Location::of(target)?;
        let names = if location.is_folder() { location.list()? } else { Vec::new() };
        let catalog = catalog_of(&location, &names)?;
        let backups = Dated::all(Path::new(FOLDER_SERIES), &names);
        if location.is_folder() && catalog.is_none() && backups.is_empty() {
            return Err(Mistake::EmptyFolder(location.to_string()).into());
        }
        let draft = ConfigurationDraft { history_bytes: HISTORY_BYTES_MAX, ..ConfigurationDraft::default() };
        let configuration = Configuration::new(draft).expect("the defaults are valid");
        Ok(Self { location, catalog, backups, configuration, decryption, notify })
    }

    pub fn read_backup(&self, file: &Location) -> Result<Backup, BackupError> {
        file::read(file, &self.decryption, &self.configuration)
    }

    pub fn read_segment(&self, file: &Location) -> Result<Vec<u8>, BackupError> {
        read_segment(file, input::open(file, &self.decryption)?)
    }

    /// The state at the moment `at`, or the newest state if `at` is `None`.
    pub fn state_at(&self, at: Option<Until>) -> Result<Backup, BackupError> {
        if let Some(catalog) = &self.catalog {
            if at.is_none()
                && let Some(backup) = self.backup_after(catalog)?
            {
                return Ok(backup);
            }
            let uncovered = |why| BackupError::Uncovered { folder: self.location.to_string(), at, why };
            let plan = catalog.plan(at).map_err(uncovered)?;
            // A change with a timestamp in the future comes from a wrong clock, and may really be older than the
            // requested time. So a request for a time is refused if the plan's last segment ends with such a change.
            if let (Until::Time(time), Some(Period { start, end })) = (plan.until, plan.segments.last())
                && (time..end.time).contains(&future())
            {
                return Err(self.location.defective(Defect::FutureTimestamps(start.revision)));
            }
            return self.replay(&plan, None);
        }
        let file = self.backups.last().map_or(self.location.clone(), |file| self.location.join(&file.name));
        let backup = self.read_backup(&file)?;
        let revision = backup.head.revision;
        if at.is_some_and(|at| at != Until::Revision(revision)) {
            return Err(file.defective(Defect::OnlyRevision(revision)));
        }
        Ok(backup)
    }

    /// The last plain backup, if it is newer than the end of the archive. A later date in the backup's name does not
    /// prove that, because the backup may come from a lagging member, or the clock may have been wrong. So the
    /// revisions are compared too.
    fn backup_after(&self, catalog: &Catalog) -> Result<Option<Backup>, BackupError> {
        let time = catalog.end().map_or(0, |end| end.time.0.saturating_mul(1_000_000));
        let date = date_of(&utc(time));
        let Some(Dated { name, .. }) = self.backups.last().filter(|file| file.date > date) else { return Ok(None) };
        let backup = self.read_backup(&self.location.join(name))?;
        let archive_end = catalog.end().map(|end| catalog.segments.last().map_or(end, |segment| end.max(segment.end)));
        if archive_end.is_some_and(|end| backup.head.revision < end.revision) {
            let revision = backup.head.revision;
            (self.notify)(Notice::BackupNotUsed { name, revision });
            return Ok(None);
        }
        Ok(Some(backup))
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
        let mut replay = replay.ok_or_else(|| file.defective(Defect::Misnamed))?;
        for segment in &plan.segments {
            let file = self.location.join(&Object::Segment(*segment).name(plan.cluster));
            let apply =
                |content: Vec<u8>| replay.apply(*segment, &content).map_err(|_| file.defective(Defect::Damaged));
            self.read_segment(&file)
                .and_then(apply)
                .map_err(|error| BackupError::Segment { error: error.into(), period: *segment })?;
        }
        let time = backup.state.service().time_of_day().unwrap_or_default();
        (backup.head.revision, backup.head.time) = (backup.state.revision(), utc(time.0.saturating_mul(1_000_000)));
        Ok(backup)
    }
}

pub(crate) fn read_segment(file: &Location, input: impl Read) -> Result<Vec<u8>, BackupError> {
    let mut content = Vec::new();
    input.take(SEGMENT_BYTES_MAX).read_to_end(&mut content).map_err(file.unreadable())?;
    Ok(content)
}

/// The time from which a timestamp counts as being in the future: now, plus the tolerated clock skew.
pub fn future() -> UnixTime {
    UnixTime::from_nanos(unix_ns() + Host::CLOCK_TOLERANCE.0)
}
