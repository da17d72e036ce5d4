//! The failures of the database, and which of them waiting does not cure.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use tokio_postgres::error::SqlState;

/// A failure to reach the database or to run a statement.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    /// The driver or the server reported an error.
    #[error("{}", describe(.0))]
    Driver(tokio_postgres::Error),
    /// No address of the URL can serve. This has the error of each.
    #[error("{}", join(.0))]
    Hosts(Vec<DatabaseError>),
    /// A host name has no address.
    #[error("cannot look up the host: {0}")]
    Lookup(io::Error),
    /// The relay has reached a server that takes no writes.
    #[error("the server is a standby, or is read-only")]
    ReadOnly,
    /// The server is not of the kind that the URL asks for.
    #[error("the server does not match target_session_attrs")]
    NotTarget,
    /// The server is frozen, or the network drops packets.
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
    /// The process is out of file descriptors.
    #[error("cannot start the async runtime: {0}")]
    Runtime(io::Error),
    /// A statement skipped rows that the transaction had locked.
    #[error("only {changed} of {expected} rows could be changed; check the table's triggers and rules")]
    RowsSkipped {
        /// The number of rows that the statement named.
        expected: usize,
        /// The number of rows that it changed.
        changed: usize,
    },
}

/// A kind of error in the setup, which waiting does not cure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetupError {
    /// The user, the password, the database's name or another part of the URL is wrong.
    Url,
    /// The server has no TLS.
    NoTls,
    /// The server's certificate is not trusted, or the handshake has failed in another way.
    Certificate,
    /// The table or a column is missing, or has another type.
    Table,
    /// The user may not read or change the table.
    Privilege,
    /// Row security may hide rows from the user.
    RowSecurity,
}

impl DatabaseError {
    /// The error in the setup that has caused this failure; `None` if a retry may succeed.
    #[must_use]
    pub fn setup_error(&self) -> Option<SetupError> {
        let error = match self {
            Self::Driver(error) => error,
            Self::Hosts(errors) => return errors.iter().find_map(Self::setup_error),
            Self::Lookup(_)
            | Self::ReadOnly
            | Self::NotTarget
            | Self::Timeout(_)
            | Self::Runtime(_)
            | Self::RowsSkipped { .. } => {
                return None;
            }
        };
        if let Some(error) = error.as_db_error() {
            if *error.code() == SqlState::INSUFFICIENT_PRIVILEGE {
                let is_filtered = error.routine() == Some("check_enable_rls");
                return Some(if is_filtered { SetupError::RowSecurity } else { SetupError::Privilege });
            }
            let message = error.message().to_lowercase();
            return match error.code().code().get(..2) {
                Some("28" | "3D") => Some(SetupError::Url),
                Some("42" | "3F") => Some(SetupError::Table),
                _ => POOLER_REFUSALS.iter().any(|refusal| message.contains(refusal)).then_some(SetupError::Url),
            };
        }

        let cause = error.source()?;
        if let Some(io_error) = cause.downcast_ref::<io::Error>() {
            let is_of_handshake = io_error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>());
            return is_of_handshake.then_some(SetupError::Certificate);
        }
        // The driver exposes the kinds of its own errors only as text.
        Some(if error.to_string().contains("TLS") { SetupError::NoTls } else { SetupError::Url })
    }

    /// Whether another transaction has locked a row.
    pub(crate) fn is_locked(&self) -> bool {
        let codes = [SqlState::LOCK_NOT_AVAILABLE, SqlState::T_R_DEADLOCK_DETECTED];
        matches!(self, Self::Driver(error) if error.code().is_some_and(|code| codes.contains(code)))
    }

    /// Whether the server itself has reported the error.
    pub(super) fn is_of_server(&self) -> bool {
        matches!(self, Self::Driver(error) if error.code().is_some())
    }

    /// Whether a login may have failed because it had no TLS. A wrong password has a code of its own.
    pub(super) fn may_demand_tls(&self) -> bool {
        let codes = [SqlState::INVALID_AUTHORIZATION_SPECIFICATION, SqlState::PROTOCOL_VIOLATION];
        matches!(self, Self::Driver(error) if error.code().is_some_and(|code| codes.contains(code)))
    }
}

impl From<tokio_postgres::Error> for DatabaseError {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::Driver(error)
    }
}

/// Leaves out the detail of a server's error, which may quote a whole row.
fn describe(error: &tokio_postgres::Error) -> String {
    match error.as_db_error() {
        Some(error) => format!("{} (SQLSTATE {})", error.message(), error.code().code()),
        None => mortarmq_util::error_chain(error),
    }
}

fn join(errors: &[DatabaseError]) -> String {
    let mut texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
    texts.dedup();
    texts.join("; at the next address: ")
}

/// A pooler such as PgBouncer gives all its errors one code, so only the text tells a refused login from an outage.
const POOLER_REFUSALS: [&str; 7] = [
    "authentication failed",
    "login rejected",
    "no such database",
    "no such user",
    "ssl required",
    "unsupported startup parameter",
    "user not found",
];
