//! `dlq`: lists, reads, redrives and purges a topic's dead letters.

mod list;
mod peek;
mod policy;
mod progress;
mod purge;
mod read;
mod redrive;
mod settle;

use crate::errors::Failure;

/// List, read, redrive or purge dead letters
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq dlq list orders\n  mortarmq dlq redrive orders")]
pub(crate) enum Command {
    List(list::Args),
    Peek(peek::Args),
    Redrive(redrive::Args),
    Purge(purge::Args),
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::List(args) => list::run(args),
        Command::Peek(args) => peek::run(args),
        Command::Redrive(args) => redrive::run(args),
        Command::Purge(args) => purge::run(args),
    }
}
