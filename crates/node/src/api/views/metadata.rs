//! Builds the METADATA response from the state.

pub use mortarmq_calls::{MetadataView, TopicMetadata};
use mortarmq_shard::State;
use mortarmq_types::{Epoch, NodeId};

pub(crate) fn view(state: &State, leader: NodeId, leader_epoch: Epoch, names: &[String]) -> MetadataView {
    let topics = state
        .topics
        .iter()
        .filter(|(_, topic)| names.is_empty() || names.contains(&topic.name))
        .map(|(id, topic)| TopicMetadata {
            topic: *id,
            name: topic.name.clone(),
            partitions: u16::try_from(topic.partitions.len()).expect("at most 1024 partitions"),
            has_priorities: topic.has_priorities(),
            created_epoch: topic.created_epoch,
            leader: state.is_sharded().then_some((leader, leader_epoch)),
        })
        .collect();
    MetadataView { leader, leader_epoch, topics }
}
