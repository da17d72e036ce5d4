//! `ChangeDefaults`: changes the cluster defaults. They apply to topics created afterwards, and to the shard's limits
//! immediately. State that exceeds a lowered limit is kept, but cannot grow.

use crate::defaults::{DefaultKey, Defaults, DefaultsPatch};
use crate::effect::Effect;
use crate::outcome::Outcome;
use crate::placement::Instruction;
use crate::state::State;

pub(super) fn apply(state: &mut State, patch: &DefaultsPatch, effects: &mut Vec<Effect>) -> Outcome {
    change(state, patch, effects);
    super::placement::instruct_further_shards(state, &Instruction::Defaults(patch.clone()));
    Outcome::Changed
}

pub(super) fn change(state: &mut State, patch: &DefaultsPatch, effects: &mut Vec<Effect>) {
    let defaults = state.defaults.get_or_insert(Defaults::BUILD);
    for (key, value) in &patch.values {
        defaults.set(*key, *value);
        if *key == DefaultKey::SegmentMaxBytes {
            effects.push(Effect::SegmentBytes(defaults.segment_max_bytes));
        }
    }
}
