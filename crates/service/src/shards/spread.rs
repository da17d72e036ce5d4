//! Decides which families move to which shards. A family weighs its share of the stored bytes plus its share of the recent traffic.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mortarmq_admin_api::LargeFamily;
use mortarmq_calls::FamilyLoad;
use mortarmq_shard::family::Key;
use mortarmq_shard::placement::plan::{STEPS_MAX, Step};
use mortarmq_types::ShardId;

/// A plan in the making, in which each family moves at most once.
#[derive(Default)]
pub(super) struct Spread {
    /// The weight of each shard that takes topics.
    weights: BTreeMap<ShardId, u64>,
    /// The families that have not moved, each with its weight, heaviest first.
    families: BTreeMap<ShardId, Vec<(u64, FamilyLoad)>>,
    pub(super) steps: Vec<Step>,
    pub(super) large_families: Vec<LargeFamily>,
}

impl Spread {
    pub(super) fn new(targets: BTreeSet<ShardId>, loads: Vec<FamilyLoad>) -> Self {
        let size = |load: &FamilyLoad| load.bytes + load.topics.max(1) * EMPTY_BYTES;
        let bytes: u64 = loads.iter().map(size).sum();
        let traffic = loads.iter().map(|load| load.traffic).sum::<u64>().max(TRAFFIC_MIN);
        let share = |part: u64, whole: u64| ((u128::from(part) << 32) / u128::from(whole)) as u64;

        let mut weights: BTreeMap<_, _> = targets.into_iter().map(|shard| (shard, 0)).collect();
        let mut families: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for load in loads {
            let weight = share(size(&load), bytes) + share(load.traffic, traffic);
            weights.entry(load.shard).and_modify(|sum| *sum += weight);
            families.entry(load.shard).or_default().push((weight, load));
        }

        for list in families.values_mut() {
            list.sort_by_key(|(weight, _)| Reverse(*weight));
        }
        Self { weights, families, ..Self::default() }
    }

    /// Lists the families of several topics that outweigh a shard's even share by more than a quarter.
    pub(super) fn find_large_families(&mut self) {
        let all = self.families.values().flatten();
        let total: u64 = all.clone().map(|(weight, _)| weight).sum();
        let large = all.filter(|(weight, load)| load.topics > 1 && 4 * weight * self.weights.len() as u64 > 5 * total);

        let describe = |(weight, load): &(u64, FamilyLoad)| LargeFamily {
            name: load.topic.clone(),
            topics: load.topics,
            percent: (100 * weight + total / 2) / total,
            ties: load.ties.clone(),
        };
        self.large_families = large.map(describe).collect();
    }

    /// Moves the families out of a shard that is not a target.
    pub(super) fn empty(&mut self, shard: ShardId) {
        for (weight, load) in self.families.remove(&shard).unwrap_or_default().into_iter().take(STEPS_MAX) {
            self.move_to_lightest(weight, load);
        }
    }

    /// Moves families to the lightest shard until no other can be lightened by 5%.
    pub(super) fn level(&mut self) {
        while self.steps.len() < STEPS_MAX {
            let mut sources: Vec<ShardId> = self.weights.keys().copied().collect();
            sources.sort_by_key(|shard| Reverse(self.weights[shard]));

            let next = sources.into_iter().find_map(|shard| Some((shard, self.best_family(shard)?)));
            let Some((shard, index)) = next else { return };
            let (weight, load) = self.families.entry(shard).or_default().remove(index);
            self.move_to_lightest(weight, load);
        }
    }

    /// The index of the heaviest family that is worth moving out of a shard.
    fn best_family(&self, shard: ShardId) -> Option<usize> {
        let own = self.weights[&shard];
        let gap = own - self.weights.values().min()?;
        let families = self.families.get(&shard)?;

        // A heavier family would mostly move the imbalance along with it.
        let first = families.partition_point(|(weight, _)| 3 * weight > 2 * gap);
        let movable: u64 = families[first..].iter().map(|(weight, _)| weight).sum();
        (movable.min(gap / 2) > own / 20).then_some(first)
    }

    fn move_to_lightest(&mut self, weight: u64, FamilyLoad { topic, shard: from, bytes, .. }: FamilyLoad) {
        let Some((&to, sum)) = self.weights.iter_mut().min_by_key(|(_, sum)| **sum) else { return };

        *sum += weight;
        self.weights.entry(from).and_modify(|sum| *sum -= weight);
        self.steps.push(Step::Family { key: Key::Name(topic), from, to, bytes });
    }
}

/// Added to each topic's size, so that new topics spread too.
const EMPTY_BYTES: u64 = 64 << 10;
/// Keeps a few messages in an idle cluster from outweighing all stored bytes.
const TRAFFIC_MIN: u64 = 200;

#[cfg(test)]
mod tests {
    use super::*;

    /// Each family is its shard, its size in MiB and its traffic, and is named by its index.
    fn spread(shards: u32, families: &[(u32, u64, u64)]) -> Spread {
        let load = |(index, &(shard, mib, traffic)): (usize, &(u32, u64, u64))| FamilyLoad {
            topic: index.to_string(),
            shard: ShardId::new(shard),
            bytes: mib << 20,
            traffic,
            topics: 1,
            ties: Vec::new(),
        };
        Spread::new((0..shards).map(ShardId::new).collect(), families.iter().enumerate().map(load).collect())
    }

    fn moves(spread: Spread) -> Vec<String> {
        let shown = |step| match step {
            Step::Family { key: Key::Name(topic), to, .. } => format!("{topic} to {to}"),
            other => panic!("{other:?}"),
        };
        spread.steps.into_iter().map(shown).collect()
    }

    fn leveled(shards: u32, families: &[(u32, u64, u64)]) -> Vec<String> {
        let mut spread = spread(shards, families);
        spread.level();
        moves(spread)
    }

    #[test]
    fn equal_families_spread_evenly() {
        assert_eq!(leveled(2, &[(0, 0, 0); 12]).len(), 6);
        assert_eq!(leveled(3, &[(0, 9, 99); 6]), ["0 to 1", "1 to 2", "2 to 1", "3 to 2"]);
        assert_eq!(leveled(2, &[(0, 1, 0); 100]).len(), 48, "small families add up");
        assert_eq!(leveled(2, &[(0, 1, 0); 5000]).len(), STEPS_MAX);
    }

    #[test]
    fn hot_family_keeps_its_shard_to_itself() {
        assert_eq!(leveled(2, &[(0, 10, 0), (0, 20, 900), (0, 10, 0)]), ["0 to 1", "2 to 1"]);
    }

    #[test]
    fn small_gains_move_nothing() {
        for families in [&[][..], &[(0, 50, 0)], &[(0, 99, 0), (0, 1, 0)], &[(0, 9, 0), (0, 9, 1), (1, 9, 0)]] {
            assert_eq!(leveled(2, families), [""; 0], "{families:?}");
        }
    }

    #[test]
    fn emptied_shard_fills_the_lightest() {
        let mut spread = spread(2, &[(0, 10, 0), (2, 5, 0), (2, 30, 0), (2, 5, 0)]);
        spread.empty(ShardId::new(2));
        assert_eq!(moves(spread), ["2 to 1", "1 to 0", "3 to 0"]);
    }
}
