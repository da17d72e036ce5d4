//! The body of `settle=save`: the values, output and uses of signals that a running job stores under its lease.

use mortarmq_calls::ErrorCode;
use mortarmq_shard::SettleKind;
use mortarmq_shard::ledger::{OutputContent, OutputPart, SaveError, SaveEvent, SavedValue};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::body::{self, Bounded, Fields};
use crate::refusal::Refusal;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SaveBody<'a> {
    #[serde(borrow, default)]
    values: Fields<'a, ITEMS_MAX>,
    #[serde(borrow, default)]
    pages: Fields<'a, ITEMS_MAX>,
    drop: Option<Bounded<String, ITEMS_MAX>>,
    #[serde(borrow)]
    output: Option<Output<'a>>,
    /// The step that has used each signal.
    #[serde(borrow, default)]
    used_signals: Fields<'a, ITEMS_MAX>,
    #[serde(default)]
    number: u32,
    #[serde(default)]
    advanced: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Output<'a> {
    /// How many values and marks of this lease precede these.
    first: u32,
    #[serde(borrow)]
    parts: Bounded<Part<'a>, ITEMS_MAX>,
}

/// Some values of one step, or a mark.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Part<'a> {
    step: Option<String>,
    #[serde(borrow)]
    values: Option<&'a RawValue>,
    mark: Option<Mark>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Mark {
    Reset,
    Truncated,
}

/// The action that the body of a save asks for.
pub(super) fn parse_save(bytes: &[u8]) -> Result<SettleKind, Refusal> {
    let SaveBody { values, pages, drop, output, used_signals, number, advanced } = body::parse(bytes)?;

    // The order is that of their effects: a drop must spare the rest of its own save, and a step's value ends its output.
    let mut details = Vec::new();
    for prefix in drop.iter().flat_map(|Bounded(prefixes)| prefixes) {
        details.push(encode(prefix, SaveEvent::Drop { number, prefix })?);
    }
    for (name, page) in &pages.0 {
        details.push(encode(name, SaveEvent::Page(SavedValue { number, name, json: page.get() }))?);
    }
    if let Some(Output { first, parts: Bounded(parts) }) = output {
        let mut first = u64::from(first);
        for part in &parts {
            let (step, content) = (part.step.as_deref().unwrap_or_default(), part.content()?);
            details.push(encode("output", SaveEvent::Output(OutputPart { number, first, step, content }))?);
            first += content.count();
        }
    }
    for (name, value) in &values.0 {
        details.push(encode(name, SaveEvent::Value(SavedValue { number, name, json: value.get() }))?);
    }
    for (signal, step) in &used_signals.0 {
        let invalid = |_| Refusal::parameter("used_signals needs the name of a step for each signal");
        let step: String = serde_json::from_str(step.get()).map_err(invalid)?;
        details.push(encode(signal, SaveEvent::Use { number, signal, step: &step })?);
    }

    if !(1..=ITEMS_MAX).contains(&details.len()) {
        let text = format!("values required: send 1 to {ITEMS_MAX}, counting pages, drops, output and used signals");
        return Err(Refusal::parameter(text));
    }
    Ok(SettleKind::Save { values: details, is_advanced: advanced })
}

impl<'a> Part<'a> {
    fn content(&self) -> Result<OutputContent<'a>, Refusal> {
        let invalid = || Refusal::parameter("a part of the output needs either a list of values, or a mark");
        match (self.values, self.mark) {
            (None, Some(Mark::Reset)) => Ok(OutputContent::Reset),
            (None, Some(Mark::Truncated)) => Ok(OutputContent::Truncated),
            (Some(list), None) => {
                let items: Vec<IgnoredAny> = serde_json::from_str(list.get()).map_err(|_| invalid())?;
                Ok(OutputContent::Values { count: items.len() as u64, json: list.get() })
            }
            (None, None) | (Some(_), Some(_)) => Err(invalid()),
        }
    }
}

fn encode(name: &str, event: SaveEvent<'_>) -> Result<String, Refusal> {
    event.encode().map_err(|error| match error {
        SaveError::Name => Refusal::parameter(format!("invalid name; nothing was saved: {error}")),
        SaveError::TooLarge { .. } => Refusal::new(ErrorCode::TooLarge, format!("cannot save {name:?}: {error}")),
    })
}

/// The values, pages, drops, parts of output and uses of one save.
const ITEMS_MAX: usize = 1000;
