//! Producers and consumers that keep running across every kill.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mortarmq_client::{ClientOptions, ConsumerOptions, Delivery, Published};
use mortarmq_testbed::workload::{Clients, Draft, Observer, Pace, Received, Result, Traffic, Workload, is_settled};
use mortarmq_util::Rng;
use tokio::runtime::Runtime;

use crate::kill_rounds::message::{id_of, value_of};
use crate::kill_rounds::record::{GROUPS, Record, path_of};

/// Producers and consumers that run until stopped. A failed assertion in any of them fails the test.
pub(crate) struct Load {
    clients: Clients,
    runtime: Runtime,
}

impl Load {
    pub(crate) fn start(server: &str, record: &Arc<Record>, seed: u64) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        let _entered = runtime.enter();
        let workload = Workload::new("orders", ClientOptions::to(server), record.clone());
        let mut clients = Clients::new(&workload);
        let mut rng = Rng::new(seed);

        for number in 0..PRODUCERS {
            let mut rng = rng.fork();
            let batches = (0_u64..).map(move |count| vec![draft(format!("p{number}-{count}"), &mut rng)]);
            clients.producers.spawn(workload.clone().produce(format!("producer-{number}"), TRAFFIC, batches));
        }
        for path in CONSUMERS {
            clients.consumers.spawn(consume(workload.clone(), path, record.clone(), rng.fork()));
        }
        Self { clients, runtime }
    }

    pub(crate) fn check_alive(&mut self) {
        self.clients.check_alive().expect("the guarantees hold");
    }

    pub(crate) fn stop_producers(&mut self) {
        self.runtime.block_on(self.clients.stop_producers()).expect("the guarantees hold");
    }

    pub(crate) fn stop_consumers(&mut self) {
        self.runtime.block_on(self.clients.stop_consumers()).expect("the guarantees hold");
    }
}

impl Observer for Record {
    fn on_send(&self, id: &str) {
        self.sending(id);
    }

    fn on_confirm(&self, id: &str, _called: Instant, published: &Published) {
        self.confirmed(id, published);
    }

    fn on_delivery(&self, path: &str, delivery: &Delivery) {
        self.delivered(path_of(path.trim_start_matches("orders/")), &id_of(&delivery.value), delivery);
    }

    fn on_ack(&self, path: &str, delivery: &Delivery) {
        self.acked(path_of(path.trim_start_matches("orders/")), delivery);
    }
}

fn draft(id: String, rng: &mut Rng) -> Draft {
    let key = if rng.coin() { format!("key-{}", rng.below(KEYS)) } else { String::new() };
    Draft { value: value_of(&id), id, key, delay_ms: None }
}

async fn consume(workload: Workload, path: usize, record: Arc<Record>, mut rng: Rng) -> Result {
    let options =
        ConsumerOptions::default().set("max_attempts", 0).set("session_ms", 2000).set("retry_backoff_base_ms", 50);
    let subscription = workload.subscribe("consumer", GROUPS[path], options).await?;
    subscription.consume(|received| settle(received, path, record.clone(), rng.below(100))).await
}

async fn settle(received: Received, path: usize, record: Arc<Record>, choice: u64) -> Result {
    if choice < 4 {
        tokio::time::sleep(Duration::from_millis(choice * 20)).await;
    }

    let delivery = &received.delivery;
    if !(90..98).contains(&choice) {
        record.acking(path, delivery);
        return received.ack().await;
    }

    let is_nack = choice < 95;
    record.giving_up(path, delivery, is_nack);
    let receipt = if is_nack { delivery.nack(0, "not now") } else { delivery.release() };
    if is_settled(receipt.await)? {
        record.gave_up();
    }
    Ok(())
}

const PRODUCERS: u64 = 3;
/// 2,000 messages per second each, to keep the broker busy but not overloaded.
const TRAFFIC: Traffic =
    Traffic { pace: Some(Pace::AtLeast(Duration::from_micros(500))), max_outstanding: 64, allows_rejections: false };
/// The index of each consumer's group.
const CONSUMERS: [usize; 3] = [0, 0, 1];
const KEYS: u64 = 40;
