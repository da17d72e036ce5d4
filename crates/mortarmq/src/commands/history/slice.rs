//! `history slice FILE…`.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;

use mortarmq_history::{Extend, Nack, Record, write_line};

use super::out_file::OutFile;
use super::{each_line, open};
use crate::confirm::ConfirmArgs;
use crate::errors::Failure;
use crate::output::{Progress, grouped, note};

/// Extract matching records from a history
///
/// A record must match every filter; a repeated filter matches any of its values. `run` and `fault` records are always
/// kept. `scrape` and `end` records are dropped by any filter except --path, because their counters would no longer
/// match the other records.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq history slice history.jsonl --msg m-42\n  \
        mortarmq history slice history.jsonl --path orders/billing --out billing.jsonl")]
pub(crate) struct Args {
    /// History files to read and merge
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Keep the records of this message id
    #[arg(long, value_name = "ID")]
    msg: Vec<String>,
    /// Keep the records of this consumer group (TOPIC/GROUP) and the publishes to its topic
    #[arg(long, value_name = "PATH")]
    path: Vec<String>,
    /// Keep the records of this client
    #[arg(long, value_name = "NAME")]
    client: Vec<String>,
    /// Drop operations that returned before this time, on the history's clock, in nanoseconds or with a unit
    #[arg(long, value_name = "NS", value_parser = mortarmq_text::units::nanoseconds)]
    from: Option<u64>,
    /// Keep only operations called before this time, on the history's clock, in nanoseconds or with a unit
    #[arg(long, value_name = "NS", value_parser = mortarmq_text::units::nanoseconds)]
    to: Option<u64>,
    /// Write to this file instead of stdout; a .zst or .gz extension selects compression
    #[arg(long, short, value_name = "FILE", value_parser = mortarmq_text::path::expand)]
    out: Option<PathBuf>,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Reads all the files and writes the matching records.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let mut reader = open(&args.files)?;
    let out = args.out.as_ref().map(|out| OutFile::create(out, &args.files, args.confirm)).transpose()?;
    let mut stdout = std::io::BufWriter::new(std::io::stdout().lock());
    let mut chosen = Chosen::new(args);
    let (mut kept, mut text) = (0_u64, Vec::new());
    let progress = if args.out.is_some() { Progress::of("lines", None) } else { Progress::beside_rows("lines", None) };
    each_line(&mut reader, progress, |line| {
        let Ok(record) = &line.content else { return Ok(()) };
        let Some(record) = chosen.keep(record) else { return Ok(()) };
        kept += 1;
        match &out {
            Some(out) => out.recorder.record(&record),
            None => {
                text.clear();
                write_line(&mut text, &record);
                let json = crate::output::json_for_terminal(String::from_utf8_lossy(&text).into_owned());
                stdout.write_all(json.as_bytes()).map_err(Failure::from_stdout)?;
            }
        }
        Ok(())
    })?;
    stdout.flush().map_err(Failure::from_stdout)?;
    out.map_or(Ok(()), |out| out.finish(&reader))?;
    note(format_args!("kept {} of {} records", grouped(kept), grouped(reader.counts().records)));
    Ok(())
}

/// The record filter.
struct Chosen<'a> {
    args: &'a Args,
    /// Topics that feed a selected group, according to the `run` records read so far.
    topics: BTreeSet<String>,
}

impl<'a> Chosen<'a> {
    fn new(args: &'a Args) -> Self {
        // Assume TOPIC/GROUP naming; `run` records may add more topics.
        let topic = |path: &String| path.rsplit_once('/').map_or(path.as_str(), |(topic, _)| topic).to_owned();
        Self { args, topics: args.path.iter().map(topic).collect() }
    }

    /// Returns the record if it matches. An `end` record is trimmed to the selected groups.
    fn keep<'r>(&mut self, record: &'r Record<'r>) -> Option<Cow<'r, Record<'r>>> {
        let whole_paths = self.args.msg.is_empty() && self.args.client.is_empty() && !self.has_times();
        let is_kept = match record {
            Record::Run(run) => {
                for path in &run.paths {
                    if self.is_path(&path.path) {
                        self.topics.extend([&path.topic].into_iter().chain(&path.source).map(ToString::to_string));
                    }
                }
                true
            }
            Record::Fault(_) => true,
            Record::Publish(publish) => {
                (self.args.path.is_empty() || self.topics.contains(&*publish.topic))
                    && self.is_msg(&publish.msg)
                    && self.is_client(publish.client.as_deref())
                    && self.is_time(record)
            }
            Record::Deliver(deliver) => {
                self.is_path(&deliver.path)
                    && self.is_msg(&deliver.msg)
                    && self.is_client(deliver.client.as_deref())
                    && self.is_time(record)
            }
            Record::Pull(pull) => {
                self.args.msg.is_empty()
                    && pull.path.as_deref().is_some_and(|path| self.is_path(path))
                    && self.is_client(pull.client.as_deref())
                    && self.is_time(record)
            }
            Record::Ack(settle) | Record::Nack(Nack { settle, .. }) | Record::Extend(Extend { settle, .. }) => {
                self.is_path(&settle.path)
                    && self.is_msg(&settle.msg)
                    && self.is_client(settle.client.as_deref())
                    && self.is_time(record)
            }
            // A group-wide operation affects every message, and a `leave` explains other clients' redeliveries.
            Record::Operate(operate) => {
                self.is_path(&operate.path)
                    && operate.msg.as_deref().is_none_or(|msg| self.is_msg(msg))
                    && self.is_time(record)
            }
            Record::Scrape(scrape) => whole_paths && self.is_path(&scrape.path),
            Record::End(end) if whole_paths => {
                let mut end = end.clone();
                end.balance.retain(|balance| self.is_path(&balance.path));
                return Some(Cow::Owned(Record::End(end)));
            }
            Record::End(_) => false,
        };
        is_kept.then_some(Cow::Borrowed(record))
    }

    fn has_times(&self) -> bool {
        self.args.from.is_some() || self.args.to.is_some()
    }

    fn is_path(&self, path: &str) -> bool {
        is_any(&self.args.path, path)
    }

    fn is_msg(&self, msg: &str) -> bool {
        is_any(&self.args.msg, msg)
    }

    fn is_client(&self, client: Option<&str>) -> bool {
        self.args.client.is_empty() || client.is_some_and(|client| is_any(&self.args.client, client))
    }

    fn is_time(&self, record: &Record<'_>) -> bool {
        let Some((call, ret)) = record.interval() else { return true };
        let is_late = self.args.from.is_none_or(|from| ret.is_none_or(|ret| ret >= from));
        is_late && self.args.to.is_none_or(|to| call < to)
    }
}

fn is_any(values: &[String], value: &str) -> bool {
    values.is_empty() || values.iter().any(|known| known == value)
}
