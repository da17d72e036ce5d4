//! The producer loop. Each message has a sequence number, is retried until it gets a response, and is stored once.

use std::time::{Duration, Instant};

use mortarmq_client::{Message, ProducerOptions, PublishError, Published};
use tokio::time::{Interval, MissedTickBehavior};

use super::{Draft, Phase, Result, Tasks, Workload};

/// How a producer sends. By default it sends as fast as it can, and fails if a publish does.
#[derive(Clone, Copy, Debug)]
pub struct Traffic {
    /// `None` for no limit.
    pub pace: Option<Pace>,
    /// Maximum publishes in flight. Bounds the backlog that an outage leaves to drain.
    pub max_outstanding: usize,
    /// Whether a rejected publish only appears in the history, instead of failing the producer.
    pub allows_rejections: bool,
}

/// The time between two sends.
#[derive(Clone, Copy, Debug)]
pub enum Pace {
    /// The producer catches up after a stall.
    Average(Duration),
    /// The producer does not catch up.
    AtLeast(Duration),
}

impl Workload {
    /// Publishes until `batches` or the load phase ends, then waits for every response.
    pub async fn produce(self, name: String, traffic: Traffic, batches: impl Iterator<Item = Vec<Draft>>) -> Result {
        let client = self.connect(&name).await?;
        let options = ProducerOptions { max_outstanding: traffic.max_outstanding, ..ProducerOptions::default() };
        let producer = client.producer(&self.topic, options).await?;

        let mut interval = traffic.pace.map(Pace::interval);
        let mut responses = Tasks::default();
        for drafts in batches {
            if let Some(interval) = &mut interval {
                interval.tick().await;
            }
            if self.phase() > Phase::Load {
                break;
            }

            let on_response = self.observe_publish(&drafts, traffic);
            if let [draft] = &*drafts {
                let receipt = producer.send(draft.message()).await?;
                responses.spawn(async move { on_response(receipt.await.map(|published| vec![published])) });
            } else {
                // Wait for the batch, so that later messages are sent after it.
                let batch: Vec<Message<'_>> = drafts.iter().map(Draft::message).collect();
                on_response(producer.publish_batch(&batch).await)?;
            }
            responses.reap()?;
        }

        responses.join().await?;
        drop(producer);
        client.close().await;
        Ok(())
    }

    /// Reports a publish to the observer, and returns a function that reports its response.
    fn observe_publish(&self, drafts: &[Draft], traffic: Traffic) -> impl FnOnce(Response) -> Result + use<> {
        let observer = self.observer.clone();
        let ids: Vec<String> = drafts.iter().map(|draft| draft.id.clone()).collect();
        for id in &ids {
            observer.on_send(id);
        }

        let called = Instant::now();
        move |response| match response {
            Ok(positions) => {
                for (id, published) in ids.iter().zip(&positions) {
                    observer.on_confirm(id, called, published);
                }
                Ok(())
            }
            Err(_) if traffic.allows_rejections => Ok(()),
            Err(rejection) => Err(rejection.error.into()),
        }
    }
}

impl Default for Traffic {
    fn default() -> Self {
        Self { pace: None, max_outstanding: ProducerOptions::default().max_outstanding, allows_rejections: false }
    }
}

impl Pace {
    fn interval(self) -> Interval {
        let (period, after_stall) = match self {
            Self::Average(period) => (period, MissedTickBehavior::Burst),
            Self::AtLeast(period) => (period, MissedTickBehavior::Delay),
        };
        let mut interval = tokio::time::interval(period);
        interval.set_missed_tick_behavior(after_stall);
        interval
    }
}

type Response = Result<Vec<Published>, PublishError>;
