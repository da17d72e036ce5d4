//! `Transaction` and `Commit`: settle deliveries and store messages under one commit index. Everything is checked before anything
//! changes.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{parents, publish, route, settle};
use crate::command::{Commit, Route, Settle, SettleItem, SettleKind, Transaction};
use crate::effect::Effect;
use crate::outcome::{Outcome, Published, Refusal};
use crate::rule::Rule;
use crate::state::State;
use mortarmq_delivery::{Order, Settle as Action};
use mortarmq_types::{DeliveryId, Mutant, Partition, Seq};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(super) fn apply(state: &mut State, both: Transaction, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let Transaction { acks, mut batch } = both;
    // A sequence number that is reused with other acks is then a conflict, and not a repeat.
    let acks_hash = hash(&acks);
    batch.records.iter_mut().for_each(|record| record.content_hash ^= acks_hash);
    if let Some(stored) = publish::find_whole(state, &batch)? {
        return Ok(Outcome::PublishedBatch(stored));
    }
    check_leases(state, &acks)?;
    if let [item @ SettleItem { kind: SettleKind::Start(step), count: 1, .. }] = &acks.items[..] {
        return parents::start(state, acks.group, item, step, batch, effects);
    }
    publish::check_room(state, &batch)?;
    if state.has(Rule::SharedWritesTieTopics) {
        state.ties.tie(state.topic_read_by(acks.group).into_iter().chain([batch.topic]));
    }

    let ack = if state.has(Rule::TransactionAcksAreMarked) { Action::Commit } else { Action::Ack };
    settle::apply_with_ack(state, acks, ack, effects);
    if Mutant::AckWithoutPublish.is_on() {
        let claimed = Published { partition: Partition::ZERO, seq: Seq::FIRST, deduplicated: false };
        return Ok(Outcome::PublishedBatch(vec![claimed; batch.records.len()]));
    }
    Ok(Outcome::PublishedBatch(publish::store_all(state, batch, effects)))
}

pub(super) fn commit(state: &mut State, commit: Commit, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let Commit { settles, routes } = commit;
    if let Some(results) = route::find_whole(state, &routes)? {
        return Ok(Outcome::Committed(results));
    }

    let mut singles: Vec<Settle> = settles.iter().flat_map(split).collect();
    check_settles(state, &singles, &routes)?;
    let plans = route::check_all(state, &routes)?;

    let settled = settles.iter().filter_map(|settle| state.topic_read_by(settle.group));
    let topics: Vec<_> = settled.chain(plans.iter().flat_map(|plan| plan.targets.iter().copied())).collect();
    state.ties.tie(topics);

    singles.retain(|single| check_leases(state, single).is_ok());
    // A failure also ends the later leases of its key, so those are settled first.
    singles.sort_by_cached_key(|single| {
        let keeps_order = state.groups[&single.group].settings.rules().order == Order::Key;
        keeps_order.then_some(Reverse(single.items[0].first_seq))
    });
    for single in singles {
        settle::apply_with_ack(state, single, Action::Commit, effects);
    }
    Ok(Outcome::Committed(route::store_all(state, routes, plans, effects)))
}

/// Checks that each settle of a commit names a live lease of its own, unless its group is gone.
fn check_settles(state: &State, singles: &[Settle], routes: &[Route]) -> Result<(), Refusal> {
    let mut named = BTreeSet::new();
    for (index, single) in singles.iter().enumerate() {
        let item = &single.items[0];
        if !state.groups.contains_key(&single.group) {
            state.check_not_moving(|image| image.groups.contains_key(&single.group))?;
            continue;
        }

        let takes_effect = item.kind != SettleKind::Resume && check_leases(state, single).is_ok();
        // Without routes, nothing can be stored twice, and only the settles show that the command is a repeat.
        let is_repeat = routes.is_empty() && settle::was_applied(state, single.group, item);
        if !named.insert((single.group, item.first_delivery)) || !(takes_effect || is_repeat) {
            return Err(Refusal::LeaseGone { item: index, are_all_acked: false, is_committed: None });
        }
    }
    Ok(())
}

/// Returns one settle for each delivery.
fn split(settle: &Settle) -> impl Iterator<Item = Settle> {
    settle.items.iter().flat_map(|item| {
        deliveries_of(item).map(|(_, first_seq, first_delivery)| Settle {
            group: settle.group,
            items: vec![SettleItem { first_seq, first_delivery, count: 1, ..item.clone() }],
        })
    })
}

/// Checks that each item names a live lease of its own. An acked delivery fails too, or its output would be stored twice.
fn check_leases(state: &State, acks: &Settle) -> Result<(), Refusal> {
    let found = state.groups.get(&acks.group).map(|group| (group, state.now(&state.topics[&group.topic])));
    let partition = |number: Partition| {
        let (group, now) = found?;
        Some((group.partitions.get(number.index())?, now))
    };

    let mut named = BTreeSet::new();
    let is_single = matches!(&acks.items[..], [item] if item.count == 1);
    let is_gone = |(number, seq, id)| {
        !partition(number).is_some_and(|(found, now)| found.is_live(seq, id, now)) || !(is_single || named.insert(id))
    };
    let Some(item) = deliveries(acks).position(is_gone) else { return Ok(()) };
    let was_acked = |(number, seq, id)| partition(number).is_some_and(|(found, now)| found.was_acked(seq, id, now));
    let was_committed =
        |(number, seq, id)| partition(number).is_some_and(|(found, now)| found.was_committed(seq, id, now));

    // A delivery without a salt is older than apply version 3, when a transaction was remembered as a plain ack.
    let is_known = deliveries(acks).all(|(.., id)| state.catalog.lineage.delivery_salt(id) != 0);
    let is_committed = is_known.then(|| deliveries(acks).all(was_committed));
    Err(Refusal::LeaseGone { item, are_all_acked: deliveries(acks).all(was_acked), is_committed })
}

fn deliveries(acks: &Settle) -> impl Iterator<Item = (Partition, Seq, DeliveryId)> {
    acks.items.iter().flat_map(deliveries_of)
}

fn deliveries_of(item: &SettleItem) -> impl Iterator<Item = (Partition, Seq, DeliveryId)> {
    (0..u64::from(item.count)).map(|place| {
        let seq = Seq::new(item.first_seq.get().wrapping_add(place));
        (item.partition, seq, DeliveryId::new(item.first_delivery.get().wrapping_add(place)))
    })
}

/// Delivery ids are unique in their group, so they identify the acks. Sequences must not count: a client that has lost its
/// session repeats a transaction without them.
fn hash(acks: &Settle) -> u64 {
    deliveries(acks).fold(1, |hash, (.., id)| xxh3_64_with_seed(&id.get().to_be_bytes(), hash))
}
