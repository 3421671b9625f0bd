//! The command line of a machine, in a scenario with the directive `lifecycle`.

use crate::scenario::{
    Scenario,
    argument::{Argument, Keyword},
    fields::Value,
    parse::{Tokens, node, unknown_token},
};
use iosdb_core::NodeSet;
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

/// `MODE [MACHINES] [token=N] [force]`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommandLine {
    pub mode: Mode,
    /// The initial members of a new cluster, or the members that a joining machine contacts. If the set is empty, the
    /// machine keeps its previous list.
    pub members: NodeSet,
    pub token: Option<u8>,
    pub is_forced: bool,
}

impl CommandLine {
    pub fn of(mode: Mode) -> Self {
        Self { mode, members: NodeSet::EMPTY, token: None, is_forced: false }
    }
}

impl Argument for CommandLine {
    fn read(rest: &mut Tokens<'_>) -> Result<Self, String> {
        let mode = Mode::read(rest)?;
        let members =
            if rest.peek().is_some_and(|token| node(token).is_ok()) { NodeSet::read(rest)? } else { NodeSet::EMPTY };
        let token = match rest.take_key_value() {
            Some(("token", value)) => Some(Value::read(value)?),
            Some((key, _)) => return Err(unknown_token("key", key, ["token"])),
            None => None,
        };
        Ok(Self { mode, members, token, is_forced: rest.take("force") })
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.mode.write(f)?;
        self.members.write(f)?;
        self.token.iter().try_for_each(|token| write!(f, " token={token}"))?;
        f.write_str(if self.is_forced { " force" } else { "" })
    }

    fn check(&self, scenario: &Scenario, has_trigger: bool) -> Result<(), String> {
        self.members.check(scenario, has_trigger)
    }
}
