//! Copies a family from one state to another, and removes one. An export copies it into a blank state, and an adoption out of that.

use std::collections::BTreeSet;
use std::sync::Arc;

use mortarmq_delivery::Now;
use mortarmq_types::{ClusterTime, CommitIndex, TopicIncarnation, mutant};

use super::{Family, Image};
use crate::catalog::Listing;
use crate::exchange::traffic::Traffic;
use crate::exchange::{Exchange, ExchangeId};
use crate::recurring::Recurring;
use crate::state::{State, Topic};

/// The time for which a family was paused. Its lease time excludes that, because no consumer could settle or renew (P5).
#[derive(Clone, Copy, Default)]
struct Pause {
    cluster_ms: u64,
    delay_ms: u64,
}

impl Pause {
    /// The pause of an image that a shard adopts now. As in any outage, only delays count what the shard's own clock has missed.
    fn of(image: &Image, shard: &State) -> Self {
        if !shard.copies_tables() {
            return Self::default();
        }

        let cluster_ms = if image.since == ClusterTime::ZERO { 0 } else { shard.time.since_ms(image.since) };
        let wall_ms = shard.wall.get().saturating_sub(image.state.wall.get());
        let has_missed = wall_ms.saturating_sub(cluster_ms) >= State::MISSED_MIN_MS;
        Self { cluster_ms, delay_ms: if has_missed { wall_ms } else { cluster_ms } }
    }

    const fn after(self, now: Now) -> Now {
        Now { cluster: now.cluster.after_ms(self.cluster_ms), delay: now.delay.after_ms(self.delay_ms), ..now }
    }
}

impl State {
    /// A state that has this one's clocks, counters and defaults, and only this family.
    pub(crate) fn extract(&self, family: &Family) -> Self {
        let mut image = Self {
            time: self.time,
            wall: self.wall,
            gaps_ms: self.gaps_ms,
            missed_ms: self.missed_ms,
            defaults: self.defaults.clone(),
            last_group_id: self.last_group_id,
            ..Self::default()
        };
        image.copy_family(self, family, Pause::default());
        if self.is_sharded() {
            image.copy_sessions(self);
        }

        mutant!(
            ImageOmitsKeys,
            for topic in image.topics.values_mut() {
                image.entries.keys -= std::mem::take(&mut Arc::make_mut(topic).keys).len();
            }
        );
        image
    }

    /// Adds everything in an image that has passed [`Self::check_adoptable`].
    pub(crate) fn absorb(&mut self, image: &Image) {
        self.copy_family(&image.state, &image.family(), Pause::of(image, self));
        self.copy_sessions(&image.state);
    }

    /// Removes a family. Unlike a deletion, this frees its memory at once, because the same ids may return.
    pub(crate) fn remove_family(&mut self, family: &Family) {
        self.delete_exchanges(family.exchanges().cloned().collect());

        for id in family.topics() {
            if let Some(link) = self.topics[&id].parent {
                self.remove_link(link);
            }
            self.links.ended.remove(&id);
        }

        let groups: BTreeSet<_> = family.topics().flat_map(|id| self.topics[&id].groups.values().copied()).collect();
        self.ending.retain(|(group, ..)| !groups.contains(group));

        // In descending order, no topic's removal changes the label of the others.
        for id in family.topics().collect::<Vec<_>>().into_iter().rev() {
            self.remove_topic_now(id);
        }
    }

    fn copy_family(&mut self, from: &Self, family: &Family, pause: Pause) {
        self.raise_counters(from);

        for id in family.topics() {
            self.copy_topic(from, id, pause);
        }
        for id in family.topics() {
            self.copy_link(from, id);
            self.ties.tie(from.ties.label(id).into_iter().chain([id]));
            self.retime_topic(id);
        }

        self.copy_ending(from, family);
        self.copy_schedules(from, family);
        self.copy_exchanges(from, family, pause);
    }

    /// Keeps every position of the family in the past (P10).
    fn raise_counters(&mut self, from: &Self) {
        self.commit_index = self.commit_index.max(from.commit_index);
        self.epoch = self.epoch.max(from.epoch);
        self.last_delivery = self.last_delivery.max(from.last_delivery);
        self.last_topic = self.last_topic.max(from.last_topic);
    }

    /// Copies a topic with its groups, but without links and cached index entries.
    fn copy_topic(&mut self, from: &Self, id: TopicIncarnation, pause: Pause) {
        let original = &from.topics[&id];
        let mut clock = self.offsets_to(pause.after(from.now(original)));
        mutant!(AdoptKeepsClock, clock = original.clock);

        let mut topic = Topic { clock, children: Vec::new(), parent: None, facts: 0, ..Topic::clone(original) };
        for partition in topic.partitions.iter_mut().filter(|partition| !partition.facts.is_empty()) {
            let partition = Arc::make_mut(partition);
            partition.facts.clear(partition.last_seq);
        }

        for group_id in topic.groups.values() {
            let group = from.groups[group_id].clone();
            self.entries.count_groups(id, 0, group.partitions.counted());
            self.groups.insert(*group_id, group);
        }

        self.dead_letter_ids.extend(from.dead_letter_ids.get(&id).map(|reserved| (id, *reserved)));
        self.forwarding.extend(from.forwarding_of(id));
        for task in from.move_tasks.of(id).iter().rev() {
            self.move_tasks.add(id, task.clone());
        }

        Arc::make_mut(&mut self.catalog).list(topic.name.clone(), Listing::clone(from.listing(id)));
        self.insert_topic(id, topic);
    }

    /// Copies the link to a topic, or the counters of its last one.
    fn copy_link(&mut self, from: &Self, child: TopicIncarnation) {
        if let Some(id) = from.topics[&child].parent {
            self.insert_link(id, from.links[id].clone());
        }
        if let Some(ended) = from.links.ended.get(&child) {
            self.links.ended.insert(child, Arc::clone(ended));
        }
    }

    /// Copies the members whose leases are still being ended.
    fn copy_ending(&mut self, from: &Self, family: &Family) {
        let groups: BTreeSet<_> = family.topics().flat_map(|id| from.topics[&id].groups.values()).collect();
        self.ending.extend(from.ending.iter().filter(|(group, ..)| groups.contains(group)));
    }

    fn copy_schedules(&mut self, from: &Self, family: &Family) {
        let mut originals = family.topics().flat_map(|id| from.recurring.of_topic(&from.topics[&id].name)).peekable();
        if originals.peek().is_none() {
            return;
        }

        let taken: BTreeSet<_> = self.recurring.all().map(|found| found.turn.revision).collect();
        for original in originals {
            let mut schedule = Recurring::clone(original);
            if taken.contains(&schedule.turn.revision) {
                schedule.turn.revision = self.unused_index();
            }
            self.recurring.insert(schedule);
        }
    }

    fn copy_exchanges(&mut self, from: &Self, family: &Family, pause: Pause) {
        let taken = self.exchange_ids();

        for name in family.exchanges() {
            let original = from.catalog.exchanges.get(name).expect("a family's exchanges exist");
            let mut exchange = Exchange::clone(original);
            if taken.contains(&exchange.id) {
                exchange.id = ExchangeId(self.unused_index());
            }

            if let Some(traffic) = from.routing.traffic.get(&original.id) {
                let clock = self.offsets_to(pause.after(from.read_clock(traffic.clock)));
                self.insert_traffic(exchange.id, Traffic { clock, ..Traffic::clone(traffic) });
            }
            self.exchanges_mut().insert(exchange);
        }
    }

    /// Adds the results in the streams of sessions. Any of them may be for the family, and a repeat goes where that is (P3).
    fn copy_sessions(&mut self, from: &Self) {
        let Some(traffic) = from.routing.traffic.get(&ExchangeId::DEFAULT) else { return };
        let then = from.read_clock(traffic.clock).cluster;

        self.change_route_producers(ExchangeId::DEFAULT, |producers, now| {
            producers.merge(&traffic.producers, then, now)
        });
    }

    /// A commit index that no command has. Exchanges and schedules are identified by one, so those of two shards can be equal.
    fn unused_index(&mut self) -> CommitIndex {
        self.commit_index = self.commit_index.next();
        self.commit_index
    }
}
