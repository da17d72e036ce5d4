//! `peek TOPIC`: reads stored messages without leasing them. It delivers nothing and changes no state.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use mortarmq_admin_api::{Header, Message, MessagePage, TopicView};

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, MessageArgs, MessageRow, Messages};

/// Read stored messages without consuming them
///
/// Columns: partition, sequence, key, value, and on a terminal or in JSON, id. In a topic with priorities, the highest comes first,
/// and a terminal and --json also show the column `priority`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq peek orders --follow\n  mortarmq peek orders --tail 10 --raw")]
pub(crate) struct Args {
    /// Topic name
    topic: String,
    /// Only this partition
    #[arg(long, short, value_name = "N")]
    partition: Option<u16>,
    /// First sequence to show in each partition
    #[arg(long, value_name = "SEQ", default_value_t = 1)]
    from: u64,
    /// Start at the last N messages of each partition; with --follow, 0 shows only new ones
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "10", conflicts_with = "from")]
    tail: Option<u64>,
    /// Stop after this many messages
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Keep printing new messages until interrupted
    #[arg(long, short)]
    follow: bool,
    /// Add the job id as the last column of TSV
    #[arg(long, conflicts_with = "raw")]
    show_id: bool,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    output: MessageArgs,
}

/// Prints the messages, partition by partition; with `--follow` in the order in which they are found.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let admin = Admin::new(&args.admin)?;
    let has_priorities = describe(&admin, &args.topic)?.summary.max_priority.is_some();
    let mut output =
        Messages::new(&["priority", "partition", "sequence", "key", "value", "headers"], args.output, has_priorities);
    let shows_id = args.show_id || args.output.has_named_columns();
    if shows_id {
        output = output.with_ids();
    }

    let mut next = args.tail.map(|count| tails(&admin, &args.topic, count)).transpose()?.unwrap_or_default();
    let mut left = args.count.unwrap_or(u64::MAX);
    loop {
        for partition in partitions(&admin, &args.topic, args.partition)? {
            let from = next.entry(partition).or_insert(args.from.max(1));
            while let messages @ [_, ..] = &page(&admin, &args.topic, partition, *from)?[..] {
                for message in messages {
                    *from = (*from).max(message.sequence.saturating_add(1));
                    if message.past_retention {
                        continue;
                    }
                    output.push_with_id(row(message)?, shows_id.then(|| Cell::text(message.id.as_deref())))?;
                    left -= 1;
                    if left == 0 {
                        return output.finish();
                    }
                }
            }
        }
        if !args.follow {
            return output.finish();
        }
        std::thread::sleep(FOLLOW_PAUSE);
    }
}

/// The first sequence of the last `count` messages of each partition.
fn tails(admin: &Admin, topic: &str, count: u64) -> Result<BTreeMap<u16, u64>, Failure> {
    let topic = describe(admin, topic)?;
    Ok(topic.partition_stats.iter().map(|stats| (stats.index, stats.last_seq.saturating_sub(count) + 1)).collect())
}

/// The partitions to read: the given one, or all. `--follow` calls this on every poll, because a topic can gain
/// partitions.
pub(crate) fn partitions(admin: &Admin, topic: &str, only: Option<u16>) -> Result<Vec<u16>, Failure> {
    if let Some(partition) = only {
        return Ok(vec![partition]);
    }
    let topic = describe(admin, topic)?;
    let all = 0..topic.summary.partitions;
    Ok(if topic.summary.max_priority.is_some() { all.rev().collect() } else { all.collect() })
}

fn describe(admin: &Admin, topic: &str) -> Result<TopicView, Failure> {
    admin.get_of_topic(topic, Route { path: &["v1", "topics", topic], query: &[] })
}

/// Fetches the next messages of a partition; none at its end.
fn page(admin: &Admin, topic: &str, partition: u16, from: u64) -> Result<Vec<Message>, Failure> {
    let (number, first) = (partition.to_string(), from.to_string());
    let query = &[("partition", number.as_str()), ("from", first.as_str()), ("max", MAX_PER_QUESTION)];
    let peek: MessagePage = admin.get_of_topic(topic, Route { path: &["v1", "topics", topic, "peek"], query })?;
    Ok(peek.messages)
}

fn row(message: &Message) -> Result<MessageRow, Failure> {
    let header = |header: &Header| {
        let name = decoded(header.name.clone(), header.name_encoding.as_deref())?;
        Ok((name, decoded(header.value.clone(), header.value_encoding.as_deref())?))
    };
    Ok(MessageRow {
        cells: vec![Cell::Number(message.partition.into()), Cell::Number(message.sequence), Cell::Bytes(key(message)?)],
        value: value(message)?,
        headers: message.headers.iter().map(header).collect::<Result<_, Failure>>()?,
    })
}

/// The key and the value of a message.
pub(crate) fn cells(message: &Message) -> Result<[Cell; 2], Failure> {
    Ok([Cell::Bytes(key(message)?), Cell::Bytes(value(message)?)])
}

fn key(message: &Message) -> Result<Bytes, Failure> {
    decoded(message.key.clone(), message.key_encoding.as_deref())
}

fn value(message: &Message) -> Result<Bytes, Failure> {
    decoded(message.value_base64.clone(), Some("base64"))
}

fn decoded(text: String, encoding: Option<&str>) -> Result<Bytes, Failure> {
    match encoding {
        None => Ok(Bytes::from(text)),
        Some("base64") => STANDARD.decode(text).map(Bytes::from).map_err(|error| not_understood(&error.to_string())),
        Some(other) => Err(not_understood(&format!("encoding {other}"))),
    }
}

fn not_understood(what: &str) -> Failure {
    let remedy = "check that --admin points to the admin API of a broker of this version";
    Failure::unreachable(format!("cannot decode a message in the response: {what}"), remedy)
}

/// Page size; keeps a response small at the default message size limit.
const MAX_PER_QUESTION: &str = "100";
/// Poll interval of `--follow`: responsive for a reader, negligible load for the broker.
const FOLLOW_PAUSE: Duration = Duration::from_millis(300);

#[cfg(test)]
mod tests {
    use super::Message;

    #[test]
    fn key_and_value_have_the_bytes_that_were_stored() {
        let message = |json: &str| serde_json::from_str::<Message>(json).expect("the test's JSON is right");
        let found = message(r#"{"partition":0,"sequence":1,"key":"k\u00e9","payload":"\u00ff","value_base64":"/wA="}"#);
        assert_eq!(super::value(&found).expect("base64"), &b"\xff\x00"[..]);
        assert_eq!(super::key(&found).expect("text"), "k\u{e9}".as_bytes());
        let found = message(r#"{"partition":0,"sequence":1,"key":"/w==","key_encoding":"base64","value_base64":""}"#);
        assert_eq!(
            (super::key(&found).expect("base64"), super::value(&found).expect("base64")),
            (vec![0xff].into(), "".into())
        );
        assert!(super::value(&message(r#"{"partition":0,"sequence":1,"value_base64":"?"}"#)).is_err());
    }
}
