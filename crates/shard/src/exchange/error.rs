//! The reasons to reject a route or a change to an exchange.

/// The rule of exchanges that a command breaks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExchangeError {
    /// No exchange has the name.
    #[error("exchange {name:?} does not exist; create it: mortarmq exchanges create NAME --type TYPE")]
    Unknown { name: String },
    /// The exchange exists with different settings.
    #[error("the exchange already exists with different settings: {}; repeat them, or delete it", differences.join("; "))]
    Mismatch {
        /// The settings that differ.
        differences: Vec<String>,
    },
    /// The exchange was to be deleted only if it had no bindings.
    #[error("the exchange is in use; remove its bindings first")]
    InUse,
    /// The exchange has another owner than the command names.
    #[error("only the exchange's owner or an admin may do this; nothing was changed")]
    NotOwner,
    /// A client published to an internal exchange.
    #[error("the exchange is internal; publish to an exchange that has a binding to it")]
    Internal,
    /// A text or a list exceeds its limit.
    #[error("the limit is {limit} {what}, found {found}")]
    TooLong {
        /// The unit of the limit.
        what: &'static str,
        /// The actual length.
        found: usize,
        limit: usize,
    },
    /// An option could have no effect.
    #[error("{0}")]
    Invalid(&'static str),
    /// A binding would make every publish take too long.
    #[error(
        "matching one message could then take more than {limit} steps; remove bindings that compare headers or have words \
         after a `#`, or use another exchange"
    )]
    TooCostly { limit: u64 },
    /// Routing would take more work than one command may.
    #[error(
        "routing would take more than {limit} {what}; nothing was stored: send less at once, or use fewer bindings"
    )]
    TooLarge {
        /// The unit of the limit.
        what: &'static str,
        limit: u64,
    },
}

pub(crate) fn check_length(found: usize, limit: usize, what: &'static str) -> Result<(), ExchangeError> {
    if found > limit { Err(ExchangeError::TooLong { what, found, limit }) } else { Ok(()) }
}
