//! Builds `GET /v1/topics/{topic}/children` and the counters of links from the state.

use mortarmq_admin_api::{ChildView, ChildrenView, LinkBalance};
use mortarmq_shard::{Link, State, Topic};
use mortarmq_types::{ClusterTime, TopicIncarnation};

pub(crate) fn children(state: &State, id: TopicIncarnation, parent: &Topic) -> ChildrenView {
    let child = |link: &Link| ChildView {
        name: state.topics[&link.child].name.clone(),
        delay_ms: link.delay_ms,
        lag_messages: link.lag(parent),
        lag_complete: true,
    };
    let children = state.links_from(parent).map(child).collect();
    ChildrenView { parent: parent.name.clone(), parent_id: id.to_hex(), children }
}

/// The counters of every link, or of those that have `only` at either end.
pub(crate) fn balances(state: &State, only: Option<&str>, now: ClusterTime) -> Vec<LinkBalance> {
    let all = state.topics.iter().filter_map(|(id, child)| balance(state, *id, child, now));
    all.filter(|row| only.is_none_or(|name| name == row.parent || name == row.child)).collect()
}

/// The counters of the link that feeds a topic, or that last fed it.
pub(crate) fn balance(state: &State, id: TopicIncarnation, child: &Topic, now: ClusterTime) -> Option<LinkBalance> {
    let Some(link) = child.parent.map(|link| &state.links[link]) else {
        return state.links.ended(id).map(|ended| LinkBalance {
            parent: ended.parent.clone(),
            child: child.name.clone(),
            attached: false,
            enqueued: ended.copied + ended.dropped,
            copied: ended.copied,
            dropped: ended.dropped,
            lag: 0,
            due: 0,
        });
    };
    let parent = &state.topics[&link.parent];
    let now = state.now_at(parent, now).delay;
    let due = |number: usize| link.due_below(parent, number, now).above(link.partitions[number].position);
    Some(LinkBalance {
        parent: parent.name.clone(),
        child: child.name.clone(),
        attached: true,
        enqueued: link.enqueued(parent),
        copied: link.copied,
        dropped: 0,
        lag: link.lag(parent),
        due: (0..link.partitions.len()).map(due).sum(),
    })
}
