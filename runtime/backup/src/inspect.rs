//! Reads every byte of a directory of backups or an archive, and finds the corrupted files.

use crate::{
    Archive,
    error::{BackupError, Defect},
    file::{Backup, BackupCounts},
    series::SeriesFile,
};
use iosdb_core::{ClusterId, UnixTime};
use iosdb_store::{
    archive::{Catalog, Object, Plan, Replay, ReplayLimit},
    files::backup::Head,
};
use std::collections::BTreeSet;

/// The result of [`Archive::inspect`].
pub struct Inspection {
    /// The intact backups that are not part of the archive, oldest first.
    pub backups: Vec<PlainBackup>,
    /// For each archived cluster, oldest first: all its objects, and the intact ones.
    pub timeline_catalogs: Vec<(Catalog, Catalog)>,
    pub corruption: Vec<BackupError>,
}

pub struct PlainBackup {
    pub name: String,
    pub head: Head,
    pub keys: usize,
    /// If the backup is stale: the time after which writes may be missing.
    pub stale_since: Option<UnixTime>,
}

impl Archive {
    /// Checks all files of the directory. Corruption is reported in the result, and does not make the call fail.
    pub fn inspect(&self) -> Result<Inspection, BackupError> {
        let mut corruption = CorruptionLog::default();
        let mut backups = Vec::new();
        for SeriesFile { name, .. } in &self.backups {
            if let Some(backup) = corruption.check(self.read_backup(&self.location.join(name)))? {
                let stale_since = backup.stale_since();
                let Backup { head, state, .. } = backup;
                backups.push(PlainBackup {
                    name: name.clone(),
                    head,
                    keys: BackupCounts::of(&state).keys,
                    stale_since,
                });
            }
        }
        let mut timeline_catalogs = Vec::new();
        for catalog in &self.timeline_catalogs {
            timeline_catalogs.push((catalog.clone(), intact_objects(self, catalog, &mut corruption)?));
        }
        if timeline_catalogs.last().is_some_and(|(_, intact)| intact.restorable_periods().is_empty()) {
            corruption.0.push(self.location.defect_error(Defect::NoBase));
        }
        // A restore also rejects intact files that do not belong together, so that is checked as well.
        if corruption.0.is_empty() {
            let is_readable = self.timeline_catalogs.last().is_some_and(|last| last.plan(None).is_ok());
            corruption.check(match self.timeline_catalogs.len() > 1 && is_readable {
                true => self.state_at(None).map(drop),
                false => self.newest_backup().map(drop),
            })?;
        }
        Ok(Inspection { backups, timeline_catalogs, corruption: corruption.0 })
    }
}

/// Collects the errors about corrupted files.
#[derive(Default)]
struct CorruptionLog(Vec<BackupError>);

impl CorruptionLog {
    /// If `result` reports a corrupted file, records it and returns `None`. Passes on every other error, such as a
    /// wrong key or a broken connection.
    fn check<T>(&mut self, result: Result<T, BackupError>) -> Result<Option<T>, BackupError> {
        match result {
            Err(error @ (BackupError::Defective { .. } | BackupError::Database { .. })) => {
                self.0.push(error);
                Ok(None)
            }
            other => other.map(Some),
        }
    }
}

fn verify(archive: &Archive, cluster: ClusterId, object: Object) -> Result<(), BackupError> {
    match object {
        Object::Base(base) => {
            let plan = Plan { cluster, base, segments: Vec::new(), until: ReplayLimit::Revision(base.revision) };
            archive.replay(&plan, None).map(drop)
        }
        Object::Segment(segment) => {
            let file = archive.location.join(&object.name(cluster));
            Replay::verify(cluster, segment, &archive.read_segment(&file)?)
                .map(drop)
                .map_err(|_| file.defect_error(Defect::Corrupted))
        }
    }
}

/// Returns a catalog of the archive's intact objects, that is, its bases and segments. `ios backup --follow` may delete
/// an old object before this function reads it. That is not an error; the object is left out.
fn intact_objects(
    archive: &Archive,
    catalog: &Catalog,
    corruption: &mut CorruptionLog,
) -> Result<Catalog, BackupError> {
    let bases = catalog.bases.iter().copied();
    let segments = catalog.segments.iter().copied();
    let mut unread: BTreeSet<_> = bases.map(Object::Base).chain(segments.map(Object::Segment)).collect();
    let mut intact = Vec::new();
    while let Some(object) = unread.pop_first() {
        match corruption.check(verify(archive, catalog.cluster, object)) {
            Ok(verified) => intact.extend(verified.map(|()| object)),
            Err(error) => {
                let names = archive.location.list()?;
                let still_present: BTreeSet<_> = names.iter().filter_map(|name| Some(Object::parse(name)?.1)).collect();
                if still_present.contains(&object) {
                    return Err(error);
                }
                unread.retain(|object| still_present.contains(object));
                intact.retain(|object| still_present.contains(object));
            }
        }
    }
    Ok(Catalog::new(catalog.cluster, intact))
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::Revision;
    use iosdb_store::archive::Point;
    use std::{fs, sync::Arc};

    #[test]
    fn an_object_that_is_pruned_meanwhile_is_neither_an_error_nor_corruption() {
        let root = tempfile::tempdir().unwrap();
        let mut corruption = CorruptionLog::default();
        let [pruned, corrupted] = [1, 2].map(|position| {
            let name =
                Object::Base(Point { position, time: UnixTime(1), revision: Revision(1), shift: 0 }).name(ClusterId(7));
            fs::write(root.path().join(&name), b"").unwrap();
            name
        });
        let archive = Archive::open(root.path(), None, Default::default(), Arc::new(|_| ())).unwrap();
        fs::remove_file(root.path().join(pruned)).unwrap();
        intact_objects(&archive, &archive.timeline_catalogs[0], &mut corruption).unwrap();
        assert!(matches!(&corruption.0[..], [error] if error.to_string().contains(&corrupted)), "{:?}", corruption.0);
    }
}
