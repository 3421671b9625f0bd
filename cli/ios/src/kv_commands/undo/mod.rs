//! `ios undo` and `ios revert`: read a [plan](iosdb_store::undo), show it, ask for confirmation, and apply it.
//!
//! The whole plan is read before the first write. So the command writes only what it has shown, and no longer needs the
//! history while it writes. That matters because its own writes may cause the history to be compacted.

mod report;
mod spool;

use super::{
    arguments::{Revert, Revisions, Undo, UndoOptions},
    history::time_text,
    operations::{self, OperationId, RevisionRun, Writer},
};
use crate::{
    connection::point_in_time::PointInTime,
    exit::{CommandError, Exit},
    options::Global,
    process::output::print_notice,
};
use bytes::Bytes;
use iosdb_client::{EncodedReply, Store, StoreError};
use iosdb_core::{Revision, client::WhyNotDone, message::Rejection};
use iosdb_store::{
    ExecutionError, Keys, List, ReplyError,
    undo::{Applier, Merge, Planner, Scope, Side},
};
use report::Report;
use spool::Spool;
use std::{
    io::{self, IsTerminal},
    os::unix::ffi::OsStrExt,
};

/// The command gives up on a request after this many timeouts in a row.
const ATTEMPTS_MAX: u32 = 6;
const USE_BACKUP_HINT: &str = "To use a backup: ios revert PREFIX --to TIME --archive TARGET";

pub fn undo(store: &Store, global: &Global, arguments: &Undo) -> Result<Exit, CommandError> {
    let Undo { prefix, key, options, .. } = arguments;
    let mut end = Vec::new();
    let prefix = prefix.as_deref().unwrap_or_default().as_bytes();
    let keys = key.as_ref().map_or(Keys::with_prefix(prefix, b"", &mut end), |key| Keys::One(key.as_bytes()));
    let (plan, is_partial) = plan_undo(store, global, arguments, keys).map_err(|mut error| {
        if keys == Keys::ALL && error.is_denial() {
            error.message += "; if you may read only some keys, add --prefix PREFIX or --key KEY";
        }
        error
    })?;
    if is_partial {
        print_notice(format_args!(
            "warning: this is only a part of the operation, whose beginning is compacted. {USE_BACKUP_HINT}"
        ));
    }
    confirm_and_apply(store, global, options, plan).map(|exit| if is_partial { Exit::False } else { exit })
}

/// Builds the plan for `ios undo`. Also returns whether a compaction has removed a part of the operation.
fn plan_undo(store: &Store, global: &Global, undo: &Undo, keys: Keys<'_>) -> Result<(Spool, bool), CommandError> {
    let scope =
        |first, last| Scope { first, last, deletions_only: undo.deleted, with_leases: undo.options.with_leases };
    let plan_range = |first, last| plan_from_history(store, Planner::new(keys, scope(first, last)), Spool::default());
    let not_done = |error| CommandError::from(error).into_preparation_error();
    let revision = match undo.revisions {
        Some(Revisions::Range(first, last)) => return Ok((plan_range(first, last)?, false)),
        Some(Revisions::Operation(revision)) => revision,
        None => {
            let message =
                "not done: the history has no change by you; choose one from `ios history`, and run: ios undo REVISION";
            let past = operations::last_own_change(store, global, keys).map_err(not_done)?;
            let past = past.ok_or_else(|| CommandError::new(Exit::NotDone, message))?;
            let revision = past.change.revision;
            let author = OperationId::of(&past).author;
            let time = time_text(&past);
            print_notice(format_args!("your last change is revision {revision}, at {time}, as {author}"));
            revision
        }
    };
    let (runs, is_partial) = operations::revision_runs(store, keys, revision).map_err(not_done)?;
    let plan = match runs[..] {
        [] => plan_range(revision, revision)?,
        [RevisionRun { first, last, .. }] => plan_range(first, last)?,
        // A key was changed in two revision runs. With a separate plan for each run, it would be restored to a value
        // from the middle of the operation.
        [RevisionRun { first, .. }, .., RevisionRun { last, .. }]
            if runs.iter().any(|revision_run| revision_run.is_overwritten) =>
        {
            let message = format!(
                "not done: this operation changed a key twice, and others wrote in between. To take back their \
                 changes too, give the revisions {first}..{last}; --prefix or --key narrows that"
            );
            return Err(CommandError::new(Exit::NotDone, message));
        }
        // Planning visits all keys in the given range, so each run is planned only for the range of keys that it
        // changed.
        _ => runs.iter().try_fold(
            Spool::default(),
            |plan, RevisionRun { first, last, keys: [lowest, highest], .. }| {
                let end = [highest, &b"\0"[..]].concat();
                plan_from_history(store, Planner::new(Keys::Between(lowest, &end), scope(*first, *last)), plan)
            },
        )?,
    };
    Ok((plan, is_partial && undo.key.is_none()))
}

pub fn revert(store: &Store, global: &Global, arguments: &Revert) -> Result<Exit, CommandError> {
    if let Some(archive) = arguments.source.open()? {
        let source = super::archived::in_memory_client(archive.state_at(Some(arguments.to.into()))?);
        return revert_from(store, global, arguments, Some(&source), Revision(0));
    }
    let at = arguments.to.revision(store)?;
    if at == Revision(0) {
        return Err(CommandError::new(Exit::Usage, "revisions begin at 1, which is the empty store"));
    }
    revert_from(store, global, arguments, None, at)
}

/// Reverts to revision `at` of `source`, a state restored from an archive. There, `Revision(0)` means the latest
/// revision. If `source` is `None`, `at` is a revision of the cluster itself.
fn revert_from(
    store: &Store,
    global: &Global,
    Revert { prefix, all, to, options, .. }: &Revert,
    source: Option<&Store>,
    at: Revision,
) -> Result<Exit, CommandError> {
    let prefix = prefix.as_deref().unwrap_or_default().as_bytes();
    let mut end = Vec::new();
    if prefix.is_empty() && !all {
        return Err(CommandError::new(Exit::Usage, "an empty prefix matches every key; if you mean that, use --all"));
    }
    let keys = Keys::with_prefix(prefix, b"", &mut end);
    let plan = match source {
        Some(source) => plan_from_source(store, source, Merge::new(keys, at, options.with_leases))?,
        None => plan_from_history(store, Planner::new(keys, Scope::after(at, options.with_leases)), Spool::default())?,
    };
    if let PointInTime::Time(time) | PointInTime::Completed(time) | PointInTime::Age(time) = to {
        // The notice gives an absolute time. In a second run, an age such as `10m` would mean a later time, perhaps one
        // after the mistake that is being reverted.
        print_notice(format_args!("to repeat or continue this revert, use --to {time}"));
    }
    confirm_and_apply(store, global, options, plan)
}

/// Extends `plan` from the cluster's own history.
fn plan_from_history(store: &Store, mut planner: Planner, mut plan: Spool) -> Result<Spool, CommandError> {
    while let Some(request) = planner.request() {
        let response = read_with_retries(store, &request, &plan)?;
        plan.push(planner.on_reply(response.revision, &response.reply).map_err(|error| match error {
            ReplyError::Rejected(ExecutionError::Compacted(oldest)) => CommandError::new(
                Exit::NotDone,
                format!("not done: the changes before revision {oldest} are compacted. {USE_BACKUP_HINT}"),
            ),
            error => error.into(),
        })?)?;
    }
    Ok(plan)
}

/// Builds a plan by comparing the keys of the cluster with those of `source`.
fn plan_from_source(cluster: &Store, source: &Store, mut merge: Merge) -> Result<Spool, CommandError> {
    let mut plan = Spool::default();
    while let Some((side, request)) = merge.request() {
        let response = read_with_retries(if side == Side::Source { source } else { cluster }, &request, &plan)?;
        plan.push(merge.on_reply(response.revision, &response.reply)?)?;
    }
    Ok(plan)
}

/// Sends a read, and retries it after a timeout, so that the pages already in `plan` are not lost. While `plan` is
/// still empty, a timeout fails at once.
fn read_with_retries(store: &Store, request: &Bytes, plan: &Spool) -> Result<EncodedReply, CommandError> {
    let mut failures = 0;
    loop {
        match store.send(request.clone()).map_err(|error| CommandError::from(error).into_preparation_error()) {
            Err(error) if error.exit == Exit::Unreachable && !plan.is_empty() => count_failure(&mut failures, error)?,
            result => return result,
        }
    }
}

/// Counts a failed attempt, and announces a retry. After [`ATTEMPTS_MAX`] failures, returns `error` instead.
fn count_failure(failures: &mut u32, error: CommandError) -> Result<(), CommandError> {
    *failures += 1;
    if *failures == ATTEMPTS_MAX {
        return Err(error);
    }
    print_notice(format_args!("ios: {error}; trying again"));
    Ok(())
}

fn confirm_and_apply(store: &Store, global: &Global, options: &UndoOptions, plan: Spool) -> Result<Exit, CommandError> {
    let mut report = Report::new(global, options);
    for page in plan.pages() {
        report.add_planned(List::new(&page?).items())?;
    }
    let has_writes = report.end_plan()?;
    if has_writes && !options.dry_run {
        if !options.yes {
            prompt_for_confirmation()?;
        }
        report.begin_writing();
        let mut writer = Writer::new(global, store);
        for page in plan.pages() {
            let page = page.map_err(|error| report.interruption_error(error))?;
            let applier = apply_page(&mut writer, &page).map_err(|error| report.interruption_error(error))?;
            report.add_applied(List::new(&page).items(), &applier)?;
        }
    }
    report.finish()
}

fn prompt_for_confirmation() -> Result<(), CommandError> {
    if !io::stdin().is_terminal() {
        return Err(CommandError::new(Exit::NotDone, "not done: add --yes to write this without being asked"));
    }
    print_notice("Write this? [y/N]");
    let mut input = String::new();
    io::stdin().read_line(&mut input).map_err(|error| CommandError::system("read the answer", error))?;
    match &*input.trim().to_lowercase() {
        "y" | "yes" => Ok(()),
        _ => Err(CommandError::new(Exit::NotDone, "not done")),
    }
}

fn apply_page(writer: &mut Writer<'_>, page: &Bytes) -> Result<Applier, CommandError> {
    let mut applier = Applier::new(page);
    let mut failures = 0;
    while let Some((_, request)) = applier.request() {
        match writer.store().send(request) {
            Ok(EncodedReply { revision, reply }) => {
                failures = 0;
                applier.on_reply(revision, &reply)?;
                applier.revision().into_iter().try_for_each(|revision| writer.record_write(revision))?;
            }
            Err(StoreError::NotDone(WhyNotDone::Refused(Rejection::TooLarge { .. }))) => applier.on_too_large(),
            Err(
                error @ (StoreError::NotDone(WhyNotDone::Deadline { .. })
                | StoreError::Unreachable(_)
                | StoreError::Unknown(_)),
            ) => count_failure(&mut failures, error.into())?,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(applier)
}
