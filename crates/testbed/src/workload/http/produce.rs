//! HTTP producers, which send single messages and batches and wait for each response.
//!
//! A refused message is never sent again, so the checker finds it if the broker stored it. All attempts of a message
//! form one record, so the checker finds it if the broker stored it twice.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use mortarmq_client::Recording;
use mortarmq_history::{Outcome, Publish, Record};
use mortarmq_util::Rng;
use serde::Deserialize;
use serde_json::{Value, json};

use super::client::{HttpClient, REQUESTS_PER_NODE, Request, Response};
use super::{HttpWorkload, Operation};
use crate::workload::mix::random_drafts;
use crate::workload::{Draft, Phase, Result, hash_of};

/// How a producer makes retries safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deduplication {
    /// `Mortar-Producer-Id` and `Mortar-Producer-Seq`.
    Sequence,
    /// The message's id as its idempotency key.
    Key,
    /// The producer never retries.
    None,
}

struct Producer {
    client: HttpClient,
    deduplication: Deduplication,
    producer_id: u64,
    next_seq: u64,
}

/// The position of a confirmed message.
#[derive(Clone, Copy, Deserialize)]
struct Stored {
    partition: u32,
    offset: u64,
    #[serde(default)]
    deduplicated: bool,
}

#[derive(Deserialize)]
struct Batch {
    messages: Vec<Stored>,
}

/// Publishes until the load phase ends.
///
/// # Errors
/// A response that the API does not allow.
pub(super) async fn run(http: HttpWorkload, deduplication: Deduplication, number: usize, mut rng: Rng) -> Result {
    let client = HttpClient::new(&http, format!("http-producer-{number}"), number);
    let mut producer = Producer { client, deduplication, producer_id: 1 + (rng.next_u64() >> 2), next_seq: 1 };
    let mut drafts = random_drafts(format!("h{number}"), MAX_FILLER_BYTES, rng.fork());

    while http.workload.phase() == Phase::Load {
        let messages = if rng.one_in(8) { rng.between(2, 5) } else { 1 };
        let batch: Vec<Draft> = drafts.by_ref().take(messages as usize).collect();
        producer.publish(&batch).await?;
        if rng.one_in(REQUESTS_PER_NODE) {
            producer.client.next_node();
        }
        tokio::time::sleep(BETWEEN_SENDS).await;
    }
    Ok(())
}

impl Producer {
    /// Publishes and records messages. After an unknown outcome, a deduplicating producer retries until it succeeds.
    async fn publish(&mut self, drafts: &[Draft]) -> Result<(), String> {
        let request = self.request(drafts);
        let (call, called) = (Recording::now_ns(), Instant::now());
        let mut is_retrying = false;
        let (response, outcome) = loop {
            let response = self.client.send(&request).await;
            let outcome = response.outcome(&[202])?;
            if outcome != Outcome::Ok {
                self.client.fail_over().await;
            }
            is_retrying |= outcome == Outcome::Unknown && self.deduplication != Deduplication::None;
            if outcome == Outcome::Ok || !is_retrying {
                break (response, outcome);
            }
        };
        self.record(drafts, call, &response, outcome)?;
        if outcome == Outcome::Ok {
            // A refused publish does not consume its numbers, so the next one reuses them.
            self.next_seq += drafts.len() as u64;
            for draft in drafts {
                self.client.http.tally.record_confirm(&draft.id, called);
            }
            self.client.http.succeeded(if drafts.len() == 1 { Operation::Produce } else { Operation::BatchProduce });
        }
        Ok(())
    }

    fn request(&self, drafts: &[Draft]) -> Request {
        let idempotency_key = |draft: &Draft| (self.deduplication == Deduplication::Key).then(|| draft.id.clone());
        let mut request = if let [draft] = drafts {
            let mut request = Request::post(format!("produce?key={}", draft.key), draft.value.clone());
            request.headers.extend(idempotency_key(draft).map(|key| ("idempotency-key", key)));
            request.headers.extend(draft.delay_ms.map(|delay_ms| ("mortar-delay-ms", delay_ms.to_string())));
            request
        } else {
            let message = |draft: &Draft| {
                let payload: Value = serde_json::from_slice(&draft.value).expect("every value is a JSON string");
                let mut message = json!({"payload": payload, "key": draft.key});
                if let Some(key) = idempotency_key(draft) {
                    message["idempotency_key"] = key.into();
                }
                if let Some(delay_ms) = draft.delay_ms {
                    message["delay_ms"] = delay_ms.into();
                }
                message
            };
            let body = json!({"messages": drafts.iter().map(message).collect::<Vec<_>>()});
            Request::post("produce/batch".to_owned(), body.to_string().into_bytes())
        };
        if self.deduplication == Deduplication::Sequence {
            request.headers.push(("mortar-producer-id", self.producer_id.to_string()));
            request.headers.push(("mortar-producer-seq", self.next_seq.to_string()));
        }
        request
    }

    fn record(&self, drafts: &[Draft], call: u64, response: &Response, outcome: Outcome) -> Result<(), String> {
        let is_numbered = self.deduplication == Deduplication::Sequence;
        let (commit, epoch) = (outcome == Outcome::Ok).then(|| response.position()).transpose()?.unzip();
        let mut stored = if outcome == Outcome::Ok { stored(response, drafts.len())? } else { Vec::new() }.into_iter();
        for (draft, producer_seq) in drafts.iter().zip(self.next_seq..) {
            let stored = stored.next();
            self.client.http.history.record(&Record::Publish(Publish {
                client: Some(self.client.name.as_str().into()),
                topic: self.client.http.workload.topic.as_ref().into(),
                msg: draft.id.as_str().into(),
                key: (!draft.key.is_empty()).then(|| draft.key.as_str().into()),
                call,
                ret: (outcome != Outcome::Unknown).then_some(response.ret),
                outcome,
                partition: stored.map(|stored| stored.partition),
                seq: stored.map(|stored| stored.offset + 1),
                producer_id: is_numbered.then_some(self.producer_id),
                producer_seq: is_numbered.then_some(producer_seq),
                delay_ms: draft.delay_ms,
                dedup: stored.map(|stored| stored.deduplicated),
                hash: Some(hash_of(&draft.value).into()),
                commit,
                epoch,
                txn: None,
            }));
        }
        Ok(())
    }
}

/// Reads the positions of `count` confirmed messages from the headers, or for a batch from the body.
fn stored(response: &Response, count: usize) -> Result<Vec<Stored>, String> {
    if count == 1 {
        let (partition, deduplicated) = (response.header("mortar-partition")?, response.header("mortar-deduplicated")?);
        let offset = response.header::<NonZeroU64>("mortar-sequence")?.get() - 1;
        return Ok(vec![Stored { partition, offset, deduplicated }]);
    }
    let Batch { messages } = response.json()?;
    if messages.len() == count { Ok(messages) } else { Err(format!("expected {count} positions, but {response}")) }
}

/// The producers of a run.
pub(super) const PRODUCERS: [Deduplication; 5] =
    [Deduplication::Sequence, Deduplication::Sequence, Deduplication::Key, Deduplication::Key, Deduplication::None];
/// Gives a few hundred publishes per second in total.
const BETWEEN_SENDS: Duration = Duration::from_millis(20);
/// Makes the journal grow fast enough to cause checkpoints and roll-overs.
const MAX_FILLER_BYTES: u64 = 2_000;
