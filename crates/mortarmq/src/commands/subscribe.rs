//! `sub TOPIC --group G`: prints and acks messages, or passes them to a command.

mod exec;
mod pipe;
mod print;

use std::time::Duration;

use bytes::Bytes;
use mortarmq_amqp::message::Contents;
use mortarmq_client::{Client, ClientError, Consumer, ConsumerOptions, Delivery, PullOptions, StartPolicy};
use rustix::fs::FileType;
use tokio::time::Instant;

use crate::errors::Failure;
use crate::output::{Cell, MessageArgs, MessageRow, Messages};
use crate::session::{self, ServerArgs, Stop};
use crate::settings::{self, Setting};

/// Consume messages from a topic
///
/// A message is acked as soon as it is printed. Into a pipe, that needs --ack, because its reader may never process the
/// message. To ack only what was processed, use --exec or --pipe. On exit, unsettled messages are released. Columns: partition, sequence,
/// delivery_id, attempt, cause, key, value. In a topic with priorities, the partition is the priority, and a terminal and --json
/// also show it under that name.
///
/// With --exec, CMD gets the value on stdin, and MORTARMQ_TOPIC, MORTARMQ_PARTITION, MORTARMQ_SEQUENCE, MORTARMQ_KEY
/// (empty if it has a zero byte), MORTARMQ_KEY_BASE64, MORTARMQ_HEADERS (JSON), MORTARMQ_ATTEMPT and MORTARMQ_CAUSE in its
/// environment.
///
/// Exit code 0 acks, 65 dead-letters, and any other nacks; the last 512 bytes of stderr become the error
/// text. If CMD cannot be run (126 or 127), the message is released and `sub` exits with 1. CMD's stdout goes to stderr,
/// and the row is printed once the message is acked or dead-lettered.
///
/// The lease is renewed while CMD runs; if it is lost, CMD gets SIGTERM. Ctrl-C or SIGTERM waits for running commands,
/// and a second one sends them SIGTERM.
///
/// With --pipe, one CMD reads each message as a line of JSON and replies with a line: `ack`, `nack TEXT` or `reject TEXT`,
/// where TEXT is optional. If it exits or replies anything else, the message is released and `sub` exits with 1.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    mortarmq sub orders --group billing --count 2\n  \
    mortarmq sub orders --group billing --exec ./bill.sh --workers 4\n  \
    mortarmq sub orders --group billing --pipe 'python3 -u bill.py'")]
pub(crate) struct Args {
    /// Topic name
    topic: String,
    /// Consumer group (required); other clients use `default`. Created if missing, starting at the earliest message
    #[arg(long, short, value_name = "NAME")]
    group: Option<String>,
    /// Join an exclusive group, in which each partition belongs to one consumer
    #[arg(long)]
    exclusive: bool,
    /// Start a new group after the newest message; an existing group keeps its position
    #[arg(long)]
    tail: bool,
    /// Exit after settling this many messages
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Exit after waiting this long for a message; with 1 if --count was not reached
    #[arg(long, value_name = "DURATION", value_parser = crate::values::period)]
    timeout: Option<Duration>,
    /// Ack what is printed even into a pipe
    #[arg(long, conflicts_with_all = ["no_ack", "exec", "pipe", "workers"])]
    ack: bool,
    /// Print without acking; later messages with the same key stay blocked
    #[arg(long, conflicts_with_all = ["exec", "pipe", "workers"])]
    no_ack: bool,
    /// Run this shell command for each message, and ack only if it succeeds
    #[arg(long, value_name = "CMD")]
    exec: Option<String>,
    /// Run this shell command once, and settle each message as it replies
    #[arg(long, value_name = "CMD", conflicts_with = "exec")]
    pipe: Option<String>,
    /// Number of concurrent commands, never two for the same key
    #[arg(long, value_name = "N", default_value_t = 1, requires = "exec",
        value_parser = clap::value_parser!(u16).range(1..=1024))]
    workers: u16,
    /// Setting for a new group, which an existing group must match; repeatable
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = settings::parse)]
    settings: Vec<Setting>,
    #[command(flatten)]
    server: ServerArgs,
    #[command(flatten)]
    output: MessageArgs,
}

/// Consumes until a stop signal arrives or `--count` is reached.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    // Assuming `default` would let a quick look at a topic ack the messages of its workers.
    let Some(group) = &args.group else {
        return Err(Failure::arguments(
            "--group is required",
            "pass --group default to take messages from the queue that HTTP, SQS and the clients use, or another name \
             for a copy of every message; mortarmq peek reads without consuming",
        ));
    };

    if !(args.ack || args.no_ack || args.exec.is_some() || args.pipe.is_some()) && prints_into_pipe() {
        return Err(Failure::arguments(
            "the output is a pipe, whose reader could fail after its messages are acked",
            "run the reader with --exec or --pipe, or pass --ack or --no-ack",
        ));
    }

    settings::warn_of_conflicts(&args.settings, &serde_json::Map::new());
    args.exec.as_deref().map_or(Ok(()), exec::check_syntax)?;
    session::warn_on_stderr();
    session::block_on(async {
        let mut stop = Stop::new()?;
        tokio::select! {
            connected = subscribe(args, group) => {
                let (client, consumer, output) = connected?;
                consume(args, &client, consumer, output, &mut stop).await
            }
            () = stop.wanted() => Ok(()),
        }
    })
}

/// Node.js and others give a child a socket in place of a pipe.
fn prints_into_pipe() -> bool {
    let kind = rustix::fs::fstat(std::io::stdout()).map(|found| FileType::from_raw_mode(found.st_mode));
    matches!(kind, Ok(FileType::Fifo | FileType::Socket))
}

async fn subscribe(args: &Args, group: &str) -> Result<(Client, Consumer, Messages), Failure> {
    let client = session::patiently(args.timeout, args.server.connect()).await??;
    let options = ConsumerOptions {
        credit_messages: args.window(),
        options_json: settings::to_json(&args.settings)?,
        start: if args.tail { StartPolicy::Latest } else { StartPolicy::Earliest },
        ..ConsumerOptions::default()
    };
    let options = if args.exclusive { options.exclusive() } else { options };

    let joining = async {
        let output = Messages::new(COLUMNS, args.output, client.max_priority(&args.topic).await? != 0);
        client.consumer(&args.topic, group, options).await.map(|consumer| (consumer, output))
    };
    match session::patiently(args.timeout, joining).await? {
        Ok((consumer, output)) => Ok((client, consumer, output)),
        Err(error) => Err(session::failure_of_topic(&client, &args.topic, &error).await),
    }
}

async fn consume(
    args: &Args,
    client: &Client,
    mut consumer: Consumer,
    mut output: Messages,
    stop: &mut Stop,
) -> Result<(), Failure> {
    let result = match (&args.exec, &args.pipe) {
        (Some(command), _) => exec::consume(args, command, &consumer, &mut output, stop).await,
        (None, Some(command)) => pipe::consume(args, command, &consumer, &mut output, stop).await,
        (None, None) => print::consume(args, &mut consumer, &mut output, stop).await,
    };
    // Close even after an error, so that held messages are released without waiting for their leases to expire.
    let closed = session::patiently(args.timeout, consumer.close()).await;
    result?;
    output.finish()?;
    match closed? {
        Ok(()) => Ok(()),
        Err(error) => Err(session::failure_of_topic(client, &args.topic, &error).await),
    }
}

impl Args {
    /// The credit to request. Commands pull instead, because a message prefetched behind a slow command would be
    /// unavailable to other consumers.
    fn window(&self) -> Option<u16> {
        if self.exec.is_some() || self.pipe.is_some() {
            return Some(0);
        }
        let most = if self.no_ack { WINDOW_MAX } else { GROUP_WINDOW };
        self.count.map(|count| u16::try_from(count).unwrap_or(most).min(most))
    }

    /// Completes when no message has arrived for `--timeout`, with the result of the command.
    async fn timed_out(&self, since: Instant, settled: u64) -> Result<(), Failure> {
        let Some(timeout) = self.timeout else { return std::future::pending().await };
        tokio::time::sleep(timeout.saturating_sub(since.elapsed())).await;
        self.count.map_or(Ok(()), |count| {
            let what =
                format!("no message arrived for {}, after {settled} of {count}", humantime::format_duration(timeout));
            Err(Failure::local(what, format!("see what is left: mortarmq balance {}", self.topic)))
        })
    }

    fn is_enough(&self, settled: u64) -> bool {
        self.count.is_some_and(|count| settled >= count)
    }
}

/// Waits for one message, and leases no other. Cancel-safe.
async fn pull_one(consumer: &Consumer) -> Result<Delivery, ClientError> {
    loop {
        let started = Instant::now();
        if let Some(delivery) = consumer.pull(PullOptions::default()).await?.pop() {
            return Ok(delivery);
        }
        // The broker's `poll_max_wait_ms` may be 0.
        tokio::time::sleep_until(started + PULL_INTERVAL_MIN).await;
    }
}

fn row(delivery: &Delivery) -> MessageRow {
    let cells = vec![
        Cell::Number(u64::from(delivery.partition.get())),
        Cell::Number(delivery.seq.get()),
        Cell::Number(delivery.delivery_id.get()),
        Cell::Number(u64::from(delivery.attempt.get())),
        Cell::Text(delivery.cause.word().to_owned()),
        Cell::Bytes(delivery.key.clone()),
    ];

    let stored = delivery.headers.iter().map(|(name, value)| (&**name, &**value));
    let Contents { value, headers, .. } = Contents::new(&delivery.key, &delivery.value, stored);
    let headers = headers.iter().map(|(name, value)| (Bytes::copy_from_slice(name), Bytes::copy_from_slice(value)));
    MessageRow { cells, value: delivery.value.slice_ref(value), headers: headers.collect() }
}

const COLUMNS: &[&str] =
    &["priority", "partition", "sequence", "delivery_id", "attempt", "cause", "key", "value", "headers"];
/// A group's default `credit_count`.
const GROUP_WINDOW: u16 = 256;
/// The highest credit that the protocol allows.
const WINDOW_MAX: u16 = 65_534;
const PULL_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The name prefix of dead-letter topics.
pub(crate) const DEAD_LETTERS: &str = "$dlq.";
