//! `ios backup --follow` drives a [`Follower`], the client that keeps an archive up to date. An archive consists of
//! bases (full backups) and segments (files of later changes). Each kind of the follower's tasks has its own thread, so
//! a slow task does not delay tasks of other kinds.

use super::{
    Destination,
    archive::catalog_of,
    arguments::Backup,
    ask, copy_from_any_source,
    input::is_encrypted,
    location::Location,
    target::{Target, Writer, remove_unlocked_parts},
};
use crate::{
    client_tls::tls,
    connection::{self, endpoints, with_store},
    exit::{CommandError, Exit},
    options::Global,
    output::notice,
    temporary,
};
use bytes::Bytes;
use iosdb_client::driver::find_cluster;
use iosdb_core::{ClusterId, Span, UnixTime};
use iosdb_net::clock::{Clock, unix_ns};
use iosdb_store::archive::{BackupRequest, Catalog, Done, FollowError, FollowOptions, Follower, Object, Task};
use std::{
    sync::mpsc::{self, Sender},
    thread,
};

/// While a task keeps failing, a warning is printed at this interval.
const REMINDER_INTERVAL: Span = Span::secs(60);
/// The names of the threads, in the order of [`thread_of`].
const THREADS: [&str; 5] =
    ["reading changes", "reporting to the cluster", "storing changes", "taking a base", "pruning"];

fn thread_of(task: &Task) -> usize {
    match task {
        Task::Read(_) => 0,
        Task::Write(_) => 1,
        Task::Store(..) => 2,
        Task::TakeBase => 3,
        Task::Delete(_) => 4,
    }
}

#[derive(Clone)]
struct Worker {
    global: Global,
    arguments: Backup,
    folder: Location,
    cluster: ClusterId,
}

pub fn run(global: &Global, arguments: &Backup, folder: Location) -> Result<Exit, CommandError> {
    let (stop, signals) = mpsc::channel();
    temporary::survive_reloads(move |signal| _ = stop.send(signal))?;
    let catalog = prepare(global, arguments, &folder)?;
    match catalog.segments.last() {
        Some(last) => notice(format_args!("{folder}: the archive continues after revision {}", last.end.revision)),
        None => notice(format_args!("{folder}: the archive begins")),
    }
    let worker = Worker { global: global.clone(), arguments: arguments.clone(), folder, cluster: catalog.cluster };
    let (results, finished) = mpsc::channel();
    let threads = THREADS.map(|name| worker.clone().start(name, results.clone()));
    let (options, mut clock) = (options(arguments), Clock::default());
    let mut follower = Follower::new(options, catalog, clock.now(), UnixTime::from_nanos(unix_ns()));
    let mut shutdown = None;
    loop {
        if let Ok(signal) = signals.try_recv() {
            follower.drain();
            // After the first signal, the follower has until the timeout to store the last changes. A second signal
            // ends the process at once.
            shutdown = Some((signal, clock.now() + if shutdown.is_none() { global.timeout } else { Span::ZERO }));
        }
        if let Some((signal, _)) = shutdown.filter(|(_, deadline)| follower.is_drained() || clock.now() >= *deadline) {
            if !follower.is_drained() {
                notice("warning: the archive may lack the last changes; start this command again to add them");
            }
            temporary::remove_and_exit(signal);
        }
        if threads.iter().any(|(_, thread)| thread.is_finished()) {
            return Err(CommandError::new(Exit::Invariant, "a thread of the follower has ended"));
        }
        for task in follower.poll(clock.now()) {
            // The send fails only if the thread has ended, which the next iteration of the outer loop detects.
            let _ = threads[thread_of(&task)].0.send(task);
        }
        if let Ok((task, done)) = finished.recv_timeout(options.read_every.into())
            && let Err(error) = follower.finish(clock.now(), &task, done)
        {
            if let FollowError::Diverged(_) = error {
                return Err(CommandError::new(Exit::Usage, format!("{}: {error}", worker.folder)));
            }
            notice(format_args!("warning: {error}"));
        }
    }
}

fn options(arguments: &Backup) -> FollowOptions {
    let default = FollowOptions::default();
    let segment_every = arguments.flush_every.unwrap_or(default.segment_every);
    let warn_after = arguments.warn_after.unwrap_or(default.warn_after.max(segment_every.times(5)));
    // While the cluster is idle, only empty segments keep the archive current. They must be frequent enough that the
    // cluster does not warn about an overdue backup.
    let idle_max = if warn_after == Span::ZERO { Span::FOREVER } else { Span(warn_after.0 / 3) };
    FollowOptions {
        segment_every,
        empty_segment_every: default.empty_segment_every.min(idle_max).max(segment_every),
        base_every: arguments.every.unwrap_or(default.base_every),
        keep_for: arguments.keep_for,
        warn_after,
        ..default
    }
}

/// Checks for mistakes that no retry would correct, and returns the catalog of the folder.
fn prepare(global: &Global, arguments: &Backup, folder: &Location) -> Result<Catalog, CommandError> {
    if folder.is_standard_stream() || matches!(folder, Location::S3(_)) && !folder.is_folder() {
        let why = "--follow writes many files, and lists them to resume. Specify a directory or s3://BUCKET/PATH";
        return Err(CommandError::new(Exit::Usage, why));
    }
    with_store(global, |store| ask(store, BackupRequest::Follow))?;
    let cluster = cluster_of(global)?;
    folder.make_folder()?;
    let catalog = catalog_of(folder, &folder.list()?)?.unwrap_or(Catalog::new(cluster, []));
    if catalog.cluster != cluster {
        let why =
            format!("{folder} holds the archive of the cluster {}, but this cluster is {cluster}", catalog.cluster);
        return Err(CommandError::new(Exit::Usage, why + ". Even a restored cluster needs a new path"));
    }
    // A follower may lack the permission to read objects, so an unreadable base is not an error.
    let last_base = catalog.bases.last().map(|base| folder.join(&Object::Base(*base).name(cluster)));
    if arguments.recipient.is_empty() && last_base.is_some_and(|base| base.open().is_ok_and(is_encrypted)) {
        let why = format!("{folder} holds an encrypted archive. Specify --recipient, or follow into a new path");
        return Err(CommandError::new(Exit::Usage, why));
    }
    if let Location::Local(directory) = folder {
        remove_unlocked_parts(directory, |name| Object::parse(name).is_some());
    }
    Ok(catalog)
}

fn cluster_of(global: &Global) -> Result<ClusterId, CommandError> {
    let cluster = find_cluster(&endpoints(global)?, tls().as_ref(), global.timeout);
    cluster.map_err(|error| CommandError::unreachable("", error))
}

impl Worker {
    /// Starts the thread for one kind of task. The channels stay short, because the follower issues no further task of
    /// a kind until the previous one has finished.
    #[expect(clippy::disallowed_methods, reason = "tasks block")]
    fn start(
        self,
        name: &'static str,
        results: Sender<(Task, Option<Done>)>,
    ) -> (Sender<Task>, thread::JoinHandle<()>) {
        let (sender, tasks) = mpsc::channel();
        let work = move || {
            let (mut connection, mut clock, mut next_reminder) = (None, Clock::default(), None);
            for task in tasks {
                let result = self.perform(&task, &mut connection);
                match &result {
                    Ok(_) if next_reminder.take().is_some() => notice(format_args!("{name} works again")),
                    Err(error) if next_reminder <= Some(clock.now()) => {
                        notice(format_args!("warning: {name} fails, and is tried again: {error}"));
                        next_reminder = Some(clock.now() + REMINDER_INTERVAL);
                    }
                    _ => {}
                }
                if results.send((task, result.ok())).is_err() {
                    break;
                }
            }
        };
        (sender, thread::spawn(work))
    }

    fn perform(&self, task: &Task, connection: &mut Option<iosdb_client::Store>) -> Result<Done, CommandError> {
        let (mut done, recipients) = (Done::default(), &self.arguments.recipient[..]);
        match task {
            Task::Read(request) | Task::Write(request) => done.reply = Some(self.ask(connection, *request)?),
            Task::Store(object, content) => {
                let mut writer =
                    Writer::open(&Target::new_file(self.folder.join(&object.name(self.cluster))), recipients)?;
                writer.write(content)?;
                writer.finish()?;
            }
            Task::TakeBase => {
                let copy =
                    copy_from_any_source(&self.global, &self.arguments, Destination::Base(&self.folder, self.cluster))?;
                notice(format_args!(
                    "{}: new base at revision {}, {} bytes",
                    self.folder, copy.head.revision, copy.bytes
                ));
                done.base = copy.point;
                if self.arguments.keep_for.is_some() {
                    done.listed = self.list();
                }
            }
            Task::Delete(object) => self.folder.join(&object.name(self.cluster)).delete()?,
        }
        Ok(done)
    }

    /// Lists this cluster's objects in the folder. A failure only causes a warning: if it made the task `TakeBase`
    /// fail, the follower would repeat that task and store another base.
    fn list(&self) -> Vec<Object> {
        let names = self.folder.list().unwrap_or_else(|error| {
            notice(format_args!("warning: {error}. Files of failed uploads may outlive --keep-for"));
            Vec::new()
        });
        let objects = names.iter().filter_map(|name| Object::parse(name));
        objects.filter(|(cluster, _)| *cluster == self.cluster).map(|(_, object)| object).collect()
    }

    /// Sends a request, and connects first if necessary. The cluster's id is checked once per connection, after the
    /// first reply. That is enough, because a client never switches to another cluster after its first reply.
    fn ask(&self, connection: &mut Option<iosdb_client::Store>, request: BackupRequest) -> Result<Bytes, CommandError> {
        if let Some(connection) = connection {
            return ask(connection, request);
        }
        let new_connection = connection::open(&self.global)?;
        let reply = ask(&new_connection, request)?;
        if cluster_of(&self.global)? != self.cluster {
            return Err(CommandError::new(Exit::Unreachable, "another cluster answers at these addresses"));
        }
        *connection = Some(new_connection);
        Ok(reply)
    }
}
