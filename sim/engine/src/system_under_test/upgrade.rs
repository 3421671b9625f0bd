//! The old type in an upgrade to the type under test.
//!
//! Members of both programs would notice a changed rule by their hashes, but late, and only if it shows in a reply
//! while both run. So until the version is raised, the new program also gives each change to the old type, with a
//! snapshot of its own state, and compares the results.

use super::{AnyService, checked::Facts};
use iosdb_typed::{Context, StateMachine, decode, encode_reply};

/// In a scenario, this word and a number stand in the place of a command.
pub(crate) const RAISE: &str = "raise_version";

/// The program that members run before an upgrade.
pub(crate) struct OldBinary {
    pub service: AnyService,
    pub version: u32,
}

/// The old type, for comparisons.
#[derive(Clone, Copy)]
pub(crate) struct OldType {
    pub version: u32,
    pub initial: fn() -> Facts,
    pub change: Transition,
}

/// Applies a command to a snapshot, or else calls `expire`. Returns the reply and the state.
type Transition = fn(&Facts, Option<&[u8]>, &Context) -> (Vec<u8>, Facts);

impl OldType {
    pub fn of<Old: StateMachine>() -> Self {
        Self { version: Old::VERSION, initial: || Facts::of(&Old::default()), change: change::<Old> }
    }
}

fn change<Old: StateMachine>(before: &Facts, command: Option<&[u8]>, context: &Context) -> (Vec<u8>, Facts) {
    let mut state: Old = before.load().unwrap_or_else(|why| panic!("the old program cannot read a snapshot: {why}"));
    let reply = match command.map(decode) {
        Some(Ok(command)) => encode_reply(&state.apply(command, context)),
        Some(Err(why)) => panic!("the old program cannot read a command, so it needs a `required_version`: {why}"),
        None => {
            state.expire(context);
            Vec::new()
        }
    };
    (reply, Facts::of(&state))
}
