//! Model of exchanges and bindings. It has no index: a match tries every binding, and backtracks in patterns.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_shard::exchange::{
    Binding, Destination, ExchangeDefinition, ExchangeId, ExchangeType, HeaderMatch, MatchMode,
};
use mortarmq_shard::{ExchangeCommand, ExchangeError, LinkError, Outcome, Refusal, Route, State};
use mortarmq_types::TopicIncarnation;

use super::routes::Traffic;
use super::{Model, Seen, Verdict, allowed};

#[derive(Clone, Debug, Default)]
pub(crate) struct Routing {
    pub(crate) exchanges: BTreeMap<String, ExchangeDefinition>,
    /// Each binding with its source.
    pub(crate) bindings: BTreeSet<(String, Binding)>,
    /// By the exchange's name, which is empty for the default one.
    pub(super) traffic: BTreeMap<String, Traffic>,
}

impl Model {
    pub(super) fn change_exchange(&mut self, command: &ExchangeCommand, seen: &Seen<'_>) -> Verdict {
        let active = self.defaults().apply_version;
        let existed = match command {
            _ if active < 3 => Err(Refusal::ApplyVersion { needed: 3, active }),
            ExchangeCommand::Create(definition) => return self.create_exchange(definition, seen),
            ExchangeCommand::Delete { name, owner, if_unused } => {
                self.delete_exchange(name, owner.as_ref(), *if_unused)
            }
            ExchangeCommand::Bind { source, binding, owner } => self.bind(source, binding, owner.as_ref()),
            ExchangeCommand::Unbind { source, binding, owner } => self.unbind(source, binding, owner.as_ref()),
            ExchangeCommand::Variant { .. } => unreachable!("these histories end at apply version 3"),
        };
        seen.expect(&existed.map_or_else(Outcome::Refused, |existed| Outcome::Exchange { existed }))
    }

    fn create_exchange(&mut self, definition: &ExchangeDefinition, seen: &Seen<'_>) -> Verdict {
        let existed = self.routing.exchanges.contains_key(&definition.name);
        let stored = self.routing.exchanges.entry(definition.name.clone()).or_insert_with(|| definition.clone());
        if stored.settings == definition.settings {
            return seen.expect(&Outcome::Exchange { existed });
        }

        let is_mismatch = matches!(seen.outcome, Outcome::Refused(Refusal::Exchange(ExchangeError::Mismatch { .. })));
        allowed!(is_mismatch, "the exchange has other settings");
        Ok(())
    }

    fn delete_exchange(&mut self, name: &str, owner: Option<&String>, if_unused: bool) -> Result<bool, Refusal> {
        self.check_owner_of(&Destination::Exchange(name.to_owned()), owner)?;
        if if_unused && self.routing.bindings_from(name).next().is_some() {
            self.reach("exchange in use");
            return Err(ExchangeError::InUse.into());
        }
        Ok(self.remove_exchange(name))
    }

    fn bind(&mut self, source: &str, binding: &Binding, owner: Option<&String>) -> Result<bool, Refusal> {
        let kind = self.routing.find(source)?.settings.kind;
        self.check_owner_of(&binding.destination, owner)?;

        match &binding.destination {
            Destination::Exchange(name) => _ = self.routing.find(name)?,
            Destination::Topic(name) => {
                let id = self.topic_named(name).ok_or(Refusal::UnknownTopic)?;
                let is_delay_child = self.link_to(id).is_some_and(|link| link.delay_ms > 0);
                if is_delay_child || self.topics[&id].holds_dead_letters() || !self.topics[&id].schemas.is_empty() {
                    self.reach("topic that cannot be bound");
                    return Err(LinkError::Unbindable.into());
                }
            }
        }
        if kind != ExchangeType::Headers && binding.header_match != HeaderMatch::default() {
            return Err(ExchangeError::Invalid("only a headers exchange takes a match; leave it out").into());
        }

        Ok(!self.routing.bindings.insert((source.to_owned(), binding.clone())))
    }

    fn unbind(&mut self, source: &str, binding: &Binding, owner: Option<&String>) -> Result<bool, Refusal> {
        self.routing.find(source)?;
        self.check_owner_of(&binding.destination, owner)?;
        Ok(self.remove_bindings(&|from, found| from == source && found == binding))
    }

    fn check_owner_of(&self, object: &Destination, owner: Option<&String>) -> Result<(), Refusal> {
        let (found, refusal) = match object {
            Destination::Topic(name) => {
                let source = self.topic_named(name).and(self.topic_named(name.trim_start_matches("$dlq.")));
                (source.map(|id| &self.topics[&id].owner), Refusal::NotOwner)
            }
            Destination::Exchange(name) => {
                (self.routing.exchanges.get(name).map(|found| &found.owner), ExchangeError::NotOwner.into())
            }
        };
        if owner.is_some() && found.is_some_and(|found| found.as_ref() != owner) { Err(refusal) } else { Ok(()) }
    }

    pub(super) fn is_bound(&self, topic: TopicIncarnation) -> bool {
        let destination = Destination::Topic(self.topics[&topic].name.clone());
        self.routing.bindings.iter().any(|(_, binding)| binding.destination == destination)
    }

    pub(super) fn unbind_topic(&mut self, topic: TopicIncarnation) {
        let destination = Destination::Topic(self.topics[&topic].name.clone());
        if self.remove_bindings(&|_, binding| binding.destination == destination) {
            self.reach("deletion of a bound topic");
        }
    }

    fn remove_exchange(&mut self, name: &str) -> bool {
        let existed = self.routing.exchanges.remove(name).is_some();
        self.routing.traffic.remove(name);

        let destination = Destination::Exchange(name.to_owned());
        self.remove_bindings(&|source, binding| source == name || binding.destination == destination);
        existed
    }

    /// Returns whether there were any.
    fn remove_bindings(&mut self, is_removed: &dyn Fn(&str, &Binding) -> bool) -> bool {
        let removed: Vec<_> =
            self.routing.bindings.extract_if(.., |(source, binding)| is_removed(source, binding)).collect();

        for (source, _) in &removed {
            let auto_delete = self.routing.find(source).is_ok_and(|found| found.settings.auto_delete);
            if auto_delete && self.routing.bindings_from(source).next().is_none() {
                self.reach("exchange deleted with its last binding");
                self.remove_exchange(source);
            }
        }
        !removed.is_empty()
    }

    /// The topics that a route reaches.
    pub(super) fn targets(&mut self, route: &Route) -> BTreeSet<TopicIncarnation> {
        let mut pending = match route.exchange() {
            "" => route.keys().map(|key| Destination::Topic(text(key).to_owned())).collect(),
            name => vec![Destination::Exchange(name.to_owned())],
        };

        let mut topics = BTreeSet::new();
        let mut visited = BTreeSet::new();
        while let Some(next) = pending.pop() {
            match next {
                Destination::Topic(name) => topics.extend(self.topic_named(&name)),
                Destination::Exchange(name) if visited.insert(name.clone()) => pending.extend(self.visit(&name, route)),
                Destination::Exchange(_) => self.reach("exchange reached twice"),
            }
        }
        topics
    }

    fn visit(&mut self, name: &str, route: &Route) -> Vec<Destination> {
        let Ok(ExchangeDefinition { settings, .. }) = self.routing.find(name).cloned() else { return Vec::new() };
        let matching = self.routing.bindings_from(name).filter(|binding| matches(settings.kind, binding, route));
        let mut destinations: Vec<_> = matching.map(|binding| binding.destination.clone()).collect();

        if !destinations.is_empty() {
            self.reach(settings.kind.name());
        } else if let Some(alternate) = settings.alternate {
            self.reach("alternate");
            destinations.push(Destination::Exchange(alternate));
        }
        destinations
    }
}

impl Routing {
    pub(super) fn find(&self, name: &str) -> Result<&ExchangeDefinition, ExchangeError> {
        self.exchanges.get(name).ok_or_else(|| ExchangeError::Unknown { name: name.to_owned() })
    }

    fn bindings_from(&self, name: &str) -> impl Iterator<Item = &Binding> {
        self.bindings.iter().filter(move |(source, _)| source == name).map(|(_, binding)| binding)
    }

    /// Compares the exchanges, their bindings and their counters with the shard's. The default exchange is that of `home`.
    pub(crate) fn compare(&self, state: &State, home: &State) -> Verdict {
        let definitions = state.catalog.exchanges.iter().map(|exchange| &*exchange.definition);
        allowed!(definitions.eq(self.exchanges.values()), "expected the exchanges {:?}", self.exchanges);

        let mut ids = vec![("", ExchangeId::DEFAULT)];
        for exchange in state.catalog.exchanges.iter() {
            let name = &exchange.definition.name;
            allowed!(exchange.bindings(None).eq(self.bindings_from(name)), "{exchange:?}: {:?}", self.bindings);
            ids.push((name, exchange.id));
        }

        for (name, id) in ids {
            let found = if name.is_empty() { home } else { state }.route_counters(id);
            let expected = self.traffic.get(name).map(|traffic| traffic.counters).unwrap_or_default();
            allowed!(found == expected, "P9: exchange {name:?} has {found:?}, expected {expected:?}");
        }
        Ok(())
    }
}

fn matches(kind: ExchangeType, binding: &Binding, route: &Route) -> bool {
    let has = |(name, value): (&String, &Option<String>)| {
        header(route, name).is_some_and(|found| value.as_ref().is_none_or(|value| value == found))
    };

    match (kind, binding.header_match.mode) {
        (ExchangeType::Direct, _) => route.keys().any(|key| text(key) == binding.key),
        (ExchangeType::Fanout, _) => true,
        (ExchangeType::Topic, _) => route.keys().any(|key| fits(&words(&binding.key), &words(text(key)))),
        (ExchangeType::Headers, MatchMode::All) => binding.header_match.headers.iter().all(has),
        (ExchangeType::Headers, MatchMode::Any) => binding.header_match.headers.iter().any(has),
    }
}

fn fits(pattern: &[&str], key: &[&str]) -> bool {
    match (pattern, key) {
        ([], _) => key.is_empty(),
        (["#", rest @ ..], _) => (0..=key.len()).any(|skipped| fits(rest, &key[skipped..])),
        ([first, rest @ ..], [word, more @ ..]) => (*first == "*" || first == word) && fits(rest, more),
        (_, []) => false,
    }
}

fn words(key: &str) -> Vec<&str> {
    if key.is_empty() { Vec::new() } else { key.split('.').collect() }
}

/// Finds a header of a generated record, where every name has one byte and every value three.
pub(super) fn header<'a>(route: &'a Route, name: &str) -> Option<&'a str> {
    let prefix = [1, name.as_bytes()[0], 0, 3];
    route.record.record.windows(7).find_map(|bytes| bytes.strip_prefix(&prefix)).map(text)
}

fn text(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).expect("histories generate only text")
}
