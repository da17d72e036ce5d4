//! Marks: the fields `visibility`, `action` and `priority`, which refine the meaning of a record.
//!
//! A mark is not part of a [`Record`], because programs build and match those exhaustively. It is read from a line and written
//! with a record.

use std::sync::LazyLock;

use memchr::memmem::Finder;
use serde::{Deserialize, Serialize};

use crate::record::{Operate, Record};
use crate::recorder::write_line;
use crate::words::OperateKind;

/// A refinement of a record: the meaning of a settle under a visibility timeout, the action of an `operate`, or a priority.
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
    /// A purge of one message that is not leased. Once it is confirmed, the message is not delivered to the group again.
    Cancel,
    /// A revoke that ends no lease, but changes the due time of one message.
    Reschedule,
    /// A revoke that ends no lease, but pauses the group.
    Pause,
    /// A revoke that ends no lease, but resumes the group.
    Resume,
    /// The priority of a publish or delivery.
    Priority(u8),
    /// A revoke that ends no lease, but sets the group's limit on the leases of one key; 0 = none.
    LimitKeys(u32),
    /// A purge that changes nothing. The broker has reported that a later message of the same key superseded this one.
    Superseded,
}

impl Mark {
    /// Reads the mark of the line that `record` was parsed from. A value that is unknown, or does not fit the record, is no mark.
    #[must_use]
    pub fn of(record: &Record<'_>, line: &[u8]) -> Option<Self> {
        // Few lines have a mark, and a search is much cheaper than a second parse.
        static VISIBILITY: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(br#""visibility""#));
        static PRIORITY: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(br#""priority""#));

        let mark = match record {
            Record::Ack(_) | Record::Extend(_) => {
                VISIBILITY.find(line)?;
                serde_json::from_slice::<VisibilityField>(line).ok()?.visibility
            }
            Record::Publish(_) | Record::Deliver(_) => {
                PRIORITY.find(line)?;
                Self::Priority(serde_json::from_slice::<PriorityField>(line).ok()?.priority)
            }
            Record::Operate(_) => serde_json::from_slice::<ActionField>(line).ok()?.action,
            _ => return None,
        };
        mark.fits(record).then_some(mark)
    }

    const fn fits(self, record: &Record<'_>) -> bool {
        use OperateKind::{Purge, Revoke};

        match self {
            Self::AckMessage | Self::AckHidden => matches!(record, Record::Ack(_)),
            Self::Hide | Self::Repeat => matches!(record, Record::Extend(_)),
            Self::Cancel | Self::Superseded => {
                matches!(record, Record::Operate(Operate { kind: Purge, msg: Some(_), .. }))
            }
            Self::Reschedule => matches!(record, Record::Operate(Operate { kind: Revoke, msg: Some(_), .. })),
            Self::Pause | Self::Resume | Self::LimitKeys(_) => {
                matches!(record, Record::Operate(Operate { kind: Revoke, .. }))
            }
            Self::Priority(_) => matches!(record, Record::Publish(_) | Record::Deliver(_)),
        }
    }
}

/// As [`write_line`], with a mark. One that does not fit the record is left out.
///
/// # Panics
/// Never: every record can be serialized.
pub fn write_marked_line(line: &mut Vec<u8>, record: &Record<'_>, mark: Option<Mark>) {
    match mark.filter(|mark| mark.fits(record)) {
        None => write_line(line, record),
        Some(Mark::Priority(priority)) => write_with(line, record, PriorityField { priority }),
        Some(action) if matches!(record, Record::Operate(_)) => write_with(line, record, ActionField { action }),
        Some(visibility) => write_with(line, record, VisibilityField { visibility }),
    }
}

fn write_with(line: &mut Vec<u8>, record: &Record<'_>, field: impl Serialize) {
    #[derive(Serialize)]
    struct Marked<'r, 'a, F> {
        #[serde(flatten)]
        record: &'r Record<'a>,
        #[serde(flatten)]
        field: F,
    }

    serde_json::to_writer(&mut *line, &Marked { record, field }).expect("serializing a record to memory cannot fail");
    line.push(b'\n');
}

// Each field is parsed alone, because a record ignores the others whatever their type.
#[derive(Deserialize, Serialize)]
struct VisibilityField {
    visibility: Mark,
}

#[derive(Deserialize, Serialize)]
struct ActionField {
    action: Mark,
}

#[derive(Deserialize, Serialize)]
struct PriorityField {
    priority: u8,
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
    fn actions_and_priorities_round_trip() {
        for (op, more, mark) in [
            ("operate", r#","kind":"purge","action":"cancel""#, Some(Mark::Cancel)),
            ("operate", r#","kind":"revoke","action":"reschedule""#, Some(Mark::Reschedule)),
            ("operate", r#","kind":"revoke","action":"pause""#, Some(Mark::Pause)),
            ("operate", r#","kind":"revoke","action":{"limit_keys":3}"#, Some(Mark::LimitKeys(3))),
            ("operate", r#","kind":"purge","action":"superseded""#, Some(Mark::Superseded)),
            ("operate", r#","kind":"replay","action":"cancel""#, None),
            ("deliver", r#","priority":3,"visibility":30"#, Some(Mark::Priority(3))),
            ("deliver", r#","priority":"high""#, None),
        ] {
            let given = line(op, more);
            let mut written = Vec::new();
            write_marked_line(&mut written, &read(&given).0, mark);

            assert_eq!(read(&given).1, mark, "{given}");
            assert_eq!(read(&String::from_utf8_lossy(&written)), read(&given));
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
