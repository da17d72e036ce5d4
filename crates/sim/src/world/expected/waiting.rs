//! Liveness of waiting consumers (P4, P12): a leader never goes idle while a consumer waits for a deliverable message.
//!
//! Such a consumer therefore waits only for the commits and disk reads that are in flight. Unlike a time limit, this bound
//! holds under every fault, and it exposes a lost wake-up even if the next publish or pull would hide it.
//!
//! If the consumer's partitions have other unsettled messages, the leader must state true reasons that account for them.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_node::{Node, Wait};
use mortarmq_shard::state::PartitionState;
use mortarmq_shard::{Group, State};
use mortarmq_types::{GroupId, MemberId, Partition};

use super::reasons::Waiter;
use crate::world::World;

/// A waiting consumer: its group, its member unless it is a receive, and its partition or [`Partition::ANY`].
type Consumer = (GroupId, Option<MemberId>, Partition);

impl World {
    /// After a node's turn, checks that it has not gone idle with a message that a waiting consumer could get.
    pub(in crate::world) fn expect_no_starved_consumer(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let is_lingering = process.turns.awaited_producers(&process.node) > 0;
        if !process.node.is_idle_leader() || is_lingering || !process.reads.is_empty() || !process.inbox.is_empty() {
            return;
        }
        let state = process.node.shard().state();
        let members = process.node.waiting_members().into_iter().map(|(id, member)| (id, Some(member), Partition::ANY));
        let receives = process.node.waiting_receives().map(|(id, partition)| (id, None, partition));
        let consumers: BTreeSet<Consumer> = members.chain(receives).collect();

        // If a message's index entry and record are both corrupt, its key is unknown and its partition must wait (P8, P11).
        let is_corrupt = self.nodes.iter().any(|machine| !machine.rotten_dirs.is_empty());
        let is_readable = |group: &Group, number: usize| {
            !is_corrupt || group.partitions[number].position() >= stored(state, group, number).facts.base()
        };
        let starved = consumers.iter().find_map(|&(id, member, only)| {
            let group =
                state.groups.get(&id).filter(|group| group.allowance(process.node.topic_now(group.topic), 0) > 0)?;
            let topic = &state.topics[&group.topic];
            let is_stuck =
                |number: &usize| !is_readable(group, *number) || group.partitions[*number].is_repositioning();
            let priorities = if only == Partition::ANY { topic.settings.max_priority() } else { 0 };
            let lowest = (1..=usize::from(priorities)).rfind(is_stuck).unwrap_or(0);

            let number = (lowest..topic.partitions.len())
                .filter(|number| (only == Partition::ANY || only.index() == *number) && is_readable(group, *number))
                .find(|number| is_deliverable(state, group, *number, member))?;
            let consumer = member.map_or_else(|| "a receive".to_owned(), |member| format!("consumer {member}"));
            Some(format!(
                "{consumer} waits for a deliverable message in partition {number} of {}/{}",
                topic.name, group.name
            ))
        });

        if let Some(starved) = starved.or_else(|| find_unexplained(&process.node, &consumers, is_corrupt)) {
            self.fail(format!("P4, P12: leader {} is idle while {starved}", node + 1));
        }
    }
}

/// Describes a partition that keeps a consumer waiting, and whose stated reasons are missing, false or incomplete.
fn find_unexplained(node: &Node, consumers: &BTreeSet<Consumer>, is_corrupt: bool) -> Option<String> {
    let state = node.shard().state();
    let diagnosis = node.diagnosis(usize::MAX);
    let mut stated = BTreeMap::new();

    for &(id, member, only) in consumers {
        let Some(group) = state.groups.get(&id) else { continue };
        let topic = &state.topics[&group.topic];
        let stated = stated.entry(id).or_insert_with(|| diagnosis.waits(id));

        for (number, (deliveries, stored)) in group.partitions_of(topic).enumerate() {
            let owner = group.assignment.as_ref().and_then(|assignment| assignment.receiver(number));
            let is_wanted = (only == Partition::ANY || only.index() == number) && (owner.is_none() || owner == member);
            if !is_wanted || deliveries.counters(stored.last_seq).depth == 0 {
                continue;
            }

            let waiter = Waiter { node, group, deliveries, stored, member, is_corrupt };
            let waits: Vec<Wait> = stated.iter().copied().filter(|wait| wait.partition.index() == number).collect();
            let fault = if waits.is_empty() {
                "without a stated reason".to_owned()
            } else if let Some(wait) = waits.iter().find(|wait| !waiter.is_true(wait)) {
                format!("for a false reason: {wait:?}")
            } else if let Some(seq) = waiter.unexplained(&waits) {
                format!("for reasons that leave out message {seq}: {waits:?}")
            } else {
                continue;
            };
            return Some(format!(
                "partition {number} of {}/{} keeps a consumer waiting {fault}",
                topic.name, group.name
            ));
        }
    }
    None
}

/// Whether a `Deliver` for a member, or for a receive if there is none, would make progress in a partition.
fn is_deliverable(state: &State, group: &Group, number: usize, member: Option<MemberId>) -> bool {
    let (partition, stored, rules) = (&group.partitions[number], stored(state, group, number), group.settings.rules());
    let limits = [rules.max_in_flight, if rules.fair.is_some() { rules.max_passed_over } else { 0 }];
    let is_at_limit = limits.into_iter().any(|limit| limit != 0 && partition.in_flight() >= u64::from(limit));
    let is_of_another = member.is_some_and(|member| !group.may_receive(member, number));
    if is_at_limit
        || is_of_another
        || partition.is_repositioning()
        || state.entries() >= state.defaults().state_entries_max
    {
        return false;
    }
    let partitions = || group.partitions.made().map(|(_, partition)| partition);
    let is_empty = member.is_none_or(|member| !partitions().any(|partition| partition.holds(member)));
    let isolated_with = || partitions().flat_map(|partition| partition.alone_with());
    // A member that holds an isolated message, or may be draining to receive one, gets nothing else (wire rule 6).
    if !is_empty
        && (isolated_with().any(|holder| Some(holder) == member)
            || partitions().any(|partition| partition.ready_alone() > 0))
    {
        return false;
    }
    let now = state.now(&state.topics[&group.topic]);
    let is_due = stored.schedule.places_after(partition.due_position()).next().is_some_and(|at| at.due <= now.delay);
    partition.leasable_together() > 0
        || (partition.position() <= stored.last_seq && partition.may_offer(&rules))
        || (is_due && partition.has_room(&rules))
        || (partition.has_alone(&rules, true) && isolated_with().next().is_none())
}

fn stored<'a>(state: &'a State, group: &Group, number: usize) -> &'a PartitionState {
    &state.topics[&group.topic].partitions[number]
}
