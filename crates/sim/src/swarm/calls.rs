//! Plan generation for calls and configuration changes. It uses a separate RNG stream, so the rest of a plan is
//! unaffected.

use mortarmq_util::Rng;

use crate::plan::{Action, Change, Settings, Step};

/// In two of three plans, adds clients that use calls, gives them a share of the work, and adds configuration changes.
pub(super) fn add(settings: &mut Settings, steps: &mut Vec<Step>) {
    let mut rng = Rng::stream(settings.seed, 49);
    if rng.one_in(3) {
        return;
    }
    settings.call_producers = *rng.pick(&[0, 2, 4, 4]);
    settings.call_consumers = *rng.pick(&[0, 1, 1, 2, 3]);
    settings.queues = *rng.pick(&[0, 1]);
    settings.idle_members = *rng.pick(&[0, 1]);
    settings.short_leases = *rng.pick(&[0, 0, 1]);
    settings.abandon_permille = *rng.pick(&[0, 20, 200]);
    settings.admin_calls = *rng.pick(&[0, 1]);
    let percent = if settings.call_producers > 0 { *rng.pick(&[30, 60, 100]) } else { 0 };
    for step in steps.iter_mut() {
        match &mut step.what {
            Action::Publish { producer, .. } | Action::Repeat { producer } if rng.percent(percent) => {
                *producer = settings.producers + rng.below(settings.call_producers);
            }
            // This selects the last group, which is the queue if there is one.
            Action::Purge { group, .. } | Action::Replay { group, .. } | Action::Skip { group, .. }
                if rng.one_in(3) =>
            {
                *group = settings.groups;
            }
            _ => {}
        }
    }
    for _ in 0..*rng.pick(&[0, 4, 30]) {
        let what = Action::Change {
            change: *rng.pick(&Change::ALL),
            topic: rng.below(settings.topics),
            seed: rng.below(10_000),
        };
        steps.push(Step { at_us: rng.between(500_000, settings.work_ms * 1000), what });
    }
}
