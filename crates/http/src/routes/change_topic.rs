//! `PATCH /v1/topics/{topic}`: changes a topic's settings, partitions, queue caps and schema, or its owner.

use mortarmq_admin_api::{Committed, TopicView};
use mortarmq_service::{TopicChange, attempts_warning, backoff_warning, fairness_warning};
use mortarmq_shard::Setting;
use mortarmq_shard::queue::QUEUE_IN_FLIGHT;
use utoipa::openapi::schema::{ObjectBuilder, Type};

use super::topic_fields::{TopicFields, documented_body, integer, topic_schema};
use crate::body::RawBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::refusal::Refusal;
use crate::response::{RouteResult, committed, json};

documented_body!(
    ChangeTopic,
    topic_schema()
        .property("owner", Option::<String>::schema())
        .property("schema_base_version", integer(1000, "Rejects `schema` unless this is the current version."))
        .property("schema_force", force_schema())
);

fn force_schema() -> ObjectBuilder {
    ObjectBuilder::new()
        .schema_type(Type::Boolean)
        .description(Some("Accepts an incompatible `schema`; needs `admin`."))
}

/// Change a topic
///
/// All fields are applied, or none. `null` unsets a setting, and `warnings` names the groups that keep their own value.
/// An admin transfers the topic by sending only `owner`: a user, a token, or `null` for none.
#[utoipa::path(patch, path = "/v1/topics/{topic}", operation_id = "change_topic", tag = "topics",
    request_body = ChangeTopic,
    responses((status = 200, description = "The topic after the change.", body = Committed<TopicView>)),
)]
pub(crate) async fn answer(node: Context, Segments(topic): Segments<String>, body: RawBody) -> RouteResult {
    let mut fields = TopicFields::of(&body)?;
    if let Some(owner) = fields.raw("owner") {
        return transfer(&node, &topic, owner, fields).await;
    }

    if fields.raw("visibility_timeout_ms").is_some() {
        return Err(Refusal::parameter(
            "visibility_timeout_ms cannot be changed here; set lease_ms on the group default",
        ));
    }
    let queue = fields.caps(|cap| Some(if cap == Setting::MaxInFlight { QUEUE_IN_FLIGHT } else { 0 }))?;
    let (schema, schema_base_version) =
        (fields.raw("schema").map(str::to_owned), fields.number("schema_base_version")?);
    if schema.is_none() && schema_base_version.is_some() {
        return Err(Refusal::parameter("schema_base_version needs a schema"));
    }
    let schema_force = match fields.raw("schema_force") {
        None | Some("false" | "null") => false,
        Some("true") if schema.is_some() => true,
        Some(_) => return Err(Refusal::parameter("schema_force must be true or false, and needs a schema")),
    };
    let change = TopicChange { settings: fields.into_settings()?, queue, schema, schema_base_version, schema_force };
    let (position, view) = node.queue().change_topic(&node.caller, &topic, change.clone()).await?;

    let mut warnings = node.queue().schema_warnings(change.schema).await;
    warnings.extend(backoff_warning(&change.settings, &view.settings));
    warnings.extend(attempts_warning(&change.settings, &view.settings, &view.sources));
    warnings.extend(fairness_warning(
        &change.settings,
        &view.settings,
        view.settings.contains_key(Setting::MaxPriority.key()),
    ));
    warnings.extend(node.queue().override_warnings(&view, &change.settings).await);
    json(&Committed { warnings, ..committed(position, view) })
}

async fn transfer(node: &Context, topic: &str, owner: &str, others: TopicFields<'_>) -> RouteResult {
    let owner: Option<String> =
        serde_json::from_str(owner).map_err(|_| Refusal::parameter("owner must be a string or null"))?;
    if !others.into_settings()?.is_empty() {
        return Err(Refusal::parameter("owner cannot be changed together with other fields; send it alone"));
    }

    let (position, view) = node.queue().transfer_topic(&node.caller, topic, owner.unwrap_or_default()).await?;
    json(&committed(position, view))
}
