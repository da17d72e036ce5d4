//! Plan generation for pauses and limits of groups. It uses a separate RNG stream, so other plans are unaffected.

use mortarmq_util::Rng;

use super::LAST_FIXED_SEED;
use crate::plan::{Action, Change, Plan, Step};

/// Adds them to every third plan.
pub(super) fn add(plan: &mut Plan) {
    let Plan { settings, steps, .. } = plan;
    if !matches!(settings.seed % 12, 5 | 6 | 9 | 11) {
        return;
    }

    // A pause names its topic, so the history could not tell which incarnation it has reached.
    let keeps_topics = !steps.iter().any(|step| matches!(step.what, Action::Delete { .. }));
    let mut rng = Rng::stream(settings.seed, 114);
    for _ in 0..16 {
        let topic = rng.below(settings.topics);
        let seed = rng.below(1 << 32);
        let at_us = rng.between(100_000, settings.work_ms * 1000);
        let mut add = |at_us, change| steps.push(Step { at_us, what: Action::Change { change, topic, seed } });

        if keeps_topics && rng.coin() {
            add(at_us, Change::PauseGroup);
            add(at_us + *rng.pick(&[100, 300_000, 2_000_000]), Change::ResumeGroup);
        } else {
            add(at_us, Change::LimitGroup);
        }
    }
}

/// Adds changes of the rules for keys, and unique jobs, to half of the plans.
pub(super) fn add_for_keys(plan: &mut Plan) {
    let Plan { settings, steps, .. } = plan;
    let mut rng = Rng::stream(settings.seed, 178);
    if settings.seed <= LAST_FIXED_SEED || rng.coin() {
        return;
    }

    settings.unique_jobs = 1;
    for _ in 0..*rng.pick(&[4, 16]) {
        let what =
            Action::Change { change: Change::LimitKeys, topic: rng.below(settings.topics), seed: rng.below(1 << 32) };
        steps.push(Step { at_us: rng.between(100_000, settings.work_ms * 1000), what });
    }
}
