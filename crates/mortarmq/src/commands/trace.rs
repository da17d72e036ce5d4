//! `trace`: prints the history of one message, with the cause of every delivery (P7).

use std::io::IsTerminal as _;

use mortarmq_admin_api::{MessageId, MessageLocation, TraceEvent, TraceView};
use mortarmq_wire::ErrorCode;

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note, note_wait, one_line, utc};

/// Show one message's history, with the cause of every delivery
///
/// Columns: time, commit_index, path (`TOPIC/GROUP`), stage (stored, leased, extended, lease_ended, acked, dead,
/// dropped, redriven, replayed, rescheduled, postponed, saved or copied), delivery_id, attempt, member (the consumer), cause,
/// detail. The message's current state in each group follows on stderr, with the reason if it waits; `gone` means past
/// retention.
///
/// The trace follows links (path `PARENT->CHILD`) to the message's copy in each child, or to its original in the parent.
/// The `stored` row of such a message has its topic as the path.
///
/// A job id or an SQS MessageId identifies a message by itself. For a dead letter, a MessageId names the original in the source queue.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  mortarmq trace orders 0 41\n  mortarmq trace 5f0c9a1e-73b2-8d41-96e0-c4a81f27b935"
)]
pub(crate) struct Args {
    /// Topic name, or a job id or SQS MessageId without further arguments
    topic: String,
    /// Partition number
    #[arg(requires = "sequence")]
    partition: Option<u16>,
    /// Sequence in the partition, as printed by `pub`
    #[arg(value_name = "SEQ", value_parser = clap::value_parser!(u64).range(1..))]
    sequence: Option<u64>,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Fetches a message's trace.
pub(crate) fn fetch(admin: &Admin, topic: &str, partition: u16, sequence: u64) -> Result<TraceView, Failure> {
    let (partition, sequence) = (partition.to_string(), sequence.to_string());
    let query = &[("partition", partition.as_str()), ("sequence", sequence.as_str())];
    admin.get_of_topic(topic, Route { path: &["v1", "topics", topic, "trace"], query })
}

/// Prints the events and the message's current state.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let admin = Admin::new(&args.admin)?;
    let start = match args.partition.zip(args.sequence) {
        Some((partition, sequence)) => MessageLocation { topic: args.topic.clone(), partition, sequence },
        None => locate(&admin, &args.topic)?,
    };
    let mut trace = fetch(&admin, &start.topic, start.partition, start.sequence)?;

    let copies: Vec<TraceEvent> = trace.events.iter().filter(|event| event.stage == "copied").cloned().collect();
    let mut gaps = Vec::new();
    for TraceEvent { path, counterpart, .. } in copies {
        let reason = match counterpart.map(|at| (fetch(&admin, &at.topic, at.partition, at.sequence), at.topic)) {
            Some((Ok(other), topic)) => {
                merge(&mut trace, other, &topic, &start);
                continue;
            }
            Some((Err(failure), topic)) => match failure.code() {
                Some(ErrorCode::Forbidden) => format!("no grant on {topic}"),
                Some(ErrorCode::UnknownTopic) => DELETED.to_owned(),
                _ => return Err(failure),
            },
            None => DELETED.to_owned(),
        };
        gaps.push(format!("{path}: not followed: {reason}"));
    }
    print(&trace, args.rows)?;
    gaps.iter().for_each(|gap| note(one_line(gap)));
    // Scripts compare the lines of a trace, so only a person gets another one.
    if let Some(id) = trace.message_id.filter(|_| std::io::stdout().is_terminal()) {
        note(format_args!("job id: {}", one_line(&id)));
    }
    Ok(())
}

/// Finds the message that has a job id.
fn locate(admin: &Admin, text: &str) -> Result<MessageLocation, Failure> {
    if MessageId::parse(text).is_none() {
        let what = format!("{text:?} is not a job id or an SQS MessageId from MortarMQ");
        return Err(Failure::arguments(
            what,
            "to name a topic, add the partition and the sequence: trace TOPIC PARTITION SEQ",
        ));
    }
    admin.get(Route { path: &["v1", "jobs", text, "position"], query: &[] })
}

/// Adds the trace of a copy or original in `topic` to the trace of the message at `start`, in log order.
fn merge(trace: &mut TraceView, other: TraceView, topic: &str, start: &MessageLocation) {
    // Both ends of a link record a copy.
    for mut event in other.events.into_iter().filter(|event| event.counterpart.as_ref() != Some(start)) {
        if event.path == "-" {
            topic.clone_into(&mut event.path);
        }
        trace.events.push(event);
    }
    // A copy is stored by the command that copies it.
    trace.events.sort_by_key(|event| (event.commit_index, event.stage != "copied"));
    trace.standing.extend(other.standing);
}

/// Prints the events as rows, then the message's state in each group.
pub(crate) fn print(trace: &TraceView, args: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(COLUMNS, args);
    for event in &trace.events {
        rows.push(row(event))?;
    }
    rows.finish()?;
    // These lines go to stderr, because stdout carries only rows.
    for standing in &trace.standing {
        note(format_args!("{}: {}", standing.path, standing.standing));
        if let Some(wait) = &standing.waiting {
            note_wait(wait);
        } else {
            note_due(standing.due_at_ms);
        }
    }
    if trace.standing.is_empty() {
        note("no consumer group has this message yet");
    }
    note_due(trace.due_at_ms);
    Ok(())
}

fn note_due(due_at_ms: Option<u64>) {
    if let Some(due) = due_at_ms {
        note(format_args!("  due at {}", utc(due)));
    }
}

fn row(event: &TraceEvent) -> Vec<Cell> {
    vec![
        // Time 0 means that the record is unreadable, so its time and commit index are unknown.
        if event.time_ms == 0 { Cell::Absent } else { Cell::Text(utc(event.time_ms)) },
        if event.time_ms == 0 { Cell::Absent } else { Cell::Number(event.commit_index) },
        Cell::Text(event.path.clone()),
        Cell::Text(event.stage.clone()),
        Cell::number(event.delivery_id),
        Cell::number(event.attempt.map(u64::from)),
        Cell::text(event.member.as_deref()),
        Cell::text(event.cause.as_deref()),
        Cell::Text(event.detail.clone()),
    ]
}

const DELETED: &str = "the other topic has been deleted";
const COLUMNS: &[&str] =
    &["time", "commit_index", "path", "stage", "delivery_id", "attempt", "member", "cause", "detail"];
