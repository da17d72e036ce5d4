//! Simulated operator: reads the balance counters, redrives or purges dead letters, seeks and purges consumer groups,
//! deletes topics, and changes settings and links. It runs one operation at a time, so each response can be matched to
//! its operation.

pub(super) mod changes;
pub(crate) mod limits;
mod links;

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

use mortarmq_admin_api::DeadLetterAction;
use mortarmq_history::{Balance, Counters, Operate, OperateKind, Outcome, Record, Scrape};
use mortarmq_node::{
    AdminOperation, Call, CatalogChange, DeadLetterOperation, Query, QueryReply, QueryResponse, SeekTarget,
};
use mortarmq_shard::Times;
use mortarmq_types::{Position, TopicIncarnation};

use crate::history::path_name;
use crate::plan::Action;
use crate::world::{Caller, Event, Input, World};

/// The operator's pending and queued operations.
#[derive(Default)]
pub(crate) struct Operator {
    last_query: u64,
    /// Pending scrapes: the call time and the node.
    scrapes: BTreeMap<u64, (u64, usize)>,
    act: Option<PendingOperation>,
    queue: VecDeque<Action>,
    /// Per topic, when an operation that moves its groups last began or ended.
    moved_us: BTreeMap<usize, u64>,
    /// Whether the operator has stopped starting operations.
    pub(crate) is_done: bool,
}

/// An admin operation that is waiting for its response.
struct PendingOperation {
    query: u64,
    node: usize,
    action: Action,
    topic: usize,
    incarnation: TopicIncarnation,
    call: u64,
}

impl Operator {
    pub(crate) fn waits(&self) -> bool {
        self.act.is_some()
    }

    /// Whether an admin operation may have ended a lease on `topic` that began at `since_us`.
    pub(crate) fn may_move(&self, topic: usize, since_us: u64) -> bool {
        let is_at_it = self.act.as_ref().is_some_and(|asked| asked.topic == topic && repositions_groups(asked.action));
        is_at_it || self.moved_us.get(&topic).is_some_and(|moved_us| moved_us + TAKES_EFFECT_US >= since_us)
    }
}

impl World {
    /// Performs a client or operator action.
    pub(crate) fn perform_action(&mut self, action: Action) {
        if self.is_healing {
            return;
        }
        // The label is hashed into the digest of every run, so it cannot change.
        self.trace.note(self.now_us, "deed", &[]);
        self.trace.explain(|| format!("{action:?}"));
        let place = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        match action {
            Action::Publish { producer, count, key, delay_ms, ttl_ms, is_batch } => {
                self.publish(place(producer), count, key, Times { delay_ms, ttl_ms }, is_batch);
            }
            Action::Change { change, topic, seed } => self.change(change, place(topic), seed),
            Action::Attach { child, delay_ms } => self.attach(child, delay_ms),
            Action::Detach { child } => self.detach(child),
            Action::Repeat { producer } => self.repeat(place(producer)),
            Action::ResetProducer { producer, end } => {
                let connection = self.producers.get(place(producer)).and_then(|found| found.connection());
                connection.into_iter().for_each(|connection| self.end_link(connection, end));
            }
            Action::ResetConsumer { consumer, end } => {
                let connection = self.consumers.get(place(consumer)).and_then(|found| found.connection());
                connection.into_iter().for_each(|connection| self.end_link(connection, end));
            }
            Action::Die { consumer } => self.die(place(consumer)),
            Action::Leave { consumer, is_back_at_once } => self.leave(place(consumer), is_back_at_once),
            Action::Stall { consumer, ms } => {
                let connection = self.consumers.get(place(consumer)).and_then(|found| found.connection());
                let until_us = self.now_us + ms * 1000;
                if let Some(link) = connection.and_then(|connection| self.links.get_mut(&connection)) {
                    link.stalled_until_us = until_us;
                }
            }
            Action::Scrape => {
                // Any node that believes that it leads may be asked.
                let has_led =
                    |node: &usize| self.nodes[*node].process.as_ref().is_some_and(|process| process.was_ready);
                let known: Vec<usize> = (0..self.nodes.len()).filter(has_led).collect();
                known.into_iter().for_each(|node| self.scrape(node));
                if self.settings.admin_calls > 0 {
                    self.call(Caller::Nobody, Call::Sync);
                }
            }
            Action::Redrive { .. }
            | Action::PurgeLetters { .. }
            | Action::Purge { .. }
            | Action::Replay { .. }
            | Action::Skip { .. }
            | Action::Delete { .. } => {
                self.operator.queue.push_back(action);
                self.next_act();
            }
        }
    }

    /// Runs one more admin operation although the workload has ended.
    pub(crate) fn purge(&mut self, action: Action) {
        self.operator.is_done = false;
        self.operator.queue.push_back(action);
        self.next_act();
    }

    fn ask(&mut self, node: usize, input: impl FnOnce(u64) -> Input) -> u64 {
        self.operator.last_query += 1;
        let query = self.operator.last_query;
        let call = match input(query) {
            Input::Query { question, .. } if self.settings.admin_calls > 0 => Call::Query(question),
            Input::Act { act, .. } if self.settings.admin_calls > 0 => Call::Admin(act),
            input => {
                let at_us = self.now_us + self.net.delay(20, self.settings.link_us);
                let life = self.nodes[node].life;
                self.at(at_us, Event::Input { node, life, input });
                return query;
            }
        };
        self.call_at(node, Caller::Operator { query }, call);
        query
    }

    /// Requests the balances. A node that is not ready responds with an error.
    pub(crate) fn scrape(&mut self, node: usize) {
        let now_ns = self.now_ns();
        let query = self.ask(node, |query| Input::Query { query, question: Query::Balance { topic: None } });
        self.operator.scrapes.insert(query, (now_ns, node));
    }

    /// Chooses the node for an admin operation: any node for a call, otherwise the leader.
    fn admin_node(&mut self) -> Option<usize> {
        if self.settings.admin_calls > 0 {
            return Some(self.any_node());
        }
        let is_up = |node: &usize| self.nodes[*node].process.as_ref().is_some_and(|process| process.was_ready);
        if self.has_peers() { self.leader() } else { Some(0) }.filter(is_up)
    }

    fn next_act(&mut self) {
        if self.operator.act.is_some() || self.operator.is_done {
            return;
        }
        let Some(action) = self.operator.queue.front().copied() else { return };
        let topic = usize::try_from(topic_of(action)).unwrap_or(0).min(self.topics.len() - 1);
        let plan = self.topics.get(topic);
        let (Some(incarnation), false) = (plan.current, plan.is_ending) else {
            // Wait for its clients to create the topic.
            return;
        };
        self.operator.queue.pop_front();
        let Some(node) = self.admin_node() else { return self.next_act() };
        let plan = self.topics.get(topic);
        let name = plan.name.clone();
        let group_name = |group: u64| {
            let place = usize::try_from(group).unwrap_or(0).min(plan.groups.len() - 1);
            plan.groups[place].name.clone()
        };
        let letters = |action, limit| {
            AdminOperation::DeadLetters(DeadLetterOperation {
                criteria: Default::default(),
                topic: name.clone(),
                action,
                partition: None,
                sequences: Vec::new(),
                reason: None,
                limit: Some(limit),
                rate: None,
                // Without a limit, a group that is full of unreadable messages would block the operator for good.
                wait_ms: Some(500),
                dry_run: false,
            })
        };
        let act = match action {
            Action::Redrive { count, .. } if self.is_bulk_redrive(action) => {
                letters(DeadLetterAction::Redrive, count * 10)
            }
            // Redrive one at a time: a response carries the last one's index, and the first could be delivered before that.
            Action::Redrive { .. } => letters(DeadLetterAction::Redrive, 1),
            Action::PurgeLetters { count, .. } => letters(DeadLetterAction::Purge, count),
            Action::Purge { group, .. } => {
                AdminOperation::Purge { topic: name.clone(), group: Some(group_name(group)) }
            }
            Action::Replay { group, .. } => {
                AdminOperation::Seek { topic: name.clone(), group: group_name(group), to: SeekTarget::Earliest }
            }
            Action::Skip { group, .. } => {
                AdminOperation::Seek { topic: name.clone(), group: group_name(group), to: SeekTarget::Latest }
            }
            Action::Delete { .. } if self.settings.admin_calls > 0 => {
                AdminOperation::Catalog(CatalogChange::DeleteTopic { topic: incarnation, name: name.clone() })
            }
            Action::Delete { .. } => AdminOperation::DeleteTopic { name: name.clone() },
            _ => return,
        };
        if matches!(action, Action::Delete { .. }) {
            self.topics.note_end(topic);
            self.record_parent_deleted(topic);
        }
        if let Action::Redrive { topic, count } = action
            && count > 1
            && !self.is_bulk_redrive(action)
        {
            self.operator.queue.push_front(Action::Redrive { topic, count: count - 1 });
        }
        if repositions_groups(action) {
            self.operator.moved_us.insert(topic, self.now_us);
        }
        let call = self.now_ns();
        let query = self.ask(node, |query| Input::Act { query, act });
        self.tally.operations += 1;
        self.operator.act = Some(PendingOperation { query, node, action, topic, incarnation, call });
    }

    /// Whether a redrive takes many dead letters at once. It has no single position, so a history lists it as unconfirmed.
    fn is_bulk_redrive(&self, action: Action) -> bool {
        self.settings.probes > 0 && matches!(action, Action::Redrive { count: 4.., .. })
    }

    /// Handles a response to the operator.
    pub(crate) fn answered(&mut self, query: u64, reply: QueryReply) {
        if let Some((call, node)) = self.operator.scrapes.remove(&query) {
            self.scraped(call, node, &reply);
        } else if let Some(asked) = self.operator.act.take_if(|asked| asked.query == query) {
            if let Ok(QueryResponse::DeadLetterCounts(counts)) = &reply.result
                && counts.matched != counts.done + counts.refused.values().sum::<u64>()
            {
                return self.fail(format!("P9: the counts of dead letters do not add up: {counts:?}"));
            }
            self.done(&asked, Some(reply));
            self.next_act();
        }
    }

    fn scraped(&mut self, call: u64, node: usize, reply: &QueryReply) {
        let Ok(QueryResponse::Balance(view)) = &reply.result else { return };
        if let Some(link) = view.links.iter().find(|link| link.difference() != 0 || link.due > link.lag) {
            return self.fail(format!("P9: the counters of a link do not balance: {link:?}"));
        }
        let ret = self.now_ns();
        for counters in &view.paths {
            let Some((incarnation, path)) = self.path_at(&counters.topic, &counters.group, call) else { continue };
            if reply.is_stale && path.contains('#') {
                // The counters may belong to an earlier incarnation of the topic.
                continue;
            }
            let counters = Counters {
                produced: counters.produced,
                delivered: counters.delivered,
                dropped: counters.dropped,
                dlq: counters.dlq,
                depth: counters.depth,
            };
            let record = Record::Scrape(Scrape {
                path: Cow::Owned(path),
                node: Some(Cow::Owned((node + 1).to_string())),
                call,
                ret: Some(ret),
                commit: Some(view.commit_index),
                epoch: Some(view.epoch),
                counters,
                stale: reply.is_stale,
            });
            self.histories.record(incarnation, &record);
        }
        self.tally.operations += 1;
    }

    /// Returns the history name of a scraped group, if its incarnation is certain.
    fn path_at(&self, topic: &str, group: &str, call: u64) -> Option<(TopicIncarnation, String)> {
        let source = topic.strip_prefix("$dlq.").unwrap_or(topic);
        let place = (0..self.topics.len()).find(|place| self.topics.get(*place).name == source)?;
        let plan = self.topics.get(place);
        let current = plan.current.filter(|_| !plan.is_ending)?;
        if self.topic_since.get(&current).is_none_or(|since| *since > call) {
            return None;
        }
        let group =
            if source == topic { Some(plan.groups.iter().position(|found| found.name == group)?) } else { None };
        Some((current, path_name(&self.topics, current, group)?))
    }

    /// Handles the end of an admin operation, whose outcome may be unknown.
    fn done(&mut self, asked: &PendingOperation, reply: Option<QueryReply>) {
        if repositions_groups(asked.action) {
            self.operator.moved_us.insert(asked.topic, self.now_us);
        }
        let answer: Option<Position> = reply
            .as_ref()
            .filter(|reply| reply.result.is_ok() && !self.is_bulk_redrive(asked.action))
            .map(|reply| reply.position);
        // A failed operation may have been partly applied.
        let outcome = if answer.is_some() { Outcome::Ok } else { Outcome::Unknown };
        let plan = self.topics.get(asked.topic);
        let groups: Vec<usize> = (0..plan.groups.len()).collect();
        let one = |group: u64| vec![Some(usize::try_from(group).unwrap_or(0).min(plan.groups.len() - 1))];
        let (kind, paths) = match asked.action {
            Action::Redrive { .. } => (OperateKind::Redrive, groups.into_iter().map(Some).collect()),
            Action::PurgeLetters { .. } => (OperateKind::Purge, vec![None]),
            Action::Purge { group, .. } | Action::Skip { group, .. } => (OperateKind::Purge, one(group)),
            Action::Replay { group, .. } => (OperateKind::Replay, one(group)),
            Action::Delete { .. } => {
                if answer.is_none() {
                    self.topics.get_mut(asked.topic).is_ending = false;
                }
                let is_certain = reply.is_some();
                if !is_certain {
                    // The topic's clients will find out whether it was deleted.
                    self.topics.get_mut(asked.topic).is_ending = false;
                }
                self.tally.reach("topic deleted");
                let all: Vec<Option<usize>> = groups.into_iter().map(Some).chain([None]).collect();
                (OperateKind::Purge, all)
            }
            _ => return,
        };
        if let (Action::Redrive { .. }, Some(QueryReply { result: Ok(QueryResponse::DeadLetterCounts(view)), .. })) =
            (asked.action, &reply)
            && view.done > 0
            && !self.is_healing
        {
            self.tally.reach("redrive under load");
        }
        for group in paths {
            let Some(path) = path_name(&self.topics, asked.incarnation, group) else { continue };
            let record = Record::Operate(Operate {
                client: Some(Cow::Borrowed("operator")),
                kind,
                path: Cow::Owned(path),
                msg: None,
                call: asked.call,
                ret: answer.map(|_| self.now_ns()),
                outcome,
                commit: answer.map(|position| position.commit_index.get()),
                epoch: answer.map(|position| position.epoch.get()),
                action: None,
            });
            self.histories.record(asked.incarnation, &record);
        }
    }

    /// Records that a client learned of a topic incarnation.
    pub(crate) fn topic_is_new(&mut self, incarnation: TopicIncarnation) {
        let now_ns = self.now_ns();
        self.topic_since.insert(incarnation, now_ns);
        if self.topics.incarnation(incarnation).is_some_and(|known| known.name.contains('#')) {
            self.tally.reach("topic deleted and recreated");
        }
        self.next_act();
    }

    /// Abandons the requests pending on a crashed node.
    pub(crate) fn note_crash(&mut self, node: usize) {
        self.operator.scrapes.retain(|_, (_, of)| *of != node);
        if let Some(asked) = self.operator.act.take_if(|asked| asked.node == node) {
            self.done(&asked, None);
        }
    }

    /// Records the final balances.
    pub(crate) fn scrape_end(&mut self) {
        let Some(node) = self.main_node() else { return };
        let state = node.shard().state();
        let mut all = Vec::new();
        for topic in state.topics.values() {
            for (group, id) in &topic.groups {
                let counters = state.counters(&state.groups[id]);
                let counters = Counters {
                    produced: counters.produced,
                    delivered: counters.delivered,
                    dropped: counters.dropped,
                    dlq: counters.dlq,
                    depth: counters.depth,
                };
                if let Some((_, path)) = self.path_at(&topic.name, group, u64::MAX) {
                    all.push(Balance { path: Cow::Owned(path), counters });
                }
            }
        }
        self.histories.end(all);
    }
}

fn topic_of(action: Action) -> u64 {
    match action {
        Action::Redrive { topic, .. }
        | Action::PurgeLetters { topic, .. }
        | Action::Purge { topic, .. }
        | Action::Replay { topic, .. }
        | Action::Skip { topic, .. }
        | Action::Delete { topic } => topic,
        _ => 0,
    }
}

/// Whether the action ends leases in a topic's groups.
fn repositions_groups(action: Action) -> bool {
    matches!(action, Action::Purge { .. } | Action::Replay { .. } | Action::Skip { .. } | Action::Delete { .. })
}

/// An admin operation with an unknown outcome may still take effect this much later.
const TAKES_EFFECT_US: u64 = 30_000_000;
