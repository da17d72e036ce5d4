//! Drains the cluster at the end of a run: reads every consumer group until it is found empty twice.

use mortarmq_client::{ClientError, Consumer, ConsumerOptions, Delivery, PullOptions, SettleError};

use super::consume::note;
use super::site::{DLQ, DLQ_GROUP, Site};

/// Drains every group, the dead letters last.
///
/// # Errors
/// Any error that a retry cannot fix.
pub(crate) async fn run(site: &Site) -> Result<(), ClientError> {
    for (topic, group) in site.groups() {
        let options = ConsumerOptions { credit_messages: Some(0), ..group.options() };
        empty(site, topic, group.name, options).await?;
    }
    let options = ConsumerOptions { credit_messages: Some(0), ..ConsumerOptions::default() };
    empty(site, DLQ, DLQ_GROUP, options).await
}

async fn empty(site: &Site, topic: &str, group: &str, options: ConsumerOptions) -> Result<(), ClientError> {
    let client = site.connect("last", 0).await;
    let consumer = client.consumer(topic, group, options).await?;
    let came = |delivery: &Delivery| {
        // A dead letter counts for the group in which it failed.
        let origin = delivery.headers.iter().rfind(|(name, _)| name == DIED_ON.as_bytes());
        let origin = origin.filter(|_| topic == DLQ).map(|(_, path)| String::from_utf8_lossy(path).into_owned());
        note(site, &origin.unwrap_or_else(|| format!("{topic}/{group}")), delivery);
    };
    let acked = |answer: Result<(), SettleError>| {
        if answer.is_ok() {
            site.tally.acked();
        }
        Ok::<_, ClientError>(())
    };
    pull_all(&consumer, came, acked).await?;
    consumer.close().await?;
    client.close().await;
    Ok(())
}

/// Pulls and acks until the group is empty twice in a row.
///
/// # Errors
/// If a pull fails or `acked` returns an error.
pub(crate) async fn pull_all<E: From<ClientError>>(
    consumer: &Consumer,
    mut came: impl FnMut(&Delivery),
    mut acked: impl FnMut(Result<(), SettleError>) -> Result<(), E>,
) -> Result<(), E> {
    let mut empty_times = 0;
    while empty_times < 2 {
        let pull = PullOptions { max_messages: 256, wait_ms: 300, ..PullOptions::default() };
        let deliveries = consumer.pull(pull).await?;
        empty_times = if deliveries.is_empty() { empty_times + 1 } else { 0 };
        deliveries.iter().for_each(&mut came);
        // Send all acks before awaiting any, so that they are batched.
        let receipts: Vec<_> = deliveries.iter().map(|delivery| delivery.ack()).collect();
        for receipt in receipts {
            acked(receipt.await.map(drop))?;
        }
    }
    Ok(())
}

/// The header that names the group in which a dead letter failed.
const DIED_ON: &str = "mortarmq-dlq-path";
