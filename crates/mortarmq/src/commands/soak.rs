//! `soak`: runs all client and admin operations concurrently, with misbehaving clients, and records a history for `check`.
//!
//! The clients record their own observations. This command records the run's guarantees, faults, counters and final state, using
//! the same recorder and clock.

mod load;
mod operate;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mortarmq_client::{ClientOptions, ReconnectOptions, Recording};
use mortarmq_testbed::cluster::Node;
use mortarmq_testbed::workload::mix::Mix;
use mortarmq_testbed::workload::{Clients, History, Workload};
use mortarmq_text::units;
use mortarmq_util::Rng;

use self::load::PublishCounts;
use crate::admin::{Admin, AdminArgs};
use crate::child;
use crate::commands::balance;
use crate::errors::{Failure, chain};
use crate::output::{RowArgs, grouped, note};
use crate::session;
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

/// State shared by all parts of a soak.
#[derive(Clone)]
struct Soak {
    mix: Mix,
    admin: AdminArgs,
    history: History,
    published: Arc<PublishCounts>,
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

    let mut node = None;
    let (servers, admin) = match &args.server {
        Some(servers) => (servers.clone(), args.admin.clone()),
        None => {
            let node = node.insert(child::start_node(&folder.path().join("data"))?);
            (vec![node.client_addr.clone()], AdminArgs::at(&node.admin_addr))
        }
    };

    let file = args.history.clone().unwrap_or_else(|| folder.path().join("history.jsonl.zst"));
    let history = History::create(&file)
        .map_err(|error| Failure::local(chain(&error), "choose another file with --history FILE"))?;
    let options = history.attach(ClientOptions {
        servers,
        token: admin.token.clone().unwrap_or_default().into_bytes(),
        tls: admin.tls.options()?,
        // A client that connects while the node is down waits for the restart.
        reconnect: ReconnectOptions { give_up_after: Some(CONNECT_LIMIT), ..ReconnectOptions::default() },
        ..ClientOptions::default()
    });

    let topic = format!("soak-{seed}");
    let published = Arc::<PublishCounts>::default();
    let mix = load::mix(Workload::new(&topic, options, published.clone()), args.rate);
    let soak = Soak { mix, admin, history, published };
    soak.mix.create_groups().await?;
    soak.record_run()?;

    note(format_args!("running load on topic {topic} for {} s, recording to {}", args.seconds, file.display()));
    let result = soak.run(args, node.as_mut(), Rng::at(seed)).await;
    soak.history.close()?;
    result
}

impl Soak {
    /// Runs the load, the admin operations and the kills, and then drains the groups.
    async fn run(&self, args: &Args, mut node: Option<&mut Node>, mut rng: Rng) -> Result<(), Failure> {
        let duration = Duration::from_secs(u64::from(args.seconds));
        let mut clients = Clients::new(&self.mix.workload);
        self.mix.start(&mut clients, &mut rng);
        self.start_scrapes(&mut clients)?;
        let operator = tokio::spawn(self.clone().redrive_and_purge(duration));

        let started = Instant::now();
        let mut next_kill = started + rng.ms(600, 1_800);
        let mut kills = 0;
        while started.elapsed() < duration || !operator.is_finished() {
            clients.check_alive()?;
            if args.kill
                && Instant::now() >= next_kill
                && let Some(node) = &mut node
            {
                self.kill(node, rng.ms(1, 400)).await?;
                next_kill = Instant::now() + rng.ms(600, 1_800);
                kills += 1;
            }
            tokio::time::sleep(TICK).await;
        }

        let kills = match kills {
            0 => "no kills".to_owned(),
            1 => "1 kill".to_owned(),
            many => format!("{many} kills"),
        };
        note(format_args!("load finished with {kills}; draining the backlog"));
        self.drain(clients).await?;
        self.conclude(args.rows)
    }

    async fn kill(&self, node: &mut Node, downtime: Duration) -> Result<(), Failure> {
        let call_ns = Recording::now_ns();
        node.kill();
        tokio::time::sleep(downtime).await;

        // Do not block while the node recovers, so that a signal still stops the soak.
        node.spawn()?;
        while node.process().is_starting() {
            tokio::time::sleep(TICK).await;
        }
        node.wait_until_ready()?;

        self.history.record_fault("kill", Some(0), call_ns);
        Ok(())
    }

    /// Stops the producers, waits until the consumers have caught up, and reads what is left.
    async fn drain(&self, mut clients: Clients) -> Result<(), Failure> {
        clients.stop_producers().await?;
        for published in self.published.per_producer() {
            note(format_args!("a producer published {} messages", grouped(published)));
        }

        let started = Instant::now();
        loop {
            clients.check_alive()?;
            let soak = self.clone();
            let balance = tokio::task::spawn_blocking(move || soak.balance(&Admin::new(&soak.admin)?)).await;
            let unsettled = self.mix.unsettled(&balance.map_err(|error| failed(&error))??);
            if unsettled == 0 {
                break;
            }
            if started.elapsed() > DRAIN_LIMIT {
                let seconds = DRAIN_LIMIT.as_secs();
                return Err(failed(&format!("{unsettled} messages are still unsettled after {seconds} s")));
            }
            tokio::time::sleep(operate::SCRAPE_EVERY).await;
        }

        clients.stop_consumers().await?;
        Ok(self.mix.drain().await?)
    }

    /// Writes the `end` record and prints the balance.
    fn conclude(&self, rows: RowArgs) -> Result<(), Failure> {
        let counters = self.balance(&Admin::new(&self.admin)?)?;
        self.history.record_end(&counters.paths);
        balance::print(&counters, rows)?;

        let left: u64 = counters.paths.iter().map(|counters| counters.depth).sum();
        if left > 0 {
            note(format_args!("{left} messages are still unsettled"));
        }
        if left == 0 && balance::unbalanced(&counters) == 0 { Ok(()) } else { Err(Failure::Verdict) }
    }
}

fn failed(error: &dyn std::fmt::Display) -> Failure {
    Failure::local(format!("the soak failed: {error}"), "this is a bug in MortarMQ; please report it with the history")
}

/// Longer than a node restart.
const CONNECT_LIMIT: Duration = Duration::from_secs(60);
/// Longer than a lease, a session timeout and all backoffs combined, even on a busy machine.
const DRAIN_LIMIT: Duration = Duration::from_secs(60);
const TICK: Duration = Duration::from_millis(10);
