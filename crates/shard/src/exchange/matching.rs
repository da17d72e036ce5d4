//! Finds the topics that a message reaches. Apply and the leader's admission both use it.

use std::collections::BTreeSet;

use mortarmq_types::TopicIncarnation;

use super::index::{NodeId, spend};
use super::patterns::SplitKey;
use super::{BINDING_STEPS_MAX, Exchange, ExchangeError, ExchangeType, MATCH_STEPS_MAX, OMITTED_HEADER};
use crate::command::Route;
use crate::family::Entity;
use crate::outcome::Refusal;
use crate::placement::PlacementError;
use crate::record;
use crate::rule::Rule;
use crate::state::State;

impl State {
    /// The topics that a route reaches, ascending and distinct. The work is taken from `steps`.
    ///
    /// # Errors
    /// If the exchange does not exist, or the steps run out.
    pub fn route_targets(&self, route: &Route, steps: &mut u32) -> Result<Vec<TopicIncarnation>, Refusal> {
        self.targets_from(self.entry_of(route)?, route, steps)
    }

    /// The exchange at which a route enters; `None` if it names topics.
    pub(crate) fn entry_of(&self, route: &Route) -> Result<Option<&Exchange>, ExchangeError> {
        match route.exchange() {
            "" => Ok(None),
            name => self.catalog.exchanges.find(name).map(Some),
        }
    }

    pub(crate) fn targets_from(
        &self,
        entry: Option<&Exchange>,
        route: &Route,
        steps: &mut u32,
    ) -> Result<Vec<TopicIncarnation>, Refusal> {
        let mut topics = match entry {
            Some(entry) => self.walk(entry, route, steps)?,
            None => {
                self.check_not_moving(|image| image.named_topics(route).next().is_some())?;
                if self.placement.is_in_use() && route.keys().any(|key| self.is_elsewhere(key)) {
                    return Err(PlacementError::SpansShards.into());
                }
                self.named_topics(route).collect()
            }
        };

        topics.sort_unstable();
        topics.dedup();
        Ok(topics)
    }

    /// The topics whose names are among a route's keys.
    fn named_topics(&self, route: &Route) -> impl Iterator<Item = TopicIncarnation> {
        route.keys().filter_map(|name| Some(self.catalog.topic(str::from_utf8(name).ok()?)?.id))
    }

    /// Whether a routing key names a topic in another shard.
    fn is_elsewhere(&self, key: &[u8]) -> bool {
        let row = str::from_utf8(key).ok().and_then(|name| self.row_like(name));
        row.is_some_and(|row| row.shard != self.shard_id())
    }

    /// From apply version 4 on, a message has steps for whatever its keys can cost among accepted bindings, so that no subscriber can
    /// make it fail. The rest of its command then has fewer.
    fn walk(&self, entry: &Exchange, route: &Route, steps: &mut u32) -> Result<Vec<TopicIncarnation>, Refusal> {
        if !self.has(Rule::MatchStepsPerMessage) {
            return self.walk_within(entry, route, steps);
        }
        spend(steps, 1)?;

        let own_steps = MATCH_STEPS_MAX + route.keys().count() as u32 * BINDING_STEPS_MAX as u32;
        let mut left = own_steps;
        let topics = self.walk_within(entry, route, &mut left);
        *steps = steps.saturating_sub(own_steps - left + topics.as_ref().map_or(0, |topics| topics.len() as u32));
        topics
    }

    /// Visits each exchange that the route reaches once, so that cycles end.
    fn walk_within(&self, entry: &Exchange, route: &Route, steps: &mut u32) -> Result<Vec<TopicIncarnation>, Refusal> {
        let apply_version = self.defaults().apply_version;
        let mut walk =
            Walk { route, apply_version, steps, split_keys: Vec::new(), topics: Vec::new(), pending: Vec::new() };
        walk.visit(entry)?;

        let mut visited = BTreeSet::new();
        while let Some(name) = walk.pending.pop() {
            match self.catalog.exchanges.get(name) {
                Some(exchange) if exchange.id != entry.id && visited.insert(exchange.id) => walk.visit(exchange)?,
                Some(_) => {}
                // An alternate that is on its way must not be taken for a missing one.
                None if self.placement.exchange(name).is_some() => return Err(PlacementError::SpansShards.into()),
                None => self.check_not_moving(|image| image.catalog.exchanges.get(name).is_some())?,
            }
        }
        Ok(walk.topics)
    }
}

/// One message's way through the exchanges.
struct Walk<'a> {
    route: &'a Route,
    apply_version: u32,
    steps: &'a mut u32,
    /// The routing keys, once a topic exchange has needed their words.
    split_keys: Vec<SplitKey>,
    topics: Vec<TopicIncarnation>,
    /// The exchanges that the message has reached, but not visited.
    pending: Vec<&'a str>,
}

impl<'a> Walk<'a> {
    fn visit(&mut self, exchange: &'a Exchange) -> Result<(), ExchangeError> {
        let route = self.route;
        let settings = &exchange.definition.settings;
        let reached = self.topics.len() + self.pending.len();
        spend(self.steps, route.keys().count().max(1))?;

        match settings.kind {
            ExchangeType::Direct => self.match_keys(exchange, route.keys(), |key, _| Ok([NodeId::ROOT.child(key)]))?,
            ExchangeType::Fanout => self.reach_all(exchange, NodeId::ROOT)?,
            ExchangeType::Topic if !Rule::PatternsMatchSplitKeys.is_in_force(self.apply_version) => {
                self.match_keys(exchange, route.keys(), |key, steps| exchange.index.matching_patterns_v3(key, steps))?;
            }
            ExchangeType::Topic => {
                let mut keys = std::mem::take(&mut self.split_keys);
                keys.extend(route.keys().skip(keys.len()).map(SplitKey::new));
                self.match_keys(exchange, &keys, |key, steps| exchange.index.matching_patterns(key, steps))?;
                self.split_keys = keys;
            }
            ExchangeType::Headers => self.match_headers(exchange)?,
        }

        if self.topics.len() + self.pending.len() == reached {
            self.pending.extend(settings.alternate.as_deref());
        }
        Ok(())
    }

    /// From apply version 4 on, a binding key that several routing keys match reaches its targets once.
    fn match_keys<Key, Ends: IntoIterator<Item = NodeId>>(
        &mut self,
        exchange: &'a Exchange,
        keys: impl IntoIterator<Item = Key>,
        ends_of: impl Fn(Key, &mut u32) -> Result<Ends, ExchangeError>,
    ) -> Result<(), ExchangeError> {
        let route = self.route;
        let skips_repeats =
            Rule::RepeatedMatchesAreSkipped.is_in_force(self.apply_version) && route.keys().nth(1).is_some();

        let mut matched = BTreeSet::new();
        for key in keys {
            for end in ends_of(key, self.steps)? {
                if !skips_repeats || matched.insert(end) {
                    self.reach_all(exchange, end)?;
                }
            }
        }
        Ok(())
    }

    fn match_headers(&mut self, exchange: &'a Exchange) -> Result<(), ExchangeError> {
        let mut headers: Vec<_> = record::headers(&self.route.record.record).collect();
        let listed = headers.iter().find(|(name, _)| {
            Rule::OmittedHeadersMatch.is_in_force(self.apply_version) && *name == OMITTED_HEADER.as_bytes()
        });
        let mut omitted = listed.map(|(_, digests)| digests.as_chunks().0.to_vec()).unwrap_or_default();
        omitted.sort_unstable();
        headers.sort_unstable();

        for (binding, target) in &exchange.bindings {
            spend(self.steps, binding.header_match.headers.len().max(1))?;
            if binding.header_match.accepts(&headers, &omitted) {
                self.reach(target);
            }
        }
        Ok(())
    }

    fn reach_all(&mut self, exchange: &'a Exchange, end: NodeId) -> Result<(), ExchangeError> {
        let topic_steps = usize::from(!Rule::TopicTargetsCostNoSteps.is_in_force(self.apply_version));
        if let Some(topic) = exchange.index.only_topic(end) {
            self.topics.push(topic);
            return spend(self.steps, topic_steps);
        }

        for target in exchange.index.targets(end) {
            spend(self.steps, if matches!(target, Entity::Topic(_)) { topic_steps } else { 1 })?;
            self.reach(target);
        }
        Ok(())
    }

    fn reach(&mut self, target: &'a Entity) {
        match target {
            Entity::Topic(topic) => self.topics.push(*topic),
            Entity::Exchange(name) => self.pending.push(name),
        }
    }
}
