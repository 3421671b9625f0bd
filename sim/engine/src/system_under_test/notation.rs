//! The requests and replies of a service as text, for scenarios, stories and diagrams.
//!
//! A typed value is written as the names of its variants, followed by `field=value` pairs or by one value:
//! `Transfer from=1 to=2`, `Ok 95`. A value is JSON, or else a string. What JSON cannot express is `cbor:` and hex.

use super::upgrade::RAISE;
use iosdb_core::{Nanos, service::Access};
use iosdb_typed::{Request, StateMachine, decode, decode_reply, encode};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

const CBOR_PREFIX: &str = "cbor:";

/// The words of a request, without quotes.
pub(crate) type RequestTokens = Vec<Vec<u8>>;
type Parsed = Result<Vec<u8>, String>;

pub(crate) struct Notation {
    pub request: fn(&[u8]) -> RequestTokens,
    pub parse: fn(Access, &RequestTokens) -> Parsed,
    /// The history records a reply in this form.
    pub reply: fn(Access, &[u8]) -> Vec<u8>,
    /// The version to which a request raises the cluster, if any.
    pub raised_version: fn(&[u8]) -> Option<u32>,
}

impl Notation {
    /// For a service without types: a request is one word.
    pub const BYTES: Self = Self {
        request: |bytes| vec![bytes.to_vec()],
        parse: |_, words| match &words[..] {
            [word] if !word.is_empty() => Ok(word.clone()),
            _ => Err("expected one word with the bytes of the request".into()),
        },
        reply: |_, bytes| bytes.to_vec(),
        raised_version: |_| None,
    };

    pub fn typed<M: StateMachine>() -> Self {
        Self {
            request: |bytes| match Request::<M>::decode(bytes) {
                Ok(Request::Command(command)) => to_words(&command),
                Ok(Request::Query(query)) => to_words(&query),
                Ok(Request::Raise(version)) => vec![RAISE.into(), version.to_string().into()],
                _ => vec![bytes.to_vec()],
            },
            parse: |access, words| {
                let request = match access {
                    Access::Write if words.first().is_some_and(|it| it == RAISE.as_bytes()) => {
                        Request::Raise(from_words(&words[1..].to_vec())?)
                    }
                    Access::Write => Request::<M>::Command(from_words(words)?),
                    Access::Read => Request::Query(from_words(words)?),
                };
                request.encode().map_err(|why| why.0)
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
    decode_reply::<R>(bytes).map_or_else(|why| why.to_string().into(), |reply| to_words(&reply).join(&b' '))
}

fn cbor(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(value, &mut bytes).expect("the value was decoded from CBOR");
    bytes
}

fn to_words<T: Serialize + DeserializeOwned>(value: &T) -> RequestTokens {
    let bytes = cbor(value);
    let is_exact = |words: &RequestTokens| from_words::<T>(words).is_ok_and(|parsed| cbor(&parsed) == bytes);
    let hex = || bytes.iter().fold(CBOR_PREFIX.to_owned(), |text, byte| text + &format!("{byte:02x}"));
    json_words(value).filter(is_exact).unwrap_or_else(|| vec![hex().into()])
}

fn json_words(value: &impl Serialize) -> Option<RequestTokens> {
    let json = serde_json::to_string(value).ok()?;
    let tree = serde_json::to_value(value).ok()?;
    let word = |value: &Value| match value {
        Value::String(text) if parse_value(text) == *value && !text.contains('=') => text.clone(),
        other => other.to_string(),
    };
    let mut words = Vec::new();
    let mut rest = &tree;
    loop {
        let mut fields: Vec<(&String, &Value)> = rest.as_object().into_iter().flatten().collect();
        match fields[..] {
            [(variant, inner)] if variant.starts_with(char::is_uppercase) => {
                words.push(variant.clone());
                rest = inner;
                continue;
            }
            [_, ..] if fields.iter().all(|(name, _)| is_name(name)) => {
                // The tree is sorted by name, but the text has the order of the declaration.
                fields.sort_by_cached_key(|(name, _)| json.find(&format!("\"{name}\":")));
                words.extend(fields.iter().map(|(name, value)| format!("{name}={}", word(value))));
            }
            _ => words.push(word(rest)),
        }
        return Some(words.into_iter().map(String::into_bytes).collect());
    }
}

/// Only `T` knows whether `5s` is a string or a duration, so both readings are tried.
fn from_words<T: Serialize + DeserializeOwned>(words: &RequestTokens) -> Result<T, String> {
    let with_durations = |word: &str| word.parse().map_or_else(|_| parse_value(word), |span: Nanos| span.0.into());
    read_words(words, parse_value).or_else(|why| read_words(words, with_durations).map_err(|_| why))
}

fn read_words<T: Serialize + DeserializeOwned>(
    words: &RequestTokens,
    parse_value: fn(&str) -> Value,
) -> Result<T, String> {
    let words: Result<Vec<&str>, _> = words.iter().map(|word| str::from_utf8(word)).collect();
    let mut words = words.map_err(|why| why.to_string())?;
    if let [word] = words[..]
        && let Some(hex) = word.strip_prefix(CBOR_PREFIX)
    {
        let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
        let bytes: Option<Vec<u8>> = (0..hex.len()).step_by(2).map(byte).collect();
        return decode(&bytes.ok_or("expected pairs of hexadecimal digits")?).map_err(|why| why.0);
    }
    let mut fields = serde_json::Map::new();
    while let Some((name, value)) = words.last().and_then(|word| word.split_once('=')).filter(|it| is_name(it.0)) {
        if fields.insert(name.into(), parse_value(value)).is_some() {
            return Err(format!("duplicate field `{name}`"));
        }
        words.pop();
    }
    let names: Vec<String> = fields.keys().cloned().collect();
    let inner = if fields.is_empty() { words.pop().map_or(Value::Null, parse_value) } else { fields.into() };
    let tree = words.into_iter().rfold(inner, |inner, variant| Value::from_iter([(variant, inner)]));
    let value = T::deserialize(tree).map_err(|why| why.to_string())?;
    let json = serde_json::to_string(&value).map_err(|why| why.to_string())?;
    let unknown = names.iter().find(|name| !json.contains(&format!("\"{name}\":")));
    unknown.map_or(Ok(value), |name| Err(format!("unknown field `{name}`")))
}

fn parse_value(word: &str) -> Value {
    serde_json::from_str(word).unwrap_or_else(|_| word.into())
}

fn is_name(word: &str) -> bool {
    !word.is_empty() && word.chars().all(|char| char.is_alphanumeric() || char == '_')
}
