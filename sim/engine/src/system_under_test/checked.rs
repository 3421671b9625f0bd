//! Checks a typed state at every request. These checks would be too expensive for a real member.
//!
//! Each request also runs on a copy of the state that was restored from a snapshot. So a field that is not saved, a
//! `HashMap` or a clock is detected at the first request that it affects, and the failure message can name the likely
//! cause.

use super::{AnyService, OldType};
use iosdb_typed::{
    CodecError, Context, ReplyError, Saved, StateMachine, Time, Typed, decode, decode_reply, encode, encode_reply,
    load_from_newer_binary,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::fmt;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A simulated state is small, so a snapshot with more parts than this is assumed to be endless.
const PARTS_MAX: usize = 100_000;
/// A failure shows this many characters of the state.
const SHOWN_CHARS_MAX: usize = 400;
const DIFFERENCE: &str = "a copy of the state from its snapshot behaves differently. Look for a HashMap or a HashSet \
    (use BTreeMap), a field that is not saved, a clock, or random numbers";
const NEEDS_VERSION: &str = "Give the type a new `VERSION`, and keep the old rule while `context.version` is lower";

/// A state machine that wraps `M`, and checks it at every request.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Checked<M> {
    pub state: M,
    #[serde(skip)]
    pub invariant: Option<fn(&M) -> bool>,
    #[serde(skip)]
    pub part: UpgradeRole,
}

/// The role of a type in an upgrade: not involved in one (`Alone`), the old type, or the new type.
#[derive(Clone, Copy, Default)]
pub(crate) enum UpgradeRole {
    #[default]
    Alone,
    Old,
    New(OldType),
}

/// Everything that can be observed of a state without sending it a request.
#[derive(PartialEq, Eq)]
pub(crate) struct ObservableState {
    snapshot: Vec<Vec<u8>>,
    checksum: u64,
    deadline: Option<Time>,
}

impl ObservableState {
    pub fn of<M: StateMachine>(state: &M) -> Self {
        Self { snapshot: snapshot(state), checksum: state.checksum(), deadline: state.deadline() }
    }

    pub fn load<M: StateMachine>(&self) -> Result<M, CodecError> {
        let mut state = M::default();
        self.snapshot.iter().try_for_each(|part| state.load(part)).map(|()| state)
    }

    /// Loads the snapshot as the older type `M` does after a rollback from a binary with the version `writer_version`.
    pub fn load_after_rollback<M: StateMachine>(&self, writer_version: u32) -> Result<M, CodecError> {
        if writer_version <= M::VERSION {
            return self.load();
        }
        let mut state = M::default();
        self.snapshot.iter().try_for_each(|part| load_from_newer_binary(&mut state, part)).map(|()| state)
    }
}

impl<M: StateMachine + Send + Sync + 'static> Checked<M> {
    pub fn service(invariant: Option<fn(&M) -> bool>, part: UpgradeRole) -> AnyService {
        AnyService::Other(Box::new(Typed::new(Self { state: M::default(), invariant, part })))
    }
}

impl<M: StateMachine> Checked<M> {
    fn restored_copy(&self) -> M {
        ObservableState::of(&self.state).load().expect("a snapshot can be loaded")
    }

    /// Checks that the old type makes the next change in the same way, as long as the cluster's version still allows
    /// the old binary to run. The change is `command`, or a call of `expire` if that is `None`.
    fn compare_with_old(&self, command: Option<&M::Command>, context: &Context) {
        let UpgradeRole::New(old) = self.part else { return };
        if context.version > old.version {
            return;
        }
        let mut new = self.state.clone();
        let mut bytes = Vec::new();
        let reply = match command {
            Some(command) => {
                encode(command, &mut bytes).expect("the command was decoded");
                encode_reply(&new.apply(clone_by_encoding(command), context))
            }
            None => {
                new.expire(context);
                Vec::new()
            }
        };
        assert_same_state(&(old.initial)(), &M::default());
        let (old_reply, after) =
            (old.change)(&ObservableState::of(&self.state), M::VERSION, command.map(|_| &bytes[..]), context);
        assert!(old_reply == reply, "the old program replies differently. {NEEDS_VERSION}");
        assert_same_state(&after, &new);
    }

    /// Checks the invariant, and that `copy`, which was restored from a snapshot, is still equal to the state.
    fn check(&self, copy: &M) {
        assert!(ObservableState::of(copy) == ObservableState::of(&self.state), "{DIFFERENCE}");
        assert!(self.invariant.is_none_or(|holds| holds(&self.state)), "the invariant is false for {self:?}");
    }
}

#[deny(clippy::missing_trait_methods)]
impl<M: StateMachine> StateMachine for Checked<M> {
    const NAME: &str = M::NAME;
    const VERSION: u32 = M::VERSION;
    type Command = M::Command;
    type Reply = M::Reply;
    type Query = M::Query;
    type QueryReply = M::QueryReply;

    fn apply(&mut self, command: M::Command, context: &Context) -> M::Reply {
        self.compare_with_old(Some(&command), context);
        let mut copy = self.restored_copy();
        let reply =
            assert_same_reply(copy.apply(clone_by_encoding(&command), context), self.state.apply(command, context));
        self.check(&copy);
        reply
    }

    fn deadline(&self) -> Option<Time> {
        self.state.deadline()
    }

    fn expire(&mut self, context: &Context) {
        self.compare_with_old(None, context);
        let mut copy = self.restored_copy();
        copy.expire(context);
        self.state.expire(context);
        self.check(&copy);
        assert!(
            self.deadline().is_none_or(|deadline| deadline > context.time),
            "`expire` leaves a deadline that has passed: {self:?}"
        );
    }

    fn query(&self, query: M::Query) -> M::QueryReply {
        assert_same_reply(self.restored_copy().query(clone_by_encoding(&query)), self.state.query(query))
    }

    /// Always 1, because the quotas of scenarios are generated for the store. With its real or measured size, a type
    /// would have all its commands rejected.
    fn size(&self) -> u64 {
        1
    }

    fn may_grow(command: &M::Command) -> bool {
        M::may_grow(command)
    }

    fn required_version(command: &M::Command) -> u32 {
        M::required_version(command)
    }

    fn save(&mut self, part: &mut Vec<u8>) -> Result<Saved, CodecError> {
        self.state.save(part)
    }

    fn load(&mut self, part: &[u8]) -> Result<(), CodecError> {
        self.state.load(part)
    }

    fn checksum(&self) -> u64 {
        match self.part {
            UpgradeRole::Alone => snapshot(&self.state).iter().fold(0, |hash, part| xxh3_64_with_seed(part, hash)),
            // The other binary may serialize the same state differently, so the snapshot cannot be hashed.
            UpgradeRole::Old | UpgradeRole::New(_) => self.state.checksum(),
        }
    }
}

impl<M: Serialize> fmt::Debug for Checked<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&describe_state(&self.state))
    }
}

fn describe_state(state: &impl Serialize) -> String {
    let json = serde_json::to_string(state).unwrap_or_else(|_| "a state that JSON cannot show".into());
    format!("{json:.SHOWN_CHARS_MAX$}")
}

fn assert_same_state<M: StateMachine>(old: &ObservableState, new: &M) {
    let loaded: M = old.load().unwrap_or_else(|error| panic!("the new program cannot read an old snapshot: {error}"));
    assert!(
        ObservableState { snapshot: snapshot(&loaded), ..*old } == ObservableState::of(new),
        "the old program has another state, checksum or deadline. {NEEDS_VERSION}. Old: {}. New: {}",
        describe_state(&loaded),
        describe_state(new)
    );
}

fn snapshot<M: StateMachine>(state: &M) -> Vec<Vec<u8>> {
    let mut state = state.clone();
    let mut parts = Vec::new();
    loop {
        let mut part = Vec::new();
        let saved = state.save(&mut part).expect("the state can be saved");
        parts.push(part);
        if saved == Saved::All {
            return parts;
        }
        assert!(parts.len() < PARTS_MAX, "`save` never returns `Saved::All`");
    }
}

/// Copies a request by encoding and decoding it, because requests need not implement `Clone`.
pub(crate) fn clone_by_encoding<T: Serialize + DeserializeOwned>(request: &T) -> T {
    let mut bytes = Vec::new();
    encode(request, &mut bytes).and_then(|()| decode(&bytes)).expect("a request can be encoded and decoded")
}

/// Asserts that both replies have the same encoding, and that it can be decoded. Returns `reply`.
fn assert_same_reply<R: Serialize + DeserializeOwned>(reply_of_copy: R, reply: R) -> R {
    let bytes = encode_reply(&reply);
    assert!(bytes == encode_reply(&reply_of_copy), "{DIFFERENCE}");
    match decode_reply::<R>(&bytes) {
        Ok(_) | Err(ReplyError::TooLarge) => reply,
        Err(error) => panic!("{error}"),
    }
}
