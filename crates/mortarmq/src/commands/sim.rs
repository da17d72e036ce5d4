//! `sim`: deterministic simulation, running the real node code on simulated disks, clocks and connections.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mortarmq_sim::{Keep, Outcome, Plan, Tally, draw, play, schedule, shrink};

use mortarmq_types::{Mutant, mutants};

use crate::errors::Failure;
use crate::output::grouped;

/// Run the broker in a deterministic simulation with injected faults
///
/// Runs the real node code on simulated disks, clocks and networks. The seed determines the cluster, the workload and
/// the faults, so the same seed reproduces a run exactly. Exits with 1 if a guarantee is violated. See
/// docs/internals/simulator.md.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq sim --seed 7\n  mortarmq sim --seeds 1000 --report\n  \
        mortarmq sim --seed 7 --trace trace.txt")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<SubCommand>,
    /// Run this seed (default: 1)
    #[arg(long, value_name = "N", conflicts_with_all = ["seeds", "replay"])]
    seed: Option<u64>,
    /// Run seeds N to M, excluding M; a single number N means 1 to N inclusive
    #[arg(long, value_name = "N..M", value_parser = range, conflicts_with = "replay")]
    seeds: Option<Range>,
    /// With --seeds, run only the seeds that generate this many nodes: 1, 3 or 5
    #[arg(long, value_name = "N", requires = "seeds", conflicts_with_all = ["seed", "replay"])]
    nodes: Option<u64>,
    /// With --seeds, run only the seeds that change the membership
    #[arg(long, requires = "seeds", conflicts_with_all = ["seed", "replay"])]
    resizes: bool,
    /// Run a schedule file instead of a seed; fails if a fault tied to a disk operation never triggers
    #[arg(long, value_name = "FILE")]
    replay: Option<PathBuf>,
    /// Write every event to this file, one per line
    #[arg(long, value_name = "FILE", conflicts_with = "seeds")]
    trace: Option<PathBuf>,
    /// Write the clients' history to this file, for `mortarmq check`
    #[arg(long, value_name = "FILE", conflicts_with = "seeds")]
    history: Option<PathBuf>,
    /// Minimize the first failing run and write it to this file as a schedule
    #[arg(long, value_name = "FILE")]
    shrink: Option<PathBuf>,
    /// Enable this deliberate bug; requires a build with the `mutants` feature
    #[arg(long, value_name = "NAME")]
    mutant: Option<String>,
    /// Print fault, coverage and speed statistics; with several seeds, fail if a required rare state was not reached
    #[arg(long)]
    report: bool,
}

#[derive(Debug, clap::Subcommand)]
enum SubCommand {
    /// Print the trace lines around one event
    #[command(after_help = "Examples:\n  mortarmq sim explain trace.txt --at 1200")]
    Explain {
        /// Trace file written by --trace
        file: PathBuf,
        /// Event number, from the first column of the trace
        #[arg(long, value_name = "N")]
        at: u64,
    },
}

/// A half-open range of seeds.
#[derive(Clone, Copy, Debug)]
struct Range(u64, u64);

/// Runs the simulation. Exits with 1 if a guarantee is violated.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    args.trace.iter().chain(&args.history).try_for_each(|file| crate::output::check_not_input(file, &args.replay))?;
    if let Some(SubCommand::Explain { file, at }) = &args.command {
        return explain(file, *at);
    }
    std::panic::set_hook(Box::new(|panic| {
        let seed = PLAYED.load(Ordering::Relaxed);
        eprintln!("seed {seed}: {panic}\nto reproduce: mortarmq sim --seed {seed}");
    }));
    if let Some(name) = &args.mutant {
        plant(name)?;
    }
    match (args.seeds, &args.replay) {
        (Some(range), _) => many(args, range),
        (None, Some(file)) => one(args, &read(file)?, true),
        (None, None) => one(args, &draw(args.seed.unwrap_or(1)), false),
    }
}

fn one(args: &Args, plan: &Plan, is_kept: bool) -> Result<(), Failure> {
    let begun = cpu_time();
    let outcome = played(plan, args.trace.is_some());
    if let (Some(file), Some(trace)) = (&args.trace, &outcome.trace) {
        write(file, trace.as_bytes())?;
    }
    if let Some(file) = &args.history {
        write(file, &outcome.history)?;
    }
    let mut out = std::io::stdout().lock();
    let seed = plan.settings.seed;
    writeln!(out, "seed {seed}  digest {:016x}  events {}", outcome.digest, grouped(outcome.events))
        .map_err(Failure::from_stdout)?;
    if args.report {
        let first_broken = outcome.failure.as_ref().map(|_| seed);
        report(
            &Met {
                tally: &outcome.tally,
                seeds: 1,
                simulated_us: outcome.simulated_us,
                begun,
                first_broken,
                slowest: None,
            },
            args,
        )?;
    }
    if let Some(failure) = &outcome.failure {
        writeln!(out, "{failure}").map_err(Failure::from_stdout)?;
        drop(out);
        return broken(args, plan);
    }
    let anchored = |fault: &&mortarmq_sim::plan::Fault| matches!(fault.anchor, mortarmq_sim::plan::Anchor::Nth { .. });
    if is_kept && let Some(fault) = outcome.unreached.iter().find(anchored) {
        writeln!(out, "a scheduled fault never triggered: {fault:?}").map_err(Failure::from_stdout)?;
        return Err(Failure::Verdict);
    }
    writeln!(out, "all guarantees held").map_err(Failure::from_stdout)
}

fn many(args: &Args, Range(first, end): Range) -> Result<(), Failure> {
    let begun = cpu_time();
    let (mut tally, mut simulated_us, mut failed, mut first_broken) = (Tally::default(), 0, 0_u64, None);
    let (mut seeds, mut slowest) = (0, None);
    let has_nodes = |plan: &Plan| args.nodes.is_none_or(|nodes| nodes == plan.settings.nodes);
    for plan in (first..end).map(draw).filter(has_nodes).filter(|plan| !args.resizes || plan.settings.spare_nodes > 0) {
        let seed = plan.settings.seed;
        seeds += 1;
        let outcome = played(&plan, false);
        tally.add(&outcome.tally);
        simulated_us += outcome.simulated_us;
        slowest = slowest.max(outcome.tally.failovers_ms.iter().max().map(|ms| (*ms, seed)));
        if let Some(failure) = &outcome.failure {
            failed += 1;
            first_broken.get_or_insert(seed);
            let mut out = std::io::stdout().lock();
            let text: String = failure.lines().take(FAILURE_LINES).collect::<Vec<_>>().join("\n");
            writeln!(out, "seed {seed}: {text}\nto reproduce: mortarmq sim --seed {seed}")
                .map_err(Failure::from_stdout)?;
            if args.shrink.is_some() {
                return broken(args, &plan);
            }
        }
    }
    if seeds == 0 {
        return Err(Failure::arguments(
            "no seed in the range generates the requested kind of cluster",
            "widen --seeds, and set --nodes to 1, 3 or 5",
        ));
    }
    let mut out = std::io::stdout().lock();
    let held = seeds - failed;
    writeln!(out, "{} seeds, {} passed, {failed} failed", grouped(seeds), grouped(held))
        .map_err(Failure::from_stdout)?;
    drop(out);
    let met = Met { tally: &tally, seeds, simulated_us, begun, first_broken, slowest: slowest.map(|(_, seed)| seed) };
    let missed = if args.report { report(&met, args)? } else { 0 };
    if failed + missed > 0 { Err(Failure::Verdict) } else { Ok(()) }
}

/// Statistics of one or more runs.
struct Met<'a> {
    tally: &'a Tally,
    seeds: u64,
    simulated_us: u64,
    /// The process's CPU time before the first run.
    begun: Duration,
    first_broken: Option<u64>,
    /// With several seeds, the seed with the slowest failover on lossless links.
    slowest: Option<u64>,
}

/// Prints the statistics and returns the number of missed rare states, which is 0 for a single seed.
fn report(met: &Met<'_>, args: &Args) -> Result<u64, Failure> {
    let Met { tally, seeds, simulated_us, .. } = *met;
    let seconds = cpu_time().saturating_sub(met.begun).as_secs_f64().max(0.001);
    let per_second = |count: u64| grouped((count as f64 / seconds) as u64);
    let faults: u64 = tally.faults.values().sum();
    let mut lines = vec![
        format!("seeds            {}", grouped(seeds)),
        format!("CPU time         {seconds:.1} s; the rates below are per CPU second or hour"),
        format!(
            "simulated        {:.2} h, {:.1} h per hour",
            simulated_us as f64 / 3.6e9,
            simulated_us as f64 / 1e6 / seconds
        ),
        format!("operations       {}, {} per second", grouped(tally.operations), per_second(tally.operations)),
        format!("invariant checks {}", grouped(tally.checks)),
    ];
    lines.extend(failovers(tally));
    lines.extend(met.slowest.map(|seed| format!("slowest failover seed {seed} (lossless links)")));
    if let Some(name) = &args.mutant {
        let noticed =
            met.first_broken.map_or("not detected".to_owned(), |seed| format!("detected, first by seed {seed}"));
        lines.push(format!("mutant           {name}: {noticed}"));
    }
    lines.push(format!("faults survived  {}, {} per second", grouped(faults), per_second(faults)));
    let some = tally.faults.iter().filter(|(_, count)| **count > 0);
    lines.extend(some.map(|(kind, count)| format!("  {kind:<36} {}", grouped(*count))));
    let refused: u64 = tally.refused.values().sum();
    lines.push(format!("fail-stop faults {}, {} per second", grouped(refused), per_second(refused)));
    lines.extend(tally.refused.iter().map(|(kind, count)| format!("  {kind:<36} {}", grouped(*count))));
    lines.push("faults during disk operations".to_owned());
    lines.extend(tally.sites.iter().map(|(site, count)| format!("  at {:<33} {}", site.word(), grouped(*count))));
    lines.push("checker rules: cases checked, cases skipped".to_owned());
    for (rule, (judged, not_judged)) in &tally.rules {
        lines.push(format!("  {rule:<36} {}, {}", grouped(*judged), grouped(*not_judged)));
    }
    lines.push("states reached".to_owned());
    lines.extend(tally.reached.iter().map(|(what, count)| format!("  {what:<36} {}", grouped(*count))));
    let missed = tally.missed();
    if seeds > 1 {
        lines.extend(missed.iter().map(|what| format!("missed: {what}")));
    }
    let mut out = std::io::stdout().lock();
    writeln!(out, "{}", lines.join("\n")).map_err(Failure::from_stdout)?;
    Ok(if seeds > 1 { missed.len() as u64 } else { 0 })
}

/// Formats the failover times of multi-node runs.
fn failovers(tally: &Tally) -> Vec<String> {
    let line = |all: &[u64], links: &str| {
        let mut all = all.to_vec();
        all.sort_unstable();
        let (median, worst) = (all.get(all.len() / 2)?, all.last()?);
        Some(format!("failovers        {} {links}: median {median} ms, max {worst} ms", grouped(all.len() as u64)))
    };
    let carry = line(&tally.failovers_ms, "on lossless links");
    let leaderless = line(&tally.leaderless_ms, "of these, until the new leader can commit");
    let lose = line(&tally.lossy_failovers_ms, "on links with 10% message loss");
    [carry, leaderless, lose].into_iter().flatten().collect()
}

/// Handles a failed run: shrinks the plan if `--shrink` was given, and returns the failure.
fn broken(args: &Args, plan: &Plan) -> Result<(), Failure> {
    if let Some(file) = &args.shrink
        && let Some(shrunk) = shrink(plan, SHRINK_TRIES, &mut |plan| {
            eprintln!("{} steps, {} faults", plan.steps.len(), plan.faults.len());
        })
    {
        let first = shrunk.failure.lines().take(FAILURE_LINES).collect::<Vec<_>>().join("\n");
        let story = format!("seed {}, shrunk in {} attempts\n{first}", plan.settings.seed, shrunk.tried);
        write(file, schedule::write(&shrunk.plan, &story).as_bytes())?;
    }
    Err(Failure::Verdict)
}

/// Returns this process's CPU time, which unlike wall time does not depend on other load on the machine.
fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::try_from(time).unwrap_or_default()
}

/// Enables a mutant for the rest of the process.
fn plant(name: &str) -> Result<(), Failure> {
    if !Mutant::ARE_BUILT {
        let remedy = "rebuild with: cargo build --features mutants";
        return Err(Failure::arguments("this build does not include mutants", remedy));
    }
    let Some(mutant) = Mutant::named(name) else {
        let names: Vec<&str> = Mutant::ALL.iter().map(|mutant| mutant.name()).collect();
        return Err(Failure::arguments(
            format!("unknown mutant {name}"),
            format!("choose one of: {}", names.join(", ")),
        ));
    };
    mutants::choose(Some(mutant));
    Ok(())
}

fn explain(file: &Path, at: u64) -> Result<(), Failure> {
    let text = read_text(file)?;
    let first = usize::try_from(at.saturating_sub(AROUND + 1)).unwrap_or(usize::MAX);
    let mut out = std::io::stdout().lock();
    for line in text.lines().skip(first).take(2 * AROUND as usize + 1) {
        let is_it = line.split(' ').next() == Some(at.to_string().as_str());
        writeln!(out, "{} {line}", if is_it { '>' } else { ' ' }).map_err(Failure::from_stdout)?;
    }
    Ok(())
}

fn played(plan: &Plan, trace: bool) -> Outcome {
    PLAYED.store(plan.settings.seed, Ordering::Relaxed);
    play(plan, Keep { trace })
}

fn read(file: &Path) -> Result<Plan, Failure> {
    schedule::parse(&read_text(file)?).map_err(|error| {
        Failure::arguments(format!("invalid schedule {}: {error}", file.display()), "pass a file written by --shrink")
    })
}

/// Far more than the trace of the longest run.
const FILE_BYTES_MAX: usize = 1 << 30;

fn read_text(file: &Path) -> Result<String, Failure> {
    mortarmq_text::file::read_file(file, FILE_BYTES_MAX).map_err(|error| {
        Failure::local(format!("cannot read {}: {error}", file.display()), "check the file's path and permissions")
    })
}

fn write(file: &Path, bytes: &[u8]) -> Result<(), Failure> {
    std::fs::write(file, bytes)
        .map_err(|error| Failure::local(format!("cannot write {}: {error}", file.display()), "choose a writable path"))
}

fn range(text: &str) -> Result<Range, String> {
    let number = |text: &str| text.parse::<u64>().map_err(|_| "expected a range N..M or a number of seeds".to_owned());
    let range = match text.split_once("..") {
        Some((first, end)) => Range(number(first)?, number(end)?),
        None => Range(1, number(text)?.saturating_add(1)),
    };
    if range.0 < range.1 { Ok(range) } else { Err("the range is empty".to_owned()) }
}

/// The current seed, for the panic hook.
static PLAYED: AtomicU64 = AtomicU64::new(0);
/// Maximum lines of a failure shown per seed with `--seeds`, or copied into a shrunk schedule.
const FAILURE_LINES: usize = 60;
const SHRINK_TRIES: u64 = 3000;
/// Events shown before and after the requested event.
const AROUND: u64 = 15;
