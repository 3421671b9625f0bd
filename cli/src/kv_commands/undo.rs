//! `ios undo` and `ios revert`: read a [plan](iosdb_store::undo), show it, ask for confirmation, and apply it.
//!
//! The whole plan is read before the first write. So the command writes only what it has shown, and no longer needs the
//! history while it writes. That matters because its own writes may cause the history to be compacted.

mod report;
mod spool;

use super::arguments::{Revert, Undo, UndoOptions};
use crate::{
    connection::{Answer, Connection},
    exit::{CommandError, Exit},
    moment::Moment,
    options::Global,
    output::notice,
};
use bytes::Bytes;
use iosdb_core::{
    Revision,
    client::{Outcome, WhyNotDone},
    message::Refusal,
    service::Access,
};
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

pub fn undo(connection: &mut Connection, global: &Global, arguments: &Undo) -> Result<Exit, CommandError> {
    let Undo { revisions: (first, last), prefix, key, deleted, options } = arguments;
    let mut end = Vec::new();
    let prefix = prefix.as_deref().unwrap_or_default().as_bytes();
    let keys = key.as_ref().map_or(Keys::with_prefix(prefix, b"", &mut end), |key| Keys::One(key.as_bytes()));
    let scope = Scope { first: *first, last: *last, deletions_only: *deleted, with_leases: options.with_leases };
    let plan = plan_from_history(connection, Planner::new(keys, scope)).map_err(|mut error| {
        if keys == Keys::ALL && error.is_denial() {
            error.message += "; if you may read only some keys, add --prefix PREFIX or --key KEY";
        }
        error
    })?;
    confirm_and_apply(connection, global, options, plan)
}

pub fn revert(connection: &mut Connection, global: &Global, arguments: &Revert) -> Result<Exit, CommandError> {
    if let Some(archive) = arguments.source.open()? {
        let mut source = super::archived::connect(global, archive.state_at(Some(arguments.to))?)?;
        return revert_from(connection, global, arguments, Some(&mut source), Revision(0));
    }
    let at = arguments.to.revision(connection)?;
    if at == Revision(0) {
        return Err(CommandError::new(Exit::Usage, "revisions begin at 1, which is the empty store"));
    }
    revert_from(connection, global, arguments, None, at)
}

/// Reverts to revision `at` of `source`, a state restored from an archive. There, `Revision(0)` means the latest
/// revision. If `source` is `None`, `at` is a revision of the cluster itself.
fn revert_from(
    connection: &mut Connection,
    global: &Global,
    Revert { prefix, all, to, options, .. }: &Revert,
    source: Option<&mut Connection>,
    at: Revision,
) -> Result<Exit, CommandError> {
    let (prefix, mut end) = (prefix.as_deref().unwrap_or_default().as_bytes(), Vec::new());
    if prefix.is_empty() && !all {
        return Err(CommandError::new(Exit::Usage, "an empty prefix matches every key; if you mean that, use --all"));
    }
    let keys = Keys::with_prefix(prefix, b"", &mut end);
    let plan = match source {
        Some(source) => plan_from_source(connection, source, Merge::new(keys, at, options.with_leases))?,
        None => plan_from_history(connection, Planner::new(keys, Scope::after(at, options.with_leases)))?,
    };
    if let Moment::Time(time) = to {
        // The notice gives an absolute time. In a second run, an age such as `10m` would mean a later moment, perhaps
        // one after the mistake that is being reverted.
        notice(format_args!("to repeat or continue this revert, use --to {time}"));
    }
    confirm_and_apply(connection, global, options, plan)
}

/// Builds a plan from the cluster's own history.
fn plan_from_history(connection: &mut Connection, mut planner: Planner) -> Result<Spool, CommandError> {
    let mut plan = Spool::default();
    while let Some(request) = planner.request() {
        let answer = read(connection, &request, &plan)?;
        plan.push(planner.on_reply(answer.revision, &answer.reply).map_err(|error| match error {
            ReplyError::Refused(ExecutionError::Compacted(oldest)) => CommandError::new(
                Exit::NotDone,
                format!(
                    "not done: the changes before revision {oldest} are compacted. To use a backup: \
                     ios revert PREFIX --to TIME --archive TARGET"
                ),
            ),
            error => error.into(),
        })?)?;
    }
    Ok(plan)
}

/// Builds a plan by comparing the keys of the cluster with those of `source`.
fn plan_from_source(
    cluster: &mut Connection,
    source: &mut Connection,
    mut merge: Merge,
) -> Result<Spool, CommandError> {
    let mut plan = Spool::default();
    while let Some((side, request)) = merge.request() {
        let answer = read(if side == Side::Source { source } else { cluster }, &request, &plan)?;
        plan.push(merge.on_reply(answer.revision, &answer.reply)?)?;
    }
    Ok(plan)
}

/// Sends a read, and retries it after a timeout, so that the pages already in `plan` are not lost. While `plan` is
/// still empty, a timeout fails at once.
fn read(connection: &mut Connection, request: &Bytes, plan: &Spool) -> Result<Answer, CommandError> {
    let mut failures = 0;
    loop {
        match connection.ask(Access::Read, request.clone()).map_err(CommandError::into_preparation_error) {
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
    notice(format_args!("ios: {error}; trying again"));
    Ok(())
}

fn confirm_and_apply(
    connection: &mut Connection,
    global: &Global,
    options: &UndoOptions,
    plan: Spool,
) -> Result<Exit, CommandError> {
    let mut report = Report::new(global, options);
    for page in plan.pages() {
        report.add_planned(List::new(&page?).items())?;
    }
    let has_writes = report.end_plan()?;
    if has_writes && !options.dry_run {
        if !options.yes {
            confirm()?;
        }
        report.begin_writing();
        for page in plan.pages() {
            let page = page.map_err(|error| report.interrupted(error))?;
            let applier = apply(connection, global, &page).map_err(|error| report.interrupted(error))?;
            report.add_applied(List::new(&page).items(), &applier)?;
        }
    }
    report.end()
}

fn confirm() -> Result<(), CommandError> {
    if !io::stdin().is_terminal() {
        return Err(CommandError::new(Exit::NotDone, "not done: add --yes to write this without being asked"));
    }
    notice("Write this? [y/N]");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(|error| CommandError::system("read the answer", error))?;
    match &*answer.trim().to_lowercase() {
        "y" | "yes" => Ok(()),
        _ => Err(CommandError::new(Exit::NotDone, "not done")),
    }
}

fn apply(connection: &mut Connection, global: &Global, page: &Bytes) -> Result<Applier, CommandError> {
    let (mut applier, mut failures) = (Applier::new(page), 0);
    while let Some((access, request)) = applier.request() {
        let outcome = connection.client.call(access, request, global.timeout);
        match outcome.map_err(|error| CommandError::system("wait for an answer", error))? {
            Outcome::Done { revision, reply } => {
                failures = 0;
                applier.on_reply(revision, &reply)?;
            }
            Outcome::NotDone { why: WhyNotDone::Refused(Refusal::TooLarge { .. }) } => applier.on_too_large(),
            Outcome::NotDone { why: why @ WhyNotDone::Deadline { .. } } => {
                count_failure(&mut failures, CommandError::not_done(&why))?;
            }
            Outcome::NotDone { why } => return Err(CommandError::not_done(&why)),
            Outcome::Unknown { why } => count_failure(&mut failures, CommandError::unknown(&why))?,
        }
    }
    Ok(applier)
}
