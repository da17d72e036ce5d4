//! `topics move` and `shards cancel`.

use mortarmq_admin_api::{MovePhase, MoveTopicRequest, TopicMoveView};

use super::{follow, objected};
use crate::admin::{Admin, AdminArgs, Method, Route};
use crate::errors::Failure;
use crate::output::{Cell, Progress, RowArgs, Rows, note, one_line};

/// Move a topic and its family to another shard
///
/// The family consists of the topics that are tied to it; see `topics describe`. It keeps serving while it is copied, and pauses
/// briefly at the end. Waits for that, and exits with 1 if the move is aborted. The columns are those of `shards list --moves`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  mortarmq topics move orders --shard 1\n  mortarmq topics move invoices --beside orders"
)]
#[command(group = clap::ArgGroup::new("target").required(true).args(["shard", "beside"]))]
pub(crate) struct TopicArgs {
    /// Topic name
    topic: String,
    /// ID of the target shard
    #[arg(long, value_name = "ID")]
    shard: Option<u32>,
    /// Move to the shard of this topic, and tie the two so that they stay together
    #[arg(long, value_name = "TOPIC")]
    beside: Option<String>,
    /// First forget the topic's ties from past transactions and from --beside
    #[arg(long)]
    untie: bool,
    /// Return at once; the family moves in the background
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Arguments of `shards cancel`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("subject").required(true).args(["id", "plan"]))]
pub(crate) struct CancelArgs {
    /// ID of the move; if it is part of a rebalance or removal, that stops too
    #[arg(value_name = "MOVE")]
    id: Option<u64>,
    /// Stop the running rebalance or removal after its current move
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// A line on stderr for each new state, and a bar for the running copy.
pub(super) struct MoveProgress {
    progress: Progress,
    shown: String,
}

impl MoveProgress {
    pub(super) fn new() -> Self {
        Self { progress: Progress::of("bytes copied", None), shown: String::new() }
    }

    pub(super) fn show(&mut self, line: String, running: Option<&TopicMoveView>) {
        let bar = self.progress.bar();
        if line != self.shown {
            bar.suspend(|| note(&line));
            self.shown = line;
        }

        if let Some(running) = running.filter(|running| running.total_bytes > 0) {
            bar.set_length(running.total_bytes);
            bar.set_position(running.copied_bytes);
        }
    }
}

pub(crate) fn move_topic(args: &TopicArgs) -> Result<(), Failure> {
    let admin = Admin::new(&args.admin)?;
    let route = Route { path: &["v1", "cluster", "shards", "moves"], query: &[] };
    let request = MoveTopicRequest {
        topic: args.topic.clone(),
        shard: args.shard,
        beside: args.beside.clone(),
        untie: args.untie,
    };

    let remedy = "see: mortarmq topics list, mortarmq shards list";
    let begun: TopicMoveView = admin.post(route, &serde_json::json!(request), remedy)?;
    let latest = if args.no_wait || !begun.is_running() { begun } else { wait(&admin, begun.id)? };

    if latest.phase == MovePhase::Aborted {
        let what = format!("move {} was aborted: {}", latest.id, one_line(&latest.reason.unwrap_or_default()));
        return Err(Failure::local(
            what,
            format!("the topic stays in shard {}; the command can be repeated", latest.from),
        ));
    }
    print(&[latest], args.rows)
}

pub(super) fn cancel(args: &CancelArgs) -> Result<(), Failure> {
    let admin = Admin::new(&args.admin)?;
    let Some(id) = args.id else {
        let route = Route { path: &["v1", "cluster", "shards", "plan"], query: &[] };
        admin.send_with_remedy::<()>(route, Method::Delete, objected)?;
        note("the plan has stopped; a move that has begun continues");
        return Ok(());
    };

    let route = Route { path: &["v1", "cluster", "shards", "moves", &id.to_string()], query: &[] };
    note(describe(&admin.send_with_remedy(route, Method::Delete, objected)?));
    Ok(())
}

/// The state of a move in one line.
pub(super) fn describe(TopicMoveView { id, from, to, phase, .. }: &TopicMoveView) -> String {
    format!("move {id} from shard {from} to shard {to}: {phase}")
}

pub(super) fn print(moves: &[TopicMoveView], rows: RowArgs) -> Result<(), Failure> {
    let mut rows =
        Rows::listed(&["id", "topics", "from", "to", "phase", "copied_bytes", "total_bytes", "reason"], rows);
    for found in moves {
        let size = |bytes| Cell::number((found.total_bytes > 0).then_some(bytes));
        rows.push(vec![
            Cell::Number(found.id),
            Cell::Text(found.topics.join(",")),
            Cell::Number(found.from.into()),
            Cell::Number(found.to.into()),
            Cell::Text(found.phase.to_string()),
            size(found.copied_bytes),
            size(found.total_bytes),
            Cell::text(found.reason.as_deref()),
        ])?;
    }
    rows.finish()
}

fn wait(admin: &Admin, id: u64) -> Result<TopicMoveView, Failure> {
    note(format_args!(
        "the move continues if this command is interrupted; to abort it, run: mortarmq shards cancel {id}"
    ));
    let mut progress = MoveProgress::new();

    follow(admin, |view| match view.moves.into_iter().find(|found| found.id >= id)? {
        later if later.id > id => Some(Err(Failure::local(
            format!("move {id} has ended, and is no longer listed"),
            "see: mortarmq topics describe",
        ))),
        running if running.is_running() => {
            progress.show(describe(&running), Some(&running));
            None
        }
        ended => Some(Ok(ended)),
    })?
}
