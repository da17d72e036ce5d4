//! The responses to a publish, which report where its messages are stored.

use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::IntoResponse as _;
use mortarmq_admin_api::MessageId;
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
    #[schema(value_type = String)]
    id: MessageId,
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

        let job_id = node.queue().job_ids(stored.topic);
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
        let mut response = StatusCode::ACCEPTED.into_response();
        response.headers_mut().reserve(HEADERS_MAX);
        let mut response = with_position(response, self.position);

        let headers = response.headers_mut();
        headers
            .insert(ID, message.id.text().as_str().try_into().expect("digits, letters and hyphens are a valid header"));
        headers.insert(PARTITION, message.partition.into());
        headers.insert(SEQUENCE, (message.offset + 1).into());
        headers.insert(OFFSET, message.offset.into());
        headers.insert(DEDUPLICATED, boolean(message.deduplicated));
        if message.canceled {
            headers.insert("mortar-canceled", boolean(true));
        }
        Ok(response)
    }
}

pub(super) const fn boolean(value: bool) -> HeaderValue {
    HeaderValue::from_static(if value { "true" } else { "false" })
}

// A name that is given as text is parsed and copied for each response.
const ID: HeaderName = HeaderName::from_static("mortar-id");
const PARTITION: HeaderName = HeaderName::from_static("mortar-partition");
const SEQUENCE: HeaderName = HeaderName::from_static("mortar-sequence");
const OFFSET: HeaderName = HeaderName::from_static("mortar-offset");
const DEDUPLICATED: HeaderName = HeaderName::from_static("mortar-deduplicated");
/// The headers of a single response, including those that later steps add.
const HEADERS_MAX: usize = 10;
