//! Sources of messages for `pub`: the command-line argument, a file or stdin.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::sync::Arc;

use bytes::Bytes;
use mortarmq_text::file::{Form, Lines, read_bytes};
use mortarmq_wire::frame::MAX_VALUE_LEN;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::Args;
use crate::errors::Failure;
use crate::output::warn;

/// A message to send.
pub(super) struct Item {
    /// The key, if the input gives one.
    pub(super) key: Option<Bytes>,
    pub(super) value: Bytes,
    /// Its share of [`MEMORY_BYTES`], to be held until it is confirmed.
    pub(super) memory: OwnedSemaphorePermit,
}

/// The key and the value of a message, or the reason why the input ends.
type Entry = Result<(Option<Bytes>, Bytes), Failure>;

/// The messages to publish. Reading them may block.
pub(super) struct Source(Box<dyn Iterator<Item = Entry> + Send>);

impl Source {
    /// Selects the source from the arguments.
    ///
    /// # Errors
    /// If they specify no source or two, the input is unreadable or too large, or one idempotency key has several messages.
    pub(super) fn new(args: &Args) -> Result<Self, Failure> {
        let size = args.size.unwrap_or(0);
        if size > MAX_VALUE_LEN {
            let what = format!("--size {size} exceeds the protocol limit of {MAX_VALUE_LEN} bytes (nothing was sent)");
            return Err(Failure::arguments(what, "pass a smaller size"));
        }
        let text = args.value.clone().filter(|value| value != "-");
        let has_input = args.file.is_some() || args.value.as_deref() == Some("-");
        let numbers = 1..=args.count();
        let source = match text {
            Some(_) if args.lines => {
                return Err(Failure::arguments(
                    "--lines reads from stdin and cannot be combined with VALUE",
                    "omit one of them",
                ));
            }
            Some(text) if !args.raw && args.count.is_some() => Self(Box::new(
                numbers.map(move |n| Ok((None, filled(text.replace("{n}", &n.to_string()).into(), size)))),
            )),
            None if args.lines => lines(args)?,
            None if !has_input && args.size.is_none() => {
                let remedy = "pass a VALUE, - for stdin, --file FILE, --lines or --size BYTES";
                return Err(Failure::arguments("no value to publish", remedy));
            }
            text => {
                let value = match has_input {
                    true => read_bytes(input(args)?, MAX_VALUE_LEN).map_err(|error| unreadable(&error))?,
                    false => text.unwrap_or_default().into(),
                };
                let value = filled(value, size);
                Self(Box::new(numbers.map(move |_| Ok((None, value.clone())))))
            }
        };
        // Repeats of one value lose nothing under one key.
        let is_varied = args.lines || (!args.raw && args.value.as_ref().is_some_and(|value| value.contains("{n}")));
        let has_one_key = args.idempotency_key.as_ref().is_some_and(|key| !key.contains("{n}"));
        if is_varied && has_one_key { source.only_one() } else { Ok(source) }
    }

    /// Rejects a second message before the first is sent. Under one idempotency key, the broker would discard it.
    fn only_one(self) -> Result<Self, Failure> {
        let first: Vec<Entry> = self.0.take(2).collect();
        if first.len() > 1 {
            let what = "several messages have the same idempotency key, so only one would be stored (nothing was sent)";
            return Err(Failure::arguments(what, "number the keys: --idempotency-key 'KEY-{n}'"));
        }
        Ok(Self(Box::new(first.into_iter())))
    }

    /// Reads on the caller's thread.
    pub(super) fn entries(self) -> impl Iterator<Item = Entry> {
        self.0
    }

    /// Reads ahead on a thread of its own, which is detached because it may still be blocked on stdin when the command ends.
    pub(super) fn start(self) -> mpsc::Receiver<Result<Item, Failure>> {
        let (sender, items) = mpsc::channel(AHEAD);
        let (runtime, budget) = (tokio::runtime::Handle::current(), Arc::new(Semaphore::new(MEMORY_BYTES)));
        std::thread::spawn(move || {
            for entry in self.0 {
                let is_last = entry.is_err();
                let item = entry.map(|(key, value)| {
                    let bytes = value.len() + key.as_ref().map_or(0, Bytes::len);
                    let memory = runtime.block_on(Arc::clone(&budget).acquire_many_owned(bytes as u32));
                    Item { key, value, memory: memory.expect("the semaphore is never closed") }
                });
                if sender.blocking_send(item).is_err() || is_last {
                    return;
                }
            }
        });
        items
    }
}

fn input(args: &Args) -> Result<Box<dyn BufRead + Send>, Failure> {
    match args.file.as_ref().filter(|path| path.as_os_str() != "-") {
        None => Ok(Box::new(BufReader::new(io::stdin()))),
        Some(path) => match File::open(path) {
            Ok(file) => Ok(Box::new(BufReader::new(file))),
            Err(error) => Err(Failure::arguments(format!("cannot read {}: {error}", path.display()), "check the path")),
        },
    }
}

fn lines(args: &Args) -> Result<Source, Failure> {
    let separator = args.key_separator.as_ref().map(|text| text.replace("\\t", "\t"));
    let lines = Lines::new(input(args)?, if args.raw { Form::Raw } else { Form::Text }, MAX_VALUE_LEN);
    let mut warns_of_empty = !args.raw;
    Ok(Source(Box::new(lines.zip(1_u64..).map(move |(line, number)| {
        let line = Bytes::from(line.map_err(|error| unreadable(&error))?);
        if line.is_empty() && separator.is_none() && std::mem::take(&mut warns_of_empty) {
            warn(format_args!("line {number} is empty; each such line is published as an empty message"));
        }

        let Some(separator) = &separator else { return Ok((None, line)) };
        match line.windows(separator.len()).position(|part| part == separator.as_bytes()) {
            Some(at) => Ok((Some(line.slice(..at)), line.slice(at + separator.len()..))),
            None => Err(Failure::arguments(
                format!("no {separator:?} ends a key"),
                "start a line without a key with the separator",
            )),
        }
    }))))
}

fn filled(mut value: Vec<u8>, size: usize) -> Bytes {
    if value.len() < size {
        value.resize(size, b'.');
    }
    Bytes::from(value)
}

fn unreadable(error: &io::Error) -> Failure {
    let what = format!("cannot read the input: {error}");
    match error.kind() {
        io::ErrorKind::FileTooLarge => Failure::arguments(what, "split it into smaller messages"),
        io::ErrorKind::InvalidData => Failure::arguments(what, "convert it, or pass --raw to send its bytes"),
        _ => Failure::local(what, "check the input; the printed rows show which messages were stored"),
    }
}

/// The number of messages that are read ahead of the sender.
const AHEAD: usize = 64;
/// The limit on messages that are read and not yet confirmed. It holds at least two of the largest size.
const MEMORY_BYTES: usize = 32 << 20;

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::{Args, Source, filled};

    #[derive(Parser)]
    struct Requested {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn values_are_numbered_and_then_padded() {
        let requested = Requested::parse_from(["pub", "orders", "m{n}", "--count", "3", "--size", "4"]);
        let values: Vec<_> = Source::new(&requested.args).unwrap().0.map(|entry| entry.unwrap().1).collect();
        assert_eq!(values, ["m1..", "m2..", "m3.."]);
        assert_eq!(filled(b"longer".to_vec(), 3), "longer");
    }
}
