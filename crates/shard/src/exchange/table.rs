//! All exchanges with their bindings. The maps are persistent, because other threads and snapshots share the catalog.
//!
//! # Invariants
//! 1. Both ends of every binding exist. A bound topic has no schema, and is neither a delay child nor a dead-letter topic.
//! 2. The indexes, `sources`, `alternates` and the totals follow from the exchanges, and the totals are within their limits.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use mortarmq_types::{TopicIncarnation, WallTime};

use super::index::Index;
use super::{Binding, Destination, ExchangeDefinition, ExchangeError, ExchangeId, ExchangeType, HeaderMatch};
use crate::family::Entity;
use crate::outcome::{LinkError, Refusal};
use crate::state::State;
use crate::state::quota::Quota;

/// The exchanges of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exchanges {
    pub(crate) by_name: OrdMap<Arc<str>, Arc<Exchange>>,
    /// Each target with the exchanges that have a binding to it.
    sources: OrdSet<(Entity, Arc<str>)>,
    /// The name of each alternate, which may not exist, with the exchanges that have it.
    alternates: OrdSet<(Arc<str>, Arc<str>)>,
    binding_count: usize,
    pub(crate) bytes: usize,
}

/// An exchange and the bindings that start at it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exchange {
    /// Its incarnation.
    pub id: ExchangeId,
    /// The wall clock at creation, for display.
    pub created_at: WallTime,
    /// Its name, owner and settings.
    pub definition: Arc<ExchangeDefinition>,
    pub(crate) bindings: OrdMap<Arc<Binding>, Entity>,
    variants: OrdMap<Arc<Binding>, Box<[u64]>>,
    pub(super) index: Index,
}

impl Exchange {
    pub(crate) fn new(id: ExchangeId, created_at: WallTime, definition: Arc<ExchangeDefinition>) -> Self {
        Self { id, created_at, definition, bindings: OrdMap::new(), variants: OrdMap::new(), index: Index::default() }
    }

    /// Whether it has exactly this binding.
    #[must_use]
    pub fn has_binding(&self, binding: &Binding) -> bool {
        self.bindings.contains_key(binding)
    }

    /// The variants under which AMQP clients have made a binding. A variant is a hash of the arguments. For those
    /// clients each is a binding of its own, so this one stays until the last is removed.
    #[must_use]
    pub fn variants(&self, binding: &Binding) -> &[u64] {
        self.variants.get(binding).map_or(&[], |variants| variants)
    }

    /// The number of its bindings.
    #[must_use]
    pub fn binding_count(&self) -> usize {
        self.bindings.len()
    }

    /// Its bindings in order: all, or those after a given one.
    pub fn bindings<'a>(&'a self, after: Option<&Binding>) -> impl Iterator<Item = &'a Binding> + use<'a> {
        let start = after.map_or(Unbounded, Excluded);
        self.bindings.range::<_, Binding>((start, Unbounded)).map(|(binding, _)| &**binding)
    }

    /// The exchanges to which it can pass a message.
    pub(super) fn next_exchanges(&self) -> impl Iterator<Item = &str> {
        let lowest = Binding::new(Destination::Exchange(String::new()), "");
        let bound = self.bindings.range::<_, Binding>((Included(&lowest), Unbounded));
        bound.map(|(binding, _)| binding.destination.name()).chain(self.definition.settings.alternate.as_deref())
    }

    fn first_binding_to(&self, destination: &Destination) -> Option<Arc<Binding>> {
        let lowest = Binding::new(destination.clone(), "");
        let (first, _) = self.bindings.range::<_, Binding>((Included(&lowest), Unbounded)).next()?;
        (first.destination == *destination).then(|| Arc::clone(first))
    }
}

impl Exchanges {
    /// The exchange with exactly this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Exchange> {
        self.by_name.get(name).map(Arc::as_ref)
    }

    /// Like [`Self::get`].
    ///
    /// # Errors
    /// If there is no such exchange.
    pub fn find(&self, name: &str) -> Result<&Exchange, ExchangeError> {
        self.get(name).ok_or_else(|| ExchangeError::Unknown { name: name.to_owned() })
    }

    /// All exchanges, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = &Exchange> {
        self.by_name.values().map(Arc::as_ref)
    }

    /// The exchanges whose names sort after `name`, in order.
    pub fn after<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Exchange> + use<'a> {
        self.by_name.range::<_, str>((Excluded(name), Unbounded)).map(|(_, exchange)| &**exchange)
    }

    /// The number of exchanges.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Whether there are no exchanges.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// The number of bindings of all exchanges.
    #[must_use]
    pub const fn binding_count(&self) -> usize {
        self.binding_count
    }

    /// Whether any binding leads to the topic.
    #[must_use]
    pub fn is_bound(&self, topic: TopicIncarnation) -> bool {
        self.first_source(&Entity::Topic(topic)).is_some()
    }

    /// Adds an exchange of another shard, if that has it, to a catalog that combines several. Only its definition and bindings can
    /// be looked up here.
    pub fn share(&mut self, other: &Self, name: &str) {
        if let Some((name, exchange)) = other.by_name.get_key_value(name) {
            self.by_name.insert(Arc::clone(name), Arc::clone(exchange));
        }
    }

    /// Each destination with each exchange that has a binding to it.
    pub(crate) fn connections(&self) -> impl Iterator<Item = &(Entity, Arc<str>)> {
        self.sources.iter()
    }

    /// Adds an exchange and its bindings, under a name that is free.
    pub(crate) fn insert(&mut self, exchange: Exchange) {
        let name: Arc<str> = exchange.definition.name.as_str().into();
        self.binding_count += exchange.bindings.len();
        self.bytes += exchange.definition.bytes();
        for (binding, target) in &exchange.bindings {
            self.bytes += binding.bytes(exchange.definition.settings.kind);
            self.sources.insert((target.clone(), Arc::clone(&name)));
        }

        if let Some(alternate) = exchange.definition.settings.alternate.as_deref() {
            self.alternates.insert((alternate.into(), Arc::clone(&name)));
        }
        self.by_name.insert(name, Arc::new(exchange));
    }

    pub(crate) fn bind(&mut self, source: &str, binding: Binding, target: Entity) {
        let exchange = Arc::make_mut(self.by_name.get_mut(source).expect("looked up by the caller"));
        let kind = exchange.definition.settings.kind;
        self.bytes += binding.bytes(kind);

        exchange.index.count(kind, &binding, &target, 1);
        exchange.bindings.insert(Arc::new(binding), target.clone());
        self.sources.insert((target, source.into()));
        self.binding_count += 1;
    }

    /// Replaces the variants of a binding that exists, unless there are none.
    pub(crate) fn set_variants(&mut self, source: &str, binding: &Binding, variants: Vec<u64>) {
        if variants.is_empty() {
            return;
        }

        let exchange = Arc::make_mut(self.by_name.get_mut(source).expect("the caller found the binding"));
        let (binding, _) = exchange.bindings.get_key_value(binding).expect("the caller found the binding");
        exchange.variants.insert(Arc::clone(binding), variants.into());
    }

    /// Removes a binding that exists. Adds its source to `unused` if that must now be deleted.
    pub(crate) fn unbind(&mut self, source: &str, binding: &Binding, unused: &mut Vec<Arc<str>>) {
        let exchange = Arc::make_mut(self.by_name.get_mut(source).expect("the caller found the binding"));
        let target = exchange.bindings.remove(binding).expect("the caller found the binding");
        exchange.variants.remove(binding);
        let settings = &exchange.definition.settings;
        exchange.index.count(settings.kind, binding, &target, -1);
        self.binding_count -= 1;
        self.bytes -= binding.bytes(settings.kind);

        if exchange.first_binding_to(&binding.destination).is_none() {
            self.sources.remove(&(target, Arc::from(source)));
        }
        if settings.auto_delete && exchange.bindings.is_empty() {
            unused.push(source.into());
        }
    }

    /// Removes every binding that leads to a destination.
    fn unbind_all(&mut self, destination: &Destination, target: &Entity, unused: &mut Vec<Arc<str>>) {
        while let Some(source) = self.first_source(target) {
            let binding = self.by_name[&source].first_binding_to(destination).expect("invariant 2: it is a source");
            self.unbind(&source, &binding, unused);
        }
    }

    /// Removes an exchange and the bindings from and to it.
    fn remove(&mut self, name: Arc<str>, unused: &mut Vec<Arc<str>>) -> Option<ExchangeId> {
        let id = self.take(&name)?;
        self.unbind_all(&Destination::Exchange(name.to_string()), &Entity::Exchange(name), unused);
        Some(id)
    }

    /// Removes an exchange and the bindings from it, but not those to it.
    pub(crate) fn take(&mut self, name: &str) -> Option<ExchangeId> {
        let (name, exchange) = self.by_name.remove_with_key(name)?;

        self.binding_count -= exchange.bindings.len();
        self.bytes -= exchange.definition.bytes();
        for (binding, target) in &exchange.bindings {
            self.bytes -= binding.bytes(exchange.definition.settings.kind);
            self.sources.remove(&(target.clone(), Arc::clone(&name)));
        }
        if let Some(alternate) = exchange.definition.settings.alternate.as_deref() {
            self.alternates.remove(&(alternate.into(), name));
        }
        Some(exchange.id)
    }

    /// The exchanges that can pass a message to this one.
    pub(super) fn sources_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let target = Entity::Exchange(name.into());
        let bound = self.sources.range((target.clone(), Arc::<str>::default())..);
        let bound = bound.map_while(move |(found, source)| (*found == target).then_some(&**source));

        let others = self.alternates.range((Arc::<str>::from(name), Arc::<str>::default())..);
        bound.chain(others.map_while(move |(found, source)| (**found == *name).then_some(&**source)))
    }

    fn first_source(&self, target: &Entity) -> Option<Arc<str>> {
        let (found, source) = self.sources.range((target.clone(), Arc::<str>::default())..).next()?;
        (found == target).then(|| Arc::clone(source))
    }
}

impl State {
    pub(crate) fn exchanges_mut(&mut self) -> &mut Exchanges {
        &mut Arc::make_mut(&mut self.catalog).exchanges
    }

    /// Adds an exchange without bindings, under a name that is free.
    pub(crate) fn add_exchange(&mut self, exchange: Exchange) -> Result<(), Refusal> {
        self.check_quota(Quota::Exchanges, 1)?;
        self.check_quota(Quota::TableBytes, exchange.definition.bytes())?;

        self.exchanges_mut().insert(exchange);
        Ok(())
    }

    /// Adds a binding that its source does not have yet.
    pub(crate) fn bind(&mut self, source: &str, binding: Binding) -> Result<(), Refusal> {
        let target = self.resolve(&binding.destination)?;
        let kind = self.catalog.exchanges.find(source)?.definition.settings.kind;
        if kind != ExchangeType::Headers && binding.header_match != HeaderMatch::default() {
            return Err(ExchangeError::Invalid("only a headers exchange takes a match; leave it out").into());
        }
        self.check_quota(Quota::Bindings, 1)?;
        self.check_quota(Quota::TableBytes, binding.bytes(kind))?;

        self.exchanges_mut().bind(source, binding, target);
        Ok(())
    }

    /// Removes a binding that exists.
    pub(crate) fn unbind(&mut self, source: &str, binding: &Binding) {
        let mut unused = Vec::new();
        self.exchanges_mut().unbind(source, binding, &mut unused);
        self.delete_exchanges(unused);
    }

    /// Removes the bindings of a topic that is being deleted.
    pub(crate) fn unbind_topic(&mut self, id: TopicIncarnation, name: &str) {
        let mut unused = Vec::new();
        self.exchanges_mut().unbind_all(&Destination::Topic(name.to_owned()), &Entity::Topic(id), &mut unused);
        self.delete_exchanges(unused);
    }

    /// Deletes exchanges, and then those with `auto_delete` that have lost their last binding.
    pub(crate) fn delete_exchanges(&mut self, mut names: Vec<Arc<str>>) {
        while let Some(name) = names.pop() {
            if let Some(id) = self.exchanges_mut().remove(name, &mut names) {
                self.remove_traffic(id);
            }
        }
    }

    fn resolve(&self, destination: &Destination) -> Result<Entity, Refusal> {
        match destination {
            Destination::Exchange(name) => {
                self.catalog.exchanges.find(name)?;
                Ok(Entity::Exchange(name.as_str().into()))
            }
            Destination::Topic(name) => {
                let (id, topic) = self.topic_by_name(name).ok_or(Refusal::UnknownTopic)?;
                if topic.schema_version != 0 || topic.is_delay_child || topic.holds_dead_letters() {
                    return Err(LinkError::Unbindable.into());
                }
                Ok(Entity::Topic(id))
            }
        }
    }

    /// Asserts the invariants, by building the table again.
    pub(crate) fn check_exchanges(&self) {
        let mut rebuilt = Exchanges::default();
        for exchange in self.catalog.exchanges.iter() {
            let unbound = Exchange::new(exchange.id, exchange.created_at, Arc::clone(&exchange.definition));
            rebuilt.insert(unbound);

            for binding in exchange.bindings(None) {
                let target = self.resolve(&binding.destination).expect("exchanges, invariant 1");
                rebuilt.bind(&exchange.definition.name, binding.clone(), target);
                rebuilt.set_variants(&exchange.definition.name, binding, exchange.variants(binding).to_vec());
            }
        }

        assert_eq!(self.catalog.exchanges, rebuilt, "exchanges, invariant 2");
        for quota in [Quota::Exchanges, Quota::Bindings, Quota::TableBytes] {
            self.check_quota(quota, 0).expect("exchanges, invariant 2");
        }
    }
}
