//! `soak`: runs all client and admin operations concurrently, with misbehaving clients, and records a history for `check`.
//!
//! The clients record their own observations. This command records the run's guarantees, faults, counters and final state, using
//! the same recorder and clock.

mod consume;
mod drain;
mod faults;
mod ground;
mod operate;
mod produce;

use std::path::PathBuf;
use std::time::Duration;

use mortarmq_testbed::cluster::Node;
use mortarmq_text::units;
use mortarmq_util::Rng;
use tokio::task::JoinSet;

use self::faults::Mortal;
use self::ground::{Ground, Phase};
use crate::admin::AdminArgs;
use crate::child;
use crate::errors::Failure;
use crate::output::{RowArgs, grouped, note};
use crate::session::{self, ServerArgs};
use crate::values::within;

/// Run a mixed workload with crashing consumers and record its history
///
/// Exercises nacks, releases, lease extensions and expiry, late acks, dead letters, redrives and a purge in two
/// consumer groups. Then drains the groups and prints their balance. Exits with 1 if the counters do not balance or
/// messages remain. Without --server, starts a local node in a temporary directory.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq soak --seconds 60\n  mortarmq soak --kill --history history.jsonl.zst")]
pub(crate) struct Args {
    /// Keep the history in this file, for `mortarmq check`; a .zst or .gz extension selects compression
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Repeatedly kill the local node with SIGKILL and restart it
    #[arg(long, conflicts_with = "server")]
    kill: bool,
    /// Duration of the load in seconds, excluding the final drain
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = within::<u32>(units::seconds, 1..=604_800))]
    seconds: u32,
    /// Total publish rate in messages per second
    #[arg(long, value_name = "N", default_value_t = 600, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Seed for the workload's choices, but not its timing (default: random)
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Use this running broker, with its admin API at --admin; the topic soak-SEED is left on it
    #[arg(long, short, value_name = "HOST:PORT", value_delimiter = ',', value_parser = session::address)]
    server: Option<Vec<String>>,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Runs the soak. Exits with 1 if the counters do not balance or messages remain.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    session::block_on(session::until_stopped(soak(args)))
}

async fn soak(args: &Args) -> Result<(), Failure> {
    let folder = tempfile::Builder::new().prefix("mortarmq-soak-").tempdir().map_err(|error| {
        Failure::local(
            format!("cannot create a temporary directory: {error}"),
            "set TMPDIR to a directory with free space",
        )
    })?;
    let seed = args.seed.unwrap_or_else(|| u64::from(getrandom::u32().unwrap_or_default()));
    note(format_args!("seed {seed}"));
    let (node, server, admin) = match &args.server {
        Some(server) => {
            let AdminArgs { token, tls, context, .. } = args.admin.clone();
            (None, ServerArgs { server: server.clone(), token, tls, context }, args.admin.clone())
        }
        None => {
            let node = child::start_node(&folder.path().join("data"))?;
            let at = (ServerArgs::at(&node.client_addr), AdminArgs::at(&node.admin_addr));
            (Some(node), at.0, at.1)
        }
    };
    let history = args.history.clone().unwrap_or_else(|| folder.path().join("history.jsonl.zst"));
    let ground = Ground::prepare(server, admin, &history, seed).await?;
    note(format_args!(
        "running load on topic {} for {} s, recording to {}",
        ground.topic,
        args.seconds,
        history.display()
    ));
    let limit = Duration::from_secs(u64::from(args.seconds));
    let killed = load(args, &ground, node, seed, limit).await;
    let result = match killed {
        // Keep the node running until the groups are drained.
        Ok(_node) => drain::run(&ground, args.rows).await,
        Err(failure) => Err(failure),
    };
    ground.recorder.clone().finish().map_err(|error| {
        Failure::local(crate::errors::chain(&error), "check the free disk space; the history is incomplete")
    })?;
    result
}

/// Runs the load for `limit`, then waits until the consumers have caught up. Returns the node, still running.
async fn load(
    args: &Args,
    ground: &Ground,
    node: Option<Node>,
    seed: u64,
    limit: Duration,
) -> Result<Option<Node>, Failure> {
    let mut chances = (0..).map(|number| Rng::at(seed.wrapping_add(number)));
    let mut rng = || chances.next().expect("the range is unbounded");
    let mut workers = JoinSet::new();
    for style in consume::STYLES {
        workers.spawn(consume::run(ground.clone(), *style, rng()));
    }
    let mut producers = JoinSet::new();
    for number in 0..produce::PRODUCERS {
        producers.spawn(produce::run(ground.clone(), number, args.rate, rng()));
    }
    let scrapes = tokio::task::spawn_blocking({
        let ground = ground.clone();
        move || operate::scrape(&ground)
    });
    let mortals = Mortal::start_all(ground, rng());
    let operator = operate::run(ground.clone(), limit);
    let killer = faults::Killer::start(args.kill, node, ground, rng());

    let ends_early = async {
        while let Some(ended) = workers.join_next().await {
            ended.map_err(|error| failed(&error))??;
        }
        Ok::<(), Failure>(())
    };
    tokio::select! {
        // A worker that exits before it is stopped has failed.
        ended = ends_early => ended?,
        () = async { tokio::join!(tokio::time::sleep(limit), operator); } => {}
    }
    let node = killer.stop().await?;
    note(format_args!("load finished with {}; draining the backlog", faults::told(node.kills)));
    ground.set_phase(Phase::Calm);
    while let Some(ended) = producers.join_next().await {
        let published = ended.map_err(|error| failed(&error))??;
        note(format_args!("a producer published {} messages", grouped(published)));
    }
    mortals.stop()?;
    drain::wait_until_empty(ground, &mut workers).await?;
    ground.set_phase(Phase::End);
    while let Some(ended) = workers.join_next().await {
        ended.map_err(|error| failed(&error))??;
    }
    scrapes.await.map_err(|error| failed(&error))?;
    Ok(node.node)
}

fn failed(error: &dyn std::fmt::Display) -> Failure {
    Failure::local(format!("the soak failed: {error}"), "this is a bug in MortarMQ; please report it with the history")
}
