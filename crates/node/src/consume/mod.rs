//! Consumers: sessions, pulls, waiting receives, scheduling of leases, and sending leased messages.

mod batches;
pub(crate) mod deliveries;
mod in_flight;
mod inspect;
pub(crate) mod join;
mod notices;
pub(crate) mod pulls;
pub(crate) mod requests;
pub(crate) mod resume;
pub(crate) mod scheduler;
pub(crate) mod sends;
pub(crate) mod sessions;
pub(crate) mod takes;

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_calls::{Failure, Worker};
use mortarmq_shard::state::timers::Timers;
use mortarmq_types::{ConnectionId, MonotonicTime, PathId, TopicIncarnation, mutant};

use crate::admin::workers::Workers;
use crate::api::config::Now;
use crate::consume::in_flight::InFlight;
use crate::consume::pulls::Pulls;
use crate::consume::scheduler::Rotation;
use crate::consume::sends::Sends;
use crate::consume::sessions::Sessions;
use crate::consume::takes::Takes;
use crate::node::Node;

/// Consumer state that outlives a leadership.
#[derive(Debug, Default)]
pub(crate) struct Consumers {
    sends: Sends,
    rotations: BTreeMap<PathId, Rotation>,
    /// The last id of a pull or of its `Deliver`. The state deduplicates by it, so a process must never reuse one.
    last_pull_id: u64,
}

/// Consumer state that only a leader has.
#[derive(Debug, Default)]
pub(crate) struct Dispatch {
    sessions: Sessions,
    pulls: Pulls,
    takes: Takes,
    pub(crate) workers: Workers,
    /// Paths that may have something to deliver.
    woken: BTreeSet<PathId>,
    /// The least number of receivers for the next round of a path whose last round made no progress.
    widened: BTreeMap<PathId, usize>,
    in_flight: BTreeMap<PathId, InFlight>,
    /// Paths whose last commands left the state at `state_entries_max`. They are checked again once it has capacity.
    awaiting_capacity: BTreeSet<PathId>,
    /// When each path that has reached its `rate_limit` may deliver again.
    rate_timers: Timers<PathId>,
    /// The path that the next batch serves first, because the last one had no capacity for it.
    first_path: PathId,
}

impl Consumers {
    /// Forgets the paths of a state that a snapshot has replaced.
    pub(crate) fn forget_paths(&mut self) {
        self.rotations.clear();
    }

    /// Whether messages or pull responses wait to be sent on a connection.
    pub(crate) fn has_unsent(&self, connection: ConnectionId) -> bool {
        self.sends.has_unsent(connection)
    }
}

impl Dispatch {
    /// Extends every session by a time in which no heartbeat could be received.
    pub(crate) const fn extend_sessions(&mut self, stalled_ms: u64) {
        self.sessions.extend_all(stalled_ms);
    }

    /// When the next session expires.
    pub(crate) fn next_session_deadline(&self) -> Option<MonotonicTime> {
        self.sessions.next_deadline()
    }

    /// When the wait of the next pull or receive is over.
    pub(crate) fn next_pull_deadline(&self) -> Option<MonotonicTime> {
        self.pulls.next_deadline().into_iter().chain(self.takes.next_deadline()).min()
    }

    /// The number of sessions and of parked pulls and receives.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.sessions.len() as u64, (self.pulls.len() + self.takes.len()) as u64)
    }

    /// The senders of a group's queued receives.
    pub(crate) fn waiting_workers(&self, path: PathId) -> impl Iterator<Item = &Worker> {
        self.takes.queued_in(path).filter_map(|receive| receive.worker.as_deref())
    }

    /// A batch was applied, and its outcomes are handled.
    pub(crate) fn batch_applied(&mut self) {
        self.takes.batch_applied();
    }

    /// Asserts the invariants of the sessions, pulls and receives.
    pub(crate) fn check(&self) {
        self.sessions.check();
        self.pulls.check();
        self.takes.check();
    }
}

impl Node {
    /// A connection closed. Its members keep their leases until their sessions expire, and get unsent messages on resume.
    pub fn handle_disconnected(&mut self, now: Now, connection: ConnectionId) {
        self.turn(now);
        let Some(members) = self.connections.close(connection) else { return };
        self.consumers.sends.drop_connection(connection);
        let Some(leader) = &mut self.leading else { return };
        let Dispatch { sessions, pulls, .. } = &mut leader.dispatch;
        for key in members {
            if let Some(session) = sessions.get_mut(key)
                && session.connection.is_some_and(|(held, _)| held == connection)
            {
                session.connection = None;
            }
        }
        for id in pulls.matching(|pull| pull.connection == connection) {
            pulls.remove(id);
        }
    }

    /// A connection sends no more requests and closes after its responses. Its pulls stop waiting, because nobody may be left to
    /// receive later messages.
    pub fn handle_no_more_requests(&mut self, now: Now, connection: ConnectionId) {
        self.turn(now);
        if let Some(leader) = &mut self.leading {
            leader.dispatch.pulls.end_waits(connection, now.monotonic);
        }
    }

    /// Marks a path as one that may have something to deliver. Only a leader delivers, so others ignore this.
    pub(crate) fn wake_path(&mut self, path: PathId) {
        if let Some(leader) = &mut self.leading {
            leader.dispatch.woken.insert(path);
        }
    }

    /// As [`Self::wake_path`], for every path of a topic.
    pub(crate) fn wake_topic(&mut self, topic: TopicIncarnation) {
        if let (Some(leader), Some(topic)) = (&mut self.leading, self.shard.state().topics.get(&topic)) {
            leader.dispatch.woken.extend(topic.paths.values());
        }
    }

    /// Wakes the groups of a topic that have members or waiting receives, because messages were stored in it.
    pub(crate) fn wake_consumers(&mut self, topic: TopicIncarnation) {
        let Some(dispatch) = self.leading.as_mut().map(|leader| &mut leader.dispatch) else { return };
        let state = self.shard.state();
        let Some(topic) = state.topics.get(&topic) else { return };

        for id in topic.paths.values() {
            let mut has_members = !state.paths[id].members.is_empty();
            mutant!(LookedEarlyForgotten, has_members = false);

            if has_members || dispatch.takes.has_queued(*id) {
                dispatch.woken.insert(*id);
            }
        }
    }

    /// Ends all subscriptions and pulls when leadership ends. Their members resume as they do after a broken connection.
    pub(crate) fn end_subscriptions(&mut self, failure: &Failure) {
        for destination in self.connections.take_subscriptions() {
            self.consumers.sends.end(destination, failure);
            self.advance(destination);
        }
        for id in self.dispatch().pulls.matching(|_| true) {
            self.fail_pull(id, failure);
        }
        self.end_takes(failure);
    }

    fn dispatch(&self) -> &Dispatch {
        &self.leader_state().dispatch
    }

    fn dispatch_mut(&mut self) -> &mut Dispatch {
        &mut self.leader_state_mut().dispatch
    }
}
