//! A named value that a running job has saved. Like a result, it is the detail of a ledger event, so the state does not hold it.

/// The longest result or saved value, in bytes of JSON text.
pub const VALUE_BYTES_MAX: usize = 64 << 10;
const NAME_BYTES_MAX: usize = 200;

/// The detail of a [`Saved`](super::LedgerKind::Saved) event: `NUMBER NAME`, a line feed, and the value.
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
    #[error(
        "the value has {bytes} bytes, and the limit is {VALUE_BYTES_MAX}: store it elsewhere, and save a reference"
    )]
    TooLarge { bytes: usize },
}

impl<'a> SavedValue<'a> {
    /// The detail of the save's event.
    ///
    /// # Errors
    /// If the name or the value is beyond its limit.
    pub fn encode(self) -> Result<String, SaveError> {
        let Self { number, name, json } = self;
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
            return Err(SaveError::Name);
        }
        if json.len() > VALUE_BYTES_MAX {
            return Err(SaveError::TooLarge { bytes: json.len() });
        }
        Ok(format!("{number} {name}\n{json}"))
    }

    /// Reads the detail of a save's event.
    #[must_use]
    pub fn decode(detail: &'a str) -> Option<Self> {
        let (head, json) = detail.split_once('\n')?;
        let (number, name) = head.split_once(' ')?;
        Some(Self { number: number.parse().ok()?, name, json })
    }
}

#[cfg(test)]
mod tests {
    use super::SavedValue;

    #[test]
    fn detail_keeps_its_bytes() {
        let value = SavedValue { number: 7, name: "page 2", json: "[\n1]" };
        assert_eq!(value.encode().as_deref(), Ok("7 page 2\n[\n1]"));
        assert_eq!(SavedValue::decode("7 page 2\n[\n1]"), Some(value));
    }
}
