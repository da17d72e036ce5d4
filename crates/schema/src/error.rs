//! The errors. Their messages go to clients, so they are short and quote no payload value or reference target.

/// The reason why a document is not accepted as a schema.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid schema: {0}")]
pub struct SchemaError(pub(crate) String);

/// The reason why a schema rejects a payload.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("schema: {0}")]
pub struct Violation(pub(crate) String);

/// The reason why a schema cannot follow the previous version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Incompatible {
    /// It is stricter, or removes a property.
    #[error("schema is not backward compatible: {0}")]
    Breaking(String),
    /// It may be compatible, but no rule shows that.
    #[error("cannot prove that the schema is backward compatible: {0}")]
    Unproven(String),
}

impl SchemaError {
    pub(crate) fn at(keyword: &str, pointer: &str, problem: &str) -> Self {
        Self(describe(keyword, pointer, problem))
    }
}

/// Formats a problem with a keyword at a JSON Pointer.
pub(crate) fn describe(keyword: &str, pointer: &str, problem: &str) -> String {
    let place = if pointer.is_empty() { "the root".to_owned() } else { quote(pointer) };
    format!("{} at {place} {problem}", quote(keyword))
}

/// Quotes a client's text, shortened and without control characters.
pub(crate) fn quote(text: &str) -> String {
    format!("'{}'", shorten(text, QUOTE_BYTES_MAX))
}

pub(crate) fn shorten(text: &str, bytes_max: usize) -> String {
    let kept = &text[..text.floor_char_boundary(bytes_max)];
    let ellipsis = if kept.len() < text.len() { "..." } else { "" };
    kept.replace(char::is_control, "?") + ellipsis
}

/// A message has at most three quotes and must fit in 2 KiB.
const QUOTE_BYTES_MAX: usize = 512;
