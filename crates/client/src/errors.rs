//! Client error types. They tell the caller whether the request took effect and whether a retry can help.

use std::time::Duration;

use mortarmq_types::{Position, ProducerId, ProducerSeq};
use mortarmq_wire::ops::ErrorAnswer;
use mortarmq_wire::{DecodeError, EncodeError, ErrorCode, Op, Outcome};

/// An error from a client request.
///
/// Use [`outcome`](Self::outcome) to find out whether the request may have taken effect, and
/// [`retry_helps`](Self::retry_helps) to find out whether it can succeed later.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The broker returned an error that is not retryable, or the client gave up retrying.
    #[error(transparent)]
    Server(#[from] Box<ServerError>),
    /// The request violates a protocol limit and was not sent.
    #[error("{0} (nothing was sent)")]
    Invalid(#[from] EncodeError),
    /// The initial connection failed.
    #[error("cannot connect to {servers}: {reason}; check the address and that the broker is running")]
    #[non_exhaustive]
    Unreachable {
        /// The addresses that were tried.
        servers: String,
        /// Why the last attempt failed.
        reason: String,
        /// `HTTP` or `AMQP`, if the last attempt reached a server of that protocol.
        other_protocol: Option<&'static str>,
    },
    /// TLS setup failed: the CAs cannot be loaded, the broker's certificate is not trusted, or only one side uses TLS.
    #[error("{reason} (nothing was sent); {remedy}")]
    Tls {
        /// The cause of the failure.
        reason: String,
        /// A suggested fix.
        remedy: &'static str,
    },
    /// The connection was lost, and reconnecting failed until [`give_up_after`](crate::ReconnectOptions::give_up_after)
    /// expired.
    #[error("gave up reconnecting after {waited:?}: {reason} ({}); {}", told(*outcome), repeat_hint(*outcome))]
    GaveUp {
        /// The time spent reconnecting.
        waited: Duration,
        /// Why the last attempt failed.
        reason: String,
        /// Whether the request may have taken effect.
        outcome: Outcome,
    },
    /// The client, producer or consumer was closed before the request completed.
    #[error("closed before the request completed ({}); {}", told(*outcome), closed_hint(*outcome))]
    Closed {
        /// Whether the request may have taken effect.
        outcome: Outcome,
    },
    /// The topic was deleted. Producers and consumers do not switch to a new topic with the same name, because their
    /// sequence numbers and deliveries are not valid there.
    #[error("topic \"{topic}\" was deleted ({}); declare it and open a new producer or consumer", told(*outcome))]
    TopicGone {
        /// The topic's name.
        topic: String,
        /// Whether the request may have taken effect.
        outcome: Outcome,
    },
    /// A producer with a fixed [`producer_id`](crate::ProducerOptions::producer_id) cannot continue, because a failed
    /// publish left a sequence number that is not safe to reuse.
    #[error("producer {producer_id} cannot continue its sequence (nothing was stored); open a producer with a new ID")]
    IdentityEnded {
        /// The producer's ID.
        producer_id: ProducerId,
    },
    /// The broker's response could not be decoded.
    #[error("cannot decode the response to {op}: {reason} (outcome unknown); check the client and broker versions")]
    BadAnswer {
        /// The operation that was requested.
        op: Op,
        /// The decoding error.
        reason: DecodeError,
    },
}

impl ClientError {
    /// Returns whether the request may have taken effect (guarantee P2).
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Server(error) => error.outcome,
            Self::Invalid(_) | Self::Unreachable { .. } | Self::Tls { .. } | Self::IdentityEnded { .. } => {
                Outcome::Refused
            }
            Self::GaveUp { outcome, .. } | Self::Closed { outcome } | Self::TopicGone { outcome, .. } => *outcome,
            Self::BadAnswer { .. } => Outcome::Unknown,
        }
    }

    /// Returns `true` if the same request can succeed later.
    #[must_use]
    pub fn retry_helps(&self) -> bool {
        match self {
            Self::Server(error) => error.retry_helps(),
            Self::Unreachable { .. } | Self::GaveUp { .. } => true,
            Self::Invalid(_)
            | Self::Tls { .. }
            | Self::Closed { .. }
            | Self::TopicGone { .. }
            | Self::IdentityEnded { .. }
            | Self::BadAnswer { .. } => false,
        }
    }

    /// Returns the broker's error code, or `None` if the error has no code or this client version does not know it.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        self.server().and_then(ServerError::known_code)
    }

    /// Returns the broker's error response, if there was one.
    #[must_use]
    pub fn server(&self) -> Option<&ServerError> {
        match self {
            Self::Server(error) => Some(error),
            Self::Invalid(_)
            | Self::Unreachable { .. }
            | Self::Tls { .. }
            | Self::GaveUp { .. }
            | Self::Closed { .. }
            | Self::TopicGone { .. }
            | Self::IdentityEnded { .. }
            | Self::BadAnswer { .. } => None,
        }
    }

    /// Builds the `UNKNOWN_TOPIC` error locally, because METADATA omits missing topics instead of failing.
    pub(crate) fn unknown_topic(name: &str) -> Self {
        let message = format!("topic \"{name}\" does not exist; create it: mortarmq topics create {name}");
        let code = ErrorCode::UnknownTopic.number();
        Box::new(ServerError::from_code(code, Op::Metadata, message, Position::default())).into()
    }

    /// Replaces the outcome, so that a request that an earlier attempt may have stored is never reported as `refused`.
    pub(crate) fn with_outcome(self, outcome: Outcome) -> Self {
        match self {
            Self::Server(mut error) => {
                error.outcome = outcome;
                Self::Server(error)
            }
            Self::GaveUp { waited, reason, .. } => Self::GaveUp { waited, reason, outcome },
            Self::Closed { .. } => Self::Closed { outcome },
            Self::TopicGone { topic, .. } => Self::TopicGone { topic, outcome },
            other @ (Self::Invalid(_)
            | Self::Unreachable { .. }
            | Self::Tls { .. }
            | Self::IdentityEnded { .. }
            | Self::BadAnswer { .. }) => other,
        }
    }
}

/// An error response from the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerError {
    /// The numeric error code. A newer broker may send a code that this client does not know; see
    /// [`known_code`](Self::known_code).
    pub code: u16,
    /// The operation that failed, or `None` if the error applies to the whole connection.
    pub request_op: Option<Op>,
    /// The broker's description of the error. Empty for an item in a batch of settles.
    pub message: String,
    /// Whether the request may have taken effect. Also `Unknown` if an earlier attempt got no response.
    pub outcome: Outcome,
    /// The suggested delay before a retry, or 0 if the broker gave none.
    ///
    /// # Units
    /// Milliseconds.
    pub retry_after_ms: u32,
    /// The log position that the response is based on. Both fields are 0 if the broker read no state.
    pub position: Position,
}

impl ServerError {
    /// Returns the error code, or `None` if this client version does not know it.
    #[must_use]
    pub const fn known_code(&self) -> Option<ErrorCode> {
        ErrorCode::from_number(self.code)
    }

    /// Returns `true` if the same request can succeed later. Unknown codes are not retryable.
    #[must_use]
    pub fn retry_helps(&self) -> bool {
        self.known_code().is_some_and(ErrorCode::retry_helps)
    }

    /// Whether the broker closes the connection after this error.
    pub(crate) fn closes(&self) -> bool {
        self.known_code().is_some_and(ErrorCode::closes)
    }

    pub(crate) fn from_answer(answer: &ErrorAnswer<'_>) -> Self {
        Self {
            code: answer.code,
            request_op: Op::from_number(answer.request_op),
            message: String::from_utf8_lossy(answer.message).into_owned(),
            outcome: answer.outcome,
            retry_after_ms: answer.retry_after_ms,
            position: answer.position,
        }
    }

    /// Builds an error from a bare code, or for a condition that the client detects itself.
    pub(crate) fn from_code(code: u16, request_op: Op, message: String, position: Position) -> Self {
        let outcome = ErrorCode::from_number(code).map_or(Outcome::Unknown, ErrorCode::outcome);
        Self { code, request_op: Some(request_op), message, outcome, retry_after_ms: 0, position }
    }
}

impl std::fmt::Display for ServerError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let told = told(self.outcome);
        let Some(code) = self.known_code() else {
            let message = &self.message;
            return write!(
                formatter,
                "{message} (code {:#06x}, {told}); upgrade the client to recognize this code",
                self.code
            );
        };
        let message = if self.message.is_empty() { code.meaning() } else { &self.message };
        write!(formatter, "{message} ({code}, {told}); {}", code.remedy())
    }
}

impl std::error::Error for ServerError {}

/// An error from a publish, with the producer ID and sequence number of its last attempt.
///
/// A failed publish may still have been stored: check [`outcome`](Self::outcome).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{error}")]
pub struct PublishError {
    /// The producer's ID, or 0 if the publish failed before it was assigned a sequence number.
    pub producer_id: ProducerId,
    /// The sequence number of the last attempt (for a batch, of its first message), or 0 if none was assigned.
    pub producer_seq: ProducerSeq,
    /// The underlying error.
    #[source]
    pub error: ClientError,
}

impl PublishError {
    /// Returns [`Outcome::Refused`] if the message was not stored and never will be, or [`Outcome::Unknown`] if it may
    /// have been stored (guarantee P2).
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        self.error.outcome()
    }

    /// Returns `true` if publishing the same message again can succeed.
    ///
    /// If the outcome is unknown, publishing again may store a duplicate, unless the message has an idempotency key.
    #[must_use]
    pub fn retry_helps(&self) -> bool {
        self.error.retry_helps()
    }

    /// Returns the broker's error code, or `None` if the error has no code or this client version does not know it.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        self.error.code()
    }
}

/// Converts an error that occurred before the publish was assigned a sequence number.
impl From<ClientError> for PublishError {
    fn from(error: ClientError) -> Self {
        Self { producer_id: ProducerId::ZERO, producer_seq: ProducerSeq::ZERO, error }
    }
}

/// An error from settling a [`Delivery`](crate::Delivery) or extending its lease.
///
/// [`LeaseLost`](Self::LeaseLost) and [`UnknownDelivery`](Self::UnknownDelivery) mean that the consumer no longer holds
/// the message. Abandon the work, or expect another consumer to repeat it: an unsettled message is redelivered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SettleError {
    /// The lease was lost: the message has been redelivered, or the session has ended. The settle had no effect.
    #[error("the lease was lost and the message was redelivered (nothing was changed); abandon the work")]
    LeaseLost,
    /// The broker does not know the delivery: it ended in a different way, or too long ago. An earlier attempt at this
    /// settle may have succeeded.
    #[error("the delivery has already ended (outcome unknown); abandon the work: an unsettled message is redelivered")]
    UnknownDelivery,
    /// The broker rejected the settle, or the consumer or client stopped before a response arrived.
    #[error(transparent)]
    Failed(#[from] ClientError),
}

impl SettleError {
    /// Returns whether the settle may have taken effect (guarantee P2).
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::LeaseLost => Outcome::Refused,
            Self::UnknownDelivery => Outcome::Unknown,
            Self::Failed(error) => error.outcome(),
        }
    }

    /// Returns `true` if the same settle can succeed later. This is rare, because the client retries transient failures
    /// itself.
    #[must_use]
    pub fn retry_helps(&self) -> bool {
        match self {
            Self::LeaseLost | Self::UnknownDelivery => false,
            Self::Failed(error) => error.retry_helps(),
        }
    }

    /// Returns `true` if the consumer no longer holds the message. This is expected after a lease expires: abandon the
    /// work and continue with the next delivery.
    #[must_use]
    pub const fn has_moved_on(&self) -> bool {
        match self {
            Self::LeaseLost | Self::UnknownDelivery => true,
            Self::Failed(_) => false,
        }
    }
}

const fn told(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Refused => "nothing was stored or changed",
        Outcome::Unknown => "outcome unknown",
    }
}

const fn closed_hint(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Refused => "open a new client, producer or consumer",
        Outcome::Unknown => "check whether the request took effect before retrying",
    }
}

const fn repeat_hint(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Refused => "retry when the broker is reachable",
        Outcome::Unknown => "check whether the request took effect before retrying",
    }
}

#[cfg(test)]
mod tests {
    use mortarmq_types::Position;
    use mortarmq_wire::{ErrorCode, Op, Outcome};

    use super::{ClientError, PublishError, ServerError};

    fn server(code: u16, message: &str) -> ClientError {
        ClientError::from(Box::new(ServerError::from_code(code, Op::Publish, message.to_owned(), Position::default())))
    }

    #[test]
    fn p2_text_of_an_error_tells_code_outcome_and_next_step() {
        let error = server(ErrorCode::QuorumLost.number(), "no response from a majority");
        let text = PublishError::from(error.clone()).to_string();
        assert!(text.starts_with("no response from a majority (QUORUM_LOST, outcome unknown); "), "{text}");
        assert!(text.len() > 60 && error.retry_helps() && error.outcome() == Outcome::Unknown, "{text}");
    }

    #[test]
    fn p2_code_of_a_newer_broker_is_unknown_and_not_repeated() {
        let error = server(0x7777, "new");
        assert_eq!((error.outcome(), error.retry_helps(), error.code()), (Outcome::Unknown, false, None));
        assert!(error.to_string().contains("0x7777"), "{error}");
    }

    #[test]
    fn p2_request_that_may_have_been_stored_is_not_called_refused() {
        let error = server(ErrorCode::Forbidden.number(), "no grant").with_outcome(Outcome::Unknown);
        assert_eq!(error.outcome(), Outcome::Unknown);
        assert!(error.to_string().contains("outcome unknown"), "{error}");
    }
}
