//! Finds the names of the variants and fields in a command. Each member announces the names that its command type has.
//! The leader checks the names in a command against them, so that no member gets a command that it cannot decode.
//!
//! A name is represented by a hash of its path, such as `Push`, `priority`. So a string in a command is not mistaken
//! for a variant. A field is not checked while it is [empty](ValueKind), because a binary that lacks the field drops
//! it.
//!
//! Some names of a type cannot be discovered: those inside a map, after the first struct or enum of a tuple, deep
//! inside a recursive type, or behind serde's `tag`, `untagged` and `flatten`.

use crate::codec::{ValueKind, extend_path, text_strings};
use alloc::{
    collections::{BTreeSet, VecDeque},
    vec::Vec,
};
use core::{cell::Cell, iter};
use iosdb_core::BinaryInfo;
use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, VariantAccess, Visitor,
    value::{Error, MapDeserializer, SeqDeserializer},
};

/// How often the search enters a type that contains itself, as a command that holds a list of commands does.
const REPETITIONS_MAX: usize = 3;
/// The limit for nested options, newtypes and sequences. It stops the search in a type that contains itself without a
/// field or variant name in between.
const WRAPPERS_MAX: u8 = 32;

type Names = &'static [&'static str];

fn name_hash(path: u64, content: ValueKind) -> u64 {
    path ^ content as u64
}

/// Returns the first text in `command` for whose name `is_missing` is true, together with that name.
pub(crate) fn find_name(command: &[u8], is_missing: impl Fn(u64) -> bool) -> Option<(&[u8], u64)> {
    text_strings(command)
        .map(|text| (text.bytes, name_hash(text.path, text.value_kind)))
        .find(|(_, name)| is_missing(*name))
}

/// Returns the names of all variants and fields in `T`. Serde reveals the names of a struct or enum only to a
/// deserializer that reaches it, so `T` is deserialized once for each name. If there are too many names, the outermost
/// are kept.
pub(crate) fn names_of<T: DeserializeOwned>() -> BTreeSet<u64> {
    let mut hashes = Vec::new();
    let mut queue = VecDeque::from([(0, Vec::new(), Vec::<Names>::new())]);
    while let Some((path, route, outer_types)) = queue.pop_front().filter(|_| hashes.len() < BinaryInfo::NAMES_MAX) {
        let description = Cell::default();
        _ = T::deserialize(Probe { route: &route, wrappers: 0, description: &description });
        let TypeDescription { is_option, is_enum, names } = description.get();
        hashes.extend(is_option.then_some(name_hash(path, ValueKind::Zero)));
        let contents =
            if is_enum { &[ValueKind::Other, ValueKind::Zero, ValueKind::Null][..] } else { &[ValueKind::Other] };
        let repetitions = outer_types.iter().filter(|outer| **outer == names).count();
        for inner in names.iter().filter(|_| repetitions < REPETITIONS_MAX) {
            let path = extend_path(path, inner.as_bytes());
            hashes.extend(contents.iter().map(|content| name_hash(path, *content)));
            queue.push_back((path, [&route[..], &[*inner]].concat(), [&outer_types[..], &[names]].concat()));
        }
    }
    hashes.into_iter().take(BinaryInfo::NAMES_MAX).collect()
}

/// Describes the type at the end of a route. A route is the list of field and variant names that leads to a type.
#[derive(Clone, Copy, Default)]
struct TypeDescription {
    is_option: bool,
    is_enum: bool,
    names: Names,
}

/// A deserializer that pretends to hold a value with the variants and fields of `route`.
#[derive(Clone, Copy)]
struct Probe<'a> {
    route: &'a [&'static str],
    wrappers: u8,
    description: &'a Cell<TypeDescription>,
}

impl Probe<'_> {
    /// Follows the route into a struct or an enum. At the end of the route, records the names and aborts the
    /// deserialization with an error.
    fn enter(self, names: Names, is_enum: bool) -> Result<(&'static str, Self), Error> {
        let Some((name, route)) = self.route.split_first() else {
            self.description.set(TypeDescription { is_enum, names, ..self.description.get() });
            return Err(de::Error::custom("found"));
        };
        Ok((name, Self { route, wrappers: 0, ..self }))
    }

    fn enter_wrapper(self) -> Result<Self, Error> {
        if self.wrappers == WRAPPERS_MAX {
            return Err(de::Error::custom("endless"));
        }
        Ok(Self { wrappers: self.wrappers + 1, ..self })
    }
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str bytes byte_buf unit unit_struct map identifier
        ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u64(1)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(true)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str("")
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.description.set(TypeDescription { is_option: self.route.is_empty(), ..self.description.get() });
        visitor.visit_some(self.enter_wrapper()?)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self.enter_wrapper()?)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(1, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(SeqDeserializer::new(iter::repeat_n(self.enter_wrapper()?, length)))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, fields: Names, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(MapDeserializer::new(iter::once(self.enter(fields, false)?)))
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, variants: Names, visitor: V) -> Result<V::Value, Error> {
        let (name, content) = self.enter(variants, true)?;
        visitor.visit_enum(Variant(name, content))
    }
}

impl IntoDeserializer<'_> for Probe<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

struct Variant<'a>(&'static str, Probe<'a>);

impl<'de, 'a> EnumAccess<'de> for Variant<'a> {
    type Error = Error;
    type Variant = Probe<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Probe<'a>), Error> {
        seed.deserialize(self.0.into_deserializer()).map(|variant| (variant, self.1))
    }
}

impl<'de> VariantAccess<'de> for Probe<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Err(de::Error::custom("empty"))
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_struct("", fields, visitor)
    }
}
