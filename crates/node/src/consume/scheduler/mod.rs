//! Lease scheduling: proposes `Deliver` commands for members with credit and for parked pulls. A `Deliver` shares a batch with
//! the publishes that feed it and the settles that free its credit, so a message costs one fsync from producer to consumer.
//!
//! A woken group gets one round of commands per batch. Their number follows its messages, not its consumers.

pub(super) mod in_flight;
pub(super) mod limits;
mod receivers;
pub(super) mod supply;
mod turns;

use std::collections::BTreeMap;

use mortarmq_delivery::Order;
use mortarmq_shard::command::{Deliver, STEPS_MAX};
use mortarmq_shard::state::Seniority;
use mortarmq_shard::{Command, Grant, IndexRange};
use mortarmq_types::{GroupId, MemberId, Partition};

use self::receivers::Receiver;
use self::supply::{PartitionSupply, Supply, lagging};
use crate::base::Base;
use crate::consume::Consumers;
use crate::consume::scheduler::limits::allowance;
use crate::consume::scheduler::receivers::{push_receiver, supplied_owners};
use crate::consume::scheduler::supply::{has_supply, supplies};
use crate::engine::Engine;
use crate::read::index_ranges::RangeRequest;
use crate::write::waiter::WaiterKind;

/// A batch with this many `Deliver` commands serves no further group. It is also the limit for the receives, and for the
/// members, of one shared group.
pub(super) const DELIVERS_MAX: usize = 256;
/// Extra index entries to include beyond the messages to lease, because some messages are skipped.
const RANGE_MARGIN: usize = 64;

/// The round-robin positions of one group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rotation {
    /// The number of rounds that have added commands. It rotates the lagging partitions.
    turn: u64,
    /// The next round starts at this member.
    first_member: MemberId,
    /// The consumer that had the last strict turn.
    last_served: Seniority,
    /// Whether the next round of a limited group serves its members before its receives.
    members_first: bool,
    /// Whether the last round of a limited group has leased nothing so far.
    is_unserved: bool,
    /// The number of rounds for which the group was woken.
    pub(super) wakes: u64,
    /// The number of the last choice among several topics that fell on this group.
    pub(super) chosen_at: u64,
}

/// The scheduling of one group in one batch.
pub(super) struct Round {
    pub(super) group: GroupId,
    pub(super) turn: u64,
    pub(super) supplies: Vec<PartitionSupply>,
    /// The open batch's publishes to the group's topic.
    pub(super) published: u64,
    /// The most messages that the limits of the whole group allow it to lease.
    pub(super) allowance: u64,
}

impl Round {
    pub(super) const fn range_request<'a>(
        &self,
        messages: usize,
        ranges_max: usize,
        lagging: &'a [Partition],
    ) -> RangeRequest<'a> {
        RangeRequest { group: self.group, turn: self.turn, messages, ranges_max, lagging }
    }
}

impl Consumers {
    /// Wakes the groups to which the open batch may give something to deliver.
    pub(crate) fn wake_batch_groups(&mut self, engine: &Engine) {
        let Some(dispatch) = &mut self.dispatch else { return };
        for topic in engine.writes.batch().published().keys() {
            if let Some(topic) = engine.base.state().topics.get(topic) {
                dispatch.woken.extend(topic.groups.values());
            }
        }
        dispatch.woken.extend(engine.writes.batch().settled().keys());
    }

    /// Adds a round of `Deliver` commands for every group that may have something to deliver.
    pub(crate) fn add_delivers(&mut self, engine: &mut Engine) {
        self.expire_rate_timers(&engine.base);
        self.wake_batch_groups(engine);
        if engine.base.fence().is_some() {
            return;
        }
        if engine.base.must_stop_leasing() {
            return;
        }
        let mut total = self.add_choices(engine).min(DELIVERS_MAX / 2);
        let dispatch = self.dispatch_mut();
        let mut groups = std::mem::take(&mut dispatch.woken);
        let mut groups = groups.split_off(&dispatch.first_group).into_iter().chain(groups).peekable();
        while let Some(id) = groups.next_if(|_| total < DELIVERS_MAX && !engine.writes.batch().is_full()) {
            self.keep_wakeup(id);
            self.rotations.entry(id).and_modify(|rotation| rotation.wakes += 1);
            total += self.add_round(engine, id);
        }
        // The remaining groups go first next time, so that busy ones cannot starve them.
        self.dispatch_mut().first_group = groups.peek().copied().unwrap_or_default();
        self.dispatch_mut().woken.extend(groups);
    }

    /// Adds the commands of one group, and returns how many. Leftover messages are scheduled later: every `Deliver` that makes
    /// progress wakes its group when it is applied.
    pub(super) fn add_round(&mut self, engine: &mut Engine, id: GroupId) -> usize {
        let min_receivers = self.dispatch_mut().widened.remove(&id).unwrap_or(0);
        let Some(group) = engine.base.state().groups.get(&id) else { return 0 };
        let is_exclusive = group.assignment.is_some();
        let has_members = !group.members.is_empty();
        let is_limited = group.is_limited();
        let published = engine.writes.batch().published_to(group.topic);

        if published == 0 && !has_supply(engine, id) {
            self.dispatch_mut().pulls.mark_checked(id);
            if !needs_backlog(&engine.base, id) {
                engine.reads.forget_group(id);
            }
            return 0;
        }
        if !has_members && !self.dispatch().takes.has_queued(id) {
            return 0;
        }
        if is_limited {
            return self.add_limited_round(engine, id, min_receivers);
        }

        let turn = self.rotation(id).turn;
        let round = Round { group: id, turn, supplies: supplies(engine, id).collect(), published, allowance: u64::MAX };
        let mut added = self.add_takes(engine, &round);
        let mut widen_to = None;
        if is_exclusive {
            added += self.add_exclusive(engine, &round);
        } else if has_members {
            let wanted = wanted_receivers(&engine.base, &round, min_receivers);
            let is_strict = min_receivers == 0 && self.takes_strict_turns(&engine.base, &round);
            let (receivers, has_more) = if is_strict {
                self.next_consumers(engine, id, wanted)
            } else {
                self.next_receivers(engine, id, wanted)
            };
            if has_more && wanted < DELIVERS_MAX && !round.supplies.is_empty() {
                widen_to = Some(2 * wanted);
            } else {
                self.dispatch_mut().pulls.mark_checked(id);
            }
            added += if is_strict {
                self.deal(engine, &round, receivers)
            } else {
                self.add_shared(engine, &round, &receivers)
            };
        }

        if added > 0 {
            self.rotation(id).turn = round.turn.wrapping_add(1);
            self.note_delivers(&engine.base, id, widen_to);
        }
        added
    }

    /// Takes the next receivers of a shared group in turn. Also returns whether it has more.
    fn next_receivers(&mut self, engine: &Engine, id: GroupId, wanted: usize) -> (Vec<Receiver>, bool) {
        let first = self.rotation(id).first_member;
        let mut receivers: Vec<_> =
            self.receivers(engine, id, self.dispatch().sessions.rotated(id, first)).take(wanted + 1).collect();
        let has_more = receivers.len() > wanted;
        receivers.truncate(wanted);

        // If every receiver gets a command, they take turns at being the first.
        let Some(served) = (if has_more { receivers.last() } else { receivers.first() }) else {
            return (receivers, false);
        };
        self.rotation(id).first_member = MemberId::new(served.member.get().wrapping_add(1));
        (receivers, has_more)
    }

    /// Splits the messages of a shared group evenly among these receivers. Returns the number of commands.
    fn add_shared(&mut self, engine: &mut Engine, round: &Round, receivers: &[Receiver]) -> usize {
        let messages = round.supplies.iter().sum::<Supply>().messages + round.published;
        let share = u32::try_from(messages.div_ceil(receivers.len().max(1) as u64)).unwrap_or(STEPS_MAX);
        let lagging = lagging(&round.supplies);
        self.await_checks(receivers);

        let mut planned = 0;
        let mut added = 0;
        for receiver in receivers {
            if added >= DELIVERS_MAX {
                break;
            }
            if engine.writes.batch().is_full() {
                self.wake_group(round.group);
                break;
            }

            // The members lease from the same partitions, so each needs the index entries after the others' messages.
            let max_messages = receiver.max_messages.min(share);
            planned += receiver.capacity.min(u64::from(max_messages));
            let ranges = ranges_for(engine, round, receiver, &lagging, planned, DELIVERS_MAX - added);
            added += self.add_deliver(engine, round.group, receiver, max_messages, ranges);
        }
        added
    }

    /// Serves each owner of a partition that has messages, as nobody else can lease them. Returns the number of commands.
    fn add_exclusive(&mut self, engine: &mut Engine, round: &Round) -> usize {
        let id = round.group;
        let group = &engine.base.state().groups[&id];
        let assignment = group.assignment.as_ref().expect("checked by the caller");
        let owners = supplied_owners(engine, group, assignment, &round.supplies);
        let sessions = owners.keys().filter_map(|member| Some((*member, self.dispatch().sessions.get((id, *member))?)));
        let mut receivers: Vec<_> = self.receivers(engine, id, sessions).collect();

        if let Some(first) = round.turn.checked_rem(receivers.len() as u64) {
            receivers.rotate_left(usize::try_from(first).expect("less than the number of receivers"));
        }
        self.dispatch_mut().pulls.mark_checked(id);
        self.serve_owners(engine, round, &receivers, &owners)
    }

    /// Adds the commands of these owners, given the lagging partitions of each. Returns the number of commands.
    fn serve_owners(
        &mut self,
        engine: &mut Engine,
        round: &Round,
        receivers: &[Receiver],
        owners: &BTreeMap<MemberId, Vec<Partition>>,
    ) -> usize {
        let id = round.group;
        self.await_checks(receivers);

        let mut added = 0;
        for receiver in receivers {
            if engine.writes.batch().is_full() {
                self.wake_group(id);
                break;
            }

            let planned = receiver.capacity.min(u64::from(receiver.max_messages));
            let ranges = ranges_for(engine, round, receiver, &owners[&receiver.member], planned, usize::MAX);
            added += self.add_deliver(engine, id, receiver, receiver.max_messages, ranges);
        }
        added
    }

    /// Keeps the pulls among these receivers from ending empty before they have had a `Deliver`.
    fn await_checks(&mut self, receivers: &[Receiver]) {
        for receiver in receivers {
            if let WaiterKind::Pull { pull_id } = receiver.waiter {
                self.dispatch_mut().pulls.set_checked(pull_id, false);
            }
        }
    }

    fn rotation(&mut self, id: GroupId) -> &mut Rotation {
        self.rotations.entry(id).or_default()
    }

    fn add_deliver(
        &mut self,
        engine: &mut Engine,
        group: GroupId,
        receiver: &Receiver,
        max_messages: u32,
        ranges: Vec<IndexRange>,
    ) -> usize {
        let mut grant = receiver.grant;
        if let WaiterKind::Pull { pull_id } = receiver.waiter
            && let Grant::Pull { pull_id: carried, .. } = &mut grant
            && let Some(dispatch) = &mut self.dispatch
            && let Some(number) = dispatch.pulls.propose(pull_id, &mut self.last_pull_id)
        {
            *carried = number;
        }
        let command = |range| {
            let member = receiver.member;
            Command::Deliver(Deliver { group, member, grant, max_messages, range })
        };
        let mut ranges = ranges.into_iter();
        let first = ranges.next();
        engine.writes.add_command(&command(first), receiver.waiter.clone());
        let mut added = 1;
        for range in ranges {
            if engine.writes.batch().is_full() {
                self.wake_group(group);
                break;
            }
            engine.writes.add_command(&command(Some(range)), WaiterKind::Nobody);
            added += 1;
        }
        added
    }

    /// The number of new messages that the consumers of a group will take at once. It is 0 if anything but credit could stop them.
    pub(crate) fn spare_credit(&self, engine: &Engine, id: GroupId) -> u64 {
        let group = &engine.base.state().groups[&id];
        let rules = group.settings.rules();
        let is_free = rules.order == Order::None && rules.max_in_flight == 0 && rules.max_acked_ahead == 0;
        let limits_keys = group.settings.limits_keys()
            || (rules.fair.is_some() && group.partitions.made().any(|(_, it)| it.has_paused_keys()));
        if !is_free
            || limits_keys
            || group.is_limited()
            || group.assignment.is_some()
            || engine.base.must_stop_leasing()
        {
            return 0;
        }

        let sessions = self.dispatch().sessions.pushable(id).take(MEMBERS_CHECKED_MAX);
        self.ready_receivers(engine, id, sessions).map(|receiver| receiver.capacity).sum()
    }

    /// Whether a consumer with credit waits for stored messages, or for messages that an ack in the open batch unblocks. With
    /// many candidate groups this is assumed, not checked.
    pub(crate) fn has_waiting_consumer(&self, engine: &Engine) -> bool {
        let (attention, settled) = (&self.dispatch().woken, engine.writes.batch().settled());
        attention.len() + settled.len() > GROUPS_CHECKED_MAX
            || attention.iter().chain(settled.keys()).any(|id| self.is_awaited(engine, *id))
    }

    /// Whether a consumer waits for messages that the group already has, regardless of further publishes. Any parked
    /// pull counts, even if no message is available.
    fn is_awaited(&self, engine: &Engine, id: GroupId) -> bool {
        let Some(group) = engine.base.state().groups.get(&id) else { return false };
        if self.dispatch().pulls.has_idle(id) {
            return true;
        }
        if group.members.is_empty() || !has_supply(engine, id) || (group.is_limited() && allowance(engine, id) == 0) {
            return false;
        }

        let freed = u64::from(engine.writes.batch().settled().contains_key(&id));
        let mut sessions = self.dispatch().sessions.pushable(id);
        group.members.len() > MEMBERS_CHECKED_MAX
            || sessions.any(|(member, session)| push_receiver(engine, group, member, session, freed).is_some())
    }
}

/// Whether evicting or looking ahead may need the index entries that were read for a group, even if it can lease nothing.
fn needs_backlog(base: &Base, id: GroupId) -> bool {
    let state = base.state();
    let group = &state.groups[&id];
    (state.is_evicted(group) || group.settings.takes_turns()) && in_flight::lagging_partitions(base, id) > 0
}

/// The number of receivers that a shared group has messages for.
fn wanted_receivers(base: &Base, round: &Round, min_receivers: usize) -> usize {
    let supply: Supply = round.supplies.iter().sum();
    let mut wanted = supply.consumers + round.published;
    // Only one member at a time holds an isolated message.
    if supply.isolated > 0 && base.state().groups[&round.group].alone_with().is_none() {
        wanted += 1;
    }

    usize::try_from(wanted).unwrap_or(usize::MAX).max(min_receivers).min(DELIVERS_MAX)
}

/// The index ranges of a receiver's commands, for `planned` messages.
fn ranges_for(
    engine: &mut Engine,
    round: &Round,
    receiver: &Receiver,
    lagging: &[Partition],
    planned: u64,
    commands_max: usize,
) -> Vec<IndexRange> {
    let commands_max = commands_max.min(usize::try_from(round.allowance).unwrap_or(usize::MAX));
    // A pull is a single grant, so it gets one command. A push window is re-evaluated by each command.
    let ranges_max = if matches!(receiver.grant, Grant::Pull { .. }) { 1 } else { commands_max };
    let messages = usize::try_from(planned).expect("at most STEPS_MAX for each receiver") + RANGE_MARGIN;
    engine.reads.ranges_among(&mut engine.base, round.range_request(messages, ranges_max, lagging))
}

/// Before a batch lingers, a group with more members than this is assumed to have one with credit, without checking.
const MEMBERS_CHECKED_MAX: usize = 64;

/// Before a batch lingers, at most this many groups are checked for waiting consumers.
const GROUPS_CHECKED_MAX: usize = 16;
