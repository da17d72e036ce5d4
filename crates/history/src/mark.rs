//! Marks: the field `visibility`, which says that an ack or extend belongs to a visibility timeout and not to a fenced lease.
//!
//! A mark is not part of a [`Record`], because programs build and match those exhaustively. It is read from a line and written
//! with a record.

use std::sync::LazyLock;

use memchr::memmem::Finder;
use serde::{Deserialize, Serialize};

use crate::record::Record;
use crate::recorder::write_line;

/// The meaning of an ack or extend under a visibility timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Mark {
    /// An ack of the message. It succeeds whatever happened since its delivery, and ends any later lease.
    AckMessage,
    /// An ack that may succeed after its lease has ended, but not after a later delivery.
    AckHidden,
    /// An extend that may shorten its lease, or hide the message after the lease has ended. With 0 ms it nacks a live lease.
    Hide,
    /// An extend by a repeated receive. It needs a live lease, and may shorten it.
    Repeat,
}

impl Mark {
    /// Reads the mark of the line that `record` was parsed from. A value that is unknown, or does not fit the record, is no mark.
    #[must_use]
    pub fn of(record: &Record<'_>, line: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Marked {
            visibility: Option<Mark>,
        }
        // Few lines have the field, and a search is much cheaper than a second parse.
        static FIELD: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(br#""visibility""#));
        if !matches!(record, Record::Ack(_) | Record::Extend(_)) {
            return None;
        }
        FIELD.find(line)?;
        serde_json::from_slice::<Marked>(line).ok()?.visibility.filter(|mark| mark.fits(record))
    }

    const fn fits(self, record: &Record<'_>) -> bool {
        match self {
            Self::AckMessage | Self::AckHidden => matches!(record, Record::Ack(_)),
            Self::Hide | Self::Repeat => matches!(record, Record::Extend(_)),
        }
    }
}

/// As [`write_line`], with a mark. One that does not fit the record is left out.
///
/// # Panics
/// Never: every record can be serialized.
pub fn write_marked_line(line: &mut Vec<u8>, record: &Record<'_>, mark: Option<Mark>) {
    #[derive(Serialize)]
    struct Marked<'r, 'a> {
        #[serde(flatten)]
        record: &'r Record<'a>,
        visibility: Mark,
    }
    let Some(visibility) = mark.filter(|mark| mark.fits(record)) else { return write_line(line, record) };
    serde_json::to_writer(&mut *line, &Marked { record, visibility })
        .expect("serializing a record to memory cannot fail");
    line.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::{Mark, write_marked_line};
    use crate::{Dialect, Record, parse_line};

    fn line(op: &str, more: &str) -> String {
        format!(r#"{{"op":"{op}","path":"p","msg":"visibility","call":1,"ret":2,"outcome":"ok"{more}}}"#)
    }

    fn read(line: &str) -> (Record<'_>, Option<Mark>) {
        let record = parse_line(line.trim_end().as_bytes(), &mut Dialect::Ours).expect("a record");
        let mark = Mark::of(&record, line.as_bytes());
        (record, mark)
    }

    #[test]
    fn a_mark_is_written_as_it_is_read() {
        for (op, name, mark) in [
            ("ack", "ack_message", Mark::AckMessage),
            ("ack", "ack_hidden", Mark::AckHidden),
            ("extend", "hide", Mark::Hide),
            ("extend", "repeat", Mark::Repeat),
        ] {
            let (marked, plain) = (line(op, &format!(r#","visibility":"{name}""#)), line(op, ""));
            assert_eq!(read(&marked), (read(&plain).0, Some(mark)));
            let mut written = Vec::new();
            write_marked_line(&mut written, &read(&plain).0, Some(mark));
            assert_eq!(String::from_utf8_lossy(&written), marked + "\n");
        }
    }

    #[test]
    fn a_line_with_any_other_value_reads_as_without_it() {
        let plain = line("ack", "");
        assert_eq!(read(&plain).1, None);
        for value in ["30", "null", r#""public""#, r#""hide""#, "[1]"] {
            assert_eq!(read(&line("ack", &format!(r#","visibility":{value}"#))), read(&plain), "{value}");
        }
    }
}
