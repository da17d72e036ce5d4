//! Poison message isolation: chooses the member that receives an isolated message (wire rule 6).
//!
//! A message that may crash its consumer is leased to a member that holds nothing, and that member gets nothing else until the
//! message is settled. At most one member per group is in this state at a time; the others continue with all other messages.
//!
//! Some member must drain first, so one is *reserved*: the member that holds the fewest messages, with ties going to the lowest
//! id. It gets no more messages until it is empty. That alone could wait forever on a member that requests nothing or works for
//! hours, so the reservation is not binding: any empty member that requests messages gets the isolated one; a requesting member
//! takes over the reservation from one that is empty but not requesting; and after one lease duration, in which a member that
//! does not extend its leases drains, the reservation passes to the next id.
//!
//! Pulled messages count like pushed ones, because the same worker holds both.
//!
//! In an exclusive group, only the owners of partitions with an isolated message take part. The other members are unaffected.

use crate::command::Deliver;
use crate::effect::Effect;
use crate::settings::Setting;
use crate::state::{Group, Reserved, State};
use mortarmq_delivery::GroupPartition;
use mortarmq_types::{LeaseTime, MemberId};
use std::collections::BTreeSet;

/// The messages that the member of a `Deliver` may receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Share {
    /// Any messages except isolated ones.
    Others,
    /// One isolated message.
    Alone,
    /// None: the member holds an isolated message, or is draining to receive one.
    Nothing,
}

/// Decides which messages the member may receive, and updates the reservation.
pub(super) fn share(state: &mut State, deliver: &Deliver, effects: &mut Vec<Effect>) -> Share {
    let now = state.group_now(deliver.group).lease;
    let (share, reserved) = decide(state, &state.groups[&deliver.group], deliver.member, now);
    let group = state.group_mut(deliver.group).expect("looked up by the caller");
    let before = group.reserved.map(|reserved| reserved.member);
    group.reserved = reserved;
    if reserved.map(|reserved| reserved.member) != before {
        // The previously reserved member may be able to receive messages again.
        effects.push(Effect::GroupProgressed(deliver.group));
    }
    share
}

/// The partitions in which it is the turn of an isolated message.
pub(super) fn partitions_in_turn(state: &State, group: &Group) -> impl Iterator<Item = usize> {
    let lowest = state.lowest_isolating(group);
    let has_turn = move |own: &GroupPartition| {
        let rules = group.settings.rules();
        let topic = &state.topics[&group.topic];
        // Keys do not compete across priorities, or across the owners of an exclusive group.
        let is_shared = !topic.has_priorities() && group.assignment.is_none();
        let others = group.pending_partitions(topic).numbers().map(|number| &group.partitions[number]);
        own.has_alone(&rules, state.has_room()) && !(is_shared && own.isolation_yields_to(others, &rules))
    };

    let candidates =
        group.partitions.isolating().filter(move |(number, own)| *number >= lowest && own.ready_alone() > 0);
    candidates.filter(move |(_, own)| has_turn(own)).map(|(number, _)| number)
}

fn decide(state: &State, group: &Group, asking: MemberId, now: LeaseTime) -> (Share, Option<Reserved>) {
    let of = |member: MemberId| if member == asking { Share::Nothing } else { Share::Others };
    if let Some(alone) = group.alone_with() {
        return (of(alone), None);
    }
    let mut isolating = partitions_in_turn(state, group);
    let owners: Option<BTreeSet<MemberId>> = match &group.assignment {
        Some(assignment) => Some(isolating.filter_map(|number| assignment.receiver(number)).collect()),
        None if isolating.next().is_some() => None,
        None => return (Share::Others, None),
    };
    let takes_part = |member: &MemberId| {
        owners.as_ref().map_or_else(|| group.members.contains_key(member), |owners| owners.contains(member))
    };
    let reserved = group.reserved.filter(|reserved| takes_part(&reserved.member));
    if !takes_part(&asking) {
        return (Share::Others, reserved);
    }
    if group.holds_nothing(asking) {
        return (Share::Alone, reserved);
    }
    let reserved = reserve(group, reserved, group.members.keys().copied().filter(takes_part), asking, now);
    (of(reserved.member), Some(reserved))
}

/// Chooses the member that must drain, from `candidates` in ascending order.
fn reserve(
    group: &Group,
    reserved: Option<Reserved>,
    mut candidates: impl Iterator<Item = MemberId> + Clone,
    asking: MemberId,
    now: LeaseTime,
) -> Reserved {
    let Some(reserved) = reserved else {
        let least = candidates.min_by_key(|member| (group.members[member].held_messages, *member));
        return Reserved { member: least.unwrap_or(asking), since: now };
    };
    if reserved.member != asking && group.holds_nothing(reserved.member) {
        return Reserved { member: asking, since: now };
    }
    if now < reserved.since.after_ms(group.settings.get(Setting::LeaseMs)) {
        return reserved;
    }
    let next = candidates.clone().find(|member| *member > reserved.member).or_else(|| candidates.next());
    Reserved { member: next.unwrap_or(asking), since: now }
}
