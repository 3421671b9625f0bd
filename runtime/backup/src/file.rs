//! Writes a backup file, and reads one while verifying its checksum.

use crate::{
    error::{BackupError, Defect, Mistake},
    etcd,
    input::{self, Decryption},
    location::Location,
    target::{Checksums, Target, Writer},
};
use iosdb_core::{
    ClusterId, Configuration, ConfigurationDraft, ConfigurationHistory, LeaseId, NodeId, UnixTime,
    service::{Costs, Machine, Restorer, Service, Snapshotter},
};
use iosdb_gateway::database::{MAGIC_END, State, is_database};
use iosdb_net::clock::unix_ns;
use iosdb_store::{
    Store,
    files::{
        backup::{Checksum, Encoder, HEAD_MAX, Head, other_format},
        export,
    },
};
use std::io::{self, BufRead, BufReader, ErrorKind, Read};

/// The size of one read, in bytes.
const CHUNK_BYTES: usize = 1 << 18;

/// Writes a backup of a state held in memory, rather than of a member's snapshot. The backup records `cluster` and
/// `member` as its origin, and `time` as its date. The default is now.
pub fn write(
    target: &Target,
    (cluster, member): (ClusterId, NodeId),
    time: Option<UnixTime>,
    state: &mut Machine<Store>,
    history: &ConfigurationHistory,
) -> Result<Head, BackupError> {
    // The clocks of the old cluster may have been ahead.
    let time_ns = time.map_or(u64::MAX, |time| time.0.saturating_mul(1_000_000)).min(unix_ns());
    let head = Head::new(cluster, member, time_ns, state.revision(), state.applied());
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
    writer.finish(&Checksums::default())?;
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

/// Checks the checksum of the decompressed content of a backup, and returns its head.
pub(crate) fn check_backup(file: &Location, input: impl Read) -> Result<Head, BackupError> {
    let (mut input, mut line) = (BufReader::new(input), Vec::new());
    input.by_ref().take(HEAD_MAX as u64).read_until(b'\n', &mut line).map_err(file.unreadable())?;
    let is_intact = ends_with_checksum(line.as_slice().chain(input)).map_err(file.unreadable())?;
    Head::parse(&line).filter(|_| is_intact).ok_or_else(|| file.defective(Defect::Damaged))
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
    let (mut input, mut start) = (input::open(file, decryption)?, Vec::new());
    input.by_ref().take(MAGIC_END as u64).read_to_end(&mut start).map_err(file.unreadable())?;
    let (input, mut store) = (start.as_slice().chain(input), Store::default());
    if !is_database(&start) {
        return decode(file, input, configuration, store);
    }
    store.configure(configuration);
    let (State { machine: state, origin }, bytes) =
        etcd::read(file, input, Machine::new(store, configuration.session_ttl()))?;
    let head = Head::new(etcd::CLUSTER, NodeId(0), 0, state.revision(), state.applied());
    let (head, configuration) = origin.unwrap_or((head, configuration.draft().clone()));
    Ok(Backup { file: file.clone(), head, bytes, state, configuration })
}

fn decode<S: Service>(
    file: &Location,
    input: impl Read,
    configuration: &Configuration,
    mut service: S,
) -> Result<Backup<S>, BackupError> {
    let (damaged, unreadable) = (|| file.defective(Defect::Damaged), file.unreadable());
    let mut input = BufReader::with_capacity(CHUNK_BYTES, input);
    let mut line = Vec::new();
    input.by_ref().take(HEAD_MAX as u64).read_until(b'\n', &mut line).map_err(unreadable)?;
    if let Some(format) = other_format(&line) {
        // One flipped bit can name another format too.
        if !ends_with_checksum(line.as_slice().chain(input)).map_err(unreadable)? {
            return Err(damaged());
        }
        return Err(Mistake::OtherFormat { name: file.input_name(), format }.into());
    }
    let Some(head) = Head::parse(&line) else {
        let is_export = String::from_utf8_lossy(&line).contains(export::FORMAT);
        return Err(file.defective(if is_export { Defect::Export } else { Defect::NotABackup }));
    };
    let mut checksum = Checksum::default();
    checksum.add(&line);
    service.configure(configuration);
    let mut restorer = Restorer::begin_foreign(Machine::new(service, configuration.session_ttl()));
    let ours = &configuration.draft().application;
    // The backup of another service is read to its end, because only the checksum tells it from a damaged one.
    let mut feed = |bytes: &[u8]| match restorer.configuration() {
        Some(source) if source.application != *ours => Ok(()),
        _ => restorer.feed(bytes).map_err(|_| damaged()),
    };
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
        feed(&length)?;
        while unread_bytes > 0 {
            let chunk = &mut chunk[..unread_bytes.min(CHUNK_BYTES)];
            input.read_exact(chunk).map_err(unreadable)?;
            checksum.add(chunk);
            feed(chunk)?;
            unread_bytes -= chunk.len();
        }
    }
    let (expected, mut trailer) = (checksum.end(), Vec::new());
    input.take(expected.len() as u64 + 1).read_to_end(&mut trailer).map_err(unreadable)?;
    if trailer.len() < expected.len() {
        return Err(unreadable(ErrorKind::UnexpectedEof.into()));
    }
    let source_configuration = restorer.configuration().cloned().ok_or_else(damaged)?;
    if trailer == expected && source_configuration.application != *ours {
        let (name, theirs) = (file.input_name(), source_configuration.application);
        return Err(Mistake::OtherService { name, theirs, ours: ours.clone() }.into());
    }
    let state = restorer.finish_backup(head.index).map_err(|_| damaged())?;
    if trailer != expected || state.revision() != head.revision {
        return Err(damaged());
    }
    Ok(Backup {
        file: file.clone(),
        head,
        bytes: bytes + (line.len() + trailer.len()) as u64,
        state,
        configuration: source_configuration,
    })
}
