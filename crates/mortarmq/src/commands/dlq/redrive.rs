//! `dlq redrive TOPIC`.

use mortarmq_admin_api::DeadLetterAction;

use super::settle::SettleArgs;
use crate::errors::Failure;

/// Return dead letters to their original consumer groups
///
/// Waits for the consumers of a group that has `max_passed_over` unsettled messages, and reports progress on stderr.
///
/// Columns: matched, done, refused. Exits with 4 if any are refused, except in a dry run.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq dlq redrive orders --reason nacked --rate 100")]
pub(crate) struct Args {
    #[command(flatten)]
    letters: SettleArgs,
}

/// Prints the numbers of matched, redriven and remaining dead letters.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    args.letters.run(DeadLetterAction::Redrive)
}
