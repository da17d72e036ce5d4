//! Schema validation for every protocol: a cache of compiled schemas, and a bounded pool for work that is too slow for a socket
//! thread.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mortarmq_calls::Failure;
use mortarmq_schema::Schema;
use mortarmq_shard::Listing;
use mortarmq_types::TopicIncarnation;
use mortarmq_wire::ErrorCode;
use tokio::sync::{OnceCell, Semaphore};

use crate::queue::{Queue, lock, unknown_topic};

/// The compiled schemas and the pool.
pub(crate) struct Schemas {
    /// The version that was last used of each topic's schema, by the topic's name.
    compiled: Mutex<HashMap<String, Compiled>>,
    pool: Arc<Semaphore>,
}

#[derive(Clone)]
struct Compiled {
    version: (TopicIncarnation, u32),
    entry: Arc<Entry>,
}

#[derive(Default)]
struct Entry {
    /// Empty until the schema is compiled.
    schema: OnceCell<Arc<Schema>>,
    /// Until then, its validations run in the pool, because one took too long on a socket thread.
    slow_until: Mutex<Option<Instant>>,
}

impl Schemas {
    pub(crate) fn new() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        Self { compiled: Mutex::default(), pool: Arc::new(Semaphore::new(cores.min(SLOTS_MAX))) }
    }

    /// Runs work in the pool. Its size also bounds the memory of parsed payloads.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let busy = || {
            let text =
                "schema: validation capacity busy, retry: no schema validation slot was free; nothing was stored";
            Failure { retry_after_ms: 1000, ..Failure::new(ErrorCode::ReadOnlyDegraded, text) }
        };
        let slot = tokio::time::timeout(SLOT_WAIT, Arc::clone(&self.pool).acquire_owned()).await.map_err(|_| busy())?;
        // The task holds the slot, because it goes on when its request is cancelled.
        tokio::task::spawn_blocking(move || (work(), slot).0).await.map_err(|_| busy())?
    }
}

impl Queue {
    /// Validates values without waiting, if they are valid and that is cheap. Returns the schema version for their publish, which
    /// is 0 if the topic has no schema. After `None`, call [`Self::validate`].
    pub(crate) fn validate_quickly<'a>(
        &self,
        name: &str,
        listing: &Listing,
        values: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Option<u32> {
        let Some(document) = listing.schemas.last() else { return Some(0) };
        if document.len() > INLINE_BYTES || values.clone().map(<[u8]>::len).sum::<usize>() > INLINE_BYTES {
            return None;
        }
        let (entry, began_at) = (self.entry(name, listing), Instant::now());
        let schema = entry.schema.get().filter(|_| lock(&entry.slow_until).is_none_or(|until| until <= began_at))?;
        let is_valid = values.into_iter().all(|value| schema.validate(value).is_ok());
        let took = began_at.elapsed();
        if took > INLINE_TIME {
            *lock(&entry.slow_until) = Some(began_at + took * SLOW_FACTOR);
        }
        is_valid.then(|| listing.schema_version())
    }

    /// Validates values for one incarnation of a topic, and returns the schema version for their publish.
    ///
    /// # Errors
    /// `SCHEMA_REFUSED` only if the leader confirms that the schema is current, `UNKNOWN_TOPIC`, or a full pool.
    pub(crate) async fn validate(
        &self,
        name: &str,
        topic: TopicIncarnation,
        values: Vec<Bytes>,
    ) -> Result<u32, Failure> {
        let values = &values;
        self.with_listing(name, |listing| async move {
            if listing.id != topic {
                return Err(unknown_topic(name));
            }
            self.validate_against(name, &listing, values.clone(), values.len() > 1).await
        })
        .await
    }

    /// Validates values in the pool. If `is_batch`, an error starts with the index of its message.
    pub(crate) async fn validate_against(
        &self,
        name: &str,
        listing: &Listing,
        values: Vec<Bytes>,
        is_batch: bool,
    ) -> Result<u32, Failure> {
        let Some(document) = listing.schemas.last().cloned() else { return Ok(0) };
        if let Some(index) = values.iter().position(|value| value.len() > VALUE_BYTES_MAX) {
            let text = format!("message too large: a topic with a schema accepts at most {VALUE_BYTES_MAX} bytes");
            return Err(in_message(is_batch.then_some(index), Failure::new(ErrorCode::TooLarge, text)));
        }
        let compile = || self.schemas.run(move || Schema::compile(&document).map(Arc::new).map_err(refused));
        let schema = Arc::clone(self.entry(name, listing).schema.get_or_try_init(compile).await?);
        let check = move |(index, value): (usize, &Bytes)| {
            schema.validate(value).map_err(|violation| in_message(is_batch.then_some(index), refused(violation)))
        };
        self.schemas.run(move || values.iter().enumerate().try_for_each(check)).await?;
        Ok(listing.schema_version())
    }

    /// Checks that a document compiles. One that does not would reject all the topic's messages.
    pub(crate) async fn check_schema(&self, topic: &str, document: String) -> Result<(), Failure> {
        // A stored schema may break a later rule, and programs repeat theirs at every start.
        if self
            .catalog()
            .topic(topic)
            .and_then(|listing| listing.schemas.last())
            .is_some_and(|last| **last == *document)
        {
            return Ok(());
        }

        self.schemas.run(move || Schema::compile_new(&document).map(drop).map_err(refused)).await
    }

    /// The cache entry for a listing's schema.
    fn entry(&self, name: &str, listing: &Listing) -> Arc<Entry> {
        let (mut compiled, version) = (lock(&self.schemas.compiled), (listing.id, listing.schema_version()));
        if let Some(found) = compiled.get(name).filter(|found| found.version == version) {
            return Arc::clone(&found.entry);
        }
        if compiled.len().is_multiple_of(PRUNE_EVERY) {
            let catalog = self.catalog();
            compiled.retain(|name, found| catalog.topic(name).is_some_and(|listing| listing.id == found.version.0));
        }
        let entry = Arc::default();
        compiled.insert(name.to_owned(), Compiled { version, entry: Arc::clone(&entry) });
        entry
    }
}

/// The error for a schema or a message that is rejected.
pub(crate) fn refused(error: impl std::error::Error) -> Failure {
    Failure::new(ErrorCode::SchemaRefused, error.to_string())
}

/// Attributes an error to one message of a batch.
pub(crate) fn in_message(index: Option<usize>, failure: Failure) -> Failure {
    match index {
        Some(index) => Failure { message: format!("message {index}: {}", failure.message), ..failure },
        None => failure,
    }
}

/// Payloads and schemas up to this size are validated on the socket thread, where that costs less than a change of thread.
const INLINE_BYTES: usize = 16 << 10;
const INLINE_TIME: Duration = Duration::from_millis(1);
/// A costly schema gets at most one part in this many of a socket thread's time.
const SLOW_FACTOR: u32 = 100;
/// A parsed payload can take over 100 times its size, so both the size and the number at once are limited.
const VALUE_BYTES_MAX: usize = 1 << 20;
const SLOTS_MAX: usize = 3;
const SLOT_WAIT: Duration = Duration::from_secs(5);
/// The schemas of deleted topics are dropped whenever the cache has grown by this many.
const PRUNE_EVERY: usize = 32;
