//! Keeps the files of a member before a peer's snapshot replaces a history that could not be compared with it.
//!
//! The files go to `member/ios.aside.N/`, which has the layout of `member/ios/`. Snapshots and full segments become
//! hard links, so that this is fast. The others are copied while the member runs, so the result looks as after a crash.

use super::{DirectoryError, DirectoryHandle, GENESIS, IDENTITY, LOG, SNAPSHOTS, metadata, parse_file_name};
use iosdb_core::FileId;
use rustix::fs::OFlags;
use std::{io, path::PathBuf};

const PREFIX: &str = "ios.aside.";
const UNFINISHED: &str = "ios.aside.tmp";
/// The number of directories that are kept, if they fit into the budget.
const KEPT_MAX: usize = 4;

/// The place for a member's files that were set aside.
#[derive(Clone, Debug)]
pub(crate) struct AsideStore {
    pub(super) member: DirectoryHandle,
    pub(super) disk: DirectoryHandle,
    /// The disk space for all directories together.
    pub(super) budget_bytes: u64,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum AsideError {
    #[error("they take {bytes} bytes, and the disk budget has {budget_bytes} bytes for them")]
    TooLarge { bytes: u64, budget_bytes: u64 },
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

impl AsideStore {
    /// Sets the current files aside, and returns their directory. Removes the oldest directories to make room. Segments
    /// from `written_segment` on may still change. The identity file must not be written meanwhile.
    pub(crate) fn add(&self, written_segment: u64) -> Result<PathBuf, AsideError> {
        self.member.remove_tree(UNFINISHED)?;
        let bytes = journal_bytes(&self.disk)?;
        if bytes > self.budget_bytes {
            return Err(AsideError::TooLarge { bytes, budget_bytes: self.budget_bytes });
        }
        let names = self.member.names_in(".")?;
        let mut numbers: Vec<u64> = names.iter().filter_map(|name| name.strip_prefix(PREFIX)?.parse().ok()).collect();
        numbers.sort_unstable();
        self.make_room(&numbers, bytes)?;
        let name = format!("{PREFIX}{}", numbers.last().map_or(1, |last| last.saturating_add(1)));
        if let Err(error) = self.fill(written_segment) {
            self.member.remove_tree(UNFINISHED)?;
            return Err(error.into());
        }
        self.member.rename_durably(UNFINISHED, &name)?;
        Ok(self.member.path.join(name))
    }

    /// Removes the oldest of the directories with these `numbers`, until a new one of `new_bytes` fits.
    fn make_room(&self, numbers: &[u64], new_bytes: u64) -> Result<(), DirectoryError> {
        let mut bytes = new_bytes;
        for (newer, number) in (1..).zip(numbers.iter().rev()) {
            let name = format!("{PREFIX}{number}");
            bytes += self.member.child(&name)?.as_ref().map_or(Ok(0), journal_bytes)?;
            if newer >= KEPT_MAX || bytes > self.budget_bytes {
                tracing::warn!(directory = name, "removing files that were set aside earlier, to make room");
                self.member.remove_tree(&name)?;
            }
        }
        Ok(())
    }

    fn fill(&self, written_segment: u64) -> Result<(), DirectoryError> {
        let target = self.member.create_child(UNFINISHED)?;
        let children = [target.create_child(LOG)?, target.create_child(SNAPSHOTS)?];
        for name in [IDENTITY, GENESIS].into_iter().chain(metadata::COPIES) {
            self.keep(&target, name, false)?;
        }
        for file in journal_files(&self.disk)? {
            let may_change = matches!(file, FileId::Segment(number) if number >= written_segment);
            self.keep(&target, &file.to_string(), !may_change)?;
        }
        children.iter().chain([&target]).try_for_each(DirectoryHandle::sync)
    }

    /// Links or copies a file into `target`. Some file systems have no hard links, so the fallback is a copy.
    fn keep(&self, target: &DirectoryHandle, name: &str, may_link: bool) -> Result<(), DirectoryError> {
        self.disk.with_entry("set aside", name, |source| {
            let destination = target.locate(name)?;
            if may_link && source.link(&destination).is_ok() {
                return Ok(());
            }
            let mut original = match source.open(OFlags::RDONLY) {
                // The journal removes the files that it no longer needs at any time.
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                opened => opened?,
            };
            let mut copy = destination.open(OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
            io::copy(&mut original, &mut copy)?;
            copy.sync_all()
        })
    }
}

fn journal_files(disk: &DirectoryHandle) -> Result<Vec<FileId>, DirectoryError> {
    let mut files = Vec::new();
    for directory in [LOG, SNAPSHOTS] {
        files.extend(disk.names_in(directory)?.iter().filter_map(|name| parse_file_name(directory, name)));
    }
    Ok(files)
}

fn journal_bytes(disk: &DirectoryHandle) -> Result<u64, DirectoryError> {
    let stats = journal_files(disk)?.into_iter().filter_map(|file| disk.stat(file).ok());
    Ok(stats.map(|stat| stat.st_size as u64).sum())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Directory,
        disk::{Files, Persistence},
    };
    use bytes::Bytes;
    use iosdb_core::{Configuration, DiskAction, NodeId};
    use std::fs;

    fn formatted() -> (tempfile::TempDir, Directory) {
        let root = tempfile::tempdir().unwrap();
        crate::format(root.path(), NodeId(0), &Configuration::new(Default::default()).unwrap()).unwrap();
        let directory = Directory::open(root.path()).unwrap();
        (root, directory)
    }

    #[test]
    fn files_that_were_set_aside_survive_every_operation_of_the_journal() {
        let (_root, directory) = formatted();
        let files = Files::new(directory.path(), Persistence::Dsync).unwrap();
        let create = |file, text| DiskAction::Create { file, size: 3, head: Bytes::from_static(text) };
        let kept = [FileId::Segment(7), FileId::Segment(8), FileId::Segment(9), FileId::Snapshot(5)];
        for file in kept {
            files.try_perform(&create(file, b"old")).unwrap();
        }
        let aside = directory.aside_store(u64::MAX).add(9).unwrap();
        let new = Bytes::from_static(b"new");
        for action in [
            DiskAction::Reuse { file: FileId::Segment(10), old: kept[0], head: new.clone() },
            DiskAction::Remove { file: kept[1] },
            DiskAction::Write { file: kept[2], writes: vec![(0, new)] },
            create(kept[3], b"new"),
        ] {
            files.try_perform(&action).unwrap();
        }
        for file in kept {
            assert_eq!(fs::read(aside.join(file.to_string())).unwrap(), b"old", "{file}");
        }
        assert_eq!(fs::read(directory.path().join(FileId::Segment(10).to_string())).unwrap(), b"new");
        assert_eq!(fs::read(aside.join(IDENTITY)).unwrap(), fs::read(directory.path().join(IDENTITY)).unwrap());
    }

    #[test]
    fn the_oldest_directories_make_room_within_the_budget() {
        let (root, directory) = formatted();
        fs::write(directory.path().join(FileId::Snapshot(5).to_string()), "state").unwrap();
        let bytes = journal_bytes(directory.directory_handle()).unwrap();
        let kept_after_adding = |budget_bytes| {
            directory.aside_store(budget_bytes).add(0).ok()?;
            let is_kept = |number: &u64| root.path().join(format!("member/{PREFIX}{number}")).exists();
            Some((1..9).filter(is_kept).collect::<Vec<_>>())
        };
        assert_eq!(kept_after_adding(bytes - 1), None);
        assert_eq!(kept_after_adding(2 * bytes), Some(vec![1]));
        assert_eq!(kept_after_adding(2 * bytes), Some(vec![1, 2]));
        assert_eq!(kept_after_adding(2 * bytes), Some(vec![2, 3]));
        (0..2).for_each(|_| drop(kept_after_adding(u64::MAX)));
        assert_eq!(kept_after_adding(u64::MAX), Some(vec![3, 4, 5, 6]));
    }
}
