//! Tests of dropping and redriving single messages: counters, ordering, and how long marks and sources are kept.

use bytes::BytesMut;
use mortarmq_types::{Attempt, Cause, DeliveryId, KeyHash, LeaseTime, MemberId, Position, Seq, TopicTime};
use std::assert_matches;

use super::{MarkLimit, Redriven, Refused};
use crate::admin::drop_reason::DropReason;
use crate::ending::{End, Ended};
use crate::group_partition::GroupPartition;
use crate::lease::{LeaseLimits, LeaseOutcome, LeaseRequest, LeaseStop, Leased};
use crate::message_index::{MessageIndex, MessageMeta};
use crate::rules::{Grant, GroupRules, Now, Order};
use crate::settle::{Settle, Settled};

/// Odd messages have one key, even ones none.
struct Keys;

impl MessageIndex for Keys {
    fn fact(&self, seq: Seq) -> Option<MessageMeta> {
        let key_hash = if seq.get() % 2 == 1 { KEY } else { KeyHash::NONE };
        Some(MessageMeta { key_hash, size_bytes: 10, expires_at_ms: 0 })
    }
}

const KEY: KeyHash = KeyHash::new(7);
const RULES: GroupRules = GroupRules {
    max_acked_ahead: 0,
    order: Order::Key,
    lease_ms: 1000,
    backoff_base_ms: 0,
    backoff_max_ms: 0,
    max_passed_over: 100,
    max_in_flight: 0,
    max_attempts: 1,
    queue_end: None,
    fair: None,
    exempt_retries: 0,
    caps_hot_keys: false,
    cancel_hides_followers: false,
};
const NOW: Now = Now { cluster: TopicTime::new(50), lease: LeaseTime::new(40), delay: TopicTime::new(50) };
const LAST: Seq = Seq::new(9);

struct Rig {
    group: GroupPartition,
    last_delivery: DeliveryId,
}

impl Rig {
    fn new() -> Self {
        Self { group: GroupPartition::new(Seq::FIRST), last_delivery: DeliveryId::ZERO }
    }

    fn lease(&mut self, messages: u32) -> Vec<Leased> {
        let limits = LeaseLimits { messages, bytes: 1000, steps: 100, first_may_exceed_bytes: false };
        let (member, granted_at) = (MemberId::new(1), Position::default());
        let (may_pass_over, alone) = (true, false);
        let (grant, last_seq, now) = (Grant::Pull, LAST, NOW);
        let request = LeaseRequest {
            member,
            grant,
            limits,
            may_pass_over,
            may_look_ahead: true,
            last_seq,
            now,
            granted_at,
            alone,
            heads_only: false,
            is_exempt: false,
            visibility: None,
            other_partitions: Default::default(),
        };
        let mut handed = LeaseOutcome::default();
        let stop = self.group.lease(&request, &RULES, &Keys, &mut self.last_delivery, &mut handed);
        assert_matches!(stop, LeaseStop::NothingReady | LeaseStop::LimitReached);
        self.check();
        handed.leased
    }

    fn settle(&mut self, lease: &Leased, how: Settle) -> Vec<Ended> {
        let mut ended = Vec::new();
        let done = self.group.settle(lease.seq, lease.delivery_id, how, &RULES, NOW, &mut ended);
        assert_eq!(done, Ok(Settled::Done));
        self.check();
        ended
    }

    fn drop_single(&mut self, seq: u64) -> Result<DeliveryId, Refused> {
        let done = self.group.drop_single(Seq::new(seq), DropReason::Redriven, LAST, &Keys, MarkLimit::Ranges);
        self.check();
        done
    }

    fn redrive(&mut self, seq: u64, previous: u64) -> Result<(), Refused> {
        let (key_hash, seq) = (Keys.fact(Seq::new(seq)).expect("all have facts").key_hash, Seq::new(seq));
        let redriven = Redriven {
            seq,
            key_hash,
            size_bytes: 10,
            expires_at_ms: 0,
            previous: DeliveryId::new(previous),
            source: Seq::new(100).plus(seq.get()),
        };
        let done = self.group.redrive(&redriven, &RULES, &Keys);
        self.check();
        done
    }

    /// Checks every invariant, and that a snapshot restores the same state.
    fn check(&mut self) {
        self.group.check(LAST);
        let mut bytes = BytesMut::new();
        self.group.snapshot().encode(&mut bytes);
        let freed = self.group.take_freed();
        let restored = GroupPartition::decode(&mut bytes.freeze()).expect("just written");
        assert_eq!(restored, self.group);
        self.group.freed = freed;
    }
}

fn seqs(leased: &[Leased]) -> Vec<u64> {
    leased.iter().map(|lease| lease.seq.get()).collect()
}

#[test]
fn p9_a_message_that_was_never_offered_is_dropped_and_skipped() {
    // Goal: a dead letter leaves its group out of order. Method: drop part of a backlog. The rest arrives as first
    // deliveries, and a seek back enqueues the dropped messages again.
    let mut rig = Rig::new();
    for seq in [5, 2, 1] {
        assert_eq!(rig.drop_single(seq), Ok(DeliveryId::ZERO));
    }
    assert_eq!(rig.group.position(), Seq::new(3), "marks at the position go at once");
    assert_eq!(rig.drop_single(5), Err(Refused::Settled));
    assert_eq!(rig.drop_single(1), Err(Refused::Settled));
    assert_eq!(rig.drop_single(10), Err(Refused::Unknown));
    assert_eq!(rig.drop_single(0), Err(Refused::Unknown));
    let counters = rig.group.counters(LAST);
    assert_eq!((counters.produced, counters.dropped, counters.depth), (9, 3, 6));
    let leased = rig.lease(100);
    assert_eq!(seqs(&leased), [3, 4, 6, 7, 8, 9]);
    assert!(leased.iter().all(|lease| lease.cause == Cause::First));
    assert_eq!(rig.drop_single(4), Err(Refused::Leased));
    let (mut steps, mut affected, mut ended) = (100, Vec::new(), Vec::new());
    let count = rig.group.seek(Seq::FIRST, LAST, &Keys, &mut steps, &mut affected, &mut ended).expect("nothing moves");
    assert_eq!((count.replayed, count.is_partial), (3, false));
    rig.check();
    assert_eq!(rig.group.counters(LAST).produced, 12);
}

#[test]
fn p9_a_purge_or_seek_over_marks_counts_each_message_once() {
    for to in [Seq::new(4), Seq::new(6), Seq::new(10)] {
        let mut rig = Rig::new();
        assert_eq!((rig.drop_single(5), rig.drop_single(8)), (Ok(DeliveryId::ZERO), Ok(DeliveryId::ZERO)));
        let (mut steps, mut affected, mut ended) = (100, Vec::new(), Vec::new());
        rig.group.seek(to, LAST, &Keys, &mut steps, &mut affected, &mut ended).expect("nothing moves");
        rig.check();
        let told: u64 = affected.iter().map(|affected| affected.count).sum();
        assert_eq!(told + 2, rig.group.counters(LAST).dropped, "to {to}");
        let dropped = rig.group.purge(LAST, &Keys, &mut steps, &mut affected, &mut ended);
        rig.check();
        assert_eq!((rig.group.counters(LAST).depth, rig.group.counters(LAST).dropped), (0, 9));
        assert_eq!(told + 2 + dropped, 9);
        rig.group.seek(Seq::FIRST, LAST, &Keys, &mut steps, &mut affected, &mut ended).expect("nothing moves");
        rig.check();
        assert_eq!(rig.group.counters(LAST).depth, 9);
    }
}

#[test]
fn p7_a_redriven_message_starts_again_and_follows_the_delivery_that_it_died_by() {
    // Goal: attempts, cause, source and counters are correct. Method: dead-letter and redrive 2 twice, then ack it.
    let mut rig = Rig::new();
    let leased = rig.lease(2);
    assert_eq!(seqs(&leased), [1, 2]);
    let dead = rig.settle(&leased[1], Settle::Nack { delay_ms: 0 });
    assert!(matches!(dead[0].end, End::Dead(_)) && dead[0].source.is_none());
    let died_by = leased[1].delivery_id.get();
    assert_eq!(rig.redrive(1, 1), Err(Refused::Unsettled), "it is leased");
    assert_eq!(rig.redrive(3, 1), Err(Refused::Unknown), "it was never offered");
    assert_eq!(rig.redrive(2, 0), Err(Refused::Unknown), "it was never delivered");
    assert_eq!(rig.redrive(2, died_by), Ok(()));
    assert_eq!(rig.redrive(2, died_by), Err(Refused::Unsettled), "a second redrive waits for the first");
    let counters = rig.group.counters(LAST);
    assert_eq!((counters.produced, counters.dlq, counters.depth), (10, 1, 9));
    let again = rig.lease(1)[0];
    assert_eq!((again.seq.get(), again.attempt, again.cause), (2, Attempt::FIRST, Cause::Redriven));
    assert_eq!((again.previous.get(), again.source), (died_by, Some(Seq::new(102))));
    assert!(rig.group.take_freed().is_empty());
    let dead = rig.settle(&again, Settle::DeadLetter);
    assert_eq!(dead[0].source, Some(Seq::new(102)), "the next dead letter is copied from this one");
    assert_eq!((rig.group.take_freed(), rig.group.source_of(Seq::new(2))), (vec![Seq::new(102)], None));
    assert_eq!(rig.redrive(2, again.delivery_id.get()), Ok(()));
    let last = rig.lease(1)[0];
    rig.settle(&last, Settle::Ack);
    assert_eq!(rig.group.take_freed(), [Seq::new(102)]);
    let counters = rig.group.counters(LAST);
    assert_eq!((counters.produced, counters.delivered, counters.dlq, counters.depth), (11, 1, 2, 8));
}

#[test]
fn p8_a_redriven_message_takes_its_place_in_its_keys_order() {
    // Goal: a redriven message does not preempt its key's lease, but goes before waiting messages. Method: 1, 3 and 5
    // share a key. 1 is dead-lettered, then redriven while 3 is leased.
    let mut rig = Rig::new();
    let first = rig.lease(1)[0];
    rig.settle(&first, Settle::DeadLetter);
    let leased = rig.lease(2);
    assert_eq!(seqs(&leased), [2, 3]);
    assert_eq!(rig.redrive(1, first.delivery_id.get()), Ok(()));
    assert_eq!(seqs(&rig.lease(100)), [4, 6, 8], "1 waits for 3, and 5, 7 and 9 for both");
    rig.settle(&leased[1], Settle::Ack);
    let next = rig.lease(1)[0];
    assert_eq!((next.seq.get(), next.cause), (1, Cause::Redriven));
    assert_eq!(seqs(&rig.lease(100)), [0_u64; 0], "nothing overtakes it");
    rig.settle(&next, Settle::Ack);
    // Two messages left, so two are entries. The last was packed after them.
    let leased = rig.lease(100);
    assert_eq!(seqs(&leased), [5, 7]);
    rig.settle(&leased[0], Settle::Ack);
    rig.settle(&leased[1], Settle::Ack);
    assert_eq!(seqs(&rig.lease(100)), [9]);
}

#[test]
fn p6_what_was_replayed_and_acked_since_it_died_can_be_redriven_and_survives_a_restart() {
    // The dead-lettered delivery is older than a remembered ack. The snapshot must not treat that as corruption.
    let mut rig = Rig::new();
    let leased = rig.lease(2);
    rig.settle(&leased[1], Settle::DeadLetter);
    let (mut steps, mut affected, mut ended) = (100, Vec::new(), Vec::new());
    rig.group.seek(Seq::new(2), LAST, &Keys, &mut steps, &mut affected, &mut ended).expect("nothing moves");
    assert_eq!(rig.redrive(2, 2), Err(Refused::Unsettled), "it is to be replayed");
    let replayed = rig.lease(1)[0];
    assert_eq!((replayed.seq.get(), replayed.cause, replayed.source), (2, Cause::Replayed, None));
    rig.settle(&replayed, Settle::Ack);
    assert_eq!(rig.redrive(2, leased[1].delivery_id.get()), Ok(()));
    let again = rig.lease(1)[0];
    assert_eq!((again.seq.get(), again.previous), (2, leased[1].delivery_id));
    rig.settle(&again, Settle::Release);
    let again = rig.lease(1)[0];
    assert_eq!((again.cause, again.attempt, again.source), (Cause::Released, Attempt::FIRST, Some(Seq::new(102))));
}

#[test]
fn p4_a_redriven_message_above_the_position_is_skipped_there_and_its_source_is_freed_by_every_end() {
    let mut rig = Rig::new();
    let leased = rig.lease(4);
    for lease in &leased {
        rig.settle(lease, Settle::DeadLetter);
        if lease.seq.get() == 1 {
            // 3 was leased together with the dead-lettered message, so it is released and leased again.
            let again = rig.lease(1)[0];
            rig.settle(&again, Settle::DeadLetter);
            break;
        }
    }
    let mut rest: Vec<Leased> =
        leased[1..].iter().filter(|lease| rig.group.lease_of(lease.seq).is_some()).copied().collect();
    rest.retain(|lease| rig.group.lease_of(lease.seq).is_some_and(|entry| entry.lease().is_some()));
    for lease in &rest {
        rig.settle(lease, Settle::DeadLetter);
    }
    let (mut steps, mut affected, mut ended) = (100, Vec::new(), Vec::new());
    assert_eq!(rig.redrive(4, leased[3].delivery_id.get()), Ok(()));
    rig.group.seek(Seq::new(2), LAST, &Keys, &mut steps, &mut affected, &mut ended).expect("nothing moves");
    rig.check();
    assert_eq!(rig.group.source_of(Seq::new(4)), Some(Seq::new(104)), "a replay changes nothing of it");
    assert_eq!(rig.drop_single(2), Ok(DeliveryId::ZERO));
    assert_eq!(rig.redrive(2, leased[1].delivery_id.get()), Ok(()), "its mark or its place below the position is free");
    let mut all = seqs(&rig.lease(100));
    all.sort_unstable();
    assert!(all.contains(&2) && all.contains(&4), "{all:?}");
    rig.group.purge(LAST, &Keys, &mut steps, &mut affected, &mut ended);
    rig.check();
    let mut freed = rig.group.take_freed();
    freed.sort_unstable();
    assert_eq!(freed, [Seq::new(102), Seq::new(104)]);
}

#[test]
fn p8_p9_a_message_behind_a_crowded_key_is_dropped_alone_and_one_that_comes_back_there_keeps_its_place() {
    // Goal: packed messages are unsettled like any others. Method: 1 is leased, and 3 to 9 of the same key wait for it.
    let mut rig = Rig::new();
    let first = rig.lease(1);
    let others = rig.lease(9);
    assert_eq!((seqs(&others), rig.group.packed()), (vec![2, 4, 6, 8], 4));
    assert_eq!(rig.redrive(5, 1), Err(Refused::Unsettled));
    assert_eq!(rig.drop_single(5), Ok(DeliveryId::ZERO));
    assert_eq!((rig.drop_single(5), rig.group.packed()), (Err(Refused::Settled), 3));
    // Dropping a message above the position leaves a mark.
    rig.group.seek(Seq::FIRST, LAST, &Keys, &mut 100, &mut Vec::new(), &mut Vec::new()).expect("nothing moves");
    rig.check();
    assert_eq!((rig.drop_single(7), rig.group.packed()), (Ok(DeliveryId::ZERO), 2));
    assert_eq!(rig.redrive(7, 1), Ok(()), "it is settled");
    others.iter().for_each(|lease| _ = rig.settle(lease, Settle::Ack));
    let mut order: Vec<u64> = Vec::new();
    rig.settle(&first[0], Settle::Ack);
    loop {
        let leased = rig.lease(9);
        if leased.is_empty() {
            break;
        }
        order.extend(seqs(&leased).iter().filter(|seq| *seq % 2 == 1));
        leased.iter().for_each(|lease| _ = rig.settle(lease, Settle::Ack));
    }
    assert_eq!(order, [3, 5, 7, 9], "5 was owed once more by the seek, 7 by the redrive");
    assert_eq!((rig.group.packed(), rig.group.counters(LAST).depth), (0, 0));
}

#[test]
#[ignore = "slow"]
fn rule_9_only_separate_ranges_of_marks_reach_the_limit() {
    let most = crate::MARKS_MAX as u64;
    for (stride, beyond_limit) in [(1, Ok(())), (2, Err(Refused::Full))] {
        let mut group = GroupPartition::new(Seq::FIRST);
        let mut forward = |seq, limit| {
            group.drop_single(Seq::new(seq), DropReason::Redriven, Seq::new(3 * most), &Keys, limit).map(drop)
        };
        (0..most).for_each(|index| forward(10 + index * stride, MarkLimit::Marks).expect("below the limit"));

        assert_eq!(forward(9, MarkLimit::Marks), Err(Refused::Full));
        assert_eq!(forward(9, MarkLimit::Ranges), Ok(()), "it extends a range");
        assert_eq!(forward(5, MarkLimit::Ranges), beyond_limit);
        assert_eq!(forward(1, MarkLimit::Ranges), Ok(()), "the oldest can always leave");
    }
}
