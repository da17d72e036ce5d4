//! The routes of a pipeline, alone or in a transaction. They name their exchange or topics, so they need no lookup.

use std::task::{Poll, ready};

use mortarmq_calls::{Failure, GroupSettles, Request};
use mortarmq_shard::PublishRunBuilder;
use mortarmq_shard::command::NewRoute;
use mortarmq_shard::names::is_reply_queue;
use mortarmq_types::TopicIncarnation;
use mortarmq_wire::ErrorCode;

use super::Pipeline;
use super::publish::RECORD_OVERHEAD_BYTES;
use super::topics::forbidden;
use crate::access::Action;
use crate::exchanges::refused;
use crate::messages::check_time_ranges;

impl Pipeline {
    /// Routes one message. `Pending` has the same meaning as in [`Self::publish`].
    ///
    /// The record is stored as it is, so the adapter writes the route's headers, and keeps its client's out of `mortarmq-`. Schemas
    /// apply to the end of the body, as far as the route declares it to be the value.
    ///
    /// # Errors
    /// `FORBIDDEN`, `SCHEMA_REFUSED`, or a key, delay or TTL out of range.
    pub fn route(&mut self, route: &NewRoute<'_>) -> Poll<Result<(), Failure>> {
        let schema_versions = &ready!(self.admit_routes(std::slice::from_ref(route)))?;

        self.run_for(TopicIncarnation::ZERO).add_route(&NewRoute { schema_versions, ..*route }).map_err(refused)?;
        let key_bytes: usize = route.keys.iter().map(|key| key.len()).sum();
        self.await_reply(route.record.body.len() + key_bytes + RECORD_OVERHEAD_BYTES);
        Poll::Ready(Ok(()))
    }

    /// Settles deliveries of this pipeline and routes messages atomically, up to 1,024 together. Either part may be empty. A refusal
    /// uses no sequence number. After an `unknown` outcome, the same call can be repeated if the routes are numbered.
    ///
    /// # Errors
    /// As [`Self::route`], and `TOO_LARGE` above 16 MiB.
    pub fn commit(&mut self, settles: Vec<GroupSettles>, routes: &[NewRoute<'_>]) -> Poll<Result<(), Failure>> {
        let versions = ready!(self.admit_routes(routes))?;

        let mut versions = versions.as_slice();
        let mut builder = PublishRunBuilder::default();
        for route in routes {
            let schema_versions = versions.split_off(..named_topics(route).len()).unwrap_or_default();
            builder.add_route(&NewRoute { schema_versions, ..*route }).map_err(refused)?;
        }

        let run = builder.take();
        if run.as_ref().is_some_and(|run| run.commands.len() > COMMIT_BYTES_MAX) {
            let text = "a transaction may hold at most 16 MiB of messages, with their headers and routing keys; commit more often";
            return Poll::Ready(Err(Failure::new(ErrorCode::TooLarge, text)));
        }

        self.push(Request::Commit { settles, run }, 0);
        Poll::Ready(Ok(()))
    }

    /// Checks the grants and schemas. Returns the schema version for each named topic, or nothing if no topic has a schema.
    fn admit_routes(&mut self, routes: &[NewRoute<'_>]) -> Poll<Result<Vec<u32>, Failure>> {
        for route in routes {
            // AMQP expires a message that is delayed beyond its expiration.
            check_time_ranges(route.times)?;
            self.require_entry(route)?;
        }
        if !self.needs_validation() {
            return Poll::Ready(Ok(Vec::new()));
        }

        let mut checks = Vec::new();
        for route in routes {
            let body = route.record.body;
            let value = &body[body.len() - route.sizes.value_bytes as usize..];
            checks.extend(named_topics(route).map(|name| (name, value)));
        }
        self.validation.check_each(&self.queue, &checks)
    }

    fn require_entry(&self, route: &NewRoute<'_>) -> Result<(), Failure> {
        if !route.exchange.is_empty() {
            return self.caller.require_on_exchange(Action::Produce, route.exchange);
        }

        // The adapter derives the name of a reply queue from its address, which only the receivers of a request know.
        let is_allowed = |name: &str| self.caller.rights.may(Action::Produce, name) || is_reply_queue(name);
        match named_topics(route).find(|name| !is_allowed(name)) {
            Some(name) => Err(forbidden(Action::Produce, name)),
            None => Ok(()),
        }
    }
}

/// The topics at which a route enters; none if it enters at an exchange.
fn named_topics<'a>(route: &NewRoute<'a>) -> impl ExactSizeIterator<Item = &'a str> + use<'a> {
    let keys = if route.exchange.is_empty() { route.keys } else { &[] };
    keys.iter().map(|key| str::from_utf8(key).unwrap_or_default())
}

/// A command must fit into a frame between peers.
const COMMIT_BYTES_MAX: usize = 16 << 20;
