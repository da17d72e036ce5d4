//! The responses to a publish, which report where its messages are stored.

use axum::http::{HeaderValue, StatusCode};
use axum::response::IntoResponse as _;
use mortarmq_calls::refusal::unexpected_response;
use mortarmq_service::Stored;
use mortarmq_types::Position;
use serde::Serialize;
use utoipa::ToSchema;

use super::with_position;
use crate::intake::Context;
use crate::response::{RouteResult, json_with_status};

/// The result of a batch.
#[derive(Serialize, ToSchema)]
#[schema(as = BatchAccepted)]
pub(crate) struct Accepted {
    #[serde(skip)]
    position: Position,
    /// The number of messages in the request.
    accepted: usize,
    /// The location of each message, in the order of the request.
    messages: Vec<Location>,
}

/// The location of a stored message.
#[derive(Serialize, ToSchema)]
#[schema(as = Stored)]
struct Location {
    partition: u16,
    offset: u64,
    /// The job id.
    id: String,
    /// Set if an earlier request had stored it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    deduplicated: bool,
    /// Set if the job of that earlier request is canceled, so that nothing will run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    canceled: bool,
}

impl Accepted {
    pub(super) async fn new(node: &Context, stored: Stored) -> Self {
        let mut canceled = Vec::new();
        if stored.messages.iter().any(|message| message.deduplicated) {
            canceled = Box::pin(node.queue().find_canceled(&stored)).await;
        }

        let job_id = node.job_ids(stored.topic);
        let messages = stored.messages.iter().enumerate().map(|(index, at)| Location {
            partition: at.partition.get(),
            offset: at.seq.get() - 1,
            id: job_id(at.partition, at.seq),
            deduplicated: at.deduplicated,
            canceled: canceled.get(index) == Some(&true),
        });
        Self { position: stored.position, accepted: stored.messages.len(), messages: messages.collect() }
    }

    /// The response for a batch.
    pub(super) fn into_body(self) -> RouteResult {
        Ok(with_position(json_with_status(StatusCode::ACCEPTED, &self)?, self.position))
    }

    /// The response for a single message.
    pub(crate) fn into_headers(mut self) -> RouteResult {
        let message = self.messages.pop().ok_or_else(unexpected_response)?;
        let mut response = with_position(StatusCode::ACCEPTED.into_response(), self.position);

        let headers = response.headers_mut();
        headers.insert("mortar-id", message.id.try_into().expect("digits, letters and hyphens are a valid header"));
        headers.insert("mortar-partition", message.partition.into());
        headers.insert("mortar-sequence", (message.offset + 1).into());
        headers.insert("mortar-offset", message.offset.into());
        headers.insert("mortar-deduplicated", boolean(message.deduplicated));
        if message.canceled {
            headers.insert("mortar-canceled", boolean(true));
        }
        Ok(response)
    }
}

pub(super) const fn boolean(value: bool) -> HeaderValue {
    HeaderValue::from_static(if value { "true" } else { "false" })
}
