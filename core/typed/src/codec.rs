//! Encodes values as CBOR. CBOR stores the names of fields and variants, so data of a changed type causes an error
//! instead of being decoded as a different value.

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
use iosdb_core::service::hash_words;
use serde::{Serialize, de::DeserializeOwned};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The text of an error may quote its input, so it is cut after this many characters.
const ERROR_CHARS_MAX: usize = 300;

/// How the errors about lost data begin.
pub(crate) const UNKNOWN_FIELD: &str = "unknown field";
pub(crate) const LOST_VALUE: &str = "the type loses or changes a value";
/// If these bytes follow a value, [`decode`] accepts a loss of data. They are never stored.
pub(crate) const ALLOW_LOSS: &[u8] = b"\xffallow loss";

// The first bytes of some CBOR items (RFC 8949, section 3.3). `BREAK` closes a container of indefinite length.
const FALSE: u8 = 0xf4;
const NULL: u8 = 0xf6;
const F32: u8 = 0xfa;
const F64: u8 = 0xfb;
const BREAK: u8 = 0xff;

/// Why a value cannot be encoded, or bytes do not fit a type.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct CodecError(
    /// A description of the problem.
    pub String,
);

/// Appends the CBOR encoding of `value` to `bytes`.
///
/// # Errors
/// Fails if `value` contains a `Some(None)`, which CBOR cannot distinguish from `None`, or if its `Serialize` fails.
/// After an error, `bytes` is empty.
pub fn encode(value: &impl Serialize, bytes: &mut Vec<u8>) -> Result<(), CodecError> {
    let start = core::mem::take(bytes);
    nested_options::reject(value).map_err(|error| CodecError(error.to_string()))?;
    *bytes = cbor4ii::serde::to_vec(start, value).map_err(|error| CodecError(error.to_string()))?;
    Ok(())
}

/// Decodes a value that [`encode`] has written.
///
/// Like [`encode`], this function has no limit on nesting, because every state that was saved must load. So do not use
/// it for untrusted input, which could overflow the stack.
///
/// # Errors
/// Fails if `bytes` is not a value of type `T`, or holds data that `T` would lose. By itself, serde would silently drop
/// a field that `T` lacks. Here only an empty field may be dropped: `None`, zero, false, or an empty string or
/// collection. So an older binary can read a type with an added field, until that field is used. No
/// other value may be lost either, as when a `Vec` with duplicates is read as a set.
pub fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_without_loss(bytes, usize::MAX, Some(ALLOW_LOSS), find_lost_data)
}

/// Like [`decode`], but rejects a value that is nested more than `levels` deep, which could overflow the stack. It
/// checks only for dropped fields, because a stricter check could reject a command that is already in the log.
pub(crate) fn decode_nested<T: Serialize + DeserializeOwned>(bytes: &[u8], levels: usize) -> Result<T, CodecError> {
    decode_without_loss(bytes, levels, None, find_dropped_field)
}

/// `find_loss` gets `bytes` and the encoding of the decoded value, if they differ. The crate `serde_ignored` would
/// avoid the second encoding, but it cannot read a map whose keys are tuples or structs. The check is skipped if the
/// value is followed by `waiver`.
fn decode_without_loss<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    levels: usize,
    waiver: Option<&[u8]>,
    find_loss: fn(&[u8], &[u8]) -> Option<String>,
) -> Result<T, CodecError> {
    let mut input = Deserializer::new(Reader { bytes, levels });
    let decoded = T::deserialize(&mut input);
    let rest = input.into_inner().bytes;
    let reason = match decoded {
        Err(DecodeError::Custom(message)) => message.into(),
        Err(DecodeError::Core(error)) => format!("the data is of another type ({error})"),
        Ok(value) if Some(rest) == waiver => return Ok(value),
        Ok(_) if !rest.is_empty() => "more data follows the value".into(),
        Ok(value) => {
            let mut reencoded = Vec::with_capacity(bytes.len());
            encode(&value, &mut reencoded)?;
            let loss = if reencoded == bytes { None } else { find_loss(bytes, &reencoded) };
            let Some(loss) = loss else { return Ok(value) };
            loss
        }
    };
    Err(CodecError(reason.chars().take(ERROR_CHARS_MAX).collect()))
}

/// A reader with a configurable limit on nesting. The limit of cbor4ii's own reader is fixed.
struct Reader<'b> {
    bytes: &'b [u8],
    /// How many more levels of nesting may be entered.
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

/// Describes the first field or value in `bytes` that is missing in `reencoded`.
fn find_lost_data(bytes: &[u8], reencoded: &[u8]) -> Option<String> {
    let data = |bytes| scalars(bytes).filter(|scalar| !scalar.is_in_empty_field);
    // Usually only the order of a `HashMap` or an empty field differs. The sums show that without a table.
    let sum = |bytes| data(bytes).fold(0_u64, |sum, scalar| sum.wrapping_add(scalar.hash()));
    if sum(bytes) == sum(reencoded) {
        return None;
    }
    let mut counts = BTreeMap::<u64, usize>::new();
    data(reencoded).for_each(|scalar| *counts.entry(scalar.hash()).or_default() += 1);
    for scalar in data(bytes) {
        match counts.get_mut(&scalar.hash()) {
            Some(count @ 1..) => *count -= 1,
            _ if scalar.is_key && scalar.is_text() => {
                return Some(format!("{UNKNOWN_FIELD} `{}`", String::from_utf8_lossy(scalar.bytes)));
            }
            _ if scalar.outer_field.is_empty() => return Some(LOST_VALUE.into()),
            _ => {
                let field = String::from_utf8_lossy(scalar.outer_field);
                return Some(format!("{LOST_VALUE} in the field `{field}`"));
            }
        }
    }
    None
}

/// Describes the first name in `bytes` that is missing in `reencoded`.
fn find_dropped_field(bytes: &[u8], reencoded: &[u8]) -> Option<String> {
    let mut counts = BTreeMap::<&[u8], usize>::new();
    let non_empty_texts =
        |bytes| text_strings(bytes).filter(|text| text.value_kind == ValueKind::Other && !text.bytes.is_empty());
    non_empty_texts(reencoded).for_each(|text| *counts.entry(text.bytes).or_default() += 1);
    let mut take_occurrence =
        |text| counts.get_mut(text).filter(|count| **count > 0).map(|count| *count -= 1).is_some();
    let dropped = non_empty_texts(bytes).find(|text| !take_occurrence(text.bytes))?;
    Some(format!("{UNKNOWN_FIELD} `{}`", String::from_utf8_lossy(dropped.bytes)))
}

/// An item of CBOR that contains no other item. A text string is the name of a field or a variant, or a value.
pub(crate) struct Scalar<'b> {
    /// The first byte of the item, and its number or length.
    head: (u8, u64),
    /// The contents of a string.
    pub bytes: &'b [u8],
    is_key: bool,
    /// Whether the item is the name or the value of an empty field.
    is_in_empty_field: bool,
    /// The name of the outermost field around the item, if there is one.
    outer_field: &'b [u8],
    /// A hash of this text, and of the keys that lead to it.
    pub path: u64,
    /// For a map key, the kind of value that follows it. For any other text, [`ValueKind::Other`].
    pub value_kind: ValueKind,
}

impl Scalar<'_> {
    fn is_text(&self) -> bool {
        self.head.0 >> 5 == major::STRING
    }

    /// A hash of the value alone. It stays the same if an `f32` becomes an `f64`.
    fn hash(&self) -> u64 {
        let (first_byte, argument) = match self.head {
            (F32, bits) => (F64, f64::from(f32::from_bits(bits as u32)).to_bits()),
            head => head,
        };
        xxh3_64_with_seed(self.bytes, hash_words([first_byte.into(), argument]))
    }
}

/// The kind of a field's value. `Null` and `Zero` are called *empty*. Nearly every `Default` is empty, so a field with
/// such a value counts as holding no data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueKind {
    Null,
    /// Zero, false, or a string, list or map of length zero.
    Zero,
    Other,
}

pub(crate) fn extend_path(path: u64, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, path)
}

/// An array, a map or a tag, whose items are being read.
struct Container {
    path: u64,
    is_map: bool,
    /// The number of items left, counting keys and values separately. For an indefinite length, it is too large to run
    /// out.
    items_left: u64,
}

pub(crate) fn text_strings(bytes: &[u8]) -> impl Iterator<Item = Scalar<'_>> {
    scalars(bytes).filter(Scalar::is_text)
}

/// Iterates over all scalars in CBOR data (RFC 8949, section 3). On invalid data, the iterator stops early or yields
/// meaningless items.
fn scalars(mut bytes: &[u8]) -> impl Iterator<Item = Scalar<'_>> {
    let mut open = Vec::<Container>::new();
    let mut key_path = None;
    let mut is_next_empty = false;
    let mut outer_field: &[u8] = &[];
    let items = core::iter::from_fn(move || {
        while open.pop_if(|container| container.items_left == 0).is_some() {}
        let head @ (first_byte, argument) = take_head(&mut bytes)?;
        if first_byte == BREAK {
            return open.pop().map(|_| None);
        }
        let (outer_path, is_key) = open.last_mut().map_or((0, false), |container| {
            container.items_left -= 1;
            (container.path, container.is_map && container.items_left % 2 == 1)
        });
        let path = key_path.take().unwrap_or(outer_path);
        let is_in_empty_field = core::mem::take(&mut is_next_empty);
        let value_kind = ValueKind::Other;
        let mut scalar = Scalar { head, bytes: &[], is_key, is_in_empty_field, outer_field, path, value_kind };
        match first_byte >> 5 {
            major::ARRAY => open.push(Container { path, is_map: false, items_left: argument }),
            major::MAP => open.push(Container { path, is_map: true, items_left: argument.wrapping_mul(2) }),
            major::TAG => open.push(Container { path, is_map: false, items_left: 1 }),
            major::BYTES => {
                scalar.bytes = bytes.split_off(..argument.try_into().ok()?)?;
                return Some(Some(scalar));
            }
            major::STRING => {
                scalar.bytes = bytes.split_off(..argument.try_into().ok()?)?;
                scalar.path = extend_path(path, scalar.bytes);
                if is_key {
                    scalar.value_kind = value_kind_of(bytes);
                    key_path = Some(scalar.path);
                    is_next_empty = scalar.value_kind != ValueKind::Other;
                    scalar.is_in_empty_field = is_next_empty;
                }
                if is_key && open.len() == 1 {
                    outer_field = scalar.bytes;
                }
                return Some(Some(scalar));
            }
            _ => return Some(Some(scalar)),
        }
        Some(None)
    });
    items.flatten()
}

/// Consumes the head of an item. Returns its first byte, and its number or length, which is `u64::MAX` for an
/// indefinite length.
///
/// The low five bits of the first byte hold a value below 24 directly. The values 24 to 27 mean that it follows in 1,
/// 2, 4 or 8 bytes.
fn take_head(bytes: &mut &[u8]) -> Option<(u8, u64)> {
    let head = *bytes.split_off_first()?;
    let argument = match head & 31 {
        small @ ..24 => u64::from(small),
        size @ 24..28 => bytes.split_off(..1 << (size - 24))?.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)),
        _ => u64::MAX,
    };
    Some((head, argument))
}

fn value_kind_of(mut value: &[u8]) -> ValueKind {
    match take_head(&mut value) {
        Some((NULL, _)) => ValueKind::Null,
        Some((FALSE, _)) => ValueKind::Zero,
        Some((head, 0)) if !matches!(head >> 5, major::NEGATIVE | major::TAG) => ValueKind::Zero,
        _ => ValueKind::Other,
    }
}
