//! `top [TOPIC]`: a live view of the rates and backlogs of consumer groups.

mod keyboard;
mod screen;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use mortarmq_admin_api::StatsView;

use self::keyboard::Keyboard;
use super::groups::state_cell;
use crate::admin::{Admin, AdminArgs};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows};
use crate::session::{self, Stop};

/// Show the rates and backlogs of consumer groups, live
///
/// Redraws a terminal until `q` or Ctrl-C, with the largest backlogs first and the columns that fit. On a pipe or with --json, prints
/// one sample.
///
/// Columns: topic, group, produced_per_s, acked_per_s, depth (the backlog; unread for a topic without groups), in_flight, dlq, and
/// state and consumers as in `groups list`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq top\n  mortarmq top orders --interval 5s")]
pub(crate) struct Args {
    /// Only this topic
    topic: Option<String>,
    /// Time between samples
    #[arg(long, short, value_name = "DURATION", default_value = "1s", value_parser = crate::values::period)]
    interval: Duration,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// The counters at one moment.
struct Sample {
    at: Instant,
    stats: StatsView,
}

/// Prints one sample, or redraws until interrupted.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let admin = Admin::new(&args.admin)?;
    let topic = args.topic.clone();
    let interval = args.interval;
    let first = sample(&admin, topic.as_deref())?;

    if args.rows.json || !std::io::stdout().is_terminal() {
        std::thread::sleep(interval);
        let mut rows = Rows::listed(COLUMNS, args.rows).with_tsv_columns(8);
        for row in compare(Some(&first), &sample(&admin, topic.as_deref())?, false) {
            rows.push(row)?;
        }
        return rows.finish();
    }

    let address = args.admin.admin.clone();
    session::block_on(async move {
        let mut stop = Stop::new()?;
        let keyboard = Keyboard::open();
        // A request to a stalled broker must not delay quitting.
        let view =
            tokio::task::spawn_blocking(move || watch(&address, interval, first, || sample(&admin, topic.as_deref())));

        tokio::select! {
            ended = view => ended.expect("drawing does not panic"),
            true = keyboard.wait_for_quit() => Ok(()),
            () = stop.wanted() => Ok(()),
        }
    })
}

/// Redraws until stdout fails.
fn watch(
    address: &str,
    interval: Duration,
    mut last: Sample,
    next: impl Fn() -> Result<Sample, Failure>,
) -> Result<(), Failure> {
    let mut rows = compare(None, &last, true);
    let mut title = describe(address, &last.stats);
    loop {
        screen::draw(&title, &rows)?;
        std::thread::sleep(interval);

        // An outage is what an operator may be watching for, so it does not end the view.
        match next() {
            Ok(now) => {
                rows = compare(Some(&last), &now, true);
                title = describe(address, &now.stats);
                last = now;
            }
            Err(failure) => title = format!("NOT CURRENT: {}", failure.cause()),
        }
    }
}

fn sample(admin: &Admin, topic: Option<&str>) -> Result<Sample, Failure> {
    let stats = admin.stats(topic)?;
    Ok(Sample { at: Instant::now(), stats })
}

/// A warning comes first, where a narrow terminal keeps it.
fn describe(address: &str, stats: &StatsView) -> String {
    let stale = if stats.stale { "STALE: no quorum; " } else { "" };
    format!("{stale}{address}: node {}, epoch {}, commit index {}", stats.node, stats.epoch, stats.commit_index)
}

/// The produced and acked counts of every topic (with an empty group name) and group.
fn counters(stats: &StatsView) -> BTreeMap<(&str, &str), [u64; 2]> {
    let mut counters = BTreeMap::new();
    for topic in &stats.topics {
        counters.insert((&*topic.id, ""), [topic.produced, 0]);
        counters
            .extend(topic.groups.iter().map(|group| ((&*topic.id, &*group.group), [group.produced, group.delivered])));
    }
    counters
}

/// A row per group, and per topic without one. A rate is absent until there are two samples of its counter.
fn compare(before: Option<&Sample>, now: &Sample, is_table: bool) -> Vec<Vec<Cell>> {
    let seconds = before.map_or(1.0, |before| now.at.duration_since(before.at).as_secs_f64());
    let (old, new) = (before.map(|before| counters(&before.stats)).unwrap_or_default(), counters(&now.stats));
    let rate = |key, index: usize| {
        let count = old.get(&key).and_then(|old| new[&key][index].checked_sub(old[index]));
        Cell::number(count.map(|count| (count as f64 / seconds).round() as u64))
    };
    let mut rows = Vec::new();
    for topic in &now.stats.topics {
        let name = || Cell::Text(topic.topic.clone());
        for group in &topic.groups {
            let key = (&*topic.id, &*group.group);
            let mut row = vec![name(), Cell::Text(group.group.clone()), rate(key, 0), rate(key, 1)];
            row.extend([group.depth, group.in_flight, group.dlq].map(Cell::Number));
            row.extend([state_cell(group, is_table), Cell::Number(group.consumers)]);
            rows.push((group.depth, row));
        }
        if topic.groups.is_empty() {
            let mut row =
                vec![name(), Cell::Absent, rate((&topic.id, ""), 0), Cell::Absent, Cell::Number(topic.unread)];
            row.resize(COLUMNS.len(), Cell::Absent);
            rows.push((topic.unread, row));
        }
    }
    rows.sort_by_key(|(depth, _)| Reverse(*depth));
    rows.into_iter().map(|(_, row)| row).collect()
}

const COLUMNS: &[&str] =
    &["topic", "group", "produced_per_s", "acked_per_s", "depth", "in_flight", "dlq", "state", "consumers"];
