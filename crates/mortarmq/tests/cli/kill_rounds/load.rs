//! Producers and consumers that keep running across every kill.

use std::sync::Arc;
use std::time::Duration;

use mortarmq_client::{ClientOptions, ConsumerOptions};
use mortarmq_testbed::workload::{Clients, Draft, History, Pace, Received, Result, Traffic, Workload, is_settled};
use mortarmq_util::Rng;
use tokio::runtime::Runtime;

use crate::kill_rounds::record::Record;

/// Producers and consumers that run until stopped. A failed assertion in any of them fails the test.
pub(crate) struct Load {
    clients: Clients,
    runtime: Runtime,
}

impl Load {
    pub(crate) fn start(server: &str, record: &Arc<Record>, history: &History, seed: u64) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        let _entered = runtime.enter();
        let workload = Workload::new("orders", history.attach(ClientOptions::to(server)), record.clone());
        let mut clients = Clients::new(&workload);
        let mut rng = Rng::new(seed);

        for number in 0..PRODUCERS {
            let mut rng = rng.fork();
            let batches = (0_u64..).map(move |count| vec![draft(format!("p{number}-{count}"), &mut rng)]);
            clients.producers.spawn(workload.clone().produce(format!("producer-{number}"), TRAFFIC, batches));
        }
        for group in CONSUMERS {
            clients.consumers.spawn(consume(workload.clone(), group, record.clone(), rng.fork()));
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

fn draft(id: String, rng: &mut Rng) -> Draft {
    let key = if rng.coin() { format!("key-{}", rng.below(KEYS)) } else { String::new() };

    // The filler differs between messages, so that the checker's hash reveals bytes from another one.
    let salt = rng.below(u64::MAX);
    let mut value = format!("\"{id} ").into_bytes();
    value.extend((0..rng.below(FILLER_BYTES_END)).map(|at| b'a' + ((salt ^ at) % 26) as u8));
    Draft { value, id, key, delay_ms: None }
}

async fn consume(workload: Workload, group: &str, record: Arc<Record>, mut rng: Rng) -> Result {
    let options =
        ConsumerOptions::default().set("max_attempts", 0).set("session_ms", 2000).set("retry_backoff_base_ms", 50);
    let subscription = workload.subscribe("consumer", group, options).await?;
    subscription.consume(|received| settle(received, workload.path(group), record.clone(), rng.below(100))).await
}

async fn settle(received: Received, group: String, record: Arc<Record>, choice: u64) -> Result {
    if choice < 4 {
        tokio::time::sleep(Duration::from_millis(choice * 20)).await;
    }

    let delivery = &received.delivery;
    if !(90..98).contains(&choice) {
        return received.ack().await;
    }

    let is_nack = choice < 95;
    record.giving_up(group, delivery, is_nack);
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
/// Each consumer's group.
const CONSUMERS: [&str; 3] = ["billing", "billing", "audit"];
const KEYS: u64 = 40;
/// Enough that a few hundred messages fill a journal file of 1 MiB.
const FILLER_BYTES_END: u64 = 2048;
