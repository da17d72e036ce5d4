//! Turns fairness on and off, in steps during which nothing is leased.
//!
//! The index is built from the lowest entry up, and packs a key's surplus on its way. It goes at once, but the packed messages
//! that are in no queue must then become entries again. A change of order takes place between the two, without an index.

use mortarmq_types::{KeyHash, Seq};

use super::latest::Latest;
use super::{Fair, Stored};
use crate::collections::chunked::ChunkedMap;
use crate::group_partition::GroupPartition;
use crate::rules::{FairRules, GroupRules};

impl GroupPartition {
    /// Switches to the order and the fairness that the group's settings now specify. Each offered, unsettled message costs up to
    /// three steps. The call must be repeated while the partition [is repositioning](Self::is_repositioning).
    #[inline]
    pub fn follow_rules(&mut self, rules: &GroupRules, budget: &mut u32) {
        if self.fair.is_none() && rules.fair.is_none() {
            self.follow_order(rules.order, budget);
        } else {
            self.follow_fair(rules, budget);
        }
    }

    /// Whether the index of a fair group is incomplete.
    pub(crate) fn is_indexing(&self) -> bool {
        self.fair.as_ref().is_some_and(|fair| fair.stored.indexed_below != Some(Seq::MAX))
    }

    fn follow_fair(&mut self, rules: &GroupRules, budget: &mut u32) {
        let is_outdated = rules.fair.is_none() || self.order != rules.order;
        let fair = self.fair.get_or_insert_default();
        fair.set_rules(rules.fair.unwrap_or_default());
        if rules.caps_hot_keys {
            fair.stored.last_isolated.get_or_insert_default();
        }
        if is_outdated && fair.stored.indexed_below.is_some() {
            fair.drop_index();
        }

        if fair.stored.indexed_below.is_none() {
            if !self.finish_without_index(rules, budget) {
                return;
            }
            match rules.fair {
                Some(_) => self.fair_mut().stored.indexed_below = Some(Seq::ZERO),
                None => return self.fair = None,
            }
        }
        self.build_index(rules, budget);
    }

    /// Unpacks the messages that are in no queue, and then changes the order. Returns whether both are done.
    fn finish_without_index(&mut self, rules: &GroupRules, budget: &mut u32) -> bool {
        while self.reordering.is_none()
            && let Some(key) = self.first_key_outside_queues()
        {
            if *budget == 0 {
                return false;
            }
            *budget -= 1;
            self.unpack_ready(key);
        }

        // The first call may only finish an earlier change.
        self.take_order_steps(budget);
        self.follow_order(rules.order, budget);
        self.reordering.is_none()
    }

    fn first_key_outside_queues(&self) -> Option<KeyHash> {
        self.packed.keys().next().filter(|key| !self.stands_in_queue(*key, Seq::MAX))
    }

    fn build_index(&mut self, rules: &GroupRules, budget: &mut u32) {
        while let Some(from) = self.fair().stored.indexed_below.filter(|from| *from != Seq::MAX) {
            let Some((seq, entry)) = self.entries.range(from..Seq::MAX).next() else {
                self.fair_mut().stored.indexed_below = Some(Seq::MAX);
                return;
            };
            if *budget == 0 {
                return;
            }
            *budget -= 1;

            self.fair.as_mut().expect("checked above").add_holder(seq, &entry, self.order);
            if entry.lease().is_some() {
                self.fair_mut().add_lease(entry.key_hash, seq);
            } else if !entry.alone && self.is_in_ready_set(seq) {
                if self.is_surplus(seq, &entry, rules) {
                    self.make_unready(seq);
                    self.entries.remove(seq);
                    self.pack(seq, &entry);
                } else {
                    self.fair_mut().add_ready(seq, &entry);
                }
            }
            self.fair_mut().stored.indexed_below = Some(seq.next());
        }
    }
}

impl Fair {
    fn set_rules(&mut self, rules: FairRules) {
        let old = std::mem::replace(&mut self.stored.rules, rules);

        // Other messages take part in superseding now, so the scan starts again.
        if (old.keeps_latest, old.follows_uniqueness) != (rules.keeps_latest, rules.follows_uniqueness) {
            self.stored.latest = Latest::default();
        }
        if !rules.follows_uniqueness && !self.stored.unique_leases.is_empty() {
            self.stored.unique_leases = ChunkedMap::default();
            self.drop_index();
        }
    }

    /// Drops the fair index, except the intervals, the latest messages and the unique leases, which cannot be rebuilt from the entries.
    fn drop_index(&mut self) {
        let Self { stored, interval_order, pauses, .. } = std::mem::take(self);
        let stored = Stored { indexed_below: None, keys: ChunkedMap::default(), ..stored };
        *self = Self { stored, interval_order, pauses, ..Self::default() };
    }
}
