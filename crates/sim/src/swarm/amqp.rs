//! Plan generation for AMQP clients. It uses a separate RNG stream, so other plans are unaffected.

use mortarmq_util::Rng;

use super::LAST_FIXED_SEED;
use crate::plan::{FaultKind, Part, Plan};

/// Adds them to two plans in seven, if they have faults and apply version 3.
pub(super) fn add(plan: &mut Plan) {
    let settings = &mut plan.settings;
    if settings.seed <= LAST_FIXED_SEED || !matches!(settings.seed % 7, 1 | 6) || plan.faults.is_empty() {
        return;
    }

    settings.amqp_clients = Rng::stream(settings.seed, 206).between(1, 3);
    // Nobody purges their queue, and a single node cannot repair a record.
    if settings.nodes == 1 {
        plan.faults.retain(|fault| !matches!(fault.kind, FaultKind::Rot { part: Part::Segment | Part::Index, .. }));
    }
}
