//! Request bodies: reading them within limits on size, time and shared memory, and parsing them as JSON.
//!
//! Limits apply to the bytes received, because a declared length cannot be trusted. An oversized body is drained up to a bound,
//! so that its connection stays usable. Beyond that, the response closes the connection.

use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::FromRequestParts;
use axum::http::header::{CACHE_CONTROL, CONNECTION, EXPECT};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt as _;
use mortarmq_calls::{ErrorCode, Failure};
use mortarmq_service::connection::Share;
use serde::de::{self, Deserialize, DeserializeOwned, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use crate::coding::{Compression, check_transfer_coding};
use crate::refusal::Refusal;

/// The limits on the copies of bodies. The bodies themselves count toward the receive budget.
pub(crate) struct Budgets {
    /// Bodies over [`MESSAGE_BYTES`]. Each is copied twice on its way into the log.
    large: Budget,
    /// Bodies after decompression.
    pub(crate) decoded: Budget,
    /// Slots for decompressing and parsing off the socket threads.
    pub(crate) decoders: Budget,
}

/// A shared amount that a request waits for, but not for long.
pub(crate) struct Budget(Arc<Semaphore>);

/// The time for which a body may still keep the node waiting. Each byte earns some back, up to [`BODY_WAIT`].
struct Pace(Duration);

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
pub(crate) struct Fields<'a, const MAX: usize = FIELDS_MAX>(pub(crate) Vec<(String, &'a RawValue)>);

impl Budgets {
    pub(crate) fn new() -> Self {
        let budget = |amount| Budget(Arc::new(Semaphore::new(amount)));
        Self { large: budget(64 << 20), decoded: budget(32 << 20), decoders: budget(2) }
    }
}

impl Budget {
    pub(crate) async fn take(&self, amount: usize) -> Result<OwnedSemaphorePermit, Refusal> {
        let amount = u32::try_from(amount).expect("at most BATCH_BYTES");
        let taken = Box::pin(timeout(BUDGET_WAIT, Arc::clone(&self.0).acquire_many_owned(amount))).await;
        taken.ok().and_then(Result::ok).ok_or_else(no_memory)
    }
}

impl Pace {
    async fn next_chunk(&mut self, body: &mut Body) -> Result<Option<Bytes>, Refusal> {
        let malformed = |_| Refusal::parameter("the request body is truncated, or its chunks are malformed");
        // Most bodies arrive with their head, and need no timer.
        if let Some(chunk) = next_chunk(body).now_or_never() {
            let chunk = chunk.map_err(malformed)?;
            self.record(Duration::ZERO, chunk.as_ref().map_or(0, Bytes::len));
            return Ok(chunk);
        }

        let started = Instant::now();
        let Ok(chunk) = Box::pin(timeout(self.0, next_chunk(body))).await else {
            // Clients give up on a 4xx, and the network may be at fault.
            let text = "the request body stalled or arrived too slowly; nothing was changed: retry";
            return Err(Refusal::new(ErrorCode::ReadOnlyDegraded, text));
        };
        let chunk = chunk.map_err(malformed)?;

        self.record(started.elapsed(), chunk.as_ref().map_or(0, Bytes::len));
        Ok(chunk)
    }

    fn record(&mut self, waited: Duration, bytes: usize) {
        let earned = Duration::from_secs(bytes as u64) / BYTES_PER_SECOND_MIN;
        self.0 = (self.0.saturating_sub(waited) + earned).min(BODY_WAIT);
    }
}

impl BodyLimit {
    pub(crate) fn of(route: &str) -> Self {
        let (accepted, kept) = match route {
            "/v1/topics/{topic}/produce/batch" | "/v1/topics/{topic}/transaction" | "/v1/topics/{topic}/start" => {
                (BATCH_BYTES, BATCH_BYTES)
            }
            "/v1/topics/{topic}/produce" | "/v1/topics" | "/v1/topics/{topic}" => (MESSAGE_BYTES, MESSAGE_BYTES),
            "/v1/topics/{topic}/sqs" | "/v1/topics/{topic}/schedules/{name}" => (MESSAGE_BYTES, MESSAGE_BYTES),
            _ if route.ends_with("/signals/{name}") => (MESSAGE_BYTES, MESSAGE_BYTES),
            "/v1/topics/{topic}/ack" | "/v1/work" | "/v1/declarations" => (4 * MESSAGE_BYTES, 4 * MESSAGE_BYTES),
            "/v1/exchanges/{name}/produce" | "/v1/writes" => (MESSAGE_BYTES, MESSAGE_BYTES),
            // The largest payload must fit in Base64.
            "/v1/exchanges/{name}/route" => (2 * MESSAGE_BYTES, 2 * MESSAGE_BYTES),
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

/// Reads a body into its share of the receive budget, and decompresses it. The permit covers its copies.
pub(crate) async fn read(
    headers: &HeaderMap,
    body: &mut Body,
    limit: BodyLimit,
    share: &mut Share,
    budgets: &Budgets,
) -> Result<(RawBody, Option<OwnedSemaphorePermit>), Refusal> {
    let (raw, permit) = receive(headers, body, limit, share, Some(&budgets.large)).await?;

    // A batch is decompressed where it is parsed, because its share of the budget depends on both.
    if limit.kept < BATCH_BYTES
        && let Some(bytes) = &raw.0
        && !bytes.is_empty()
        && let Some(compression) = Compression::from_headers(headers)?
    {
        let bytes = bytes.clone();
        let slot = budgets.decoders.take(1).await?;
        let decoding = tokio::task::spawn_blocking(move || (compression.decode(&bytes, limit.kept), slot));
        let (plain, _slot) = decoding.await.map_err(|_| Refusal::stopping())?;

        let plain = plain?;
        let permit = budgets.decoded.take(plain.len()).await?;
        return Ok((RawBody(Some(plain)), Some(permit)));
    }
    Ok((raw, permit))
}

/// Reads a body for another protocol over HTTP. It counts toward the receive budget until `share` is dropped.
///
/// # Errors
/// The body is larger than `max_bytes`, is compressed or arrives too slowly, or the budget stays full.
pub async fn read_body(
    headers: &HeaderMap,
    body: &mut Body,
    max_bytes: usize,
    share: &mut Share,
) -> Result<Bytes, Failure> {
    if check_transfer_coding(headers).is_err() || !matches!(Compression::from_headers(headers), Ok(None)) {
        let text = "unsupported Content-Encoding or Transfer-Encoding: send the body uncompressed";
        return Err(Failure::new(ErrorCode::MalformedPayload, text));
    }

    let (raw, _) = receive(headers, body, BodyLimit::at_most(max_bytes), share, None).await?;
    Ok(raw.0.ok_or_else(|| too_large(ErrorCode::TooLarge, max_bytes))?)
}

/// Discards the body of a rejected request of another protocol over HTTP, so that its client sees the response.
pub async fn drain_body(headers: &HeaderMap, body: &mut Body, max_bytes: usize) {
    drain(headers, body, BodyLimit::at_most(max_bytes)).await;
}

/// Adds the headers that every response of an API has. `unread` is the rest of the request's body.
pub fn finish_response(response: &mut Response, unread: &Body) {
    // A cache would hand one lease to two consumers, or keep reporting that a message or topic does not exist yet.
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if !unread.is_end_stream() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
}

/// Reads a body. With `large`, one over [`MESSAGE_BYTES`] also needs a permit of that budget.
async fn receive(
    headers: &HeaderMap,
    body: &mut Body,
    limit: BodyLimit,
    share: &mut Share,
    large: Option<&Budget>,
) -> Result<(RawBody, Option<OwnedSemaphorePermit>), Refusal> {
    if body.is_end_stream() {
        return Ok((RawBody(Some(Bytes::new())), None));
    }
    check_transfer_coding(headers)?;

    let declared = body.size_hint().exact().map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    if declared.is_some_and(|bytes| bytes > limit.accepted) {
        Box::pin(drain(headers, body, limit)).await;
        return Err(too_large(limit.code, limit.accepted));
    }

    // Keeping stops for good when the body is too large or a budget stays full. Its size then decides the error.
    let mut kept = if declared.is_none_or(|bytes| bytes <= limit.kept) { Ok(Vec::new()) } else { Err(None) };
    let mut received = 0;
    let mut permit = None;
    let mut pace = Pace(BODY_WAIT);
    while received <= limit.drained()
        && let Some(chunk) = pace.next_chunk(body).await?
    {
        let before = received;
        received += chunk.len();
        if received > limit.kept {
            kept = Err(None);
        }

        // A body draws on a budget only once it has shown its size, and then for all of it, so that waits cannot deadlock.
        let size = declared.unwrap_or(limit.kept);
        if let Ok(bytes) = &mut kept
            && (before..received).contains(&SMALL_BYTES)
        {
            let size = if large.is_some() { size.min(MESSAGE_BYTES) } else { size };
            match Box::pin(timeout(BUDGET_WAIT, share.reserve(size))).await {
                Ok(()) => bytes.reserve_exact(size.saturating_sub(bytes.len())),
                Err(_) => kept = Err(Some(no_memory())),
            }
        }
        if let (Ok(bytes), Some(large)) = (&mut kept, large)
            && (before..received).contains(&MESSAGE_BYTES)
        {
            permit = large.take(size).await.ok();
            if permit.is_some() && share.try_resize(size) {
                bytes.reserve_exact(size.saturating_sub(bytes.len()));
            } else {
                kept = Err(Some(no_memory()));
            }
        }

        if let Ok(bytes) = &mut kept {
            bytes.extend_from_slice(&chunk);
        } else {
            permit = None;
            share.release();
        }
    }

    match kept {
        _ if received > limit.accepted => Err(too_large(limit.code, limit.accepted)),
        Ok(bytes) => Ok((RawBody(Some(bytes.into())), permit)),
        Err(None) => Ok((RawBody(None), None)),
        Err(Some(refusal)) => Err(refusal),
    }
}

/// Discards a body, unless it is too large, too slow or not sent yet.
pub(crate) async fn drain(headers: &HeaderMap, body: &mut Body, limit: BodyLimit) {
    // Reading would send `100 Continue` to a client that has asked first.
    if headers.contains_key(EXPECT) || body.size_hint().lower() > limit.drained() as u64 {
        return;
    }

    let drain = async {
        let mut received = 0;
        while received <= limit.drained()
            && let Ok(Some(chunk)) = next_chunk(body).await
        {
            received += chunk.len();
        }
    };
    // The response closes the connection if anything is left.
    let _ = timeout(BODY_WAIT, drain).await;
}

/// Whether a body is empty. If it is not, its start may be lost.
pub(crate) async fn is_empty(body: &mut Body) -> bool {
    body.size_hint().lower() == 0 && matches!(Pace(BODY_WAIT).next_chunk(body).await, Ok(None))
}

async fn next_chunk(body: &mut Body) -> Result<Option<Bytes>, axum::Error> {
    if body.is_end_stream() {
        return Ok(None);
    }
    let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await.transpose()?;
    if frame.is_none() {
        // A chunked body never reports its own end.
        *body = Body::empty();
    }
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

fn no_memory() -> Refusal {
    Refusal::new(
        ErrorCode::ReadOnlyDegraded,
        "too many large request bodies are in progress; nothing was stored: retry",
    )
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

impl<'de: 'a, 'a, const MAX: usize> Deserialize<'de> for Fields<'a, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de: 'a, 'a, const MAX: usize> Visitor<'de> for Fields<'a, MAX> {
    type Value = Self;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Self, A::Error> {
        while let Some(field) = fields.next_entry()? {
            if self.0.len() == MAX {
                return Err(de::Error::custom(format!("too many fields: the limit is {MAX}")));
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
/// The slowest upload. It bounds the time for which a body holds its share of a budget.
const BYTES_PER_SECOND_MIN: u32 = 16 << 10;
/// The longest pause in a body.
const BODY_WAIT: Duration = Duration::from_secs(10);
const BUDGET_WAIT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::{BODY_WAIT, Duration, Pace};

    #[test]
    fn only_a_trickle_runs_out_of_time() {
        let second = Duration::from_secs(1);
        for (bytes_per_second, survives) in [(1 << 20, true), (16 << 10, true), (8 << 10, false), (1, false)] {
            let mut pace = Pace(BODY_WAIT);
            for _ in 0..30 {
                pace.record(second, bytes_per_second);
            }
            assert_eq!(pace.0 >= second, survives, "{bytes_per_second}");
            assert!(pace.0 <= BODY_WAIT, "a fast start earns no longer pause");
        }
    }
}
