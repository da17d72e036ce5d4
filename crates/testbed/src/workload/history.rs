//! Records the history of a workload, and runs the checker on it. Times are those of [`Recording::now_ns`].

use std::path::{Path, PathBuf};

use mortarmq_admin_api::{BalanceView, PathBalance};
use mortarmq_check::Report;
use mortarmq_client::{ClientOptions, Recording};
use mortarmq_history::{
    Balance, Counters, End, Fault, Limits, Options, PathInfo, Reader, Record, RecordError, Recorder, Run, Scrape,
    VERSION,
};

use super::{Result, id_of};

/// A history that is being recorded. Clones write to the same file.
#[derive(Clone)]
pub struct History {
    recorder: Recorder,
    file: PathBuf,
}

impl History {
    /// Creates or truncates the file. Its extension selects the compression.
    pub fn create(file: &Path) -> Result<Self, RecordError> {
        Ok(Self { recorder: Recorder::create(file, Options::default())?, file: file.to_owned() })
    }

    /// Makes clients with these options record their operations.
    pub fn attach(&self, options: ClientOptions) -> ClientOptions {
        ClientOptions { recording: Some(Recording::by_value(self.recorder.clone(), id_of)), ..options }
    }

    /// Appends a record.
    pub fn record(&self, record: &Record<'_>) {
        self.recorder.record(record);
    }

    /// Records the run's name and the settings of its groups.
    pub fn record_run(&self, name: &str, paths: Vec<PathInfo<'_>>) {
        self.record(&Record::Run(Run { v: VERSION, run: Some(name.into()), lease_ms: None, paths }));
    }

    /// Records a fault that began at `call_ns` and has just ended.
    pub fn record_fault(&self, kind: &str, node: Option<usize>, call_ns: u64) {
        let node = node.map(|node| node.to_string().into());
        self.record(&Record::Fault(Fault { kind: kind.into(), node, call: call_ns, ret: Some(Recording::now_ns()) }));
    }

    /// Records counters that were requested at `call_ns` and have just arrived.
    pub fn record_scrape(&self, balance: &BalanceView, node: Option<usize>, call_ns: u64) {
        let ret = Some(Recording::now_ns());
        for path in &balance.paths {
            let (epoch, commit_index) = balance.position_of(path);
            self.record(&Record::Scrape(Scrape {
                path: path.path().into(),
                node: node.map(|node| node.to_string().into()),
                call: call_ns,
                ret,
                commit: Some(commit_index),
                epoch: Some(epoch),
                counters: counters(path),
                stale: balance.stale,
            }));
        }
    }

    /// Records that every group was drained, with the final counters.
    pub fn record_end(&self, paths: &[PathBalance]) {
        let balance = paths.iter().map(|path| Balance { path: path.path().into(), counters: counters(path) }).collect();
        self.record(&Record::End(End { at: Recording::now_ns(), drained: true, balance }));
    }

    /// Syncs and closes the file. Fails if any record could not be written.
    pub fn close(&self) -> Result {
        Ok(self.recorder.clone().finish()?)
    }

    /// Closes the file and runs the checker on it.
    pub fn check(&self, options: &mortarmq_check::Options) -> Result<Report> {
        self.close()?;
        let open = || Reader::open(std::slice::from_ref(&self.file), Limits::default());
        Ok(mortarmq_check::check(&open, options, &mut |_| {})?)
    }
}

/// The counters of a group, as a history records them.
pub const fn counters(path: &PathBalance) -> Counters {
    let PathBalance { produced, delivered, dropped, dlq, depth, .. } = *path;
    Counters { produced, delivered, dropped, dlq, depth }
}
