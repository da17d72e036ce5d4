//! `mortarmq-torture`: injects faults into a cluster and checks its guarantees (`list`, `run`, `failover`, `slow-follower`, `scale`).

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use mortarmq_torture::table::{self, Ended, Verdict};
use mortarmq_torture::{Class, Ending, Failure, Options, Protocol, Scenario, measure, sandbox, scenarios};

/// Inject real faults into a three-node MortarMQ cluster and check its guarantees
#[derive(Debug, Parser)]
#[command(version, disable_help_subcommand = true)]
#[command(after_help = "Examples:\n  mortarmq-torture list\n  mortarmq-torture run --short")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the scenarios with their faults and expected results
    #[command(after_help = "Examples:\n  mortarmq-torture list\n  mortarmq-torture list --markdown")]
    List {
        /// Print a Markdown table
        #[arg(long)]
        markdown: bool,
    },
    /// Run fault scenarios and check each history
    ///
    /// Exits with 1 if a scenario fails. Scenarios that this machine cannot run are skipped.
    #[command(after_help = "Examples:\n  mortarmq-torture run kill-leader\n  \
            mortarmq-torture run --class power --rounds 3 --keep runs\n  \
            mortarmq-torture run upgrade-rolling --old-binary old/mortarmq")]
    Run(RunArgs),
    /// Measure failover time by repeatedly killing the leader under load
    ///
    /// Prints the median, p99 and worst time until publishes are confirmed again. Exits with 1 if the run fails.
    #[command(after_help = "Examples:\n  mortarmq-torture failover --kills 20\n  mortarmq-torture failover --stop")]
    Failover(FailoverArgs),
    /// Measure how a follower with a slow disk affects publishing
    ///
    /// Alternates intervals without and with a 100 ms delay on every fsync of one follower. Exits with 1 if the run
    /// fails or the median throughput or p99 ratio misses its limit.
    #[command(after_help = "Examples:\n  mortarmq-torture slow-follower --pairs 5 --seconds 10")]
    SlowFollower(SlowFollowerArgs),
    /// Measure how the publish rate grows from three nodes to six, on throttled disks
    ///
    /// Exits with 1 if the run fails, the rate grows less than 1.7 times, or a node holds over 60% of the messages.
    #[command(after_help = "Examples:\n  mortarmq-torture scale")]
    Scale(ScaleArgs),
}

#[derive(Debug, clap::Args)]
struct FailoverArgs {
    /// Number of failovers
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    kills: u32,
    /// Stop the leader gracefully with SIGTERM instead of SIGKILL
    #[arg(long)]
    stop: bool,
    #[command(flatten)]
    ground: GroundArgs,
}

#[derive(Debug, clap::Args)]
struct SlowFollowerArgs {
    /// Number of interval pairs, each with one normal and one slow interval
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pairs: u32,
    /// Duration of each interval in seconds
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    #[command(flatten)]
    ground: GroundArgs,
}

#[derive(Debug, clap::Args)]
struct ScaleArgs {
    /// Duration of each of the two measurements in seconds
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=120))]
    seconds: u64,
    #[command(flatten)]
    ground: GroundArgs,
}

/// Options shared by all commands that run a cluster.
#[derive(Debug, clap::Args)]
struct GroundArgs {
    /// Seed for the random choices, but not the timing (default: random)
    #[arg(long, value_name = "S")]
    seed: Option<u64>,
    /// Keep the history, report, logs and data of every run in this directory (default: keep only failed runs)
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Path of the broker binary (default: `mortarmq` next to this program)
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Do not enter Linux namespaces; skip the scenarios that need them
    #[arg(long)]
    no_room: bool,
    /// Treat skipped scenarios as failures
    #[arg(long)]
    strict_skips: bool,
}

#[derive(Debug, clap::Args)]
struct RunArgs {
    /// Names of the scenarios to run (default: all)
    scenarios: Vec<String>,
    /// Run only the scenarios of this fault class
    #[arg(long, value_enum, conflicts_with = "scenarios")]
    class: Option<Class>,
    /// Run one scenario per fault class and the HTTP and AMQP scenarios, which takes a few minutes in total
    #[arg(long, conflicts_with = "scenarios")]
    short: bool,
    /// Run the workload over the HTTP API instead of the wire protocol
    #[arg(long, conflicts_with = "old_binary")]
    http: bool,
    /// Path of the older broker binary from which the upgrade scenarios start
    #[arg(long, value_name = "PATH")]
    old_binary: Option<PathBuf>,
    /// Number of times to run each scenario
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    #[command(flatten)]
    ground: GroundArgs,
}

fn main() -> ExitCode {
    let told = match Cli::parse().command {
        Command::List { markdown } => {
            let all = scenarios::all();
            print!("{}", if markdown { table::markdown(&all) } else { table::list(&all) });
            Ok(true)
        }
        Command::Run(args) => run(&args),
        Command::Failover(args) => failover(&args),
        Command::SlowFollower(args) => slow_follower(&args),
        Command::Scale(args) => scale(&args),
    };
    match told {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(why) => {
            eprintln!("{why}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the selected scenarios. Returns whether all passed.
fn run(args: &RunArgs) -> Result<bool, String> {
    let chosen = chosen(args)?;
    let find = |path: &PathBuf| {
        path.canonicalize().map_err(|error| format!("no broker binary at {}: {error}", path.display()))
    };
    let options = Options { old_binary: args.old_binary.as_ref().map(find).transpose()?, ..begin(&args.ground)? };
    let mut runs: Vec<Ended> = Vec::new();
    for scenario in &chosen {
        for round in 1..=args.rounds {
            let ended = mortarmq_torture::run(scenario, round, &options).map_err(|failure| failure.to_string())?;
            println!("{}", table::line(&ended, round, args.rounds));
            runs.push(ended);
        }
    }
    println!("\n{}", table::table(&runs).trim_end());
    Ok(runs.iter().all(|run| args.ground.is_fine(&run.verdict)))
}

/// Measures repeated failovers. Returns whether the history passed the checks.
fn failover(args: &FailoverArgs) -> Result<bool, String> {
    let options = begin(&args.ground)?;
    let ending = if args.stop { Ending::Stop } else { Ending::Kill };
    let found = measure::failovers(args.kills, ending, &options).map_err(|failure| failure.to_string())?;
    println!("{}\n\n{}", table::line(&found.ended, 1, 1), found.table().trim_end());
    Ok(args.ground.is_fine(&found.ended.verdict))
}

/// Measures the effect of a slow follower. Returns whether it is within the limits and all confirmed messages arrived.
fn slow_follower(args: &SlowFollowerArgs) -> Result<bool, String> {
    let options = begin(&args.ground)?;
    let extent = measure::Extent { pairs: args.pairs, seconds: args.seconds };
    let found = measure::slow_follower(extent, &options).map_err(|failure| failure.to_string())?;
    println!("{}", found.table().trim_end());
    let is_skipped = matches!(found.verdict, Verdict::Skipped(_));
    Ok(args.ground.is_fine(&found.verdict) && (is_skipped || found.holds()))
}

/// Measures the gain from a second shard. Returns whether it is within the limits and the history passed the checks.
fn scale(args: &ScaleArgs) -> Result<bool, String> {
    let options = begin(&args.ground)?;
    let found = measure::scale(Duration::from_secs(args.seconds), &options).map_err(|failure| failure.to_string())?;
    println!("{}", found.table());

    let is_skipped = matches!(found.verdict, Verdict::Skipped(_));
    Ok(args.ground.is_fine(&found.verdict) && (is_skipped || found.holds()))
}

impl GroundArgs {
    /// Whether a verdict allows exit code 0.
    const fn is_fine(&self, verdict: &Verdict) -> bool {
        match verdict {
            Verdict::Ok => true,
            Verdict::Skipped(_) => !self.strict_skips,
            Verdict::Failed(_) | Verdict::KnownFailure(_, _) => false,
        }
    }
}

/// Enters a sandbox that nothing outlives, if possible, and builds the run options.
fn begin(args: &GroundArgs) -> Result<Options, String> {
    let told = |failure: Failure| failure.to_string();
    if sandbox::is_inside() {
        sandbox::furnish().map_err(told)?;
    } else if !args.no_room {
        // On success this replaces the current process.
        let why = sandbox::enter().map_err(told)?;
        eprintln!("running without namespaces: {why}");
    }
    mortarmq_torture::listen_for_stop().map_err(told)?;
    let seed = args.seed.unwrap_or_else(|| u64::from(getrandom::u32().unwrap_or_default()));
    eprintln!("seed {seed}");
    Ok(Options { binary: binary(args)?, old_binary: None, seed, keep: args.keep.clone() })
}

fn chosen(args: &RunArgs) -> Result<Vec<Scenario>, String> {
    let all = scenarios::all();
    if let Some(unknown) = args.scenarios.iter().find(|name| !all.iter().any(|known| known.name == **name)) {
        return Err(format!("unknown scenario {unknown}; see mortarmq-torture list"));
    }
    // A plain `run --strict-skips` must not fail for lack of an old binary.
    let wants_upgrade = args.old_binary.is_some() || args.class.is_some() || !args.scenarios.is_empty();
    let is_chosen = |scenario: &Scenario| {
        (args.scenarios.is_empty() || args.scenarios.iter().any(|name| name == scenario.name))
            && args.class.is_none_or(|class| class == scenario.class)
            && (!args.short || scenario.is_short)
            && (!scenario.ground.starts_old || wants_upgrade)
    };
    let mut chosen: Vec<Scenario> = all.into_iter().filter(is_chosen).collect();
    if args.http {
        for scenario in chosen.iter_mut().filter(|scenario| scenario.ground.protocol == Protocol::Wire) {
            scenario.ground.protocol = Protocol::Http;
        }
    }
    Ok(chosen)
}

fn binary(args: &GroundArgs) -> Result<PathBuf, String> {
    let binary = match &args.binary {
        Some(binary) => binary.clone(),
        None => std::env::current_exe().map_err(|error| error.to_string())?.with_file_name("mortarmq"),
    };
    if !binary.is_file() {
        let hint = "build it with cargo build -p mortarmq, or pass --binary";
        return Err(format!("no broker binary at {}: {hint}", binary.display()));
    }
    // Nodes start in another working directory.
    binary.canonicalize().map_err(|error| error.to_string())
}
