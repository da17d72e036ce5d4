//! Signals: the named values that others send to a job. `apply` cannot read the ledger, so it stores every one, and the reader takes
//! the oldest of each name.

use super::saved_value::{SaveError, VALUE_BYTES_MAX, check_name, check_size};

/// The signals that a job holds before it has used them. The reader ignores any further one.
pub const UNUSED_SIGNALS_MAX: usize = 100;

/// The detail of a [`Signaled`](super::LedgerKind::Signaled) event: the name, a line feed, and the value. Needs apply version 6.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Signal<'a> {
    pub name: &'a str,
    /// JSON text, which the state machine does not parse.
    pub json: &'a str,
}

impl<'a> Signal<'a> {
    /// The detail of the event.
    ///
    /// # Errors
    /// If the name or the value is beyond its limit.
    pub fn encode(self) -> Result<String, SaveError> {
        check_name(self.name)?;
        check_size(self.json, VALUE_BYTES_MAX)?;
        Ok([self.name, "\n", self.json].concat())
    }

    /// Reads the detail of an event.
    #[must_use]
    pub fn decode(detail: &'a str) -> Option<Self> {
        detail.split_once('\n').map(|(name, json)| Self { name, json })
    }
}

#[cfg(test)]
mod tests {
    use super::Signal;

    #[test]
    fn detail_keeps_its_bytes() {
        let signal = Signal { name: "a b", json: "[\n1]" };
        assert_eq!(signal.encode().as_deref(), Ok("a b\n[\n1]"));
        assert_eq!(Signal::decode("a b\n[\n1]"), Some(signal));
    }
}
