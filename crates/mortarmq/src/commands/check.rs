//! `check HISTORY…`: runs the checker on histories recorded by the clients of any broker.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use mortarmq_check::{AsText, Contract, Options, Report, as_html, as_json, check};
use mortarmq_history::{Limits, ReadError, Reader};

use crate::errors::{Failure, chain, unless_pipe_closed};
use crate::output::{Progress, check_not_input};

/// Check recorded client histories for violations of the delivery guarantees
///
/// Works on the history of any broker. Prints the verdict, one line per rule, and each finding with the records that
/// prove it. Exits with 0 if the verdict is OK or OVERDUE, otherwise with 1. See docs/reference/checker.md.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq check history.jsonl\n  \
        mortarmq check --strict --html report.html clients.jsonl.zst faults.jsonl")]
pub(crate) struct Args {
    /// History files of one run (JSON Lines: plain, gzip or zstd); pipes are not supported
    #[arg(required = true, value_name = "HISTORY")]
    histories: Vec<PathBuf>,
    /// Do not let injected faults excuse any finding
    #[arg(long)]
    strict: bool,
    /// Compare commit indexes and epochs only within a topic, as a cluster with several shards needs
    #[arg(long)]
    sharded: bool,
    /// Print the report as one JSON object
    #[arg(long, short)]
    json: bool,
    /// Write an HTML report with a timeline for each finding; it may replace only another HTML file
    #[arg(long, value_name = "FILE", value_parser = mortarmq_text::path::expand)]
    html: Option<PathBuf>,
    /// Delivery contract to check against
    #[arg(long, value_enum, default_value_t = Which::Mortarmq)]
    contract: Which,
    /// With --contract narad, how long after its end a fault still excuses a redelivery, such as 500ms or 2s
    /// (default: the lease plus 20s)
    #[arg(long, value_parser = mortarmq_text::units::duration)]
    grace: Option<Duration>,
    /// Largest fraction (0 to 1) of unfinished (message, group) pairs that gives OVERDUE rather than STALLED
    #[arg(long, value_name = "F", default_value_t = 0.5, value_parser = share)]
    max_overdue: f64,
    /// Minimum total of publishes, deliveries and settles; fewer gives UNKNOWN
    #[arg(long, value_name = "N", default_value_t = 1)]
    min_operations: u64,
    /// Largest fraction (0 to 1) of the run that faults may cover if they excuse a finding; more gives UNKNOWN
    #[arg(long, value_name = "F", default_value_t = 0.5, value_parser = share)]
    max_fault_coverage: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Which {
    /// An acked message is redelivered only by a redrive or replay
    Mortarmq,
    /// An acked message may also be redelivered during or shortly after a fault
    Narad,
}

/// Prints the report. The verdict determines the exit code.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    if let Some(file) = &args.html {
        check_not_input(file, &args.histories)?;
        check_is_html(file)?;
    }
    let open = || Reader::open(&args.histories, Limits::default());
    let progress = Progress::of("bytes", None);
    let bar = progress.bar();
    let report = check(&open, &options(args), &mut |now| {
        now.bytes_total.into_iter().for_each(|total| bar.set_length(total));
        bar.set_position(now.bytes_read);
    });
    drop(progress);
    let report = report.map_err(|error| not_read(&error))?;
    unless_pipe_closed(print(args, &report))?;
    if let Some(file) = &args.html {
        std::fs::write(file, as_html(&report)).map_err(|error| {
            Failure::local(format!("cannot write {}: {error}", file.display()), "choose a writable path for --html")
        })?;
    }
    if report.verdict.is_success() { Ok(()) } else { Err(Failure::Verdict) }
}

fn options(args: &Args) -> Options {
    Options {
        contract: match args.contract {
            Which::Mortarmq => Contract::Mortarmq,
            Which::Narad => Contract::Narad,
        },
        is_strict: args.strict,
        is_sharded: args.sharded,
        grace_ns: args.grace.map(|grace| u64::try_from(grace.as_nanos()).unwrap_or(u64::MAX)),
        max_overdue: args.max_overdue,
        min_operations: args.min_operations,
        max_fault_coverage: args.max_fault_coverage,
        ..Options::default()
    }
}

fn print(args: &Args, report: &Report) -> Result<(), Failure> {
    let mut stdout = std::io::stdout().lock();
    let printed = if args.json {
        let json = as_json(report).map_err(|error| {
            let what = format!("a history file changed during the check: {error}");
            Failure::local(what, "run the check again after the writer has finished")
        })?;
        writeln!(stdout, "{}", crate::output::json_for_terminal(json.to_string()))
    } else {
        write!(stdout, "{}", AsText(report))
    };
    printed.map_err(Failure::from_stdout)
}

fn not_read(error: &ReadError) -> Failure {
    Failure::local(chain(error), "pass readable UTF-8 files, not pipes: the checker may read a history more than once")
}

/// In `check --html *.jsonl`, the first history lands in the place of the report.
fn check_is_html(file: &Path) -> Result<(), Failure> {
    let mut first = [0];
    let is_other = file.is_file()
        && std::fs::File::open(file).and_then(|mut file| file.read_exact(&mut first)).is_ok()
        && first != *b"<"
        && file.extension().is_none_or(|extension| extension != "html");
    if is_other {
        let what = format!("--html would overwrite {}, which is not an HTML file", file.display());
        return Err(Failure::arguments(what, "name the report first: mortarmq check --html report.html HISTORY..."));
    }
    Ok(())
}

fn share(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(share) if (0.0..=1.0).contains(&share) => Ok(share),
        _ => Err("expected a number from 0 to 1".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::share;

    #[test]
    fn a_share_is_between_0_and_1() {
        assert_eq!(share("0.25"), Ok(0.25));
        for text in ["", "x", "-0.1", "1.5", "NaN"] {
            assert!(share(text).is_err(), "{text}");
        }
    }
}
