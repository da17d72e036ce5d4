//! Plan generation for transactions and exclusive groups. It uses a separate RNG stream, so other plans are unaffected.

use mortarmq_util::Rng;

use crate::plan::Plan;

/// Adds both to three plans in eight.
pub(super) fn add(plan: &mut Plan) {
    let settings = &mut plan.settings;
    if !matches!(settings.seed % 8, 0 | 3 | 4) {
        return;
    }
    let mut rng = Rng::stream(settings.seed, 95);
    settings.transactions_percent = *rng.pick(&[5, 15]);
    settings.exclusive_groups = 1;
    settings.consumers = settings.consumers.max(2);
}
