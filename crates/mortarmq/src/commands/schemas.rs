//! `schemas`: sets and shows the JSON Schema of a topic.

pub(crate) mod file;

use std::io::Write;
use std::path::PathBuf;

use mortarmq_admin_api::TopicView;
use mortarmq_wire::Subcode;
use serde_json::value::RawValue;

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, warn};

/// Set and show the JSON Schema of a topic
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq schemas set orders order.json\n  mortarmq schemas get orders")]
pub(crate) enum Command {
    /// Add a version of a topic's schema
    ///
    /// The broker then rejects messages that do not match, on every protocol. A new version must accept every message
    /// that the current one accepts, unless you pass --force. Prints the current version, which stays the same
    /// if only annotations such as `description` differ.
    #[command(after_help = "Examples:\n  mortarmq schemas set orders order.json\n  \
        mortarmq schemas set orders - --base-version 1 < order.json")]
    Set(SetArgs),
    /// Print a topic's schema
    ///
    /// Exits with 4 if the topic has no such version.
    #[command(after_help = "Examples:\n  mortarmq schemas get orders\n  mortarmq schemas get orders --version 1")]
    Get(GetArgs),
    /// List the versions of a topic's schema
    ///
    /// Columns: version, bytes.
    #[command(after_help = "Examples:\n  mortarmq schemas list orders")]
    List(ListArgs),
}

/// Arguments of `schemas set`.
#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    /// Topic name
    topic: String,
    /// JSON Schema file, or - for stdin
    file: PathBuf,
    /// Fail unless this is the current version; 0 means no schema
    #[arg(long, value_name = "N")]
    base_version: Option<u32>,
    /// Accept a schema that is incompatible with the current one; needs the admin grant
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Arguments of `schemas get`.
#[derive(Debug, clap::Args)]
pub(crate) struct GetArgs {
    /// Topic name
    topic: String,
    /// Version to print (default: the current one)
    #[arg(long, value_name = "N")]
    version: Option<u32>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Arguments of `schemas list`.
#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    /// Topic name
    topic: String,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// The body of a schema change.
#[derive(serde::Serialize)]
pub(crate) struct Change {
    pub(crate) schema: Box<RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) schema_base_version: Option<u32>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) schema_force: bool,
}

/// The fields of [`mortarmq_admin_api::SchemaHistory`], which does not keep the text of a schema that it reads.
#[derive(serde::Deserialize)]
struct History {
    version: u32,
    versions: Vec<Version>,
}

#[derive(serde::Deserialize)]
struct Version {
    version: u32,
    schema: Box<RawValue>,
}

impl Version {
    fn text(&self) -> String {
        crate::output::json_for_terminal(self.schema.get().to_owned())
    }
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Set(args) => set(args),
        Command::Get(args) => get(args),
        Command::List(args) => list(args),
    }
}

fn set(args: &SetArgs) -> Result<(), Failure> {
    let change =
        Change { schema: file::read(&args.file)?, schema_base_version: args.base_version, schema_force: args.force };
    let route = Route { path: &["v1", "topics", &args.topic], query: &[] };
    let topic: TopicView =
        Admin::new(&args.admin)?.patch_of_topic(&args.topic, route, &change).map_err(suggest_force)?;
    for warning in mortarmq_server::schema::warnings(change.schema.get()) {
        warn(warning);
    }

    Rows::listed(&["version"], args.rows).finish_with(vec![Cell::Number(topic.schema_version.into())])
}

fn suggest_force(failure: Failure) -> Failure {
    if failure.subcode() != Some(Subcode::SchemaIncompatible) {
        return failure;
    }
    failure.with_remedy("make it accept what the current version does, or as an admin pass --force".to_owned())
}

fn get(args: &GetArgs) -> Result<(), Failure> {
    let (topic, history) = (&args.topic, fetch(&Admin::new(&args.admin)?, &args.topic)?);
    let wanted = args.version.unwrap_or(history.version);
    match history.versions.iter().find(|entry| entry.version == wanted) {
        Some(entry) => writeln!(std::io::stdout(), "{}", entry.text()).map_err(Failure::from_stdout),
        None if history.versions.is_empty() => Err(Failure::refused(
            format!("topic \"{topic}\" has no schema"),
            format!("set one: mortarmq schemas set {topic} FILE"),
        )),
        None => Err(Failure::refused(
            format!("topic \"{topic}\" has no schema version {wanted}; the current version is {}", history.version),
            format!("list the versions: mortarmq schemas list {topic}"),
        )),
    }
}

/// The text of a topic's current schema, if it has one.
pub(crate) fn current(admin: &Admin, topic: &str) -> Result<Option<String>, Failure> {
    let History { version, versions } = fetch(admin, topic)?;
    Ok(versions.iter().find(|entry| entry.version == version).map(Version::text))
}

fn list(args: &ListArgs) -> Result<(), Failure> {
    let history = fetch(&Admin::new(&args.admin)?, &args.topic)?;
    let mut rows = Rows::listed(&["version", "bytes"], args.rows);
    for entry in &history.versions {
        rows.push(vec![Cell::Number(entry.version.into()), Cell::Number(entry.schema.get().len() as u64)])?;
    }
    rows.finish()
}

fn fetch(admin: &Admin, topic: &str) -> Result<History, Failure> {
    admin.get_of_topic(topic, Route { path: &["v1", "topics", topic, "schema"], query: &[] })
}
