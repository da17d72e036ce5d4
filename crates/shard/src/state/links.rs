//! Links: each copies the messages of a parent topic into a child topic. Their times are the parent's delay time.
//!
//! A link reads its parent as a consumer group does. It takes its id from the same counter, and counts toward the same limits.
//!
//! # Invariants
//! 1. A child has one parent and no children, and its parent's schema versions. Neither is a dead-letter topic.
//! 2. A link has a position in every partition of its parent, and the parent retains every message from there on.
//! 3. `copied` equals the distance that the positions have moved: enqueued = copied + lag.
//! 4. Between batches, a delay link's due marks cover exactly the messages that it has not copied. Other links have none.
//! 5. A link's timer is the time from which it has a message to copy.

use super::timers::Timers;
use super::{State, Topic};
use imbl::Vector;
use mortarmq_types::{ClusterTime, GroupId, Seq, TopicIncarnation, TopicTime};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most children of one parent.
pub const CHILDREN_MAX: usize = 108;
/// The longest delay of a link: one year.
pub const LINK_DELAY_MAX_MS: u64 = 365 * 24 * 3_600_000;
/// A parent must retain its messages for this much longer than the delay of any of its links.
pub const RETENTION_MARGIN_MS: u64 = 3_600_000;

/// The links of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Links {
    pub(crate) live: BTreeMap<GroupId, Arc<Link>>,
    /// The final counters of each former child's last link, until the topic is attached again or deleted.
    pub(crate) ended: BTreeMap<TopicIncarnation, Arc<EndedLink>>,
    pub(crate) timers: Timers<GroupId>,
}

/// A link from a parent to one child.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The topic that it reads.
    pub parent: TopicIncarnation,
    /// The topic that it writes.
    pub child: TopicIncarnation,
    /// How long after its commit a message is copied; 0 for at once.
    pub delay_ms: u64,
    /// The number of messages copied.
    pub copied: u64,
    /// Its progress, by partition of the parent.
    pub partitions: Vec<LinkPartition>,
    /// The partition that the next `Feed` visits first, for round-robin fairness.
    pub(crate) cursor: usize,
}

/// A link's progress in one partition of its parent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkPartition {
    /// The first message after the attach.
    pub start: Seq,
    /// The next message to copy.
    pub position: Seq,
    /// When the messages from `position` on are due, in ascending order of both fields.
    pub(crate) marks: Vector<DueMark>,
}

/// The time by which every message up to a sequence has waited for its link's delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DueMark {
    pub(crate) last_seq: Seq,
    pub(crate) due: TopicTime,
}

/// The final counters of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndedLink {
    /// The name of the parent, which may have been deleted.
    pub parent: String,
    /// The number of messages copied.
    pub copied: u64,
    /// The number of messages that were not copied yet when the link ended.
    pub dropped: u64,
}

impl Links {
    /// The link with this id.
    #[must_use]
    pub fn get(&self, id: GroupId) -> Option<&Link> {
        self.live.get(&id).map(Arc::as_ref)
    }

    /// Whether the shard has no link.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.live.is_empty()
    }

    /// The last link of a topic that was a child and no longer is.
    #[must_use]
    pub fn ended(&self, child: TopicIncarnation) -> Option<&EndedLink> {
        self.ended.get(&child).map(Arc::as_ref)
    }

    /// Mutable access to a link that exists.
    pub(crate) fn make(&mut self, id: GroupId) -> &mut Link {
        Arc::make_mut(self.live.get_mut(&id).expect("looked up by the caller"))
    }
}

impl std::ops::Index<GroupId> for Links {
    type Output = Link;

    fn index(&self, id: GroupId) -> &Link {
        &self.live[&id]
    }
}

impl Link {
    /// The number of messages that the parent has stored since the attach.
    #[must_use]
    pub fn enqueued(&self, parent: &Topic) -> u64 {
        self.partitions.iter().zip(&parent.partitions).map(|(own, of)| of.last_seq.next().above(own.start)).sum()
    }

    /// The number of messages not copied yet, including those that wait for the delay.
    #[must_use]
    pub fn lag(&self, parent: &Topic) -> u64 {
        self.partitions.iter().zip(&parent.partitions).map(|(own, of)| of.last_seq.next().above(own.position)).sum()
    }

    /// The sequence below which the messages of a partition may be copied at `now`.
    #[must_use]
    pub fn due_below(&self, parent: &Topic, number: usize, now: TopicTime) -> Seq {
        if self.delay_ms == 0 {
            return parent.partitions[number].last_seq.next();
        }
        let own = &self.partitions[number];
        own.due_marks(now).checked_sub(1).map_or(own.position, |last| own.marks[last].last_seq.next())
    }

    /// The parent's partitions, starting after the one that was copied last.
    pub fn visiting_order(&self) -> impl Iterator<Item = usize> + use<> {
        (self.cursor..self.partitions.len()).chain(0..self.cursor)
    }

    /// The number of due marks, which count toward `state_entries_max`.
    pub(crate) fn marks(&self) -> u64 {
        if self.delay_ms == 0 { 0 } else { self.partitions.iter().map(|own| own.marks.len() as u64).sum() }
    }

    /// The time from which there is a message to copy; `None` if all are copied.
    fn timer(&self, parent: &Topic) -> Option<ClusterTime> {
        if self.delay_ms == 0 {
            let mut pairs = self.partitions.iter().zip(&parent.partitions);
            return pairs.any(|(own, of)| own.position <= of.last_seq).then_some(ClusterTime::ZERO);
        }

        let marks = self.partitions.iter().filter_map(|own| own.marks.front());
        parent.clock.delay_timer(marks.map(|mark| mark.due).min())
    }
}

impl LinkPartition {
    /// The state of a link that starts at `start`.
    pub(crate) fn new(start: Seq) -> Self {
        Self { start, position: start, marks: Vector::new() }
    }

    /// Records that the messages up to `mark.last_seq`, which were stored at `now`, are due at `mark.due`.
    ///
    /// Messages that are due in the same interval share the latest of their due times, so none is copied early and none more
    /// than one interval late. Marks that are already due are merged too, which bounds the list while the link is paused.
    pub(crate) fn mark(&mut self, mark: DueMark, interval_ms: u64, now: TopicTime) {
        if let Some(merged) = self.due_marks(now).checked_sub(1).filter(|merged| *merged > 0) {
            self.marks = self.marks.split_off(merged);
        }
        // A mark that is due may stand for much older messages, which must not wait again.
        let shares_interval =
            |last: &DueMark| last.due > now && last.due.get() / interval_ms == mark.due.get() / interval_ms;
        if self.marks.back().is_some_and(shares_interval) {
            self.marks.pop_back();
        }
        self.marks.push_back(mark);
    }

    /// Moves the position past `count` messages.
    pub(crate) fn advance(&mut self, count: u64) {
        self.position = self.position.plus(count);
        while self.marks.front().is_some_and(|mark| mark.last_seq < self.position) {
            self.marks.pop_front();
        }
    }

    /// The number of marks that are due at `now`.
    fn due_marks(&self, now: TopicTime) -> usize {
        self.marks.binary_search_by(|mark| mark.due.cmp(&now)).map_or_else(|after| after, |at| at + 1)
    }
}

impl State {
    /// The links from a topic to its children, by ascending id. Those of one shard are in attach order.
    pub fn links_from<'a>(&'a self, topic: &'a Topic) -> impl Iterator<Item = &'a Link> {
        topic.children.iter().map(|id| &self.links[*id])
    }

    /// The links that have a message to copy at this time.
    pub fn due_links(&self, time: ClusterTime) -> impl Iterator<Item = GroupId> {
        self.links.timers.all_due(self.delay_time(time))
    }

    /// The topic that a group or link reads.
    #[must_use]
    pub fn topic_read_by(&self, id: GroupId) -> Option<TopicIncarnation> {
        self.groups.get(&id).map(|group| group.topic).or_else(|| self.links.get(id).map(|link| link.parent))
    }

    /// Changes a link's progress, and keeps its timer and the entry count consistent with it.
    pub(crate) fn change_link(&mut self, id: GroupId, change: impl FnOnce(&mut Link, &Topic)) {
        let link = self.links.make(id);
        let (parent, before) = (&self.topics[&link.parent], link.marks());
        change(link, parent);
        self.entries.count_groups(link.parent, before, link.marks());
        let due = link.timer(parent);
        self.links.timers.set(id, due);
    }

    /// Adds a validated link to its topics, and to every count.
    pub(crate) fn insert_link(&mut self, id: GroupId, link: Link) {
        let child = super::topic_of(&mut self.topics, link.child).expect("validated by the caller");
        (child.parent, child.is_delay_child) = (Some(id), link.delay_ms > 0);
        let parent = super::topic_of(&mut self.topics, link.parent).expect("validated by the caller");
        parent.children.insert(parent.children.partition_point(|other| *other < id), id);
        self.groups_total += 1;
        self.group_partitions_total += link.partitions.len();
        self.entries.count_groups(link.parent, 0, link.marks());
        self.links.timers.set(id, link.timer(parent));
        self.links.ended.remove(&link.child);
        self.links.live.insert(id, Arc::new(link));
    }

    /// The reverse of [`Self::insert_link`].
    pub(crate) fn remove_link(&mut self, id: GroupId) -> Arc<Link> {
        let link = self.links.live.remove(&id).expect("looked up by the caller");
        let child = super::topic_of(&mut self.topics, link.child).expect("a link ends before its topics do");
        (child.parent, child.is_delay_child) = (None, false);
        let parent = super::topic_of(&mut self.topics, link.parent).expect("a link ends before its topics do");
        parent.children.retain(|other| *other != id);
        self.groups_total -= 1;
        self.group_partitions_total -= link.partitions.len();
        self.entries.count_groups(link.parent, link.marks(), 0);
        self.links.timers.set(id, None);
        link
    }

    pub(super) fn check_links(&self) {
        self.links.timers.check();
        for (id, link) in &self.links.live {
            let (parent, child) = (&self.topics[&link.parent], &self.topics[&link.child]);
            assert!(self.may_have_assigned(*id) && self.groups.get(id).is_none(), "link {id} shares its id");
            assert!(parent.children.contains(id) && parent.parent.is_none(), "link invariant 1: the parent of {id}");
            assert_eq!((child.parent, child.is_delay_child), (Some(*id), link.delay_ms > 0), "link invariant 1");
            assert_eq!(child.schema_version, parent.schema_version, "link invariant 1: the schemas of {id}");
            assert_eq!(link.partitions.len(), parent.partitions.len(), "link invariant 2: {id}");
            for (own, of) in link.partitions.iter().zip(&parent.partitions) {
                assert!((of.kept.first_seq..=of.last_seq.next()).contains(&own.position), "link invariant 2: {id}");
                let waiting = (link.delay_ms > 0 && own.position <= of.last_seq).then_some(of.last_seq);
                assert_eq!(own.marks.back().map(|mark| mark.last_seq), waiting, "link invariant 4: {id}");
            }
            assert_eq!(link.enqueued(parent), link.copied + link.lag(parent), "link invariant 3: {id}");
            assert_eq!(self.links.timers.time(*id), link.timer(parent), "link invariant 5: {id}");
        }
        let children: usize = self.topics.values().map(|topic| topic.children.len()).sum();
        let parents = self.topics.values().filter(|topic| topic.parent.is_some()).count();
        assert_eq!((children, parents), (self.links.live.len(), self.links.live.len()), "link invariant 1");
        let is_standalone = |id| self.topics.get(id).is_some_and(|topic: &Arc<Topic>| topic.parent.is_none());
        assert!(self.links.ended.keys().all(is_standalone), "only a former child has an ended link");
    }
}

#[cfg(test)]
mod tests {
    use super::{DueMark, LinkPartition, Seq, TopicTime};

    #[test]
    fn p4_a_delay_shorter_than_an_interval_does_not_postpone_messages_that_are_due() {
        let mut own = LinkPartition::new(Seq::FIRST);
        for (seq, now) in [(1, 0), (2, 995), (3, 1002)] {
            own.mark(DueMark { last_seq: Seq::new(seq), due: TopicTime::new(now + 5) }, 10, TopicTime::new(now));
        }
        assert_eq!(own.marks.front(), Some(&DueMark { last_seq: Seq::new(2), due: TopicTime::new(1000) }));
    }
}
