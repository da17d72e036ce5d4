//! `topics list`.

use mortarmq_client::{ErrorCode, TopicState};

use crate::admin::{Admin, BothArgs};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, warn};
use crate::session;

/// List topics
///
/// Columns: name, partitions, state, created_epoch.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq topics list")]
pub(crate) struct Args {
    /// Leave out the shards that have no leader, and name them, instead of failing. Uses the admin API
    #[arg(long)]
    partial: bool,
    #[command(flatten)]
    addresses: BothArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints one row per topic, sorted by name.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    if args.partial {
        return run_partial(args);
    }

    let listed = session::block_on_question(args.addresses.server.ask(async |client| client.metadata(&[]).await));
    let metadata = listed.map_err(|failure| match failure.code() {
        Some(ErrorCode::QuorumLost) => failure.with_remedy(LIST_THE_REST.to_owned()),
        _ => failure,
    })?;

    let topics = metadata.topics.into_iter().map(|topic| {
        let state = match topic.state {
            TopicState::Active => "active",
            TopicState::Deleting => "deleting",
            _ => "unknown",
        };
        (topic.name, topic.partitions, state.to_owned(), topic.created_epoch.get())
    });
    print(args.rows, topics)
}

fn run_partial(args: &Args) -> Result<(), Failure> {
    let page = Admin::new(&args.addresses.admin())?.topic_pages(true)?;
    for shard in page.missing_shards {
        warn(format_args!("the list lacks the topics of shard {shard}, which has no leader"));
    }

    let topics = page.topics.into_iter().map(|topic| (topic.name, topic.partitions, topic.state, topic.created_epoch));
    print(args.rows, topics)
}

fn print(format: RowArgs, topics: impl Iterator<Item = (String, u16, String, u64)>) -> Result<(), Failure> {
    let mut topics: Vec<_> = topics.collect();
    topics.sort();

    let mut rows = Rows::listed(&["name", "partitions", "state", "created_epoch"], format);
    for (name, partitions, state, epoch) in topics {
        rows.push(vec![Cell::Text(name), Cell::Number(partitions.into()), Cell::Text(state), Cell::Number(epoch)])?;
    }
    rows.finish()
}

const LIST_THE_REST: &str = "list the other shards' topics: mortarmq topics list --partial";
