//! HTTP producers and consumers, one task per connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use tokio::task::JoinSet;

use super::connection::{Connection, get, open_all, post};
use crate::bench::{Recorder, Span};
use crate::commands::bench::phase::Load;
use crate::errors::Failure;

/// Produces on all connections until the measurement window ends.
pub(super) async fn produce(
    connections: Vec<Connection>,
    topic: &str,
    load: Load,
    span: Span,
) -> Result<Recorder, Failure> {
    repeat(connections, produce_request(topic, load), u64::from(load.batch), span).await
}

/// Sends one request, which has `messages` messages, again and again on all connections until the measurement window ends.
pub(super) async fn repeat(
    connections: Vec<Connection>,
    request: Vec<u8>,
    messages: u64,
    span: Span,
) -> Result<Recorder, Failure> {
    let id_at = request.windows(UNIQUE_ID.len()).position(|part| part == UNIQUE_ID.as_bytes());
    let mut tasks = JoinSet::new();
    for (number, mut connection) in connections.into_iter().enumerate() {
        let mut request = request.clone();
        tasks.spawn(async move {
            let mut recorder = Recorder::new(span);
            for count in (0_u64..).take_while(|_| !span.is_over()) {
                if let Some(at) = id_at {
                    request[at..at + UNIQUE_ID.len()].copy_from_slice(format!("{number:08x}{count:016x}").as_bytes());
                }
                let begun = Instant::now();
                connection.call(&request).await?;
                recorder.record(begun, messages);
            }
            Ok(recorder)
        });
    }
    Recorder::merge(span, tasks).await
}

/// Creates the consumer group and produces a backlog of at least `messages` messages. Returns its size.
pub(super) async fn fill(address: &str, topic: &str, load: Load, messages: u64) -> Result<u64, Failure> {
    Connection::open(address).await?.call(&get(&format!("{topic}/consume"))).await?;
    fill_with(address, produce_request(topic, Load { batch: FILL_BATCH, ..load }), FILL_BATCH.into(), messages).await
}

/// Sends a request of `batch` messages until at least `messages` messages are stored. Returns their number.
pub(super) async fn fill_with(address: &str, request: Vec<u8>, batch: u64, messages: u64) -> Result<u64, Failure> {
    let request: Arc<[u8]> = request.into();
    let per_round = batch * u64::from(FILL_CONNECTIONS);
    let rounds = messages.div_ceil(per_round);
    let mut tasks = JoinSet::new();
    for mut connection in open_all(address, FILL_CONNECTIONS).await? {
        let request = Arc::clone(&request);
        tasks.spawn(async move {
            for _ in 0..rounds {
                connection.call(&request).await?;
            }
            Ok::<_, Failure>(())
        });
    }
    tasks.join_all().await.into_iter().collect::<Result<(), _>>()?;
    Ok(rounds * per_round)
}

/// Consumes and acks until the measurement window ends or `backlog` messages are acked. Each request takes up to
/// `load.credit` messages. A recorded latency covers a consume and its ack.
pub(super) async fn consume(
    connections: Vec<Connection>,
    topic: &str,
    load: Load,
    span: Span,
    backlog: u64,
) -> Result<Recorder, Failure> {
    let max = if load.credit > 1 { format!("&max={}", load.credit) } else { String::new() };
    let (receive, topic) = (get(&format!("{topic}/consume?wait={WAIT}{max}")), topic.to_owned());
    let cycle = Cycle {
        receive,
        ack: move |response: &[u8]| ack_request(&topic, load, response),
        count: if load.credit > 1 { |results| text(results).matches(ACKED).count() as u64 } else { |_| 1 },
    };
    drain(connections, cycle, span, backlog).await
}

/// The two requests that a consumer alternates between.
pub(super) struct Cycle<F> {
    pub(super) receive: Vec<u8>,
    /// Encodes the ack of the messages in a response; `None` if there are none.
    pub(super) ack: F,
    /// The number of messages that the response to an ack confirms.
    pub(super) count: fn(&[u8]) -> u64,
}

/// Runs a cycle on all connections until the measurement window ends or `backlog` messages are acked.
pub(super) async fn drain(
    connections: Vec<Connection>,
    cycle: Cycle<impl Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync + 'static>,
    span: Span,
    backlog: u64,
) -> Result<Recorder, Failure> {
    let (cycle, acked) = (Arc::new(cycle), Arc::new(AtomicU64::new(0)));
    let mut tasks = JoinSet::new();
    for mut connection in connections {
        let (cycle, acked) = (Arc::clone(&cycle), Arc::clone(&acked));
        tasks.spawn(async move {
            let mut recorder = Recorder::new(span);
            while !span.is_over() && acked.load(Ordering::Relaxed) < backlog {
                let begun = Instant::now();
                let Some(ack) = (cycle.ack)(connection.call(&cycle.receive).await?) else { continue };
                let count = (cycle.count)(connection.call(&ack).await?);
                recorder.record(begun, count);
                acked.fetch_add(count, Ordering::Relaxed);
            }
            Ok(recorder)
        });
    }
    Recorder::merge(span, tasks).await
}

/// Encodes a single produce or a batch. Each payload is a JSON string of `load.value_bytes` bytes, including its
/// quotes.
fn produce_request(topic: &str, load: Load) -> Vec<u8> {
    let payload = format!("\"{}\"", "m".repeat(load.value_bytes as usize - 2));
    if load.batch == 1 {
        return post(format_args!("{topic}/produce"), &payload);
    }
    let messages = vec![format!(r#"{{"payload":{payload}}}"#); usize::from(load.batch)].join(",");
    post(format_args!("{topic}/produce/batch"), &format!(r#"{{"messages":[{messages}]}}"#))
}

/// Encodes the ack of the messages in a consume response; `None` if there are none. A text search is enough to find the
/// receipt handles, because the payloads are known.
fn ack_request(topic: &str, load: Load, response: &[u8]) -> Option<Vec<u8>> {
    let mut handles = text(response).split(HANDLE).skip(1).filter_map(|rest| Some(rest.split_once('"')?.0));
    let first = handles.next()?;
    if load.credit == 1 {
        return Some(post(format_args!("{topic}/ack?receipt_handle={first}"), ""));
    }
    let list = handles.fold(first.to_owned(), |list, handle| list + "\",\"" + handle);
    Some(post(format_args!("{topic}/ack"), &format!(r#"{{"receipt_handles":["{list}"]}}"#)))
}

fn text(body: &[u8]) -> &str {
    std::str::from_utf8(body).unwrap_or_default()
}

const HANDLE: &str = r#""receipt_handle":""#;
/// A successful result in the response to a batch ack.
const ACKED: &str = r#""status":204"#;
/// How long a consumer waits for a message before it checks whether the phase has ended.
const WAIT: &str = "50ms";
const FILL_BATCH: u16 = 100;
const FILL_CONNECTIONS: u16 = 10;

/// [`repeat`] replaces this text with another one in each request.
pub(super) const UNIQUE_ID: &str = "unique-id-of-the-request";
