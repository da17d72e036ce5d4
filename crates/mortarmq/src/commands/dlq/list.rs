//! `dlq list TOPIC`.

use super::read::{self, DeadLetterArgs};
use crate::errors::Failure;
use crate::output::{Cell, Rows};

/// List a topic's unsettled dead letters
///
/// Columns: partition, sequence, reason, attempts, origin (`TOPIC/GROUP PARTITION:SEQ`), error_text, and on a terminal or
/// in JSON, job_id. To include settled ones, run `mortarmq peek '$dlq.TOPIC'`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq dlq list orders")]
pub(crate) struct Args {
    #[command(flatten)]
    letters: DeadLetterArgs,
}

/// Prints one row per dead letter, partition by partition.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let mut rows = Rows::streamed(&read::COLUMNS, args.letters.rows).with_tsv_columns(6);
    args.letters.each(|letter| {
        let mut cells = read::cells(letter);
        cells.push(Cell::text(letter.info.job_id.as_deref()));
        rows.push(cells)
    })?;
    rows.finish()
}
