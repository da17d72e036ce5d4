//! Plan generation for recurring schedules.

use crate::plan::{Action, Change, Plan, Step};

/// Adds them to four plans in eleven.
pub(super) fn add(plan: &mut Plan) {
    if !matches!(plan.settings.seed % 11, 5..=8) {
        return;
    }

    let what = Action::Change { change: Change::SetSchedules, topic: 0, seed: 0 };
    plan.steps.extend((1..12).map(|number| Step { at_us: number * 500_000, what }));
}
