//! Finds a field that `skip_serializing_if` leaves out of a value. serde tells only the serializer about such a field,
//! and postcard's serializer ignores it. So this module has a serializer that writes nothing, and only takes note.

use std::fmt::Error;

use serde::ser::{self, Serialize, Serializer};

pub(super) struct SkippedField {
    pub name: &'static str,
    /// Whether no bytes follow the place of the field.
    pub is_last: bool,
}

/// Returns the first field that `value` leaves out.
pub(super) fn find_skipped_field(value: &impl Serialize) -> Option<SkippedField> {
    let mut search = Search(None);
    // Only the value's own `Serialize` can fail, which the real serializer reports.
    value.serialize(&mut search).ok()?;
    search.0
}

struct Search(Option<SkippedField>);

impl Search {
    /// Notes that postcard writes at least one byte here.
    fn note_bytes(&mut self) -> &mut Self {
        if let Some(skipped) = &mut self.0 {
            skipped.is_last = false;
        }
        self
    }
}

macro_rules! values_without_parts {
    ($($method:ident($($argument:ty),*))*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<(), Error> {
            self.note_bytes();
            Ok(())
        }
    )*};
}

impl Serializer for &mut Search {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    values_without_parts! {
        serialize_bool(bool) serialize_char(char) serialize_f32(f32) serialize_f64(f64)
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_str(&str) serialize_bytes(&[u8]) serialize_none()
        serialize_unit_variant(&'static str, u32, &'static str)
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_unit(self) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self.note_bytes())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self.note_bytes())
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Error> {
        Ok(self.note_bytes())
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, Error> {
        Ok(self.note_bytes())
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Self, Error> {
        Ok(self.note_bytes())
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Self, Error> {
        Ok(self.note_bytes())
    }
}

macro_rules! unnamed_parts {
    ($($kind:ident: $($method:ident)+;)*) => {$(
        impl ser::$kind for &mut Search {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, part: &T) -> Result<(), Error> {
                part.serialize(&mut **self)
            })+

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    )*};
}

unnamed_parts! {
    SerializeSeq: serialize_element;
    SerializeTuple: serialize_element;
    SerializeTupleStruct: serialize_field;
    SerializeTupleVariant: serialize_field;
    SerializeMap: serialize_key serialize_value;
}

macro_rules! named_fields {
    ($($kind:ident)*) => {$(
        impl ser::$kind for &mut Search {
            type Ok = ();
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, _: &'static str, field: &T) -> Result<(), Error> {
                field.serialize(&mut **self)
            }

            fn skip_field(&mut self, name: &'static str) -> Result<(), Error> {
                self.0.get_or_insert(SkippedField { name, is_last: true });
                Ok(())
            }

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    )*};
}

named_fields!(SerializeStruct SerializeStructVariant);
