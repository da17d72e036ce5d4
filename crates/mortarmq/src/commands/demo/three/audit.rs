//! The demo's HTTP consumer. It uses a plain HTTP client, and records its deliveries and acks in the history itself.

use std::time::Duration;

use mortarmq_client::Recording;
use mortarmq_history::{Cause, Deliver, Outcome, Pull, Record, Recorder, Settle};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use ureq::Body;
use ureq::http::Response;

use super::tally::Tally;
use super::work::order_of;
use super::{AUDIT, TOPIC};
use crate::commands::demo::failed;
use crate::errors::Failure;

/// A blocking consumer of the group `audit`.
pub(super) struct Auditor {
    agent: ureq::Agent,
    /// Base URLs of the nodes. The first is in use, and it moves to the end if it does not respond.
    nodes: Vec<String>,
    recorder: Recorder,
    tally: Tally,
}

#[derive(Deserialize)]
struct Messages {
    messages: Vec<Message>,
}

#[derive(Deserialize)]
struct Message {
    partition: u32,
    offset: u64,
    key: String,
    payload: String,
    receipt_handle: String,
    delivery_id: u64,
    attempt: u32,
    cause: String,
    /// 0 for a first delivery.
    previous_delivery_id: u64,
    lease_ms: u64,
    commit_index: u64,
    epoch: u64,
}

#[derive(Deserialize)]
struct AckResults {
    results: Vec<AckResult>,
}

#[derive(Deserialize)]
struct AckResult {
    status: u16,
    /// With status 410: an earlier attempt has acked the message.
    #[serde(default)]
    acked: bool,
}

impl Auditor {
    /// Creates a consumer that tries the nodes in this order.
    pub(super) fn new(nodes: Vec<String>, recorder: Recorder, tally: Tally) -> Self {
        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None);
        Self { agent: config.timeout_global(Some(TIMEOUT)).build().new_agent(), nodes, recorder, tally }
    }

    /// Long-polls once, and acks the messages that arrive.
    pub(super) fn poll(&mut self) -> Result<(), Failure> {
        let url = format!("{}&max=100&wait=200ms&lease_ms={LEASE_MS}", self.url("consume"));
        let call = Recording::now_ns();
        let response = self.agent.get(url).header("X-Narad-Client", "demo").call();
        if response.as_ref().is_ok_and(|response| response.status() == 204) {
            return Ok(());
        }
        let Some(Messages { messages }) = self.body_of(response)? else {
            // The consume may have leased messages. They return when their leases expire.
            let pull = Pull { client: Some(CLIENT.into()), path: Some(path().into()), call, ret: None };
            self.recorder.record(&Record::Pull(pull));
            return Ok(());
        };
        let ret = Recording::now_ns();
        for message in &messages {
            let cause = Cause::from_word(&message.cause).ok_or_else(|| failed("a delivery has an unknown cause"))?;
            self.tally.came(AUDIT, cause.word());
            self.recorder.record(&Record::Deliver(delivery(message, call, ret)));
        }
        self.ack(&messages)
    }

    /// Acks in one request, and retries until the outcome is known. The history gets one ack per message, which spans
    /// all attempts.
    fn ack(&mut self, messages: &[Message]) -> Result<(), Failure> {
        let handles: Vec<&str> = messages.iter().map(|message| message.receipt_handle.as_str()).collect();
        let body = serde_json::json!({"receipt_handles": handles});
        let call = Recording::now_ns();
        for _ in 0..ACK_ATTEMPTS {
            let response = self.agent.post(self.url("ack")).send_json(&body);
            let number = |name: &str| response.as_ref().ok()?.headers().get(name)?.to_str().ok()?.parse().ok();
            let (commit, epoch) = (number("mortar-commit-index"), number("mortar-epoch"));
            let Some(AckResults { results }) = self.body_of(response)? else { continue };
            if results.iter().any(|result| result.status >= 500) {
                continue;
            }
            let ret = Some(Recording::now_ns());
            for (message, result) in messages.iter().zip(results) {
                let is_acked = result.status == 204 || result.acked;
                self.recorder.record(&Record::Ack(Settle {
                    client: Some(CLIENT.into()),
                    path: path().into(),
                    msg: message.payload.as_str().into(),
                    delivery_id: Some(message.delivery_id),
                    call,
                    ret,
                    outcome: if is_acked { Outcome::Ok } else { Outcome::Refused },
                    commit,
                    epoch,
                    txn: None,
                }));
                if is_acked {
                    let order = order_of(message.payload.as_bytes());
                    self.tally.acked(AUDIT, order.ok_or_else(|| failed("received a message that is not an order"))?);
                }
            }
            return Ok(());
        }
        Err(failed(&format!("an HTTP ack failed {ACK_ATTEMPTS} times")))
    }

    fn url(&self, route: &str) -> String {
        format!("{}/v1/topics/{TOPIC}/{route}?group={AUDIT}", self.nodes[0])
    }

    /// Parses a 200 response. Returns `None`, after a pause, if the request should be retried.
    fn body_of<T: DeserializeOwned>(
        &mut self,
        response: Result<Response<Body>, ureq::Error>,
    ) -> Result<Option<T>, Failure> {
        match response.and_then(|mut response| Ok((response.status().as_u16(), response.body_mut().read_to_string()?)))
        {
            Ok((200, text)) => {
                return serde_json::from_str(&text).map_err(|error| failed(&format!("invalid response: {error}")));
            }
            Ok((500.., _)) => {}
            Ok((status, text)) => return Err(failed(&format!("unexpected HTTP {status}: {text}"))),
            Err(_) => self.nodes.rotate_left(1),
        }
        std::thread::sleep(RETRY_PAUSE);
        Ok(None)
    }
}

fn delivery(message: &Message, call: u64, ret: u64) -> Deliver<'_> {
    Deliver {
        client: Some(CLIENT.into()),
        path: path().into(),
        msg: message.payload.as_str().into(),
        key: Some(message.key.as_str().into()),
        call,
        ret: Some(ret),
        partition: Some(message.partition),
        seq: Some(message.offset + 1),
        delivery_id: Some(message.delivery_id),
        attempt: Some(message.attempt),
        cause: Cause::from_word(&message.cause),
        prev: Some(message.previous_delivery_id).filter(|id| *id > 0),
        lease_ms: Some(message.lease_ms),
        // The payload is the message's id, so a changed payload shows without a hash.
        hash: None,
        commit: Some(message.commit_index),
        epoch: Some(message.epoch),
        origin: None,
        txn: None,
    }
}

fn path() -> String {
    format!("{TOPIC}/{AUDIT}")
}

/// The consumer's name in the history.
const CLIENT: &str = "audit-http";
/// Longer than a failover, but short enough that a lost response does not stall the demo.
pub(super) const LEASE_MS: u64 = 5000;
/// Longer than a node holds a request while it has no leader.
const TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// With the pauses, longer than a failover.
const ACK_ATTEMPTS: u32 = 50;
