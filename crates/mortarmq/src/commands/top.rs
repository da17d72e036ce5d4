//! `top [TOPIC]`: a live view of the rates and backlogs of consumer groups.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use mortarmq_admin_api::StatsView;

use crate::admin::{Admin, AdminArgs};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, one_line};

/// Show the rates and backlogs of consumer groups, live
///
/// Redraws a terminal until Ctrl-C, with the deepest groups first. On a pipe or with --json, prints one sample. Columns:
/// topic, group, produced_per_s, acked_per_s, depth (unsettled; unread for a topic without groups), in_flight, dlq, state.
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
    let mut before = sample(&admin, args)?;
    if args.rows.json || !std::io::stdout().is_terminal() {
        std::thread::sleep(args.interval);
        let mut rows = Rows::listed(COLUMNS, args.rows);
        compare(Some(&before), &sample(&admin, args)?).into_iter().try_for_each(|row| rows.push(row))?;
        return rows.finish();
    }
    let (mut rows, mut status) = (compare(None, &before), describe(&before.stats));
    loop {
        draw(&format!("{}: {status}", args.admin.admin), &rows)?;
        std::thread::sleep(args.interval);
        // An outage is what an operator may be watching for, so it does not end the view.
        match sample(&admin, args) {
            Ok(now) => (rows, status, before) = (compare(Some(&before), &now), describe(&now.stats), now),
            Err(failure) => status = format!("NOT CURRENT: {}", failure.cause()),
        }
    }
}

fn sample(admin: &Admin, args: &Args) -> Result<Sample, Failure> {
    let stats = admin.stats(args.topic.as_deref())?;
    Ok(Sample { at: Instant::now(), stats })
}

fn describe(stats: &StatsView) -> String {
    let stale = if stats.stale { ", STALE: no quorum" } else { "" };
    format!("node {}, epoch {}, commit index {}{stale}", stats.node, stats.epoch, stats.commit_index)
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
fn compare(before: Option<&Sample>, now: &Sample) -> Vec<Vec<Cell>> {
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
            row.push(Cell::Text(group.state.clone()));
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

/// Overwrites the screen in one write, so that it does not flicker. No terminal mode changes, so Ctrl-C needs no cleanup.
fn draw(title: &str, rows: &[Vec<Cell>]) -> Result<(), Failure> {
    let (height, width) = console::Term::stdout().size();
    let shown = rows.len().min(usize::from(height).saturating_sub(FRAME_LINES));
    let mut text = format!("{}\n\n", one_line(title)).into_bytes();
    let mut table = Rows::table(&mut text, COLUMNS);
    rows[..shown].iter().try_for_each(|row| table.push(row.clone()))?;
    table.finish()?;
    if shown < rows.len() {
        text.extend(format!("and {} more\n", rows.len() - shown).bytes());
    }
    let text = String::from_utf8_lossy(&text);
    let lines: String =
        text.lines().map(|line| format!("{}\x1b[K\n", console::truncate_str(line, width.into(), ""))).collect();
    let mut out = std::io::stdout();
    write!(out, "\x1b[H{lines}\x1b[J").and_then(|()| out.flush()).map_err(Failure::from_stdout)
}

const COLUMNS: &[&str] = &["topic", "group", "produced_per_s", "acked_per_s", "depth", "in_flight", "dlq", "state"];
/// The title, an empty line, the header, the count of hidden rows, and the cursor's line.
const FRAME_LINES: usize = 5;
