//! Lease scheduling: proposes `Deliver` commands for members with credit and for parked pulls. A `Deliver` shares a batch with
//! the publishes that feed it and the settles that free its credit, so a message costs one fsync from producer to consumer.

use std::collections::BTreeMap;

use mortarmq_delivery::PathPartition;
use mortarmq_shard::command::{Deliver, STEPS_MAX};
use mortarmq_shard::state::PartitionState;
use mortarmq_shard::{Command, Grant, IndexRange, Path};
use mortarmq_types::{MemberId, Mutant, PathId};

use crate::cluster::leadership::LeaderState;
use crate::node::Node;

use crate::write::open_batch::WaiterKind;

/// A batch with this many `Deliver` commands serves no further path. It is also the limit for the receives, and for the
/// members, of one shared group.
const DELIVERS_MAX: usize = 256;
/// Extra index entries to include beyond the messages to lease, because some messages are skipped.
const RANGE_MARGIN: usize = 64;

/// One member, or one pull, that can be given messages.
struct Receiver {
    member: MemberId,
    grant: Grant,
    max_messages: u32,
    /// The approximate number of messages that it can take once the open batch is applied.
    capacity: u64,
    waiter: WaiterKind,
}

impl Node {
    /// Wakes the paths to which the open batch may give something to deliver.
    pub(crate) fn wake_batch_paths(&mut self) {
        let Some(LeaderState { proposer, dispatch, .. }) = &mut self.leading else { return };
        for topic in proposer.batch().published().keys() {
            if let Some(topic) = self.shard.state().topics.get(topic) {
                dispatch.woken.extend(topic.paths.values());
            }
        }
        dispatch.woken.extend(proposer.batch().settled().keys());
    }

    /// Adds a `Deliver` for every receiver of a path that may have something to deliver.
    pub(crate) fn add_delivers(&mut self) {
        self.wake_batch_paths();
        if self.fence().is_some() {
            return;
        }
        if self.is_segment_writer_behind() {
            // The ledger events of new leases would have to wait in memory too.
            return;
        }
        let dispatch = self.dispatch_mut();
        let mut paths = std::mem::take(&mut dispatch.woken);
        let mut paths = paths.split_off(&dispatch.first_path).into_iter().chain(paths).peekable();
        let mut total = 0;
        while let Some(id) = paths.next_if(|_| total < DELIVERS_MAX && !self.batch().is_full()) {
            self.keep_wakeup(id);
            let added = self.add_takes(id, DELIVERS_MAX) + self.add_path(id, DELIVERS_MAX);
            if added > 0 {
                self.note_delivers(id);
            }
            total += added;
        }
        // The remaining paths go first next time, so that busy ones cannot starve them.
        self.dispatch_mut().first_path = paths.peek().copied().unwrap_or_default();
        self.dispatch_mut().woken.extend(paths);
    }

    /// Adds at most `most` `Deliver` commands for one path, and returns how many. Leftover messages are scheduled
    /// later: every `Deliver` that makes progress wakes its path when it is applied.
    fn add_path(&mut self, id: PathId, most: usize) -> usize {
        self.dispatch_mut().pulls.mark_checked(id);
        let Some(path) = self.shard.state().paths.get(&id) else { return 0 };
        let published = if self.batch().published().contains_key(&path.topic) { self.batch().publishes() } else { 0 };
        if published > 0 && path.members.is_empty() {
            // Nobody can receive the messages, so there is no need to count them.
            return 0;
        }
        let waiting = self.leasable(id, path) + published;
        if waiting == 0 {
            // Receives are woken by the append itself.
            let is_early = self.leader_state().proposer.has_proposed() && !path.members.is_empty();
            if is_early && !Mutant::LookedEarlyForgotten.is_on() {
                self.dispatch_mut().checked_early.insert(id);
            }
            self.forget_caught_up(id);
            return 0;
        }
        let mut receivers = self.receivers(id);
        let owned = self.owned_partitions(id, path, published > 0);
        // Only its owner can make progress in a partition, so no owner may be left out.
        let most = owned.as_ref().map_or(most, |_| usize::MAX);
        receivers.retain(|receiver| owned.as_ref().is_none_or(|owned| owned.contains_key(&receiver.member)));
        if receivers.is_empty() {
            return 0;
        }
        for receiver in &receivers {
            if let WaiterKind::Pull { pull_id } = receiver.waiter {
                self.dispatch_mut().pulls.await_check(pull_id);
            }
        }
        let turn = self.consumers.next_turn(id);
        let first = usize::try_from(turn % receivers.len() as u64).expect("less than the number of receivers");
        receivers.rotate_left(first);
        receivers.truncate(most);
        let share = if owned.is_some() { u64::MAX } else { waiting.div_ceil(receivers.len() as u64) };
        let share = share.clamp(1, u64::from(STEPS_MAX));
        let mut planned = 0;
        let mut added = 0;
        for receiver in receivers {
            if added >= most {
                break;
            }
            if self.batch().is_full() {
                self.wake_path(id);
                break;
            }
            let max_messages = receiver.max_messages.min(u32::try_from(share).expect("clamped above"));
            let capacity = usize::try_from(receiver.capacity.min(u64::from(max_messages))).expect("at most STEPS_MAX");
            // The members of a shared group lease from the same partitions, so each needs the entries after the others' messages.
            let own = owned.as_ref().map(|owned| &owned[&receiver.member]);
            planned = if own.is_some() { capacity } else { planned + capacity };
            let is_own = |number| own.is_none_or(|own| own.binary_search(&number).is_ok());
            let ranges = self.ranges_among(id, turn, planned + RANGE_MARGIN, most - added, is_own);
            added += self.add_deliver(id, &receiver, max_messages, ranges);
        }
        added
    }

    /// In an exclusive group, the partitions that may have something to deliver, by owner.
    fn owned_partitions(&self, id: PathId, path: &Path, has_publishes: bool) -> Option<BTreeMap<MemberId, Vec<usize>>> {
        let assignment = path.assignment.as_ref()?;
        // The partition of a message is not known until its publish is applied.
        let may_all_gain = has_publishes || self.leader_state().proposer.has_proposed();
        let mut owned: BTreeMap<MemberId, Vec<usize>> = BTreeMap::new();
        for (number, (partition, found)) in path.partitions_of(&self.shard.state().topics[&path.topic]).enumerate() {
            if let Some(owner) = assignment.receiver(number)
                && (may_all_gain || self.leasable_in(id, path, partition, found) > 0)
            {
                owned.entry(owner).or_default().push(number);
            }
        }
        Some(owned)
    }

    fn add_deliver(&mut self, path: PathId, receiver: &Receiver, max_messages: u32, ranges: Vec<IndexRange>) -> usize {
        let mut grant = receiver.grant;
        if let WaiterKind::Pull { pull_id } = receiver.waiter
            && let Grant::Pull { pull_id: carried, .. } = &mut grant
            && let Some(leader) = &mut self.leading
            && let Some(number) = leader.dispatch.pulls.propose(pull_id, &mut self.consumers.last_pull_id)
        {
            *carried = number;
        }
        let command = |range| {
            let member = receiver.member;
            Command::Deliver(Deliver { path, member, grant, max_messages, range })
        };
        // A pull is a single grant, so it gets one command. A push window is re-evaluated by each command.
        let is_pull = matches!(receiver.grant, Grant::Pull { .. });
        let mut ranges = ranges.into_iter();
        let first = ranges.next();
        self.add_command(&command(first), receiver.waiter.clone());
        let mut added = 1;
        for range in ranges.filter(|_| !is_pull) {
            if self.batch().is_full() {
                self.wake_path(path);
                break;
            }
            self.add_command(&command(Some(range)), WaiterKind::Nobody);
            added += 1;
        }
        added
    }

    /// Whether a consumer with credit waits for stored messages, or for messages that an ack in the open batch unblocks. With
    /// many candidate paths this is assumed, not checked.
    pub(crate) fn has_waiting_consumer(&self) -> bool {
        let (attention, settled) = (&self.dispatch().woken, self.batch().settled());
        attention.len() + settled.len() > PATHS_CHECKED_MAX
            || attention.iter().chain(settled.keys()).any(|id| self.is_awaited(*id))
    }

    /// Whether a consumer waits for messages that the path already has, regardless of further publishes. Any parked
    /// pull counts, even if no message is available.
    fn is_awaited(&self, id: PathId) -> bool {
        let Some(path) = self.shard.state().paths.get(&id) else { return false };
        if path.members.len() > MEMBERS_CHECKED_MAX {
            return true;
        }
        !self.dispatch().pulls.of_path(id).is_empty() || (self.leasable(id, path) > 0 && !self.receivers(id).is_empty())
    }

    /// Estimates how many messages the path can lease once the open batch is applied, excluding that batch's publishes.
    pub(super) fn leasable(&self, id: PathId, path: &Path) -> u64 {
        let topic = &self.shard.state().topics[&path.topic];
        path.partitions_of(topic).map(|(partition, found)| self.leasable_in(id, path, partition, found)).sum()
    }

    /// As [`Self::leasable`], for one partition.
    pub(super) fn leasable_in(
        &self,
        id: PathId,
        path: &Path,
        partition: &PathPartition,
        found: &PartitionState,
    ) -> u64 {
        let (rules, has_settles) = (path.settings.rules(), self.batch().settled().contains_key(&id));
        let is_at_limit = rules.max_in_flight != 0 && partition.in_flight() >= u64::from(rules.max_in_flight);
        // A partition leases nothing until its move is complete, which wakes the path again.
        if (is_at_limit && !has_settles) || partition.is_moving() {
            return 0;
        }
        let mut waiting = partition.ready_messages();
        let may_offer = partition.may_offer(&rules);
        if partition.has_room(&rules) {
            let now = self.shard.state().now().delay;
            let due = found.schedule.places_after(partition.due_position()).take_while(|at| at.due <= now);
            waiting += due.take(STEPS_MAX as usize).count() as u64;
        }
        if may_offer {
            waiting += found.last_seq.next().above(partition.position());
        }
        if has_settles {
            // A settle may unblock later messages of its key, or free capacity under the limit.
            waiting += partition.passed_over().saturating_sub(blocked_count(partition)) + u64::from(!may_offer);
        }
        waiting
    }

    /// Lists parked pulls first, then members that have credit now or may have once the open batch is applied.
    fn receivers(&self, id: PathId) -> Vec<Receiver> {
        let path = &self.shard.state().paths[&id];
        let mut receivers = Vec::new();
        for pull_id in self.dispatch().pulls.of_path(id) {
            let Some(pull) = self.dispatch().pulls.get(pull_id) else { continue };
            if self.connections.is_congested(pull.connection) {
                continue;
            }
            let max_messages = (pull.max_messages - pull.sent_messages).min(STEPS_MAX);
            receivers.push(Receiver {
                member: pull.member,
                grant: Grant::Pull {
                    node_incarnation: self.config.node_incarnation,
                    pull_id,
                    max_bytes: pull.max_bytes.saturating_sub(pull.leased_bytes).max(u64::from(pull.max_bytes != 0)),
                },
                max_messages,
                capacity: u64::from(max_messages),
                waiter: WaiterKind::Pull { pull_id },
            });
        }
        let freed = self.batch().settled().get(&id).copied().unwrap_or(0);
        for (member, session) in self.dispatch().sessions.pushable(id) {
            let Some(held) = path.members.get(&member) else { continue };
            if session.connection.is_some_and(|(connection, _)| self.connections.is_congested(connection)) {
                continue;
            }
            if session.has_credit(held) || freed > 0 {
                let (window_messages, window_bytes) = (session.window_messages, session.window_bytes);
                receivers.push(Receiver {
                    member,
                    grant: Grant::Push { window_messages, window_bytes },
                    max_messages: window_messages.min(STEPS_MAX),
                    capacity: u64::from(window_messages.saturating_sub(held.held_messages)) + freed,
                    waiter: WaiterKind::Nobody,
                });
            }
        }
        receivers
    }
}

/// The number of messages that settling other messages cannot unblock.
fn blocked_count(partition: &PathPartition) -> u64 {
    partition.in_flight() + partition.scheduled() + partition.unreadable()
}

/// Before a batch lingers, a path with more members than this is assumed to have a waiting consumer, without checking.
const MEMBERS_CHECKED_MAX: usize = 64;

/// Before a batch lingers, at most this many paths are checked for waiting consumers.
const PATHS_CHECKED_MAX: usize = 16;
