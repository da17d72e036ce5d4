//! Subcodes: the causes within one error code that a client of the HTTP API treats differently.
//!
//! A new code would not serve, because a client that does not know a code stops retrying, and a peer cannot decode it. Both ignore
//! an unknown subcode.

/// The exact cause of an error whose [code](crate::ErrorCode) has several.
///
/// # Source
/// This list is the source of the subcodes in docs/reference/errors.md: each one-line comment is the meaning shown there.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, strum::EnumMessage, strum::EnumString, strum::IntoStaticStr, strum::VariantArray,
)]
#[strum(serialize_all = "SCREAMING_SNAKE_CASE")]
pub enum Subcode {
    /// no more delayed messages fit; messages without a delay may still be stored
    DelayLimit,
    /// the request alone exceeds max_ready_bytes, so even an empty queue would refuse it
    ExceedsMaxReadyBytes,
    /// the job's topic has several groups, and the request names none
    GroupRequired,
    /// the message exists, but the group starts after it
    GroupStartsLater,
    /// the topic or its app has no room for the schedule, until some are deleted
    ScheduleLimit,
    /// the schema is valid, but is not known to accept everything that the current version does
    SchemaIncompatible,
    /// the request used plain HTTP on a listener that requires TLS
    TlsRequired,
    /// the request ties topics of different shards, which the broker has yet to move into one
    TopicsMoving,
}

impl Subcode {
    /// The name used in JSON and between nodes.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Returns the subcode with this name, if this version knows it.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        name.parse().ok()
    }
}
