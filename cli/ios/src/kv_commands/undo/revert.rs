//! `ios revert`: gives the selected keys their state of an earlier time, in one transaction if they fit.

use super::{PlanWriter, plan_error, prompt_for_confirmation, read_with_retries, report::Report, spool::Spool};
use crate::{
    connection::point_in_time::PointInTime,
    exit::{CommandError, Exit},
    kv_commands::{archived::in_memory_client, arguments::Revert},
    options::Global,
    process::output::{format_cell, print_notice},
};
use iosdb_client::{Store, StoreError};
use iosdb_core::{Revision, client::WhyNotDone, message::Rejection};
use iosdb_store::undo::{
    Applier, EarlierState, Pattern, PlannedWrite, RevertOptions, RevertPlanner, Selection, Side, WriteOrder,
};
use std::{ffi::OsString, os::unix::ffi::OsStrExt};

const NOT_ATOMIC_HINT: &str = "The oldest keys are restored first, and other clients can see a partial result. After \
                               an interruption, run the command again with the same revision or time";

/// An argument that selects keys.
struct Selector<'a> {
    /// The kind of argument, for messages.
    kind: &'static str,
    text: &'a [u8],
    pattern: Pattern,
}

pub fn revert(store: &Store, global: &Global, arguments: &Revert) -> Result<Exit, CommandError> {
    let Revert { to, options, missing_only, .. } = arguments;
    let selectors = parse_selectors(arguments)?;
    let included = selectors.iter().map(|selector| selector.pattern.clone()).collect();
    let excluded = arguments.excluded.iter().map(parse_pattern).collect::<Result<_, _>>()?;
    let archive = match arguments.source.open()? {
        Some(archive) => Some(in_memory_client(archive.state_at(Some((*to).into()))?)),
        None => None,
    };
    let earlier_state =
        if archive.is_some() { EarlierState::Archive } else { EarlierState::History(to.revision(store)?) };
    if earlier_state == EarlierState::History(Revision(0)) {
        return Err(CommandError::new(Exit::Usage, "revisions begin at 1, which is the empty store"));
    }
    let revert_options = RevertOptions { missing_only: *missing_only, with_leases: options.with_leases };
    let mut planner = RevertPlanner::new(Selection::new(included, excluded), earlier_state, revert_options);
    let plan = read_plan(store, archive.as_ref(), &mut planner).map_err(|mut error| {
        if error.is_denial() && !arguments.patterns.is_empty() {
            error.message += "; a pattern needs the permission to read all keys that begin with the text before its *";
        }
        error
    })?;
    drop(archive);
    check_matches(arguments, planner.unmatched_patterns().map(|position| &selectors[position]))?;
    if let PointInTime::Time(time) | PointInTime::Completed(time) | PointInTime::Age(time) = to {
        // The notice gives an absolute time. In a second run, an age such as `10m` would mean a later time, perhaps one
        // after the mistake that is being reverted.
        print_notice(format_args!("to repeat or continue this revert, use --to {time}"));
    }

    let mut report = Report::new(global, options);
    if !report.show_plan(&plan)? {
        return report.finish();
    }
    let order = planner.into_write_order();
    let single_transaction = single_transaction(store, &plan, &order)?;
    let is_atomic = single_transaction.is_some();
    let transactions = single_transaction.map_or_else(|| order.batches(), |writes| vec![writes]);
    // The batches keep the keys of one revision together, so the only batch may still have to be split.
    let transaction_count = if is_atomic { 1 } else { transactions.len().max(2) };
    report.set_transaction_count(transaction_count);
    if !is_atomic {
        print_notice(format_args!(
            "warning: this does not fit into one transaction, and takes {transaction_count} or more. {NOT_ATOMIC_HINT}"
        ));
        if !order.is_creation_order_known() {
            print_notice(
                "warning: the history no longer shows when some of the keys were created, so these keys are restored \
                 in alphabetical order. If the order matters, use --archive",
            );
        }
    }
    if options.dry_run {
        return report.finish();
    }
    prompt_for_confirmation(options)?;
    let mut writer = PlanWriter::new(global, store, report);
    for writes in &transactions {
        let mut applier = applier_for(&plan, writes).map_err(|error| writer.interruption_error(error))?;
        // The probe cannot foresee every rejection: one value may be too large, or another member has a lower limit.
        let mut is_announced = !is_atomic;
        while writer.send_next_request(&mut applier)? {
            if applier.is_split() && !is_announced {
                print_notice(format_args!(
                    "warning: the transaction was rejected as too large, so the revert takes several transactions. \
                     {NOT_ATOMIC_HINT}"
                ));
                prompt_for_confirmation(options).map_err(|error| writer.interruption_error(error))?;
                is_announced = true;
            }
        }
        writer.report_page(&applier)?;
    }
    writer.finish()
}

fn parse_selectors(arguments: &Revert) -> Result<Vec<Selector<'_>>, CommandError> {
    if arguments.all {
        return Ok(vec![Selector { kind: "prefix", text: b"", pattern: Pattern::prefix(b"") }]);
    }
    let mut selectors = Vec::new();
    for prefix in arguments.prefixes.iter().map(|prefix| prefix.as_bytes()) {
        if prefix.is_empty() {
            let message = "an empty prefix matches every key; if you mean that, use --all";
            return Err(CommandError::new(Exit::Usage, message));
        }
        selectors.push(Selector { kind: "prefix", text: prefix, pattern: Pattern::prefix(prefix) });
    }
    for key in arguments.keys.iter().map(|key| key.as_bytes()) {
        selectors.push(Selector { kind: "key", text: key, pattern: Pattern::key(key) });
    }
    for pattern in &arguments.patterns {
        selectors.push(Selector { kind: "pattern", text: pattern.as_bytes(), pattern: parse_pattern(pattern)? });
    }
    Ok(selectors)
}

fn parse_pattern(text: &OsString) -> Result<Pattern, CommandError> {
    let problem = match Pattern::parse(text.as_bytes()) {
        Ok(pattern) if pattern.is_empty() => "it matches every key. To revert all keys, use --all".to_owned(),
        Ok(pattern) => return Ok(pattern),
        Err(error) => error.to_string(),
    };
    Err(CommandError::new(Exit::Usage, format!("cannot use the pattern '{}': {problem}", text.display())))
}

fn read_plan(cluster: &Store, archive: Option<&Store>, planner: &mut RevertPlanner) -> Result<Spool, CommandError> {
    let mut plan = Spool::default();
    while let Some((side, request)) = planner.request() {
        let store = archive.filter(|_| side == Side::Source).unwrap_or(cluster);
        let response = read_with_retries(store, &request, &plan)?;
        plan.push(&planner.on_reply(response.revision, &response.reply).map_err(plan_error)?)?;
    }
    Ok(plan)
}

/// Fails if an argument selects no key. It is probably misspelled, or the point in time is wrong, and a revert of only
/// the other keys could do harm.
fn check_matches<'a>(
    arguments: &Revert,
    unmatched: impl Iterator<Item = &'a Selector<'a>>,
) -> Result<(), CommandError> {
    let Revert { to, missing_only, .. } = arguments;
    let times = if *missing_only { format!("at {to}") } else { format!("at {to} or now") };
    let mut problems = Vec::new();
    for Selector { kind, text, .. } in unmatched {
        let mut problem = format!("the {kind} '{}' selects no key {times}", format_cell(text));
        if *kind != "pattern" && text.contains(&b'*') {
            problem += " (a * is a wildcard only in --pattern)";
        }
        problems.push(problem);
    }
    if problems.is_empty() {
        return Ok(());
    }
    // Exit codes are frozen, and a revert of one prefix without keys has always succeeded. But a prefix with a *
    // was surely meant as a pattern.
    let is_plain_prefix = arguments.prefixes.len() <= 1
        && !arguments.prefixes.iter().any(|prefix| prefix.as_bytes().contains(&b'*'))
        && arguments.keys.is_empty()
        && arguments.patterns.is_empty()
        && arguments.excluded.is_empty()
        && !missing_only;
    if is_plain_prefix {
        print_notice(format_args!("warning: {}", problems.join("; ")));
        return Ok(());
    }
    Err(CommandError::new(Exit::NotDone, format!("not done: {}", problems.join("; "))))
}

/// Returns all writes, if the cluster accepts them in one request.
fn single_transaction<'a>(
    store: &Store,
    plan: &Spool,
    order: &'a WriteOrder,
) -> Result<Option<&'a [PlannedWrite]>, CommandError> {
    let Some(writes) = order.single_transaction() else { return Ok(None) };
    let Some(probe) = applier_for(plan, writes)?.size_probe() else { return Ok(Some(writes)) };
    match store.send(probe) {
        Ok(_) => Ok(Some(writes)),
        Err(StoreError::NotDone(WhyNotDone::Refused(Rejection::TooLarge { limit, actual }))) => {
            print_notice(format_args!(
                "one transaction would have {actual} bytes, but the limit is {limit}; see `max_request_bytes`"
            ));
            Ok(None)
        }
        Err(error) => Err(CommandError::from(error).into_preparation_error()),
    }
}

fn applier_for(plan: &Spool, writes: &[PlannedWrite]) -> Result<Applier, CommandError> {
    let mut steps = Vec::new();
    for write in writes {
        steps.extend(plan.read(write.location.clone())?);
    }
    Ok(Applier::for_one_transaction(&steps.into()))
}
