//! The producer streams that number publishes (P3).

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mortarmq_types::{MonotonicTime, ProducerId, ProducerSeq};

/// The streams of closed channels. New channels continue them, so that a client that opens a channel for each message does not
/// fill the shard with streams.
#[derive(Clone, Debug, Default)]
pub struct ProducerPool(Arc<Mutex<Vec<Producer>>>);

#[derive(Clone, Copy, Debug)]
pub(super) struct Producer {
    pub(super) id: ProducerId,
    /// The lowest number without a known result.
    pub(super) next_seq: ProducerSeq,
    pub(super) used_at: MonotonicTime,
}

impl ProducerPool {
    pub(super) fn take(&self, now: MonotonicTime) -> Option<Producer> {
        let mut producers = self.lock();
        std::iter::from_fn(|| producers.pop()).find(|producer| producer.is_fresh(now))
    }

    /// Adds a stream in which every number that was sent has its result.
    pub(super) fn put(&self, producer: Producer) {
        self.lock().push(producer);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Producer>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Producer {
    pub(super) const fn new(id: u64, now: MonotonicTime) -> Self {
        Self { id: ProducerId::new(id), next_seq: ProducerSeq::new(1), used_at: now }
    }

    /// Whether the shard is certain to remember it.
    pub(super) const fn is_fresh(&self, now: MonotonicTime) -> bool {
        now.since_ms(self.used_at) < IDLE_MAX_MS
    }
}

/// The shard remembers an idle stream for ten minutes. The difference is the time left for retries.
const IDLE_MAX_MS: u64 = 60_000;
/// How long a shard is certain to recognize a resend. The tenth minute is left for its way there.
pub(super) const RESEND_MAX_MS: u64 = 540_000;
