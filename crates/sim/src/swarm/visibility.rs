//! Plan generation for visibility timeouts and move tasks. It uses a separate RNG stream, so other plans are unaffected.

use mortarmq_util::Rng;

use crate::plan::{FaultKind, Part, Plan};

/// Adds both to every fourth plan, if its apply version has them.
pub(super) fn add(plan: &mut Plan) {
    let settings = &mut plan.settings;
    if settings.seed % 8 < 6 || settings.apply_version < 2 {
        return;
    }
    let mut rng = Rng::stream(settings.seed, 80);
    settings.visibility_percent = *rng.pick(&[50, 100, 100]);
    settings.call_consumers = settings.call_consumers.max(rng.between(1, 3));
    settings.queues = settings.queues.max(rng.below(2));
    settings.move_tasks = u64::from(!rng.one_in(4));
    // The checks of moves read every record, and a single node cannot repair one.
    if settings.move_tasks > 0 && settings.nodes == 1 {
        plan.faults.retain(|fault| !matches!(fault.kind, FaultKind::Rot { part: Part::Segment | Part::Index, .. }));
    }
}
