//! The body of an ack: the handles of a batch, and the results or the error text that the job's history keeps.

use mortarmq_calls::ErrorCode;
use mortarmq_service::Wake;
use mortarmq_shard::SettleKind;
use mortarmq_shard::ledger::{JobResult, TEXT_BYTES_MAX, VALUE_BYTES_MAX, longest_start};
use serde::Deserialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::body::{self, Bounded, Fields};
use crate::refusal::Refusal;
use crate::unknown_input::check_ack_body;

/// The ids of the jobs that a postponed one waits for.
#[derive(Deserialize)]
#[serde(try_from = "Bounded<String, 1000>")]
pub(super) struct Until(pub(super) Vec<String>);

impl TryFrom<Bounded<String, 1000>> for Until {
    type Error = &'static str;

    fn try_from(Bounded(ids): Bounded<String, 1000>) -> Result<Self, Self::Error> {
        if ids.is_empty() { Err("until needs 1 to 1000 ids") } else { Ok(Self(ids)) }
    }
}

/// The wake that the fields `until` and `on_signal` ask for, if any.
pub(super) fn wake_of(until: Option<&Until>, on_signal: bool) -> Option<Wake<'_>> {
    (until.is_some() || on_signal).then(|| Wake { until: until.map_or(&[], |Until(ids)| ids), on_signal })
}

/// The leases to settle, if the query names none, and what to record.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AckBatch)]
pub(super) struct AckBody<'a> {
    #[schema(value_type = Option<Vec<String>>, min_items = 1, max_items = 100)]
    receipt_handles: Option<Bounded<String, 100>>,
    /// The result of a single ack: any JSON value of up to 1 MiB.
    #[serde(borrow)]
    #[schema(value_type = Option<Value>)]
    pub(super) result: Option<&'a RawValue>,
    /// The result for each handle of a batch, or `null`.
    #[serde(borrow)]
    #[schema(value_type = Option<Vec<Value>>)]
    results: Option<Bounded<&'a RawValue, 100>>,
    /// Why the acked jobs have no result, although they should.
    result_error: Option<String>,
    /// The error text of a nack or dead letter, as in the query.
    pub(super) reason: Option<String>,
    /// For a single `settle=postpone`: ends the delay once all these jobs have ended or are unknown.
    #[schema(value_type = Option<Vec<String>>, min_items = 1, max_items = 1000)]
    pub(super) until: Option<Until>,
    /// For a single `settle=postpone`: ends the delay at the job's next signal, or at once if one has come during this lease.
    #[serde(default)]
    pub(super) on_signal: bool,
}

impl<'a> AckBody<'a> {
    /// The body of a request without a handle in its query.
    pub(super) fn of_batch(bytes: &'a [u8]) -> Result<Self, Refusal> {
        let parsed = body::parse::<Self>(bytes);
        if bytes.len() > body::SMALL_BYTES && !parsed.as_ref().is_ok_and(|body| body.results.is_some()) {
            return Err(body::too_large(ErrorCode::TooLarge, body::SMALL_BYTES));
        }

        let body = parsed?;
        if body.until.is_some() {
            return Err(Refusal::parameter("until needs one receipt_handle, in the query"));
        }
        if body.on_signal {
            return Err(Refusal::parameter("on_signal needs one receipt_handle, in the query"));
        }
        if body.result.is_some() {
            return Err(Refusal::parameter("a batch takes results, with one value for each of its receipt_handles"));
        }
        Ok(body)
    }

    /// The body of a request with a handle in its query. It may be anything, such as the message that the consumer received.
    pub(super) fn of_single(bytes: &'a [u8], handle: String, is_postponed: bool) -> Result<Self, Refusal> {
        let mut body = Self::of_handle(handle);
        let Ok(Fields(fields)) = body::parse::<Fields<'_>>(bytes) else {
            check_ack_body(bytes, &[])?;
            return Ok(body);
        };

        for (name, value) in fields {
            match name.as_str() {
                "result" => body.result = Some(value).filter(|value| !is_null(value)),
                "result_error" => body.result_error = text(&name, value)?,
                "reason" => body.reason = text(&name, value)?,
                "until" | "on_signal" if !is_postponed => {
                    return Err(Refusal::parameter(format!("only settle=postpone takes {name}")));
                }
                "on_signal" => {
                    let invalid = |_| Refusal::parameter("on_signal must be true or false");
                    body.on_signal = serde_json::from_str(value.get()).map_err(invalid)?;
                }
                "until" => {
                    let invalid = |error| Refusal::parameter(format!("invalid until: {error}"));
                    body.until = serde_json::from_str(value.get()).map_err(invalid)?;
                }
                _ => {}
            }
        }
        check_ack_body(bytes, &["result", "result_error", "reason"])?;
        Ok(body)
    }

    /// A body that only names one lease.
    pub(super) fn of_handle(handle: String) -> Self {
        let handles = Vec::from_iter((!handle.is_empty()).then_some(handle));
        Self { receipt_handles: Some(Bounded(handles)), ..Self::default() }
    }

    /// Each handle with its action, which is `kind` unless the body adds a result to an ack.
    pub(super) fn into_items(self, kind: &SettleKind) -> Result<Vec<(String, SettleKind)>, Refusal> {
        let handles = self.receipt_handles.map(|handles| handles.0).unwrap_or_default();
        if handles.is_empty() {
            return Err(Refusal::parameter(
                "receipt_handle required: send it in the query, or receipt_handles in the body",
            ));
        }

        let values = self.results.map(|results| results.0).or_else(|| self.result.map(|result| vec![result]));
        let kinds = match (values, self.result_error) {
            (None, None) => vec![kind.clone(); handles.len()],
            _ if *kind != SettleKind::Ack => return Err(Refusal::parameter("only an ack can have a result")),
            (Some(_), Some(_)) => return Err(Refusal::parameter("send a result or a result_error, not both")),
            (Some(values), None) if values.len() != handles.len() => {
                return Err(Refusal::parameter("results needs one value for each of the receipt_handles"));
            }
            (Some(values), None) => values.into_iter().map(ack_with).collect::<Result<_, _>>()?,
            (None, Some(error)) => vec![ack_without_result(&error); handles.len()],
        };
        Ok(handles.into_iter().zip(kinds).collect())
    }
}

pub(super) fn ack_with(value: &RawValue) -> Result<SettleKind, Refusal> {
    let bytes = value.get().len();
    if bytes > VALUE_BYTES_MAX {
        let text = format!(
            "a result has {bytes} bytes, and the limit is {VALUE_BYTES_MAX}; nothing was settled: store it elsewhere and send \
             a reference, or ack with a result_error"
        );
        return Err(Refusal::new(ErrorCode::TooLarge, text));
    }

    Ok(if is_null(value) {
        SettleKind::Ack
    } else {
        SettleKind::AckWith { result: JobResult::Value(value.get()).encode() }
    })
}

/// An ack that records why its job has no result.
pub(super) fn ack_without_result(error: &str) -> SettleKind {
    SettleKind::AckWith { result: JobResult::Error(longest_start(error, TEXT_BYTES_MAX)).encode() }
}

fn text(name: &str, value: &RawValue) -> Result<Option<String>, Refusal> {
    serde_json::from_str(value.get()).map_err(|_| Refusal::parameter(format!("{name} must be a string")))
}

fn is_null(value: &RawValue) -> bool {
    value.get() == "null"
}
