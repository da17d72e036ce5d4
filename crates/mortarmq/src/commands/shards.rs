//! `shards`: lists, adds and recovers shards, and moves their replicas. `moves` and `plans` have the commands that move topics.

pub(super) mod moves;
mod plans;

use std::time::{Duration, Instant};

use mortarmq_admin_api::{AddShardsRequest, ErrorBody, MoveReplicaRequest, RecoverShardRequest, ShardsView};

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note};

/// Spread topics over more nodes
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq shards list")]
pub(crate) enum Command {
    /// List the shards
    ///
    /// Columns: id, leader_id, replicas, joining, leaving, open, topics, bytes, quorum_state (0 healthy, 1 if a replica lags or is missing,
    /// 2 read-only), down (replicas that do not work), missing_replicas (unknown without a leader). Running moves and an unfinished plan
    /// are noted on stderr.
    #[command(after_help = "Examples:\n  mortarmq shards list")]
    List(ListArgs),
    /// Add shards, which take new topics
    ///
    /// Each gets as many replicas as shard 0 has voters. Waits until they all vote. Read the limits in
    /// docs/operating/scaling.md first.
    #[command(after_help = "Examples:\n  mortarmq shards add\n  mortarmq shards add --nodes 3,4,5")]
    Add(AddArgs),
    /// Move a shard's replica to another node
    ///
    /// The new replica copies the data and votes before the old one leaves. The old one may be down. For shard 0, use
    /// `members replace`.
    #[command(after_help = "Examples:\n  mortarmq shards move 1 2 5")]
    Move(MoveArgs),
    /// Even out the replicas over the nodes, and the topics over the shards
    ///
    /// Prints a plan, and waits until it has run. Columns: kind (`replica` or `family`), name (the replica's shard or the
    /// family's oldest topic), from, to (nodes or shards), bytes.
    #[command(after_help = "Examples:\n  mortarmq shards rebalance --dry-run\n  mortarmq shards rebalance")]
    Rebalance(plans::RebalanceArgs),
    /// Move all topics out of a shard, and remove it
    ///
    /// Prints a plan as `shards rebalance` does, and waits until it has run. Shard 0 cannot be removed.
    #[command(after_help = "Examples:\n  mortarmq shards remove 1")]
    Remove(plans::RemoveArgs),
    /// Abandon the replicas of a shard that has lost its majority for good
    ///
    /// The shard then waits for `mortarmq restore --shard` on the chosen node, while the others keep working. Confirmed messages
    /// can be lost, so read runbook RB-8 first.
    #[command(after_help = "Examples:\n  mortarmq shards recover 1 4 --force")]
    Recover(RecoverArgs),
    /// Abort the move of a topic, or stop a rebalance or removal
    #[command(after_help = "Examples:\n  mortarmq shards cancel 7\n  mortarmq shards cancel --plan")]
    Cancel(moves::CancelArgs),
}

/// Arguments of `shards list`.
#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    /// List the running and recent moves instead: id, topics, from, to, phase, copied_bytes, total_bytes, reason
    #[arg(long)]
    moves: bool,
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

/// Arguments of `shards recover`.
#[derive(Debug, clap::Args)]
pub(crate) struct RecoverArgs {
    /// ID of the shard
    shard: u32,
    /// ID of the node on which it is to be restored
    node: u16,
    /// Confirm that the shard's lost nodes will not return with their data
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::List(args) => list(args),
        Command::Add(args) => add(args),
        Command::Move(args) => move_replica(args),
        Command::Rebalance(args) => plans::rebalance(args),
        Command::Remove(args) => plans::remove(args),
        Command::Recover(args) => recover(args),
        Command::Cancel(args) => moves::cancel(args),
    }
}

fn list(args: &ListArgs) -> Result<(), Failure> {
    let view: ShardsView = Admin::new(&args.admin)?.get(ROUTE)?;
    if args.moves {
        return moves::print(&view.moves, args.rows);
    }
    print(&view, args.rows)?;

    for shard in view.shards.iter().filter(|shard| shard.awaits_restore) {
        shard.replicas.iter().for_each(|node| note_restore(shard.id, *node));
    }
    for running in view.moves.iter().filter(|found| found.is_running()) {
        note(format_args!("{}, {} of {} bytes", moves::describe(running), running.copied_bytes, running.total_bytes));
    }
    if let Some(plan) = view.plan.filter(|plan| plan.running || plan.failure.is_some()) {
        note(plans::describe(&plan));
    }
    Ok(())
}

fn add(args: &AddArgs) -> Result<(), Failure> {
    let admin = Admin::new(&args.admin)?;
    let request = AddShardsRequest { count: Some(args.count), nodes: args.nodes.clone() };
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
            note(
                "new topics now start in the shard with the fewest topics; to move existing ones, run: mortarmq shards rebalance",
            );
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

    let moved = follow(&admin, |mut all| {
        all.shards.retain(|shard| shard.id == args.shard);
        (args.no_wait || all.shards.iter().all(|shard| !shard.leaving.contains(&args.from))).then_some(all)
    })?;
    print(&moved, args.rows)
}

fn recover(args: &RecoverArgs) -> Result<(), Failure> {
    if !args.force {
        let what = "a recovery loses the confirmed messages that only the shard's lost nodes have";
        return Err(Failure::arguments(
            what,
            "start those nodes if you can; otherwise read runbook RB-8, and pass --force",
        ));
    }

    let id = args.shard.to_string();
    let route = Route { path: &["v1", "cluster", "shards", &id, "recover"], query: &[] };
    Admin::new(&args.admin)?.post::<()>(route, &serde_json::json!(RecoverShardRequest { node: args.node }), REMEDY)?;

    note_restore(args.shard, args.node);
    Ok(())
}

fn note_restore(shard: u32, node: u16) {
    note(format_args!(
        "shard {shard} waits for its data: stop node {node}, run this there, and start it again:\n\
         \x20 mortarmq restore SOURCE --shard {shard} --data-dir DATA_DIR"
    ));
}

/// Polls the list of shards until `inspect` has a result. There is no overall timeout, because a copy can take long.
fn follow<T>(admin: &Admin, mut inspect: impl FnMut(ShardsView) -> Option<T>) -> Result<T, Failure> {
    let mut heard = Instant::now();
    while heard.elapsed() < PATIENCE {
        match admin.get_current(ROUTE).map(&mut inspect) {
            Some(Some(result)) => return Ok(result),
            Some(None) => heard = Instant::now(),
            None => admin.choose_again(),
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    let what = "no leader has reported on the change for a while; it continues in the background";
    Err(Failure::unreachable(what, "see its progress at any node: mortarmq shards list"))
}

/// The remedy for a change that the leader has objected to.
fn objected(error: &ErrorBody) -> Option<&'static str> {
    (!error.reasons.is_empty()).then_some("see: mortarmq shards list, mortarmq shards list --moves")
}

fn print(view: &ShardsView, rows: RowArgs) -> Result<(), Failure> {
    let ids = |nodes: &[u16]| Cell::Text(nodes.iter().map(u16::to_string).collect::<Vec<_>>().join(","));
    let mut rows = Rows::listed(
        &[
            "id",
            "leader_id",
            "replicas",
            "joining",
            "leaving",
            "open",
            "topics",
            "bytes",
            "quorum_state",
            "down",
            "missing_replicas",
        ],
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
            ids(&shard.down),
            Cell::number(shard.leader_id.map(|_| u64::from(shard.missing_replicas))),
        ])?;
    }
    rows.finish()
}

const ROUTE: Route<'static> = Route { path: &["v1", "cluster", "shards"], query: &[] };
const REMEDY: &str = "check the nodes and their replicas: mortarmq members list, mortarmq shards list";

/// An empty shard opens within seconds, unless one of its nodes is down.
const PATIENCE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
