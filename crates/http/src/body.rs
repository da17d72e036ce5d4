//! Request bodies: reading them within limits on size, time and shared memory, and parsing them as JSON.
//!
//! Limits apply to the bytes received, because a declared length cannot be trusted. An oversized body is drained up to a bound,
//! so that the client sees the error response instead of a broken connection.

use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use bytes::Bytes;
use mortarmq_node::{ErrorCode, Failure};
use serde::de::{self, Deserialize, DeserializeOwned, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::refusal::Refusal;

/// The memory that the bodies of all requests share.
pub(crate) struct Budgets {
    /// Bodies from [`SMALL_BYTES`] to [`MESSAGE_BYTES`]. Smaller ones are bounded by the connection limit.
    medium: Budget,
    /// Larger bodies. Each is copied twice on its way into the log.
    large: Budget,
    /// Bodies after decompression.
    pub(crate) decoded: Budget,
    /// Slots for decompressing and parsing off the socket threads.
    pub(crate) decoders: Budget,
}

/// A shared amount that a request waits for, but not for long.
pub(crate) struct Budget(Arc<Semaphore>);

/// The size limits of one route's body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BodyLimit {
    /// A larger body is rejected before the route runs.
    accepted: usize,
    /// A larger body is discarded, and rejected only if the route needs it.
    kept: usize,
    code: ErrorCode,
}

/// The body of a request; `None` if it was larger than its route keeps.
#[derive(Clone, Debug, Default)]
pub(crate) struct RawBody(Option<Bytes>);

/// A JSON object as the body. An empty body is treated as `{}`.
pub(crate) struct JsonBody<T>(pub(crate) T);

/// A JSON array that is rejected at its element number `MAX + 1`, before the rest costs any memory.
#[derive(Debug)]
pub(crate) struct Bounded<T, const MAX: usize>(pub(crate) Vec<T>);

/// The fields of a JSON object, in order and unparsed, so that their values cost no more memory than their text.
#[derive(Debug, Default)]
pub(crate) struct Fields<'a>(pub(crate) Vec<(String, &'a RawValue)>);

impl Budgets {
    pub(crate) fn new() -> Self {
        let budget = |amount| Budget(Arc::new(Semaphore::new(amount)));
        Self { medium: budget(128 << 20), large: budget(64 << 20), decoded: budget(32 << 20), decoders: budget(2) }
    }
}

impl Budget {
    pub(crate) async fn take(&self, amount: usize) -> Result<OwnedSemaphorePermit, Refusal> {
        let amount = u32::try_from(amount).expect("at most BATCH_BYTES");
        let taken = timeout(BUDGET_WAIT, Arc::clone(&self.0).acquire_many_owned(amount)).await;
        let text = "too many large request bodies are in progress; nothing was stored: retry";
        taken.ok().and_then(Result::ok).ok_or_else(|| Refusal::new(ErrorCode::ReadOnlyDegraded, text))
    }
}

impl BodyLimit {
    pub(crate) fn of(route: &str) -> Self {
        let (accepted, kept) = match route {
            "/v1/topics/{topic}/produce/batch" | "/v1/topics/{topic}/transaction" => (BATCH_BYTES, BATCH_BYTES),
            "/v1/topics/{topic}/produce" | "/v1/topics" | "/v1/topics/{topic}" => (MESSAGE_BYTES, MESSAGE_BYTES),
            "/v1/topics/{topic}/children" => {
                return Self { accepted: MESSAGE_BYTES, kept: MESSAGE_BYTES, code: ErrorCode::MalformedPayload };
            }
            _ if route.starts_with("/v1/users") => {
                return Self { accepted: SMALL_BYTES, kept: SMALL_BYTES, code: ErrorCode::MalformedPayload };
            }
            // These need no credentials, so their bodies must cost no memory.
            "/healthz" | "/readyz" => (MESSAGE_BYTES, 0),
            _ => (MESSAGE_BYTES, SMALL_BYTES),
        };
        Self { accepted, kept, code: ErrorCode::TooLarge }
    }

    const fn at_most(bytes: usize) -> Self {
        Self { accepted: bytes, kept: bytes, code: ErrorCode::TooLarge }
    }

    fn drained(self) -> usize {
        2 * self.accepted.max(MESSAGE_BYTES)
    }
}

/// Reads a body, and returns it with its share of a budget.
pub(crate) async fn read(
    body: &mut Body,
    limit: BodyLimit,
    budgets: &Budgets,
) -> Result<(RawBody, Option<OwnedSemaphorePermit>), Refusal> {
    let tiers = [(SMALL_BYTES, MESSAGE_BYTES, &budgets.medium.0), (MESSAGE_BYTES, BATCH_BYTES, &budgets.large.0)];
    read_in_tiers(body, limit, &tiers).await
}

/// Reads a body for another protocol over HTTP. A large one is returned with its share of `budget`, one permit per byte.
///
/// # Errors
/// The body is larger than `max_bytes` or arrives too slowly, or the budget stays full.
pub async fn read_body(
    body: &mut Body,
    max_bytes: usize,
    budget: &Arc<Semaphore>,
) -> Result<(Bytes, Option<OwnedSemaphorePermit>), Failure> {
    let (raw, permit) = read_in_tiers(body, BodyLimit::at_most(max_bytes), &[(SMALL_BYTES, max_bytes, budget)]).await?;
    Ok((raw.0.ok_or_else(|| too_large(ErrorCode::TooLarge, max_bytes))?, permit))
}

/// Discards the body of a rejected request of another protocol over HTTP, so that its client sees the response.
pub async fn drain_body(body: &mut Body, max_bytes: usize) {
    drain(body, BodyLimit::at_most(max_bytes)).await;
}

/// Reads a body. Each tier is a range of sizes, with the budget that such a body draws on.
async fn read_in_tiers(
    body: &mut Body,
    limit: BodyLimit,
    tiers: &[(usize, usize, &Arc<Semaphore>)],
) -> Result<(RawBody, Option<OwnedSemaphorePermit>), Refusal> {
    if body.is_end_stream() {
        return Ok((RawBody(Some(Bytes::new())), None));
    }
    let late =
        || Refusal::parameter(format!("request body was not received in full within {} s; retry", BODY_WAIT.as_secs()));
    let declared = body.size_hint().exact().map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    let read = async {
        // Keeping stops for good when the body is too large or a budget stays full. Its size then decides the error.
        let mut kept = if declared.is_none_or(|bytes| bytes <= limit.kept) { Ok(Vec::new()) } else { Err(None) };
        let (mut received, mut permit) = (0, None);
        while received <= limit.drained()
            && let Some(chunk) = next_chunk(body).await.map_err(|_| late())?
        {
            let before = received;
            received += chunk.len();
            if received > limit.kept {
                (kept, permit) = (Err(None), None);
            }
            // A body draws on a budget only once it has shown its size, and then for all of it, so that waits cannot deadlock.
            for &(from, to, budget) in tiers {
                if let (Ok(bytes), true) = (&mut kept, before <= from && from < received) {
                    let size = declared.unwrap_or(to).min(to);
                    match Budget(Arc::clone(budget)).take(size).await {
                        Ok(taken) => {
                            bytes.reserve_exact(size.saturating_sub(bytes.len()));
                            permit = Some(taken);
                        }
                        Err(refusal) => (kept, permit) = (Err(Some(refusal)), None),
                    }
                }
            }
            kept.iter_mut().for_each(|bytes| bytes.extend_from_slice(&chunk));
        }
        match kept {
            _ if received > limit.accepted => Err(too_large(limit.code, limit.accepted)),
            Ok(bytes) => Ok((RawBody(Some(bytes.into())), permit)),
            Err(None) => Ok((RawBody(None), None)),
            Err(Some(refusal)) => Err(refusal),
        }
    };
    timeout(BODY_WAIT, read).await.map_err(|_| late())?
}

/// Discards a body, and returns its size unless it is too large or too slow.
pub(crate) async fn drain(body: &mut Body, limit: BodyLimit) -> Option<usize> {
    let drain = async {
        let mut received = 0;
        while let Some(chunk) = next_chunk(body).await.ok()? {
            received = Some(received + chunk.len()).filter(|received| *received <= limit.drained())?;
        }
        Some(received)
    };
    timeout(BODY_WAIT, drain).await.ok()?
}

async fn next_chunk(body: &mut Body) -> Result<Option<Bytes>, axum::Error> {
    if body.is_end_stream() {
        return Ok(None);
    }
    let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await.transpose()?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

pub(crate) fn too_large(code: ErrorCode, limit: usize) -> Refusal {
    Failure::new(code, format!("request body exceeds the limit of {limit} bytes")).into()
}

impl RawBody {
    pub(crate) fn bytes(&self) -> Result<&Bytes, Refusal> {
        self.0.as_ref().ok_or_else(|| too_large(ErrorCode::TooLarge, SMALL_BYTES))
    }
}

/// Parses a body that is exactly one JSON object. An empty body is treated as `{}`.
pub(crate) fn parse<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Refusal> {
    let text: &[u8] = if bytes.is_empty() { b"{}" } else { bytes };
    if text.trim_ascii_start().first() != Some(&b'{') {
        let cause = if text.starts_with("\u{feff}".as_bytes()) { ", without a byte order mark" } else { "" };
        return Err(Refusal::parameter(format!("invalid request body: expected a JSON object{cause}")));
    }
    serde_json::from_slice(text).map_err(|error| Refusal::parameter(format!("invalid request body: {error}")))
}

impl<S: Send + Sync> FromRequestParts<S> for RawBody {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Refusal> {
        parts.extensions.remove().ok_or_else(|| Refusal::internal("the body was not read"))
    }
}

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for JsonBody<T> {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Refusal> {
        parse(RawBody::from_request_parts(parts, state).await?.bytes()?).map(Self)
    }
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for Bounded<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(BoundedVisitor(PhantomData))
    }
}

struct BoundedVisitor<T, const MAX: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for BoundedVisitor<T, MAX> {
    type Value = Bounded<T, MAX>;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "an array of at most {MAX} elements")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let all: Vec<T> =
            std::iter::from_fn(|| elements.next_element().transpose()).take(MAX + 1).collect::<Result<_, _>>()?;
        if all.len() > MAX {
            Err(de::Error::custom(format!("too many elements: the limit is {MAX}")))
        } else {
            Ok(Bounded(all))
        }
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Fields<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de: 'a, 'a> Visitor<'de> for Fields<'a> {
    type Value = Self;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Self, A::Error> {
        while let Some(field) = fields.next_entry()? {
            if self.0.len() == FIELDS_MAX {
                return Err(de::Error::custom(format!("too many fields: the limit is {FIELDS_MAX}")));
            }
            self.0.push(field);
        }
        Ok(self)
    }
}

/// The limit on a message's payload, and on most bodies.
pub(crate) const MESSAGE_BYTES: usize = 1 << 20;
/// The limit on a batch of messages, both as sent and after decompression.
pub(crate) const BATCH_BYTES: usize = 16 << 20;
/// The limit for routes that take only names and numbers.
pub(crate) const SMALL_BYTES: usize = 64 << 10;
/// The most headers that a message can have, and more than there are settings.
const FIELDS_MAX: usize = 64;
const BODY_WAIT: Duration = Duration::from_secs(10);
const BUDGET_WAIT: Duration = Duration::from_secs(5);
