//! `topics`: create, delete, list, describe, purge, set, move, and the links between topics.

mod attach;
mod children;
mod create;
mod delete;
mod describe;
mod detach;
mod list;
mod purge;
mod set;

use super::shards::moves;
use crate::errors::Failure;

/// Create, inspect and manage topics
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq topics create orders\n  mortarmq topics list")]
pub(crate) enum Command {
    Create(create::Args),
    Delete(delete::Args),
    List(list::Args),
    Describe(describe::Args),
    Purge(purge::Args),
    Set(set::Args),
    Attach(attach::Args),
    Detach(detach::Args),
    Children(children::Args),
    Move(moves::TopicArgs),
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Create(args) => create::run(args),
        Command::Delete(args) => delete::run(args),
        Command::List(args) => list::run(args),
        Command::Describe(args) => describe::run(args),
        Command::Purge(args) => purge::run(args),
        Command::Set(args) => set::run(args),
        Command::Attach(args) => attach::run(args),
        Command::Detach(args) => detach::run(args),
        Command::Children(args) => children::run(args),
        Command::Move(args) => moves::move_topic(args),
    }
}
