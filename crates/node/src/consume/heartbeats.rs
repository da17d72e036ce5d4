//! Which declarations have a live task worker. Nothing here is replicated: a new leader learns of each worker with its next heartbeat.
//!
//! Time is measured on a *listening clock*, which nearly stops while no heartbeat arrives. Workers that could not reach the broker are
//! therefore not taken for dead by the first one that gets through.
//!
//! # Invariants
//! 1. A stored declaration is dead only if each of its workers has stopped, or has been silent for [`LIFETIME_MS`] on that clock. This
//!    includes the workers that only an earlier leader has heard.
//! 2. Apart from one entry for each stored declaration, there are at most [`ENTRIES_MAX`].

use std::collections::BTreeMap;

use mortarmq_calls::{HEARTBEAT_INTERVAL_MS, WorkerHeartbeat};
use mortarmq_shard::State;
use mortarmq_types::{MonotonicTime, TopicIncarnation};
use xxhash_rust::xxh3::xxh3_64;

use super::roster::Roster;

/// The recent heartbeats of task workers.
#[derive(Debug, Default)]
pub(crate) struct Heartbeats {
    /// When each entry ends, on the listening clock.
    entries: BTreeMap<(TopicIncarnation, Claim, Sender), u64>,
    clock_ms: u64,
    last_at: MonotonicTime,
    pruned_at_ms: u64,
    roster: Roster,
}

/// What a worker says about a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    /// It serves the topic, with the declaration of this id.
    Serves(u64),
    /// The topic is a task of the app whose name has this hash, but the worker does not serve it.
    Knows(u64),
    /// It has served the topic, and may be restarting.
    HasStopped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sender {
    /// The workers that have no entry of their own. A declaration without this entry is new to the leader.
    Others,
    /// The worker whose id has this hash.
    Worker(u64),
}

impl Heartbeats {
    pub(crate) fn record(&mut self, state: &State, heartbeat: &WorkerHeartbeat, now: MonotonicTime) {
        self.clock_ms += now.since_ms(self.last_at).min(STEP_MAX_MS);
        self.last_at = now;
        if self.clock_ms >= self.pruned_at_ms + HEARTBEAT_INTERVAL_MS {
            self.prune(state);
            self.roster.prune(now);
        }
        self.roster.record(state, heartbeat, now);

        let sender = Sender::Worker(xxh3_64(heartbeat.worker.as_bytes()));
        for task in heartbeat.tasks.iter().filter(|task| state.topics.contains_key(&task.topic)) {
            let key = (task.topic, Claim::Serves(task.declaration), sender);
            self.notice_declarations(state, task.topic);
            if !heartbeat.is_stopping {
                self.renew(state, key);
            } else if self.entries.remove(&key).is_some() {
                self.renew(state, (task.topic, Claim::HasStopped, Sender::Others));
            }
        }

        let knows = Claim::Knows(xxh3_64(heartbeat.app.as_bytes()));
        for &topic in heartbeat.other_tasks.iter().filter(|topic| state.topics.contains_key(topic)) {
            self.renew(state, (topic, knows, Sender::Others));
        }
    }

    /// Gives the declarations that this leader has not seen yet the time in which their workers will report.
    pub(crate) fn notice_declarations(&mut self, state: &State, topic: TopicIncarnation) {
        for declaration in &state.topics[&topic].declarations.0 {
            let key = (topic, Claim::Serves(declaration.id), Sender::Others);
            self.entries.entry(key).or_insert(self.clock_ms + LIFETIME_MS);
        }
    }

    /// Whether a stored declaration has no live worker.
    pub(crate) fn is_dead(&self, topic: TopicIncarnation, declaration: u64) -> bool {
        let claim = Claim::Serves(declaration);
        self.entries.contains_key(&(topic, claim, Sender::Others)) && !self.is_claimed(topic, claim)
    }

    /// Whether a live worker of an app has a task in its code without serving it.
    pub(crate) fn is_known_to(&self, topic: TopicIncarnation, app: &str) -> bool {
        self.is_claimed(topic, Claim::Knows(xxh3_64(app.as_bytes())))
    }

    /// Whether a task worker serves a topic now. It sends no receive while all its slots are busy.
    pub(crate) fn has_worker(&self, topic: TopicIncarnation, now: MonotonicTime) -> bool {
        self.current(topic, now).any(|entry| matches!(entry, (Claim::Serves(_), Sender::Worker(_))))
    }

    /// The number of task workers that serve a topic now.
    pub(crate) fn worker_count(&self, topic: TopicIncarnation, now: MonotonicTime) -> u64 {
        self.current(topic, now).filter(|entry| matches!(entry, (Claim::Serves(_), Sender::Worker(_)))).count() as u64
    }

    pub(crate) const fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Whether a task worker serves a topic, or has done so a moment ago.
    pub(crate) fn has_had_worker(&self, topic: TopicIncarnation, now: MonotonicTime) -> bool {
        self.current(topic, now).any(|(claim, _)| !matches!(claim, Claim::Knows(_)))
    }

    /// The entries of a topic that have not ended, if the silence since the last heartbeat counts in full.
    fn current(&self, topic: TopicIncarnation, now: MonotonicTime) -> impl Iterator<Item = (Claim, Sender)> {
        let now_ms = self.clock_ms + now.since_ms(self.last_at);
        let all = self
            .entries
            .range((topic, Claim::Serves(0), Sender::Others)..(topic.next(), Claim::Serves(0), Sender::Others));
        all.filter(move |(_, end_ms)| now_ms < **end_ms).map(|((_, claim, sender), _)| (*claim, *sender))
    }

    fn is_claimed(&self, topic: TopicIncarnation, claim: Claim) -> bool {
        let mut all = self.entries.range((topic, claim, Sender::Others)..=(topic, claim, Sender::Worker(u64::MAX)));
        all.any(|(_, end_ms)| self.clock_ms < *end_ms)
    }

    fn renew(&mut self, state: &State, key: (TopicIncarnation, Claim, Sender)) {
        let (topic, claim, _) = key;
        let end_ms = self.clock_ms + LIFETIME_MS;
        if self.entries.len() < ENTRIES_MAX || self.entries.contains_key(&key) {
            self.entries.insert(key, end_ms);
            // A declaration that is yet to be stored has no workers besides those that this leader hears.
            self.entries.entry((topic, claim, Sender::Others)).or_insert(0);
            return;
        }

        // Without room for the claim, it must not be taken for missing.
        for declaration in &state.topics[&topic].declarations.0 {
            self.entries.insert((topic, Claim::Serves(declaration.id), Sender::Others), end_ms);
        }
    }

    fn prune(&mut self, state: &State) {
        let is_stored = |topic, claim| {
            let declarations = state.topics.get(&topic).map(|topic| &topic.declarations);
            matches!((claim, declarations), (Claim::Serves(id), Some(declarations)) if declarations.get(id).is_some())
        };

        self.pruned_at_ms = self.clock_ms;
        self.entries.retain(|(topic, claim, sender), end_ms| {
            self.clock_ms < *end_ms || (*sender == Sender::Others && is_stored(*topic, *claim))
        });
    }
}

/// Outlasts two lost heartbeats.
pub(super) const LIFETIME_MS: u64 = 3 * HEARTBEAT_INTERVAL_MS;
/// The most that one silence advances the listening clock. A worker that was about to report when the silence began is still alive
/// after it.
const STEP_MAX_MS: u64 = HEARTBEAT_INTERVAL_MS + 2000;
/// Enough for 500 workers with 500 tasks each, in about 20 MiB.
const ENTRIES_MAX: usize = 262_144;
