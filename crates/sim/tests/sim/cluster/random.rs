//! Random faults under steady load. Unlike a seed, each run must also recover within five seconds and end with identical files.

use mortarmq_node::{Node, Output};
use mortarmq_sim::Tally;
use mortarmq_sim::plan::{FaultKind, Settings, Shape};
use mortarmq_sim::script::{Activity, Load, Script};
use mortarmq_util::Rng;
use mortarmq_util::testing::{Sample, is_full_search};
use strum::VariantArray as _;

use crate::support::idle;

/// The states that the full search must reach.
const REACHED: &[&str] = &[
    "leadership transferred",
    "checkpoint",
    "snapshot installed under load",
    "publish refused",
    "publish unknown",
    "publish deduplicated",
    "resumed",
    "session ended",
    "resumed with deliveries to resend",
    "lease_expired",
    "nacked",
    "released",
    "consumer_lost",
    "late ack rejected",
];

#[test]
fn random_faults_keep_guarantees() {
    let mut tally = Tally::default();
    for seed in Sample::one_in(5).of(1..=10) {
        let mut rng = Rng::new(seed);
        let mut sim = random_cluster(seed, &mut rng);
        let forwarded = sim.count(|_, output| matches!(output, Output::SendCalls { .. }));

        // Every run has every fault.
        let mut faults: Vec<usize> = (0..10 + Shape::VARIANTS.len()).collect();
        faults.sort_by_cached_key(|_| rng.next_u64());
        for fault in faults {
            let most_ms = *rng.pick(&[5, 60, 300, 1200, 3000]);
            sim.run_for(1 + rng.below(most_ms));
            inject(&mut sim, fault, &mut rng);
        }

        sim.end();
        assert!(forwarded.get() > 0);
        tally.add(sim.tally());
    }

    for state in REACHED {
        assert!(!is_full_search() || tally.reached.contains_key(state), "no run reached {state:?}");
    }
}

fn random_cluster(seed: u64, rng: &mut Rng) -> Script {
    let settings = Settings {
        nodes: if seed.is_multiple_of(4) { 5 } else { 3 },
        checkpoint_after_bytes: *rng.pick(&[1 << 30, 4 << 20, 1 << 20]),
        recent_bytes: *rng.pick(&[1 << 20, 20_000]),
        timeout_ms: *rng.pick(&[300, 5000]),
        peer_lag_bytes: *rng.pick(&[64 << 20, 20_000]),
        journal_keep_bytes: *rng.pick(&[256 << 20, 0]),
        peer_late_permille: *rng.pick(&[0, 10]),
        work_us: 20_000,
        ..Script::settings(seed)
    };
    let (mut sim, topic, _) = idle(settings, 2);

    for node in 0..3 {
        sim.add_load(
            topic,
            Load { every_us: rng.range(8000, 60_000), node, is_pinned: rng.coin(), is_plain: node == 0 },
        );
    }
    for _ in 0..rng.range(1, 4) {
        sim.add_consumer(topic);
    }
    sim
}

fn inject(sim: &mut Script, fault: usize, rng: &mut Rng) {
    let any = *rng.pick(&Vec::from_iter(sim.nodes()));
    let leader = sim.leader().unwrap_or(any);
    let node = *rng.pick(&[any, leader]);
    let ms = rng.range(50, 3000);

    match fault {
        0 => sim.strike(leader, FaultKind::Kill { down_ms: ms }),
        1 => sim.strike(any, FaultKind::Kill { down_ms: ms }),
        2 => sim.strike(any, FaultKind::Power { down_ms: ms, is_new_boot: true }),
        3 => {
            for node in sim.nodes() {
                sim.strike(node, FaultKind::Power { down_ms: ms + rng.below(300), is_new_boot: true });
            }
        }
        4 => sim.pause(node, ms),
        5 => sim.slow_journal(any, *rng.pick(&[5, 50, 900])),
        6 => {
            sim.settings_mut().peer_lost_permille = *rng.pick(&[0, 50, 200]);
            sim.settings_mut().peer_doubled_permille = *rng.pick(&[0, 50, 200]);
        }
        7 => sim.strike(leader, FaultKind::HandOver),
        8 => {
            sim.set_consumers(Activity::Asleep);
            sim.run_for(3000 + ms);
            sim.set_consumers(Activity::Working);
        }
        9 => {
            sim.start(any);
            sim.with_node(any, Node::handle_checkpoint_request);
        }
        _ => sim.strike(node, FaultKind::Cut { shape: Shape::VARIANTS[fault - 10], ms, flap_ms: 0 }),
    }
}
