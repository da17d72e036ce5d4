//! The rules for managing a topic and for moving messages between topics. Every protocol uses them.
//!
//! An admin manages every topic. An owner manages its topic, with its groups and dead letters, while it holds some grant on the
//! name. For a task, that grant must be `consume`, because its owner is whoever used it first. Ownership never replaces `produce` or `consume`.
//!
//! # Source
//! docs/reference/security.md.

use std::sync::Arc;

use mortarmq_admin_api::TopicView;
use mortarmq_calls::{CatalogChange, Failure};
use mortarmq_shard::{Catalog, Listing, Refusal};
use mortarmq_types::Position;
use mortarmq_wire::ErrorCode;
use serde_json::json;

use crate::access::audit::Audit;
use crate::access::login::{Caller, forbidden};
use crate::access::{Action, Rights};
use crate::admin::typed;
use crate::queue::{Queue, out_of_reach, unknown_topic};

impl Rights {
    /// The owner that a topic must have for these rights to manage it; `None` if any will do.
    ///
    /// # Errors
    /// `FORBIDDEN` without a grant on the name other than `read`.
    pub fn required_owner(&self, topic: &str) -> Result<Option<&str>, Failure> {
        if ![Action::Produce, Action::Consume, Action::Create].iter().any(|action| self.may(*action, topic)) {
            return Err(not_owner());
        }

        Ok(if self.is_admin() { None } else { self.name() })
    }
}

impl Caller {
    /// Checks that the caller may make the broker move or copy messages from one topic to another, as it could by itself.
    ///
    /// # Errors
    /// `FORBIDDEN`.
    pub fn require_move(&self, from: &str, to: &str) -> Result<(), Failure> {
        for (action, topic) in [(Action::Consume, from), (Action::Produce, to)] {
            if !self.rights.may(action, topic) {
                return Err(forbidden(&format!("{} not allowed on this topic: {topic:?}", action.word())));
            }
        }

        Ok(())
    }

    /// As [`Rights::required_owner`], with the further rule for tasks.
    pub(crate) fn required_owner(&self, catalog: &Catalog, topic: &str) -> Result<Option<&str>, Failure> {
        if !self.rights.may(Action::Consume, topic) && catalog.is_of_task(topic) {
            return Err(not_owner());
        }
        self.rights.required_owner(topic)
    }

    pub(crate) fn manages(&self, catalog: &Catalog, topic: &str) -> bool {
        self.required_owner(catalog, topic).is_ok_and(|owner| owner.is_none() || owner == catalog.owner(topic))
    }

    /// The listing of a topic that the caller manages.
    pub(crate) fn managed_listing(&self, catalog: &Catalog, name: &str) -> Result<Arc<Listing>, Failure> {
        match catalog.topic(name) {
            Some(listing) if listing.is_placeholder && self.rights.may_see(name) => Err(out_of_reach(name)),
            Some(listing) if self.manages(catalog, name) => Ok(Arc::clone(listing)),
            // A caller without any grant on the name does not learn whether the topic exists.
            None if self.rights.may_see(name) => Err(unknown_topic(name)),
            Some(_) | None => Err(not_owner()),
        }
    }
}

impl Queue {
    /// The current listing of a topic that the caller manages.
    ///
    /// # Errors
    /// `FORBIDDEN` or `UNKNOWN_TOPIC`.
    pub async fn managed_listing(&self, caller: &Caller, name: &str) -> Result<Arc<Listing>, Failure> {
        caller.managed_listing(&*self.current_catalog().await?, name)
    }

    /// Gives a topic to a user or token, or to nobody if `owner` is empty.
    ///
    /// # Errors
    /// `FORBIDDEN` unless the caller is an admin; `MALFORMED_PAYLOAD` if no credential has that name.
    pub async fn transfer_topic(
        &self,
        caller: &Caller,
        name: &str,
        owner: String,
    ) -> Result<(Position, TopicView), Failure> {
        caller.require_admin()?;
        let topic = self.current_listing(name).await?.id;

        if !owner.is_empty() && !self.access.defines(&owner) && self.catalog().user(&owner).is_none() {
            let text = format!("owner must be the name of a user or token, or empty for none; found {owner:?}");
            return Err(Failure::new(ErrorCode::MalformedPayload, text));
        }

        let audit = Audit::new(&caller.rights, "transfer topic", name).with(&json!({"owner": owner}));
        typed(self.change_catalog(CatalogChange::SetOwner { topic, owner }, audit).await?)
    }
}

pub(crate) fn not_owner() -> Failure {
    forbidden(&Refusal::NotOwner.to_string())
}
