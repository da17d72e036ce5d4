//! `bench`: measures a broker's throughput, latency and cost against baselines from the same run: the disk alone, a server that
//! only responds, and a server that only writes, syncs and responds.
//!
//! `phase.rs` defines the phases, `measure.rs` runs one phase once, and `report.rs` turns the samples into rows.

mod consume;
mod fanout;
mod groups;
mod http;
mod measure;
mod payload;
mod phase;
mod publish;
mod report;
mod target;

use std::io::IsTerminal;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use self::measure::Extent;
use self::phase::{Kind, Load, Phase, Profile};
use self::report::{CLUSTER_COLUMNS, COLUMNS, FANOUT_COLUMNS, HTTP_COLUMNS, RATIO_COLUMNS, Results, SHORT_COLUMNS};
use self::target::{Side, Target};
use mortarmq_text::units;

use crate::bench::{DiskBaseline, measure_disk};
use crate::child::one_or_three;
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, grouped, note, warn};
use crate::session::{self, ServerArgs};
use crate::tls::TlsArgs;
use crate::values::within;

/// Measure throughput, latency and CPU cost
///
/// Without --server, starts a local broker in a temporary directory under TMPDIR and compares it with three baselines:
/// the disk alone, an `echo` server that responds immediately, and a `commit` server that writes and syncs first. A
/// three-node cluster is compared with a three-node `commit` server and with a single node. Contexts are ignored.
///
/// Prints one row per phase. The default profile has the phases single, publish, batch, consume, at-once and idle. A
/// pipe or --json gets every column; a terminal or --markdown gets a summary. See docs/internals/benchmarking.md.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq bench\n  mortarmq bench --profile reference --markdown\n  \
        mortarmq bench --profile http\n  mortarmq bench --profile fanout\n  \
        mortarmq bench --profile sqs --other-sqs 127.0.0.1:9324\n  \
        mortarmq bench --server 127.0.0.1:7188 --phase publish batch --seconds 10")]
pub(crate) struct Args {
    /// Measure this running broker, without baselines or the idle phase
    #[arg(long, short, value_name = "HOST:PORT", value_delimiter = ',', value_parser = session::address)]
    server: Option<Vec<String>>,
    /// Access token, if the broker requires one
    #[arg(long, env = "MORTARMQ_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    token: Option<String>,
    #[command(flatten)]
    tls: TlsArgs,
    /// Set of phases to run; all but `quick` use fixed loads, except for --size and --keys
    #[arg(long, value_enum, default_value = "quick")]
    profile: Profile,
    /// Number of local nodes, 1 or 3 (default: 1, or 3 with --profile cluster)
    #[arg(long, value_name = "N", value_parser = one_or_three, conflicts_with = "server")]
    nodes: Option<u16>,
    /// With --profile sqs, also measure the SQS server at this loopback address, such as ElasticMQ
    #[arg(long, value_name = "IP:PORT", value_parser = loopback_address)]
    other_sqs: Option<SocketAddr>,
    /// Run only these phases of the profile
    #[arg(long, value_name = "NAME", num_args = 1..)]
    phase: Vec<String>,
    /// Number of publishing connections
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1024))]
    producers: u16,
    /// Number of producer streams per connection
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1024))]
    lines: u16,
    /// Maximum messages in flight per producer stream
    #[arg(long, value_name = "N", default_value_t = 512, value_parser = clap::value_parser!(u16).range(1..=1024))]
    outstanding: u16,
    /// Offer this many messages per second in the publish phase, instead of as many as possible
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    rate: Option<u32>,
    /// Size of each message value in bytes; the first 8 hold a timestamp
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = within::<u32>(units::bytes, 8..=1_048_576))]
    size: u32,
    /// Number of distinct keys; 0 publishes without keys
    #[arg(long, value_name = "N", default_value_t = 0)]
    keys: u32,
    /// Messages per request in the batch phase
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(2..=1024))]
    batch: u16,
    /// Number of consuming connections
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1024))]
    consumers: u16,
    /// Maximum unsettled messages per consumer
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u16).range(1..=65_534))]
    credit: u16,
    /// Messages to publish ahead of the consume phase (default: 200,000 times --seconds, or 40,000 times for SQS)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    backlog: Option<u64>,
    /// Duration of each phase in seconds, per server (default: 2 for the quick profile, otherwise 5)
    #[arg(long, value_name = "N", value_parser = within::<u32>(units::seconds, 1..=3600))]
    seconds: Option<u32>,
    /// Number of runs to take the median of (default: 1 for the quick profile, otherwise 3)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100))]
    runs: Option<u32>,
    /// Skip the baselines and the comparison of three nodes with one
    #[arg(long)]
    no_floors: bool,
    /// Print a Markdown table
    #[arg(long, conflicts_with_all = ["json", "header"])]
    markdown: bool,
    #[command(flatten)]
    rows: RowArgs,
}

/// Runs the phases and prints one row for each.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let bench = Bench::new(args)?;
    if std::io::stderr().is_terminal() {
        let (phases, seconds) = (bench.phases.len(), bench.extent.length.as_secs());
        note(format_args!(
            "phases: {phases}, {seconds} s per server; runs: {}; results appear during the last run",
            bench.runs
        ));
    }
    session::block_on(session::until_stopped(bench.run(args)))
}

/// The phases to run, their duration and the number of runs.
struct Bench {
    phases: Vec<Phase>,
    extent: Extent,
    runs: u32,
}

impl Bench {
    fn new(args: &Args) -> Result<Self, Failure> {
        if args.other_sqs.is_some() && args.profile != Profile::Sqs {
            return Err(Failure::arguments("only the sqs profile uses --other-sqs", "add --profile sqs"));
        }
        if args.rate.is_some() && (args.profile != Profile::Quick || args.phase != ["publish"]) {
            return Err(Failure::arguments(
                "only the publish phase of the quick profile uses --rate",
                "add --phase publish",
            ));
        }
        let (phases, seconds, runs) = match args.profile {
            Profile::Quick => (phase::quick(args.load()), 2, 1),
            Profile::Reference => (phase::reference(args.size, args.keys), 5, 3),
            Profile::Cluster => (phase::cluster(args.size, args.keys), 5, 3),
            Profile::Http | Profile::Sqs if args.server.is_some() || args.keys > 0 => {
                let what = "the http and sqs profiles measure only a local broker, with messages that have no keys";
                return Err(Failure::arguments(what, "omit --server and --keys"));
            }
            Profile::Http => (phase::http(args.size), 5, 3),
            Profile::Sqs => (phase::sqs(args.size, args.other_sqs), 5, 3),
            Profile::Fanout if args.server.is_some() => {
                return Err(Failure::arguments("the fanout profile measures only a local broker", "omit --server"));
            }
            Profile::Fanout => (phase::fanout(args.size, args.keys), 5, 3),
            Profile::Groups if args.keys > 0 => {
                return Err(Failure::arguments(
                    "the groups profile measures messages that have no keys",
                    "omit --keys",
                ));
            }
            Profile::Groups => (groups::phases(args.size), 5, 3),
        };
        let named = phase::select(phases, &args.phase);
        let mut phases = named.map_err(|text| Failure::arguments(text, "choose from these phases, or omit --phase"))?;
        if args.server.is_some() {
            // The CPU and memory use of an external broker cannot be measured.
            phases.retain(|phase| phase.kind != Kind::Idle);
        }
        let seconds = u64::from(args.seconds.unwrap_or(seconds));
        let backlog_per_s = if args.profile == Profile::Sqs { SQS_BACKLOG_PER_S } else { BACKLOG_PER_S };
        let backlog = args.backlog.unwrap_or(backlog_per_s * seconds);
        let extent = Extent { length: Duration::from_secs(seconds), backlog };
        Ok(Self { phases, extent, runs: args.runs.unwrap_or(runs) })
    }

    async fn run(&self, args: &Args) -> Result<(), Failure> {
        let folder = tempfile::Builder::new().prefix("mortarmq-bench-").tempdir().map_err(|error| no_folder(&error))?;
        let targets = args.targets(folder.path())?;
        let needs_cluster = args.nodes() == 1 && self.phases.iter().any(Phase::needs_cluster);
        let cluster = needs_cluster.then(|| Target::start(Side::Broker, folder.path(), 3)).transpose()?;
        let mut rows = args.rows();
        let mut floors: Vec<DiskBaseline> = Vec::new();
        let nodes = args.server.is_none().then(|| args.nodes());
        let results_of = |phase: &Phase| Results::of(if phase.needs_cluster() { Some(3) } else { nodes });
        let mut results: Vec<Results> = self.phases.iter().map(results_of).collect();
        for run in 0..self.runs {
            let is_last = run + 1 == self.runs;
            if args.has_floors() {
                let limit = self.extent.length.min(DISK_LIMIT);
                floors.push(measure_disk(folder.path(), limit).map_err(|error| no_folder(&error))?);
                if is_last {
                    let (phase, results) = report::disk(&floors);
                    rows.push(args.row(&phase, &results))?;
                }
            }
            for (index, phase) in self.phases.iter().enumerate() {
                let cluster = cluster.as_ref().filter(|_| phase.needs_cluster());
                let targets = cluster.map_or(&targets[..], std::slice::from_ref);
                let (earlier, rest) = results.split_at_mut(index);
                let result = &mut rest[0];
                self.measure(args, folder.path(), targets, (run as usize, index), result).await?;
                if let Some(other) = self.phases.iter().position(|other| Some(other.name) == phase.compared_with()) {
                    result.compare_with(&earlier[other]);
                }
                if is_last {
                    rows.push(args.row(phase, result))?;
                }
            }
        }
        rows.finish()?;
        summary(&floors);
        Ok(())
    }

    /// Runs one phase on each target. The order rotates, so that no target always runs after the same one.
    async fn measure(
        &self,
        args: &Args,
        folder: &Path,
        targets: &[Target],
        (run, index): (usize, usize),
        results: &mut Results,
    ) -> Result<(), Failure> {
        let phase = &self.phases[index];
        if phase.kind == Kind::Idle {
            let folder = folder.join(format!("idle-{run}"));
            std::fs::create_dir_all(&folder).map_err(|error| no_folder(&error))?;
            let sample = match phase.load.waiting {
                0 => measure::idle(&folder, args.nodes(), self.extent).await?,
                waiting => http::idle(&folder, args.nodes(), waiting, self.extent).await?,
            };
            results.push(Side::Broker, sample);
            return Ok(());
        }
        for turn in 0..targets.len() {
            let target = &targets[(turn + run + index) % targets.len()];
            let sample = measure::run(target, topic_name(run, index), phase, self.extent).await?;
            if target.side == Side::Broker {
                warn_of_shortfall(phase, &sample);
            }
            results.push(target.side, sample);
        }
        Ok(())
    }
}

impl Args {
    fn load(&self) -> Load {
        Load {
            producers: self.producers,
            lines: self.lines,
            outstanding: self.outstanding,
            batch: self.batch,
            consumers: self.consumers,
            credit: self.credit,
            value_bytes: self.size,
            keys: self.keys,
            waiting: 0,
            children: 0,
            rate: self.rate,
        }
    }

    /// Baselines are only comparable with a broker that runs on this machine.
    fn has_floors(&self) -> bool {
        self.server.is_none() && !self.no_floors
    }

    fn targets(&self, folder: &Path) -> Result<Vec<Target>, Failure> {
        if let Some(server) = &self.server {
            let server = ServerArgs {
                server: server.clone(),
                token: self.token.clone(),
                tls: self.tls.clone(),
                ..ServerArgs::at("")
            };
            return Ok(vec![Target::running(server)]);
        }
        // The baseline servers only publish and consume.
        let sides: &[Side] =
            match self.no_floors || !matches!(self.profile, Profile::Quick | Profile::Reference | Profile::Cluster) {
                true => &[Side::Broker],
                false if self.nodes() == 1 => &[Side::Broker, Side::Echo, Side::Commit],
                false => &[Side::Broker, Side::Echo, Side::Commit, Side::Single],
            };
        sides.iter().map(|side| Target::start(*side, folder, self.nodes())).collect()
    }

    /// The number of nodes in the local broker.
    fn nodes(&self) -> u16 {
        let by_profile = if self.profile == Profile::Cluster && self.server.is_none() { 3 } else { 1 };
        self.nodes.unwrap_or(by_profile)
    }

    fn rows(&self) -> Rows {
        let short = match self.nodes() {
            _ if self.profile == Profile::Http => HTTP_COLUMNS,
            _ if matches!(self.profile, Profile::Sqs | Profile::Groups) => RATIO_COLUMNS,
            _ if self.profile == Profile::Fanout => FANOUT_COLUMNS,
            1 => SHORT_COLUMNS,
            _ => CLUSTER_COLUMNS,
        };
        match self.is_short() {
            true if self.markdown => Rows::markdown(short),
            true => Rows::streamed(short, self.rows),
            false => Rows::streamed(COLUMNS, self.rows),
        }
    }

    fn row(&self, phase: &Phase, results: &Results) -> Vec<Cell> {
        match self.is_short() {
            true if self.profile == Profile::Http => report::short_of_http(phase, results),
            true if matches!(self.profile, Profile::Sqs | Profile::Groups) => report::short_of_ratio(phase, results),
            true if self.profile == Profile::Fanout => report::short_of_fanout(phase, results),
            true if self.nodes() == 1 => report::short(phase, results),
            true => report::short_of_several(phase, results),
            false => report::full(phase, results),
        }
    }

    /// Whether the output is for a person, who gets fewer columns, with units.
    fn is_short(&self) -> bool {
        self.markdown || (!self.rows.json && std::io::stdout().is_terminal())
    }
}

fn summary(floors: &[DiskBaseline]) {
    let Some(last) = floors.last() else { return };
    let per_s = last.syncs as f64 / last.elapsed.as_secs_f64().max(f64::EPSILON);
    note(format_args!(
        "disk baseline: {} synced 4 KiB writes per second (fdatasync), p50 {} us",
        grouped(per_s.round() as u64),
        grouped(last.latency.quantile_us(0.5)),
    ));
}

/// Returns a topic name that is unlikely to collide with a user's.
fn topic_name(run: usize, index: usize) -> String {
    format!("mortarmq-bench-{}-{run}-{index}", std::process::id())
}

/// Warns if a measurement's latencies do not describe the load that was asked for.
fn warn_of_shortfall(phase: &Phase, sample: &measure::Sample) {
    if sample.messages == 0 {
        warn(format_args!("phase {} completed no message in time; raise --seconds", phase.name));
    } else if let Some(rate) = phase.load.rate.filter(|rate| sample.per_s() < 0.95 * f64::from(*rate)) {
        warn(format_args!("only {:.0} of the {rate} offered messages per second were confirmed", sample.per_s()));
    }
}

/// Parses the address of another server, with or without `http://`. Rates are comparable only on one machine.
fn loopback_address(text: &str) -> Result<SocketAddr, &'static str> {
    let address = mortarmq_text::address::socket(text.trim_start_matches("http://").trim_end_matches('/'));
    address.filter(|address| address.ip().is_loopback()).ok_or("expected a loopback address, such as 127.0.0.1:9324")
}

fn no_folder(error: &std::io::Error) -> Failure {
    Failure::local(format!("cannot use the temporary directory: {error}"), "set TMPDIR to a directory with free space")
}

/// Maximum duration of the disk baseline; long enough for a stable result.
const DISK_LIMIT: Duration = Duration::from_secs(2);
const BACKLOG_PER_S: u64 = 200_000;
/// Smaller, because a batch has only ten messages and another server may keep them all in memory.
const SQS_BACKLOG_PER_S: u64 = 40_000;
