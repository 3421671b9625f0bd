//! `ios export` and `ios import`: keys and values as lines of JSON, in the format of [`iosdb_store::files::export`].
//!
//! An import checks the whole file before it writes anything. It leaves the keys of live leases alone, because their
//! holders rely on them: a lock whose key is deleted, or moved to another lease, gets a second holder.

use super::{import_revision, operations};
use crate::{
    connection::endpoints,
    exit::{CommandError, Exit},
    options::{Format, Global, client_tls::tls},
    process::output::{format_count, format_count_with_verb, format_table, print_bytes, print_line, print_notice},
    quota,
};
use iosdb_client::{OperationResult, Store, StoreError, driver::find_cluster};
use iosdb_core::{ClusterId, LeaseId, Nanos, Revision};
use iosdb_store::{
    Codec, Compare, ExecutionError, Keys, Limits, Operation, OperationReply, Pair, Part, Target, Transaction,
    auth::AuthRequest,
    encode,
    files::export::{self, FORMAT},
};
use serde::Deserialize;
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs::File,
    io::{self, BufRead, BufReader, IsTerminal, Read, Seek},
    path::Path,
};

/// Maximum number of keys in one request of an import. The help text of `ios import` quotes this number.
const IMPORT_BATCH_KEYS: usize = 500;
/// An import request is sent once it reaches this many bytes. The last key may push the request over this size. That
/// is safe, because a member accepts requests of this size plus the largest key and value.
const REQUEST_BYTES: usize = 400 << 10;
/// A longer key may not fit into a request twice, so its lease is checked by a read instead of a condition.
const CONDITION_KEY_BYTES_MAX: usize = 64 << 10;
/// The lowest `max_request_bytes` that a member can have. So every member accepts a key or a value of this length.
const ALWAYS_ACCEPTED_BYTES: usize = 1 << 10;
/// The maximum line length in bytes. JSON escapes a byte as up to six characters, so the largest value (10 MiB) needs
/// up to 60 MiB.
const LINE_BYTES_MAX: u64 = 64 << 20;

// ---- Export.

/// Prints all keys with a prefix, as they were at one revision.
pub fn export(store: &Store, global: &Global, prefix: &[u8], at: Option<Revision>) -> Result<Exit, CommandError> {
    export_with_cluster_id(query_cluster_id(global)?, store, prefix, at)
}

fn query_cluster_id(global: &Global) -> Result<ClusterId, CommandError> {
    let cluster = find_cluster(&endpoints(global)?, tls().as_ref(), global.timeout);
    cluster.map_err(|error| CommandError::unreachable("", error))
}

/// Like `export`, for a caller that already knows the cluster's id.
pub fn export_with_cluster_id(
    cluster: ClusterId,
    store: &Store,
    prefix: &[u8],
    at: Option<Revision>,
) -> Result<Exit, CommandError> {
    let mut exported = 0_u64;
    let mut omitted = 0_u64;
    let mut ttls = BTreeMap::new();
    let mut has_started = false;
    for page in store.range(prefix).at(at.unwrap_or_default()).pages(Part::Entries) {
        let page = page?;
        let mut text = String::new();
        if !std::mem::replace(&mut has_started, true) {
            text = export::first_line(cluster, page.revision, prefix);
        }
        for (key, value) in &page.entries {
            let pair = Pair { key, value: &value.bytes, metadata: value.metadata() };
            match export_line(store, pair, &mut ttls)? {
                Some(line) => {
                    text.push_str(&line);
                    exported += 1;
                }
                None => omitted += 1,
            }
        }
        print_bytes(text.as_bytes())?;
    }
    print_bytes(export::last_line(exported).as_bytes())?;
    if omitted > 0 {
        print_notice(format_args!(
            "{} left out. A key is left out if its lease has expired or was revoked after that revision",
            format_count_with_verb(omitted, "key", "is", "are")
        ));
    }
    Ok(Exit::Ok)
}

/// The export line for a key, or `None` if the key's lease has expired or was revoked in the meantime.
fn export_line(
    store: &Store,
    pair: Pair<'_>,
    ttls: &mut BTreeMap<LeaseId, Option<Nanos>>,
) -> Result<Option<String>, CommandError> {
    let lease = pair.metadata.lease;
    if lease == LeaseId::NONE {
        return Ok(Some(export::line(pair, None)));
    }
    let ttl = match ttls.get(&lease) {
        Some(ttl) => *ttl,
        None => *ttls.entry(lease).or_insert(ttl_of(store, lease)?),
    };
    Ok(ttl.map(|ttl| export::line(pair, Some(ttl))))
}

/// The time to live of a lease, or `None` if the lease no longer exists.
pub(super) fn ttl_of(store: &Store, lease: LeaseId) -> Result<Option<Nanos>, CommandError> {
    match store.execute(Operation::ShowLease { lease, keys: false }).map(|executed| executed.result) {
        Ok(OperationResult::Lease(info)) => Ok(Some(info.ttl.into())),
        Ok(_) => Err(StoreError::UnexpectedReply.into()),
        Err(StoreError::Refused(ExecutionError::LeaseNotFound(_))) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

// ---- The export file.

/// Any line of an export. Its fields show whether it is the first line, a key, or the last line.
#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct LineFields {
    format: Option<String>,
    cluster: Option<String>,
    revision: Option<u64>,
    prefix: Option<String>,
    prefix_hex: Option<String>,
    key: Option<String>,
    key_hex: Option<String>,
    value: Option<String>,
    value_hex: Option<String>,
    lease: Option<String>,
    ttl_ns: Option<u64>,
    /// The number of keys in the export. Only the last line has it.
    keys: Option<u64>,
}

/// The first line of an export.
struct ExportHeader {
    cluster: Option<String>,
    revision: Revision,
    prefix: Vec<u8>,
}

/// A line of an export that holds one key.
struct ExportEntry {
    key: Vec<u8>,
    value: Vec<u8>,
    lease: Option<(LeaseId, Nanos)>,
}

impl ExportEntry {
    /// What this entry counts against the quota.
    fn state_bytes(&self) -> u64 {
        iosdb_store::Store::entry_bytes(self.key.len() + self.value.len(), self.lease.is_some())
    }
}

/// Decodes bytes that are given either as text or in hexadecimal.
fn decode_bytes(name: &str, text: Option<String>, hex: Option<String>) -> Result<Vec<u8>, String> {
    match (text, hex) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(digits)) => hex::decode(digits).map_err(|_| format!("{name}_hex is not hexadecimal")),
        _ => Err(format!("exactly one of {name} and {name}_hex is required")),
    }
}

/// A sequential reader of an export.
struct ExportReader<'f> {
    input: BufReader<&'f File>,
    name: String,
    /// The number of the line that was read last.
    line_number: u64,
    header: ExportHeader,
    /// The number of keys read so far.
    keys: u64,
    last_key: Option<Vec<u8>>,
}

impl<'f> ExportReader<'f> {
    /// Opens an export and reads its first line. The export's prefix must begin with `scope`.
    fn open(mut file: &'f File, name: &Path, scope: &[u8]) -> Result<Self, CommandError> {
        let is_backup = file.rewind().is_ok() && iosdb_backup::is_backup(file);
        file.rewind().map_err(|error| CommandError::system(&format!("read {}", name.display()), error))?;
        let header = ExportHeader { cluster: None, revision: Revision(0), prefix: Vec::new() };
        let name = name.display().to_string();
        let mut reader = Self { input: BufReader::new(file), name, line_number: 0, header, keys: 0, last_key: None };
        if is_backup {
            let reason = "is a backup, which bootstraps a new cluster: see `ios restore --help`";
            return Err(CommandError::new(Exit::NotDone, format!("{} {reason}", reader.name)));
        }
        let text = reader.require_line()?;
        let fields = reader.parse_fields(&text)?;
        if fields.format.as_deref() != Some(FORMAT) {
            let reason = format!("the first line of an export must have \"format\":\"{FORMAT}\"");
            return Err(reader.error_at_line(&reason));
        }
        let prefix =
            decode_bytes("prefix", fields.prefix, fields.prefix_hex).map_err(|reason| reader.error_at_line(&reason))?;
        if !prefix.starts_with(scope) {
            let reason =
                format!("the export has the prefix \"{}\", which covers keys outside --prefix", prefix.escape_ascii());
            return Err(reader.error_at_line(&reason));
        }
        let revision = Revision(fields.revision.ok_or_else(|| reader.error_at_line("there is no revision"))?);
        encode(&[Operation::RaiseRevision { revision }]).map_err(|error| reader.error_at_line(&error.to_string()))?;
        reader.header = ExportHeader { cluster: fields.cluster, revision, prefix };
        Ok(reader)
    }

    /// Reads the next entry. Returns `None` after the last one, and fails if the file is incomplete.
    fn next(&mut self) -> Result<Option<ExportEntry>, CommandError> {
        let fields = self.require_line().and_then(|text| self.parse_fields(&text))?;
        if let Some(keys) = fields.keys {
            if keys != self.keys {
                return Err(self.error_at_line(&format!(
                    "there should be {keys} keys before this line, but there are {}",
                    self.keys
                )));
            }
            let is_at_end = self.read_line()?.is_none();
            return if is_at_end {
                Ok(None)
            } else {
                Err(self.error_at_line("the file continues after the end of the export"))
            };
        }
        let entry = self.entry(fields).map_err(|reason| self.error_at_line(&reason))?;
        self.keys += 1;
        self.last_key = Some(entry.key.clone());
        Ok(Some(entry))
    }

    fn entry(&self, fields: LineFields) -> Result<ExportEntry, String> {
        let key = decode_bytes("key", fields.key, fields.key_hex)?;
        let value = decode_bytes("value", fields.value, fields.value_hex)?;
        let limits = Limits::highest();
        if key.len() > limits.key_bytes_max || value.len() > limits.value_bytes_max {
            return Err(format!(
                "a key may have at most {} bytes, and a value at most {}",
                limits.key_bytes_max, limits.value_bytes_max
            ));
        }
        if !key.starts_with(&self.header.prefix) {
            return Err("the key does not begin with the prefix that the first line specifies".to_owned());
        }
        if self.last_key.as_ref().is_some_and(|last_key| *last_key >= key) {
            return Err(
                "the key does not sort after the previous line's key; an export has its keys in order".to_owned()
            );
        }
        let lease = match (fields.lease, fields.ttl_ns) {
            (None, None) => None,
            (Some(lease), Some(ttl)) => {
                Some((lease.parse().map_err(|_| "the lease is not hexadecimal".to_owned())?, Nanos(ttl)))
            }
            _ => return Err("the fields lease and ttl_ns must be given together".to_owned()),
        };
        Ok(ExportEntry { key, value, lease })
    }

    /// Reads the next line. Fails at the end of the file.
    fn require_line(&mut self) -> Result<Vec<u8>, CommandError> {
        self.read_line()?.ok_or_else(|| {
            CommandError::new(
                Exit::NotDone,
                format!("{}: the file is truncated; it ends after line {}", self.name, self.line_number),
            )
        })
    }

    fn parse_fields(&self, text: &[u8]) -> Result<LineFields, CommandError> {
        serde_json::from_slice(text).map_err(|error| self.error_at_line(&error.to_string()))
    }

    /// Reads the next line. `None` at the end of the file.
    fn read_line(&mut self) -> Result<Option<Vec<u8>>, CommandError> {
        let mut text = Vec::new();
        let read = self.input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut text);
        read.map_err(|error| CommandError::system(&format!("read {}", self.name), error))?;
        if text.is_empty() {
            return Ok(None);
        }
        self.line_number += 1;
        if text.len() as u64 == LINE_BYTES_MAX {
            return Err(self.error_at_line(&format!("the line is longer than {LINE_BYTES_MAX} bytes")));
        }
        Ok(Some(text))
    }

    fn error_at_line(&self, reason: &str) -> CommandError {
        CommandError::new(Exit::NotDone, format!("{}:{}: {reason}", self.name, self.line_number))
    }
}

/// Opens a file so that it can be read twice. A pipe or standard input (`-`) is first copied to a temporary file.
fn open_seekable(path: &Path) -> Result<File, CommandError> {
    let read_error = |error| CommandError::system(&format!("read {}", path.display()), error);
    let mut input: Box<dyn Read> = if path.as_os_str() == "-" {
        Box::new(io::stdin())
    } else {
        let file = File::open(path).map_err(read_error)?;
        if file.metadata().map_err(read_error)?.is_file() {
            return Ok(file);
        }
        Box::new(file)
    };
    let mut file = tempfile::tempfile().map_err(|error| CommandError::system("copy the input to $TMPDIR", error))?;
    io::copy(&mut input, &mut file).map_err(read_error)?;
    Ok(file)
}

// ---- Import.

/// The prefix of the keys that an import may change. `--replace` requires `--prefix` or `--all`, because otherwise the
/// author of the file would choose which keys the importing user deletes.
pub fn import_scope(prefix: Option<&OsStr>, replace: bool, all: bool) -> Result<&[u8], CommandError> {
    let message = match prefix {
        Some(prefix) if prefix.is_empty() => "an empty prefix matches every key; leave it out",
        None if replace && !all => "specify which keys --replace may delete: add --prefix PREFIX, or --all",
        _ => return Ok(prefix.unwrap_or_default().as_encoded_bytes()),
    };
    Err(CommandError::new(Exit::Usage, message))
}

/// Raises the store's revision, so that no revision of the export is reused. An empty store that gets the export of
/// another cluster replaces that cluster, so it continues as after a restore. All users share the revision, so an
/// import that is confined to a prefix leaves it alone. Returns the store's revision.
fn raise_revision(
    store: &Store,
    global: &Global,
    header: &ExportHeader,
    scope: &[u8],
    ignores_clock: bool,
) -> Result<Revision, CommandError> {
    let current = store.send(AuthRequest::Status.to_bytes())?.revision;
    let raise = || {
        if is_empty(store)? && is_of_other_cluster(global, header, current)? {
            if !ignores_clock {
                import_revision::check_clock(global)?;
            }
            import_revision::continue_from_clock(store, header.revision.max(current))
        } else if current < header.revision {
            import_revision::raise_to(store, header.revision)
        } else {
            Ok(current)
        }
    };
    if scope.is_empty() {
        match raise() {
            Err(error) if error.is_denial() => {}
            result => return result,
        }
    }
    if current < header.revision {
        print_notice(format_args!(
            "the store's revision was not raised to the export's revision {}, because that requires the role root and \
             an import without --prefix",
            header.revision
        ));
    }
    Ok(current)
}

fn is_empty(store: &Store) -> Result<bool, CommandError> {
    let first_page = store.range(b"").pages(Part::Keys).next().transpose()?;
    Ok(first_page.is_none_or(|page| page.entries.is_empty()))
}

/// The store's `revision` is tested first, because a cluster without any write may have no id yet.
fn is_of_other_cluster(global: &Global, header: &ExportHeader, revision: Revision) -> Result<bool, CommandError> {
    Ok(revision.0 <= 1 || header.cluster != Some(query_cluster_id(global)?.to_string()))
}

/// Writes all keys of an export. With `replace`, also deletes all other keys under the export's prefix.
pub fn import(
    store: &Store,
    global: &Global,
    path: Option<&Path>,
    scope: &[u8],
    replace: bool,
    ignores_clock: bool,
) -> Result<Exit, CommandError> {
    if path.is_none() && io::stdin().is_terminal() {
        return Err(CommandError::new(Exit::Usage, "give a file, pipe an export into this command, or use --etcd"));
    }
    let path = path.unwrap_or(Path::new("-"));
    let file = open_seekable(path)?;
    let mut reader = ExportReader::open(&file, path, scope).map_err(with_nothing_written_note)?;
    let mut longest = 0;
    let mut file_bytes = 0;
    let mut file_leases = BTreeSet::new();
    while let Some(entry) = reader.next().map_err(with_nothing_written_note)? {
        file_leases.extend(entry.lease.map(|(lease, _)| lease));
        longest = longest.max(entry.key.len()).max(entry.value.len());
        file_bytes += entry.state_bytes();
    }
    if longest > ALWAYS_ACCEPTED_BYTES {
        // Probe the member's `max_request_bytes` before writing anything. The limit applies to keys as well as values,
        // so it is enough to read a key that is as long as the longest key or value in the file.
        let mut key = reader.header.prefix.clone();
        key.resize(longest, 0);
        store.get(key).map_err(|error| with_nothing_written_note(error.into()))?;
    }
    let total = reader.keys;
    file_bytes += file_leases.len() as u64 * iosdb_store::Store::LEASE_BYTES;
    if let Some(current) = quota::query_utilization(global).filter(|current| current.used + file_bytes > current.limit)
    {
        let mut reader = ExportReader::open(&file, path, scope)?;
        let replaced = replaced_bytes(store, &mut reader, replace).map_err(with_nothing_written_note)?;
        quota::check_import(current, (current.used + file_bytes).saturating_sub(replaced))?;
    }

    let mut reader = ExportReader::open(&file, path, scope)?;
    let revision =
        raise_revision(store, global, &reader.header, scope, ignores_clock).map_err(with_nothing_written_note)?;
    // Lease ids of another cluster mean nothing here, so they are not looked up.
    if !file_leases.is_empty() && is_of_other_cluster(global, &reader.header, revision)? {
        file_leases.clear();
    }
    let leases = BTreeMap::new();
    let live = live_leases(store, file_leases).map_err(with_nothing_written_note)?;
    let writer = operations::Writer::new(global, store);
    let mut import = Import {
        writer,
        written_keys: 0,
        deleted_keys: 0,
        skipped_leased_keys: 0,
        has_lost_results: false,
        revision,
        leases,
        live_leases: live,
    };
    import.run(&mut reader, replace).map_err(|error| {
        let Import { written_keys: written, .. } = import;
        let exit = if error.exit == Exit::Unknown { Exit::Unknown } else { Exit::Error };
        let hint = "it is safe to import the file again, which writes the remaining keys";
        let message = format!("{written} of {total} keys were written before an error: {error}; {hint}");
        CommandError { exit, message, ..error }
    })?;
    let Import { written_keys: written, deleted_keys: deleted, skipped_leased_keys: leased, revision, .. } = import;
    super::show_final_revision(global, revision);
    if import.has_lost_results {
        print_notice("a response was lost, so more keys may have been written than are counted here");
    }
    if leased > 0 {
        print_notice(format_args!(
            "{} skipped. A key whose lease still exists is not imported, even if the key is missing now, because \
             only the holder of the lease should write it; see `ios lease ls`",
            format_count_with_verb(leased, "key", "was", "were")
        ));
    }
    match global.output.unwrap_or(Format::Simple) {
        Format::Simple if replace => {
            print_line(format_args!("{} written, {deleted} deleted", format_count(written, "key")))?
        }
        Format::Simple => print_line(format_args!("{} written", format_count(written, "key")))?,
        Format::Json => print_line(json!({
            "operation": "import", "written": written, "deleted": deleted, "leased": leased, "revision": revision.0,
        }))?,
        Format::Table | Format::Wide => {
            let row = vec![written.to_string(), deleted.to_string()];
            print_bytes(format_table(&["WRITTEN", "DELETED"], &[row]).as_bytes())?;
        }
    }
    Ok(Exit::Ok)
}

/// By how many bytes the state after an import is smaller than the present state plus the whole file. Those are the
/// keys that are overwritten or deleted, and the entries of the file that are skipped because their key has a lease.
fn replaced_bytes(store: &Store, reader: &mut ExportReader<'_>, replace: bool) -> Result<u64, CommandError> {
    let prefix = reader.header.prefix.clone();
    let mut next_in_file = reader.next()?;
    let mut bytes = 0;
    let mut leases = BTreeSet::new();
    for page in store.range(&prefix).pages(Part::Entries) {
        for (key, value) in page?.entries {
            while next_in_file.as_ref().is_some_and(|entry| entry.key < key) {
                next_in_file = reader.next()?;
            }
            let in_file = next_in_file.as_ref().filter(|entry| entry.key == key);
            if value.lease != LeaseId::NONE {
                bytes += in_file.map_or(0, ExportEntry::state_bytes);
                leases.extend(in_file.and_then(|entry| entry.lease).map(|(lease, _)| lease));
            } else if replace || in_file.is_some() {
                bytes += iosdb_store::Store::entry_bytes(key.len() + value.bytes.len(), false);
            }
        }
    }
    Ok(bytes + leases.len() as u64 * iosdb_store::Store::LEASE_BYTES)
}

/// Returns those of `leases` that still exist.
fn live_leases(store: &Store, leases: BTreeSet<LeaseId>) -> Result<BTreeSet<LeaseId>, CommandError> {
    let live = |lease| match ttl_of(store, lease) {
        // Access is denied, so the lease exists and belongs to another user.
        Err(error) if error.is_denial() => Some(Ok(lease)),
        ttl => ttl.map(|ttl| ttl.and(Some(lease))).transpose(),
    };
    leases.into_iter().filter_map(live).collect()
}

fn with_nothing_written_note(mut error: CommandError) -> CommandError {
    error.message = format!("nothing was written: {}", error.message);
    error
}

struct Import<'c> {
    writer: operations::Writer<'c>,
    written_keys: u64,
    deleted_keys: u64,
    /// The number of keys that were left alone because they belong to a live lease.
    skipped_leased_keys: u64,
    /// Whether the results of a request were lost, so that `written_keys` may be too low.
    has_lost_results: bool,
    /// The store's revision after the latest write.
    revision: Revision,
    /// Maps each lease in the file to the new lease that replaces it.
    leases: BTreeMap<LeaseId, LeaseId>,
    /// The leases in the file that are still alive. If one of their keys is gone, its holder has given it up.
    live_leases: BTreeSet<LeaseId>,
}

impl Import<'_> {
    fn run(&mut self, reader: &mut ExportReader<'_>, replace: bool) -> Result<(), CommandError> {
        let prefix = reader.header.prefix.clone();
        let mut end = Vec::new();
        let range = Keys::with_prefix(&prefix, b"", &mut end);
        let mut start = prefix.clone();
        loop {
            let (mut entries, is_last_batch) = read_batch(reader)?;
            if replace {
                let next = entries.last().map_or(Vec::new(), |last| [&last.key[..], b"\0"].concat());
                let keys = if is_last_batch { range.starting_at(&start) } else { Keys::Between(&start, &next) };
                self.delete_keys_not_in(keys, &entries)?;
                start = next;
            }
            let count = entries.len();
            entries.retain(|entry| entry.lease.is_none_or(|(lease, _)| !self.live_leases.contains(&lease)));
            self.skipped_leased_keys += (count - entries.len()) as u64;
            self.renew_leases(&entries)?;
            let puts = entries.iter().map(|ExportEntry { key, value, lease }| {
                let lease = lease.map_or(LeaseId::NONE, |(lease, _)| self.leases[&lease]);
                (&key[..], Operation::put_with_lease(key, value, lease))
            });
            self.written_keys += self.write_unless_leased(puts.collect())?;
            if is_last_batch {
                return Ok(());
            }
        }
    }

    /// Deletes those of `keys` that are not among `entries`.
    fn delete_keys_not_in(&mut self, keys: Keys<'_>, entries: &[ExportEntry]) -> Result<(), CommandError> {
        for page in self.writer.store().select(keys).pages(Part::Keys) {
            let mut others = page?.entries;
            others.retain(|(key, _)| entries.binary_search_by(|entry| entry.key.cmp(key)).is_err());
            let deletions = others.iter().map(|(key, _)| (&key[..], Operation::delete(key)));
            self.deleted_keys += self.write_unless_leased(deletions.collect())?;
        }
        Ok(())
    }

    /// Executes each write on the condition that its key has no lease. Returns how many were executed.
    fn write_unless_leased(&mut self, writes: Vec<(&[u8], Operation<'_>)>) -> Result<u64, CommandError> {
        let mut batch = Vec::new();
        let mut executed = 0;
        for (number, &(key, write)) in (1..).zip(&writes) {
            let transaction = Transaction::default().then(write);
            if key.len() <= CONDITION_KEY_BYTES_MAX {
                let has_no_lease = Compare { target: Target::Lease(LeaseId::NONE), ..Compare::absent(key) };
                transaction.when(has_no_lease).operation().encode(&mut batch);
            } else if self.writer.store().get(key)?.is_none_or(|value| value.lease == LeaseId::NONE) {
                transaction.operation().encode(&mut batch);
            }
            let is_full = batch.len() >= REQUEST_BYTES || number % IMPORT_BATCH_KEYS == 0 || number == writes.len();
            if is_full && !batch.is_empty() {
                executed += self.send(&std::mem::take(&mut batch))?;
            }
        }
        self.skipped_leased_keys += writes.len() as u64 - executed;
        Ok(executed)
    }

    /// Sends transactions as one request. Returns how many have succeeded.
    fn send(&mut self, batch: &[u8]) -> Result<u64, CommandError> {
        let mut response = self.writer.store().send(batch.to_vec())?;
        // The batch is idempotent, so it can be sent again if its results were lost.
        while response.has_lost_results() {
            self.has_lost_results = true;
            self.writer.record_write(response.revision)?;
            response = self.writer.store().send(batch.to_vec())?;
        }
        self.revision = response.revision;
        let outcomes = response.outcomes()?.into_iter();
        let executed =
            outcomes.filter(|outcome| matches!(outcome, OperationReply::Branch { succeeded: true, .. })).count();
        if executed > 0 {
            self.writer.record_write(response.revision)?;
        }
        Ok(executed as u64)
    }

    /// Grants or refreshes the leases that these entries need, so that each has its full TTL. The import uses a new
    /// lease in place of each lease in the file.
    fn renew_leases(&mut self, entries: &[ExportEntry]) -> Result<(), CommandError> {
        let needed: BTreeMap<LeaseId, Nanos> = entries.iter().filter_map(|entry| entry.lease).collect();
        let (file_leases, store_leases): (Vec<LeaseId>, Vec<LeaseId>) =
            needed.keys().filter_map(|lease| Some((*lease, *self.leases.get(lease)?))).unzip();
        if !store_leases.is_empty() {
            let ttls = self.writer.store().refresh_all(&store_leases)?;
            for (lease, _) in file_leases.iter().zip(ttls).filter(|(_, ttl)| ttl.is_none()) {
                self.leases.remove(lease);
            }
        }
        let missing: Vec<(LeaseId, Nanos)> =
            needed.into_iter().filter(|(lease, _)| !self.leases.contains_key(lease)).collect();
        let grants = missing.iter().map(|(_, ttl)| Operation::Grant { lease: LeaseId::NONE, ttl: *ttl }.into());
        for ((lease, _), executed) in missing.iter().zip(self.writer.store().execute_all(grants.collect())) {
            let OperationResult::Granted { lease: granted, .. } = executed?.result else {
                return Err(StoreError::UnexpectedReply.into());
            };
            self.leases.insert(*lease, granted);
        }
        Ok(())
    }
}

/// Reads the entries for one request. Also returns whether the end of the export was reached.
fn read_batch(reader: &mut ExportReader<'_>) -> Result<(Vec<ExportEntry>, bool), CommandError> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    while entries.len() < IMPORT_BATCH_KEYS && bytes < REQUEST_BYTES {
        let Some(entry) = reader.next()? else { return Ok((entries, true)) };
        // The key counts twice: for the put, and for its condition.
        bytes += 2 * entry.key.len() + entry.value.len();
        entries.push(entry);
    }
    Ok((entries, false))
}
