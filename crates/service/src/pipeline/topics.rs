//! The topics of a pipeline: lookup, declare and delete, and the caller's grants on each.

use std::borrow::Cow;

use mortarmq_calls::{Failure, Reply, Request, Response};
use mortarmq_shard::MessageLocation;
use mortarmq_shard::names::source_name;
use mortarmq_types::TopicIncarnation;
use mortarmq_wire::{DecodeError, ErrorCode};

use super::Pipeline;
use crate::access::Action;
use crate::access::audit::Audit;
use crate::queue::out_of_reach;
use crate::replies::resolve_reply_address;

/// A topic that the pipeline has returned. The grants are cached, because every publish needs them.
pub(super) struct Topic {
    pub(super) name: Box<str>,
    may_produce: bool,
    may_consume: bool,
}

impl Pipeline {
    /// The name of a topic that a lookup or a declare has returned.
    #[must_use]
    pub fn topic_name(&self, topic: TopicIncarnation) -> Option<&str> {
        self.topics.get(&topic).map(|topic| &*topic.name)
    }

    /// The job id of a message that has just been confirmed. `None` until an upgrade is finished, because a pipeline cannot wait for
    /// the catalog.
    #[must_use]
    pub fn job_id(&self, message: MessageLocation) -> Option<u128> {
        let catalog = self.queue.catalog();
        catalog.has_final_ids(message.topic).then(|| catalog.job_id(message))
    }

    /// Looks up topics, or all if `names` is empty. The reply omits those on which the caller has no grant.
    ///
    /// # Errors
    /// `TOO_LARGE` for too many names.
    pub fn lookup(&mut self, names: impl ExactSizeIterator<Item = String>) -> Result<(), Failure> {
        if names.len() > NAMES_MAX {
            let text = format!("a lookup accepts at most {NAMES_MAX} names; send fewer, or none to get all topics");
            return Err(Failure::new(ErrorCode::TooLarge, text));
        }

        // With thousands of topics the reply can be 100,000 times the size of the request, so allow only one at a time.
        self.reply_addresses.clear();
        let names = names.map(|name| {
            let Cow::Owned(stored) = resolve_reply_address(&name) else { return name };
            self.reply_addresses.insert(stored.clone(), name);
            stored
        });
        let names = names.collect();
        self.push(Request::Metadata { names }, 0);
        self.awaits_lookup = true;
        Ok(())
    }

    /// Creates a topic that the caller owns, or checks that an existing one matches. `options` holds its settings as JSON.
    ///
    /// # Errors
    /// `FORBIDDEN`, or options that are too long or not text.
    pub fn declare(&mut self, topic: &str, partitions: u16, options: &[u8]) -> Result<(), Failure> {
        if !self.caller.rights.may(Action::Create, topic) {
            return Err(forbidden(Action::Create, topic));
        }

        let name = topic.to_owned();
        let options = options_text(options)?;
        // The node reports options that do not parse.
        let settings = serde_json::from_str(&options).unwrap_or_default();
        if let Err(if_missing) = self.caller.require_dead_letter_route(topic, &settings) {
            // Only a new route needs its grants. The catalog cannot decide, because an open request may delete the topic.
            let text_bytes = topic.len() + if_missing.message.len();
            self.push(
                Request::DeclareExisting { name, partitions, options, if_missing: Box::new(if_missing) },
                text_bytes,
            );
            return Ok(());
        }

        let request = match self.caller.rights.name() {
            Some(owner) => Request::DeclareOwned { name, partitions, options, owner: owner.to_owned() },
            None => Request::Declare { name, partitions, options },
        };

        self.push_audited(request, "create topic", topic);
        Ok(())
    }

    /// Deletes a topic. Apply compares the owner, because this node's catalog may lag, even behind the pipeline's own requests.
    ///
    /// # Errors
    /// `FORBIDDEN`.
    pub fn delete(&mut self, topic: &str) -> Result<(), Failure> {
        let name = topic.to_owned();
        let request = match self.caller.required_owner(&self.queue.catalog(), topic)? {
            Some(owner) => Request::DeleteOwned { name, owner: owner.to_owned() },
            None => Request::Delete { name },
        };

        self.push_audited(request, "delete topic", topic);
        Ok(())
    }

    /// Checks that the caller may publish to or consume from a topic that this pipeline has returned.
    pub(super) fn require(&self, action: Action, topic: TopicIncarnation) -> Result<(), Failure> {
        let Some(topic) = self.topics.get(&topic) else {
            return Err(Failure::new(ErrorCode::UnknownTopic, "the topic was not looked up on this connection"));
        };

        let is_allowed = match action {
            Action::Produce => topic.may_produce,
            Action::Consume => topic.may_consume,
            Action::Read | Action::Create | Action::Admin => false,
        };
        if is_allowed { Ok(()) } else { Err(forbidden(action, &topic.name)) }
    }

    /// Checks the lock of a topic that this pipeline has returned. Apply does so for a queue, but not for its dead letters.
    pub(super) fn check_lock(&self, topic: TopicIncarnation) -> Result<(), Failure> {
        let name = &self.topics[&topic].name;
        if source_name(name).is_none() || self.caller.rights.is_admin() {
            return Ok(());
        }

        // The catalog may lag the lookup, and would then miss the lock.
        let catalog = self.queue.catalog();
        match catalog.topic(name).filter(|listing| listing.id == topic) {
            Some(listing) if listing.is_placeholder => Err(out_of_reach(name)),
            Some(_) => self.caller.check_lock(&catalog, name),
            None => Err(Failure::new(ErrorCode::UnknownTopic, "the topic was deleted, or is too new for this node")),
        }
    }

    /// Audits a reply, removes the topics that the caller may not see from it, and remembers the others.
    pub(super) fn note_topics(&mut self, reply: &mut Reply, audit: Option<Box<Audit>>) {
        if let Some(audit) = audit {
            audit.finish(&reply.result, |response| {
                matches!(
                    response,
                    Response::Declared { existed: false, .. }
                        | Response::Deleted { existed: true }
                        | Response::Joined { .. }
                )
            });
        }

        if let Ok(Response::Declared { topic, name, .. }) = &reply.result {
            self.remember(*topic, name, name);
        } else if let Ok(Response::Metadata(view)) = &mut reply.result {
            view.topics.retain(|topic| self.caller.rights.may_see(&topic.name));
            for topic in &mut view.topics {
                let shown = self.reply_addresses.remove(&topic.name).unwrap_or_else(|| topic.name.clone());
                self.remember(topic.topic, &topic.name, &shown);
                topic.name = shown;
            }
        }
    }

    /// `shown` is the name under which the client knows the topic. For a reply queue, only its address allows a publish.
    fn remember(&mut self, topic: TopicIncarnation, name: &str, shown: &str) {
        if self.topics.len() < TOPICS_MAX {
            let is_addressed =
                resolve_reply_address(shown) == name || self.topics.get(&topic).is_some_and(|known| known.may_produce);
            let may_produce = is_addressed && self.caller.rights.may(Action::Produce, name);
            let may_consume = self.caller.rights.may(Action::Consume, name);
            self.topics.insert(topic, Topic { name: name.into(), may_produce, may_consume });
        }
    }

    pub(super) fn push_audited(&mut self, request: Request, operation: &'static str, topic: &str) {
        self.push(request, topic.len());

        let audit = Audit::new(&self.caller.rights, operation, topic);
        self.open.back_mut().expect("the request was pushed").audit = Some(Box::new(audit));
    }
}

/// Checks the size and encoding of JSON options. The node parses them.
pub(super) fn options_text(options: &[u8]) -> Result<String, Failure> {
    let error = match std::str::from_utf8(options) {
        _ if options.len() > OPTIONS_MAX_BYTES => {
            DecodeError::TooLarge { field: "options size in bytes", limit: OPTIONS_MAX_BYTES, found: options.len() }
        }
        Ok(text) => return Ok(text.to_owned()),
        Err(_) => DecodeError::NotText { field: "options" },
    };
    Err(Failure::new(error.code(), error.to_string()))
}

/// A `FORBIDDEN` error that names the missing grant.
pub(super) fn forbidden(action: Action, name: &str) -> Failure {
    let text = format!(
        "the token may not {word} on topic {name:?}; it needs the grant \
         {{\"action\": \"{word}\", \"patterns\": [{name:?}]}}",
        word = action.word()
    );
    Failure::new(ErrorCode::Forbidden, text)
}

/// Limits parsing work on the shard loop. All settings plus the held deliveries of a resume fit easily.
const OPTIONS_MAX_BYTES: usize = 256 << 10;
/// The shard loop looks up every name, so this limit keeps one request from stalling it.
const NAMES_MAX: usize = 1024;
/// Bounds the memory of a client that keeps creating and deleting topics.
const TOPICS_MAX: usize = u16::MAX as usize;
