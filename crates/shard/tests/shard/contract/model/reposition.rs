//! Model of purge and seek.

use super::{Fate, LedgerRow, Model, Open, Seen, Stands, Verdict, allowed};
use mortarmq_delivery::DropReason;
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_shard::{Outcome, Refusal, SeekTarget};
use mortarmq_types::{Cause, GroupId, Partition};
use std::collections::BTreeMap;

/// The most messages that a move examines in one batch.
const STEPS_MAX: usize = 1024;

impl Model {
    /// Drops every unsettled message, leased or not.
    pub(super) fn purge(&mut self, id: GroupId, seen: &Seen<'_>) -> Verdict {
        let Some(group) = self.groups.get(&id) else { return seen.expect(&Outcome::Refused(Refusal::UnknownGroup)) };
        let mut dropped = 0;
        for number in 0..group.partitions.len() {
            let last = self.topic_of(id).partitions[number].last();
            if self.groups[&id].partitions[number].leases().next().is_some() {
                self.reach("purge while leased");
            }
            dropped += self.skip_to(id, number, last + 1, DropReason::Purge);
        }
        let group = &self.groups[&id];
        let topic = self.topics.get_mut(&group.topic).expect("a group has a topic");
        if topic.profile.has_strict_keys && group.name == "default" {
            topic.keys.values_mut().for_each(|first| first.is_cleared = true);
        }
        seen.expect(&Outcome::Repositioned { replayed: 0, dropped, is_partial: false })
    }

    pub(super) fn seek(&mut self, id: GroupId, target: &SeekTarget, seen: &Seen<'_>) -> Verdict {
        let Some(group) = self.groups.get(&id) else { return seen.expect(&Outcome::Refused(Refusal::UnknownGroup)) };
        let count = group.partitions.len();
        let all = |seq: u64| (0..count).map(|number| (number, seq)).collect::<BTreeMap<_, _>>();
        let places = match target {
            SeekTarget::Earliest => all(1),
            SeekTarget::Latest => all(u64::MAX),
            SeekTarget::At(places) => places.iter().map(|(number, seq)| (number.index(), seq.get())).collect(),
        };
        if let Some(unknown) = places.keys().find(|number| **number >= count) {
            let (requested, partitions) = (Partition::from_index(*unknown), u16::try_from(count).expect("small"));
            return seen.expect(&Outcome::Refused(Refusal::UnknownPartition { requested, partitions }));
        }
        let offered = group.partitions.iter().map(|it| it.unsettled().count()).sum::<usize>();
        let (mut replayed, mut dropped) = (0, 0);
        for (number, to) in places {
            let messages = &self.topic_of(id).partitions[number];
            let to = to.min(messages.last() + 1).max(messages.kept_from);
            if to < self.groups[&id].partitions[number].position {
                replayed += self.go_back(id, number, to);
            } else {
                dropped += self.skip_to(id, number, to, DropReason::Seek);
            }
        }
        // A large move does not know its totals until it has examined every message, so it reports its progress so far.
        if let Outcome::Repositioned { replayed: so_far, dropped: dropped_so_far, is_partial: true } = *seen.outcome {
            let is_large = offered >= STEPS_MAX / 2;
            allowed!(is_large && so_far <= replayed && dropped_so_far <= dropped, "expected {replayed} and {dropped}");
            return Ok(());
        }
        seen.expect(&Outcome::Repositioned { replayed, dropped, is_partial: false })
    }

    /// Drops the unsettled messages below `to`. A seek keeps leases; a purge ends them.
    fn skip_to(&mut self, id: GroupId, number: usize, to: u64, reason: DropReason) -> u64 {
        let (mut dropped, mut ended) = (0, Vec::new());
        let all: Vec<u64> = self.groups[&id].partitions[number].pairs.range(..to).map(|(seq, _)| *seq).collect();
        for seq in &all {
            let pair = self.pair_mut(id, number, *seq);
            let Some(open) = &pair.open else { continue };
            let lease = pair.lease();
            if lease.is_some() && reason == DropReason::Seek {
                continue;
            }
            ended.extend(lease.map(|lease| (*seq, lease, open.attempt)));
            self.end_life(id, number, *seq, Fate::Dropped(reason));
            dropped += 1;
            self.told.push(LedgerRow::new(id, number, LedgerKind::Dropped(reason), *seq, 0));
        }
        let obligation = &mut self.groups.get_mut(&id).expect("the caller knows it").partitions[number];
        obligation.advance(to.max(obligation.position));
        obligation.skipped_below = to;
        for (seq, lease, attempt) in ended {
            self.tell_end(id, number, seq, lease, attempt, LedgerKind::LeaseEnded(Cause::Released));
        }
        if reason == DropReason::Seek && dropped > 0 {
            self.reach("seek forwards that drops");
        }
        dropped
    }

    /// Enqueues settled messages again, from `to` up to the highest one ever offered.
    fn go_back(&mut self, id: GroupId, number: usize, to: u64) -> u64 {
        let obligation = &mut self.groups.get_mut(&id).expect("the caller knows it").partitions[number];
        let mut replayed = 0;
        let above = obligation.position;
        let mut settled_above = false;
        // This includes messages that an operator removed before they were offered, unless the group has canceled any.
        let has_canceled = obligation.count(Fate::Dropped(DropReason::Canceled)) > 0;
        let end = if has_canceled { obligation.offered_to } else { u64::MAX };
        for (seq, pair) in obligation.pairs.range_mut(to..end) {
            if pair.open.is_none() {
                pair.open = Some(Open::new());
                settled_above |= *seq >= above;
                replayed += 1;
                self.told.push(LedgerRow::new(id, number, LedgerKind::Replayed, *seq, 0));
            }
        }
        obligation.position = to;
        obligation.skipped_below = obligation.skipped_below.min(to);
        let is_leased = obligation.unsettled().any(|(_, open)| matches!(open.stands, Stands::Leased(_)));
        if settled_above {
            self.reach("seek backwards with messages settled above");
        }
        if replayed > 0 {
            self.reach("seek backwards that replays");
            if is_leased {
                self.reach("seek backwards while leased");
            }
        }
        replayed
    }
}
