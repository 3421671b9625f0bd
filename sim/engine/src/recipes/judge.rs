//! The rules for claims, checked from outside: by what the applications believe, and by the writes that took effect.

use super::participants::ClaimId;
use iosdb_core::{ids::Revision, time::Time};
use std::{collections::BTreeMap, fmt};

/// A broken rule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Violation {
    /// More claims are held at one moment than there are permits.
    TooManyHolders { name: String, claims: Vec<ClaimId> },
    /// The token of a later holder is not higher.
    TokenNotHigher { name: String, token: Revision, before: Revision },
    /// A write of an earlier holder took effect after one of a later holder.
    StaleWrite { key: String, token: u64, after: u64 },
    /// A leader's value was replaced by an older one.
    ValueWentBack { key: String, value: u64, after: u64 },
    /// Nobody else holds the claim, but this client does not get it.
    WaitsForEver { client: usize },
    /// The claim was released, but this still exists.
    LeftBehind(String),
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::TooManyHolders { name, claims } => write!(f, "{name} is held at once by {claims:?}"),
            Violation::TokenNotHigher { name, token, before } => {
                write!(f, "the token of {name} is {token}, but an earlier holder had {before}")
            }
            Violation::StaleWrite { key, token, after } => {
                write!(f, "a write of {key} with token {token} took effect after one with token {after}")
            }
            Violation::ValueWentBack { key, value, after } => {
                write!(f, "the value of {key} went back from {after} to {value}")
            }
            Violation::WaitsForEver { client } => write!(f, "client {client} waits for ever"),
            Violation::LeftBehind(thing) => write!(f, "{thing} is left after the release"),
        }
    }
}

/// What an application believes after a report.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Belief {
    pub name: Vec<u8>,
    pub permits: usize,
    pub token: Revision,
    /// When the application stops, in real time.
    pub until: Time,
}

#[derive(Default, Debug)]
pub struct Judge {
    beliefs: BTreeMap<ClaimId, Belief>,
    /// The highest token of the holders of each lock.
    tokens: BTreeMap<Vec<u8>, Revision>,
    /// The last number that was written to each key, by its name and create revision.
    numbers: BTreeMap<(Vec<u8>, Revision), u64>,
}

impl Judge {
    /// An application was told that it holds a claim.
    pub fn held(&mut self, now: Time, claim: ClaimId, belief: Belief) -> Result<(), Violation> {
        let Belief { name, permits, token, .. } = belief.clone();
        let before = self.beliefs.insert(claim, belief);
        if permits == 1 && before.is_none_or(|before| before.token != token) {
            let before = self.tokens.insert(name.clone(), token).unwrap_or_default();
            if token <= before {
                return Err(Violation::TokenNotHigher { name: text(&name), token, before });
            }
        }
        let holds = |(_, belief): &(&ClaimId, &Belief)| belief.name == name && now < belief.until;
        let claims: Vec<ClaimId> = self.beliefs.iter().filter(holds).map(|(claim, _)| *claim).collect();
        if claims.len() > permits {
            return Err(Violation::TooManyHolders { name: text(&name), claims });
        }
        Ok(())
    }

    /// An application has stopped.
    pub fn released(&mut self, claim: ClaimId) {
        self.beliefs.remove(&claim);
    }

    /// A key was written. Its values are numbers that must not decrease: tokens, or the values of one leader.
    pub fn wrote(&mut self, key: &[u8], created: Revision, value: &[u8]) -> Result<(), Violation> {
        let Some(value) = str::from_utf8(value).ok().and_then(|value| value.parse().ok()) else { return Ok(()) };
        let after = self.numbers.insert((key.to_vec(), created), value).unwrap_or_default();
        if after <= value {
            return Ok(());
        }
        let is_data = key.starts_with(b"data/");
        let key = text(key);
        Err(if is_data {
            Violation::StaleWrite { key, token: value, after }
        } else {
            Violation::ValueWentBack { key, value, after }
        })
    }
}

pub fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}
