//! `broker status` and `broker ready`: show a node's identity, its state in the cluster, and whether it is ready to serve.

use mortarmq_admin_api::{BrokerStatus, PeerStatus, Ready};

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note};

/// Ask a node about itself
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show node, uptime, connections, version, role and quorum; and on stderr how the other nodes stand
    Status(QueryArgs),
    /// Show in which role the node serves, and on stderr what is worse than it should be; asks for no token. Exit code 4 when it
    /// does not serve, with the reason
    Ready(QueryArgs),
}

/// Arguments of both.
#[derive(Debug, clap::Args)]
pub(crate) struct QueryArgs {
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Asks a node.
pub(crate) fn fetch(admin: &Admin) -> Result<BrokerStatus, Failure> {
    admin.get(Route { path: &["v1", "broker"], query: &[] })
}

/// How it stands, in words.
pub(crate) fn describe_peer(peer: &PeerStatus) -> String {
    let Some(follower) = &peer.replication else { return format!("node {}", peer.id) };
    let lag = match follower.lag_bytes {
        Some(bytes) => format!("{} entries ({} KiB) behind", follower.lag_entries, bytes.div_ceil(1024)),
        None => "behind by more than is in memory".to_owned(),
    };
    let heard = follower.silent_ms.map_or_else(|| "never heard".to_owned(), |ms| format!("heard {ms} ms ago"));
    format!("node {} follows: {}, {lag}, {heard}", peer.id, follower.state)
}

/// Carries out the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Status(args) => status(args),
        Command::Ready(args) => ready(args),
    }
}

fn ready(args: &QueryArgs) -> Result<(), Failure> {
    let ready: Ready = Admin::new(&args.admin)?.get(Route { path: &["readyz"], query: &[] })?;
    let mut rows = Rows::listed(&["role"], args.rows);
    rows.push(vec![Cell::Text(ready.role.to_string())])?;
    rows.finish()?;
    ready.degraded.iter().for_each(note);
    Ok(())
}

fn status(args: &QueryArgs) -> Result<(), Failure> {
    let broker = fetch(&Admin::new(&args.admin)?)?;
    let mut rows = Rows::listed(COLUMNS, args.rows);
    rows.push(vec![
        Cell::Number(u64::from(broker.node_id)),
        Cell::Number(broker.uptime_s),
        Cell::Number(broker.connections),
        Cell::Text(broker.version),
        Cell::Text(broker.role.to_string()),
        Cell::number(broker.leader_id.map(u64::from)),
        Cell::Number(u64::from(broker.quorum_state)),
    ])?;
    rows.finish()?;
    for peer in broker.peers.iter().filter(|peer| peer.replication.is_some()) {
        note(describe_peer(peer));
    }
    Ok(())
}

const COLUMNS: &[&str] = &["node_id", "uptime_s", "connections", "version", "role", "leader_id", "quorum_state"];
