//! Checks that the shards agree with each other, with the placement table and with the hosts.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_node::Node;
use mortarmq_shard::family::Entity;
use mortarmq_shard::placement::{Decision, TopicRow, key_of};
use mortarmq_shard::{Catalog, Overview};
use mortarmq_types::{MoveId, TopicIncarnation};

use super::{Fleet, shard_id};

/// The committed state of all shards.
#[derive(Default)]
pub(super) struct Seen {
    /// The latest overview that any replica of each shard has applied.
    pub(super) overviews: Vec<Overview>,
    /// Every topic that has ever been live.
    topics: BTreeMap<TopicIncarnation, Topic>,
    /// The moves that gave their family to the target. A source that is removed may never drop its copy.
    done_moves: BTreeSet<MoveId>,
}

#[derive(Debug, PartialEq, Eq)]
struct Topic {
    name: String,
    /// Whether a shard serves it, or it is on its way to one.
    is_live: bool,
}

impl Fleet {
    /// Whether every running host has the latest tables, knows every leader, and lists exactly the live topics.
    #[must_use]
    pub fn are_hosts_current(&self) -> bool {
        self.outdated_host().is_none()
    }

    /// Describes the first host that is out of date.
    fn outdated_host(&self) -> Option<String> {
        let live = self.seen.topics.iter().filter(|(_, topic)| topic.is_live);
        let live: BTreeMap<&str, _> = live.map(|(id, topic)| (topic.name.as_str(), *id)).collect();

        self.machines.iter().enumerate().find_map(|(node, machine)| {
            let host = machine.host.as_ref()?;
            let listed = ids_by_name(host.catalog());
            if *host.tables().placement != *self.table() {
                Some(format!("node {node} has an old placement table"))
            } else if let Some((shard, _)) = host.leaders().find(|(_, leader)| leader.is_none()) {
                Some(format!("node {node} knows no leader of shard {shard}"))
            } else {
                (listed != live).then(|| format!("node {node} lists {listed:?} instead of {live:?}"))
            }
        })
    }

    /// The shards that were not removed.
    pub(super) fn listed_shards(&self) -> impl Iterator<Item = usize> {
        (0..self.shards.len()).filter(|shard| !self.table().is_removed(shard_id(*shard)))
    }

    /// Describes what the controller or the hosts have yet to do, if anything.
    pub(super) fn unfinished_placement(&self) -> Option<String> {
        let is_live = |id| self.seen.topics.get(id).is_some_and(|topic| topic.is_live);
        let defaults = |shard: usize| Some(self.shards[shard].world.main_node()?.shard().state().defaults());
        let has_replicas = |shard: usize| self.nodes().any(|node| self.shards[shard].is_up(node));
        // A workload always has calls of its own, but one of the test could still start a move.
        let has_calls = |node: &usize| {
            self.machines[*node].open_calls > 0 || (self.shards[0].world.is_scripted && self.host(*node).has_calls())
        };

        if let Some((shard, row)) =
            self.table().shards().iter().find(|(_, row)| !row.is_open || row.issued() > row.confirmed)
        {
            Some(format!("shard {shard} lags behind the table: {row:?}"))
        } else if let Some(shard) = self.listed_shards().skip(1).find(|shard| !self.may_lose_replica(*shard)) {
            Some(format!("a replica of shard {shard} does not vote"))
        } else if let Some(shard) = self.listed_shards().find(|shard| defaults(*shard) != defaults(0)) {
            Some(format!("shard {shard} has other defaults than shard 0"))
        } else if let Some((id, row)) = self.table().undecided().next() {
            Some(format!("move {id} does not end: {row:?}"))
        } else if self.table().plan().is_running {
            Some(format!("a plan does not end: {:?}", self.table().plan()))
        } else if let Some(shard) = self.table().removed().keys().find(|shard| has_replicas(shard.get() as usize)) {
            Some(format!("removed shard {shard} still has a replica"))
        } else if let Some(row) = self.table().topics().find(|row| !is_live(&row.permit.id)) {
            Some(format!("a row has no topic: {row:?}"))
        } else if let Some(node) = self.nodes().find(has_calls) {
            Some(format!("the host of node {node} has unfinished calls"))
        } else {
            self.outdated_host()
        }
    }

    /// Looks at what the shards have committed since the last step.
    pub(super) fn check_shards(&mut self) {
        self.seen.overviews.resize_with(self.shards.len(), Overview::default);

        let mut has_changed = false;
        for (script, known) in self.shards.iter().zip(&mut self.seen.overviews) {
            let running = script.nodes().filter(|node| script.is_up(*node)).map(|node| script.node(node));
            let latest = running.max_by_key(|replica| replica.applied_log_index());
            let is_news = |replica: &&Node| {
                replica.applied_log_index() > known.version && !known.is_current(replica.shard().state())
            };

            if let Some(replica) = latest.filter(is_news) {
                *known = replica.overview();
                has_changed = true;
            }
        }

        if has_changed {
            self.check_topics();
        }
        while self.shards.len() < self.table().shards().len() {
            self.add_world();
        }
    }

    /// Checks that each name and each incarnation stands for one topic in one shard, and that a deleted topic cannot return.
    fn check_topics(&mut self) {
        let Seen { overviews, topics, done_moves } = &mut self.seen;
        let table = &overviews[0].placement;
        done_moves.extend(table.moves().iter().filter(|(_, row)| row.decision == Some(Decision::Done)).map(|it| it.0));
        let mut shards = BTreeMap::new();

        for (shard, overview) in overviews.iter().enumerate() {
            for (name, id) in ids_by_name(&overview.catalog) {
                let holder = *shards.entry(key_of(name)).or_insert(shard);
                assert_eq!(holder, shard, "{name} is live in two shards");
                assert!(!table.is_in_use() || table.shard_of(id) == Some(shard_id(shard)), "{name} lacks its row");

                let topic = || Topic { name: name.to_owned(), is_live: true };
                assert_eq!(*topics.entry(id).or_insert_with(topic), topic(), "incarnation {id} is used again");
            }
        }

        for (id, topic) in topics {
            let holds = |Overview { catalog, applied_placement, .. }: &Overview| {
                let mut paused = applied_placement.exported.iter().filter(|(id, _)| !done_moves.contains(id));
                catalog.topic(&topic.name).is_some_and(|listing| listing.id == *id)
                    || paused.any(|(_, family)| family.0.contains(&Entity::Topic(*id)))
            };
            let is_arriving =
                |row: &TopicRow| overviews[row.shard.get() as usize].applied_placement.applied < row.since;
            topic.is_live = overviews.iter().any(holds) || table.topic_by_id(*id).is_some_and(is_arriving);

            let mut permits = overviews.iter().filter_map(|overview| overview.applied_placement.permit(&topic.name));
            assert!(permits.all(|permit| permit.id != *id), "a shard may create incarnation {id} a second time");
        }
    }
}

fn ids_by_name(catalog: &Catalog) -> BTreeMap<&str, TopicIncarnation> {
    catalog.topics().map(|(name, listing)| (name.as_str(), listing.id)).collect()
}
