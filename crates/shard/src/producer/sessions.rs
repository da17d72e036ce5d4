//! The streams of sessions in a cluster with several shards.
//!
//! A session numbers its routes to all shards in one stream, so each shard's window has **vacancies**: the numbers that it has not
//! applied. A vacancy can still be filled, because the family of its route may move here.

use std::collections::VecDeque;
use std::sync::Arc;

use mortarmq_types::{Partition, ProducerSeq, Seq, TopicTime};

use super::{FILED_EVERY_MS, ProducerStream, Producers, Remembered, Standing, StreamKey, bucket_of};
use crate::apply::IDLE_LEAST_MS;

impl Producers {
    /// As [`Self::standing`], but a new number only has to follow `after`, if there is one.
    pub(crate) fn session_standing(
        &self,
        key: StreamKey,
        number: ProducerSeq,
        after: Option<ProducerSeq>,
        content_hash: u64,
    ) -> Standing {
        let stream = self.buckets[bucket_of(key)].lines.get(&key);
        let is_resolved = |number| stream.is_some_and(|stream| number < stream.first());
        let result = |number| stream?.result(number);

        match (result(number), after) {
            _ if is_resolved(number) => Standing::Expired,
            (Some(known), _) if known.content_hash == content_hash => Standing::Known(known),
            (Some(_), _) => Standing::OtherContent,
            (None, Some(expected)) if result(expected).is_none() && !is_resolved(expected) => {
                Standing::Gap { expected }
            }
            (None, _) => Standing::Next,
        }
    }

    /// Records the result of a new number, and forgets those that are `window` or more before it.
    pub(crate) fn remember_in_session(
        &mut self,
        key: StreamKey,
        number: ProducerSeq,
        result: Remembered,
        window: usize,
        now: TopicTime,
    ) {
        self.change_session(key, now, |stream| {
            stream.cover(ProducerSeq::new(number.get().saturating_sub(window as u64)).next(), number);
            stream.fill(number, result);
        });
    }

    /// Adds the results that another shard remembers. Its clock read `then` at what is `now` here.
    pub(crate) fn merge(&mut self, other: &Self, then: TopicTime, now: TopicTime) {
        for (key, theirs) in other.lines() {
            let idle_ms = then.since_ms(theirs.filed);
            if idle_ms >= IDLE_LEAST_MS + FILED_EVERY_MS {
                continue;
            }

            self.change_session(key, TopicTime::new(now.get().saturating_sub(idle_ms)), |stream| {
                stream.cover(theirs.first(), theirs.last);
                for (number, result) in (theirs.first().get()..).zip(&theirs.window) {
                    stream.fill(ProducerSeq::new(number), *result);
                }
            });
        }
    }

    fn change_session(&mut self, key: StreamKey, used_at: TopicTime, change: impl FnOnce(&mut ProducerStream)) {
        let index = bucket_of(key);
        let bucket = Arc::make_mut(&mut self.buckets[index]);
        let before = bucket.earliest();

        let new = || Arc::new(ProducerStream { last: ProducerSeq::ZERO, window: VecDeque::new(), filed: used_at });
        let stream = Arc::make_mut(bucket.lines.entry(key).or_insert_with(new));
        if stream.window.is_empty() || stream.filed < used_at {
            bucket.idle.remove(&(stream.filed, key));
            bucket.idle.insert((used_at, key));
            stream.filed = used_at;
        }

        self.entries -= stream.window.len() as u64;
        change(stream);
        self.entries += stream.window.len() as u64;

        let after = bucket.earliest();
        self.reorder(index, before, after);
    }
}

impl ProducerStream {
    /// The lowest number in the window. The session has the results of all earlier ones.
    fn first(&self) -> ProducerSeq {
        ProducerSeq::new(self.last.get() - self.window.len() as u64).next()
    }

    fn index_of(&self, number: ProducerSeq) -> Option<usize> {
        usize::try_from(number.get().checked_sub(self.first().get())?).ok()
    }

    fn result(&self, number: ProducerSeq) -> Option<Remembered> {
        self.window.get(self.index_of(number)?).copied().filter(|result| *result != VACANT)
    }

    /// Moves both ends of the window forward, to at least these numbers.
    fn cover(&mut self, first: ProducerSeq, last: ProducerSeq) {
        let first = first.max(self.first());
        let resolved = first.above(self.first()).min(self.window.len() as u64);
        self.window.drain(..resolved as usize);

        self.last = self.last.max(last);
        self.window.resize(self.last.above(first) as usize + 1, VACANT);
    }

    fn fill(&mut self, number: ProducerSeq, result: Remembered) {
        if let Some(index) = self.index_of(number)
            && self.window[index] == VACANT
        {
            self.window[index] = result;
        }
    }
}

/// It equals the result of an unroutable message whose hash is 0, which does no harm if it is routed again.
const VACANT: Remembered = Remembered { partition: Partition::new(1), seq: Seq::FIRST, content_hash: 0 };
