//! Whether this shard may answer for a topic or exchange, or must send the request back to its origin.

use mortarmq_calls::Needs;
use mortarmq_shard::family::Key;
use mortarmq_types::{Mutant, ShardId};

use super::Base;

impl Base {
    /// Whether a request names something that may be in another shard. Its origin has found that the `absent` keys are in none.
    pub(crate) fn is_misplaced(&self, needs: &Needs, absent: &[Key]) -> bool {
        if let Some(name) = &needs.new_topic
            && self.state().applied_placement.permit(name).is_none()
        {
            let key = Key::Name(name.clone());
            return self.state().entity_of(&key).is_none() || !self.answers_for(&key, false);
        }

        !needs.keys.iter().all(|key| self.answers_for(key, absent.contains(key)))
    }

    /// Only shard 0 has the table, and so knows by itself what does not exist.
    fn answers_for(&self, key: &Key, is_absent: bool) -> bool {
        let state = self.state();
        let is_placed_here = || state.placement.is_in_use() && state.placement.shard_for(key) == ShardId::ZERO;

        match (state.entity_of(key), key) {
            (Some(entity), _) => !self.exporting.values().any(|family| family.0.contains(&entity)),
            (None, _)
                if Mutant::RouteBeforeAdopt.is_on()
                    && state.applied_placement.exported.is_empty()
                    && is_placed_here() =>
            {
                true
            }
            (None, _) if state.is_paused(key) => false,
            (None, Key::Name(name)) if state.applied_placement.permit(name).is_some() => true,
            (None, _) => is_absent || is_placed_here(),
        }
    }
}
