//! The text format of a history: JSON lines, one for each event, in order.
//!
//! ```text
//! {"event":"invoke","id":0,"process":3,"time":1200,"request":[{"put":{"key":"k","value":"v"}}]}
//! {"event":"ok","id":0,"time":5100,"revision":7,"answers":[{"written":{"modified":7}}]}
//! {"event":"fail","id":1,"time":5200}        not done
//! {"event":"info","id":2,"time":5300}        unknown outcome, the same as an operation that never ends
//! ```
//! A read that may be served from an earlier state also has `"stale":true` in its `invoke` line. Keys that exist from
//! the beginning are listed before all events: `{"event":"initial","key":"k","value":"v"}`.
//!
//! Bytes are written as a string if they are valid UTF-8, otherwise as `{"hex":"00ff"}`. Times are in nanoseconds, from
//! any clock. They are for information only: the order of the lines defines the order of events.

use super::{CommandReply, Data, EventPosition, History, Operation, Outcome, StoreCommand};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// One line of the format.
#[derive(Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case", deny_unknown_fields)]
enum Line {
    Initial {
        key: Data,
        value: Data,
    },
    Invoke {
        id: usize,
        process: u64,
        time: u64,
        request: Vec<StoreCommand>,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        stale: bool,
    },
    Ok {
        id: usize,
        time: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        revision: Option<u64>,
        answers: Vec<CommandReply>,
    },
    Fail {
        id: usize,
        time: u64,
    },
    Info {
        id: usize,
        time: u64,
    },
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = Vec::with_capacity(self.operations.len() * 2);
        for (id, operation) in self.operations.iter().enumerate() {
            let Operation { process, request, stale, began, ended, outcome } = operation.clone();
            lines.push((began.event, Line::Invoke { id, process, time: began.time, request, stale }));
            if let Some(EventPosition { event, time }) = ended {
                let line = match outcome {
                    Outcome::Done { revision, answers } => Line::Ok { id, time, revision, answers },
                    Outcome::NotDone => Line::Fail { id, time },
                    Outcome::Unknown => Line::Info { id, time },
                };
                lines.push((event, line));
            }
        }
        lines.sort_by_key(|(event, _)| *event);
        let initial = self.initial.iter().map(|(key, value)| Line::Initial { key: key.clone(), value: value.clone() });
        for line in initial.chain(lines.into_iter().map(|(_, line)| line)) {
            writeln!(f, "{}", serde_json::to_string(&line).map_err(|_| fmt::Error)?)?;
        }
        Ok(())
    }
}

/// The reason why a text is not a valid history.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct HistoryError {
    /// The line number, from 1.
    pub line: usize,
    pub reason: String,
}

impl std::str::FromStr for History {
    type Err = HistoryError;

    /// Parses the text format and skips empty lines. Ids may be any numbers, but the operation with a given id may
    /// begin only once and end at most once.
    fn from_str(text: &str) -> Result<History, HistoryError> {
        let mut history = History::new();
        let mut ids = std::collections::BTreeMap::new();
        for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()) {
            let invalid = |reason: String| HistoryError { line: number, reason };
            let line: Line = serde_json::from_str(line).map_err(|error| invalid(error.to_string()))?;
            let (id, time, outcome) = match line {
                Line::Initial { .. } if history.events > 0 => {
                    return Err(invalid("initial values must come before the first event".into()));
                }
                Line::Initial { key, value } => {
                    history.add_initial_key(key, value);
                    continue;
                }
                Line::Invoke { request, id, .. } if request.is_empty() => {
                    return Err(invalid(format!("operation {id} has an empty request")));
                }
                Line::Invoke { id, request, stale: true, .. } if request.iter().any(StoreCommand::writes) => {
                    return Err(invalid(format!("operation {id} writes, so it cannot be stale")));
                }
                Line::Invoke { id, process, time, request, stale } => {
                    if ids.insert(id, Some(history.begin(time, process, request, stale))).is_some() {
                        return Err(invalid(format!("operation {id} begins a second time")));
                    }
                    continue;
                }
                Line::Ok { id, time, revision, answers } => (id, time, Outcome::Done { revision, answers }),
                Line::Fail { id, time } => (id, time, Outcome::NotDone),
                Line::Info { id, time } => (id, time, Outcome::Unknown),
            };
            let pending_id =
                ids.get_mut(&id).ok_or_else(|| invalid(format!("operation {id} ends before it begins")))?;
            let history_id = pending_id.take().ok_or_else(|| invalid(format!("operation {id} ends a second time")))?;
            history.end(time, history_id, outcome);
        }
        Ok(history)
    }
}

/// The JSON form of [`Data`].
#[derive(Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
enum DataText {
    Text(String),
    Hex { hex: String },
}

impl Serialize for Data {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(&self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => DataText::Hex { hex: hex::encode(&self.0) }.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Data {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Data, D::Error> {
        match DataText::deserialize(deserializer)? {
            DataText::Text(text) => Ok(Data(Bytes::from(text))),
            DataText::Hex { hex } => hex::decode(hex)
                .map(|bytes| Data(Bytes::from(bytes)))
                .map_err(|_| serde::de::Error::custom("hex must have an even number of hexadecimal digits")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Metadata, *};

    fn sample() -> History {
        let mut history = History::new();
        let put = history.invoke(10, 0, vec![StoreCommand::Put { key: "k".into(), value: Data::from(&[0xff, 0][..]) }]);
        let transaction = vec![
            StoreCommand::Get { key: "k".into() },
            StoreCommand::Cas { key: "k".into(), expected: None, value: "\u{e9}".into() },
            StoreCommand::list("", 3),
            StoreCommand::List { prefix: "".into(), limit: 3, from: "k".into(), keys_only: true },
        ];
        let transaction = history.invoke(11, 1, transaction);
        history.end(
            12,
            put,
            Outcome::Done { revision: Some(1), answers: vec![CommandReply::Written { modified: Some(1) }] },
        );
        let lost = history.invoke(13, 0, vec![StoreCommand::Delete { key: "k".into() }]);
        let metadata = Some(Metadata { created: 1, modified: 1, version: 1 });
        let value = || Data::from(&[0xff, 0][..]);
        let replies = vec![
            CommandReply::Value { value: value(), metadata },
            CommandReply::NotSwapped { modified: Some(1) },
            CommandReply::List { pairs: vec![("k".into(), value(), metadata)], more: false },
            CommandReply::List { pairs: vec![("k".into(), "".into(), metadata)], more: false },
        ];
        history.end(14, transaction, Outcome::Done { revision: Some(1), answers: replies });
        history.invoke_stale(15, 2, vec![StoreCommand::Count]);
        history.add_initial_key("z".into(), "".into());
        history.end(16, lost, Outcome::NotDone);
        history
    }

    #[test]
    fn print_and_parse_are_inverse() {
        let history = sample();
        let text = history.to_string();
        assert_eq!(text.lines().count(), 8, "{text}");
        assert!(text.contains(r#"{"hex":"ff00"}"#) && text.contains("\u{e9}"), "{text}");
        assert_eq!(text.parse::<History>().as_ref(), Ok(&history));
    }

    #[test]
    fn parse_error_has_line_number() {
        let begin = r#"{"event":"invoke","id":0,"process":3,"time":1,"request":["count"]}"#;
        let end = r#"{"event":"info","id":0,"time":2}"#;
        for (text, line, expected) in [
            ("{}".to_string(), 1, "event"),
            (format!("{begin}\n\n{begin}"), 3, "begins a second time"),
            (end.to_string(), 1, "before it begins"),
            (format!("{begin}\n{end}\n{end}"), 3, "ends a second time"),
            (r#"{"event":"invoke","id":0,"process":3,"time":1,"request":[]}"#.to_string(), 1, "has an empty request"),
            (begin.replace(r#""count""#, r#"{"get":{"key":{"hex":"0"}}}"#), 1, "hex"),
            (begin.replace("time", "tame"), 1, "tame"),
            (
                r#"{"event":"invoke","id":0,"process":3,"time":1,"request":[{"delete":{"key":"k"}}],"stale":true}"#
                    .into(),
                1,
                "cannot be stale",
            ),
        ] {
            let error = text.parse::<History>().unwrap_err();
            assert!(error.line == line && error.reason.contains(expected), "{error}");
        }
    }
}
