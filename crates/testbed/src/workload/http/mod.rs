//! The workload's HTTP clients. They use the same topic, groups and history as the wire protocol clients.

mod client;
mod consume;
mod produce;
mod settle;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mortarmq_util::Rng;
use strum::IntoEnumIterator;

use self::client::HttpClient;
pub use self::consume::Style;
use super::{Clients, History, Phase, Result, Tally, Workload};

/// State shared by the HTTP clients of a workload. They write their own records to the history and the tally.
#[derive(Clone)]
pub struct HttpWorkload {
    workload: Workload,
    history: History,
    tally: Arc<Tally>,
    nodes: Arc<[String]>,
    timeout: Duration,
    awaited: Arc<Mutex<BTreeSet<Operation>>>,
}

/// A kind of HTTP request that the workload sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::EnumIter)]
pub enum Operation {
    Produce,
    BatchProduce,
    Consume,
    BatchConsume,
    Ack,
    BatchAck,
    Extend,
    Nack,
    Release,
    DeadLetter,
}

impl HttpWorkload {
    /// `nodes` are base URLs. `timeout` must exceed a long poll plus the time that a node holds a request without a majority.
    pub fn new(workload: Workload, history: History, tally: Arc<Tally>, nodes: Vec<String>, timeout: Duration) -> Self {
        Self { workload, history, tally, nodes: nodes.into(), timeout, awaited: Arc::default() }
    }

    /// Starts producers of random messages, and consumers that settle in every way, for the groups of a [mix](super::mix).
    pub fn start_mixed(&self, clients: &mut Clients, rng: &mut Rng) {
        for (number, style) in consume::STYLES.into_iter().enumerate() {
            clients.consumers.spawn(consume::run(self.clone(), style, number, rng.fork()));
        }
        for (number, deduplication) in produce::PRODUCERS.into_iter().enumerate() {
            clients.producers.spawn(produce::run(self.clone(), deduplication, number, rng.fork()));
        }
    }

    /// Starts a consumer on the first node that acks every message. Returns after its first poll, which creates the group.
    pub async fn start_acking(&self, clients: &mut Clients, style: Style) -> Result {
        let mut client = HttpClient::new(self, format!("{}-http", style.group), 0);
        consume::poll_and_ack(&mut client, style).await?;

        clients.consumers.spawn(async move {
            while client.http.workload.phase() < Phase::End {
                consume::poll_and_ack(&mut client, style).await?;
            }
            Ok(())
        });
        Ok(())
    }

    /// Starts waiting for every kind of request to succeed.
    pub fn await_all_operations(&self) {
        *self.lock_awaited() = Operation::iter().collect();
    }

    /// The kinds of request that have not succeeded since [`Self::await_all_operations`].
    pub fn awaited_operations(&self) -> BTreeSet<Operation> {
        self.lock_awaited().clone()
    }

    fn succeeded(&self, operation: Operation) {
        self.lock_awaited().remove(&operation);
    }

    fn lock_awaited(&self) -> MutexGuard<'_, BTreeSet<Operation>> {
        self.awaited.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
