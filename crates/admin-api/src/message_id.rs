//! The id of a job, which is also the `MessageId` of the SQS API. It is shaped as a UUID but holds the message's location, so it needs no index.

use std::fmt;

use serde::{Serialize, Serializer};

/// A message's location in the form `cccccccc-iiii-8iii-8ppp-ssssssssssss`: cluster, topic incarnation, partition and sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageId {
    /// The first 32 bits of the cluster's id.
    cluster: u32,
    /// The low 28 bits of the topic's incarnation.
    incarnation: u64,
    /// The partition; 12 bits.
    pub partition: u16,
    /// The sequence; 48 bits.
    pub sequence: u64,
}

impl MessageId {
    /// The id of the message at this location.
    #[must_use]
    pub const fn new(cluster_id: [u8; 16], incarnation: u64, partition: u16, sequence: u64) -> Self {
        Self {
            cluster: u32::from_be_bytes([cluster_id[0], cluster_id[1], cluster_id[2], cluster_id[3]]),
            incarnation: incarnation & INCARNATION_MASK,
            partition: partition & 0xfff,
            sequence: sequence & 0xffff_ffff_ffff,
        }
    }

    /// Parses an id; `None` if MortarMQ cannot have issued it.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let [cluster, high, low, partition, sequence] = text.splitn(5, '-').collect::<Vec<_>>()[..] else {
            return None;
        };
        let number = |digits, width| u64::from_str_radix(digits, 16).ok().filter(|_| str::len(digits) == width);
        let id = Self {
            cluster: number(cluster, 8)?.try_into().ok()?,
            incarnation: number(high, 4)? << 12 | number(low.strip_prefix('8')?, 3)?,
            partition: number(partition.strip_prefix('8')?, 3)?.try_into().ok()?,
            sequence: number(sequence, 12)?,
        };
        (id.sequence > 0 && !text.contains('+')).then_some(id)
    }

    /// The id as text.
    #[must_use]
    pub fn text(self) -> UuidText {
        let high = u64::from(self.cluster) << 32 | (self.incarnation >> 12) << 16 | 0x8000 | self.incarnation & 0xfff;
        let low = u64::from(0x8000 | self.partition) << 48 | self.sequence;
        UuidText::new(u128::from(high) << 64 | u128::from(low))
    }

    /// Whether the message belongs to the topic with this incarnation.
    #[must_use]
    pub const fn is_in_topic(self, incarnation: u64) -> bool {
        incarnation & INCARNATION_MASK == self.incarnation
    }

    /// The part of the topic's incarnation that the id holds.
    #[must_use]
    pub const fn topic(self) -> u64 {
        self.incarnation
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

const INCARNATION_MASK: u64 = (1 << 28) - 1;

#[cfg(test)]
mod tests {
    use super::MessageId;

    #[test]
    fn an_id_is_a_uuid_that_holds_the_location() {
        let (id, text) = (MessageId::new([0xab; 16], 0x123_4567, 1023, 41), "abababab-1234-8567-83ff-000000000029");
        assert_eq!((id.to_string().as_str(), MessageId::parse(text)), (text, Some(id)));
        for bad in
            ["orders", "abababab-1234-4567-83ff-000000000029", "abababab-1234-8567-83ff-000000000000", &text[1..]]
        {
            assert_eq!(MessageId::parse(bad), None, "{bad}");
        }
    }
}
