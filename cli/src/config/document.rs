//! A TOML reader that reports unknown keys, and errors with their line.
//!
//! A [`Section`] remembers the keys that were read from it. [`Section::finish`] refuses all other keys, with their line
//! and the nearest known key. So the code that reads the keys is their only list, and no key can be accepted and
//! ignored. The value and the origin of every setting are recorded in the same place.
//!
//! An environment variable `IOS_<SECTION>_<KEY>` overrides the document. It holds a TOML value; quotes around a string
//! may be left out.

use super::values::{Size, TomlValue};
use iosdb_core::spelling::nearest;
use std::{borrow::Cow, cell::RefCell, fmt};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

/// An error in a configuration file or in an environment variable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigError {
    /// The name of the file or of the variable.
    pub file: String,
    /// The line, from 1; `None` if the error concerns no particular line.
    pub line: Option<usize>,
    /// The problem, and if possible a valid alternative.
    pub message: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file)?;
        if let Some(line) = self.line {
            write!(f, ":{line}")?;
        }
        write!(f, ": {}", self.message)
    }
}

impl std::error::Error for ConfigError {}

pub struct Document<'t> {
    file: &'t str,
    text: &'t str,
    root: DeTable<'t>,
    variables: Vec<Variable<'t>>,
    settings: RefCell<Vec<ResolvedSetting>>,
}

/// An environment variable that may override a setting.
struct Variable<'t> {
    name: &'t str,
    text: &'t str,
}

impl Variable<'_> {
    /// Reads the text as a TOML value, or else as a string without quotes.
    fn read<T: TomlValue>(&self) -> Result<T, String> {
        let text = || T::read(&DeValue::String(Cow::Borrowed(self.text)));
        match DeValue::parse(self.text) {
            Ok(value) => T::read(value.get_ref()).or_else(|why| text().map_err(|_| why)),
            Err(_) => text(),
        }
    }
}

/// A setting with its final value and the origin of that value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ResolvedSetting {
    pub section: String,
    /// The line where its table begins; it tells several `[[member]]` tables apart.
    pub table_line: Option<usize>,
    pub key: &'static str,
    /// The value as TOML.
    pub value: String,
    pub origin: Origin,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    Default,
    /// A line of the file, from 1.
    Line(usize),
    /// The environment variable of this name.
    Variable(String),
}

impl<'t> Document<'t> {
    /// Parses `text`. `file` is its name in errors; `variables` override its settings.
    pub fn parse(file: &'t str, text: &'t str, variables: &'t [(String, String)]) -> Result<Self, ConfigError> {
        let variables = variables.iter().map(|(name, text)| Variable { name, text }).collect();
        match DeTable::parse(text) {
            Ok(root) => Ok(Self { file, text, root: root.into_inner(), variables, settings: RefCell::default() }),
            Err(error) => Err(ConfigError {
                file: file.to_owned(),
                line: error.span().map(|span| line_of(text, span.start)),
                message: error.message().trim().replace('\n', ", "),
            }),
        }
    }

    /// The top level of the file.
    pub fn root(&self) -> Section<'_> {
        Section {
            document: self,
            name: String::new(),
            line: None,
            table: Some(&self.root),
            is_listed: false,
            known: Vec::new(),
        }
    }

    /// All settings that were read, in the order of reading.
    pub fn settings(self) -> Vec<ResolvedSetting> {
        self.settings.into_inner()
    }

    pub fn error(&self, message: impl Into<String>) -> ConfigError {
        self.error_at(None, message)
    }

    /// An error about the first of these settings that is not a default, with its line or variable. `keys` have the
    /// form `key` or `section.key`.
    pub fn error_about(&self, keys: &[&str], message: impl Into<String>) -> ConfigError {
        let settings = self.settings.borrow();
        let given = keys.iter().find_map(|wanted| {
            let matches = |setting: &&ResolvedSetting| {
                let section = wanted.strip_suffix(setting.key).and_then(|section| section.strip_suffix('.'));
                *wanted == setting.key || section == Some(&setting.section)
            };
            settings.iter().filter(matches).map(|setting| &setting.origin).find(|origin| **origin != Origin::Default)
        });
        match given {
            Some(Origin::Line(line)) => self.error_at(Some(*line), message),
            Some(Origin::Variable(name)) => ConfigError { file: name.clone(), line: None, message: message.into() },
            Some(Origin::Default) | None => self.error(message),
        }
    }

    /// The line of the byte at `offset`, from 1.
    fn line_of(&self, offset: usize) -> Option<usize> {
        Some(line_of(self.text, offset))
    }

    pub fn error_at(&self, line: Option<usize>, message: impl Into<String>) -> ConfigError {
        ConfigError { file: self.file.to_owned(), line, message: message.into() }
    }
}

pub struct Section<'d> {
    document: &'d Document<'d>,
    name: String,
    line: Option<usize>,
    table: Option<&'d DeTable<'d>>,
    /// Whether it is an item of a list of tables, such as `[[member]]`.
    is_listed: bool,
    known: Vec<&'static str>,
}

impl<'d> Section<'d> {
    /// The first line of the section, from 1; `None` if it is missing.
    pub fn line(&self) -> Option<usize> {
        self.line
    }

    /// The table `[name]`; an empty one if it is missing.
    pub fn section(&mut self, name: &'static str) -> Result<Section<'d>, ConfigError> {
        let Some(value) = self.value(name) else {
            return Ok(self.subsection(name, None, None));
        };
        let line = self.line_at(value);
        let table = value.get_ref().as_table();
        let table = table.ok_or_else(|| self.document.error_at(line, format!("{name} must be a table: [{name}]")))?;
        Ok(self.subsection(name, line, Some(table)))
    }

    /// All tables `[[name]]`.
    pub fn sections(&mut self, name: &'static str) -> Result<Vec<Section<'d>>, ConfigError> {
        let Some(value) = self.value(name) else { return Ok(Vec::new()) };
        let wrong = |line| self.document.error_at(line, format!("{name} must be a list of tables: [[{name}]]"));
        let items = value.get_ref().as_array().ok_or_else(|| wrong(self.line_at(value)))?;
        items
            .iter()
            .map(|item| {
                let line = self.line_at(item);
                let table = item.get_ref().as_table().ok_or_else(|| wrong(line))?;
                Ok(Section { is_listed: true, ..self.subsection(name, line, Some(table)) })
            })
            .collect()
    }

    /// Reads `key` into `target`; leaves `target` unchanged if neither the file nor the environment sets it.
    pub fn set<T: TomlValue>(&mut self, key: &'static str, target: &mut T) -> Result<(), ConfigError> {
        let written = self.value(key).map(|value| (value.get_ref(), self.line_at(value)));
        let (read, origin) = match (self.variable(key), written) {
            (Some(variable), _) => (Some(variable.read()), Origin::Variable(variable.name.to_owned())),
            (None, Some((value, line))) => (Some(T::read(value)), line.map_or(Origin::Default, Origin::Line)),
            (None, None) => (None, Origin::Default),
        };
        if let Some(read) = read {
            *target = read.map_err(|why| self.wrong::<T>(key, &origin, &why))?;
        }
        let (section, table_line) = (self.name.clone(), self.line);
        let resolved = target.write().map(|value| ResolvedSetting { section, table_line, key, value, origin });
        self.document.settings.borrow_mut().extend(resolved);
        Ok(())
    }

    /// Like [`Self::set`], for a number of bytes, which may have a unit.
    pub fn set_size<T>(&mut self, key: &'static str, target: &mut T) -> Result<(), ConfigError>
    where
        T: TomlValue + TryFrom<u64> + Copy,
    {
        let mut size = Size(*target);
        self.set(key, &mut size).map(|()| *target = size.0)
    }

    /// The environment variable that overrides `key`. Items of a list of tables have no variables.
    fn variable(&self, key: &str) -> Option<&'d Variable<'d>> {
        let name = variable_name(&self.name, key);
        self.document.variables.iter().find(|variable| !self.is_listed && variable.name == name)
    }

    fn wrong<T: TomlValue>(&self, key: &str, origin: &Origin, why: &str) -> ConfigError {
        let why = if why.is_empty() { String::new() } else { format!(": {why}") };
        let place = if self.name.is_empty() { String::new() } else { format!(" in [{}]", self.name) };
        match origin {
            Origin::Variable(name) => {
                let file = name.clone();
                ConfigError { file, line: None, message: format!("{key}{place} must be {}{why}", T::EXPECTED) }
            }
            Origin::Line(line) => {
                self.document.error_at(Some(*line), format!("{key}{place} must be {}{why}", T::EXPECTED))
            }
            Origin::Default => self.document.error(format!("{key}{place} must be {}{why}", T::EXPECTED)),
        }
    }

    /// Reads a mandatory `key`. `blank` is any value of its type.
    pub fn require<T: TomlValue>(&mut self, key: &'static str, mut blank: T) -> Result<T, ConfigError> {
        if self.value(key).is_none() {
            let message = format!("[{}] lacks {key}, which must be {}", self.name, T::EXPECTED);
            return Err(self.document.error_at(self.line, message));
        }
        self.set(key, &mut blank)?;
        Ok(blank)
    }

    /// Refuses a variable with the name of a setting but a wrong section, such as `IOS_MAX_BATCH`: it would be ignored.
    fn refuse_misplaced_variables(&self) -> Result<(), ConfigError> {
        let settings = self.document.settings.borrow();
        let is_in = |name: &str, section: &str| name.starts_with(&variable_name(section, ""));
        let others = self.document.variables.iter().filter(|v| !self.known.iter().any(|known| is_in(v.name, known)));
        for variable in others {
            let meant = settings.iter().filter(|setting| setting.section != "member").find(|setting| {
                let section = variable.name.strip_suffix(&setting.key.to_uppercase());
                section.and_then(|section| section.strip_prefix("IOS_")).is_some_and(|section| {
                    let section = section.trim_end_matches('_').to_lowercase();
                    section.is_empty() || nearest(&section, [&*setting.section]).is_some()
                })
            });
            if let Some(ResolvedSetting { section, key, .. }) = meant {
                let message = format!("unknown variable; did you mean {}?", variable_name(section, key));
                return Err(ConfigError { file: variable.name.to_owned(), line: None, message });
            }
        }
        Ok(())
    }

    /// Refuses keys and environment variables of this section that were never read.
    pub fn finish(self) -> Result<(), ConfigError> {
        if self.name.is_empty() {
            self.refuse_misplaced_variables()?;
        }
        let prefix = variable_name(&self.name, "");
        for variable in self.document.variables.iter().filter(|_| !self.is_listed && !self.name.is_empty()) {
            let Some(key) = variable.name.strip_prefix(&prefix) else { continue };
            if self.known.iter().any(|known| known.to_uppercase() == key) {
                continue;
            }
            let hint = match nearest(key, self.known.iter().copied()) {
                Some(near) => format!("did you mean {}?", variable_name(&self.name, near)),
                None => format!("known in [{}]: {}", self.name, self.known.join(", ")),
            };
            let file = variable.name.to_owned();
            return Err(ConfigError { file, line: None, message: format!("unknown variable; {hint}") });
        }
        let Some(table) = self.table else { return Ok(()) };
        for (key, _) in table.iter() {
            if self.known.iter().any(|known| *known == key.get_ref()) {
                continue;
            }
            let mut message = match self.name.as_str() {
                "" => format!("unknown section or key \"{}\"", key.get_ref()),
                name => format!("unknown key \"{}\" in [{name}]", key.get_ref()),
            };
            match nearest(key.get_ref(), self.known.iter().copied()) {
                Some(near) => message.push_str(&format!("; did you mean \"{near}\"?")),
                None => message.push_str(&format!("; known here: {}", self.known.join(", "))),
            }
            return Err(self.document.error_at(self.document.line_of(key.span().start), message));
        }
        Ok(())
    }

    fn value(&mut self, key: &'static str) -> Option<&'d Spanned<DeValue<'d>>> {
        if !self.known.contains(&key) {
            self.known.push(key);
        }
        self.table?.get(key)
    }

    fn subsection(&self, name: &str, line: Option<usize>, table: Option<&'d DeTable<'d>>) -> Section<'d> {
        Section { document: self.document, name: name.to_owned(), line, table, is_listed: false, known: Vec::new() }
    }

    fn line_at(&self, value: &Spanned<DeValue<'_>>) -> Option<usize> {
        self.document.line_of(value.span().start)
    }
}

/// The environment variable that overrides a setting.
fn variable_name(section: &str, key: &str) -> String {
    format!("IOS_{}_{}", section.to_uppercase(), key.to_uppercase())
}

fn line_of(text: &str, offset: usize) -> usize {
    text.as_bytes()[..offset.min(text.len())].iter().filter(|byte| **byte == b'\n').count() + 1
}
