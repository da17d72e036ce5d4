//! The properties of a content header: 16 flags, and a value for each flag that is set.

use std::borrow::Cow;

use bytes::BufMut;

use super::MessageError;
use super::table::{Reader, Table, Writer, put_long, put_short};

/// The validated properties of a message.
#[derive(Clone, Copy, Debug)]
pub struct Properties<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) fields: Fields<'a>,
}

/// The value of each property, without its length.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Fields<'a>([Option<&'a [u8]>; COUNT]);

/// The index of a property in the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Property(usize);

impl Property {
    pub(super) const HEADERS: Self = Self(2);
    pub(super) const DELIVERY_MODE: Self = Self(3);
    pub(super) const PRIORITY: Self = Self(4);
    pub(super) const REPLY_TO: Self = Self(6);
    pub(super) const EXPIRATION: Self = Self(7);
    const TIMESTAMP: Self = Self(9);
    const USER_ID: Self = Self(11);

    /// The properties that other protocols see as headers.
    pub(super) const SHARED: [(Self, &str); 5] = [
        (Self(0), "content-type"),
        (Self(1), "content-encoding"),
        (Self(5), "correlation-id"),
        (Self::REPLY_TO, "reply-to"),
        (Self(8), "message-id"),
    ];

    fn all() -> impl Iterator<Item = Self> {
        (0..COUNT).map(Self)
    }

    const fn flag(self) -> u16 {
        0x8000 >> self.0
    }
}

impl<'a> Properties<'a> {
    /// Reads a content header from its property flags on. Strings may hold any bytes.
    ///
    /// # Errors
    /// [`MessageError::Malformed`], unless the bytes are exactly one list of properties.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, MessageError> {
        const TRUNCATED: MessageError = MessageError::Malformed("a property is truncated");

        let mut reader = Reader(bytes);
        let flags = u16::from_be_bytes(reader.fixed().ok_or(TRUNCATED)?);
        if flags & (u16::MAX >> COUNT) != 0 {
            return Err(MessageError::Malformed("an unknown property flag is set"));
        }

        let mut fields = Fields::default();
        for property in Property::all().filter(|property| flags & property.flag() != 0) {
            let value = match property {
                Property::HEADERS => reader.long(),
                Property::DELIVERY_MODE | Property::PRIORITY => reader.take(1),
                Property::TIMESTAMP => reader.take(8),
                _ => reader.short(),
            };
            fields.set(property, value.ok_or(TRUNCATED)?);
        }
        if !reader.0.is_empty() {
            return Err(MessageError::Malformed("bytes follow the last property"));
        }

        fields.headers().check()?;
        Ok(Self { bytes, fields })
    }

    /// The priority; 0 if there is none.
    #[must_use]
    pub fn priority(&self) -> u8 {
        self.fields.get(Property::PRIORITY).map_or(0, |value| value[0])
    }

    /// The user that the publisher claims to be.
    #[must_use]
    pub const fn user_id(&self) -> Option<&'a [u8]> {
        self.fields.get(Property::USER_ID)
    }

    /// The queue for a reply.
    #[must_use]
    pub const fn reply_to(&self) -> Option<&'a [u8]> {
        self.fields.get(Property::REPLY_TO)
    }

    /// The encoded properties of a `basic.return`, which has no `BCC`.
    #[must_use]
    pub fn returned(&self) -> Cow<'a, [u8]> {
        if self.fields.headers().get(BCC).is_none() {
            return self.bytes.into();
        }
        self.fields.encode(&[BCC], &Writer::default()).into()
    }
}

impl<'a> Fields<'a> {
    pub(super) const fn get(&self, property: Property) -> Option<&'a [u8]> {
        self.0[property.0]
    }

    pub(super) const fn set(&mut self, property: Property, value: &'a [u8]) {
        self.0[property.0] = Some(value);
    }

    pub(super) const fn take(&mut self, property: Property) -> Option<&'a [u8]> {
        self.0[property.0].take()
    }

    pub(super) fn headers(&self) -> Table<'a> {
        Table(self.get(Property::HEADERS).unwrap_or_default())
    }

    /// Encodes the properties with other headers. An added header replaces those of its name, and the rest keep their bytes.
    pub(super) fn encode(&self, removed: &[&str], added: &Writer) -> Vec<u8> {
        let mut headers = Vec::with_capacity(self.headers().0.len() + added.0.len());
        for entry in self.headers().entries() {
            let is_removed = removed.iter().any(|name| name.as_bytes() == entry.name);
            if !is_removed && Table(&added.0).entries().all(|new| new.name != entry.name) {
                headers.put_slice(entry.bytes);
            }
        }
        headers.put_slice(&added.0);

        let mut fields = *self;
        if fields.get(Property::HEADERS).is_some() || !headers.is_empty() {
            fields.set(Property::HEADERS, &headers);
        }

        let present = || Property::all().filter_map(|property| Some((property, fields.get(property)?)));
        let mut out = Vec::new();
        out.put_u16(present().map(|(property, _)| property.flag()).sum());
        for (property, value) in present() {
            match property {
                Property::HEADERS => put_long(&mut out, value),
                Property::DELIVERY_MODE | Property::PRIORITY | Property::TIMESTAMP => out.put_slice(value),
                _ => put_short(&mut out, value),
            }
        }
        out
    }
}

/// The header with further routing keys.
pub(super) const CC: &str = "CC";
/// The header with further routing keys that no consumer sees.
pub(super) const BCC: &str = "BCC";
/// The number of properties in the class `basic`.
const COUNT: usize = 14;
