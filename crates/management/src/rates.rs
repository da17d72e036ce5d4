//! Turns counters into rates. The broker keeps no history, so a rate covers the time since an earlier request to this node.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The counters that each queue had at earlier requests, by its incarnation.
#[derive(Default)]
pub(crate) struct Rates(Mutex<HashMap<String, [Sample; 2]>>);

#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    counts: [u64; COUNTERS],
}

impl Rates {
    /// Records a queue's counters, and returns their increase per second unless they are the first ones.
    pub(crate) fn observe(&self, id: &str, counts: [u64; COUNTERS]) -> Option<[f64; COUNTERS]> {
        let now = Sample { at: Instant::now(), counts };
        let mut queues = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if queues.len() == queues.capacity() {
            queues.retain(|_, [_, newer]| newer.at.elapsed() < KEPT);
            let count = queues.len();
            queues.reserve(count);
        }

        // Requests that follow each other closely do not shorten the interval.
        let [older, newer] = queues.entry(id.to_owned()).or_insert([now; 2]);
        if now.at - newer.at >= INTERVAL {
            (*older, *newer) = (*newer, now);
        }

        let interval = Some(now.at - older.at).filter(|interval| (INTERVAL_MIN..KEPT).contains(interval))?;
        let rate = |index: usize| counts[index].saturating_sub(older.counts[index]) as f64 / interval.as_secs_f64();
        Some(std::array::from_fn(|index| (rate(index) * 100.0).round() / 100.0))
    }
}

const COUNTERS: usize = 3;
/// As in RabbitMQ.
const INTERVAL: Duration = Duration::from_secs(5);
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// A rate over a longer time says nothing about the present.
const KEPT: Duration = Duration::from_secs(900);
