//! The mixed workload: random messages, and two groups whose consumers settle in every way, let leases expire and crash.

mod consume;
mod groups;

use mortarmq_util::Rng;

pub use self::consume::Handling;
pub use self::groups::{AUDIT, BILLING, CHILD_GROUP, Child, LEASE_MS, PARTITIONS};
use super::{Clients, Draft, Traffic, Workload};

/// A mixed workload and its proportions.
#[derive(Clone)]
pub struct Mix {
    /// The topic and the clients' shared state.
    pub workload: Workload,
    /// More topics to create and drain. The caller attaches them.
    pub children: &'static [Child],
    /// How each producer sends.
    pub traffic: Traffic,
    /// Values have a random amount of filler below this.
    pub max_filler_bytes: u64,
    /// The attempt limit of [`BILLING`].
    pub billing_max_attempts: u32,
    /// The session timeout of [`BILLING`].
    pub billing_session_ms: u64,
    /// Whether [`BILLING`] nacks one message in 100 on every attempt.
    pub has_poison: bool,
    /// The percentage of deliveries that get each handling. The others are acked at once.
    pub handlings: &'static [(u64, Handling)],
}

impl Mix {
    /// Starts the consumers of both groups and the producers. The ids of producer N's messages start with `pN-`.
    pub fn start(&self, clients: &mut Clients, rng: &mut Rng) {
        self.start_consumers(clients, rng);

        for number in 0..PRODUCERS {
            let mut rng = rng.fork();
            let mut drafts = random_drafts(format!("p{number}"), self.max_filler_bytes, rng.fork());
            let batches = std::iter::repeat_with(move || {
                let size = if rng.one_in(50) { rng.between(1, 4) } else { 1 };
                drafts.by_ref().take(size as usize).collect()
            });
            let workload = self.workload.via_node(number);
            clients.producers.spawn(workload.produce(format!("producer-{number}"), self.traffic, batches));
        }
    }
}

/// Generates messages with and without keys and delays.
pub(super) fn random_drafts(prefix: String, max_filler_bytes: u64, mut rng: Rng) -> impl Iterator<Item = Draft> {
    (0_u64..).map(move |count| {
        let mut draft = Draft::new(format!("{prefix}-{count}"), rng.below(max_filler_bytes) as usize);
        if !rng.one_in(3) {
            draft.key = format!("key-{}", rng.below(KEYS));
        }
        if rng.one_in(25) {
            draft.delay_ms = Some(rng.range(50, 550));
        }
        draft
    })
}

/// The number of producers.
pub const PRODUCERS: usize = 3;
const KEYS: u64 = 60;
