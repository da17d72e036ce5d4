//! Recorded ties: between topics that a transaction, a route or a move task has changed together, or that an operator has tied.
//!
//! Topics that are tied, directly or through others, have the same label. It is the lowest of their incarnations, which means the
//! same in every shard. A topic without ties has no label.
//!
//! # Invariants
//! 1. Each label belongs to at least two existing topics, and is the lowest of them.
//! 2. `by_label` holds exactly the entries of `labels`.

use imbl::{OrdMap, OrdSet};
use mortarmq_types::TopicIncarnation;

/// The recorded ties of a shard. The maps are persistent, so a snapshot shares them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ties {
    labels: OrdMap<TopicIncarnation, TopicIncarnation>,
    by_label: OrdSet<(TopicIncarnation, TopicIncarnation)>,
}

impl Ties {
    pub(crate) fn label(&self, topic: TopicIncarnation) -> Option<TopicIncarnation> {
        self.labels.get(&topic).copied()
    }

    /// Each topic that is not its own label, with its label, ascending. Tying these pairs restores all ties.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (TopicIncarnation, TopicIncarnation)> {
        self.labels.iter().map(|(topic, label)| (*topic, *label)).filter(|(topic, label)| topic != label)
    }

    /// Ties existing topics to each other.
    pub(crate) fn tie(&mut self, topics: impl IntoIterator<Item = TopicIncarnation>) {
        let mut topics = topics.into_iter();
        let Some(first) = topics.next() else { return };

        for other in topics {
            let [one, two] = [first, other].map(|topic| self.label(topic).unwrap_or(topic));
            if one != two {
                let lowest = one.min(two);
                self.set(lowest, lowest);
                self.relabel(one.max(two), lowest);
            }
        }
    }

    /// Forgets the ties of one topic. The others stay tied to each other.
    pub(crate) fn untie(&mut self, topic: TopicIncarnation) {
        let Some(label) = self.remove(topic) else { return };

        let rest: Vec<_> = self.labeled(label).take(2).collect();
        match rest[..] {
            [only] => _ = self.remove(only),
            [lowest, _] if topic == label => self.move_all(label, lowest),
            _ => {}
        }
    }

    /// Asserts the invariants.
    pub(crate) fn check(&self, exists: impl Fn(TopicIncarnation) -> bool) {
        assert_eq!(self.labels.len(), self.by_label.len(), "ties, invariant 2");
        for (topic, label) in &self.labels {
            let mut labeled = self.labeled(*label);
            assert!(exists(*topic) && labeled.next() == Some(*label), "ties, invariant 1: {topic}");
            assert!(labeled.next().is_some(), "ties, invariant 1: {topic} is alone");
            assert!(self.by_label.contains(&(*label, *topic)), "ties, invariant 2: {topic}");
        }
    }

    /// Gives a new label to the topic `old`, and to all that have it as their label.
    fn relabel(&mut self, old: TopicIncarnation, new: TopicIncarnation) {
        self.set(old, new);
        self.move_all(old, new);
    }

    fn move_all(&mut self, old: TopicIncarnation, new: TopicIncarnation) {
        for topic in self.labeled(old).collect::<Vec<_>>() {
            self.set(topic, new);
        }
    }

    fn labeled(&self, label: TopicIncarnation) -> impl Iterator<Item = TopicIncarnation> {
        self.by_label.range((label, TopicIncarnation::ZERO)..=(label, TopicIncarnation::MAX)).map(|(_, topic)| *topic)
    }

    fn set(&mut self, topic: TopicIncarnation, label: TopicIncarnation) {
        self.remove(topic);
        self.labels.insert(topic, label);
        self.by_label.insert((label, topic));
    }

    fn remove(&mut self, topic: TopicIncarnation) -> Option<TopicIncarnation> {
        let label = self.labels.remove(&topic)?;
        self.by_label.remove(&(label, topic));
        Some(label)
    }
}

#[cfg(test)]
mod tests {
    use mortarmq_util::Rng;

    use super::*;

    #[test]
    fn labels_match_plain_sets() {
        let mut random = Rng::new(1);
        let mut ties = Ties::default();
        // The number of each topic's set.
        let mut sets: Vec<u64> = (0..12).collect();

        for fresh in 12..5000 {
            let [one, two] = [(); 2].map(|()| random.below(12));
            if random.coin() {
                ties.untie(one.into());
                sets[one as usize] = fresh;
            } else {
                ties.tie([one.into(), two.into()]);
                let merged = [sets[one as usize], sets[two as usize]];
                sets = sets.iter().map(|set| if merged.contains(set) { fresh } else { *set }).collect();
            }

            ties.check(|_| true);
            for topic in 0..12 {
                let tied: Vec<u64> = (0..12).filter(|other| sets[*other as usize] == sets[topic as usize]).collect();
                assert_eq!(ties.label(topic.into()), (tied.len() > 1).then(|| tied[0].into()));
            }
        }
    }
}
