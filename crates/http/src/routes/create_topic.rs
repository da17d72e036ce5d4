//! `POST /v1/topics`: creates a topic with its queue, owner, schema and parent.

use axum::http::StatusCode;
use mortarmq_admin_api::{Committed, TopicView};
use mortarmq_service::{NewTopic, Parent, attempts_warning, backoff_warning, fairness_warning};
use mortarmq_shard::Setting;
use mortarmq_shard::settings::LEASE_MAX_MS;
use mortarmq_shard::state::links::LINK_DELAY_MAX_MS;
use utoipa::openapi::schema::{ObjectBuilder, Type};

use super::topic_fields::{TopicFields, documented_body, integer, lease_for, setting_schema, topic_schema};
use crate::body::RawBody;
use crate::intake::Context;
use crate::refusal::Refusal;
use crate::response::{RouteResult, committed, json_with_status};

documented_body!(
    CreateTopic,
    topic_schema()
        .property("name", ObjectBuilder::new().schema_type(Type::String).pattern(Some("^[A-Za-z0-9._@:~-]{1,200}$")))
        .required("name")
        .property("default_group", default_group_schema())
        .property("preset", setting_schema(Setting::Preset).default(Some("simple".into())))
        .property("max_priority", setting_schema(Setting::MaxPriority))
        .property("visibility_timeout_ms", integer(LEASE_MAX_MS, "The `lease_ms` of the group `default`; 0 for 30 s."))
        .property(
            "parent",
            ObjectBuilder::new().schema_type(Type::String).description(Some("Attaches it to this topic."))
        )
        .property("fanout_delay_ms", integer(LINK_DELAY_MAX_MS, "The delay of the link from `parent`."))
);

fn default_group_schema() -> ObjectBuilder {
    ObjectBuilder::new()
        .schema_type(Type::Boolean)
        .description(Some("With `false`, the group `default` is not created until a consumer uses it."))
}

/// Create a topic
#[utoipa::path(post, path = "/v1/topics", operation_id = "create_topic", tag = "topics",
    request_body = CreateTopic,
    responses((status = 201, description = "The topic exists, and every node serves it.", body = Committed<TopicView>)),
)]
pub(crate) async fn answer(node: Context, body: RawBody) -> RouteResult {
    let mut fields = TopicFields::of(&body)?;
    let name = fields.string("name")?.ok_or_else(|| Refusal::parameter("name required"))?;
    // The owner is always the caller.
    fields.string("owner")?;
    let delay_ms = fields.number("fanout_delay_ms")?.unwrap_or(0);
    let parent = fields.string("parent")?.filter(|name| !name.is_empty()).map(|name| Parent { name, delay_ms });
    if parent.is_none() && delay_ms > 0 {
        return Err(Refusal::parameter("fanout_delay_ms needs a parent"));
    }
    let mut queue = fields.caps(|_| None)?;
    if let Some(timeout_ms @ 1..) = fields.number("visibility_timeout_ms")? {
        queue.insert(Setting::LeaseMs.key().to_owned(), lease_for(timeout_ms)?.into());
    }

    let omits_queue = match fields.raw("default_group") {
        None | Some("true" | "null") => false,
        Some("false") if queue.is_empty() => true,
        Some("false") => return Err(Refusal::parameter(QUEUE_FIELDS_UNUSED)),
        Some(_) => return Err(Refusal::parameter("default_group must be true or false")),
    };

    let schema = fields.raw("schema").map(str::to_owned);
    let mut settings = fields.into_settings()?;
    settings.retain(|key, value| !(value.is_null() && Setting::named(key).is_some()));
    settings.retain(|key, value| !(key == Setting::Partitions.key() && *value == 0));
    let topic = NewTopic { name, settings, queue, omits_queue, schema, parent, profile: None, is_routed: false };
    let (position, view) = node.queue().create_topic(&node.caller, topic.clone()).await?;

    let mut warnings = node.queue().schema_warnings(topic.schema).await;
    warnings.extend(backoff_warning(&topic.settings, &view.settings));
    warnings.extend(attempts_warning(&topic.settings, &view.settings, &view.sources));
    warnings.extend(fairness_warning(
        &topic.settings,
        &view.settings,
        view.settings.contains_key(Setting::MaxPriority.key()),
    ));
    json_with_status(StatusCode::CREATED, &Committed { warnings, ..committed(position, view) })
}

const QUEUE_FIELDS_UNUSED: &str = "default_group false excludes visibility_timeout_ms and the limits per partition, which \
    configure that group; use lease_ms, max_in_flight or max_acked_ahead";
