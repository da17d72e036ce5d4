//! The workload's HTTP clients. They use the same topic, groups and history as the wire protocol clients.

mod client;
pub(super) mod consume;
pub(super) mod produce;
mod settle;

use client::{HttpClient, Request};

use super::site::{BILLING, Site, value_of};

/// A kind of HTTP request that the workload sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::EnumIter)]
pub(crate) enum Operation {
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

/// Checks that a node answers produce, consume and ack with 503.
///
/// # Errors
/// Any other response, or none.
pub(super) async fn expect_unavailable(site: &Site, node: usize) -> Result<(), String> {
    let client = HttpClient::new(site, "unavailable".to_owned(), node);
    let requests = [
        // The publish is not recorded, so the checker reports a phantom if the broker stores it.
        Request::post("produce".to_owned(), value_of("unavailable-0", 0)),
        Request::get(format!("consume?group={BILLING}")),
        Request::post(format!("ack?group={BILLING}&receipt_handle=0:0:1"), Vec::new()),
    ];
    for request in requests {
        let response = client.send(&request).await;
        if response.status != Some(503) {
            return Err(format!("expected 503, but {response}"));
        }
    }
    Ok(())
}
