//! Formats any structured value as readable text. Requests of etcd become commands in the style of `etcdctl`.
//!
//! The fields are parsed from the output of `Debug`, which is the only reflection that all these types have. So a new
//! method or field appears without any code here, and the message of a violation includes every field in which two
//! values could differ.

use super::{joined, quoted, transaction};
use std::fmt::Debug;

/// The fields whose lists of numbers are byte strings, and are shown as text.
const TEXT_FIELDS: [&str; 9] = ["key", "keys", "value", "prefix", "end", "next", "from", "name", "after"];
/// Fields that every reply of etcd has. They are omitted, because they say nothing about the request.
const ROUTINE_FIELDS: [&str; 2] = ["cluster_id", "raft_term"];

/// Formats a value as readable text. Fields that are zero, false or empty are left out.
pub fn summarize(value: &dyn Debug) -> String {
    let text = Value::read(&mut format!("{value:?}").as_str(), "").into_text();
    if text.is_empty() { "(empty)".into() } else { text }
}

/// Formats a value as a command line, with its fields as options.
pub(super) fn command(value: &dyn Debug) -> String {
    Value::read(&mut format!("{value:?}").as_str(), "").command()
}

/// A value that was parsed from its `Debug` output.
#[derive(Default)]
struct Value {
    /// The name of a type or variant, or else a literal. It is empty for a list.
    name: String,
    is_string: bool,
    /// The name and value of each field. The items of a list or tuple have empty names.
    fields: Vec<(String, Value)>,
}

impl Value {
    /// Parses the value of `field` from the beginning of `rest`, and advances `rest` past that value.
    fn read(rest: &mut &str, field: &str) -> Self {
        if let Some(string) = rest.strip_prefix("b\"").or(rest.strip_prefix('"')) {
            let mut is_escaped = false;
            let is_end = |character| {
                let was_escaped = is_escaped;
                is_escaped = character == '\\' && !was_escaped;
                character == '"' && !was_escaped
            };
            let text;
            (text, *rest) = string.split_once(is_end).unwrap_or((string, ""));
            return Self::string(text);
        }
        let name;
        (name, *rest) = rest.split_at(rest.find(|character| ",()[]{}".contains(character)).unwrap_or(rest.len()));
        let mut value = Self { name: name.trim().into(), ..Self::default() };
        if let Some(inner) = rest.strip_prefix(['(', '[', '{']) {
            *rest = inner;
            value.read_fields(rest, field);
        }
        if value.name.is_empty()
            && TEXT_FIELDS.contains(&field)
            && let Ok(bytes) = value.fields.iter().map(|(_, item)| item.name.parse()).collect::<Result<Vec<u8>, _>>()
        {
            return Self::string(&bytes.escape_ascii().to_string());
        }
        match &value.fields[..] {
            [(_, inner)] if ["Some", "Ok"].contains(&&*value.name) || inner.is_message() && value.is_wrapper() => {
                value.fields.remove(0).1
            }
            _ => value,
        }
    }

    fn read_fields(&mut self, rest: &mut &str, outer_field: &str) {
        loop {
            *rest = rest.trim_start_matches([',', ' ']);
            if rest.is_empty() || rest.starts_with([')', ']', '}']) {
                *rest = rest.get(1..).unwrap_or_default();
                return;
            }
            let (identifier, after) = rest.split_at(
                rest.find(|character: char| !character.is_alphanumeric() && !"_#".contains(character)).unwrap_or(0),
            );
            let field;
            (field, *rest) = after.strip_prefix(": ").map_or(("", *rest), |after| (identifier, after));
            let value = Self::read(rest, if field.is_empty() { outer_field } else { field });
            self.fields.push((field.trim_start_matches("r#").into(), value));
        }
    }

    fn string(text: &str) -> Self {
        Self { name: quoted(text), is_string: true, fields: Vec::new() }
    }

    fn is_message(&self) -> bool {
        !self.is_string && (self.name.ends_with("Request") || self.name.ends_with("Response"))
    }

    /// Whether the value may be the variant of a protobuf `oneof` that only wraps a request or a response.
    fn is_wrapper(&self) -> bool {
        self.name.contains("Request") || self.name.contains("Response")
    }

    fn is_default(&self) -> bool {
        let defaults: &[&str] = if self.is_string { &["\"\""] } else { &["", "0", "false", "None"] };
        self.fields.is_empty() && defaults.contains(&&*self.name)
    }

    /// Removes a field, so that it does not appear again among the others.
    fn take(&mut self, field: &str) -> Self {
        let position = self.fields.iter().position(|(name, _)| name == field);
        position.map(|position| self.fields.remove(position).1).unwrap_or_default()
    }

    fn take_keys(&mut self) -> String {
        let key = self.take("key").name;
        let end = self.take("range_end");
        match &*end.name {
            _ if end.is_default() => key,
            "\"\\0\"" => format!("{key}.."),
            end => format!("{key}..{end}"),
        }
    }

    /// The name as lower-case words.
    fn title(&self) -> String {
        let name = self.name.trim_end_matches("Request");
        let spaced = |character: char| {
            character.is_ascii_uppercase().then_some(' ').into_iter().chain([character.to_ascii_lowercase()])
        };
        name.chars().flat_map(spaced).collect::<String>().trim().into()
    }

    fn into_text(mut self) -> String {
        match &*self.name {
            _ if self.is_string => self.name,
            "" => self.into_list("; "),
            "Compare" => self.into_condition(),
            "KeyValue" | "Pair" => {
                let pair = format!("{}={}", self.take("key").name, self.take("value").name);
                joined([pair, self.into_list(", ")], ", ")
            }
            name if name.ends_with("Request") => self.command(),
            name if name.ends_with("Response") => {
                let revision = self.take("header").take("revision");
                let text = Some(self.into_list(", ")).filter(|text| !text.is_empty()).unwrap_or("ok".into());
                if revision.is_default() { text } else { format!("{text} @ revision {}", revision.name) }
            }
            name if name.ends_with("Id") || name == "Metadata" => self.into_list(", "),
            _ => joined([self.title(), self.into_list(", ")], " "),
        }
    }

    fn command(mut self) -> String {
        let head = match &*self.name {
            "RangeRequest" => {
                self.fields.retain(|(field, value)| field != "sort_target" || value.name != "Key");
                format!("get {}", self.take_keys())
            }
            "DeleteRangeRequest" => format!("del {}", self.take_keys()),
            "WatchCreateRequest" => format!("watch {}", self.take_keys()),
            "PutRequest" => format!("put {} {}", self.take("key").name, self.take("value").name),
            "TxnRequest" => {
                let conditions = self.take("compare").into_list(" and ");
                transaction(&conditions, &self.take("success").into_text(), &self.take("failure").into_text())
            }
            _ => self.title(),
        };
        let options = self.shown_fields().map(|(field, value)| match &*field {
            "" if !value.is_string => value.command(),
            "" => value.name,
            field => value.labelled(&format!("--{}", field.replace('_', "-"))),
        });
        joined([head].into_iter().chain(options), " ")
    }

    fn into_condition(mut self) -> String {
        let result = self.take("result").name;
        let signs = [("Equal", "="), ("NotEqual", "!="), ("Less", "<"), ("Greater", ">")];
        let sign = signs.iter().find(|(name, _)| *name == result).map_or(&*result, |(_, sign)| sign);
        format!(
            "{}({}) {sign} {}",
            self.take("target").title(),
            self.take_keys(),
            self.take("target_union").into_list("")
        )
    }

    fn shown_fields(self) -> impl Iterator<Item = (String, Self)> {
        let is_shown = |(field, value): &(String, Self)| {
            field.is_empty() || !value.is_default() && !ROUTINE_FIELDS.contains(&field.as_str())
        };
        self.fields.into_iter().filter(is_shown)
    }

    fn into_list(self, separator: &str) -> String {
        joined(self.shown_fields().map(|(field, value)| value.labelled(&field.replace('_', " "))), separator)
    }

    /// Formats the value after its label. For `true`, the label alone is enough.
    fn labelled(self, label: &str) -> String {
        let is_string = self.is_string;
        match self.into_text() {
            text if label.is_empty() => text,
            text if !is_string && text == "true" => label.into(),
            text if !is_string && text.contains(' ') => format!("{label} ({text})"),
            text => format!("{label} {text}"),
        }
    }
}
