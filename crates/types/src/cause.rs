//! Delivery causes: why a message is delivered to a consumer group (guarantee P7).

/// The reason for a delivery (guarantee P7). Every cause other than `First` describes why the message is delivered
/// again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, strum::VariantArray)]
#[repr(u8)]
#[non_exhaustive]
pub enum Cause {
    /// The first delivery of the message to this consumer group.
    First = 0,
    /// The previous lease expired. Counts as an attempt.
    LeaseExpired = 1,
    /// A consumer nacked the message. Counts as an attempt.
    Nacked = 2,
    /// The previous consumer's session expired. Counts as an attempt.
    ConsumerLost = 3,
    /// The message was released. Does not count as an attempt.
    Released = 4,
    /// An operator redrove the dead letter. The attempt count restarts.
    Redriven = 5,
    /// An operator rewound the consumer group. The attempt count restarts.
    Replayed = 6,
}

impl Cause {
    /// All values, in numeric order.
    pub const ALL: &'static [Self] = <Self as strum::VariantArray>::VARIANTS;

    /// The number used on the wire and in files.
    #[must_use]
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Returns the value with this number, if any.
    #[must_use]
    pub const fn from_number(number: u8) -> Option<Self> {
        let index = number as usize;
        if index < Self::ALL.len() { Some(Self::ALL[index]) } else { None }
    }

    /// The name used in text, JSON and metric labels.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::LeaseExpired => "lease_expired",
            Self::Nacked => "nacked",
            Self::ConsumerLost => "consumer_lost",
            Self::Released => "released",
            Self::Redriven => "redriven",
            Self::Replayed => "replayed",
        }
    }

    /// Whether a delivery that ends with this cause counts as an attempt.
    #[must_use]
    pub const fn counts(self) -> bool {
        matches!(self, Self::LeaseExpired | Self::Nacked | Self::ConsumerLost)
    }
}

impl std::fmt::Display for Cause {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.pad(self.word())
    }
}

#[cfg(test)]
mod tests {
    use super::Cause;

    #[test]
    fn numbers_and_values_name_each_other() {
        for cause in Cause::ALL {
            assert_eq!(Cause::from_number(cause.number()), Some(*cause));
        }
        assert_eq!(Cause::from_number(7), None);
    }

    #[test]
    fn only_expiry_nack_and_loss_count_an_attempt() {
        let counting: Vec<&str> = Cause::ALL.iter().filter(|cause| cause.counts()).map(|cause| cause.word()).collect();
        assert_eq!(counting, ["lease_expired", "nacked", "consumer_lost"]);
    }
}
