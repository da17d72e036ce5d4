//! Runs a plan and checks the result.

use std::io::Cursor;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use mortarmq_check::{AsText, Options, Report, Verdict, check};
use mortarmq_history::{Limits, ReadError, Reader, Source};

use crate::history::CheckableHistory;
use crate::plan::{Fault, Plan};
use crate::tally::Tally;
use crate::trace::Lines;
use crate::world::World;

/// The result of running a plan.
#[derive(Debug)]
pub struct Outcome {
    /// The violated guarantee, if any.
    pub failure: Option<String>,
    /// A digest of everything that happened.
    pub digest: u64,
    /// The number of traced events.
    pub events: u64,
    /// Coverage counters.
    pub tally: Tally,
    /// The simulated duration.
    pub simulated_us: u64,
    /// Faults that never triggered.
    pub unreached: Vec<Fault>,
    /// The trace, one line per event, if requested.
    pub trace: Option<String>,
    /// The history of the topics that existed at the end.
    pub history: Vec<u8>,
}

/// Selects what a run keeps besides its verdict.
#[derive(Clone, Copy, Debug, Default)]
pub struct Keep {
    /// Whether to keep the trace lines.
    pub trace: bool,
}

/// Runs a plan and checks the result. A panic in the node counts as a failure.
#[must_use]
pub fn play(plan: &Plan, keep: Keep) -> Outcome {
    let lines = keep.trace.then(Lines::default);
    let played = catch_unwind(AssertUnwindSafe(|| World::new(plan, lines.clone()).run()));
    let trace = lines.map(|lines| lines.take());
    let end = match played {
        Ok(end) => end,
        Err(panic) => {
            let text = panic
                .downcast_ref::<String>()
                .cloned()
                .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
                .unwrap_or_else(|| "no panic message".to_owned());
            return Outcome { failure: Some(format!("panic: {text}")), trace, ..Outcome::nothing() };
        }
    };
    let mut failure = end.failure;
    let mut tally = end.tally;
    let mut history = Vec::new();
    for (place, part) in end.histories.finished().iter().enumerate() {
        if place == 0 {
            history.clone_from(&part.bytes);
        }
        if failure.is_some() {
            continue;
        }
        match judge(part, false) {
            Ok(report) => {
                if place == 0 {
                    tally
                        .rules
                        .extend(report.rules.iter().map(|line| (line.rule.name(), (line.judged, line.not_judged))));
                }
                failure = verdict(&report, &part.name, place == 0);
            }
            Err(error) => failure = Some(format!("cannot read the history: {error}")),
        }
    }
    tally.clusters = u64::from(plan.settings.nodes + plan.settings.spare_nodes > 1);
    tally.singles = 1 - tally.clusters;
    Outcome {
        failure,
        digest: end.trace.digest(),
        events: end.trace.events(),
        tally,
        simulated_us: end.simulated_us,
        unreached: end.unreached,
        trace,
        history,
    }
}

pub(crate) fn judge(part: &CheckableHistory, is_sharded: bool) -> Result<Report, ReadError> {
    let open = || {
        let source = Source::from_reader(Path::new("history.jsonl"), Cursor::new(part.bytes.clone()))
            .expect("reading from memory cannot fail");
        Ok(Reader::new(vec![source], Limits::default()))
    };
    check(&open, &Options { is_strict: true, is_sharded, ..Options::default() }, &mut |_| {})
}

/// Returns the failure for a history, if any. A history that was not drained fails only if it has findings.
pub(crate) fn verdict(report: &Report, name: &str, is_whole: bool) -> Option<String> {
    let has_findings = report.findings.iter().any(|finding| finding.explained.is_none());
    let is_empty = report.read.publishes == 0;
    let is_fine = if is_whole && !is_empty { report.verdict == Verdict::Ok } else { !has_findings };
    (!is_fine).then(|| format!("checker report for {name}:\n{}", AsText(report)))
}

impl Outcome {
    fn nothing() -> Self {
        Self {
            failure: None,
            digest: 0,
            events: 0,
            tally: Tally::default(),
            simulated_us: 0,
            unreached: Vec::new(),
            trace: None,
            history: Vec::new(),
        }
    }
}
