//! Plan generation for unusual requests. It uses a separate RNG stream, so other plans are unaffected.

use mortarmq_util::Rng;

use crate::plan::{Action, Change, Plan, Step};

/// Adds them to six plans in thirteen, if their apply version has calls.
pub(super) fn add(plan: &mut Plan) {
    let Plan { settings, steps, .. } = plan;
    if !matches!(settings.seed % 13, 5..=10) {
        return;
    }

    let mut rng = Rng::stream(settings.seed, 180);
    settings.probes = 1;
    for _ in 0..80 {
        let what = match rng.below(4) {
            0 => Action::Change {
                change: Change::ChangeRules,
                topic: rng.below(settings.topics),
                seed: rng.below(10_000),
            },
            _ => Action::Repeat { producer: rng.below(settings.producers + settings.call_producers) },
        };
        steps.push(Step { at_us: rng.between(500_000, settings.work_ms * 1000), what });
    }
}
