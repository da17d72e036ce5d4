//! Swarm testing: each seed generates a plan with its own settings, clients, fault kinds and rates. Some plans have no faults.

mod amqp;
mod calls;
mod cluster;
mod eviction;
mod jobs;
mod limits;
mod links;
mod losses;
mod operations;
mod priorities;
mod probes;
mod routing;
mod schedules;
mod transactions;
mod visibility;

use mortarmq_shard::{APPLY_VERSION_MAX, APPLY_VERSION_MIN};
use mortarmq_util::Rng;

use crate::plan::{Action, Anchor, Fault, FaultKind, LinkEnd, Part, Plan, Settings, Site, Step, Way};
use crate::world::NEWEST;

/// Generates the plan for a seed.
#[must_use]
pub fn draw(seed: u64) -> Plan {
    let mut plan = draw_without_calls(seed);
    calls::add(&mut plan.settings, &mut plan.steps);
    links::add(&mut plan);
    eviction::add(&mut plan.settings);
    jobs::add(&mut plan.settings);
    losses::add(&mut plan);
    visibility::add(&mut plan);
    operations::add(&mut plan);
    limits::add(&mut plan);
    transactions::add(&mut plan);
    priorities::add(&mut plan);
    routing::add(&mut plan);
    schedules::add(&mut plan);
    amqp::add(&mut plan);
    probes::add(&mut plan);
    limits::add_for_keys(&mut plan);
    jobs::add_workers(&mut plan.settings);
    jobs::add_applications(&mut plan);
    plan.steps.sort_by_key(|step| step.at_us);
    plan
}

/// Generates the part of a seed's plan that uses only the wire protocol's first features.
fn draw_without_calls(seed: u64) -> Plan {
    let mut rng = Rng::stream(seed, 0);
    let mut settings = settings(seed, &mut rng);
    let is_long = Rng::stream(seed, 46).one_in(LONG_ONE_IN);
    if is_long {
        (settings.work_ms, settings.scrub_ms) = (LONG_MS, LONG_MS / 4);
    }
    let rounds = if is_long { LONG_ROUNDS } else { 1 };
    let mut steps = (0..rounds).flat_map(|_| steps(&settings, &mut rng)).collect();
    draw_more(&mut settings, &mut steps);
    cluster::settle(&mut settings);
    steps.sort_by_key(|step| step.at_us);
    if is_long {
        return Plan { settings, steps, faults: Vec::new() };
    }
    let mut faults = faults(&settings, &mut rng);
    if settings.nodes > 1 {
        cluster::spread(&settings, &mut faults);
        settings.ruined_record_ms = *Rng::stream(seed, 48).pick(&[0, 0, 1_500]);
    }
    if faults.len() as u64 >= STORM {
        (settings.nack_permille, settings.dead_permille) = (150, 80);
    }
    restart_loops(&settings, &mut faults);
    Plan { settings, steps, faults }
}

fn settings(seed: u64, rng: &mut Rng) -> Settings {
    // A cluster stays at the previous release's version during an upgrade.
    let version = if seed.is_multiple_of(7) { APPLY_VERSION_MIN } else { APPLY_VERSION_MAX };
    let mut settings = Settings { seed, apply_version: version.into(), ..Settings::default() };
    settings.work_ms = rng.between(6_000, 20_000);
    settings.topics = rng.between(1, 2);
    settings.partitions = rng.between(1, 4);
    settings.groups = rng.between(1, 3);
    settings.consumers = rng.between(1, 3);
    settings.producers = rng.between(2, 4);
    settings.journal_file_bytes = *rng.pick(&[65_536, 262_144, 1 << 20]);
    settings.segment_bytes = *rng.pick(&[4096, 32_768, 1 << 20]);
    settings.push_bytes = *rng.pick(&[1, 4096, 65_536, 1 << 20]);
    settings.checkpoint_after_bytes = *rng.pick(&[32_768, 131_072, 524_288, 1 << 30]);
    settings.recent_bytes = *rng.pick(&[500, 20_000, 1 << 20]);
    settings.unwritten_bytes = *rng.pick(&[20_000, 200_000, 64 << 20]);
    settings.reserve_bytes = *rng.pick(&[0, 262_144, 2 << 20]);
    settings.sync_us = *rng.pick(&[100, 300, 2_000]);
    settings.flush_us = *rng.pick(&[300, 2_000, 50_000]);
    settings.read_us = *rng.pick(&[50, 300, 5_000]);
    settings.link_us = *rng.pick(&[50, 200, 3_000]);
    settings.slow_clock_ppm = *rng.pick(&[0, 0, 50, 500]);
    settings.nack_permille = *rng.pick(&[0, 50, 150]);
    settings.forget_permille = *rng.pick(&[0, 10, 50]);
    settings.release_permille = *rng.pick(&[0, 10, 50]);
    settings.dead_permille = *rng.pick(&[0, 10, 40]);
    settings.late_permille = *rng.pick(&[0, 10, 50]);
    settings.twice_permille = *rng.pick(&[0, 30]);
    settings.extend_permille = *rng.pick(&[0, 40]);
    settings.work_us = *rng.pick(&[200, 2_000, 20_000]);
    settings.congested_bytes = *rng.pick(&[1_500, 5_000, 200_000]);
    settings.operations = 2_000;
    settings.mends = u64::from(!rng.one_in(3));
    settings.scrub_ms = *rng.pick(&[0, 700, 5_000]);
    settings
}

/// Generates additional settings from a separate RNG stream, so that the rest of a seed's plan is unaffected.
fn draw_more(settings: &mut Settings, steps: &mut Vec<Step>) {
    let mut rng = Rng::stream(settings.seed, 40);
    settings.timeout_ms = *rng.pick(&[5_000, 5_000, 1_000, 200]);
    settings.recent_bytes_later = *rng.pick(&[0, 0, 500, 1 << 20]);
    settings.overlap_bytes = *Rng::stream(settings.seed, 159).pick(&[100, 1_000, 32_768]);
    let retention_bytes = *rng.pick(&[0, 0, 0, 3_000, 20_000]);
    // A group never counts messages removed before its creation, and a re-created topic has such late groups.
    if !steps.iter().any(|step| matches!(step.what, Action::Delete { .. })) {
        settings.retention_bytes = retention_bytes;
    }
    settings.scrape_at_start = *rng.pick(&[0, 1]);
    let consumers = settings.topics * settings.groups * settings.consumers;
    for _ in 0..*rng.pick(&[0, 0, 10]) {
        let what = Action::Leave { consumer: rng.below(consumers), is_back_at_once: false };
        steps.push(Step { at_us: rng.between(100_000, settings.work_ms * 1000), what });
    }
    let mut rng = Rng::stream(settings.seed, 43);
    for step in steps {
        if let Action::Leave { is_back_at_once, .. } = &mut step.what {
            *is_back_at_once = rng.one_in(2);
        }
    }
}

fn steps(settings: &Settings, rng: &mut Rng) -> Vec<Step> {
    let end_us = settings.work_ms * 1000;
    let mut steps = Vec::new();
    let messages = rng.between(1000, 1500);
    let has_delays = rng.one_in(3);
    let has_lives = rng.one_in(4);
    let keys = *rng.pick(&[0, 3, 20, 200]);
    let burst = *rng.pick(&[3, 12, 60]);
    let mut published = 0;
    while published < messages {
        let count = rng.between(1, burst);
        published += count;
        let what = Action::Publish {
            producer: rng.below(settings.producers),
            count,
            key: if keys == 0 || rng.one_in(4) { 0 } else { rng.between(1, keys) },
            delay_ms: if has_delays && rng.one_in(4) { rng.between(1, 3000) } else { 0 },
            ttl_ms: if has_lives && rng.one_in(3) { rng.between(50, 5000) } else { 0 },
            is_batch: rng.one_in(4),
        };
        steps.push(Step { at_us: rng.between(20_000, end_us), what });
    }
    let consumers = settings.topics * settings.groups * settings.consumers;
    let moves = *rng.pick(&[0, 4, 20]);
    for _ in 0..moves {
        let consumer = rng.below(consumers);
        let producer = rng.below(settings.producers);
        let what = match rng.below(10) {
            0..2 => Action::ResetProducer { producer, end: link_end(rng) },
            2..5 => Action::ResetConsumer { consumer, end: link_end(rng) },
            5 => Action::Die { consumer },
            6 => Action::Leave { consumer, is_back_at_once: false },
            7..9 => Action::Stall { consumer, ms: rng.between(500, 8000) },
            _ => Action::Repeat { producer },
        };
        steps.push(Step { at_us: rng.between(100_000, end_us), what });
    }
    let acts = *rng.pick(&[0, 3, 12]);
    for _ in 0..acts {
        let (topic, group) = (rng.below(settings.topics), rng.below(settings.groups));
        let what = match rng.below(12) {
            0..6 => Action::Redrive { topic, count: rng.between(1, 5) },
            6 => Action::PurgeLetters { topic, count: rng.between(1, 5) },
            7 => Action::Purge { topic, group },
            8 | 9 => Action::Replay { topic, group },
            10 => Action::Skip { topic, group },
            _ => Action::Delete { topic },
        };
        steps.push(Step { at_us: rng.between(500_000, end_us), what });
    }
    for _ in 0..*rng.pick(&[5, 40]) {
        steps.push(Step { at_us: rng.between(100_000, end_us), what: Action::Scrape });
    }
    steps
}

fn link_end(rng: &mut Rng) -> LinkEnd {
    *rng.pick(&[LinkEnd::Breaks, LinkEnd::BetweenFrames, LinkEnd::HalfClosed])
}

fn faults(settings: &Settings, rng: &mut Rng) -> Vec<Fault> {
    let end_us = settings.work_ms * 1000;
    // Some runs are quiet, some are long with few faults, and in some the node barely recovers between faults.
    let count = *rng.pick(&[0, 1, 3, 12, 12, 30, 30, 60]);
    let mut all = rots(end_us, rng);
    // Each seed leaves some kinds out, but not all of them.
    let drawn = rng.next_u64();
    let has = |kinds: u64, which: u64| kinds >> which & 3 != 3;
    let kinds = if (0..KINDS).any(|which| has(drawn, which)) { drawn } else { 0 };
    all.extend((0..count).map(|_| {
        let kind = loop {
            let which = rng.below(KINDS);
            if has(kinds, which) {
                break kind(which, rng);
            }
        };
        let strikes_disk = matches!(
            kind,
            FaultKind::Kill { .. } | FaultKind::Power { .. } | FaultKind::IoError { .. } | FaultKind::ShortWrite { .. }
        );
        let anchor = if strikes_disk && rng.one_in(2) { nth(rng) } else { Anchor::At(rng.between(50_000, end_us)) };
        Fault { node: 1, anchor, kind }
    }));
    all
}

/// Tears a write, then tears the write that recovery makes to repair it. Independently generated faults combine like this only
/// once in thousands of runs.
fn restart_loops(settings: &Settings, faults: &mut Vec<Fault>) {
    let mut rng = Rng::stream(settings.seed, 44);
    if !rng.one_in(8) {
        return;
    }
    let node = rng.between(1, settings.nodes);
    for number in 2..12 {
        let at = Anchor::At(rng.between(50_000, settings.work_ms * 1000));
        for anchor in [at, Anchor::Nth { site: Site::Recovery, number, operation: rng.below(10) }] {
            let most = *rng.pick(&[24, 200]);
            let kind = FaultKind::ShortWrite { bytes: rng.below(most), down_ms: 1, loses_power: rng.one_in(2) };
            faults.push(Fault { node, anchor, kind });
        }
    }
}

/// Generates corruption faults. Most runs get few or none, so that corruption does not crowd out other faults.
fn rots(end_us: u64, rng: &mut Rng) -> Vec<Fault> {
    let count = *rng.pick(&[0, 0, 1, 3, 8, STORM]);
    let rot = |rng: &mut Rng| {
        if count == STORM {
            // Corrupt enough recent data that the sources of copies become unreadable too.
            return FaultKind::Rot {
                part: Part::Segment,
                way: Way::Flip,
                place: rng.next_u64() >> 8 | NEWEST,
                down_ms: 0,
            };
        }
        let part = *rng.pick(&[
            Part::Journal,
            Part::Segment,
            Part::Segment,
            Part::Segment,
            Part::Index,
            Part::Ledger,
            Part::Checkpoint,
            Part::Identity,
        ]);
        let way = *rng.pick(&[Way::Flip, Way::Flip, Way::Cut, Way::Old]);
        let down_ms = *rng.pick(&[0, 1, 30]);
        FaultKind::Rot { part, way, place: rng.next_u64() >> 8, down_ms }
    };
    (0..count).map(|_| Fault { node: 1, anchor: Anchor::At(rng.between(500_000, end_us)), kind: rot(rng) }).collect()
}

fn nth(rng: &mut Rng) -> Anchor {
    let (site, most, operations) = match rng.below(9) {
        0..4 => (Site::Journal, 1500, 4),
        4 | 5 => (Site::Segments, 400, 12),
        6 => (Site::Checkpoint, 10, 60),
        7 => (Site::Release, 10, 12),
        _ => (Site::Recovery, 5, 60),
    };
    // Favor low numbers, which every run reaches.
    let most = rng.between(1, most);
    Anchor::Nth { site, number: rng.between(1, most), operation: rng.below(operations) }
}

fn kind(which: u64, rng: &mut Rng) -> FaultKind {
    let down_ms = *rng.pick(&[1, 1, 5, 30, 30, 100, 400, 6_000]);
    match which {
        0 => FaultKind::Kill { down_ms },
        1 | 2 => FaultKind::Power { down_ms, is_new_boot: rng.one_in(2) },
        3 | 4 => FaultKind::IoError { down_ms, loses_power: rng.one_in(2) },
        5 => {
            // Cut at any byte, often in the first sector, which holds the header and the mark.
            let most = *rng.pick(&[200, 10_240]);
            FaultKind::ShortWrite { bytes: rng.below(most), down_ms, loses_power: rng.one_in(2) }
        }
        6 => FaultKind::DiskFull { room_bytes: rng.below(40_000), ms: rng.between(100, 4000) },
        7 => FaultKind::SlowSync { us: *rng.pick(&[20_000, 300_000, 2_500_000]), ms: rng.between(100, 3000) },
        8 => FaultKind::Stop { down_ms },
        9 => FaultKind::Pause { ms: rng.between(50, 6000) },
        _ => FaultKind::ClockJump { to_ms: rng.between(1, 2_000_000_000_000) },
    }
}

/// Tests rely on the exact runs of the seeds up to this one, so a new generator starts with the next one.
/// It must not start later, because the full search runs only 200 more.
const LAST_FIXED_SEED: u64 = 20;
/// One in this many runs is long and has no faults.
const LONG_ONE_IN: u64 = 150;
/// Duration of a long run: enough for the idempotency key and idle producer windows to expire.
const LONG_MS: u64 = 12 * 60_000;
/// A long run has the workload of this many normal runs.
const LONG_ROUNDS: u64 = 4;
/// The number of corruptions in a storm, which leaves almost nothing intact.
const STORM: u64 = 100;
/// The number of cases in [`kind`].
const KINDS: u64 = 11;

#[cfg(test)]
mod tests {
    use super::draw;

    #[test]
    fn a_seed_that_would_leave_out_every_kind_of_fault_has_a_plan() {
        // About one seed in 2,000 would leave out every kind.
        assert!(!draw(3307).faults.is_empty());
    }
}
