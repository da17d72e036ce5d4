//! Fair groups: the turns of keys across partitions, `LookAhead`, which finds the keys in a backlog without a consumer, and
//! `ComparedKeys`, which supersedes messages.

use mortarmq_delivery::{GroupPartition, OtherPartitions, Rank};
use mortarmq_types::{GroupId, MemberId};

use super::deliver::{Budget, Leasing};
use crate::command::{ComparedKeys, Deliver, Grant, LookAhead, STEPS_MAX};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::state::{Member, State};

/// Looks ahead in one partition, as a `Deliver` for no messages does.
pub(super) fn look_ahead(state: &mut State, command: LookAhead, effects: &mut Vec<Effect>) -> Outcome {
    let LookAhead { group: id, partition, range } = command;
    let Some(group) = state.groups.get(&id) else { return Outcome::Refused(Refusal::UnknownGroup) };
    if group.settings.rules().fair.is_none() || partition.index() >= state.topics[&group.topic].partitions.len() {
        return Outcome::Done;
    }
    state.refresh_activity(id);
    super::capacity::make(state, 1);

    let grant = Grant::Push { window_messages: 0, window_bytes: 0 };
    let deliver = Deliver { group: id, member: MemberId::ZERO, grant, max_messages: 0, range };
    let mut leasing = Leasing::new(state, &deliver, Budget::of(&deliver, &Member::default()), effects);
    leasing.visit(partition.index(), OtherPartitions::default());
    leasing.finish();
    Outcome::Done
}

/// Drops the messages whose successors have turned out to have their keys.
pub(super) fn follow_comparisons(state: &mut State, command: &ComparedKeys, effects: &mut Vec<Effect>) -> Outcome {
    let ComparedKeys { group: id, partition, ref comparisons } = *command;
    let Some(group) = state.groups.get(&id) else { return Outcome::Refused(Refusal::UnknownGroup) };
    if !group.partitions.get(partition.index()).is_some_and(GroupPartition::awaits_comparisons) {
        return Outcome::Done;
    }
    let topic = group.topic;
    state.refresh_activity(id);

    let index = state.topics[&topic].partitions[partition.index()].facts();
    let own = state.groups.get_mut(&id).expect("looked up above").partitions.make(partition.index());
    let superseded = own.follow_comparisons(comparisons, &index);
    state.retime(id, partition);

    superseded.into_iter().for_each(|one| super::ends::record_superseded(state, id, partition, one, effects));
    effects.push(Effect::GroupProgressed(id));
    Outcome::Done
}

/// Leases the messages of the keys whose turn it is, as long as keys of several partitions compete. `numbers` are the partitions in
/// their rotation, which decides between equal ranks and serves whatever is left.
pub(super) fn lease_by_rank(leasing: &mut Leasing<'_>, numbers: impl Iterator<Item = usize>) {
    let contenders = find_contenders(leasing, numbers);
    let id = leasing.deliver.group;

    while !leasing.budget.is_spent() {
        let (order, bound) = plan_round(leasing.state, id, &contenders, leasing.budget.messages as usize);
        let before = leasing.count;
        for number in order {
            if !leasing.budget.is_spent() {
                let others = contenders.iter().filter(|other| **other != number);
                leasing.visit(number, OtherPartitions { bound, keyless: keyless_rank(leasing.state, id, others) });
            }
        }
        if bound.is_none() || leasing.count == before {
            return;
        }
    }
}

/// Looks ahead in the next partitions, and returns those in which a key can get a lease.
fn find_contenders(leasing: &mut Leasing<'_>, numbers: impl Iterator<Item = usize>) -> Vec<usize> {
    let numbers: Vec<usize> = numbers.collect();
    let mut steps_left = (STEPS_MAX - leasing.budget.messages).max(STEPS_MAX / 4);
    let share = steps_left / numbers.len().clamp(1, CONTENDERS_MAX) as u32;
    let mut contenders = Vec::new();
    let mut is_first = true;

    for number in numbers {
        steps_left -= leasing.visit_within(number, 0, share.min(steps_left));

        let group = &leasing.state.groups[&leasing.deliver.group];
        let (own, rules) = (&group.partitions[number], group.settings.rules());
        if own.ranks(&rules).next().is_some() || own.keyless_rank(&rules).1 {
            contenders.push(number);
        } else if is_first && own.position() <= leasing.state.topics[&group.topic].partitions[number].last_seq {
            // Its next keys are unknown, for example because a limit forbids looking ahead. It must not starve.
            steps_left -= leasing.visit_within(number, 1, share.min(steps_left));
        }

        is_first &= contenders.is_empty() && leasing.count == 0;
        if contenders.len() == CONTENDERS_MAX {
            break;
        }
    }
    contenders
}

/// The partitions to visit, best first, and the last rank that gets a lease in this round; `None` if no other key competes.
///
/// A round covers the best `messages` keys, so that a batch visits a partition once and not for each lease. It ends before a key that
/// has just had a lease would be next again.
fn plan_round(state: &State, id: GroupId, contenders: &[usize], messages: usize) -> (Vec<usize>, Option<Rank>) {
    let group = &state.groups[&id];
    let rules = group.settings.rules();

    let mut ranks: Vec<(Rank, usize)> = Vec::new();
    for &number in contenders {
        ranks.extend(group.partitions[number].ranks(&rules).take(messages).map(|rank| (rank, number)));
    }
    let keyless = contenders.iter().find(|number| group.partitions[**number].keyless_rank(&rules).1);
    ranks.extend(keyless.map(|number| (keyless_rank(state, id, contenders.iter()), *number)));

    let Some(&(_, first)) = ranks.first() else { return (Vec::new(), None) };
    if ranks.iter().all(|(_, number)| *number == first) {
        return (vec![first], None);
    }

    ranks.sort_by_key(|(rank, _)| *rank);
    let most_leases = ranks[0].0.leases + 1;
    ranks.truncate(messages.min(ranks.partition_point(|(rank, _)| rank.leases <= most_leases)));

    let mut order = Vec::new();
    for (_, number) in &ranks {
        if !order.contains(number) {
            order.push(*number);
        }
    }
    (order, ranks.last().map(|(rank, _)| *rank))
}

/// Messages without a key take turns as one key, however many partitions they are in.
fn keyless_rank<'a>(state: &State, id: GroupId, numbers: impl Iterator<Item = &'a usize>) -> Rank {
    let group = &state.groups[&id];
    let rules = group.settings.rules();
    numbers.map(|number| group.partitions[*number].keyless_rank(&rules).0).fold(Rank::default(), Rank::merge)
}

/// The most partitions whose keys one command compares.
const CONTENDERS_MAX: usize = 16;
