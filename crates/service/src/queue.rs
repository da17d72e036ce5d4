//! `Queue`: the service's shared state, its calls to the node, and its view of the catalog.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use mortarmq_calls::refusal::unexpected_response;
use mortarmq_calls::{Call, CallReply, CallResponse, Failure};
use mortarmq_pipeline::ResendBudget;
use mortarmq_shard::{Catalog, Listing, Rule};
use mortarmq_types::{MonotonicTime, Position, ShardId, TopicIncarnation};
use mortarmq_wire::{ErrorCode, Outcome};

use crate::access::Access;
use crate::admin::Slots;
use crate::backend::Responder;
use crate::backend::{self, Backend};
use crate::connection::{OtherRegistries, ReceiveBudget, Registry};
use crate::jobs::{Successors, TREE_CHANGES_MAX, WATCHED_JOBS_MAX};
use crate::limits::{InFlight, Limits};
use crate::replies::REPLY_QUEUES_MAX;
use crate::schemas::Schemas;

/// The queue service of one node.
pub struct Queue {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) access: Access,
    pub(crate) schemas: Schemas,
    pub(crate) produces: InFlight,
    pub(crate) consumes: InFlight,
    /// The requests that wait for the end of a job.
    pub(crate) job_waits: InFlight,
    pub(crate) successors: Successors,
    /// Room for the jobs that postponed ones wait for.
    pub(crate) watched_jobs: Arc<tokio::sync::Semaphore>,
    /// Room for the cancels of children that run in the background.
    pub(crate) tree_changes: Arc<tokio::sync::Semaphore>,
    /// The names of the topics that job ids have recently named. An entry may be outdated.
    pub(crate) topics_of_ids: Mutex<HashMap<u64, String>>,
    /// When each shard last kept a worker's receive waiting that should have returned at once.
    pub(crate) stalled_shards: Mutex<HashMap<ShardId, Instant>>,
    /// The reply queues that are being created.
    pub(crate) new_reply_queues: InFlight,
    pub(crate) slots: Slots,
    pub(crate) receive_budget: Arc<ReceiveBudget>,
    /// Open channels last, so in the receive budget they could make a message wait forever.
    pub(crate) channel_budget: Arc<ReceiveBudget>,
    pub(crate) resend_budget: ResendBudget,
    pub(crate) registry: Registry,
    /// Set once the node has peers.
    pub(crate) other_registries: OnceLock<Box<dyn OtherRegistries>>,
    /// Held during a change of a profile, so that this node's changes do not conflict with each other.
    pub(crate) editing: tokio::sync::Mutex<()>,
    /// When the last successful sync began. The catalog has everything that was committed before then.
    synced_at: Mutex<Option<Instant>>,
    /// The same for single topics, in a cluster with several shards.
    topics_synced_at: Mutex<HashMap<TopicIncarnation, Instant>>,
    /// Held during a sync, so that concurrent requests share one.
    syncing: tokio::sync::Mutex<()>,
}

impl Queue {
    /// Creates the service on top of a node.
    #[must_use]
    pub fn new(backend: Arc<dyn Backend>, access: Access, limits: Limits) -> Self {
        Self {
            backend,
            access,
            schemas: Schemas::new(),
            produces: InFlight::new("produce", limits.produces_per_identity),
            consumes: InFlight::new("consume", limits.consumes_per_identity),
            job_waits: InFlight::new("job wait", limits.consumes_per_identity),
            successors: Successors::new(),
            watched_jobs: Arc::new(tokio::sync::Semaphore::new(WATCHED_JOBS_MAX)),
            tree_changes: Arc::new(tokio::sync::Semaphore::new(TREE_CHANGES_MAX)),
            topics_of_ids: Mutex::default(),
            stalled_shards: Mutex::default(),
            new_reply_queues: InFlight::new("reply queue", REPLY_QUEUES_MAX),
            slots: Slots::new(),
            receive_budget: Arc::new(ReceiveBudget::new(limits.receive_budget_bytes)),
            channel_budget: Arc::new(ReceiveBudget::new(limits.receive_budget_bytes)),
            resend_budget: ResendBudget::default(),
            registry: Registry::default(),
            other_registries: OnceLock::new(),
            editing: tokio::sync::Mutex::default(),
            synced_at: Mutex::default(),
            topics_synced_at: Mutex::default(),
            syncing: tokio::sync::Mutex::default(),
        }
    }

    /// Whether a rule is in force in the cluster.
    #[must_use]
    pub fn has(&self, rule: Rule) -> bool {
        self.backend.has(rule)
    }

    /// Refuses a request that needs a rule until all nodes are upgraded.
    pub(crate) fn require(&self, rule: Rule) -> Result<(), Failure> {
        if self.has(rule) {
            return Ok(());
        }
        let refusal = mortarmq_shard::Refusal::ApplyVersion { needed: rule.version(), active: rule.version() - 1 };
        Err(mortarmq_calls::refusal::failure(&refusal))
    }

    /// The configured tokens and users.
    #[must_use]
    pub const fn access(&self) -> &Access {
        &self.access
    }

    /// The catalog as this node has applied it, which may lag the leader's.
    #[must_use]
    pub fn catalog(&self) -> Arc<Catalog> {
        self.backend.catalog()
    }

    /// The node's clock, on which the lease times of deliveries are based.
    #[must_use]
    pub fn now(&self) -> MonotonicTime {
        self.backend.now()
    }

    /// Completes when the node begins to shut down.
    pub async fn stop_requested(&self) {
        // An error means that the sender is gone, which also ends the wait.
        let _ = self.backend.stopping().clone().wait_for(|is_stopping| *is_stopping).await;
    }

    /// Makes a call. If the node stops first, the reply is an error with the given outcome.
    pub(crate) async fn call(&self, call: Call, if_stopped: Outcome) -> CallReply {
        self.await_reply(|responder| self.backend.submit(call, responder), if_stopped).await
    }

    /// As [`Self::call`], for the call that `submit` starts.
    pub(crate) async fn await_reply(&self, submit: impl FnOnce(Responder) -> u64, if_stopped: Outcome) -> CallReply {
        let stopped =
            || CallReply { position: Position::default(), is_stale: false, result: Err(stopping(if_stopped)) };
        backend::call(&self.backend, submit).await.unwrap_or_else(stopped)
    }

    /// Returns a catalog that has every change that was committed more than `max_age` ago.
    pub(crate) async fn catalog_within(&self, max_age: Duration) -> Result<Arc<Catalog>, Failure> {
        let asked_at = Instant::now();
        let is_fresh = || lock(&self.synced_at).is_some_and(|at| at + max_age >= asked_at);
        if !is_fresh() {
            // Without a leader each sync takes its whole timeout, so waiting for the others has a limit too.
            let _turn = tokio::time::timeout(SYNC_TURN_MAX, self.syncing.lock()).await;
            if !is_fresh() {
                self.sync().await?;
            }
        }
        Ok(self.catalog())
    }

    /// Waits until the catalog has every change that was committed before this call. Returns the position that it has reached.
    pub(crate) async fn sync(&self) -> Result<Position, Failure> {
        let began_at = Instant::now();
        let reply = self.call(Call::Sync, Outcome::Refused).await;
        let CallResponse::Synced = reply.result? else { return Err(unexpected_response()) };

        let mut synced_at = lock(&self.synced_at);
        *synced_at = (*synced_at).max(Some(began_at));
        Ok(reply.position)
    }

    /// Returns a catalog that has every change that was committed before this call.
    ///
    /// # Errors
    /// If no leader can confirm that.
    pub async fn current_catalog(&self) -> Result<Arc<Catalog>, Failure> {
        self.catalog_within(Duration::ZERO).await
    }

    /// Looks up a topic, in a catalog that may be stale if it has the name, and otherwise in a current one. It checks no grant.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, or as [`Self::current_catalog`].
    pub async fn listing(&self, name: &str) -> Result<Arc<Listing>, Failure> {
        match self.catalog().topic(name) {
            Some(listing) if !listing.is_placeholder => Ok(Arc::clone(listing)),
            Some(_) | None => self.current_listing(name).await,
        }
    }

    /// Looks up a topic in a current catalog. It checks no grant.
    ///
    /// # Errors
    /// As [`Self::listing`].
    pub async fn current_listing(&self, name: &str) -> Result<Arc<Listing>, Failure> {
        self.listing_within(name, Duration::ZERO).await?.ok_or_else(|| unknown_topic(name))
    }

    /// Looks up a topic as it was at most `max_age` ago. For a topic that this node knows, that needs no shard but its own.
    pub(crate) async fn listing_within(&self, name: &str, max_age: Duration) -> Result<Option<Arc<Listing>>, Failure> {
        if let Some(listing) = self.confirm_listing(name, max_age).await? {
            return Ok(Some(listing));
        }

        // A sync of the whole catalog skips the shards that are out of reach.
        let listing = self.catalog_within(max_age).await?.topic(name).cloned();
        if self.backend.is_sharded() { self.confirm_listing(name, max_age).await } else { Ok(listing) }
    }

    /// Has the shard of a known topic confirm its listing. Returns `None` if the topic is gone, or there are no other shards.
    async fn confirm_listing(&self, name: &str, max_age: Duration) -> Result<Option<Arc<Listing>>, Failure> {
        let known = self.backend.is_sharded().then(|| Some(self.catalog().topic(name)?.id));
        let Some(topic) = known.flatten() else { return Ok(None) };

        let asked_at = Instant::now();
        if lock(&self.topics_synced_at).get(&topic).is_none_or(|at| *at + max_age < asked_at) {
            self.call(Call::SyncTopic(topic), Outcome::Refused).await.result?;

            let mut synced_at = lock(&self.topics_synced_at);
            if synced_at.len() >= SYNCED_TOPICS_MAX {
                synced_at.clear();
            }
            synced_at.insert(topic, asked_at);
        }

        match self.catalog().topic(name).filter(|listing| listing.id == topic) {
            Some(listing) if listing.is_placeholder => Err(out_of_reach(name)),
            listing => Ok(listing.cloned()),
        }
    }

    /// Runs `attempt` with a topic's listing. If it is refused in a way that an outdated listing explains, and the listing has
    /// in fact changed, runs it again with the new one.
    pub(crate) async fn with_listing<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        name: &str,
        attempt: impl Fn(Arc<Listing>) -> F,
    ) -> Result<T, Failure> {
        let mut listing = self.listing(name).await?;
        for _ in 1..ATTEMPTS_MAX {
            let failure = match attempt(Arc::clone(&listing)).await {
                Err(failure) if may_be_outdated(&failure) => failure,
                other => return other,
            };
            let current = self.current_listing(name).await?;
            if (current.id, current.schema_version()) == (listing.id, listing.schema_version()) {
                return Err(failure);
            }
            listing = current;
        }
        attempt(listing).await
    }
}

/// A topic that was re-created may have other priorities, whose errors are `MALFORMED_PAYLOAD`.
fn may_be_outdated(failure: &Failure) -> bool {
    failure.outcome == Outcome::Refused
        && matches!(
            failure.code,
            ErrorCode::UnknownTopic
                | ErrorCode::QueueLocked
                | ErrorCode::SchemaRefused
                | ErrorCode::SchemaConflict
                | ErrorCode::MalformedPayload
        )
}

/// The error for a topic whose listing is a placeholder.
pub(crate) fn out_of_reach(name: &str) -> Failure {
    let message = format!("the shard of topic {name} has no leader: retry shortly");
    Failure { outcome: Outcome::Refused, ..Failure::new(ErrorCode::QuorumLost, message) }
}

pub(crate) fn unknown_topic(name: &str) -> Failure {
    Failure::new(ErrorCode::UnknownTopic, format!("topic not found: {name:?} does not exist; create it first"))
}

/// The error for a request that cannot rely on a stale response.
pub(crate) fn no_majority() -> Failure {
    Failure::new(
        ErrorCode::InSyncReplicasNotEnough,
        "no majority of the nodes is reachable; nothing was changed: retry",
    )
}

/// The error of a node that is shutting down.
pub(crate) fn stopping(outcome: Outcome) -> Failure {
    let text = match outcome {
        Outcome::Refused => "shutting down; nothing was stored: retry on another node, or when this one is back",
        Outcome::Unknown => "shutting down; the change may or may not have been applied: check when the node is back",
    };
    Failure { outcome, ..Failure::new(ErrorCode::ReadOnlyDegraded, text) }
}

/// Locks a mutex. A panic ends the process, so poisoning can be ignored.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Each further attempt takes another change of the topic within one round trip.
const ATTEMPTS_MAX: usize = 4;
pub(crate) const SYNC_TURN_MAX: Duration = Duration::from_secs(1);

const SYNCED_TOPICS_MAX: usize = 4096;
