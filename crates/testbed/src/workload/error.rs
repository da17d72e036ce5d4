//! Reasons why a workload fails.

use mortarmq_client::ClientError;
use mortarmq_history::{ReadError, RecordError};

/// The reason why a workload failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request failed in a way that the client does not retry.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The history could not be written.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The history could not be read back.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The broker broke its contract, or a client panicked.
    #[error("{0}")]
    Broken(String),
}

/// The result of a workload's operations.
pub type Result<T = (), E = Error> = std::result::Result<T, E>;

impl From<String> for Error {
    fn from(why: String) -> Self {
        Self::Broken(why)
    }
}
