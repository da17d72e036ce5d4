//! Serializes the enums of other crates by their stable numbers, for `#[serde(with = "numbered")]`.

use mortarmq_types::Cause;
use mortarmq_wire::{ErrorCode, Outcome};
use serde::{Deserialize as _, Deserializer, Serializer};

/// An enum whose variants have numbers that never change.
pub(crate) trait Numbered: Copy {
    fn to_u16(self) -> u16;
    fn from_u16(number: u16) -> Option<Self>;
}

macro_rules! numbered {
    ($($name:ty),+) => {$(
        impl Numbered for $name {
            fn to_u16(self) -> u16 {
                self.number().into()
            }

            fn from_u16(number: u16) -> Option<Self> {
                Self::from_number(number.try_into().ok()?)
            }
        }
    )+};
}

numbered!(Cause, ErrorCode, Outcome);

pub(crate) fn serialize<S: Serializer>(value: &impl Numbered, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u16(value.to_u16())
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: Numbered>(deserializer: D) -> Result<T, D::Error> {
    let number = u16::deserialize(deserializer)?;
    T::from_u16(number).ok_or_else(|| serde::de::Error::custom(format!("unknown number {number}")))
}
