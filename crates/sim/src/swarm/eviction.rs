//! Plan generation for queue limits. It uses a separate RNG stream, so other plans are unaffected.

use mortarmq_util::Rng;

use super::LAST_FIXED_SEED;
use crate::plan::Settings;

/// Limits the queues in one plan of three. The first seeds keep their backlogs, which the mutants of other rules need.
pub(super) fn add(settings: &mut Settings) {
    if settings.seed > LAST_FIXED_SEED && settings.seed % 3 == 1 {
        settings.max_ready = *Rng::stream(settings.seed, 210).pick(&[1, 5, 40]);
    }
}
