//! Names and prunes a series of backups.

use crate::{
    durable::directory_of,
    error::{BackupError, io_error},
    location::Location,
    notice::Notice,
};
use iosdb_core::{ClusterId, Revision};
use iosdb_store::{archive::Verdict, files::backup::Head};
use std::{
    collections::BTreeSet,
    io::ErrorKind,
    path::{Path, PathBuf},
};

/// The base name of the backups that are written to a directory. [`dated_path`] adds the date of each backup to this
/// name.
pub const DIRECTORY_SERIES: &str = "ios.backup";
/// The length of the date in a file name, such as `20261222T134006Z`.
const DATE_LENGTH: usize = 16;

/// The name of a backup in a series: `path` with the date, the cluster and the revision before its extension. They are
/// part of the name so that a listing is enough to choose a backup.
pub fn dated_path(path: &Path, time: &str, cluster: ClusterId, revision: Revision) -> PathBuf {
    let (stem, suffix) = name_parts(path);
    path.with_file_name(format!("{stem}-{}-{cluster}-{revision}{suffix}", format_date(time)))
}

/// The date for a file name. `time` is formatted like `2026-12-22T13:40:06Z`, as in the header of a backup.
pub fn format_date(time: &str) -> String {
    time.replace(['-', ':'], "")
}

/// Parses the id of a cluster, as it appears in the names of files.
pub fn parse_cluster(text: &str) -> Option<ClusterId> {
    u128::from_str_radix(text, 16).ok().map(ClusterId).filter(|cluster| cluster.to_string() == text)
}

/// Splits a file name into its stem and its extension, including the dot. In a series, the date goes between the two.
fn name_parts(path: &Path) -> (String, String) {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let suffix = path.extension().map_or(String::new(), |extension| format!(".{}", extension.to_string_lossy()));
    (stem, suffix)
}

/// A file of a series.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct SeriesFile {
    pub date: String,
    /// `None` if the file was named by hand, without the cluster.
    pub cluster: Option<ClusterId>,
    pub revision: Option<Revision>,
    pub name: String,
}

impl SeriesFile {
    /// The inverse of [`dated_path`].
    pub fn parse(path: &Path, name: &str) -> Option<Self> {
        let (stem, suffix) = name_parts(path);
        let (date, rest) =
            name.strip_prefix(&format!("{stem}-"))?.strip_suffix(&suffix)?.split_at_checked(DATE_LENGTH)?;
        let (cluster, revision) = match rest.split('-').collect::<Vec<_>>()[..] {
            [""] => (None, None),
            ["", cluster] => (Some(parse_cluster(cluster)?), None),
            ["", cluster, revision] => (Some(parse_cluster(cluster)?), Some(Revision(revision.parse().ok()?))),
            _ => return None,
        };
        let fits_format = |(position, letter): (usize, char)| match position {
            8 => letter == 'T',
            15 => letter == 'Z',
            _ => letter.is_ascii_digit(),
        };
        date.chars().enumerate().all(fits_format).then(|| Self {
            date: date.into(),
            cluster,
            revision,
            name: name.into(),
        })
    }

    fn is_ahead_of(&self, other: &Self) -> bool {
        other.revision.is_some() && self.revision > other.revision
    }

    /// The files of the series among `names`, oldest first.
    pub fn all(path: &Path, names: &[String]) -> Vec<Self> {
        let mut files: Vec<_> = names.iter().filter_map(|name| Self::parse(path, name)).collect();
        files.sort_unstable();
        files
    }
}

/// How pruning reads the files of a series.
pub struct Storage<'a> {
    /// Returns `None` for a file that does not reveal its header.
    pub read_head: &'a dyn Fn(&Location) -> Result<Option<Head>, BackupError>,
    pub verify: &'a dyn Fn(&Location) -> Result<Verdict, BackupError>,
}

/// Deletes the oldest backups of a series, so that `keep` remain that pass verification. The caller has verified
/// `new_backup`, whose header is `new_head`. Only files of the same cluster are considered. Files with a later date are
/// neither counted nor deleted: a wrong clock must not make the new backup look like the oldest.
///
/// If the revision falls from one backup to the next, as after a rollback of the volumes, neither of the two is counted
/// or deleted. The first has changes that no later backup has, and the second lets later runs detect the fall again.
///
/// Stale backups are counted separately, so they displace only each other.
pub fn delete_oldest(
    path: &Path,
    (new_backup, new_head): (&Path, &Head),
    keep: usize,
    storage: &Storage<'_>,
    notify: &dyn Fn(Notice<'_>),
) -> Result<(), BackupError> {
    let dir = Location::of(directory_of(path))?;
    let cluster = new_head.cluster;
    let mut files = SeriesFile::all(path, &dir.list()?);
    let mut stale_names = BTreeSet::new();
    let mut unreadable_names = BTreeSet::new();
    // A file may have been named by hand, so its header takes precedence over its name.
    for file in files.iter_mut().filter(|file| file.cluster == Some(cluster)) {
        match (storage.read_head)(&dir.join(&file.name)) {
            Ok(Some(head)) => {
                file.cluster = Some(head.cluster);
                file.revision = Some(head.revision);
                if head.is_stale {
                    stale_names.insert(file.name.clone());
                }
            }
            Ok(None) => {}
            Err(_) => _ = unreadable_names.insert(file.name.clone()),
        }
    }
    let (mut files, foreign): (Vec<_>, _) = files.into_iter().partition(|file| file.cluster == Some(cluster));
    if !foreign.is_empty() {
        notify(Notice::ForeignFilesKept { dir: &dir, cluster });
    }
    let new_position = files.iter().position(|file| Some(file.name.as_ref()) == new_backup.file_name());
    let new_position = new_position.ok_or_else(|| io_error("list", new_backup)(ErrorKind::NotFound.into()))?;
    if let Some(later) = files.drain(new_position + 1..).next_back() {
        notify(Notice::LaterBackupKept { name: &later.name });
    }
    let rollbacks: Vec<_> = files.windows(2).filter(|pair| pair[0].is_ahead_of(&pair[1])).collect();
    rollbacks.iter().for_each(|pair| notify(Notice::NewerBackupKept { name: &pair[0].name }));
    let is_protected =
        |file: &SeriesFile| file.is_ahead_of(&files[new_position]) || rollbacks.iter().any(|pair| pair.contains(file));
    let mut fresh_count = usize::from(!new_head.is_stale);
    let mut stale_count = usize::from(new_head.is_stale);
    let mut obsolete = Vec::new();
    for file in files[..new_position].iter().rev().filter(|file| !is_protected(file)) {
        let is_stale = stale_names.contains(&file.name);
        let location = dir.join(&file.name);
        if fresh_count >= keep || is_stale && stale_count >= keep {
            obsolete.push(location);
        } else if is_stale || !new_head.is_stale {
            let count = if is_stale { &mut stale_count } else { &mut fresh_count };
            match (storage.verify)(&location) {
                // A file whose header could not be read may be stale.
                Ok(verdict) => {
                    *count += usize::from(verdict != Verdict::Lost && !unreadable_names.contains(&file.name))
                }
                // The error does not fail the run, because a failed run is retried soon, and the new files of the
                // retries would push out the whole series.
                Err(error) => notify(Notice::FileLost { error }),
            }
        }
    }
    obsolete.iter().rev().try_for_each(Location::delete)
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::{Index, NodeId};
    use std::fs;

    /// Prunes the series `path` of the cluster 7, whose files do not reveal their headers.
    fn prune(path: &Path, new_backup: &Path, keep: usize, verify: &dyn Fn(&Location) -> Result<Verdict, BackupError>) {
        let head = Head::new(ClusterId(7), NodeId(0), 0, Revision(0), Index(0));
        delete_oldest(path, (new_backup, &head), keep, &Storage { read_head: &|_| Ok(None), verify }, &|_| ()).unwrap();
    }

    #[test]
    fn the_last_backup_before_a_rollback_is_never_deleted() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("all.ios");
        let series = [(1, 8), (2, 10), (3, 9), (4, 11), (5, 12)].map(|(day, revision)| {
            let file = dated_path(&path, &format!("2027-01-0{day}T00:00:00Z"), ClusterId(7), Revision(revision));
            fs::write(&file, b"").unwrap();
            prune(&path, &file, 1, &|_| Ok(Verdict::Intact));
            file
        });
        assert_eq!(series.map(|file| file.exists()), [false, true, true, false, true]);
    }

    #[test]
    fn only_the_oldest_backups_of_a_series_are_deleted() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("all.ios");
        let times = ["2026-12-22T13:40:06Z", "2026-12-22T13:40:05Z", "2027-01-01T00:00:00Z", "2026-02-22T13:40:06Z"];
        let series = times.map(|time| dated_path(&path, time, ClusterId(7), Revision(5)));
        assert_eq!(series[0].file_name().unwrap(), "all-20261222T134006Z-00000000000000000000000000000007-5.ios");
        let others = ["all.ios", "all-20251222T134006Z.io", "all-20251222T13400Z.ios", "x-20251222T134006Z.ios"];
        let mut others = others.map(|name| root.path().join(name)).to_vec();
        others.extend([
            dated_path(&path, times[3], ClusterId(8), Revision(5)),
            root.path().join("all-20251222T134006Z.ios"),
        ]);
        series.iter().chain(&others).for_each(|file| fs::write(file, b"").unwrap());
        prune(&path, &series[2], 2, &|_| Ok(Verdict::Lost));
        let unreadable = |file: &Location| Err(file.read_error()(ErrorKind::PermissionDenied.into()));
        prune(&path, &series[2], 2, &unreadable);
        prune(&path, &series[2], 5, &|_| Ok(Verdict::Intact));
        assert!(series.iter().all(|file| file.exists()));
        prune(&path, &series[2], 2, &|_| Ok(Verdict::Intact));
        assert_eq!(series.each_ref().map(|file| file.exists()), [true, false, true, false]);
        assert!(others.iter().all(|file| file.exists()));
    }
}
