//! `shards list` and `shards add`. The command is hidden until topics can move between shards.

use std::time::{Duration, Instant};

use mortarmq_admin_api::{AddShardsRequest, ShardsView};

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note};

/// List or add shards (experimental)
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq shards list")]
pub(crate) enum Command {
    /// List the shards
    ///
    /// Columns: id, leader_id, replicas, open, topics, bytes, quorum_state (as in `broker status`).
    #[command(after_help = "Examples:\n  mortarmq shards list")]
    List(ListArgs),
    /// Add shards, which take new topics
    ///
    /// Each gets as many replicas as shard 0 has voters. Waits until they all vote.
    #[command(after_help = "Examples:\n  mortarmq shards add --experimental")]
    Add(AddArgs),
}

/// Arguments of `shards list`.
#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Arguments of `shards add`.
#[derive(Debug, clap::Args)]
pub(crate) struct AddArgs {
    /// Number of shards
    #[arg(long, value_name = "N", default_value_t = 1)]
    count: u8,
    /// IDs of the nodes to hold them, separated by commas [default: those with the fewest replicas]
    #[arg(long, value_name = "IDS", value_delimiter = ',')]
    nodes: Vec<u16>,
    /// Accept that the cluster then cannot take backups, and that its shards and their topics stay where they are
    #[arg(long, required = true)]
    experimental: bool,
    /// Return at once; the shards open in the background
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::List(args) => print(&Admin::new(&args.admin)?.get(ROUTE)?, args.rows),
        Command::Add(args) => add(args),
    }
}

fn add(args: &AddArgs) -> Result<(), Failure> {
    let admin = Admin::new(&args.admin)?;
    let request =
        AddShardsRequest { count: Some(args.count), nodes: args.nodes.clone(), experimental: args.experimental };
    let added: ShardsView = admin.post(ROUTE, &serde_json::json!(request), REMEDY)?;
    if args.no_wait {
        return print(&added, args.rows);
    }

    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline {
        // A failover of shard 0 only delays the shards.
        let mut all: ShardsView = admin.get(ROUTE).unwrap_or_default();
        all.shards.retain(|shard| shard.open && added.shards.iter().any(|new| new.id == shard.id));

        if all.shards.len() == added.shards.len() {
            note("new topics now start in the shard with the fewest topics");
            return print(&all, args.rows);
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    let remedy = "they open once all their replicas run; see: mortarmq members list, and /readyz of their nodes";
    Err(Failure::local("the shards were added, but are not open yet", remedy))
}

fn print(view: &ShardsView, rows: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(&["id", "leader_id", "replicas", "open", "topics", "bytes", "quorum_state"], rows);
    for shard in &view.shards {
        let replicas: Vec<String> = shard.replicas.iter().map(u16::to_string).collect();
        rows.push(vec![
            Cell::Number(shard.id.into()),
            Cell::number(shard.leader_id.map(u64::from)),
            Cell::Text(replicas.join(",")),
            Cell::Text(if shard.open { "yes" } else { "no" }.to_owned()),
            Cell::Number(shard.topics),
            Cell::number(shard.bytes),
            Cell::Number(shard.quorum_state.into()),
        ])?;
    }
    rows.finish()
}

const ROUTE: Route<'static> = Route { path: &["v1", "cluster", "shards"], query: &[] };
const REMEDY: &str = "check the nodes and their replicas: mortarmq members list, mortarmq shards list";

/// An empty shard opens within seconds, unless one of its nodes is down.
const PATIENCE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
