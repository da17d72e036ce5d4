//! Families: the topics and exchanges that one command can change together, and that must therefore share a shard.
//!
//! Most ties follow from the state, such as a link or a binding. `ties` records those that do not. `moves` holds a shard's part in
//! moving a family, and `transfer` copies one between two states.

pub(crate) mod moves;
pub(crate) mod ties;
mod transfer;

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mortarmq_types::TopicIncarnation;

use crate::state::{State, Topic};

pub use moves::{IMAGE_BYTES_MAX, Image, MOVES_MAX, Move, MoveError};

/// A topic or an exchange.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Entity {
    /// A topic.
    Topic(TopicIncarnation),
    /// An exchange, by name. The default exchange belongs to its shard, and to no family.
    Exchange(Arc<str>),
}

/// Topics and exchanges that are tied to each other, and to nothing else.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Family(pub BTreeSet<Entity>);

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

    /// All topics and exchanges, ascending.
    pub(crate) fn entities(&self) -> impl Iterator<Item = Entity> {
        let exchanges =
            self.catalog.exchanges.iter().map(|found| Entity::Exchange(found.definition.name.as_str().into()));
        self.topics.keys().copied().map(Entity::Topic).chain(exchanges)
    }

    fn graph(&self) -> Graph {
        let mut graph = Graph(self.entities().map(|entity| (entity, Vec::new())).collect());

        for (id, topic) in &self.topics {
            for other in self.ties_from(*id, topic) {
                graph.connect(Entity::Topic(*id), other);
            }
        }

        for exchange in self.catalog.exchanges.iter() {
            let definition = &exchange.definition;
            if let Some(alternate) = &definition.settings.alternate {
                graph.connect(
                    Entity::Exchange(definition.name.as_str().into()),
                    Entity::Exchange(alternate.as_str().into()),
                );
            }
        }
        for (destination, source) in self.catalog.exchanges.connections() {
            graph.connect(Entity::Exchange(Arc::clone(source)), destination.clone());
        }
        graph
    }

    /// The entities that a topic names. An exchange among them may not exist.
    fn ties_from(&self, id: TopicIncarnation, topic: &Topic) -> impl Iterator<Item = Entity> {
        let by_name = |name: Option<&str>| Some(self.catalog.topic(name?)?.id);
        let exchange = topic.settings.dead_letter_exchange();

        let topics = [
            self.dead_letters_of(id),
            topic.parent.map(|link| self.links[link].parent),
            by_name(topic.dead_letter_topic.as_deref()),
            by_name(self.move_tasks.running_of(id).and_then(|task| task.destination.as_deref())),
            if exchange == Some("") { by_name(topic.settings.dead_letter_routing_key()) } else { None },
            self.ties.label(id),
        ];
        topics.into_iter().flatten().map(Entity::Topic).chain(exchange.map(|name| Entity::Exchange(name.into())))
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
