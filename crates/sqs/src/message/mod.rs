//! Messages: their attributes, their form as records, and the handles of their deliveries.

pub(crate) mod attribute;
pub(crate) mod handle;
pub(crate) mod outgoing;
pub(crate) mod record;

use crate::error::Error;
use crate::input::Fields;

/// Reads a group id, deduplication id or receive attempt id.
pub(crate) fn id_parameter<'a>(input: &'a Fields<'_>, name: &str) -> Result<Option<&'a str>, Error> {
    let invalid =
        || Error::invalid(format!("{name} must have 1 to {ID_BYTES_MAX} ASCII letters, digits or punctuation"));
    input.text(name)?.map(|text| as_id(text.as_bytes()).ok_or_else(invalid)).transpose()
}

fn as_id(bytes: &[u8]) -> Option<&str> {
    let is_valid = (1..=ID_BYTES_MAX).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_graphic);
    str::from_utf8(bytes).ok().filter(|_| is_valid)
}

/// The `SequenceNumber` of a FIFO message. It always has 20 digits, so that it also sorts as text.
pub(crate) fn sequence_number(seq: mortarmq_types::Seq) -> String {
    format!("1{:019}", seq.get())
}

const ID_BYTES_MAX: usize = 128;
