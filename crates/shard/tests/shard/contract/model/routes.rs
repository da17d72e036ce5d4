//! Model of routes: repeats (P3), all copies or none (P2, P4), and the counters of exchanges (P9).

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_shard::command::PublishRecord;
use mortarmq_shard::exchange::RouteCounters;
use mortarmq_shard::{
    Effect, ExchangeError, IdempotencyKey, LinkError, Outcome, Published, Refusal, Route, RouteResult, Routed, Setting,
    Times,
};
use mortarmq_types::{Partition, ProducerId, TopicIncarnation};

use super::changes::refused;
use super::exchanges::header;
use super::{Model, Seen, Verdict, allowed};

/// The history of the routes at one exchange.
#[derive(Clone, Debug, Default)]
pub(super) struct Traffic {
    pub(super) counters: RouteCounters,
    streams: BTreeMap<ProducerId, Stream>,
    /// The time and result of each key's first use. The default exchange has separate keys for each first topic.
    keys: BTreeMap<(IdempotencyKey, Vec<u8>), (u64, RouteResult)>,
}

#[derive(Clone, Debug, Default)]
struct Stream {
    /// The content and result of every sequence number, from 1.
    results: Vec<(u64, RouteResult)>,
    /// Sequence numbers up to this one may be out of the window.
    forgotten: u64,
    used_at: u64,
}

impl Model {
    /// The last sequence number of a stream that an exchange holds; 0 if there is none.
    pub(crate) fn last_route_number(&self, holder: &str, producer: ProducerId) -> u64 {
        self.stream(holder, producer).map_or(0, |stream| stream.results.len() as u64)
    }

    /// Checks a response. After ten idle minutes, the stream may or may not be known.
    pub(super) fn run_route(&mut self, route: &Route, seen: &Seen<'_>) -> Verdict {
        let active = self.defaults().apply_version;
        if active < 3 {
            return seen.expect(&Outcome::Refused(Refusal::ApplyVersion { needed: 3, active }));
        }

        let holder = if route.unresolved.is_some() { "" } else { route.exchange() };
        let is_idle =
            self.stream(holder, route.producer_id).is_some_and(|stream| self.time - stream.used_at >= 600_000);
        if is_idle && self.clone().route_in_stream(holder, route, seen).is_err() {
            self.traffic(holder).streams.remove(&route.producer_id);
        }
        self.route_in_stream(holder, route, seen)
    }

    fn route_in_stream(&mut self, holder: &str, route: &Route, seen: &Seen<'_>) -> Verdict {
        let is_stored = matches!(seen.outcome, Outcome::Routed(Routed { deduplicated: false, .. }));
        allowed!(is_stored || seen.effects.is_empty(), "P2, P3: a refusal or repeat has effects");

        let found = route.record.producer_seq;
        let last = self.last_route_number(holder, route.producer_id);
        let is_new = found.get() == 0 || found.get() == last + 1;
        if !route.exchange().is_empty()
            && let Err(unknown) = self.routing.find(route.exchange())
        {
            if is_new || !holder.is_empty() || route.record.idempotency_key.is_some() {
                return seen.expect(&Outcome::Refused(unknown.into()));
            }
            self.reach("session outlives an exchange");
        }
        if !is_new {
            return self.check_old_number(holder, route, seen);
        }

        self.route_once(route, seen)?;
        if let Outcome::Routed(routed) = seen.outcome
            && found.get() != 0
        {
            let window = route.unresolved.map_or(self.defaults().producer_window.into(), |count| u64::from(count) + 1);
            let now = self.time;
            let stream = self.traffic(holder).streams.entry(route.producer_id).or_default();
            stream.results.push((route.record.content_hash, routed.result));
            stream.forgotten = stream.forgotten.max(found.get().saturating_sub(window));
            stream.used_at = now;
        }
        Ok(())
    }

    fn check_old_number(&mut self, holder: &str, route: &Route, seen: &Seen<'_>) -> Verdict {
        let found = route.record.producer_seq;
        let expired = Outcome::Refused(Refusal::SeqExpired { found });
        let Some(stream) = self.stream(holder, route.producer_id) else { return seen.expect(&expired) };
        if found.get() <= stream.forgotten && *seen.outcome == expired {
            return Ok(());
        }

        let expected = match stream.results.get(found.get() as usize - 1) {
            None => Outcome::Refused(Refusal::SeqGap { expected: (stream.results.len() as u64 + 1).into(), found }),
            Some(&(content, result)) if content == route.record.content_hash => {
                self.reach("route repeated");
                Outcome::Routed(Routed::repeat(result))
            }
            Some(_) => Outcome::Refused(Refusal::SeqReused { found }),
        };
        seen.expect(&expected)
    }

    /// Checks a route with a new sequence number, whose idempotency key may be known.
    fn route_once(&mut self, route: &Route, seen: &Seen<'_>) -> Verdict {
        let Some(key) = route.record.idempotency_key else { return self.route_new(route, seen) };
        let scope = if route.exchange().is_empty() { route.keys().next().unwrap_or_default() } else { &[] };
        let key = (key, scope.to_vec());
        let now = self.time;

        if let Some(&(at, result)) = self.traffic(route.exchange()).keys.get(&key) {
            let repeat = Outcome::Routed(Routed::repeat(result));
            if now - at < 60_000 || (now - at < self.defaults().idempotency_window_ms && *seen.outcome == repeat) {
                self.reach("key of a route repeated");
                return seen.expect(&repeat);
            }
        }

        if let Outcome::Routed(routed) = seen.outcome {
            self.traffic(route.exchange()).keys.insert(key, (now, routed.result));
        }
        self.route_new(route, seen)
    }

    fn route_new(&mut self, route: &Route, seen: &Seen<'_>) -> Verdict {
        let settings = self.routing.find(route.exchange()).map(|found| found.settings.clone()).unwrap_or_default();
        let from_header = settings.delay_header.and_then(|name| header(route, &name)?.parse().ok());
        let delay_ms = route.record.times.delay_ms.max(from_header.unwrap_or(0));
        let targets = self.targets(route);

        let mut reasons: Vec<_> = targets.iter().filter_map(|id| self.copy_refusal(*id, route)).collect();
        if settings.internal {
            reasons.push(ExchangeError::Internal.into());
        }
        if let Outcome::Refused(full @ Refusal::DelayedFull { partition, .. }) = seen.outcome
            && delay_ms > 0
            && self.may_be_full_of_delays(&targets, *partition)
        {
            reasons.push(full.clone());
        }

        let counters = &mut self.traffic(route.exchange()).counters;
        counters.received += 1;
        if !reasons.is_empty() {
            counters.rejected += 1;
            self.reach("route refused");
            return refused(seen, &reasons);
        }
        counters.routed += u64::from(!targets.is_empty());
        counters.unroutable += u64::from(targets.is_empty());
        counters.copies += targets.len() as u64;

        allowed!(seen.effects.len() == targets.len(), "P4: {} copies for {targets:?}", seen.effects.len());
        for (id, effect) in targets.iter().zip(&seen.effects) {
            self.check_routed_copy(*id, route, delay_ms, effect)?;
        }

        let copies = targets.len() as u32;
        self.reach(["unroutable", "one copy", "several copies"][targets.len().min(2)]);
        let result = if copies == 0 { RouteResult::Unroutable } else { RouteResult::Stored { copies } };
        let named = if route.unresolved.is_some() { 0 } else { targets.len() };
        let stored_in = targets.iter().take(named).map(|id| self.topics[id].name.clone()).collect();
        seen.expect(&Outcome::Routed(Routed { stored_in, ..Routed::first(result) }))
    }

    fn copy_refusal(&self, id: TopicIncarnation, route: &Route) -> Option<Refusal> {
        let topic = &self.topics[&id];
        let found = route.record.value_bytes;
        let limit = topic.settings.get(Setting::MaxMessageBytes);

        if topic.holds_dead_letters() {
            Some(Refusal::DeadLetterTopic)
        } else if self.link_to(id).is_some_and(|link| link.delay_ms > 0) {
            Some(LinkError::PublishToDelayChild.into())
        } else if !topic.schemas.is_empty() {
            Some(Refusal::SchemaVersion { found: 0, current: topic.schema_version() })
        } else {
            (u64::from(found) > limit).then_some(Refusal::TooLarge { found, limit })
        }
    }

    fn may_be_full_of_delays(&self, targets: &BTreeSet<TopicIncarnation>, partition: Partition) -> bool {
        let limit = self.defaults().max_delayed_per_partition;
        let mut partitions = targets.iter().filter_map(|id| self.topics[id].partitions.get(partition.index()));
        partitions.any(|messages| messages.list.iter().filter(|message| message.due != 0).count() as u64 >= limit)
    }

    fn check_routed_copy(&mut self, id: TopicIncarnation, route: &Route, delay_ms: u64, effect: &Effect) -> Verdict {
        let Effect::Append(append) = effect else { return Err(format!("{effect:?} is not a copy")) };
        allowed!(append.record == route.record.record, "the copy differs from the message");

        let topic = self.topics.get_mut(&id).expect("it is a target");
        let ttl_ms = match (route.record.times.ttl_ms, topic.settings.get(Setting::TtlMs)) {
            (0, 0) => 0,
            (0, only) | (only, 0) => delay_ms + only,
            (own, of_topic) => delay_ms + own.min(of_topic),
        };
        let record = PublishRecord { times: Times { delay_ms, ttl_ms }, idempotency_key: None, ..route.record.clone() };

        let partition = match topic.settings.max_priority() {
            0 => Partition::ANY,
            highest => Partition::new(route.priority.min(highest).into()),
        };
        topic.check_place(partition, &record, append.partition)?;

        let stored = Published { partition: append.partition, seq: append.seq, deduplicated: false };
        self.check_append(id, &record, &stored, append)
    }

    fn stream(&self, holder: &str, producer: ProducerId) -> Option<&Stream> {
        self.routing.traffic.get(holder)?.streams.get(&producer)
    }

    pub(super) fn traffic(&mut self, exchange: &str) -> &mut Traffic {
        self.routing.traffic.entry(exchange.to_owned()).or_default()
    }
}
