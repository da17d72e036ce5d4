//! Model of `Trim`, which removes a partition's oldest messages: which ones may be removed, and by when they must be. Between
//! those bounds, the shard chooses how far to go.

use super::{Fate, LedgerRow, Message, Model, Seen, Stands, Topic, Verdict, allowed};
use mortarmq_delivery::DropReason;
use mortarmq_shard::command::Trim;
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_shard::settings::Source;
use mortarmq_shard::{Outcome, Refusal, Setting};
use mortarmq_types::{GroupId, TopicIncarnation};
use std::collections::BTreeMap;

/// Retention may keep extra: about 1/64 of the limit, and at least `COARSE_LEAST_BYTES`.
const COARSE: u64 = 64;
const COARSE_LEAST_BYTES: u64 = 256;

/// Settled messages are trimmed as new ones arrive, or after this idle time.
const IDLE_MS: u64 = 60_000;

impl Model {
    pub(super) fn trim(&mut self, trim: &Trim, seen: &Seen<'_>) -> Verdict {
        let Some(topic) = self.topics.get(&trim.topic) else {
            return seen.expect(&Outcome::Refused(Refusal::UnknownTopic));
        };
        let number = trim.partition.index();
        let Some(messages) = topic.partitions.get(number) else {
            let partitions = u16::try_from(topic.partitions.len()).expect("small");
            return seen.expect(&Outcome::Refused(Refusal::UnknownPartition { requested: trim.partition, partitions }));
        };
        seen.expect(&Outcome::Done)?;
        let kept = self.kept_after.get(&(trim.topic, number)).copied().ok_or("the topic went in the same batch")?;
        let (may, must) = self.limits(trim.topic, number);
        let (before, asked) = (messages.kept_from, trim.below.get());
        let uncopied = self.links_from(trim.topic).filter_map(|link| link.next(number)).min().unwrap_or(u64::MAX);
        if uncopied < must.min(asked) {
            self.reach("trim that stops at a link");
        }
        if self.unfinished(trim.topic, number).0
            < self.age_limits(trim.topic, number, Setting::RetentionMs.default_value()).1
        {
            self.reach("default retention that stops at unfinished work");
        }
        let (may, must) = (may.min(uncopied), must.min(uncopied));
        allowed!(kept >= before, "P10: {kept} is kept, and it was {before}");
        allowed!(
            kept == before || kept <= may.min(asked),
            "P4: {kept} is kept; gone may be what is below {may}, {asked}"
        );
        allowed!(kept >= must.min(asked), "P4: {kept} is kept; what is below {must} had to go, asked for {asked}");
        if kept > before {
            self.reach("trim");
            let messages = &self.topics[&trim.topic].partitions[number];
            let is_future = |seq: &u64| messages.get(*seq).due > self.time;
            if (before..kept).filter(is_future).any(|seq| self.is_unwanted(trim.topic, number, seq)) {
                self.reach("trim of a delayed message that nobody will receive");
            }
            self.topics.get_mut(&trim.topic).expect("looked up above").partitions[number].kept_from = kept;
            let groups: Vec<_> =
                self.groups.iter().filter(|(_, group)| group.topic == trim.topic).map(|(id, _)| *id).collect();
            for id in groups {
                self.drop_trimmed(id, number, kept);
            }
        }
        Ok(())
    }

    /// The sequences up to which a partition may be trimmed now, and must be.
    fn limits(&self, id: TopicIncarnation, number: usize) -> (u64, u64) {
        let (topic, source) = (&self.topics[&id], self.keeper_of(id));
        let messages = &topic.partitions[number];
        let end = messages.last() + 1;
        let get = |setting: Setting| source.settings.get(setting);
        let (ms, bytes, keep_settled) =
            (get(Setting::RetentionMs), get(Setting::RetentionBytes), get(Setting::KeepSettled) != 0);
        let (mut may, mut must) = if ms > 0 { self.age_limits(id, number, ms) } else { (1, 1) };
        let (unexpired, unsettled) = self.unfinished(id, number);
        let (receivable, deferred) = self.kept_by_deferrals(id, number, ms);
        may = may.min(unexpired).min(receivable);
        must = must.min(unsettled).min(deferred);
        if bytes > 0 {
            let from = |first: u64| (first..end).map(|seq| messages.get(seq).bytes).sum::<u64>();
            let largest = messages.list.iter().map(|message| message.bytes).max().unwrap_or(0);
            may = may.max((1..=end).rev().find(|first| from(*first) >= bytes).unwrap_or(1));
            if source.is_steady {
                let coarse = (bytes / COARSE).max(COARSE_LEAST_BYTES) + largest;
                must = must.max((1..=end).rev().find(|first| from(*first) >= bytes + coarse).unwrap_or(1));
            }
        }
        let groups = self.groups.values().filter(|group| group.topic == id);
        // A redriven message is read from its dead letter, so it survives any trim.
        let open = |group: &super::Group| {
            let mut own = group.partitions[number].unsettled().filter(|(_, open)| open.source.is_none());
            own.next().map_or(end, |(seq, _)| seq)
        };
        if let Some(settled) = groups.clone().map(open).min().filter(|_| !keep_settled) {
            let expires = |seq: u64| self.has_expired_in_delay(messages.get(seq));
            let open = groups.flat_map(|group| group.partitions[number].unsettled());
            let needed = open.filter(|(seq, open)| {
                open.source.is_none() && (open.offered || open.job.ages_from.is_some() || !expires(*seq))
            });
            may = may.max(needed.map(|(seq, _)| seq).min().unwrap_or(end));
            let stored_at = messages.list.last().map_or(0, |message| message.stored_at);
            // After an operator removes single messages, the shard may not yet know that all earlier ones are settled.
            let is_behind = self.lowest_position(id, number) == Some(end);
            if settled == end && is_behind && self.time >= stored_at + IDLE_MS {
                must = end;
            }
        }
        (may, must)
    }

    /// The same by `retention_ms` alone.
    fn age_limits(&self, id: TopicIncarnation, number: usize, ms: u64) -> (u64, u64) {
        let messages = &self.topics[&id].partitions[number];
        let end = messages.last() + 1;
        let first_from = |test: &dyn Fn(u64) -> bool| (messages.kept_from..end).find(|seq| test(*seq)).unwrap_or(end);

        let may = first_from(&|seq| {
            let message = messages.get(seq);
            let start = if self.is_unwanted(id, number, seq) { message.stored_at } else { message.ages_from };
            start + ms > self.time
        });

        // A trim removes a prefix, so a delayed message holds back all later ones, and may do so after its own removal.
        let start = |seq: u64| {
            let message = messages.get(seq);
            if self.defaults().apply_version < 2 {
                message.stored_at
            } else if message.due > self.time && self.is_unwanted(id, number, seq) {
                message.stored_at.max(self.version_3_at)
            } else {
                message.stored_at.max(message.due)
            }
        };
        let start_by = |seq: u64| (1..=seq).map(start).max().unwrap_or(0);
        let last = start_by(end - 1);
        if end > 1 && last + ms <= self.time {
            return (may, end);
        }
        if self.time < ms || !self.keeper_of(id).is_steady {
            return (may, 1);
        }

        // Messages stored within one step of the last message may stay until it is trimmed.
        (may, first_from(&|seq| start_by(seq) + (ms / COARSE).max(1) > last.min(self.time - ms)))
    }

    /// The first message that the default retention must keep, and the first that it may keep.
    fn unfinished(&self, id: TopicIncarnation, number: usize) -> (u64, u64) {
        if !self.keeper_of(id).settings.has_default_retention() {
            return (u64::MAX, u64::MAX);
        }
        let messages = &self.topics[&id].partitions[number];
        let groups = self.groups.values().filter(|group| group.topic == id);
        if messages.has_dead_letters && groups.clone().next().is_none() {
            return (1, 1);
        }

        let protected = groups.filter(|group| !group.is_unread || messages.has_dead_letters);
        let mut must_keep = u64::MAX;
        let mut may_keep = u64::MAX;
        for (seq, open) in protected.flat_map(|group| group.partitions[number].unsettled()) {
            may_keep = may_keep.min(seq);
            if open.source.is_none() && !self.expires_first(messages.get(seq)) {
                must_keep = must_keep.min(seq);
            }
        }
        (must_keep, may_keep)
    }

    pub(super) fn note_consumer(&mut self, id: GroupId) {
        let group = self.groups.get_mut(&id).expect("the caller knows it");
        group.is_unread = false;
        group.is_spared = false;
    }

    /// Whether only the cluster's default would delete an idle group, and with it unfinished work.
    pub(super) fn outlasts_expiry(&self, id: GroupId) -> bool {
        let group = &self.groups[&id];
        let partitions = group.partitions.iter().zip(&self.topic_of(id).partitions);
        let mut unsettled = partitions.filter(|(own, _)| own.unsettled().next().is_some());

        group.settings.source(Setting::ExpireIdleMs) == Source::Cluster
            && unsettled.any(|(_, messages)| !group.is_unread || messages.has_dead_letters)
    }

    fn has_expired_in_delay(&self, message: Message) -> bool {
        self.defaults().apply_version >= 3 && message.due > self.time && message.has_expired(self.time)
    }

    fn expires_first(&self, message: Message) -> bool {
        message.has_expired(message.due.max(self.time))
    }

    /// Whether a message is a delayed one that nobody will receive, so that it ages from when it was stored.
    fn is_unwanted(&self, id: TopicIncarnation, number: usize, seq: u64) -> bool {
        let messages = &self.topics[&id].partitions[number];
        let message = messages.get(seq);
        if self.defaults().apply_version < 3 || message.due == 0 {
            return false;
        }

        let groups = self.groups.values().filter(|group| group.topic == id);
        let is_ignored = groups.map(|group| group.partitions[number].ignores_delay(seq)).min();
        is_ignored.unwrap_or(seq < messages.abandoned_below) || self.expires_first(message)
    }

    /// A message that is due while nobody wants it is an ordinary one for a later seek or group.
    pub(super) fn release_delays(&mut self) {
        let mut released = Vec::new();
        for (id, topic) in &self.topics {
            for (number, messages) in topic.partitions.iter().enumerate() {
                for seq in messages.kept_from..=messages.last() {
                    let message = messages.get(seq);
                    let is_due = message.stored_at < message.ages_from && message.due <= self.time;
                    if is_due && self.is_unwanted(*id, number, seq) {
                        released.push((*id, number, seq));
                    }
                }
            }
        }

        for (id, number, seq) in released {
            let message =
                &mut self.topics.get_mut(&id).expect("listed above").partitions[number].list[seq as usize - 1];
            message.ages_from = message.stored_at;
        }
    }

    /// From apply version 2 on, messages that are still delayed age from their due time, or from a later one.
    pub(super) fn retain_until_due(&mut self) {
        for topic in self.topics.values_mut() {
            for message in topic.partitions.iter_mut().flat_map(|messages| &mut messages.list) {
                topic.is_steady &= message.due == 0;
                if message.due > self.time {
                    message.ages_from = message.due;
                }
            }
        }
    }

    /// The topic whose retention settings apply to `id`.
    fn keeper_of(&self, id: TopicIncarnation) -> &Topic {
        let topic = &self.topics[&id];
        let source = topic.name.strip_prefix("$dlq.").unwrap_or(&topic.name);
        self.topics.values().find(|topic| topic.name == source).expect("a dead-letter topic has a source")
    }

    /// Drops a group's unsettled messages below `below`, except leased and redriven ones.
    fn drop_trimmed(&mut self, id: GroupId, number: usize, below: u64) {
        let open: Vec<u64> = self.groups[&id].partitions[number].unsettled().map(|(seq, _)| seq).collect();
        for seq in open.into_iter().take_while(|seq| *seq < below) {
            let open = self.groups[&id].partitions[number].open(seq).expect("it was open above");
            if matches!(open.stands, Stands::Leased(_)) {
                self.reach("trim while leased");
                continue;
            }
            if open.source.is_some() {
                self.reach("trim over a redriven message");
                continue;
            }
            if !open.offered && seq < self.groups[&id].partitions[number].position {
                self.reach("trim of what is delayed");
            }
            let message = self.topic_of(id).partitions[number].get(seq);
            let reason = if self.has_expired_in_delay(message) { DropReason::Ttl } else { DropReason::Retention };
            self.end_life(id, number, seq, Fate::Dropped(reason));
            self.told.push(LedgerRow::new(id, number, LedgerKind::Dropped(reason), seq, 0));
        }
        let obligation = &mut self.groups.get_mut(&id).expect("the caller knows it").partitions[number];
        obligation.advance(below.max(obligation.position));
    }

    /// The lowest position of all groups and links of a topic.
    pub(crate) fn lowest_position(&self, id: TopicIncarnation, number: usize) -> Option<u64> {
        let groups = self.groups.values().filter(|group| group.topic == id);
        groups.map(|group| group.partitions[number].position).chain(self.cached_for_links(id, number)).min()
    }

    /// For each link of a topic, the first message whose index entry it keeps in memory. A delay link keeps none.
    pub(super) fn cached_for_links(&self, id: TopicIncarnation, number: usize) -> impl Iterator<Item = u64> {
        let end = self.topics[&id].partitions[number].last() + 1;
        self.links_from(id).map(move |link| link.next(number).filter(|_| link.delay_ms == 0).unwrap_or(end))
    }

    /// Drops the index entries that every group and link has passed.
    pub(super) fn forget_passed_facts(&mut self, id: TopicIncarnation, number: usize) {
        let lowest = self.lowest_position(id, number).expect("the topic has a group or a link");
        let messages = &mut self.topics.get_mut(&id).expect("the caller knows it").partitions[number];
        messages.known_from = messages.known_from.max(lowest);
    }

    /// Whether retention has passed a leased message, so that it is dropped when its lease ends.
    pub(super) fn goes_with_its_lease(&self, id: GroupId, number: usize, seq: u64) -> bool {
        let kept = self.topic_of(id).partitions[number].kept_from;
        seq < kept && self.groups[&id].partitions[number].open(seq).is_some_and(|open| open.source.is_none())
    }

    /// The lowest sequence of a partition that is still needed: a retained message, one on its last lease, or the dead letter of
    /// a redriven message.
    pub(crate) fn needed_from(&self, id: TopicIncarnation, number: usize) -> u64 {
        let topic = &self.topics[&id];
        let of_group = |group: &super::Group| {
            let open = group.partitions[number].unsettled().find(|(_, open)| open.offered && open.source.is_none());
            open.map(|(seq, _)| seq)
        };
        let offered = self.groups.values().filter(|group| group.topic == id).filter_map(of_group);
        let source = topic.name.strip_prefix("$dlq.");
        let of_source = |group: &&super::Group| Some(self.topics[&group.topic].name.as_str()) == source;
        let pins = self.groups.values().filter(of_source).flat_map(|group| {
            let open = group.partitions[number].unsettled();
            open.filter_map(|(_, open)| open.source)
        });
        offered.chain(pins).fold(topic.partitions[number].kept_from, u64::min)
    }

    /// `needed_from` for every partition.
    pub(crate) fn needed(&self) -> BTreeMap<(TopicIncarnation, usize), u64> {
        let places = self.topics.iter().flat_map(|(id, topic)| (0..topic.partitions.len()).map(|number| (*id, number)));
        places.map(|(id, number)| ((id, number), self.needed_from(id, number))).collect()
    }
}
