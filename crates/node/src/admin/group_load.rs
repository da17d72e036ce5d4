//! The load of one consumer group: its demand, and its deepest keys.

use std::cmp::Reverse;

use mortarmq_admin_api::{DemandView, KeyView, KeysView, group_set_command};
use mortarmq_calls::Failure;
use mortarmq_calls::refusal::failure;
use mortarmq_delivery::KeyDepth;
use mortarmq_shard::names::check_name;
use mortarmq_shard::{Refusal, State, Topic};
use mortarmq_types::{KeyHash, Partition};
use mortarmq_wire::ErrorCode;

use crate::admin::operations::unknown_group;
use crate::base::{Base, Freshness};

/// The demand of a group. One that does not exist yet needs one worker to create it, if there is anything to receive.
pub(crate) fn demand(base: &Base, topic: &Topic, group: &str, freshness: Freshness) -> Result<DemandView, Failure> {
    check_name(group).map_err(|error| failure(&Refusal::Name(error)))?;
    if freshness == Freshness::Stale {
        let text = "the demand is unknown, because this node has no leader or majority: retry";
        return Err(Failure::new(ErrorCode::ReadOnlyDegraded, text));
    }

    let Some(id) = topic.groups.get(group) else {
        let runnable = topic.partitions.iter().any(|stored| stored.kept.first_seq <= stored.last_seq).into();
        return Ok(DemandView { demand: runnable, in_flight: 0, runnable, exists: false });
    };
    let found = base.state().demand(&base.state().groups[id], base.time());
    Ok(DemandView { demand: found.total(), in_flight: found.in_flight, runnable: found.runnable, exists: true })
}

/// The deepest keys of a fair group. The state has only their hashes, so a row with a key lacks its text.
pub(crate) fn keys(state: &State, topic: &Topic, group_name: &str) -> Result<KeysView, Failure> {
    let group = &state.groups[topic.groups.get(group_name).ok_or_else(|| unknown_group(&topic.name, group_name))?];
    if !group.settings.is_fair() {
        let command = group_set_command(&topic.name, group_name, &["fair=true".to_owned()]);
        let text = format!("only a fair group counts its messages by key; to make this one fair: {command}");
        return Err(Failure::new(ErrorCode::GroupExistsMismatch, text));
    }

    let entries_max = ENTRIES_MAX / topic.partitions.len();
    let mut keys = Vec::new();
    for (number, (own, stored)) in group.partitions_of(topic).enumerate() {
        let mut depths: Vec<_> = own.key_depths(entries_max).into_iter().collect();
        if !topic.has_keys {
            // Without keys, the position does not run ahead.
            let depth = own.counters(stored.last_seq).depth;
            depths = vec![(KeyHash::NONE, KeyDepth { depth, leases: own.in_flight(), example: stored.last_seq })];
        }

        depths.retain(|(_, found)| found.depth > 0);
        depths.sort_by_key(|(_, found)| Reverse(found.depth));
        keys.extend(depths.into_iter().take(KEYS_MAX).map(|(key, found)| KeyView {
            key: (!key.is_some()).then(String::new),
            partition: Partition::from_index(number).get(),
            depth: found.depth,
            leases: found.leases,
            sequence: found.example.get(),
        }));
    }

    keys.sort_by_key(|key| Reverse(key.depth));
    keys.truncate(KEYS_MAX);
    Ok(KeysView { keys })
}

const KEYS_MAX: usize = 20;
/// The most entries that one response visits.
const ENTRIES_MAX: usize = 262_144;
