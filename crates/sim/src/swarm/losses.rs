//! Plan generation for missing and outdated data. It uses a separate RNG stream, so plans without these faults are unaffected.

use mortarmq_util::Rng;

use crate::plan::{Anchor, Fault, FaultKind, Part, Plan, Way};

/// Adds deleted journal files and, in a cluster, old copies of a directory to some of the plans that have faults.
pub(super) fn add(plan: &mut Plan) {
    if plan.faults.is_empty() {
        return;
    }
    let (nodes, end_us) = (plan.settings.nodes, plan.settings.work_ms * 1000);
    let mut rng = Rng::stream(plan.settings.seed, 70);
    let mut add = |kind, rng: &mut Rng| {
        let node = if nodes == 1 { 1 } else { rng.below(nodes + 1) };
        plan.faults.push(Fault { node, anchor: Anchor::At(rng.between(500_000, end_us)), kind });
    };
    for _ in 0..*rng.pick(&[0, 0, 1, 3]) {
        let (place, down_ms) = (rng.next_u64() >> 8, *rng.pick(&[1, 30]));
        add(FaultKind::Rot { part: Part::Journal, way: Way::Missing, place, down_ms }, &mut rng);
    }
    for _ in 0..if nodes > 1 { *rng.pick(&[0, 1, 3]) } else { 0 } {
        let (age_ms, down_ms) = (*rng.pick(&[100, 1_000, 3_000]), *rng.pick(&[1, 30, 2_000]));
        add(FaultKind::OldCopy { age_ms, down_ms }, &mut rng);
    }
}
