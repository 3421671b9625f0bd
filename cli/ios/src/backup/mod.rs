//! `ios backup` copies the state of a running cluster to a target; `ios restore` bootstraps a new cluster from it.

pub mod recover;
pub mod arguments;
mod inspect;
mod restore;

pub use restore::restore;

use crate::{
    connection::client_options,
    exit::{Cause, CommandError, Exit},
    options::{Format, Global},
    process::{
        output::{print_bytes, print_notice},
        signals, systemd,
    },
};
use arguments::{Backup, BackupCommand};
use iosdb_backup::{
    ArchiveSchedule, BackupError, BackupJob, CompletedBackup, Location, Notice, RequestError, SERIES_RETRY_DELAY,
    Target, follow,
};
use iosdb_client::StoreError;
use iosdb_net::clock::{Clock, until};
use iosdb_store::files::backup::Head;
use serde_json::json;
use std::{
    path::Path,
    sync::{Arc, mpsc},
};

pub fn run(global: &Global, arguments: &Backup) -> Result<Exit, CommandError> {
    if let Some(BackupCommand::Inspect { file, identity }) = &arguments.command {
        return inspect::run(global, &identity.open(file)?);
    }
    let path = arguments.file.as_deref().expect("there is a file or a subcommand");
    let &Backup { stale, every, keep, warn_after, flush_every, keep_for, .. } = arguments;
    let cluster = global.cluster();
    let client = client_options();
    let recipients = arguments.recipient.clone();
    let job = BackupJob {
        cluster,
        client,
        recipients,
        stale,
        every,
        keep,
        warn_after,
        notify: Arc::new(|event| {
            // Only now may `systemctl start` succeed: the cluster has accepted the user, and the target is usable.
            if matches!(event, Notice::ArchiveBegins { .. } | Notice::ArchiveContinues { .. }) {
                systemd::notify_ready(&event.to_string());
            }
            print_notice(event)
        }),
        checksums: Default::default(),
    };
    if arguments.follow {
        let dir = Location::of(path).map_err(BackupError::from)?;
        let (stop_sender, stop_signals) = mpsc::channel();
        signals::clean_up_service_on_stop(move |signal| _ = stop_sender.send(signal))?;
        signals::clean_up_and_exit(follow(&job, dir, ArchiveSchedule { flush_every, keep_for }, &stop_signals)?);
    }
    systemd::notify_ready("taking full backups");
    let Some(every) = every else {
        signals::clean_up_on_stop()?;
        return take_backup(global, &job, path).map(|()| Exit::Ok);
    };
    signals::clean_up_service_on_stop(|signal| signals::clean_up_and_exit(signal))?;
    loop {
        let mut clock = Clock::default();
        let started = clock.now();
        let interval = match take_backup(global, &job, path) {
            Ok(()) => every,
            Err(error) if error.exit == Exit::Usage => return Err(error),
            Err(error) => {
                let retry_delay = every.min(SERIES_RETRY_DELAY);
                print_notice(format_args!("ios: {error}. The next attempt is in {retry_delay}"));
                retry_delay
            }
        };
        #[expect(clippy::disallowed_methods, reason = "this process has nothing else to do")]
        std::thread::sleep(until(clock.now(), started + interval));
    }
}

/// Takes one backup, and prints its file, revision, member and size.
fn take_backup(global: &Global, job: &BackupJob, path: &Path) -> Result<(), CommandError> {
    let CompletedBackup { path, target, head: Head { cluster, member, revision, time, .. }, bytes } = job.take(path)?;
    let text = match global.output.unwrap_or(Format::Simple) {
        Format::Json => json!({
            "operation": "backup", "file": path.display().to_string(), "cluster": cluster.to_string(),
            "member": member.0, "time": time, "revision": revision.0, "bytes": bytes,
        })
        .to_string(),
        Format::Simple | Format::Table | Format::Wide => {
            format!("{}: revision {revision} from {member}, {bytes} bytes", path.display())
        }
    };
    print_for_user(&target, &text)
}

/// Prints text for the user: to standard output, or to standard error if the backup goes to standard output.
pub fn print_for_user(target: &Target, text: &str) -> Result<(), CommandError> {
    if matches!(target, Target::Stdout) {
        print_notice(text);
        return Ok(());
    }
    print_bytes(format!("{text}\n").as_bytes())
}

impl From<BackupError> for CommandError {
    fn from(error: BackupError) -> Self {
        use BackupError::*;
        let message = error.to_string();
        match error {
            Usage(_) => Self::new(Exit::Usage, message),
            Defective { .. } | Database { .. } | Uncovered { .. } | BetweenTimelines { .. } | Denied(_) => {
                Self::new(Exit::NotDone, message)
            }
            Segment { error, .. } => Self { message, ..Self::from(*error) },
            Io { .. } => Self::new(Exit::Error, message),
            Request(RequestError { error: error @ StoreError::Misconfigured(_), .. }) => error.into(),
            Request(request) | NoRevision(request) => {
                let error = Self::from(request.error);
                // The message already lists the failed connections, so a timeout is not reported as the cause.
                let cause = error.cause.filter(|cause| *cause != Cause::Timeout);
                Self { message, cause, ..error }.caused_by(request.connections.errors())
            }
            Unreachable(unreachable) => Self::new(Exit::Unreachable, message).caused_by(unreachable.errors()),
            OtherCluster | NoSource(_) | CopiesFailed(_) | StreamCutOff { .. } => Self::new(Exit::Unreachable, message),
            ThreadExited => Self::new(Exit::Invariant, message),
        }
    }
}
