//! Reads a TOML file according to `SETTINGS`. Every error includes its line, and an unknown key gets a suggestion.
//!
//! An environment variable `IOS_<SECTION>_<KEY>` overrides the file.

use super::{
    members::check_member,
    settings::{SETTINGS, Setting, SettingsBuilder, in_section, sections},
};
use crate::spelling::closest_name;
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

/// An error in a configuration file or in an environment variable.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{file}{}: {message}", line.map_or(String::new(), |line| format!(":{line}")))]
pub struct ConfigError {
    /// The name of the file, or of the environment variable.
    pub file: String,
    /// The line, from 1; `None` if the error concerns no particular line.
    pub line: Option<usize>,
    /// The problem, and if possible a valid alternative.
    pub message: String,
}

/// A setting with its final value and the origin of that value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ResolvedSetting {
    pub section: &'static str,
    /// The line where the setting's table begins. It tells the `[[member]]` tables apart.
    pub table_line: Option<usize>,
    pub key: &'static str,
    /// The value as TOML.
    pub value: String,
    pub origin: Origin,
    /// Whether a minor version may change or remove the setting.
    pub is_advanced: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    Default,
    /// A line of the file, from 1.
    Line(usize),
    /// The environment variable of this name.
    Variable(String),
}

/// A file and the environment variables that override it.
pub(super) struct Document<'t> {
    file: &'t str,
    text: &'t str,
    variables: &'t [(String, String)],
    /// Whether the file describes a cluster that is only planned, so that its members need no addresses.
    pub is_plan: bool,
    /// The settings that were read so far.
    pub resolved_settings: Vec<ResolvedSetting>,
}

type Value<'t> = Spanned<DeValue<'t>>;

impl<'t> Document<'t> {
    /// `text` is the content of the file. `file` is the file name that errors show.
    pub fn new(file: &'t str, text: &'t str, variables: &'t [(String, String)]) -> Self {
        Self { file, text, variables, is_plan: false, resolved_settings: Vec::new() }
    }

    pub fn read(&mut self) -> Result<SettingsBuilder, ConfigError> {
        let root = DeTable::parse(self.text).map_err(|error| {
            self.error_at(error.span().map(|span| self.line_of(span.start)), error.message().trim().replace('\n', ", "))
        })?;
        let root = root.get_ref();
        let mut builder = SettingsBuilder::default();
        self.check_keys(root, &sections(), |key| format!("unknown section or key \"{key}\""))?;
        self.check_variables()?;
        for section in sections() {
            match (section, root.get(section)) {
                ("member", list) => list.map_or(Ok(()), |list| self.read_members(list, &mut builder))?,
                (_, table) => self.read_table(section, table, &mut builder)?,
            }
        }
        Ok(builder)
    }

    fn read_members(&mut self, list: &Value<'_>, builder: &mut SettingsBuilder) -> Result<(), ConfigError> {
        let tables = list.get_ref().as_array().filter(|items| items.iter().all(|item| item.get_ref().is_table()));
        let line = self.line_of(list.span().start);
        for table in
            tables.ok_or_else(|| self.error_at(Some(line), "member must be a list of tables: [[member]]"))?.iter()
        {
            if self.is_plan {
                // These placeholders remain if the table has no addresses. Names in `.invalid` never resolve.
                let position = builder.file.members.len();
                builder.member.peer = format!("member-{position}.invalid:{}", crate::PEER_PORT);
                builder.member.client = format!("member-{position}.invalid:{}", crate::CLIENT_PORT);
            }
            self.read_table("member", Some(table), builder)?;
            let member = std::mem::take(&mut builder.member);
            let line = self.line_of(table.span().start);
            check_member(&member, &builder.file.members)
                .map_err(|error| self.error_at(Some(line), error.to_string()))?;
            builder.file.members.push(member);
        }
        Ok(())
    }

    fn read_table(
        &mut self,
        section: &str,
        table: Option<&Value<'_>>,
        builder: &mut SettingsBuilder,
    ) -> Result<(), ConfigError> {
        let table_line = table.map(|table| self.line_of(table.span().start));
        let empty = DeTable::new();
        let table = table.map_or(Some(&empty), |table| table.get_ref().as_table());
        let table =
            table.ok_or_else(|| self.error_at(table_line, format!("{section} must be a table: [{section}]")))?;
        let keys: Vec<_> = in_section(section).map(|setting| setting.key).collect();
        self.check_keys(table, &keys, |key| format!("unknown key \"{key}\" in [{section}]"))?;
        for setting @ &Setting { section, key, .. } in in_section(section) {
            let variable =
                self.variables.iter().find(|(name, _)| section != "member" && *name == setting.env_var_name());
            let (origin, result) = match (variable, table.get(key)) {
                (Some((name, text)), _) => (Origin::Variable(name.clone()), setting.set_text(builder, text)),
                (None, Some(value)) => {
                    (Origin::Line(self.line_of(value.span().start)), setting.set(builder, value.get_ref()))
                }
                (None, None) if self.is_plan && section == "member" && ["peer", "client"].contains(&key) => continue,
                // Keys of `[[member]]` have no defaults, so a missing key is an error unless the key is optional.
                // `setting.write` formats the builder's value as TOML. It returns `None` for an optional key that is
                // not set, so `Some` means here that the key is required.
                (None, None) if section == "member" && (setting.write)(builder).is_some() => {
                    let message = format!("[member] lacks {key}, which must be {}", (setting.expected)(builder));
                    return Err(self.error_at(table_line, message));
                }
                (None, None) => (Origin::Default, Ok(())),
            };
            result.map_err(|message| self.error_from(&origin, message))?;
            let value = (setting.write)(builder);
            self.resolved_settings.extend(value.map(|value| ResolvedSetting {
                section,
                table_line,
                key,
                value,
                origin,
                is_advanced: setting.is_advanced,
            }));
        }
        Ok(())
    }

    fn check_keys(
        &self,
        table: &DeTable<'_>,
        known: &[&str],
        message_for: impl Fn(&str) -> String,
    ) -> Result<(), ConfigError> {
        let Some((key, _)) = table.iter().find(|(key, _)| !known.contains(&key.get_ref().as_ref())) else {
            return Ok(());
        };
        let hint = match closest_name(key.get_ref(), known.iter().copied()) {
            Some(closest) => format!("did you mean \"{closest}\"?"),
            None => format!("known here: {}", known.join(", ")),
        };
        Err(self.error_at(Some(self.line_of(key.span().start)), format!("{}; {hint}", message_for(key.get_ref()))))
    }

    fn check_variables(&self) -> Result<(), ConfigError> {
        for (name, _) in self.variables {
            if let Some(hint) = variable_hint(name) {
                return Err(self.error_from(&Origin::Variable(name.clone()), format!("unknown variable; {hint}")));
            }
        }
        Ok(())
    }

    /// Creates an error about the settings `keys`, each written as `key` or `section.key`. The error names the
    /// line or the environment variable of the first of these settings that is set explicitly.
    pub fn error_about(&self, keys: &[&str], message: impl Into<String>) -> ConfigError {
        let explicit = self.resolved_settings.iter().filter(|setting| setting.origin != Origin::Default);
        let found = keys.iter().find_map(|wanted| {
            explicit.clone().find(|setting| {
                *wanted == setting.key || wanted.split_once('.') == Some((setting.section, setting.key))
            })
        });
        self.error_from(found.map_or(&Origin::Default, |setting| &setting.origin), message)
    }

    fn error_from(&self, origin: &Origin, message: impl Into<String>) -> ConfigError {
        match origin {
            Origin::Default => self.error_at(None, message),
            Origin::Line(line) => self.error_at(Some(*line), message),
            Origin::Variable(name) => ConfigError { file: name.clone(), line: None, message: message.into() },
        }
    }

    fn error_at(&self, line: Option<usize>, message: impl Into<String>) -> ConfigError {
        ConfigError { file: self.file.to_owned(), line, message: message.into() }
    }

    /// The line of the byte at `offset`, from 1.
    fn line_of(&self, offset: usize) -> usize {
        self.text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
    }
}

/// Returns a hint for a variable that looks like a setting but would be ignored. Such a variable has a known section
/// with an unknown key, or a known key with a missing or misspelled section, such as `IOS_MAX_BATCH`.
fn variable_hint(name: &str) -> Option<String> {
    let settings = SETTINGS.iter().filter(|setting| setting.section != "member");
    // `IOS_KEY` is not a misspelled setting: `ios watch --exec` passes it to a command, which may run `ios` again.
    if name == "IOS_KEY" || settings.clone().any(|setting| setting.env_var_name() == name) {
        return None;
    }
    let name = name.strip_prefix("IOS_")?.to_lowercase();
    let suggest = |setting: &Setting| format!("did you mean {}?", setting.env_var_name());
    match name.split_once('_') {
        Some(("member", _)) => None,
        Some((section, key)) if sections().contains(&section) => {
            let keys: Vec<_> = in_section(section).map(|setting| setting.key).collect();
            let closest = closest_name(key, keys.iter().copied())
                .and_then(|closest| in_section(section).find(|setting| setting.key == closest));
            Some(closest.map_or_else(|| format!("known in [{section}]: {}", keys.join(", ")), suggest))
        }
        _ => {
            let is_meant = |setting: &&Setting| {
                let section = name.strip_suffix(setting.key).map(|section| section.trim_end_matches('_'));
                section.is_some_and(|section| section.is_empty() || closest_name(section, [setting.section]).is_some())
            };
            settings.clone().find(is_meant).map(suggest)
        }
    }
}
