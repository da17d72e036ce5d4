//! Delivery causes and drop reasons: why a message is delivered to a consumer group, or dropped from it (guarantees P4
//! and P7).

/// Declares an enum whose variants have a stable number and a stable name.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $number:literal, $word:literal;)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum $name {
            $($(#[$variant_doc])* $variant = $number,)+
        }

        impl $name {
            /// All values, in numeric order.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// The number used on the wire and in files.
            #[must_use]
            pub const fn number(self) -> u8 {
                self as u8
            }

            /// Returns the value with this number, if any.
            #[must_use]
            pub const fn from_number(number: u8) -> Option<Self> {
                match number {
                    $($number => Some(Self::$variant),)+
                    _ => None,
                }
            }

            /// The name used in text, JSON and metric labels.
            #[must_use]
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)+
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter.pad(self.word())
            }
        }
    };
}

words! {
    /// The reason for a delivery (guarantee P7). Every cause other than `First` describes why the message is delivered
    /// again.
    Cause {
        /// The first delivery of the message to this consumer group.
        First = 0, "first";
        /// The previous lease expired. Counts as an attempt.
        LeaseExpired = 1, "lease_expired";
        /// A consumer nacked the message. Counts as an attempt.
        Nacked = 2, "nacked";
        /// The previous consumer's session expired. Counts as an attempt.
        ConsumerLost = 3, "consumer_lost";
        /// The message was released. Does not count as an attempt.
        Released = 4, "released";
        /// An operator redrove the dead letter. The attempt count restarts.
        Redriven = 5, "redriven";
        /// An operator rewound the consumer group. The attempt count restarts.
        Replayed = 6, "replayed";
    }
}

impl Cause {
    /// Whether a delivery that ends with this cause counts as an attempt.
    #[must_use]
    pub const fn counts(self) -> bool {
        matches!(self, Self::LeaseExpired | Self::Nacked | Self::ConsumerLost)
    }
}

words! {
    /// Why a message was removed from a consumer group without being acked or dead-lettered (guarantee P4).
    ///
    /// This list is fixed, because applications may match it exhaustively. A broker can also report later reasons by name.
    DropReason {
        /// The topic's retention limit removed the message.
        Retention = 0, "retention";
        /// The message's TTL expired.
        Ttl = 1, "ttl";
        /// An operator purged the group.
        Purge = 2, "purge";
        /// An operator moved the group past the message.
        Seek = 3, "seek";
        /// The group was deleted.
        GroupDeleted = 4, "group_deleted";
        /// The topic was deleted.
        TopicDeleted = 5, "topic_deleted";
        /// The dead letter was redriven, which removes it from the dead-letter topic's group.
        Redriven = 6, "redriven";
    }
}

#[cfg(test)]
mod tests {
    use super::{Cause, DropReason};

    #[test]
    fn numbers_and_values_name_each_other() {
        for cause in Cause::ALL {
            assert_eq!(Cause::from_number(cause.number()), Some(*cause));
        }
        for reason in DropReason::ALL {
            assert_eq!(DropReason::from_number(reason.number()), Some(*reason));
        }
        assert_eq!(Cause::from_number(7), None);
    }

    #[test]
    fn only_expiry_nack_and_loss_count_an_attempt() {
        let counting: Vec<&str> = Cause::ALL.iter().filter(|cause| cause.counts()).map(|cause| cause.word()).collect();
        assert_eq!(counting, ["lease_expired", "nacked", "consumer_lost"]);
    }
}
