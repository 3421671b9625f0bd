//! Backups on disk: written under another name until they are complete, and read with a check of every byte.

use crate::exit::{Exit, Failure};
use ios_core::{
    configuration::{Configuration, ConfigurationDraft, ConfigurationHistory},
    ids::{ClusterId, LeaseId, NodeId},
    journal::SnapshotSeal,
    message::DurableSnapshot,
    service::{
        Application, Machine, Service,
        snapshot::{Restorer, Snapshotter},
    },
};
use ios_gateway::{
    backup::{Checksum, HEAD_MAX, Head},
    export,
};
use runtime::clock::unix_ns;
use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, ErrorKind, Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

/// Bytes that are read at once.
const PIECE: usize = 1 << 18;
/// Bytes that are written between two syncs. One sync of the whole file would hold up those of a member on this disk.
const STRETCH: usize = 8 << 20;
/// Length of a date in the name of a file, such as `20261222T134006Z`.
const DATE: usize = 16;

/// A backup that is being written. Dropping it before the end removes it.
pub struct Draft<'p> {
    path: &'p Path,
    /// The name until it is complete.
    unfinished: PathBuf,
    file: File,
    checksum: Checksum,
    /// Bytes since the last sync.
    unsynced: usize,
}

impl<'p> Draft<'p> {
    /// Refuses to replace a file that is no backup.
    pub fn create(path: &'p Path) -> Result<Self, Failure> {
        let name = path.file_name().ok_or_else(|| Failure::new(Exit::Usage, "a backup needs the name of a file"))?;
        if path.exists() && head_of(path).is_none() {
            let message = format!("{} exists and is not a backup. Choose another name", path.display());
            return Err(Failure::new(Exit::Usage, message));
        }
        let unfinished = path.with_file_name(format!("{}.{}.part", name.to_string_lossy(), std::process::id()));
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&unfinished);
        let file = file.map_err(failed("make", &unfinished))?;
        Ok(Self { path, unfinished, file, checksum: Checksum::default(), unsynced: 0 })
    }

    pub fn write(&mut self, part: &[u8]) -> Result<(), Failure> {
        self.checksum.add(part);
        self.file.write_all(part).map_err(failed("write", &self.unfinished))?;
        self.unsynced += part.len();
        if self.unsynced >= STRETCH {
            self.unsynced = 0;
            self.file.sync_data().map_err(failed("write", &self.unfinished))?;
            // Nobody reads the file soon, so it need not take the page cache from others.
            #[cfg(target_os = "linux")]
            if let Err(error) = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed) {
                tracing::debug!(%error, "the backup stays in the page cache");
            }
        }
        Ok(())
    }

    /// Completes the file, and gives it its name when all of it is durable.
    pub fn finish(mut self) -> Result<(), Failure> {
        let end = std::mem::take(&mut self.checksum).end();
        let written = self.file.write_all(&end).and_then(|()| self.file.sync_all());
        written.map_err(failed("write", &self.unfinished))?;
        fs::rename(&self.unfinished, self.path).map_err(failed("make", self.path))?;
        let directory = directory_of(self.path);
        File::open(directory).and_then(|directory| directory.sync_all()).map_err(failed("sync", directory))
    }
}

impl Drop for Draft<'_> {
    fn drop(&mut self) {
        match fs::remove_file(&self.unfinished) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::warn!(file = %self.unfinished.display(), %error, "cannot remove an unfinished backup");
            }
            _ => {}
        }
    }
}

/// Writes a backup of a state that is not in a member's snapshot. `origin` is the cluster and one of its members.
pub fn write(
    path: &Path,
    (cluster, member): (ClusterId, NodeId),
    state: &mut Machine<Application>,
    history: &ConfigurationHistory,
) -> Result<Head, Failure> {
    // The first line has the length, so everything is encoded twice.
    let mut length = 0;
    encode(state, history, |block| {
        length += block.len() as u64;
        Ok(())
    })?;
    let (index, state_hash) = (state.applied(), state.state_hash());
    let seal = SnapshotSeal { index, state_hash, block: PIECE as u32, length, checksum: 0 };
    let head = Head::new(cluster, member, unix_ns(), &DurableSnapshot { seal, revision: state.revision() });
    let mut draft = Draft::create(path)?;
    draft.write(head.line().as_bytes())?;
    encode(state, history, |block| draft.write(block))?;
    draft.finish()?;
    Ok(head)
}

fn encode(
    state: &mut Machine<Application>,
    history: &ConfigurationHistory,
    mut take: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut snapshotter = Snapshotter::begin(state, history);
    while !snapshotter.is_over() {
        snapshotter.block(state, PIECE, &mut take).unwrap_or(Ok(()))?;
    }
    Ok(())
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn failed(doing: &str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
    let doing = format!("{doing} {}", path.display());
    move |error| Failure::system(&doing, error)
}

/// Reads the first line of a backup. `None` if the file is not a backup.
fn head_of(path: &Path) -> Option<Head> {
    let mut line = Vec::new();
    BufReader::new(File::open(path).ok()?).take(HEAD_MAX as u64).read_until(b'\n', &mut line).ok()?;
    Head::parse(&line)
}

// ---- Series of backups.

/// The name of a backup in a series: `path` with the date before its extension. `time` is that of [`Head`].
pub fn dated(path: &Path, time: &str) -> PathBuf {
    let date: String = time.chars().filter(|letter| !matches!(letter, '-' | ':')).collect();
    let (stem, end) = name_parts(path);
    path.with_file_name(format!("{stem}-{date}{end}"))
}

/// The stem of a file's name, and its extension with the dot. In a series, the date is between them.
fn name_parts(path: &Path) -> (String, String) {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let end = path.extension().map_or(String::new(), |extension| format!(".{}", extension.to_string_lossy()));
    (stem, end)
}

/// Deletes the oldest backups of a series, so that `keep` are left.
pub fn delete_oldest(path: &Path, keep: usize) -> Result<(), Failure> {
    let directory = directory_of(path);
    let (stem, end) = name_parts(path);
    let is_of_series = |name: &str| {
        let date = name.strip_prefix(&format!("{stem}-")).and_then(|rest| rest.strip_suffix(&end));
        date.is_some_and(|date| {
            let is_date = |(place, letter): (usize, char)| match place {
                8 => letter == 'T',
                15 => letter == 'Z',
                _ => letter.is_ascii_digit(),
            };
            date.len() == DATE && date.chars().enumerate().all(is_date)
        })
    };
    let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = entries.map_err(failed("read", directory))?;
    let mut names: Vec<String> = entries
        .into_iter()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|n| is_of_series(n))
        .collect();
    names.sort_unstable();
    let surplus = names.len().saturating_sub(keep);
    names[..surplus].iter().try_for_each(|name| {
        let old = directory.join(name);
        fs::remove_file(&old).map_err(failed("delete", &old))
    })
}

// ---- Reading.

/// A whole and undamaged backup.
pub struct Backup {
    pub head: Head,
    pub state: Machine<Application>,
    /// The configuration of the cluster that it comes from.
    pub configuration: ConfigurationDraft,
}

/// What the store in a backup holds. Leases that were over do not count, nor do their keys.
#[derive(Default)]
pub struct Contents {
    pub keys: usize,
    pub leases: usize,
    /// Those of the keys that have a lease.
    pub leased_keys: usize,
}

impl Contents {
    pub fn of(state: &Machine<Application>) -> Self {
        let Application::Store(store) = state.service() else { return Self::default() };
        let leases: Vec<LeaseId> = store.leases().collect();
        let leased_keys = store.iter().filter(|pair| leases.binary_search(&pair.marks.lease).is_ok()).count();
        let keys = leased_keys + store.iter().filter(|pair| pair.marks.lease == LeaseId::NONE).count();
        Self { keys, leases: leases.len(), leased_keys }
    }
}

/// Reads a backup, and restores its state in memory for a cluster with this configuration.
pub fn read(path: &Path, configuration: &Configuration) -> Result<Backup, Failure> {
    let wrong = |why: &str| Failure::new(Exit::NotDone, format!("{} {why}", path.display()));
    let cut_off = || wrong("is cut off: its end is missing");
    let damaged = || wrong("is damaged: its content does not fit its checksum");
    let unreadable = |error| failed("read", path)(error);
    let mut input = BufReader::new(File::open(path).map_err(unreadable)?);
    let mut line = Vec::new();
    input.by_ref().take(HEAD_MAX as u64).read_until(b'\n', &mut line).map_err(unreadable)?;
    let Some(head) = Head::parse(&line) else {
        let is_export = String::from_utf8_lossy(&line).contains(export::FORMAT);
        return Err(wrong(match is_export {
            true => "is an export. Write its keys into a running cluster with `ios import`",
            false => "is not a backup, or its beginning is damaged",
        }));
    };
    let mut checksum = Checksum::default();
    checksum.add(&line);
    let mut service = Application::Store(Default::default());
    service.configure(configuration);
    let mut restorer = Restorer::begin_foreign(Machine::new(service, configuration.session_ttl()));
    let (mut left, mut piece) = (head.bytes, vec![0; PIECE]);
    while left > 0 {
        let most = left.min(PIECE as u64) as usize;
        let read = match input.read(&mut piece[..most]) {
            Ok(0) => return Err(cut_off()),
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            read => read.map_err(unreadable)?,
        };
        checksum.add(&piece[..read]);
        restorer.take(&piece[..read]).map_err(|_| damaged())?;
        left -= read as u64;
    }
    let (expected, mut end) = (checksum.end(), Vec::new());
    input.take(expected.len() as u64 + 1).read_to_end(&mut end).map_err(unreadable)?;
    if end.len() < expected.len() {
        return Err(cut_off());
    }
    let configuration = restorer.configuration().cloned().ok_or_else(damaged)?;
    let (state, _) = restorer.finish(head.index, head.state_hash).map_err(|_| damaged())?;
    if end != expected || state.revision() != head.revision {
        return Err(damaged());
    }
    Ok(Backup { head, state, configuration })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_backups_of_a_series_are_deleted() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("all.ios");
        let times = ["2026-12-22T13:40:06Z", "2026-12-22T13:40:05Z", "2027-01-01T00:00:00Z", "2026-02-22T13:40:06Z"];
        let series = times.map(|time| dated(&path, time));
        assert_eq!(series[0].file_name().unwrap(), "all-20261222T134006Z.ios");
        let others = ["all.ios", "all-20251222T134006Z.io", "all-20251222T13400Z.ios", "x-20251222T134006Z.ios"];
        let others = others.map(|name| root.path().join(name));
        series.iter().chain(&others).for_each(|file| fs::write(file, b"").unwrap());
        delete_oldest(&path, 5).unwrap();
        assert!(series.iter().all(|file| file.exists()));
        delete_oldest(&path, 2).unwrap();
        assert_eq!(series.each_ref().map(|file| file.exists()), [true, false, true, false]);
        assert!(others.iter().all(|file| file.exists()));
    }

    #[test]
    fn a_file_that_is_no_backup_is_not_replaced_and_an_unfinished_one_leaves_nothing() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("thesis.tex");
        fs::write(&path, b"precious").unwrap();
        assert!(Draft::create(&path).err().unwrap().message.contains("is not a backup"));
        let path = root.path().join("all.ios");
        let mut draft = Draft::create(&path).unwrap();
        draft.write(b"half of it").unwrap();
        assert!(!path.exists());
        drop(draft);
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
    }
}
