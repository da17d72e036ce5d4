//! Model of settling deliveries, each identified by its delivery id (P6, wire rule 3).

use super::ends::Failure;
use super::{Fate, Lease, LedgerRow, Model, Seen, SettleVerb, Settled, Stands, Verdict, allowed};
use mortarmq_shard::command::{Settle, SettleItem};
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_shard::{Outcome, Refusal, Setting, SettleCode, SettleKind};
use mortarmq_types::GroupId;

/// The minimum time for which a settle is remembered.
const REMEMBERED_MS: u64 = 60_000;

/// The extra time for which it may be remembered: settles within ten seconds are stored together.
const TOGETHER_MS: u64 = 10_000;

impl Model {
    pub(super) fn settle(&mut self, settle: &Settle, seen: &Seen<'_>) -> Verdict {
        if !self.groups.contains_key(&settle.group) {
            return seen.expect(&Outcome::Refused(Refusal::UnknownGroup));
        }
        let Outcome::Settled(codes) = seen.outcome else { return Err("expected codes".to_owned()) };
        let mut codes = codes.iter();
        for item in &settle.items {
            for place in 0..u64::from(item.count) {
                let Some(code) = codes.next() else { return Err("a code is missing".to_owned()) };
                let seq = item.first_seq.get().wrapping_add(place);
                let delivery = item.first_delivery.get().wrapping_add(place);
                let may = self.settle_one(settle.group, item, seq, delivery);
                allowed!(may.contains(code), "{seq} by {delivery} as {:?} is {code:?}, allowed {may:?}", item.kind);
            }
        }
        allowed!(codes.next().is_none(), "more codes than items");
        Ok(())
    }

    /// Settles one delivery and returns the valid result codes.
    fn settle_one(&mut self, id: GroupId, item: &SettleItem, seq: u64, delivery: u64) -> Vec<SettleCode> {
        let nothing_dies = self.topic_of(id).holds_dead_letters();
        let number = item.partition.index();
        let now = self.time;
        if matches!(item.kind, SettleKind::AckMessage | SettleKind::AckHidden | SettleKind::Hide { .. })
            && number < self.groups[&id].partitions.len()
            && let Some(answers) = self.settle_message((id, number, seq), delivery, &item.kind)
        {
            // The shard may have no state for a partition in which nothing was delivered.
            let is_untouched =
                self.groups[&id].partitions[number].pairs.values().all(|pair| pair.deliveries.is_empty());
            return answers.into_iter().chain(is_untouched.then_some(SettleCode::Unknown)).collect();
        }
        let Some(obligation) = self.groups.get_mut(&id).expect("looked up").partitions.get_mut(number) else {
            return vec![SettleCode::Unknown];
        };
        let Some(pair) = obligation.pairs.get_mut(&seq) else { return vec![SettleCode::Unknown] };
        if item.kind == SettleKind::Resume {
            return match &mut pair.open {
                Some(open) if open.stands == Stands::Held && open.previous == delivery => {
                    open.stands = Stands::Waiting;
                    vec![SettleCode::Done]
                }
                _ => vec![SettleCode::Unknown],
            };
        }
        let word = verb(&item.kind, nothing_dies);
        let Some(lease) = pair.lease().filter(|lease| lease.delivery == delivery) else {
            let answers = late_answers(pair, delivery, word, now);
            if word == Some(SettleVerb::Ack) && self.expired_now.contains(&delivery) {
                self.reach("expiry and ack in one batch");
            }
            return answers;
        };
        if let Some(word) = word {
            pair.settles.push(Settled { delivery, word, at: now, is_certain: true });
        }
        let attempt = pair.open.as_ref().expect("it is leased").attempt;
        if self.has_expired(id, number, seq) {
            self.reach("settle of what lost its worth while leased");
        }
        match &item.kind {
            SettleKind::Ack | SettleKind::AckWith { .. } => {
                self.end_life(id, number, seq, Fate::Acked);
                self.tell_end(id, number, seq, lease, attempt, LedgerKind::Acked);
            }
            SettleKind::Nack { delay_ms, error } => {
                self.fail(id, number, seq, Failure::Nacked { delay_ms: u64::from(*delay_ms) }, error);
            }
            SettleKind::DeadLetter { error } if nothing_dies => {
                self.fail(id, number, seq, Failure::Nacked { delay_ms: 0 }, error);
            }
            SettleKind::DeadLetter { error } => self.fail(id, number, seq, Failure::Rejected, error),
            SettleKind::Release | SettleKind::Postpone { delay_ms: 0 } => {
                self.fail(id, number, seq, Failure::GivenBack, "")
            }
            SettleKind::Postpone { delay_ms } => self.postpone((id, number, seq), *delay_ms),
            SettleKind::Hold { error } => self.fail(id, number, seq, Failure::Held, error),
            SettleKind::Extend => self.extend(id, number, seq, lease, self.groups[&id].get(Setting::LeaseMs)),
            SettleKind::ExtendFor { lease_ms: 0 } => {
                self.reach("extension by 0 ms");
                self.fail_without_backoff(id, number, seq, Failure::Nacked { delay_ms: 0 });
            }
            SettleKind::ExtendFor { lease_ms } => self.extend(id, number, seq, lease, u64::from(*lease_ms)),
            SettleKind::Save { .. } => unreachable!("the model of queue settings has saves, which need version 5"),
            SettleKind::Start(_) | SettleKind::Await { .. } => unreachable!("no history reaches apply version 6"),
            SettleKind::PostponeKey { .. } => unreachable!("the model of pauses has it, which needs version 6"),
            SettleKind::Resume | SettleKind::AckMessage | SettleKind::AckHidden | SettleKind::Hide { .. } => {
                unreachable!("answered above")
            }
        }
        vec![SettleCode::Done]
    }

    pub(super) fn extend(&mut self, id: GroupId, number: usize, seq: u64, lease: Lease, lease_ms: u64) {
        let deadline = self.lease_time() + lease_ms;
        self.repeatable.entry((id, lease.member)).or_default().insert((number, None));
        if deadline < lease.deadline {
            self.reach("extension that shortens a lease");
        }
        let open = self.pair_mut(id, number, seq).open.as_mut().expect("it is leased");
        open.stands = Stands::Leased(Lease { deadline, ..lease });
        self.told.push(LedgerRow::new(id, number, LedgerKind::Extended, seq, lease.delivery));
    }
}

/// How a settle is remembered, if it ends a delivery.
fn verb(kind: &SettleKind, nothing_dies: bool) -> Option<SettleVerb> {
    match kind {
        SettleKind::Ack | SettleKind::AckWith { .. } | SettleKind::AckMessage | SettleKind::AckHidden => {
            Some(SettleVerb::Ack)
        }
        SettleKind::DeadLetter { .. } if !nothing_dies => Some(SettleVerb::DeadLetter),
        SettleKind::Nack { .. } | SettleKind::DeadLetter { .. } | SettleKind::ExtendFor { lease_ms: 0 } => {
            Some(SettleVerb::Nack)
        }
        SettleKind::Release
        | SettleKind::Postpone { .. }
        | SettleKind::PostponeKey { .. }
        | SettleKind::Await { .. } => Some(SettleVerb::Release),
        SettleKind::Extend
        | SettleKind::ExtendFor { .. }
        | SettleKind::Save { .. }
        | SettleKind::Start(_)
        | SettleKind::Hold { .. }
        | SettleKind::Hide { .. }
        | SettleKind::Resume => None,
    }
}

/// The allowed results of a settle whose delivery is not live: `Again` if it repeats the settle that ended the delivery, and
/// otherwise a code that says whether the message was redelivered since.
fn late_answers(pair: &super::Pair, delivery: u64, word: Option<SettleVerb>, now: u64) -> Vec<SettleCode> {
    let ended_so = pair.settles.iter().find(|settled| settled.delivery == delivery && Some(settled.word) == word);
    let age = ended_so.map(|settled| now - settled.at);
    if age.is_some_and(|age| age <= REMEMBERED_MS) && ended_so.is_some_and(|settled| settled.is_certain) {
        return vec![SettleCode::Again];
    }
    let mut answers = Vec::new();
    if age.is_some_and(|age| age <= REMEMBERED_MS + TOGETHER_MS) {
        answers.push(SettleCode::Again);
    }
    let was_its_own = pair.deliveries.iter().any(|(other, _)| *other == delivery);
    let later = pair.deliveries.iter().any(|(other, _)| *other > delivery);
    let again_in_this_life =
        pair.open.as_ref().is_some_and(|open| pair.lease().map_or(open.previous, |lease| lease.delivery) > delivery);
    if was_its_own && again_in_this_life {
        answers.push(SettleCode::Stale);
        return answers;
    }
    answers.push(SettleCode::Unknown);
    // The shard remembers only the last delivery of a settled message, so it may mistake an unrelated delivery ID for an earlier
    // one.
    if later {
        answers.push(SettleCode::Stale);
    }
    answers
}
