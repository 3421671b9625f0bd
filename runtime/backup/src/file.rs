//! Writes a backup file, and reads one while verifying its checksum.

use crate::{
    error::{BackupError, Defect, UsageError},
    etcd,
    input::{self, Decryption},
    location::Location,
    notice::Notice,
    target::{Checksums, Target},
};
use iosdb_admin::backup::{self, ReadError, RestoredBackup, ends_with_checksum};
use iosdb_core::{
    ClusterId, Configuration, ConfigurationHistory, ConfigurationSpec, LeaseId, NodeId, UnixTime,
    service::{Costs, Machine, Service, Snapshotter, Timed},
};
use iosdb_gateway::database::{EtcdProgress, MAGIC_END, State, is_database};
use iosdb_net::clock::unix_ns;
use iosdb_store::{
    Store,
    files::{
        backup::{Encoder, HEAD_MAX, Head},
        export,
    },
};
use std::io::{BufRead, BufReader, Read};

/// The size of a block, in bytes.
const CHUNK_BYTES: usize = 1 << 18;

/// The header for a backup of `state`, with `cluster` and `member` as its origin, and `time` as its date. Without
/// `time`, the current time is used.
pub fn head_of_state((cluster, member): (ClusterId, NodeId), time: Option<UnixTime>, state: &Machine<Store>) -> Head {
    // The date is capped at the current time, because the clocks of the old cluster may have been ahead.
    let time_ns = time.map_or(u64::MAX, |time| time.0.saturating_mul(1_000_000)).min(unix_ns());
    Head::new(cluster, member, time_ns, state.revision(), state.applied())
}

/// Writes a backup of a state held in memory, rather than of a member's snapshot. `head` comes from [`head_of_state`].
pub fn write(
    target: &Target,
    head: Head,
    state: &mut Machine<Store>,
    history: &ConfigurationHistory,
    notify: &dyn Fn(Notice<'_>),
) -> Result<Head, BackupError> {
    let (mut encoder, head_bytes) = Encoder::begin(&head);
    let mut writer = target.open()?.begin(&[], Some(&head))?;
    writer.write(&head_bytes)?;
    let mut snapshotter = Snapshotter::begin(state, history);
    while !snapshotter.is_finished() {
        if let Some(bytes) = snapshotter.block(state, CHUNK_BYTES, |block| encoder.block(block)) {
            writer.write(&bytes.expect("our own snapshot is valid"))?;
        }
    }
    writer.write(&encoder.finish().expect("our own snapshot is valid"))?;
    if let Some(kept) = writer.finish(&Checksums::default())?.kept {
        notify(Notice::PreviousBackupKept(&kept));
    }
    target.location().map_or(Ok(head), |file| check_backup(&file, input::open(&file, &Decryption::default())?))
}

/// A complete backup with a valid checksum.
pub struct Backup<S = Store> {
    /// The file that was read. For a state from an archive, this is the base.
    pub file: Location,
    pub head: Head,
    /// The uncompressed size of the backup in bytes.
    pub bytes: u64,
    pub state: Machine<S>,
    /// The configuration of the cluster from which the backup was taken.
    pub configuration: ConfigurationSpec,
    /// `None` unless etcd has written the file.
    pub etcd_progress: Option<EtcdProgress>,
}

impl Backup {
    /// If the backup is marked as stale: the time of the last log entry that it includes. Later writes may be missing.
    pub fn stale_since(&self) -> Option<UnixTime> {
        self.head.is_stale.then(|| self.state.service().wall_clock_time().unwrap_or_default())
    }
}

/// The numbers of keys and leases in a backup. Expired leases and their keys are excluded.
#[derive(Default)]
pub struct BackupCounts {
    pub keys: usize,
    pub leases: usize,
    /// The number of keys that are attached to a lease.
    pub leased_keys: usize,
}

impl BackupCounts {
    pub fn of(state: &Machine<Store>) -> Self {
        let store = state.service();
        let leases: Vec<LeaseId> = store.leases().collect();
        let leased_keys = store.iter().filter(|pair| leases.binary_search(&pair.metadata.lease).is_ok()).count();
        let keys = leased_keys + store.iter().filter(|pair| pair.metadata.lease == LeaseId::NONE).count();
        Self { keys, leases: leases.len(), leased_keys }
    }
}

/// Verifies the checksum of the decompressed content of a backup, and returns its header.
pub(crate) fn check_backup(file: &Location, input: impl Read) -> Result<Head, BackupError> {
    let mut input = BufReader::new(input);
    let mut line = Vec::new();
    input.by_ref().take(HEAD_MAX as u64).read_until(b'\n', &mut line).map_err(file.read_error())?;
    let is_intact = ends_with_checksum(line.as_slice().chain(input)).map_err(file.read_error())?;
    Head::parse(&line).filter(|_| is_intact).ok_or_else(|| file.defect_error(Defect::Corrupted))
}

/// Reads a backup in a single pass, and restores its state in memory for a cluster that will use `configuration`.
pub fn read<S: Service>(
    file: &Location,
    decryption: &Decryption,
    configuration: &Configuration,
    service: S,
) -> Result<Backup<S>, BackupError> {
    decode(file, input::open(file, decryption)?, configuration, service)
}

/// Like [`read`], but the file may also come from etcd.
pub(crate) fn read_store(
    file: &Location,
    decryption: &Decryption,
    configuration: &Configuration,
) -> Result<Backup, BackupError> {
    let mut input = input::open(file, decryption)?;
    let mut start = Vec::new();
    input.by_ref().take(MAGIC_END as u64).read_to_end(&mut start).map_err(file.read_error())?;
    let input = start.as_slice().chain(input);
    let mut store = Store::default();
    if !is_database(&start) {
        return decode(file, input, configuration, store);
    }
    store.configure(configuration);
    let (State { machine: state, origin }, progress, bytes) =
        etcd::read(file, input, Machine::new(store, configuration.session_ttl()))?;
    let head = Head::new(etcd::CLUSTER, NodeId(0), 0, state.revision(), state.applied());
    let etcd_progress = origin.is_none().then_some(progress);
    let (head, configuration) = origin.unwrap_or((head, configuration.spec().clone()));
    Ok(Backup { file: file.clone(), head, bytes, state, configuration, etcd_progress })
}

fn decode<S: Service>(
    file: &Location,
    input: impl Read,
    configuration: &Configuration,
    service: S,
) -> Result<Backup<S>, BackupError> {
    let name = file.input_name();
    let RestoredBackup { head, bytes, state, configuration } =
        backup::read(input, configuration, service).map_err(|error| match error {
            ReadError::Io(error) => file.read_error()(error),
            ReadError::Corrupted => file.defect_error(Defect::Corrupted),
            ReadError::NotABackup { first_line } if first_line.contains(export::FORMAT) => {
                file.defect_error(Defect::Export)
            }
            ReadError::NotABackup { .. } => file.defect_error(Defect::NotABackup),
            ReadError::OtherFormat(format) => UsageError::OtherFormat { name, format }.into(),
            ReadError::OtherService { theirs, ours } => UsageError::OtherService { name, theirs, ours }.into(),
        })?;
    Ok(Backup { file: file.clone(), head, bytes, state, configuration, etcd_progress: None })
}
