//! The first pass: consumes records in response order, checks finished messages and evicts them from memory.
//!
//! # Invariants
//! 1. Every message seen so far is either open or evicted.
//! 2. A record of an evicted message is never lost: the message is marked for the second pass.

use std::collections::{BTreeMap, VecDeque};

use hashbrown::{HashMap, HashSet};

use crate::finding::Sink;
use crate::model::context::Context;
use crate::model::lease::earliest_failure;
use crate::model::message::Message;
use crate::model::names::Names;
use crate::model::operation::{Delivery, MsgId, Name, Operation, Outcome, Settle};
use crate::model::pair::Case;
use crate::model::span::Timed;
use crate::passes::counts::PairCounts;
use crate::passes::intake::{Content, Item};
use crate::passes::keys::{Keys, group};
use crate::passes::second_pass::{Wanted, place_of};
use crate::rules::commit_order::CommitOrder;
use crate::rules::going_back::Epochs;
use crate::rules::key_limit::KeyLeases;
use crate::rules::no_linearization;
use crate::rules::priority::Priorities;
use crate::rules::sequence::{Sequences, TopicPosition};
use crate::rules::torn_transaction::Transactions;
use crate::rules::{OF_A_MESSAGE, Rule};

/// The state of the first pass.
pub(crate) struct Checker {
    pub names: Names,
    pub context: Context,
    pub sink: Sink,
    /// Messages that may get more records, or that cannot be checked until all input is read.
    pub open: HashMap<MsgId, Message>,
    seen: HashSet<MsgId>,
    /// Whether any message was evicted.
    pub has_forgotten: bool,
    /// Whether an evicted message may lack a field that the broker turned out to report.
    pub has_late_field: bool,
    finished: VecDeque<MsgId>,
    pub sequences: Sequences,
    /// The positions of each topic if the run is sharded, and otherwise of all.
    pub logs: BTreeMap<Option<Name>, (CommitOrder, Epochs)>,
    keeps_all: bool,
    pub keys: Keys,
    pub priorities: Priorities,
    pub key_leases: KeyLeases,
    pub books: PairCounts,
    pub transactions: Transactions,
    pub wanted: Wanted,
    /// Evicted messages that got more records, each with the number of records since eviction.
    pub reopened: HashMap<MsgId, usize>,
    /// Deliveries that reuse the id of another message's delivery.
    pub id_suspects: Vec<((Name, u64), MsgId)>,
    pub counts: Counts,
}

/// Counts of the operations read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub publishes: u64,
    pub deliveries: u64,
    pub settles: u64,
    /// Successful operations that have no commit index.
    pub without_index: u64,
    /// The first call and the last return or end.
    pub from: Option<u64>,
    pub to: u64,
}

impl Checker {
    /// Creates an empty checker. With `keeps_all` it discards nothing, so every check is exact.
    pub(crate) fn new(context: Context, keeps_all: bool) -> Self {
        Self {
            names: Names::default(),
            context,
            sink: Sink::default(),
            open: HashMap::new(),
            seen: HashSet::new(),
            has_forgotten: false,
            has_late_field: false,
            finished: VecDeque::new(),
            sequences: Sequences::new(keeps_all),
            logs: BTreeMap::new(),
            keeps_all,
            keys: Keys::default(),
            priorities: Priorities::default(),
            key_leases: KeyLeases::default(),
            books: PairCounts::default(),
            transactions: Transactions::default(),
            wanted: Wanted::default(),
            reopened: HashMap::new(),
            id_suspects: Vec::new(),
            counts: Counts::default(),
        }
    }

    /// Processes the next record, in response order.
    pub(crate) fn take(&mut self, item: Item) {
        let (span, at) = match &item.content {
            Content::Operation(operation) => (*operation.span(), operation.location()),
            Content::Mark(_, span, at) => (*span, *at),
        };

        let topic = self.context.options.is_sharded.then(|| item.topic(&self.context));
        let new_log = || (CommitOrder::new(self.keeps_all), Epochs::default());
        let (commit_order, epochs) = self.logs.entry(topic).or_insert_with(new_log);
        commit_order.add(&span, item.epoch, item.msg, at, &mut self.sink);
        if let Some(epoch) = item.epoch {
            epochs.add(epoch, span, at);
        }

        self.counts.add_span(&span);
        let Content::Operation(operation) = item.content else { return };
        let msg = item.msg.expect("an operation has a message id");
        self.counts.add(&operation);
        if let Operation::Delivery(delivery) = &operation {
            self.has_late_field |= self.context.path_mut(delivery.path).learn(delivery) && self.has_forgotten;
        }
        // The message is nearly always open, which avoids a lookup in the large `seen` set.
        if !self.open.contains_key(&msg) && !self.seen.insert(msg) {
            self.take_again(msg, &operation);
            return;
        }
        self.take_new(msg, operation);
        if self.finished.len() > self.context.options.keep_finished {
            self.close_oldest();
        }
    }

    /// Handles a record of an evicted message by marking the whole message for the second pass.
    fn take_again(&mut self, msg: MsgId, operation: &Operation) {
        self.wanted.msgs.insert(msg);
        *self.reopened.entry(msg).or_default() += 1;
        if let Some(place) = place_of(&self.context, operation) {
            self.wanted.places.insert(place);
        }
        if let Operation::Delivery(delivery) = operation {
            if let Some(id) = delivery.id {
                self.context.add_delivery(delivery.path, id);
                self.wanted.ids.insert((delivery.path, id));
            }
            if let Some(key) = delivery.key.filter(|_| self.context.path(delivery.path).is_ordered) {
                self.keys.suspect(group(delivery.path, key, delivery.position));
            }
        }
    }

    fn take_new(&mut self, msg: MsgId, operation: Operation) {
        let message = self.open.entry(msg).or_insert_with(|| Message::new(msg));
        if message.is_in_keys {
            // The key pre-filter assumed that the message had no more records.
            let case = Case::new(&self.context, msg, &message.operations);
            let groups: Vec<_> = crate::passes::keys::groups(&case).map(|(group, _)| group).collect();
            groups.into_iter().for_each(|group| self.keys.suspect(group));
        }
        if !self.context.has_run {
            infer_paths(&mut self.context, message, &operation);
        }
        let place = place_of(&self.context, &operation);
        let is_new_place = place.is_some_and(|place| !has_place(&self.context, message, place));
        match &operation {
            Operation::Publish(publish) => {
                let is_first = message.publishes() == 0 && !publish.is_duplicate;
                if is_first && publish.outcome == Outcome::Ok {
                    self.sequences.add(publish, msg, &mut self.sink);
                }
            }
            Operation::Delivery(delivery) => {
                if let Some(id) = delivery.id
                    && self.context.add_delivery(delivery.path, id)
                    && !has_id(message, delivery.path, id)
                {
                    self.id_suspects.push(((delivery.path, id), msg));
                }
            }
            Operation::Settle(_) => {}
        }
        let at = operation.location();
        let may_finish = !message.is_queued && Message::may_be_finished_by(&operation);
        message.operations.push(operation);
        if may_finish && message.is_finished(&self.context) {
            message.is_queued = true;
            self.finished.push_back(msg);
        }
        if let Some(place) = place.filter(|_| is_new_place) {
            self.sequences.take_place(place, msg, at);
        }
    }

    /// Checks the oldest finished message, and evicts it if it has no findings and no open result.
    fn close_oldest(&mut self) {
        let Some(msg) = self.finished.pop_front() else { return };
        let Some(mut message) = self.open.remove(&msg) else { return };
        message.is_queued = false;
        if !message.is_finished(&self.context) {
            self.open.insert(msg, message);
            return;
        }
        let case = Case::new(&self.context, msg, &message.operations);
        if !message.is_in_keys {
            self.keys.add(&case);
            message.is_in_keys = true;
        }
        let judged = judge_message(&case);
        if judged.is_open || !judged.findings.is_empty() {
            // Later records may explain the finding, or confirm a violation.
            self.open.insert(msg, message);
            return;
        }
        self.sink.absorb(judged);
        self.priorities.add(&case);
        self.key_leases.add(&case);
        self.books.add(&case);
        self.transactions.add(&case);
        let failed = failed_deliveries(&case);
        failed.into_iter().for_each(|(key, delivery, since)| self.context.add_failed(key, msg, &delivery, since));
        self.has_forgotten = true;
    }
}

/// Runs all per-message rules.
pub(crate) fn judge_message(case: &Case<'_>) -> Sink {
    let mut sink = Sink::default();
    OF_A_MESSAGE.iter().for_each(|rule| rule(case, &mut sink));
    if sink.named.is_empty() {
        no_linearization::judge(case, &mut sink);
    } else {
        case.pairs.iter().for_each(|_| sink.not_judged(Rule::NoLinearization));
    }
    sink
}

/// Deliveries of a keyed message that no ok ack certainly ended, each with its key and the earliest time at
/// which it can have failed. Messages delivered with them may have been requeued then.
pub(crate) fn failed_deliveries(case: &Case<'_>) -> Vec<(u64, Delivery, u64)> {
    let Some(key) = case.key else { return Vec::new() };
    let mut failed = Vec::new();
    for pair in &case.pairs {
        for delivery in &pair.deliveries {
            // A marked ack may also succeed after its lease has failed.
            let is_in_time = |ack: &Settle| ack.visibility.is_none() || ack.span.ret < earliest_failure(pair, delivery);
            if !pair.settles.iter().any(|ack| ack.is_ok_ack() && pair.certainly_names(ack, delivery) && is_in_time(ack))
            {
                failed.push((key, (*delivery).clone(), earliest_failure(pair, delivery)));
            }
        }
    }
    failed
}

/// Infers that a group belongs to a topic when it receives a message published to that topic.
fn infer_paths(context: &mut Context, message: &Message, operation: &Operation) {
    let all = || message.operations.iter().chain([operation]);
    for one in all() {
        let Operation::Publish(publish) = one else { continue };
        for other in all() {
            if let Operation::Delivery(delivery) = other
                && delivery.origin.is_none()
            {
                context.infer_path(publish.topic, delivery.path);
            }
        }
    }
}

fn has_place(context: &Context, message: &Message, place: TopicPosition) -> bool {
    message.operations.iter().any(|operation| place_of(context, operation) == Some(place))
}

fn has_id(message: &Message, path: Name, id: u64) -> bool {
    message.operations.iter().any(|operation| match operation {
        Operation::Delivery(delivery) => delivery.path == path && delivery.id == Some(id),
        Operation::Publish(_) | Operation::Settle(_) => false,
    })
}

impl Counts {
    /// The total number of operations.
    pub(crate) fn operations(&self) -> u64 {
        self.publishes + self.deliveries + self.settles
    }

    fn add_span(&mut self, span: &crate::model::span::Span) {
        self.from = Some(self.from.map_or(span.call, |from| from.min(span.call)));
        self.to = self.to.max(span.moment());
    }

    fn add(&mut self, operation: &Operation) {
        let is_ok = match operation {
            Operation::Publish(publish) => {
                self.publishes += 1;
                publish.outcome == Outcome::Ok
            }
            Operation::Delivery(_) => {
                self.deliveries += 1;
                true
            }
            Operation::Settle(settle) => {
                self.settles += 1;
                settle.outcome == Outcome::Ok
            }
        };
        self.without_index += u64::from(is_ok && operation.span().commit.is_none());
    }
}
