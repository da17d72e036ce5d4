//! The consumer loop, and the final read that shows a group to be empty.

use std::sync::Arc;

use mortarmq_client::{Client, ClientError, Consumer, ConsumerOptions, Delivery, PullOptions, SettleError};

use super::{Observer, Phase, Result, Tasks, Workload};

/// A consumer with a connection of its own.
pub struct Subscription {
    consumer: Consumer,
    client: Client,
    workload: Workload,
    path: Arc<str>,
    is_pulling: bool,
}

/// A delivery that the observer has seen.
pub struct Received {
    /// The delivery. Ack it with [`Received::ack`], so that the observer sees that too.
    pub delivery: Delivery,
    path: Arc<str>,
    observer: Arc<dyn Observer>,
}

impl Workload {
    /// Joins a group as the client `name`. The consumer pulls if the options give it no credit.
    pub async fn subscribe(&self, name: &str, group: &str, options: ConsumerOptions) -> Result<Subscription> {
        let is_pulling = options.credit_messages == Some(0);
        let client = self.connect(name).await?;
        let consumer = client.consumer(&self.topic, group, options).await?;
        Ok(Subscription { consumer, client, workload: self.clone(), path: self.path(group).into(), is_pulling })
    }

    /// Acks the messages of a group until it is empty twice in a row, and passes each to `inspect`.
    pub async fn drain(&self, group: &str, options: ConsumerOptions, mut inspect: impl FnMut(&Delivery)) -> Result {
        let subscription =
            self.subscribe("last", group, ConsumerOptions { credit_messages: Some(0), ..options }).await?;
        let on_response = |delivery: &Delivery, response| -> Result {
            self.observer.on_delivery(&subscription.path, delivery);
            if is_settled(response)? {
                self.observer.on_ack(&subscription.path, delivery);
            }
            inspect(delivery);
            Ok(())
        };

        pull_all(&subscription.consumer, on_response).await?;
        subscription.close().await
    }
}

impl Subscription {
    /// Handles each delivery in a task of its own until the workload ends, then waits for those tasks.
    pub async fn consume<F>(mut self, mut handle: impl FnMut(Received) -> F) -> Result
    where
        F: Future<Output = Result> + Send + 'static,
    {
        let workload = self.workload.clone();
        let mut handlers = Tasks::default();
        loop {
            let batch = tokio::select! {
                () = workload.reached(Phase::End) => break,
                batch = self.receive() => batch?,
            };
            for received in batch {
                handlers.spawn(handle(received));
            }
            handlers.reap()?;
        }

        handlers.join().await?;
        self.close().await
    }

    /// Waits for one pushed delivery, or pulls once.
    pub async fn receive(&mut self) -> Result<Vec<Received>> {
        let deliveries = if self.is_pulling {
            self.consumer.pull(PullOptions { max_messages: 16, wait_ms: 200, ..PullOptions::default() }).await?
        } else {
            let next = self.consumer.next().await;
            vec![next.ok_or_else(|| format!("a subscription to {} ended unexpectedly", self.path))??]
        };

        let mut batch = Vec::new();
        for delivery in deliveries {
            self.workload.observer.on_delivery(&self.path, &delivery);
            batch.push(Received { delivery, path: self.path.clone(), observer: self.workload.observer.clone() });
        }
        Ok(batch)
    }

    /// Leaves the group, which releases the unsettled messages.
    pub async fn close(self) -> Result {
        self.consumer.close().await?;
        self.client.close().await;
        Ok(())
    }
}

impl Received {
    /// Acks the delivery. It is not an error if the delivery has already ended.
    pub async fn ack(&self) -> Result {
        if is_settled(self.delivery.ack().await)? {
            self.observer.on_ack(&self.path, &self.delivery);
        }
        Ok(())
    }
}

/// Whether a settle took effect. It does not if the delivery has already ended, such as with its session.
pub fn is_settled(response: Result<(), SettleError>) -> Result<bool, ClientError> {
    match response {
        Ok(()) => Ok(true),
        Err(SettleError::Failed(error)) => Err(error),
        Err(_) => Ok(false),
    }
}

/// Pulls and acks until the group is empty twice in a row. `on_response` gets each delivery with the response to its ack.
pub async fn pull_all<E: From<ClientError>>(
    consumer: &Consumer,
    mut on_response: impl FnMut(&Delivery, Result<(), SettleError>) -> Result<(), E>,
) -> Result<(), E> {
    let mut empty_times = 0;
    while empty_times < 2 {
        let pull = PullOptions { max_messages: 256, wait_ms: 300, ..PullOptions::default() };
        let deliveries = consumer.pull(pull).await?;
        empty_times = if deliveries.is_empty() { empty_times + 1 } else { 0 };

        // Send all acks before awaiting any, so that they are batched.
        let receipts: Vec<_> = deliveries.iter().map(Delivery::ack).collect();
        for (delivery, receipt) in deliveries.iter().zip(receipts) {
            on_response(delivery, receipt.await)?;
        }
    }
    Ok(())
}
