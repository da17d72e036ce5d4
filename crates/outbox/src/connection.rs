//! A blocking connection to PostgreSQL, on which every call has a timeout.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use tokio::runtime::Runtime;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row};

use crate::database::Database;
use crate::tls::Connector;

/// An open connection. Dropping it closes the socket, which rolls back its transaction.
pub(crate) struct Connection {
    client: Client,
    runtime: Runtime,
}

/// A parameter of a statement, with its type.
pub(crate) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// A failure to reach the database or to run a statement.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    /// The driver or the server reported an error.
    #[error("{}", describe(.0))]
    Driver(tokio_postgres::Error),
    /// The server is frozen, or the network drops packets.
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
    /// The process is out of file descriptors.
    #[error("cannot start the async runtime: {0}")]
    Runtime(io::Error),
    /// A statement skipped rows that the transaction had locked.
    #[error("only {changed} of {expected} rows could be changed; check the table's triggers and row security policies")]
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
    /// The server has no TLS, or its certificate is not trusted.
    Tls,
    /// The table or a column is missing, or has another type.
    Table,
    /// The user may not read or change the table.
    Privilege,
}

impl Connection {
    pub(crate) fn open(database: &Database) -> Result<Self, DatabaseError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(DatabaseError::Runtime)?;

        let connecting = database.config.connect(Connector(database.tls.clone()));
        let (client, socket) = wait(&runtime, database.connect_timeout().saturating_add(LOGIN_TIMEOUT), connecting)?;
        // If the socket fails, so does the client's next call.
        runtime.spawn(socket);
        Ok(Self { client, runtime })
    }

    /// Runs statements that have no parameters.
    pub(crate) fn execute(&self, statements: &str) -> Result<(), DatabaseError> {
        wait(&self.runtime, STATEMENT_TIMEOUT, self.client.batch_execute(statements))
    }

    /// Runs one statement. It prepares nothing by name, because a transaction pooler would lose that.
    pub(crate) fn query(&self, statement: &str, parameters: &[Parameter<'_>]) -> Result<Vec<Row>, DatabaseError> {
        self.query_map(statement, parameters, Ok)
    }

    /// As [`Self::query`], but converts each row as it arrives, so that a large result is not in memory twice.
    pub(crate) fn query_map<T>(
        &self,
        statement: &str,
        parameters: &[Parameter<'_>],
        convert: impl Fn(Row) -> Result<T, tokio_postgres::Error>,
    ) -> Result<Vec<T>, DatabaseError> {
        wait(&self.runtime, STATEMENT_TIMEOUT, async {
            let rows = self.client.query_typed_raw(statement, parameters.iter().cloned()).await?;
            rows.and_then(|row| std::future::ready(convert(row))).try_collect().await
        })
    }
}

impl DatabaseError {
    /// The error in the setup that has caused this failure; `None` if a retry may succeed.
    #[must_use]
    pub fn setup_error(&self) -> Option<SetupError> {
        let Self::Driver(error) = self else { return None };
        if let Some(state) = error.code() {
            if *state == SqlState::INSUFFICIENT_PRIVILEGE {
                return Some(SetupError::Privilege);
            }
            return match state.code().get(..2) {
                Some("28" | "3D") => Some(SetupError::Url),
                Some("42" | "3F") => Some(SetupError::Table),
                _ => None,
            };
        }

        let cause = error.source()?;
        if let Some(io_error) = cause.downcast_ref::<io::Error>() {
            return io_error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>()).then_some(SetupError::Tls);
        }
        // The driver exposes the kinds of its own errors only as text.
        Some(if error.to_string().contains("TLS") { SetupError::Tls } else { SetupError::Url })
    }

    /// Whether another transaction has locked a row.
    pub(crate) fn is_locked(&self) -> bool {
        matches!(self, Self::Driver(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE))
    }
}

impl From<tokio_postgres::Error> for DatabaseError {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::Driver(error)
    }
}

fn wait<T>(
    runtime: &Runtime,
    limit: Duration,
    call: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, DatabaseError> {
    let result = runtime.block_on(async { tokio::time::timeout(limit, call).await });
    Ok(result.map_err(|_| DatabaseError::Timeout(limit))??)
}

/// Leaves out the detail of a server's error, which may quote a whole row.
fn describe(error: &tokio_postgres::Error) -> String {
    match error.as_db_error() {
        Some(error) => format!("{} (SQLSTATE {})", error.message(), error.code().code()),
        None => mortarmq_util::error_chain(error),
    }
}

/// The time for TLS and authentication, after the socket is connected.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the `statement_timeout` that each transaction sets, so that a server that works gives its own reason.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(25);
