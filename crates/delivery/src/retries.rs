//! The entries of retries in backoff, encoded compactly. After an outage a million of them can wait for hours, and none changes.
//!
//! A block holds the retries among [`BLOCK`] adjacent sequences, as ascending rows. A row has its length and its offset in the block,
//! one byte each, then the entry's numbers in LEB128, and then the key's hash if there is one. That is about a third of an [`Entry`].

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use mortarmq_types::{Attempt, Cause, DeliveryId, KeyHash, Seq, TopicTime};

use crate::collections::chunked::ChunkedMap;
use crate::entry::{Entry, State};

/// Scheduled entries by sequence. A clone shares the blocks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Retries {
    blocks: ChunkedMap<u64, Arc<[u8]>>,
    len: usize,
}

/// An encoded entry.
#[derive(Clone, Copy)]
pub(crate) struct Row<'a>(&'a [u8]);

impl Retries {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(crate) fn get(&self, seq: Seq) -> Option<Row<'_>> {
        let block = self.blocks.get(&block_of(seq))?;
        let place = place_in(block, seq);
        (!place.is_empty()).then(|| Row(&block[place]))
    }

    /// Adds a scheduled entry that is not here yet.
    pub(crate) fn insert(&mut self, seq: Seq, entry: &Entry) {
        let block = self.blocks.get(&block_of(seq)).map_or(&[][..], |block| block);
        let place = place_in(block, seq);
        assert!(place.is_empty(), "message {seq} has two entries");

        let block = [&block[..place.start], &encode(seq, entry), &block[place.end..]].concat();
        self.blocks.insert(block_of(seq), block.into());
        self.len += 1;
    }

    pub(crate) fn remove(&mut self, seq: Seq) -> Option<Entry> {
        let block = self.blocks.get(&block_of(seq))?;
        let place = Some(place_in(block, seq)).filter(|place| !place.is_empty())?;
        let entry = Row(&block[place.clone()]).entry();

        let rest = [&block[..place.start], &block[place.end..]].concat();
        if rest.is_empty() {
            self.blocks.remove(&block_of(seq));
        } else {
            self.blocks.insert(block_of(seq), rest.into());
        }
        self.len -= 1;
        Some(entry)
    }

    /// The retries in a range, lowest first.
    pub(crate) fn range(&self, among: Range<Seq>) -> impl Iterator<Item = (Seq, Row<'_>)> {
        let Range { start, end } = among;
        let blocks = (self.len > 0).then(|| self.blocks.range(block_of(start)..=block_of(end)));
        let all = blocks.into_iter().flatten().flat_map(|(number, block)| numbered_rows(*number, block));
        all.skip_while(move |(seq, _)| *seq < start).take_while(move |(seq, _)| *seq < end)
    }

    /// The highest retry in a range.
    pub(crate) fn last(&self, among: Range<Seq>) -> Option<Seq> {
        let blocks = (self.len > 0).then(|| self.blocks.range(block_of(among.start)..=block_of(among.end)))?;
        blocks.rev().find_map(|(number, block)| {
            numbered_rows(*number, block).map(|(seq, _)| seq).filter(|seq| among.contains(seq)).last()
        })
    }
}

impl Row<'_> {
    pub(crate) fn entry(self) -> Entry {
        let mut rest = &self.0[2..];
        let [due, previous, expires_at_ms, size_bytes, attempt, first_received, flags] =
            std::array::from_fn(|_| take_number(&mut rest));

        Entry {
            key_hash: rest.try_get_u64().map_or(KeyHash::NONE, KeyHash::new),
            size_bytes: size_bytes as u32,
            expires_at_ms,
            attempt: Attempt::new(attempt as u32),
            cause: Cause::from_number(flags as u8 & 0b1111).expect("encoded from a cause"),
            previous: DeliveryId::new(previous),
            given_back: (flags >> 5) as u16,
            alone: flags >> 4 & 1 == 1,
            first_received: first_received as u32,
            state: State::Scheduled { due: TopicTime::new(due) },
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
    let State::Scheduled { due } = state else { panic!("message {seq} is no retry, but {state:?}") };
    let flags = u64::from(given_back) << 5 | u64::from(alone) << 4 | u64::from(cause.number());

    let mut row = Vec::with_capacity(size_of::<Entry>());
    row.extend([0, offset_of(seq)]);
    let small = [size_bytes, attempt.get(), first_received].map(u64::from);
    for number in [due.get(), previous.get(), expires_at_ms].into_iter().chain(small).chain([flags]) {
        put_number(&mut row, number);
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

fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn take_number(rest: &mut &[u8]) -> u64 {
    let length = rest.iter().take_while(|byte| **byte >= 0x80).count() + 1;
    let number = rest[..length].iter().rfold(0, |higher, byte| higher << 7 | u64::from(byte & 0x7F));
    rest.advance(length);
    number
}

/// A change copies a block and a lookup scans it, but a block with few rows takes as much memory as their entries would.
const BLOCK: u64 = 128;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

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
            }
        }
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
