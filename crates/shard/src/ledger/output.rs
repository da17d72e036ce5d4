//! The output that a running job emits. It is saved under the lease like a value, but every part stays.

use super::saved_value::{SAVED_BYTES_MAX, SaveError, check_name, check_size};

/// Consecutive output of one step, as `NUMBER FIRST COUNT STEP`, a line feed, and a JSON list or the name of a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputPart<'a> {
    /// As [`SavedValue::number`](super::SavedValue::number).
    pub number: u32,
    /// How many values and marks of its delivery precede it. A reader skips those that it has seen, so a save can be repeated.
    pub first: u64,
    /// The name under which the step saves its value; empty in a job without steps.
    pub step: &'a str,
    pub content: OutputContent<'a>,
}

/// Some values, or one mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputContent<'a> {
    /// A JSON list with this many items.
    Values { count: u64, json: &'a str },
    /// The step has failed, so its output so far is void.
    Reset,
    /// The worker has dropped the rest of the step's output.
    Truncated,
}

impl<'a> OutputContent<'a> {
    /// The number of its values and marks.
    #[must_use]
    pub const fn count(self) -> u64 {
        if let Self::Values { count, .. } = self { count } else { 1 }
    }

    const fn text(self) -> &'a str {
        match self {
            Self::Values { json, .. } => json,
            Self::Reset => RESET,
            Self::Truncated => TRUNCATED,
        }
    }
}

impl<'a> OutputPart<'a> {
    pub(super) fn encode(self, form: &str) -> Result<String, SaveError> {
        let Self { number, first, step, content } = self;
        if !step.is_empty() {
            check_name(step)?;
        }
        check_size(content.text(), SAVED_BYTES_MAX)?;
        Ok(format!("{form}{number} {first} {} {step}\n{}", content.count(), content.text()))
    }

    pub(super) fn decode(detail: &'a str) -> Option<Self> {
        let (head, text) = detail.split_once('\n')?;
        let mut fields = head.splitn(4, ' ');
        let (number, first) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let count = fields.next()?.parse().ok()?;

        let content = match text {
            RESET => OutputContent::Reset,
            TRUNCATED => OutputContent::Truncated,
            json => OutputContent::Values { count, json },
        };
        Some(Self { number, first, step: fields.next()?, content })
    }
}

const RESET: &str = "reset";
const TRUNCATED: &str = "truncated";
