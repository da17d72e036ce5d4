//! Plan generation for visibility timeouts and move tasks. It uses a separate RNG stream, so other plans are unaffected.

use mortarmq_util::Rng;

use super::LAST_FIXED_SEED;
use crate::plan::{Anchor, Fault, FaultKind, Part, Plan};

/// Adds both to every fourth plan.
pub(super) fn add(plan: &mut Plan) {
    let settings = &mut plan.settings;
    if settings.seed % 8 < 6 {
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

    // A node that has lost its disk installs a snapshot, perhaps while a move task runs.
    if settings.move_tasks > 0 && settings.nodes > 1 && settings.seed > LAST_FIXED_SEED && !plan.faults.is_empty() {
        for _ in 0..3 {
            let anchor = Anchor::At(rng.between(500_000, settings.work_ms * 1000));
            plan.faults.push(Fault {
                node: rng.between(1, settings.nodes),
                anchor,
                kind: FaultKind::Wipe { down_ms: 1 },
            });
        }
    }
}
