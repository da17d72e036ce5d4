//! Workers of two queues of their own. Each job of the first starts children in the second, waits for them, and then for a signal,
//! both without a timeout.
//!
//! Starts are repeated, and leases are abandoned at any point. A parent must have one set of children and never wake early. Signals come at
//! any time until one is confirmed, and every read must show the first. A missed wake leaves its queue undrained, which fails the run.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_node::{
    AdminOperation, Call, CallResponse, Delivery, ErrorCode, GroupName, JobAddress, Query, QueryResponse, Receipt,
    Receive, Settlement,
};
use mortarmq_shard::command::StartStep;
use mortarmq_shard::ledger::{Signal, StartedChildren};
use mortarmq_shard::parents::JobRun;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::settings::AGE_MAX_MS;
use mortarmq_shard::{PublishRun, PublishRunBuilder, Rule, Setting, SettleKind};
use mortarmq_types::{DeliveryId, Partition, Seq, TopicIncarnation};
use mortarmq_util::Rng;

use super::is_transient;
use super::operator::changes::{new_queue, settings};
use super::value::{body_of, read_value, value_of};
use crate::world::{Caller, Event, Replied, World};

/// The workers' state.
pub(crate) struct Parents {
    rng: Rng,
    /// The topics of the parents and the children, once both exist.
    topics: Option<[TopicIncarnation; 2]>,
    families: BTreeMap<Seq, Family>,
    /// The children for which an ack was sent. No other can have ended.
    acked: BTreeSet<Child>,
}

/// A call of these workers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ParentCall {
    ReceiveParents,
    ReceiveChildren,
    ReadSaved(Run),
    Start(Run),
    CheckChildren(Run),
    Wait(Run),
    Signal(Seq),
    ReadSignal { run: Run, is_confirmed: bool },
}

/// One lease of a parent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    receipt: Receipt,
    delivery: DeliveryId,
}

#[derive(Debug, Default)]
struct Family {
    /// Every job that a response, a saved value or its own payload has named as a child.
    children: BTreeSet<Child>,
    /// The first delivery whose wait was confirmed.
    waited: Option<DeliveryId>,
    is_signal_confirmed: bool,
    /// The value that a read of its signal has shown.
    signal: Option<String>,
}

type Child = (Partition, Seq);

impl World {
    /// Sometimes enqueues a parent, and polls both queues.
    pub(crate) fn parents_act(&mut self) {
        let pause_us = if self.is_healing { 100_000 } else { self.settings.work_ms * 1000 / TURNS };
        let at_us = self.now_us + self.parents.rng.between(pause_us / 2, pause_us * 3 / 2);
        self.at(at_us, Event::Parents);
        if self.calls.are_paused {
            return;
        }
        let Some([parents, children]) = self.parents.topics else { return self.declare_families() };

        if !self.is_healing && self.parents.rng.one_in(5) {
            self.call(Caller::Nobody, Call::Publish(jobs(parents, Seq::ZERO, 1)));
        }
        if self.is_healing {
            Vec::from_iter(self.parents.families.keys().copied()).into_iter().for_each(|parent| self.signal(parent));
        } else if self.parents.rng.one_in(4) {
            // The newest may not have run yet, or not exist.
            let next = self.parents.families.last_key_value().map_or(0, |(seq, _)| seq.get()) + 2;
            let parent = Seq::new(self.parents.rng.between(next.saturating_sub(4).max(1), next));
            self.signal(parent);
        }
        for (topic, purpose) in [(parents, ParentCall::ReceiveParents), (children, ParentCall::ReceiveChildren)] {
            let lease_ms = Some(if self.is_healing { 10_000 } else { 700 });
            let receive = Receive { max_messages: 4, lease_ms, ..self.plain_receive(topic) };
            self.call(Caller::Parents(purpose), Call::Receive(receive));
        }
    }

    /// Takes the next step of a run. One that fails is abandoned, except that a start is repeated.
    pub(crate) fn parents_replied(&mut self, call: ParentCall, replied: Replied) {
        let is_stale = replied.reply.is_stale;
        match (call, replied.reply.result) {
            (ParentCall::Start(_), Err(failure)) if failure.code == ErrorCode::StaleOwner => {}
            (ParentCall::Start(run), Err(failure)) if is_transient(&failure) && self.parents.rng.coin() => {
                self.start_children(run);
            }
            (ParentCall::ReadSaved(_) | ParentCall::CheckChildren(_), Err(_)) => {}
            (ParentCall::Signal(_) | ParentCall::ReadSignal { .. }, Err(_)) => {}
            (_, Err(failure)) if is_transient(&failure) => {}
            (_, Ok(CallResponse::Query(_))) if is_stale => {}
            (ParentCall::ReceiveParents, Ok(CallResponse::Received(received))) => {
                received.messages.iter().for_each(|parent| self.run_parent(&received.group, parent));
            }
            (ParentCall::ReceiveChildren, Ok(CallResponse::Received(received))) => {
                received.messages.iter().for_each(|child| self.run_child(&received.group, child));
            }
            (ParentCall::Start(run), Ok(CallResponse::Published(stored))) => {
                self.note_children(run.receipt.seq, stored.iter().map(|child| (child.partition, child.seq)));
                if self.parents.rng.one_in(3) { self.start_children(run) } else { self.check_children(run) }
            }
            (ParentCall::Start(run), Ok(CallResponse::Settled(_))) => {
                self.tally.reach("start of children repeated");
                self.read_saved(run);
            }
            (ParentCall::ReadSaved(run) | ParentCall::CheckChildren(run), Ok(CallResponse::Query(response))) => {
                self.continue_parent(run, *response);
            }
            (ParentCall::Signal(parent), Ok(_)) => self.family(parent).is_signal_confirmed = true,
            (ParentCall::ReadSignal { run, is_confirmed }, Ok(CallResponse::Query(response))) => {
                self.use_signal(run, is_confirmed, *response);
            }
            (ParentCall::Wait(run), Ok(CallResponse::Settled(results))) => {
                if matches!(results[..], [Settlement::Done | Settlement::Retried]) {
                    self.family(run.receipt.seq).waited.get_or_insert(run.delivery);
                }
            }
            (_, other) => self.fail(format!("unexpected response to {call:?}: {other:?}")),
        }
    }

    /// At the end, all parents are settled, so the state must have forgotten them.
    pub(crate) fn check_parents(&mut self, node: usize) {
        let (Some(process), Some([topic, _])) = (&self.nodes[node].process, self.parents.topics) else { return };
        if process.node.shard().state().topics.get(&topic).is_some_and(|topic| !topic.parents.is_empty()) {
            self.fail(format!("node {} remembers a parent that has ended", node + 1));
        }
    }

    fn declare_families(&mut self) {
        let Some(state) = self.newest_state().filter(|state| state.has(Rule::ParentsKnowChildren)) else { return };
        let found = TOPICS.map(|name| Some(state.catalog.topic(name)?.id));
        self.parents.topics = found[0].zip(found[1]).map(Into::into);

        // The parents have one partition, so a sequence identifies them.
        for ((name, partitions), _) in TOPICS.into_iter().zip([1, 2]).zip(found).filter(|(_, id)| id.is_none()) {
            self.change_catalog(new_queue(
                name,
                settings([(Setting::Partitions, partitions), (Setting::MaxAttempts, 0)]),
            ));
        }
    }

    fn run_parent(&mut self, group: &GroupName, parent: &Delivery) {
        let Parents { families, acked, .. } = &self.parents;
        if let Some(family) = families.get(&parent.seq)
            && family.waited.is_some_and(|waited| waited < parent.delivery_id)
        {
            self.tally.reach("parent woken");
            if !family.children.is_subset(acked) {
                return self.fail(format!("a parent woke before its children had ended: {parent:?}"));
            }
        }
        self.read_saved(Run { receipt: group.receipt(parent), delivery: parent.delivery_id });
    }

    fn run_child(&mut self, group: &GroupName, child: &Delivery) {
        let Some(parent) = read_value(&child.record).and_then(|value| value.message.parse().ok()) else {
            return self.fail(format!("P11: a child has the wrong value: {child:?}"));
        };
        self.note_children(Seq::new(parent), [(child.partition, child.seq)]);

        if self.is_healing || !self.parents.rng.one_in(4) {
            self.parents.acked.insert((child.partition, child.seq));
            let items = vec![(group.receipt(child), SettleKind::Ack)];
            self.call(Caller::Nobody, Call::Settle { group: group.clone(), items, renewer: None });
        }
    }

    fn continue_parent(&mut self, run: Run, response: QueryResponse) {
        match response {
            QueryResponse::Saved(saved) => match saved.values.first().map(|(_, text)| StartedChildren::decode(text)) {
                Some(Some(started)) => {
                    self.note_children(run.receipt.seq, started.jobs);
                    self.check_children(run);
                }
                None if saved.is_complete => self.start_children(run),
                Some(None) | None => self.fail(format!("P1: the saved values of {run:?} are damaged: {saved:?}")),
            },
            QueryResponse::JobPositions(ended) if ended.found.len() == CHILDREN => {
                let is_confirmed = self.family(run.receipt.seq).is_signal_confirmed;
                let query =
                    Query::Signals { job: self.parents.address(0, run.receipt.seq), name: Some(SIGNAL.to_owned()) };
                self.call(Caller::Parents(ParentCall::ReadSignal { run, is_confirmed }), Call::Query(query));
            }
            QueryResponse::JobPositions(_) => {
                let topic = self.parents.queue(1).topic;
                let children =
                    self.family(run.receipt.seq).children.iter().map(|&(partition, seq)| (topic, partition, seq));
                let wait = SettleKind::Await {
                    delay_ms: AGE_MAX_MS,
                    jobs: JobRun::covering(children.collect()).into(),
                    on_signal: false,
                };
                self.settle_parent(Caller::Parents(ParentCall::Wait(run)), run, wait);
            }
            other => self.fail(format!("unexpected response to {run:?}: {other:?}")),
        }
    }

    /// Sends a parent a signal with a new value, unless one is confirmed. A further one would hide a missed wake.
    fn signal(&mut self, parent: Seq) {
        if self.parents.families.get(&parent).is_some_and(|family| family.is_signal_confirmed) {
            return;
        }
        let detail = Signal { name: SIGNAL, json: &self.now_us.to_string() }.encode().expect("the name is valid");
        let signal = AdminOperation::Signal { job: self.parents.address(0, parent), detail };
        self.call(Caller::Parents(ParentCall::Signal(parent)), Call::Admin(signal));
    }

    /// `is_confirmed` says whether a signal was confirmed before the read began.
    fn use_signal(&mut self, run: Run, is_confirmed: bool, response: QueryResponse) {
        let QueryResponse::Signals(mut found) = response else {
            return self.fail(format!("unexpected response to {run:?}: {response:?}"));
        };
        let parent = run.receipt.seq;

        if let Some(json) = found.signals.pop().and_then(|signal| signal.json) {
            if *self.family(parent).signal.get_or_insert_with(|| json.clone()) != json {
                return self.fail(format!("a later signal has replaced the first of parent {parent}"));
            }
            self.settle_parent(Caller::Nobody, run, SettleKind::Ack);
        } else if is_confirmed && found.closed.is_none() {
            self.fail(format!("P1: the confirmed signal of parent {parent} is lost"));
        } else {
            self.tally.reach("signal awaited");
            if self.parents.rng.coin() {
                self.signal(parent);
            }
            self.settle_parent(
                Caller::Nobody,
                run,
                SettleKind::Await { delay_ms: AGE_MAX_MS, jobs: [].into(), on_signal: true },
            );
        }
    }

    fn read_saved(&mut self, run: Run) {
        let query =
            Query::Saved { job: self.parents.address(0, run.receipt.seq), name: None, max_bytes: None, before: None };
        self.call(Caller::Parents(ParentCall::ReadSaved(run)), Call::Query(query));
    }

    fn start_children(&mut self, run: Run) {
        let call = Call::Transaction {
            group: self.parents.queue(0),
            acks: vec![run.receipt],
            run: jobs(self.parents.queue(1).topic, run.receipt.seq, CHILDREN),
            result: None,
            start: Some(StartStep { number: 1, name: "parts".to_owned(), digest: String::new() }.into()),
        };
        self.call(Caller::Parents(ParentCall::Start(run)), call);
    }

    fn check_children(&mut self, run: Run) {
        let jobs = self.family(run.receipt.seq).children.iter().copied().collect();
        let query = Query::EndedJobs { of: self.parents.address(1, run.receipt.seq), jobs, waits: false };
        self.call(Caller::Parents(ParentCall::CheckChildren(run)), Call::Query(query));
    }

    fn settle_parent(&mut self, caller: Caller, run: Run, kind: SettleKind) {
        self.call(
            caller,
            Call::Settle { group: self.parents.queue(0), items: vec![(run.receipt, kind)], renewer: None },
        );
    }

    fn note_children(&mut self, parent: Seq, children: impl IntoIterator<Item = Child>) {
        let family = self.family(parent);
        family.children.extend(children);
        if family.children.len() > CHILDREN {
            let text = format!("P3: parent {parent} has started its children twice: {family:?}");
            self.fail(text);
        }
    }

    fn family(&mut self, parent: Seq) -> &mut Family {
        self.parents.families.entry(parent).or_default()
    }
}

impl Parents {
    pub(crate) const fn new(rng: Rng) -> Self {
        Self { rng, topics: None, families: BTreeMap::new(), acked: BTreeSet::new() }
    }

    /// The queue of one of [`TOPICS`].
    fn queue(&self, topic: usize) -> GroupName {
        GroupName { topic: self.topics.expect("a job was delivered")[topic], name: QUEUE_GROUP.to_owned() }
    }

    fn address(&self, topic: usize, seq: Seq) -> JobAddress {
        let incarnation = Some(self.queue(topic).topic);
        JobAddress { topic: TOPICS[topic].to_owned(), group: None, partition: Partition::ZERO, seq, incarnation }
    }
}

/// Jobs whose value names their parent.
fn jobs(topic: TopicIncarnation, parent: Seq, count: usize) -> PublishRun {
    let value = value_of(parent.get());
    let (body, size) = (body_of(&[], &value), u32::try_from(value.len()).expect("small"));
    let record = NewRecord { producer_id: 0.into(), producer_seq: 0.into(), key: &[], has_headers: false, body: &body };

    let mut run = PublishRunBuilder::default();
    run.add_batch(topic, Partition::ANY, 0.into(), std::iter::repeat_n((size, size, record), count));
    run.take().expect("one batch")
}

const TOPICS: [&str; 2] = ["parents", "children"];
const CHILDREN: usize = 3;
const SIGNAL: &str = "go";
/// The approximate number of polls in the workload.
const TURNS: u64 = 150;
