//! Producer deduplication windows (P3), which make a retried publish idempotent.
//!
//! A producer stream is identified by (topic, partition as given in the request, producer). For its newest sequence numbers it
//! remembers where each message was stored and a hash of its content, so that a retry gets the original response and two
//! producers that share an id are detected.

mod sessions;

use mortarmq_types::{Mutant, Partition, ProducerId, ProducerSeq, Seq, TopicTime};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Identifies a producer stream within a topic.
pub type StreamKey = (Partition, ProducerId);

/// The location and content hash of a remembered publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remembered {
    /// The partition that it was stored in.
    pub partition: Partition,
    /// Its assigned sequence.
    pub seq: Seq,
    /// Hash of key, headers and value.
    pub content_hash: u64,
}

/// The status of a sequence number in its producer stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The next number: store the message.
    Next,
    /// A retry: return the original result.
    Known(Remembered),
    /// The number was used for different content: two producers share one id.
    OtherContent,
    /// The number skips ahead of the expected one.
    Gap {
        /// The number that comes next.
        expected: ProducerSeq,
    },
    /// The number is older than the window, or the producer is unknown and the number is not 1.
    Expired,
}

/// The producer streams of one topic.
///
/// Streams are hashed into buckets, and both are behind `Arc`. While a snapshot exists, a publish copies only one bucket's
/// pointers and its own stream, not every stream of the topic.
///
/// # Invariants
/// 1. Each stream is in its key's bucket, and appears exactly once in that bucket's `idle`, under its `filed` time.
/// 2. `entries` is the number of remembered publishes of all streams.
/// 3. `oldest` holds exactly the nonempty buckets, each under its earliest `filed` time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Producers {
    buckets: Vec<Arc<Bucket>>,
    oldest: BTreeSet<(TopicTime, usize)>,
    entries: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Bucket {
    lines: BTreeMap<StreamKey, Arc<ProducerStream>>,
    idle: BTreeSet<(TopicTime, StreamKey)>,
}

/// The deduplication state of one producer stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProducerStream {
    /// The newest sequence number.
    pub(crate) last: ProducerSeq,
    /// The newest publishes, oldest first; the last one is that of `last`.
    pub(crate) window: VecDeque<Remembered>,
    /// When it was last used, to within [`FILED_EVERY_MS`]. It is reindexed at most that often.
    pub(crate) filed: TopicTime,
}

/// An active stream is reindexed in the idle order at most this often, which keeps publishing cheap.
const FILED_EVERY_MS: u64 = 60_000;

/// Buckets per topic: enough that copying one is fast, and few enough that an idle topic's pointers cost little.
const BUCKETS: usize = 64;

impl Default for Producers {
    fn default() -> Self {
        // All buckets share one empty instance. Each gets its own copy with its first stream.
        Self { buckets: vec![Arc::default(); BUCKETS], oldest: BTreeSet::new(), entries: 0 }
    }
}

impl Producers {
    /// Looks up a sequence number without changing anything.
    #[must_use]
    pub fn standing(&self, key: StreamKey, number: ProducerSeq, content_hash: u64) -> Standing {
        let Some(line) = self.buckets[bucket_of(key)].lines.get(&key) else {
            return if number == ProducerSeq::new(1) { Standing::Next } else { Standing::Expired };
        };
        if number > line.last {
            let expected = line.last.next();
            if Mutant::SeqGapExpired.is_on() && number > expected {
                return Standing::Expired;
            }
            return if number == expected { Standing::Next } else { Standing::Gap { expected } };
        }
        let back = line.last.above(number);
        let place = usize::try_from(back).ok().and_then(|back| line.window.len().checked_sub(back + 1));
        match place.map(|place| line.window[place]) {
            None => Standing::Expired,
            Some(known) if known.content_hash == content_hash => Standing::Known(known),
            Some(known) if Mutant::SeqReuseConfirmed.is_on() => Standing::Known(known),
            Some(_) => Standing::OtherContent,
        }
    }

    /// Whether the stream is known.
    #[must_use]
    pub fn knows(&self, key: StreamKey) -> bool {
        self.buckets[bucket_of(key)].lines.contains_key(&key)
    }

    /// Records the publish with the next sequence number of its stream.
    ///
    /// # Panics
    /// If the number is not the next one. The caller must check [`Self::standing`] first.
    pub fn remember(&mut self, key: StreamKey, number: ProducerSeq, what: Remembered, window: usize, now: TopicTime) {
        let place = bucket_of(key);
        let bucket = Arc::make_mut(&mut self.buckets[place]);
        let before = bucket.earliest();
        let dropped = bucket.remember(key, number, what, window, now);
        self.entries = self.entries + 1 - dropped;
        let after = bucket.earliest();
        self.reorder(place, before, after);
    }

    /// Evicts at most `limit` producer streams that were idle for `idle_ms`, oldest first. Returns how many.
    #[inline(always)]
    pub fn forget_idle(&mut self, now: TopicTime, idle_ms: u64, limit: usize) -> usize {
        let mut gone = 0;
        while gone < limit {
            let Some(&(filed, place)) = self.oldest.first() else { break };
            // A stream may have been used up to FILED_EVERY_MS after it was indexed.
            if now.since_ms(filed) < idle_ms.saturating_add(FILED_EVERY_MS) {
                break;
            }
            let bucket = Arc::make_mut(&mut self.buckets[place]);
            let (_, key) =
                bucket.idle.pop_first().expect("invariant 3: the bucket has a producer stream indexed at that time");
            let line = bucket.lines.remove(&key).expect("invariant 1: every indexed producer stream exists");
            self.entries -= line.window.len() as u64;
            let after = bucket.earliest();
            self.reorder(place, Some(filed), after);
            gone += 1;
        }
        gone
    }

    /// Frees up to `limit` streams of a topic that is no longer needed, and returns the number freed.
    pub(crate) fn take_apart(&mut self, limit: usize) -> usize {
        let mut gone = 0;
        for bucket in &mut self.buckets {
            // If a snapshot still shares the bucket, it is freed with the snapshot.
            let Some(bucket) = Arc::get_mut(bucket) else { continue };
            while gone < limit && (bucket.lines.pop_first().is_some() | bucket.idle.pop_first().is_some()) {
                gone += 1;
            }
        }
        gone
    }

    /// The `filed` time of the longest-idle stream.
    pub(crate) fn oldest_filed(&self) -> Option<TopicTime> {
        self.oldest.first().map(|(filed, _)| *filed)
    }

    /// The number of remembered publishes of all streams.
    #[must_use]
    pub fn entries(&self) -> u64 {
        self.entries
    }

    /// All streams, in ascending key order.
    pub(crate) fn lines(&self) -> Vec<(StreamKey, &ProducerStream)> {
        let mut lines: Vec<_> =
            self.buckets.iter().flat_map(|bucket| &bucket.lines).map(|(key, line)| (*key, &**line)).collect();
        lines.sort_unstable_by_key(|(key, _)| *key);
        lines
    }

    /// Rebuilds the streams from the output of [`Self::lines`]. The caller has checked that the keys are unique.
    pub(crate) fn restore(lines: Vec<(StreamKey, ProducerStream)>) -> Self {
        let mut producers = Self::default();
        for (key, line) in lines {
            producers.entries += line.window.len() as u64;
            let bucket = Arc::make_mut(&mut producers.buckets[bucket_of(key)]);
            bucket.idle.insert((line.filed, key));
            bucket.lines.insert(key, Arc::new(line));
        }
        producers.oldest = producers.earliest_of_buckets();
        producers
    }

    /// Asserts every numbered invariant.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check(&self) {
        let mut entries = 0;
        for (place, bucket) in self.buckets.iter().enumerate() {
            assert_eq!(bucket.idle.len(), bucket.lines.len(), "invariant 1: every producer stream is indexed once");
            for (key, line) in &bucket.lines {
                assert_eq!(bucket_of(*key), place, "invariant 1: the bucket of {key:?}");
                assert!(
                    bucket.idle.contains(&(line.filed, *key)),
                    "invariant 1: {key:?} is indexed under the wrong time"
                );
                entries += line.window.len() as u64;
            }
        }
        assert_eq!(entries, self.entries, "invariant 2");
        assert_eq!(self.oldest, self.earliest_of_buckets(), "invariant 3");
    }

    fn earliest_of_buckets(&self) -> BTreeSet<(TopicTime, usize)> {
        let earliest = |(place, bucket): (usize, &Arc<Bucket>)| Some((bucket.earliest()?, place));
        self.buckets.iter().enumerate().filter_map(earliest).collect()
    }

    /// Updates `oldest` for a bucket whose earliest time may have changed.
    fn reorder(&mut self, place: usize, before: Option<TopicTime>, after: Option<TopicTime>) {
        if before == after {
            return;
        }
        if let Some(before) = before {
            self.oldest.remove(&(before, place));
        }
        if let Some(after) = after {
            self.oldest.insert((after, place));
        }
    }
}

impl Bucket {
    /// The earliest `filed` time of the bucket's streams.
    fn earliest(&self) -> Option<TopicTime> {
        self.idle.first().map(|(filed, _)| *filed)
    }

    /// Records a publish, and returns how many older ones its producer stream evicted.
    fn remember(
        &mut self,
        key: StreamKey,
        number: ProducerSeq,
        what: Remembered,
        window: usize,
        now: TopicTime,
    ) -> u64 {
        let line = self.lines.entry(key).or_insert_with(|| {
            self.idle.insert((now, key));
            // Short-lived producers publish once, and a window would otherwise start with room for four.
            Arc::new(ProducerStream { last: ProducerSeq::ZERO, window: VecDeque::with_capacity(1), filed: now })
        });
        let line = Arc::make_mut(line);
        assert_eq!(line.last.next(), number, "P3: a producer stream has no gaps");
        line.last = number;
        let mut dropped = 0;
        // Evict at most two, so that a reduced window shrinks gradually.
        for _ in 0..2 {
            if line.window.len() >= window.max(1) {
                line.window.pop_front();
                dropped += 1;
            }
        }
        line.window.push_back(what);
        if now.since_ms(line.filed) >= FILED_EVERY_MS {
            self.idle.remove(&(line.filed, key));
            line.filed = now;
            self.idle.insert((now, key));
        }
        dropped
    }
}

/// A stream's bucket. Uses the upper bits of a multiplicative hash, because producer ids may be sequential.
fn bucket_of((partition, producer): StreamKey) -> usize {
    let mixed = (producer.get() ^ u64::from(partition.get()).rotate_right(16)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    usize::try_from(mixed >> (64 - BUCKETS.ilog2())).expect("less than BUCKETS")
}

const _: () = assert!(BUCKETS.is_power_of_two());

#[cfg(test)]
mod tests {
    use super::{Producers, Remembered, Standing};
    use mortarmq_types::{Partition, ProducerId, ProducerSeq, Seq, TopicTime};

    const KEY: super::StreamKey = (Partition::ANY, ProducerId::new(7));

    fn at(number: u64) -> Remembered {
        Remembered { partition: Partition::ZERO, seq: Seq::new(number), content_hash: number * 10 }
    }

    fn filled(numbers: u64, window: usize) -> Producers {
        let mut producers = Producers::default();
        for number in 1..=numbers {
            producers.remember(KEY, ProducerSeq::new(number), at(number), window, TopicTime::ZERO);
            producers.check();
        }
        producers
    }

    #[test]
    fn p3_a_retry_is_known_a_gap_is_named_and_other_bytes_are_refused() {
        let producers = filled(6, 4);
        let ask = |number: u64, hash: u64| producers.standing(KEY, ProducerSeq::new(number), hash);
        assert_eq!(ask(7, 0), Standing::Next);
        assert_eq!(ask(8, 0), Standing::Gap { expected: ProducerSeq::new(7) });
        assert_eq!(ask(6, 60), Standing::Known(at(6)));
        assert_eq!(ask(3, 30), Standing::Known(at(3)));
        assert_eq!(ask(3, 31), Standing::OtherContent);
        assert_eq!(ask(2, 20), Standing::Expired);
        let stranger = (Partition::ZERO, ProducerId::new(7));
        assert_eq!(producers.standing(stranger, ProducerSeq::new(1), 0), Standing::Next);
        assert_eq!(producers.standing(stranger, ProducerSeq::new(2), 0), Standing::Expired);
    }

    #[test]
    fn idle_lines_go_only_after_their_time() {
        let mut producers = filled(3, 4);
        assert_eq!(producers.forget_idle(TopicTime::new(600_000), 600_000, 8), 0);
        assert_eq!(producers.forget_idle(TopicTime::new(660_000), 600_000, 8), 1);
        assert_eq!(producers.entries(), 0);
        producers.check();
    }

    #[test]
    fn lines_of_many_producers_spread_over_the_buckets_and_go_in_the_order_of_their_filing() {
        let mut producers = Producers::default();
        for id in 1..=1000 {
            let key = (Partition::ANY, ProducerId::new(id));
            producers.remember(key, ProducerSeq::new(1), at(1), 4, TopicTime::new(2000 - id));
        }
        producers.check();
        let fullest = producers.buckets.iter().map(|bucket| bucket.lines.len()).max();
        assert!(fullest < Some(40), "{fullest:?} of 1000 lines in one bucket of 64");
        assert_eq!(producers.forget_idle(TopicTime::new(661_000), 600_000, 600), 1);
        assert_eq!(producers.forget_idle(TopicTime::new(661_500), 600_000, 200), 200);
        producers.check();
        let left = |id: u64| producers.knows((Partition::ANY, ProducerId::new(id)));
        assert!(left(799) && !left(800) && !left(1000), "those filed earliest go first");
    }
}
