//! Plan generation for clusters. It uses separate RNG streams, so it does not affect the plans of single-node seeds.

use mortarmq_util::Rng;
use strum::VariantArray as _;

use crate::plan::{Anchor, Fault, FaultKind, Settings, Shape, Site};

/// Chooses the number of nodes and the behavior of their links.
pub(super) fn settle(settings: &mut Settings) {
    let mut rng = Rng::stream(settings.seed, 41);
    settings.nodes = *rng.pick(&[1, 1, 1, 3, 3, 5]);
    if settings.nodes > 1 {
        connect(settings, &mut rng);
    }
}

/// Chooses the behavior of the links between nodes.
pub(super) fn connect(settings: &mut Settings, rng: &mut Rng) {
    // Every node runs the scrub, which finds corruption in files that a peer fetches.
    settings.scrub_ms = settings.scrub_ms.max(SCRUB_LEAST_MS);
    settings.peer_us = *rng.pick(&[100, 400, 400, 5_000]);
    settings.peer_lost_permille = *rng.pick(&[0, 0, 5, 100]);
    settings.peer_doubled_permille = *rng.pick(&[0, 0, 20, 200]);
    settings.peer_late_permille = *rng.pick(&[0, 0, 2, 20]);
    settings.peer_overtakes = *rng.pick(&[0, 1]);
    settings.peer_lag_bytes = *rng.pick(&[64 << 20, 64 << 20, 200_000, 20_000]);
    if settings.peer_lag_bytes < 1 << 20 {
        settings.journal_keep_bytes = *rng.pick(&[0, 500_000]);
    }
}

/// Minimum interval between scrub passes.
const SCRUB_LEAST_MS: u64 = 700;

/// Assigns each fault to a node and adds cluster-only faults.
pub(super) fn spread(settings: &Settings, faults: &mut Vec<Fault>) {
    let mut rng = Rng::stream(settings.seed, 42);
    let end_us = settings.work_ms * 1000;
    for fault in faults.iter_mut() {
        let leads = matches!(fault.anchor, Anchor::At(_)) && rng.one_in(3);
        fault.node = if leads { 0 } else { rng.between(1, settings.nodes) };
    }
    for _ in 0..*rng.pick(&[0, 1, 4, 12]) {
        let node = if rng.one_in(2) { 0 } else { rng.between(1, settings.nodes) };
        faults.push(Fault { node, anchor: Anchor::At(rng.between(50_000, end_us)), kind: cut(&mut rng) });
    }
    for _ in 0..*rng.pick(&[0, 0, 1, 5]) {
        let anchor = Anchor::At(rng.between(50_000, end_us));
        faults.push(Fault { node: 0, anchor, kind: FaultKind::HandOver });
    }
    if settings.peer_lag_bytes < 1 << 20 {
        for _ in 0..*rng.pick(&[0, 1, 3]) {
            faults.push(catch_up(settings, &mut rng));
        }
    }
    for _ in 0..*rng.pick(&[0, 0, 1, 2]) {
        stage_power_loss(settings, &mut rng, faults);
    }
    wipe(settings, faults);
    mishaps(settings, faults);
}

/// Adds client partitions, swapped disks and majority data loss.
fn mishaps(settings: &Settings, faults: &mut Vec<Fault>) {
    let mut rng = Rng::stream(settings.seed, 45);
    for _ in 0..*rng.pick(&[0, 0, 1, 4]) {
        let kind = match rng.below(3) {
            0 => FaultKind::CutClients { ms: rng.between(100, 4_000) },
            1 => FaultKind::Swap,
            // Long enough for several elections.
            _ => FaultKind::Ruin { wiped: rng.below(settings.nodes / 2 + 2), ms: 3_000 },
        };
        let anchor = Anchor::At(rng.between(500_000, settings.work_ms * 1000));
        faults.push(Fault { node: rng.below(settings.nodes + 1), anchor, kind });
    }
}

/// Adds disk replacements. They use a separate RNG stream, so plans without any are unaffected.
fn wipe(settings: &Settings, faults: &mut Vec<Fault>) {
    let mut rng = Rng::stream(settings.seed, 43);
    for _ in 0..*rng.pick(&[0, 0, 0, 1, 2]) {
        let node = if rng.one_in(4) { 0 } else { rng.between(1, settings.nodes) };
        let anchor = Anchor::At(rng.between(500_000, settings.work_ms * 1000));
        let down_ms = *rng.pick(&[1, 300, 3_000]);
        faults.push(Fault { node, anchor, kind: FaultKind::Wipe { down_ms } });
    }
}

/// Generates a crash of a node during catch-up.
fn catch_up(settings: &Settings, rng: &mut Rng) -> Fault {
    let (site, most, operations) = if rng.one_in(2) { (Site::Fetch, 30, 4) } else { (Site::Install, 3, 60) };
    let anchor = Anchor::Nth { site, number: rng.between(1, most), operation: rng.below(operations) };
    let down_ms = *rng.pick(&[1, 30, 400]);
    let power = FaultKind::Power { down_ms, is_new_boot: rng.one_in(2) };
    let kind = *rng.pick(&[power, FaultKind::Kill { down_ms }, FaultKind::IoError { down_ms, loses_power: false }]);
    Fault { node: rng.between(1, settings.nodes), anchor, kind }
}

fn cut(rng: &mut Rng) -> FaultKind {
    let shape = *rng.pick(Shape::VARIANTS);
    let ms = *rng.pick(&[100, 700, 2_000, 6_000]);
    let flap_ms = *rng.pick(&[0, 0, 0, 60, 400]);
    FaultKind::Cut { shape, ms, flap_ms: if flap_ms < ms { flap_ms } else { 0 } }
}

/// Isolates one node or pauses all others, then cuts its power, losing data that it may have reported. The others continue.
fn stage_power_loss(settings: &Settings, rng: &mut Rng, faults: &mut Vec<Fault>) {
    let at_us = rng.between(300_000, settings.work_ms * 1000);
    let last = rng.between(1, settings.nodes);
    let ms = rng.between(100, 900);
    let begins = Anchor::At(at_us);
    if rng.one_in(2) {
        faults.push(Fault { node: last, anchor: begins, kind: FaultKind::Cut { shape: Shape::Alone, ms, flap_ms: 0 } });
    } else {
        let others = (1..=settings.nodes).filter(|node| *node != last);
        faults.extend(others.map(|node| Fault { node, anchor: begins, kind: FaultKind::Pause { ms } }));
    }
    let down_ms = *rng.pick(&[30, 3_000]);
    let kind = FaultKind::Power { down_ms, is_new_boot: rng.one_in(2) };
    faults.push(Fault { node: last, anchor: Anchor::At(at_us + rng.between(1, ms) * 1000), kind });
}
