//! The encoding of a command's fields. A struct lists its fields once, in `fields!`, and an enum its variants, in `variants!`.
//!
//! | type | encoding |
//! |---|---|
//! | an integer or its newtype | big-endian |
//! | `bool` | a u8, 0 or 1 |
//! | `String` | a u16 length, then UTF-8 |
//! | `Bytes` | a u32 length, then the bytes |
//! | `Option` | a `bool`, then the value if there is one |
//! | `Vec` | a u16 count of at most [`ITEMS_MAX`], then the items |
//! | `BTreeMap` | a u16 count, then each key and value |
//!
//! A field that is stored differently names an [`Encoding`] in its list, as in `rate as ZeroIsNone`.

mod macros;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use mortarmq_types::{
    CommitIndex, DeliveryId, Epoch, GroupId, KeyHash, MemberId, MoveId, Partition, Seq, TopicIncarnation, TopicTime,
    WallTime,
};

use super::ITEMS_MAX;
use super::codec::{CommandError, Fields, put_text};
use crate::job_ids::IdKey;

pub(super) use macros::{discriminant, encoding, fields, message_pack, variants};

/// A value that a command can hold.
pub(super) trait Field: Sized {
    /// Appends the value.
    fn write(&self, out: &mut BytesMut);

    /// Reads and validates a value. `name` identifies the field in an error.
    fn read(fields: &mut Fields, name: &'static str) -> Result<Self, CommandError>;
}

/// A way to store a `T`, with the methods of [`Field`].
pub(super) trait Encoding<T> {
    fn write(value: &T, out: &mut BytesMut);

    fn read(fields: &mut Fields, name: &'static str) -> Result<T, CommandError>;
}

/// Stores a value as its [`Field`] implementation does. This is the default in a field list.
pub(super) struct Plain;

/// Stores `None` as 0 or as empty text, without a flag.
pub(super) struct ZeroIsNone;

/// Stores a list or map without the items beyond its limit, so that one of any length can be encoded.
pub(super) struct Truncated;

/// Stores nothing. The field decodes as its default.
pub(super) struct Omitted;

impl<T: Field> Encoding<T> for Plain {
    fn write(value: &T, out: &mut BytesMut) {
        value.write(out);
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<T, CommandError> {
        fields.read(name)
    }
}

impl<T: Field + Default + PartialEq> Encoding<Option<T>> for ZeroIsNone {
    fn write(value: &Option<T>, out: &mut BytesMut) {
        value.as_ref().unwrap_or(&T::default()).write(out);
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<Option<T>, CommandError> {
        Ok(Some(fields.read(name)?).filter(|value| *value != T::default()))
    }
}

impl<T: Field> Encoding<Vec<T>> for Truncated {
    fn write(items: &Vec<T>, out: &mut BytesMut) {
        write_list(out, &items[..items.len().min(ITEMS_MAX)]);
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<Vec<T>, CommandError> {
        fields.read(name)
    }
}

impl<V: Field> Encoding<BTreeMap<String, V>> for Truncated {
    fn write(map: &BTreeMap<String, V>, out: &mut BytesMut) {
        write_map(out, map.iter().take(u16::MAX.into()));
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<BTreeMap<String, V>, CommandError> {
        fields.read(name)
    }
}

impl<T: Default> Encoding<T> for Omitted {
    fn write(_: &T, _: &mut BytesMut) {}

    fn read(_: &mut Fields, _: &'static str) -> Result<T, CommandError> {
        Ok(T::default())
    }
}

macro_rules! integers {
    ($($integer:ident),+) => {$(
        impl Field for $integer {
            fn write(&self, out: &mut BytesMut) {
                out.put_slice(&self.to_be_bytes());
            }

            fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
                fields.$integer()
            }
        }
    )+};
}

macro_rules! newtypes {
    ($($newtype:ident),+) => {$(
        impl Field for $newtype {
            fn write(&self, out: &mut BytesMut) {
                self.get().write(out);
            }

            fn read(fields: &mut Fields, name: &'static str) -> Result<Self, CommandError> {
                fields.read(name).map(Self::new)
            }
        }
    )+};
}

integers!(u16, u32, u64);
newtypes!(
    CommitIndex,
    DeliveryId,
    Epoch,
    KeyHash,
    MemberId,
    MoveId,
    Partition,
    GroupId,
    Seq,
    TopicIncarnation,
    TopicTime,
    WallTime
);

impl Field for bool {
    fn write(&self, out: &mut BytesMut) {
        out.put_u8((*self).into());
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<Self, CommandError> {
        fields.flag(name)
    }
}

impl Field for IdKey {
    fn write(&self, out: &mut BytesMut) {
        self.0.write(out);
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<Self, CommandError> {
        Field::read(fields, name).map(Self)
    }
}

impl Field for [u8; 16] {
    fn write(&self, out: &mut BytesMut) {
        out.put_slice(self);
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        fields.u128().map(u128::to_be_bytes)
    }
}

impl Field for String {
    fn write(&self, out: &mut BytesMut) {
        put_text(out, self);
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        fields.text()
    }
}

impl Field for Arc<str> {
    fn write(&self, out: &mut BytesMut) {
        put_text(out, self);
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        fields.text().map(Self::from)
    }
}

impl Field for Bytes {
    fn write(&self, out: &mut BytesMut) {
        out.put_u32(u32::try_from(self.len()).expect("a field is bounded by the request that it came in"));
        out.put_slice(self);
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        fields.long_bytes()
    }
}

impl<T: Field> Field for Box<T> {
    fn write(&self, out: &mut BytesMut) {
        T::write(self, out);
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<Self, CommandError> {
        fields.read(name).map(Self::new)
    }
}

impl<T: Field> Field for Option<T> {
    fn write(&self, out: &mut BytesMut) {
        self.is_some().write(out);
        if let Some(value) = self {
            value.write(out);
        }
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<Self, CommandError> {
        if fields.flag(name)? { fields.read(name).map(Some) } else { Ok(None) }
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn write(&self, out: &mut BytesMut) {
        self.0.write(out);
        self.1.write(out);
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<Self, CommandError> {
        Ok((fields.read(name)?, fields.read(name)?))
    }
}

impl<T: Field> Field for Vec<T> {
    fn write(&self, out: &mut BytesMut) {
        write_list(out, self);
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<Self, CommandError> {
        (0..fields.count(name, ITEMS_MAX)?).map(|_| fields.read(name)).collect()
    }
}

impl<V: Field> Field for BTreeMap<String, V> {
    fn write(&self, out: &mut BytesMut) {
        write_map(out, self.iter());
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<Self, CommandError> {
        (0..fields.u16()?).map(|_| fields.read::<(String, V)>(name)).collect()
    }
}

fields!(Range<Seq> { start, end });

fn write_list(out: &mut BytesMut, items: &[impl Field]) {
    out.put_u16(u16::try_from(items.len()).expect("a list has at most ITEMS_MAX items"));
    for item in items {
        item.write(out);
    }
}

fn write_map<'a, V: Field + 'a>(out: &mut BytesMut, pairs: impl ExactSizeIterator<Item = (&'a String, &'a V)>) {
    out.put_u16(u16::try_from(pairs.len()).expect("the proposer checked the map's size"));
    for (key, value) in pairs {
        key.write(out);
        value.write(out);
    }
}
