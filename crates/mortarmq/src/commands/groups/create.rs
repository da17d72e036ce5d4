//! `groups create TOPIC/GROUP`.

use mortarmq_client::{Client, ConsumerOptions, StartPolicy};

use super::{GroupName, group_name};
use crate::errors::Failure;
use crate::output::{RowArgs, print_result};
use crate::session::{self, ServerArgs};
use crate::settings::{self, Setting};

/// Create a consumer group without consuming
///
/// Prints `ready` if the group is new or already has the given settings. Otherwise exits with 4.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq groups create orders/billing --set lease_ms=2m --tail")]
pub(crate) struct Args {
    /// Topic and group name
    #[arg(value_name = "TOPIC/GROUP", value_parser = group_name)]
    path: GroupName,
    /// Start after the newest message instead of at the earliest
    #[arg(long)]
    tail: bool,
    /// Group setting; repeatable
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = settings::parse)]
    settings: Vec<Setting>,
    #[command(flatten)]
    server: ServerArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints the result.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    settings::warn_of_conflicts(&args.settings, &serde_json::Map::new());
    session::block_on_question(async {
        let start = if args.tail { StartPolicy::Latest } else { StartPolicy::Earliest };
        let options = ConsumerOptions { options_json: settings::to_json(&args.settings)?, start, ..Default::default() };
        declare(&args.server.connect().await?, &args.path.topic, &args.path.group, options).await
    })?;
    print_result("ready", args.rows)
}

/// Creates a group or compares its settings, with a subscription that has no credit and so leases nothing.
pub(crate) async fn declare(
    client: &Client,
    topic: &str,
    group: &str,
    options: ConsumerOptions,
) -> Result<(), Failure> {
    // Even a brief member would take partitions from the others, and count as a consumer for retention.
    let options = ConsumerOptions { credit_messages: Some(0), ..options }.set("join", false);
    let result = async { client.consumer(topic, group, options).await?.close().await }.await;

    match result {
        Ok(()) => Ok(()),
        Err(error) => Err(session::failure_of_topic(client, topic, &error).await),
    }
}
