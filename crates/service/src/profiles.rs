//! The operations on a topic's queue as a whole: its profile, its counts, a purge, and move tasks.

mod locks;

use std::sync::Arc;
use std::time::Duration;

use mortarmq_admin_api::Repositioned;
use mortarmq_calls::{CatalogChange, Failure, FromResponse as _, QueueView, Settings, operations, queries};
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::{Catalog, EndMoveTask, Listing, MoveTaskStatus, Profile, Setting, StartMoveTask};
use mortarmq_wire::{ErrorCode, Outcome};
use serde_json::json;

use crate::access::audit::Audit;
use crate::access::login::{Caller, forbidden};
use crate::queue::{Queue, SYNC_TURN_MAX};

/// A change of a topic, its queue and its profile, which is applied entirely or not at all.
#[derive(Clone, Debug)]
pub struct QueueEdit {
    /// Topic settings to change. `retention_ms` may be as short as a minute.
    pub settings: Settings,
    /// Settings of the queue to change.
    pub queue: Settings,
    /// The whole profile.
    pub profile: Profile,
}

impl Queue {
    /// Describes a topic's queue. Any grant on the topic allows it.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if it does not exist. Without a majority it fails, instead of reporting counts that may be old.
    pub async fn describe_queue(&self, caller: &Caller, name: &str) -> Result<QueueView, Failure> {
        let reply = self.query(caller, queries::Queue { topic: name.to_owned() }).await;
        if reply.is_stale {
            return Err(Failure::new(ErrorCode::QuorumLost, "no majority of the nodes is reachable; retry"));
        }
        reply.result
    }

    /// Looks up a topic in order to act on its profile. It checks no grant.
    ///
    /// The catalog is at most 100 ms old, and [`Self::await_profiles`] waits that long after a change. So no node acts on a profile
    /// whose replacement has been confirmed, and yet a request seldom waits for the leader.
    ///
    /// # Errors
    /// As [`Self::listing`].
    pub async fn recent_listing(&self, name: &str) -> Result<Arc<Listing>, Failure> {
        match self.listing_within(name, PROFILE_AGE_MAX).await? {
            Some(listing) => Ok(listing),
            None => self.current_listing(name).await,
        }
    }

    /// Waits until [`Self::recent_listing`] reflects, on every node, the changes that were committed before this call.
    pub async fn await_profiles(&self) {
        tokio::time::sleep(PROFILE_AGE_MAX).await;
    }

    /// Lets `edit` change the topic's current profile and add settings, and stores the result. If another change comes first,
    /// `edit` runs again. The caller must manage the topic.
    ///
    /// # Errors
    /// Those of `edit`; `UNKNOWN_TOPIC`; `QUOTA_EXCEEDED` if the catalog cannot hold the profile.
    pub async fn edit_queue<E: From<Failure>>(
        &self,
        caller: &Caller,
        name: &str,
        edit: impl Fn(&Catalog, &mut QueueEdit) -> Result<(), E>,
    ) -> Result<(), E> {
        caller.require_visible(name)?;

        let _turn = tokio::time::timeout(SYNC_TURN_MAX, self.editing.lock()).await;
        let mut attempts = 0;
        loop {
            let catalog = self.current_catalog().await?;
            let listing = caller.managed_listing(&catalog, name)?;
            let mut next =
                QueueEdit { settings: Settings::new(), queue: Settings::new(), profile: (*listing.profile).clone() };
            edit(&catalog, &mut next)?;

            let QueueEdit { mut settings, queue, profile } = next;
            self.authorize_dead_letter_change(caller, name, &mut settings).await?;

            let details = json!({
                "settings": settings,
                "queue": queue,
                "dead_letter_topic": profile.dead_letter_topic,
                "allowed_sources": profile.allowed_sources(),
            });
            let audit = Audit::new(&caller.rights, "change topic", name).with(&details);

            let profile = Some(Box::new(Profile { version: listing.profile.version, ..profile }));
            let change = CatalogChange::ChangeTopic { topic: listing.id, settings, queue, schema: None, profile };
            attempts += 1;
            match self.change_catalog(change, audit).await {
                Err(failure) if is_conflict(&failure) && attempts < EDIT_ATTEMPTS_MAX => {}
                result => return Ok(result.map(drop)?),
            }
        }
    }

    /// Drops all unsettled messages of a topic's queue, also if nothing has received from it yet. The caller must manage the topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if it does not exist.
    pub async fn purge_queue(&self, caller: &Caller, name: &str) -> Result<(), Failure> {
        let purge =
            || self.admin(caller, operations::Purge { topic: name.to_owned(), group: Some(QUEUE_GROUP.to_owned()) });
        match purge().await {
            Err(failure) if failure.code == ErrorCode::UnknownGroup => {}
            result => return result.map(drop),
        }
        // A change creates a missing queue, and this is the value that it would have anyway.
        let queue = Settings::from_iter([(Setting::ExpireIdleMs.key().to_owned(), 0.into())]);
        let topic = self.managed_listing(caller, name).await?.id;
        let audit = Audit::new(&caller.rights, "change topic", name).with(&json!({"queue": queue}));
        let create =
            CatalogChange::ChangeTopic { topic, settings: Settings::new(), queue, schema: None, profile: None };
        self.change_catalog(create, audit).await?;
        purge().await.map(drop)
    }

    /// Starts a [move task](mortarmq_shard::move_task), and returns its id. The caller must manage the source, and have
    /// `consume` on it and `produce` on every topic that the task can write to.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if the source does not exist; `MALFORMED_PAYLOAD` if it has a running task.
    pub async fn start_move_task(
        &self,
        caller: &Caller,
        source: &str,
        destination: Option<&str>,
        rate: Option<u32>,
    ) -> Result<u64, Failure> {
        let topic = self.managed_listing(caller, source).await?.id;

        if let Some(destination) = destination {
            caller.require_move(source, destination)?;
        } else if self.catalog().dead_letter_sources(source).any(|origin| caller.require_move(source, origin).is_err())
        {
            // The caller may not be allowed to see the name.
            return Err(forbidden(
                "a move without a destination needs consume on the queue and produce on all its sources",
            ));
        }

        let audit = Audit::new(&caller.rights, "start move task", source).with(&json!({"destination": destination}));
        let start =
            CatalogChange::StartMoveTask(StartMoveTask { topic, destination: destination.map(str::to_owned), rate });
        Ok(self.change_catalog(start, audit).await?.0.commit_index.get())
    }

    /// Cancels a move task, and returns how many messages it moved; `None` if it is not running. The caller must manage the topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if the source does not exist.
    pub async fn cancel_move_task(&self, caller: &Caller, source: &str, id: u64) -> Result<Option<u64>, Failure> {
        let topic = self.managed_listing(caller, source).await?.id;

        let audit = Audit::new(&caller.rights, "cancel move task", source).with(&json!({"task": id}));
        let end = EndMoveTask { topic, task: id, status: MoveTaskStatus::Canceled };
        match self.change_catalog(CatalogChange::EndMoveTask(end), audit).await {
            Ok((_, response)) => Ok(Some(Repositioned::from_response(response)?.dropped)),
            Err(failure) if failure.code == ErrorCode::UnknownGroup => Ok(None),
            Err(failure) => Err(failure),
        }
    }
}

fn is_conflict(failure: &Failure) -> bool {
    (failure.code, failure.outcome) == (ErrorCode::Backpressure, Outcome::Refused)
}

/// Each further attempt takes a change from another node within one round trip.
const EDIT_ATTEMPTS_MAX: usize = 8;
const PROFILE_AGE_MAX: Duration = Duration::from_millis(100);
