//! Estimates what a group can lease once the open batch is applied, without visiting its idle partitions.
//!
//! An estimate that is too high costs commands that lease nothing. One that is too low costs a commit, because a `Deliver` that
//! makes progress wakes its group again. It must never be 0 while a stored message can be leased.

use std::iter::Sum;

use mortarmq_shard::Group;
use mortarmq_shard::command::STEPS_MAX;
use mortarmq_types::{GroupId, Partition};

use crate::engine::Engine;

/// The stored messages that can be leased in one or more partitions. The open batch's publishes are not included.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Supply {
    /// The number of messages.
    pub(crate) messages: u64,
    /// The number of consumers that can share the messages that are not isolated.
    pub(crate) consumers: u64,
    /// The number of isolated messages.
    pub(crate) isolated: u64,
}

/// The supply of one partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartitionSupply {
    pub(crate) partition: Partition,
    pub(crate) supply: Supply,
    /// Whether a command must carry the index entries of its messages.
    pub(crate) is_lagging: bool,
}

impl<'a> Sum<&'a PartitionSupply> for Supply {
    fn sum<I: Iterator<Item = &'a PartitionSupply>>(partitions: I) -> Self {
        let mut total = Self::default();
        for PartitionSupply { supply, .. } in partitions {
            total.messages += supply.messages;
            total.consumers += supply.consumers;
            total.isolated += supply.isolated;
        }
        total
    }
}

/// The partitions in which a group may be able to lease stored messages, in ascending order.
pub(crate) fn supplies(engine: &Engine, id: GroupId) -> impl Iterator<Item = PartitionSupply> {
    let state = engine.base.state();
    state.groups.get(&id).into_iter().flat_map(move |group| {
        let topic = &state.topics[&group.topic];
        let mut candidates = group.pending_partitions(topic);
        if let Some(settles) = engine.writes.batch().settled().get(&id) {
            // A client can name a partition that does not exist.
            for (number, _) in settles.by_partition.range(..topic.partitions.len()) {
                candidates.insert(*number);
            }
        }

        candidates.numbers().filter_map(move |number| supply_in(engine, id, group, number))
    })
}

/// Whether a group may be able to lease a stored message.
pub(crate) fn has_supply(engine: &Engine, id: GroupId) -> bool {
    supplies(engine, id).next().is_some()
}

fn supply_in(engine: &Engine, id: GroupId, group: &Group, number: usize) -> Option<PartitionSupply> {
    let state = engine.base.state();
    let stored = &state.topics[&group.topic].partitions[number];
    let own = &group.partitions[number];
    let rules = group.settings.rules();
    let settles = engine.writes.batch().settled().get(&id);
    let settled = settles.and_then(|settles| settles.by_partition.get(&number)).copied().unwrap_or(0);

    let capacity = match rules.max_in_flight {
        0 => u64::MAX,
        limit => (u64::from(limit) + settled).saturating_sub(own.in_flight()),
    };
    // A partition leases nothing until its move is complete, which wakes the group again.
    if capacity == 0 || own.is_repositioning() {
        return None;
    }

    let isolated = own.leasable_alone();
    let mut messages = own.leasable_together() + isolated;
    if own.has_room(&rules) {
        let now = state.now(&state.topics[&group.topic]).delay;
        let due = stored.schedule.places_after(own.due_position()).take_while(|at| at.due <= now);
        messages += due.take(STEPS_MAX as usize).count() as u64;
    }
    let mut consumers = messages - isolated;

    let partition = Partition::from_index(number);
    let is_lagging = own.position() < stored.facts.base();
    let may_offer = own.may_offer(&rules);
    if may_offer {
        let unread = stored.last_seq.next().above(own.position());
        // The index ranges of one batch all start at the position, so together they reach no further than one command.
        let reach = if is_lagging { engine.reads.leasable_per_range((id, partition), own.position()) } else { unread };
        messages += unread;
        consumers += unread.min(reach);
    }

    if settled > 0 {
        // A settle may free capacity under a limit, or unblock the later messages of its key for one consumer.
        let waiting = own
            .passed_over()
            .saturating_sub(own.in_flight() + own.scheduled() + own.deferred_entries() + own.unreadable());
        let unblocked = waiting + u64::from(!may_offer);
        messages += unblocked;
        consumers += unblocked.min(settled);
    }

    let supply = Supply { messages: messages.min(capacity), consumers: consumers.min(capacity), isolated };
    (messages > 0).then_some(PartitionSupply { partition, supply, is_lagging })
}

/// The partitions whose commands must carry index entries.
pub(crate) fn lagging(supplies: &[PartitionSupply]) -> Vec<Partition> {
    supplies.iter().filter(|supply| supply.is_lagging).map(|supply| supply.partition).collect()
}
