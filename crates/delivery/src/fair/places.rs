//! The ready messages of each key of a fair group, in the order in which they are leased.

use std::collections::BTreeSet;

use mortarmq_types::{DeliveryId, KeyHash, Seq, TopicTime};

use crate::collections::pair_set::PairSet;
use crate::entry::Entry;
use crate::ordering::ready::{Turn, TurnsByKey};

/// The ready messages that are not isolated. A key has few that were never delivered, but can have a million of the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Places {
    holders: PairSet<KeyHash>,
    undelivered: BTreeSet<(KeyHash, Place)>,
    retries: PairSet<KeyHash>,
    requeued: TurnsByKey,
}

/// The order of the ready messages of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    Retry(Seq),
    FellDue(TopicTime, Seq),
    /// A new message at its sequence, or a requeued one before the sequence that it waits for.
    Queued(Turn),
}

impl Places {
    pub(super) fn insert(&mut self, seq: Seq, entry: &Entry) {
        let key = entry.key_hash;
        match Place::new(seq, entry) {
            Place::Retry(_) => self.retries.insert((key, seq)),
            Place::Queued(turn) if entry.requeued().is_some() => self.requeued.insert((key, turn)),
            place @ (Place::FellDue(..) | Place::Queued(_)) => self.undelivered.insert((key, place)),
        };
    }

    /// Adds a message that [holds its key](super::holders), and so precedes all others of that key.
    pub(super) fn insert_holder(&mut self, key: KeyHash, seq: Seq) {
        self.holders.insert((key, seq));
    }

    pub(super) fn first_holder(&self, key: KeyHash) -> Option<Seq> {
        self.holders.range((key, Seq::ZERO)..=(key, Seq::MAX)).next().map(|(_, seq)| seq)
    }

    /// Returns whether the message was present.
    pub(super) fn remove(&mut self, seq: Seq, entry: &Entry) -> bool {
        let key = entry.key_hash;
        if entry.has_begun() && self.holders.remove(&(key, seq)) {
            return true;
        }

        match Place::new(seq, entry) {
            Place::Retry(_) => self.retries.remove(&(key, seq)),
            Place::Queued(turn) if entry.requeued().is_some() => self.requeued.remove((key, turn)),
            place @ (Place::FellDue(..) | Place::Queued(_)) => self.undelivered.remove(&(key, place)),
        }
    }

    /// The next message of a key.
    pub(super) fn first(&self, key: KeyHash) -> Option<Place> {
        if let Some(seq) = self.first_holder(key) {
            return Some(Place::Retry(seq));
        }

        match self.retries.range((key, Seq::ZERO)..=(key, Seq::MAX)).next() {
            Some((_, seq)) => Some(Place::Retry(seq)),
            None => self.first_after_retries(key, Place::Retry(Seq::MAX)),
        }
    }

    /// The first new or requeued message of a key.
    pub(super) fn first_queued(&self, key: KeyHash) -> Option<Turn> {
        let Place::Queued(turn) = self.first_after_retries(key, Place::Queued(Turn::FIRST))? else { return None };
        Some(turn)
    }

    fn first_after_retries(&self, key: KeyHash, from: Place) -> Option<Place> {
        let undelivered = self.undelivered.range((key, from)..).next().copied();
        let requeued = self.requeued.first_from((key, Turn::FIRST)).map(|(key, turn)| (key, Place::Queued(turn)));
        let (found, place) = undelivered.into_iter().chain(requeued).min()?;
        (found == key).then_some(place)
    }
}

impl Place {
    fn new(seq: Seq, entry: &Entry) -> Self {
        match entry.requeued() {
            Some(_) => Self::Queued(Turn::new(seq, entry)),
            None if entry.previous != DeliveryId::ZERO => Self::Retry(seq),
            None if entry.fell_due() != TopicTime::ZERO => Self::FellDue(entry.fell_due(), seq),
            None => Self::Queued(Turn { behind: seq, previous: DeliveryId::MAX, seq }),
        }
    }

    pub(super) const fn seq(self) -> Seq {
        let (Self::Retry(seq) | Self::FellDue(_, seq) | Self::Queued(Turn { seq, .. })) = self;
        seq
    }
}
