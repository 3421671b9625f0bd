//! Parses histories in the formats of other checkers: Jepsen logs, and EDN maps as used by Knossos and similar tools.
//!
//! ```text
//! INFO  jepsen.util - 0    :invoke  :write  3
//! {:process 0, :type :invoke, :f :append, :key "0", :value "x"}
//! [{:process 0, :type :invoke, :f :txn, :value [[:r :x nil] [:w :y 1]]} ...]
//! ```
//! A process has at most one pending operation. `:ok` means that the operation was done, `:info` that its outcome is
//! unknown, and `:fail` that it was not done. The exception is `:fail :cas` in a Jepsen log, which means that the
//! compare-and-set was executed and its condition was false. The value in a read's `:invoke` event is ignored.
//!
//! The initial state depends on the model: a register contains nil, a lock is free, and in the append model every key
//! has an empty value. In all other models the store is empty.

use super::{
    CommandReply, Data, History, Outcome, StoreCommand,
    edn::{Edn, Reader},
    text::HistoryError,
};
use std::collections::{BTreeMap, BTreeSet};

/// The text that precedes the operation in a line of a Jepsen log.
const LOG_MARKER: &str = "jepsen.util - ";
/// Maximum number of reads and writes in one transaction.
const COMMANDS_MAX: usize = 10_000;

/// The data model of a history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Model {
    /// Read, write and cas; initially nil.
    Register,
    /// Get, put, delete, cas, exists, count, list; initially empty.
    Kv,
    /// Get, put, append; every value is initially "".
    KvAppend,
    /// Acquire and release.
    Lock,
    /// Several reads and writes that take effect atomically.
    Transactions,
}

/// The file format of a history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Format {
    /// Lines of a Jepsen log.
    Jepsen,
    /// EDN maps, one per line or in a vector.
    Edn,
    /// The JSON lines of this checker.
    Json,
}

impl Model {
    pub const ALL: [Model; 5] = [Model::Register, Model::Kv, Model::KvAppend, Model::Lock, Model::Transactions];

    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Model::Register => "register",
            Model::Kv => "kv",
            Model::KvAppend => "kv-append",
            Model::Lock => "lock",
            Model::Transactions => "transactions",
        }
    }
}

impl Format {
    pub const ALL: [Format; 3] = [Format::Jepsen, Format::Edn, Format::Json];

    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Format::Jepsen => "jepsen",
            Format::Edn => "edn",
            Format::Json => "json",
        }
    }

    /// Detects the format from the first line that is not a comment.
    pub fn detect(text: &str) -> Option<Format> {
        let line = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with(';'))?;
        if line.starts_with("{\"") {
            Some(Format::Json)
        } else if line.starts_with(['{', '[', '(', '#']) {
            Some(Format::Edn)
        } else {
            text.contains(LOG_MARKER).then_some(Format::Jepsen)
        }
    }
}

/// Parses a history in any of the formats. Format and model are detected unless given.
pub fn read(text: &str, format: Option<Format>, model: Option<Model>) -> Result<(History, Model), HistoryError> {
    let unknown_format = || HistoryError {
        line: 1,
        reason: "expected lines of JSON, EDN maps, or lines of a log with `jepsen.util -`, found none of these".into(),
    };
    let mut builder = Builder::default();
    match format.or_else(|| Format::detect(text)).ok_or_else(unknown_format)? {
        Format::Json => {
            let history: History = text.parse()?;
            let model = model.unwrap_or_else(|| detect_json_model(&history));
            return Ok((history, model));
        }
        Format::Edn => parse_edn(text, &mut builder)?,
        Format::Jepsen => parse_jepsen(text, &mut builder)?,
    }
    if builder.history.operations().is_empty() {
        return Err(HistoryError { line: 1, reason: "expected operations, found none".into() });
    }
    Ok(builder.finish(model))
}

fn parse_jepsen(text: &str, builder: &mut Builder) -> Result<(), HistoryError> {
    builder.is_jepsen_log = true;
    for (line, number) in text.lines().zip(1..) {
        let Some((_, event_text)) = line.split_once(LOG_MARKER) else { continue };
        let invalid = |reason: &str| HistoryError { line: number, reason: reason.into() };
        let mut reader = Reader::new(event_text, number);
        let mut field =
            |expected: &str| reader.read()?.ok_or_else(|| invalid(&format!("expected {expected}, found the end")));
        let process = field("a process")?;
        if !matches!(process, Edn::Number(_)) {
            // Events of Jepsen itself and of its nemesis, which injects faults, are skipped.
            continue;
        }
        let event = Event {
            process: &process,
            kind: &field("one of :invoke, :ok, :fail and :info")?,
            function: &field("the requested function, such as :read")?,
            key: None,
            value: &field("a value")?,
            line: number,
        };
        builder.add_event(&event)?;
    }
    Ok(())
}

fn parse_edn(text: &str, builder: &mut Builder) -> Result<(), HistoryError> {
    let mut reader = Reader::new(text, 1);
    let mut closing_bracket = None;
    loop {
        match closing_bracket {
            Some(close) if reader.leave_sequence(close)? => {
                closing_bracket = None;
                continue;
            }
            None => {
                closing_bracket = reader.enter_sequence()?;
                if closing_bracket.is_some() {
                    continue;
                }
            }
            Some(_) => {}
        }
        let Some(form) = reader.read()? else { return Ok(()) };
        let line = reader.line();
        let field = |name: &str| {
            let reason = || format!("expected a map with :process, :type and :f, found {:.60}", form.content());
            form.get(name).ok_or_else(|| HistoryError { line, reason: reason() })
        };
        let process = field("process")?;
        let kind = field("type")?;
        let function = field("f")?;
        let value = form.get("value").unwrap_or(&Edn::Nil);
        if matches!(process, Edn::Number(_)) {
            builder.add_event(&Event { process, kind, function, key: form.get("key"), value, line })?;
        }
    }
}

/// One parsed event: a line of a Jepsen log, or an EDN map.
struct Event<'a> {
    process: &'a Edn,
    kind: &'a Edn,
    function: &'a Edn,
    key: Option<&'a Edn>,
    value: &'a Edn,
    line: usize,
}

impl Event<'_> {
    fn invalid(&self, reason: String) -> HistoryError {
        HistoryError { line: self.line, reason }
    }

    fn key(&self) -> Data {
        self.key.map_or(Data::default(), data)
    }

    fn expected_and_new_value(&self) -> Result<(&Edn, &Edn), HistoryError> {
        match self.value.items() {
            Some([expected, value]) => Ok((expected, value)),
            _ => Err(self.invalid(format!("expected two values such as [1 2], found {:.60}", self.value.content()))),
        }
    }

    /// The reads and writes of a transaction, which Jepsen calls micro-operations. Each is a tuple of its name (such as
    /// `r` or `w`), its key and its value.
    fn micro_operations(&self) -> Result<Vec<(&str, Data, &Edn)>, HistoryError> {
        let invalid = || {
            self.invalid(format!("expected reads and writes such as [[:r :x nil]], found {:.60}", self.value.content()))
        };
        let items = self.value.items().filter(|items| (1..=COMMANDS_MAX).contains(&items.len())).ok_or_else(invalid)?;
        let micro = items.iter().map(|item| match item.items() {
            Some([Edn::Keyword(name), key, value]) => Ok((name.as_str(), data(key), value)),
            _ => Err(invalid()),
        });
        micro.collect()
    }

    /// The requested operation, as a list of commands. Only a transaction has more than one command.
    fn request(&self, function: &str) -> Result<Vec<StoreCommand>, HistoryError> {
        let key = self.key();
        Ok(vec![match function {
            "read" | "get" => StoreCommand::Get { key },
            "write" | "put" => StoreCommand::Put { key, value: data(self.value) },
            "append" => StoreCommand::Append { key, value: data(self.value) },
            "delete" => StoreCommand::Delete { key },
            "exists" => StoreCommand::Exists { key },
            "count" => StoreCommand::Count,
            "cas" => {
                let (expected, value) = self.expected_and_new_value()?;
                StoreCommand::Cas { key, expected: non_nil(expected), value: data(value) }
            }
            "acquire" => StoreCommand::Cas { key, expected: None, value: "held".into() },
            "release" => StoreCommand::Delete { key },
            "txn" => return self.transaction(),
            _ => return Err(self.invalid(format!("there is no operation :{function} in any model"))),
        }])
    }

    fn transaction(&self) -> Result<Vec<StoreCommand>, HistoryError> {
        let to_command = |(name, key, value): (&str, Data, &Edn)| match name {
            "r" | "read" => Ok(StoreCommand::Get { key }),
            "w" | "write" => Ok(StoreCommand::Put { key, value: data(value) }),
            _ => Err(self.invalid(format!("expected :r or :w, found :{name}"))),
        };
        self.micro_operations()?.into_iter().map(to_command).collect()
    }

    /// The replies of a completed operation, one for each command.
    fn replies(&self, function: &str, request: &[StoreCommand]) -> Result<Vec<CommandReply>, HistoryError> {
        let read_response = |value: &Edn| match non_nil(value) {
            Some(value) => CommandReply::Value { value, metadata: None },
            None => CommandReply::Missing,
        };
        let mismatch =
            |expected: &str| self.invalid(format!("expected {expected}, found {:.60}", self.value.content()));
        Ok(vec![match function {
            "read" | "get" => read_response(self.value),
            "write" | "put" | "append" => CommandReply::Written { modified: None },
            "cas" | "acquire" => CommandReply::Swapped { modified: None },
            "release" => CommandReply::Deleted { found: true },
            "delete" => match self.value {
                Edn::Bool(found) => CommandReply::Deleted { found: *found },
                _ => CommandReply::Unrecorded,
            },
            "exists" => match self.value {
                Edn::Bool(exists) => CommandReply::Exists { there: *exists, modified: None },
                _ => return Err(mismatch("true or false")),
            },
            "count" => CommandReply::Count(self.value.content().parse().map_err(|_| mismatch("a number of keys"))?),
            _ => {
                let micro = self.micro_operations()?;
                let has_same_length = request.len() == micro.len();
                let replies = request.iter().zip(&micro).map(|(command, (_, _, observed))| match command {
                    StoreCommand::Get { .. } => read_response(observed),
                    _ => CommandReply::Written { modified: None },
                });
                return if has_same_length {
                    Ok(replies.collect())
                } else {
                    Err(mismatch("one answer for each read and write"))
                };
            }
        }])
    }
}

fn data(value: &Edn) -> Data {
    Data::from(&*value.content())
}

fn non_nil(value: &Edn) -> Option<Data> {
    (*value != Edn::Nil).then(|| data(value))
}

/// The history so far, and the pending operation of each process.
#[derive(Default)]
struct Builder {
    history: History,
    /// For each process: the number of its pending operation, and the name of that operation's function.
    pending: BTreeMap<u64, (usize, String)>,
    /// The names of all functions invoked so far, such as `read`.
    functions: BTreeSet<String>,
    /// Whether some `:get` has returned nil, which means that its key was missing.
    has_missing_response: bool,
    /// Whether the input is a Jepsen log. There, a failed cas means that the value differed from the expected one.
    is_jepsen_log: bool,
}

impl Builder {
    fn add_event(&mut self, event: &Event<'_>) -> Result<(), HistoryError> {
        let Edn::Keyword(function) = event.function else {
            return Err(
                event.invalid(format!("expected a keyword such as :read, found {:.60}", event.function.content()))
            );
        };
        let process = event.process.content();
        let process: u64 = process
            .parse()
            .map_err(|_| event.invalid(format!("expected the number of a process, found {process:.60}")))?;
        let kind = match event.kind {
            Edn::Keyword(kind) => kind.as_str(),
            _ => "",
        };
        if kind == "invoke" {
            let id = self.history.invoke(event.line as u64, process, event.request(function)?);
            if let Some((other, _)) = self.pending.insert(process, (id, function.clone())) {
                let reason =
                    format!("process {process} invokes an operation while its operation {other} is still pending");
                return Err(event.invalid(reason));
            }
            self.functions.insert(function.clone());
            return Ok(());
        }
        if !["ok", "fail", "info"].contains(&kind) {
            let found = event.kind.content();
            return Err(event.invalid(format!("expected one of :invoke, :ok, :fail and :info, found {found:.60}")));
        }
        let Some((id, invoked)) = self.pending.remove(&process) else {
            return Err(event.invalid(format!("process {process} completes an operation that it did not invoke")));
        };
        if invoked != *function {
            return Err(event.invalid(format!("process {process} completes :{function}, but it invoked :{invoked}")));
        }
        let outcome = match kind {
            "ok" => {
                let replies = event.replies(function, &self.history.operations()[id].request)?;
                self.has_missing_response |= function == "get" && replies.contains(&CommandReply::Missing);
                Outcome::Done { revision: None, answers: replies }
            }
            "fail" if function == "cas" && self.is_jepsen_log => {
                Outcome::Done { revision: None, answers: vec![CommandReply::NotSwapped { modified: None }] }
            }
            "fail" => Outcome::NotDone,
            _ => Outcome::Unknown,
        };
        self.history.end(event.line as u64, id, outcome);
        Ok(())
    }

    fn finish(mut self, model: Option<Model>) -> (History, Model) {
        let model = model.unwrap_or_else(|| self.detect_model());
        if model == Model::KvAppend {
            for operation in self.history.operations().to_vec() {
                for key in operation.request.iter().filter_map(StoreCommand::key) {
                    self.history.add_initial_key(key.clone(), Data::default());
                }
            }
        }
        (self.history, model)
    }

    fn detect_model(&self) -> Model {
        let has = |names: &[&str]| names.iter().any(|name| self.functions.contains(*name));
        if has(&["txn"]) {
            Model::Transactions
        } else if has(&["acquire", "release"]) {
            Model::Lock
        } else if has(&["read", "write"]) || !has(&["get", "put", "append", "delete", "count", "exists"]) {
            Model::Register
        } else if self.has_missing_response || has(&["delete", "count", "exists", "cas"]) {
            Model::Kv
        } else {
            Model::KvAppend
        }
    }
}

/// The model of a history in the checker's own format: `Transactions` if any operation has several commands, otherwise
/// `Kv`.
fn detect_json_model(history: &History) -> Model {
    let has_transaction = history.operations().iter().any(|operation| operation.request.len() > 1);
    if has_transaction { Model::Transactions } else { Model::Kv }
}
