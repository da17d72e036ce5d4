//! Decides which output of a job is valid, so that a reader who discards a step's text at each reset sees only that of saved steps.
//!
//! A worker that has crashed cannot say what it has left unfinished. So a step's output is *open* until the step's value is saved,
//! and the history alone says when it is void.
//!
//! # Invariants
//! 1. `rounds` counts the steps of `saved` by name.

use std::collections::BTreeMap;

use mortarmq_calls::JobEvent;
use mortarmq_shard::ledger::{OutputContent, OutputPart, PROGRESS, SaveEvent};

use super::page::Content;

/// The output of one job, by step. The name of the step is empty in a job without steps.
#[derive(Default)]
pub(super) struct Streams {
    /// The steps with open output, each with the number of the save that began it.
    open: BTreeMap<String, u32>,
    /// The saved steps that have output, each with the index of its save, ascending.
    saved: Vec<(u64, String)>,
    rounds: BTreeMap<String, u32>,
    next_index: u64,
    /// The values and marks of the current delivery so far.
    seen: u64,
    /// The number of the current delivery's latest save of progress.
    progress_number: u32,
    bytes: usize,
    is_truncated: bool,
}

impl Streams {
    /// Voids what the previous delivery has left open.
    pub(super) fn begin_delivery(&mut self, show: &mut impl FnMut(Content)) {
        (self.seen, self.progress_number) = (0, 0);
        self.reset_open(|_| true, show);
    }

    /// Voids the output of the steps that a job which has succeeded did not save, as one that has lost a race.
    pub(super) fn succeed(&mut self, show: &mut impl FnMut(Content)) {
        self.reset_open(|step| !step.is_empty(), show);
    }

    /// Voids all output, for a replay.
    pub(super) fn restart(&mut self, show: &mut impl FnMut(Content)) {
        self.rewind_to(0, show);
        *self = Self::default();
    }

    pub(super) fn add_save(&mut self, save: SaveEvent<'_>, show: &mut impl FnMut(Content)) {
        let index = self.next_index;
        self.next_index += 1;

        match save {
            SaveEvent::Output(part) => self.add_output(part, show),
            // The network can repeat or delay a save. A worker that does not number its saves has 0 in all.
            SaveEvent::Value(value) if value.name == PROGRESS => {
                if value.number > self.progress_number || value.number == 0 {
                    self.progress_number = value.number;
                    show(Content::One(JobEvent::Progress { json: value.json.to_owned() }));
                }
            }
            SaveEvent::Value(value) if value.json.starts_with(STILL_RUNNING) => {}
            SaveEvent::Value(value) => self.close(index, value.number, |step| step == value.name),
            SaveEvent::Drop { number, prefix } => self.close(index, number, |step| step.starts_with(prefix)),
            SaveEvent::Rewind { saves, .. } => self.rewind_to(index.saturating_sub(saves), show),
            SaveEvent::Page(_) | SaveEvent::Use { .. } => {}
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        (self.open.len() + self.saved.len() + self.rounds.len()) * STEP_BYTES
    }

    fn add_output(&mut self, part: OutputPart<'_>, show: &mut impl FnMut(Content)) {
        let OutputPart { number, first, step, content } = part;
        let skipped = self.seen.saturating_sub(first);
        if skipped >= content.count() {
            return;
        }
        self.seen = first.saturating_add(content.count());

        let label = self.label(step);
        let shown = match content {
            OutputContent::Reset => return self.reset_open(|open| open == step, show),
            _ if self.is_truncated => return,
            OutputContent::Values { count, json } if self.has_room(json) => {
                self.bytes += json.len();
                Content::Values { step: label, json: json.to_owned(), skipped, count: count - skipped }
            }
            OutputContent::Truncated if self.has_room("") => Content::One(JobEvent::Truncated { step: label }),
            OutputContent::Values { .. } | OutputContent::Truncated => {
                self.is_truncated = true;
                Content::One(JobEvent::Truncated { step: label })
            }
        };

        if !self.open.contains_key(step) {
            self.open.insert(step.to_owned(), number);
        }
        show(shown);
    }

    fn has_room(&self, json: &str) -> bool {
        self.bytes + json.len() <= OUTPUT_BYTES_MAX
            && self.open.len() < OPEN_STEPS_MAX
            && self.saved.len() < SAVED_STEPS_MAX
    }

    /// A save that the network has delayed until a later round of a loop has a lower number than that round's output.
    fn close(&mut self, index: u64, number: u32, is_saved: impl Fn(&str) -> bool) {
        for (step, _) in self.open.extract_if(.., |step, began| *began <= number && is_saved(step)) {
            *self.rounds.entry(step.clone()).or_default() += 1;
            self.saved.push((index, step));
        }
    }

    fn reset_open(&mut self, is_void: impl Fn(&str) -> bool, show: &mut impl FnMut(Content)) {
        for (step, _) in Vec::from_iter(self.open.extract_if(.., |step, _| is_void(step))) {
            show(Content::One(JobEvent::Reset { step: self.label(&step) }));
        }
    }

    /// Voids the open output, and that of the steps that were saved from an index on.
    fn rewind_to(&mut self, first_index: u64, show: &mut impl FnMut(Content)) {
        self.reset_open(|_| true, show);
        while let Some((_, step)) = self.saved.pop_if(|(index, _)| *index >= first_index) {
            *self.rounds.get_mut(&step).expect("invariant 1: a saved step is counted") -= 1;
            show(Content::One(JobEvent::Reset { step: self.label(&step) }));
        }
    }

    /// The name that readers see. The rounds of a loop share their steps' names, but a reset must void only one round's text.
    fn label(&self, step: &str) -> Option<String> {
        match self.rounds.get(step) {
            _ if step.is_empty() => None,
            None | Some(0) => Some(step.to_owned()),
            Some(earlier) => Some(format!("{step}#{}", earlier + 1)),
        }
    }
}

/// Begins the record with which a worker notes that another step has overtaken one that is still running.
const STILL_RUNNING: &str = r#"{"$step":"open""#;
/// The output of all attempts of a job, in bytes of JSON text.
const OUTPUT_BYTES_MAX: usize = 16 << 20;
/// Each save visits the open steps.
const OPEN_STEPS_MAX: usize = 10_000;
const SAVED_STEPS_MAX: usize = 100_000;
/// The memory of one step in one table, with a name of ordinary length.
const STEP_BYTES: usize = 96;
