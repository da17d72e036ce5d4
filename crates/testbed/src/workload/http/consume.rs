//! HTTP consumers, which long-poll for messages and handle each in a random way.

use std::time::Duration;

use mortarmq_history::{Cause, Deliver, Outcome, Pull, Record};
use mortarmq_util::Rng;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::client::{HttpClient, REQUESTS_PER_NODE, Request, Response};
use super::settle::{Action, Lease, settle};
use super::{HttpWorkload, Operation};
use crate::workload::mix::{AUDIT, BILLING, LEASE_MS};
use crate::workload::{Phase, Result, Tasks, hash_of, id_of};

/// The group of a consumer, and the form of its requests.
#[derive(Clone, Copy, Debug)]
pub struct Style {
    /// The group's name.
    pub group: &'static str,
    /// Whether the group is ordered by key.
    pub is_ordered: bool,
    /// The `max` of a batch consume, or `None` for a single message.
    pub max: Option<u32>,
    /// The lease duration to ask for, or `None` for the group's, which must be [`LEASE_MS`].
    pub lease_ms: Option<u64>,
}

/// A message in a consume response.
#[derive(Deserialize)]
struct Message {
    partition: u32,
    offset: u64,
    key: Option<String>,
    payload: Box<RawValue>,
    /// Unix seconds.
    timestamp: u64,
    receipt_handle: String,
    delivery_id: u64,
    attempt: u32,
    cause: String,
    /// 0 for none.
    previous_delivery_id: u64,
    commit_index: u64,
    epoch: u64,
}

#[derive(Deserialize)]
struct Batch {
    messages: Vec<Message>,
}

/// Consumes until all groups are empty.
///
/// # Errors
/// A response that the API does not allow.
pub(super) async fn run(http: HttpWorkload, style: Style, number: usize, mut rng: Rng) -> Result {
    let mut client = HttpClient::new(&http, format!("http-consumer-{number}"), number);
    let mut handlers = Tasks::default();
    while http.workload.phase() < Phase::End {
        // Sometimes disconnect while the request is waiting or being answered.
        let disconnects = http.workload.phase() == Phase::Load && rng.one_in(30);
        let leases = poll(&mut client, style, disconnects.then(|| rng.ms(1, 10))).await?;

        let is_calm = http.workload.phase() > Phase::Load;
        let mut settler = client.clone();
        if rng.coin() {
            settler.next_node();
        }
        if leases.len() > 1 && (is_calm || rng.coin()) {
            handlers.spawn(async move { settle(&mut settler, &leases, Action::Ack).await });
        } else {
            for lease in leases {
                handlers.spawn(handle(settler.clone(), lease, rng.fork()));
            }
        }
        handlers.shrink_to(HANDLERS_MAX).await?;
        if rng.one_in(REQUESTS_PER_NODE) {
            client.next_node();
        }
    }
    handlers.join().await
}

/// Sends one long poll, and acks its messages in one request.
pub(super) async fn poll_and_ack(client: &mut HttpClient, style: Style) -> Result {
    let leases = poll(client, style, None).await?;
    if leases.is_empty() { Ok(()) } else { settle(client, &leases, Action::Ack).await }
}

/// Sends one long poll and records its deliveries.
async fn poll(client: &mut HttpClient, style: Style, timeout: Option<Duration>) -> Result<Vec<Lease>, String> {
    let max = style.max.map(|max| format!("&max={max}")).unwrap_or_default();
    let lease_ms = style.lease_ms.map(|lease_ms| format!("&lease_ms={lease_ms}")).unwrap_or_default();
    let mut request = Request::get(format!("consume?group={}&wait=300ms{max}{lease_ms}", style.group));
    request.timeout = timeout;

    let response = client.send(&request).await;
    let outcome = response.outcome(&[200, 204])?;
    if outcome == Outcome::Unknown {
        let name = client.name.as_str().into();
        let path = client.http.workload.path(style.group).into();
        let pull = Pull { client: Some(name), path: Some(path), call: response.call, ret: None };
        client.http.history.record(&Record::Pull(pull));
    }
    if outcome != Outcome::Ok {
        client.fail_over().await;
    }
    if response.status != Some(200) {
        return Ok(Vec::new());
    }
    let (messages, operation) = match style.max {
        Some(_) => (response.json::<Batch>()?.messages, Operation::BatchConsume),
        None => (vec![response.json()?], Operation::Consume),
    };
    client.http.succeeded(operation);
    let lease = |(index, message): (usize, &Message)| {
        let mut lease = record(client, style, &response, message)?;
        let follows_its_key = message.key.is_some() && messages[..index].iter().any(|other| other.key == message.key);
        if style.is_ordered && follows_its_key {
            // In an ordered group the lease ends early if the earlier message fails.
            lease.live_until = 0;
        }
        Ok(lease)
    };
    messages.iter().enumerate().map(lease).collect()
}

/// Records and counts a delivery.
fn record(client: &HttpClient, style: Style, response: &Response, message: &Message) -> Result<Lease, String> {
    let path = client.http.workload.path(style.group);
    let value = message.payload.get().as_bytes();
    let msg = id_of(value).ok_or_else(|| format!("a message has no id: {response}"))?;
    let cause: Cause = message.cause.parse().map_err(|_| format!("unknown cause: {response}"))?;
    let lease_ms = style.lease_ms.unwrap_or(LEASE_MS);
    client.http.history.record(&Record::Deliver(Deliver {
        client: Some(client.name.as_str().into()),
        path: path.as_str().into(),
        msg: msg.as_str().into(),
        key: message.key.as_deref().map(Into::into),
        call: response.call,
        ret: Some(response.ret),
        partition: Some(message.partition),
        seq: Some(message.offset + 1),
        delivery_id: Some(message.delivery_id),
        attempt: Some(message.attempt),
        cause: Some(cause),
        prev: Some(message.previous_delivery_id).filter(|previous| *previous != 0),
        lease_ms: Some(lease_ms),
        hash: Some(hash_of(value).into()),
        commit: Some(message.commit_index),
        epoch: Some(message.epoch),
        origin: None,
        txn: None,
        priority: None,
    }));
    client.http.tally.record_delivery(&path, &msg, cause.word(), message.timestamp * 1_000);
    let (handle, live_until) = (message.receipt_handle.clone(), response.call + lease_ms * 1_000_000);
    Ok(Lease { group: style.group, msg, delivery_id: message.delivery_id, handle, live_until })
}

/// Handles one message in a random way.
async fn handle(mut client: HttpClient, lease: Lease, mut rng: Rng) -> Result {
    let mut lease = [lease];
    if client.http.workload.phase() > Phase::Load {
        return settle(&mut client, &lease, Action::Ack).await;
    }
    match rng.below(100) {
        0..6 => return settle(&mut client, &lease, Action::Nack).await,
        6..9 => return settle(&mut client, &lease, Action::Release).await,
        9..11 => return settle(&mut client, &lease, Action::DeadLetter).await,
        // Let the lease expire.
        11 => return Ok(()),
        12..17 => {
            tokio::time::sleep(rng.ms(5, 100)).await;
            settle(&mut client, &lease, Action::Extend { lease_ms: None }).await?;
            client.next_node();
        }
        // Hold the message beyond its first lease, often across a failover.
        17 => {
            settle(&mut client, &lease, Action::Extend { lease_ms: Some(2 * LEASE_MS) }).await?;
            tokio::time::sleep(Duration::from_millis(LEASE_MS) + rng.ms(100, 600)).await;
        }
        // Ack after the lease may have expired.
        18 => tokio::time::sleep(Duration::from_millis(LEASE_MS) + rng.ms(100, 600)).await,
        // Ack twice, through two nodes.
        19..22 => {
            settle(&mut client, &lease, Action::Ack).await?;
            lease[0].live_until = 0;
            client.next_node();
        }
        22..32 => tokio::time::sleep(rng.ms(1, 200)).await,
        _ => {}
    }
    settle(&mut client, &lease, Action::Ack).await
}

/// The consumers of a run. No lease is longer than the group's, because the checker assumes that an extend never
/// shortens a lease.
pub(super) const STYLES: [Style; 4] = [
    Style { group: BILLING, is_ordered: true, max: None, lease_ms: None },
    Style { group: BILLING, is_ordered: true, max: Some(16), lease_ms: None },
    Style { group: AUDIT, is_ordered: false, max: None, lease_ms: Some(LEASE_MS / 2) },
    Style { group: AUDIT, is_ordered: false, max: Some(16), lease_ms: None },
];
/// Bounds the threads that a consumer's settles block during an outage.
const HANDLERS_MAX: usize = 32;
