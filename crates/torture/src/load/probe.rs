//! Probe producers, one per node, each always with one publish in flight. They measure failover time to the millisecond.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mortarmq_client::{Message, ProducerOptions, ReconnectOptions};
use mortarmq_testbed::workload::{self, Tasks, value_of};
use tokio::sync::watch;

use super::site::{Site, TOPIC};
use crate::network::NODES;

/// The probes for one failover. Each starts at a different node, so one is always connected to the node that fails.
pub(crate) struct Probes {
    pub(crate) answers: Arc<FirstResponses>,
    stop: watch::Sender<bool>,
    tasks: Tasks,
}

/// The time of each probe's first response in each epoch.
#[derive(Debug, Default)]
pub(crate) struct FirstResponses {
    firsts: Mutex<BTreeMap<(usize, u64), Instant>>,
}

/// The time until publishes were answered again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Failover {
    /// Time until the first response to any producer.
    pub(crate) first: Duration,
    /// Time until every producer had a response.
    pub(crate) all: Duration,
}

impl Probes {
    /// Starts the probes. Must be called inside a runtime.
    pub(crate) fn begin(site: &Site) -> Self {
        let answers = Arc::<FirstResponses>::default();
        let stop = watch::Sender::new(false);

        let mut tasks = Tasks::default();
        let number = ROUNDS.fetch_add(1, Ordering::Relaxed);
        for node in 0..NODES {
            let (site, answers, stop) = (site.clone(), Arc::clone(&answers), stop.subscribe());
            tasks.spawn(async move { run(&site, number, node, &answers, stop).await });
        }
        Self { answers, stop, tasks }
    }

    /// Stops the probes once each has its last response.
    pub(crate) async fn end(mut self) -> workload::Result {
        self.stop.send_replace(true);
        self.tasks.join().await
    }
}

impl FirstResponses {
    fn note(&self, node: usize, epoch: u64, now: Instant) {
        self.lock().entry((node, epoch)).or_insert(now);
    }

    /// Whether every probe has had a response. From then on, each has a publish in flight.
    pub(crate) fn has_all(&self) -> bool {
        let firsts = self.lock();
        (0..NODES).all(|node| firsts.keys().any(|(of, _)| *of == node))
    }

    /// Returns the failover time once every probe has a response from a leader with an epoch after `epoch`. In-flight responses
    /// from the failed leader do not count.
    pub(crate) fn failover(&self, epoch: u64, failed: Instant) -> Option<Failover> {
        let firsts = self.lock();
        let of = |node: usize| {
            let later = firsts.range((node, epoch + 1)..=(node, u64::MAX));
            later.map(|(_, at)| *at).filter(|at| *at > failed).min()
        };
        let waited = (0..NODES).map(|node| Some(of(node)? - failed)).collect::<Option<Vec<_>>>()?;
        Some(Failover { first: *waited.iter().min()?, all: *waited.iter().max()? })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(usize, u64), Instant>> {
        // No code panics while holding the lock.
        self.firsts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn run(
    site: &Site,
    number: u64,
    node: usize,
    answers: &FirstResponses,
    mut stop: watch::Receiver<bool>,
) -> workload::Result {
    let name = format!("probe-{number}-{node}");
    let mut workload = site.mix.workload.via_node(node);
    // Reconnect as soon as a node accepts the client again.
    workload.options.reconnect = ReconnectOptions { initial_ms: 1, max_ms: 2, give_up_after: None };
    let client = workload.connect(&name).await?;
    let options = ProducerOptions { max_outstanding: 1, ..ProducerOptions::default() };
    let producer = client.producer(TOPIC, options).await.map_err(|error| format!("{name}: {error}"))?;
    for count in 0_u64.. {
        let id = format!("{name}-{count}");
        let called = Instant::now();
        // The history records a rejected or unanswered publish. The next publish is a new message.
        if let Ok(published) = producer.publish(Message::of(&value_of(&id, 100))).await {
            answers.note(node, published.epoch.get(), Instant::now());
            site.tally.record_confirm(&id, called);
        }
        if tokio::time::timeout(PAUSE, stop.wait_for(|stop| *stop)).await.is_ok() {
            break;
        }
    }
    drop(producer);
    client.close().await;
    Ok(())
}

/// Keeps message and client names unique across rounds.
static ROUNDS: AtomicU64 = AtomicU64::new(0);
/// Pause between a response and the next publish, long enough for consumers to keep up. Bounds the measurement error.
const PAUSE: Duration = Duration::from_millis(4);

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{Failover, FirstResponses};

    #[test]
    fn only_a_later_leader_ends_an_outage_and_the_last_probe_decides() {
        let (answers, failed) = (FirstResponses::default(), Instant::now());
        let at = |ms| failed + Duration::from_millis(ms);
        (0..2).for_each(|node| answers.note(node, 5, failed));
        assert!(!answers.has_all());
        answers.note(2, 5, failed);
        assert!(answers.has_all());
        // This response was sent before the kill and read after it.
        answers.note(0, 5, at(1));
        assert_eq!(answers.failover(5, failed), None);
        answers.note(1, 6, at(600));
        answers.note(1, 6, at(900));
        answers.note(2, 7, at(650));
        assert_eq!(answers.failover(5, failed), None, "one still waits");
        answers.note(0, 6, at(700));
        let [first, all] = [600, 700].map(Duration::from_millis);
        assert_eq!(answers.failover(5, failed), Some(Failover { first, all }));
        assert_eq!(answers.failover(6, at(601)), None, "of a later failure only one was answered");
    }
}
