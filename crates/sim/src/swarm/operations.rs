//! Plan generation for membership changes and backups. It uses separate RNG streams, so other plans are unaffected.

use mortarmq_util::Rng;

use super::{LAST_FIXED_SEED, LONG_MS, cluster};
use crate::plan::{Anchor, Fault, FaultKind, Plan, Settings, Site};
use crate::world::NODES_MAX;

/// Adds membership changes to every fourth plan, and backups to half of those and to some others.
pub(super) fn add(plan: &mut Plan) {
    let settings = &mut plan.settings;
    if settings.work_ms == LONG_MS {
        return;
    }
    let mut rng = Rng::stream(settings.seed, 90);
    if settings.seed % 8 < 2 {
        settings.backup_ms = *rng.pick(&[500, 3_000]);
    }
    if settings.seed.is_multiple_of(4) {
        resize(plan, &mut rng);
    }
}

fn resize(plan: &mut Plan, rng: &mut Rng) {
    let Plan { settings, faults, .. } = plan;
    settings.spare_nodes = rng.between(2, NODES_MAX - settings.nodes);
    settings.resize_ms = *rng.pick(&[300, 1_500, 4_000]);
    let machines = settings.nodes + settings.spare_nodes;
    if settings.nodes == 1 {
        cluster::connect(settings, rng);
    }
    if faults.is_empty() {
        return;
    }
    settings.resize_cut_percent = *rng.pick(&[0, 10, 40]);
    if settings.nodes == 1 {
        cluster::spread(&Settings { nodes: machines, ..settings.clone() }, faults);
    } else {
        for fault in faults.iter_mut().filter(|fault| fault.node > 0 && !matches!(fault.kind, FaultKind::Pause { .. }))
        {
            fault.node = rng.between(1, machines);
        }
    }
    // Every new node fetches a snapshot.
    for _ in 0..*rng.pick(&[0, 2, 6]) {
        let site = *rng.pick(&[Site::Fetch, Site::Install, Site::Recovery]);
        let anchor = Anchor::Nth { site, number: rng.between(1, 3), operation: rng.below(20) };
        let kind = FaultKind::Power { down_ms: *rng.pick(&[1, 400]), is_new_boot: rng.coin() };
        faults.push(Fault { node: rng.between(settings.nodes + 1, machines), anchor, kind });
    }

    // No disk is lost during a change, so the operator must begin late to find a damaged node.
    if settings.seed > LAST_FIXED_SEED && settings.nodes > 1 && rng.coin() {
        settings.resize_from_ms = 2_000;
        let kind = FaultKind::Wipe { down_ms: 3_000 };
        faults.push(Fault { node: rng.between(1, settings.nodes), anchor: Anchor::At(1_900_000), kind });
    }
}
