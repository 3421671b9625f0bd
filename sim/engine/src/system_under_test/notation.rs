//! The requests and replies of a service as text, for scenarios, explanations and diagrams.
//!
//! A typed value is written as the names of its variants, followed by `field=value` pairs or by one value:
//! `Transfer from=1 to=2`, `Ok 95`. A value is parsed as JSON if possible, and as a string otherwise. A value that JSON
//! cannot express is written as `cbor:` followed by its CBOR encoding in hexadecimal.

use super::upgrade::RAISE_KEYWORD;
use iosdb_core::{Nanos, service::Access};
use iosdb_typed::{Request, StateMachine, decode, decode_reply, encode};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

const CBOR_PREFIX: &str = "cbor:";

/// The tokens of a request in a scenario, without quotes.
pub(crate) type RequestTokens = Vec<Vec<u8>>;
type Parsed = Result<Vec<u8>, String>;

/// The functions that convert the requests and replies of one service to and from text.
pub(crate) struct Notation {
    pub request: fn(&[u8]) -> RequestTokens,
    pub parse: fn(Access, &RequestTokens) -> Parsed,
    /// The history records a reply in this form.
    pub reply: fn(Access, &[u8]) -> Vec<u8>,
    /// The version to which a request raises the cluster, if any.
    pub raised_version: fn(&[u8]) -> Option<u32>,
}

impl Notation {
    /// For a service that takes bytes: a request is a single token.
    pub const BYTES: Self = Self {
        request: |bytes| vec![bytes.to_vec()],
        parse: |_, tokens| match &tokens[..] {
            [token] if !token.is_empty() => Ok(token.clone()),
            _ => Err("expected one word with the bytes of the request".into()),
        },
        reply: |_, bytes| bytes.to_vec(),
        raised_version: |_| None,
    };

    pub fn typed<M: StateMachine>() -> Self {
        Self {
            request: |bytes| match Request::<M>::decode(bytes) {
                Ok(Request::Command(command)) => to_tokens(&command),
                Ok(Request::Query(query)) => to_tokens(&query),
                Ok(Request::Raise(version)) => vec![RAISE_KEYWORD.into(), version.to_string().into()],
                _ => vec![bytes.to_vec()],
            },
            parse: |access, tokens| {
                let request = match access {
                    Access::Write if tokens.first().is_some_and(|token| token == RAISE_KEYWORD.as_bytes()) => {
                        Request::Raise(from_tokens(&tokens[1..].to_vec())?)
                    }
                    Access::Write => Request::<M>::Command(from_tokens(tokens)?),
                    Access::Read => Request::Query(from_tokens(tokens)?),
                };
                request.encode().map_err(|error| error.0)
            },
            reply: |access, bytes| match access {
                Access::Write if bytes.is_empty() => "raised".into(),
                Access::Write => reply_text::<M::Reply>(bytes),
                Access::Read => reply_text::<M::QueryReply>(bytes),
            },
            raised_version: |bytes| match Request::<M>::decode(bytes) {
                Ok(Request::Raise(version)) => Some(version),
                _ => None,
            },
        }
    }
}

fn reply_text<R: Serialize + DeserializeOwned>(bytes: &[u8]) -> Vec<u8> {
    decode_reply::<R>(bytes).map_or_else(|error| error.to_string().into(), |reply| to_tokens(&reply).join(&b' '))
}

fn cbor(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(value, &mut bytes).expect("the value was decoded from CBOR");
    bytes
}

/// Writes a value in the readable notation if that parses back to the same value, and as CBOR otherwise.
fn to_tokens<T: Serialize + DeserializeOwned>(value: &T) -> RequestTokens {
    let bytes = cbor(value);
    let is_exact = |tokens: &RequestTokens| from_tokens::<T>(tokens).is_ok_and(|parsed| cbor(&parsed) == bytes);
    json_tokens(value).filter(is_exact).unwrap_or_else(|| vec![format!("{CBOR_PREFIX}{}", hex::encode(&bytes)).into()])
}

fn json_tokens(value: &impl Serialize) -> Option<RequestTokens> {
    let json = serde_json::to_string(value).ok()?;
    let tree = serde_json::to_value(value).ok()?;
    let to_token = |value: &Value| match value {
        Value::String(text) if parse_value(text) == *value && !text.contains('=') => text.clone(),
        other => other.to_string(),
    };
    let mut tokens = Vec::new();
    let mut rest = &tree;
    loop {
        let mut fields: Vec<(&String, &Value)> = rest.as_object().into_iter().flatten().collect();
        match fields[..] {
            [(variant, inner)] if variant.starts_with(char::is_uppercase) => {
                tokens.push(variant.clone());
                rest = inner;
                continue;
            }
            [_, ..] if fields.iter().all(|(name, _)| is_name(name)) => {
                // The tree is sorted by name, but the text has the order of the declaration.
                fields.sort_by_cached_key(|(name, _)| json.find(&format!("\"{name}\":")));
                tokens.extend(fields.iter().map(|(name, value)| format!("{name}={}", to_token(value))));
            }
            _ => tokens.push(to_token(rest)),
        }
        return Some(tokens.into_iter().map(String::into_bytes).collect());
    }
}

/// Only `T` knows whether `5s` is a string or a duration, so both readings are tried.
fn from_tokens<T: Serialize + DeserializeOwned>(tokens: &RequestTokens) -> Result<T, String> {
    let with_durations =
        |token: &str| token.parse().map_or_else(|_| parse_value(token), |duration: Nanos| duration.0.into());
    parse_tokens(tokens, parse_value).or_else(|error| parse_tokens(tokens, with_durations).map_err(|_| error))
}

fn parse_tokens<T: Serialize + DeserializeOwned>(
    tokens: &RequestTokens,
    parse_value: fn(&str) -> Value,
) -> Result<T, String> {
    let tokens: Result<Vec<&str>, _> = tokens.iter().map(|token| str::from_utf8(token)).collect();
    let mut tokens = tokens.map_err(|error| error.to_string())?;
    if let [token] = tokens[..]
        && let Some(digits) = token.strip_prefix(CBOR_PREFIX)
    {
        let bytes = hex::decode(digits).map_err(|_| "expected pairs of hexadecimal digits")?;
        return decode(&bytes).map_err(|error| error.0);
    }
    let mut fields = serde_json::Map::new();
    while let Some((name, value)) =
        tokens.last().and_then(|token| token.split_once('=')).filter(|field| is_name(field.0))
    {
        if fields.insert(name.into(), parse_value(value)).is_some() {
            return Err(format!("duplicate field `{name}`"));
        }
        tokens.pop();
    }
    let names: Vec<String> = fields.keys().cloned().collect();
    let inner = if fields.is_empty() { tokens.pop().map_or(Value::Null, parse_value) } else { fields.into() };
    let tree = tokens.into_iter().rfold(inner, |inner, variant| Value::from_iter([(variant, inner)]));
    let value = T::deserialize(tree).map_err(|error| error.to_string())?;
    let json = serde_json::to_string(&value).map_err(|error| error.to_string())?;
    let unknown = names.iter().find(|name| !json.contains(&format!("\"{name}\":")));
    unknown.map_or(Ok(value), |name| Err(format!("unknown field `{name}`")))
}

fn parse_value(token: &str) -> Value {
    serde_json::from_str(token).unwrap_or_else(|_| token.into())
}

fn is_name(token: &str) -> bool {
    !token.is_empty() && token.chars().all(|char| char.is_alphanumeric() || char == '_')
}
