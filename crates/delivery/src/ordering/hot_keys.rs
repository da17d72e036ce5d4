//! Hot keys: when more messages wait for one key than a limit allows, the excess is stored in packed form.
//!
//! A message that waits for its key is an ordinary entry, and a group has at most `max_passed_over` entries. One hot key could use
//! them all and block every other key. So only the earliest messages of each key are entries. The later ones were never delivered
//! and have the same state, so they take a few bytes each. When an entry of the key is removed, the next packed message replaces
//! it, so a key's earliest message is always an entry. Packed messages do not count toward `max_passed_over`.
//!
//! A fair group also packs the messages that are in no queue, because they have no key or the group has no order. Such a message
//! becomes a ready entry when another one of its key is leased for the first time, or dropped.
//!
//! Due retries and redriven messages have a history, and a change of order unpacks messages. So a key can have more waiting entries
//! than its share. This *excess* does not count toward `max_passed_over` either.
//!
//! In all other respects packed messages are ordinary unsettled messages: they count toward the depth, a purge or a seek forwards
//! drops them, and a seek backwards leaves them unchanged.

mod counts;
mod packed;

use std::ops::Range;

use mortarmq_types::{Cause, DeliveryId, KeyHash, Seq, mutant};

use crate::entry::Entry;
use crate::fair::WAITING_MAX;
use crate::group_partition::GroupPartition;
use crate::message_index::MessageMeta;
use crate::rules::{GroupRules, Order};

pub(crate) use counts::KeyCounts;
pub(crate) use packed::{Packed, Waiting};

/// Maximum entries per key, reached with the default `max_passed_over` or more.
const KEY_ENTRIES_MAX: u32 = 1024;
/// The number of hot keys that it takes to use up a group's `max_passed_over`.
const CROWDED_KEYS: u32 = 64;
/// Maximum packed messages per group and partition: about 8 MiB. At this limit nothing new is offered.
pub(crate) const PACKED_MAX: u64 = 1 << 20;

impl GroupPartition {
    /// The number of packed messages of hot keys. [`Self::passed_over`] does not include them.
    #[must_use]
    pub const fn packed(&self) -> u64 {
        self.packed.len()
    }

    /// Whether a message is packed in the queue of a hot key.
    #[must_use]
    pub fn is_packed(&self, seq: Seq) -> bool {
        self.packed.contains(seq)
    }

    /// Whether a message is packed, and waits for no other.
    #[must_use]
    pub fn is_packed_outside_queues(&self, seq: Seq) -> bool {
        self.packed.key_of(seq).is_some_and(|key| !self.stands_in_queue(key, seq))
    }

    /// The number of packed messages that wait for no other message.
    #[must_use]
    pub fn packed_outside_queues(&self) -> u64 {
        match (self.order, self.reordering) {
            (Order::None, None) => self.packed.len(),
            (Order::Key, None) => self.packed.keyless(),
            (_, Some(_)) => 0,
        }
    }

    /// Whether one more message may be passed over.
    #[must_use]
    pub fn has_room(&self, rules: &GroupRules) -> bool {
        let mut limit = u64::from(rules.max_passed_over);
        mutant!(RetryBlocksPartition, limit *= u64::from(self.scheduled() == 0));

        self.limited_entries(rules) < limit && self.packed.len() < PACKED_MAX
    }

    /// Whether a message of this key may be redriven. A redrive can wait, so it adds no excess that would count toward the limit.
    pub(crate) fn has_room_for_redrive(&self, key: KeyHash, rules: &GroupRules) -> bool {
        self.has_room(rules) && !(self.is_hot(key, rules) && self.excess_entries(rules) >= rules.exempt_retries.into())
    }

    /// Whether a further entry of this key would add to an excess.
    #[must_use]
    pub fn is_hot(&self, key: KeyHash, rules: &GroupRules) -> bool {
        self.excess_entries(rules) > 0 && self.entries.waiting_by_key().of(key) >= key_entries_max(rules).into()
    }

    /// The number of waiting entries beyond the shares of their keys. It is 0 in a group that ignores keys.
    pub(crate) fn excess_entries(&self, rules: &GroupRules) -> u64 {
        if !rules.caps_hot_keys || (rules.fair.is_none() && rules.order == Order::None) {
            return 0;
        }

        let counts = self.entries.waiting_by_key();
        let share = key_entries_max(rules);
        let keyless = if rules.fair.is_some() { counts.of(KeyHash::NONE) } else { 0 };
        counts.beyond(share) + keyless.saturating_sub(share.into())
    }

    /// Stores a message that is offered but not leased, and makes it ready unless it waits for its key.
    pub(crate) fn enqueue(&mut self, seq: Seq, entry: Entry, rules: &GroupRules) {
        self.pass_over(seq, entry, rules);
        if self.entries.contains(seq) {
            self.wait(seq);
        }
    }

    /// Stores a message that waits for its key: as an entry, or packed if the key is hot.
    pub(crate) fn pass_over(&mut self, seq: Seq, entry: Entry, rules: &GroupRules) {
        let key = entry.key_hash;
        if self.is_surplus(seq, &entry, rules) {
            return self.pack(seq, &entry);
        }
        if !self.stands_in_queue(key, seq) {
            self.entries.insert(seq, entry);
            return;
        }
        let most = key_entries_max(rules);
        let is_behind = match self.packed.first_of(key) {
            Some(first) => first < seq,
            None => self.has_entries(key, most) && self.key_queues.last(key) < Some(seq),
        };
        if is_behind && !entry.has_begun() {
            self.pack(seq, &entry);
            return;
        }
        self.entries.insert(seq, entry);
        self.join_key(key, seq);
        if self.has_entries(key, most + 1) {
            self.pack_last(key);
        }
    }

    /// Whether a fair group packs a message that is in no queue, because enough others of its key are ready.
    pub(crate) fn is_surplus(&self, seq: Seq, entry: &Entry, rules: &GroupRules) -> bool {
        let key = entry.key_hash;
        let Some(fair) = self.fair.as_ref().filter(|_| !self.stands_in_queue(key, seq)) else { return false };

        let is_exempt = self.deferral(seq).is_some_and(|deferral| deferral.is_exempt);
        let untouched = fair.key(key).untouched;
        let is_behind = || untouched > 0 && self.packed.first_of(key).is_some_and(|first| first < seq);
        entry.may_be_packed()
            && !is_exempt
            && self.packed.len() < PACKED_MAX
            && (untouched >= key_entries_max(rules) || is_behind())
    }

    /// Turns the first packed message of a key without a queue into a ready entry.
    pub(crate) fn unpack_ready(&mut self, key: KeyHash) {
        if let Some(waiting) = self.packed.pop_first(key) {
            self.entries.insert(waiting.seq, waiting.entry());
            self.make_ready(waiting.seq);
        }
    }

    /// Turns a key's next packed message into an entry, replacing one that was removed. The caller determines whether it is
    /// ready.
    pub(crate) fn unpack_next(&mut self, key: KeyHash) {
        if let Some(waiting) = self.packed.pop_first(key) {
            self.entries.insert(waiting.seq, waiting.entry());
            self.key_queues.insert(key, waiting.seq);
        }
    }

    /// Turns a message into an entry, if it is packed. In a queue, it still waits for the packed messages before it.
    pub(crate) fn unpack(&mut self, seq: Seq) {
        let Some(waiting) = self.packed.take(seq) else { return };
        self.entries.insert(seq, waiting.entry());
        if self.stands_in_queue(waiting.fact.key_hash, seq) {
            self.key_queues.insert(waiting.fact.key_hash, seq);
        } else {
            self.make_ready(seq);
        }
    }

    /// Whether the message was offered and is not settled, as an entry or packed.
    pub(crate) fn is_passed(&self, seq: Seq) -> bool {
        self.entries.contains(seq) || self.packed.contains(seq)
    }

    /// The lowest offered, unsettled message in the range.
    pub(crate) fn first_passed(&self, among: Range<Seq>) -> Option<Seq> {
        let entry = self.entries.first(among.clone());
        let packed = self.packed.first(among);
        entry.into_iter().chain(packed).min()
    }

    /// The highest offered, unsettled message in the range.
    pub(crate) fn last_passed(&self, among: Range<Seq>) -> Option<Seq> {
        let entry = self.entries.last(among.clone());
        entry.max(self.packed.last(among))
    }

    /// Counts the offered, unsettled messages in the range. Visits each one.
    pub(crate) fn count_passed(&self, among: Range<Seq>) -> u64 {
        self.entries.range(among.clone()).count() as u64 + self.packed.count(among)
    }

    /// The number of offered, unsettled messages, including packed ones.
    pub(crate) fn all_passed(&self) -> u64 {
        self.entries.len() as u64 + self.packed.len()
    }

    /// Packs the last entry of a key that has one too many, unless that entry has delivery history, was deferred or is ready.
    fn pack_last(&mut self, key: KeyHash) {
        let Some(last) = self.key_queues.last(key) else { return };
        if self.deferral(last).is_some_and(|deferral| deferral.is_exempt) {
            return;
        }

        let entry = self.entry(last);
        if self.packed.len() >= PACKED_MAX || !entry.may_be_packed() || self.ready.contains(&(entry.fell_due(), last)) {
            return;
        }
        self.entries.remove(last);
        self.key_queues.remove_pending(key, last);
        self.pack(last, &entry);
    }

    pub(crate) fn pack(&mut self, seq: Seq, entry: &Entry) {
        assert!(entry.may_be_packed(), "invariant 17: message {seq} is packed as {entry:?}");
        let Entry { key_hash, size_bytes, expires_at_ms, cause, .. } = *entry;
        let due = entry.fell_due();
        let fact = MessageMeta { key_hash, size_bytes, expires_at_ms };
        let is_new = self.packed.insert(Waiting { seq, fact, due, is_replay: cause == Cause::Replayed });
        assert!(is_new, "invariant 17: message {seq} is already packed");
    }

    /// Whether a key has at least `count` entries.
    fn has_entries(&self, key: KeyHash, count: u32) -> bool {
        self.passed_over() >= u64::from(count) && self.key_queues.has_at_least(key, count)
    }

    /// The first violation of invariant 17, if any: the failed condition and the message.
    pub(crate) fn packed_fault(&self) -> Option<(&'static str, Seq)> {
        for key in self.packed.keys() {
            let first = self.packed.first_of(key)?;
            if let Some(fair) = &self.fair
                && self.reordering.is_none()
                && !self.stands_in_queue(key, first)
            {
                let is_valid = fair.stored.indexed_below.is_none_or(|end| fair.key(key).untouched > 0 && first < end);
                if is_valid {
                    continue;
                }
            }

            // Nothing is packed while key order is being turned on, or once it is off.
            let is_made = self.order == Order::Key && self.reordering.is_some();
            if is_made || !self.stands_in_queue(key, first) {
                return Some(("packed key", first));
            }
            if self.head_of_key(key).is_none_or(|head| head >= first) {
                return Some(("packed before the first entry of its key", first));
            }
        }
        let marked = self.settled_ahead.ranges().filter_map(|marks| self.packed.first(marks));
        let others = self.entries.sequences().chain(marked);
        let twice = others.take_while(|_| self.packed.len() > 0).find(|seq| self.packed.contains(*seq));
        twice.map(|seq| ("packed twice", seq))
    }

    pub(crate) fn check_packed(&self) {
        self.packed.check();
        assert_eq!(self.packed_fault(), None, "invariant 17, P8");
    }
}

/// A key's share of the entries.
fn key_entries_max(rules: &GroupRules) -> u32 {
    (rules.max_passed_over / CROWDED_KEYS).clamp(1, if rules.fair.is_some() { WAITING_MAX } else { KEY_ENTRIES_MAX })
}

impl Waiting {
    pub(crate) fn entry(self) -> Entry {
        if self.is_replay { Entry::replayed(self.fact) } else { Entry::new(self.fact, self.due) }
    }
}

impl Entry {
    /// Whether the message is waiting and has no delivery history.
    pub(crate) fn is_untouched(&self) -> bool {
        self.is_waiting() && self.previous == DeliveryId::ZERO && matches!(self.cause, Cause::First | Cause::Replayed)
    }

    /// A packed message has no space to say that it has begun.
    fn may_be_packed(&self) -> bool {
        self.is_untouched() && !self.has_begun()
    }
}

#[cfg(test)]
mod tests {
    use mortarmq_types::{Attempt, DeliveryId, KeyHash, LeaseTime, MemberId, Position, Seq, TopicTime};

    use crate::{
        Grant, GroupPartition, GroupRules, LeaseLimits, LeaseOutcome, LeaseRequest, MessageIndex, MessageMeta, Now,
        Order, Redriven, Settle, entry::Entry,
    };
    use mortarmq_types::Cause;

    const RULES: GroupRules = GroupRules {
        order: Order::Key,
        lease_ms: 1000,
        backoff_base_ms: 0,
        backoff_max_ms: 0,
        max_passed_over: 200,
        exempt_retries: 0,
        caps_hot_keys: false,
        cancel_hides_followers: false,
        max_acked_ahead: 0,
        max_in_flight: 0,
        max_attempts: 0,
        queue_end: None,
        fair: None,
    };
    const NOW: Now = Now { cluster: TopicTime::ZERO, lease: LeaseTime::ZERO, delay: TopicTime::ZERO };

    struct OneKey;

    impl MessageIndex for OneKey {
        fn fact(&self, _: Seq) -> Option<MessageMeta> {
            Some(MessageMeta { key_hash: KeyHash::new(7), size_bytes: 1, expires_at_ms: 0 })
        }
    }

    fn lease(group: &mut GroupPartition, last_delivery_id: &mut DeliveryId, messages: u32) -> Vec<(Seq, DeliveryId)> {
        let limits = LeaseLimits { messages, bytes: 1000, steps: 1000, first_may_exceed_bytes: false };
        let (grant, granted_at, last_seq) = (Grant::Push, Position::default(), Seq::new(10));
        let request = LeaseRequest {
            member: MemberId::new(1),
            grant,
            limits,
            may_pass_over: true,
            may_look_ahead: true,
            last_seq,
            now: NOW,
            granted_at,
            alone: false,
            heads_only: false,
            is_exempt: false,
            visibility: None,
            other_partitions: Default::default(),
        };
        let mut handed = LeaseOutcome::default();
        group.lease(&request, &RULES, &OneKey, last_delivery_id, &mut handed);
        group.check(last_seq);
        handed.leased.iter().map(|leased| (leased.seq, leased.delivery_id)).collect()
    }

    #[test]
    fn p8_an_entry_among_packed_messages_of_its_key_waits_for_those_before_it() {
        // Goal: an unpacked message that returns to the middle of a hot key keeps its order. Method: take 7 out and put it
        // back as it would be after a delivery.
        let (mut group, mut last) = (GroupPartition::new(Seq::FIRST), DeliveryId::new(100));
        let first = lease(&mut group, &mut last, 1);
        assert_eq!(lease(&mut group, &mut last, 9), []);
        // Three are entries: 1, 2 and 3.
        assert_eq!((group.passed_over(), group.packed()), (3, 7));
        let waiting = group.packed.take(Seq::new(7)).expect("it is packed");
        let entry = Entry {
            attempt: Attempt::new(2),
            cause: Cause::Nacked,
            previous: DeliveryId::new(5),
            ..Entry::new(waiting.fact, TopicTime::ZERO)
        };
        group.entries.insert(Seq::new(7), entry);
        group.join_key(KeyHash::new(7), Seq::new(7));
        group.check(Seq::new(10));
        let mut order = Vec::new();
        let mut leased = first;
        while !leased.is_empty() {
            for (seq, delivery_id) in leased {
                order.push(seq.get());
                group.settle(seq, delivery_id, Settle::Ack, &RULES, NOW, &mut Vec::new()).expect("it is leased");
                group.check(Seq::new(10));
            }
            leased = lease(&mut group, &mut last, 9);
        }
        assert_eq!(order, (1..=10).collect::<Vec<_>>());
    }

    #[test]
    fn p4_what_is_packed_behind_redriven_messages_is_the_lowest_whose_record_is_needed() {
        // Goal: retention keeps messages that still have to be read. Method: all entries of the key are redriven, so their
        // bytes are in dead letters. The later messages are packed.
        let (mut group, mut last) = (GroupPartition::new(Seq::FIRST), DeliveryId::new(100));
        // Settle in reverse order, because a failed message also ends the deliveries after it.
        for (seq, delivery_id) in lease(&mut group, &mut last, 3).into_iter().rev() {
            group.settle(seq, delivery_id, Settle::DeadLetter, &RULES, NOW, &mut Vec::new()).expect("it is leased");
        }
        for seq in 1..=3 {
            let (seq, previous, source) = (Seq::new(seq), DeliveryId::new(100 + seq), Seq::new(20 + seq));
            let redriven =
                Redriven { seq, key_hash: KeyHash::new(7), size_bytes: 1, expires_at_ms: 0, previous, source };
            group.redrive(&redriven, &RULES, &OneKey).expect("it died here");
        }
        assert_eq!(lease(&mut group, &mut last, 1).len(), 1);
        assert_eq!(lease(&mut group, &mut last, 9), []);
        assert_eq!((group.passed_over(), group.packed(), group.position()), (3, 7, Seq::new(11)));
        assert_eq!(group.lowest_offered(), Some(Seq::new(4)));
    }
}
