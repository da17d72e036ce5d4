//! Model of `Deliver`: selects the next messages of a group. Due retries come first, lowest sequence first; then delayed messages
//! that are due, by due time; then messages never offered, from the position on. During a replay, the messages to be offered
//! again precede those waiting at higher sequences. `turns` has the exceptions.

mod turns;

use self::turns::Queue;
use super::capacity::entries_of;
use super::pulls::check_granted_at;
use super::{
    Fate, Group, Lease, LedgerRow, Message, Messages, Model, Obligation, Open, Seen, Stands, Verdict, allowed,
};
use mortarmq_delivery::{DropReason, Leased};
use mortarmq_shard::command::Deliver;
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_shard::{DeliverEffect, Effect, Grant, IndexRange, Outcome, Setting, Take};
use mortarmq_types::{Attempt, Cause, DeliveryId, GroupId, LeaseTime, MemberId, Partition, Seq};

/// The most messages that one command examines.
const STEPS_MAX: u64 = 1024;
const EXPIRED: LedgerKind = LedgerKind::Dropped(DropReason::Ttl);

/// The remaining lease budget of one command.
#[derive(Clone, Debug)]
struct Budget {
    messages: u64,
    bytes: u64,
    /// An oversized message is delivered by itself, when the window is empty.
    alone: bool,
    steps: u64,
    /// The smallest message that was next and did not fit.
    too_large: Option<u32>,
}

/// State shared by all partitions during one command.
#[derive(Clone, Debug)]
struct Call {
    id: GroupId,
    member: MemberId,
    pull: bool,
    /// The only partition to lease from, if any.
    pinned: Option<usize>,
    lease_ms: u64,
    /// The wall time if the leases are visibility timeouts, and otherwise 0.
    received_at: u32,
    /// Whether the batch is filled key by key.
    by_key: bool,
    now: u64,
    lease_now: u64,
    granted_at: u64,
    /// This command's delivery IDs are above this one.
    before: u64,
    last_delivery: u64,
    room: Budget,
    told: Vec<LedgerRow>,
    /// A delayed message fell due while something of its key was leased.
    due_behind_lease: u64,
    /// Whether the command delivers only one isolated message.
    lone: bool,
    /// Messages that were packed.
    packed: u64,
    /// Per partition, whether blocked messages may be passed over. None are when the shard is at capacity.
    passing: Vec<bool>,
    /// Messages that were not passed over for lack of space.
    stayed: u64,
    /// Whether a partition stopped at a message without an index entry.
    lacks_index: bool,
}

/// The limits of a group that a lease obeys.
#[derive(Clone, Copy)]
struct Limits {
    order: bool,
    passed: u64,
    in_flight: u64,
    acked_ahead: u64,
}

impl Limits {
    fn of(group: &Group) -> Self {
        Self {
            order: group.keeps_order(),
            passed: group.get(Setting::MaxPassedOver),
            in_flight: group.get(Setting::MaxInFlight),
            acked_ahead: group.get(Setting::MaxAckedAhead),
        }
    }
}

/// The kind of messages that one command may give a member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Share {
    Others,
    Alone,
    Nothing,
}

/// Why a partition has no more to give.
enum Stop {
    Again,
    Nothing,
    Full,
    Spent,
}

pub(super) type Hand = Vec<(usize, Vec<Leased>)>;

impl Model {
    pub(super) fn deliver(&mut self, deliver: &Deliver, seen: &Seen<'_>) -> Verdict {
        if let Grant::Take(take) = deliver.grant {
            return self.take(deliver, take, seen);
        }
        let member = self.groups.get(&deliver.group).filter(|group| group.members.contains_key(&deliver.member));
        let Some(group) = member.cloned() else {
            return seen.expect(&Outcome::Delivered { count: 0, too_large: None });
        };
        if self.pulled_again(deliver, &group, seen)? { Ok(()) } else { self.lease_next(deliver, &group, seen) }
    }

    /// Checks the new leases of a command.
    pub(super) fn lease_next(&mut self, deliver: &Deliver, group: &Group, seen: &Seen<'_>) -> Verdict {
        let &Outcome::Delivered { count, too_large } = seen.outcome else { return Err("expected a count".to_owned()) };
        let found = handed(seen, deliver, group, self)?;
        check_granted_at(seen, Some(self.commit_index))?;
        self.make_room(1);
        let expired = seen.effects.iter().map(|effect| match effect {
            Effect::Ledger(ledger) if ledger.event.kind == EXPIRED => ledger.event.count as usize,
            _ => 0,
        });
        let expired = expired.sum();
        let mut first = None;
        for passing in self.passing_choices(group.partitions.len()) {
            let result = self.deliver_so(deliver, group.clone(), passing, &found, (count, too_large, expired));
            match result {
                Ok(()) => return Ok(()),
                Err(text) => _ = first.get_or_insert(text),
            }
        }
        Err(first.unwrap_or_default())
    }

    /// Delivers with one choice of which partitions may pass messages over. A choice that the shard did not make changes nothing.
    fn deliver_so(
        &mut self,
        deliver: &Deliver,
        mut group: Group,
        passing: Vec<bool>,
        found: &Hand,
        (count, too_large, expired): (u32, Option<u32>, usize),
    ) -> Verdict {
        let mut call = Call { passing, ..self.call(deliver, &group) };
        let (share, reserved) = match deliver.grant {
            Grant::Take(_) if self.has_lone(&group, &call.passing, call.pinned) => (Share::Alone, group.reserved),
            Grant::Take(_) => (Share::Others, group.reserved),
            Grant::Push { .. } | Grant::Pull { .. } => self.share(&group, deliver.member, &call.passing),
        };
        group.reserved = reserved;
        let hand = match share {
            Share::Nothing => Hand::new(),
            Share::Others => self.hand_over(&mut group, &mut call, deliver)?,
            Share::Alone => {
                call.lone = true;
                call.room.messages = call.room.messages.min(1);
                self.hand_over(&mut group, &mut call, deliver)?
            }
        };
        if call.lone && !hand.is_empty() {
            group.reserved = None;
        }
        let counted: usize = hand.iter().map(|(_, leased)| leased.len()).sum();
        let refused = call.room.too_large.filter(|_| counted == 0);
        allowed!(hand == *found, "P4, P5, P7, P8: handed over {found:?}\n  expected {hand:?}");
        allowed!(self.stands_as_seen(deliver.group, &group), "rule 9: another place than the shard's");
        // Two choices can differ only in whether they reach an isolated message whose TTL has passed.
        let expected = call.told.iter().filter(|row| row.kind == EXPIRED).count();
        allowed!(expired == expected, "P4: {expired} messages expired, expected {expected}");
        allowed!((counted, refused) == (count as usize, too_large), "P4: expected {counted} and {refused:?}");
        if counted > 0 {
            self.note_pull(deliver);
        }
        self.count_deliveries(&mut group, counted);
        self.last_delivery = call.last_delivery;
        self.told.append(&mut call.told);
        for (times, what) in [
            (call.due_behind_lease, "delay due while its key is leased"),
            (call.packed, "packed"),
            (u64::from(call.room.steps == 0), "delivery that spends its steps"),
            (u64::from(self.has_priorities(group.topic) && call.lacks_index), "priority without index entries"),
            (u64::from(self.has_priorities(group.topic) && hand.len() > 1), "several priorities in one delivery"),
            (u64::from(self.has_priorities(group.topic) && call.lone), "isolated message with a priority"),
            (call.stayed, "not passed over at the bound"),
            (u64::from(call.lone && counted > 0), "delivered alone"),
            (
                u64::from(call.lone && counted > 0 && matches!(deliver.grant, Grant::Take(_))),
                "take of an isolated message",
            ),
            (u64::from(call.lone && counted > 0 && group.is_exclusive()), "isolated message in an exclusive group"),
            (u64::from(share == Share::Nothing), "nothing for who is to become empty, or holds what is alone"),
        ] {
            (0..times).for_each(|_| self.reach(what));
        }
        let before = self.groups.insert(deliver.group, group).expect("looked up above");
        self.forget_facts(deliver.group, &before);
        Ok(())
    }

    /// Queues due messages up to a due time and sequence, as a take would, but leases nothing.
    pub(super) fn offer_due(&mut self, id: GroupId, number: usize, until: (u64, u64)) {
        let grant = Grant::Take(Take::default());
        let take = Deliver { group: id, member: MemberId::ZERO, grant, max_messages: 0, range: None };
        let mut call = self.call(&take, &self.groups[&id]);

        let group = self.groups.get_mut(&id).expect("looked up above");
        let limits = Limits::of(group);
        let messages = &self.topics[&group.topic].partitions[number];
        let obligation = &mut group.partitions[number];
        InPartition { number, limits, messages, range: None, obligation }.fall_due(&mut call, until);
        self.told.append(&mut call.told);
    }

    fn call(&self, deliver: &Deliver, group: &Group) -> Call {
        let (held, held_bytes) = group.pushed_to(deliver.member, &self.topics[&group.topic]);
        let asked = u64::from(deliver.max_messages).min(STEPS_MAX).min(self.allowance(group));
        let (messages, bytes, alone) = match deliver.grant {
            Grant::Push { window_messages, window_bytes } => (
                asked.min(u64::from(window_messages).saturating_sub(held)),
                window_bytes.saturating_sub(held_bytes),
                held == 0,
            ),
            Grant::Pull { max_bytes: 0, .. } => (asked, u64::MAX, false),
            Grant::Pull { max_bytes, .. } => (asked, max_bytes, false),
            Grant::Take(take) => (asked, if take.max_bytes == 0 { u64::MAX } else { take.max_bytes }, true),
        };
        let take = if let Grant::Take(take) = deliver.grant { take } else { Take::default() };
        let own_lease_ms = Some(self.terms(deliver.group, deliver.member).lease_ms).filter(|ms| *ms != 0);
        let is_visibility = matches!(deliver.grant, Grant::Take(take) if take.style.is_visibility());
        Call {
            received_at: if is_visibility { self.wall.get() as u32 } else { 0 },
            by_key: is_visibility && group.keeps_order() && self.defaults().apply_version >= 3,
            id: deliver.group,
            member: deliver.member,
            pull: !matches!(deliver.grant, Grant::Push { .. }),
            pinned: take.partition.map(Partition::index),
            lease_ms: take.lease_ms.or(own_lease_ms).map_or(group.get(Setting::LeaseMs), u64::from),
            now: self.time,
            lease_now: self.lease_time(),
            granted_at: self.commit_index,
            before: self.last_delivery,
            last_delivery: self.last_delivery,
            room: Budget { messages, bytes, alone, steps: STEPS_MAX, too_large: None },
            told: Vec::new(),
            due_behind_lease: 0,
            lone: false,
            packed: 0,
            passing: vec![true; group.partitions.len()],
            stayed: 0,
            lacks_index: false,
        }
    }

    /// Visits the partitions round-robin, starting after the last one that delivered, or from the highest priority down.
    fn hand_over(&self, group: &mut Group, call: &mut Call, deliver: &Deliver) -> Verdict<Hand> {
        let partitions = group.partitions.len();
        let limits = Limits::of(group);
        let mut hand = Hand::new();
        let own_turn = group.owners.turns.get(&call.member).copied().unwrap_or(0);
        let (first, entries) = (if group.is_exclusive() { own_turn } else { group.turn }, entries_of(group));
        let due = self.due_of(group);
        let has_priorities = self.has_priorities(group.topic);
        let lowest = if call.lone && call.pinned.is_none() { self.next_priority(group) } else { 0 };
        for offset in 0..partitions - lowest {
            let number = if has_priorities { partitions - 1 - offset } else { (first + offset) % partitions };
            if call.room.is_spent() || (has_priorities && (call.lacks_index || call.room.too_large.is_some())) {
                break;
            }
            if call.pinned.is_some_and(|pinned| pinned != number) || !group.may_receive(call.member, number) {
                continue;
            }
            let (added, choice) = (entries_of(group).saturating_sub(entries), call.passing[number]);
            let passed = self.facts_passed(call.id, group);
            allowed!(self.may_pass(choice, (added, passed), due), "rule 9: whether messages may be passed over");
            let messages = &self.topics[&group.topic].partitions[number];
            let range = deliver.range.as_ref().filter(|range| range.partition.index() == number);
            let mut partition =
                InPartition { number, limits, messages, range, obligation: &mut group.partitions[number] };
            let leased = partition.lease(call);
            if !leased.is_empty() {
                group.turn = if call.pinned.is_some() { first } else { (number + 1) % partitions };
                group.owners.turns.insert(call.member, group.turn);
                hand.push((number, leased));
            }
        }
        Ok(hand)
    }

    /// Counts index entries that every group and link has now passed. They are dropped immediately.
    fn facts_passed(&self, id: GroupId, group: &Group) -> u64 {
        let others = |number: usize| {
            let others = self.groups.iter().filter(move |(other, it)| **other != id && it.topic == group.topic);
            let positions = others.map(move |(_, it)| it.partitions[number].position);
            positions.chain(self.cached_for_links(group.topic, number)).min().unwrap_or(u64::MAX)
        };
        let lowest = |number: usize| group.partitions[number].position.min(others(number));
        let all = self.topics[&group.topic].partitions.iter().enumerate();
        all.map(|(number, messages)| lowest(number).saturating_sub(messages.known_from)).sum()
    }

    /// Counts the due delayed messages of a group's topic, which may leave the schedule.
    fn due_of(&self, group: &Group) -> u64 {
        let messages = self.topics[&group.topic].partitions.iter().flat_map(|it| &it.list);
        messages.filter(|message| message.due != 0 && message.due <= self.time).count() as u64
    }

    /// Wire rule 6: the member's share, and the member that is now reserved to drain.
    fn share(&self, group: &Group, asking: MemberId, passing: &[bool]) -> (Share, Option<(MemberId, u64)>) {
        let of = |member: MemberId| if member == asking { Share::Nothing } else { Share::Others };
        let held = |member: MemberId| {
            let leases = group.partitions.iter().flat_map(|it| it.leases());
            leases.filter(|(_, lease)| lease.member == member).count()
        };
        // A member with an isolated message gets nothing else, and a group leases one isolated message at a time.
        let is_alone = |obligation: &Obligation, seq: u64| obligation.open(seq).is_some_and(|open| open.alone);
        let alone = group.partitions.iter().flat_map(|it| it.leases().filter(|(seq, _)| is_alone(it, *seq)));
        if let Some((_, lease)) = alone.into_iter().find(|(_, lease)| group.members.contains_key(&lease.member)) {
            return (of(lease.member), None);
        }
        // In an exclusive group, only the owner of its partition can receive an isolated message.
        let can_have = |member: &&MemberId| match group.is_exclusive() {
            true => (0..group.partitions.len())
                .any(|number| group.may_receive(**member, number) && self.has_lone(group, passing, Some(number))),
            false => self.has_lone(group, passing, None),
        };
        let candidates: Vec<&MemberId> = group.members.keys().filter(can_have).collect();
        let before = group.reserved.filter(|(member, _)| candidates.contains(&member));
        if !candidates.contains(&&asking) {
            return (Share::Others, before);
        }
        if held(asking) == 0 {
            return (Share::Alone, before);
        }
        let now = self.lease_time();
        let topic = &self.topics[&group.topic];
        let reserved = match before {
            None => {
                let least =
                    candidates.iter().copied().min_by_key(|member| (group.pushed_to(**member, topic).0, **member));
                (*least.expect("one asks"), now)
            }
            Some((member, _)) if member != asking && held(member) == 0 => (asking, now),
            Some((member, since)) if now < since + group.get(Setting::LeaseMs) => (member, since),
            Some((member, _)) => {
                let next = candidates.iter().copied().find(|other| **other > member).or(candidates.first().copied());
                (*next.expect("one asks"), now)
            }
        };
        (of(reserved.0), Some(reserved))
    }

    /// Whether an isolated message could be leased now, from the pinned partition if there is one.
    fn has_lone(&self, group: &Group, passing: &[bool], pinned: Option<usize>) -> bool {
        let limits = Limits::of(group);
        // Before any partition had its turn.
        let first = if self.has_priorities(group.topic) { passing.len() - 1 } else { group.turn };
        let may_pass = passing[pinned.unwrap_or(first) % passing.len()];
        let all = group.partitions.iter().zip(&self.topics[&group.topic].partitions).enumerate();
        let lowest = self.next_priority(group);
        all.filter(|(number, _)| pinned.map_or(*number >= lowest, |pinned| pinned == *number)).any(
            |(_, (obligation, messages))| {
                let is_full = limits.in_flight != 0 && obligation.leases().count() as u64 >= limits.in_flight;
                !is_full && Queue::new(obligation, messages, limits, may_pass, u64::MAX).next_isolated().is_some()
            },
        )
    }

    /// The highest priority that has a ready, due or unexamined message within its limits, or 0.
    fn next_priority(&self, group: &Group) -> usize {
        let limits = Limits::of(group);
        let topic = &self.topics[&group.topic];
        let has_work = |number: &usize| {
            let obligation = &group.partitions[*number];
            let messages = &topic.partitions[*number];
            if limits.in_flight != 0 && obligation.leases().count() as u64 >= limits.in_flight {
                return false;
            }

            let queue = Queue::new(obligation, messages, limits, true, u64::MAX);
            let mut skipped = obligation.unsettled().filter(|(seq, open)| *seq < obligation.position && !open.offered);
            let has_due = skipped.any(|(seq, _)| messages.get(seq).due <= self.time);
            queue.first_in_place().or(queue.first_requeued()).is_some()
                || (obligation.position <= messages.last() && !is_full(obligation, limits))
                || (has_due && !is_full(obligation, Limits { acked_ahead: 0, ..limits }))
        };
        (1..=usize::from(topic.settings.max_priority())).rfind(has_work).unwrap_or(0)
    }

    /// Drops the index entries that are no longer needed in the partitions where the group has moved.
    fn forget_facts(&mut self, id: GroupId, before: &Group) {
        for (number, was) in before.partitions.iter().enumerate() {
            if self.groups[&id].partitions[number].position != was.position {
                self.forget_passed_facts(before.topic, number);
            }
        }
    }
}

impl Budget {
    fn is_spent(&self) -> bool {
        self.messages == 0 || self.steps == 0 || (self.bytes == 0 && !self.alone)
    }

    fn fits(&self, size: u32) -> bool {
        self.alone || u64::from(size) <= self.bytes
    }

    fn take(&mut self, size: u32) {
        self.messages -= 1;
        self.alone = false;
        // An oversized message uses up the whole window.
        self.bytes = self.bytes.saturating_sub(u64::from(size));
    }
}

struct InPartition<'a> {
    number: usize,
    limits: Limits,
    messages: &'a Messages,
    range: Option<&'a IndexRange>,
    obligation: &'a mut Obligation,
}

impl InPartition<'_> {
    fn lease(&mut self, call: &mut Call) -> Vec<Leased> {
        let mut leased = Vec::new();
        let Some(left_behind) = self.fall_due(call, (u64::MAX, 0)) else { return leased };
        let first_position = self.obligation.position;
        self.look_ahead(call, left_behind);
        let oversized = call.room.clone();
        while call.room.messages > 0 && call.room.steps > 0 {
            call.lacks_index = false;
            let in_flight = self.obligation.leases().count() as u64;
            if self.limits.in_flight != 0 && in_flight >= self.limits.in_flight {
                break;
            }
            let position = self.obligation.position;
            let queue = self.queue(call);
            let preferred = self.same_key(call, &leased).or_else(|| queue.due_retry());
            // During a replay, replayed messages precede waiting messages above them and any queued after those.
            let next = match preferred.or(queue.first_in_place()) {
                _ if call.lone => queue.next_isolated(),
                Some(seq) if seq < position => Some(seq),
                Some(_) | None => match self.next_new(call, left_behind, queue.first_requeued().is_some()) {
                    Ok(seq) => Some(seq),
                    Err(Stop::Full) => {
                        let queue = self.queue(call);
                        queue.first_in_place().or(queue.first_requeued())
                    }
                    Err(Stop::Nothing) if self.obligation.position == first_position => {
                        queue.first_requeued().filter(|seq| *seq < position)
                    }
                    Err(Stop::Again) => continue,
                    Err(Stop::Nothing | Stop::Spent) => None,
                },
            };
            let Some(seq) = next else { break };
            let message = self.messages.get(seq);
            let is_redriven = self.obligation.open(seq).is_some_and(|open| open.source.is_some());
            if !is_redriven && message.has_expired(call.now) {
                self.expire(seq, call);
            } else if call.room.fits(message.size) {
                leased.push(self.grant(seq, message, call));
                // An oversized message is delivered by itself.
                if oversized.alone && leased.len() == 1 && u64::from(message.size) > oversized.bytes {
                    break;
                }
            } else {
                let least = call.room.too_large.map_or(message.size, |other| other.min(message.size));
                call.room.too_large = Some(least);
                break;
            }
            call.room.steps -= 1;
        }
        leased
    }

    /// Queues skipped delayed messages that are now due, as space allows. Reports whether any did not fit.
    fn fall_due(&mut self, call: &mut Call, until: (u64, u64)) -> Option<bool> {
        let position = self.obligation.position;
        let skipped = self.obligation.unsettled().filter(|(seq, open)| *seq < position && !open.offered);
        let mut due: Vec<(u64, u64)> = skipped.map(|(seq, _)| (self.messages.get(seq).due, seq)).collect();
        due.retain(|(due, seq)| *due <= call.now && (*due, *seq) <= until);
        due.sort_unstable();
        for (due, seq) in due {
            if call.room.steps == 0 {
                return None;
            }
            let message = self.messages.get(seq);
            if message.has_expired(call.now) {
                self.expire(seq, call);
            } else if self.passed_over() >= self.limits.passed {
                return Some(true);
            } else {
                let is_key_leased = |(other, _): (u64, Lease)| self.messages.get(other).key == message.key;
                if message.key.is_some() && self.obligation.leases().any(is_key_leased) {
                    call.due_behind_lease += 1;
                }
                let open = self.open_mut(seq);
                open.offered = true;
                open.due = due;
                self.pack(seq, call);
            }
            call.room.steps -= 1;
        }
        Some(false)
    }

    /// The next deliverable message not yet offered. Blocked messages before it are passed over, with `one_step` only one.
    fn next_new(&mut self, call: &mut Call, left_behind: bool, one_step: bool) -> Result<u64, Stop> {
        let first = self.obligation.position;
        loop {
            let seq = self.obligation.position;
            if one_step && seq > first {
                return Err(Stop::Again);
            }
            if seq > self.messages.last() {
                return Err(Stop::Nothing);
            }
            if call.room.steps == 0 {
                return Err(Stop::Spent);
            }
            let message = self.messages.get(seq);
            let is_to_offer = self.obligation.open(seq).is_some_and(|open| !open.offered);
            if is_to_offer && (left_behind || is_full(self.obligation, self.limits)) {
                return Err(Stop::Full);
            }
            if !is_to_offer || (message.due > call.now && !self.obligation.pairs[&seq].is_withdrawn) {
                self.obligation.advance(seq + 1);
                call.room.steps -= 1;
                if self.obligation.open(seq).is_some_and(|open| open.offered) {
                    // The message is now below the position, and may be the next to deliver.
                    return Err(Stop::Again);
                }
                continue;
            }
            if !self.is_known(seq) {
                call.lacks_index = true;
                return Err(Stop::Nothing);
            }
            let is_replay = seq < self.obligation.offered_to;
            if message.has_expired(call.now) {
                self.obligation.advance(seq + 1);
                return Ok(seq);
            }
            let open = self.open_mut(seq);
            if let Some(due) = open.delayed_until(message, call.now) {
                open.offered = true;
                open.cause = if is_replay { Cause::Replayed } else { Cause::First };
                open.job.is_outside |= open.job.ages_from.is_none();
                open.defer(due);
                self.obligation.advance(seq + 1);
                call.room.steps -= 1;
                return Err(Stop::Again);
            }
            let is_blocked = self.is_blocked(seq, call);
            if !is_blocked && !call.room.fits(message.size) {
                return Ok(seq);
            }
            if is_blocked && !call.passing[self.number] {
                call.stayed += 1;
                return Err(Stop::Full);
            }
            let open = self.open_mut(seq);
            open.offered = true;
            if is_replay {
                open.cause = Cause::Replayed;
            }
            self.obligation.advance(seq + 1);
            if !is_blocked {
                return Ok(seq);
            }
            self.pack(seq, call);
            call.room.steps -= 1;
        }
    }

    /// As [`is_blocked`].
    fn is_blocked(&self, seq: u64, call: &Call) -> bool {
        is_blocked(self.obligation, self.messages, self.limits.order, seq, call.before)
    }

    /// A key's earliest messages get entries: 1/64 of `max_passed_over`, clamped to 1 to 1,024. Later undelivered ones are
    /// packed. A message inserted before the end displaces the last entry, unless that one is deliverable.
    fn pack(&mut self, seq: u64, call: &mut Call) {
        let key = self.messages.get(seq).key;
        if !self.limits.order || !key.is_some() {
            return;
        }
        let most = (self.limits.passed / 64).clamp(1, 1024);
        let offered = self.obligation.unsettled().filter(|(_, open)| open.is_queued());
        let of_key = offered.filter(|(other, _)| self.messages.get(*other).key == key);
        let (packed, entries): (Vec<_>, Vec<_>) = of_key.partition(|(_, open)| open.packed);
        let is_crowded = entries.len() as u64 > most;
        let last = entries.last().expect("the one that was passed over").0;
        let is_behind = packed.first().is_some_and(|(first, _)| *first < seq);
        let one = match is_behind {
            true => seq,
            false if is_crowded => last,
            false => return,
        };
        let open = self.obligation.open(one).expect("it is unsettled");
        let is_untouched = open.stands == Stands::Waiting && open.previous == 0 && !open.job.is_exempt;
        if is_untouched && self.is_blocked(one, call) {
            self.open_mut(one).packed = true;
            call.packed += 1;
        }
    }

    /// Whether a message's index entry is available, among the partition's newest or in the command.
    fn is_known(&self, seq: u64) -> bool {
        let brought = self.range.is_some_and(|range| {
            let first = range.first.get();
            (first..first + range.facts.len() as u64).contains(&seq)
        });
        seq >= self.messages.known_from || brought
    }

    fn passed_over(&self) -> u64 {
        self.obligation.limited_entries()
    }

    fn open_mut(&mut self, seq: u64) -> &mut Open {
        self.obligation.pairs.get_mut(&seq).and_then(|pair| pair.open.as_mut()).expect("it is unsettled")
    }

    fn expire(&mut self, seq: u64, call: &mut Call) {
        let previous = self.obligation.open(seq).map_or(0, |open| open.previous);
        self.obligation.end(seq, Fate::Dropped(DropReason::Ttl), self.limits.order, self.messages);
        call.told.push(LedgerRow { previous, ..LedgerRow::new(call.id, self.number, EXPIRED, seq, 0) });
    }

    fn grant(&mut self, seq: u64, message: Message, call: &mut Call) -> Leased {
        call.last_delivery += 1;
        let delivery = call.last_delivery;
        let deadline = call.lease_now + call.lease_ms;
        let lease = Lease {
            delivery,
            member: call.member,
            pull: call.pull,
            deadline,
            granted_at: call.granted_at,
            ordered: self.limits.order,
        };
        let pair = self.obligation.pairs.get_mut(&seq).expect("it is unsettled");
        let open = pair.open.as_mut().expect("it is unsettled");
        open.stands = Stands::Leased(lease);
        open.behind = 0;
        if open.first_received == 0 {
            open.first_received = call.received_at;
        }
        pair.deliveries.push((delivery, open.cause));
        call.room.take(message.size);
        let kind = LedgerKind::Leased(open.cause);
        let (attempt, previous, member) = (open.attempt, open.previous, call.member);
        call.told.push(LedgerRow {
            attempt,
            previous,
            member,
            ..LedgerRow::new(call.id, self.number, kind, seq, delivery)
        });
        Leased {
            seq: Seq::new(seq),
            delivery_id: DeliveryId::new(delivery),
            attempt: Attempt::new(attempt),
            cause: open.cause,
            previous: DeliveryId::new(previous),
            size_bytes: message.size,
            deadline: LeaseTime::new(deadline),
            source: open.source.map(Seq::new),
            first_received: open.first_received,
        }
    }
}

/// Whether a message must wait for its key (P8): for an earlier unsettled message, one leased by an earlier command, or a later
/// one in flight. This command's own leases (delivery IDs above `before`) precede it and do not block it.
fn is_blocked(obligation: &Obligation, messages: &Messages, in_order: bool, seq: u64, before: u64) -> bool {
    let key = messages.get(seq).key;
    if !in_order || !key.is_some() {
        return false;
    }
    let is_mine = |open: &Open| matches!(open.stands, Stands::Leased(lease) if lease.delivery > before);
    obligation.unsettled().filter(|(other, open)| open.is_queued() && messages.get(*other).key == key).any(
        |(other, open)| match open.stands {
            Stands::Leased(lease) if lease.ordered => !is_mine(open) || other > seq,
            Stands::Leased(_) | Stands::Waiting | Stands::Scheduled { .. } | Stands::Deferred | Stands::Held => {
                other < seq
            }
        },
    )
}

/// Whether no new message can be offered: too many are unsettled, or too many are settled past the oldest unsettled one. Delayed
/// messages that are not due block nothing: all count as unsettled and as coming after that one.
fn is_full(obligation: &Obligation, limits: Limits) -> bool {
    if obligation.limited_entries() >= limits.passed {
        return true;
    }
    let passed = || obligation.unsettled().filter(|(seq, _)| *seq < obligation.position);
    let is_active = |open: &Open| open.offered && !open.packed && open.stands != Stands::Deferred;
    let Some((oldest, _)) = passed().find(|(_, open)| is_active(open)).filter(|_| limits.acked_ahead != 0) else {
        return false;
    };
    let settled = (obligation.position - oldest).saturating_sub(passed().count() as u64);
    settled >= limits.acked_ahead
}

/// Returns the command's observed leases by partition, and checks the rest of its effect.
pub(super) fn handed(seen: &Seen<'_>, deliver: &Deliver, group: &Group, model: &Model) -> Verdict<Hand> {
    let mut hand = Hand::new();
    for effect in &seen.effects {
        let Effect::Deliver(found) = effect else { continue };
        let expected = DeliverEffect {
            topic: group.topic,
            group: deliver.group,
            member: deliver.member,
            grant: deliver.grant,
            partition: Partition::from_index(found.partition.index().min(group.partitions.len() - 1)),
            commit_index: model.commit_index.into(),
            granted_at: found.granted_at,
            leases: found.leases.clone(),
        };
        allowed!(*found == expected, "sent {found:?}");
        hand.push((found.partition.index(), found.leases.clone()));
    }
    Ok(hand)
}
