//! The proportions of the soak's workload, and its count of publishes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mortarmq_client::Published;
use mortarmq_testbed::workload::mix::{Handling, Mix, PRODUCERS};
use mortarmq_testbed::workload::{Observer, Pace, Traffic, Workload};

/// The confirmed publishes of each producer. A soak can run for days, so it keeps nothing per message.
#[derive(Default)]
pub(super) struct PublishCounts([AtomicU64; PRODUCERS]);

impl PublishCounts {
    pub(super) fn per_producer(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(|count| count.load(Ordering::Relaxed))
    }
}

impl Observer for PublishCounts {
    fn on_confirm(&self, id: &str, _called: Instant, _published: &Published) {
        let producer = id[1..].split_once('-').and_then(|(number, _)| number.parse::<usize>().ok());
        self.0[producer.expect("an id starts with `pN-`")].fetch_add(1, Ordering::Relaxed);
    }
}

/// The workload at `rate` messages per second.
pub(super) fn mix(workload: Workload, rate: u32) -> Mix {
    let pace = Pace::AtLeast(Duration::from_secs(PRODUCERS as u64) / rate);
    Mix {
        workload,
        children: &[],
        traffic: Traffic { pace: Some(pace), max_outstanding: 128, allows_rejections: true },
        max_filler_bytes: 200,
        billing_max_attempts: 3,
        // Shorter than a lease, so that a crashed consumer's session expires first.
        billing_session_ms: 1_000,
        has_poison: true,
        handlings: &[
            (8, Handling::Nack),
            (4, Handling::Release),
            (2, Handling::DeadLetter),
            (6, Handling::Extend),
            (1, Handling::Drop),
            (3, Handling::AckLateTwice),
            (6, Handling::Slow),
        ],
    }
}
