//! The command line of a machine, in a scenario with the directive `lifecycle`.

use crate::scenario::{
    Scenario,
    argument::{Argument, Keyword},
    fields::Value,
    parse::{Tokens, node, unknown_token},
};
use iosdb_core::{Nanos, NodeSet};
use std::fmt;

/// What a member does if its data directory is empty: bootstrap a new cluster, join an existing one, or decide itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    New,
    Existing,
    Auto,
}

impl Keyword for Mode {
    const DESCRIPTION: &'static str = "way to start";
    const WORDS: &'static [(&'static str, Self)] =
        &[("new", Mode::New), ("existing", Mode::Existing), ("auto", Mode::Auto)];
}

/// `MODE [MACHINES] [token=N] [opening=DURATION] [moved] [renamed] [force] [repeat]`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommandLine {
    pub mode: Mode,
    /// The initial members of a new cluster, or the members that a joining machine contacts. If the set is empty, the
    /// machine keeps its previous list.
    pub members: NodeSet,
    pub token: Option<u8>,
    /// How long each start takes to read the data directory.
    pub opening: Option<Nanos>,
    /// Whether the member announces the address of its machine, even if its data directory was copied from another.
    pub is_moved: bool,
    /// The same for its name.
    pub is_renamed: bool,
    pub is_forced: bool,
    /// Whether `force` takes effect even if the previous start had it too.
    pub repeats_takeover: bool,
}

impl CommandLine {
    pub fn of(mode: Mode) -> Self {
        Self {
            mode,
            members: NodeSet::EMPTY,
            token: None,
            opening: None,
            is_moved: false,
            is_renamed: false,
            is_forced: false,
            repeats_takeover: false,
        }
    }
}

impl Argument for CommandLine {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let mut command = Self::of(Mode::read(rest)?);
        if rest.peek().is_some_and(|token| node(token).is_ok()) {
            command.members = NodeSet::read(rest)?;
        }
        while let Some((key, value)) = rest.take_key_value() {
            match key {
                "token" => command.token = Some(Value::read(value)?),
                "opening" => command.opening = Some(Value::read(value)?),
                _ => return Err(unknown_token("key", key, ["token", "opening"])),
            }
        }
        command.is_moved = rest.take("moved");
        command.is_renamed = rest.take("renamed");
        command.is_forced = rest.take("force");
        command.repeats_takeover = rest.take("repeat");
        Ok(command)
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.mode.write(f)?;
        self.members.write(f)?;
        self.token.iter().try_for_each(|token| write!(f, " token={token}"))?;
        self.opening.iter().try_for_each(|opening| write!(f, " opening={opening}"))?;
        let flags = [
            (self.is_moved, " moved"),
            (self.is_renamed, " renamed"),
            (self.is_forced, " force"),
            (self.repeats_takeover, " repeat"),
        ];
        flags.into_iter().filter(|(is_set, _)| *is_set).try_for_each(|(_, word)| f.write_str(word))
    }

    fn check(&self, scenario: &Scenario, has_trigger: bool) -> Result<(), String> {
        self.members.check(scenario, has_trigger)
    }
}
