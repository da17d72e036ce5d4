//! `verify DATA_DIR`: reads all the data of a stopped node or a backup, and reports corrupt or missing data (P11).

use std::path::PathBuf;

use mortarmq_server::{DirectoryLock, Finding, LockError, RealDisk, Summary, VerifyError};

use crate::errors::Failure;
use crate::output::{Cell, Progress, RowArgs, Rows, grouped, note, one_line};

/// Check a stopped node's data directory or a backup for corrupt or missing data
///
/// Reads every file and changes nothing. Prints one row per problem, with the columns file, offset and what, and exits
/// with 1 if there are any. Crash leftovers that the next start repairs are only noted on stderr. It also
/// replays the journal as `serve` does, so a node can start with a directory that passes. A backup that passes can be restored.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq verify ./data")]
pub(crate) struct Args {
    /// Data directory or backup to check; no node may be using it
    data_dir: PathBuf,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints a row per problem on stdout. Crash leftovers that recovery repairs are noted on stderr.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let _lock = DirectoryLock::acquire_existing(&args.data_dir).map_err(|error| not_locked(&error))?;
    let mut rows = Rows::streamed(COLUMNS, args.rows).even_if_unread();
    let progress = Progress::of("problems so far", None);
    let bar = progress.bar();
    let mut printed = Ok(());
    let mut on_finding = |finding: Finding| {
        if !finding.is_damage {
            let text = format!("note: {} at offset {}: {}", finding.path.display(), finding.offset, finding.what);
            bar.suspend(|| note(one_line(&text)));
        } else if printed.is_ok() {
            bar.inc(1);
            printed = bar.suspend(|| rows.push(row(&finding)));
        }
    };
    let summary = mortarmq_server::verify(&RealDisk, &args.data_dir, &mut on_finding).map_err(not_read)?;
    drop(progress);
    printed?;
    rows.finish()?;
    note(verdict(&summary));
    if summary.damages == 0 { Ok(()) } else { Err(Failure::Verdict) }
}

fn row(finding: &Finding) -> Vec<Cell> {
    vec![Cell::Text(finding.path.display().to_string()), Cell::Number(finding.offset), Cell::Text(finding.what.clone())]
}

fn verdict(summary: &Summary) -> String {
    let Summary { files, bytes, damages, notes } = *summary;
    let damages = match damages {
        0 => "no damage".to_owned(),
        1 => "1 problem".to_owned(),
        more => format!("{} problems", grouped(more)),
    };
    let notes = match notes {
        0 => String::new(),
        1 => ", 1 note".to_owned(),
        more => format!(", {} notes", grouped(more)),
    };
    format!("read {} files, {} bytes: {damages}{notes}", grouped(files), grouped(bytes))
}

fn not_locked(error: &LockError) -> Failure {
    match error {
        LockError::InUse { .. } => Failure::local(
            error.to_string(),
            "stop the node first, or verify a copy that was taken while the node was stopped",
        ),
        LockError::Io { source, .. } => {
            Failure::local(format!("{error}: {source}"), "run this command as the node's user")
        }
    }
}

fn not_read(error: VerifyError) -> Failure {
    match error {
        VerifyError::NoData { .. } => {
            Failure::arguments(error.to_string(), "pass the directory that was given to serve as --data-dir")
        }
        VerifyError::Io { ref source, .. } => {
            Failure::local(format!("{error}: {source}"), "run this command as the node's user")
        }
    }
}

const COLUMNS: &[&str] = &["file", "offset", "what"];

#[cfg(test)]
mod tests {
    use mortarmq_server::Summary;

    use super::verdict;

    #[test]
    fn verdict_counts_damages_and_notes_apart() {
        let summary = |damages, notes| Summary { files: 12, bytes: 4_321_000, damages, notes };
        assert_eq!(verdict(&summary(0, 0)), "read 12 files, 4,321,000 bytes: no damage");
        assert_eq!(verdict(&summary(1, 2)), "read 12 files, 4,321,000 bytes: 1 problem, 2 notes");
        assert_eq!(verdict(&summary(3, 1)), "read 12 files, 4,321,000 bytes: 3 problems, 1 note");
    }
}
