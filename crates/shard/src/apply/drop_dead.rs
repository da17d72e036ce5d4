//! `DropDead`: drops single dead letters from the dead-letter topic's `default` group. Other groups are unaffected.

use super::record::{Happened, record};
use super::redrive::{DeadLetterPartition, book_of};
use crate::command::DropDead;
use crate::effect::Effect;
use crate::ledger::LedgerKind;
use crate::outcome::{DeadLetterCode, Outcome};
use crate::rule::Rule;
use crate::state::State;
use mortarmq_delivery::{DropReason, MarkLimit, Refused};
use mortarmq_types::{Attempt, DeliveryId, MemberId, Seq};

pub(super) fn apply(state: &mut State, drop: &DropDead, effects: &mut Vec<Effect>) -> Outcome {
    let book = match book_of(state, drop.topic, drop.partition) {
        Ok(book) => book,
        Err(refusal) => return Outcome::Refused(refusal),
    };
    let mut dropped = Vec::new();
    let mut codes = Vec::with_capacity(drop.seqs.len());
    for seq in &drop.seqs {
        codes.push(match take_out(state, &book, *seq, DropReason::Purge) {
            Ok(previous) => {
                dropped.push((*seq, previous));
                DeadLetterCode::Done
            }
            Err(refused) => refused.into(),
        });
    }
    state.retime(book.group, book.partition);
    let happened = dropped.iter().map(|(seq, previous)| happened(*seq, *previous, DropReason::Purge, ""));
    record(state, book.group, book.partition, happened, effects);
    effects.push(Effect::GroupProgressed(book.group));
    Outcome::Letters(codes)
}

/// Drops one dead letter from the `default` group. Returns its last delivery in that group, or 0 if none.
pub(super) fn take_out(
    state: &mut State,
    book: &DeadLetterPartition,
    seq: Seq,
    reason: DropReason,
) -> Result<DeliveryId, Refused> {
    let limit = state.mark_limit();
    let found = &state.topics[&book.topic].partitions[book.partition.index()];
    let group = state.groups.get_mut(&book.group).expect("invariant 7: every dead-letter topic has its default group");
    let partition = group.partitions.make(book.partition.index());
    partition.drop_single(seq, reason, found.last_seq, &found.facts(), limit)
}

impl State {
    /// The limit on the messages that leave a group before its position has reached them.
    pub(super) fn mark_limit(&self) -> MarkLimit {
        if self.has(Rule::ConsecutiveMarksCountOnce) { MarkLimit::Ranges } else { MarkLimit::Marks }
    }
}

/// The ledger entry for a dead letter that was dropped or redriven.
pub(super) fn happened(seq: Seq, previous: DeliveryId, reason: DropReason, detail: &str) -> Happened<'_> {
    Happened {
        kind: LedgerKind::Dropped(reason),
        seq,
        delivery_id: DeliveryId::ZERO,
        attempt: Attempt::ZERO,
        member: MemberId::ZERO,
        previous,
        detail,
    }
}

impl From<Refused> for DeadLetterCode {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Repositioning => Self::Repositioning,
            Refused::Unknown => Self::Unknown,
            Refused::Settled => Self::Settled,
            Refused::Leased => Self::Leased,
            Refused::Unsettled => Self::Unsettled,
            Refused::Full => Self::Full,
        }
    }
}
