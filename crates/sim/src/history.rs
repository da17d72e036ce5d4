//! Client histories of a run: one for all topics that exist at the end, and a separate one for each deleted topic, since a
//! deleted topic cannot be drained. A history with a child also has the publishes of the child's parents.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use mortarmq_history::{
    Balance, End, Fault, Operate, OperateKind, Order, Outcome, PathInfo, Record, Run, VERSION, write_line,
};
use mortarmq_types::{Position, TopicIncarnation};

use crate::topics::{LETTERS_GROUP, Topics};

/// The records of all incarnations.
#[derive(Default)]
pub(crate) struct Histories {
    lines: BTreeMap<TopicIncarnation, Vec<u8>>,
    faults: Vec<u8>,
    pub(crate) link_changes: Vec<LinkChange>,
    end: Vec<Balance<'static>>,
    is_drained: bool,
    /// The complete histories of clients that have a topic of their own.
    pub(crate) others: Vec<CheckableHistory>,
    finished: Vec<CheckableHistory>,
}

/// An attach or detach. It is written at the end, when the child's incarnation is known.
pub(crate) struct LinkChange {
    pub(crate) kind: OperateKind,
    /// The child's number, and its incarnation; `None` for any.
    pub(crate) topic: usize,
    pub(crate) child: Option<TopicIncarnation>,
    parent: TopicIncarnation,
    call: u64,
    pub(crate) outcome: Outcome,
    /// The time and position of the confirmation.
    pub(crate) answer: Option<(u64, Position)>,
}

impl LinkChange {
    /// A change that has no response yet.
    pub(crate) const fn new(
        kind: OperateKind,
        topic: usize,
        child: Option<TopicIncarnation>,
        parent: TopicIncarnation,
        call: u64,
    ) -> Self {
        Self { kind, topic, child, parent, call, outcome: Outcome::Unknown, answer: None }
    }

    fn record(&self, path: String) -> Record<'static> {
        Record::Operate(Operate {
            client: None,
            kind: self.kind,
            path: Cow::Owned(path),
            msg: None,
            call: self.call,
            ret: self.answer.map(|(ret, _)| ret),
            outcome: self.outcome,
            commit: self.answer.map(|(_, position)| position.commit_index.get()),
            epoch: self.answer.map(|(_, position)| position.epoch.get()),
            action: None,
        })
    }
}

/// A history that is ready for the checker.
pub(crate) struct CheckableHistory {
    pub(crate) name: String,
    pub(crate) bytes: Vec<u8>,
}

impl Histories {
    /// Appends a record to an incarnation's history.
    pub(crate) fn record(&mut self, topic: TopicIncarnation, record: &Record<'_>) {
        write_line(self.lines.entry(topic).or_default(), record);
    }

    /// Records a fault.
    pub(crate) fn fault(&mut self, kind: &'static str, node: usize, call: u64, ret: u64) {
        let node = Some(Cow::Owned((node + 1).to_string()));
        write_line(&mut self.faults, &Record::Fault(Fault { kind: Cow::Borrowed(kind), node, call, ret: Some(ret) }));
    }

    /// Records the final balances.
    pub(crate) fn end(&mut self, balance: Vec<Balance<'static>>) {
        self.end = balance;
        self.is_drained = true;
    }

    /// Assembles the recorded lines into histories.
    pub(crate) fn close(&mut self, topics: &Topics, now_us: u64) {
        let at = (now_us + 2) * 1000;
        let living: Vec<TopicIncarnation> =
            topics.incarnations().filter(|(_, known)| !known.is_over).map(|(id, _)| id).collect();
        let mut parts = vec![("the surviving topics".to_owned(), living, self.is_drained)];
        for (id, known) in topics.incarnations().filter(|(_, known)| known.is_over) {
            parts.push((known.name.clone(), vec![id], false));
        }
        for (name, incarnations, is_drained) in parts {
            let mut bytes = Vec::new();
            let paths =
                incarnations.iter().flat_map(|id| paths_of(topics, *id, &self.parents_of(topics, *id))).collect();
            write_line(&mut bytes, &Record::Run(Run { v: VERSION, run: None, lease_ms: None, paths }));
            for id in &incarnations {
                let path = path_name(topics, *id, Some(0)).unwrap_or_default();
                self.changes_of(topics, *id).for_each(|change| write_line(&mut bytes, &change.record(path.clone())));
                bytes.extend(self.lines.get(id).into_iter().flatten());
            }
            let parents: BTreeSet<_> = incarnations.iter().flat_map(|id| self.parents_of(topics, *id)).collect();
            for lines in parents.iter().filter(|id| !incarnations.contains(id)).filter_map(|id| self.lines.get(id)) {
                let lines = lines.split_inclusive(|byte| *byte == b'\n');
                bytes.extend(lines.filter(|line| line.starts_with(br#"{"op":"publish""#)).flatten());
            }
            bytes.extend_from_slice(&self.faults);
            let balance = if is_drained { std::mem::take(&mut self.end) } else { Vec::new() };
            write_line(&mut bytes, &Record::End(End { at, drained: is_drained, balance }));
            self.finished.push(CheckableHistory { name, bytes });
        }
        self.finished.append(&mut self.others);
    }

    /// The attaches and detaches of a child that may have taken effect.
    fn changes_of(&self, topics: &Topics, id: TopicIncarnation) -> impl Iterator<Item = &LinkChange> {
        let topic = topics.incarnation(id).map(|known| known.topic);
        self.link_changes.iter().filter(move |change| {
            Some(change.topic) == topic
                && change.child.is_none_or(|child| child == id)
                && change.outcome != Outcome::Refused
        })
    }

    /// The topics that a child may have been attached to.
    pub(crate) fn parents_of(&self, topics: &Topics, id: TopicIncarnation) -> BTreeSet<TopicIncarnation> {
        self.changes_of(topics, id)
            .filter(|change| change.kind != OperateKind::Detach)
            .map(|change| change.parent)
            .collect()
    }

    /// Returns the histories to check.
    pub(crate) fn finished(&self) -> &[CheckableHistory] {
        &self.finished
    }
}

/// Returns a group's name in a history.
pub(crate) fn path_name(topics: &Topics, topic: TopicIncarnation, group: Option<usize>) -> Option<String> {
    let known = topics.incarnation(topic)?;
    Some(match group {
        Some(group) => format!("{}/{}", known.name, topics.get(known.topic).groups[group].name),
        None => format!("$dlq.{}/{LETTERS_GROUP}", known.name),
    })
}

fn paths_of(topics: &Topics, topic: TopicIncarnation, parents: &BTreeSet<TopicIncarnation>) -> Vec<PathInfo<'static>> {
    let Some(known) = topics.incarnation(topic) else { return Vec::new() };
    let letters = format!("$dlq.{}", known.name);
    let plan = topics.get(known.topic);
    let mut paths: Vec<PathInfo<'static>> = plan
        .groups
        .iter()
        .map(|group| PathInfo {
            path: Cow::Owned(format!("{}/{}", known.name, group.name)),
            topic: Cow::Owned(known.name.clone()),
            lease_ms: Some(group.least_lease_ms),
            max_attempts: Some(group.max_attempts),
            order: Some(if group.by_key && !group.is_variable { Order::Key } else { Order::None }),
            dlq: Some(Cow::Owned(letters.clone())),
            source: None,
        })
        .collect();
    // A child has one group, which is listed again for each parent.
    for parent in parents.iter().filter_map(|id| topics.incarnation(*id)) {
        paths.push(PathInfo { source: Some(Cow::Owned(parent.name.clone())), ..paths[0].clone() });
    }
    paths.push(PathInfo {
        path: Cow::Owned(format!("{letters}/{LETTERS_GROUP}")),
        topic: Cow::Owned(letters),
        max_attempts: Some(0),
        order: Some(Order::Key),
        ..PathInfo::default()
    });
    paths
}
