//! Error responses: their JSON body, and the HTTP status of each error code.

use axum::http::header::{CACHE_CONTROL, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use mortarmq_admin_api::{ErrorBody, JobView, Objection};
use mortarmq_calls::{ErrorCode, Failure, Outcome, Subcode};

use crate::response::json_line;

/// An error response: `{"error","code","outcome"}`.
#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    status: StatusCode,
    failure: Failure,
    is_stale: bool,
    is_acked: bool,
    is_committed: Option<bool>,
    reasons: Vec<Objection>,
    job: Option<Box<JobView>>,
}

/// The response to a request that is rejected before it reaches a route.
#[must_use]
pub fn refused(failure: Failure) -> Response {
    ([(CACHE_CONTROL, "no-store")], Refusal::from(failure)).into_response()
}

/// The body of [`refused`], for a connection that is rejected before its request is read.
#[must_use]
pub fn error_json(failure: Failure) -> String {
    serde_json::to_string(&Refusal::from(failure).into_parts().1).expect("strings and flags always serialize")
}

/// Longer error messages are truncated.
const MESSAGE_BYTES_MAX: usize = 2 * 1024;

impl Refusal {
    /// An error with the status of its code.
    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Failure::new(code, message).into()
    }

    /// An invalid parameter.
    pub(crate) fn parameter(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::MalformedPayload, message)
    }

    /// A connection that has ended, or never existed.
    pub(crate) fn unknown_connection(id: &str) -> Self {
        let message = format!("connection {id} is not open; list the connections again");
        Self { status: StatusCode::NOT_FOUND, ..Self::new(ErrorCode::UnknownMember, message) }
    }

    /// A reserved route that this version does not implement.
    pub(crate) fn absent(method: &str, path: &str) -> Self {
        Self::new(ErrorCode::UnknownOp, format!("{method} {path} is not implemented in this version"))
    }

    /// The node is shutting down, and nothing has changed.
    pub(crate) fn stopping() -> Self {
        Self::new(ErrorCode::ReadOnlyDegraded, "shutting down; retry when the node is back")
    }

    /// A change of nodes or shards that the leader has rejected.
    pub(crate) fn objections(reasons: Vec<Objection>) -> Self {
        let messages: Vec<&str> = reasons.iter().map(|reason| reason.message.as_str()).collect();
        let text = format!("the cluster was not changed: {}", messages.join("; "));
        Self { reasons, ..Self::new(ErrorCode::MutationFenced, text) }
    }

    /// A change of a job whose state does not allow it.
    pub(crate) fn job_conflict(job: JobView, text: String) -> Self {
        Self { job: Some(Box::new(job)), ..Self::new(ErrorCode::JobConflict, text) }
    }

    /// The request could be a cross-site request forgery.
    pub(crate) fn cross_site() -> Self {
        let text = "rejected as a possible cross-site request; add Content-Type: application/json, \
                    Content-Type: application/octet-stream or an X-Narad-Client header";
        Self::media_type(text)
    }

    /// The request's content type or encoding is not accepted.
    pub(crate) fn media_type(text: &str) -> Self {
        Self { status: StatusCode::UNSUPPORTED_MEDIA_TYPE, ..Self::parameter(text) }
    }

    /// Attributes the error to one message of a batch.
    pub(crate) fn in_message(mut self, index: usize) -> Self {
        self.failure.message.insert_str(0, &format!("message {index}: "));
        self
    }

    /// Marks the error of an ack whose handle has already acked its message.
    pub(crate) const fn acked(mut self) -> Self {
        self.is_acked = true;
        self
    }

    /// Adds whether the handles of a transaction were acked by an earlier transaction.
    pub(crate) const fn committed(mut self, is_committed: Option<bool>) -> Self {
        self.is_committed = is_committed;
        self
    }

    /// See [`Failure::is_temporary`].
    pub(crate) const fn is_temporary(&self) -> bool {
        self.failure.is_temporary()
    }

    /// How long the client should wait before it retries, if at all.
    pub(crate) fn retry_after_ms(&self) -> Option<u32> {
        let least = u32::from(self.status == StatusCode::SERVICE_UNAVAILABLE);
        Some(self.failure.retry_after_ms.max(least)).filter(|ms| *ms > 0)
    }

    /// The status and the body of the response.
    pub(crate) fn into_parts(self) -> (StatusCode, ErrorBody) {
        let Failure { code, subcode, outcome, message, .. } = self.failure;
        let (stale, acked) = (self.is_stale.then_some(true), self.is_acked.then_some(true));
        (
            self.status,
            ErrorBody {
                error: cut(&message).into(),
                code: code.name().into(),
                subcode: subcode.map(|subcode| subcode.name().into()),
                outcome: outcome.word().into(),
                stale,
                acked,
                committed: self.is_committed,
                reasons: self.reasons,
                state: self.job.as_ref().map(|job| job.state.delivery_term().to_owned()),
                state_name: self.job.as_ref().map(|job| job.state.clone()),
                job: self.job,
            },
        )
    }

    /// A bug in the broker. Queries change nothing, so the outcome is still `refused`.
    pub(crate) fn internal(what: &str) -> Self {
        let mut failure = Failure::new(ErrorCode::Internal, format!("internal error: {what}; please report it"));
        failure.outcome = Outcome::Refused;
        failure.into()
    }

    /// Marks the error as based on possibly stale state.
    pub(crate) const fn stale(mut self) -> Self {
        self.is_stale = true;
        self
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        // Clients retry a 429, and waiting frees no schedule.
        let is_permanent = failure.subcode == Some(Subcode::ScheduleLimit);
        Self {
            status: if is_permanent { StatusCode::CONFLICT } else { status(failure.code, failure.outcome) },
            failure,
            is_stale: false,
            is_acked: false,
            is_committed: None,
            reasons: Vec::new(),
            job: None,
        }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        refusal.failure
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let retry_after_ms = self.retry_after_ms();
        let (status, body) = self.into_parts();
        let mut response = json_line(status, serde_json::to_vec(&body).expect("strings and flags always serialize"));
        if let Some(retry_after_ms) = retry_after_ms {
            // Round up to whole seconds, so that the client does not retry too early.
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(retry_after_ms.div_ceil(1000)));
        }
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static(r#"Basic realm="narad""#));
        }
        response
    }
}

/// Truncates a message to at most [`MESSAGE_BYTES_MAX`], at a character boundary.
fn cut(message: &str) -> &str {
    &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]
}

/// The HTTP status of an error.
///
/// Clients take 4xx and 503 to mean that nothing happened. So if the outcome is unknown but the code implies a refusal,
/// the status is 500: a write may have happened (P2, failure rule 6).
///
/// # Source
/// P2; failure rule 6.
pub fn status(code: ErrorCode, outcome: Outcome) -> StatusCode {
    match (outcome, code.outcome()) {
        (Outcome::Unknown, Outcome::Refused) => StatusCode::INTERNAL_SERVER_ERROR,
        (Outcome::Refused, _) if code == ErrorCode::QuorumLost => StatusCode::SERVICE_UNAVAILABLE,
        (Outcome::Unknown, Outcome::Unknown) | (Outcome::Refused, _) => status_of_code(code),
    }
}

type Code = ErrorCode;

#[deny(clippy::wildcard_enum_match_arm, reason = "a new code needs a status")]
fn status_of_code(code: ErrorCode) -> StatusCode {
    match code {
        Code::BadLength
        | Code::MalformedPayload
        | Code::UnsupportedVersion
        | Code::UnknownPartition
        | Code::InvalidTopic
        | Code::SchemaRefused
        | Code::ProducerSeqInvalid
        | Code::MessageExceedsCredit => StatusCode::BAD_REQUEST,
        Code::NotAuthenticated | Code::AuthFailed | Code::AuthTimeout => StatusCode::UNAUTHORIZED,
        Code::Forbidden => StatusCode::FORBIDDEN,
        Code::UnknownTopic
        | Code::UnknownGroup
        | Code::UnknownExchange
        | Code::UnknownJob
        | Code::UnknownUser
        | Code::UnknownSchedule
        | Code::UnknownLink
        | Code::UnknownNode
        | Code::UnknownBackup => StatusCode::NOT_FOUND,
        Code::SeqGap
        | Code::SeqExpired
        | Code::StaleGeneration
        | Code::NotOwner
        | Code::GroupMemberLimit
        | Code::GroupAssignmentLimit
        | Code::DlqPathOverflow
        | Code::TopicExistsMismatch
        | Code::GroupExistsMismatch
        | Code::ExchangeExistsMismatch
        | Code::NoRoute
        | Code::QueueLocked
        | Code::ConsumerConflict
        | Code::QueueInUse
        | Code::SchemaConflict
        | Code::JobConflict
        | Code::UserExists
        | Code::LinkConflict
        | Code::MutationFenced => StatusCode::CONFLICT,
        Code::StaleOwner | Code::UnknownDelivery | Code::UnknownMember | Code::LeaseExpired | Code::OffsetGone => {
            StatusCode::GONE
        }
        Code::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Code::ProducerEpochStale => StatusCode::MISDIRECTED_REQUEST,
        Code::MaxWaitingPulls
        | Code::Backpressure
        | Code::QuotaExceeded
        | Code::QueueFull
        | Code::RateLimited
        | Code::NoCredit
        | Code::SlowConsumer => StatusCode::TOO_MANY_REQUESTS,
        Code::Internal
        | Code::QuorumLost
        | Code::StaleLeaderEpoch
        | Code::FollowerLag
        | Code::CatchupRequired
        | Code::LogGap
        | Code::QuorumRecovered
        | Code::UncleanElectionRejected => StatusCode::INTERNAL_SERVER_ERROR,
        Code::UnknownOp => StatusCode::NOT_IMPLEMENTED,
        Code::DlqUnavailable
        | Code::MetadataReadOnly
        | Code::MetadataQuarantined
        | Code::StorageHighWatermark
        | Code::ReadOnlyDegraded
        | Code::UpgradeRequired
        | Code::InSyncReplicasNotEnough
        | Code::DivergentCommitted => StatusCode::SERVICE_UNAVAILABLE,
        _ => unreachable!("{code} has no HTTP status"),
    }
}

#[cfg(test)]
mod tests {
    use super::{Outcome, cut, status};
    use mortarmq_calls::ErrorCode;
    use std::assert_matches;

    #[test]
    fn temporary_failure_has_a_status_that_clients_retry() {
        for code in ErrorCode::ALL.iter().filter(|code| mortarmq_calls::Failure::new(**code, "").is_temporary()) {
            assert_matches!(status(*code, Outcome::Refused).as_u16(), 429 | 503, "{code}");
        }
    }

    #[test]
    fn p2_an_unknown_outcome_never_has_a_status_that_promises_a_refusal() {
        // A client must never mistake "may be stored" for "was not stored". The two codes with an inherently unknown outcome use
        // 409 and 410, which only say that a retry is pointless.
        for code in ErrorCode::ALL {
            let status = status(*code, Outcome::Unknown).as_u16();
            assert_matches!(status, 409 | 410 | 500, "{code}: {status}");
        }
    }

    #[test]
    fn every_code_is_an_error_and_the_well_known_ones_keep_their_status() {
        for code in ErrorCode::ALL {
            let status = status(*code, code.outcome());
            assert!(status.is_client_error() || status.is_server_error(), "{code}: {status}");
        }
        let known = [
            (ErrorCode::UnknownTopic, 404),
            (ErrorCode::UnknownGroup, 404),
            (ErrorCode::InvalidTopic, 400),
            (ErrorCode::TooLarge, 413),
            (ErrorCode::Backpressure, 429),
            (ErrorCode::QuorumLost, 500),
            (ErrorCode::UnknownOp, 501),
            (ErrorCode::ReadOnlyDegraded, 503),
        ];
        for (code, expected) in known {
            assert_eq!(status(code, code.outcome()).as_u16(), expected, "{code}");
        }
    }

    #[test]
    fn a_long_text_is_cut_between_two_characters() {
        let text = format!("a{}", "é".repeat(2000));
        assert_eq!(cut(&text).len(), 2047);
        assert_eq!(cut("short"), "short");
    }
}
