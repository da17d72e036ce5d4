//! The text of a job's id, which is also the `MessageId` of the SQS API. Only the cluster can tell which job it names.

use std::fmt;

use serde::{Serialize, Serializer};

/// A UUID of version 8.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageId(pub u128);

impl MessageId {
    /// Parses an id; `None` if MortarMQ cannot have issued it.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let id = Self(u128::from_str_radix(&text.get(..36)?.replace('-', ""), 16).ok()?);
        let has_shape = matches!((id.0 >> 76 & 0xf, id.0 >> 60 & 0xf), (8, 8 | 9));
        (has_shape && id.text().as_str().eq_ignore_ascii_case(text)).then_some(id)
    }

    /// The id as text.
    #[must_use]
    pub fn text(self) -> UuidText {
        UuidText::new(self.0)
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.text().as_str())
    }
}

impl Serialize for MessageId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.text().as_str())
    }
}

/// The text of a UUID, on the stack. Every response to a publish has one, and `format!` would cost more than storing the message.
#[derive(Clone, Copy, Debug)]
pub struct UuidText([u8; 36]);

impl UuidText {
    /// The text of these 128 bits, in lower case.
    #[must_use]
    pub fn new(bits: u128) -> Self {
        const PLACES: [usize; 16] = [0, 2, 4, 6, 9, 11, 14, 16, 19, 21, 24, 26, 28, 30, 32, 34];
        const DIGITS: &[u8; 16] = b"0123456789abcdef";

        let mut text = [b'-'; 36];
        for (byte, place) in bits.to_be_bytes().into_iter().zip(PLACES) {
            (text[place], text[place + 1]) = (DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 0xf)]);
        }
        Self(text)
    }

    /// The text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).expect("digits and hyphens are ASCII")
    }
}

#[cfg(test)]
mod tests {
    use super::MessageId;

    #[test]
    fn an_id_is_a_uuid_of_version_8() {
        let (id, text) = (MessageId(0x0bab_abab_1234_8567_93ff_0000_0000_0029), "0bababab-1234-8567-93ff-000000000029");
        assert_eq!(id.to_string(), text);
        assert_eq!([MessageId::parse(text), MessageId::parse(&text.to_uppercase())], [Some(id); 2]);

        let changed = [("-8", "-4"), ("-9", "-a"), ("0b", "+b"), ("0b", "b"), ("b-1", "-b1"), ("29", "290")];
        for bad in changed.map(|(old, new)| text.replace(old, new)) {
            assert_eq!(MessageId::parse(&bad), None, "{bad}");
        }
    }
}
