//! The responses that carry leased messages: those of a consume, of an ack which also receives, and of a worker's request.

use axum::response::Response;
use mortarmq_calls::{Delivery, GroupName, JobDetails, Received};
use mortarmq_service::Messages;
use mortarmq_types::MonotonicTime;
use serde::Serialize;

use super::handle;
use crate::body::SMALL_BYTES;
use crate::intake::Context;
use crate::payload::{Encoding, Lease, Message};
use crate::response::json_body;

/// The most messages of one response.
pub(super) const MESSAGES_MAX: u64 = 100;
/// The size after which a receive takes no further message.
pub(super) const PAYLOAD_BYTES_MAX: u64 = 4 << 20;
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// Responds with the JSON of a body that `write` builds around the messages, with the help of [`to_line`].
pub(super) fn respond(
    node: &Context,
    topic: &str,
    Messages { received, now, permit }: Messages,
    encoding: Encoding,
    write: impl Fn(Vec<Message<'_>>, Vec<u8>) -> Vec<u8>,
) -> Response {
    let Received { group, mut messages, is_isolated, details, .. } = received;
    let has_priorities = node.queue().catalog().has_priorities(topic);
    let job_id = node.queue().job_ids(group.topic);
    let render = |deliveries: &[Delivery]| {
        let bytes = deliveries.iter().map(|delivery| delivery.record.body().len() + 576).sum();
        let messages = deliveries.iter().enumerate().map(|(index, delivery)| {
            let id = job_id(delivery.partition, delivery.seq).text().as_str().to_owned();
            let mut lease = Lease { isolated: is_isolated.then_some(true), ..lease_of(&group, delivery, now) };
            if let Some(JobDetails { retry_delay_ms, dead_job }) = details.get(index) {
                lease.retry_delay_ms = *retry_delay_ms;
                lease.last_attempt = retry_delay_ms.is_none().then_some(true);
                lease.dead_letter = dead_job.as_deref();
            }
            Message::delivered(topic, delivery, lease, encoding).with_id(id).with_priority(has_priorities)
        });
        write(messages.collect(), Vec::with_capacity(bytes))
    };

    // Escapes can make a payload six times as long. Messages that do not fit are released, the newest first.
    let (mut line, mut count) = (render(&messages), messages.len());
    while line.len() > RESPONSE_BYTES_MAX && count > 1 {
        count /= 2;
        line = render(&messages[..count]);
    }
    node.queue().release(Received::new(group, messages.split_off(count)));

    json_body(if line.len() > SMALL_BYTES { permit.attach_to(line).into() } else { line.into() })
}

/// Appends a body to an empty buffer, as one line of JSON.
pub(super) fn to_line(body: &impl Serialize, mut line: Vec<u8>) -> Vec<u8> {
    serde_json::to_writer(&mut line, body).expect("numbers, strings and lists always serialize");
    line.push(b'\n');
    line
}

fn lease_of<'a>(group: &'a GroupName, delivery: &Delivery, now: MonotonicTime) -> Lease<'a> {
    let Delivery { delivery_id, attempt, cause, previous, lease_until, .. } = *delivery;
    Lease {
        receipt_handle: Some(handle::format(group.receipt(delivery))),
        group: Some(&group.name),
        lease_ms: Some(lease_until.since_ms(now)),
        delivery_id: Some(delivery_id.get()),
        attempt: Some(attempt.get().into()),
        cause: Some(cause.word()),
        previous_delivery_id: Some(previous.get()),
        ..Lease::default()
    }
}
