//! Families: the topics and exchanges that one command can change together, and that must therefore share a shard.
//!
//! Most ties follow from the state, such as a link or a binding. `ties` records those that do not. `moves` holds a shard's part in
//! moving a family, whose `tables` travel ahead of its `image`. `transfer` copies one between two states.

mod cache;
mod draft;
mod image;
pub(crate) mod moves;
mod progress;
mod tables;
pub(crate) mod ties;
mod transfer;

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mortarmq_types::TopicIncarnation;

use crate::names::source_name;
use crate::state::{State, Topic};

pub use draft::Draft;
pub(crate) use draft::{ReceivedDraft, UnchangedRows};
pub use image::{BackgroundWork, Image, IncomingFamily};
pub use moves::{IMAGE_BYTES_MAX, MOVES_MAX, Move, MoveError};
pub use progress::{Arrived, Cursor, LedgerOffset, Progress};
pub use tables::{LastRows, Tables};

/// A topic or an exchange.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Entity {
    /// A topic.
    Topic(TopicIncarnation),
    /// An exchange, by name. The default exchange belongs to its shard, and to no family.
    Exchange(Arc<str>),
}

/// The way in which a request or a setting names an entity, which may not exist.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Key {
    /// A topic's incarnation.
    Id(TopicIncarnation),
    /// A topic's name.
    Name(String),
    /// An exchange's name.
    Exchange(String),
}

/// Topics and exchanges that are tied to each other, and to nothing else.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Family(pub BTreeSet<Entity>);

impl Key {
    /// The entity at which dead letters with these settings enter. The default exchange takes the key for the name of a topic.
    #[must_use]
    pub fn of_forward(exchange: Option<&str>, routing_key: Option<&str>) -> Option<Self> {
        Some(match exchange? {
            "" => Self::Name(routing_key?.to_owned()),
            name => Self::Exchange(name.to_owned()),
        })
    }
}

impl From<Entity> for Key {
    fn from(entity: Entity) -> Self {
        match entity {
            Entity::Topic(id) => Self::Id(id),
            Entity::Exchange(name) => Self::Exchange(name.to_string()),
        }
    }
}

impl Family {
    /// Its topics, ascending.
    pub fn topics(&self) -> impl Iterator<Item = TopicIncarnation> {
        self.0.iter().filter_map(|entity| match entity {
            Entity::Topic(id) => Some(*id),
            Entity::Exchange(_) => None,
        })
    }

    /// The names of its exchanges, ascending.
    pub fn exchanges(&self) -> impl Iterator<Item = &Arc<str>> {
        self.0.iter().filter_map(|entity| match entity {
            Entity::Topic(_) => None,
            Entity::Exchange(name) => Some(name),
        })
    }
}

impl State {
    /// The live entity that a key belongs to. Any name that shares a topic's row in the placement table belongs to that topic.
    #[must_use]
    pub fn entity_of(&self, key: &Key) -> Option<Entity> {
        match key {
            Key::Id(id) => self.topics.contains_key(id).then_some(Entity::Topic(*id)),
            Key::Name(name) => self.topic_like(source_name(name).unwrap_or(name)).map(Entity::Topic),
            Key::Exchange(name) => self.catalog.exchanges.get(name).map(|_| Entity::Exchange(name.as_str().into())),
        }
    }

    /// The settings that name something which this shard lacks, each with the entity that has the setting.
    #[must_use]
    pub fn loose_ties(&self) -> Vec<(Entity, Key)> {
        self.named_ties().filter(|(_, key)| self.entity_of(key).is_none()).collect()
    }

    /// The size of a family's retained messages.
    #[must_use]
    pub fn family_bytes(&self, family: &Family) -> u64 {
        family.topics().flat_map(|id| &self.topics[&id].partitions).map(|partition| partition.kept_bytes()).sum()
    }

    /// The family of a topic or exchange; `None` if that does not exist. This visits every tie of the shard.
    #[must_use]
    pub fn family_of(&self, entity: &Entity) -> Option<Family> {
        self.graph().take_family(entity.clone())
    }

    /// All families, ordered by their first entity.
    #[must_use]
    pub fn families(&self) -> Vec<Family> {
        let mut graph = self.graph();
        self.entities().filter_map(|entity| graph.take_family(entity)).collect()
    }

    /// Describes what keeps the topics of a family together, apart from their dead letters.
    #[must_use]
    pub fn describe_ties(&self, family: &Family) -> Vec<String> {
        let mut ties: Vec<_> =
            family.exchanges().take(NAMED_MAX).map(|name| format!("the exchange {name:?}")).collect();
        if let Some(others) = family.exchanges().count().checked_sub(NAMED_MAX).filter(|others| *others > 0) {
            ties.push(format!("{others} more exchanges"));
        }

        let targets = family.topics().flat_map(|id| self.named_by(id, &self.topics[&id]));
        let targets: BTreeSet<_> = targets.filter(|key| self.entity_of(key).is_some()).collect();
        let names = targets.iter().filter_map(|key| if let Key::Name(name) = key { Some(name) } else { None });
        ties.extend(names.take(NAMED_MAX).map(|name| format!("messages that are moved to {name:?}")));

        if family.topics().any(|id| self.topics[&id].parent.is_some()) {
            ties.push("links".to_owned());
        }
        if family.topics().any(|id| self.ties.label(id).is_some()) {
            ties.push("past transactions or moves, which topics move --untie forgets".to_owned());
        }
        ties
    }

    /// All topics and exchanges, ascending.
    pub(crate) fn entities(&self) -> impl Iterator<Item = Entity> {
        let exchanges =
            self.catalog.exchanges.iter().map(|found| Entity::Exchange(found.definition.name.as_str().into()));
        self.topics.keys().copied().map(Entity::Topic).chain(exchanges)
    }

    fn graph(&self) -> Graph {
        let mut graph = Graph(self.entities().map(|entity| (entity, Vec::new())).collect());

        for (id, topic) in &self.topics {
            let parent = topic.parent.map(|link| self.links[link].parent);
            for other in [self.dead_letters_of(*id), parent, self.ties.label(*id)].into_iter().flatten() {
                graph.connect(Entity::Topic(*id), Entity::Topic(other));
            }
        }
        for (entity, key) in self.named_ties() {
            if let Some(other) = self.entity_of(&key) {
                graph.connect(entity, other);
            }
        }
        for (destination, source) in self.catalog.exchanges.connections() {
            graph.connect(Entity::Exchange(Arc::clone(source)), destination.clone());
        }
        graph
    }

    /// The ties that are made by a name, so that their other end may not exist.
    fn named_ties(&self) -> impl Iterator<Item = (Entity, Key)> {
        let alternates = self.catalog.exchanges.iter().filter_map(|exchange| {
            let alternate = exchange.definition.settings.alternate.clone()?;
            Some((Entity::Exchange(exchange.definition.name.as_str().into()), Key::Exchange(alternate)))
        });

        let topics = self.topics.iter();
        topics.flat_map(|(id, topic)| self.named_by(*id, topic).map(|key| (Entity::Topic(*id), key))).chain(alternates)
    }

    fn named_by(&self, id: TopicIncarnation, topic: &Topic) -> impl Iterator<Item = Key> {
        let destination = self.move_tasks.running_of(id).and_then(|task| task.destination.clone());
        let topics = topic.dead_letter_topic.clone().into_iter().chain(destination);

        let settings = &topic.settings;
        topics
            .map(Key::Name)
            .chain(Key::of_forward(settings.dead_letter_exchange(), settings.dead_letter_routing_key()))
    }
}

/// The neighbors of each entity.
struct Graph(BTreeMap<Entity, Vec<Entity>>);

impl Graph {
    /// Adds a tie from an entity that exists, if the other one does too.
    fn connect(&mut self, from: Entity, to: Entity) {
        let Some(neighbors) = self.0.get_mut(&to) else { return };
        neighbors.push(from.clone());
        self.0.entry(from).or_default().push(to);
    }

    /// Removes and returns the family of an entity; `None` if the graph lacks the entity.
    fn take_family(&mut self, first: Entity) -> Option<Family> {
        let mut family = BTreeSet::new();
        let mut pending = vec![first];

        while let Some(entity) = pending.pop() {
            if let Some(neighbors) = self.0.remove(&entity) {
                pending.extend(neighbors);
                family.insert(entity);
            }
        }
        (!family.is_empty()).then_some(Family(family))
    }
}

/// The most exchanges or topics that a description names.
const NAMED_MAX: usize = 3;
