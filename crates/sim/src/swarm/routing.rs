//! Plan generation for exchanges, queue limits and dead-letter routing.

use super::LAST_FIXED_SEED;
use crate::plan::{FaultKind, Part, Plan};

/// Adds them to two plans in seven.
pub(super) fn add(plan: &mut Plan) {
    let settings = &mut plan.settings;
    if settings.seed <= LAST_FIXED_SEED || !matches!(settings.seed % 7, 2 | 3) {
        return;
    }
    settings.routing = 1;

    // The checks read every record, and a single node cannot repair one.
    if settings.nodes == 1 {
        plan.faults.retain(|fault| !matches!(fault.kind, FaultKind::Rot { part: Part::Segment | Part::Index, .. }));
    }
}
