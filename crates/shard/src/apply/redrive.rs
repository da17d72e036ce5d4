//! `Redrive`: returns dead letters to the groups on which they were dead-lettered.
//!
//! For each one, a single step settles the dead letter in the dead-letter topic's `default` group (`dropped`, reason `redriven`),
//! enqueues the message again on its original group, and pins the dead letter, which holds the payload until the message is
//! settled there. Each dead letter is validated separately, and a rejection carries a reason.

use super::drop_dead::{happened, take_out};
use super::publish::EXPIRY_MAX_MS;
use super::record::{Happened, record};
use crate::command::{DeadLetter, Redrive, RedriveFromStep};
use crate::dead_letter::DEAD_LETTER_GROUP;
use crate::effect::Effect;
use crate::ledger::{LedgerKind, SaveEvent};
use crate::names::{name_key, source_name};
use crate::outcome::{DeadLetterCode, Outcome, Refusal};
use crate::queue::QUEUE_GROUP;
use crate::rule::Rule;
use crate::state::ready::Volume;
use crate::state::{Group, State, topic_of};
use mortarmq_delivery::{DropReason, Redriven, Refused};
use mortarmq_types::{Attempt, DeliveryId, GroupId, MemberId, Partition, TopicIncarnation};
use std::collections::BTreeSet;

/// A partition of a dead-letter topic, with the topic's `default` group.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeadLetterPartition {
    pub(super) topic: TopicIncarnation,
    pub(super) source: TopicIncarnation,
    pub(super) group: GroupId,
    pub(super) partition: Partition,
}

/// Looks up a partition of a dead-letter topic.
pub(super) fn book_of(
    state: &State,
    id: TopicIncarnation,
    partition: Partition,
) -> Result<DeadLetterPartition, Refusal> {
    let topic = state.topics.get(&id).ok_or(Refusal::UnknownTopic)?;
    // Only dead-letter topics hold dead letters.
    let source = source_name(&topic.name).ok_or(Refusal::UnknownTopic)?;
    let source = *state.names.get(&name_key(source)).expect("invariant 7: a dead-letter topic has a source");
    let count = topic.partitions.len();
    if partition.index() >= count {
        let partitions = u16::try_from(count).expect("at most 1024 partitions");
        return Err(Refusal::UnknownPartition { requested: partition, partitions });
    }
    Ok(DeadLetterPartition { topic: id, source, group: topic.groups[DEAD_LETTER_GROUP], partition })
}

pub(super) fn apply(state: &mut State, redrive: &Redrive, effects: &mut Vec<Effect>) -> Outcome {
    let book = match book_of(state, redrive.topic, redrive.partition) {
        Ok(book) => book,
        Err(refusal) => return Outcome::Refused(refusal),
    };
    let mut moved = BTreeSet::from([book.group]);
    let mut codes = Vec::with_capacity(redrive.letters.len());
    for letter in &redrive.letters {
        let code = code_of(state, &book, letter);
        if code == DeadLetterCode::Done {
            bring_back(state, &book, letter, effects);
            moved.insert(letter.group);
        }
        codes.push(code);
    }
    effects.extend(moved.into_iter().map(Effect::GroupProgressed));
    Outcome::Letters(codes)
}

/// Redrives a dead letter, and hides its job's latest saves only if that has succeeded. A repeat finds the dead letter settled.
pub(super) fn from_step(state: &mut State, command: &RedriveFromStep, effects: &mut Vec<Effect>) -> Outcome {
    let RedriveFromStep { topic, partition, letter, ref rewind } = *command;
    let Ok(detail) = (SaveEvent::Rewind { saves: rewind.saves, step: &rewind.step }).encode() else {
        return Outcome::Letters(vec![DeadLetterCode::Unreadable]);
    };

    let outcome = apply(state, &Redrive { topic, partition, letters: vec![letter] }, effects);
    if outcome == Outcome::Letters(vec![DeadLetterCode::Done]) {
        let rewound = Happened {
            kind: LedgerKind::Saved,
            seq: letter.origin,
            delivery_id: DeliveryId::ZERO,
            attempt: Attempt::ZERO,
            member: MemberId::ZERO,
            previous: DeliveryId::ZERO,
            detail: &detail,
        };
        record(state, letter.group, partition, [rewound].into_iter(), effects);
    }
    outcome
}

impl State {
    /// The code that a redrive of this dead letter would return.
    ///
    /// # Errors
    /// If the dead-letter topic or its partition does not exist.
    pub fn redrive_code(
        &self,
        topic: TopicIncarnation,
        partition: Partition,
        letter: &DeadLetter,
    ) -> Result<DeadLetterCode, Refusal> {
        Ok(code_of(self, &book_of(self, topic, partition)?, letter))
    }

    /// The code that a purge of this dead letter would return.
    ///
    /// # Errors
    /// If the dead-letter topic or its partition does not exist.
    pub fn drop_code(
        &self,
        topic: TopicIncarnation,
        partition: Partition,
        seq: mortarmq_types::Seq,
    ) -> Result<DeadLetterCode, Refusal> {
        let book = book_of(self, topic, partition)?;
        let found = &self.topics[&book.topic].partitions[partition.index()];
        let group = &self.groups[&book.group].partitions[partition.index()];
        Ok(group
            .check_drop(seq, found.last_seq, &found.facts(), self.mark_limit())
            .map_or_else(DeadLetterCode::from, |()| DeadLetterCode::Done))
    }
}

/// Whether a dead letter can be redriven now.
fn code_of(state: &State, book: &DeadLetterPartition, letter: &DeadLetter) -> DeadLetterCode {
    let number = book.partition.index();
    let found = &state.topics[&book.topic].partitions[number];
    let in_book = &state.groups[&book.group].partitions[number];
    if let Err(refused) = in_book.check_drop(letter.seq, found.last_seq, &found.facts(), state.mark_limit()) {
        return refused.into();
    }
    let Some(group) = state.groups.get(&letter.group).filter(|group| group.topic == book.source) else {
        return DeadLetterCode::GroupGone;
    };
    if letter.delivery > state.last_delivery {
        return DeadLetterCode::Unreadable;
    }
    let facts = state.topics[&book.source].partitions[number].facts();
    let rules = group.settings.rules();
    match group.partitions[number].check_redrive(&redriven(state, letter), &rules, &facts) {
        // The dead letter already backs a redriven message, so its envelope must have changed.
        Ok(()) if found.is_pinned(letter.seq) => DeadLetterCode::Unreadable,
        Ok(()) if !has_room(state, group, letter) => DeadLetterCode::Full,
        // The excess of a hot key may take only spare memory (failure rule 9).
        Ok(()) if !state.may_look_ahead() && group.partitions[number].is_hot(letter.key_hash, &rules) => {
            DeadLetterCode::Full
        }
        Ok(()) => DeadLetterCode::Done,
        // The message cannot have failed in that group, so the envelope is corrupt.
        Err(Refused::Unknown) => DeadLetterCode::Unreadable,
        Err(refused) => refused.into(),
    }
}

/// Whether the length limits let a group take a message. From apply version 4 on, a redrive never causes an eviction.
fn has_room(state: &State, group: &Group, letter: &DeadLetter) -> bool {
    if !state.has(Rule::RedriveNeverEvicts) {
        return group.name != QUEUE_GROUP
            || state.check_ready_room(group.topic, Volume::one(letter.size_bytes)).is_ok();
    }
    state.check_free_room(group, state.returning_bytes(group, letter)).is_ok()
}

fn bring_back(state: &mut State, book: &DeadLetterPartition, letter: &DeadLetter, effects: &mut Vec<Effect>) {
    let redriven = redriven(state, letter);
    let number = book.partition.index();
    let last = take_out(state, book, letter.seq, DropReason::Redriven).expect("checked by the caller");
    let counted_bytes = state.returning_bytes(&state.groups[&letter.group], letter);
    // A dead letter does not record whether its job had begun, so every redriven one counts as that, unless it must expire.
    let has_begun = state.has(Rule::BegunJobsAreKept) && redriven.expires_at_ms == 0;
    let facts = state.topics[&book.source].partitions[number].facts();
    let group = state.groups.get_mut(&letter.group).expect("checked by the caller");
    let group_name = group.name.clone();
    let rules = group.settings.rules();
    let partition = group.partitions.make(number);
    partition.redrive(&redriven, &rules, &facts).expect("checked by the caller");
    if has_begun {
        partition.mark_begun(letter.origin);
    }
    partition.discount(letter.origin, letter.size_bytes - counted_bytes);
    let topic = topic_of(&mut state.topics, book.topic).expect("the dead-letter topic was looked up by the caller");
    let name = topic.name.clone();
    let pins = &mut topic.partition_mut(number).expect("the partition was checked by the caller").pins;
    let pinned = pins.insert(letter.seq, letter.group);
    assert_eq!(pinned, None, "invariant 8: dead letter {} is the source of two messages", letter.seq);
    state.retime(book.group, book.partition);
    state.retime(letter.group, book.partition);

    let source = &state.topics[&book.source].name;
    let to = format!("to {source}/{group_name} {}:{}", book.partition, letter.origin);
    let left = happened(letter.seq, last, DropReason::Redriven, &to);
    record(state, book.group, book.partition, [left].into_iter(), effects);
    let from = format!("from sequence {} of {name}", letter.seq);
    let owed = Happened {
        kind: LedgerKind::Redriven,
        seq: letter.origin,
        delivery_id: DeliveryId::ZERO,
        attempt: Attempt::ZERO,
        member: MemberId::ZERO,
        previous: letter.delivery,
        detail: &from,
    };
    record(state, letter.group, book.partition, [owed].into_iter(), effects);
    state.note_redrive(letter.group, book.partition, letter.origin);
}

/// A group that has never had a consumer only delays messages for the dead-letter exchange. From apply version 4 on, a message
/// that returns to it therefore expires at once, and is forwarded again.
fn redriven(state: &State, letter: &DeadLetter) -> Redriven {
    let group = &state.groups[&letter.group];
    let expires = state.has(Rule::RedriveExpiresInUnreadGroup) && group.is_unread && state.forwards_expired(group);

    Redriven {
        expires_at_ms: if expires { state.group_now(letter.group).cluster.get().clamp(1, EXPIRY_MAX_MS) } else { 0 },
        seq: letter.origin,
        key_hash: letter.key_hash,
        size_bytes: letter.size_bytes,
        previous: letter.delivery,
        source: letter.seq,
    }
}
