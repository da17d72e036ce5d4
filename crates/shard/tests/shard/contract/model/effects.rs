//! Model of a command's observable effects besides its response: ledger events and dead letters.

use super::links::LinkRow;
use super::profiles::Route;
use super::redrive::Origin;
use super::{Group, Message, Messages, Model, Obligation, Pair, Topic, Verdict, allowed};
use mortarmq_delivery::DropReason;
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_shard::record::RECORD_OVERHEAD_BYTES;
use mortarmq_shard::{CopyEffect, Effect, GroupSettings, Preset, Profile, Setting, SettingsPatch, TopicSettings};
use mortarmq_types::{GroupId, MemberId, Partition, TopicIncarnation};
use std::collections::BTreeMap;

/// One message in one event of the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LedgerRow {
    pub(super) group: GroupId,
    pub(super) partition: usize,
    pub(super) kind: LedgerKind,
    pub(super) seq: u64,
    pub(super) delivery: u64,
    pub(super) attempt: u32,
    pub(super) member: MemberId,
    pub(super) previous: u64,
}

impl LedgerRow {
    pub(super) fn new(group: GroupId, partition: usize, kind: LedgerKind, seq: u64, delivery: u64) -> Self {
        Self { group, partition, kind, seq, delivery, attempt: 0, member: MemberId::ZERO, previous: 0 }
    }

    fn order(&self) -> (GroupId, usize, u64, u64, String) {
        (self.group, self.partition, self.seq, self.delivery, format!("{:?}", self.kind))
    }
}

/// The effects of one command. A timestamp's effects carry the index of the preceding command.
pub(super) fn of_command(effects: &[Effect], index: u64) -> Vec<&Effect> {
    let index_of = |effect: &Effect| match effect {
        Effect::Append(append) => Some(append.commit_index),
        Effect::Copy(copy) => Some(copy.commit_index),
        Effect::Deliver(deliver) => Some(deliver.commit_index),
        Effect::Ledger(ledger) => Some(ledger.event.commit_index),
        Effect::Feed(feed) => Some(feed.commit_index),
        Effect::Link(link) => Some(link.event.commit_index),
        Effect::SegmentBytes(_)
        | Effect::Trim { .. }
        | Effect::GroupExpired { .. }
        | Effect::GroupChanged(_)
        | Effect::TopicDeleted(_)
        | Effect::GroupDeleted(_)
        | Effect::MemberEnded { .. }
        | Effect::Notice(..)
        | Effect::GroupProgressed(_)
        | Effect::Arriving(..)
        | Effect::Import(_)
        | Effect::Exported(_)
        | Effect::Adopted(_)
        | Effect::BackgroundWork(_)
        | Effect::Jumped(..)
        | Effect::TopicProgressed(_) => None,
    };
    effects.iter().filter(|effect| index_of(effect).is_some_and(|found| found.get() == index)).collect()
}

impl Model {
    /// Compares the ledger events and dead letters with the expected ones.
    pub(super) fn account(&mut self, effects: &[&Effect]) -> Verdict {
        let (mut heard, mut link_rows) = (Vec::new(), Vec::new());
        for effect in effects {
            match effect {
                // Ledger events for a deleted group are bounded, and nothing depends on them.
                Effect::Ledger(ledger) if !self.groups.contains_key(&ledger.event.group) => {}
                Effect::Ledger(ledger) if ledger.event.kind == LedgerKind::Dropped(DropReason::GroupDeleted) => {}
                Effect::Ledger(ledger) => {
                    let event = &ledger.event;
                    heard.extend((0..u64::from(event.count)).map(|place| LedgerRow {
                        group: event.group,
                        partition: ledger.partition.index(),
                        kind: event.kind,
                        seq: event.first_seq.get() + place,
                        delivery: if event.first_delivery.get() == 0 { 0 } else { event.first_delivery.get() + place },
                        attempt: event.attempt.get(),
                        member: event.member,
                        previous: event.previous.get(),
                    }));
                }
                Effect::Copy(copy) => self.dead_letter(copy)?,
                Effect::Link(link) => link_rows.extend(LinkRow::of(link)),
                _ => {}
            }
        }
        allowed!(self.deaths.is_empty(), "P4: died without a dead letter: {:?}", self.deaths);
        let mut expected = std::mem::take(&mut self.link_rows);
        expected.sort_unstable();
        link_rows.sort_unstable();
        allowed!(link_rows == expected, "P7: link events {link_rows:?}, expected {expected:?}");
        let mut told = std::mem::take(&mut self.told);
        told.sort_by_key(LedgerRow::order);
        heard.sort_by_key(LedgerRow::order);
        let difference = told.iter().zip(&heard).find(|(told, heard)| told != heard);
        allowed!(difference.is_none(), "P7: the ledger should hear and heard {difference:#?}");
        let (many, few) = if told.len() > heard.len() { (&told, &heard) } else { (&heard, &told) };
        allowed!(
            many.len() == few.len(),
            "P7: {} events heard, {} expected: {:?}",
            heard.len(),
            told.len(),
            many[few.len()]
        );
        Ok(())
    }

    /// Checks that a dead letter is expected and correctly placed, and stores it.
    fn dead_letter(&mut self, copy: &CopyEffect) -> Verdict {
        let envelope = &copy.envelope;
        let (partition, seq) = (envelope.partition.index(), envelope.seq.get());
        let is_it = |dead: &super::ends::DeadMessage| {
            (dead.group, dead.partition, dead.seq) == (envelope.group_id, partition, seq)
        };
        let place = self.deaths.iter().position(is_it);
        let Some(place) = place else { return Err(format!("P4: a dead letter of what did not die: {copy:?}")) };
        let dead = self.deaths.remove(place);
        let group = &self.groups[&dead.group];
        let topic = group.topic;
        let name = format!("{}/{}", self.topics[&topic].name, group.name);
        let said =
            (&envelope.group, envelope.attempts.get(), envelope.reason, &envelope.error, envelope.delivery.get());
        let expected = (&name, dead.attempts, dead.reason, &dead.error, dead.delivery);
        allowed!(said == expected, "the dead letter of {dead:?} says {envelope:?}");
        let source = self.topics[&topic].partitions[dead.partition].get(dead.seq);
        let named = if let Route::Named(target) = self.route(dead.group) { Some(target) } else { None };
        allowed!(envelope.forwarded_from == named.map(|_| topic), "the dead letter of {dead:?} says {envelope:?}");
        let target = named.unwrap_or_else(|| self.dead_letters_of(topic));
        let from = (copy.from.topic, copy.from.partition.index(), copy.from.seq.get(), copy.unwraps);
        let expected = match dead.source {
            Some(letter) => (self.dead_letters_of(topic), dead.partition, letter, true),
            None => (topic, dead.partition, dead.seq, false),
        };
        allowed!(from == expected, "the dead letter of {dead:?} is copied from {from:?}, expected {expected:?}");
        let added: usize = header_lengths(&envelope.group, &dead, envelope.forwarded_from);
        let size = source.size + u32::try_from(added).expect("small");
        let placing =
            if named.is_some() && source.key.is_some() { source.key.get() as u32 as usize } else { dead.partition };
        let number = self
            .copied_priority(topic, dead.partition, target)
            .unwrap_or(placing % self.topics[&target].partitions.len());
        let stored = &self.topics[&target].partitions[number];
        let seq = stored.last() + 1;
        let found = (copy.to.topic, copy.to.partition.index(), copy.to.seq.get(), copy.key_hash, copy.payload_bytes);
        let expected = (target, number, seq, source.key, size);
        allowed!(found == expected, "the dead letter of {dead:?} is {found:?}, expected {expected:?}");
        let bytes = u64::from(size) + RECORD_OVERHEAD_BYTES as u64;
        let message =
            Message { key: source.key, size, due: 0, expiry: 0, stored_at: self.time, ages_from: self.time, bytes };
        self.store(target, Partition::from_index(number), message);
        self.requeue_behind((dead.group, dead.partition), target, number);
        if self.defaults().apply_version >= 3 {
            self.topics.get_mut(&target).expect("found or made").partitions[number].has_dead_letters = true;
        }
        if named.is_some() {
            self.reach("dead letter in a named topic");
            return Ok(());
        }
        let origin = Origin { group: dead.group, seq: dead.seq, delivery: dead.delivery, size: source.size };
        let stored = &mut self.topics.get_mut(&target).expect("found or made").partitions[dead.partition];
        stored.origins.insert(seq, origin);
        Ok(())
    }

    /// Returns a topic's dead-letter topic. The first dead letter creates it, with the source's partition count and the group
    /// `default`.
    fn dead_letters_of(&mut self, source: TopicIncarnation) -> TopicIncarnation {
        let (name, partitions) = (format!("$dlq.{}", self.topics[&source].name), self.topics[&source].partitions.len());
        if let Some((id, _)) = self.topics.iter().find(|(_, topic)| topic.name == name) {
            return *id;
        }
        let values = vec![
            (Setting::Partitions, partitions as u64),
            (Setting::MaxAttempts, 0),
            (Setting::MaxPriority, self.topics[&source].settings.get(Setting::MaxPriority)),
        ];
        let settings = self.defaults().new_topic(Preset::Standard, &SettingsPatch::of(values));
        let of_group =
            self.defaults().new_group(&settings, "default", &SettingsPatch::of(vec![(Setting::ExpireIdleMs, 0)]));
        let id = self.add_topic(Topic::new(name, settings));
        self.add_group(id, "default".to_owned(), of_group, vec![Obligation::new(1, 0); partitions]);
        id
    }

    /// Appends a message to a partition and enqueues it for every group and link of the topic.
    pub(super) fn store(&mut self, topic: TopicIncarnation, partition: Partition, message: Message) -> u64 {
        let groups = self.groups.values_mut().filter(|group| group.topic == topic);
        let found = &mut self.topics.get_mut(&topic).expect("the caller knows it").partitions[partition.index()];
        found.list.push(message);
        let seq = found.last();
        let mut is_wanted = false;
        for group in groups {
            group.partitions[partition.index()].pairs.insert(seq, Pair::owed());
            is_wanted = true;
        }
        for link in self.links.values_mut().filter(|link| link.parent == topic) {
            link.waiting.insert((partition.index(), seq));
            is_wanted = true;
        }
        if !is_wanted {
            found.known_from = seq + 1;
        }
        seq
    }

    pub(super) fn add_topic(&mut self, topic: Topic) -> TopicIncarnation {
        self.last_topic = self.last_topic.next();
        self.topics.insert(self.last_topic, topic);
        self.last_topic
    }

    pub(super) fn add_group(
        &mut self,
        topic: TopicIncarnation,
        group_name: String,
        settings: GroupSettings,
        partitions: Vec<Obligation>,
    ) -> GroupId {
        self.last_group_id = self.last_group_id.next();
        let idle_since = self.time;
        let group = Group {
            topic,
            name: group_name,
            settings,
            partitions,
            turn: 0,
            is_unread: self.defaults().apply_version >= 3,
            is_spared: false,
            is_paused: false,
            rated: Vec::new(),
            members: BTreeMap::new(),
            reserved: None,
            idle_since,
            owners: Default::default(),
        };
        self.groups.insert(self.last_group_id, group);
        self.last_group_id
    }
}

impl Messages {
    pub(super) fn new() -> Self {
        Self { known_from: 1, kept_from: 1, ..Self::default() }
    }
}

impl Topic {
    pub(super) fn new(name: String, settings: TopicSettings) -> Self {
        let partitions = usize::try_from(settings.get(Setting::Partitions)).expect("small");
        let (lines, keys) = (BTreeMap::new(), BTreeMap::new());
        let partitions = vec![Messages::new(); partitions];
        Self {
            name,
            settings,
            owner: None,
            schemas: Vec::new(),
            profile: Profile::default(),
            tasks: Vec::new(),
            schedules: Default::default(),
            partitions,
            lines,
            keys,
            is_steady: true,
            last_turn: None,
        }
    }
}

/// Bytes of the headers that a dead letter adds, as `docs/reference/wire-protocol.md` lists them.
fn header_lengths(group: &str, dead: &super::ends::DeadMessage, forwarded_from: Option<TopicIncarnation>) -> usize {
    let mut headers = vec![
        ("mortarmq-dlq-path", group.to_owned()),
        ("mortarmq-dlq-attempts", dead.attempts.to_string()),
        ("mortarmq-dlq-reason", dead.reason.word().to_owned()),
        ("mortarmq-dlq-error", dead.error.clone()),
    ];
    match forwarded_from {
        Some(topic) => {
            headers.push(("mortarmq-dlq-origin", format!("{}:{}:{}", topic.get(), dead.partition, dead.seq)))
        }
        None => headers.extend([
            ("mortarmq-dlq-partition", dead.partition.to_string()),
            ("mortarmq-dlq-sequence", dead.seq.to_string()),
            ("mortarmq-dlq-delivery", dead.delivery.to_string()),
            ("mortarmq-dlq-path-id", dead.group.to_string()),
        ]),
    }
    headers.iter().map(|(name, value)| name.len() + value.len()).sum()
}
