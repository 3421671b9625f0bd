//! Detects a `Some(None)` in a value. CBOR stores it as `None`, so a member that has decoded the value would differ
//! from one that still has the original.

use serde::{
    Serialize, Serializer,
    de::value::Error,
    ser::{self, Error as _},
};

/// Fails if `value` contains a `Some(None)`.
pub(crate) fn reject(value: &impl Serialize) -> Result<(), Error> {
    value.serialize(OUTSIDE)
}

/// A serializer that visits a value and writes nothing.
#[derive(Clone, Copy)]
struct NestedOptionVisitor {
    is_in_some: bool,
}

/// The visitor for a value that is not directly inside a `Some`.
const OUTSIDE: NestedOptionVisitor = NestedOptionVisitor { is_in_some: false };

macro_rules! accept {
    ($result:ty = $value:expr; $($method:ident($($type:ty),*))*) => {
        $(fn $method(self, $(_: $type),*) -> Result<$result, Error> {
            Ok($value)
        })*
    };
}

/// Implements serde's traits for compound values. Each row has a trait and its methods, with the type of the parameter
/// that precedes the value.
macro_rules! containers {
    ($($trait:ident $($method:ident($($type:ty)?))*;)*) => {
        $(impl ser::$trait for NestedOptionVisitor {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $type,)? value: &T) -> Result<(), Error> {
                value.serialize(OUTSIDE)
            })*

            accept!(() = (); end());
        })*
    };
}

type Name = &'static str;

containers! {
    SerializeSeq serialize_element();
    SerializeTuple serialize_element();
    SerializeTupleStruct serialize_field();
    SerializeTupleVariant serialize_field();
    SerializeMap serialize_key() serialize_value();
    SerializeStruct serialize_field(Name);
    SerializeStructVariant serialize_field(Name);
}

impl Serializer for NestedOptionVisitor {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    accept! { () = ();
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_f32(f32) serialize_f64(f64) serialize_bool(bool) serialize_char(char) serialize_str(&str)
        serialize_bytes(&[u8]) serialize_unit() serialize_unit_struct(Name) serialize_unit_variant(Name, u32, Name)
    }

    accept! { Self = OUTSIDE;
        serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
        serialize_tuple_struct(Name, usize) serialize_tuple_variant(Name, u32, Name, usize)
        serialize_struct(Name, usize) serialize_struct_variant(Name, u32, Name, usize)
    }

    fn serialize_none(self) -> Result<(), Error> {
        if self.is_in_some { Err(Error::custom("`Some(None)` would be read as `None`; use an enum")) } else { Ok(()) }
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(Self { is_in_some: true })
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        _: Name,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(OUTSIDE)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}
