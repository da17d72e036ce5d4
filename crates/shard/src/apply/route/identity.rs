//! Deduplication of routes, by sequence number and by idempotency key (P3).
//!
//! The exchange of entry holds both. The default exchange, which is never deleted, also holds the streams of sessions. A session
//! therefore needs only one, and its repeats are recognized even after their exchange or topic is gone.

use mortarmq_types::{Partition, ProducerId, ProducerSeq};

use crate::apply::capacity::IDLE_LEAST_MS;
use crate::apply::publish::{WINDOW_AT_LIMIT, judge};
use crate::command::Route;
use crate::exchange::{ExchangeId, RouteResult};
use crate::idempotency::{Digest, FirstUse, IdempotencyKey, KEEP_LEAST_MS};
use crate::outcome::Refusal;
use crate::placement::NUMBER_MAX;
use crate::producer::{Remembered, Standing, StreamKey};
use crate::state::State;

/// The parts of a route by which a repeat is recognized, each with the exchange that holds it.
pub(super) struct Identity {
    stream: Option<(ExchangeId, StreamKey)>,
    number: ProducerSeq,
    content_hash: u64,
    /// The number of results that the stream must remember.
    pub(super) window: usize,
    key: Option<(ExchangeId, IdempotencyKey, Digest)>,
    /// Whether the stream is a session's, and spans several shards.
    is_spread: bool,
    /// The unresolved number that it must then follow, if any.
    after: Option<ProducerSeq>,
}

impl Identity {
    pub(super) fn new(state: &State, route: &Route) -> Result<Self, Refusal> {
        let entry = || state.entry_of(route).map(|entry| entry.map_or(ExchangeId::DEFAULT, |exchange| exchange.id));
        let number = route.record.producer_seq;

        let stream_key = (Partition::ANY, route.producer_id);
        let stream = match (route.producer_id == ProducerId::ZERO, number == ProducerSeq::ZERO) {
            (true, true) => None,
            (false, false) if route.unresolved.is_some() => Some((ExchangeId::DEFAULT, stream_key)),
            (false, false) => Some((entry()?, stream_key)),
            _ => return Err(Refusal::SeqInvalid),
        };
        let window = match route.unresolved {
            Some(unresolved) => usize::from(unresolved) + 1,
            None if state.has_room() => state.defaults().producer_window as usize,
            None => WINDOW_AT_LIMIT,
        };

        let key = match route.record.idempotency_key {
            Some(key) => Some((entry()?, scoped(key, route), Digest::of(&route.record, state.defaults()))),
            None => None,
        };

        let is_spread = route.unresolved.is_some() && state.is_sharded();
        if is_spread && number.get() >= NUMBER_MAX {
            return Err(Refusal::SeqInvalid);
        }
        let previous = ProducerSeq::new(number.get().saturating_sub(u64::from(route.unrelated) + 1));
        let after = (Some(route.unrelated) < route.unresolved).then_some(previous);

        Ok(Self { stream, number, content_hash: route.record.content_hash, window, key, is_spread, after })
    }

    /// Whether both are anonymous, or `next` has the next number of the same stream.
    pub(super) fn precedes(&self, next: &Self) -> bool {
        self.stream == next.stream && (self.stream.is_none() || next.number.above(self.number) == 1)
    }

    /// The first result for the sequence number; `None` if the number is new and can be remembered.
    pub(super) fn find_number(&self, state: &State) -> Result<Option<RouteResult>, Refusal> {
        let Some((holder, stream)) = self.stream else { return Ok(None) };
        let is_first = self.number.get() == 1;

        let standing = match state.routing.traffic.get(&holder) {
            Some(traffic) if self.is_spread => {
                traffic.producers.session_standing(stream, self.number, self.after, self.content_hash)
            }
            Some(traffic) => traffic.producers.standing(stream, self.number, self.content_hash),
            None if self.is_spread => self.after.map_or(Standing::Next, |expected| Standing::Gap { expected }),
            None if is_first => Standing::Next,
            None => Standing::Expired,
        };
        if standing == Standing::Next && is_first && !state.has_room() {
            return Err(Refusal::ProducerQuota { limit: state.defaults().state_entries_max });
        }

        Ok(judge(standing, self.number)?.map(|known| RouteResult::unpack(known.partition, known.seq)))
    }

    /// The first result for the idempotency key; `None` if the key is new and can be remembered.
    pub(super) fn find_key(&self, state: &State) -> Result<Option<RouteResult>, Refusal> {
        let Some((holder, key, digest)) = self.key else { return Ok(None) };
        let defaults = state.defaults();

        let first = state.routing.traffic.get(&holder).map(|traffic| {
            let now = state.read_clock(traffic.clock).cluster;
            traffic.keys.find_repeat(key, now, defaults.idempotency_window_ms, || digest)
        });
        match first.transpose()?.flatten() {
            Some(first) => Ok(Some(RouteResult::unpack(first.partition, first.seq))),
            None if state.has_room() => Ok(None),
            None => Err(Refusal::KeyQuota { limit: defaults.state_entries_max }),
        }
    }

    pub(super) fn remember_number(&self, state: &mut State, result: RouteResult) {
        let Some((holder, stream)) = self.stream else { return };
        let (partition, seq) = result.pack();
        let remembered = Remembered { partition, seq, content_hash: self.content_hash };

        // Nobody continues a session's stream after a long pause.
        let idle_ms = if holder == ExchangeId::DEFAULT { 0 } else { state.defaults().producer_idle_ms };
        state.change_route_producers(holder, |producers, now| {
            if self.is_spread {
                producers.remember_in_session(stream, self.number, remembered, self.window, now);
            } else {
                producers.remember(stream, self.number, remembered, self.window, now);
            }
            producers.forget_idle(now, idle_ms.max(IDLE_LEAST_MS), 2);
        });
    }

    pub(super) fn remember_key(&self, state: &mut State, result: RouteResult) {
        let Some((holder, key, digest)) = self.key else { return };
        // A client retries with the same key until the queue has room.
        if matches!(result, RouteResult::QueueFull { .. } | RouteResult::Partial { copies: 0, .. }) {
            return;
        }

        let (partition, seq) = result.pack();
        let commit_index = state.commit_index;
        let window_ms = state.defaults().idempotency_window_ms.max(KEEP_LEAST_MS);
        state.change_route_keys(holder, |keys, now| {
            keys.forget(now, window_ms, 2);
            keys.remember(key.with(digest), FirstUse { partition, seq, commit_index, at: now, place: 0 });
        });
    }
}

/// All topics share the default exchange, so there a key counts only for the first topic that the route names.
fn scoped(key: IdempotencyKey, route: &Route) -> IdempotencyKey {
    match route.keys().next() {
        Some(topic) if route.exchange().is_empty() => IdempotencyKey::of(&[&key.get().to_be_bytes(), topic].concat()),
        Some(_) | None => key,
    }
}
