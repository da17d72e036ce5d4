//! `GET` and `PATCH /v1/topics/{topic}/sqs`: the configuration of an SQS queue that is not among its settings.

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use mortarmq_admin_api::{SqsConfig, SqsView};
use mortarmq_calls::{QueueView, queries};
use mortarmq_shard::profile::AMQP_ATTRIBUTE;

use crate::body::JsonBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::refusal::Refusal;
use crate::response::{RouteResult, ask};

/// Describe a topic's SQS configuration
#[utoipa::path(get, path = "/v1/topics/{topic}/sqs", operation_id = "describe_sqs", tag = "topics",
    responses((status = 200, description = "The stored attributes, tags and redrive target.", body = SqsView)),
)]
pub(crate) async fn describe(node: Context, Segments(topic): Segments<String>) -> RouteResult {
    let (mark, QueueView { mut profile, .. }) = ask(&node, queries::Queue { topic }).await?;

    // An AMQP declare stores the first version, and only SQS stores later ones.
    let amqp_versions = u64::from(profile.attributes.remove(AMQP_ATTRIBUTE).is_some());
    let config = SqsConfig {
        dead_letter_queue: Some(profile.dead_letter_topic.unwrap_or_default()),
        strict_deduplication: Some(profile.has_strict_keys),
        retention_ms: None,
        attributes: profile.attributes,
        tags: profile.tags,
    };
    mark.json(&SqsView { sqs: (profile.version > amqp_versions).then_some(config) })
}

/// Change a topic's SQS configuration
#[utoipa::path(patch, path = "/v1/topics/{topic}/sqs", operation_id = "change_sqs", tag = "topics",
    request_body = SqsConfig,
    responses((status = 204, description = "Every node uses the new values.")),
)]
pub(crate) async fn change(
    node: Context,
    Segments(topic): Segments<String>,
    JsonBody(change): JsonBody<SqsConfig>,
) -> RouteResult {
    // Unlike `SetQueueAttributes`, this checks no grant or policy of the dead-letter queue, so an owner may not use it.
    node.caller.require_admin()?;

    let process = &node.api.process;
    let edited = node.queue().edit_queue(&node.caller, &topic, |_, edit| {
        process.configure_sqs(&topic, &change, edit).map_err(Refusal::parameter)
    });
    edited.await?;

    if !change.attributes.is_empty() {
        node.queue().await_profiles().await;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}
