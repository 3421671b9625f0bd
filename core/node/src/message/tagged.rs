//! Encodes a struct as a list of numbered fields, so that binaries of different versions can read each other's values.
//!
//! ```text
//! number of fields, then for each:  tag  length  value in postcard
//! ```
//! A reader skips the tags that it does not know, and a missing field has its default. So a tag is never reused, and a
//! field gets a new tag if its type changes, even by a new variant.

use alloc::vec::Vec;
use core::fmt;
use serde::{
    Serialize,
    de::{self, DeserializeOwned, SeqAccess, Visitor},
};

/// Implements `Serialize` and `Deserialize`. A field without a tag, or a repeated tag, does not compile.
macro_rules! tagged {
    ($name:ident { $($tag:literal $field:ident),* $(,)? }) => {
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let Self { $($field),* } = self;
                serializer.collect_seq([$($crate::message::tagged::encode($tag, $field)),*].as_slice())
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            #[deny(unreachable_patterns)]
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let mut value = Self::default();
                deserializer.deserialize_seq($crate::message::tagged::Fields(&mut |tag, bytes| match tag {
                    $($tag => $crate::message::tagged::decode(bytes, &mut value.$field),)*
                    _ => true,
                }))?;
                Ok(value)
            }
        }
    };
}
pub(super) use tagged;

pub(crate) fn encode(tag: u32, field: &impl Serialize) -> (u32, Vec<u8>) {
    (tag, postcard::to_vec(field).expect("plain values encode"))
}

/// Decodes `bytes` into `field`. Returns false unless `bytes` are exactly one value.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8], field: &mut T) -> bool {
    let Ok((value, [])) = postcard::take_from_bytes(bytes) else { return false };
    *field = value;
    true
}

/// Passes the tag and bytes of each field to a function, which says whether they are valid.
pub(super) struct Fields<'a>(pub &'a mut dyn FnMut(u32, &[u8]) -> bool);

impl<'de> Visitor<'de> for Fields<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("tagged fields")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while let Some((tag, bytes)) = fields.next_element()? {
            if !self.0(tag, bytes) {
                return Err(de::Error::custom("invalid field"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::message::Report;

    #[test]
    fn unknown_tags_are_skipped_and_missing_fields_have_their_defaults() {
        let mut expected = Report { lag: Some(5), ..Report::default() };
        expected.host.is_durable = true;
        let unknown = [99, 2, 0xff, 0xff];
        let lag = [6, 2, 1, 5];
        let host = [9, 6, 2, 99, 0, 6, 1, 1];
        assert_eq!(postcard::from_bytes(&[&[3][..], &unknown, &lag, &host].concat()), Ok(expected));
    }

    #[test]
    fn a_known_field_must_be_exactly_one_value() {
        for bytes in [&[1, 6, 1, 1][..], &[1, 6, 3, 1, 5, 0], &[1, 6, 2, 1]] {
            assert!(postcard::from_bytes::<Report>(bytes).is_err(), "{bytes:?}");
        }
    }
}
