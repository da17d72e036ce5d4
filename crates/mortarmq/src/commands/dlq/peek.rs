//! `dlq peek TOPIC`: like `dlq list`, but also prints keys and values.

use super::read::{self, DeadLetterArgs};
use crate::errors::Failure;
use crate::output::{Cell, Rows};

/// List unsettled dead letters with their keys and values
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq dlq peek orders --json")]
pub(crate) struct Args {
    #[command(flatten)]
    letters: DeadLetterArgs,
}

/// Prints one row per dead letter, partition by partition.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let mut rows = Rows::streamed(&read::COLUMNS_WITH_BYTES, args.letters.rows).with_tsv_columns(8);
    args.letters.each(|letter| {
        let mut cells = super::read::cells(letter);
        cells.extend(crate::commands::peek::cells(&letter.message)?);
        cells.push(Cell::text(letter.info.job_id.as_deref()));
        rows.push(cells)
    })?;
    rows.finish()
}
