//! Reasons why a run fails or is aborted.

use std::io;

use mortarmq_testbed::cluster::StartError;
use mortarmq_testbed::workload;
use thiserror::Error;

/// The reason why a run failed or was aborted.
#[derive(Debug, Error)]
pub enum Failure {
    /// The broker did not meet the scenario's expectations.
    #[error("{0}")]
    Broken(String),
    /// An operating system call failed.
    #[error("{what}: {source}")]
    Machine {
        /// The operation that failed.
        what: String,
        /// The system's error.
        source: io::Error,
    },
    /// A node could not be started.
    #[error(transparent)]
    Start(#[from] StartError),
    /// An external program failed.
    #[error("{command}: {said}")]
    Tool {
        /// The program and its arguments.
        command: String,
        /// The program's output or exit status.
        said: String,
    },
    /// The history could not be written or read.
    #[error("history error: {0}")]
    History(String),
    /// The run was interrupted by a signal.
    #[error("interrupted")]
    Stopped,
}

/// The result type of most functions in this crate.
pub(crate) type Outcome<T = ()> = Result<T, Failure>;

impl From<workload::Error> for Failure {
    fn from(error: workload::Error) -> Self {
        match error {
            workload::Error::Client(error) => Self::Broken(format!("a client failed: {error}")),
            workload::Error::Record(_) | workload::Error::Read(_) => Self::History(mortarmq_util::error_chain(&error)),
            workload::Error::Broken(why) => Self::Broken(why),
        }
    }
}

/// Returns a `map_err` closure that wraps an I/O error as a machine failure.
pub(crate) fn machine(what: impl Into<String>) -> impl FnOnce(io::Error) -> Failure {
    let what = what.into();
    |source| Failure::Machine { what, source }
}

/// Fails with the message from `broken` unless `holds` is true.
pub(crate) fn ensure(holds: bool, broken: impl FnOnce() -> String) -> Outcome {
    if holds { Ok(()) } else { Err(Failure::Broken(broken())) }
}
