//! The links section of a snapshot. Version 1 lacks it. Times are delay time in ms.
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | link count | 8 | number of links, which follow by ascending id | |
//! | id, parent, child | 3 × 8 | the link's id and the incarnations of its topics | a cycle or a second parent |
//! | delay_ms | 8 | 0 for none | |
//! | cursor | 2 | the partition that the next `Feed` visits first | replicas that copy in different orders |
//! | start, position | 8, 8 | for each partition of the parent: its first and next sequence | a gap or a duplicate (P4) |
//! | mark count, marks | 8, n × 16 | for the same partition: last sequence (8), due time (8); ascending | an early copy |
//! | ended count | 8 | number of ended links, which follow by ascending child | |
//! | child, parent | 8, 2 + n | the former child's incarnation, and its parent's name | |
//! | copied, dropped | 8, 8 | the final counters | |

use super::SnapshotError;
use super::section::{Body, NUMBER_MAX, put_text};
use crate::state::links::{CHILDREN_MAX, DueMark, EndedLink, LINK_DELAY_MAX_MS, Link, LinkPartition, Links};
use crate::state::{GROUP_PARTITIONS_MAX, GROUPS_MAX, PRIORITIES_MAX, PartitionState, State};
use bytes::{BufMut, BytesMut};
use mortarmq_types::{GroupId, Partition, Seq, TopicIncarnation, TopicTime};
use std::sync::Arc;

pub(super) fn put(out: &mut BytesMut, links: &Links) {
    out.put_u64(links.live.len() as u64);
    for (id, link) in &links.live {
        [id.get(), link.parent.get(), link.child.get(), link.delay_ms].into_iter().for_each(|field| out.put_u64(field));
        out.put_u16(Partition::from_index(link.cursor).get());
        for own in &link.partitions {
            let marks = own.marks.iter().flat_map(|mark| [mark.last_seq.get(), mark.due.get()]);
            let head = [own.start.get(), own.position.get(), own.marks.len() as u64];
            head.into_iter().chain(marks).for_each(|field| out.put_u64(field));
        }
    }
    out.put_u64(links.ended.len() as u64);
    for (child, ended) in &links.ended {
        out.put_u64(child.get());
        put_text(out, &ended.parent);
        out.put_u64(ended.copied);
        out.put_u64(ended.dropped);
    }
}

/// Adds the links to a state that is otherwise complete.
pub(super) fn take(body: &mut Body, state: &mut State) -> Result<(), SnapshotError> {
    let mut id = GroupId::ZERO;
    for _ in 0..body.count("links", 4 * 8 + 2)? {
        id = body.group_id("link", id, state.last_group_id)?;
        let link = take_link(body, state)?;
        let is_full = state.group_partitions_total + link.partitions.len()
            > GROUP_PARTITIONS_MAX + state.counted_apart(PRIORITIES_MAX);
        if state.groups.get(&id).is_some() || state.groups_total >= GROUPS_MAX || is_full {
            return Err(body.wrong("link", id.get()));
        }
        state.insert_link(id, link);
    }

    let mut last = 0;
    for _ in 0..body.count("ended links", 3 * 8 + 2)? {
        last = body.u64_in("former child", last + 1, state.last_topic.get())?;
        let child = TopicIncarnation::new(last);
        if state.topics.get(&child).is_none_or(|topic| topic.parent.is_some()) {
            return Err(body.wrong("former child", last));
        }
        let parent = body.text("former parent")?;
        let (copied, dropped) = (body.u64_in("copied", 0, NUMBER_MAX)?, body.u64_in("dropped", 0, NUMBER_MAX)?);
        state.links.ended.insert(child, Arc::new(EndedLink { parent, copied, dropped }));
    }
    Ok(())
}

fn take_link(body: &mut Body, state: &State) -> Result<Link, SnapshotError> {
    let (parent, child) = (TopicIncarnation::new(body.u64()?), TopicIncarnation::new(body.u64()?));
    let unlinked = |id| state.topics.get(id).filter(|topic| topic.parent.is_none() && !topic.holds_dead_letters());
    let Some(source) = unlinked(&parent).filter(|topic| topic.children.len() < CHILDREN_MAX) else {
        return Err(body.wrong("parent", parent.get()));
    };
    let target = unlinked(&child).filter(|topic| child != parent && topic.children.is_empty());
    if target.is_none_or(|topic| topic.schema_version != source.schema_version) {
        return Err(body.wrong("child", child.get()));
    }
    let delay_ms = body.u64_in("delay_ms", 0, LINK_DELAY_MAX_MS)?;
    let cursor = usize::from(body.u16()?);
    if cursor >= source.partitions.len() {
        return Err(body.wrong("cursor", cursor as u64));
    }
    let take = |of: &Arc<PartitionState>| take_partition(body, of, delay_ms, state.now(source).delay);
    let partitions: Vec<_> = source.partitions.iter().map(take).collect::<Result<_, _>>()?;
    let copied = partitions.iter().map(|own| own.position.above(own.start)).sum();
    Ok(Link { parent, child, delay_ms, copied, partitions, cursor })
}

fn take_partition(
    body: &mut Body,
    of: &PartitionState,
    delay_ms: u64,
    now: TopicTime,
) -> Result<LinkPartition, SnapshotError> {
    let end = of.last_seq.next().get();
    let mut own = LinkPartition::new(Seq::new(body.u64_in("start", 1, end)?));
    own.position = Seq::new(body.u64_in("position", own.start.max(of.kept.first_seq).get(), end)?);
    let (mut unmarked, mut earliest) = (own.position, 0);
    for _ in 0..body.count("due marks", 16)? {
        let last_seq = Seq::new(body.u64_in("mark", unmarked.get(), of.last_seq.get())?);
        let due = TopicTime::new(body.u64_in("mark due", earliest, now.after_ms(delay_ms).get())?);
        own.marks.push_back(DueMark { last_seq, due });
        (unmarked, earliest) = (last_seq.next(), due.get().saturating_add(1));
    }
    let is_complete = if delay_ms == 0 { own.marks.is_empty() } else { unmarked.get() == end };
    if is_complete { Ok(own) } else { Err(body.wrong("due marks", own.marks.len() as u64)) }
}
