//! The named values that a running job saves. Like a result, each is the detail of a ledger event, so the state does not hold it.

use super::OutputPart;

/// The longest result or signal, in bytes of JSON text.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// The longest saved value, page or list of output. A worker wraps a value of [`VALUE_BYTES_MAX`] in a record of its own.
pub(super) const SAVED_BYTES_MAX: usize = VALUE_BYTES_MAX + (64 << 10);
const NAME_BYTES_MAX: usize = 200;
/// The name of the value with which a job reports its progress.
pub const PROGRESS: &str = "progress";

/// The detail of a [`Saved`](super::LedgerKind::Saved) event. All forms but the first need apply version 6.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveEvent<'a> {
    /// `NUMBER NAME`, a line feed, and the value.
    Value(SavedValue<'a>),
    /// `page NUMBER NAME`, a line feed, and a value that only a read of its name returns.
    Page(SavedValue<'a>),
    /// `drop NUMBER PREFIX` and a line feed. It hides the values and pages whose names start with the prefix, except those that
    /// follow it, or that its delivery has saved with a higher number.
    Drop {
        /// As [`SavedValue::number`].
        number: u32,
        prefix: &'a str,
    },
    /// `rewind SAVES STEP` and a line feed: a retry from a step.
    Rewind {
        /// How many of the job's latest `Saved` events it hides, of any form. Unlike a log position, a count survives a move.
        saves: u64,
        /// The name of the oldest of those events, for traces.
        step: &'a str,
    },
    /// `use NUMBER SIGNAL`, a line feed, and the name of the step that has saved its own copy of that signal.
    Use {
        /// As [`SavedValue::number`].
        number: u32,
        signal: &'a str,
        step: &'a str,
    },
    /// `output `, and the part.
    Output(OutputPart<'a>),
}

/// A name and its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedValue<'a> {
    /// Orders the saves of one delivery, which the network may reorder. Among equal numbers, the later save counts.
    pub number: u32,
    pub name: &'a str,
    /// JSON text, which the broker does not parse.
    pub json: &'a str,
}

/// Why a value cannot be saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SaveError {
    #[error("a name has 1 to {NAME_BYTES_MAX} bytes, and no control character")]
    Name,
    #[error("the value has {bytes} bytes, and the limit is {bytes_max}: store it elsewhere, and save a reference")]
    TooLarge { bytes: usize, bytes_max: usize },
}

impl<'a> SaveEvent<'a> {
    /// The detail of the event.
    ///
    /// # Errors
    /// If the name or the value is beyond its limit.
    pub fn encode(self) -> Result<String, SaveError> {
        let (form, number, name, json) = match self {
            Self::Value(SavedValue { number, name, json }) => ("", number.into(), name, json),
            Self::Page(SavedValue { number, name, json }) => (PAGE, number.into(), name, json),
            Self::Drop { number, prefix } => (DROP, number.into(), prefix, ""),
            Self::Rewind { saves, step } => (REWIND, saves, step, ""),
            Self::Use { number, signal, step } => (USE, number.into(), signal, check_name(step)?),
            Self::Output(part) => return part.encode(OUTPUT),
        };

        check_name(name)?;
        check_size(json, SAVED_BYTES_MAX)?;
        Ok(format!("{form}{number} {name}\n{json}"))
    }

    /// Reads the detail of an event.
    #[must_use]
    pub fn decode(detail: &'a str) -> Option<Self> {
        if let Some(rest) = detail.strip_prefix(PAGE) {
            SavedValue::decode(rest).map(Self::Page)
        } else if let Some(rest) = detail.strip_prefix(DROP) {
            SavedValue::decode(rest).map(|head| Self::Drop { number: head.number, prefix: head.name })
        } else if let Some(rest) = detail.strip_prefix(REWIND) {
            let (saves, step) = rest.strip_suffix('\n')?.split_once(' ')?;
            Some(Self::Rewind { saves: saves.parse().ok()?, step })
        } else if let Some(rest) = detail.strip_prefix(USE) {
            SavedValue::decode(rest).map(|it| Self::Use { number: it.number, signal: it.name, step: it.json })
        } else if let Some(rest) = detail.strip_prefix(OUTPUT) {
            OutputPart::decode(rest).map(Self::Output)
        } else {
            SavedValue::decode(detail).map(Self::Value)
        }
    }

    /// Whether this save means that its job has begun. Progress and output leave no work half done.
    #[must_use]
    pub fn begins_job(self) -> bool {
        !matches!(self, Self::Value(SavedValue { name: PROGRESS, .. }) | Self::Output(_))
    }

    /// Whether a detail has one of the forms of apply version 6.
    pub(crate) fn is_of_version_6(detail: &str) -> bool {
        [PAGE, DROP, REWIND, USE, OUTPUT].iter().any(|form| detail.starts_with(form))
    }
}

impl<'a> SavedValue<'a> {
    /// The detail of a [`SaveEvent::Value`].
    ///
    /// # Errors
    /// If the name or the value is beyond its limit.
    pub fn encode(self) -> Result<String, SaveError> {
        SaveEvent::Value(self).encode()
    }

    /// Reads the detail of a [`SaveEvent::Value`], and of no other form.
    #[must_use]
    pub fn decode(detail: &'a str) -> Option<Self> {
        let (head, json) = detail.split_once('\n')?;
        let (number, name) = head.split_once(' ')?;
        Some(Self { number: number.parse().ok()?, name, json })
    }
}

pub(super) fn check_name(name: &str) -> Result<&str, SaveError> {
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
    if is_valid { Ok(name) } else { Err(SaveError::Name) }
}

pub(super) const fn check_size(json: &str, bytes_max: usize) -> Result<(), SaveError> {
    if json.len() <= bytes_max { Ok(()) } else { Err(SaveError::TooLarge { bytes: json.len(), bytes_max }) }
}

const PAGE: &str = "page ";
const DROP: &str = "drop ";
const REWIND: &str = "rewind ";
const USE: &str = "use ";
const OUTPUT: &str = "output ";

#[cfg(test)]
mod tests {
    use super::super::OutputContent;
    use super::{OutputPart, SaveEvent, SavedValue};

    #[test]
    fn detail_keeps_its_bytes() {
        let value = SavedValue { number: 7, name: "page 2", json: "[\n1]" };
        let output = |step, content| SaveEvent::Output(OutputPart { number: 7, first: 8, step, content });
        for (event, golden) in [
            (SaveEvent::Value(value), "7 page 2\n[\n1]"),
            (SaveEvent::Page(value), "page 7 page 2\n[\n1]"),
            (SaveEvent::Drop { number: 7, prefix: "$a b/" }, "drop 7 $a b/\n"),
            (SaveEvent::Rewind { saves: 1 << 32, step: "a b" }, "rewind 4294967296 a b\n"),
            (SaveEvent::Use { number: 7, signal: "a b", step: "c d" }, "use 7 a b\nc d"),
            (output("a b", OutputContent::Values { count: 2, json: "[1,\n2]" }), "output 7 8 2 a b\n[1,\n2]"),
            (output("", OutputContent::Reset), "output 7 8 1 \nreset"),
            (output("a", OutputContent::Truncated), "output 7 8 1 a\ntruncated"),
        ] {
            let is_value = event == SaveEvent::Value(value);
            assert_eq!(event.encode().as_deref(), Ok(golden));
            assert_eq!(SaveEvent::decode(golden), Some(event));
            assert_eq!(SavedValue::decode(golden).is_some(), is_value, "{golden:?}");
            assert_eq!(SaveEvent::is_of_version_6(golden), !is_value, "{golden:?}");
        }
    }
}
