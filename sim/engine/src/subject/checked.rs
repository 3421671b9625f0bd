//! Checks a typed state at every request, which would cost a real member too much.
//!
//! Each request also runs on a copy that has gone through a snapshot. So a field that is not saved, a `HashMap` or a
//! clock shows at the first request that it affects, and the failure can name its likely cause.

use iosdb_typed::{
    CodecError, Context, ReplyError, Saved, StateMachine, Time, decode, decode_reply, encode, encode_reply,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::fmt;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A simulated state is small, so a snapshot with more parts is endless.
const PARTS_MAX: usize = 100_000;
/// A failure shows this many characters of the state.
const SHOWN_CHARS_MAX: usize = 400;
const DIFFERENCE: &str = "a copy of the state from its snapshot behaves differently. Look for a HashMap or a HashSet \
    (use BTreeMap), a field that is not saved, a clock, or random numbers";

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Checked<M> {
    pub state: M,
    #[serde(skip)]
    pub invariant: Option<fn(&M) -> bool>,
}

impl<M: StateMachine> Checked<M> {
    fn restored(&self) -> M {
        let mut copy = M::default();
        snapshot(&self.state).iter().for_each(|part| copy.load(part).expect("a snapshot can be loaded"));
        copy
    }

    fn check(&self, copy: &M) {
        let facts = |state: &M| (snapshot(state), state.checksum(), state.deadline());
        assert!(facts(copy) == facts(&self.state), "{DIFFERENCE}");
        assert!(self.invariant.is_none_or(|holds| holds(&self.state)), "the invariant is false for {self:?}");
    }
}

#[deny(clippy::missing_trait_methods)]
impl<M: StateMachine> StateMachine for Checked<M> {
    const NAME: &str = M::NAME;
    type Command = M::Command;
    type Reply = M::Reply;
    type Query = M::Query;
    type Answer = M::Answer;

    fn apply(&mut self, command: M::Command, context: &Context) -> M::Reply {
        let mut copy = self.restored();
        let reply = same_reply(copy.apply(duplicate(&command), context), self.state.apply(command, context));
        self.check(&copy);
        reply
    }

    fn deadline(&self) -> Option<Time> {
        self.state.deadline()
    }

    fn expire(&mut self, context: &Context) {
        let mut copy = self.restored();
        copy.expire(context);
        self.state.expire(context);
        self.check(&copy);
        assert!(
            self.deadline().is_none_or(|it| it > context.time),
            "`expire` leaves a deadline that has passed: {self:?}"
        );
    }

    fn query(&self, query: M::Query) -> M::Answer {
        same_reply(self.restored().query(duplicate(&query)), self.state.query(query))
    }

    /// The quotas of scenarios are drawn for the store. They would leave a type nothing but refusals.
    fn size(&self) -> u64 {
        0
    }

    fn may_grow(command: &M::Command) -> bool {
        M::may_grow(command)
    }

    fn save(&mut self, part: &mut Vec<u8>) -> Result<Saved, CodecError> {
        self.state.save(part)
    }

    fn load(&mut self, part: &[u8]) -> Result<(), CodecError> {
        self.state.load(part)
    }

    fn checksum(&self) -> u64 {
        snapshot(&self.state).iter().fold(0, |hash, part| xxh3_64_with_seed(part, hash))
    }
}

impl<M: Serialize> fmt::Debug for Checked<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let json = serde_json::to_string(&self.state).unwrap_or_else(|_| "a state that JSON cannot show".into());
        write!(f, "{json:.SHOWN_CHARS_MAX$}")
    }
}

fn snapshot<M: StateMachine>(state: &M) -> Vec<Vec<u8>> {
    let (mut state, mut parts) = (state.clone(), Vec::new());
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

pub(crate) fn duplicate<T: Serialize + DeserializeOwned>(request: &T) -> T {
    let mut bytes = Vec::new();
    encode(request, &mut bytes).and_then(|()| decode(&bytes)).expect("a request can be encoded and decoded")
}

fn same_reply<R: Serialize + DeserializeOwned>(of_copy: R, reply: R) -> R {
    let bytes = encode_reply(&reply);
    assert!(bytes == encode_reply(&of_copy), "{DIFFERENCE}");
    match decode_reply::<R>(&bytes) {
        Ok(_) | Err(ReplyError::TooLarge) => reply,
        Err(why) => panic!("{why}"),
    }
}
