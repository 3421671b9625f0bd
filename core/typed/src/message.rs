//! Typed requests and replies as bytes: one byte for the kind, and then the value. A request begins with a hash
//! of the name of its service.

use crate::{
    codec::{CodecError, decode_nested, encode},
    machine::StateMachine,
};
use alloc::{format, vec, vec::Vec};
use serde::{Serialize, de::DeserializeOwned};
use xxhash_rust::xxh3::xxh3_64;

/// The maximum size in bytes of an encoded command or query.
pub const REQUEST_MAX: usize = 1 << 20;
/// The maximum size in bytes of an encoded reply.
pub const REPLY_MAX: usize = 2 << 20;
/// How deeply a request or a reply may be nested.
const NESTING_MAX: usize = 256;

// The kinds of requests.
const COMMAND: u8 = 0;
const QUERY: u8 = 1;
const REVISION: u8 = 2;
/// A command that needs a version above 1. The version precedes the command, because a leader must know it even if it
/// cannot decode the command.
const VERSIONED_COMMAND: u8 = 0x10;
const RAISE_VERSION: u8 = 0x11;

// The kinds of replies. All but `VALUE` correspond to a variant of `ReplyError`.
const VALUE: u8 = 0;
const TOO_LARGE: u8 = 1;
const NOT_ENCODED: u8 = 2;
pub(crate) const LOST: u8 = 3;
pub(crate) const PANICKED: u8 = 4;

/// The payload of a write or a read.
pub enum Request<M: StateMachine> {
    /// A write that is passed to [`StateMachine::apply`].
    Command(M::Command),
    /// A read that is passed to [`StateMachine::query`].
    Query(M::Query),
    /// A read with an empty reply. It finds the current revision, which a backup must include.
    Revision,
    /// A write with an empty reply. After it, the cluster has at least this version.
    Raise(u32),
}

impl<M: StateMachine> Request<M> {
    /// Encodes the request as the payload that a client sends.
    ///
    /// # Errors
    /// Fails if the command or query cannot be [encoded](crate::encode).
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let mut bytes = match self {
            Self::Command(command) => match M::required_version(command) {
                ..=1 => encode_with_kind(COMMAND, command)?,
                version => {
                    let mut bytes = [&[VERSIONED_COMMAND][..], &version.to_le_bytes()].concat();
                    encode(command, &mut bytes).map(|()| bytes)?
                }
            },
            Self::Raise(version) => encode_with_kind(RAISE_VERSION, version)?,
            Self::Query(query) => encode_with_kind(QUERY, query)?,
            Self::Revision => vec![REVISION],
        };
        bytes.splice(..0, Self::prefix());
        Ok(bytes)
    }

    /// The first bytes of every request: 0xf0 and a hash of the service's name. They make any other service reject the
    /// request. No request of the key-value store begins with 0xf0.
    fn prefix() -> [u8; 4] {
        let [first, second, third, ..] = xxh3_64(M::NAME.as_bytes()).to_le_bytes();
        [0xf0, first, second, third]
    }

    /// Decodes a payload that [`Request::encode`] has produced. The bytes may be untrusted.
    ///
    /// # Errors
    /// Fails if the payload is for another service, does not fit the types of `M`, is nested more than 256 levels deep,
    /// or needs a version above [`StateMachine::VERSION`].
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let request = match bytes.strip_prefix(&Self::prefix()).unwrap_or_default() {
            [COMMAND | VERSIONED_COMMAND, ..] => match split_command::<M>(bytes).unwrap_or_default() {
                (version, _) if version > M::VERSION => Err(CodecError(format!(
                    "it needs version {version}, and this program has version {}. Upgrade all members, then call \
                     `raise_version({version})`",
                    M::VERSION
                ))),
                (_, command) => decode_nested(command, NESTING_MAX).map(Self::Command),
            },
            [RAISE_VERSION, version @ ..] => decode_nested(version, NESTING_MAX).map(Self::Raise),
            [QUERY, query @ ..] => decode_nested(query, NESTING_MAX).map(Self::Query),
            [REVISION] => Ok(Self::Revision),
            _ => Err(CodecError("it is meant for another service, such as the key-value store".into())),
        };
        request.map_err(|error| CodecError(format!("not a request of \"{}\": {error}", M::NAME)))
    }
}

/// If `request` is a command, returns the version that it needs and the encoded command.
pub(crate) fn split_command<M: StateMachine>(request: &[u8]) -> Option<(u32, &[u8])> {
    match request.strip_prefix(&Request::<M>::prefix())? {
        [COMMAND, command @ ..] => Some((1, command)),
        [VERSIONED_COMMAND, rest @ ..] => {
            rest.split_first_chunk().map(|(version, encoded)| (u32::from_le_bytes(*version), encoded))
        }
        _ => None,
    }
}

/// Why a request that was executed has no reply.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplyError {
    /// The encoded reply has more than [`REPLY_MAX`] bytes.
    #[error("the reply has more than {REPLY_MAX} bytes; read it in pages")]
    TooLarge,
    /// The reply cannot be [encoded](crate::encode).
    #[error("the reply holds a `Some(None)`, or its `Serialize` has failed")]
    NotEncoded,
    /// The reply did not reach the client, and the cluster had kept no copy for the retry.
    #[error("the reply was lost on its way, and the cluster had no room to keep a copy")]
    Lost,
    /// [`StateMachine::query`] panicked.
    #[error("`query` has panicked; the member that ran it has printed why")]
    Panicked,
    /// The reply does not fit the type that the caller expects.
    #[error("the reply does not fit the type in this program: {0}")]
    OtherType(CodecError),
}

/// Encodes a reply. If it is too large or cannot be encoded, the result decodes to a [`ReplyError`].
pub fn encode_reply(reply: &impl Serialize) -> Vec<u8> {
    match encode_with_kind(VALUE, reply) {
        Ok(bytes) if bytes.len() <= REPLY_MAX => bytes,
        Ok(_) => vec![TOO_LARGE],
        Err(_) => vec![NOT_ENCODED],
    }
}

/// Decodes a reply that [`encode_reply`] has produced.
///
/// # Errors
/// Fails if the member sent an error instead of the reply, or if the reply is not a value of type `R`.
pub fn decode_reply<R: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<R, ReplyError> {
    match bytes {
        [VALUE, value @ ..] => decode_nested(value, NESTING_MAX).map_err(ReplyError::OtherType),
        [TOO_LARGE] => Err(ReplyError::TooLarge),
        [NOT_ENCODED] => Err(ReplyError::NotEncoded),
        [LOST] => Err(ReplyError::Lost),
        [PANICKED] => Err(ReplyError::Panicked),
        _ => Err(ReplyError::OtherType(CodecError("it comes from another service".into()))),
    }
}

fn encode_with_kind(kind: u8, value: &impl Serialize) -> Result<Vec<u8>, CodecError> {
    let mut bytes = vec![kind];
    encode(value, &mut bytes).map(|()| bytes)
}
