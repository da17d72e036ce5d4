//! `dlq purge TOPIC`.

use mortarmq_admin_api::DeadLetterAction;

use super::settle::SettleArgs;
use crate::confirm::ConfirmArgs;
use crate::errors::Failure;

/// Drop dead letters permanently
///
/// Output and exit codes are those of `dlq redrive`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq dlq purge orders --partition 0 --sequence 7")]
pub(crate) struct Args {
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    letters: SettleArgs,
}

/// Prints the numbers of matched, dropped and remaining dead letters.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let SettleArgs { topic, admin, dry_run, .. } = &args.letters;
    if !dry_run {
        args.confirm.ask(&format!("Drop the selected dead letters of {topic}"), &admin.admin)?;
    }
    args.letters.run(DeadLetterAction::Purge)
}
