//! The errors that close a channel or a connection.

use std::fmt::Display;

use amq_protocol::types::ShortString;
use mortarmq_calls::Failure;
use mortarmq_wire::{ErrorCode, Outcome};

use crate::message::MessageError;

/// The reason in a `channel.close` or `connection.close` from the broker.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Exception {
    /// The reply code.
    pub code: u16,
    /// The name of the code, which clients match on, followed by the cause and the remedy.
    pub text: String,
}

/// Declares a constant and a constructor for each reply code.
macro_rules! reply_codes {
    ($($code:literal $name:ident $constructor:ident: $meaning:literal;)+) => {
        impl Exception {
            $(
                #[doc = $meaning]
                pub const $name: u16 = $code;

                #[doc = concat!("Creates an exception with the code [`Self::", stringify!($name), "`].")]
                pub fn $constructor(cause: impl Display) -> Self {
                    Self { code: $code, text: format!("{} - {cause}", stringify!($name)) }
                }
            )+
        }
    };
}

reply_codes! {
    320 CONNECTION_FORCED connection_forced: "The broker cannot continue, and the client should reconnect.";
    403 ACCESS_REFUSED access_refused: "The client may not do this.";
    404 NOT_FOUND not_found: "The queue or exchange does not exist.";
    405 RESOURCE_LOCKED resource_locked: "The queue is exclusive to another connection.";
    406 PRECONDITION_FAILED precondition_failed: "The request is invalid, or conflicts with the broker's state.";
    501 FRAME_ERROR frame_error: "A frame is malformed or too large.";
    502 SYNTAX_ERROR syntax_error: "A field has an illegal value.";
    503 COMMAND_INVALID command_invalid: "The method is not valid at this point.";
    504 CHANNEL_ERROR channel_error: "The frame names the wrong channel.";
    505 UNEXPECTED_FRAME unexpected_frame: "Content is unexpected or missing.";
    506 RESOURCE_ERROR resource_error: "The broker lacks the resources for the request.";
    530 NOT_ALLOWED not_allowed: "The request breaks a rule of the connection.";
    540 NOT_IMPLEMENTED not_implemented: "The broker does not support the feature.";
    541 INTERNAL_ERROR internal_error: "The broker has failed.";
}

impl Exception {
    /// Whether it closes the whole connection, and not only its channel.
    #[must_use]
    pub const fn closes_connection(&self) -> bool {
        !matches!(self.code, Self::ACCESS_REFUSED..=Self::PRECONDITION_FAILED)
    }

    /// As much of the text as a method can hold.
    #[must_use]
    pub fn reply_text(&self) -> ShortString {
        ShortString::truncated(self.text.as_str())
    }
}

impl From<Failure> for Exception {
    fn from(failure: Failure) -> Self {
        let is_temporary = failure.is_temporary();
        let Failure { code, outcome, message, .. } = failure;

        // P2: a client takes a channel error for a refusal.
        if outcome == Outcome::Unknown {
            return Self::connection_forced(format_args!("unconfirmed requests may have taken effect: {message}"));
        }

        match code {
            ErrorCode::Forbidden | ErrorCode::ConsumerConflict => Self::access_refused(message),
            ErrorCode::UnknownTopic | ErrorCode::UnknownGroup | ErrorCode::UnknownExchange => Self::not_found(message),
            ErrorCode::QueueLocked => Self::resource_locked(message),
            ErrorCode::NotAuthenticated | ErrorCode::AuthFailed | ErrorCode::UnknownMember => {
                Self::connection_forced(message)
            }
            _ if is_temporary => Self::connection_forced(message),
            _ => Self::precondition_failed(message),
        }
    }
}

impl From<MessageError> for Exception {
    fn from(error: MessageError) -> Self {
        match error {
            MessageError::Malformed(_) => Self::frame_error(error),
            MessageError::Invalid(_) => Self::precondition_failed(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p2_unknown_outcome_closes_the_connection() {
        let refused = Failure::new(ErrorCode::UnknownTopic, "no such topic");
        let unknown = Failure { outcome: Outcome::Unknown, ..refused.clone() };

        assert_eq!(Exception::from(refused.clone()).text, "NOT_FOUND - no such topic");
        assert!(!Exception::from(refused).closes_connection());
        assert!(Exception::from(unknown).closes_connection());
    }

    #[test]
    fn temporary_failure_makes_the_client_reconnect() {
        let refusals =
            ErrorCode::ALL.iter().map(|code| Failure { outcome: Outcome::Refused, ..Failure::new(*code, "") });
        for failure in refusals.filter(Failure::is_temporary) {
            assert_eq!(Exception::from(failure.clone()).code, Exception::CONNECTION_FORCED, "{failure:?}");
        }
    }

    #[test]
    fn long_text_is_cut_between_characters() {
        assert_eq!(Exception::not_found("é".repeat(200)).reply_text().len(), 254);
    }
}
