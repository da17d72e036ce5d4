//! Runs the SQS phases, in the JSON protocol and without signatures, against the broker or another SQS server.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::connection::{Connection, open_all};
use super::load;
use crate::bench::Span;
use crate::commands::bench::measure::{Extent, Sample, Used, WARM_UP, watched};
use crate::commands::bench::phase::{HttpWork, Load, SqsPhase};
use crate::commands::bench::target::Target;
use crate::errors::Failure;

/// Runs an SQS phase on a new queue, whose name starts with `prefix`.
pub(in crate::commands::bench) async fn run(
    target: &Target,
    prefix: &str,
    phase: SqsPhase,
    load: Load,
    extent: Extent,
) -> Result<Sample, Failure> {
    let address = match phase.other_server {
        Some(address) => address.to_string(),
        None => target.sqs_address().await?,
    };
    let queue = Arc::new(Queue::create(address, &format!("{prefix}-sqs")).await?);
    let body = "m".repeat(load.value_bytes as usize);
    let (recorder, used, elapsed) = match phase.work {
        HttpWork::Produce => {
            let (connections, span) =
                (open_all(&queue.address, load.producers).await?, Span::after(WARM_UP, extent.length));
            // Every SDK sends this header, and it costs the broker an idempotency key.
            let header = format!("amz-sdk-invocation-id: {}\r\n", load::UNIQUE_ID);
            let parameters = json!({"QueueUrl": queue.url, "MessageBody": body}).to_string();
            let request = encode(&queue.address, "SendMessage", &header, &parameters);
            let (sent, used) = watched(target, span, load::repeat(connections, request, 1, span)).await?;
            let elapsed = sent.span();
            (sent, used, elapsed)
        }
        HttpWork::Consume => {
            let backlog = queue.fill(&body, extent.backlog).await?;
            let connections = open_all(&queue.address, load.consumers).await?;
            let (span, deleter) = (Span::after(Duration::ZERO, extent.length), Arc::clone(&queue));
            let cycle = load::Cycle {
                receive: queue.request("ReceiveMessage", json!({})),
                ack: move |response: &[u8]| deleter.delete_request(response),
                count: |_| 1,
            };
            let (deleted, used) = watched(target, span, load::drain(connections, cycle, span, backlog)).await?;
            let elapsed = deleted.drain_time(backlog);
            (deleted, used, elapsed)
        }
    };
    Connection::open(&queue.address).await?.call(&queue.request("DeleteQueue", json!({}))).await?;
    // Only the broker's processes are watched.
    Ok(Sample::of(&recorder, elapsed, if phase.other_server.is_some() { Used::default() } else { used }))
}

/// A queue on a server. Its URL is only ever a parameter, so every request goes to `address`.
struct Queue {
    address: String,
    url: Value,
}

impl Queue {
    async fn create(address: String, name: &str) -> Result<Self, Failure> {
        let request = encode(&address, "CreateQueue", "", &json!({"QueueName": name}).to_string());
        let created = serde_json::from_slice::<Value>(Connection::open(&address).await?.call(&request).await?);
        let url =
            created.ok().and_then(|mut response| response.get_mut("QueueUrl").map(Value::take)).ok_or_else(|| {
                Failure::refused(
                    format!("{address} returned no QueueUrl"),
                    "use a server that has the SQS JSON protocol",
                )
            })?;
        Ok(Self { address, url })
    }

    /// Sends a backlog of at least `messages` messages, and returns its size.
    async fn fill(&self, body: &str, messages: u64) -> Result<u64, Failure> {
        let batch = (BATCH_BYTES_MAX / body.len()).clamp(1, BATCH_ENTRIES_MAX);
        let entries: Vec<_> = (0..batch).map(|id| json!({"Id": id.to_string(), "MessageBody": body})).collect();
        let request = self.request("SendMessageBatch", json!({"Entries": entries}));
        load::fill_with(&self.address, request, batch as u64, messages).await
    }

    /// Encodes the delete of the message in a response; `None` if there is none.
    fn delete_request(&self, response: &[u8]) -> Option<Vec<u8>> {
        let after_name = std::str::from_utf8(response).ok()?.split_once("\"ReceiptHandle\"")?.1;
        let handle = after_name.split('"').nth(1)?;
        let body = format!(r#"{{"QueueUrl":{},"ReceiptHandle":"{handle}"}}"#, self.url);
        Some(encode(&self.address, "DeleteMessage", "", &body))
    }

    fn request(&self, action: &str, mut parameters: Value) -> Vec<u8> {
        parameters["QueueUrl"] = self.url.clone();
        encode(&self.address, action, "", &parameters.to_string())
    }
}

fn encode(host: &str, action: &str, headers: &str, body: &str) -> Vec<u8> {
    format!(
        "POST / HTTP/1.1\r\nhost: {host}\r\nx-amz-target: AmazonSQS.{action}\r\n{headers}\
         content-type: application/x-amz-json-1.0\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

const BATCH_ENTRIES_MAX: usize = 10;
/// The limit of older servers; the current one is 1 MiB.
const BATCH_BYTES_MAX: usize = 256 << 10;
