//! The request headers of a produce, and the step that both produce routes end with.

use axum::http::{HeaderMap, HeaderName};
use bytes::Bytes;
use mortarmq_service::Publish;
use mortarmq_shard::Times;
use mortarmq_types::{ProducerId, ProducerSeq};
use utoipa::IntoParams;

use super::accepted::Accepted;
use crate::intake::Context;
use crate::refusal::Refusal;

/// The options that a produce takes from its headers. `Mortar-Header-<name>`, `traceparent`, `tracestate` and `ce-*` are stored
/// with the message.
#[derive(Debug, Default, IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct ProduceOptions {
    /// A repeat of this key within 5 minutes stores nothing, and returns the first result.
    #[param(rename = "Idempotency-Key", value_type = Option<String>, min_length = 1, max_length = 255)]
    pub(super) idempotency_key: Option<Vec<u8>>,
    /// A random number that identifies the producer. With id 0 and sequence 0, nothing is deduplicated.
    #[param(rename = "Mortar-Producer-Id")]
    producer_id: Option<u64>,
    /// The producer's number for the first message, counting from 1 per topic. A repeat stores nothing.
    #[param(rename = "Mortar-Producer-Seq")]
    producer_seq: Option<u64>,
    /// Delivers the message no earlier than this.
    #[param(rename = "Mortar-Delay-Ms")]
    delay_ms: Option<u64>,
    /// Drops the message if it is not delivered within this time.
    #[param(rename = "Mortar-Ttl-Ms")]
    ttl_ms: Option<u64>,
    /// Higher priorities are delivered first. The topic needs `max_priority`, which caps this.
    #[param(rename = "Mortar-Priority", maximum = 255)]
    pub(super) priority: Option<u8>,
}

impl ProduceOptions {
    pub(super) fn of(headers: &HeaderMap) -> Result<Self, Refusal> {
        let mut options = Self::default();
        for (name, value) in headers {
            let number = || {
                let parsed = value.to_str().ok().and_then(|text| text.parse::<u64>().ok());
                parsed.ok_or_else(|| Refusal::parameter(format!("header {name} must be an unsigned 64-bit integer")))
            };
            let was_set = match name.as_str() {
                "idempotency-key" => {
                    options.idempotency_key.replace(check_idempotency_key(value.as_bytes())?.to_vec()).is_some()
                }
                "mortar-producer-id" => options.producer_id.replace(number()?).is_some(),
                "mortar-producer-seq" => options.producer_seq.replace(number()?).is_some(),
                "mortar-delay-ms" => options.delay_ms.replace(number()?).is_some(),
                "mortar-ttl-ms" => options.ttl_ms.replace(number()?).is_some(),
                "mortar-priority" => options.priority.replace(parse_priority(value.as_bytes())?).is_some(),
                _ => false,
            };
            if was_set {
                return Err(Refusal::parameter(format!("header {name} is given twice")));
            }
        }
        Ok(options)
    }

    /// The producer, if there is one. The state machine rejects a pair with only one 0, for every protocol.
    pub(super) fn producer(&self) -> Result<Option<(ProducerId, ProducerSeq)>, Refusal> {
        match (self.producer_id, self.producer_seq) {
            (None, None) | (Some(0), Some(0)) => Ok(None),
            (Some(id), Some(seq)) => Ok(Some((id.into(), seq.into()))),
            _ => Err(Refusal::parameter("send both Mortar-Producer-Id and Mortar-Producer-Seq, or neither")),
        }
    }

    pub(super) fn times(&self) -> Times {
        Times { delay_ms: self.delay_ms.unwrap_or(0), ttl_ms: self.ttl_ms.unwrap_or(0) }
    }
}

/// For a request whose messages each carry their own options and headers. A trace context passes, because proxies add one.
pub(super) fn refuse_options(headers: &HeaderMap) -> Result<(), Refusal> {
    let is_option = |name: &&str| *name == "idempotency-key" || name.starts_with("mortar-") || name.starts_with("ce-");
    match headers.keys().map(HeaderName::as_str).find(is_option) {
        Some(name) => Err(Refusal::parameter(format!("this route takes no header {name}; set it in each message"))),
        None => Ok(()),
    }
}

pub(super) fn parse_priority(text: &[u8]) -> Result<u8, Refusal> {
    let parsed = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| Refusal::parameter("priority is out of range: expected an integer from 0 to 255"))
}

pub(crate) fn check_idempotency_key(key: &[u8]) -> Result<&[u8], Refusal> {
    if (1..=255).contains(&key.len()) {
        Ok(key)
    } else {
        Err(Refusal::parameter("an idempotency key has 1 to 255 bytes"))
    }
}

/// The request headers that are stored with a message, under lower-case names.
pub(super) fn stored_headers(headers: &HeaderMap) -> Vec<(Bytes, Bytes)> {
    let stored = |(name, value): (&HeaderName, &axum::http::HeaderValue)| {
        let name = name.as_str();
        let is_standard = matches!(name, "traceparent" | "tracestate") || name.starts_with("ce-");
        let name = name.strip_prefix("mortar-header-").or(is_standard.then_some(name))?;
        Some((Bytes::copy_from_slice(name.as_bytes()), Bytes::copy_from_slice(value.as_bytes())))
    };
    headers.iter().filter_map(stored).collect()
}

pub(super) fn refuse_if_draining(node: &Context) -> Result<(), Refusal> {
    if node.api.process.is_draining() {
        let state = if node.api.process.broker().removed { "; this node was removed from the cluster" } else { "" };
        let text = format!(
            "this node is being decommissioned and takes no new produce{state}; nothing was stored: use another node"
        );
        return Err(Refusal::new(mortarmq_calls::ErrorCode::ReadOnlyDegraded, text));
    }
    Ok(())
}

/// Publishes, and counts the result.
pub(crate) async fn publish(node: &Context, topic: &str, publish: Publish) -> Result<Accepted, Refusal> {
    refuse_if_draining(node)?;
    let stored = node.queue().publish(&node.caller, topic, &publish).await?;
    let deduplicated = stored.messages.iter().filter(|message| message.deduplicated).count();
    let plain =
        publish.messages.iter().filter(|message| publish.producer.is_none() && message.idempotency_key.is_none());
    node.api.process.count_publish(deduplicated as u64, plain.count() as u64);

    Ok(Accepted::new(node, stored).await)
}
