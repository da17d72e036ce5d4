//! Publishes one message to an exchange, without a connection.

use bytes::BytesMut;
use mortarmq_admin_api as view;
use mortarmq_calls::refusal::unexpected_response;
use mortarmq_calls::{Call, CallResponse, Failure};
use mortarmq_shard::command::NewRoute;
use mortarmq_shard::exchange::{EXCHANGE_HEADER, ROUTING_KEY_HEADER};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{PublishRunBuilder, RouteResult, Routed};
use mortarmq_types::{Position, ProducerId, ProducerSeq, TopicIncarnation};
use mortarmq_wire::{ErrorCode, Outcome, RecordBody, write_body};

use super::{refused, unknown_exchange};
use crate::access::Action;
use crate::access::login::Caller;
use crate::messages::{Message, check_times, sizes};
use crate::queue::Queue;

/// Where a message enters, and what happens if a topic refuses it.
#[derive(Clone, Copy, Debug)]
pub struct RouteEntry<'a> {
    pub exchange: &'a str,
    pub routing_key: &'a str,
    /// Whether the other topics store it all the same.
    pub is_partial: bool,
}

impl Queue {
    /// Stores a message in the topics that an exchange routes it to. It needs `produce` on the exchange only.
    ///
    /// # Errors
    /// As [`Self::publish`]. `QUEUE_FULL` uses up the sequence number.
    pub async fn route(
        &self,
        caller: &Caller,
        RouteEntry { exchange, routing_key, is_partial }: RouteEntry<'_>,
        message: &Message,
        producer: Option<(ProducerId, ProducerSeq)>,
    ) -> Result<(Position, view::Routed), Failure> {
        caller.require_on_exchange(Action::Produce, exchange)?;
        // In a command, the empty name would turn the key into a topic's name.
        if exchange.is_empty() {
            return Err(unknown_exchange(exchange));
        }
        self.refuse_if_stopping()?;
        let _permit = self.produces.admit(caller, 1)?;

        let body = encode_body(caller, message, [(EXCHANGE_HEADER, exchange), (ROUTING_KEY_HEADER, routing_key)])?;
        let (parsed, _) = RecordBody::parse(&body, true).expect("it was encoded within the same limits");
        let (producer_id, producer_seq) = producer.unwrap_or_default();
        let record = NewRecord { producer_id, producer_seq, key: &message.key, has_headers: true, body: &body };

        let keys = [routing_key.as_bytes()];
        let route = NewRoute {
            priority: message.priority.unwrap_or(0),
            is_partial,
            times: message.times,
            idempotency_key: message.idempotency_key,
            ..NewRoute::new(exchange, &keys, record, sizes(&parsed))
        };
        let mut run = PublishRunBuilder::default();
        run.add_route(&route).map_err(refused)?;

        let reply = self.call(Call::Publish(run.take().expect("one route was added")), Outcome::Unknown).await;
        let CallResponse::Routed(Routed { result, deduplicated, refused_by, mut stored_in }) = reply.result? else {
            return Err(unexpected_response());
        };
        let refused_copies = match result {
            RouteResult::Stored { .. } | RouteResult::Unroutable => None,
            RouteResult::Partial { refused, .. } => Some(refused),
            RouteResult::QueueFull { topic } => return Err(self.queue_full(topic, &refused_by)),
        };
        stored_in.retain(|topic| caller.rights.may_see(topic));
        Ok((
            reply.position,
            view::Routed { copies: result.copies(), stored_in, deduplicated, refused_copies, refused_by },
        ))
    }

    fn queue_full(&self, topic: TopicIncarnation, refused_by: &[String]) -> Failure {
        let catalog = self.catalog();
        let found = catalog.topics().find(|(_, listing)| listing.id == topic);
        let subject = found.map_or_else(|| "a bound topic".to_owned(), |(name, _)| format!("topic {name:?}"));
        let others = if refused_by.len() > 1 { format!(" (refused by {refused_by:?})") } else { String::new() };

        let text = format!(
            "{subject} has reached max_ready or max_ready_bytes{others}, so no topic stored the message; retry when its \
             consumers have caught up, with the next sequence number if the message has one, or let the others store it with `partial`"
        );
        Failure { retry_after_ms: FULL_RETRY_AFTER_MS, ..Failure::new(ErrorCode::QueueFull, text) }
    }
}

/// Checks a message, and encodes its key, headers and value with the headers that record its route.
fn encode_body(caller: &Caller, message: &Message, route: [(&str, &str); 2]) -> Result<BytesMut, Failure> {
    check_times(message.times)?;
    if message.partition.is_some() {
        let text = "a message for an exchange cannot name a partition; give it a key or a priority";
        return Err(Failure::new(ErrorCode::MalformedPayload, text));
    }

    let message = message.stripped(&caller.rights);
    let mut headers: Vec<_> = message.header_slices().collect();
    headers.extend(route.map(|(name, value)| (name.as_bytes(), value.as_bytes())));

    let mut body = BytesMut::new();
    write_body(&mut body, &message.key, Some(&headers), &message.value).map_err(|error| {
        Failure::new(ErrorCode::MalformedPayload, format!("{error} (the route takes two of a message's headers)"))
    })?;
    Ok(body)
}

const FULL_RETRY_AFTER_MS: u32 = 1000;
