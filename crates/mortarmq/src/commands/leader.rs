//! `leader get` and `leader transfer`: show the leader, or transfer leadership to another node.

use mortarmq_admin_api::{LeaderView, TransferRequest};

use crate::admin::{Admin, AdminArgs, QueryArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note};

/// Show the leader or transfer leadership
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq leader get")]
pub(crate) enum Command {
    /// Show the current leader
    ///
    /// Works on any node. Columns: leader_id, leader_epoch, quorum_state (as in `broker status`).
    /// With several shards, this describes shard 0; see `shards list`.
    #[command(after_help = "Examples:\n  mortarmq leader get")]
    Get(QueryArgs),
    /// Transfer leadership to another node
    ///
    /// Works on any node. Waits until the target is the leader; exits with 4 if it cannot take over.
    #[command(after_help = "Examples:\n  mortarmq leader transfer 2")]
    Transfer(TransferArgs),
}

/// Arguments of `leader transfer`.
#[derive(Debug, clap::Args)]
pub(crate) struct TransferArgs {
    /// ID of the target node
    #[arg(value_name = "ID")]
    to: u16,
    /// ID of the shard [default: 0]
    #[arg(long, value_name = "ID")]
    shard: Option<u32>,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// The route that reports the leader.
const ROUTE: Route<'static> = Route { path: &["v1", "cluster", "leader"], query: &[] };

fn print(leader: LeaderView, rows: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(&["leader_id", "leader_epoch", "quorum_state"], rows);
    rows.push(vec![
        Cell::number(leader.leader_id.map(u64::from)),
        Cell::Number(leader.leader_epoch),
        Cell::Number(u64::from(leader.quorum_state)),
    ])?;
    rows.finish()
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Get(args) => print(Admin::new(&args.admin)?.get(ROUTE)?, args.rows),
        Command::Transfer(args) => transfer(args),
    }
}

fn transfer(args: &TransferArgs) -> Result<(), Failure> {
    let route = Route { path: &["v1", "cluster", "leader", "transfer"], query: &[] };
    let body = serde_json::json!(TransferRequest { to: args.to, shard: args.shard });
    let leader: LeaderView = Admin::new(&args.admin)?.post(route, &body, REMEDY)?;
    print(leader, args.rows)?;
    note(format_args!("node {} is the leader", args.to));
    Ok(())
}

const REMEDY: &str = "check the leader and the follower lag: mortarmq leader get, mortarmq broker status";
