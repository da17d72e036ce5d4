//! `broker status` and `broker ready`: show a node's identity, cluster state and readiness.

use std::net::Ipv4Addr;

use mortarmq_admin_api::{BrokerStatus, PeerStatus, Ready};

use crate::admin::{Admin, DEFAULT_ADMIN_PORT, QueryArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, Rows, note};

/// Show a node's status or readiness
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq broker status")]
pub(crate) enum Command {
    /// Show a node's version, role and quorum state
    ///
    /// Columns: node_id, uptime_s, connections, version, role, leader_id, quorum_state (0 healthy, 1 degraded, 2
    /// read-only). The leader also prints each follower's lag on stderr.
    #[command(after_help = "Examples:\n  mortarmq broker status")]
    Status(QueryArgs),
    /// Check whether a node is ready to serve
    ///
    /// For health checks; needs no token. Prints the role, and any degraded conditions on stderr. Exits with 4 if the
    /// node is not ready, or 3 if it does not respond.
    #[command(after_help = "Examples:\n  mortarmq broker ready")]
    Ready {
        /// Check the node on this machine at its configured port, with or without TLS; ignores the admin flags
        #[arg(long)]
        local: bool,
        #[command(flatten)]
        query: QueryArgs,
    },
}

/// Fetches a node's status.
pub(crate) fn fetch(admin: &Admin) -> Result<BrokerStatus, Failure> {
    admin.get(Route { path: &["v1", "broker"], query: &[] })
}

/// Describes a peer's replication state in one line.
pub(crate) fn describe_peer(peer: &PeerStatus) -> String {
    let Some(follower) = &peer.replication else { return format!("node {}", peer.id) };
    let lag = match follower.lag_bytes {
        Some(bytes) => format!("{} entries ({} KiB) behind", follower.lag_entries, bytes.div_ceil(1024)),
        None => "behind the leader's in-memory log".to_owned(),
    };
    let heard =
        follower.silent_ms.map_or_else(|| "no contact yet".to_owned(), |ms| format!("last contact {ms} ms ago"));
    format!("node {} (follower): {}, {lag}, {heard}", peer.id, follower.state)
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Status(args) => status(args),
        Command::Ready { local: true, query } => ready(&local(), query),
        Command::Ready { local: false, query } => ready(&Admin::new(&query.admin)?, query),
    }
}

/// Finds the admin API as `serve` would. The node's flags are unknown here, so a probe finds out whether it uses TLS.
fn local() -> Admin {
    let file = std::env::var("MORTARMQ_CONFIG").ok().and_then(|file| mortarmq_text::path::expand(&file).ok());
    let loaded = super::serve::try_load(file.as_deref(), vec![("allow_anonymous".to_owned(), "true".to_owned())]);
    let mut address =
        loaded.map_or((Ipv4Addr::LOCALHOST, DEFAULT_ADMIN_PORT).into(), |(config, _)| config.listen_admin);
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let plain = Admin::of_health(format!("http://{address}"));
    if plain.requires_tls(READY) { Admin::of_health(format!("https://{address}")) } else { plain }
}

fn ready(admin: &Admin, args: &QueryArgs) -> Result<(), Failure> {
    let ready: Ready = admin.get(READY)?;
    Rows::listed(&["role"], args.rows).finish_with(vec![Cell::Text(ready.role.to_string())])?;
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

const READY: Route<'_> = Route { path: &["readyz"], query: &[] };
const COLUMNS: &[&str] = &["node_id", "uptime_s", "connections", "version", "role", "leader_id", "quorum_state"];
