//! Model of links: attach, detach and their rules. A link is the set of messages that it has not copied yet.

use super::changes::refused;
use super::{Model, Seen, Verdict};
use mortarmq_shard::link_event::LinkEventKind;
use mortarmq_shard::state::links::EndedLink;
use mortarmq_shard::{LinkEffect, LinkError, NewLink, Outcome, Refusal, Setting};
use mortarmq_types::{GroupId, Seq, TopicIncarnation};
use std::collections::BTreeSet;

const HOUR_MS: u64 = 3_600_000;
const YEAR_MS: u64 = 365 * 24 * HOUR_MS;

/// A link from a parent to a child.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) parent: TopicIncarnation,
    pub(crate) child: TopicIncarnation,
    pub(crate) delay_ms: u64,
    /// The partition and sequence of each message that is not copied yet.
    pub(crate) waiting: BTreeSet<(usize, u64)>,
    pub(crate) copied: u64,
    /// The partition that `Feed` begins with.
    pub(super) turn: usize,
}

/// One message in one link event of the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LinkRow {
    pub(super) topic: TopicIncarnation,
    pub(super) message: (usize, u64),
    pub(super) kind: u8,
    pub(super) other: TopicIncarnation,
    pub(super) counterpart: Option<(usize, u64)>,
}

impl Model {
    pub(super) fn attach(&mut self, child: TopicIncarnation, link: NewLink, seen: &Seen<'_>) -> Verdict {
        let Some(topic) = self.topics.get(&child) else { return seen.expect(&Outcome::Refused(Refusal::UnknownTopic)) };
        let mut reasons = self.link_refusals(link, &topic.schemas);
        let has_schema = self.topics.get(&link.parent).is_some_and(|parent| !parent.schemas.is_empty());
        reasons.extend(broken([
            (self.is_bound(child) && (has_schema || link.delay_ms > 0), LinkError::Bound),
            (child == link.parent, LinkError::SameTopic),
            (topic.holds_dead_letters(), LinkError::DeadLetterTopic),
            (self.link_to(child).is_some(), LinkError::HasParent),
            (self.links_from(child).next().is_some(), LinkError::ChildIsParent),
        ]));
        if !reasons.is_empty() {
            return self.refuse_link(seen, &reasons);
        }
        self.reach(if self.ended_links.contains_key(&child) { "former child attached again" } else { "attach" });
        self.add_link(child, link);
        seen.expect(&Outcome::Changed)
    }

    /// The reasons why the parent cannot take a child with these schemas.
    pub(super) fn link_refusals(&self, link: NewLink, schemas: &[String]) -> Vec<Refusal> {
        let Some(parent) = self.topics.get(&link.parent) else { return vec![Refusal::UnknownTopic] };
        let is_same = parent.schemas == schemas && link.equal_schemas == parent.schema_version();
        let reasons = broken([
            (link.delay_ms > YEAR_MS, LinkError::DelayTooLong { delay_ms: link.delay_ms }),
            (parent.holds_dead_letters(), LinkError::DeadLetterTopic),
            (self.link_to(link.parent).is_some(), LinkError::ParentIsChild),
            (!schemas.is_empty() && !is_same, LinkError::SchemasDiffer),
        ]);
        reasons.chain(retention_refusal(parent.settings.get(Setting::RetentionMs), link.delay_ms)).collect()
    }

    /// Checks that the command was rejected for one of `reasons`, and counts the rule of links that it broke.
    pub(super) fn refuse_link(&mut self, seen: &Seen<'_>, reasons: &[Refusal]) -> Verdict {
        if let Outcome::Refused(Refusal::Link(error)) = seen.outcome {
            self.reach(match error {
                LinkError::SchemasDiffer => "child with other schemas",
                LinkError::SchemaOfChild => "schema change of a child",
                LinkError::RetentionTooShort { .. } => "retention too short for a delay",
                LinkError::ParentIsChild | LinkError::ChildIsParent => "chain of links",
                LinkError::Bound => "change of a bound topic",
                LinkError::HasParent => "second parent",
                _ => "other invalid link",
            });
        }
        refused(seen, reasons)
    }

    pub(super) fn add_link(&mut self, child: TopicIncarnation, NewLink { parent, delay_ms, .. }: NewLink) {
        let schemas = self.topics[&parent].schemas.clone();
        if !schemas.is_empty() {
            self.reach(if self.topics[&child].schemas.is_empty() {
                "schemas adopted"
            } else {
                "child with equal schemas"
            });
        }
        self.topics.get_mut(&child).expect("the caller found it").schemas = schemas;
        self.ended_links.remove(&child);
        self.last_group_id = self.last_group_id.next();
        self.links
            .insert(self.last_group_id, Link { parent, child, delay_ms, waiting: BTreeSet::new(), copied: 0, turn: 0 });
    }

    pub(super) fn detach(&mut self, parent: TopicIncarnation, child: TopicIncarnation, seen: &Seen<'_>) -> Verdict {
        let Some((id, _)) = self.links.iter().find(|(_, link)| (link.parent, link.child) == (parent, child)) else {
            return seen.expect(&Outcome::Refused(Refusal::UnknownLink));
        };
        let dropped = self.end_link(*id, "detach that drops");
        seen.expect(&Outcome::Repositioned { replayed: 0, dropped, is_partial: false })
    }

    /// Ends the links of a topic that is being deleted.
    pub(super) fn unlink(&mut self, topic: TopicIncarnation) {
        for (id, link) in self.links.clone() {
            if link.parent == topic {
                self.end_link(id, "deletion of a parent that drops");
            } else if link.child == topic {
                self.end_link(id, "deletion of a child that drops");
            }
        }
        self.ended_links.remove(&topic);
    }

    /// Drops a link's waiting messages and returns their number. If there are any, it counts a hit of `case`.
    fn end_link(&mut self, id: GroupId, case: &'static str) -> u64 {
        let Link { parent, child, waiting, copied, .. } = self.links.remove(&id).expect("the caller found it");
        let (kind, dropped) = (LinkEventKind::Dropped as u8, waiting.len() as u64);
        let row = |message| LinkRow { topic: parent, message, kind, other: child, counterpart: None };
        self.link_rows.extend(waiting.into_iter().map(row));
        self.ended_links.insert(child, EndedLink { parent: self.topics[&parent].name.clone(), copied, dropped });
        if dropped > 0 {
            self.reach(case);
        }
        dropped
    }

    pub(super) fn links_from(&self, parent: TopicIncarnation) -> impl Iterator<Item = &Link> {
        self.links.values().filter(move |link| link.parent == parent)
    }

    pub(super) fn link_to(&self, child: TopicIncarnation) -> Option<&Link> {
        self.links.values().find(|link| link.child == child)
    }

    /// The next message that a link copies from a partition.
    pub(crate) fn link_position(&self, link: &Link, number: usize) -> u64 {
        link.next(number).unwrap_or(self.topics[&link.parent].partitions[number].last() + 1)
    }
}

impl Link {
    /// The first waiting message of a partition.
    pub(super) fn next(&self, number: usize) -> Option<u64> {
        self.waiting.iter().find(|(of, _)| *of == number).map(|(_, seq)| *seq)
    }
}

impl LinkRow {
    /// The rows of an observed event.
    pub(super) fn of(LinkEffect { topic, partition, event }: &LinkEffect) -> impl Iterator<Item = Self> {
        (event.first_seq.get()..).take(event.count as usize).map(|seq| Self {
            topic: *topic,
            message: (partition.index(), seq),
            kind: event.kind as u8,
            other: event.topic,
            counterpart: event.counterpart(Seq::new(seq)).map(|(partition, seq)| (partition.index(), seq.get())),
        })
    }
}

/// A parent must retain its messages forever, or for an hour longer than a link's delay.
pub(super) fn retention_refusal(retention_ms: u64, delay_ms: u64) -> Option<Refusal> {
    let is_too_short = retention_ms != 0 && delay_ms > retention_ms - HOUR_MS;
    is_too_short.then_some(LinkError::RetentionTooShort { retention_ms, delay_ms }.into())
}

fn broken<const N: usize>(rules: [(bool, LinkError); N]) -> impl Iterator<Item = Refusal> {
    rules.into_iter().filter(|(is_broken, _)| *is_broken).map(|(_, error)| error.into())
}
