//! `shards list`, `shards add` and `shards move`. The command is hidden until topics can move between shards.

use std::time::{Duration, Instant};

use mortarmq_admin_api::{AddShardsRequest, MoveReplicaRequest, ShardsView};

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note};

/// List and add shards, and move their replicas (experimental)
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq shards list")]
pub(crate) enum Command {
    /// List the shards
    ///
    /// Columns: id, leader_id, replicas, joining, leaving, open, topics, bytes, quorum_state (as in `broker status`).
    #[command(after_help = "Examples:\n  mortarmq shards list")]
    List(ListArgs),
    /// Add shards, which take new topics
    ///
    /// Each gets as many replicas as shard 0 has voters. Waits until they all vote.
    #[command(after_help = "Examples:\n  mortarmq shards add --experimental")]
    Add(AddArgs),
    /// Move a shard's replica to another node
    ///
    /// The new replica copies the data and votes before the old one leaves. The old one may be down.
    #[command(after_help = "Examples:\n  mortarmq shards move 1 2 5")]
    Move(MoveArgs),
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
    /// IDs of the nodes to hold them, separated by commas [default: across zones, those with the fewest replicas]
    #[arg(long, value_name = "IDS", value_delimiter = ',')]
    nodes: Vec<u16>,
    /// Accept that the cluster then cannot take backups, remove shards or move topics between them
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

/// Arguments of `shards move`.
#[derive(Debug, clap::Args)]
pub(crate) struct MoveArgs {
    /// ID of the shard
    shard: u32,
    /// ID of the node that has the replica
    from: u16,
    /// ID of the node that is to have it
    to: u16,
    /// Return at once; the replica moves in the background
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
        Command::Move(args) => move_replica(args),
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

fn move_replica(args: &MoveArgs) -> Result<(), Failure> {
    let admin = Admin::new(&args.admin)?;
    let id = args.shard.to_string();
    let route = Route { path: &["v1", "cluster", "shards", &id, "move"], query: &[] };
    let body = serde_json::json!(MoveReplicaRequest { from: args.from, to: args.to });
    admin.post::<()>(route, &body, REMEDY)?;
    note(format_args!("the replica moves once node {} has caught up, even if this command is interrupted", args.to));

    // No overall timeout: the copy can take long.
    let mut heard = Instant::now();
    loop {
        match admin.get::<ShardsView>(ROUTE) {
            Ok(mut all) => {
                all.shards.retain(|shard| shard.id == args.shard);
                if args.no_wait || all.shards.iter().all(|shard| !shard.leaving.contains(&args.from)) {
                    return print(&all, args.rows);
                }
                heard = Instant::now();
            }
            Err(failure) if heard.elapsed() > PATIENCE => return Err(failure),
            Err(_) => {}
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn print(view: &ShardsView, rows: RowArgs) -> Result<(), Failure> {
    let ids = |nodes: &[u16]| Cell::Text(nodes.iter().map(u16::to_string).collect::<Vec<_>>().join(","));
    let mut rows = Rows::listed(
        &["id", "leader_id", "replicas", "joining", "leaving", "open", "topics", "bytes", "quorum_state"],
        rows,
    );
    for shard in &view.shards {
        rows.push(vec![
            Cell::Number(shard.id.into()),
            Cell::number(shard.leader_id.map(u64::from)),
            ids(&shard.replicas),
            ids(&shard.joining),
            ids(&shard.leaving),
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
