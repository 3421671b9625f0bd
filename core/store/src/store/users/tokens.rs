//! The hashes of the tokens that logins have issued.

use super::{TOKEN, Table};
use crate::auth::TokenHash;
use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};
use iosdb_core::{
    Nanos, Time,
    audit::{self, AuditResult},
};
use serde::{Deserialize, Serialize};

/// A user may hold a quarter of all tokens. At the limit, a new token evicts the user's oldest one. The limit is high,
/// because etcd clients log in for every stream.
const USER_DIVISOR: usize = 4;
/// The memory of a token with its indexes.
const TOKEN_BYTES: u64 = 300;
/// Once all users together have this many tokens, the per-user limit drops to [`TOKENS_OF_USER_MIN`]. The total can
/// still grow beyond this number, because a login never evicts another user's token.
const TOKENS_MAX: usize = 65_536;
/// Each user may hold at least this many tokens, however many the other users hold.
const TOKENS_OF_USER_MIN: usize = 64;
/// At most this many expired tokens are removed before each batch is applied.
const EXPIRED_MAX: usize = 1000;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Token {
    pub user: String,
    /// The version of the password with which the user has logged in.
    pub version: u64,
    /// The log time at which the token expires.
    pub end: Time,
}

/// Invariants: `by_expiry` and `by_user` each index every token exactly once, and `by_user` has no empty sets.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Tokens {
    pub table: Table<TokenHash, Token, TOKEN>,
    /// The memory that the cluster's capacity allows for tokens. It can lower the limit [`TOKENS_MAX`].
    pub bytes_max: Option<u64>,
    by_expiry: BTreeSet<(Time, TokenHash)>,
    by_user: BTreeMap<String, BTreeSet<(Time, TokenHash)>>,
}

impl Tokens {
    pub fn issue(&mut self, hash: TokenHash, token: Token) {
        let total = self.bytes_max.map_or(TOKENS_MAX, |bytes| (bytes / TOKEN_BYTES).min(TOKENS_MAX as u64) as usize);
        let limit = TOKENS_OF_USER_MIN.max(if self.table.len() < total { total / USER_DIVISOR } else { 0 });
        let user_tokens = self.by_user.get(&token.user).filter(|user_tokens| user_tokens.len() >= limit);
        if let Some(&(_, oldest)) = user_tokens.and_then(BTreeSet::first) {
            self.remove(oldest);
        }
        self.insert(hash, token);
    }

    pub fn insert(&mut self, hash: TokenHash, token: Token) {
        self.remove(hash);
        self.by_expiry.insert((token.end, hash));
        self.by_user.entry(token.user.clone()).or_default().insert((token.end, hash));
        self.table.set(hash, Some(token));
    }

    fn remove(&mut self, hash: TokenHash) {
        let Some(Token { user, end, .. }) = self.table.set(hash, None) else { return };
        self.by_expiry.remove(&(end, hash));
        let user_tokens = self.by_user.get_mut(&user).expect("each token is listed for its user");
        user_tokens.remove(&(end, hash));
        if user_tokens.is_empty() {
            self.by_user.remove(&user);
        }
    }

    pub fn next_expiry(&self) -> Option<Time> {
        self.by_expiry.first().map(|(end, _)| *end)
    }

    pub fn expire(&mut self, log_time: Time) {
        for _ in 0..EXPIRED_MAX {
            let Some(&(_, hash)) = self.by_expiry.first().filter(|(end, _)| *end <= log_time) else { return };
            self.remove(hash);
        }
    }

    /// Makes all tokens expire earlier by `lost`. Unlike a lease, a token must not outlive its lifetime in an outage.
    pub fn shorten(&mut self, lost: Nanos) {
        let tokens: Vec<_> = self.table.iter().map(|(hash, token)| (*hash, token.clone())).collect();
        for (hash, token) in tokens {
            self.insert(hash, Token { end: Time(token.end.0.saturating_sub(lost.0)), ..token });
        }
    }

    pub fn clear(&mut self) {
        while let Some(&(_, hash)) = self.by_expiry.first() {
            self.remove(hash);
        }
    }

    pub fn audit(&self, has_snapshot: bool) -> AuditResult {
        let mut computed = Self::default();
        self.table.iter().for_each(|(hash, token)| computed.insert(*hash, token.clone()));
        audit::compare(
            "indexes of tokens",
            (&self.by_expiry, &self.by_user),
            (&computed.by_expiry, &computed.by_user),
        )?;
        self.table.audit(has_snapshot)
    }
}
