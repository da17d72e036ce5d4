//! The queues of AMQP's direct reply-to. They need no grants, so a secret protects them, and limits of their own apply.
//!
//! The requester and those who receive its requests know a queue by its **address**, which holds the secret. Lists and logs show the
//! stored name, which holds only a digest of it.

use std::borrow::Cow;

use mortarmq_calls::{Failure, Settings};
use mortarmq_shard::Setting;
use mortarmq_shard::names::{REPLY_QUEUE_PREFIX, is_reply_queue, prefix_of};
use mortarmq_wire::ErrorCode;

use crate::access::login::Caller;
use crate::access::{Action, digest_of};
use crate::limits::Permit;
use crate::messages::random_id;
use crate::queue::Queue;

impl Queue {
    /// Generates the address of a reply queue, without its vhost.
    ///
    /// # Errors
    /// If the operating system provides no randomness.
    pub fn new_reply_address(&self) -> Result<String, Failure> {
        // The previous release takes an address of only hexadecimal digits for a stored name, and would not look under its digest.
        Ok(format!("{REPLY_QUEUE_PREFIX}secret-{:016x}{:016x}", random_id()?, random_id()?))
    }

    /// Adds the limits of a new reply queue to its settings, and checks that the caller may have another one. The permit, if any,
    /// counts the queue until the catalog does.
    pub(crate) fn admit_reply_queue(
        &self,
        caller: &Caller,
        name: &str,
        settings: &mut Settings,
    ) -> Result<Option<Permit>, Failure> {
        settings.insert(Setting::MaxReadyBytes.key().to_owned(), READY_BYTES_MAX.into());
        settings.insert(Setting::Overflow.key().to_owned(), "reject".into());
        // This also bounds the replies that have expired, which are kept as dead letters.
        settings.insert(Setting::RetentionBytes.key().to_owned(), (2 * READY_BYTES_MAX).into());

        // Such a caller could create as many ordinary queues.
        if caller.rights.may(Action::Create, name) {
            return Ok(None);
        }

        let permit = self.new_reply_queues.admit(caller, 1).ok();
        let catalog = self.catalog();
        let others = catalog.topics().filter(|(other, listing)| {
            listing.owner.as_deref() == caller.rights.name() && is_reply_queue(other) && *other != name
        });
        if permit.is_some() && others.count() + self.new_reply_queues.count(caller) <= REPLY_QUEUES_MAX as usize {
            return Ok(permit);
        }

        let text = format!(
            "a credential may have {REPLY_QUEUES_MAX} reply consumers; cancel some, or grant it create on \
             {}amq.rabbitmq.reply-to.*",
            prefix_of(name)
        );
        Err(Failure::new(ErrorCode::QuotaExceeded, text))
    }
}

/// The topic that a name stands for. That is the name itself, unless it is the address of a reply queue.
///
/// A stored name counts as an address too, so that it leads to no queue.
#[must_use]
pub fn resolve_reply_address(name: &str) -> Cow<'_, str> {
    if !is_reply_queue(name) {
        return name.into();
    }

    let (start, secret) = name.split_at(prefix_of(name).len() + REPLY_QUEUE_PREFIX.len());
    let digest = u128::from_be_bytes(*digest_of(secret.as_bytes()).first_chunk().expect("a digest has 32 bytes"));
    format!("{start}sha256-{digest:032x}").into()
}

/// The reply queues of one credential: a sixteenth of the topics of a shard.
pub(crate) const REPLY_QUEUES_MAX: u32 = 1024;
/// The unread replies in one queue: two of the largest messages.
const READY_BYTES_MAX: u64 = 32 << 20;
