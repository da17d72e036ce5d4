//! The errors of the API, and their relation to the broker's own.

use axum::http::StatusCode;
use mortarmq_calls::{ErrorCode, Failure, Outcome};

/// An error of a request, or of one entry of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Error {
    pub(crate) code: Code,
    pub(crate) message: String,
}

/// The kind of an error. Clients match on its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
pub(crate) enum Code {
    #[strum(serialize = "AWS.SimpleQueueService.NonExistentQueue")]
    NonExistentQueue,
    QueueAlreadyExists,
    InvalidParameterValue,
    MissingParameter,
    InvalidAction,
    InvalidAttributeName,
    InvalidAttributeValue,
    InvalidMessageContents,
    #[strum(serialize = "AWS.SimpleQueueService.EmptyBatchRequest")]
    EmptyBatchRequest,
    #[strum(serialize = "AWS.SimpleQueueService.TooManyEntriesInBatchRequest")]
    TooManyEntriesInBatchRequest,
    #[strum(serialize = "AWS.SimpleQueueService.BatchEntryIdsNotDistinct")]
    BatchEntryIdsNotDistinct,
    #[strum(serialize = "AWS.SimpleQueueService.InvalidBatchEntryId")]
    InvalidBatchEntryId,
    #[strum(serialize = "AWS.SimpleQueueService.BatchRequestTooLong")]
    BatchRequestTooLong,
    ReceiptHandleIsInvalid,
    ResourceNotFoundException,
    UnknownOperationException,
    MissingAuthenticationToken,
    InvalidClientTokenId,
    SignatureDoesNotMatch,
    AccessDenied,
    OverLimit,
    ServiceUnavailable,
    InternalError,
}

impl Error {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        let mut message = message.into();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Self { code, message }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidParameterValue, message)
    }

    pub(crate) fn missing(parameter: &str) -> Self {
        Self::new(Code::MissingParameter, format!("the request must contain the parameter {parameter}"))
    }

    pub(crate) fn no_queue() -> Self {
        Self::new(Code::NonExistentQueue, "The specified queue does not exist.")
    }

    /// Converts the failure of a change to the catalog. Unlike the quotas of a send, that of the catalog does not pass with time.
    pub(crate) fn of_catalog(failure: Failure) -> Self {
        match (failure.code, failure.outcome) {
            (ErrorCode::QuotaExceeded, Outcome::Refused) => Self::new(Code::OverLimit, failure.message),
            _ => failure.into(),
        }
    }
}

/// No transient failure may become a 4xx, because clients give up on those.
impl From<Failure> for Error {
    fn from(Failure { code, outcome, message, .. }: Failure) -> Self {
        let status = mortarmq_http::status(code, outcome);
        let code = match code {
            _ if outcome == Outcome::Unknown => Code::InternalError,
            ErrorCode::Internal => Code::InternalError,
            ErrorCode::UnknownTopic => return Self::no_queue(),
            ErrorCode::TopicExistsMismatch => Code::QueueAlreadyExists,
            ErrorCode::Forbidden | ErrorCode::QueueLocked | ErrorCode::ConsumerConflict => Code::AccessDenied,
            ErrorCode::NotAuthenticated => Code::InvalidClientTokenId,
            ErrorCode::ProducerEpochStale | ErrorCode::MutationFenced => Code::ServiceUnavailable,
            _ if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => Code::ServiceUnavailable,
            _ => Code::InvalidParameterValue,
        };
        Self::new(code, message)
    }
}

impl Code {
    /// The code in the Query protocol and in the results of a batch.
    pub(crate) fn name(self) -> &'static str {
        self.into()
    }

    /// The type in the JSON protocol.
    pub(crate) fn type_name(self) -> &'static str {
        match self {
            Self::NonExistentQueue => "QueueDoesNotExist",
            Self::QueueAlreadyExists => "QueueNameExists",
            Self::InvalidParameterValue => "InvalidParameterValueException",
            Self::MissingParameter => "MissingRequiredParameterException",
            Self::AccessDenied => "AccessDeniedException",
            other => other.name().trim_start_matches("AWS.SimpleQueueService."),
        }
    }

    pub(crate) const fn status(self) -> StatusCode {
        match self {
            Self::NonExistentQueue
            | Self::QueueAlreadyExists
            | Self::InvalidParameterValue
            | Self::MissingParameter
            | Self::InvalidAction
            | Self::InvalidAttributeName
            | Self::InvalidAttributeValue
            | Self::InvalidMessageContents
            | Self::EmptyBatchRequest
            | Self::TooManyEntriesInBatchRequest
            | Self::BatchEntryIdsNotDistinct
            | Self::InvalidBatchEntryId
            | Self::BatchRequestTooLong => StatusCode::BAD_REQUEST,
            Self::ReceiptHandleIsInvalid | Self::ResourceNotFoundException | Self::UnknownOperationException => {
                StatusCode::NOT_FOUND
            }
            Self::MissingAuthenticationToken
            | Self::InvalidClientTokenId
            | Self::SignatureDoesNotMatch
            | Self::AccessDenied
            | Self::OverLimit => StatusCode::FORBIDDEN,
            Self::ServiceUnavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::InternalError => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    pub(crate) fn is_sender_fault(self) -> bool {
        self.status().is_client_error()
    }
}

/// Longer error messages are truncated.
const MESSAGE_BYTES_MAX: usize = 2 << 10;

#[cfg(test)]
mod tests {
    use super::{Code, Error, ErrorCode, Failure, Outcome};

    #[test]
    fn p2_an_unknown_outcome_is_an_internal_error_whatever_its_code() {
        for &code in ErrorCode::ALL.iter() {
            let failure = Failure { outcome: Outcome::Unknown, ..Failure::new(code, "") };
            assert_eq!(Error::of_catalog(failure).code, Code::InternalError, "{code:?}");
        }
    }

    #[test]
    fn a_transient_refusal_is_not_the_fault_of_the_sender() {
        use ErrorCode::{Backpressure, ProducerEpochStale, QuorumLost, QuotaExceeded, StorageHighWatermark};
        for code in [Backpressure, ProducerEpochStale, QuorumLost, QuotaExceeded, StorageHighWatermark] {
            let failure = Failure { outcome: Outcome::Refused, ..Failure::new(code, "") };
            assert_eq!(Error::from(failure).code, Code::ServiceUnavailable, "{code:?}");
        }
    }
}
