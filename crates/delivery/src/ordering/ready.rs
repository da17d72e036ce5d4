//! The order of ready messages. A retry keeps its place by sequence, unless it is *requeued* behind the messages that are stored
//! when it becomes ready. A message that always fails thus starves no other, and later messages cannot starve a retry.

use std::num::NonZeroU32;

use mortarmq_types::{DeliveryId, KeyHash, Seq, TopicTime};

use crate::collections::delta_set::{DeltaSet, Numbers};
use crate::entry::{Entry, Requeued, State};
use crate::group_partition::GroupPartition;
use crate::rules::GroupRules;

/// The sort key of a requeued or isolated message. One that is not requeued sorts first, by sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Turn {
    /// The ready messages below this sequence go first.
    pub(crate) behind: Seq,
    /// The delivery that failed. It rotates the failing messages while nothing is published.
    pub(crate) previous: DeliveryId,
    pub(crate) seq: Seq,
}

/// Requeued or isolated messages, in their order.
pub(crate) type Turns = DeltaSet<Turn, 3>;
/// Requeued or isolated messages, by key and then in their order.
pub(crate) type TurnsByKey = DeltaSet<(KeyHash, Turn), 4>;

impl Turn {
    pub(crate) const FIRST: Self = Self { behind: Seq::ZERO, previous: DeliveryId::ZERO, seq: Seq::ZERO };

    pub(crate) fn new(seq: Seq, entry: &Entry) -> Self {
        match entry.requeued() {
            Some(requeued) => Self { behind: seq.plus(requeued.distance.get().into()), previous: entry.previous, seq },
            None => Self { seq, ..Self::FIRST },
        }
    }
}

impl Numbers<3> for Turn {
    fn to_numbers(self) -> [u64; 3] {
        [self.behind.get(), self.previous.get(), self.seq.get()]
    }

    fn from_numbers([behind, previous, seq]: [u64; 3]) -> Self {
        Self { behind: Seq::new(behind), previous: DeliveryId::new(previous), seq: Seq::new(seq) }
    }
}

impl Numbers<4> for (KeyHash, Turn) {
    fn to_numbers(self) -> [u64; 4] {
        let [behind, previous, seq] = self.1.to_numbers();
        [self.0.get(), behind, previous, seq]
    }

    fn from_numbers([key, turn @ ..]: [u64; 4]) -> Self {
        (KeyHash::new(key), Turn::from_numbers(turn))
    }
}

/// The set that holds a ready message, and its key there.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadySlot {
    InOrder(TopicTime, Seq),
    Requeued(Turn),
    Isolated(KeyHash, Turn),
}

impl ReadySlot {
    pub(crate) fn new(seq: Seq, entry: &Entry) -> Self {
        if entry.alone {
            Self::Isolated(entry.key_hash, Turn::new(seq, entry))
        } else if entry.requeued().is_some() {
            Self::Requeued(Turn::new(seq, entry))
        } else {
            Self::InOrder(entry.fell_due(), seq)
        }
    }
}

impl GroupPartition {
    /// Makes a message wait for its next delivery, once its lease or backoff has ended.
    pub(crate) fn wait_for_retry(&mut self, seq: Seq, rules: &GroupRules) {
        let acks = self.delivered as u32;
        let entry = self.entry(seq);
        if let Some(end) = rules.queue_end
            && !entry.is_waiting()
            && loses_place(&entry, rules)
        {
            let limit = self.fair.as_ref().and_then(|fair| fair.requeue_limit(entry.key_hash));
            let end = limit.map_or(end, |limit| limit.max(seq.next()).min(end));
            let distance = NonZeroU32::new(u32::try_from(end.above(seq)).unwrap_or(u32::MAX));
            let requeued = distance.map(|distance| Requeued { distance, acks });
            self.entries.set_state(seq, State::Waiting { fell_due: TopicTime::ZERO, requeued });
        }

        self.wait(seq);
    }

    /// Whether a requeued or isolated message precedes all others that can be leased.
    pub(crate) fn has_turn(&self, turn: Turn, rules: &GroupRules, may_pass_over: bool) -> bool {
        if self.has_waited_enough(turn) {
            return true;
        }
        if self.requeued.first().is_some_and(|first| first < turn && first.seq < self.position) {
            return false;
        }

        match self.next_in_order() {
            Some(next) => turn.behind <= next,
            // At a limit, retries go first, because they need no further entry.
            None => turn.behind <= self.position || !may_pass_over || !self.may_offer(rules),
        }
    }

    /// Whether a message is not requeued, or too many others have overtaken it.
    pub(crate) fn has_waited_enough(&self, turn: Turn) -> bool {
        let requeued = self.entry(turn.seq).requeued();
        requeued.is_none_or(|requeued| (self.delivered as u32).wrapping_sub(requeued.acks) >= OVERTAKEN_MAX)
    }

    /// The next offered message to lease, unless the message at the position precedes it.
    pub(crate) fn next_offered(&self, rules: &GroupRules, may_pass_over: bool) -> Option<Seq> {
        match self.requeued.first() {
            Some(turn) if turn.seq < self.position && self.has_turn(turn, rules, may_pass_over) => Some(turn.seq),
            _ => self.next_in_order(),
        }
    }

    /// The first ready message that has kept its place. One above the position waits for the replay (P8).
    pub(crate) fn next_in_order(&self) -> Option<Seq> {
        self.ready.first().map(|(_, seq)| seq).filter(|seq| *seq < self.position)
    }

    /// Adds a message to its ready set.
    pub(crate) fn make_ready(&mut self, seq: Seq) {
        self.enter_ready(ReadySlot::new(seq, &self.entry(seq)));
    }

    /// Removes a message from its ready set, because it is blocked or leased.
    pub(crate) fn make_unready(&mut self, seq: Seq) {
        self.leave_ready(ReadySlot::new(seq, &self.entry(seq)));
    }

    /// Fills a slot, and returns whether it was empty.
    pub(crate) fn enter_ready(&mut self, slot: ReadySlot) -> bool {
        let (is_new, seq) = match slot {
            ReadySlot::InOrder(due, seq) => (self.ready.insert((due, seq)), seq),
            ReadySlot::Requeued(turn) => (self.requeued.insert(turn), turn.seq),
            ReadySlot::Isolated(key, turn) => {
                self.lone_by_key.insert((key, turn));
                return self.lone.insert(turn);
            }
        };
        if is_new && self.fair.is_some() {
            self.index_ready(seq);
        }
        is_new
    }

    pub(crate) fn leave_ready(&mut self, slot: ReadySlot) {
        let (was_ready, seq) = match slot {
            ReadySlot::InOrder(due, seq) => (self.ready.remove(&(due, seq)), seq),
            ReadySlot::Requeued(turn) => (self.requeued.remove(turn), turn.seq),
            ReadySlot::Isolated(key, turn) => {
                self.lone_by_key.remove((key, turn));
                self.lone.remove(turn);
                return;
            }
        };
        if was_ready && self.fair.is_some() {
            self.unindex_ready(seq);
        }
    }

    pub(crate) fn is_in_ready_set(&self, seq: Seq) -> bool {
        match ReadySlot::new(seq, &self.entry(seq)) {
            ReadySlot::InOrder(due, seq) => self.ready.contains(&(due, seq)),
            ReadySlot::Requeued(turn) => self.requeued.contains(turn),
            ReadySlot::Isolated(_, turn) => self.lone.contains(turn),
        }
    }
}

/// Whether a retry is requeued. SQS clients expect that after any failure; other clients expect a retry before newer messages.
fn loses_place(entry: &Entry, rules: &GroupRules) -> bool {
    let limit = if rules.max_attempts == 0 { TRIES_IN_PLACE } else { TRIES_IN_PLACE_WITH_LIMIT };
    if entry.cause.counts() {
        entry.first_received != 0 || entry.attempt.get() > limit
    } else {
        u32::from(entry.given_back) >= limit
    }
}

/// A message is requeued after this many failed attempts, or consecutive releases.
const TRIES_IN_PLACE: u32 = 2;
/// Replaces [`TRIES_IN_PLACE`] in a group with `max_attempts`. Under the default limit, a message is dead-lettered
/// without losing its place.
pub(crate) const TRIES_IN_PLACE_WITH_LIMIT: u32 = 5;
/// After this many acks in its partition, a requeued message stops waiting, so that a deep backlog does not postpone it for hours.
pub(crate) const OVERTAKEN_MAX: u32 = 1000;
