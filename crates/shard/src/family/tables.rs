//! The state of a family that grows with its traffic: idempotency keys and delayed messages. A move copies it before the pause.
//!
//! Rows never change, and new ones come last: keys in the order of their first use, and delayed messages by sequence. A copy thus
//! continues after its own last row. It learns from each piece which of the oldest rows have gone, and from the image's [`Outline`]
//! exactly which remain.
//!
//! # Invariants
//! 1. No table is empty.

use std::collections::BTreeMap;

use mortarmq_types::{Partition, Seq, TopicIncarnation};
use serde::{Deserialize, Serialize};

use super::{Entity, Family};
use crate::command::{DelayedRows, KeyRows, Rows};
use crate::idempotency::{KeyPosition, Keys};
use crate::schedule::Schedule;
use crate::snapshot::topic;
use crate::state::State;

/// The tables of a family, or a target's copy of them. They share their rows with their origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tables {
    pub(crate) keys: BTreeMap<Entity, Keys>,
    pub(crate) delayed: BTreeMap<(TopicIncarnation, Partition), Schedule>,
}

/// The last row of each table in a copy, and the number of its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct LastRows {
    keys: BTreeMap<Entity, (KeyPosition, u64)>,
    delayed: BTreeMap<(TopicIncarnation, Partition), Seq>,
}

/// Names the rows that some tables have, in far fewer bytes than the rows take.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Outline {
    /// The first position, and the number of keys.
    keys: BTreeMap<Entity, (KeyPosition, u64)>,
    /// The lengths of the runs of sequences from 0 on, which are absent and present in turn.
    delayed: BTreeMap<(TopicIncarnation, Partition), Vec<u64>>,
}

impl Rows {
    pub(crate) fn bytes(&self) -> u64 {
        self.key_count() as u64 * KEY_BYTES + self.delayed_count() as u64 * DELAYED_BYTES
    }

    fn count(&self) -> usize {
        self.key_count() + self.delayed_count()
    }

    fn key_count(&self) -> usize {
        self.keys.iter().map(|rows| rows.keys.len()).sum()
    }

    fn delayed_count(&self) -> usize {
        self.delayed.iter().map(|rows| rows.messages.len()).sum()
    }
}

impl Tables {
    /// The tables of a family that a state holds.
    #[must_use]
    pub fn of(state: &State, family: &Family) -> Self {
        let mut tables = Self::default();
        for entity in &family.0 {
            if let Some(keys) = state.keys_of(entity).filter(|keys| !keys.is_empty()) {
                tables.keys.insert(entity.clone(), keys.clone());
            }
        }
        for id in family.topics().filter(|id| state.topics[id].delayed > 0) {
            let partitions = (0..).zip(&state.topics[&id].partitions);
            for (number, partition) in partitions.filter(|(_, partition)| !partition.schedule.is_empty()) {
                tables.delayed.insert((id, Partition::new(number)), partition.schedule.clone());
            }
        }
        tables
    }

    /// The size of all rows in a snapshot or a piece.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let keys: u64 = self.keys.values().map(Keys::len).sum();
        let delayed: usize = self.delayed.values().map(Schedule::len).sum();
        keys * KEY_BYTES + delayed as u64 * DELAYED_BYTES
    }

    /// Up to `count` rows that follow those of a copy, and the approximate size of the rest, which is 0 only if there is none.
    #[must_use]
    pub fn rows_after(&self, last: &LastRows, mut count: usize) -> (Rows, u64) {
        let mut rows = Rows::default();
        let mut remaining_bytes = 0;

        for (owner, table) in &self.keys {
            let (after, copied) = last.keys.get(owner).copied().unwrap_or_default();
            let mut later = table.after(after);
            let keys: Vec<_> = later.by_ref().take(count).collect();
            count -= keys.len();

            if later.next().is_some() {
                remaining_bytes += table.len().saturating_sub(copied + keys.len() as u64).max(1) * KEY_BYTES;
            }
            if !keys.is_empty() {
                rows.keys.push(KeyRows { owner: owner.clone(), oldest: table.first_position(), keys });
            }
        }

        for (&(topic, partition), table) in &self.delayed {
            let from = last.delayed.get(&(topic, partition)).map_or(Seq::FIRST, |seq| seq.next());
            let messages: Vec<_> = table.messages_from(from).take(count).collect();
            count -= messages.len();

            remaining_bytes += (table.count_from(from) - messages.len()) as u64 * DELAYED_BYTES;
            if let Some(earliest) = table.places().next().filter(|_| !messages.is_empty()) {
                rows.delayed.push(DelayedRows { topic, partition, earliest, messages });
            }
        }
        (rows, remaining_bytes)
    }

    /// All rows, in pieces that continue each other.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = Rows> {
        let mut last = LastRows::default();
        std::iter::from_fn(move || {
            let (rows, _) = self.rows_after(&last, SNAPSHOT_PIECE_ROWS);
            for KeyRows { owner, keys, .. } in &rows.keys {
                last.keys.extend(keys.last().map(|(_, used)| (owner.clone(), (used.position(), 0))));
            }
            for DelayedRows { topic, partition, messages, .. } in &rows.delayed {
                last.delayed.extend(messages.last().map(|message| ((*topic, *partition), message.at.seq)));
            }
            (!rows.is_empty()).then_some(rows)
        })
    }

    pub(crate) fn last_rows(&self) -> LastRows {
        let last_key = |keys: &Keys| Some((keys.last()?.position(), keys.len()));
        LastRows {
            keys: self.keys.iter().filter_map(|(owner, keys)| Some((owner.clone(), last_key(keys)?))).collect(),
            delayed: self.delayed.iter().filter_map(|(place, table)| Some((*place, table.highest()?))).collect(),
        }
    }

    /// Whether these rows continue the tables in order.
    pub(crate) fn are_continued_by(&self, rows: &Rows) -> bool {
        let keys_follow = |KeyRows { owner, keys, .. }: &KeyRows| {
            let uses = self.keys.get(owner).and_then(Keys::last).into_iter().chain(keys.iter().map(|(_, used)| *used));
            keys.first().is_some_and(|(_, used)| used.position() > KeyPosition::default())
                && uses.is_sorted_by(|one, next| one.position() < next.position() && one.at <= next.at)
        };
        let messages_follow = |DelayedRows { topic, partition, messages, .. }: &DelayedRows| {
            let highest = self.delayed.get(&(*topic, *partition)).and_then(Schedule::highest).unwrap_or(Seq::ZERO);
            let seqs = [highest].into_iter().chain(messages.iter().map(|message| message.at.seq));
            !messages.is_empty()
                && messages.iter().all(|message| message.at.due.get() > 0)
                && seqs.is_sorted_by(|one, next| one < next)
        };

        rows.keys.is_sorted_by(|one, next| one.owner < next.owner)
            && rows.delayed.is_sorted_by(|one, next| (one.topic, one.partition) < (next.topic, next.partition))
            && rows.keys.iter().all(keys_follow)
            && rows.delayed.iter().all(messages_follow)
    }

    /// Adds rows that [continue](Self::are_continued_by) the tables, and drops some of those that their source no longer has.
    pub(crate) fn add(&mut self, rows: Rows) {
        // More rows may go than come, so that a copy keeps up with its source.
        let mut drops = rows.count() + EXTRA_DROPS_MAX;
        for KeyRows { owner, oldest, keys } in rows.keys {
            let table = self.keys.entry(owner).or_default();
            drops -= table.forget_before(oldest, drops);
            keys.into_iter().for_each(|(key, used)| table.remember(key, used));
        }
        for DelayedRows { topic, partition, earliest, messages } in rows.delayed {
            let table = self.delayed.entry((topic, partition)).or_default();
            let gone: Vec<_> = table.places().take_while(|at| *at < earliest).take(drops).collect();
            drops -= gone.len();
            gone.into_iter().for_each(|at| table.forget(at));
            messages.into_iter().for_each(|message| table.add(message.at, message.fact));
        }
    }

    /// This visits every delayed message.
    pub(crate) fn outline(&self) -> Outline {
        let keys = self.keys.iter().map(|(owner, keys)| (owner.clone(), (keys.first_position(), keys.len())));
        let delayed = self.delayed.iter().map(|(place, table)| (*place, runs_of(table)));
        Outline { keys: keys.collect(), delayed: delayed.collect() }
    }

    /// The rows that an outline names; `None` if any is missing. This visits every delayed message.
    pub(crate) fn cut_to(mut self, outline: Outline) -> Option<Self> {
        let mut cut = Self::default();
        for (owner, (first, count)) in outline.keys {
            let mut table = self.keys.remove(&owner)?;
            table.forget_before(first, usize::MAX);
            (table.len() == count).then(|| cut.keys.insert(owner, table))?;
        }
        for (place, runs) in outline.delayed {
            cut.delayed.insert(place, keep_runs(self.delayed.remove(&place)?, &runs)?);
        }
        Some(cut)
    }
}

impl State {
    fn keys_of(&self, entity: &Entity) -> Option<&Keys> {
        match entity {
            Entity::Topic(id) => Some(&self.topics.get(id)?.keys),
            Entity::Exchange(name) => Some(&self.routing.traffic.get(&self.catalog.exchanges.get(name)?.id)?.keys),
        }
    }
}

fn runs_of(table: &Schedule) -> Vec<u64> {
    let mut runs = Vec::new();
    let mut end = Seq::ZERO;
    for seq in table.from_seq(Seq::FIRST).map(|at| at.seq) {
        match runs.last_mut() {
            Some(present) if seq == end => *present += 1,
            Some(_) | None => runs.extend([seq.above(end), 1]),
        }
        end = seq.next();
    }
    runs
}

fn keep_runs(mut table: Schedule, runs: &[u64]) -> Option<Schedule> {
    let mut gone = Vec::new();
    {
        let mut places = table.from_seq(Seq::FIRST).peekable();
        let mut end = 0_u64;
        for [absent, present] in runs.as_chunks().0 {
            let start = end.checked_add(*absent)?;
            end = start.checked_add(*present)?;

            gone.extend(std::iter::from_fn(|| places.next_if(|at| at.seq.get() < start)));
            (start..end).try_for_each(|seq| places.next_if(|at| at.seq.get() == seq).map(drop))?;
        }
        gone.extend(places);
    }

    gone.into_iter().for_each(|at| table.forget(at));
    Some(table)
}

/// The rows that a piece may drop, beyond as many as it adds.
const EXTRA_DROPS_MAX: usize = 16_384;
const SNAPSHOT_PIECE_ROWS: usize = 65_536;
const KEY_BYTES: u64 = topic::KEY_BYTES as u64;
const DELAYED_BYTES: u64 = topic::DELAYED_BYTES as u64;
