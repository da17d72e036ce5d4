//! Records the history of the demo's clients and runs the checker on it at the end.

use std::borrow::Cow;
use std::path::{Path, PathBuf};

use mortarmq_admin_api::BalanceView;
use mortarmq_check::{Report, check};
use mortarmq_client::{Client, ClientOptions, Recording};
use mortarmq_history::{Limits, Order, PathInfo, Reader, Record, Recorder, Run};

use crate::child;
use crate::commands::balance;
use crate::errors::{Failure, chain};
use crate::session;

/// A history that is being recorded.
pub(super) struct History {
    recorder: Recorder,
    recording: Recording,
    file: PathBuf,
}

impl History {
    /// Starts the history with a `run` record that describes the consumer groups.
    pub(super) fn begin(folder: &Path, paths: Vec<PathInfo<'static>>) -> Result<Self, Failure> {
        let file = folder.join("history.jsonl.zst");
        let recorder =
            Recorder::create(&file, mortarmq_history::Options::default()).map_err(|error| unwritten(&error))?;
        let run = Run { v: mortarmq_history::VERSION, run: Some(Cow::Borrowed("demo")), lease_ms: None, paths };
        recorder.record(&Record::Run(run));
        // Values are unique, so each serves as its message's id.
        let recording = Recording::by_value(recorder.clone(), |value| String::from_utf8(value.to_vec()).ok());
        Ok(Self { recorder, recording, file })
    }

    /// Connects to a node and records the client's operations under `name`.
    pub(super) async fn connect_to(&self, server: &str, name: &str) -> Result<Client, Failure> {
        let options = ClientOptions { servers: vec![server.to_owned()], ..self.options(name) };
        Client::connect(options).await.map_err(|error| session::failure(&error))
    }

    /// Returns client options that record operations under `name`.
    pub(super) fn options(&self, name: &str) -> ClientOptions {
        let recording = Some(self.recording.clone());
        ClientOptions { name: name.to_owned(), recording, ..ClientOptions::default() }
    }

    /// Returns the recorder, for a client that writes its own records.
    pub(super) fn recorder(&self) -> Recorder {
        self.recorder.clone()
    }

    /// Records that a node was killed at `call_ns` and was ready again at `ret_ns`.
    pub(super) fn killed(&self, node: u16, call_ns: u64, ret_ns: u64) {
        self.recorder.record(&child::kill_record(node, call_ns, ret_ns));
    }

    /// Ends the history with the final counters and runs the checker. In strict mode, faults excuse nothing.
    pub(super) fn judge(self, balance: &BalanceView, is_strict: bool) -> Result<Report, Failure> {
        self.recorder.record(&balance::end_record(balance, Recording::now_ns()));
        self.recorder.finish().map_err(|error| unwritten(&error))?;
        let files = [self.file.clone()];
        let open = || Reader::open(&files, Limits::default());
        let options = mortarmq_check::Options { is_strict, ..mortarmq_check::Options::default() };
        let judged = check(&open, &options, &mut |_| {});
        judged.map_err(|error| super::failed(&chain(&error)))
    }
}

/// Describes a consumer group that has the default settings, except for `max_attempts`.
pub(super) fn path_info(topic: &'static str, group: &str, max_attempts: u32) -> PathInfo<'static> {
    PathInfo {
        path: format!("{topic}/{group}").into(),
        topic: Cow::Borrowed(topic),
        lease_ms: Some(LEASE_MS),
        max_attempts: Some(max_attempts),
        order: Some(Order::Key),
        dlq: Some(format!("$dlq.{topic}").into()),
        source: None,
    }
}

fn unwritten(error: &dyn std::error::Error) -> Failure {
    Failure::local(format!("cannot record the history: {}", chain(error)), "set TMPDIR to a directory with free space")
}

/// The default lease of a group.
const LEASE_MS: u64 = 30_000;
