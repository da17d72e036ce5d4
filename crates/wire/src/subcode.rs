//! Subcodes: the causes within one error code that a client of the HTTP API treats differently.
//!
//! A new code would not serve, because a client that does not know a code stops retrying, and a peer cannot decode it. Both ignore
//! an unknown subcode.

/// Declares every subcode with its name and meaning.
macro_rules! subcodes {
    ($($variant:ident $name:ident: $meaning:literal;)+) => {
        /// The exact cause of an error whose [code](crate::ErrorCode) has several.
        ///
        /// # Source
        /// This list is the source of the subcodes in docs/reference/errors.md.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Subcode {
            $(#[doc = concat!("`", stringify!($name), "`: ", $meaning, ".")] $variant,)+
        }

        impl Subcode {
            /// All subcodes.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// The name used in JSON and between nodes.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => stringify!($name),)+
                }
            }

            /// A short description of the cause.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self {
                    $(Self::$variant => $meaning,)+
                }
            }
        }
    };
}

subcodes! {
    DelayLimit DELAY_LIMIT:
        "no more delayed messages fit; messages without a delay may still be stored";
    ExceedsMaxReadyBytes EXCEEDS_MAX_READY_BYTES:
        "the request alone exceeds max_ready_bytes, so even an empty queue would refuse it";
    GroupRequired GROUP_REQUIRED:
        "the job's topic has several groups, and the request names none";
    GroupStartsLater GROUP_STARTS_LATER:
        "the message exists, but the group starts after it";
    InvalidSchedule INVALID_SCHEDULE:
        "a schedule's timing or message is invalid";
    SchemaIncompatible SCHEMA_INCOMPATIBLE:
        "the schema is valid, but is not known to accept everything that the current version does";
    TlsRequired TLS_REQUIRED:
        "the request used plain HTTP on a listener that requires TLS";
}

impl Subcode {
    /// Returns the subcode with this name, if this version knows it.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|subcode| subcode.name() == name)
    }
}
