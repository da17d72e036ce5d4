//! `leader get` and `leader transfer`: show the leader, its epoch and the quorum state, or transfer leadership to another node.

use mortarmq_admin_api::{LeaderView, TransferRequest};

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note};

/// Ask who leads, or let another node lead
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show the leading node, its epoch and the state of the quorum; any node of a cluster can be asked
    Get(GetArgs),
    /// Let another node lead, and wait until it does; any node of a cluster can be asked
    Transfer(TransferArgs),
}

/// Arguments of `leader get`.
#[derive(Debug, clap::Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Arguments of `leader transfer`.
#[derive(Debug, clap::Args)]
pub(crate) struct TransferArgs {
    /// The node that is to lead
    #[arg(value_name = "ID")]
    to: u16,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Where a node tells.
pub(crate) const ROUTE: Route<'static> = Route { path: &["v1", "cluster", "leader"], query: &[] };

fn print(leader: LeaderView, rows: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(&["leader_id", "leader_epoch", "quorum_state"], rows);
    rows.push(vec![
        Cell::number(leader.leader_id.map(u64::from)),
        Cell::Number(leader.leader_epoch),
        Cell::Number(u64::from(leader.quorum_state)),
    ])?;
    rows.finish()
}

/// Carries out the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Get(args) => print(Admin::new(&args.admin)?.get(ROUTE)?, args.rows),
        Command::Transfer(args) => transfer(args),
    }
}

fn transfer(args: &TransferArgs) -> Result<(), Failure> {
    let route = Route { path: &["v1", "cluster", "leader", "transfer"], query: &[] };
    let body = serde_json::json!(TransferRequest { to: args.to });
    let leader: LeaderView = Admin::new(&args.admin)?.post(route, &body, REMEDY)?;
    print(leader, args.rows)?;
    note(format_args!("node {} leads", args.to));
    Ok(())
}

const REMEDY: &str = "see who leads and how the others follow: mortarmq leader get, mortarmq broker status";
