//! Tracks the groups that have `Deliver` commands in flight, so that no wake-up is lost meanwhile.
//!
//! A `Deliver` that makes progress wakes its group. One that makes none must not, or a blocked group would fill the log. It
//! is followed by another check only if something has changed since it was proposed, or if other members were left out:
//! they may be able to take a message that the chosen ones could not, such as a large or an isolated one.

use mortarmq_types::{GroupId, Mutant};

use crate::base::Base;
use crate::consume::Consumers;
use crate::engine::Engine;

/// The unapplied `Deliver` commands of one group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InFlight {
    /// The log index of the last batch that has one.
    log_index: u64,
    /// The fewest partitions that needed index entries in a command when one was proposed. If more do afterward, the state
    /// has evicted or declined entries that the commands relied on.
    lagging: usize,
    /// Whether the group was woken while it, or one of its pulls or receives, could not get another command.
    is_woken: bool,
    /// The number of receivers to try next if the commands make no progress.
    widen_to: Option<usize>,
}

impl Consumers {
    /// Records that the open batch, which is about to be proposed, has `Deliver` commands for a group.
    pub(super) fn note_delivers(&mut self, base: &Base, group: GroupId, widen_to: Option<usize>) {
        let log_index = base.replica.last_log_index() + 1;
        let lagging = lagging_partitions(base, group);

        let new = InFlight { log_index, lagging, is_woken: false, widen_to };
        let found = self.dispatch_mut().in_flight.entry(group).or_insert(new);
        found.log_index = log_index;
        found.lagging = found.lagging.min(lagging);
        found.widen_to = found.widen_to.max(widen_to);
    }

    /// Keeps a wake-up for the pulls and receives that have a command in flight. It is repeated only once none has, because
    /// two of them would otherwise wake each other forever.
    pub(super) fn keep_wakeup(&mut self, group: GroupId) {
        let dispatch = self.dispatch_mut();
        let Some(found) = dispatch.in_flight.get_mut(&group) else { return };
        found.is_woken |= dispatch.takes.has_reserved(group)
            || (dispatch.pulls.has_proposed(group) && !Mutant::PullWakeupLost.is_on());
    }

    /// Postpones a group's round until its commands in flight are applied. Returns whether it has any.
    pub(super) fn defer_round(&mut self, group: GroupId) -> bool {
        let Some(found) = self.dispatch_mut().in_flight.get_mut(&group) else { return false };
        found.is_woken = true;
        true
    }

    /// The log is applied up to `log_index`. Wakes the groups whose commands were based on outdated information.
    pub(crate) fn delivers_applied(&mut self, base: &Base, log_index: u64) {
        let Some(dispatch) = &mut self.dispatch else { return };
        let applied: Vec<_> = dispatch.in_flight.extract_if(.., |_, found| found.log_index <= log_index).collect();

        if base.state().has_room() {
            dispatch.woken.append(&mut dispatch.awaiting_capacity);
        } else {
            dispatch.awaiting_capacity.extend(applied.iter().map(|(group, _)| *group));
        }

        for (group, found) in applied {
            // Downtime that the batch declared may have kept the rate window full for longer than was expected.
            self.set_rate_timer(base, group, base.state().time);

            if self.dispatch().woken.contains(&group) {
                continue;
            }

            if let Some(receivers) = found.widen_to {
                self.dispatch_mut().widened.insert(group, receivers);
            }
            if found.widen_to.is_some() || found.is_woken || lagging_partitions(base, group) > found.lagging {
                self.wake_group(group);
            }
        }
    }

    /// Whether the next round gains from seeing the last batch applied: that batch leases, or may have messages for a new pull.
    pub(crate) fn depend_on_last_batch(&self) -> bool {
        !self.dispatch().in_flight.is_empty() || self.dispatch().pulls.has_unchecked()
    }

    /// Whether another check of a group is already on its way, so that its last one is not final.
    pub(crate) fn will_check_again(&self, engine: &Engine, group: GroupId) -> bool {
        self.dispatch().woken.contains(&group)
            || self.dispatch().in_flight.get(&group).is_some_and(|found| found.is_woken)
            || engine.reads.is_reading_index(group)
            || engine.base.state().awaited_comparisons(group).next().is_some()
    }
}

/// The number of partitions in which the state lacks the index entry at the group's position.
pub(super) fn lagging_partitions(base: &Base, id: GroupId) -> usize {
    let state = base.state();
    let Some(group) = state.groups.get(&id) else { return 0 };
    let topic = &state.topics[&group.topic];

    let is_lagging = |number: &usize| group.partitions[*number].position() < topic.partitions[*number].facts.base();
    group.pending_partitions(topic).numbers().filter(is_lagging).count()
}
