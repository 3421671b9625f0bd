//! `ios backup` copies the state of a running cluster to a target; `ios restore` bootstraps a new cluster from it.
//!
//! A backup holds every write that was acknowledged before the command began. The command gets the current revision by
//! a linearizable read, then requests a snapshot from a member that has reached that revision. It prefers followers,
//! to keep load off the leader. If the member fails during the copy, the command retries with another member, unless
//! the target is a stream.

pub mod archive;
pub mod arguments;
pub mod file;
mod follow;
mod input;
mod inspect;
#[cfg_attr(not(feature = "backup-extras"), path = "disabled/keys.rs")]
mod keys;
mod location;
mod restore;
#[cfg_attr(not(feature = "backup-extras"), path = "disabled/s3.rs")]
mod s3;
mod snapshot_copy;
pub mod target;

pub use input::is_backup;
pub use restore::restore;

use crate::{
    client_tls::{at, tls},
    connection::{endpoints, explain_timeout, with_store},
    exit::{CommandError, Exit},
    options::{Format, Global},
    output::notice,
    temporary,
};
use arguments::{Backup, BackupCommand};
use bytes::Bytes;
use file::{FOLDER_SERIES, dated_path, delete_oldest};
use iosdb_client::driver::find_cluster;
use iosdb_core::{
    ClusterId, Revision, Span, UnixTime,
    message::{Role, Status},
    service::SnapshotError,
};
use iosdb_net::clock::{Clock, unix_ns};
use iosdb_operator::members::{self, PolledMember};
use iosdb_store::{
    Operation, Transaction,
    archive::{BackupRequest, Object, Point},
    encode_list,
    files::backup::{Encoder, Head, utc},
};
use location::Location;
use serde_json::json;
use snapshot_copy::SnapshotCopy;
use std::{
    cmp::Reverse,
    io,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};
use target::{Target, Writer, remove_abandoned};

/// Delay before the members are queried again.
const RETRY_DELAY: Span = Span::millis(100);
/// The longest pause after copying a block. It is short, because a member retains its snapshot only while the client
/// keeps reading.
const THROTTLE_MAX: Span = Span::millis(50);
/// The delay before a failed backup of a series (`--every`) is retried. If the interval of the series is shorter, that
/// interval is used instead.
const SERIES_RETRY_DELAY: Span = Span::secs(60);
/// The command gives up after this many failed copies.
const FAILED_COPIES_MAX: usize = 6;
/// The default of `--warn-after` without `--every`. The value suits a daily backup job.
const WARN_AFTER: Span = Span::secs(48 * 3600);
/// How many bytes at the start of a backup are searched for its [`Point`], the backup's position in the stream of
/// changes. If the backup has a point, it is encoded within these bytes.
const POINT_WITHIN_BYTES: usize = 1 << 20;
#[cfg(not(feature = "backup-extras"))]
const NO_EXTRAS: &str =
    "this build has neither S3 nor encryption. For both, run: cargo build --release --features backup-extras";

pub fn run(global: &Global, arguments: &Backup) -> Result<Exit, CommandError> {
    if let Some(BackupCommand::Inspect { file, identity }) = &arguments.command {
        return inspect::run(global, &archive::Archive::open(file, identity)?);
    }
    let path = arguments.file.as_deref().expect("there is a file or a subcommand");
    // `age` refuses some mixes of recipient key types. No retry would correct that, so check before the first backup.
    keys::check(&arguments.recipient)?;
    if arguments.follow {
        return follow::run(global, arguments, Location::of(path)?);
    }
    let Some(every) = arguments.every else {
        take_backup(global, arguments, path)?;
        return Ok(Exit::Ok);
    };
    temporary::survive_reloads(|signal| temporary::remove_and_exit(signal))?;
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

/// Sends a request about backups, and returns the reply.
fn ask(store: &iosdb_client::Store, request: BackupRequest) -> Result<Bytes, CommandError> {
    store.send(encode_list(&[Operation::Backup(request)])).map(|answer| answer.reply).map_err(|error| {
        let mut error = explain_timeout(store, error.into());
        if error.is_denial() {
            error.message += ". A backup needs the role ios:backup";
        }
        error
    })
}

/// Tells the cluster that a backup has just been taken. The backup is valid even if this report fails.
fn report(global: &Global, arguments: &Backup) -> Result<(), CommandError> {
    let default_warn_after = arguments.every.map_or(WARN_AFTER, |every| every.times(2) + SERIES_RETRY_DELAY.times(5));
    let request = BackupRequest::Report {
        // The store caps this at its own time of day, so the maximum means "now".
        time: UnixTime(u64::MAX),
        warn_after: arguments.warn_after.unwrap_or(default_warn_after),
    };
    if let Err(error) = with_store(global, |store| ask(store, request)) {
        notice(format_args!("warning: the backup is complete, but the cluster has not recorded it: {error}"));
    }
    Ok(())
}

/// If the backup belongs to a series, returns the path of the series, which is the backup's path without the date.
fn series_of(arguments: &Backup, path: &Path) -> Result<Option<PathBuf>, CommandError> {
    let location = Location::of(path)?;
    if location.is_folder() {
        return location.make_folder().map(|()| Some(path.join(FOLDER_SERIES)));
    }
    let is_series = arguments.every.is_some() || arguments.keep.is_some();
    // An existing file under the undated name is fine: a series never overwrites it.
    if is_series && !path.is_file() && Target::of(path)?.is_stream() {
        let message = "--every and --keep write files with a date in the name. Specify a file, not a stream";
        return Err(CommandError::new(Exit::Usage, message));
    }
    Ok(is_series.then(|| path.to_owned()))
}

/// Takes one backup, and prints its file, revision, member and size.
fn take_backup(global: &Global, arguments: &Backup, path: &Path) -> Result<(), CommandError> {
    let series = series_of(arguments, path)?.inspect(|series| remove_abandoned(series));
    let path = &series.as_ref().map_or(path.to_owned(), |series| dated_path(series, &utc(unix_ns())));
    let target = Target::of(path)?;
    let Copied { head, bytes, .. } = copy_from_any_source(global, arguments, Destination::Plain(&target))?;
    if let Some((series, keep)) = series.zip(arguments.keep) {
        delete_oldest(&series, path, keep as usize)?;
    }
    if !arguments.stale {
        report(global, arguments)?;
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

#[derive(Clone, Copy)]
enum Destination<'a> {
    Plain(&'a Target),
    /// A new base (a full backup) in an archive. The fields are the archive's folder and the archived cluster. The name
    /// of a base contains its [`Point`], so the name is known only after the copy has begun.
    Base(&'a Location, ClusterId),
}

struct Copied {
    head: Head,
    point: Option<Point>,
    /// The length of the stored file.
    bytes: u64,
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

/// Copies a snapshot from a member that has reached the current revision. With `--stale`, any member will do.
fn copy_from_any_source(
    global: &Global,
    arguments: &Backup,
    destination: Destination<'_>,
) -> Result<Copied, CommandError> {
    let unreachable = |why: String| CommandError::new(Exit::Unreachable, format!("no backup was taken: {why}"));
    let cluster = find_cluster(&endpoints(global)?, tls().as_ref(), global.timeout)
        .map_err(|error| unreachable(error.to_string()).caused_by(error.errors()))?;
    let revision = if arguments.stale { Revision(0) } else { current_revision(global)? };
    // Opening a pipe blocks until it has a reader, so the target is opened before the timeout starts.
    let mut writer = match destination {
        Destination::Plain(target) => Some(Writer::open(target, &arguments.recipient)?),
        Destination::Base(_, archived_cluster) if archived_cluster == cluster => None,
        Destination::Base(..) => return Err(unreachable("another cluster answers at these addresses".to_owned())),
    };
    let mut clock = Clock::default();
    let deadline = clock.now() + global.timeout;
    let mut errors: Vec<String> = Vec::new();
    loop {
        for source in sources(global, cluster, revision)? {
            match copy_from(cluster, &source, (destination, &mut writer), &arguments.recipient, global.timeout) {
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
    let answer = with_store(global, |store| Ok(store.send(empty_request)?)).map_err(|mut error| {
        error.message += ". With --stale, a backup needs no quorum: it copies the current state of one member";
        error
    })?;
    Ok(answer.revision)
}

/// The members that have reached `revision`. The leader comes last, and the others are sorted by descending applied
/// index.
fn sources(global: &Global, cluster: ClusterId, revision: Revision) -> Result<Vec<Source>, CommandError> {
    let source = |PolledMember { endpoint, answer, .. }| Some(Source { endpoint, status: answer.ok()?.status });
    let members = members::ask_all(&global.cluster())?;
    let denial = members.iter().find_map(|member| member.error().filter(|error| error.is_denial()));
    if let Some(why) = denial.filter(|_| members::statuses(&members).next().is_none()) {
        let why = format!("no backup was taken: {why}. A backup needs the role ios:backup");
        return Err(CommandError::new(Exit::NotDone, why));
    }
    let mut sources: Vec<Source> = members.into_iter().filter_map(source).collect();
    sources.retain(|source| source.status.cluster == Some(cluster) && source.status.revision >= revision);
    sources.sort_by_key(|source| (source.status.role == Role::Leader, Reverse(source.status.applied)));
    Ok(sources)
}

/// Copies the snapshot of `source`. Takes the already open writer from `unused_writer`, if there is one. Otherwise
/// opens the target.
fn copy_from(
    cluster: ClusterId,
    source: &Source,
    (destination, unused_writer): (Destination<'_>, &mut Option<Writer>),
    recipients: &[keys::Recipient],
    timeout: Span,
) -> Result<Copied, CopyError> {
    let mut copy = SnapshotCopy::begin(cluster, at(source.endpoint.as_str()), source.status.applied, timeout)?;
    let snapshot = copy.snapshot();
    let head = Head::new(cluster, source.status.node, unix_ns(), snapshot.revision, snapshot.seal.index);
    let (mut encoder, mut first_bytes) = Encoder::begin(&head);
    let target = match destination {
        Destination::Plain(target) => target,
        Destination::Base(folder, _) => &loop {
            if let Some(point) = encoder.point() {
                break Target::new_file(folder.join(&Object::Base(point).name(cluster)));
            }
            let block = copy.next_block()?.filter(|_| first_bytes.len() < POINT_WITHIN_BYTES);
            let block = block.ok_or_else(|| io::Error::other("its snapshot is older than the archive"))?;
            first_bytes.extend(encoder.block(&block).map_err(not_a_snapshot)?);
        },
    };
    let mut writer = unused_writer.take().map_or_else(|| Writer::open(target, recipients), Ok)?;
    writer.write(&first_bytes)?;
    let point = encoder.point();
    match write_backup(copy, encoder, writer) {
        Ok(bytes) => Ok(Copied { head, point, bytes }),
        // A stream cannot be rewound for a retry.
        Err(CopyError::Member(error)) if target.is_stream() => {
            let (node, endpoint) = (source.status.node, &source.endpoint);
            let message = format!("the backup is cut off: {node} at {endpoint}: {error}. Run the command again");
            Err(CommandError::new(Exit::Unreachable, message).into())
        }
        Err(error) => Err(error),
    }
}

fn not_a_snapshot(_: SnapshotError) -> io::Error {
    io::Error::other("the received data is not a snapshot")
}

fn write_backup(mut copy: SnapshotCopy, mut encoder: Encoder, mut writer: Writer) -> Result<u64, CopyError> {
    let mut clock = Clock::default();
    let mut started = clock.now();
    while let Some(block) = copy.next_block()? {
        writer.write(&encoder.block(&block).map_err(not_a_snapshot)?)?;
        // Pauses for as long as the copy of the block took, which leaves the member half of its time for other clients.
        wait(clock.now().since(started).min(THROTTLE_MAX));
        started = clock.now();
    }
    writer.write(&encoder.finish().map_err(not_a_snapshot)?)?;
    Ok(writer.finish()?)
}
