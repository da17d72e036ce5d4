//! `jobs`: status, cancel, reschedule and run.

use mortarmq_admin_api::{Committed, JobView, MessageLocation};
use mortarmq_text::units;
use mortarmq_wire::ErrorCode;
use serde_json::{Value, json};

use super::trace;
use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note, note_wait, one_line, utc, warn};

/// Inspect, cancel or reschedule one job
///
/// A job is one message in one consumer group. Columns: group, state (pending, scheduled, leased, unreadable, acked,
/// dead, canceled, dropped or settled), due, attempts, reason (why it waits, or why it was dropped or dead-lettered),
/// last_error. Advice follows on stderr.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq jobs status orders 0 41\n  mortarmq jobs cancel orders 0 --offset 40")]
pub(crate) enum Command {
    /// Show a job's state, and why it has not run
    #[command(after_help = "Examples:\n  mortarmq jobs status orders 0 41 --group billing")]
    Status(Args),
    /// Drop a waiting job, so that its group never delivers it
    ///
    /// Fails if the job is leased or settled, unless it is already canceled.
    #[command(after_help = "Examples:\n  mortarmq jobs cancel orders 0 41")]
    Cancel(Args),
    /// Give a waiting job a new delay
    #[command(after_help = "Examples:\n  mortarmq jobs reschedule orders 0 41 --delay 2h")]
    Reschedule {
        /// The new delay, counted from now, such as 30s
        #[arg(long, value_name = "MS", value_parser = units::milliseconds)]
        delay: u64,
        #[command(flatten)]
        args: Args,
    },
    /// End a job's delay or backoff now
    #[command(after_help = "Examples:\n  mortarmq jobs run orders 0 41")]
    Run(Args),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Topic name, or an SQS MessageId without further arguments
    topic: String,
    /// Partition number
    #[arg(requires = "position")]
    partition: Option<u16>,
    /// Sequence in the partition, as printed by `pub` and returned by the clients
    #[arg(value_name = "SEQ", group = "position", value_parser = parse_sequence)]
    sequence: Option<u64>,
    /// Offset instead of SEQ, as returned over HTTP; it is SEQ minus 1
    #[arg(long, value_name = "N", group = "position", requires = "partition")]
    offset: Option<u64>,
    /// Consumer group; without it, the topic's only group or `default`
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Runs the subcommand, and prints the job.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    let (Command::Status(args) | Command::Cancel(args) | Command::Reschedule { args, .. } | Command::Run(args)) =
        command;
    let job = Job::locate(args)?;

    let response = match command {
        Command::Status(_) => job.request(None),
        Command::Cancel(_) => job.cancel(),
        Command::Reschedule { delay, .. } => job.request(Some(("reschedule", json!({"delay_ms": delay})))),
        Command::Run(_) => job.request(Some(("reschedule", json!({"delay_ms": 0})))),
    }?;

    print(&response.view, args.rows)?;
    for warning in &response.warnings {
        warn(one_line(warning));
    }
    Ok(())
}

/// The routes of one job.
struct Job<'a> {
    admin: Admin,
    location: MessageLocation,
    group: &'a str,
}

impl<'a> Job<'a> {
    fn locate(args: &'a Args) -> Result<Self, Failure> {
        let admin = Admin::new(&args.admin)?;
        let sequence = args.sequence.or(args.offset.map(|offset| offset.saturating_add(1)));
        let location = match args.partition.zip(sequence) {
            Some((partition, sequence)) => MessageLocation { topic: args.topic.clone(), partition, sequence },
            None => trace::locate(&admin, &args.topic, "jobs status")?,
        };

        Ok(Self { admin, location, group: args.group.as_deref().unwrap_or_default() })
    }

    /// Cancels the job. A repeat succeeds too, because the first response may have been lost.
    fn cancel(&self) -> Result<Committed<JobView>, Failure> {
        match self.request(Some(("cancel", json!({})))) {
            Err(conflict) if conflict.code() == Some(ErrorCode::JobConflict) => {
                self.request(None).ok().filter(|status| status.view.state == "canceled").ok_or(conflict)
            }
            result => result,
        }
    }

    /// Posts a body to one of the job's actions, or gets its status.
    fn request(&self, change: Option<(&str, Value)>) -> Result<Committed<JobView>, Failure> {
        let topic = self.location.topic.as_str();
        let partition = self.location.partition.to_string();
        let offset = (self.location.sequence - 1).to_string();

        let mut path = vec!["v1", "topics", topic, "jobs", &partition, &offset];
        let query = &[("group", self.group)];
        let result = if let Some((action, body)) = change {
            path.push(action);
            self.admin.post_of_topic(topic, Route { path: &path, query }, &body)
        } else {
            self.admin.get_of_topic(topic, Route { path: &path, query })
        };

        result.map_err(|failure| {
            if failure.cause().contains("group required") {
                return failure.with_remedy("run the command with --group NAME for each group".to_owned());
            }
            failure
        })
    }
}

fn parse_sequence(text: &str) -> Result<u64, &'static str> {
    match text.parse() {
        Ok(sequence @ 1..) => Ok(sequence),
        _ => Err("expected a number from 1; pass an offset, which counts from 0, as --offset N"),
    }
}

fn print(job: &JobView, args: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(COLUMNS, args);
    rows.push(vec![
        Cell::Text(job.group.clone()),
        Cell::Text(job.state.clone()),
        Cell::text(job.due_at_ms.map(utc).as_deref()),
        Cell::Number(job.attempts.into()),
        Cell::text(job.reason.as_deref().or(job.cause.as_deref())),
        Cell::text(job.last_error.as_deref()),
    ])?;
    rows.finish()?;

    if let Some(wait) = &job.waiting {
        note_wait(wait);
    } else if job.state == "pending" {
        note("  the job is ready, and waits for its turn");
    }
    if let Some(MessageLocation { partition, sequence, .. }) = &job.dead_letter {
        let topic = one_line(&job.topic);
        note(format_args!(
            "  run it again: mortarmq dlq redrive {topic} --partition {partition} --sequence {sequence}"
        ));
    }
    Ok(())
}

const COLUMNS: &[&str] = &["group", "state", "due", "attempts", "reason", "last_error"];
