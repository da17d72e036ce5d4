//! Turns counters into rates. The broker keeps no history, so a rate covers the time since an earlier request to this node.

use std::array::from_fn;
use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The counters that each queue had at earlier requests, by its incarnation.
#[derive(Default)]
pub(crate) struct Rates(Mutex<HashMap<String, History>>);

/// The counters of some queues, and their increase per second if that is known.
#[derive(Clone, Copy, Default)]
pub(crate) struct Events {
    pub(crate) counts: [u64; COUNTERS],
    pub(crate) rates: Option<[f64; COUNTERS]>,
}

struct History {
    older: Sample,
    newer: Sample,
    highest: [u64; COUNTERS],
}

#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    counts: [u64; COUNTERS],
}

impl Rates {
    /// Records a queue's counters. They have rates unless they are the first ones.
    ///
    /// A message that is back in its queue is missing from the sum of deliveries. Tools take a counter that falls for a restart,
    /// so none is reported below its last value.
    pub(crate) fn observe(&self, id: &str, counts: [u64; COUNTERS]) -> Events {
        let first = Sample { at: Instant::now(), counts };
        let mut queues = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if queues.len() == queues.capacity() {
            queues.retain(|_, history| history.newer.at.elapsed() < KEPT);
            let count = queues.len();
            queues.reserve(count);
        }

        let history = queues.entry(id.to_owned()).or_insert(History { older: first, newer: first, highest: counts });
        history.highest = from_fn(|index| history.highest[index].max(counts[index]));
        let now = Sample { counts: history.highest, ..first };
        // Requests that follow each other closely do not shorten the interval.
        if now.at - history.newer.at >= INTERVAL {
            history.older = std::mem::replace(&mut history.newer, now);
        }

        let interval = Some(now.at - history.older.at).filter(|interval| (INTERVAL_MIN..KEPT).contains(interval));
        let increase = |index: usize| (now.counts[index] - history.older.counts[index]) as f64;
        let rates = interval.map(|interval| from_fn(|index| increase(index) / interval.as_secs_f64()));
        Events { counts: now.counts, rates }
    }
}

impl std::ops::AddAssign for Events {
    fn add_assign(&mut self, other: Self) {
        self.counts = from_fn(|index| self.counts[index] + other.counts[index]);
        if let Some(rates) = other.rates {
            let sums = self.rates.unwrap_or_default();
            self.rates = Some(from_fn(|index| sums[index] + rates[index]));
        }
    }
}

const COUNTERS: usize = 4;
/// As in RabbitMQ.
const INTERVAL: Duration = Duration::from_secs(5);
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// A rate over a longer time says nothing about the present.
const KEPT: Duration = Duration::from_secs(900);
