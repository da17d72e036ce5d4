//! The enumerations of the format: fields that take one of a fixed set of values.

use serde::{Deserialize, Serialize, Serializer};

/// Declares an enum whose variants are the string values of a field. A variant may carry a number from another field.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident {
        $($(#[$variant_doc:meta])* $variant:ident $({ #[$field_doc:meta] $field:ident })? = $word:literal;)+
    }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            $($(#[$variant_doc])* $variant $({ #[$field_doc] $field: u64 })?,)+
        }

        impl $name {
            /// All values, in declaration order.
            pub const ALL: &'static [Self] = &[$(Self::$variant $({ $field: 0 })?,)+];

            /// Parses a value from its name in the file; `None` if the name is unknown.
            #[must_use]
            pub fn from_word(word: &str) -> Option<Self> {
                match word {
                    $($word => Some(Self::$variant $({ $field: 0 })?),)+
                    _ => None,
                }
            }

            /// Returns the value's name in the file.
            #[must_use]
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$variant $({ $field: _ })? => $word,)+
                }
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.word())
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
    /// The result of a call, as observed by the client.
    Outcome {
        /// The broker confirmed the operation.
        Ok = "ok";
        /// The broker rejected the operation, and it had no effect.
        Refused = "refused";
        /// The operation may or may not have taken effect: there was no response, or an inconclusive one.
        Unknown = "unknown";
    }
}

words! {
    /// The reason that the broker gives for a delivery.
    Cause {
        /// This is the first delivery of the message to the group.
        First = "first";
        /// The lease of the previous delivery expired.
        LeaseExpired = "lease_expired";
        /// The previous delivery was nacked.
        Nacked = "nacked";
        /// The previous delivery was released or revoked, or an earlier message with the same key that was delivered
        /// together with it returned to the queue.
        Released = "released";
        /// The session of the previous consumer ended.
        ConsumerLost = "consumer_lost";
        /// An operator redrove the message's dead letter.
        Redriven = "redriven";
        /// An operator rewound the group.
        Replayed = "replayed";
    }
}

words! {
    /// The action that a nack requests.
    NackTo {
        /// Retry the message, or dead-letter it if no attempts remain.
        Retry = "retry";
        /// Dead-letter the message.
        Dead = "dead";
        /// Return the message to the queue without counting an attempt.
        Release = "release";
    }
}

words! {
    /// The type of an admin operation or membership change.
    OperateKind {
        /// Dead letters were redriven.
        Redrive = "redrive";
        /// The group was rewound.
        Replay = "replay";
        /// The group's unsettled messages were dropped.
        Purge = "purge";
        /// A consumer left or was closed.
        Leave = "leave";
        /// A consumer lost a partition.
        Revoke = "revoke";
        /// The group's topic was attached to its `source` as a child.
        Attach {
            /// How long after its commit a message is copied; 0 for at once.
            delay_ms
        } = "attach";
        /// The link from the group's `source` ended.
        Detach = "detach";
    }
}

words! {
    /// The ordering guarantee of a consumer group.
    Order {
        /// Messages with the same key are delivered in order.
        Key = "key";
        /// No ordering is checked. Every value other than `key` is parsed as this.
        None = "none";
    }
}

/// The meaning of an ack or an extend under a visibility timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Visibility {
    /// An ack of the message. It succeeds whatever happened since its delivery, and ends any later lease.
    AckMessage,
    /// An ack that may succeed after its lease has ended, but not after a later delivery.
    AckHidden,
    /// An extend that may shorten its lease, or hide the message after the lease has ended. With 0 ms it nacks a live lease.
    Hide,
    /// An extend by a repeated receive. It needs a live lease, and may shorten it.
    Repeat,
}

/// What an `operate` record did instead of its [kind](OperateKind).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OperateAction {
    /// A purge of one message that is not leased. Once it is confirmed, the message is not delivered to the group again.
    Cancel,
    /// A revoke that ends no lease, but changes the due time of one message.
    Reschedule,
    /// A revoke that ends no lease, but pauses the group.
    Pause,
    /// A revoke that ends no lease, but resumes the group.
    Resume,
    /// A revoke that ends no lease, but sets the group's limit on the leases of one key; 0 = none.
    LimitKeys(u32),
    /// A purge that changes nothing. The broker has reported that a later message of the same key superseded this one.
    Superseded,
}

impl OperateAction {
    /// The kind of the records that can have this action.
    #[must_use]
    pub const fn kind(self) -> OperateKind {
        match self {
            Self::Cancel | Self::Superseded => OperateKind::Purge,
            Self::Reschedule | Self::Pause | Self::Resume | Self::LimitKeys(_) => OperateKind::Revoke,
        }
    }

    pub(crate) const fn needs_message(self) -> bool {
        matches!(self, Self::Cancel | Self::Superseded | Self::Reschedule)
    }
}
