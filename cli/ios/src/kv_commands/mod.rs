//! The commands for keys, leases and revisions. Each calls the client, and prints the result.

mod archived;
pub mod arguments;
mod diff;
mod delete;
mod dump;
pub mod etcd;
mod exec;
mod history;
mod import_revision;
mod leases;
mod lists;
mod operations;
mod transactions;
mod undo;
mod watch;
#[cfg(test)]
mod tests;

pub use etcd::EtcdClient;

use crate::{
    connection::{
        self,
        point_in_time::{self, PointInTime},
        with_store,
    },
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{format_cell, format_table, print_bytes, print_notice},
};
use arguments::{Delete, Etcd, KvCommand, List, Selection};
use iosdb_client::{Executed, OperationResult, Store, StoreError};
use iosdb_core::{LeaseId, Nanos, Revision};
use iosdb_import::ExistingKeys;
use iosdb_store::{
    Keys, Limits, Metadata, Operation, Part, Put, PutLease, Range, ReplySummary, Transaction,
    files::export::insert_bytes,
};
use serde_json::{Map, Value, json};
use std::{
    ffi::OsString,
    fs::File,
    io::{self, Read},
    os::unix::ffi::OsStrExt,
    path::Path,
};

pub fn run(global: &Global, command: &KvCommand) -> Result<Exit, CommandError> {
    let mut command = command.clone();
    points_in_time(&mut command).into_iter().flatten().for_each(|point| point.announce_assumptions());
    if let Some(exit) = archived::run(global, &command)? {
        return Ok(exit);
    }
    // The value is read first, so that a missing file fails before connecting.
    let value = value_to_put(&command)?;
    point_in_time::resolve_ages_by_cluster_clock(global, points_in_time(&mut command))?;
    with_store(global, |store| dispatch(store, global, &command, &value))
}

fn points_in_time(command: &mut KvCommand) -> [Option<&mut PointInTime>; 2] {
    match command {
        KvCommand::Get { selection, .. } | KvCommand::Ls(List { selection, .. }) => [selection.at.as_mut(), None],
        KvCommand::Export { at, .. } | KvCommand::Count { at, .. } => [at.as_mut(), None],
        KvCommand::Watch(watch) => [watch.from.as_mut(), None],
        KvCommand::History(history) => [history.from.as_mut(), history.to.as_mut()],
        KvCommand::Diff(diff) => [Some(&mut diff.from), diff.to.as_mut()],
        KvCommand::Revert(revert) => [Some(&mut revert.to), None],
        _ => [None, None],
    }
}

fn dispatch(store: &Store, global: &Global, command: &KvCommand, value: &[u8]) -> Result<Exit, CommandError> {
    match command {
        KvCommand::Watch(arguments) => watch::run(store, global, arguments),
        KvCommand::Ls(List { prefix, prefix_argument, selection }) => {
            let prefix = prefix.required(prefix_argument.as_ref())?;
            lists::list(store, global, Keys::with_prefix(prefix, b"", &mut Vec::new()), selection)
        }
        KvCommand::History(arguments) => history::run(store, global, arguments),
        KvCommand::Diff(arguments) => diff::run(store, global, arguments),
        KvCommand::Get { .. } => get(store, global, command),
        KvCommand::Export { etcd: etcd @ Etcd { address: Some(url), .. }, replace, .. } => {
            etcd::export(store, global, url, etcd, *replace)
        }
        KvCommand::Export { prefix, at, .. } => {
            let prefix = prefix.as_ref().map_or(&b""[..], |prefix| prefix.as_bytes());
            point_in_time::resolve_revision(*at, store).and_then(|at| dump::export(store, global, prefix, at))
        }
        KvCommand::Import {
            etcd: etcd @ Etcd { address: Some(url), .. }, replace, accept_loss, ignore_clock, ..
        } => {
            if !ignore_clock {
                import_revision::check_clock(global)?;
            }
            let existing_keys = match (replace, accept_loss) {
                (false, _) => ExistingKeys::Reject,
                (true, false) => ExistingKeys::Replace,
                (true, true) => ExistingKeys::Discard,
            };
            etcd::import(store, global, url, etcd, existing_keys)
        }
        KvCommand::Import { file, replace, prefix, all, ignore_clock, .. } => dump::import(
            store,
            global,
            file.as_deref(),
            dump::import_scope(prefix.as_deref(), *replace, *all)?,
            *replace,
            *ignore_clock,
        ),
        KvCommand::Txn { text } => transactions::run(store, global, text),
        KvCommand::Lease(command) => leases::run(store, global, command),
        KvCommand::Count { prefix, prefix_argument, at } => match prefix.required(prefix_argument.as_ref())? {
            b"" if at.is_none() && prefix_argument.is_none() => run_single(store, global, command, value),
            prefix => lists::count(store, global, prefix, *at),
        },
        KvCommand::Delete(arguments) => match delete::prefix_to_delete(arguments)? {
            prefix if arguments.dry_run => delete::list_keys_to_delete(store, global, arguments, prefix),
            Some(prefix) => delete::run(store, global, prefix),
            None => run_single(store, global, command, value),
        },
        KvCommand::Undo(arguments) => undo::undo(store, global, arguments),
        KvCommand::Revert(arguments) => undo::revert(store, global, arguments),
        KvCommand::Put { ttl: Some(ttl), .. } => put_with_ttl(store, global, command, value, *ttl),
        _ => run_single(store, global, command, value),
    }
}

/// Runs `ios get`, which reads one key or a range.
fn get(store: &Store, global: &Global, command: &KvCommand) -> Result<Exit, CommandError> {
    let KvCommand::Get { key, end, prefix, from_key, count_only, selection, .. } = command else {
        unreachable!("the caller passes only `KvCommand::Get`")
    };
    let usage = |message| Err(CommandError::new(Exit::Usage, message));
    let first_key = key.as_ref().map_or(&b""[..], |key| key.as_bytes());
    let mut prefix_end = Vec::new();
    let keys = match (prefix.of(key.as_ref())?, end) {
        (Some(prefix), _) if *count_only => return lists::count(store, global, prefix, selection.at),
        _ if *count_only => return usage("--count-only requires --prefix; see also: ios count, ios exists KEY"),
        (Some(prefix), _) => Keys::with_prefix(prefix, b"", &mut prefix_end),
        (None, Some(end)) => Keys::Between(first_key, end.as_bytes()),
        (None, None) if *from_key => Keys::From(first_key),
        (None, None) if selection.limit.is_some() || selection.keys_only => {
            return usage("--limit and --keys-only need a range, such as: ios get --prefix PREFIX");
        }
        (None, None) => {
            let mut resolved = command.clone();
            if let KvCommand::Get { selection: Selection { at: Some(at), .. }, .. } = &mut resolved {
                *at = PointInTime::Revision(at.revision(store)?);
            }
            return run_single(store, global, &resolved, &[]);
        }
    };
    lists::list(store, global, keys, selection)
}

/// Runs a command that is a single operation.
fn run_single(store: &Store, global: &Global, command: &KvCommand, value: &[u8]) -> Result<Exit, CommandError> {
    let (result, revision) = execute(store, command, value).map_err(outcome_error)?;
    let form = match command {
        KvCommand::Get { raw: true, .. } => OutputForm::Raw,
        _ => OutputForm::Format(global.output.unwrap_or(Format::Simple)),
    };
    let output = format_response(command, &result, revision, form);
    print_bytes(&output.text)?;
    if let Some(remark) = output.notice {
        print_notice(remark);
    }
    if let (KeyResult::Deleted(false), (_, Some([.., b'/']))) = (&result, name_and_key(command)) {
        print_notice("no key has this name; to delete all keys that start with it, add --prefix");
    }
    show_revision(global, revision, result.has_changed());
    Ok(output.exit)
}

/// Implements `--show-revision`. A request that changes nothing returns the revision of an earlier write. That revision
/// is not printed, because `ios undo` with it would undo the earlier write.
fn show_revision(global: &Global, revision: Revision, has_changed: bool) {
    if global.show_revision {
        print_notice(if has_changed { format!("revision {revision}") } else { "no key has changed".to_owned() });
    }
}

/// Implements `--show-revision` for a command whose changes may span several revisions.
fn show_final_revision(global: &Global, revision: Revision) {
    if global.show_revision {
        print_notice(format_args!("now at revision {revision}"));
    }
}

/// Runs `ios put` with a new lease.
fn put_with_ttl(
    store: &Store,
    global: &Global,
    put: &KvCommand,
    value: &[u8],
    ttl: Nanos,
) -> Result<Exit, CommandError> {
    let mut put = put.clone();
    let granted = connection::grant_lease(store, ttl)?;
    if let KvCommand::Put { lease, .. } = &mut put {
        *lease = Some(PutLease::To(granted));
    }
    let result = run_single(store, global, &put, value);
    if matches!(result, Err(CommandError { exit: Exit::NotDone, .. })) {
        // If revoking fails, no harm is done: the lease has no key, and it expires.
        let _ = store.revoke(granted);
    }
    result
}

/// The value that `ios put` writes; empty for other commands.
fn value_to_put(command: &KvCommand) -> Result<Vec<u8>, CommandError> {
    match command {
        KvCommand::Put { file: Some(file), .. } => read_value(file),
        KvCommand::Put { value: Some(value), .. } => {
            // After `--`, a hyphen is an ordinary value.
            if value == "-" && !std::env::args_os().any(|argument| argument == "--") {
                let message = "`-` is ambiguous: write `--file -` for standard input, or `-- -` for a hyphen";
                return Err(CommandError::new(Exit::Usage, message));
            }
            Ok(value.as_bytes().to_vec())
        }
        _ => Ok(Vec::new()),
    }
}

/// Reads a file, or standard input for `-`. Fails if the content exceeds the size limit of a value.
fn read_value(file: &Path) -> Result<Vec<u8>, CommandError> {
    let limit = Limits::highest().value_bytes_max;
    let mut value = Vec::new();
    let input: io::Result<Box<dyn Read>> = match file.to_str() {
        Some("-") => Ok(Box::new(io::stdin())),
        _ => File::open(file).map(|file| Box::new(file) as Box<dyn Read>),
    };
    let result = input.and_then(|input| input.take(limit as u64 + 1).read_to_end(&mut value));
    result.map_err(|error| CommandError::system(&format!("read {}", file.display()), error))?;
    if value.len() > limit {
        let message = format!("not done: {} is larger than {limit} bytes, the limit of a value", file.display());
        return Err(CommandError::new(Exit::NotDone, message));
    }
    Ok(value)
}

fn to_operation(command: &KvCommand, value: &[u8]) -> iosdb_client::Operation {
    fn single_key(key: &OsString) -> Range<'_> {
        Range::new(Keys::One(key.as_bytes()))
    }
    let operation = match command {
        KvCommand::Get { key: Some(key), selection, .. } => {
            let PointInTime::Revision(at) = selection.at.unwrap_or(PointInTime::Revision(Revision(0))) else {
                unreachable!("`get` has converted `--at` to a revision")
            };
            Operation::Range(Range { at, ..single_key(key) })
        }
        KvCommand::Put { key, sequential: true, lease, .. } => {
            let lease = if let Some(PutLease::To(lease)) = lease { *lease } else { LeaseId::NONE };
            Operation::PutSequential { prefix: key.as_bytes(), value, lease }
        }
        KvCommand::Put { key, lease, .. } => {
            let lease = lease.unwrap_or(PutLease::To(LeaseId::NONE));
            Operation::Put(Put { key: key.as_bytes(), value: Some(value), lease, previous: false })
        }
        KvCommand::Delete(Delete { key: Some(key), .. }) => Operation::delete(key.as_bytes()),
        KvCommand::Exists { key } => Operation::Range(Range { part: Part::Keys, ..single_key(key) }),
        KvCommand::Cas { key, first, second, .. } => {
            let (expected, value) = match second {
                Some(second) => (Some(first.as_bytes()), second),
                None => (None, first),
            };
            let swap = Transaction::compare_and_set(key.as_bytes(), expected, value.as_bytes());
            return swap.operation().into();
        }
        KvCommand::Incr { key, by: amount } => Operation::Increment { key: key.as_bytes(), by: *amount },
        KvCommand::Compact { revision } => Operation::Compact { revision: Revision(*revision) },
        _ => unreachable!("the other commands have functions of their own"),
    };
    operation.into()
}

#[derive(Clone, Copy)]
enum OutputForm {
    /// Only the bytes of the value, for `ios get --raw`.
    Raw,
    Format(Format),
}

struct CommandOutput {
    text: Vec<u8>,
    notice: Option<String>,
    exit: Exit,
}

/// The result of a command on a single key, or of a count of keys.
enum KeyResult {
    Value(Option<iosdb_client::Value>),
    Exists(Option<Metadata>),
    Count(u64),
    Written,
    /// Holds whether the key existed before the delete.
    Deleted(bool),
    /// The sum after an increment.
    Number(i64),
    /// The name of the key that a sequential put has created.
    CreatedKey(Vec<u8>),
    /// Success without a value.
    Done,
    Swapped,
    /// A compare-and-set wrote nothing. Holds the key's current metadata, if the key exists.
    NotSwapped(Option<Metadata>),
}

impl KeyResult {
    fn has_changed(&self) -> bool {
        matches!(self, Self::Written | Self::Deleted(true) | Self::Number(_) | Self::CreatedKey(_) | Self::Swapped)
    }
}

/// Formats the result of `command` as text for stdout and a notice for stderr, and chooses the exit code.
fn format_response(command: &KvCommand, result: &KeyResult, revision: Revision, form: OutputForm) -> CommandOutput {
    let (exit, notice) = exit_and_notice(command, result);
    let text = match (form, result) {
        (OutputForm::Raw, KeyResult::Value(Some(value))) => value.bytes.clone(),
        (OutputForm::Raw, _) => Vec::new(),
        (OutputForm::Format(Format::Simple), result) => simple_output(result),
        (OutputForm::Format(Format::Json), result) => {
            let mut line =
                serde_json::to_vec(&result_json(command, result, revision)).expect("a JSON value can be serialized");
            line.push(b'\n');
            line
        }
        (OutputForm::Format(Format::Table | Format::Wide), result) => result_table(command, result),
    };
    CommandOutput { text, notice, exit }
}

fn execute(store: &Store, command: &KvCommand, value: &[u8]) -> Result<(KeyResult, Revision), StoreError> {
    if let KvCommand::Count { .. } = command {
        return lists::count_keys(store.range("")).map(|(count, revision)| (KeyResult::Count(count), revision));
    }
    let Executed { revision, result } = store.execute(to_operation(command, value))?;
    Ok((to_key_result(command, result).ok_or(StoreError::UnexpectedReply)?, revision))
}

fn to_key_result(command: &KvCommand, result: OperationResult) -> Option<KeyResult> {
    Some(match result {
        OperationResult::Found(entries) if matches!(command, KvCommand::Exists { .. }) => {
            KeyResult::Exists(entries.first().map(|(_, value)| value.metadata()))
        }
        OperationResult::Found(mut entries) => KeyResult::Value(entries.pop().map(|(_, value)| value)),
        OperationResult::Written { .. } => KeyResult::Written,
        OperationResult::Created(key) => KeyResult::CreatedKey(key),
        OperationResult::Number(number) => KeyResult::Number(number),
        OperationResult::Done => KeyResult::Done,
        OperationResult::Deleted { count, .. } => KeyResult::Deleted(count > 0),
        OperationResult::Nested(swap) if swap.succeeded => KeyResult::Swapped,
        OperationResult::Nested(swap) => {
            KeyResult::NotSwapped(swap.entries().first().map(|(_, value)| value.metadata()))
        }
        _ => return None,
    })
}

/// Converts the error of a command that is one request, so that the exit code reports the outcome of that request.
fn outcome_error(error: StoreError) -> CommandError {
    let exit = match error {
        StoreError::Refused(_) => Exit::NotDone,
        // The results were lost, so there is nothing to print. Even a success is therefore reported with the error's
        // message.
        StoreError::ReplyLost(ReplySummary::Done { succeeded: true }) => Exit::Ok,
        StoreError::ReplyLost(ReplySummary::Done { succeeded: false }) => Exit::False,
        error => return error.into(),
    };
    CommandError::new(exit, error.to_string())
}

/// The exit code for a result, and an optional notice for stderr.
fn exit_and_notice(command: &KvCommand, result: &KeyResult) -> (Exit, Option<String>) {
    let is_create = matches!(command, KvCommand::Cas { absent: true, .. });
    match result {
        KeyResult::Value(None) => (Exit::False, Some("key not found".to_owned())),
        KeyResult::Exists(None) => (Exit::False, None),
        KeyResult::NotSwapped(None) => (Exit::False, Some("not written: the key does not exist".to_owned())),
        KeyResult::NotSwapped(Some(metadata)) => {
            let state = if is_create { "exists" } else { "has another value" };
            (Exit::False, Some(format!("not written: the key {state}, since revision {}", metadata.modified)))
        }
        _ => (Exit::Ok, None),
    }
}

fn simple_output(result: &KeyResult) -> Vec<u8> {
    match result {
        KeyResult::Value(value) => value.as_ref().map_or(Vec::new(), |value| [&value.bytes, &b"\n"[..]].concat()),
        KeyResult::CreatedKey(key) => [key, &b"\n"[..]].concat(),
        other => format!("{}\n", result_text(other)).into_bytes(),
    }
}

fn result_text(result: &KeyResult) -> String {
    match result {
        KeyResult::Written | KeyResult::Deleted(_) | KeyResult::Done => "OK".to_owned(),
        KeyResult::Number(number) => number.to_string(),
        KeyResult::CreatedKey(key) => format_cell(key),
        KeyResult::Exists(metadata) => metadata.is_some().to_string(),
        KeyResult::Count(count) => count.to_string(),
        KeyResult::Swapped => "true".to_owned(),
        KeyResult::NotSwapped(_) => "false".to_owned(),
        KeyResult::Value(value) => value.as_ref().map_or_else(|| "-".to_owned(), |value| format_cell(&value.bytes)),
    }
}

/// The command's name as printed in JSON, and the key that the command applies to.
fn name_and_key(command: &KvCommand) -> (&'static str, Option<&[u8]>) {
    let (name, key) = match command {
        KvCommand::Get { key, .. } => ("get", key.as_ref()),
        KvCommand::Put { key, .. } => ("put", Some(key)),
        KvCommand::Delete(Delete { key, .. }) => ("delete", key.as_ref()),
        KvCommand::Exists { key } => ("exists", Some(key)),
        KvCommand::Cas { key, .. } => ("compare-and-set", Some(key)),
        KvCommand::Count { .. } => ("count", None),
        KvCommand::Ls(_) | KvCommand::Watch(_) | KvCommand::History(_) | KvCommand::Diff(_) => ("list", None),
        KvCommand::Incr { key, .. } => ("increment", Some(key)),
        KvCommand::Txn { .. } => ("transaction", None),
        KvCommand::Undo(_) | KvCommand::Revert(_) => ("undo", None),
        KvCommand::Lease(_) => ("lease", None),
        KvCommand::Export { .. } => ("export", None),
        KvCommand::Import { .. } => ("import", None),
        KvCommand::Compact { .. } => ("compact", None),
    };
    (name, key.map(|key| key.as_bytes()))
}

fn result_json(command: &KvCommand, result: &KeyResult, revision: Revision) -> Value {
    let mut object = Map::new();
    let (name, key) = name_and_key(command);
    object.insert("operation".to_owned(), name.into());
    if let Some(key) = key {
        insert_bytes(&mut object, "key", key);
    }
    object.insert("revision".to_owned(), revision.0.into());
    let mut insert = |name: &str, value: Value| _ = object.insert(name.to_owned(), value);
    let modified = |metadata: &Option<Metadata>| metadata.map(|metadata| metadata.modified.0).into();
    match result {
        KeyResult::Value(value) => {
            insert("found", value.is_some().into());
            if let Some(value) = value {
                insert_bytes(&mut object, "value", &value.bytes);
                insert_metadata(&mut object, value.metadata());
            }
        }
        KeyResult::Written => insert("modified", revision.0.into()),
        KeyResult::Number(number) => insert("value", (*number).into()),
        KeyResult::CreatedKey(key) => insert_bytes(&mut object, "created_key", key),
        KeyResult::Done => {}
        KeyResult::Deleted(found) => insert("found", (*found).into()),
        KeyResult::Exists(metadata) => {
            insert("found", metadata.is_some().into());
            insert("modified", modified(metadata));
        }
        KeyResult::Count(count) => insert("count", (*count).into()),
        KeyResult::Swapped => {
            insert("written", true.into());
            insert("modified", revision.0.into());
        }
        KeyResult::NotSwapped(metadata) => {
            insert("written", false.into());
            insert("modified", modified(metadata));
        }
    }
    Value::Object(object)
}

fn insert_metadata(object: &mut Map<String, Value>, metadata: Metadata) {
    let Value::Object(fields) =
        json!({"created": metadata.created.0, "modified": metadata.modified.0, "version": metadata.version})
    else {
        unreachable!("the literal above is a JSON object")
    };
    object.extend(fields);
    if metadata.lease != LeaseId::NONE {
        object.insert("lease".to_owned(), metadata.lease.to_string().into());
    }
}

/// Heading of a table of keys and values; [`pair_row`] builds its rows.
const PAIR_HEADING: [&str; 5] = ["KEY", "VALUE", "CREATED", "MODIFIED", "VERSION"];

fn pair_row(key: String, value: String, metadata: Metadata) -> Vec<String> {
    vec![key, value, metadata.created.to_string(), metadata.modified.to_string(), metadata.version.to_string()]
}

fn result_table(command: &KvCommand, result: &KeyResult) -> Vec<u8> {
    let key = || name_and_key(command).1.map_or_else(String::new, format_cell);
    let lines = match result {
        KeyResult::Value(Some(found)) => {
            format_table(&PAIR_HEADING, &[pair_row(key(), format_cell(&found.bytes), found.metadata())])
        }
        KeyResult::Count(count) => format_table(&["COUNT"], &[vec![count.to_string()]]),
        other => format_table(&["KEY", "RESULT"], &[vec![key(), result_text(other)]]),
    };
    lines.into_bytes()
}
