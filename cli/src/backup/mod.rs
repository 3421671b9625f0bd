//! `ios backup` copies the state of a running cluster to a file; `ios restore` bootstraps a new cluster from it.
//!
//! A backup holds every write that was acknowledged before the command began. The command gets the current revision by
//! a linearizable read, then requests a snapshot from a member that has reached that revision. It prefers followers,
//! to keep load off the leader. If the member fails during the copy, the command retries with another member, unless
//! the target is a stream.

pub mod arguments;
pub mod file;
mod restore;
mod snapshot_copy;
pub mod target;

pub use restore::restore;

use crate::{
    client_tls::{at, tls},
    connection::{Connection, endpoints},
    exit::{CommandError, Exit},
    login::is_denial,
    members::{self, PolledMember},
    options::{Format, Global},
    output::{data, line, notice},
    temporary,
};
use arguments::{Backup, BackupCommand};
use file::{dated_path, delete_oldest};
use iosdb_client::driver::find_cluster;
use iosdb_core::{
    ClusterId, Configuration, ConfigurationDraft, Revision, Span,
    message::{Role, Status},
    service::Access,
};
use iosdb_net::clock::{Clock, unix_ns};
use iosdb_store::{
    Transaction, encode_list,
    files::backup::{Encoder, Head, utc},
};
use serde_json::json;
use snapshot_copy::SnapshotCopy;
use std::{cmp::Reverse, io, path::Path, thread, time::Duration};
use target::{Target, Writer, remove_abandoned};

/// Delay before the members are queried again.
const RETRY_DELAY: Span = Span::millis(100);
/// Maximum throttling delay after a block. It is short, because a member retains its snapshot only while the client
/// keeps reading.
const THROTTLE_MAX: Span = Span::millis(50);
/// Retry delay after a failed backup in a series, capped by the interval of the series.
const SERIES_RETRY_DELAY: Span = Span::secs(60);
/// The command gives up after this many failed copies.
const FAILED_COPIES_MAX: usize = 6;

pub fn run(global: &Global, arguments: &Backup) -> Result<Exit, CommandError> {
    if let Some(BackupCommand::Inspect { file }) = &arguments.command {
        return inspect(global, file);
    }
    let path = arguments.file.as_deref().expect("there is a file or a subcommand");
    let Some(every) = arguments.every else {
        take_backup(global, arguments, path)?;
        return Ok(Exit::Ok);
    };
    temporary::survive_reloads()?;
    loop {
        let mut clock = Clock::default();
        let started = clock.now();
        let interval = match take_backup(global, arguments, path) {
            Ok(()) => every,
            Err(error) if error.exit == Exit::Usage => return Err(error),
            Err(error) => {
                let retry_delay = every.min(SERIES_RETRY_DELAY);
                notice(format_args!("ios: {error}. The next attempt is in {retry_delay}"));
                retry_delay
            }
        };
        wait((started + interval).since(clock.now()));
    }
}

#[expect(clippy::disallowed_methods, reason = "this process has nothing else to do")]
fn wait(duration: Span) {
    thread::sleep(Duration::from_nanos(duration.0));
}

/// Takes one backup, and prints its file, revision, member and size.
fn take_backup(global: &Global, arguments: &Backup, path: &Path) -> Result<(), CommandError> {
    let is_series = arguments.every.is_some() || arguments.keep.is_some();
    let undated_path = path;
    let path = &if is_series { dated_path(undated_path, &utc(unix_ns())) } else { path.to_owned() };
    if is_series {
        // Streams are refused. An existing file under the undated name is fine: a series never overwrites it.
        if !undated_path.is_file() && !matches!(Target::of(undated_path)?, Target::File(_)) {
            let message = "--every and --keep write files with a date in the name. Specify a file, not a stream";
            return Err(CommandError::new(Exit::Usage, message));
        }
        remove_abandoned(undated_path);
    }
    let target = Target::of(path)?;
    let (head, bytes) = copy_from_any_source(global, arguments.stale, &target)?;
    if let Some(keep) = arguments.keep {
        delete_oldest(undated_path, path, keep as usize)?;
    }
    let Head { cluster, member, revision, .. } = &head;
    target.print(&match global.output.unwrap_or(Format::Simple) {
        Format::Json => json!({
            "operation": "backup", "file": path.display().to_string(), "cluster": cluster.to_string(),
            "member": member.0, "time": head.time, "revision": revision.0, "bytes": bytes,
        })
        .to_string(),
        Format::Simple | Format::Table | Format::Wide => {
            format!("{}: revision {revision} from {member}, {bytes} bytes", path.display())
        }
    })
}

/// A member that can provide a snapshot.
struct Source {
    endpoint: String,
    status: Status,
}

/// Why a copy has ended early.
enum CopyError {
    /// The source member failed, so the copy can be retried with another one.
    Member(io::Error),
    /// No retry can help: the target cannot be written, or it is a stream that has received part of a failed copy.
    File(CommandError),
}

impl From<io::Error> for CopyError {
    fn from(error: io::Error) -> Self {
        Self::Member(error)
    }
}

impl From<CommandError> for CopyError {
    fn from(error: CommandError) -> Self {
        Self::File(error)
    }
}

/// Copies a snapshot from a member that has reached the current revision. With `is_stale`, any member will do. Returns
/// the first line of the backup, and the length of the backup in bytes.
fn copy_from_any_source(global: &Global, is_stale: bool, target: &Target) -> Result<(Head, u64), CommandError> {
    let unreachable = |why: String| CommandError::new(Exit::Unreachable, format!("no backup was taken: {why}"));
    let cluster = find_cluster(&endpoints(global)?, tls().as_ref(), global.timeout)
        .map_err(|error| unreachable(error.to_string()))?;
    let revision = if is_stale { Revision(0) } else { current_revision(global)? };
    // Opening a pipe blocks until it has a reader, so the target is opened before the timeout starts.
    let mut writer = Some(Writer::open(target)?);
    let mut clock = Clock::default();
    let deadline = clock.now() + global.timeout;
    let mut errors: Vec<String> = Vec::new();
    loop {
        for source in sources(global, cluster, revision)? {
            match copy_from(cluster, &source, (target, &mut writer), global.timeout) {
                Ok(copied) => return Ok(copied),
                Err(CopyError::File(error)) => return Err(error),
                Err(CopyError::Member(error)) => {
                    errors.push(format!("{} at {}: {error}", source.status.node, source.endpoint));
                }
            }
        }
        if errors.len() >= FAILED_COPIES_MAX || clock.now() >= deadline {
            errors.dedup();
            return Err(unreachable(match errors.is_empty() {
                true => format!("no member that answers has reached revision {revision}"),
                false => errors.join("; "),
            }));
        }
        wait(RETRY_DELAY);
    }
}

/// The current revision, obtained by a linearizable read.
fn current_revision(global: &Global) -> Result<Revision, CommandError> {
    let empty_request = encode_list(&[Transaction::default().operation()]);
    let mut connection = Connection::open(global)?;
    let answer = connection.ask(Access::Read, empty_request.into()).map_err(|mut error| {
        error.message += ". With --stale, a backup takes what one member has";
        error
    })?;
    connection.close();
    Ok(answer.revision)
}

/// The members that have reached `revision`: followers before the leader, then by highest applied index.
fn sources(global: &Global, cluster: ClusterId, revision: Revision) -> Result<Vec<Source>, CommandError> {
    let source = |PolledMember { endpoint, answer, .. }| Some(Source { endpoint, status: answer.ok()?.status });
    let members = members::ask_all(global)?;
    let denial = members.iter().find_map(|member| member.answer.as_ref().err().filter(|error| is_denial(error)));
    if let Some(why) = denial.filter(|_| members::statuses(&members).next().is_none()) {
        let why = format!("no backup was taken: {why}. A backup needs the role ios:backup");
        return Err(CommandError::new(Exit::NotDone, why));
    }
    let mut sources: Vec<Source> = members.into_iter().filter_map(source).collect();
    sources.retain(|source| source.status.cluster == Some(cluster) && source.status.revision >= revision);
    sources.sort_by_key(|source| (source.status.role == Role::Leader, Reverse(source.status.applied)));
    Ok(sources)
}

/// Copies the snapshot of `source` to `target`. The first attempt takes the writer from `unused_writer`. Retries open
/// the target again.
fn copy_from(
    cluster: ClusterId,
    source: &Source,
    (target, unused_writer): (&Target, &mut Option<Writer>),
    timeout: Span,
) -> Result<(Head, u64), CopyError> {
    let copy = SnapshotCopy::begin(cluster, at(source.endpoint.as_str()), source.status.applied, timeout)?;
    let snapshot = copy.snapshot();
    let head = Head::new(cluster, source.status.node, unix_ns(), snapshot.revision, snapshot.seal.index);
    let writer = unused_writer.take().map_or_else(|| Writer::open(target), Ok)?;
    match write_backup(copy, &head, writer) {
        Ok(bytes) => Ok((head, bytes)),
        // A stream cannot be rewound for a retry.
        Err(CopyError::Member(error)) if !matches!(target, Target::File(_)) => {
            let (node, endpoint) = (source.status.node, &source.endpoint);
            let message = format!("the backup is cut off: {node} at {endpoint}: {error}. Run the command again");
            Err(CommandError::new(Exit::Unreachable, message).into())
        }
        Err(error) => Err(error),
    }
}

fn write_backup(mut copy: SnapshotCopy, head: &Head, mut writer: Writer) -> Result<u64, CopyError> {
    let invalid = |_| io::Error::other("the received data is not a snapshot");
    let (mut encoder, head_bytes) = Encoder::begin(head);
    writer.write(&head_bytes)?;
    let mut clock = Clock::default();
    let mut started = clock.now();
    while let Some(block) = copy.next_block()? {
        writer.write(&encoder.block(&block).map_err(invalid)?)?;
        // Sleeps as long as the block took to copy, so that the member has half of the time for its other clients.
        wait(clock.now().since(started).min(THROTTLE_MAX));
        started = clock.now();
    }
    writer.write(&encoder.finish().map_err(invalid)?)?;
    Ok(writer.finish()?)
}

/// Checks a backup, and shows what it holds.
fn inspect(global: &Global, path: &Path) -> Result<Exit, CommandError> {
    let default_configuration = Configuration::new(ConfigurationDraft::default()).expect("the defaults are valid");
    let file::Backup { head, bytes, state, configuration } = file::read(path, &default_configuration)?;
    let file::Contents { keys, leases, leased_keys } = file::Contents::of(&state);
    let members: Vec<String> = configuration.members.iter().map(ToString::to_string).collect();
    let Head { cluster, member, time, revision, index, .. } = &head;
    match global.output.unwrap_or(Format::Simple) {
        Format::Json => line(json!({
            "cluster": cluster.to_string(), "member": member.0, "time": time, "revision": revision.0,
            "index": index.0, "keys": keys, "leases": leases, "leased_keys": leased_keys, "bytes": bytes,
            "members": configuration.members.iter().map(|member| member.0).collect::<Vec<_>>(),
        }))?,
        Format::Simple | Format::Table | Format::Wide => data(
            format!(
                "cluster   {cluster}, members {}\ntaken     {time} from {member}\nrevision  {revision}\n\
                 keys      {keys}, {bytes} bytes\nleases    {leases}, with {leased_keys} keys\n\
                 state     whole and undamaged\n",
                members.join(" ")
            )
            .as_bytes(),
        )?,
    }
    Ok(Exit::Ok)
}
