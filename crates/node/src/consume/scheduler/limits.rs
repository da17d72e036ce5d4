//! Scheduling for a group that is paused, or has a `rate_limit` or `max_leases`.
//!
//! `apply` enforces the limits. The leader predicts them, so that a blocked group costs no command, and so that consumers take
//! turns at a small allowance.

use std::collections::BTreeMap;

use mortarmq_shard::Setting;
use mortarmq_shard::{DeliverEffect, Grant, Group};
use mortarmq_types::{ClusterTime, GroupId, MemberId, MonotonicTime, Partition};

use super::receivers::Receiver;
use super::{DELIVERS_MAX, Round, wanted_receivers};
use crate::base::Base;
use crate::consume::Consumers;
use crate::consume::scheduler::receivers::supplied_owners;
use crate::consume::scheduler::supply::supplies;
use crate::engine::Engine;

impl Consumers {
    /// Adds the commands of a limited group that has messages and consumers, and returns how many.
    pub(super) fn add_limited_round(&mut self, engine: &mut Engine, id: GroupId, min_receivers: usize) -> usize {
        // The allowance is unknown while earlier commands may still use it.
        if self.defer_round(id) {
            return 0;
        }

        let allowance = allowance(engine, id);
        if allowance == 0 {
            // A resume, a changed limit and the end of a lease all wake the group when they are applied.
            self.set_rate_timer(&engine.base, id, engine.base.time());
            self.dispatch_mut().pulls.mark_checked(id);
            return 0;
        }

        let turn = self.rotation(id).turn;
        let published = engine.writes.batch().published_to(engine.base.state().groups[&id].topic);
        let round = Round { group: id, turn, supplies: supplies(engine, id).collect(), published, allowance };

        // Receives and members take turns at going first. The others get whatever is left.
        let members_first = self.rotation(id).members_first;
        let mut added = if members_first { 0 } else { self.add_limited_takes(engine, &round) };
        let (to_members, widen_to) = self.add_limited_members(engine, &round, min_receivers);
        added += to_members;
        if members_first {
            added += self.add_limited_takes(engine, &round);
        }

        if added > 0 {
            let rotation = self.rotation(id);
            rotation.turn = turn.wrapping_add(1);
            rotation.is_unserved = true;
            self.note_delivers(&engine.base, id, widen_to);
        }
        added
    }

    /// Splits the allowance among the next members in turn. Returns the number of commands, and the number of members to try if
    /// those lease nothing.
    fn add_limited_members(
        &mut self,
        engine: &mut Engine,
        round: &Round,
        min_receivers: usize,
    ) -> (usize, Option<usize>) {
        let id = round.group;
        let group = &engine.base.state().groups[&id];
        let owners =
            group.assignment.as_ref().map(|assignment| supplied_owners(engine, group, assignment, &round.supplies));

        let supplied = if owners.is_some() { usize::MAX } else { wanted_receivers(&engine.base, round, min_receivers) };
        let wanted = usize::try_from(round.allowance).unwrap_or(usize::MAX).max(min_receivers).min(supplied);
        let mut receivers = self.receivers_in_turn(engine, id, owners.as_ref(), wanted.saturating_add(1));
        let may_widen = receivers.len() > wanted && (owners.is_some() || wanted < DELIVERS_MAX);
        receivers.truncate(wanted);

        let widen_to = (may_widen && !round.supplies.is_empty()).then(|| 2 * wanted);
        if widen_to.is_none() {
            self.dispatch_mut().pulls.mark_checked(id);
        }

        // Rounding up would always shortchange the same member. The next round hands out the remainder.
        let share = (round.allowance / receivers.len().max(1) as u64).max(1);
        for receiver in &mut receivers {
            receiver.max_messages = receiver.max_messages.min(u32::try_from(share).unwrap_or(u32::MAX));
        }

        let added = match owners {
            Some(owners) => self.serve_owners(engine, round, &receivers, &owners),
            None => self.add_shared(engine, round, &receivers),
        };
        (added, widen_to)
    }

    /// The next `count` receivers, without moving the turn. In an exclusive group, only `owners` count.
    fn receivers_in_turn(
        &mut self,
        engine: &Engine,
        id: GroupId,
        owners: Option<&BTreeMap<MemberId, Vec<Partition>>>,
        count: usize,
    ) -> Vec<Receiver> {
        let first = self.rotation(id).first_member;
        let sessions = self.dispatch().sessions.rotated(id, first);
        let supplied = sessions.filter(|(member, _)| owners.is_none_or(|owners| owners.contains_key(member)));
        if engine.base.state().groups[&id].settings.get(Setting::MaxLeases) == 0 {
            return self.receivers(engine, id, supplied).take(count).collect();
        }

        // A slow consumer that prefetches would otherwise come to hold every lease.
        let mut receivers: Vec<_> = self.receivers(engine, id, supplied).take(count.max(DELIVERS_MAX)).collect();
        receivers.sort_by_key(|receiver| receiver.held);
        receivers.truncate(count);
        receivers
    }

    /// Moves the turn past a consumer that got messages. In a limited group, a command that leases nothing costs no turn.
    pub(in crate::consume) fn note_served(&mut self, base: &Base, deliver: &DeliverEffect) {
        if !base.state().groups.get(&deliver.group).is_some_and(Group::is_limited) {
            return;
        }

        let is_receive = matches!(deliver.grant, Grant::Take(_));
        let rotation = self.rotation(deliver.group);
        if std::mem::take(&mut rotation.is_unserved) {
            rotation.members_first = is_receive;
        }
        if !is_receive {
            rotation.first_member = MemberId::new(deliver.member.get().wrapping_add(1));
        }
    }

    /// Has a group woken when its rate and a pause with a duration allow the next delivery, if they allow none at `time`.
    pub(in crate::consume) fn set_rate_timer(&mut self, base: &Base, id: GroupId, time: ClusterTime) {
        let state = base.state();
        let until = state.groups.get(&id).and_then(|group| {
            let topic = &state.topics[&group.topic];
            let now = state.now_at(topic, time);
            topic.clock.timer(group.rate_limited_until(now).max(group.resumes_at(now)))
        });
        self.dispatch_mut().rate_timers.set(id, until);
    }

    /// When the first group that waits for its rate is woken.
    pub(crate) fn next_rate_timer(&self, base: &Base) -> Option<MonotonicTime> {
        Some(base.clock.monotonic(self.dispatch.as_ref()?.rate_timers.earliest()?))
    }

    /// Wakes the groups whose rate allows a delivery again.
    pub(crate) fn expire_rate_timers(&mut self, base: &Base) {
        let time = base.time();
        let Some(dispatch) = &mut self.dispatch else { return };
        while let Some(id) = dispatch.rate_timers.due(time) {
            dispatch.rate_timers.set(id, None);
            dispatch.woken.insert(id);
        }
    }
}

/// The number of messages that a group's limits are expected to allow once the open batch is applied.
pub(in crate::consume) fn allowance(engine: &Engine, id: GroupId) -> u64 {
    let freed = engine.writes.batch().settled().get(&id).map_or(0, |settles| settles.by_partition.values().sum());
    engine.base.state().groups.get(&id).map_or(0, |group| group.allowance(engine.base.topic_now(group.topic), freed))
}
