//! The planted bugs of moves that need a state of their own.

use mortarmq_shard::command::MoveStep;
use mortarmq_shard::family::{Image, Move};
use mortarmq_shard::{BatchBuilder, BatchTime};
use mortarmq_types::{MonotonicTime, MoveId, Mutant};

use super::command;
use crate::base::Base;
use crate::engine::Engine;
use crate::write::waiter::WaiterKind;

#[derive(Debug, Default)]
pub(crate) struct Planted {
    first_image: Option<Image>,
    paused_since: Option<MonotonicTime>,
}

impl Planted {
    /// Replaces the image with the one that an export would have made at the first read.
    pub(super) fn outdate(&mut self, base: &Base, id: MoveId, image: &mut Option<Image>) -> Option<()> {
        let state = base.state();
        let Move::Sending(entity) = state.moves.get(&id)? else {
            *image = Some(self.first_image.clone()?);
            return None;
        };

        let mut batch = BatchBuilder::default();
        batch.add(&command(id, MoveStep::Export(state.family_of(entity)?)));
        let mut trial = base.shard.clone();
        trial.apply(batch.close(BatchTime { time: state.time, gap_ms: 0, wall: state.wall }), state.epoch).ok()?;

        self.first_image.get_or_insert(trial.state().moves[&id].image()?.clone());
        Some(())
    }

    /// Ends a move that has been paused for two seconds.
    pub(crate) fn time_out(&mut self, engine: &mut Engine) {
        let now = engine.base.clock.last_turn();
        let (id, step) = match engine.base.state().moves.first_key_value() {
            Some((id, Move::Exported(_))) if Mutant::SourceTimesOut.is_on() => (*id, MoveStep::Adopt),
            Some((id, Move::Prepared(_))) if Mutant::TargetTimesOut.is_on() => (*id, MoveStep::Close),
            _ => return,
        };

        if now.since_ms(*self.paused_since.get_or_insert(now)) >= 2000 {
            self.paused_since = None;
            engine.writes.add_command(&command(id, step), WaiterKind::Nobody);
        }
    }
}
