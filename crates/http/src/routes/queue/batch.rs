//! The messages in the body of a batch or a transaction.

use axum::http::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use mortarmq_calls::ErrorCode;
use mortarmq_service::{Message, Publish};
use mortarmq_shard::settings::AGE_MAX_MS;
use mortarmq_shard::{IdempotencyKey, Times};
use mortarmq_types::Partition;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::options::{ProduceOptions, check_idempotency_key, parse_priority, stored_headers};
use crate::body::{BATCH_BYTES, Bounded, Fields, MESSAGE_BYTES, RawBody, SMALL_BYTES};
use crate::coding::Compression;
use crate::intake::Context;
use crate::parameters::{bad_integer, is_integer};
use crate::refusal::Refusal;

/// Shared headers up to this size, such as a trace context, need no share of the memory budget.
const QUICK_HEADER_BYTES: usize = 256;

/// The unparsed messages of a request.
pub(super) type Texts<'a> = Option<Bounded<&'a RawValue, 1000>>;
/// Parses a request's body into its other fields and its messages.
type Split<T> = fn(&Bytes) -> Result<(T, Texts<'_>), Refusal>;

/// One message of a batch. Its options override those in the request's headers.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct BatchMessage<'a> {
    /// Any JSON value, which is stored as written, or a Base64 string if `payload_encoding` says so.
    #[serde(borrow, default, deserialize_with = "including_null")]
    #[schema(value_type = Value, required = true)]
    payload: Option<&'a RawValue>,
    /// `base64`, or absent.
    payload_encoding: Option<String>,
    /// At most 255 bytes.
    key: Option<String>,
    /// `base64`, or absent.
    key_encoding: Option<String>,
    #[serde(borrow)]
    #[schema(value_type = Option<u16>, maximum = 1023)]
    partition: Option<&'a RawValue>,
    /// Higher priorities are delivered first. The topic needs `max_priority`, which caps this.
    #[serde(borrow)]
    #[schema(value_type = Option<u8>, maximum = 255)]
    priority: Option<&'a RawValue>,
    idempotency_key: Option<String>,
    #[serde(borrow)]
    #[schema(value_type = Option<u64>)]
    delay_ms: Option<&'a RawValue>,
    #[serde(borrow)]
    #[schema(value_type = Option<u64>)]
    ttl_ms: Option<&'a RawValue>,
    #[serde(borrow)]
    #[schema(value_type = Option<std::collections::BTreeMap<String, String>>)]
    headers: Option<Fields<'a>>,
}

/// Decompresses and parses a batch within the memory budgets. `split` finds its messages and any other fields. The permit covers
/// the messages' memory.
pub(super) async fn read<T: Send + 'static>(
    node: &Context,
    headers: HeaderMap,
    body: &RawBody,
    split: Split<T>,
) -> Result<(T, Publish, impl Sized + use<T>), Refusal> {
    let (body, compression) = (body.bytes()?.clone(), Compression::from_headers(&headers)?);
    // Every message gets a copy of the request's stored headers, so a small request can become a large batch.
    let size = |(name, value): &(Bytes, Bytes)| size_of::<(Bytes, Bytes)>() + name.len() + value.len();
    let shared = stored_headers(&headers);
    let shared_bytes: usize = shared.iter().map(size).sum();
    let is_quick = compression.is_none() && body.len() <= SMALL_BYTES && shared_bytes <= QUICK_HEADER_BYTES;
    let budgets = &node.api.budgets;
    let ((fields, batch), permit) = if is_quick {
        (parse_batch(&body, &headers, &shared, split)?, None)
    } else {
        let slot = budgets.decoders.take(1).await?;
        let parse = move || {
            let plain = compression.map_or(Ok(body.clone()), |compression| compression.decode(&body, BATCH_BYTES))?;
            Ok::<_, Refusal>((parse_batch(&plain, &headers, &shared, split)?, plain.len(), slot))
        };
        let parsed = tokio::task::spawn_blocking(parse).await.map_err(|_| Refusal::stopping())?;
        let (batch, bytes, _slot) = parsed?;
        let growth = compression.map_or(0, |_| bytes) + shared_bytes * batch.1.messages.len();
        (batch, Some(budgets.decoded.take(growth.min(BATCH_BYTES)).await?))
    };
    Ok((fields, batch, permit))
}

/// Parses one message that takes no options from the request's headers.
pub(crate) fn parse_item(body: &Bytes, text: &RawValue) -> Result<Message, Refusal> {
    parse_message(body, text, Times::default())
}

/// Parses a batch that takes no options from the request's headers.
pub(super) fn parse_without_options<T>(body: &Bytes, split: Split<T>) -> Result<(T, Publish), Refusal> {
    parse_batch(body, &HeaderMap::new(), &[], split)
}

fn parse_batch<T>(
    body: &Bytes,
    headers: &HeaderMap,
    shared: &[(Bytes, Bytes)],
    split: Split<T>,
) -> Result<(T, Publish), Refusal> {
    let options = ProduceOptions::of(headers)?;
    let (fields, texts) = split(body)?;
    let texts = texts.map(|messages| messages.0).unwrap_or_default();
    if texts.is_empty() {
        return Err(Refusal::parameter("messages required: send 1 to 1000"));
    }
    let parse = |(index, text): (usize, &&RawValue)| {
        let mut message = parse_message(body, text, options.times()).map_err(|refusal| refusal.in_message(index))?;
        message.headers.splice(..0, shared.iter().cloned());
        message.priority = message.priority.or(options.priority);
        // One key for the request deduplicates each of its messages. A header value cannot contain the separator.
        let derive = |key: &Vec<u8>| IdempotencyKey::of(&[key, format!("\n{index}").as_bytes()].concat());
        message.idempotency_key = message.idempotency_key.or_else(|| options.idempotency_key.as_ref().map(derive));
        Ok(message)
    };
    let messages = texts.iter().enumerate().map(parse).collect::<Result<_, Refusal>>()?;
    Ok((fields, Publish { messages, producer: options.producer()?, is_batch: true }))
}

pub(super) fn parse_message(body: &Bytes, text: &RawValue, times: Times) -> Result<Message, Refusal> {
    let invalid = |text: &str| Refusal::parameter(text);
    if !text.get().starts_with('{') {
        return Err(invalid("expected an object"));
    }
    let message: BatchMessage = serde_json::from_str(text.get()).map_err(|error| invalid(&error.to_string()))?;
    let string = |value: &RawValue, field: &str| {
        serde_json::from_str::<String>(value.get()).map_err(|_| invalid(&format!("{field} must be a string")))
    };
    let payload = message.payload.ok_or_else(|| invalid("payload required"))?;
    let value = match is_base64("payload", message.payload_encoding.as_deref())? {
        true => decode("payload", &string(payload, "a Base64 payload")?)?,
        false => body.slice_ref(payload.get().as_bytes()),
    };
    if value.is_empty() {
        return Err(invalid("message required: the payload is empty"));
    }
    if value.len() > MESSAGE_BYTES {
        return Err(Refusal::new(
            ErrorCode::TooLarge,
            format!("message too large: the limit is {MESSAGE_BYTES} bytes"),
        ));
    }
    let key = message.key.unwrap_or_default();
    let header = |(name, value): (String, &RawValue)| Ok((name.into(), string(value, "a header's value")?.into()));
    let idempotency_key =
        message.idempotency_key.as_ref().map(|key| check_idempotency_key(key.as_bytes())).transpose()?;
    let partition = number("partition", message.partition, u64::from(Partition::ANY.get() - 1))?;
    let (delay_ms, ttl_ms) =
        (number("delay_ms", message.delay_ms, AGE_MAX_MS)?, number("ttl_ms", message.ttl_ms, AGE_MAX_MS)?);
    Ok(Message {
        key: if is_base64("key", message.key_encoding.as_deref())? { decode("key", &key)? } else { key.into() },
        value,
        headers: message.headers.unwrap_or_default().0.into_iter().map(header).collect::<Result<_, Refusal>>()?,
        partition: partition.map(|number| Partition::new(u16::try_from(number).expect("checked above"))),
        priority: message.priority.map(|text| parse_priority(text.get().as_bytes())).transpose()?,
        times: Times { delay_ms: delay_ms.unwrap_or(times.delay_ms), ttl_ms: ttl_ms.unwrap_or(times.ttl_ms) },
        idempotency_key: idempotency_key.map(IdempotencyKey::of),
        alternate_key: None,
        size_bytes: None,
    })
}

/// Parses a number here rather than in serde, whose error would not name the field.
fn number(field: &str, text: Option<&RawValue>, most: u64) -> Result<Option<u64>, Refusal> {
    let Some(text) = text.map(RawValue::get) else { return Ok(None) };

    let problem = match text.parse() {
        Ok(number) if number <= most => return Ok(Some(number)),
        _ if is_integer(text) => "out of range",
        _ if text.starts_with('"') => "a string",
        _ if text.parse::<f64>().is_ok() => "a floating-point number",
        _ => "not a number",
    };
    Err(bad_integer(&format!("{field} is {problem}"), &(0..=most)))
}

fn is_base64(field: &str, encoding: Option<&str>) -> Result<bool, Refusal> {
    match encoding {
        None | Some("") => Ok(false),
        Some("base64") => Ok(true),
        Some(_) => Err(Refusal::parameter(format!("{field}_encoding must be base64 or absent"))),
    }
}

fn decode(field: &str, text: &str) -> Result<Bytes, Refusal> {
    let invalid = |_| Refusal::parameter(format!("{field} is not standard Base64 with padding"));
    STANDARD.decode(text).map(Bytes::from).map_err(invalid)
}

/// Reads `null` as a payload, where an `Option` would read it as a missing one.
fn including_null<'de: 'a, 'a, D: Deserializer<'de>>(deserializer: D) -> Result<Option<&'a RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}
