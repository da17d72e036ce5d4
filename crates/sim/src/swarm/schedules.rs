//! Plan generation for recurring schedules.

use mortarmq_shard::Rule;

use crate::plan::{Action, Change, Plan, Step};

/// Adds them to four plans in eleven, if their apply version has them.
pub(super) fn add(plan: &mut Plan) {
    if !matches!(plan.settings.seed % 11, 5..=8) || !plan.settings.has(Rule::RecurringSchedules) {
        return;
    }

    let what = Action::Change { change: Change::SetSchedules, topic: 0, seed: 0 };
    plan.steps.extend((1..12).map(|number| Step { at_us: number * 500_000, what }));
}
