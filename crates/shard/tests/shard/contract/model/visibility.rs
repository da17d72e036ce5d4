//! Model of visibility timeouts: settles that also work after a lease has ended, and takes that can be repeated.

use super::ends::Failure;
use super::{Fate, Lease, LedgerRow, Model, SettleVerb, Settled, Stands};
use mortarmq_shard::command::Deliver;
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_shard::{Setting, SettleCode, SettleKind, Take};
use mortarmq_types::{Cause, GroupId, MemberId};
use std::collections::BTreeSet;

/// Deliveries with their partitions. `None` stands for an extension in that partition.
pub(super) type Deliveries = BTreeSet<(usize, Option<u64>)>;

impl Model {
    /// Applies `AckMessage`, `AckHidden` or `Hide` to a message of an existing partition. Returns the valid result codes, or `None`
    /// if the settle is treated like any other that comes too late.
    pub(super) fn settle_message(
        &mut self,
        (id, number, seq): (GroupId, usize, u64),
        delivery: u64,
        kind: &SettleKind,
    ) -> Option<Vec<SettleCode>> {
        let (now, pair) = (self.time, self.groups[&id].partitions[number].pairs.get(&seq));
        let (open, lease) = (pair.and_then(|pair| pair.open.clone()), pair.and_then(super::Pair::lease));
        // Deliveries from before a replay or a redrive belong to a message that is settled.
        let is_fresh = |cause| matches!(cause, Cause::First | Cause::Replayed | Cause::Redriven);
        let last = lease
            .map(|lease| lease.delivery)
            .or(open.as_ref().filter(|open| !is_fresh(open.cause)).map(|open| open.previous));
        let (Some(open), Some(last)) = (open, last.filter(|last| (1..=*last).contains(&delivery))) else {
            return (*kind == SettleKind::AckMessage).then(|| vec![SettleCode::Again]);
        };
        if last != delivery && *kind != SettleKind::AckMessage {
            self.reach("old handle that changes nothing");
            return Some(vec![SettleCode::Stale]);
        }
        let is_hidden = matches!(open.stands, Stands::Scheduled { .. });
        match (kind, lease) {
            (SettleKind::Hide { for_ms: 0 }, Some(_)) => {
                self.fail_without_backoff(id, number, seq, Failure::Nacked { delay_ms: 0 })
            }
            (SettleKind::Hide { for_ms }, Some(lease)) => self.extend(id, number, seq, lease, u64::from(*for_ms)),
            (SettleKind::Hide { .. }, None) if matches!(open.stands, Stands::Held | Stands::Deferred) => {
                return Some(vec![SettleCode::Unknown]);
            }
            (SettleKind::Hide { for_ms }, None) => {
                let due = now + u64::from(*for_ms);
                let open = self.pair_mut(id, number, seq).open.as_mut().expect("it is unsettled");
                open.stands =
                    if *for_ms == 0 { Stands::Waiting } else { Stands::Scheduled { earliest: due, latest: due } };
                if *for_ms == 0 && is_hidden {
                    self.retry(id, number, seq);
                }
                self.told
                    .extend((*for_ms != 0).then(|| LedgerRow::new(id, number, LedgerKind::Extended, seq, delivery)));
                self.reach("message hidden after its lease ended");
            }
            (SettleKind::AckHidden, None) if !is_hidden => return Some(vec![SettleCode::Unknown]),
            (_, Some(lease)) => {
                self.end_life(id, number, seq, Fate::Acked);
                self.tell_end(id, number, seq, lease, open.attempt, LedgerKind::Acked);
                self.reach(if last == delivery { "delete while leased" } else { "delete that ends a later lease" });
            }
            (_, None) => {
                let attempt = open.attempt - u32::from(open.cause != Cause::Released);
                self.end_life(id, number, seq, Fate::Acked);
                self.told.push(LedgerRow { attempt, ..LedgerRow::new(id, number, LedgerKind::Acked, seq, last) });
                self.reach(if is_hidden { "delete of a hidden message" } else { "delete after the lease ended" });
            }
        }
        if *kind == SettleKind::AckHidden {
            let settles = &mut self.pair_mut(id, number, seq).settles;
            // A delivery that a settle had already ended is remembered with that one, until that is forgotten.
            let is_certain = !settles.iter().any(|settled| settled.delivery == delivery);
            settles.push(Settled { delivery, word: SettleVerb::Ack, at: now, is_certain });
        }
        Some(vec![SettleCode::Done])
    }

    /// The partition and delivery of each lease of a holder.
    pub(super) fn held(&self, id: GroupId, holder: MemberId) -> Deliveries {
        self.leases_of(id, holder).into_iter().map(|(number, _, lease)| (number, Some(lease.delivery))).collect()
    }

    /// Whether a holder's leases are exactly those of its repeatable take, in each partition where it has any.
    pub(super) fn is_unchanged(&self, id: GroupId, holder: MemberId) -> bool {
        let held = self.held(id, holder);
        let granted = self.repeatable.get(&(id, holder)).into_iter().flatten();
        granted.filter(|(number, _)| held.iter().any(|(other, _)| other == number)).eq(&held)
    }

    /// Restarts the leases of a repeated take. That does not count as a change.
    pub(super) fn restart(&mut self, deliver: &Deliver, take: Take) {
        let (id, repeatable) = (deliver.group, self.repeatable.clone());
        let lease_ms = take.lease_ms.map_or(self.groups[&id].get(Setting::LeaseMs), u64::from);
        for (number, seq, lease) in self.leases_of(id, deliver.member) {
            self.extend(id, number, seq, lease, lease_ms);
        }
        self.repeatable = repeatable;
        self.reach("repeated take that restarts its leases");
    }

    fn leases_of(&self, id: GroupId, holder: MemberId) -> Vec<(usize, u64, Lease)> {
        let partitions = self.groups[&id].partitions.iter().enumerate();
        let all = partitions.flat_map(|(number, it)| it.leases().map(move |(seq, lease)| (number, seq, lease)));
        all.filter(|(.., lease)| lease.member == holder).collect()
    }
}
