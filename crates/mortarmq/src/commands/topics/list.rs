//! `topics list`.

use mortarmq_client::{ErrorCode, TopicState};

use crate::admin::{Admin, BothArgs};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows};
use crate::session;

/// List topics
///
/// Columns: name, partitions, state, created_epoch. If a shard has no leader, lists the other shards' topics through the admin
/// API, names the shard, and fails.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq topics list")]
pub(crate) struct Args {
    #[command(flatten)]
    addresses: BothArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints one row per topic, sorted by name.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let listed = session::block_on_question(args.addresses.server.ask(async |client| client.metadata(&[]).await));

    match listed {
        Ok(metadata) => print(
            args.rows,
            metadata.topics.into_iter().map(|topic| {
                let state = match topic.state {
                    TopicState::Active => "active",
                    TopicState::Deleting => "deleting",
                };
                (topic.name, topic.partitions, state.to_owned(), topic.created_epoch.get())
            }),
        ),
        Err(failure) if failure.code() == Some(ErrorCode::QuorumLost) => {
            // An admin API without such a shard belongs to another cluster, or the shard has returned.
            let page = Admin::new(&args.addresses.admin()).and_then(|admin| admin.topic_pages(true));
            let Some(page) = page.ok().filter(|page| !page.missing_shards.is_empty()) else { return Err(failure) };

            let rest =
                page.topics.into_iter().map(|topic| (topic.name, topic.partitions, topic.state, topic.created_epoch));
            print(args.rows, rest)?;
            let shards: Vec<_> = page.missing_shards.iter().map(|shard| format!("shard {shard}")).collect();
            Err(failure
                .with_cause(|_| format!("the list lacks the topics of {}, without a leader", shards.join(" and "))))
        }
        Err(failure) => Err(failure),
    }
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
