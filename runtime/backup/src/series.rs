//! Names and prunes a series of backups.

use crate::{durable::directory_of, error::BackupError, location::Location, notice::Notice};
use std::path::{Path, PathBuf};

/// The base name of the backups that are written to a folder. [`dated_path`] adds the date of each backup to this name.
pub const FOLDER_SERIES: &str = "ios.backup";
/// The length of the date in a file name, such as `20261222T134006Z`.
const DATE_LENGTH: usize = 16;

/// The name of a backup in a series: `path` with the date before its extension. `time` is formatted like
/// `2026-12-22T13:40:06Z`, as in the head of a backup.
pub fn dated_path(path: &Path, time: &str) -> PathBuf {
    let date: String = time.chars().filter(|letter| !matches!(letter, '-' | ':')).collect();
    let (stem, suffix) = name_parts(path);
    path.with_file_name(format!("{stem}-{date}{suffix}"))
}

/// Splits a file name into its stem and its extension, including the dot. In a series, the date goes between the two.
fn name_parts(path: &Path) -> (String, String) {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let suffix = path.extension().map_or(String::new(), |extension| format!(".{}", extension.to_string_lossy()));
    (stem, suffix)
}

/// Whether `name` has the form that [`dated_path`] gives to the file name of `path`.
pub(crate) fn is_in_series(path: &Path, name: &str) -> bool {
    let (stem, suffix) = name_parts(path);
    let date = name.strip_prefix(&format!("{stem}-")).and_then(|rest| rest.strip_suffix(&suffix));
    date.is_some_and(|date| {
        let fits_format = |(position, letter): (usize, char)| match position {
            8 => letter == 'T',
            15 => letter == 'Z',
            _ => letter.is_ascii_digit(),
        };
        date.len() == DATE_LENGTH && date.chars().enumerate().all(fits_format)
    })
}

/// Deletes the oldest backups of a series, so that `keep` remain, including `new_backup`. Files with a later date than
/// `new_backup` are neither counted nor deleted: a wrong clock must not make the new backup look like the oldest.
pub fn delete_oldest(
    path: &Path,
    new_backup: &Path,
    keep: usize,
    notify: &dyn Fn(Notice<'_>),
) -> Result<(), BackupError> {
    let folder = Location::of(directory_of(path))?;
    let mut names = folder.list()?;
    names.retain(|name| is_in_series(path, name));
    names.sort_unstable();
    let first_later = names.partition_point(|name| Some(name.as_ref()) <= new_backup.file_name());
    if let Some(later) = names.split_off(first_later).last() {
        notify(Notice::LaterBackupKept { name: later });
    }
    let surplus = names.len().saturating_sub(keep);
    names[..surplus].iter().try_for_each(|name| folder.join(name).delete())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_the_oldest_backups_of_a_series_are_deleted() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("all.ios");
        let times = ["2026-12-22T13:40:06Z", "2026-12-22T13:40:05Z", "2027-01-01T00:00:00Z", "2026-02-22T13:40:06Z"];
        let series = times.map(|time| dated_path(&path, time));
        assert_eq!(series[0].file_name().unwrap(), "all-20261222T134006Z.ios");
        let others = ["all.ios", "all-20251222T134006Z.io", "all-20251222T13400Z.ios", "x-20251222T134006Z.ios"];
        let others = others.map(|name| root.path().join(name));
        series.iter().chain(&others).for_each(|file| fs::write(file, b"").unwrap());
        delete_oldest(&path, &series[2], 5, &|_| ()).unwrap();
        assert!(series.iter().all(|file| file.exists()));
        delete_oldest(&path, &series[2], 2, &|_| ()).unwrap();
        assert_eq!(series.each_ref().map(|file| file.exists()), [true, false, true, false]);
        assert!(others.iter().all(|file| file.exists()));
    }
}
