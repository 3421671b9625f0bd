//! Chooses the revision at which the store continues after `ios import`.

use crate::{
    exit::{CommandError, Exit},
    options::Global,
    process::output::print_notice,
};
use iosdb_admin::members;
use iosdb_client::{Store, StoreError};
use iosdb_core::{
    Nanos, Revision, UnixTime,
    backup::{RevisionClock, first_restored_number},
};
use iosdb_net::clock::unix_ns;
use iosdb_store::{ExecutionError, Operation, RAISED_REVISION_MAX};

/// How far this machine's clock may be behind that of the cluster. The clocks of clients are often less exact.
const CLOCK_LAG_MAX: Nanos = Nanos::secs(60);
const SHORT_CLOCK_BEGINS: UnixTime =
    UnixTime::from_nanos(RevisionClock::SHORT_EPOCH_TICKS * RevisionClock::SHORT_TICK_NANOS);

/// Fails if this machine's clock is too early to derive a revision from it. Neither an export nor etcd records a time,
/// so the clock is compared with the cluster's time, and with the time at which the clock for revisions begins.
pub fn check_clock(global: &Global) -> Result<(), CommandError> {
    let now = UnixTime::from_nanos(unix_ns());
    let cluster_time = members::wall_clock_time(&global.cluster())?;
    let evidence = match cluster_time.filter(|time| time.since(now) > CLOCK_LAG_MAX) {
        Some(time) => format!("but the cluster's time is {time:.0}"),
        None if now < SHORT_CLOCK_BEGINS => "so it has probably been reset".to_owned(),
        None => return Ok(()),
    };
    let message = format!(
        "the clock of this machine shows {now:.0}, {evidence}. The import derives the store's revision from this \
         clock, so fencing tokens could fall. Set the clock, and repeat this command. To import anyway, add \
         --ignore-clock"
    );
    Err(CommandError::new(Exit::NotDone, message))
}

/// Continues like a restored cluster whose backup has the revision `highest`: above all revisions that the exported
/// cluster can have issued since the export, and without a history. Returns the store's revision.
pub fn continue_from_clock(store: &Store, highest: Revision) -> Result<Revision, CommandError> {
    let revision = Revision(first_restored_number(highest.0, unix_ns())).min(RAISED_REVISION_MAX);
    let revision = raise_to(store, revision)?;
    match store.execute(Operation::Compact { revision }) {
        Ok(_) | Err(StoreError::Refused(ExecutionError::Compacted(_))) => Ok(revision),
        Err(error) => Err(error.into()),
    }
}

/// Returns the store's revision, which is at least `revision`.
pub fn raise_to(store: &Store, revision: Revision) -> Result<Revision, CommandError> {
    let raised = store.execute(Operation::RaiseRevision { revision })?.revision;
    if let Some(warning) = iosdb_server::long_revisions_warning(revision.0) {
        print_notice(format_args!("warning: {warning}"));
    }
    Ok(raised)
}
