//! Snapshot tests: round trips, rejection of invalid input, and the golden bytes of version 1.

use bytes::{Bytes, BytesMut};
use mortarmq_types::{
    Attempt, Cause, CommitIndex, DeliveryId, Epoch, KeyHash, LeaseTime, MemberId, Position, Seq, TopicTime,
};

use super::{GroupPartition, NUMBER_MAX, SNAPSHOT_VERSION, SnapshotError};
use crate::admin::drop_reason::DropReason;
use crate::admin::redrive::Redriven;
use crate::admin::reposition::{Reposition, RepositionKind};
use crate::entry::{Lease, State};
use crate::lease::{LeaseLimits, LeaseOutcome, LeaseRequest};
use crate::message_index::{DuePosition, MessageIndex, MessageMeta};
use crate::ordering::hot_keys::Waiting;
use crate::rules::{Grant, GroupRules, Now, Order};
use crate::runs::Kind;
use crate::settle::{Settle, Settled};
use crate::tenure::Granted;

struct Keys;

impl MessageIndex for Keys {
    fn fact(&self, seq: Seq) -> Option<MessageMeta> {
        Some(MessageMeta { key_hash: KeyHash::new(seq.get() % 3), size_bytes: 10, expires_at_ms: 0 })
    }
}

const RULES: GroupRules = GroupRules {
    order: Order::Key,
    lease_ms: 1000,
    backoff_base_ms: 100,
    backoff_max_ms: 100,
    max_passed_over: 100,
    max_acked_ahead: 0,
    max_in_flight: 0,
    max_attempts: 0,
    queue_end: None,
    fair: None,
    exempt_retries: 0,
    caps_hot_keys: false,
    cancel_hides_followers: false,
};
const NOW: Now = Now { cluster: TopicTime::new(50), lease: LeaseTime::new(40), delay: TopicTime::new(50) };
const LAST_SEQ: Seq = Seq::new(10);
const GRANTED_AT: Position = Position { epoch: Epoch::new(3), commit_index: CommitIndex::new(77) };

/// 1 to 9 were leased together. 2 and 4 are acked, 3 is released, 5 (and with it 8) is nacked, 9 is unreadable, and the
/// rest are leased.
pub(super) fn group() -> GroupPartition {
    let limits = LeaseLimits { messages: 9, bytes: 100, steps: 100, first_may_exceed_bytes: false };
    let request = LeaseRequest {
        member: MemberId::new(1),
        grant: Grant::Push,
        limits,
        may_pass_over: true,
        may_look_ahead: true,
        last_seq: LAST_SEQ,
        now: NOW,
        granted_at: GRANTED_AT,
        alone: false,
        heads_only: false,
        is_exempt: false,
        visibility: None,
        other_partitions: Default::default(),
    };
    let (mut group, mut last_delivery_id) = (GroupPartition::new(Seq::FIRST), DeliveryId::ZERO);
    group.lease(&request, &RULES, &Keys, &mut last_delivery_id, &mut LeaseOutcome::default());
    let nack = Settle::Nack { delay_ms: 0 };
    let settles = [(2, Settle::Ack), (3, Settle::Release), (4, Settle::Ack), (5, nack), (9, Settle::Hold)];
    for (seq, how) in settles {
        group.settle(Seq::new(seq), DeliveryId::new(seq), how, &RULES, NOW, &mut Vec::new()).expect("it is leased");
    }
    group.check(LAST_SEQ);
    group
}

/// The state of [`group`] after a seek to its start. 6 was acked since, and a purge has just begun.
fn repositioned() -> GroupPartition {
    let (mut group, id) = (group(), DeliveryId::new(6));
    let (affected, ended) = (&mut Vec::new(), &mut Vec::new());
    group.seek(Seq::FIRST, LAST_SEQ, &Keys, &mut 100, affected, ended).expect("nothing moves");
    group.settle(Seq::new(6), id, Settle::Ack, &RULES, NOW, ended).expect("it is leased");
    group.purge(LAST_SEQ, &Keys, &mut 0, affected, ended);
    group.check(LAST_SEQ);
    group
}

/// 1 is leased, and 4, 7 and 10 are packed and wait for it. 3 was acked, then enqueued again by a seek back.
pub(super) fn crowded() -> GroupPartition {
    let (mut group, mut last_delivery_id) = (GroupPartition::new(Seq::FIRST), DeliveryId::ZERO);
    for (member, messages) in [(1, 1), (2, 100)] {
        let request = LeaseRequest {
            member: MemberId::new(member),
            grant: Grant::Push,
            limits: LeaseLimits { messages, bytes: 1000, steps: 100, first_may_exceed_bytes: false },
            may_pass_over: true,
            may_look_ahead: true,
            last_seq: LAST_SEQ,
            now: NOW,
            granted_at: GRANTED_AT,
            alone: false,
            heads_only: false,
            is_exempt: false,
            visibility: None,
            other_partitions: Default::default(),
        };
        group.lease(&request, &RULES, &Keys, &mut last_delivery_id, &mut LeaseOutcome::default());
    }
    group.settle(Seq::new(3), DeliveryId::new(3), Settle::Ack, &RULES, NOW, &mut Vec::new()).expect("it is leased");
    group.seek(Seq::FIRST, LAST_SEQ, &Keys, &mut 100, &mut Vec::new(), &mut Vec::new()).expect("nothing moves");
    for (seq, expires_at_ms, due, is_replay) in [(4, 0, 0, true), (7, 5000, 0, false), (10, 9000, 0, false)] {
        let waiting = group.packed.take(Seq::new(seq)).expect("it is packed");
        let fact = MessageMeta { expires_at_ms, ..waiting.fact };
        group.packed.insert(Waiting { fact, due: TopicTime::new(due), is_replay, ..waiting });
    }
    group.check(LAST_SEQ);
    assert_eq!(group.packed(), 3);
    group
}

/// The state of [`group`], but 4 was dead-lettered and redriven instead of acked. 12 was dropped before it was offered.
fn redriven() -> GroupPartition {
    let mut group = group();
    (group.delivered, group.dlq) = (group.delivered - 1, 1);
    let (seq, previous, source) = (Seq::new(4), DeliveryId::new(4), Seq::new(2));
    let redriven = Redriven { seq, key_hash: KeyHash::new(1), size_bytes: 10, expires_at_ms: 0, previous, source };
    group.redrive(&redriven, &RULES, &Keys).expect("it is settled");
    group
        .drop_single(Seq::new(12), DropReason::Purge, Seq::new(12), &Keys, crate::MarkLimit::Marks)
        .expect("it is owed");
    group.check(Seq::new(12));
    group
}

/// The redriven group after retention trimmed it below 6. In that range only 1 (leased) and 4 (redriven)
/// remain.
fn trimmed() -> GroupPartition {
    let mut group = redriven();
    group.trim(Seq::new(6), LAST_SEQ, &Keys, &mut 100, &mut Vec::new());
    group.check(Seq::new(12));
    assert_eq!((group.kept_from, group.entries.range(Seq::ZERO..Seq::new(6)).count()), (Seq::new(6), 2));
    group
}

fn encoded(group: &GroupPartition) -> Bytes {
    let mut bytes = BytesMut::new();
    group.snapshot().encode(&mut bytes);
    bytes.freeze()
}

/// The reason for rejecting a state with this corruption.
fn refused(damage: impl FnOnce(&mut GroupPartition)) -> &'static str {
    refused_of(group(), damage)
}

fn refused_of(mut group: GroupPartition, damage: impl FnOnce(&mut GroupPartition)) -> &'static str {
    damage(&mut group);
    match GroupPartition::decode(&mut encoded(&group)) {
        Err(SnapshotError::Field { field, .. }) => field,
        other => panic!("the damage is not seen: {other:?}"),
    }
}

fn lease_of(group: &mut GroupPartition, seq: u64) -> &mut Lease {
    let State::Leased(lease) = &mut group.entry_mut(Seq::new(seq)).state else { panic!("{seq} is leased") };
    lease
}

/// Marks a message as delayed and now due.
fn fell_due(group: &mut GroupPartition, seq: u64) {
    group.entries.set_state(Seq::new(seq), State::Waiting { fell_due: TopicTime::new(5), requeued: None });
}

/// Moves a lease to another consumer.
fn hand_over(group: &mut GroupPartition, seq: u64) {
    let granted =
        Granted { member: MemberId::new(2), grant: Grant::Push, granted_at: Position::default(), is_exempt: false };
    let (tenure, _) = group.entries.tenures_mut().begin(granted);
    lease_of(group, seq).tenure = tenure;
}

#[test]
fn p6_a_repeated_ack_is_ok_after_a_restart() {
    let mut restored = GroupPartition::decode(&mut encoded(&group())).expect("just written");
    assert_eq!(restored, group());
    restored.check(LAST_SEQ);
    let (seq, id, now) = (Seq::new(4), DeliveryId::new(4), Now { cluster: TopicTime::new(60_000), ..NOW });
    assert_eq!(restored.settle(seq, id, Settle::Ack, &RULES, now, &mut Vec::new()), Ok(Settled::Again));
    assert_eq!(restored.latest_delivery(), DeliveryId::new(9));
    assert_eq!(restored.latest_run(), NOW.cluster);
}

#[test]
fn p11_a_version_that_is_not_known_is_refused() {
    let mut bytes = BytesMut::from(&encoded(&group())[..]);
    bytes[0] = SNAPSHOT_VERSION + 1;
    assert_eq!(
        GroupPartition::decode(&mut bytes.freeze()),
        Err(SnapshotError::UnknownVersion { found: SNAPSHOT_VERSION + 1 })
    );
}

/// Changes an entry in any state.
fn change(group: &mut GroupPartition, seq: u64, change: impl FnOnce(&mut crate::Entry)) {
    let mut entry = group.entries.remove(Seq::new(seq)).unwrap();
    change(&mut entry);
    group.entries.insert(Seq::new(seq), entry);
}

#[test]
fn damage_that_a_checksum_would_not_show_is_named_by_field() {
    assert_eq!(refused(|group| group.start = Seq::ZERO), "start");
    assert_eq!(refused(|group| group.position = Seq::ZERO), "position");
    assert_eq!(refused(|group| group.position = Seq::new(NUMBER_MAX + 1)), "position");
    assert_eq!(refused(|group| group.position = Seq::new(11)), "replay_end");
    assert_eq!(refused(|group| group.position = Seq::new(4)), "delivered");
    assert_eq!(refused(|group| group.replay_end = Seq::new(NUMBER_MAX + 1)), "replay_end");
    assert_eq!(refused(|group| group.delivered += 1), "delivered");
    assert_eq!(refused(|group| group.delayed = 1), "delivered");
    assert_eq!(refused(|group| group.delayed = 10), "delayed");
    assert_eq!(refused(|group| group.due_start = Seq::ZERO), "due_start");
    assert_eq!(refused(|group| group.due_start = Seq::new(11)), "due_start");
    assert_eq!(refused(|group| group.due_position.due = TopicTime::new(5)), "due_seq");
    assert_eq!(refused(|group| group.due_position.seq = Seq::FIRST), "due_seq");
    assert_eq!(refused(|group| fell_due(group, 3)), "fell_due", "nothing did");
    let delivered_before = |group: &mut GroupPartition| {
        group.due_position = DuePosition { due: TopicTime::new(5), seq: Seq::FIRST };
        fell_due(group, 3);
    };
    assert_eq!(refused(delivered_before), "fell_due");
    assert_eq!(refused(|group| group.dropped_by[2] = 1), "delivered");
    assert_eq!(refused(|group| group.dropped_by[2] = u64::MAX), "dropped");
    assert_eq!(refused(|group| group.dlq = 1), "delivered");
    assert_eq!(refused(|group| group.again = 1), "delivered");
    assert_eq!(refused(|group| group.retries_by[0] = 1), "retries");
    assert_eq!(refused(|group| group.retries_by[2] = u64::MAX), "retries");
    assert_eq!(refused(|group| change(group, 3, |entry| entry.attempt = Attempt::ZERO)), "attempt");
    assert_eq!(refused(|group| change(group, 1, |entry| entry.attempt = Attempt::new(2))), "attempt");
    assert_eq!(refused(|group| change(group, 5, |entry| entry.attempt = Attempt::FIRST)), "attempt");
    assert_eq!(refused(|group| change(group, 3, |entry| entry.previous = DeliveryId::ZERO)), "previous");
    assert_eq!(refused(|group| change(group, 1, |entry| entry.previous = DeliveryId::new(1))), "previous");
    assert_eq!(refused(|group| change(group, 5, |entry| entry.given_back = 1)), "given_back");
    assert_eq!(refused(|group| change(group, 3, |entry| entry.cause = Cause::First)), "previous");
}

#[test]
fn drops_are_limited_only_in_total() {
    let mut group = GroupPartition::new(Seq::FIRST);
    group.again = NUMBER_MAX;
    group.dropped_by[3] = NUMBER_MAX;
    assert_eq!(GroupPartition::decode(&mut encoded(&group)).as_ref(), Ok(&group));

    assert_eq!(refused_of(group, |group| group.dropped_by[0] = 1), "dropped");
}

#[test]
fn lost_isolation_flag_is_refused() {
    let third_attempt = |alone| {
        let mut group = group();
        change(&mut group, 3, |entry| {
            entry.attempt = Attempt::new(3);
            entry.cause = Cause::ConsumerLost;
            entry.given_back = 0;
            entry.alone = alone;
        });
        encoded(&group)
    };
    let exempt = third_attempt(false);
    let restored = GroupPartition::decode(&mut exempt.clone()).expect("its last lease was exempt");
    assert!(!restored.entry(Seq::new(3)).alone);

    let mut damaged = third_attempt(true).to_vec();
    let flag = damaged.iter().zip(&exempt).position(|(one, other)| one != other).expect("only the flag differs");
    damaged[flag] = 0;
    assert_eq!(GroupPartition::decode(&mut damaged.into()), Err(SnapshotError::Field { field: "alone", found: 0 }));
}

#[test]
fn p6_damage_that_would_replay_or_purge_something_else_is_named_by_field() {
    let refused = |damage: fn(&mut GroupPartition)| refused_of(repositioned(), damage);
    assert_eq!(refused(|group| group.settled_ahead.insert(Seq::new(1))), "mark", "1 is owed");
    assert_eq!(refused(|group| group.settled_ahead.insert(Seq::new(10))), "delivered", "10 is not settled");
    assert_eq!(refused(|group| group.settled_ahead.insert(Seq::ZERO)), "mark", "0 lies below the position");
    assert_eq!(refused(|group| group.settled_ahead.insert(Seq::new(2))), "delivered", "2 is to be replayed");
    assert_eq!(refused(|group| group.settled_ahead = Default::default()), "delivered", "6 is not to be replayed");
    assert_eq!(refused(|group| group.replay_end = Seq::new(9)), "seq", "9 was offered");
    assert_eq!(refused(|group| _ = group.sources.insert(Seq::new(2), Seq::FIRST)), "redriven sequence", "2 is settled");
    assert_eq!(refused(|group| _ = group.sources.insert(Seq::new(3), Seq::ZERO)), "source", "0 is no dead letter");
    let set = |group: &mut GroupPartition, kind, to, from| {
        group.reposition = Some(Reposition { kind, to: Seq::new(to), from: Seq::new(from) });
    };
    assert_eq!(
        refused_of(repositioned(), |group| set(group, RepositionKind::Backwards, 1, 1)),
        "to",
        "it stands there already"
    );
    assert_eq!(refused_of(repositioned(), |group| set(group, RepositionKind::Forwards, 0, 1)), "to");
    assert_eq!(refused_of(repositioned(), |group| set(group, RepositionKind::Purge, 5, 6)), "from");
    assert_eq!(refused_of(repositioned(), |group| set(group, RepositionKind::Purge, 5, 0)), "from");
    // An acked message can be enqueued again only if none of its state predates the ack.
    let acked = |group: &mut GroupPartition, delivery| {
        group.runs.remember(Seq::new(3), DeliveryId::new(delivery), Kind::Ack, NOW.cluster);
    };
    assert_eq!(refused_of(group(), |group| acked(group, 20)), "seq");
}

#[test]
fn p6_what_was_set_going_goes_on_after_a_restart() {
    let mut restored = GroupPartition::decode(&mut encoded(&repositioned())).expect("just written");
    assert_eq!(restored, repositioned());
    assert_eq!(restored.reached(), Seq::new(11));
    let (mut affected, mut ended) = (Vec::new(), Vec::new());
    restored.go_on(&Keys, &mut 100, &mut affected, &mut ended);
    restored.check(LAST_SEQ);
    assert!(!restored.is_repositioning());
    let counters = restored.counters(LAST_SEQ);
    assert_eq!((counters.produced, counters.delivered, counters.dropped, counters.depth), (12, 3, 9, 0));
}

#[test]
fn p5_p6_p8_leases_that_cannot_be_are_refused() {
    assert_eq!(refused(|group| lease_of(group, 6).delivery_id = DeliveryId::ZERO), "delivery_id");
    assert_eq!(refused(|group| lease_of(group, 6).delivery_id = DeliveryId::new(7)), "delivery_id", "two leases");
    assert_eq!(refused(|group| lease_of(group, 6).delivery_id = DeliveryId::new(4)), "delivery_id", "settled");
    assert_eq!(refused(|group| hand_over(group, 7)), "ordered", "1 is held by another");
    assert_eq!(refused(|group| lease_of(group, 1).ordered = false), "ordered");
    assert_eq!(refused(|group| group.order = Order::None), "ordered");
    assert_eq!(refused(|group| group.runs.remember(Seq::new(1), DeliveryId::new(20), Kind::Ack, NOW.cluster)), "seq");
    let beyond = |group: &mut GroupPartition| {
        group.runs.remember(Seq::new(10), DeliveryId::new(20), Kind::Ack, NOW.cluster);
    };
    assert_eq!(refused(beyond), "first_seq");
}

#[test]
fn p8_what_is_packed_where_it_cannot_be_is_refused() {
    let refused = |damage: fn(&mut GroupPartition)| refused_of(crowded(), damage);
    let move_to = |group: &mut GroupPartition, seq: u64, key: u64| {
        let waiting = group.packed.take(Seq::new(4)).expect("it is packed");
        let fact = MessageMeta { key_hash: KeyHash::new(key), ..waiting.fact };
        group.packed.insert(Waiting { seq: Seq::new(seq), fact, ..waiting });
    };
    assert_eq!(
        refused_of(crowded(), |group| move_to(group, 4, 9)),
        "packed before the first entry of its key",
        "it has none"
    );
    assert_eq!(refused_of(crowded(), |group| move_to(group, 2, 1)), "packed twice", "it has an entry");
    assert_eq!(refused_of(crowded(), |group| move_to(group, 11, 1)), "packed", "it was never offered");
    assert_eq!(refused_of(crowded(), |group| move_to(group, 4, 0)), "packed key");
    assert_eq!(refused(|group| group.order = Order::None), "ordered");
    let lost = |group: &mut GroupPartition| {
        // Keep it below the position. Above it, the message would be enqueued again.
        (group.position, group.again) = (Seq::new(11), 0);
        group.packed.take(Seq::new(7));
    };
    assert_eq!(refused(lost), "delivered", "P9");
    let acked = |group: &mut GroupPartition| {
        group.runs.remember(Seq::new(7), DeliveryId::new(40), Kind::Ack, NOW.cluster);
    };
    assert_eq!(refused(acked), "packed", "P6");
    let late = |group: &mut GroupPartition| {
        let waiting = group.packed.take(Seq::new(7)).expect("it is packed");
        group.packed.insert(Waiting { due: TopicTime::new(60), ..waiting });
    };
    assert_eq!(refused(late), "fell_due", "nothing has fallen due so late");
}

#[test]
fn p6_a_bound_of_retention_that_cannot_be_is_refused() {
    assert_eq!(refused(|group| group.kept_from = Seq::ZERO), "kept_from");
    assert_eq!(refused(|group| group.kept_from = Seq::new(11)), "kept_from");
    let passed = |group: &mut GroupPartition| (group.kept_from, group.due_start) = (Seq::new(9), Seq::new(9));
    assert_eq!(refused_of(trimmed(), passed), "state", "8 waits and would never leave");
    assert_eq!(refused_of(trimmed(), |group| group.sources = Default::default()), "state", "4 has no bytes any more");
    assert_eq!(refused_of(trimmed(), |group| group.due_start = Seq::new(5)), "kept_from");
}

#[test]
#[ignore = "slow"]
fn no_prefix_and_no_changed_byte_panics_and_what_is_accepted_is_consistent() {
    // Goal: decoding is safe without a checksum. Method: try every prefix, and set every byte to several values. Any
    // accepted state must pass `check`, round-trip through encoding and remain usable.
    let mut accepted = 0;
    for whole in
        [encoded(&group()), encoded(&repositioned()), encoded(&redriven()), encoded(&trimmed()), encoded(&crowded())]
    {
        accepted += damage_everywhere(&whole);
    }
    assert!(accepted > 200, "the loop hardly reaches states that differ: {accepted}");
}

/// Truncates and mutates the bytes at every offset. Returns how many variants were accepted.
fn damage_everywhere(whole: &Bytes) -> u32 {
    let mut accepted = 0;
    for length in 0..whole.len() {
        assert!(GroupPartition::decode(&mut whole.slice(..length)).is_err(), "{length} bytes");
    }
    for place in 0..whole.len() {
        for change in [1, 2, 3, 4, 8, 0x40, 0x80, 0xFF] {
            let mut bytes = BytesMut::from(&whole[..]);
            bytes[place] ^= change;
            let bytes = bytes.freeze();
            let mut rest = bytes.clone();
            let Ok(mut changed) = GroupPartition::decode(&mut rest) else { continue };
            accepted += 1;
            assert_eq!(encoded(&changed), bytes[..bytes.len() - rest.len()], "byte {place} changed by {change}");
            let last_seq = Seq::new(changed.reached().get() - 1);
            changed.check(last_seq);
            changed.go_on(&Keys, &mut 3, &mut Vec::new(), &mut Vec::new());
            changed.check(last_seq);
            changed.go_on(&Keys, &mut 100, &mut Vec::new(), &mut Vec::new());
            changed.check(last_seq);
            let late = Now { cluster: TopicTime::MAX, lease: LeaseTime::MAX, delay: TopicTime::MAX };
            changed.end_due(late, &mut 100, &RULES, &mut Vec::new());
            changed.check(last_seq);
        }
    }
    accepted
}

#[test]
fn version_1_has_these_bytes() {
    // Frozen: checkpoints store these bytes. A layout change needs a new version.
    let all =
        [encoded(&group()), encoded(&repositioned()), encoded(&redriven()), encoded(&trimmed()), encoded(&crowded())]
            .concat();
    let hex: String = all.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, include_str!("v1.hex").split_whitespace().collect::<String>());
    let mut bytes = Bytes::from(all);
    assert_eq!(GroupPartition::decode(&mut bytes), Ok(group()));
    assert_eq!(GroupPartition::decode(&mut bytes), Ok(repositioned()));
    assert_eq!(GroupPartition::decode(&mut bytes), Ok(redriven()));
    assert_eq!(GroupPartition::decode(&mut bytes), Ok(trimmed()));
    assert_eq!(GroupPartition::decode(&mut bytes), Ok(crowded()));
}
