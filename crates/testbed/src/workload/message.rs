//! Messages whose value starts with a unique id.

use mortarmq_client::Message;

/// A message to publish.
pub struct Draft {
    /// Unique within the workload, and without spaces.
    pub id: String,
    /// Empty if the message has no key.
    pub key: String,
    /// The payload.
    pub value: Vec<u8>,
    /// The delay before the first delivery.
    pub delay_ms: Option<u64>,
}

impl Draft {
    /// Creates a message without a key or a delay.
    pub fn new(id: String, filler_bytes: usize) -> Self {
        Self { value: value_of(&id, filler_bytes), id, key: String::new(), delay_ms: None }
    }

    pub(super) fn message(&self) -> Message<'_> {
        Message { key: self.key.as_bytes(), delay_ms: self.delay_ms, ..Message::of(&self.value) }
    }
}

/// Builds a value that starts with the message's id. It is a JSON string, which the HTTP API passes through unchanged.
pub fn value_of(id: &str, filler_bytes: usize) -> Vec<u8> {
    let mut value = format!("\"{id} ").into_bytes();
    value.resize(value.len() + filler_bytes, b'.');
    value.push(b'"');
    value
}

/// Extracts the id from the start of a value.
pub fn id_of(value: &[u8]) -> Option<String> {
    let value = value.strip_prefix(b"\"")?;
    let end = value.iter().position(|byte| *byte == b' ')?;
    String::from_utf8(value[..end].to_vec()).ok()
}

/// Hashes a value in the same way as the client library's recording.
pub fn hash_of(value: &[u8]) -> String {
    format!("{:016x}", xxhash_rust::xxh3::xxh3_64(value))
}
