//! `Detach`: ends a link. The child keeps its messages and schemas. Messages that were not copied yet count as dropped.

use crate::effect::{Effect, LinkEffect};
use crate::link_event::{LinkEvent, LinkEventKind};
use crate::outcome::{Outcome, Refusal};
use crate::state::State;
use crate::state::links::EndedLink;
use mortarmq_types::{GroupId, Partition, TopicIncarnation};
use std::sync::Arc;

pub(super) fn apply(
    state: &mut State,
    parent: TopicIncarnation,
    child: TopicIncarnation,
    effects: &mut Vec<Effect>,
) -> Outcome {
    match state.topics.get(&child).and_then(|child| child.parent).filter(|id| state.links[*id].parent == parent) {
        Some(id) => Outcome::Repositioned { replayed: 0, dropped: end(state, id, effects), is_partial: false },
        None => Outcome::Refused(Refusal::UnknownLink),
    }
}

/// Ends the links of a topic that is about to be deleted.
pub(super) fn all_of(state: &mut State, topic: TopicIncarnation, effects: &mut Vec<Effect>) {
    let found = &state.topics[&topic];
    let links: Vec<GroupId> = found.children.iter().copied().chain(found.parent).collect();
    for id in links {
        end(state, id, effects);
    }
    state.links.ended.remove(&topic);
}

/// Ends a link, and returns the number of messages that it had not copied.
fn end(state: &mut State, id: GroupId, effects: &mut Vec<Effect>) -> u64 {
    let link = state.remove_link(id);
    let parent = &state.topics[&link.parent];
    for (number, (own, of)) in link.partitions.iter().zip(&parent.partitions).enumerate() {
        // An event covers at most 2³² - 1 messages. A trace of a later one shows no drop, but the counter is exact.
        let count = u32::try_from(of.last_seq.next().above(own.position)).unwrap_or(u32::MAX);
        if count > 0 {
            let event = LinkEvent::new(state, LinkEventKind::Dropped, link.child, own.position, count);
            let (topic, partition) = (link.parent, Partition::from_index(number));
            effects.push(Effect::Link(Box::new(LinkEffect { topic, partition, event })));
        }
    }
    let dropped = link.lag(parent);
    let ended = EndedLink { parent: parent.name.clone(), copied: link.copied, dropped };
    state.links.ended.insert(link.child, Arc::new(ended));
    effects.push(Effect::GroupDeleted(id));
    dropped
}
