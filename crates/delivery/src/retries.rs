//! The entries of retries, in backoff or due, encoded compactly. After an outage a million of them can wait for hours, and none changes.
//!
//! A block holds the retries among [`BLOCK`] adjacent sequences, as ascending rows. A row has its length and its offset in the block,
//! one byte each, then the entry's numbers in LEB128, and then the key's hash if there is one. That is about a third of an [`Entry`].
//!
//! # Invariants
//! 1. Each block knows its retry that is due first, and `earliest` holds exactly those. An index of all retries would be as large as
//!    their rows.

use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use imbl::OrdSet;
use mortarmq_types::{Attempt, Cause, DeliveryId, KeyHash, Seq, TopicTime};

use crate::collections::chunked::ChunkedMap;
use crate::collections::leb128::{put_number, take_number};
use crate::entry::{Entry, Requeued, State};

/// Scheduled or waiting entries by sequence. A clone shares the blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Retries {
    blocks: ChunkedMap<u64, Block>,
    earliest: OrdSet<(TopicTime, Seq)>,
    len: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Block {
    rows: Arc<[u8]>,
    earliest: (TopicTime, Seq),
}

/// An encoded entry.
#[derive(Clone, Copy)]
pub(crate) struct Row<'a>(&'a [u8]);

impl Retries {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// The retry that is due first, with its time.
    #[inline]
    pub(crate) fn earliest(&self) -> Option<(TopicTime, Seq)> {
        self.earliest.get_min().copied()
    }

    #[inline]
    pub(crate) fn get(&self, seq: Seq) -> Option<Row<'_>> {
        let rows = &self.blocks.get(&block_of(seq))?.rows;
        let place = place_in(rows, seq);
        (!place.is_empty()).then(|| Row(&rows[place]))
    }

    /// Adds an entry that is not here yet.
    pub(crate) fn insert(&mut self, seq: Seq, entry: &Entry) {
        let block = self.blocks.get(&block_of(seq));
        let rows = block.map_or(&[][..], |block| &block.rows);
        let place = place_in(rows, seq);
        assert!(place.is_empty(), "message {seq} has two entries");

        let row = encode(seq, entry);
        let own = (Row(&row).due(), seq);
        let earliest = block.map_or(own, |block| block.earliest.min(own));
        let rows = [&rows[..place.start], &row, &rows[place.end..]].concat().into();
        self.set_block(block_of(seq), Some(Block { rows, earliest }));
        self.len += 1;
    }

    pub(crate) fn remove(&mut self, seq: Seq) -> Option<Entry> {
        let Block { rows, earliest } = self.blocks.get(&block_of(seq))?;
        let place = Some(place_in(rows, seq)).filter(|place| !place.is_empty())?;
        let entry = Row(&rows[place.clone()]).entry();

        let rest = [&rows[..place.start], &rows[place.end..]].concat();
        let earliest = if earliest.1 == seq { earliest_in(block_of(seq), &rest) } else { Some(*earliest) };
        self.set_block(block_of(seq), earliest.map(|earliest| Block { rows: rest.into(), earliest }));
        self.len -= 1;
        Some(entry)
    }

    fn set_block(&mut self, number: u64, block: Option<Block>) {
        let after = block.as_ref().map(|block| block.earliest);
        let replaced = match block {
            Some(block) => self.blocks.insert(number, block),
            None => self.blocks.remove(&number),
        };

        let before = replaced.map(|block| block.earliest);
        if before != after {
            self.earliest.extend(after);
            before.and_then(|before| self.earliest.remove(&before));
        }
    }

    /// The retries in the blocks that are not shared with `other`, lowest first.
    pub(crate) fn unshared(&self, other: &Self) -> impl Iterator<Item = (Seq, Entry)> {
        let is_shared =
            |number, block: &Block| other.blocks.get(number).is_some_and(|it| Arc::ptr_eq(&it.rows, &block.rows));
        let blocks = self.blocks.iter().filter(move |(number, block)| !is_shared(*number, block));
        blocks.flat_map(|(number, block)| numbered_rows(*number, &block.rows)).map(|(seq, row)| (seq, row.entry()))
    }

    /// The retries in a range, lowest first.
    pub(crate) fn range(&self, among: Range<Seq>) -> impl Iterator<Item = (Seq, Row<'_>)> {
        let Range { start, end } = among;
        let blocks = (self.len > 0).then(|| self.blocks.range(block_of(start)..=block_of(end)));
        let all = blocks.into_iter().flatten().flat_map(|(number, block)| numbered_rows(*number, &block.rows));
        all.skip_while(move |(seq, _)| *seq < start).take_while(move |(seq, _)| *seq < end)
    }

    /// The highest retry in a range.
    pub(crate) fn last(&self, among: Range<Seq>) -> Option<Seq> {
        let blocks = (self.len > 0).then(|| self.blocks.range(block_of(among.start)..=block_of(among.end)))?;
        blocks.rev().find_map(|(number, block)| {
            numbered_rows(*number, &block.rows).map(|(seq, _)| seq).filter(|seq| among.contains(seq)).last()
        })
    }

    /// Asserts the invariant.
    pub(crate) fn check(&self) {
        for (number, block) in self.blocks.iter() {
            let is_listed =
                earliest_in(*number, &block.rows) == Some(block.earliest) && self.earliest.contains(&block.earliest);
            assert!(is_listed, "invariant 1 of the retries: those near {} have no time", block.earliest.1);
        }
        assert_eq!(self.earliest.len(), self.blocks.len(), "invariant 1 of the retries: times without a retry");
    }
}

impl Row<'_> {
    fn due(self) -> TopicTime {
        TopicTime::new(take_number(&mut &self.0[2..]))
    }

    pub(crate) fn entry(self) -> Entry {
        let mut rest = &self.0[2..];
        let [due, previous, expires_at_ms, size_bytes, attempt, first_received, flags] =
            std::array::from_fn(|_| take_number(&mut rest));

        let due = TopicTime::new(due);
        let state = if flags & FLAG_WAITING == 0 {
            State::Scheduled { due }
        } else {
            let distance = NonZeroU32::new(take_number(&mut rest) as u32);
            let requeued = distance.map(|distance| Requeued { distance, acks: take_number(&mut rest) as u32 });
            State::Waiting { fell_due: due, requeued }
        };

        Entry {
            key_hash: rest.try_get_u64().map_or(KeyHash::NONE, KeyHash::new),
            size_bytes: size_bytes as u32,
            expires_at_ms,
            attempt: Attempt::new(attempt as u32),
            cause: Cause::from_number(flags as u8 & 0b1111).expect("encoded from a cause"),
            previous: DeliveryId::new(previous),
            given_back: (flags >> 6) as u16,
            alone: flags >> 4 & 1 == 1,
            first_received: first_received as u32,
            state,
        }
    }
}

fn encode(seq: Seq, entry: &Entry) -> Vec<u8> {
    let Entry {
        key_hash,
        size_bytes,
        expires_at_ms,
        attempt,
        cause,
        previous,
        given_back,
        alone,
        first_received,
        state,
    } = *entry;
    let (State::Scheduled { due } | State::Waiting { fell_due: due, .. }) = state else {
        panic!("message {seq} is no retry, but {state:?}")
    };
    let waiting = if entry.is_waiting() { FLAG_WAITING } else { 0 };
    let flags = u64::from(given_back) << 6 | waiting | u64::from(alone) << 4 | u64::from(cause.number());

    let mut row = Vec::with_capacity(size_of::<Entry>());
    row.extend([0, offset_of(seq)]);
    let small = [size_bytes, attempt.get(), first_received].map(u64::from);
    for number in [due.get(), previous.get(), expires_at_ms].into_iter().chain(small).chain([flags]) {
        put_number(&mut row, number);
    }
    if let Some(Requeued { distance, acks }) = entry.requeued() {
        put_number(&mut row, distance.get().into());
        put_number(&mut row, acks.into());
    } else if entry.is_waiting() {
        put_number(&mut row, 0);
    }
    if key_hash.is_some() {
        row.put_u64(key_hash.get());
    }

    row[0] = row.len() as u8;
    row
}

fn rows(mut block: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || block.split_off(..usize::from(*block.first()?)))
}

fn numbered_rows(number: u64, block: &[u8]) -> impl Iterator<Item = (Seq, Row<'_>)> {
    rows(block).map(move |row| (Seq::new(number * BLOCK + u64::from(row[1])), Row(row)))
}

fn earliest_in(number: u64, block: &[u8]) -> Option<(TopicTime, Seq)> {
    numbered_rows(number, block).map(|(seq, row)| (row.due(), seq)).min()
}

/// The bytes of a message's row. Without one, the empty range at which it belongs.
fn place_in(block: &[u8], seq: Seq) -> Range<usize> {
    let start = rows(block).take_while(|row| row[1] < offset_of(seq)).map(<[u8]>::len).sum();
    let own = rows(&block[start..]).next().filter(|row| row[1] == offset_of(seq));
    start..start + own.map_or(0, <[u8]>::len)
}

const fn block_of(seq: Seq) -> u64 {
    seq.get() / BLOCK
}

const fn offset_of(seq: Seq) -> u8 {
    (seq.get() % BLOCK) as u8
}

/// A change copies a block and a lookup scans it, but a block with few rows takes as much memory as their entries would.
const BLOCK: u64 = 128;
/// Marks the row of a waiting entry, which also says where the message was requeued.
const FLAG_WAITING: u64 = 1 << 5;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::MessageMeta;

    fn retry() -> impl Strategy<Value = Entry> {
        let number = || (any::<u64>(), 0..=64_u32).prop_map(|(number, shift)| number.unbounded_shr(shift));
        let cause = proptest::sample::select(Cause::ALL.to_vec());
        (proptest::array::uniform8(number()), cause, any::<bool>()).prop_map(|(numbers, cause, alone)| Entry {
            key_hash: KeyHash::new(numbers[0]),
            size_bytes: numbers[1] as u32,
            expires_at_ms: numbers[2],
            attempt: Attempt::new(numbers[3] as u32),
            cause,
            previous: DeliveryId::new(numbers[4]),
            given_back: numbers[5] as u16,
            alone,
            first_received: numbers[6] as u32,
            state: State::Scheduled { due: TopicTime::new(numbers[7]) },
        })
    }

    proptest! {
        #[test]
        #[ignore = "slow"]
        fn equals_a_map(changes in proptest::collection::vec((0..3 * BLOCK, retry(), 0..3 * BLOCK), 0..200)) {
            let (mut retries, mut map) = (Retries::default(), BTreeMap::new());
            for (seq, entry, end) in changes {
                let (seq, end) = (Seq::new(seq), Seq::new(end));
                let removed = retries.remove(seq);
                prop_assert_eq!(removed, map.remove(&seq));
                if removed.is_none() {
                    retries.insert(seq, &entry);
                    map.insert(seq, entry);
                }

                let expected: Vec<_> = map.clone().into_iter().filter(|(it, _)| (seq..end).contains(it)).collect();
                prop_assert_eq!(retries.last(seq..end), expected.last().map(|(seq, _)| *seq));
                prop_assert_eq!(retries.range(seq..end).map(|(seq, row)| (seq, row.entry())).collect::<Vec<_>>(), expected);
                prop_assert_eq!(retries.get(end).map(Row::entry), map.get(&end).copied());
                prop_assert_eq!(retries.len(), map.len());

                let due = |entry: &Entry| if let State::Scheduled { due } = entry.state { due } else { unreachable!() };
                prop_assert_eq!(retries.earliest(), map.iter().map(|(seq, entry)| (due(entry), *seq)).min());
                retries.check();
            }
        }
    }

    fn one_retry() -> Retries {
        let entry =
            Entry::new(MessageMeta { key_hash: KeyHash::NONE, size_bytes: 1, expires_at_ms: 0 }, TopicTime::ZERO);
        let mut retries = Retries::default();
        retries.insert(Seq::FIRST, &Entry { state: State::Scheduled { due: TopicTime::new(9) }, ..entry });
        retries
    }

    #[test]
    #[should_panic = "have no time"]
    fn check_finds_a_retry_without_a_time() {
        Retries { earliest: OrdSet::new(), ..one_retry() }.check();
    }

    #[test]
    #[should_panic = "times without a retry"]
    fn check_finds_a_time_without_a_retry() {
        let mut retries = one_retry();
        retries.earliest.insert((TopicTime::ZERO, Seq::new(3)));
        retries.check();
    }

    #[test]
    fn usual_retry_takes_half_an_entry() {
        let entry = Entry {
            key_hash: KeyHash::new(u64::MAX),
            size_bytes: 10_000,
            expires_at_ms: 0,
            attempt: Attempt::new(20),
            cause: Cause::Nacked,
            previous: DeliveryId::new(1 << 32),
            given_back: 0,
            alone: false,
            first_received: u32::MAX,
            state: State::Scheduled { due: TopicTime::new(1 << 41) },
        };
        assert!(encode(Seq::FIRST, &entry).len() <= size_of::<Entry>() / 2);
    }
}
