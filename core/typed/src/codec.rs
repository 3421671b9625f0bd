//! Values as CBOR. It stores the names of fields and variants, so a changed type is an error and not another value.

use crate::nested_options;
use alloc::{
    collections::BTreeMap,
    format,
    string::{String, ToString},
    vec::Vec,
};
use cbor4ii::{
    core::{
        dec::{Read, Reference},
        error::Never,
        major,
    },
    serde::{DecodeError, Deserializer},
};
use serde::{Serialize, de::DeserializeOwned};

/// The text of an error may quote its input, so it is cut after this many characters.
const ERROR_CHARS_MAX: usize = 300;

/// Why a value cannot be encoded, or bytes do not fit a type.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct CodecError(pub String);

/// Appends `value` to `bytes`. After an error, `bytes` is empty.
pub fn encode(value: &impl Serialize, bytes: &mut Vec<u8>) -> Result<(), CodecError> {
    let start = core::mem::take(bytes);
    nested_options::refuse(value).map_err(|error| CodecError(error.to_string()))?;
    *bytes = cbor4ii::serde::to_vec(start, value).map_err(|error| CodecError(error.to_string()))?;
    Ok(())
}

/// Fails unless `T` takes all of the data. By itself, serde would silently drop a field that `T` lacks.
///
/// Like [`encode`], this has no limit on nesting, because a state that was saved must load. It is not for bytes from
/// strangers.
pub fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_nested(bytes, usize::MAX)
}

/// Like [`decode`], but refuses a value with more than `levels` levels, which could overflow the stack.
pub(crate) fn decode_nested<T: Serialize + DeserializeOwned>(bytes: &[u8], levels: usize) -> Result<T, CodecError> {
    let mut input = Deserializer::new(Reader { bytes, levels });
    let why = match T::deserialize(&mut input) {
        Err(DecodeError::Custom(why)) => why.into(),
        Err(DecodeError::Core(why)) => format!("the data is of another type ({why})"),
        Ok(_) if !input.into_inner().bytes.is_empty() => "more data follows the value".into(),
        Ok(value) => match dropped_field(bytes, &value)? {
            None => return Ok(value),
            Some(name) => format!("unknown field `{}`", String::from_utf8_lossy(name)),
        },
    };
    Err(CodecError(why.chars().take(ERROR_CHARS_MAX).collect()))
}

/// The library's reader has a fixed limit on nesting.
struct Reader<'b> {
    bytes: &'b [u8],
    levels: usize,
}

impl<'b> Read<'b> for Reader<'b> {
    type Error = Never;

    fn fill<'s>(&'s mut self, wanted: usize) -> Result<Reference<'b, 's>, Never> {
        Ok(Reference::Long(self.bytes.get(..wanted).unwrap_or(self.bytes)))
    }

    fn advance(&mut self, length: usize) {
        self.bytes = self.bytes.get(length..).unwrap_or_default();
    }

    fn step_in(&mut self) -> bool {
        self.levels.checked_sub(1).map(|levels| self.levels = levels).is_some()
    }

    fn step_out(&mut self) {
        self.levels += 1;
    }
}

/// The first name in `bytes` that is missing when `value` is encoded again. The crate `serde_ignored` would save that
/// work, but it cannot read a map whose keys are tuples or structs.
fn dropped_field<'b>(bytes: &'b [u8], value: &impl Serialize) -> Result<Option<&'b [u8]>, CodecError> {
    let mut kept = Vec::with_capacity(bytes.len());
    encode(value, &mut kept)?;
    if kept == bytes {
        return Ok(None);
    }
    let mut counts = BTreeMap::<&[u8], usize>::new();
    texts(&kept).for_each(|text| *counts.entry(text).or_default() += 1);
    Ok(texts(bytes).find(|text| counts.get_mut(text).filter(|count| **count > 0).map(|count| *count -= 1).is_none()))
}

/// All text strings in valid CBOR (RFC 8949, section 3). Only strings have content between the heads of two items.
fn texts(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let items = core::iter::from_fn(move || {
        let head = *bytes.split_off_first()?;
        let argument = match head & 31 {
            small @ ..24 => u64::from(small),
            size @ 24..28 => bytes.split_off(..1 << (size - 24))?.iter().fold(0, |sum, it| sum << 8 | u64::from(*it)),
            _ => 0,
        };
        let length = if matches!(head >> 5, major::BYTES | major::STRING) { argument.try_into().ok()? } else { 0 };
        Some((head >> 5, bytes.split_off(..length)?))
    });
    items.filter_map(|(kind, content)| (kind == major::STRING).then_some(content))
}
