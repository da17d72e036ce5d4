//! Canary messages, published during a measurement and consumed after it: too few to affect the results, but enough that the
//! counters would not balance if they were lost.

use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;

use mortarmq_admin_api::{BalanceView, PathBalance};
use mortarmq_client::{
    Client, ClientError, ClientOptions, Consumer, ConsumerOptions, Message, ProducerOptions, TopicOptions,
};
use mortarmq_testbed::workload;
use tokio::runtime::Runtime;

use crate::cluster::admin::TOKEN;
use crate::conclude::check_settled;
use crate::failure::{Failure, Outcome, ensure, machine};
use crate::network::Addresses;

/// A canary topic with one group, and its confirmed messages.
pub(super) struct Witness {
    runtime: Runtime,
    servers: Vec<String>,
    confirmed: BTreeSet<String>,
}

impl Witness {
    /// Creates the topic and the group.
    pub(super) fn begin(nodes: &[Addresses]) -> Outcome<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(machine("cannot start the client runtime"))?;
        let servers = nodes.iter().map(|node| node.client.clone()).collect();
        let witness = Self { runtime, servers, confirmed: BTreeSet::new() };
        witness.within(async {
            let client = witness.connect().await?;
            client.declare_topic(TOPIC, TopicOptions::default()).await?;
            consumer(&client).await?.close().await?;
            client.close().await;
            Ok(())
        })?;
        Ok(witness)
    }

    /// Publishes some messages, and waits until they are confirmed.
    pub(super) fn publish(&mut self) -> Outcome {
        let first = self.confirmed.len();
        let ids: Vec<String> = (first..first + AT_ONCE).map(|number| format!("message {number}")).collect();
        self.within(async {
            let client = self.connect().await?;
            let producer = client.producer(TOPIC, ProducerOptions::default()).await?;
            let batch: Vec<Message<'_>> = ids.iter().map(|id| Message::of(id.as_bytes())).collect();
            producer.publish_batch(&batch).await?;
            drop(producer);
            client.close().await;
            Ok(())
        })?;
        self.confirmed.extend(ids);
        Ok(())
    }

    /// Consumes and acks until every confirmed message has arrived and the group is empty.
    pub(super) fn read(&self) -> Outcome {
        let came = self.within(async {
            let client = self.connect().await?;
            let consumer = consumer(&client).await?;
            let mut came = BTreeSet::new();
            workload::pull_all(&consumer, |delivery, response| {
                came.insert(String::from_utf8_lossy(&delivery.value).into_owned());
                response.map_err(Box::<dyn Error>::from)
            })
            .await?;
            consumer.close().await?;
            client.close().await;
            Ok(came)
        })?;
        ensure(came == self.confirmed, || {
            format!(
                "P1, P4: the {} confirmed messages differ from the {} delivered messages",
                self.confirmed.len(),
                came.len()
            )
        })
    }

    /// Checks that the counters show every message as produced and delivered.
    pub(super) fn check(&self, counters: &BalanceView) -> Outcome {
        let all = self.confirmed.len() as u64;
        let is_known = |path: &PathBalance| {
            let counters = workload::counters(path);
            path.topic == TOPIC && path.group == GROUP && [counters.produced, counters.delivered] == [all, all]
        };
        ensure(counters.paths.iter().any(is_known), || {
            format!("P9: {all} messages were confirmed and consumed, but the counters differ: {counters:?}")
        })?;
        check_settled(counters)
    }

    async fn connect(&self) -> Result<Client, ClientError> {
        let servers = self.servers.clone();
        Client::connect(ClientOptions { servers, token: TOKEN.as_bytes().to_vec(), ..ClientOptions::default() }).await
    }

    /// Runs client work with a timeout.
    fn within<T>(&self, work: impl Future<Output = Result<T, Box<dyn Error>>>) -> Outcome<T> {
        let done = self.runtime.block_on(async { tokio::time::timeout(LIMIT, work).await });
        let limit = LIMIT.as_secs();
        let done = done.map_err(|_| Failure::Broken(format!("the verification client timed out after {limit} s")))?;
        done.map_err(|error| Failure::Broken(format!("the verification client failed: {error}")))
    }
}

/// Opens a pull consumer. The first one creates the group.
async fn consumer(client: &Client) -> Result<Consumer, ClientError> {
    client.consumer(TOPIC, GROUP, ConsumerOptions { credit_messages: Some(0), ..ConsumerOptions::default() }).await
}

const TOPIC: &str = "witness";
const GROUP: &str = "judge";
/// Messages per batch, sent as one request.
const AT_ONCE: usize = 100;
/// Longer than a publish waits for a majority on a busy machine.
const LIMIT: Duration = Duration::from_secs(30);
