//! Hashes a state through its `Serialize`, and finds where two states differ.
//!
//! Two correct members must get the same hash, so the hash ignores these differences:
//! - **The order within a collection.** A `HashMap`, a `HashSet` and a `BinaryHeap` have no fixed order, and serde
//!   shows a set in the same way as a `Vec`. So the hashes of the elements are added up. The order within a tuple
//!   counts.
//! - **Empty fields**, and the order of fields. So a binary with an added field agrees with an older one until that
//!   field is used. These are the fields that [`decode`](crate::decode) lets the older binary drop.
//! - **What the encoding does not store**: the names of types, the width of numbers, newtypes, and `Some`.
//!
//! A new version of a type may also add a field whose default is not empty. So binaries of different versions compare
//! their states field by field, in [parts](Summary::parts). A [`Part`] covers all occurrences of one field, such as the
//! `credit` of every account. It leaves out the fields nested in that field, which have parts of their own. So an added
//! field changes no other part, and the older binary simply has nothing to compare it with.
//!
//! Members of consecutive releases compare these hashes. So a change of the hash function needs a new message.

use crate::codec::CodecError;
use alloc::{
    collections::BTreeMap,
    format,
    string::{String, ToString},
    vec,
    vec::Vec,
};
use core::{fmt, mem};
use serde::{Deserialize, Serialize, Serializer, de::value::Error, ser};
use xxhash_rust::xxh3::xxh3_64;

/// How many fields get a hash of their own, and how long their paths may be. The others count only in the total.
const FIELDS_MAX: usize = 48;
const PATH_BYTES_MAX: usize = 64;
/// How many fields get a [`Part`]. A recursive type has no fixed number of them.
const PARTS_MAX: usize = 512;
/// A field inside a collection gets no new part beyond this number, which leaves room for the outer fields.
const INNER_PARTS_MAX: usize = 384;
/// The place of the whole state. See [`Hasher::place`].
const ROOT_PLACE: u64 = 1;
/// The dimensions of [`Summary::key_buckets`].
const ROWS: usize = 4;
const BUCKETS_PER_ROW: usize = 64;
/// If more keys than this are suspected, too many entries differ for the buckets to tell which.
const SUSPECTS_MAX: usize = 10;
const KEY_CHARS_MAX: usize = 60;
/// The memory of a string or a collection, apart from its contents.
const COLLECTION_BYTES: u64 = 24;

/// What is known about a state after one pass over it.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub hash: u64,
    /// An estimate of the memory that the state needs. It leaves out spare capacity and the allocator's overhead.
    pub size: u64,
    /// The hash of each field that is not empty and not inside a collection, by its path, such as `.accounts.open`.
    fields: BTreeMap<String, u64>,
    /// The hashes that binaries of different versions compare if both have the key:
    /// - Each [`Part`], by its place and its count. The variants of an enum with serde's `tag` or `untagged` share one
    ///   place, so the count is what shows that one variant has gained a field which another already had.
    /// - The whole state, by [`Pass::sum_of_places`]. This key is equal unless a non-empty field has been added.
    pub parts: BTreeMap<u64, u64>,
    /// Each entry of a map in one of the `fields` is added to one bucket in each row, which is chosen by its key. So if
    /// a few entries differ between two states, they are those whose buckets all differ.
    key_buckets: Vec<u16>,
}

impl Summary {
    pub fn of(state: &impl Serialize) -> Result<Self, CodecError> {
        let pass = Pass::over(state, None)?;
        Ok(pass.summary)
    }

    /// Says where the state with this summary differs from the one with the summary `other`. The names of keys come
    /// from `state`, which may be more recent.
    pub fn describe_difference(&self, other: &Self, state: &impl Serialize) -> String {
        let mut paths: Vec<&String> = self.fields.keys().chain(other.fields.keys()).collect();
        paths.retain(|path| self.fields.get(*path) != other.fields.get(*path));
        paths.sort();
        paths.dedup();
        let has_inner_difference = |outer: &str| paths.iter().any(|path| path.starts_with(&format!("{outer}.")));
        let innermost = paths.iter().filter(|path| !has_inner_difference(path)).take(FIELDS_MAX);
        let names: Vec<String> = innermost.map(|path| quote(path)).collect();
        let mut text = match &names[..] {
            [] => "The difference is in its contents".to_string(),
            [name] => format!("The difference is in the field {name}"),
            _ => format!("The difference is in the fields {}", names.join(", ")),
        };
        let differing = self.key_buckets.iter().zip(&other.key_buckets).map(|(own, other)| own != other).collect();
        let suspects = Pass::over(state, Some(differing)).map(|pass| pass.suspects).unwrap_or_default();
        if (1..=SUSPECTS_MAX).contains(&suspects.len()) {
            text += &format!(", probably at {}", suspects.join(", "));
        }
        text
    }
}

/// A path for a message. It may come from a peer.
fn quote(path: &str) -> String {
    let shown: String = path.trim_start_matches('.').chars().take(PATH_BYTES_MAX + KEY_CHARS_MAX).collect();
    format!("`{}`", shown.replace(char::is_control, "?"))
}

/// The state of one pass over a value.
#[derive(Default)]
struct Pass {
    summary: Summary,
    /// The path of the current field.
    path: String,
    /// While a key is visited whose text is needed: its scalars so far.
    key_text: Option<Vec<String>>,
    /// In a search for the keys that differ: whether each bucket differs.
    differing_buckets: Option<Vec<bool>>,
    suspects: Vec<String>,
    /// The parts by their places.
    parts: BTreeMap<u64, Part>,
    /// The sum over all occurrences of non-empty fields.
    sum_of_places: u64,
    /// A hash of the outlines of the map keys that lead to the current value.
    map_keys: u64,
}

/// All occurrences of one field, whether empty or not.
#[derive(Default)]
struct Part {
    count: u64,
    /// The sum of their [outlines](Hashed::outline), each combined with its [`Pass::map_keys`].
    hash: u64,
}

impl Pass {
    fn over(state: &impl Serialize, differing_buckets: Option<Vec<bool>>) -> Result<Self, CodecError> {
        let mut pass = Self { differing_buckets, ..Self::default() };
        pass.summary.key_buckets = vec![0; ROWS * BUCKETS_PER_ROW];
        let root = state.serialize(Hasher { pass: &mut pass, has_path: true, place: ROOT_PLACE });
        let root = root.map_err(|error| CodecError(error.to_string()))?;
        pass.summary.hash = root.hash;
        pass.add_to_part(ROOT_PLACE, root.outline, usize::MAX);
        pass.summary.parts = pass.parts.iter().map(|(place, part)| (combine(*place, part.count), part.hash)).collect();
        pass.summary.parts.insert(pass.sum_of_places, root.hash);
        Ok(pass)
    }

    /// Adds an occurrence of a field. No part is ever removed, so a part covers all occurrences or does not exist.
    #[inline]
    fn add_to_part(&mut self, place: u64, outline: u64, parts_max: usize) {
        let hash = combine(self.map_keys, outline);
        if let Some(part) = self.parts.get_mut(&place) {
            part.count += 1;
            part.hash = part.hash.wrapping_add(hash);
        } else if self.parts.len() < parts_max {
            self.parts.insert(place, Part { count: 1, hash });
        }
    }

    /// Adds the entry of a map to its buckets.
    fn add_entry(&mut self, key_hash: u64, key_text: &str, entry_hash: u64) {
        let buckets = (0..ROWS).map(|row| row * BUCKETS_PER_ROW + (key_hash >> (8 * row)) as usize % BUCKETS_PER_ROW);
        for bucket in buckets.clone() {
            let sum = &mut self.summary.key_buckets[bucket];
            *sum = sum.wrapping_add(entry_hash as u16);
        }
        if let Some(differing) = &self.differing_buckets
            && self.suspects.len() <= SUSPECTS_MAX
            && buckets.clone().all(|bucket| differing.get(bucket) == Some(&true))
        {
            self.suspects.push(quote(&format!("{}[{key_text:.KEY_CHARS_MAX$}]", self.path)));
        }
    }
}

/// The result for one value.
#[derive(Clone, Copy)]
struct Hashed {
    hash: u64,
    /// A hash for which all structs are equal, so that it stays the same when one of them gains a field.
    outline: u64,
    /// Whether a field with this value holds no data.
    is_empty: bool,
}

impl Hashed {
    /// The result for a value that contains no other value.
    #[inline]
    fn leaf(hash: u64, is_empty: bool) -> Self {
        Self { hash, outline: hash, is_empty }
    }
}

/// Keeps the hashes of different kinds of values apart.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Null = 1,
    Bool,
    Number,
    Float,
    Text,
    Sequence,
    Tuple,
    Map,
    /// A struct, or a map of unknown length, which is how serde shows a struct with a flattened field.
    Fields,
}

/// The finalizer of SplitMix64. It is a bijection, in which each bit of the input affects each bit of the output.
#[inline]
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// The hash of an ordered pair.
#[inline]
fn combine(first: u64, second: u64) -> u64 {
    mix(first.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(second))
}

#[inline]
fn hash_text(text: &[u8]) -> u64 {
    combine(Kind::Text as u64, xxh3_64(text))
}

/// A serializer that hashes one value.
struct Hasher<'p> {
    pass: &'p mut Pass,
    /// Whether only fields of structs lead to the value, and no collection.
    has_path: bool,
    /// A hash of the fields, variants and positions in tuples that lead to the value. All elements of a collection have
    /// the same place.
    place: u64,
}

impl<'p> Hasher<'p> {
    #[inline]
    fn scalar(self, hashed: Hashed, size: u64, shown: impl fmt::Display) -> Result<Hashed, Error> {
        self.pass.summary.size += size;
        if let Some(text) = &mut self.pass.key_text {
            text.push(shown.to_string());
        }
        Ok(hashed)
    }

    #[inline]
    fn number(self, bits: u128, size: usize, shown: impl fmt::Display) -> Result<Hashed, Error> {
        let kind = Kind::Number as u64 ^ ((bits >> 64) as u64).rotate_left(8);
        self.scalar(Hashed::leaf(combine(kind, bits as u64), bits == 0), size as u64, shown)
    }

    #[inline]
    fn compound(self, kind: Kind, variant: Option<Name>) -> Result<Compound<'p>, Error> {
        if matches!(kind, Kind::Sequence | Kind::Map) {
            self.pass.summary.size += COLLECTION_BYTES;
        }
        let Self { pass, has_path, place } = self;
        let place = variant.map_or(place, |variant| place_in_variant(place, variant));
        Ok(Compound {
            pass,
            has_path,
            place,
            tuple_length: 0,
            kind,
            variant,
            hash: 0,
            outline: 0,
            is_empty: true,
            key: Hashed::leaf(0, true),
            key_text: String::new(),
        })
    }
}

/// Hashes a value that consists of other values.
struct Compound<'p> {
    pass: &'p mut Pass,
    has_path: bool,
    place: u64,
    /// In a tuple, the number of elements so far.
    tuple_length: u64,
    kind: Kind,
    variant: Option<Name>,
    hash: u64,
    outline: u64,
    is_empty: bool,
    /// The key of the current entry of a map. Its text is empty unless it is needed.
    key: Hashed,
    key_text: String,
}

impl Compound<'_> {
    #[inline]
    fn hash_inner<T: Serialize + ?Sized>(&mut self, place: u64, value: &T) -> Result<Hashed, Error> {
        value.serialize(Hasher { pass: self.pass, has_path: false, place })
    }

    #[inline]
    fn add(&mut self, hash: u64, outline: u64) {
        self.hash = self.hash.wrapping_add(hash);
        self.outline = self.outline.wrapping_add(outline);
        self.is_empty = false;
    }

    #[inline]
    fn add_to_tuple<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        // The elements have no names, so the maps among them share the path of the tuple.
        let place = combine(self.place, self.tuple_length);
        let element = value.serialize(Hasher { pass: self.pass, has_path: self.has_path, place })?;
        self.tuple_length += 1;
        self.hash = combine(self.hash, element.hash);
        self.outline = combine(self.outline, element.outline);
        self.is_empty = false;
        Ok(())
    }

    #[inline]
    fn add_field<T: Serialize + ?Sized>(&mut self, name: &str, name_hash: u64, value: &T) -> Result<(), Error> {
        let place = combine(self.place, name_hash);
        let field =
            if self.has_path { self.hash_field_with_path(name, place, value)? } else { self.hash_inner(place, value)? };
        self.pass.add_to_part(place, field.outline, if self.has_path { PARTS_MAX } else { INNER_PARTS_MAX });
        if !field.is_empty {
            self.pass.sum_of_places = self.pass.sum_of_places.wrapping_add(place);
            self.add(combine(name_hash, field.hash), 0);
        }
        Ok(())
    }

    fn hash_field_with_path<T: Serialize + ?Sized>(
        &mut self,
        name: &str,
        place: u64,
        value: &T,
    ) -> Result<Hashed, Error> {
        let outer_length = self.pass.path.len();
        self.pass.path.extend([".", name]);
        let has_path = self.pass.path.len() <= PATH_BYTES_MAX;
        let field = value.serialize(Hasher { pass: self.pass, has_path, place })?;
        let Pass { summary, path, .. } = &mut *self.pass;
        if has_path && !field.is_empty && summary.fields.len() < FIELDS_MAX {
            let sum = summary.fields.entry(path.clone()).or_default();
            *sum = sum.wrapping_add(field.hash);
        }
        path.truncate(outer_length);
        Ok(field)
    }

    #[inline]
    fn finish(self) -> Result<Hashed, Error> {
        let kind = if self.kind == Kind::Fields { Kind::Map } else { self.kind };
        let outline = combine(self.kind as u64, self.outline);
        let contents = Hashed { hash: combine(kind as u64, self.hash), outline, is_empty: self.is_empty };
        Ok(self.variant.map_or(contents, |variant| in_variant(variant, contents)))
    }
}

#[inline]
fn in_variant(variant: Name, contents: Hashed) -> Hashed {
    let name_hash = hash_text(variant.as_bytes());
    Hashed { hash: combine(name_hash, contents.hash), outline: combine(name_hash, contents.outline), is_empty: false }
}

#[inline]
fn place_in_variant(place: u64, variant: Name) -> u64 {
    combine(place, hash_text(variant.as_bytes()))
}

type Name = &'static str;

/// Implements one of serde's traits for compound values, with the given methods and `end`.
macro_rules! compound {
    ($($trait:ident),* => $methods:tt) => {
        $(compound!(@one $trait $methods);)*
    };
    (@one $trait:ident { $($methods:tt)* }) => {
        impl ser::$trait for Compound<'_> {
            type Ok = Hashed;
            type Error = Error;

            $($methods)*

            #[inline]
            fn end(self) -> Result<Hashed, Error> {
                self.finish()
            }
        }
    };
}

compound!(SerializeSeq => {
    #[inline]
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let element = self.hash_inner(self.place, value)?;
        self.add(element.hash, element.outline);
        Ok(())
    }
});

compound!(SerializeTuple => {
    #[inline]
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add_to_tuple(value)
    }
});

compound!(SerializeTupleStruct, SerializeTupleVariant => {
    #[inline]
    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add_to_tuple(value)
    }
});

compound!(SerializeStruct, SerializeStructVariant => {
    #[inline]
    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: Name, value: &T) -> Result<(), Error> {
        self.add_field(name, hash_text(name.as_bytes()), value)
    }
});

compound!(SerializeMap => {
    #[inline]
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        let needs_text = self.has_path && (self.kind == Kind::Fields || self.pass.differing_buckets.is_some());
        if needs_text {
            self.pass.key_text = Some(Vec::new());
        }
        self.key = self.hash_inner(combine(self.place, Kind::Map as u64), key)?;
        if needs_text {
            self.key_text = self.pass.key_text.take().unwrap_or_default().join(", ");
        }
        Ok(())
    }

    #[inline]
    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        if self.kind == Kind::Fields {
            let name = mem::take(&mut self.key_text);
            return self.add_field(&name, self.key.hash, value);
        }
        let outer_keys = self.pass.map_keys;
        self.pass.map_keys = outer_keys.rotate_left(1).wrapping_add(self.key.outline);
        let value = self.hash_inner(self.place, value)?;
        self.pass.map_keys = outer_keys;
        let entry_hash = combine(self.key.hash, value.hash);
        self.add(entry_hash, combine(self.key.outline, value.outline));
        if self.has_path {
            self.pass.add_entry(self.key.hash, &self.key_text, entry_hash);
        }
        Ok(())
    }
});

macro_rules! numbers {
    ($($method:ident($type:ty))*) => {
        $(#[inline]
        fn $method(self, number: $type) -> Result<Hashed, Error> {
            self.number(number as u128, size_of::<$type>(), number)
        })*
    };
}

impl<'p> Serializer for Hasher<'p> {
    type Ok = Hashed;
    type Error = Error;
    type SerializeSeq = Compound<'p>;
    type SerializeTuple = Compound<'p>;
    type SerializeTupleStruct = Compound<'p>;
    type SerializeTupleVariant = Compound<'p>;
    type SerializeMap = Compound<'p>;
    type SerializeStruct = Compound<'p>;
    type SerializeStructVariant = Compound<'p>;

    numbers! {
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
    }

    #[inline]
    fn serialize_bool(self, value: bool) -> Result<Hashed, Error> {
        self.scalar(Hashed::leaf(combine(Kind::Bool as u64, value.into()), !value), 1, value)
    }

    fn serialize_f32(self, number: f32) -> Result<Hashed, Error> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<Hashed, Error> {
        // The bits of a NaN depend on the CPU.
        let bits = if number.is_nan() { u64::MAX } else { number.to_bits() };
        self.scalar(Hashed::leaf(combine(Kind::Float as u64, bits), bits == 0), 8, number)
    }

    fn serialize_char(self, character: char) -> Result<Hashed, Error> {
        let hash = hash_text(character.encode_utf8(&mut [0; 4]).as_bytes());
        self.scalar(Hashed::leaf(hash, false), 4, character)
    }

    #[inline]
    fn serialize_str(self, text: &str) -> Result<Hashed, Error> {
        let hashed = Hashed::leaf(hash_text(text.as_bytes()), text.is_empty());
        self.scalar(hashed, COLLECTION_BYTES + text.len() as u64, text)
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result<Hashed, Error> {
        let hashed = Hashed::leaf(hash_text(bytes), bytes.is_empty());
        self.scalar(hashed, COLLECTION_BYTES + bytes.len() as u64, bytes.escape_ascii())
    }

    #[inline]
    fn serialize_none(self) -> Result<Hashed, Error> {
        self.scalar(Hashed::leaf(combine(Kind::Null as u64, 0), true), 1, "None")
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Hashed, Error> {
        value.serialize(self)
    }

    /// CBOR stores `()` as an empty sequence.
    fn serialize_unit(self) -> Result<Hashed, Error> {
        Ok(Hashed::leaf(combine(Kind::Sequence as u64, 0), true))
    }

    fn serialize_unit_struct(self, _: Name) -> Result<Hashed, Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Result<Hashed, Error> {
        self.scalar(Hashed::leaf(hash_text(variant.as_bytes()), false), 1, variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Result<Hashed, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<Hashed, Error> {
        let place = place_in_variant(self.place, variant);
        Ok(in_variant(variant, value.serialize(Self { place, ..self })?))
    }

    #[inline]
    fn serialize_seq(self, _: Option<usize>) -> Result<Compound<'p>, Error> {
        self.compound(Kind::Sequence, None)
    }

    #[inline]
    fn serialize_tuple(self, _: usize) -> Result<Compound<'p>, Error> {
        self.compound(Kind::Tuple, None)
    }

    fn serialize_tuple_struct(self, _: Name, _: usize) -> Result<Compound<'p>, Error> {
        self.compound(Kind::Tuple, None)
    }

    fn serialize_tuple_variant(self, _: Name, _: u32, variant: Name, _: usize) -> Result<Compound<'p>, Error> {
        self.compound(Kind::Tuple, Some(variant))
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Compound<'p>, Error> {
        self.compound(if length.is_some() { Kind::Map } else { Kind::Fields }, None)
    }

    #[inline]
    fn serialize_struct(self, _: Name, _: usize) -> Result<Compound<'p>, Error> {
        self.compound(Kind::Fields, None)
    }

    fn serialize_struct_variant(self, _: Name, _: u32, variant: Name, _: usize) -> Result<Compound<'p>, Error> {
        self.compound(Kind::Fields, Some(variant))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}
