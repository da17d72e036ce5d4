//! Model of admin operations on single dead letters: redrive to the original group, or drop.

use super::{Fate, LedgerRow, Model, Open, Seen, Verdict, allowed};
use mortarmq_delivery::DropReason;
use mortarmq_shard::command::{DeadLetter, DropDead, Redrive};
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_shard::{DeadLetterCode, Outcome, Refusal, Setting};
use mortarmq_types::{Cause, GroupId, Partition, TopicIncarnation};

/// The origin of a dead letter's message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) group: GroupId,
    pub(crate) seq: u64,
    pub(crate) delivery: u64,
    pub(crate) size: u32,
}

/// The most settled messages that one command advances the position past.
const SKIPPED_MAX: usize = 16;

impl Model {
    pub(super) fn redrive(&mut self, redrive: &Redrive, seen: &Seen<'_>) -> Verdict {
        let book = match self.book_of(redrive.topic, redrive.partition) {
            Ok(book) => book,
            Err(refusal) => return seen.expect(&Outcome::Refused(refusal)),
        };
        let number = redrive.partition.index();
        let mut codes = Vec::new();
        for letter in &redrive.letters {
            let code = self.redrive_code(book, number, letter);
            if code == DeadLetterCode::Done {
                self.take_out(book, number, letter.seq.get(), DropReason::Redriven);
                self.bring_back(number, letter);
            }
            codes.push(code);
        }
        seen.expect(&Outcome::Letters(codes))
    }

    pub(super) fn drop_dead(&mut self, drop: &DropDead, seen: &Seen<'_>) -> Verdict {
        let book = match self.book_of(drop.topic, drop.partition) {
            Ok(book) => book,
            Err(refusal) => return seen.expect(&Outcome::Refused(refusal)),
        };
        let number = drop.partition.index();
        let mut codes = Vec::new();
        for seq in &drop.seqs {
            let code = self.drop_code(book, number, seq.get());
            if code == DeadLetterCode::Done {
                self.take_out(book, number, seq.get(), DropReason::Purge);
            }
            codes.push(code);
        }
        let dropped = codes.iter().filter(|code| **code == DeadLetterCode::Done).count();
        (0..dropped).for_each(|_| self.reach("dead letter that is dropped by itself"));
        seen.expect(&Outcome::Letters(codes))
    }

    /// The `default` group of a dead-letter topic, which tracks its pending dead letters.
    fn book_of(&self, id: TopicIncarnation, partition: Partition) -> Result<GroupId, Refusal> {
        let topic = self.topics.get(&id).filter(|topic| topic.holds_dead_letters()).ok_or(Refusal::UnknownTopic)?;
        if partition.index() >= topic.partitions.len() {
            let partitions = u16::try_from(topic.partitions.len()).expect("small");
            return Err(Refusal::UnknownPartition { requested: partition, partitions });
        }
        Ok(self.group_of(id, "default").expect("every dead-letter topic has its book"))
    }

    fn drop_code(&self, book: GroupId, number: usize, seq: u64) -> DeadLetterCode {
        match self.groups[&book].partitions[number].pairs.get(&seq) {
            None => DeadLetterCode::Unknown,
            Some(pair) if pair.lease().is_some() => DeadLetterCode::Leased,
            Some(pair) if pair.open.is_none() => DeadLetterCode::Settled,
            Some(_) => DeadLetterCode::Done,
        }
    }

    fn redrive_code(&self, book: GroupId, number: usize, letter: &DeadLetter) -> DeadLetterCode {
        let code = self.drop_code(book, number, letter.seq.get());
        if code != DeadLetterCode::Done {
            return code;
        }
        let Some(group) = self.groups.get(&letter.group) else { return DeadLetterCode::GroupGone };
        let obligation = &group.partitions[number];
        if obligation.open(letter.origin.get()).is_some() {
            return DeadLetterCode::Unsettled;
        }
        if obligation.limited_entries() >= group.get(Setting::MaxPassedOver) {
            DeadLetterCode::Full
        } else {
            DeadLetterCode::Done
        }
    }

    /// Removes a dead letter from `book`, and advances the position past settled messages, up to the per-command limit.
    pub(super) fn take_out(&mut self, book: GroupId, number: usize, seq: u64, reason: DropReason) {
        let open = self.groups[&book].partitions[number].open(seq).expect("the caller found it");
        let (offered, previous) = (open.offered, open.previous);
        self.end_life(book, number, seq, Fate::Dropped(reason));
        let obligation = &mut self.groups.get_mut(&book).expect("the caller found it").partitions[number];
        let is_passed = offered || seq < obligation.position;
        for _ in 0..SKIPPED_MAX {
            let position = obligation.position;
            let is_there = obligation.pairs.contains_key(&position);
            if is_passed || !is_there || obligation.open(position).is_some_and(|open| !open.offered) {
                break;
            }
            obligation.advance(position + 1);
        }
        self.told.push(LedgerRow { previous, ..LedgerRow::new(book, number, LedgerKind::Dropped(reason), seq, 0) });
    }

    /// Enqueues a dead letter's message again. It rejoins its key's order, and its TTL no longer applies.
    fn bring_back(&mut self, number: usize, letter: &DeadLetter) {
        let (seq, previous) = (letter.origin.get(), letter.delivery.get());
        let group = self.groups.get_mut(&letter.group).expect("the caller found it");
        let messages = &self.topics[&group.topic].partitions[number];
        let key = messages.get(seq).key;
        let is_key_leased = |(other, _): (u64, super::Lease)| messages.get(other).key == key;
        let behind_lease = key.is_some() && group.partitions[number].leases().any(is_key_leased);
        let pair = group.partitions[number].pairs.get_mut(&seq).expect("it died there");
        let source = Some(letter.seq.get());
        pair.open = Some(Open { offered: true, cause: Cause::Redriven, previous, source, ..Open::new() });
        self.told.push(LedgerRow { previous, ..LedgerRow::new(letter.group, number, LedgerKind::Redriven, seq, 0) });
        self.reach("redrive");
        if behind_lease {
            self.reach("redrive while its key is leased");
        }
    }

    /// Whether a message's TTL has expired in a group. A redriven message never expires.
    pub(super) fn has_expired(&self, id: GroupId, number: usize, seq: u64) -> bool {
        let message = self.topic_of(id).partitions[number].get(seq);
        let is_redriven = self.groups[&id].partitions[number].open(seq).is_some_and(|open| open.source.is_some());
        !is_redriven && message.has_expired(self.time)
    }

    /// The fields of a dead letter that a command carries in the log.
    pub(crate) fn letter(&self, topic: TopicIncarnation, partition: Partition, seq: u64) -> Verdict<DeadLetter> {
        let messages = self.topics.get(&topic).and_then(|topic| topic.partitions.get(partition.index()));
        let origin = messages.and_then(|messages| messages.origins.get(&seq));
        allowed!(origin.is_some(), "there is no dead letter {seq}");
        let origin = origin.expect("looked at above");
        let key_hash = messages.expect("looked at above").get(seq).key;
        Ok(DeadLetter {
            seq: seq.into(),
            group: origin.group,
            origin: origin.seq.into(),
            delivery: origin.delivery.into(),
            key_hash,
            size_bytes: origin.size,
            metadata_bytes: 0,
        })
    }
}
