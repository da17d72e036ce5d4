//! The operations on fan-out links: attach and detach. The list of a topic's children is a query.

use std::sync::Arc;

use mortarmq_admin_api::{Repositioned, TopicView};
use mortarmq_calls::{CatalogChange, Failure, FromResponse as _};
use mortarmq_schema::is_same_value;
use mortarmq_shard::state::links::LINK_DELAY_MAX_MS;
use mortarmq_shard::{LinkError, Listing, NewLink, Refusal};
use mortarmq_types::Position;
use mortarmq_wire::ErrorCode;
use serde_json::json;

use crate::access::audit::Audit;
use crate::access::login::Caller;
use crate::access::ownership::not_owner;
use crate::admin::typed;
use crate::queue::{Queue, unknown_topic};
use crate::schemas::refused;

/// The topic that a child is to be attached to.
#[derive(Clone, Debug)]
pub struct Parent {
    pub name: String,
    /// How long after its commit a message is copied; 0 for at once.
    pub delay_ms: u64,
}

impl Queue {
    /// Attaches a child, and describes the parent. The caller must manage both topics, and have `consume` on the parent and
    /// `produce` on the child.
    ///
    /// # Errors
    /// `LINK_CONFLICT` if the topics' links, schemas or retention do not allow the link.
    pub async fn attach(
        &self,
        caller: &Caller,
        parent: &Parent,
        child: &str,
    ) -> Result<(Position, TopicView), Failure> {
        let source = self.managed_parent(caller, parent, child).await?;
        let target = self.managed_listing(caller, child).await?;
        caller.require_move(&parent.name, child)?;

        let link = self.new_link(source, parent.delay_ms, target.schemas.clone()).await?;
        let audit = Audit::new(&caller.rights, "attach", &parent.name).with(&json!({"child": child}));
        typed(self.change_catalog(CatalogChange::Attach { child: target.id, link }, audit).await?)
    }

    /// Detaches a child, and returns the number of messages that were not copied yet. The caller must own one of the topics or be
    /// an admin.
    ///
    /// # Errors
    /// `UNKNOWN_LINK` if `child` is not a child of `parent`.
    pub async fn detach(&self, caller: &Caller, parent: &str, child: &str) -> Result<u64, Failure> {
        let (catalog, names) = (self.current_catalog().await?, [parent, child]);
        if let Some(name) = names.iter().find(|name| catalog.topic(name).is_none() && caller.rights.may_see(name)) {
            return Err(unknown_topic(name));
        }
        if !names.iter().any(|name| caller.manages(&catalog, name)) {
            return Err(not_owner());
        }
        let [Some(parent), Some(child)] = names.map(|name| catalog.topic(name).map(|listing| listing.id)) else {
            // The same error as for a topic that exists, because the caller may not see this one.
            return Err(Failure::new(ErrorCode::UnknownLink, Refusal::UnknownLink.to_string()));
        };

        let audit = Audit::new(&caller.rights, "detach", names[0]).with(&json!({"child": names[1]}));
        let (_, response) = self.change_catalog(CatalogChange::Detach { parent, child }, audit).await?;
        Ok(Repositioned::from_response(response)?.dropped)
    }

    /// Checks the parts of a link that depend on no state, then looks up a parent that the caller may change.
    pub(crate) async fn managed_parent(
        &self,
        caller: &Caller,
        parent: &Parent,
        child: &str,
    ) -> Result<Arc<Listing>, Failure> {
        let error = match parent.delay_ms {
            _ if parent.name == child => LinkError::SameTopic,
            delay_ms if delay_ms > LINK_DELAY_MAX_MS => LinkError::DelayTooLong { delay_ms },
            _ => return self.managed_listing(caller, &parent.name).await,
        };
        Err(Failure::new(ErrorCode::InvalidTopic, error.to_string()))
    }

    /// Builds the link for a child that has these schemas. Histories only grow, so equal versions stay equal until apply.
    pub(crate) async fn new_link(
        &self,
        parent: Arc<Listing>,
        delay_ms: u64,
        schemas: Vec<Arc<str>>,
    ) -> Result<NewLink, Failure> {
        let mut link = NewLink { parent: parent.id, delay_ms, equal_schemas: 0 };
        if schemas.is_empty() {
            return Ok(link);
        }
        let count_equal = move || {
            for (of_parent, of_child) in parent.schemas.iter().zip(&schemas) {
                if !is_same_value(of_parent, of_child).map_err(refused)? {
                    break;
                }
                link.equal_schemas += 1;
            }
            Ok(link)
        };
        self.schemas.run(count_equal).await
    }
}
