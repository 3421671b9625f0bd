//! Backup files: naming and pruning a series of backups, and reading a backup while verifying its checksum.

use super::{
    input,
    keys::Identities,
    location::Location,
    target::{Target, Writer},
};
use crate::{
    durable::directory_of,
    exit::{CommandError, Exit},
    output::notice,
};
use iosdb_core::{
    ClusterId, Configuration, ConfigurationDraft, ConfigurationHistory, LeaseId, NodeId,
    service::{Machine, Restorer, Service, Snapshotter},
};
use iosdb_net::clock::unix_ns;
use iosdb_store::{
    Store,
    files::{
        backup::{Checksum, Encoder, FORMAT, HEAD_MAX, Head, other_format},
        export,
    },
};
use std::{
    io::{self, BufRead, BufReader, ErrorKind, Read},
    path::{Path, PathBuf},
};

/// The base name of the backups that are written to a folder. [`dated_path`] adds the date of each backup to this name.
pub const FOLDER_SERIES: &str = "ios.backup";
/// The size of one read, in bytes.
const CHUNK_BYTES: usize = 1 << 18;
/// The length of the date in a file name, such as `20261222T134006Z`.
const DATE_LENGTH: usize = 16;

/// Writes a backup of a state held in memory, rather than of a member's snapshot. The backup records `cluster` and
/// `member` as its origin.
pub fn write(
    target: &Target,
    (cluster, member): (ClusterId, NodeId),
    state: &mut Machine<Store>,
    history: &ConfigurationHistory,
) -> Result<Head, CommandError> {
    let head = Head::new(cluster, member, unix_ns(), state.revision(), state.applied());
    let (mut encoder, head_bytes) = Encoder::begin(&head);
    let mut writer = Writer::open(target, &[])?;
    writer.write(&head_bytes)?;
    let mut snapshotter = Snapshotter::begin(state, history);
    while !snapshotter.is_finished() {
        if let Some(bytes) = snapshotter.block(state, CHUNK_BYTES, |block| encoder.block(block)) {
            writer.write(&bytes.expect("our own snapshot is valid"))?;
        }
    }
    writer.write(&encoder.finish().expect("our own snapshot is valid"))?;
    writer.finish().map(|_| head)
}

pub(super) fn io_error(action: &str, path: &Path) -> impl FnOnce(io::Error) -> CommandError {
    let action = format!("{action} {}", path.display());
    move |error| CommandError::system(&action, error)
}

// ---- Series of backups.

/// The name of a backup in a series: `path` with the date before its extension. `time` is formatted like
/// `2026-12-22T13:40:06Z`, as in [`Head`].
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
pub(super) fn is_in_series(path: &Path, name: &str) -> bool {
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
pub fn delete_oldest(path: &Path, new_backup: &Path, keep: usize) -> Result<(), CommandError> {
    let folder = Location::of(directory_of(path))?;
    let mut names = folder.list()?;
    names.retain(|name| is_in_series(path, name));
    names.sort_unstable();
    let first_later = names.partition_point(|name| Some(name.as_ref()) <= new_backup.file_name());
    if let Some(later) = names.split_off(first_later).last() {
        notice(format_args!("warning: {later} has a later date than the new backup, so it is kept. Check the clock"));
    }
    let surplus = names.len().saturating_sub(keep);
    names[..surplus].iter().try_for_each(|name| folder.join(name).delete())
}

// ---- Reading.

/// A complete backup with a valid checksum.
pub struct Backup {
    pub head: Head,
    /// The uncompressed size of the backup in bytes.
    pub bytes: u64,
    pub state: Machine<Store>,
    /// The configuration of the cluster from which the backup was taken.
    pub configuration: ConfigurationDraft,
}

/// The numbers of keys and leases in a backup. Expired leases and their keys are excluded.
#[derive(Default)]
pub struct Contents {
    pub keys: usize,
    pub leases: usize,
    /// The number of keys that are attached to a lease.
    pub leased_keys: usize,
}

impl Contents {
    pub fn of(state: &Machine<Store>) -> Self {
        let store = state.service();
        let leases: Vec<LeaseId> = store.leases().collect();
        let leased_keys = store.iter().filter(|pair| leases.binary_search(&pair.metadata.lease).is_ok()).count();
        let keys = leased_keys + store.iter().filter(|pair| pair.metadata.lease == LeaseId::NONE).count();
        Self { keys, leases: leases.len(), leased_keys }
    }
}

/// Whether the last bytes are the checksum of all others, as they are in a backup of any format.
fn ends_with_checksum(mut input: impl Read) -> io::Result<bool> {
    const SHA256_BYTES: usize = 32;
    let (mut checksum, mut tail) = (Checksum::default(), Vec::new());
    while input.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut tail)? > 0 {
        checksum.add(tail.drain(..tail.len().saturating_sub(SHA256_BYTES)).as_slice());
    }
    Ok(checksum.end() == tail)
}

/// Reads a backup in a single pass, and restores its state in memory for a cluster that will use `configuration`.
pub fn read(
    file: &Location,
    identities: Option<&Identities>,
    configuration: &Configuration,
) -> Result<Backup, CommandError> {
    let (invalid, damaged, unreadable) =
        (|why| input::invalid(file, why), || input::damaged(file), input::unreadable(file));
    let mut input = BufReader::with_capacity(CHUNK_BYTES, input::open(file, identities)?);
    let mut line = Vec::new();
    input.by_ref().take(HEAD_MAX as u64).read_until(b'\n', &mut line).map_err(unreadable)?;
    if let Some(format) = other_format(&line) {
        // One flipped bit can name another format too.
        if !ends_with_checksum(line.as_slice().chain(input)).map_err(unreadable)? {
            return Err(damaged());
        }
        let why =
            format!("has format {format}, and this version of Ios reads {FORMAT} only. Use the version that wrote it");
        return Err(CommandError { exit: Exit::Usage, ..invalid(&why) });
    }
    let Some(head) = Head::parse(&line) else {
        let is_export = String::from_utf8_lossy(&line).contains(export::FORMAT);
        return Err(invalid(match is_export {
            true => "is an export. Write its keys into a running cluster with `ios import`",
            false => "is not a backup, or its beginning is damaged",
        }));
    };
    let mut checksum = Checksum::default();
    checksum.add(&line);
    let mut service = Store::default();
    service.configure(configuration);
    let mut restorer = Restorer::begin_foreign(Machine::new(service, configuration.session_ttl()));
    let (mut bytes, mut chunk) = (0, vec![0; CHUNK_BYTES]);
    // Each block begins with its length. A length of 0 follows the last block.
    loop {
        let mut length = [0; 4];
        input.read_exact(&mut length).map_err(unreadable)?;
        checksum.add(&length);
        let mut unread_bytes = u32::from_le_bytes(length) as usize;
        bytes += 4 + unread_bytes as u64;
        if unread_bytes == 0 {
            break;
        }
        restorer.feed(&length).map_err(|_| damaged())?;
        while unread_bytes > 0 {
            let chunk = &mut chunk[..unread_bytes.min(CHUNK_BYTES)];
            input.read_exact(chunk).map_err(unreadable)?;
            checksum.add(chunk);
            restorer.feed(chunk).map_err(|_| damaged())?;
            unread_bytes -= chunk.len();
        }
    }
    let (expected, mut trailer) = (checksum.end(), Vec::new());
    input.take(expected.len() as u64 + 1).read_to_end(&mut trailer).map_err(unreadable)?;
    if trailer.len() < expected.len() {
        return Err(unreadable(ErrorKind::UnexpectedEof.into()));
    }
    let source_configuration = restorer.configuration().cloned().ok_or_else(damaged)?;
    let state = restorer.finish_backup(head.index).map_err(|_| damaged())?;
    if trailer != expected || state.revision() != head.revision {
        return Err(damaged());
    }
    Ok(Backup { head, bytes: bytes + (line.len() + trailer.len()) as u64, state, configuration: source_configuration })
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
        delete_oldest(&path, &series[2], 5).unwrap();
        assert!(series.iter().all(|file| file.exists()));
        delete_oldest(&path, &series[2], 2).unwrap();
        assert_eq!(series.each_ref().map(|file| file.exists()), [true, false, true, false]);
        assert!(others.iter().all(|file| file.exists()));
    }
}
