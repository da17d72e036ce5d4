//! Plan generation for priorities. It uses a separate RNG stream, so other plans are unaffected.

use mortarmq_util::Rng;

use crate::plan::{Action, Change, Plan, Step};

/// Adds them to every fifth plan.
pub(super) fn add(plan: &mut Plan) {
    let settings = &mut plan.settings;
    if !settings.seed.is_multiple_of(5) {
        return;
    }

    let mut rng = Rng::stream(settings.seed, 165);
    settings.priorities = 1;
    settings.partitions = rng.between(2, 4);
    settings.exclusive_groups = 0;
    plan.steps.retain(|step| !matches!(step.what, Action::Change { change: Change::AddPartitions, .. }));

    // The index entries of replayed messages are no longer cached.
    for group in 0..settings.groups {
        let what = Action::Replay { topic: rng.below(settings.topics), group };
        plan.steps.push(Step { at_us: rng.between(1_000_000, settings.work_ms * 1000), what });
    }
}
