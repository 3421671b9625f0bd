//! The old state machine type, when a simulation tests an upgrade from that type.
//!
//! In a cluster that runs both binaries, the members would notice a changed rule by comparing their hashes. But they
//! would notice it late, and only if it affects a reply while both binaries run. So until the version is raised, the
//! new binary also applies each change to the old type, which it loads from a snapshot of its own state, and compares
//! the results.

use super::{AnyService, checked::ObservableState};
use iosdb_typed::{Context, StateMachine, decode, encode_reply};

/// In a scenario, this keyword and a version number replace the command of a request that raises the version.
pub(crate) const RAISE_KEYWORD: &str = "raise_version";

/// The binary that members run before an upgrade.
pub(crate) struct OldBinary {
    pub service: AnyService,
    pub version: u32,
}

/// The old type, for comparisons.
#[derive(Clone, Copy)]
pub(crate) struct OldType {
    pub version: u32,
    pub initial: fn() -> ObservableState,
    pub change: Transition,
}

/// Loads a snapshot that a binary with the given version has written. Then applies a command to it, or calls `expire`
/// if there is no command. Returns the reply and the new state.
type Transition = fn(&ObservableState, u32, Option<&[u8]>, &Context) -> (Vec<u8>, ObservableState);

impl OldType {
    pub fn of<Old: StateMachine>() -> Self {
        Self { version: Old::VERSION, initial: || ObservableState::of(&Old::default()), change: change::<Old> }
    }
}

fn change<Old: StateMachine>(
    before: &ObservableState,
    new_version: u32,
    command: Option<&[u8]>,
    context: &Context,
) -> (Vec<u8>, ObservableState) {
    let mut state: Old = before
        .load_after_rollback(new_version)
        .unwrap_or_else(|error| panic!("the old program cannot read a snapshot: {error}"));
    let reply = match command.map(decode) {
        Some(Ok(command)) => encode_reply(&state.apply(command, context)),
        Some(Err(error)) => panic!("the old program cannot read a command, so it needs a `required_version`: {error}"),
        None => {
            state.expire(context);
            Vec::new()
        }
    };
    (reply, ObservableState::of(&state))
}
