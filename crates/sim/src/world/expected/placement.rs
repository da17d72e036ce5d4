//! A message keeps its key, and a link places its copy by priority, by key or by its original's partition (P8).
//!
//! The checker compares a key's order only within a partition, so it cannot see a key that is spread over several.

use std::collections::BTreeMap;

use mortarmq_node::Delivery;
use mortarmq_shard::Setting;
use mortarmq_shard::record::key_hash;
use mortarmq_types::Partition;

use crate::clients::value::Held;
use crate::topics::{ADDED_PARTITIONS_MAX, TopicPlan};
use crate::world::World;

/// The producers' messages, by number.
#[derive(Default)]
pub(crate) struct Originals {
    pub(crate) keys: BTreeMap<u64, Vec<u8>>,
    /// The partition of each confirmed one.
    pub(crate) partitions: BTreeMap<u64, Partition>,
}

impl World {
    pub(crate) fn check_placement(&mut self, delivery: &Delivery, content: &Held) {
        let Ok(message) = content.message.parse::<u64>() else { return };
        let Some(known) = self.topics.incarnation(delivery.topic) else { return };
        let key = content.key.as_deref().unwrap_or_default().as_bytes();

        // A redriven dead letter that has lost its value has also lost its key.
        if self.lost_values.is_empty() && self.originals.keys.get(&message).is_some_and(|sent| sent != key) {
            return self.fail(format!("P11: message {message} arrived with another key: {:?}", content.key));
        }

        let child = self.topics.get(known.topic);
        let Some(parent) = child.parent.map(|parent| self.topics.get(parent)) else { return };
        let key = self.originals.keys.get(&message).map_or(key, Vec::as_slice);
        let original = self.originals.partitions.get(&message).map(|partition| partition.get());
        let found = delivery.partition.get();

        let is_right = if child.has_priorities {
            original.is_none_or(|original| found == original.min(child.partitions - 1))
        } else if !key.is_empty() {
            partition_counts(child).any(|count| (key_hash(key).get() & 0xFFFF_FFFF) % count == u64::from(found))
        } else {
            let are_equal = child.partitions == parent.partitions && !child.may_have_grown && !parent.may_have_grown;
            !are_equal || original.is_none_or(|original| found == original)
        };
        if !is_right {
            let what = if key.is_empty() { "a message without a key" } else { "a key" };
            self.fail(format!(
                "P8: a link misplaced {what}: message {message} is in partition {found} of {}",
                child.name
            ));
        }
    }
}

/// The numbers of partitions that a topic may have had. One that is re-created after it has grown has the default number.
fn partition_counts(plan: &TopicPlan) -> impl Iterator<Item = u64> {
    let first = u64::from(plan.partitions);
    let last = if plan.may_have_grown { first + ADDED_PARTITIONS_MAX } else { first };

    (first..=last).chain(plan.may_have_grown.then(|| Setting::Partitions.default_value()))
}
