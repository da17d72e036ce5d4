//! Builds `GET /v1/balance` from the state: the counters of all consumer groups and links. They add up in every response (P9).

use mortarmq_admin_api::{BalanceView, PathBalance, TopicWithoutGroup};
use mortarmq_shard::State;
use mortarmq_types::ClusterTime;

/// The balance of one topic, or of all topics.
pub(crate) fn view(state: &State, topic: Option<&str>, now: ClusterTime) -> BalanceView {
    let topics: Vec<_> = state.topics.values().filter(|found| topic.is_none_or(|name| name == found.name)).collect();
    let mut groups = Vec::new();
    for topic in &topics {
        for (group, id) in &topic.groups {
            let counters = state.counters(&state.groups[id]);
            groups.push(PathBalance {
                shard: super::shards::id(state),
                topic: topic.name.clone(),
                group: group.clone(),
                produced: counters.produced,
                delivered: counters.delivered,
                dropped: counters.dropped,
                dlq: counters.dlq,
                depth: counters.depth,
            });
        }
    }
    let without_group = topics
        .iter()
        .filter(|topic| topic.groups.is_empty())
        .map(|topic| TopicWithoutGroup { topic: topic.name.clone(), messages: super::topics::retained_messages(topic) })
        .collect();
    let links = super::links::balances(state, topic, now);
    BalanceView {
        shards: super::shards::positions(state),
        commit_index: state.commit_index.get(),
        epoch: state.epoch.get(),
        paths: groups,
        links,
        exchanges: if topic.is_none() { super::exchanges::balances(state) } else { Vec::new() },
        without_group,
        stale: false,
    }
}
