//! `ios import --etcd`: copies a running etcd to Ios, and follows its changes until the clients can switch.
//!
//! The import writes to Ios in two ways. Either way alone would give the right result:
//! - *Copying* compares Ios key by key with one revision of etcd, and writes the differences. If Ios is empty, every
//!   key is written. A final copy confirms that nothing differs.
//! - *Following* writes the changes of a watch as they arrive, which leaves little work for the final copy.
//!
//! If the watch misses changes because of a compaction or a broken connection, the import copies again to find them.
//!
//! Making Ios equal to etcd is harmless only as long as two assumptions hold, so the import checks both throughout:
//! - Nobody else writes to Ios. See [`authorship`].
//! - etcd still has the history that was copied from it. See [`continuity`].
//!
//! These two modules only decide, and do no I/O. If an assumption fails, the import stops with a [`Conflict`].
//!
//! A client may still hold an etcd revision when it switches to Ios. So the import raises the revision of Ios far above
//! that of etcd, and compacts all lower revisions. A client that uses its old revision then gets an error and reads
//! again, and never mistakes a changed key for an unchanged one.

mod authorship;
mod conflict;
mod continuity;
mod copy;
mod leases;
mod target;
mod users;

use super::{
    COMPARISONS_MAX, CopyError, QUIET_PERIOD,
    client::{EtcdClient, Position},
    connector, snapshot,
};
use crate::{
    connection::{self, CLOSE_TIMEOUT},
    exit::{CommandError, Exit},
    kv_commands::arguments::Etcd,
    options::{Format, Global},
    process::{
        output::{format_count, format_table, print_bytes, print_line, print_notice},
        signals,
    },
    quota,
};
use authorship::Run;
use conflict::Conflict;
use continuity::{Baseline, Extent};
use copy::CopySummary;
use iosdb_client::Store;
use iosdb_core::{
    LeaseId, Nanos, Revision, Time, UnixTime,
    backup::{first_number_from_clock, first_restored_number},
};
use iosdb_gateway::database::{AuthState, Database};
use iosdb_net::clock::unix_ns;
use serde_json::json;
use signal_hook::{
    consts::{SIGINT, SIGTERM},
    flag,
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use target::Target;
use users::Users;

/// How far the revisions of Ios start above those of etcd, at least. At 10,000 writes a second, etcd would need 11 days
/// to create this many revisions during the import.
const REVISION_GAP: u64 = 10_000_000_000;
/// The longest interval between two checks of both stores and of etcd's list of leases.
const POLL_INTERVAL: Nanos = Nanos::secs(1);
/// Pause before another attempt to connect.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// What an import does if Ios has keys when it starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExistingKeys {
    Reject,
    /// Replace them, if an earlier run of the import has written them and there is no conflict with that run.
    Replace,
    /// Replace them, whatever has happened since an earlier run.
    Discard,
}

struct Import {
    target: Target,
    etcd: EtcdClient,
    existing_keys: ExistingKeys,
    /// The latest position that etcd has reported.
    position: Position,
    /// What Ios holds of etcd. `None` until this run has completed a copy.
    baseline: Option<Baseline>,
    /// Whether `etcd` is another connection than the one over which `baseline` was last confirmed.
    has_reconnected: bool,
    /// The etcd leases that also exist in Ios, with their TTLs.
    leases: BTreeMap<LeaseId, Nanos>,
    /// When [`Self::poll`] is next due.
    poll_at: Time,
    users: Users,
}

/// Copies the etcd at `url` to Ios.
pub fn import(
    store: &Store,
    global: &Global,
    url: &str,
    options: &Etcd,
    existing_keys: ExistingKeys,
) -> Result<Exit, CommandError> {
    let connect = connector(global, url, options)?;
    let import = connect().and_then(|etcd| Import::new(store, global, etcd, existing_keys));
    let mut import = import.map_err(CopyError::into_command_error)?;
    let result = import.run(global, connect);
    let store = import.target.store;
    let result = result.map_err(|error| connection::explain_timeout(&store, error));
    store.with_timeout(CLOSE_TIMEOUT.into()).close();
    result
}

/// A flag that is set by the first SIGINT or SIGTERM. A second signal terminates the process immediately.
fn interrupt_flag() -> Result<Arc<AtomicBool>, CommandError> {
    let is_interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM].into_iter().filter(|signal| !signals::is_ignored(*signal)) {
        let result = flag::register_conditional_default(signal, is_interrupted.clone());
        let result = result.and_then(|_| flag::register(signal, is_interrupted.clone()));
        result.map_err(|error| CommandError::system("handle signals", error))?;
    }
    Ok(is_interrupted)
}

fn print_summary(global: &Global, summary: &CopySummary, import: &Import) -> Result<(), CommandError> {
    let CopySummary { revision, keys, .. } = summary;
    let leases = import.leases.len();
    let ios_revision = import.target.revision();
    let AuthState { is_enabled, users, roles } = &import.users.access;
    let users = users.len();
    let roles = roles.len();
    let authentication = if *is_enabled { ", and authentication is on" } else { "" };
    let access = match users + roles {
        0 => String::new(),
        _ => format!(
            "; its {} and {} are copied{authentication}",
            format_count(users, "user"),
            format_count(roles, "role")
        ),
    };
    match global.output.unwrap_or(Format::Simple) {
        Format::Simple => print_line(format_args!(
            "safe to switch: both stores have the same {} and {}, as of revision {revision} of etcd{access}",
            format_count(keys, "key"),
            format_count(leases, "lease")
        )),
        Format::Json => print_line(json!({
            "operation": "import", "keys": keys, "leases": leases, "etcd_revision": revision,
            "revision": ios_revision.0, "users": users, "roles": roles,
        })),
        Format::Table | Format::Wide => {
            let row = vec![keys.to_string(), leases.to_string(), revision.to_string(), ios_revision.to_string()];
            print_bytes(format_table(&["KEYS", "LEASES", "ETCD-REVISION", "REVISION"], &[row]).as_bytes())
        }
    }
}

impl Import {
    fn new(
        store: &Store,
        global: &Global,
        mut etcd: EtcdClient,
        existing_keys: ExistingKeys,
    ) -> Result<Self, CopyError> {
        let position = etcd.position()?;
        let run = Run {
            etcd_cluster: position.cluster,
            etcd_revision: position.revision,
            ios_revision: target::current_revision(store)?,
        };
        let users = Users::new(store)?;
        let store = connection::open_store_as(global, run.program_name()).map_err(CopyError::Fatal)?;
        Ok(Self {
            target: Target::new(store, run),
            etcd,
            existing_keys,
            position,
            baseline: None,
            has_reconnected: false,
            leases: BTreeMap::new(),
            poll_at: Time::ZERO,
            users,
        })
    }

    fn run(
        &mut self,
        global: &Global,
        connect: impl Fn() -> Result<EtcdClient, CopyError>,
    ) -> Result<Exit, CommandError> {
        self.check_existing_keys().map_err(CopyError::into_command_error)?;
        self.check_quota(global).map_err(CopyError::into_command_error)?;
        self.raise_revision_and_compact().map_err(CopyError::into_command_error)?;
        let CopySummary { keys, revision, .. } = retry_if_stale(|| self.copy()).map_err(CopyError::with_resume_hint)?;
        let is_interrupted = interrupt_flag()?;
        let verb = if keys == 1 { "is" } else { "are" };
        print_notice(format_args!(
            "{} {verb} copied, as of revision {revision} of etcd; later changes are copied as they happen",
            format_count(keys, "key")
        ));
        print_notice(
            "to switch to Ios: stop the clients that write to etcd, press Ctrl-C here, and wait for the message \"safe \
             to switch\"",
        );
        self.follow_with_retries(revision, &connect, &is_interrupted).map_err(CopyError::with_resume_hint)?;
        // Reconnect, because the token may have expired, and because the old connection has a watch that is no longer
        // read. A conflict in Ios matters more than an etcd that is gone, so it is reported first.
        retry_if_stale(|| self.target.check()).map_err(CopyError::with_resume_hint)?;
        self.replace_connection(connect().map_err(CopyError::with_resume_hint)?);
        let summary = self.finish(global.login.name()).map_err(CopyError::with_resume_hint)?;
        print_summary(global, &summary, self)?;
        Ok(Exit::Ok)
    }

    /// Fails if Ios has keys that the import must not replace.
    fn check_existing_keys(&mut self) -> Result<(), CopyError> {
        let keys = self.target.store.range("").count()?;
        match self.existing_keys {
            _ if keys == 0 => Ok(()),
            ExistingKeys::Discard => Ok(()),
            ExistingKeys::Replace => self.check_previous_run(),
            ExistingKeys::Reject => {
                let message = format!(
                    "nothing was written: Ios has {}; to import anyway and delete the keys that etcd does not have, \
                     add --replace. Unless an earlier import has written them, add --accept-loss too",
                    format_count(keys, "key")
                );
                Err(CopyError::Fatal(CommandError::new(Exit::NotDone, message)))
            }
        }
    }

    /// Checks that this run resumes an earlier one, and makes the checks that the earlier run would have made had it
    /// kept running. Clients may have overwritten every trace of that run, so without one the keys count as theirs.
    fn check_previous_run(&mut self) -> Result<(), CopyError> {
        let Some((run, last_key)) = self.target.previous_run()? else { return Err(Conflict::NoPreviousRun.into()) };
        let earlier = Position { cluster: run.etcd_cluster, revision: run.etcd_revision, log_index: 0 };
        continuity::check_position(earlier, self.position)?;
        let baseline = Baseline { revision: run.etcd_revision, extent: Extent::Through(last_key) };
        self.has_reconnected = true;
        retry_if_stale(|| {
            let revision = self.update_position()?;
            self.verify(&baseline, revision).map(drop)
        })
    }

    /// Fails if the data of etcd would exceed the quota.
    fn check_quota(&mut self, global: &Global) -> Result<(), CopyError> {
        if let Some(current) = quota::query_utilization(global)
            && self.etcd.state_bytes_bound()? > current.limit
        {
            let inventory = snapshot::read_snapshot(&mut self.etcd, Database::inventory)?;
            quota::check_import(current, inventory.state_bytes).map_err(CopyError::Fatal)?;
        }
        Ok(())
    }

    /// Raises the revision of Ios, and compacts all lower revisions.
    fn raise_revision_and_compact(&mut self) -> Result<(), CopyError> {
        self.users.refresh(&mut self.etcd)?;
        if self.users.access.is_enabled && !users::auth_status(&self.target.store)?.is_enabled {
            print_notice(
                "warning: etcd has authentication on, but Ios is open to all clients until the users are copied at \
                 the end of the import",
            );
        }
        // The revision comes from the clock, as in a restore. So a later restore of this cluster continues above it.
        let highest = self.update_position()?.max(0).cast_unsigned() + REVISION_GAP;
        let now = unix_ns();
        if first_number_from_clock(highest, now).is_none() {
            print_notice(format_args!(
                "warning: the clock of this machine shows {:.0}, which is wrong, or behind the revisions of etcd. The \
                 revisions of Ios still begin above those of etcd",
                UnixTime::from_nanos(now)
            ));
        }
        let revision = self.target.raise_revision(Revision(first_restored_number(highest, now)))?;
        if let Some(warning) = iosdb_server::long_revisions_warning(revision.0) {
            print_notice(format_args!("warning: {warning}"));
        }
        self.target.compact(revision)
    }

    /// Follows etcd from `copied_revision` until `is_interrupted` is set, and copies again after each gap.
    fn follow_with_retries(
        &mut self,
        copied_revision: i64,
        connect: impl Fn() -> Result<EtcdClient, CopyError>,
        is_interrupted: &AtomicBool,
    ) -> Result<(), CopyError> {
        let mut last_copy = Ok(copied_revision);
        let mut last_error = String::new();
        loop {
            match last_copy.and_then(|revision| self.follow(revision, is_interrupted)) {
                Ok(()) => return Ok(()),
                Err(CopyError::Stale | CopyError::Unreachable(_)) if is_interrupted.load(Ordering::Relaxed) => {
                    return Ok(());
                }
                Err(CopyError::Stale) => {}
                Err(CopyError::Unreachable(error)) => {
                    if last_error != error.message {
                        print_notice(format_args!("{error}; trying again"));
                        last_error = error.message;
                    }
                    #[expect(clippy::disallowed_methods, reason = "this process has nothing else to do")]
                    std::thread::sleep(RECONNECT_DELAY);
                    if let Ok(etcd) = connect() {
                        self.replace_connection(etcd);
                    }
                }
                Err(error) => return Err(error),
            }
            last_copy = self.target.check().and_then(|()| self.copy()).map(|summary| summary.revision);
        }
    }

    fn replace_connection(&mut self, etcd: EtcdClient) {
        self.etcd = etcd;
        self.has_reconnected = true;
        // Each connection has its own clock.
        self.poll_at = Time::ZERO;
    }

    /// Reads the position of etcd, and checks that it follows the previous one. Returns etcd's revision.
    fn update_position(&mut self) -> Result<i64, CopyError> {
        let position = self.etcd.position()?;
        continuity::check_position(self.position, position)?;
        if self.has_reconnected {
            continuity::check_log_index(self.position, position)?;
        }
        self.position = position;
        Ok(position.revision)
    }

    /// If it is time, checks both stores and keeps the leases alive. Every long step must call this often.
    fn poll(&mut self) -> Result<(), CopyError> {
        if self.etcd.now() < self.poll_at {
            return Ok(());
        }
        self.target.check()?;
        self.update_position()?;
        self.sync_leases()?;
        self.poll_at = self.etcd.now() + POLL_INTERVAL;
        self.schedule_refresh();
        Ok(())
    }

    // ---- Cutover.

    /// Copies repeatedly, until a full comparison finds no difference and etcd has received no writes in the meantime.
    /// Users are copied last, because the import may lose its permissions once they are in force.
    fn finish(&mut self, login: Option<&str>) -> Result<CopySummary, CopyError> {
        for _ in 0..COMPARISONS_MAX {
            match self.compare() {
                Ok(Some(summary)) => {
                    for request in self.users.import_requests(&self.target.store, login)? {
                        self.poll()?;
                        users::send_request(&self.target.store, &request)?;
                    }
                    return Ok(summary);
                }
                Ok(None) | Err(CopyError::Stale) => {}
                Err(error) => return Err(error),
            }
        }
        let message = "not safe to switch: clients are still writing to etcd";
        Err(CopyError::Fatal(CommandError::new(Exit::NotDone, message)))
    }

    /// Compares both stores and repairs any differences. Returns `None` if there were differences, or if etcd received
    /// a write during the comparison or the [`QUIET_PERIOD`] after it.
    fn compare(&mut self) -> Result<Option<CopySummary>, CopyError> {
        self.users.refresh(&mut self.etcd)?;
        let summary = self.copy()?;
        if summary.changed_keys > 0 {
            return Ok(None);
        }
        let end = self.etcd.now() + QUIET_PERIOD;
        while self.etcd.now() < end {
            self.poll()?;
            self.etcd.wait(end.min(self.poll_at))?;
        }
        self.poll_at = Time::ZERO;
        self.poll()?;
        let is_same = self.update_position()? == summary.revision && !self.users.have_changed(&mut self.etcd)?;
        Ok(is_same.then_some(summary))
    }
}

/// Repeats `attempt` a limited number of times, as long as it finds the copy stale.
fn retry_if_stale<T>(mut attempt: impl FnMut() -> Result<T, CopyError>) -> Result<T, CopyError> {
    for _ in 1..COMPARISONS_MAX {
        match attempt() {
            Err(CopyError::Stale) => {}
            result => return result,
        }
    }
    attempt()
}

impl From<Conflict> for CopyError {
    fn from(conflict: Conflict) -> Self {
        CopyError::Conflict(CommandError::new(Exit::NotDone, conflict.to_string()))
    }
}
