//! `history convert IN OUT`.

use std::path::PathBuf;

use super::out_file::OutFile;
use super::{each_line, open};
use crate::confirm::ConfirmArgs;
use crate::errors::Failure;
use crate::output::{Progress, grouped, note};

/// Convert a history to MortarMQ's format or change its compression
///
/// Reads plain, gzip and zstd files in MortarMQ's or Narad's format. Unreadable lines are reported and skipped.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq history convert history.jsonl history.jsonl.zst")]
pub(crate) struct Args {
    /// History file to read
    #[arg(value_name = "IN")]
    input: PathBuf,
    /// File to write or overwrite; a .zst or .gz extension selects compression
    #[arg(value_name = "OUT")]
    output: PathBuf,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Converts the file and reports the number of records.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let mut reader = open(std::slice::from_ref(&args.input))?;
    let out = OutFile::create(&args.output, std::slice::from_ref(&args.input), args.confirm)?;
    each_line(&mut reader, Progress::of("lines", None), |line| {
        if let Ok(record) = &line.content {
            out.recorder.record(record);
        }
        Ok(())
    })?;
    out.finish(&reader)?;
    note(format_args!("wrote {} records to {}", grouped(reader.counts().records), args.output.display()));
    Ok(())
}
