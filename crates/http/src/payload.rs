//! The JSON form of a message.
//!
//! Storage is byte-exact and JSON is not. A payload that is JSON is written verbatim, with its digits, field order and white space.
//! Other text becomes a string, and other bytes become Base64. A client that needs the exact bytes asks for Base64.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mortarmq_admin_api::DeadJob;
use mortarmq_calls::{Delivery, JobSummary, PeekedMessage};
use mortarmq_service::contents::Contents;
use mortarmq_shard::metadata::PROPERTIES_HEADER;
use mortarmq_shard::record::Record;
use mortarmq_types::{Position, Seq};
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use crate::parameters::Parameters;
use crate::refusal::Refusal;

/// The encoding of payloads that a request asks for.
#[derive(Clone, Copy, Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Encoding {
    /// `base64` returns every payload in Base64, which preserves its exact bytes.
    #[param(rename = "payload_encoding", value_type = Option<String>, pattern = "^base64$")]
    is_base64: bool,
}

impl Encoding {
    pub(crate) fn of(parameters: &Parameters) -> Result<Self, Refusal> {
        Self::named("payload_encoding", parameters)
    }

    /// The encoding in the parameter of this name.
    pub(crate) fn named(name: &str, parameters: &Parameters) -> Result<Self, Refusal> {
        Self::parse(name, parameters.text(name)?.as_deref())
    }

    /// The encoding in the value of a parameter or field.
    pub(crate) fn parse(name: &str, value: Option<&str>) -> Result<Self, Refusal> {
        match value {
            None | Some("") => Ok(Self { is_base64: false }),
            Some("base64") => Ok(Self { is_base64: true }),
            Some(_) => Err(Refusal::parameter(format!("{name} must be base64 or absent"))),
        }
    }

    /// A payload as a batch item takes it, so that sending it back stores the same bytes.
    pub(crate) fn encode_for_batch(self, value: &[u8]) -> (Box<RawValue>, Option<&'static str>) {
        match self.encode(value).0 {
            Payload::Json(json) if json.get().as_bytes() == value => (json.to_owned(), None),
            Payload::Json(_) | Payload::Text(_) => {
                (serde_json::value::to_raw_value(&STANDARD.encode(value)).expect("a string serializes"), Some("base64"))
            }
        }
    }

    fn encode(self, value: &[u8]) -> (Payload<'_>, Option<&'static str>) {
        if self.is_base64 { (Payload::Text(STANDARD.encode(value).into()), Some("base64")) } else { payload_of(value) }
    }
}

/// The part of each payload that a peek or a list of dead letters asks for.
#[derive(Clone, Copy, Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Preview {
    /// Returns at most this many bytes of each payload, in Base64, and its full size as `payload_bytes`.
    max_payload_bytes: Option<u64>,
}

impl Preview {
    pub(crate) fn of(parameters: &Parameters) -> Result<Self, Refusal> {
        Ok(Self { max_payload_bytes: parameters.number("max_payload_bytes", 0..=u64::MAX)? })
    }
}

/// A stored message.
#[derive(Serialize, ToSchema)]
pub(crate) struct Message<'a> {
    topic: &'a str,
    /// The job id.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    partition: u16,
    /// Absent if the topic has no priorities.
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<u16>,
    /// The sequence minus 1.
    offset: u64,
    sequence: u64,
    /// Absent if the message has no key.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Cow<'a, str>>,
    /// `base64` if the key is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_encoding: Option<&'static str>,
    /// The value as it was stored if it is JSON, `null` if it is empty, and otherwise a string.
    #[schema(value_type = Value)]
    payload: Payload<'a>,
    /// `base64` if the value is not UTF-8, or if the request asked for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_encoding: Option<&'static str>,
    /// The exact bytes of the value. Only peeks and dead letters have it, unless the request asked for Base64 payloads.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// The full size of the value, if the request set `max_payload_bytes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_bytes: Option<usize>,
    /// Set in a peek if the job's retention is over, so that its key, value and headers are withheld.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    past_retention: bool,
    /// When it was stored, in seconds since 1970.
    timestamp: u64,
    #[serde(flatten)]
    lease: Lease<'a>,
    /// The command that leased the message or, without a lease, that stored it.
    commit_index: u64,
    epoch: u64,
    producer_id: u64,
    producer_seq: u64,
    /// A list, because names may repeat and their order matters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    headers: Vec<Header<'a>>,
    /// `timestamp` in milliseconds. Only peeks and dead letters have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    timestamp_ms: Option<u64>,
    /// Its state in the `group` of a peek: `pending`, `scheduled`, `leased`, `unreadable`, `settled` or `not_owed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<&'a str>,
    /// The name of that state: `pending`, `delayed`, `retrying`, `running`, `unreadable`, `ended` or `not_owed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    state_name: Option<&'a str>,
    /// When it is due in that group, if it is scheduled.
    #[serde(skip_serializing_if = "Option::is_none")]
    due_at_ms: Option<u64>,
}

/// The fields of a message that was leased. A message that was only read has none of them.
#[derive(Default, Serialize, ToSchema)]
pub(crate) struct Lease<'a> {
    /// Identifies the lease in an ack.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) receipt_handle: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) group: Option<&'a str>,
    /// The time that is left to settle or extend the lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lease_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) delivery_id: Option<u64>,
    /// Counts from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) attempt: Option<u64>,
    /// Why the message is delivered, such as `first` or `lease_expired`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<&'static str>,
    /// The delivery that this one follows; 0 for none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) previous_delivery_id: Option<u64>,
    /// Set by `POST /v1/work` if the message is suspected of crashing its workers, and should run alone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) isolated: Option<bool>,
    /// Set by `POST /v1/work`, except in the last attempt: the backoff if this attempt fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retry_delay_ms: Option<u64>,
    /// Set by `POST /v1/work` if a failure of this attempt makes the job dead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_attempt: Option<bool>,
    /// Set by `POST /v1/work` for a message of a dead-letter topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) dead_letter: Option<&'a DeadJob>,
}

/// One header of a message. A part that is not UTF-8 is in Base64, and marked by its encoding.
#[derive(Serialize, ToSchema)]
struct Header<'a> {
    name: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name_encoding: Option<&'static str>,
    value: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_encoding: Option<&'static str>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Payload<'a> {
    Json(&'a RawValue),
    Text(Cow<'a, str>),
}

impl<'a> Message<'a> {
    /// A message that was read without a lease.
    pub(crate) fn stored(topic: &'a str, message: &'a PeekedMessage, encoding: Encoding) -> Self {
        Self::with_contents(topic, message, peeked_contents(message), encoding)
    }

    fn with_contents(topic: &'a str, message: &'a PeekedMessage, contents: Contents<'a>, encoding: Encoding) -> Self {
        let position = Position { epoch: message.epoch.into(), commit_index: message.commit_index.into() };
        let at = (message.partition, message.sequence.into());
        let stored = Self::new(topic, at, message.published_at_ms, position, &message.record, contents, encoding);
        Self { id: message.id.clone(), past_retention: message.is_past_retention, ..stored }
    }

    /// As [`Self::stored`], with the exact bytes of the value or of its beginning.
    pub(crate) fn exact(topic: &'a str, message: &'a PeekedMessage, encoding: Encoding, preview: Preview) -> Self {
        let timestamp_ms = Some(message.published_at_ms);
        let mut contents = peeked_contents(message);

        if let Some(most) = preview.max_payload_bytes {
            let size = contents.value.len();
            let shown = usize::try_from(most).map_or(size, |most| most.min(size));
            contents.value = &contents.value[..shown];
            let cut = Self::with_contents(topic, message, contents, Encoding { is_base64: true });
            return Self { payload_bytes: Some(size), timestamp_ms, ..cut };
        }
        let value_base64 = (!encoding.is_base64).then(|| STANDARD.encode(contents.value));
        Self { value_base64, timestamp_ms, ..Self::with_contents(topic, message, contents, encoding) }
    }

    /// Adds the message's state in a group.
    pub(crate) fn with_job(self, job: Option<&'a JobSummary>) -> Self {
        let Some(job) = job else { return self };
        Self {
            state: Some(job.state.delivery_term()),
            state_name: Some(job.state.as_ref()),
            due_at_ms: job.due_at_ms,
            ..self
        }
    }

    /// A leased message.
    pub(crate) fn delivered(topic: &'a str, delivery: &'a Delivery, lease: Lease<'a>, encoding: Encoding) -> Self {
        let Delivery { partition, seq, published_at, position, ref record, .. } = *delivery;
        let at = (partition.get(), seq);
        Self { lease, ..Self::new(topic, at, published_at.get(), position, record, Contents::of(record), encoding) }
    }

    /// Adds the job id.
    pub(crate) fn with_id(self, id: String) -> Self {
        Self { id: Some(id), ..self }
    }

    /// Adds the priority, if the topic has them.
    pub(crate) fn with_priority(self, has_priorities: bool) -> Self {
        Self { priority: has_priorities.then_some(self.partition), ..self }
    }

    fn new(
        topic: &'a str,
        (partition, seq): (u16, Seq),
        stored_at_ms: u64,
        position: Position,
        record: &Record,
        contents: Contents<'a>,
        encoding: Encoding,
    ) -> Self {
        let (key, key_encoding) = text_or_base64(contents.key);
        let (payload, payload_encoding) = encoding.encode(contents.value);
        Self {
            topic,
            id: None,
            partition,
            priority: None,
            offset: seq.get().saturating_sub(1),
            sequence: seq.get(),
            key: Some(key).filter(|key| !key.is_empty()),
            key_encoding,
            payload,
            payload_encoding,
            value_base64: None,
            payload_bytes: None,
            past_retention: false,
            timestamp: stored_at_ms / 1000,
            lease: Lease::default(),
            commit_index: position.commit_index.get(),
            epoch: position.epoch.get(),
            producer_id: record.producer_id.get(),
            producer_seq: record.producer_seq.get(),
            headers: contents.headers.into_iter().map(Header::new).collect(),
            timestamp_ms: None,
            state: None,
            state_name: None,
            due_at_ms: None,
        }
    }
}

impl<'a> Header<'a> {
    fn new((name, value): (&'a [u8], &'a [u8])) -> Self {
        let (name, name_encoding) = text_or_base64(name);
        // AMQP properties are binary, even where they happen to be valid UTF-8.
        let (value, value_encoding) = if name == PROPERTIES_HEADER {
            (STANDARD.encode(value).into(), Some("base64"))
        } else {
            text_or_base64(value)
        };

        Self { name, name_encoding, value, value_encoding }
    }
}

fn payload_of(value: &[u8]) -> (Payload<'_>, Option<&'static str>) {
    let (text, encoding) = text_or_base64(value);
    // The parser skips a value without recursion, so depth costs no stack here.
    let json = match text {
        Cow::Borrowed("") => Some(RawValue::NULL),
        Cow::Borrowed(text) if !is_too_deep(text) => {
            serde_json::from_str(text).ok().filter(|_| !has_lone_surrogate(text))
        }
        Cow::Borrowed(_) | Cow::Owned(_) => None,
    };
    (json.map_or(Payload::Text(text), Payload::Json), encoding)
}

fn peeked_contents(message: &PeekedMessage) -> Contents<'_> {
    Contents::new(&message.key, &message.value, message.headers.iter().map(|(name, value)| (&**name, &**value)))
}

/// Whether valid JSON escapes half of a UTF-16 pair. Strict parsers would reject the whole response that embeds it.
fn has_lone_surrogate(json: &str) -> bool {
    let unit = |text: &str| u16::from_str_radix(text.strip_prefix("\\u")?.get(..4)?, 16).ok();
    let mut rest = json;
    while let Some(at) = rest.find('\\') {
        rest = &rest[at..];
        rest = match unit(rest) {
            Some(0xd800..=0xdbff) if matches!(unit(&rest[6..]), Some(0xdc00..=0xdfff)) => &rest[12..],
            Some(0xd800..=0xdfff) => return true,
            Some(_) | None => &rest[2..],
        };
    }
    false
}

pub(crate) fn text_or_base64(bytes: &[u8]) -> (Cow<'_, str>, Option<&'static str>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (text.into(), None),
        Err(_) => (STANDARD.encode(bytes).into(), Some("base64")),
    }
}

fn is_too_deep(text: &str) -> bool {
    // Counting is much faster than tracking strings, and settles most payloads.
    text.bytes().filter(|byte| matches!(byte, b'[' | b'{')).count() > NESTING_MAX && nesting(text) > NESTING_MAX
}

/// The nesting depth of a JSON text. The result is meaningless for invalid JSON.
fn nesting(text: &str) -> usize {
    let (mut depth, mut deepest) = (0_usize, 0);
    let (mut in_string, mut is_escaped) = (false, false);
    for byte in text.bytes() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if in_string => is_escaped = true,
            b'"' => in_string = !in_string,
            b'[' | b'{' if !in_string => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b']' | b'}' if !in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

/// JSON nested deeper than this is returned as a string, so that a consumer can still read its receipt handle. jq 1.6 and
/// `serde_json` stop at 128 levels of objects, and Ruby at 100, of which a response needs up to four.
const NESTING_MAX: usize = 96;

#[cfg(test)]
mod tests {
    use super::{NESTING_MAX, payload_of, text_or_base64};

    fn payload(value: &[u8]) -> String {
        let (payload, encoding) = payload_of(value);
        let encoding = encoding.map_or_else(String::new, |name| format!(r#","payload_encoding":"{name}""#));
        format!(r#""payload":{}{encoding}"#, serde_json::to_string(&payload).unwrap())
    }

    #[test]
    fn a_json_value_goes_out_byte_for_byte() {
        for text in [r#"{"a": 1.0}"#, "[1,2]", r#""""#, "null", "true", "1e999", "-0", " {\"b\":1,\"a\":2} "] {
            assert_eq!(payload(text.as_bytes()), format!("\"payload\":{}", text.trim()));
        }
    }

    #[test]
    fn other_text_is_a_string_and_other_bytes_are_base64() {
        assert_eq!(payload(b"hello"), r#""payload":"hello""#);
        assert_eq!(payload(b"{not"), r#""payload":"{not""#);
        assert_eq!(payload(b"{} {}"), r#""payload":"{} {}""#);
        assert_eq!(payload(b"01"), r#""payload":"01""#);
        assert_eq!(payload(b"NaN"), r#""payload":"NaN""#);
        assert_eq!(payload(b"a\nb\x00"), r#""payload":"a\nb\u0000""#);
        assert_eq!(payload(b"\xff\xfe"), r#""payload":"//4=","payload_encoding":"base64""#);
        assert_eq!(payload(b""), r#""payload":null"#);
    }

    #[test]
    fn json_nested_too_deep_is_a_string() {
        let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        let fits = nested(NESTING_MAX);
        assert_eq!(payload(fits.as_bytes()), format!("\"payload\":{fits}"));
        let deeper = nested(NESTING_MAX + 1);
        assert_eq!(payload(deeper.as_bytes()), format!("\"payload\":\"{deeper}\""));
        let brackets = format!("\"{}\"", "[\\\"".repeat(NESTING_MAX + 1));
        assert_eq!(payload(brackets.as_bytes()), format!("\"payload\":{brackets}"));
    }

    #[test]
    fn a_key_that_is_not_text_is_base64() {
        assert_eq!(text_or_base64(b"a\"b\n"), ("a\"b\n".into(), None));
        assert_eq!(text_or_base64(&[0x00, 0x01, 0x83, 0xFF]), ("AAGD/w==".into(), Some("base64")));
    }

    #[test]
    fn json_with_a_lone_surrogate_is_returned_as_a_string() {
        for text in [r#""\ud800""#, r#"{"\uDC00":1}"#, r#"["\ud83d\u0041"]"#, r#""\ud83d\ude00\ude00""#] {
            assert_eq!(payload(text.as_bytes()), format!(r#""payload":{}"#, serde_json::to_string(text).unwrap()));
        }
        for text in [r#""\ud83d\ude00""#, r#""\\ud800 \u00e9""#] {
            assert_eq!(payload(text.as_bytes()), format!(r#""payload":{text}"#));
        }
    }
}
