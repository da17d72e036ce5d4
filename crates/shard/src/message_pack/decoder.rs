//! A serde deserializer for the MessagePack that `rmp_serde` writes. It calls only the visitor method that the requested type needs.

use std::fmt::Display;

use rmp::{Marker, decode as read};
use serde::de::value::BorrowedStrDeserializer;
use serde::de::{DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};

pub use serde::de::value::Error as DecodeError;

/// Decodes the value at the start of `bytes`. A struct may have its fields by position or by name; unknown names are skipped.
///
/// # Errors
/// If the bytes are malformed, lack a required field, or name an unknown variant.
pub fn decode<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, DecodeError> {
    T::deserialize(&mut Decoder { input: bytes, depth: 0 })
}

struct Decoder<'de> {
    input: &'de [u8],
    /// The number of open arrays and maps.
    depth: u32,
}

/// A scalar, or the start of an array or map with its number of entries.
#[derive(Clone, Copy)]
enum Token<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(&'de str),
    Binary(&'de [u8]),
    Array(u32),
    Map(u32),
}

/// The entries of an open array or map.
struct Entries<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    remaining: u32,
}

impl<'de> Decoder<'de> {
    fn peek(&self) -> Option<Marker> {
        self.input.first().copied().map(Marker::from_u8)
    }

    fn token(&mut self) -> Result<Token<'de>, DecodeError> {
        let marker = self.peek().ok_or_else(|| expected("a value"))?;
        let input = &mut self.input;

        match marker {
            Marker::Null => read::read_nil(input).map(|()| Token::Nil).map_err(malformed),
            Marker::True | Marker::False => read::read_bool(input).map(Token::Bool).map_err(malformed),
            Marker::FixPos(_) | Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => {
                read::read_int(input).map(Token::Unsigned).map_err(malformed)
            }
            Marker::FixNeg(_) | Marker::I8 | Marker::I16 | Marker::I32 | Marker::I64 => {
                read::read_int(input).map(Token::Signed).map_err(malformed)
            }
            Marker::F32 => read::read_f32(input).map(|number| Token::Float(number.into())).map_err(malformed),
            Marker::F64 => read::read_f64(input).map(Token::Float).map_err(malformed),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                let length = read::read_str_len(input).map_err(malformed)?;
                str::from_utf8(self.take(length)?).map(Token::Text).map_err(malformed)
            }
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => {
                let length = read::read_bin_len(input).map_err(malformed)?;
                self.take(length).map(Token::Binary)
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                read::read_array_len(input).map(Token::Array).map_err(malformed)
            }
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
                read::read_map_len(input).map(Token::Map).map_err(malformed)
            }
            _ => Err(expected("a type other than an extension")),
        }
    }

    fn take(&mut self, length: u32) -> Result<&'de [u8], DecodeError> {
        self.input.split_off(..length as usize).ok_or_else(|| expected("more bytes"))
    }

    fn text(&mut self) -> Result<&'de str, DecodeError> {
        if let Token::Text(text) = self.token()? { Ok(text) } else { Err(expected("a name")) }
    }

    fn open(&mut self, remaining: u32) -> Result<Entries<'_, 'de>, DecodeError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(DecodeError::custom(format_args!("more than {DEPTH_MAX} levels of nesting")));
        }
        Ok(Entries { decoder: self, remaining })
    }

    fn array<V: Visitor<'de>>(&mut self, count: u32, visitor: V) -> Result<V::Value, DecodeError> {
        let mut entries = self.open(count)?;
        let value = visitor.visit_seq(&mut entries)?;
        entries.close().map(|()| value)
    }

    fn map<V: Visitor<'de>>(&mut self, count: u32, visitor: V) -> Result<V::Value, DecodeError> {
        let mut entries = self.open(count)?;
        let value = visitor.visit_map(&mut entries)?;
        entries.close().map(|()| value)
    }
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = DecodeError;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.token()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(number) => visitor.visit_u64(number),
            Token::Signed(number) => visitor.visit_i64(number),
            Token::Float(number) => visitor.visit_f64(number),
            Token::Text(text) => visitor.visit_borrowed_str(text),
            Token::Binary(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::Array(count) => self.array(count, visitor),
            Token::Map(count) => self.map(count, visitor),
        }
    }

    // Each of these has one visitor, however many types contain it.
    forward_to_deserialize_any! {
        bool u8 u16 u32 u64 i8 i16 i32 i64 f32 f64 char str string bytes byte_buf unit ignored_any
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_str(self.text()?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        if self.peek() != Some(Marker::Null) {
            return visitor.visit_some(self);
        }

        self.token()?;
        visitor.visit_none()
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let Token::Array(count) = self.token()? else { return Err(expected("an array")) };
        self.array(count, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let Token::Map(count) = self.token()? else { return Err(expected("a map")) };
        self.map(count, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, name: &str, _: &[&str], visitor: V) -> Result<V::Value, DecodeError> {
        match self.token()? {
            Token::Array(count) => self.array(count, visitor),
            Token::Map(count) => self.map(count, visitor),
            _ => Err(expected(name)),
        }
    }

    /// A unit variant is its name. Any other is a map from its name to its contents.
    fn deserialize_enum<V: Visitor<'de>>(self, name: &str, _: &[&str], visitor: V) -> Result<V::Value, DecodeError> {
        let (variant, count) = match self.token()? {
            Token::Text(variant) => (variant, 0),
            Token::Map(1) => (self.text()?, 1),
            _ => return Err(expected(name)),
        };

        let mut contents = self.open(count)?;
        let value = visitor.visit_enum(Variant { name: variant, contents: &mut contents })?;
        contents.close().map(|()| value)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, DecodeError> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, _: usize, visitor: V) -> Result<V::Value, DecodeError> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, name: &str, visitor: V) -> Result<V::Value, DecodeError> {
        if let Token::Array(0) = self.token()? { visitor.visit_unit() } else { Err(expected(name)) }
    }
}

impl<'de> Entries<'_, 'de> {
    /// Counts an entry, and returns the decoder that is at its start; `None` after the last entry.
    fn next_entry(&mut self) -> Option<&mut Decoder<'de>> {
        self.remaining = self.remaining.checked_sub(1)?;
        Some(self.decoder)
    }

    fn close(self) -> Result<(), DecodeError> {
        self.decoder.depth -= 1;
        if self.remaining == 0 { Ok(()) } else { Err(expected("fewer items")) }
    }
}

impl<'de> SeqAccess<'de> for Entries<'_, 'de> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, DecodeError> {
        let Some(decoder) = self.next_entry() else { return Ok(None) };
        seed.deserialize(decoder).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.decoder.input.len().min(self.remaining as usize))
    }
}

impl<'de> MapAccess<'de> for Entries<'_, 'de> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, DecodeError> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, DecodeError> {
        seed.deserialize(&mut *self.decoder)
    }
}

/// An enum whose name has been read. Its contents are one entry, or none for a unit variant.
struct Variant<'b, 'a, 'de> {
    name: &'de str,
    contents: &'b mut Entries<'a, 'de>,
}

impl<'b, 'de> Variant<'b, '_, 'de> {
    fn into_contents(self) -> Result<&'b mut Decoder<'de>, DecodeError> {
        self.contents.next_entry().ok_or_else(|| expected("the contents of a variant"))
    }
}

impl<'de> EnumAccess<'de> for Variant<'_, '_, 'de> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), DecodeError> {
        Ok((seed.deserialize(BorrowedStrDeserializer::<DecodeError>::new(self.name))?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, '_, 'de> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<(), DecodeError> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, DecodeError> {
        seed.deserialize(self.into_contents()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, DecodeError> {
        self.into_contents()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &'static [&'static str], visitor: V) -> Result<V::Value, DecodeError> {
        self.into_contents()?.deserialize_struct("the fields of a variant", &[], visitor)
    }
}

fn expected(what: &str) -> DecodeError {
    DecodeError::custom(format_args!("expected {what}"))
}

fn malformed(error: impl Display) -> DecodeError {
    DecodeError::custom(error)
}

/// Twice the depth to which `serde_json` parses the settings that a call carries.
const DEPTH_MAX: u32 = 256;
