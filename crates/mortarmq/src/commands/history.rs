//! `history`: slices, converts and summarizes the history files that `check` reads.

mod convert;
mod out_file;
mod slice;
mod stats;

use std::path::PathBuf;

use mortarmq_history::{Limits, ReadError, ReadLine, Reader};

use crate::errors::{Failure, chain};
use crate::output::{Progress, grouped, note, one_line};

/// Convert, summarize and filter history files
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq history stats history.jsonl")]
pub(crate) enum Command {
    Convert(convert::Args),
    Stats(stats::Args),
    Slice(slice::Args),
}

/// Runs a subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Convert(args) => convert::run(args),
        Command::Stats(args) => stats::run(args),
        Command::Slice(args) => slice::run(args),
    }
}

/// Opens history files as one merged stream.
fn open(files: &[PathBuf]) -> Result<Reader, Failure> {
    Reader::open(files, Limits::default()).map_err(|error| unreadable(&error))
}

/// Passes every line to `take`, then reports the first unreadable lines and counts the rest.
fn each_line(
    reader: &mut Reader,
    progress: Progress,
    mut take: impl FnMut(&ReadLine<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut bad = Vec::new();
    let bar = progress.bar();
    while let Some(line) = reader.next_line().map_err(|error| unreadable(&error))? {
        if let Err(reason) = &line.content
            && bad.len() < BAD_LINES_SHOWN
        {
            bad.push((line.at, reason.to_string()));
        }
        take(&line)?;
        bar.inc(1);
    }
    drop(progress);
    for (at, reason) in &bad {
        note(one_line(&format!("{}: {reason}", reader.name(*at))));
    }
    let counts = reader.counts();
    if counts.unreadable > bad.len() as u64 {
        note(format_args!("{} more lines are unreadable", grouped(counts.unreadable - bad.len() as u64)));
    }
    Ok(())
}

fn unreadable(error: &ReadError) -> Failure {
    Failure::local(chain(error), "check the file's path, permissions and encoding")
}

/// How many unreadable lines are reported individually.
const BAD_LINES_SHOWN: usize = 10;
