//! `pub TOPIC VALUE`: publishes in order, pipelined, and retries each message under its sequence number.

mod exchange;
mod source;

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

use mortarmq_admin_api::MessageId;
use mortarmq_client::{Client, ClientOptions, ErrorCode, Message, Producer, ProducerOptions, Receipt};
use mortarmq_text::units;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::Instant;

use self::source::{Item, Source};
use crate::admin::DEFAULT_ADMIN;
use crate::errors::Failure;
use crate::output::{Cell, Progress, RowArgs, Rows, grouped, note, warn};
use crate::session::{self, ServerArgs, patiently};
use crate::values::{period, within};

/// Publish messages to a topic or an exchange
///
/// Prints the partition and sequence of each stored message, and goes on if nobody reads them. The job id follows on a
/// terminal, in JSON, or with --show-id. After a lost connection,
/// retries until the broker responds, without storing duplicates. If a message fails, those already in flight may still
/// be stored; the error says how many were.
///
/// With --exchange, it uses the admin API, sends one message at a time, retries each for up to 30 s, and prints its number
/// of copies.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    mortarmq pub orders 'order {n}' --count 3 --key anna\n  \
    cat orders.txt | mortarmq pub orders --lines\n  \
    mortarmq pub orders --file orders.txt --lines --key-separator : --delay 30s\n  \
    mortarmq pub --exchange events --routing-key order.paid hello")]
pub(crate) struct Args {
    /// Topic name; omit it with --exchange
    #[arg(required_unless_present = "exchange")]
    topic: Option<String>,
    /// Message value, or `-` to read it from stdin; with --count, {n} is replaced by the message number, from 1
    value: Option<String>,
    /// Publish to this exchange, which copies each message into the topics whose bindings match
    #[arg(long, value_name = "NAME", conflicts_with = "partition", value_parser = super::exchanges::parse_name)]
    exchange: Option<String>,
    /// Routing key for --exchange; empty by default
    #[arg(long, value_name = "KEY", requires = "exchange", conflicts_with = "partition")]
    routing_key: Option<String>,
    /// Discard a message for which --exchange finds no topic, instead of failing
    #[arg(long, requires = "exchange", conflicts_with = "partition")]
    allow_unroutable: bool,
    /// Store a message in the topics of --exchange that accept it, even if others are full
    #[arg(long, requires = "exchange", conflicts_with = "partition")]
    partial: bool,
    /// Read the value, or the lines, from this file instead of stdin
    #[arg(long, short, value_name = "FILE", conflicts_with = "value", value_parser = mortarmq_text::path::expand)]
    file: Option<PathBuf>,
    /// Publish each line as a message, without a byte order mark, CRs at line ends, or empty lines at the end
    #[arg(long, short, conflicts_with_all = ["count", "size"])]
    lines: bool,
    /// Send the input unchanged: keep {n} in VALUE, and everything that --lines would drop
    #[arg(long)]
    raw: bool,
    /// Message key; messages with the same key are delivered in order
    #[arg(long, short, value_name = "KEY")]
    key: Option<String>,
    /// Take each line's key from before the first occurrence of this text; \t means a tab
    #[arg(long, value_name = "TEXT", requires = "lines", conflicts_with = "key",
        value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key_separator: Option<String>,
    /// Publish to this partition, whatever the key
    #[arg(long, short, value_name = "N")]
    partition: Option<u16>,
    /// Priority from 0 to 255, capped at the topic's max_priority; higher ones are delivered first
    #[arg(long, value_name = "N")]
    priority: Option<u8>,
    /// Number of messages to publish; one by default
    #[arg(long, short = 'n', value_name = "N")]
    count: Option<u64>,
    /// Publish rate in messages per second
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Pad each value with dots to this size
    #[arg(long, value_name = "BYTES", value_parser = within::<usize>(units::bytes, 0..=u64::MAX))]
    size: Option<usize>,
    /// Add a header to each message; repeatable
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = header)]
    headers: Vec<(String, String)>,
    /// Delay delivery by this long, such as 30s
    #[arg(long, value_name = "MS", value_parser = within::<u64>(units::milliseconds, 0..=AGE_MAX_MS))]
    delay: Option<u64>,
    /// Drop a message still waiting for delivery this long after publishing
    #[arg(long, value_name = "MS", value_parser = within::<u64>(units::milliseconds, 0..=AGE_MAX_MS))]
    ttl: Option<u64>,
    /// Store at most one message with this key per idempotency window; {n} works as in VALUE, also with --lines, and different messages need it
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    /// Exit with 3 if the broker confirms nothing for this long
    #[arg(long, value_name = "DURATION", value_parser = period)]
    timeout: Option<Duration>,
    /// Print the job id also into a pipe or file
    #[arg(long, conflicts_with = "exchange")]
    show_id: bool,
    /// Print one JSON object per row
    #[arg(long, short)]
    json: bool,
    /// Address of the admin API, for --exchange
    #[arg(long, short, env = "MORTARMQ_ADMIN", default_value = DEFAULT_ADMIN, value_name = "URL")]
    admin: String,
    #[command(flatten)]
    server: ServerArgs,
}

/// A message that was sent: its number, its receipt, and its share of the memory limit.
type InFlight = (u64, Receipt, OwnedSemaphorePermit);

/// The results so far.
#[derive(Default)]
struct Tally {
    stored: u64,
    duplicates: u64,
}

impl Tally {
    fn count(&mut self, args: &Args, is_deduplicated: bool) {
        self.stored += 1;
        self.duplicates += u64::from(is_deduplicated && args.idempotency_key.is_some());
    }

    /// Ends the output, or adds the number of stored messages to the failure.
    fn finish(self, args: &Args, rows: Rows, result: Result<(), Failure>) -> Result<(), Failure> {
        let stored = grouped(self.stored);
        if self.duplicates > 0 {
            let hint = if args.exchange.is_none() { "; their rows show where" } else { "" };
            note(format_args!("{} of {stored} had been stored before{hint}", grouped(self.duplicates)));
        }

        match result {
            // Finish last: a header without rows above an error would look like an empty result.
            Ok(()) => rows.finish(),
            Err(failure) if args.lines || args.count() > 1 => Err(failure.with_cause(|cause| {
                format!("{}; messages stored: {stored}", cause.replace("nothing was stored", "not stored"))
            })),
            Err(failure) => Err(failure),
        }
    }
}

/// Publishes all messages and prints the position of each.
pub(crate) fn run(args: Args) -> Result<(), Failure> {
    if let Some((delay_ms, ttl_ms @ 1..)) = args.delay.zip(args.ttl)
        && ttl_ms <= delay_ms
    {
        let what = "--ttl counts from the publish, so the message would expire before --delay has passed";
        return Err(Failure::arguments(what, format!("add the delay: --ttl {}ms", delay_ms + ttl_ms)));
    }
    if let Some(exchange) = args.exchange.clone() {
        return exchange::run(args, &exchange);
    }

    let source = Source::new(&args)?;
    session::warn_on_stderr();
    session::block_on(publish(&args, source))
}

async fn publish(args: &Args, source: Source) -> Result<(), Failure> {
    let shows_id = args.show_id || args.json || std::io::stdout().is_terminal();
    let options = ClientOptions { job_ids: shows_id, ..ClientOptions::default() };
    let client = patiently(args.timeout, args.server.connect_with(options)).await??;

    let options = ProducerOptions { max_outstanding: MAX_OUTSTANDING, partition: args.partition, producer_id: None };
    let opened = match args.priority {
        Some(priority) => patiently(args.timeout, client.priority_producer(args.topic(), priority, options)).await?,
        None => patiently(args.timeout, client.producer(args.topic(), options)).await?,
    };
    let producer = match opened {
        Ok(producer) => producer,
        Err(ref error)
            if let Some(refusal) = error.server()
                && error.code() == Some(ErrorCode::UnknownPartition) =>
        {
            let remedy = format!("see the topic's max_priority: mortarmq topics describe {}", args.topic());
            return Err(Failure::refused(format!("{} (nothing was sent)", refusal.message), remedy));
        }
        Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => {
            let known = session::topic_names(&client).await;
            let is_typo = crate::errors::nearest(args.topic(), &known).is_some();
            let hint = if is_typo { "" } else { "; an exchange needs --exchange" };
            return Err(Failure::unknown_topic(args.topic(), &known).with_cause(|cause| format!("{cause}{hint}")));
        }
        Err(error) => return Err(session::failure(&error)),
    };

    let (receipts, in_flight) = mpsc::channel(MAX_OUTSTANDING);
    let mut rows = Rows::streamed(&["partition", "sequence", "id"], RowArgs { json: args.json, header: false })
        .with_tsv_columns(if shows_id { 3 } else { 2 })
        .even_if_unread();
    let mut tally = Tally::default();
    // A failure of the sender must not cancel the wait for the messages in flight.
    let sending = async { Ok(send_all(&producer, args, source.start(), receipts).await) };
    let ended = tokio::try_join!(sending, confirm_all(&client, args, in_flight, &mut rows, &mut tally));
    tally.finish(args, rows, ended.and_then(|(sent, ())| sent))
}

/// Prints a row per confirmation. After an error it stops the sender, but still waits for the messages in flight, so that
/// every stored message gets a row.
async fn confirm_all(
    client: &Client,
    args: &Args,
    mut in_flight: mpsc::Receiver<InFlight>,
    rows: &mut Rows,
    tally: &mut Tally,
) -> Result<(), Failure> {
    let progress = Progress::beside_rows("messages", (!args.lines).then_some(args.count()));
    let mut first_error = None;
    let lacks_ids = std::sync::Once::new();
    while let Some((number, receipt, _memory)) = in_flight.recv().await {
        match patiently(args.timeout, receipt).await.map_err(|failure| args.at(number, failure))? {
            Ok(published) => {
                tally.count(args, published.deduplicated);
                progress.bar().inc(1);
                let id = published.job_id.map(|id| MessageId(u128::from_be_bytes(id)).to_string());
                if args.show_id && id.is_none() {
                    lacks_ids
                        .call_once(|| warn("the job ids are missing, because the cluster's upgrade is not finished"));
                }
                let id = id.map_or(Cell::Absent, Cell::Text);
                rows.push(vec![Cell::Number(published.partition.get().into()), Cell::Number(published.seq.get()), id])?;
            }
            Err(error) => {
                in_flight.close();
                first_error.get_or_insert((number, error.error));
            }
        }
    }
    match first_error {
        Some((number, error)) => Err(args.at(number, session::failure_of_topic(client, args.topic(), &error).await)),
        None => Ok(()),
    }
}

/// Sends until the source ends or [`confirm_all`] closes the channel.
async fn send_all(
    producer: &Producer,
    args: &Args,
    mut items: mpsc::Receiver<Result<Item, Failure>>,
    receipts: mpsc::Sender<InFlight>,
) -> Result<(), Failure> {
    let headers: Vec<(&[u8], &[u8])> =
        args.headers.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
    let started = Instant::now();
    for number in 1.. {
        let item = tokio::select! {
            () = receipts.closed() => None,
            item = items.recv() => item,
        };
        let Some(Item { key, value, memory }) = item.transpose().map_err(|failure| args.at(number, failure))? else {
            break;
        };
        if let Some(rate) = args.rate {
            tokio::time::sleep_until(started + due(number - 1, rate)).await;
        }
        // Reserve first, so that no message is sent without being reported.
        let Ok(slot) = receipts.reserve().await else { break };
        let key = key.as_deref().or(args.key.as_deref().map(str::as_bytes)).unwrap_or_default();
        let once = args.idempotency_key_of(number);
        let idempotency_key = once.as_deref().map(str::as_bytes);
        let message = Message { key, headers: headers.clone(), value: &value, idempotency_key, ..options_of(args) };
        let receipt = producer.send(message).await.map_err(|error| args.at(number, session::failure(&error)))?;
        slot.send((number, receipt, memory));
    }
    Ok(())
}

impl Args {
    fn topic(&self) -> &str {
        self.topic.as_deref().expect("clap requires a topic without --exchange")
    }

    fn count(&self) -> u64 {
        self.count.unwrap_or(1)
    }

    fn idempotency_key_of(&self, number: u64) -> Option<String> {
        let is_numbered = self.lines || self.count.is_some();
        self.idempotency_key.clone().map(|key| if is_numbered { key.replace("{n}", &number.to_string()) } else { key })
    }

    /// Names the message that a failure is about, if there are several.
    fn at(&self, number: u64, failure: Failure) -> Failure {
        match (self.lines, self.count()) {
            (true, _) => failure.with_cause(|cause| format!("line {number}: {cause}")),
            (false, 2..) => failure.with_cause(|cause| format!("message {number}: {cause}")),
            (false, _) => failure,
        }
    }
}

/// The delay and TTL shared by all messages.
fn options_of(args: &Args) -> Message<'_> {
    Message { delay_ms: args.delay, ttl_ms: args.ttl, ..Message::default() }
}

/// The send time of a message, relative to the start. A fixed schedule makes up for slow responses.
fn due(number: u64, per_second: u32) -> Duration {
    Duration::from_secs_f64(number as f64 / f64::from(per_second))
}

pub(super) fn header(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    if name.is_empty() {
        return Err("missing name before =".to_owned());
    }
    Ok((name.to_owned(), value.to_owned()))
}

/// 100 years, the protocol's limit for a delay or TTL (docs/reference/wire-protocol.md).
const AGE_MAX_MS: u64 = 3_153_600_000_000;
/// Enough to keep the broker busy during one fsync, and within its default deduplication window of 1024 sequence
/// numbers per producer.
const MAX_OUTSTANDING: usize = 512;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{due, header};

    #[test]
    fn header_is_cut_at_its_first_equals_sign() {
        assert_eq!(header("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert_eq!(header("a="), Ok(("a".to_owned(), String::new())));
        assert!(header("a").is_err() && header("=b").is_err());
    }

    #[test]
    fn rate_is_kept_by_number() {
        assert_eq!(due(0, 10), Duration::ZERO);
        assert_eq!(due(25, 10), Duration::from_millis(2500));
    }
}
