//! `groups`: create, list, describe, keys, seek, set, pause, resume and delete.

mod create;
mod delete;
mod describe;
mod keys;
mod list;
mod pause;
mod seek;
mod set;

pub(crate) use create::declare;
use mortarmq_admin_api::GroupStats;
use mortarmq_admin_api::Repositioned;

use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note};

/// Create, inspect and manage consumer groups
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq groups list\n  mortarmq groups describe orders/billing")]
pub(crate) enum Command {
    Create(create::Args),
    List(list::Args),
    Describe(describe::Args),
    Keys(keys::Args),
    Seek(seek::Args),
    Set(set::Args),
    /// Stop a consumer group's deliveries until it is resumed
    ///
    /// Publishes continue, and consumers can still settle and renew what they hold. Columns: group, topic, paused, in_flight, lag (its backlog).
    #[command(
        after_help = "Examples:\n  mortarmq groups pause orders/billing\n  mortarmq groups pause mail/default --for 10m"
    )]
    Pause(pause::PauseArgs),
    /// Let a paused consumer group deliver again
    ///
    /// Columns: group, topic, paused, in_flight, lag (its backlog).
    #[command(after_help = "Examples:\n  mortarmq groups resume orders/billing")]
    Resume(pause::Args),
    Delete(delete::Args),
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Create(args) => create::run(args),
        Command::List(args) => list::run(args),
        Command::Describe(args) => describe::run(args),
        Command::Keys(args) => keys::run(args),
        Command::Seek(args) => seek::run(args),
        Command::Set(args) => set::run(args),
        Command::Pause(args) => pause::pause(args),
        Command::Resume(args) => pause::resume(args),
        Command::Delete(args) => delete::run(args),
    }
}

/// A `TOPIC/GROUP` argument. The server validates the names.
#[derive(Clone, Debug)]
struct GroupName {
    topic: String,
    group: String,
}

/// Parses `TOPIC/GROUP`.
fn group_name(text: &str) -> Result<GroupName, String> {
    match text.split_once('/') {
        Some((topic, group)) if !topic.is_empty() && !group.is_empty() => {
            Ok(GroupName { topic: topic.to_owned(), group: group.to_owned() })
        }
        _ => Err("expected TOPIC/GROUP; the queue that HTTP, SQS and the clients use is TOPIC/default".to_owned()),
    }
}

fn print_repositioned(counts: &Repositioned, args: RowArgs) -> Result<(), Failure> {
    Rows::listed(&["replayed", "dropped"], args)
        .finish_with(vec![Cell::Number(counts.replayed), Cell::Number(counts.dropped)])?;
    if counts.partial {
        note("the operation is still in progress and these counts are partial; see: mortarmq balance");
    }
    Ok(())
}

/// A group's state. Scripts know a group without consumers as `empty`, which people would read as having no messages.
pub(crate) fn state_cell(group: &GroupStats, is_table: bool) -> Cell {
    Cell::text(Some(match group.state.as_str() {
        _ if is_table && group.paused => "paused",
        "empty" if is_table => "idle",
        state => state,
    }))
}

#[cfg(test)]
mod tests {
    use super::group_name;

    #[test]
    fn a_path_has_two_names() {
        let path = group_name("orders/billing").expect("two names");
        assert_eq!((path.topic.as_str(), path.group.as_str()), ("orders", "billing"));
        for text in ["", "orders", "/billing", "orders/", "/"] {
            assert!(group_name(text).is_err(), "{text}");
        }
    }
}
