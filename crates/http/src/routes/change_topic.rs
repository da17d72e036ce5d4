//! `PATCH /v1/topics/{topic}`: changes a topic's settings, partitions, queue caps and schema.

use mortarmq_admin_api::{Committed, TopicView};
use mortarmq_service::TopicChange;
use mortarmq_shard::queue::QUEUE_DEFAULTS;

use super::topic_fields::{TopicFields, documented_body, integer, topic_schema};
use crate::body::RawBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::refusal::Refusal;
use crate::response::{RouteResult, committed, json};

documented_body!(
    ChangeTopic,
    topic_schema()
        .property("schema_base_version", integer(1000, "Rejects `schema` unless this is the current version."))
);

/// Change a topic
///
/// All fields are applied, or none.
#[utoipa::path(patch, path = "/v1/topics/{topic}", operation_id = "change_topic", tag = "topics",
    request_body = ChangeTopic,
    responses((status = 200, description = "The topic after the change.", body = Committed<TopicView>)),
)]
pub(crate) async fn answer(node: Context, Segments(topic): Segments<String>, body: RawBody) -> RouteResult {
    let mut fields = TopicFields::of(&body)?;
    if fields.raw("visibility_timeout_ms").is_some() {
        return Err(Refusal::parameter(
            "visibility_timeout_ms cannot be changed here; set lease_ms on the group default",
        ));
    }
    let queue =
        fields.caps(|cap| QUEUE_DEFAULTS.into_iter().find(|(setting, _)| *setting == cap).map(|(_, value)| value))?;
    let (schema, schema_base_version) =
        (fields.raw("schema").map(str::to_owned), fields.number("schema_base_version")?);
    if schema.is_none() && schema_base_version.is_some() {
        return Err(Refusal::parameter("schema_base_version needs a schema"));
    }
    let change = TopicChange { settings: fields.into_settings()?, queue, schema, schema_base_version };
    let (position, view) = node.queue().change_topic(&node.caller, &topic, change).await?;
    json(&committed(position, view))
}
