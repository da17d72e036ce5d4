//! The state that routes change: each exchange's counters (P9), producer streams and idempotency keys (P3). It is kept out of
//! the catalog, which a node hands to other threads after every change.
//!
//! # Invariants
//! 1. Only existing exchanges and [`ExchangeId::DEFAULT`] have traffic.
//! 2. For each: received = routed + unroutable + rejected (P9).
//! 3. The ages are those of each exchange's oldest stream and key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mortarmq_types::{Partition, Seq, TopicIncarnation, TopicTime};
use serde::{Deserialize, Serialize};

use super::ExchangeId;
use crate::idempotency::Keys;
use crate::producer::Producers;
use crate::state::clock::ClockOffsets;
use crate::state::timers::Timers;
use crate::state::{PARTITIONS_MAX, State};

/// The response to a route that has used up its sequence number.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Routed {
    /// The result of the first attempt.
    pub result: RouteResult,
    /// Whether this was a repeat.
    pub deduplicated: bool,
    /// The first topics that refused the message. They are not remembered for a repeat, and a session is not told.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused_by: Vec<String>,
    /// The first topics that stored the message, on the same terms.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stored_in: Vec<String>,
}

/// The fate of a routed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum RouteResult {
    /// Every target has a copy.
    Stored {
        /// The number of targets, at least 1.
        copies: u32,
    },
    /// It had no target.
    Unroutable,
    /// A target was full, so none has a copy.
    QueueFull {
        /// That target.
        topic: TopicIncarnation,
    },
    /// Some targets of a partial route refused it, and the others have a copy.
    Partial {
        copies: u32,
        /// The number of targets without a copy, at least 1.
        refused: u32,
    },
}

/// The messages that have entered at an exchange, without repeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct RouteCounters {
    /// All of them.
    pub received: u64,
    /// Those that were stored.
    pub routed: u64,
    /// Those without a target.
    pub unroutable: u64,
    /// Those that the exchange, a target or a limit refused.
    pub rejected: u64,
    /// The copies of those that were stored.
    pub copies: u64,
    /// The copies that a target refused, from apply version 4 on.
    #[serde(default)]
    pub refused_copies: u64,
}

/// The traffic of the exchanges that have had any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Routing {
    pub(crate) traffic: BTreeMap<ExchangeId, Arc<Traffic>>,
    pub(crate) producer_ages: Timers<ExchangeId>,
    pub(crate) key_ages: Timers<ExchangeId>,
}

/// The traffic of one exchange. Its streams and keys hold [packed](RouteResult::pack) results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Traffic {
    pub(crate) counters: RouteCounters,
    pub(crate) producers: Producers,
    pub(crate) keys: Keys,
    /// The offsets of the clock that both age by, as for a topic.
    pub(crate) clock: ClockOffsets,
}

impl Routed {
    /// The response to a first attempt.
    #[must_use]
    pub const fn first(result: RouteResult) -> Self {
        Self { result, deduplicated: false, refused_by: Vec::new(), stored_in: Vec::new() }
    }

    /// The response to a repeat.
    #[must_use]
    pub const fn repeat(result: RouteResult) -> Self {
        Self { result, deduplicated: true, refused_by: Vec::new(), stored_in: Vec::new() }
    }
}

impl RouteResult {
    /// The number of copies that were stored.
    #[must_use]
    pub const fn copies(self) -> u32 {
        match self {
            Self::Stored { copies } | Self::Partial { copies, .. } => copies,
            Self::Unroutable | Self::QueueFull { .. } => 0,
        }
    }

    /// Encodes the variant and its field as a location, so that routes share the deduplication windows of publishes.
    pub(crate) fn pack(self) -> (Partition, Seq) {
        match self {
            Self::Stored { copies } => (Partition::new(0), Seq::new(copies.into())),
            Self::Unroutable => (Partition::new(1), Seq::FIRST),
            Self::QueueFull { topic } => (Partition::new(2), Seq::new(topic.get())),
            Self::Partial { copies, refused } => {
                (Partition::new(3), Seq::new(u64::from(refused) << 32 | u64::from(copies)))
            }
        }
    }

    pub(crate) fn unpack(variant: Partition, field: Seq) -> Self {
        match variant.get() {
            0 => Self::Stored { copies: u32::try_from(field.get()).expect("at most PARTITIONS_MAX") },
            1 => Self::Unroutable,
            2 => Self::QueueFull { topic: TopicIncarnation::new(field.get()) },
            _ => Self::Partial { copies: field.get() as u32, refused: (field.get() >> 32) as u32 },
        }
    }

    /// The highest packed field of each variant.
    pub(crate) const fn packed_limits(last_topic: TopicIncarnation) -> [Seq; 4] {
        let most = PARTITIONS_MAX as u64;
        [Seq::new(most), Seq::FIRST, Seq::new(last_topic.get()), Seq::new(most << 32 | most)]
    }
}

impl Routing {
    pub(crate) fn traffic_mut(&mut self, id: ExchangeId) -> &mut Traffic {
        Arc::make_mut(self.traffic.entry(id).or_default())
    }

    pub(crate) fn producer_entries(&self) -> u64 {
        self.traffic.values().map(|traffic| traffic.producers.entries()).sum()
    }

    pub(crate) fn key_entries(&self) -> u64 {
        self.traffic.values().map(|traffic| traffic.keys.len()).sum()
    }
}

impl State {
    /// The counters of an exchange.
    #[must_use]
    pub fn route_counters(&self, id: ExchangeId) -> RouteCounters {
        self.routing.traffic.get(&id).map(|traffic| traffic.counters).unwrap_or_default()
    }

    /// Changes an exchange's producer streams at its current time, and accounts for their entries.
    pub(crate) fn change_route_producers<T>(
        &mut self,
        id: ExchangeId,
        change: impl FnOnce(&mut Producers, TopicTime) -> T,
    ) -> T {
        let Traffic { producers, clock, .. } = self.routing.traffic_mut(id);
        self.producer_entries -= producers.entries();
        let result = change(producers, clock.read(self.time, self.gaps_ms, self.missed_ms).cluster);
        self.producer_entries += producers.entries();

        let oldest = clock.timer(producers.oldest_filed());
        self.routing.producer_ages.set(id, oldest);
        result
    }

    /// Changes an exchange's idempotency keys at its current time, and accounts for their entries.
    pub(crate) fn change_route_keys<T>(&mut self, id: ExchangeId, change: impl FnOnce(&mut Keys, TopicTime) -> T) -> T {
        let Traffic { keys, clock, .. } = self.routing.traffic_mut(id);
        self.entries.keys -= keys.len();
        let result = change(keys, clock.read(self.time, self.gaps_ms, self.missed_ms).cluster);
        self.entries.keys += keys.len();

        let oldest = clock.timer(keys.oldest());
        self.routing.key_ages.set(id, oldest);
        result
    }

    /// Adds the traffic of an exchange that has none, and accounts for its entries.
    pub(crate) fn insert_traffic(&mut self, id: ExchangeId, traffic: Traffic) {
        self.producer_entries += traffic.producers.entries();
        self.entries.keys += traffic.keys.len();
        self.routing.producer_ages.set(id, traffic.clock.timer(traffic.producers.oldest_filed()));
        self.routing.key_ages.set(id, traffic.clock.timer(traffic.keys.oldest()));
        self.routing.traffic.insert(id, Arc::new(traffic));
    }

    pub(super) fn remove_traffic(&mut self, id: ExchangeId) {
        let Some(traffic) = self.routing.traffic.remove(&id) else { return };
        self.producer_entries -= traffic.producers.entries();
        self.entries.keys -= traffic.keys.len();
        self.routing.producer_ages.set(id, None);
        self.routing.key_ages.set(id, None);
    }

    /// The ids that can have traffic.
    pub(crate) fn exchange_ids(&self) -> BTreeSet<ExchangeId> {
        self.catalog.exchanges.iter().map(|exchange| exchange.id).chain([ExchangeId::DEFAULT]).collect()
    }

    /// Asserts the invariants.
    pub(crate) fn check_traffic(&self) {
        let ids = self.exchange_ids();
        let mut producer_ages = Timers::default();
        let mut key_ages = Timers::default();

        for (id, traffic) in &self.routing.traffic {
            let RouteCounters { received, routed, unroutable, rejected, .. } = traffic.counters;
            assert!(ids.contains(id), "traffic, invariant 1: {id:?} is deleted");
            assert_eq!(received, routed + unroutable + rejected, "P9: {id:?}");
            traffic.producers.check();
            traffic.keys.check();

            producer_ages.set(*id, traffic.clock.timer(traffic.producers.oldest_filed()));
            key_ages.set(*id, traffic.clock.timer(traffic.keys.oldest()));
        }

        assert_eq!(self.routing.producer_ages, producer_ages, "traffic, invariant 3");
        assert_eq!(self.routing.key_ages, key_ages, "traffic, invariant 3");
    }
}
