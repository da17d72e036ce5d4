//! The retries and the packed messages of a group in a partition. There can be millions, and they wait without changing, so a move
//! to another shard sends them ahead, and later only their changes:
//!
//! | field | bytes | meaning |
//! |---|---|---|
//! | gone | 8 + n × 8 | a count, and the sequences that have left or changed |
//! | retries | 8 + n | the new and changed ones, as the entries of a snapshot |
//! | packed | 8 + n | likewise, as the packed messages of a snapshot |

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_types::{Seq, TopicTime};

use super::fields::{Fields, put_list};
use super::{NUMBER_MAX, PathPartitionSnapshot, SnapshotError, entries, packed};
use crate::entry::{Entry, State};
use crate::ordering::hot_keys::{Packed, Waiting};
use crate::path_partition::PathPartition;
use crate::retries::Retries;
use crate::tenure::Tenures;

/// Retries and packed messages. It shares them with its origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parked {
    retries: Retries,
    packed: Packed,
}

impl Parked {
    /// The number of messages.
    #[must_use]
    pub const fn count(&self) -> u64 {
        self.retries.len() as u64 + self.packed.len()
    }

    /// Appends what has changed since an earlier value. This skips what the two share.
    pub fn put_changes(&self, since: &Self, out: &mut BytesMut) {
        let gone = since.retries_not_in(self).map(|(seq, _)| seq).chain(since.packed_not_in(self).map(|it| it.seq));
        put_list(out, gone, |out, seq| out.put_u64(seq.get()));

        let no_tenures = Tenures::default();
        put_list(out, self.retries_not_in(since), |out, (seq, entry)| entries::put(out, seq, &entry, &no_tenures));
        packed::put(out, self.packed_not_in(since));
    }

    /// Applies the changes at the front of `fields`.
    ///
    /// # Errors
    /// If they are malformed, or do not follow from this value. It is then unspecified.
    pub fn take_changes(&mut self, fields: &mut Bytes) -> Result<(), SnapshotError> {
        for _ in 0..fields.count("gone", 8)? {
            let seq = Seq::new(fields.try_get_u64()?);
            if self.retries.remove(seq).is_none() && self.packed.take(seq).is_none() {
                return Err(SnapshotError::Field { field: "gone", found: seq.get() });
            }
        }

        let any = Seq::FIRST..Seq::new(NUMBER_MAX);
        for (seq, entry) in entries::take(fields, any.clone(), TopicTime::ZERO)?.0 {
            if !matches!(entry.state, State::Scheduled { .. }) || self.retries.get(seq).is_some() {
                return Err(SnapshotError::Field { field: "retry", found: seq.get() });
            }
            self.retries.insert(seq, &entry);
        }
        packed::take(fields, any, TopicTime::MAX, &mut self.packed)
    }

    /// Its parts, if all messages are in a range, and none became due after `last_due`.
    pub(super) fn within(self, range: Range<Seq>, last_due: TopicTime) -> Result<(Retries, Packed), SnapshotError> {
        let first = |among: Range<Seq>| {
            let retry = self.retries.range(among.clone()).next();
            retry.map(|(seq, _)| seq).or_else(|| self.packed.first(among))
        };
        let outside = first(Seq::ZERO..range.start).or_else(|| first(range.end..Seq::MAX));
        let early = self.packed.iter().find(|waiting| waiting.due > last_due).map(|waiting| waiting.seq);

        match outside.or(early) {
            Some(seq) => Err(SnapshotError::Field { field: "parked", found: seq.get() }),
            None => Ok((self.retries, self.packed)),
        }
    }

    fn retries_not_in(&self, other: &Self) -> impl Iterator<Item = (Seq, Entry)> {
        difference(self.retries.unshared(&other.retries), other.retries.unshared(&self.retries), |(seq, _)| *seq)
    }

    fn packed_not_in(&self, other: &Self) -> impl Iterator<Item = Waiting> {
        let place = |waiting: &Waiting| (waiting.fact.key_hash, waiting.seq);
        difference(self.packed.unshared(&other.packed), other.packed.unshared(&self.packed), place)
    }
}

impl PathPartition {
    /// Its retries and packed messages. This takes constant time.
    #[must_use]
    pub fn parked(&self) -> Parked {
        Parked { retries: self.entries.retries().clone(), packed: self.packed.clone() }
    }
}

impl PathPartitionSnapshot {
    /// Removes the retries and packed messages. [`PathPartition::decode_around`] needs them back.
    pub fn take_parked(&mut self) -> Parked {
        Parked { retries: self.entries.take_retries(), packed: std::mem::take(&mut self.packed) }
    }
}

/// The items that `others` lacks. Both must ascend by `place`.
fn difference<T: PartialEq, P: Ord>(
    items: impl Iterator<Item = T>,
    others: impl Iterator<Item = T>,
    place: impl Fn(&T) -> P,
) -> impl Iterator<Item = T> {
    let mut others = others.peekable();
    items.filter(move |item| {
        while others.next_if(|other| place(other) < place(item)).is_some() {}
        others.peek() != Some(item)
    })
}

#[cfg(test)]
mod tests {
    use mortarmq_types::{Attempt, Cause, DeliveryId, KeyHash};
    use proptest::prelude::*;

    use super::*;
    use crate::MessageMeta;

    impl Parked {
        /// Removes a message, and adds it again as a retry (0), packed (1) or not at all. `number` varies its fields.
        fn change(&mut self, seq: u64, kind: u8, number: u64) {
            let seq = Seq::new(seq);
            _ = (self.retries.remove(seq), self.packed.take(seq));

            let fact = MessageMeta { key_hash: KeyHash::new(number % 3), size_bytes: number as u32, expires_at_ms: 0 };
            let retry = Entry {
                attempt: Attempt::new(2),
                cause: Cause::Nacked,
                previous: DeliveryId::new(1),
                state: State::Scheduled { due: TopicTime::new(number) },
                ..Entry::new(fact, TopicTime::ZERO)
            };
            match kind {
                0 => self.retries.insert(seq, &retry),
                1 => _ = self.packed.insert(Waiting { seq, fact, due: TopicTime::ZERO, is_replay: false }),
                _ => {}
            }
        }

        fn of(count: u64) -> Self {
            let mut parked = Self::default();
            (1..=count).for_each(|half| parked.change(2 * half, (half % 2) as u8, half));
            parked
        }

        fn changes(&self, since: &Self) -> Bytes {
            let mut out = BytesMut::new();
            self.put_changes(since, &mut out);
            out.freeze()
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn p4_changes_bring_a_copy_up_to_date(
            rounds in proptest::collection::vec(proptest::collection::vec((1..4000_u64, 0..3_u8, 0..9_u64), 0..40), 1..4),
        ) {
            let mut source = Parked::of(2000);
            let mut copy = Parked::default();
            copy.take_changes(&mut source.changes(&copy)).unwrap();

            for round in rounds {
                let earlier = source.clone();
                round.iter().for_each(|(seq, kind, number)| source.change(*seq, *kind, *number));

                let mut changes = source.changes(&earlier);
                prop_assert!(changes.len() <= 24 + 80 * round.len(), "{} bytes", changes.len());
                copy.take_changes(&mut changes).unwrap();
                prop_assert!(changes.is_empty() && copy == source);
            }
        }
    }

    #[test]
    fn changes_have_golden_bytes() {
        let mut earlier = Parked::default();
        earlier.change(9, 0, 1);

        let golden = "0000000000000001 0000000000000009 \
             0000000000000001 0000000000000004 0000000000000002 00000002 0000000000000000 0000000000000000 \
             00000002 02 0000000000000001 0000 00 01 0000000000000002 \
             0000000000000001 0000000000000001 0000000000000001 0000000000000002 00000001 00";
        assert_eq!(format!("{:x}", Parked::of(2).changes(&earlier)), golden.replace(' ', ""));
    }

    #[test]
    fn changes_to_another_value_are_refused() {
        let (few, more) = (Parked::of(2), Parked::of(4));
        assert!(few.clone().take_changes(&mut few.changes(&more)).is_err());
        assert!(more.clone().take_changes(&mut more.changes(&few)).is_err());
    }
}
