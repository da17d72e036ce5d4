//! Accounting for ended deliveries: returns credit, stores dead letters, records ledger events and notifies the driver.

use super::record::{Happened, record};
use super::{dead_letter, drop_dead, trim};
use crate::effect::Effect;
use crate::ledger::{LedgerKind, SUCCESSOR_PREFIX};
use crate::parents::Parent;
use crate::state::State;
use mortarmq_delivery::{Death, DropReason, End, Ended, Grant, Superseded};
use mortarmq_types::{Cause, DeliveryId, GroupId, Mutant, Partition, mutant};

/// Records the deliveries of one group and partition that ended in one step. `detail` is the error text or the result, if any.
///
/// # Panics
/// If the group does not exist.
pub(super) fn book(
    state: &mut State,
    id: GroupId,
    partition: Partition,
    ended: &[Ended],
    detail: &str,
    effects: &mut Vec<Effect>,
) {
    if ended.is_empty() {
        return;
    }
    let group = state.group_mut(id).expect("deliveries end only in an existing group");
    for end in ended {
        let Some(member) = group.members.get_mut(&end.member) else { continue };
        if end.grant == Grant::Push {
            // A consumer that is gone has no credit to return, hence the check above.
            member.held_messages =
                member.held_messages.checked_sub(1).expect("invariant 3: a pushed message is counted as held");
            member.held_bytes = member
                .held_bytes
                .checked_sub(u64::from(end.size_bytes))
                .expect("invariant 3: a pushed message's bytes are counted as held");
        }
    }
    let topic = group.topic;

    // The ledger has a detail of its own for each dead letter.
    let mut of_dead = Vec::new();
    for end in ended {
        if let End::Dead(death) = end.end
            && !Mutant::DeadNotStored.is_on()
        {
            of_dead.push(dead_letter::store(state, id, partition, end, death, text_of(end, detail), effects));
        }
    }
    let mut of_dead = of_dead.iter().map(String::as_str);
    let happened = ended.iter().flat_map(|end| {
        let stored = if matches!(end.end, End::Dead(_)) { of_dead.next() } else { None };
        happened(end, stored.unwrap_or_else(|| text_of(end, detail)))
    });
    record(state, id, partition, happened, effects);
    for end in ended {
        if matches!(end.end, End::Dead(_)) && end.source.is_none() {
            state.note_ends(id, partition, Some(end.seq..end.seq.next()));
        }
        if let End::Superseded(_, by) = end.end {
            record_superseded(
                state,
                id,
                partition,
                Superseded { seq: end.seq, by, previous: end.delivery_id },
                effects,
            );
        }
    }
    effects.push(Effect::GroupProgressed(id));
    mutant!(EndWakesNobody, effects.pop());
    trim::lease_ended(state, topic, partition, ended, effects);
}

/// Records the drop of a message in favor of a later one.
pub(super) fn record_superseded(
    state: &mut State,
    id: GroupId,
    partition: Partition,
    one: Superseded,
    effects: &mut Vec<Effect>,
) {
    let detail = format!("{SUCCESSOR_PREFIX}{}", one.by);
    let happened = drop_dead::happened(one.seq, one.previous, DropReason::Superseded, &detail);
    record(state, id, partition, std::iter::once(happened), effects);
    super::parents::note_stand_in(state, Parent { group: id, partition, seq: one.by });
}

/// The ledger entries for an ended delivery: the end itself, and a drop if retention or a cancel was waiting for it.
fn happened<'a>(end: &Ended, detail: &'a str) -> impl Iterator<Item = Happened<'a>> {
    let kind = match end.end {
        End::Acked => LedgerKind::Acked,
        End::Ended(cause) | End::Trimmed(cause) | End::Superseded(cause, _) | End::Canceled(cause) => {
            LedgerKind::LeaseEnded(cause)
        }
        End::Held => LedgerKind::LeaseEnded(Cause::Released),
        End::Dead(death) => LedgerKind::Dead(death),
    };
    let ended = Happened {
        kind,
        seq: end.seq,
        delivery_id: end.delivery_id,
        attempt: end.attempt,
        member: end.member,
        previous: DeliveryId::ZERO,
        detail,
    };
    let reason = match end.end {
        End::Trimmed(_) => Some(DropReason::Retention),
        End::Canceled(_) => Some(DropReason::Canceled),
        End::Acked | End::Ended(_) | End::Held | End::Dead(_) | End::Superseded(..) => None,
    };
    let dropped = reason.map(|reason| drop_dead::happened(end.seq, end.delivery_id, reason, ""));
    std::iter::once(ended).chain(dropped)
}

/// The text for this end. It applies only to the delivery that was acked, nacked, rejected or held, not to other deliveries of
/// the same key that end with it.
fn text_of<'a>(end: &Ended, detail: &'a str) -> &'a str {
    match end.end {
        End::Ended(Cause::Nacked) | End::Trimmed(Cause::Nacked) | End::Superseded(Cause::Nacked, _) => detail,
        End::Canceled(Cause::Nacked) | End::Held => detail,
        End::Dead(Death::Rejected | Death::Exhausted(Cause::Nacked)) => detail,
        End::Acked => detail,
        End::Ended(_) | End::Trimmed(_) | End::Superseded(..) | End::Canceled(_) | End::Dead(_) => "",
    }
}
