//! Entry point of the checker: reads a history, sorts its records, runs the passes and builds the report.

use mortarmq_history::{ReadError, Reader, Record};

use crate::model::context::Context;
use crate::model::location::Location;
use crate::model::names::Names;
use crate::model::operation::{MsgId, Operation};
use crate::options::Options;
use crate::passes::checker::Checker;
use crate::passes::evidence;
use crate::passes::finish::Finished;
use crate::passes::intake::{Content, Item, take};
use crate::report::{Report, UnreadableLine};
use crate::verdict;

/// Progress of a pass over the history, for display.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    /// Bytes read so far from all files, as stored on disk.
    pub bytes_read: u64,
    /// Total size of all files, or `None` if unknown.
    pub bytes_total: Option<u64>,
}

/// Checks a history. `open` must open its files from the start and may be called several times. `progress` is called
/// periodically.
///
/// # Errors
/// If a file cannot be opened or read. Invalid content is not an error: it is counted and shown in the report.
pub fn check(
    open: &dyn Fn() -> Result<Reader, ReadError>,
    options: &Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<Report, ReadError> {
    let mut reading = read(open()?, options, Window::Narrow, progress)?;
    if let Err(Again::Late) = reading {
        reading = read(open()?, options, Window::Wide, progress)?;
    }
    if reading.is_err() {
        reading = read(open()?, options, Window::All, progress)?;
    }
    let Ok(mut reading) = reading else { unreachable!("a pass that keeps every record is never retried") };
    let mut names = std::mem::take(&mut reading.judge.names);
    let finished = reading
        .judge
        .finish(&mut |each: &mut dyn FnMut(MsgId, &Operation)| read_again(open()?, &mut names, each, progress))?;
    let evidence = if finished.sink.findings.is_empty() {
        evidence::Evidence::default()
    } else {
        evidence::collect(open()?, &finished.sink.findings)?
    };
    let Reading { judge, unreadable, counts } = reading;
    let Finished { sink, pairs, backlog } = finished;
    let outcome = verdict::VerdictInputs {
        context: &judge.context,
        counts: &judge.counts,
        read: counts,
        sink: &sink,
        pairs,
        backlog,
    };
    Ok(Report::new(&outcome, &names, evidence, unreadable))
}

/// The result of the first pass.
struct Reading {
    judge: Checker,
    /// The first lines that could not be parsed as records.
    unreadable: Vec<UnreadableLine>,
    counts: mortarmq_history::Counts,
}

/// Size of the window in which records are sorted before they go to the checker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Window {
    /// Small enough to fit in the CPU cache, and larger than the lag between recorders.
    Narrow,
    /// For calls that returned, or were abandoned, long after they were made.
    Wide,
    /// Keeps every record and checks only after all input is read.
    All,
}

impl Window {
    fn records(self) -> usize {
        match self {
            Self::Narrow => 16_384,
            Self::Wide => 262_144,
            Self::All => usize::MAX / 2,
        }
    }
}

/// The reason why the first pass must be repeated.
#[derive(Debug, Clone, Copy)]
enum Again {
    /// A record arrived too late for its sort window.
    Late,
    /// The retained state is not enough: too many operations overlapped, or an evicted message lacks a field.
    Blurred,
}

/// Runs the first pass.
fn read(
    mut reader: Reader,
    options: &Options,
    window: Window,
    progress: &mut dyn FnMut(Progress),
) -> Result<Result<Reading, Again>, ReadError> {
    let keeps_all = window == Window::All;
    let keep_finished = if keeps_all { usize::MAX } else { options.keep_finished };
    let mut judge = Checker::new(Context::new(Options { keep_finished, ..options.clone() }), keeps_all);
    let mut sorter = Sorter::new(window.records());
    let mut unreadable = Vec::new();
    loop {
        if sorter.is_full() {
            progress(progress_of(&reader));
            if !sorter.release(&mut judge) {
                return Ok(Err(Again::Late));
            }
        }
        let Some(line) = reader.next_line()? else { break };
        match &line.content {
            Ok(record) => {
                // A group that is declared late invalidates earlier results.
                if matches!(record, Record::Run(_)) && sorter.has_released() {
                    return Ok(Err(Again::Late));
                }
                if let Some(item) = take(record, line.at, &mut judge.names, &mut judge.context) {
                    sorter.push(item);
                }
            }
            Err(reason) if unreadable.len() < MAX_UNREADABLE_SHOWN => {
                let reason = reason.to_string();
                unreadable.push((line.at, reason));
            }
            Err(_) => {}
        }
    }
    if !sorter.release_all(&mut judge) {
        return Ok(Err(Again::Late));
    }
    if judge.sequences.is_blurred || judge.logs.values().any(|(order, _)| order.is_blurred) || judge.has_late_field {
        return Ok(Err(Again::Blurred));
    }
    progress(progress_of(&reader));
    let shown = unreadable.into_iter().map(|(at, reason)| UnreadableLine { place: reader.name(at), reason });
    Ok(Ok(Reading { judge, unreadable: shown.collect(), counts: reader.counts() }))
}

/// Rereads the history and calls `each` for every record about a message.
fn read_again(
    mut reader: Reader,
    names: &mut Names,
    each: &mut dyn FnMut(MsgId, &Operation),
    progress: &mut dyn FnMut(Progress),
) -> Result<(), ReadError> {
    // The run-wide information is already known.
    let mut scratch = Context::default();
    while let Some(line) = reader.next_line()? {
        let Ok(record) = &line.content else { continue };
        let item = take(record, line.at, names, &mut scratch);
        if let Some(Item { msg: Some(msg), content: Content::Operation(operation), .. }) = item {
            each(msg, &operation);
        }
        if reader.counts().records.is_multiple_of(TOLD_EVERY) {
            progress(progress_of(&reader));
        }
    }
    Ok(())
}

fn progress_of(reader: &Reader) -> Progress {
    Progress { bytes_read: reader.bytes_read(), bytes_total: reader.bytes_total() }
}

/// Sorts nearly ordered records by response time.
struct Sorter {
    /// Records are large, so they stay in their slots until released and only the slot numbers are sorted.
    slots: Vec<Option<Item>>,
    free: Vec<usize>,
    order: Vec<((u64, Location), usize)>,
    released_to: Option<u64>,
    window: usize,
}

impl Sorter {
    fn new(window: usize) -> Self {
        Self { slots: Vec::new(), free: Vec::new(), order: Vec::new(), released_to: None, window }
    }

    fn push(&mut self, item: Item) {
        let order = item.order();
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slots[slot] = Some(item);
                slot
            }
            None => {
                self.slots.push(Some(item));
                self.slots.len() - 1
            }
        };
        self.order.push((order, slot));
    }

    fn is_full(&self) -> bool {
        self.order.len() >= 2 * self.window
    }

    fn has_released(&self) -> bool {
        self.released_to.is_some()
    }

    /// Passes the earlier half to the checker. Returns `false` if a record arrived too late.
    fn release(&mut self, judge: &mut Checker) -> bool {
        self.hand_on(self.window, judge)
    }

    fn release_all(&mut self, judge: &mut Checker) -> bool {
        self.hand_on(self.order.len(), judge)
    }

    fn hand_on(&mut self, count: usize, judge: &mut Checker) -> bool {
        self.order.sort();
        let first = self.order.first().map(|((moment, _), _)| *moment);
        if first.zip(self.released_to).is_some_and(|(first, released_to)| first < released_to) {
            return false;
        }
        for ((moment, _), slot) in self.order.drain(..count) {
            self.released_to = Some(moment);
            self.free.push(slot);
            self.slots[slot].take().into_iter().for_each(|item| judge.take(item));
        }
        true
    }
}

/// Number of records between progress reports in the second pass.
const TOLD_EVERY: u64 = 65_536;
/// Maximum number of unreadable lines shown. All are counted.
const MAX_UNREADABLE_SHOWN: usize = 20;
