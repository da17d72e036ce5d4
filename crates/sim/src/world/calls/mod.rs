//! Calls, driven as the queue service drives them: a client sends each one to any node, and may abandon it. A
//! connection that is refused or breaks reaches the client as a failed reply.

mod checks;

use std::collections::BTreeMap;

use mortarmq_node::{
    Call, CallCounts, CallReply, CallResponse, ErrorCode, Failure, GroupName, Now, Outcome, QueryReply, Receive,
    UnfinishedCall,
};
use mortarmq_shard::LeaseStyle;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_types::{CommitIndex, MemberId, MonotonicTime, Position, TopicIncarnation};
use mortarmq_util::Rng;

use super::World;
use super::event::{Client, Event, Input};
use super::fleet::HostInput;
use crate::clients::inspector::Inspection;
use crate::clients::move_tasks::MoveTaskCall;
use crate::clients::operator::limits::GroupCall;
use crate::clients::parents::ParentCall;
use crate::clients::router::RouterCall;
use crate::clients::tenants::TenantCall;
use checks::Available;

/// The calls in flight.
pub(crate) struct Calls {
    open: BTreeMap<u64, Open>,
    last_id: u64,
    /// Whether consumers start no receives, so that the last calls can finish.
    pub(crate) are_paused: bool,
    rng: Rng,
}

/// The recipient of a reply.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Caller {
    Client(Client),
    Operator {
        query: u64,
    },
    /// A configuration change, with the state that its success counts as reached.
    Change {
        reached: &'static str,
    },
    /// A cancel or reschedule, with its number.
    Job {
        change: usize,
    },
    /// A wait for the end of a job, with its number.
    Result {
        wait: usize,
    },
    /// A step in a check of a job's saved values, with its number.
    Save {
        check: usize,
    },
    /// An attach or detach, with its number in the history.
    Link {
        change: usize,
    },
    MoveTaskClient(MoveTaskCall),
    Parents(ParentCall),
    Tenants(TenantCall),
    Router(RouterCall),
    Group(GroupCall),
    Inspector(Inspection),
    /// Only the checks of every call look at the reply.
    Nobody,
}

/// A reply on its way to the caller.
#[derive(Debug)]
pub(crate) struct Replied {
    pub(crate) id: u64,
    caller: Caller,
    pub(crate) reply: CallReply,
    /// Whether the node retried any call while this one was open.
    pub(crate) may_be_retried: bool,
    /// The node's clock when it replied, and how long the call had been open.
    pub(crate) sent_at: MonotonicTime,
    pub(crate) took_ms: u64,
    /// [`World::served_us`] when the node replied.
    pub(crate) served_us: Option<u64>,
}

struct Open {
    /// `None` once the caller has gone.
    caller: Option<Caller>,
    /// Whether the node knows that.
    is_node_told: bool,
    node: usize,
    began_us: u64,
    /// The node's counters when the call began.
    counts: CallCounts,
    /// When the reply is due, on the node's clock. Queries and admin operations have no limit.
    due: Option<MonotonicTime>,
    /// The commit index that the reply to a sync must have reached.
    least_commit: CommitIndex,
    /// The highest commit index that any node had applied when the call began.
    began_commit: CommitIndex,
    receive: Option<Receive>,
    available: Vec<Available>,
}

impl Calls {
    pub(super) const fn new(rng: Rng) -> Self {
        Self { open: BTreeMap::new(), last_id: 0, are_paused: false, rng }
    }

    /// Generates the holder of a receive.
    pub(crate) const fn new_holder(&mut self) -> MemberId {
        MemberId::new(self.rng.next_u64() >> 1 | 1)
    }

    /// Whether a caller waits for a reply from a node.
    pub(super) fn are_awaited_at(&self, node: usize) -> bool {
        self.open.values().any(|open| open.node == node && open.caller.is_some())
    }
}

impl World {
    /// Chooses a node, which may be down.
    pub(crate) fn any_node(&mut self) -> usize {
        let node = usize::try_from(self.calls.rng.below(self.nodes.len() as u64)).expect("few");
        self.next_in_use(node)
    }

    /// A receive of one message from a topic's queue, without a wait.
    pub(crate) fn plain_receive(&mut self, topic: TopicIncarnation) -> Receive {
        Receive {
            group: GroupName { topic, name: QUEUE_GROUP.to_owned() },
            holder: self.calls.new_holder(),
            max_messages: 1,
            max_bytes: 0,
            wait_ms: 0,
            lease_ms: None,
            partition: None,
            style: LeaseStyle::Plain,
            keeps_order: false,
            worker: None,
            among: Vec::new(),
            is_one_group: false,
        }
    }

    /// Sends a call to any node, and returns its id. The caller gets exactly one reply.
    pub(crate) fn call(&mut self, caller: Caller, call: Call) -> u64 {
        let node = self.any_node();
        self.call_at(node, caller, call)
    }

    /// As [`Self::call`], to a given node.
    pub(crate) fn call_at(&mut self, node: usize, caller: Caller, call: Call) -> u64 {
        self.calls.last_id += 1;
        let id = self.calls.last_id;
        if !self.accepts_clients(node) {
            self.fail_call(id, caller, Outcome::Refused);
            return id;
        }
        let receive = if let Call::Receive(receive) = &call { Some(receive.clone()) } else { None };
        let open = Open {
            caller: Some(caller),
            is_node_told: false,
            node,
            began_us: self.now_us,
            counts: self.call_counts(node),
            due: None,
            least_commit: if matches!(call, Call::Sync) { self.told().1 } else { CommitIndex::ZERO },
            began_commit: self.newest_state().map_or(CommitIndex::ZERO, |state| state.commit_index),
            available: receive.as_ref().map(|receive| self.available_to(receive)).unwrap_or_default(),
            receive,
        };
        self.calls.open.insert(id, open);
        self.give(node, Input::Call { id, call: Box::new(call) });
        id
    }

    /// Passes a call to the node, and starts its time limit.
    pub(super) fn take_call(&mut self, node: usize, now: Now, id: u64, call: Call) {
        self.tally.requests += 1;
        let wait_ms = match &call {
            Call::Receive(receive) => Some(receive.wait_ms),
            Call::Publish(_) | Call::Settle { .. } | Call::Transaction { .. } | Call::Sync | Call::SyncTopic(_) => {
                Some(0)
            }
            Call::Query(_) | Call::Admin(_) => None,
        };
        let due = wait_ms.map(|wait_ms| now.monotonic.after_ms(wait_ms + self.settings.timeout_ms));
        if self.is_in_fleet() {
            return self.give_host(node, HostInput::Call(id, Box::new(UnfinishedCall::new(now.monotonic, call))));
        }

        self.calls.open.entry(id).and_modify(|open| open.due = due);
        let Some(process) = &mut self.nodes[node].process else { return };
        process.node.handle_call(now, id, call);
    }

    /// Breaks the connection of a call, unless its reply has been sent.
    pub(super) fn abandon_call(&mut self, id: u64) {
        let Some(open) = self.calls.open.get_mut(&id) else { return };
        let (Some(caller), node) = (open.caller.take(), open.node) else { return };
        self.give(node, Input::CallAbandoned { id });
        self.fail_call(id, caller, Outcome::Unknown);
    }

    /// Abandons the calls of a node that `is_chosen` selects by whether they are receives.
    pub(super) fn abandon_calls(&mut self, node: usize, is_chosen: impl Fn(bool) -> bool) {
        let chosen = self.calls.open.iter().filter(|(_, open)| open.node == node && is_chosen(open.receive.is_some()));
        let ids: Vec<u64> = chosen.map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.abandon_call(id));
    }

    /// Tells the node that a caller has gone. A reply that the node has already queued may still follow in this turn.
    pub(super) fn take_abandoned(&mut self, node: usize, now: Now, id: u64) {
        self.calls.open.entry(id).and_modify(|open| open.is_node_told = true);
        if self.is_in_fleet() {
            self.give_host(node, HostInput::CallAbandoned(id));
        }
        self.nodes[node].process.iter_mut().for_each(|process| process.node.handle_call_abandoned(now, id));
    }

    /// Ends the calls of a node that is about to go down.
    pub(super) fn lose_calls(&mut self, node: usize) {
        self.tally_calls(node);
        let lost: Vec<_> = self.calls.open.extract_if(.., |_, open| open.node == node).collect();
        for (id, open) in lost {
            open.caller.into_iter().for_each(|caller| self.fail_call(id, caller, Outcome::Unknown));
        }
    }

    /// Passes a call that shard 0 has sent back on to the host.
    pub(super) fn pass_call_on(&mut self, node: usize, id: u64, call: Box<UnfinishedCall>) {
        self.calls.open.entry(id).and_modify(|open| open.due = None);
        self.give_host(node, HostInput::Call(id, call));
    }

    fn fail_call(&mut self, id: u64, caller: Caller, outcome: Outcome) {
        let failure = Failure { outcome, ..Failure::new(ErrorCode::QuorumLost, "the connection failed") };
        let reply = CallReply { position: Position::default(), is_stale: false, result: Err(failure) };
        let sent_at = MonotonicTime::default();
        self.send_reply(Replied { id, caller, reply, may_be_retried: false, sent_at, took_ms: 0, served_us: None });
    }

    /// Checks a node's reply and sends it, or releases its messages if the caller has gone.
    pub(super) fn reply_to_call(&mut self, node: usize, now: Now, id: u64, reply: CallReply) {
        let is_ok = u64::from(reply.result.is_ok());
        self.trace.note(self.now_us, "call reply", &[id, reply.position.commit_index.get(), is_ok]);
        self.trace.explain(|| describe(&reply));
        let Some(open) = self.calls.open.remove(&id) else {
            return self.fail(format!("call {id} got a second reply, or one after it was abandoned"));
        };
        let Some(caller) = open.caller else {
            if let (Ok(CallResponse::Received(received)), Some(process)) = (reply.result, &mut self.nodes[node].process)
            {
                received.release().into_iter().for_each(|call| process.node.handle_detached_call(now, call));
            }
            return;
        };
        self.nodes[node].tell(reply.position);
        if let Some(violation) = self.check_reply(&open, now, &reply) {
            return self.fail(format!("{violation} (call {id})"));
        }
        self.send_reply(Replied {
            id,
            caller,
            reply,
            may_be_retried: self.call_counts(node).retries > open.counts.retries,
            sent_at: now.monotonic,
            took_ms: (self.now_us - open.began_us) / 1000,
            served_us: self.served_us(),
        });
        self.stop_loop_if_closed(node);
    }

    /// Sends the reply of a host, or returns the release of its messages if the caller has gone. It may come from any shard, so only
    /// the caller and the history check it.
    pub(super) fn reply_from_host(&mut self, now: MonotonicTime, id: u64, reply: CallReply) -> Option<Call> {
        let Some(Open { caller: Some(caller), began_us, .. }) = self.calls.open.remove(&id) else {
            return reply.release();
        };

        let took_ms = (self.now_us - began_us) / 1000;
        self.send_reply(Replied { id, caller, reply, may_be_retried: true, sent_at: now, took_ms, served_us: None });
        None
    }

    fn send_reply(&mut self, replied: Replied) {
        let at_us = self.now_us + self.calls.rng.delay(20, self.settings.link_us);
        self.at(at_us, Event::Replied(Box::new(replied)));
    }

    /// Hands a reply to its caller.
    pub(super) fn replied(&mut self, replied: Replied) {
        match replied.caller {
            Caller::Client(Client::Producer(number)) => self.producer_replied(number, replied),
            Caller::Client(Client::Consumer(number)) => self.consumer_replied(number, replied),
            Caller::Operator { query } => {
                let CallReply { position, is_stale, result } = replied.reply;
                let result = match result {
                    Ok(CallResponse::Query(response)) => Ok(*response),
                    Ok(other) => return self.fail(format!("unexpected response to the operator: {other:?}")),
                    Err(failure) => Err(failure),
                };
                self.answered(query, QueryReply { position, is_stale, result });
            }
            Caller::Change { reached } => self.changed(reached, &replied.reply),
            Caller::Inspector(inspection) => self.inspected(inspection, &replied.reply),
            Caller::Result { wait } => self.wait_ended(wait, &replied),
            Caller::Save { check } => self.save_replied(check, &replied),
            Caller::Job { change } => self.job_changed(change, &replied),
            Caller::Link { change } => self.link_changed(change, &replied.reply),
            Caller::Group(call) => self.group_changed(call, &replied),
            Caller::Tenants(call) => self.tenants_replied(call, replied),
            Caller::Parents(call) => self.parents_replied(call, replied),
            Caller::Router(call) => self.router_replied(call, replied),
            Caller::MoveTaskClient(call) => self.move_task_client_replied(call, replied.reply.result),
            Caller::Client(Client::Script) | Caller::Nobody => {}
        }
    }

    /// Describes the calls that clients or nodes have not finished.
    pub(super) fn unfinished_calls(&self) -> String {
        let has_calls =
            |node: &usize| self.nodes[*node].process.as_ref().is_some_and(|process| process.node.has_calls());
        let nodes =
            (0..self.nodes.len()).filter(has_calls).map(|node| format!("node {} has unfinished calls", node + 1));
        let calls = self.calls.open.keys().map(|id| format!("call {id} has no reply"));
        nodes.chain(calls).collect::<Vec<_>>().join("; ")
    }

    fn call_counts(&self, node: usize) -> CallCounts {
        self.nodes[node].process.as_ref().map(|process| process.node.call_counts()).unwrap_or_default()
    }

    /// Counts the rare paths that the calls of a process have taken, when it or the run ends.
    pub(super) fn tally_calls(&mut self, node: usize) {
        let CallCounts { retries, leases_recovered, released, released_late, channels_closed } = self.call_counts(node);
        self.tally.reach_times("call retried by its node", retries);
        self.tally.reach_times("retried receive got its first leases", leases_recovered);
        self.tally.reach_times("abandoned receive released", released - released_late);
        self.tally.reach_times("late receive released", released_late);
        self.tally.reach_times("silent link closed", channels_closed);
    }
}

/// Summarizes a reply for the trace.
fn describe(reply: &CallReply) -> String {
    match &reply.result {
        Ok(CallResponse::Received(received)) => {
            let messages =
                received.messages.iter().map(|found| (found.partition.get(), found.seq.get(), found.delivery_id.get()));
            format!("partition, sequence, delivery: {:?}", messages.collect::<Vec<_>>())
        }
        Ok(other) => format!("{other:?}").chars().take(300).collect(),
        Err(failure) => format!("{:?} {:?}: {}", failure.outcome, failure.code, failure.message),
    }
}
