//! The operations on topics that involve owners and schemas: create, change, delete, add a group, and the schema history.

use std::sync::Arc;

use mortarmq_admin_api::{SchemaHistory, SchemaVersion, TopicView};
use mortarmq_calls::refusal::failure;
use mortarmq_calls::{CatalogChange, Failure, QueryResponse, Settings, operations};
use mortarmq_schema::{Change, compare};
use mortarmq_shard::{Listing, NextSchema, Profile, Refusal};
use mortarmq_types::Position;
use mortarmq_wire::{ErrorCode, Subcode};
use serde_json::json;

use crate::access::Action;
use crate::access::audit::Audit;
use crate::access::login::Caller;
use crate::admin::typed;
use crate::links::Parent;
use crate::messages::check_group;
use crate::queue::{Queue, unknown_topic};
use crate::schemas::refused;

/// A topic to create.
#[derive(Clone, Debug, Default)]
pub struct NewTopic {
    pub name: String,
    /// Its settings. Group settings among them also apply to its queue.
    pub settings: Settings,
    /// Settings of its queue alone.
    pub queue: Settings,
    /// Whether to leave the queue to its first consumer. `queue` must then be empty.
    pub omits_queue: bool,
    /// Whether it is to receive routes, and must therefore start in the shard of the exchanges.
    pub is_routed: bool,
    /// Its JSON Schema.
    pub schema: Option<String>,
    /// The topic to attach it to, in the same change.
    pub parent: Option<Parent>,
    /// Its profile. With one, `retention_ms` may be as short as a minute.
    pub profile: Option<Profile>,
}

/// A change of a topic, which is applied entirely or not at all.
#[derive(Clone, Debug, Default)]
pub struct TopicChange {
    /// Topic settings. Group settings among them reach the groups that do not set their own.
    pub settings: Settings,
    /// Settings of its queue.
    pub queue: Settings,
    /// The next JSON Schema, which must accept every message that the current one accepts.
    pub schema: Option<String>,
    /// The schema version that the caller expects to be the current one.
    pub schema_base_version: Option<u64>,
    /// Whether to accept an incompatible schema. Only an admin may.
    pub schema_force: bool,
}

impl Queue {
    /// Creates a topic with its queue, owned by the caller. A parent needs the same rights as in [`Self::attach`].
    ///
    /// # Errors
    /// `TOPIC_EXISTS_MISMATCH` if the name is taken, whatever the settings.
    pub async fn create_topic(&self, caller: &Caller, topic: NewTopic) -> Result<(Position, TopicView), Failure> {
        let NewTopic { name, settings, queue, omits_queue, is_routed, schema, parent, profile } = topic;
        caller.require(Action::Create, &name)?;
        if let Err(forbidden) = caller.require_dead_letter_route(&name, &settings) {
            // Programs create their topics at every start, and only a new route needs its grants.
            return Err(match self.current_listing(&name).await {
                Ok(_) => failure(&Refusal::TopicExists),
                Err(missing) if missing.code == ErrorCode::UnknownTopic => forbidden,
                Err(other) => other,
            });
        }
        if let Some(document) = schema.clone() {
            self.check_schema(&name, document).await?;
        }
        let mut link = None;
        if let Some(parent) = &parent {
            let listing = self.managed_parent(caller, parent, &name).await?;
            caller.require_move(&parent.name, &name)?;

            let schemas = schema.as_deref().map(Arc::from).into_iter().collect();
            link = Some(self.new_link(listing, parent.delay_ms, schemas).await?);
        }

        let details = json!({
            "parent": parent.map(|parent| parent.name),
            "dead_letter_topic": profile.as_ref().map(|profile| &profile.dead_letter_topic),
        });
        let audit = Audit::new(&caller.rights, "create topic", &name).with(&details);

        let owner = caller.rights.name().map(str::to_owned);
        let create = CatalogChange::CreateTopic {
            name,
            settings,
            queue,
            omits_queue,
            is_routed: is_routed && self.backend.is_sharded(),
            owner,
            schema,
            link,
            profile: profile.map(Box::new),
        };
        typed(self.change_catalog(create, audit).await?)
    }

    /// Changes a topic. The caller must be its owner or an admin.
    ///
    /// # Errors
    /// `SCHEMA_REFUSED` for an invalid or incompatible schema, and `SCHEMA_CONFLICT` if it is based on another version.
    pub async fn change_topic(
        &self,
        caller: &Caller,
        name: &str,
        change: TopicChange,
    ) -> Result<(Position, TopicView), Failure> {
        let TopicChange { mut settings, queue, schema, schema_base_version, schema_force } = change;
        if schema_force {
            caller.require_admin()?;
        }
        if caller.rights.is_admin() && queue.is_empty() && schema.is_none() {
            // This form also works while a cluster is being upgraded.
            return self.admin(caller, operations::ChangeTopic { topic: name.to_owned(), settings }).await;
        }
        let listing = self.managed_listing(caller, name).await?;
        self.authorize_dead_letter_change(caller, name, &mut settings).await?;
        if let Some(base) = schema_base_version.filter(|base| *base != u64::from(listing.schema_version())) {
            let found = u32::try_from(base).unwrap_or(u32::MAX);
            let conflict = Refusal::SchemaVersion { found, current: listing.schema_version() };
            return Err(Failure::new(ErrorCode::SchemaConflict, conflict.to_string()));
        }
        let topic = listing.id;
        let schema = match schema {
            Some(document) => {
                self.check_schema(name, document.clone()).await?;
                self.schemas.run(move || next_schema(&listing, document, schema_force)).await?
            }
            None => None,
        };

        let details = json!({
            "settings": settings,
            "queue": queue,
            "new_schema": schema.is_some(),
            "schema_force": schema_force,
        });
        let audit = Audit::new(&caller.rights, "change topic", name).with(&details);
        let change = CatalogChange::ChangeTopic { topic, settings, queue, schema, profile: None };
        typed(self.change_catalog(change, audit).await?)
    }

    /// Deletes a topic with its groups and dead letters. The caller must be its owner or an admin.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if it does not exist.
    pub async fn delete_topic(&self, caller: &Caller, name: String) -> Result<(), Failure> {
        if caller.rights.is_admin() {
            return self.admin(caller, operations::DeleteTopic { name }).await.map(drop);
        }

        let topic = self.managed_listing(caller, &name).await?.id;
        let audit = Audit::new(&caller.rights, "delete topic", &name);
        self.change_catalog(CatalogChange::DeleteTopic { topic, name }, audit).await.map(drop)
    }

    /// Creates a group, or checks that it has the given settings. The caller must be able to consume the topic, or manage it.
    ///
    /// # Errors
    /// `GROUP_EXISTS_MISMATCH` if the group has other settings.
    pub async fn create_group(
        &self,
        caller: &Caller,
        name: &str,
        group: String,
        options: Settings,
    ) -> Result<(Position, QueryResponse), Failure> {
        caller.require_visible(name)?;
        let catalog = self.current_catalog().await?;
        let is_manager = caller.manages(&catalog, name);
        if !is_manager {
            caller.require(Action::Consume, name)?;
        }
        caller.check_lock(&catalog, name)?;
        let topic = catalog.topic(name).ok_or_else(|| unknown_topic(name))?.id;
        check_group(&group)?;

        let audit =
            Audit::new(&caller.rights, "create group", name).with(&json!({"group": group, "settings": options}));
        let (position, mut response) =
            self.change_catalog(CatalogChange::CreateGroup { topic, group, options }, audit).await?;
        if !is_manager && let QueryResponse::Group(view) | QueryResponse::NewGroup(view) = &mut response {
            view.workers.clear();
        }
        Ok((position, response))
    }

    /// All versions of a topic's schema.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if it does not exist.
    pub async fn schema_history(&self, caller: &Caller, topic: String) -> Result<SchemaHistory, Failure> {
        caller.require_visible(&topic)?;
        let listing = self.current_listing(&topic).await?;
        let version = |(version, text): (u32, &Arc<str>)| SchemaVersion { version, schema: (**text).into() };
        Ok(SchemaHistory {
            topic,
            version: listing.schema_version(),
            versions: (1..).zip(&listing.schemas).map(version).collect(),
        })
    }
}

/// Checks a valid document as a topic's next schema. Returns `None` if it means the same as the current one.
fn next_schema(listing: &Listing, document: String, is_forced: bool) -> Result<Option<NextSchema>, Failure> {
    let change = match listing.schemas.last().map(|current| compare(current, &document)).transpose() {
        Err(_) if is_forced => None,
        result => result.map_err(|error| refused(error).with_subcode(Subcode::SchemaIncompatible))?,
    };
    Ok((!matches!(change, Some(Change::Same))).then(|| NextSchema { base_version: listing.schema_version(), document }))
}
