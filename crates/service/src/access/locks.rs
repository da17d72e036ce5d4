//! The rule for the messages of an exclusive queue. Every protocol uses it.
//!
//! Grants cannot keep such queues apart, because all users of server-named queues hold them on `amq.gen-*`. So only a caller that
//! manages the queue may read or change its messages, dead letters, groups, schedules and bindings. Publishing to it stays open, as
//! replies need that. The operations that always need a manager do not check the lock as well.
//!
//! # Source
//! docs/reference/security.md.

use mortarmq_calls::Failure;
use mortarmq_shard::Catalog;
use mortarmq_shard::exchange::{Binding, Destination};
use mortarmq_shard::names::source_name;
use mortarmq_wire::ErrorCode;

use crate::access::login::Caller;
use crate::queue::Queue;

impl Caller {
    /// Checks that a topic is neither the exclusive queue of another credential, nor the dead-letter topic of one. The catalog
    /// must be recent enough to list the topic.
    pub(crate) fn check_lock(&self, catalog: &Catalog, topic: &str) -> Result<(), Failure> {
        let queue = source_name(topic).unwrap_or(topic);
        if catalog.topic(queue).is_none_or(|listing| !listing.is_locked) || self.manages(catalog, queue) {
            return Ok(());
        }

        let text = format!("queue {queue:?} is exclusive to a connection; only its owner or an admin may do this");
        Err(Failure::new(ErrorCode::QueueLocked, text))
    }

    /// Whether a list of bindings may show one. The key of an exclusive queue's binding is often a secret of its session.
    pub(crate) fn may_see_binding(&self, catalog: &Catalog, binding: &Binding) -> bool {
        match &binding.destination {
            Destination::Topic(topic) => self.check_lock(catalog, topic).is_ok(),
            Destination::Exchange(_) => true,
        }
    }
}

impl Queue {
    /// As [`Caller::check_lock`], for a topic that this node may not list yet. A missing topic passes.
    pub(crate) async fn check_lock(&self, caller: &Caller, topic: &str) -> Result<(), Failure> {
        if caller.rights.is_admin() {
            return Ok(());
        }

        match self.listing(source_name(topic).unwrap_or(topic)).await {
            Err(failure) if failure.code != ErrorCode::UnknownTopic => Err(failure),
            Ok(_) | Err(_) => caller.check_lock(&self.catalog(), topic),
        }
    }
}
