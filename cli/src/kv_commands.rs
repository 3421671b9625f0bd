//! The commands for keys, leases and revisions. Each sends a request to the store, and prints the answer.

mod archived;
pub mod arguments;
mod diff;
mod delete;
mod dump;
mod etcd;
mod exec;
mod history;
mod leases;
mod lists;
mod transactions;
mod undo;
mod watch;
#[cfg(test)]
mod tests;

pub use etcd::EtcdClient;

use crate::{
    connection::{Answer, Connection},
    exit::{CommandError, Exit},
    moment::{self, Moment},
    options::{Format, Global},
    output::{cell, columns, data, notice},
};
use arguments::{Delete, Etcd, KvCommand, List, Selection};
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision, Span, service::Access};
use iosdb_store as store;
use iosdb_store::{
    BadRequest, BriefReply, Keys, Limits, Metadata, Operation, OperationReply, Pair, Part, Put, PutLease, Range, Reply,
    Transaction, check, encode, files::export::insert_bytes,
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
    if let Some(exit) = archived::run(global, command)? {
        return Ok(exit);
    }
    // The value is read first, so that a missing file fails before connecting.
    let value = value_to_put(command)?;
    let mut connection = Connection::open(global)?;
    let result = match command {
        KvCommand::Watch(arguments) => watch::run(&mut connection, global, arguments),
        KvCommand::Ls(List { prefix, prefix_argument, selection }) => {
            let prefix = prefix.required(prefix_argument.as_ref())?;
            lists::list(&mut connection, global, Keys::with_prefix(prefix, b"", &mut Vec::new()), selection)
        }
        KvCommand::History(arguments) => history::run(&mut connection, global, arguments),
        KvCommand::Diff(arguments) => diff::run(&mut connection, global, arguments),
        KvCommand::Get { .. } => get(&mut connection, global, command),
        KvCommand::Export { etcd: etcd @ Etcd { address: Some(url), .. }, replace, .. } => {
            etcd::export(&mut connection, global, url, etcd, *replace)
        }
        KvCommand::Export { prefix, at, .. } => {
            let prefix = prefix.as_ref().map_or(&b""[..], |prefix| prefix.as_bytes());
            moment::resolve(*at, &mut connection).and_then(|at| dump::export(&mut connection, global, prefix, at))
        }
        KvCommand::Import { etcd: etcd @ Etcd { address: Some(url), .. }, replace, .. } => {
            etcd::import(&mut connection, global, url, etcd, *replace)
        }
        KvCommand::Import { file, replace, .. } => dump::import(&mut connection, global, file.as_deref(), *replace),
        KvCommand::Txn { text } => transactions::run(&mut connection, global, text),
        KvCommand::Lease(command) => leases::run(&mut connection, global, command),
        KvCommand::Count { prefix, prefix_argument, at } => match prefix.required(prefix_argument.as_ref())? {
            b"" if at.is_none() && prefix_argument.is_none() => run_single(&mut connection, global, command, &value),
            prefix => lists::count(&mut connection, global, prefix, *at),
        },
        KvCommand::Delete(arguments) => match delete::prefix(arguments)? {
            prefix if arguments.dry_run => delete::list(&mut connection, global, arguments, prefix),
            Some(prefix) => delete::run(&mut connection, global, prefix),
            None => run_single(&mut connection, global, command, &value),
        },
        KvCommand::Undo(arguments) => undo::undo(&mut connection, global, arguments),
        KvCommand::Revert(arguments) => undo::revert(&mut connection, global, arguments),
        KvCommand::Put { ttl: Some(ttl), .. } => put_with_ttl(&mut connection, global, command, &value, *ttl),
        _ => run_single(&mut connection, global, command, &value),
    };
    connection.close();
    result
}

/// Runs `ios get`, which reads one key or a range.
fn get(connection: &mut Connection, global: &Global, command: &KvCommand) -> Result<Exit, CommandError> {
    let KvCommand::Get { key, end, prefix, from_key, count_only, selection, .. } = command else {
        unreachable!("the caller passes only `KvCommand::Get`")
    };
    let usage = |why| Err(CommandError::new(Exit::Usage, why));
    let (first_key, mut prefix_end) = (key.as_ref().map_or(&b""[..], |key| key.as_bytes()), Vec::new());
    let keys = match (prefix.of(key.as_ref())?, end) {
        (Some(prefix), _) if *count_only => return lists::count(connection, global, prefix, selection.at),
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
                *at = Moment::Revision(at.revision(connection)?);
            }
            return run_single(connection, global, &resolved, &[]);
        }
    };
    lists::list(connection, global, keys, selection)
}

/// Runs a command that is a single operation.
fn run_single(
    connection: &mut Connection,
    global: &Global,
    command: &KvCommand,
    value: &[u8],
) -> Result<Exit, CommandError> {
    let request = request(command, value).map_err(|error| CommandError::new(Exit::Usage, error.to_string()))?;
    let access = check(&request).expect("the request was just encoded");
    let answer = connection.ask(access, request)?;
    let form = match command {
        KvCommand::Get { raw: true, .. } => OutputForm::Raw,
        _ => OutputForm::Format(global.output.unwrap_or(Format::Simple)),
    };
    let output = format_answer(command, &answer, form)?;
    data(&output.text)?;
    if let Some(remark) = output.notice {
        notice(remark);
    }
    show_revision(global, answer.revision, has_changed(&outcome_of(&answer.reply)?));
    Ok(output.exit)
}

/// Implements `--show-revision`. A request that changes nothing returns the revision of an earlier write. That revision
/// is not printed, because `ios undo` with it would take back the earlier write.
fn show_revision(global: &Global, revision: Revision, has_changed: bool) {
    if global.show_revision {
        notice(if has_changed { format!("revision {revision}") } else { "no key has changed".to_owned() });
    }
}

fn has_changed(outcome: &OperationReply<'_>) -> bool {
    match outcome {
        OperationReply::Written { .. } | OperationReply::Number(_) | OperationReply::CreatedKey(_) => true,
        OperationReply::Deleted(found) => found.count > 0,
        OperationReply::Branch { outcomes, .. } => outcomes.iter().any(has_changed),
        _ => false,
    }
}

/// Implements `--show-revision` for a command whose changes may span several revisions.
fn show_final_revision(global: &Global, revision: Revision) {
    if global.show_revision {
        notice(format_args!("now at revision {revision}"));
    }
}

/// Runs `ios put` with a new lease.
fn put_with_ttl(
    connection: &mut Connection,
    global: &Global,
    put: &KvCommand,
    value: &[u8],
    ttl: Span,
) -> Result<Exit, CommandError> {
    let (mut put, granted) = (put.clone(), leases::grant(connection, ttl)?);
    if let KvCommand::Put { lease, .. } = &mut put {
        *lease = Some(PutLease::To(granted));
    }
    let result = run_single(connection, global, &put, value);
    if matches!(result, Err(CommandError { exit: Exit::NotDone, .. })) {
        // If revoking fails, no harm is done: the lease has no key, and it expires.
        let _ = leases::ask(connection, Operation::Revoke { lease: granted });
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
                let why = "`-` is ambiguous: write `--file -` for standard input, or `-- -` for a hyphen";
                return Err(CommandError::new(Exit::Usage, why));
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
    let read = input.and_then(|input| input.take(limit as u64 + 1).read_to_end(&mut value));
    read.map_err(|error| CommandError::system(&format!("read {}", file.display()), error))?;
    if value.len() > limit {
        let why = format!("not done: {} is larger than {limit} bytes, the limit of a value", file.display());
        return Err(CommandError::new(Exit::NotDone, why));
    }
    Ok(value)
}

/// Encodes the request for a command that is a single operation.
fn request(command: &KvCommand, value: &[u8]) -> Result<Bytes, BadRequest> {
    fn single_key(key: &OsString) -> Range<'_> {
        Range::new(Keys::One(key.as_bytes()))
    }
    encode(&[match command {
        KvCommand::Get { key: Some(key), selection, .. } => {
            let Moment::Revision(at) = selection.at.unwrap_or(Moment::Revision(Revision(0))) else {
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
        KvCommand::Count { .. } => Operation::count(Keys::ALL),
        KvCommand::Cas { key, first, second, .. } => {
            let (expected, value) = match second {
                Some(second) => (Some(first.as_bytes()), second),
                None => (None, first),
            };
            let swap = Transaction::compare_and_set(key.as_bytes(), expected, value.as_bytes());
            return encode(&[swap.operation()]);
        }
        KvCommand::Incr { key, by } => Operation::Increment { key: key.as_bytes(), by: *by },
        KvCommand::Compact { revision } => Operation::Compact { revision: Revision(*revision) },
        _ => unreachable!("the other commands have functions of their own"),
    }])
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

/// The answer to a command on a single key, or to a count of keys.
enum KeyResult<'a> {
    Value(Option<Pair<'a>>),
    Exists(Option<Metadata>),
    Count(u64),
    Written,
    /// Holds whether the key existed before the delete.
    Deleted(bool),
    /// The sum after an increment.
    Number(i64),
    /// The name of the key that a sequential put has created.
    CreatedKey(&'a [u8]),
    /// Success without a value.
    Done,
    Swapped,
    /// A compare-and-set wrote nothing. Holds the key's current metadata, if the key exists.
    NotSwapped(Option<Metadata>),
}

/// Formats the answer to `command` as text for stdout and a notice for stderr, and chooses the exit code.
fn format_answer(command: &KvCommand, answer: &Answer, form: OutputForm) -> Result<CommandOutput, CommandError> {
    let outcome = outcome_of(&answer.reply)?;
    let result = key_result(command, &outcome)
        .ok_or_else(|| CommandError::new(Exit::Error, "invalid answer: it does not match the command"))?;
    let (exit, notice) = exit_and_notice(command, &result);
    let text = match (form, &result) {
        (OutputForm::Raw, KeyResult::Value(Some(pair))) => pair.value.to_vec(),
        (OutputForm::Raw, _) => Vec::new(),
        (OutputForm::Format(Format::Simple), result) => simple_output(result),
        (OutputForm::Format(Format::Json), result) => {
            let mut line =
                serde_json::to_vec(&json(command, result, answer.revision)).expect("a JSON value can be serialized");
            line.push(b'\n');
            line
        }
        (OutputForm::Format(Format::Table | Format::Wide), result) => table(command, result),
    };
    Ok(CommandOutput { text, notice, exit })
}

fn key_result<'a>(command: &KvCommand, outcome: &OperationReply<'a>) -> Option<KeyResult<'a>> {
    let metadata = |found: &store::Found<'_>| found.first().map(|pair| pair.metadata);
    Some(match (command, outcome) {
        (KvCommand::Get { .. }, OperationReply::Found(found)) => KeyResult::Value(found.first()),
        (KvCommand::Exists { .. }, OperationReply::Found(found)) => KeyResult::Exists(metadata(found)),
        (KvCommand::Count { .. }, OperationReply::Found(found)) => KeyResult::Count(found.count),
        (KvCommand::Put { .. }, OperationReply::Written { .. }) => KeyResult::Written,
        (KvCommand::Put { .. }, OperationReply::CreatedKey(key)) => KeyResult::CreatedKey(key),
        (KvCommand::Incr { .. }, OperationReply::Number(number)) => KeyResult::Number(*number),
        (KvCommand::Compact { .. }, OperationReply::Done) => KeyResult::Done,
        (KvCommand::Delete(_), OperationReply::Deleted(found)) => KeyResult::Deleted(found.count > 0),
        (KvCommand::Cas { .. }, OperationReply::Branch { succeeded: true, .. }) => KeyResult::Swapped,
        (KvCommand::Cas { .. }, OperationReply::Branch { succeeded: false, outcomes }) => match &outcomes[..] {
            [OperationReply::Found(found)] => KeyResult::NotSwapped(metadata(found)),
            _ => return None,
        },
        _ => return None,
    })
}

/// Decodes the reply to a single operation.
pub fn outcome_of(reply: &[u8]) -> Result<OperationReply<'_>, CommandError> {
    let mut outcomes = outcomes_of(reply)?;
    if outcomes.len() != 1 {
        let why = format!("invalid answer: {} outcomes for one operation", outcomes.len());
        return Err(CommandError::new(Exit::Error, why));
    }
    Ok(outcomes.remove(0))
}

/// Decodes a reply: one outcome for each operation.
fn outcomes_of(reply: &[u8]) -> Result<Vec<OperationReply<'_>>, CommandError> {
    match Reply::decode(reply) {
        Ok(Reply::Outcomes(outcomes)) => Ok(outcomes),
        Ok(Reply::Refused(error)) => Err(CommandError::new(Exit::NotDone, format!("not done: {error}"))),
        // A brief reply tells only whether the request succeeded, and has no results to print. So it is returned as a
        // `CommandError`, even after a success: the message is printed as a notice, and the exit code reports the
        // outcome.
        Ok(Reply::Brief(brief)) => {
            let exit = match brief {
                BriefReply::Done { succeeded: true } => Exit::Ok,
                BriefReply::Done { succeeded: false } => Exit::False,
                BriefReply::Refused => Exit::NotDone,
            };
            Err(CommandError::new(exit, brief.to_string()))
        }
        Err(error) => Err(CommandError::new(Exit::Error, format!("invalid answer: {error}"))),
    }
}

/// Whether the reply confirms that the request was executed, but has no results. This happens after a retry, if the
/// results were too large for the session's reply cache.
fn has_lost_results(reply: &[u8]) -> bool {
    matches!(Reply::decode(reply), Ok(Reply::Brief(BriefReply::Done { .. })))
}

/// Repeats an idempotent request until a reply includes the results. Also returns whether the results of an earlier
/// attempt were lost.
fn ask_until_results(
    connection: &mut Connection,
    access: Access,
    request: &Bytes,
) -> Result<(Answer, bool), CommandError> {
    let mut were_results_lost = false;
    loop {
        let answer = connection.ask(access, request.clone())?;
        if !has_lost_results(&answer.reply) {
            return Ok((answer, were_results_lost));
        }
        were_results_lost = true;
    }
}

/// The exit code for a result, and an optional notice for stderr.
fn exit_and_notice(command: &KvCommand, result: &KeyResult<'_>) -> (Exit, Option<String>) {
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

fn simple_output(result: &KeyResult<'_>) -> Vec<u8> {
    match result {
        KeyResult::Value(pair) => pair.map_or(Vec::new(), |pair| [pair.value, &b"\n"[..]].concat()),
        KeyResult::CreatedKey(key) => [key, &b"\n"[..]].concat(),
        other => format!("{}\n", result_text(other)).into_bytes(),
    }
}

fn result_text(result: &KeyResult<'_>) -> String {
    match result {
        KeyResult::Written | KeyResult::Deleted(_) | KeyResult::Done => "OK".to_owned(),
        KeyResult::Number(number) => number.to_string(),
        KeyResult::CreatedKey(key) => cell(key),
        KeyResult::Exists(metadata) => metadata.is_some().to_string(),
        KeyResult::Count(count) => count.to_string(),
        KeyResult::Swapped => "true".to_owned(),
        KeyResult::NotSwapped(_) => "false".to_owned(),
        KeyResult::Value(pair) => pair.map_or_else(|| "-".to_owned(), |pair| cell(pair.value)),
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

fn json(command: &KvCommand, result: &KeyResult<'_>, revision: Revision) -> Value {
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
        KeyResult::Value(pair) => {
            insert("found", pair.is_some().into());
            if let Some(pair) = pair {
                insert_bytes(&mut object, "value", pair.value);
                insert_metadata(&mut object, pair.metadata);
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

fn table(command: &KvCommand, result: &KeyResult<'_>) -> Vec<u8> {
    let key = || name_and_key(command).1.map_or_else(String::new, cell);
    let lines = match result {
        KeyResult::Value(Some(found)) => columns(&PAIR_HEADING, &[pair_row(key(), cell(found.value), found.metadata)]),
        KeyResult::Count(count) => columns(&["COUNT"], &[vec![count.to_string()]]),
        other => columns(&["KEY", "RESULT"], &[vec![key(), result_text(other)]]),
    };
    lines.into_bytes()
}
