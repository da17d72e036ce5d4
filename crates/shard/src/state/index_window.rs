//! In-memory index entries of a partition's newest messages, so that a group can assign and order them without a disk read.

use super::returned::Returned;
use crate::command::IndexRange;
use crate::schedule::Schedule;
use crate::uniqueness::UniquenessRuns;
use imbl::Vector;
use mortarmq_delivery::{Delayed, DuePosition, MessageIndex, MessageMeta, Uniqueness};
use mortarmq_types::{Seq, TopicTime};
use std::ops::Range;

/// Cached index entries of a partition's newest messages, consecutive up to its last sequence.
///
/// # Invariants
/// 1. The entries cover `base..=last_seq` without a gap.
/// 2. There are at most `limit` entries (failure rule 9). For a group that lags further, the command carries the entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexWindow {
    base: Seq,
    facts: Vector<MessageMeta>,
    limit: usize,
}

impl IndexWindow {
    /// An empty window of a partition without messages.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self { base: Seq::FIRST, facts: Vector::new(), limit }
    }

    /// Adds the next message's index entry. `wanted` is false when no group could need it.
    pub fn push(&mut self, seq: Seq, fact: MessageMeta, wanted: bool) {
        if !wanted {
            self.facts.clear();
            self.base = seq.next();
            return;
        }
        assert_eq!(self.base.plus(self.facts.len() as u64), seq, "index entries have consecutive sequences");
        if self.facts.len() == self.limit {
            self.facts.pop_front();
            self.base = self.base.next();
        }
        self.facts.push_back(fact);
    }

    /// Evicts all entries. They can be read again from the index.
    pub(crate) fn clear(&mut self, last_seq: Seq) {
        self.facts.clear();
        self.base = last_seq.next();
    }

    /// Evicts the entries below `lowest`, the lowest position of any group.
    pub fn forget_below(&mut self, lowest: Seq) {
        let gone = usize::try_from(lowest.above(self.base)).unwrap_or(usize::MAX).min(self.facts.len());
        if gone > 0 {
            self.facts = self.facts.split_off(gone);
        }
        self.base = self.base.plus(gone as u64);
    }

    /// The sequence of the oldest entry, or of the next message if the window is empty.
    #[must_use]
    pub fn base(&self) -> Seq {
        self.base
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.facts.len()
    }

    /// Whether the window is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.facts.is_empty()
    }

    /// The maximum number of entries.
    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// The entries, oldest first.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &MessageMeta> {
        self.facts.iter()
    }

    /// Rebuilds a window from the output of [`Self::iter`]; `None` if the entries exceed the limit or the number of messages.
    pub(crate) fn restore(last_seq: Seq, limit: usize, facts: Vec<MessageMeta>) -> Option<Self> {
        let below = last_seq.get().checked_sub(facts.len() as u64)?;
        let fits = limit > 0 && facts.len() <= limit;
        fits.then(|| Self { base: Seq::new(below).next(), facts: facts.into(), limit })
    }

    fn get(&self, seq: Seq) -> Option<MessageMeta> {
        let place = seq.get().checked_sub(self.base.get())?;
        self.facts.get(usize::try_from(place).ok()?).copied()
    }

    /// Asserts every numbered invariant.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check(&self, last_seq: Seq) {
        assert_eq!(
            self.base.plus(self.facts.len() as u64),
            last_seq.next(),
            "invariant 1: index entries end at the last message"
        );
        assert!(
            self.facts.len() <= self.limit,
            "invariant 2: {} index entries, limit {}",
            self.facts.len(),
            self.limit
        );
    }
}

/// The index as one `Deliver` sees it: the entries in the command, the cached entries and the delay schedule.
#[derive(Clone, Copy, Debug)]
pub struct IndexView<'a> {
    /// The entries that the command carries, if they are for this partition.
    pub range: Option<&'a IndexRange>,
    /// The partition's cached entries.
    pub window: &'a IndexWindow,
    /// The partition's delayed messages.
    pub schedule: &'a Schedule,
    /// The partition's messages that came from another queue.
    pub returned: &'a Returned,
    /// The partition's unique and distinct messages.
    pub uniqueness: &'a UniquenessRuns,
    /// Set only before `Rule::KeysAreCompared`.
    pub trusts_hashes: bool,
}

impl MessageIndex for IndexView<'_> {
    fn fact(&self, seq: Seq) -> Option<MessageMeta> {
        self.window.get(seq).or_else(|| {
            let range = self.range?;
            let place = seq.get().checked_sub(range.first.get())?;
            range.facts.get(usize::try_from(place).ok()?).copied()
        })
    }

    fn due_of(&self, seq: Seq) -> Option<TopicTime> {
        self.schedule.due_of(seq)
    }

    fn scheduled_fact(&self, seq: Seq) -> Option<MessageMeta> {
        self.schedule.get(seq).map(|delayed| delayed.fact)
    }

    fn next_delayed(&self, after: DuePosition) -> Option<Delayed> {
        self.schedule.next_after(after)
    }

    fn first_delayed(&self, among: Range<Seq>) -> Option<DuePosition> {
        self.schedule.first_among(among)
    }

    fn last_delayed(&self, among: Range<Seq>) -> Option<DuePosition> {
        self.schedule.last_among(among)
    }

    fn has_returned(&self, seq: Seq) -> bool {
        self.returned.contains(seq)
    }

    fn uniqueness(&self, seq: Seq) -> Uniqueness {
        self.uniqueness.of(seq)
    }

    fn trusts_hashes(&self) -> bool {
        self.trusts_hashes
    }
}

#[cfg(test)]
mod tests {
    use super::{IndexView, IndexWindow, Returned};
    use crate::command::IndexRange;
    use crate::schedule::Schedule;
    use mortarmq_delivery::{MessageIndex as _, MessageMeta};
    use mortarmq_types::{KeyHash, Partition, Seq};

    fn fact(size_bytes: u32) -> MessageMeta {
        MessageMeta { key_hash: KeyHash::NONE, size_bytes, expires_at_ms: 0 }
    }

    #[test]
    fn facts_are_bounded_and_a_stretch_fills_in_below_them() {
        let mut window = IndexWindow::new(3);
        for number in 1..=5 {
            window.push(Seq::new(number), fact(u32::try_from(number).expect("small")), true);
            window.check(Seq::new(number));
        }
        assert_eq!(window.base(), Seq::new(3));
        let range = IndexRange { partition: Partition::ZERO, first: Seq::new(1), facts: vec![fact(1), fact(2)] };
        let view = IndexView {
            range: Some(&range),
            window: &window,
            schedule: &Schedule::default(),
            returned: &Returned::default(),
            uniqueness: &Default::default(),
            trusts_hashes: false,
        };
        let sizes: Vec<Option<u32>> =
            (0..=6).map(|number| view.fact(Seq::new(number)).map(|fact| fact.size_bytes)).collect();
        assert_eq!(sizes, [None, Some(1), Some(2), Some(3), Some(4), Some(5), None]);
        window.forget_below(Seq::new(5));
        assert_eq!((window.base(), window.len()), (Seq::new(5), 1));
        window.push(Seq::new(6), fact(6), false);
        window.check(Seq::new(6));
        assert!(window.is_empty());
    }
}
