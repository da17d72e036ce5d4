//! The history format: the operations that a broker's clients performed and the results they observed, as JSON Lines.
//!
//! This crate has only the format: record types, a reader and a writer. It is independent of any broker, including MortarMQ, and
//! validates no guarantees; the `check` crate does that. The format is specified in `docs/reference/history-format.md`.
//!
//! - [`Record`] is one line and borrows its strings from it. [`record`] has the record types and [`words`] the enumerated values.
//! - `source` decompresses a file and splits it into lines; `parse` turns a line into a record, and also reads Narad's format.
//! - [`Reader`] reads one or more files (plain, zstd or gzip) in constant memory:
//!
//! ```no_run
//! # fn main() -> Result<(), mortarmq_history::ReadError> {
//! use mortarmq_history::{Limits, Reader, Record};
//!
//! let mut reader = Reader::open(&["history.jsonl.zst".into(), "faults.jsonl".into()], Limits::default())?;
//! while let Some(line) = reader.next_line()? {
//!     match line.content {
//!         Ok(Record::Publish(publish)) => println!("{} published at {}", publish.msg, publish.call),
//!         Ok(_) => {}
//!         Err(unreadable) => println!("{}:{}: {unreadable}", line.at.file, line.at.line),
//!     }
//! }
//! println!("{} records, {} unreadable lines", reader.counts().records, reader.counts().unreadable);
//! # Ok(())
//! # }
//! ```
//!
//! - [`Recorder`] writes a history during a run. It blocks the caller rather than drop a record.
//!
//! A malformed line is returned as an ordinary item, so it never ends the read; only a file that cannot be opened or read does.
//! The lines of one file are returned in file order. Several files are merged by the call time of their next line, which keeps
//! the output roughly in time order if each file is, and guarantees nothing otherwise.
//!
//! This crate is internal, and may change in any release. Programs use `mortarmq-client`, which re-exports what they need.

#![warn(missing_docs)]

mod parse;
mod reader;
mod recorder;
mod source;

pub mod record;
pub mod words;

pub use parse::{Dialect, Unreadable, VERSION, parse_line};
pub use reader::{Counts, Limits, LineAt, ReadError, ReadLine, Reader};
pub use record::{
    Balance, Counters, Deliver, End, Extend, Fault, Nack, Operate, PathInfo, Publish, Pull, Record, Run, Scrape, Settle,
};
pub use recorder::{Options, RecordError, Recorder, write_line};
pub use source::{Packing, Source};
pub use words::{Cause, NackTo, OperateAction, OperateKind, Order, Outcome, Visibility};
