//! Compares the shard with the model: every (message, group) pair, every counter (P9), the catalog and the next wake-up time.

use crate::contract::model::{Fate, Group, Model, Obligation, Open, Stands, Verdict, allowed};
use mortarmq_delivery::{Counters, DropReason, DuePosition, Entry, Grant, GroupPartition, Now};
use mortarmq_shard::{Effect, Listing, Setting, State, Topic};
use mortarmq_types::{Cause, GroupId, KeyHash, Partition, Seq, TopicIncarnation, TopicTime};
use std::collections::BTreeMap;

/// The most messages that one command adds, including dead letters.
const NEW_FACTS_MAX: u64 = 24;

/// Checks that model and state agree. Where the model knows only a range, it adopts the state's value. `home` is the shard in
/// which the history began, and `state` the one that has its topics now.
pub(crate) fn compare(model: &mut Model, state: &State, home: &State) -> Verdict {
    allowed!(home.time.get() == model.time && home.gaps_ms == model.gaps, "the clocks differ");
    let now = Now { cluster: model.time.into(), lease: model.lease_time().into(), delay: model.time.into() };
    allowed!(state.topics.values().all(|topic| state.now(topic) == now), "P5: a topic's clocks differ from {now:?}");
    allowed!(state.commit_index.get() == model.commit_index, "P10: commit index {}", state.commit_index);
    allowed!(state.last_delivery.get() == model.last_delivery, "P10: delivery {}", state.last_delivery);
    let topics: Vec<_> = state.topics.iter().map(|(id, topic)| (*id, topic.name.as_str())).collect();
    let expected: Vec<_> = model.topics.iter().map(|(id, topic)| (*id, topic.name.as_str())).collect();
    allowed!(topics == expected, "topics {topics:?}, expected {expected:?}");
    let mut learned = Vec::new();
    for (id, topic) in &state.topics {
        for (number, (found, messages)) in topic.partitions.iter().zip(&model.topics[id].partitions).enumerate() {
            let place = format!("{}:{number}", topic.name);
            allowed!(found.last_seq.get() == messages.last(), "{place}: last sequence {}", found.last_seq);
            let (base, known) = (found.facts.base().get(), messages.known_from);
            // Index entries that every group has passed can be dropped at any time.
            let passed = model.lowest_position(*id, number).unwrap_or(known);
            let most = if model.may_lack_facts(NEW_FACTS_MAX) { messages.last() + 1 } else { passed };
            allowed!(base == known || (known < base && base <= most), "{place}: facts from {base}, expected {known}");
            learned.push((*id, number, base));
            let kept = found.kept.first_seq.get();
            allowed!(kept == messages.kept_from, "P4, P10: {place}: kept from {kept}, expected {}", messages.kept_from);
            let needed = state.needed_from(*id, Partition::from_index(number)).map(Seq::get);
            allowed!(needed == Some(model.needed_from(*id, number)), "P4: {place}: needed from {needed:?}");
        }
    }
    for (id, number, base) in learned {
        model.topics.get_mut(&id).expect("the topics are the same").partitions[number].known_from = base;
    }
    let groups: Vec<_> = state.groups.iter().map(|(id, group)| (*id, group.topic, group.name.as_str())).collect();
    let expected: Vec<_> = model.groups.iter().map(|(id, group)| (*id, group.topic, group.name.as_str())).collect();
    allowed!(groups == expected, "groups {groups:?}, expected {expected:?}");
    for id in state.groups.keys() {
        compare_group(model, state, *id).map_err(|text| format!("group {id}: {text}"))?;
    }
    allowed!(*home.nodes == model.nodes, "node table {:?}", home.nodes);
    let users = home.catalog.users().map(|(name, user)| (name, &**user));
    allowed!(users.eq(&model.users), "users of {:?}, expected {:?}", home.catalog, model.users);
    compare_catalog(model, state)?;
    model.routing.compare(state, home)?;
    compare_links(model, state)?;
    compare_next_due(model, state)
}

/// Compares the links of each topic, their positions and counters (P9), and whether they have a message to copy.
fn compare_links(model: &Model, state: &State) -> Verdict {
    for (id, topic) in &state.topics {
        let children = model.links.iter().filter(|(_, link)| link.parent == *id).map(|(id, _)| id);
        let parent = model.links.iter().find(|(_, link)| link.child == *id).map(|(id, _)| *id);
        allowed!(children.eq(&topic.children) && parent == topic.parent, "{} has other links", topic.name);
        let (found, expected) = (state.links.ended(*id), model.ended_links.get(id));
        allowed!(found == expected, "P9: the last link of {} is {found:?}, expected {expected:?}", topic.name);
    }
    for (id, link) in &model.links {
        let (found, parent, lag) = (&state.links[*id], &state.topics[&link.parent], link.waiting.len() as u64);
        let counters = (found.delay_ms, found.enqueued(parent), found.copied, found.lag(parent));
        allowed!(counters == (link.delay_ms, link.copied + lag, link.copied, lag), "P9: {found:?}, expected {link:?}");
        let positions = (0..parent.partitions.len()).map(|number| model.link_position(link, number));
        allowed!(positions.eq(found.partitions.iter().map(|it| it.position.get())), "P4: {found:?}, expected {link:?}");
        let is_due = state.due_links(state.time).any(|due| due == *id);
        allowed!(model.has_due(link).allows(is_due), "P4: due is {is_due} for {found:?}");
    }
    Ok(())
}

/// Compares owners, schemas, profiles, move tasks and settings.
fn compare_catalog(model: &Model, state: &State) -> Verdict {
    allowed!(state.catalog.topics().len() == model.topics.len(), "the catalog lists other topics: {:?}", state.catalog);
    for (id, topic) in &model.topics {
        let schemas = topic.schemas.iter().map(|schema| schema.as_str().into()).collect();
        let expected = Listing {
            is_placeholder: false,
            is_task: topic.settings.preset() == mortarmq_shard::settings::Preset::Jobs,
            rewinds: Vec::new(),
            sealed_after: None,
            is_locked: state.topics.get(id).is_some_and(|topic| topic.lifetime.lock.is_some()),
            id: *id,
            owner: topic.owner.clone(),
            schemas,
            max_priority: topic.settings.max_priority(),
            profile: topic.profile.clone().into(),
        };
        let found = state.catalog.topic(&topic.name).map(|listing| &**listing);
        allowed!(found == Some(&expected), "{} is listed as {found:?}, expected {expected:?}", topic.name);
        let tasks = state.move_tasks.of(*id);
        allowed!(tasks == topic.tasks, "{} has the move tasks {tasks:?}, expected {:?}", topic.name, topic.tasks);
        let schedules: Vec<_> = state.recurring.of_topic(&topic.name).map(|found| &**found).collect();
        allowed!(
            schedules == Vec::from_iter(topic.schedules.values()),
            "{schedules:?}, expected {:?}",
            topic.schedules
        );
        if let Some(queue) = model.group_of(*id, "default") {
            let (found, expected) = (state.queue_counts(&state.topics[id]), model.queue_counts(queue));
            allowed!([found.visible, found.hidden, found.delayed] == expected, "P9: {found:?}, counted {expected:?}");
        }
        let found = &state.topics[id].settings;
        allowed!(*found == topic.settings, "{} has {found:?}, expected {:?}", topic.name, topic.settings);
    }
    for (id, group) in &model.groups {
        allowed!(state.groups[id].is_paused == group.is_paused, "group {id}: expected paused = {}", group.is_paused);
        for setting in Setting::ALL.iter().filter(|setting| **setting >= Setting::LeaseMs) {
            let (found, expected) = (state.groups[id].settings.get(*setting), group.get(*setting));
            allowed!(found == expected, "group {id} has {setting:?} {found}, expected {expected}");
        }
    }
    Ok(())
}

fn compare_group(model: &mut Model, state: &State, id: GroupId) -> Verdict {
    let found = &state.groups[&id];
    let topic = &model.topics[&found.topic];
    let members: Vec<_> = found.members.iter().map(|(member, it)| (*member, it.secret_hash)).collect();
    let expected: Vec<_> = model.groups[&id].members.iter().map(|(member, secret)| (*member, *secret)).collect();
    allowed!(members == expected, "members {members:?}, expected {expected:?}");
    let owners = found.assignment.iter().flat_map(|assignment| assignment.ownerships());
    let owners: Vec<_> =
        owners.map(|(number, it)| (number, it.member, it.epoch, it.ends_at.map(|at| at.get()))).collect();
    let expected = model.groups[&id].owners.by_partition.iter();
    let expected: Vec<_> = expected.map(|(number, it)| (*number, it.member, it.epoch, it.ends_at)).collect();
    allowed!(owners == expected, "owners {owners:?}, expected {expected:?}");
    for (member, it) in &found.members {
        allowed!(it.subscribed_at.get() == model.subscribed_at[&(id, *member)], "the latest SUB of {it:?}");
        let held = (u64::from(it.held_messages), it.held_bytes);
        let counted = model.groups[&id].pushed_to(*member, topic);
        allowed!(held == counted, "wire rule 8: {member} holds {held:?} by pushes, counted {counted:?}");
    }
    for (number, (partition, _)) in found.partitions_of(&state.topics[&found.topic]).enumerate() {
        let messages = topic.partitions[number].clone();
        let last = Seq::new(messages.last());
        let schedule = &state.topics[&found.topic].partitions[number];
        let group = model.groups.get_mut(&id).expect("the groups are the same");
        let key = |seq: u64| messages.get(seq).key;
        let in_partition = |text: String| format!("partition {number}: {text}");
        compare_pairs(group, number, partition, |seq| schedule.schedule.due_of(seq), last).map_err(in_partition)?;
        compare_counters(group, number, partition, key, last, &state.groups[&id].settings.rules())
            .map_err(in_partition)?;
        for member in found.members.keys() {
            let resent: Vec<_> = partition.held_by(*member).map(|(seq, _)| seq.get()).collect();
            let leases = group.partitions[number].leases().filter(|(_, lease)| lease.member == *member);
            let held: Vec<_> = leases.map(|(seq, _)| seq).collect();
            allowed!(resent == held, "wire rule 6: a resume sends {resent:?} again, {member} holds {held:?}");
        }
        let kept = partition.kept_from().get();
        allowed!(kept == messages.kept_from, "partition {number}: kept from {kept}, expected {}", messages.kept_from);
        let floor = group.partitions[number].unsettled().map(|(seq, _)| seq).next().unwrap_or(last.get() + 1);
        let found = schedule.floor(partition).get();
        allowed!(found == floor, "partition {number}: floor {found}, expected {floor}");
    }
    Ok(())
}

fn compare_pairs(
    group: &mut Group,
    number: usize,
    partition: &GroupPartition,
    due_of: impl Fn(Seq) -> Option<TopicTime>,
    last: Seq,
) -> Verdict {
    let obligation = &mut group.partitions[number];
    let at = (partition.position().get(), partition.replay_end().get());
    let expected = (obligation.position, obligation.offered_to);
    allowed!(at == expected, "P10: position and furthest position {at:?}, expected {expected:?}");
    let mut entries = partition.unsettled();
    for (seq, pair) in &mut obligation.pairs {
        let at = Seq::new(*seq);
        let owes = partition.owes(at, due_of(at));
        allowed!(owes == pair.open.is_some(), "P4, P6: message {seq} is owed: {owes}; {pair:?}");
        let due = partition.deferred_until(at).map(TopicTime::get);
        allowed!(due == pair.open.as_ref().and_then(|open| open.job.due), "P4: {seq} is due at {due:?}; {pair:?}");
        let is_packed = pair.open.as_ref().is_some_and(|open| open.packed);
        allowed!(partition.is_packed(at) == is_packed, "message {seq} is packed: {}; {pair:?}", !is_packed);
        let Some(open) = pair.open.as_mut().filter(|open| open.offered && !open.packed) else { continue };
        let Some((found, entry)) = entries.next() else { return Err(format!("P4: message {seq} is gone: {open:?}")) };
        let is_same = found == at && compare_entry(open, at, &entry, partition);
        allowed!(is_same, "P5, P7: message {found} is {entry:?}, expected message {seq} as {open:?}");
    }
    allowed!(entries.next().is_none(), "messages of which the model knows nothing");
    allowed!(obligation.pairs.len() as u64 == last.get(), "the model has a pair for each message");
    Ok(())
}

fn compare_entry(open: &mut Open, seq: Seq, entry: &Entry, partition: &GroupPartition) -> bool {
    use mortarmq_delivery::State;
    let of_entry = (entry.attempt.get(), entry.cause, entry.previous.get(), entry.fell_due().get());
    // A leased message is already ordered, so its due time no longer matters.
    let due = if open.stands == Stands::Waiting { open.due } else { 0 };
    let behind = entry.requeued().map_or(0, |requeued| seq.get() + u64::from(requeued.distance.get()));
    if (open.stands == Stands::Waiting && open.behind != behind)
        || of_entry != (open.attempt, open.cause, open.previous, due)
        || (entry.alone, entry.first_received) != (open.alone, open.first_received)
    {
        return false;
    }
    match (&entry.state, open.stands) {
        (State::Waiting { .. }, Stands::Waiting)
        | (State::Held, Stands::Held)
        | (State::Deferred { .. }, Stands::Deferred) => true,
        (State::Scheduled { due }, Stands::Scheduled { earliest, latest }) => {
            let due = due.get();
            open.stands = Stands::Scheduled { earliest: due, latest: due };
            (earliest..=latest).contains(&due)
        }
        (State::Leased(found), Stands::Leased(lease)) => {
            let granted = partition.granted(found);
            let (id, member, deadline) = (found.delivery_id.get(), granted.member, found.deadline.get());
            (id, member, deadline) == (lease.delivery, lease.member, lease.deadline)
                && (granted.grant == Grant::Pull) == lease.pull
                && granted.granted_at.commit_index.get() == lease.granted_at
        }
        (
            State::Waiting { .. } | State::Scheduled { .. } | State::Leased(_) | State::Deferred { .. } | State::Held,
            _,
        ) => false,
    }
}

fn compare_counters(
    group: &Group,
    number: usize,
    partition: &GroupPartition,
    key: impl Fn(u64) -> KeyHash,
    last: Seq,
    rules: &mortarmq_delivery::GroupRules,
) -> Verdict {
    let obligation = &group.partitions[number];
    let count = |test: &dyn Fn(&Open) -> bool| obligation.unsettled().filter(|(_, open)| test(open)).count() as u64;
    let dropped = |reason: &DropReason| obligation.count(Fate::Dropped(*reason));
    let expected = Counters {
        produced: obligation.lives(),
        delivered: obligation.count(Fate::Acked),
        dropped: DropReason::ALL.iter().map(dropped).sum(),
        dlq: obligation.count(Fate::Dead),
        depth: count(&|_| true),
    };
    let counters = partition.counters(last);
    allowed!(counters == expected, "P9: {counters:?}, counted {expected:?}");
    for reason in DropReason::ALL {
        let (found, counted) = (partition.dropped_by(*reason), dropped(reason));
        allowed!(found == counted, "P9: {found} dropped by {reason}, counted {counted}");
    }
    for cause in Cause::ALL.iter().filter(|cause| **cause != Cause::First) {
        let deliveries = obligation.pairs.values().flat_map(|pair| &pair.deliveries);
        let counted = deliveries.filter(|(_, other)| other == cause).count() as u64;
        let found = partition.retries_by(*cause);
        allowed!(found == counted, "P7: {found} deliveries {cause}, counted {counted}");
    }
    let skipped = obligation.unsettled().filter(|(seq, open)| !open.offered && *seq < obligation.position).count();
    let ready = ready(obligation, group.keeps_order(), key);
    for (what, found, counted) in [
        ("offered and not settled", partition.passed_over(), obligation.passed_over()),
        ("under max_passed_over", partition.limited_entries(rules), obligation.limited_entries()),
        ("deferred", partition.deferred_entries(), count(&|open| open.stands == Stands::Deferred)),
        ("packed", partition.packed(), count(&|open| open.packed)),
        ("leased", partition.in_flight(), count(&|open| matches!(open.stands, Stands::Leased(_)))),
        ("scheduled", partition.scheduled(), count(&|open| matches!(open.stands, Stands::Scheduled { .. }))),
        ("held", partition.unreadable(), count(&|open| open.stands == Stands::Held)),
        ("delayed and skipped", partition.delayed(), skipped as u64),
        ("ready", partition.ready_messages(), ready),
    ] {
        allowed!(found == counted, "P9: {found} messages {what}, counted {counted}");
    }
    Ok(())
}

/// Counts offered messages that wait for no timer and are first for a key with no lease.
fn ready(obligation: &Obligation, in_order: bool, key: impl Fn(u64) -> KeyHash) -> u64 {
    let mut keys: BTreeMap<KeyHash, (u64, bool)> = BTreeMap::new();
    for (seq, open) in obligation.unsettled().filter(|(_, open)| open.is_queued()) {
        let is_leased = matches!(open.stands, Stands::Leased(lease) if lease.ordered);
        keys.entry(key(seq)).or_insert((seq, false)).1 |= is_leased;
    }
    let is_free = |seq: u64| {
        let (first, is_leased) = keys[&key(seq)];
        !in_order || !key(seq).is_some() || (first == seq && !is_leased)
    };
    let waiting = obligation.unsettled().filter(|(_, open)| open.offered && open.stands == Stands::Waiting);
    waiting.filter(|(seq, _)| is_free(*seq)).count() as u64
}

/// Checks that waiters are notified: for a group when messages become ready, for a topic when some fall due.
pub(crate) fn compare_words(before: &State, after: &State, effects: &[Effect]) -> Verdict {
    let ready = |group: &mortarmq_shard::Group| group.partitions.made().map(|(_, it)| it.ready_messages()).sum::<u64>();
    for (id, group) in &after.groups {
        let was_ready = before.groups.get(id).map_or(0, ready);
        let told = effects.contains(&Effect::GroupProgressed(*id));
        allowed!(told || ready(group) <= was_ready, "P4: messages of group {id} came free, and nobody is told");
        for (number, partition) in group.partitions.made() {
            let Some(earlier) = before.groups.get(id).and_then(|group| group.partitions.get(number)) else { continue };
            let rules = group.settings.rules();
            let has_made_room = partition.limited_entries(&rules) < earlier.limited_entries(&rules);
            allowed!(told || !has_made_room, "P12: group {id} may pass over more messages, and nobody is told");
        }
    }
    for (id, group) in &after.groups {
        let is_changed = before.groups.get(id).is_some_and(|before| before.settings != group.settings);
        let told = effects.contains(&Effect::GroupChanged(*id));
        allowed!(told || !is_changed, "group {id} has other settings, and nobody is told");
    }
    for id in before.topics.values().filter_map(|topic| topic.parent) {
        let is_reported = effects.contains(&Effect::GroupDeleted(id));
        allowed!(is_reported == after.links.get(id).is_none(), "the end of link {id} is reported: {is_reported}");
    }
    let segment_bytes = after.defaults().segment_max_bytes;
    let told = effects.contains(&Effect::SegmentBytes(segment_bytes));
    allowed!(
        told || segment_bytes == before.defaults().segment_max_bytes,
        "segments of {segment_bytes}, and nobody is told"
    );
    for (id, topic) in &after.topics {
        let due = |at: DuePosition| before.now(topic).delay < at.due && at.due <= after.now(topic).delay;
        let fell_due = topic.partitions.iter().any(|partition| partition.schedule.places().any(due));
        let told = topic.groups.is_empty() || effects.contains(&Effect::TopicProgressed(*id));
        allowed!(told || !fell_due, "P4: messages of topic {id} fell due, and nobody is told");
    }
    Ok(())
}

/// Checks that files are deleted once their records are no longer needed, and not before.
pub(crate) fn compare_files(
    before: &BTreeMap<(TopicIncarnation, usize), u64>,
    model: &Model,
    effects: &[Effect],
) -> Verdict {
    let after = model.needed();
    let mut told: BTreeMap<(TopicIncarnation, usize), u64> = BTreeMap::new();
    for effect in effects {
        let Effect::Trim { topic, partition, below, history_below } = effect else { continue };
        allowed!(history_below == below, "the history goes below {history_below}, and the records below {below}");
        let place = (*topic, partition.index());
        let Some(needed) = after.get(&place) else { continue };
        allowed!(below.get() <= *needed, "P4: files of {place:?} go below {below}, and {needed} is needed");
        let furthest = told.entry(place).or_default();
        *furthest = below.get().max(*furthest);
    }
    for (place, needed) in before {
        let Some(now) = after.get(place).filter(|now| *now > needed) else { continue };
        let found = told.get(place);
        allowed!(found == Some(now), "files of {place:?} below {now} may go, and {found:?} was told");
    }
    Ok(())
}

/// Checks that the next wakeup misses no deadline and is not spurious.
fn compare_next_due(model: &Model, state: &State) -> Verdict {
    let mut dues = Vec::new();
    for obligation in model.groups.values().flat_map(|group| &group.partitions) {
        dues.extend(obligation.unsettled().filter_map(|(_, open)| match open.stands {
            Stands::Leased(lease) => Some(lease.deadline + model.gaps),
            Stands::Scheduled { latest, .. } => Some(latest),
            Stands::Waiting | Stands::Deferred | Stands::Held => open.job.due,
        }));
    }
    for messages in model.topics.values().flat_map(|topic| &topic.partitions) {
        let kept = messages.list.iter().skip(usize::try_from(messages.kept_from - 1).expect("small"));
        dues.extend(kept.map(|message| message.due).filter(|due| *due > model.time));
    }
    dues.extend(model.groups.keys().filter_map(|id| model.expires_at(*id)));
    for group in model.groups.values().filter(|group| group.is_exclusive()) {
        let owners = &group.owners.by_partition;
        dues.extend(owners.values().filter_map(|owner| Some(owner.ends_at? + model.gaps)));
        // Partitions that were added are assigned at once.
        dues.extend((owners.len() < group.partitions.len() && !group.members.is_empty()).then_some(model.gaps));
    }

    // In another shard, a deadline that has passed can be before the start of its clock.
    let start = model.time.saturating_sub(state.time.get());
    let found = state.next_due().map(|due| due.get().wrapping_add(model.time).wrapping_sub(state.time.get()));
    let expected = dues.into_iter().min().map(|due| due.max(start));
    // After the last group is deleted, due messages are reported again and dropped with the next batch.
    let is_told_anew = model.group_went && found.is_some_and(|due| due <= model.time);
    let has_due = |topic: &Topic| topic.partitions.iter().any(|it| it.schedule.has_due(state.now(topic).delay));
    if is_told_anew && state.topics.values().any(|topic| has_due(topic)) {
        return Ok(());
    }
    allowed!(found == expected, "woken at {found:?}, expected {expected:?}");
    Ok(())
}
