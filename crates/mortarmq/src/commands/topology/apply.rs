//! Carries out the differences between a file and a broker.
//!
//! Topics and groups are created over the wire protocol, because the HTTP API would add the group `default`.

use mortarmq_admin_api::{AttachRequest, GroupView, TopicView};
use mortarmq_client::{Client, ConsumerOptions, TopicOptions};
use serde_json::{Value, json};

use super::plan::{self, Action, Change, Subject};
use crate::admin::{Admin, Route};
use crate::commands::{exchanges, groups, schemas};
use crate::errors::Failure;
use crate::output::{RowArgs, Rows, note};
use crate::session::{self, QUESTION_LIMIT, ServerArgs, patiently};

/// Makes the changes in order, and prints each.
pub(super) fn run(mut changes: Vec<Change>, admin: &Admin, server: &ServerArgs, rows: RowArgs) -> Result<(), Failure> {
    if let Some(change) = changes.iter().find(|change| change.action == Action::Conflict) {
        let what = format!("{} {}: {} (nothing was changed)", change.subject, change.name(), change.detail);
        let mut remedy = "list all conflicts: mortarmq topology diff FILE".to_owned();
        if matches!(change.subject, Subject::Schema(_)) {
            remedy = format!("{remedy}; to accept this one, pass --force-schema {}", change.target);
        }
        return Err(Failure::refused(what, remedy));
    }
    let exception = plan::exception(&changes);
    changes.retain(|change| !change.action.is_skipped());
    if changes.is_empty() {
        note(format_args!("the broker already matches the file{exception}"));
        return Ok(());
    }
    session::block_on(async {
        let client = server.connect().await?;
        let mut rows = Rows::streamed(Change::COLUMNS, rows).even_if_unread();
        for (done, change) in changes.iter().enumerate() {
            let made = patiently(Some(QUESTION_LIMIT), make(change, admin, &client)).await.and_then(|made| made);
            made.map_err(|failure| {
                failure.with_cause(|cause| {
                    format!("{} {}: {cause}; earlier changes made: {done}", change.subject, change.name())
                })
            })?;
            rows.push(change.row())?;
        }
        rows.finish()
    })
}

async fn make(change: &Change, admin: &Admin, client: &Client) -> Result<(), Failure> {
    let (topic, is_new) = (change.target.as_str(), change.action == Action::Create);
    let route = Route { path: &["v1", "topics", topic], query: &[] };
    match &change.subject {
        Subject::Topic(settings) if is_new => {
            let mut settings = settings.clone();
            let partitions = settings.remove("partitions").map_or(Ok(0), serde_json::from_value).map_err(|error| {
                Failure::arguments(format!("invalid partitions: {error}"), "use an integer from 1 to 1024")
            })?;
            let options = TopicOptions { partitions, options_json: Value::Object(settings).to_string() };
            client.declare_topic(topic, options).await.map(drop).map_err(|error| session::failure(&error))
        }
        Subject::Topic(settings) => admin.patch_of_topic::<TopicView>(topic, route, settings).map(drop),
        Subject::Sqs(change) => {
            admin.patch_of_topic(topic, Route { path: &["v1", "topics", topic, "sqs"], query: &[] }, change)
        }
        Subject::Schema(text) => {
            let schema = schemas::file::parse(text).expect("the file's schemas were validated");
            admin
                .patch_of_topic::<TopicView>(
                    topic,
                    route,
                    &schemas::Change {
                        schema,
                        schema_base_version: None,
                        schema_force: change.action == Action::Force,
                    },
                )
                .map(drop)
        }
        Subject::Group(group, settings) if is_new => {
            let options = ConsumerOptions { options_json: json!(settings).to_string(), ..ConsumerOptions::default() };
            groups::declare(client, topic, group, options).await
        }
        Subject::Group(group, settings) => {
            let route = Route { path: &["v1", "topics", topic, "groups", group], query: &[] };
            admin.patch_of_topic::<GroupView>(topic, route, settings).map(drop)
        }
        Subject::Exchange(request) => exchanges::create(admin, request).map(drop),
        Subject::Binding(binding) => exchanges::bindings::bind(admin, &change.target, binding),
        Subject::Schedule(name, spec) => spec.set(admin, topic, name).map(drop),
        Subject::Link { parent, delay_ms } => {
            let body = json!(AttachRequest { child: topic.to_owned(), delay_ms: Some(*delay_ms) });
            let route = Route { path: &["v1", "topics", parent, "children"], query: &[] };
            admin.post_of_topic::<TopicView>(parent, route, &body).map(drop)
        }
    }
}
