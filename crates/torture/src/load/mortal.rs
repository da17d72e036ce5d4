//! Consumers that repeatedly crash while holding leases, without notifying the broker.

use std::thread::JoinHandle;

use mortarmq_util::Rng;

use super::consume::live;
use super::site::{AUDIT, BILLING, Phase, Site};
use crate::failure::{Failure, Outcome, machine};

/// The crashing consumers. All are gone after [`Mortals::join`]; their messages are redelivered when their sessions expire.
#[derive(Default)]
pub(crate) struct Mortals {
    threads: Vec<JoinHandle<()>>,
}

impl Mortals {
    /// Starts one crashing consumer per group.
    pub(crate) fn start(site: &Site, rng: &mut Rng) -> Outcome<Self> {
        let start = |group| {
            let (site, rng) = (site.clone(), rng.fork());
            let thread = std::thread::Builder::new().name(format!("mortal-{group}"));
            thread.spawn(move || live_and_die(&site, group, rng)).map_err(machine("cannot start a consumer thread"))
        };
        Ok(Self { threads: [BILLING, AUDIT].into_iter().map(start).collect::<Outcome<_>>()? })
    }

    /// Waits for the consumers, which exit when the workload ends.
    pub(crate) fn join(&mut self) -> Outcome {
        for thread in self.threads.drain(..) {
            thread.join().map_err(|_| Failure::Broken("a consumer panicked".to_owned()))?;
        }
        Ok(())
    }
}

fn live_and_die(site: &Site, group: &'static str, mut rng: Rng) {
    while site.phase() == Phase::Load {
        // Failing to create a runtime is not the broker's fault, so just stop.
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return };
        let life = rng.ms(300, 1_200);
        let held = runtime.block_on(live(site, group, life, &mut rng));
        // The connection is a task of this runtime, so it closes without notifying the node.
        drop(runtime);
        drop(held);
        std::thread::sleep(rng.ms(100, 500));
    }
}
