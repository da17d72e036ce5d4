//! `Restored`: separates a restored cluster from the one that its data came from.
//!
//! The original went on after the backup, and its clients may still hold ids from that time. The counters therefore jump, so that
//! none of those ids names a new delivery, topic, group or ownership.

use super::end_member;
use crate::command::EndMember;
use crate::effect::Effect;
use crate::outcome::Outcome;
use crate::placement::PlacementError;
use crate::state::State;
use mortarmq_types::{DeliveryId, PathId, TopicIncarnation};
use std::sync::Arc;

/// More ids than the original is likely to have assigned since.
const SKIPPED_IDS: u64 = 1 << 32;

pub(super) fn apply(state: &mut State, effects: &mut Vec<Effect>) -> Outcome {
    // The members in an image would escape this, so a restore must first end the moves.
    if let Err(error) = state.check_not_moving(|_| true) {
        return Outcome::Refused(error.into());
    }
    if state.is_sharded() {
        return Outcome::Refused(PlacementError::Sharded.into());
    }

    state.nodes = Arc::default();
    state.last_delivery = DeliveryId::new(state.last_delivery.get() + SKIPPED_IDS);
    state.last_topic = TopicIncarnation::new(state.last_topic.get() + SKIPPED_IDS);
    state.last_path = PathId::new(state.last_path.get() + SKIPPED_IDS);
    for id in state.paths.keys().copied().collect::<Vec<_>>() {
        if let Some(assignment) = state.path_mut(id).and_then(|path| path.assignment.as_mut()) {
            assignment.last_ownership_epoch += SKIPPED_IDS;
        }
    }
    let members = state.paths.iter().flat_map(|(path, found)| found.members.keys().map(|member| (*path, *member)));
    for (path, member) in members.collect::<Vec<_>>() {
        end_member::apply(state, EndMember { path, member, lost: false }, effects);
    }
    Outcome::Done
}
