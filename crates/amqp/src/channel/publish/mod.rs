//! `basic.publish`: the checks between the client and the [`Publisher`].

mod confirms;
mod message;
mod producers;
mod publisher;

use std::collections::BTreeMap;

use mortarmq_types::MonotonicTime;

pub(super) use self::message::{Encoder, Message};
pub use self::producers::ProducerPool;
pub(super) use self::publisher::Publisher;
use super::inbox::Input;
use super::methods::Lookup;
use super::{Channel, FoundExchange, MethodId, TopologyRequest, Upstream};
use crate::message::{DIGESTS_MAX, Properties};
use crate::names::REPLY_TO;
use crate::{Exception, frame};

/// A publish that uses direct reply-to. It is encoded in its turn, because the reply queue may not exist before.
pub(super) struct DirectRequest {
    exchange: String,
    routing_key: String,
    is_mandatory: bool,
    properties: Vec<u8>,
    body: Vec<u8>,
}

/// The exchanges that a channel has found, and when.
///
/// The shard would refuse a missing exchange too, but by then the acks that follow the publish would have taken effect.
#[derive(Default)]
pub(super) struct Exchanges(BTreeMap<String, (FoundExchange, MonotonicTime)>);

impl<U: Upstream> Channel<U> {
    /// Queues a `basic.publish` with its content.
    pub fn handle_publish(&mut self, publish: &frame::Publish<'_>) {
        if self.accepts_input() {
            let input = self.read_publish(publish);
            self.inbox.push(input.unwrap_or_else(|exception| Input::Error(exception, MethodId::PUBLISH)));
        }
    }

    fn read_publish(&mut self, publish: &frame::Publish<'_>) -> Result<Input, Exception> {
        let properties = Properties::parse(publish.properties)?;
        if let Some(claimed) = properties.user_id()
            && let Some(user) = &self.config.user
            && claimed != user.as_bytes()
        {
            let claimed = String::from_utf8_lossy(claimed);
            let text = format!("user_id property set to '{claimed}' but authenticated user was '{user}'");
            return Err(Exception::precondition_failed(text));
        }

        if properties.reply_to() == Some(REPLY_TO.as_bytes()) {
            return Ok(Input::DirectRequest(Box::new(DirectRequest::new(publish))));
        }
        self.encoder.encode(&self.config.vhost, publish, properties, None).map(Input::Publish)
    }

    pub(super) fn publish_request(&mut self, request: &DirectRequest) -> Result<(), Exception> {
        let Some(queue) = self.members.reply_queue() else {
            let text = format!("fast reply consumer does not exist; consume from '{REPLY_TO}' on this channel first");
            return Err(Exception::precondition_failed(text));
        };

        let properties = Properties::parse(&request.properties)?;
        let message = self.encoder.encode(&self.config.vhost, &request.as_publish(), properties, Some(queue))?;
        self.publish(message)
    }

    pub(super) fn publish(&mut self, message: Message) -> Result<(), Exception> {
        let Some(exchange) = self.exchanges.find(self.now, &message) else {
            let name = message.exchange().to_owned();
            self.inbox.put_back(Input::Publish(message));
            self.request(TopologyRequest::FindExchange(name.clone()), Lookup::Exchange(name));
            return Ok(());
        };

        if exchange.matches_headers && message.omitted_headers > DIGESTS_MAX {
            let text =
                format!("a headers exchange can match 48 headers in 4 KiB and {DIGESTS_MAX} more; send fewer headers");
            return Err(Exception::precondition_failed(text));
        }

        match &mut self.transaction {
            Some(transaction) => transaction.add_message(message)?,
            None => self.publisher.push(message),
        }
        Ok(())
    }
}

impl DirectRequest {
    fn new(publish: &frame::Publish<'_>) -> Self {
        Self {
            exchange: publish.exchange.to_owned(),
            routing_key: publish.routing_key.to_owned(),
            is_mandatory: publish.is_mandatory,
            properties: publish.properties.to_vec(),
            body: publish.body.to_vec(),
        }
    }

    fn as_publish(&self) -> frame::Publish<'_> {
        let Self { exchange, routing_key, is_mandatory, properties, body } = self;
        frame::Publish { exchange, routing_key, is_mandatory: *is_mandatory, properties, body }
    }

    pub(super) fn held_bytes(&self) -> usize {
        size_of::<Self>() + self.exchange.len() + self.routing_key.len() + self.properties.len() + self.body.len()
    }
}

impl Exchanges {
    fn find(&self, now: MonotonicTime, message: &Message) -> Option<FoundExchange> {
        if message.exchange().is_empty() {
            return Some(FoundExchange::default());
        }

        let (exchange, found_at) = self.0.get(message.exchange())?;
        (message.omitted_headers == 0 || now.since_ms(*found_at) < TYPE_MAX_AGE_MS).then_some(*exchange)
    }

    pub(super) fn insert(&mut self, now: MonotonicTime, name: String, exchange: FoundExchange) {
        if self.0.len() == EXCHANGES_MAX {
            self.0.pop_first();
        }
        self.0.insert(name, (exchange, now));
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }
}

/// Bounds the memory of a channel that publishes to many temporary exchanges.
const EXCHANGES_MAX: usize = 1024;
/// Another client can replace an exchange with one of another type. That matters only for a message whose headers do not fit.
const TYPE_MAX_AGE_MS: u64 = 1000;
