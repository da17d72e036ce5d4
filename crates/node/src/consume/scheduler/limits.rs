//! Scheduling for a group that is paused, or has a `rate_limit` or `max_leases`.
//!
//! `apply` enforces the limits. The leader predicts them, so that a blocked group costs no command, and so that consumers take
//! turns at a small allowance.

use std::collections::BTreeMap;

use mortarmq_delivery::Now;
use mortarmq_shard::{DeliverEffect, Grant, Path};
use mortarmq_types::{MemberId, MonotonicTime, Partition, PathId};

use super::receivers::Receiver;
use super::{DELIVERS_MAX, Round};
use crate::node::Node;

impl Node {
    /// Adds the commands of a limited group that has messages and consumers, and returns how many.
    pub(super) fn add_limited_round(&mut self, id: PathId, min_receivers: usize) -> usize {
        // The allowance is unknown while earlier commands may still use it.
        if self.defer_round(id) {
            return 0;
        }

        let allowance = self.allowance(id);
        if allowance == 0 {
            // A resume, a changed limit and the end of a lease all wake the group when they are applied.
            self.set_rate_timer(id, self.state_time());
            self.dispatch_mut().pulls.mark_checked(id);
            return 0;
        }

        let turn = self.rotation(id).turn;
        let published = self.batch().published_to(self.shard.state().paths[&id].topic);
        let round = Round { path: id, turn, supplies: self.supplies(id).collect(), published, allowance };

        // Receives and members take turns at going first. The others get whatever is left.
        let members_first = self.rotation(id).members_first;
        let mut added = if members_first { 0 } else { self.add_limited_takes(&round) };
        let (to_members, widen_to) = self.add_limited_members(&round, min_receivers);
        added += to_members;
        if members_first {
            added += self.add_limited_takes(&round);
        }

        if added > 0 {
            let rotation = self.rotation(id);
            rotation.turn = turn.wrapping_add(1);
            rotation.is_unserved = true;
            self.note_delivers(id, widen_to);
        }
        added
    }

    /// Splits the allowance among the next members in turn. Returns the number of commands, and the number of members to try if
    /// those lease nothing.
    fn add_limited_members(&mut self, round: &Round, min_receivers: usize) -> (usize, Option<usize>) {
        let id = round.path;
        let path = &self.shard.state().paths[&id];
        let owners = path.assignment.as_ref().map(|assignment| self.supplied_owners(path, assignment, &round.supplies));

        let supplied = if owners.is_some() { usize::MAX } else { self.wanted_receivers(round, min_receivers) };
        let wanted = usize::try_from(round.allowance).unwrap_or(usize::MAX).max(min_receivers).min(supplied);
        let mut receivers = self.receivers_in_turn(id, owners.as_ref(), wanted.saturating_add(1));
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
            Some(owners) => self.serve_owners(round, &receivers, &owners),
            None => self.add_shared(round, &receivers),
        };
        (added, widen_to)
    }

    /// The next `count` receivers, without moving the turn. In an exclusive group, only `owners` count.
    fn receivers_in_turn(
        &mut self,
        id: PathId,
        owners: Option<&BTreeMap<MemberId, Vec<Partition>>>,
        count: usize,
    ) -> Vec<Receiver> {
        let first = self.rotation(id).first_member;
        let sessions = self.dispatch().sessions.rotated(id, first);
        let supplied = sessions.filter(|(member, _)| owners.is_none_or(|owners| owners.contains_key(member)));
        self.receivers(id, supplied).take(count).collect()
    }

    /// Moves the turn past a consumer that got messages. In a limited group, a command that leases nothing costs no turn.
    pub(in crate::consume) fn note_served(&mut self, deliver: &DeliverEffect) {
        if !self.shard.state().paths.get(&deliver.path).is_some_and(Path::is_limited) {
            return;
        }

        let is_receive = matches!(deliver.grant, Grant::Take(_));
        let rotation = self.rotation(deliver.path);
        if std::mem::take(&mut rotation.is_unserved) {
            rotation.members_first = is_receive;
        }
        if !is_receive {
            rotation.first_member = MemberId::new(deliver.member.get().wrapping_add(1));
        }
    }

    /// The number of messages that a group's limits are expected to allow once the open batch is applied.
    pub(in crate::consume) fn allowance(&self, id: PathId) -> u64 {
        let freed = self.batch().settled().get(&id).map_or(0, |settles| settles.by_partition.values().sum());
        self.shard.state().paths.get(&id).map_or(0, |path| path.allowance(self.state_time(), freed))
    }

    /// The state's clocks as a batch without downtime would set them now. The state's own stand still between batches.
    #[must_use]
    pub fn state_time(&self) -> Now {
        let Now { cluster, lease, delay } = self.shard.state().now();
        let elapsed_ms = self.time().since_ms(cluster);
        Now {
            cluster: cluster.after_ms(elapsed_ms),
            lease: lease.after_ms(elapsed_ms),
            delay: delay.after_ms(elapsed_ms),
        }
    }

    /// Has a group woken when its rate allows the next delivery, if it allows none at `now`.
    pub(in crate::consume) fn set_rate_timer(&mut self, id: PathId, now: Now) {
        let until = self.shard.state().paths.get(&id).and_then(|path| path.rate_limited_until(now));
        self.dispatch_mut().rate_timers.set(id, until);
    }

    /// When the first group that waits for its rate is woken.
    pub(crate) fn next_rate_timer(&self) -> Option<MonotonicTime> {
        Some(self.clock.monotonic(self.leading.as_ref()?.dispatch.rate_timers.earliest()?))
    }

    /// Wakes the groups whose rate allows a delivery again.
    pub(crate) fn expire_rate_timers(&mut self) {
        let time = self.time();
        let Some(leader) = &mut self.leading else { return };
        while let Some(id) = leader.dispatch.rate_timers.due(time) {
            leader.dispatch.rate_timers.set(id, None);
            leader.dispatch.woken.insert(id);
        }
    }
}
