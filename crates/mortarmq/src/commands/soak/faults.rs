//! Fault injection for a soak: node kills and consumer crashes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use mortarmq_history::Recorder;
use mortarmq_testbed::cluster::Node;
use mortarmq_util::Rng;

use super::consume::{Style, next};
use super::ground::{AUDIT, BILLING, Ground};
use crate::child;
use crate::errors::Failure;

/// Repeatedly kills and restarts the node until it is stopped.
pub(super) struct Killer {
    stop: Sender<()>,
    task: tokio::task::JoinHandle<Result<Killed, Failure>>,
}

/// The running node and the number of times it was killed.
pub(super) struct Killed {
    pub(super) node: Option<Node>,
    pub(super) kills: u32,
}

impl Killer {
    pub(super) fn start(is_killing: bool, node: Option<Node>, ground: &Ground, mut rng: Rng) -> Self {
        let (stop, stopped) = mpsc::channel();
        let recorder = ground.recorder.clone();
        let task = tokio::task::spawn_blocking(move || {
            let mut killed = Killed { node, kills: 0 };
            while is_killing
                && let Some(node) = &mut killed.node
                && let Err(RecvTimeoutError::Timeout) = stopped.recv_timeout(rng.ms(600, 1_800))
            {
                kill(node, &recorder, &mut rng)?;
                killed.kills += 1;
            }
            Ok(killed)
        });
        Self { stop, task }
    }

    pub(super) async fn stop(self) -> Result<Killed, Failure> {
        // The send fails only if the task has already finished.
        let _ = self.stop.send(());
        self.task.await.map_err(|error| super::failed(&error))?
    }
}

fn kill(node: &mut Node, recorder: &Recorder, rng: &mut Rng) -> Result<(), Failure> {
    let call = Ground::now_ns();
    node.kill();
    std::thread::sleep(rng.ms(1, 400));
    node.start()?;
    recorder.record(&child::kill_record(0, call, Ground::now_ns()));
    Ok(())
}

/// Formats the number of kills.
pub(super) fn told(kills: u32) -> String {
    match kills {
        0 => "no kills".to_owned(),
        1 => "1 kill".to_owned(),
        many => format!("{many} kills"),
    }
}

/// Consumers that repeatedly crash while holding leases, without leaving their group.
pub(super) struct Mortal {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Result<(), Failure>>>,
}

impl Mortal {
    pub(super) fn start_all(ground: &Ground, mut rng: Rng) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let start = |group| {
            let (ground, stop) = (ground.clone(), Arc::clone(&stop));
            let rng = Rng::at(rng.below(u64::MAX));
            std::thread::spawn(move || live_and_die(&ground, group, &stop, rng))
        };
        let threads = [BILLING, AUDIT].map(start).into();
        Self { stop, threads }
    }

    /// Stops the consumers. The messages they held are redelivered when their sessions expire.
    pub(super) fn stop(self) -> Result<(), Failure> {
        self.stop.store(true, Ordering::Release);
        for thread in self.threads {
            thread.join().map_err(|_| super::failed(&"a consumer panicked"))??;
        }
        Ok(())
    }
}

fn live_and_die(ground: &Ground, group: &'static str, stop: &AtomicBool, mut rng: Rng) -> Result<(), Failure> {
    while !stop.load(Ordering::Acquire) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| super::failed(&error))?;
        let life = rng.ms(300, 1_200);
        let held = runtime.block_on(live(ground, group, life, &mut rng));
        // The connection is a task of this runtime, so dropping the runtime closes it without a goodbye.
        drop(runtime);
        drop(held?);
        std::thread::sleep(rng.ms(100, 500));
    }
    Ok(())
}

/// Acks some deliveries and holds the rest until `life` elapses. Returns everything that the caller must drop.
async fn live(
    ground: &Ground,
    group: &'static str,
    life: Duration,
    rng: &mut Rng,
) -> Result<impl Sized + use<>, Failure> {
    let client = ground.connect("mortal").await?;
    let style = Style { group, is_pulling: false, is_renewing: true };
    let consumer = client.consumer(&ground.topic, group, style.options()).await;
    let mut consumer = consumer.map_err(|error| crate::session::failure(&error))?;
    let mut held = Vec::new();
    let end = Instant::now() + life;
    while let Ok(deliveries) =
        tokio::time::timeout(end.saturating_duration_since(Instant::now()), next(&mut consumer, false)).await
    {
        for delivery in deliveries? {
            if rng.below(3) > 0 {
                drop(delivery.ack());
            } else {
                held.push(delivery);
            }
        }
    }
    Ok((held, consumer, client))
}
