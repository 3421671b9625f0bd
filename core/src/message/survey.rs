//! Surveys: one member asks all members about facts that only their drivers know, on behalf of a client.
//!
//! The node only admits the client's request. The drivers exchange these messages, and encode the answers.

use crate::caller::Caller;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Topic {
    /// The busiest clients and prefixes.
    Top,
    /// Connections and watches.
    Clients,
    /// The report and the load of each member. Only members start this survey; a client that asks gets an empty
    /// payload.
    Overview,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SurveyMessage {
    /// Asks for the facts about `topic` that `caller` has the right to see.
    Question { number: u64, topic: Topic, caller: Caller },
    /// `part` is `None` if the sender cannot tell which rights the caller has.
    Answer { number: u64, part: Option<Vec<u8>> },
}
