//! `demo`: publishes and consumes, kills a node midway, shows that nothing was lost and that the counters balance, and runs the
//! checker on the clients' history.
//!
//! Progress goes to stderr; the balance and trace rows go to stdout.

mod one;
mod orders;
mod three;

use std::time::Duration;

use tempfile::TempDir;

use crate::child::one_or_three;
use crate::errors::Failure;
use crate::output::RowArgs;
use crate::session;

/// Kill a node under load and show that no message is lost
///
/// Starts a local cluster in a temporary directory, publishes, consumes over the wire protocol and HTTP, kills the
/// leader and restarts it. Then prints the balance and runs `check` on the clients' history. Takes less than a minute,
/// and exits with 1 if a guarantee is violated.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq demo\n  mortarmq demo --nodes 1")]
pub(crate) struct Args {
    /// Number of nodes: 3 shows a failover, 1 shows crash recovery
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = one_or_three)]
    nodes: u16,
    /// Print one JSON object per row
    #[arg(long)]
    json: bool,
}

/// Runs the demo. Exits with 1 if a guarantee is violated.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let rows = RowArgs { json: args.json, header: true };
    session::block_on(session::until_stopped(async {
        let folder = tempfile::Builder::new().prefix("mortarmq-demo-").tempdir().map_err(|error| {
            Failure::local(
                format!("cannot create a temporary directory: {error}"),
                "set TMPDIR to a directory with free space",
            )
        })?;
        let limited = tokio::time::timeout(LIMIT, show(args.nodes, &folder, rows)).await;
        limited.unwrap_or_else(|_| Err(failed(&format!("timed out after {} s", LIMIT.as_secs()))))
    }))
}

async fn show(nodes: u16, folder: &TempDir, rows: RowArgs) -> Result<(), Failure> {
    if nodes == 1 { one::demo(folder, rows).await } else { three::demo(folder, rows).await }
}

fn failed(what: &str) -> Failure {
    Failure::local(format!("the demo failed: {what}"), "this is a bug in MortarMQ; please report it")
}

/// More than three times the demo's duration on a slow disk.
const LIMIT: Duration = Duration::from_secs(55);
