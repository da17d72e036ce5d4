//! Consumers: sessions, pulls, waiting receives, scheduling of leases, and sending leased messages.

mod batches;
mod deadline;
pub(crate) mod deliveries;
pub(crate) mod heartbeats;
mod inspect;
pub(crate) mod join;
mod members;
pub(crate) mod notices;
pub(crate) mod pulls;
pub(crate) mod requests;
pub(crate) mod resume;
pub(crate) mod roster;
pub(crate) mod scheduler;
pub(crate) mod sends;
pub(crate) mod sessions;
pub(crate) mod takes;
mod workers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mortarmq_calls::refusal::unknown;
use mortarmq_calls::{Failure, Unsent};
use mortarmq_shard::state::timers::Timers;
use mortarmq_types::{GroupId, TopicIncarnation, mutant};
use mortarmq_wire::ErrorCode;

use crate::api::address::Address;
use crate::api::config::Now;
use crate::base::Base;
use crate::consume::heartbeats::Heartbeats;
use crate::consume::members::expiry::Expiries;
use crate::consume::pulls::Pulls;
use crate::consume::scheduler::Rotation;
use crate::consume::scheduler::in_flight::InFlight;
use crate::consume::sends::Sends;
use crate::consume::sessions::{SessionKey, Sessions};
use crate::consume::takes::Takes;
use crate::consume::workers::Workers;
use crate::engine::Engine;

/// The consumers of a node.
#[derive(Debug, Default)]
pub(crate) struct Consumers {
    sends: Sends,
    rotations: BTreeMap<GroupId, Rotation>,
    /// The last id of a pull or of its `Deliver`. The state deduplicates by it, so a process must never reuse one.
    last_pull_id: u64,
    /// The number of receives among several topics that have got messages.
    choices: u64,
    /// See [`crate::CallCounts::leases_recovered`].
    pub(crate) leases_recovered: u64,
    /// Present exactly while this node leads.
    dispatch: Option<Dispatch>,
}

/// Consumer state that only a leader has.
#[derive(Debug, Default)]
struct Dispatch {
    sessions: Sessions,
    pulls: Pulls,
    takes: Takes,
    workers: Workers,
    heartbeats: Heartbeats,
    expiries: Expiries,
    /// Held messages that are queued for a retry.
    retries: VecDeque<(GroupId, Unsent)>,
    /// Groups that may have something to deliver.
    woken: BTreeSet<GroupId>,
    /// The least number of receivers for the next round of a group whose last round made no progress.
    widened: BTreeMap<GroupId, usize>,
    in_flight: BTreeMap<GroupId, InFlight>,
    /// Groups whose last commands left the state at `state_entries_max`. They are checked again once it has capacity.
    awaiting_capacity: BTreeSet<GroupId>,
    /// When each group that has reached its `rate_limit`, or is paused for some time, may deliver again.
    rate_timers: Timers<GroupId>,
    /// The group that the next batch serves first, because the last one had no capacity for it.
    first_group: GroupId,
}

impl Consumers {
    pub(crate) fn begin_leadership(&mut self) {
        self.dispatch = Some(Dispatch::default());
    }

    /// The heartbeats of task workers, if this node is the leader.
    pub(crate) fn heartbeats(&self) -> Option<&Heartbeats> {
        self.dispatch.as_ref().map(|dispatch| &dispatch.heartbeats)
    }

    pub(crate) fn heartbeats_mut(&mut self) -> Option<&mut Heartbeats> {
        self.dispatch.as_mut().map(|dispatch| &mut dispatch.heartbeats)
    }

    pub(crate) fn end_leadership(&mut self) {
        self.dispatch = None;
    }

    /// Extends every session by a time in which no heartbeat could be received.
    pub(crate) const fn extend_sessions(&mut self, stalled_ms: u64) {
        if let Some(dispatch) = &mut self.dispatch {
            dispatch.sessions.extend_all(stalled_ms);
        }
    }

    /// A batch was applied, and its outcomes are handled.
    pub(crate) fn batch_applied(&mut self) {
        if let Some(dispatch) = &mut self.dispatch {
            dispatch.takes.batch_applied();
        }
    }

    /// Forgets the groups of a state that a snapshot has replaced.
    pub(crate) fn forget_groups(&mut self) {
        self.rotations.clear();
    }

    /// Whether messages or pull responses wait to be sent on a connection.
    pub(crate) fn has_unsent(&self, address: Address) -> bool {
        self.sends.has_unsent(address)
    }

    /// Closes a connection. Its members keep their sessions and leases.
    pub(crate) fn disconnect(&mut self, engine: &mut Engine, address: Address) {
        if let Some(members) = engine.connections.close(address) {
            self.stop_sending(address, members);
        }
    }

    /// Interrupts the consumers of a group that is exported, as a change of leader would. They continue wherever it is adopted.
    pub(crate) fn interrupt_group(&mut self, engine: &mut Engine, group: GroupId) {
        let Some(Dispatch { sessions, takes, .. }) = &mut self.dispatch else { return };
        let streams = sessions.of_group(group).into_iter().filter_map(|key| Some(sessions.get(key)?.connection?.0));
        let streams: BTreeSet<Address> = streams.collect();

        // The retry of such a receive collects its leases.
        for slot in takes.stop_sending(group) {
            self.sends.drop_connection(Address::Call(slot));
            engine.fail_call(slot, unknown(ErrorCode::QuorumLost, "the topic is moving to another shard: retry"));
        }

        for address in streams {
            engine.connections.cut_now(address);
            let members = engine.connections.subscriptions(address).into_iter().map(|(_, member)| member).collect();
            self.stop_sending(address, members);
        }
    }

    fn stop_sending(&mut self, address: Address, members: Vec<SessionKey>) {
        self.sends.drop_connection(address);
        let Some(Dispatch { sessions, pulls, .. }) = &mut self.dispatch else { return };
        for key in members {
            if let Some(session) = sessions.get_mut(key)
                && session.connection.is_some_and(|(held, _)| held == address)
            {
                session.connection = None;
            }
        }
        for id in pulls.matching(|pull| pull.destination.0 == address) {
            pulls.remove(id);
        }
    }

    /// Ends the wait of a connection's pulls.
    pub(crate) fn end_waits(&mut self, address: Address, now: Now) {
        if let Some(dispatch) = &mut self.dispatch {
            dispatch.pulls.end_waits(address, now.monotonic);
        }
    }

    /// Marks a group as one that may have something to deliver. Only a leader delivers, so others ignore this.
    pub(crate) fn wake_group(&mut self, group: GroupId) {
        if let Some(dispatch) = &mut self.dispatch {
            dispatch.woken.insert(group);
        }
    }

    /// As [`Self::wake_group`], for every group of a topic.
    pub(crate) fn wake_topic(&mut self, base: &Base, topic: TopicIncarnation) {
        if let (Some(dispatch), Some(topic)) = (&mut self.dispatch, base.state().topics.get(&topic)) {
            dispatch.woken.extend(topic.groups.values());
        }
    }

    /// Wakes the groups of a topic that have members or waiting receives, because messages were stored in it.
    pub(crate) fn wake_consumers(&mut self, base: &Base, topic: TopicIncarnation) {
        let Some(dispatch) = &mut self.dispatch else { return };
        let state = base.state();
        let Some(topic) = state.topics.get(&topic) else { return };

        for id in topic.groups.values() {
            let mut has_members = !state.groups[id].members.is_empty();
            mutant!(LookedEarlyForgotten, has_members = false);

            if has_members || dispatch.takes.has_queued(*id) {
                dispatch.woken.insert(*id);
            }
        }
    }

    /// Ends all subscriptions and pulls when leadership ends. Their members resume as they do after a broken connection.
    pub(crate) fn end_subscriptions(&mut self, engine: &mut Engine, failure: &Failure) {
        for destination in engine.connections.take_subscriptions() {
            self.sends.end(destination, failure);
            self.advance(engine, destination);
        }
        for id in self.dispatch().pulls.matching(|_| true) {
            self.fail_pull(engine, id, failure);
        }
        self.end_takes(engine, failure);
    }

    fn dispatch(&self) -> &Dispatch {
        self.dispatch.as_ref().expect("only a leader dispatches")
    }

    fn dispatch_mut(&mut self) -> &mut Dispatch {
        self.dispatch.as_mut().expect("only a leader dispatches")
    }
}
