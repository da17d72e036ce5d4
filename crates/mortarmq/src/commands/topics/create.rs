//! `topics create NAME [--parent PARENT]`.

use clap::builder::NonEmptyStringValueParser;
use mortarmq_admin_api::TopicView;
use mortarmq_client::{Client, ErrorCode, TopicOptions};
use mortarmq_server::{Preset, Setting as Key};
use serde_json::Value;

use crate::admin::{Admin, BothArgs, Method, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows};
use crate::session;
use crate::settings::{self, Setting};

/// Create a topic
///
/// Columns: result, topic_id. The result is `created`, `existed` if the topic already has the given settings, or
/// `mismatch` (exit code 4). With `--parent`, the command uses the admin API, which also creates the group `default`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq topics create orders --partitions 8\n  \
    mortarmq topics create audit --parent orders")]
pub(crate) struct Args {
    /// Topic name
    name: String,
    /// Number of partitions; defaults to the parent's, or to the cluster's setting
    #[arg(long, short, value_name = "N", default_value_t = 0, hide_default_value = true)]
    partitions: u16,
    /// Values of unset settings: `standard` (the default) has key order, and retries for about a day; `jobs` is the same without
    /// order; `simple` has no order, backoff or attempt limit; `amqp` is like a queue of RabbitMQ
    #[arg(long, value_name = "NAME", value_parser = preset)]
    preset: Option<Setting>,
    /// Deliver by priority, from this one (at most 255) down to 0; each priority is one partition
    #[arg(long, value_name = "N", value_parser = max_priority)]
    max_priority: Option<Setting>,
    /// Topic setting, or a default for its groups; repeatable
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = settings::parse)]
    settings: Vec<Setting>,
    /// Attach the new topic as a child of this one
    #[arg(long, value_name = "TOPIC", value_parser = NonEmptyStringValueParser::new())]
    parent: Option<String>,
    /// Copy each message this long after the parent stored it, such as 1h
    #[arg(long, visible_alias = "delay", value_name = "MS", requires = "parent", value_parser = mortarmq_text::units::milliseconds)]
    delay_ms: Option<u64>,
    /// Leave the group `default` to its first consumer, as is always the case without --parent
    #[arg(long)]
    no_default_group: bool,
    #[command(flatten)]
    broker: BothArgs,
    #[command(flatten)]
    rows: RowArgs,
}

impl Args {
    /// The given settings, including those with a flag of their own.
    fn all_settings(&self) -> Vec<Setting> {
        self.settings.iter().chain(&self.preset).chain(&self.max_priority).cloned().collect()
    }
}

fn preset(name: &str) -> Result<Setting, String> {
    settings::parse(&format!("preset={name}"))
}

fn max_priority(number: &str) -> Result<Setting, String> {
    settings::parse(&format!("max_priority={number}"))
}

/// Prints the result and the topic's ID.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    settings::warn_of_conflicts(&args.settings, &serde_json::Map::new());
    if let Some(parent) = &args.parent {
        return create_child(args, parent);
    }
    session::block_on_question(async {
        let client = args.broker.server.connect().await?;
        let options =
            TopicOptions { partitions: args.partitions, options_json: settings::to_json(&args.all_settings())? };
        let declared = client.declare_topic(&args.name, options).await;
        let (word, id, failure) = match declared {
            Ok(topic) if topic.existed => ("existed", Some(topic.incarnation.to_hex()), None),
            Ok(topic) => ("created", Some(topic.incarnation.to_hex()), None),
            Err(error) if error.code() == Some(ErrorCode::TopicExistsMismatch) => {
                ("mismatch", id_of(&client, &args.name).await, Some(session::failure(&error)))
            }
            Err(error) => return Err(session::failure(&error)),
        };
        print(word, id.as_deref(), args.rows)?;
        if word == "created" {
            note_standard_attempts(&settings::to_object(&args.all_settings())?);
        }
        failure.map_or(Ok(()), Err)
    })
}

/// Says how long the attempts in a new `standard` topic last. The wire protocol reports neither its settings nor the cluster's defaults.
fn note_standard_attempts(given: &Value) {
    if !(given["preset"].is_null() || given["preset"] == "standard") {
        return;
    }

    let mut expected = serde_json::Map::new();
    let mut condition = "";
    for setting in [Key::MaxAttempts, Key::RetryBackoffBaseMs, Key::RetryBackoffMaxMs] {
        let value = given[setting.key()].as_u64();
        if value.is_none() {
            condition = ", unless the cluster's defaults differ";
        }
        expected.insert(setting.key().to_owned(), value.unwrap_or(Preset::Jobs.value_of(setting)).into());
    }
    settings::note_attempts(&expected, condition);
}

/// Creates and attaches a topic in one change, which the wire protocol cannot do.
fn create_child(args: &Args, parent: &str) -> Result<(), Failure> {
    let admin = Admin::new(&args.broker.admin())?;
    let mut body = settings::to_object(&args.all_settings())?;
    body["name"] = args.name.as_str().into();
    body["parent"] = parent.into();
    body["fanout_delay_ms"] = args.delay_ms.into();
    if body.get("preset").is_none() {
        body["preset"] = "standard".into();
    }
    if args.no_default_group {
        body["default_group"] = false.into();
    }
    if args.partitions > 0 {
        if body.get("partitions").is_some_and(|count| *count != args.partitions) {
            return Err(Failure::arguments("partitions is given twice, with different values", "give it once"));
        }
        body["partitions"] = args.partitions.into();
    }
    let route = Route { path: &["v1", "topics"], query: &[] };
    let conflict = match admin.send::<TopicView>(route, Method::Post(&body.to_string())) {
        Ok(topic) => {
            print("created", Some(&topic.summary.id), args.rows)?;
            settings::note_attempts(&topic.settings, "");
            return Ok(());
        }
        Err(failure) if failure.code() == Some(ErrorCode::TopicExistsMismatch) => failure,
        Err(failure) => return Err(failure),
    };
    let found = admin.get::<TopicView>(Route { path: &["v1", "topics", &args.name], query: &[] }).ok();
    let is_same = found.as_ref().is_some_and(|TopicView { summary, settings, preset, .. }| {
        let mut settings = settings.clone();
        settings.insert("preset".to_owned(), preset.clone().into());
        settings.entry("max_priority").or_insert(0.into());
        summary.parent.as_deref() == Some(parent)
            && summary.fanout_delay_ms.unwrap_or(0) == args.delay_ms.unwrap_or(0)
            && [0, summary.partitions].contains(&args.partitions)
            && settings::are_in(&args.all_settings(), &settings)
    });
    print(if is_same { "existed" } else { "mismatch" }, found.map(|topic| topic.summary.id).as_deref(), args.rows)?;
    if is_same { Ok(()) } else { Err(conflict) }
}

fn print(result: &str, id: Option<&str>, args: RowArgs) -> Result<(), Failure> {
    Rows::listed(&["result", "topic_id"], args).finish_with(vec![Cell::text(Some(result)), Cell::text(id)])
}

/// The ID of the conflicting topic. Like the server, compares names case-insensitively.
async fn id_of(client: &Client, name: &str) -> Option<String> {
    let metadata = client.metadata(&[]).await.ok()?;
    let topic = metadata
        .topics
        .into_iter()
        .find(|topic| mortarmq_server::name_key(&topic.name) == mortarmq_server::name_key(name))?;
    Some(topic.incarnation.to_hex())
}
