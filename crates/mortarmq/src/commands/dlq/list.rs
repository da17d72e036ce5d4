//! `dlq list TOPIC`.

use super::read::{self, DeadLetterArgs};
use crate::errors::Failure;
use crate::output::Rows;

/// List the dead letters of a topic that are not settled
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    letters: DeadLetterArgs,
}

/// Prints one row per dead letter, partition by partition.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let mut rows = Rows::streamed(&read::COLUMNS, args.letters.rows);
    args.letters.each(|letter| rows.push(super::read::cells(letter)))?;
    rows.finish()
}
