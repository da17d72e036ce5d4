//! A blocking connection to PostgreSQL, on which every call has a timeout.

use std::time::Duration;

use futures_util::TryStreamExt as _;
use tokio::runtime::Runtime;
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row};

use super::hosts::Address;
use super::login::Handshake;
use super::tls::Tls;
use super::{Database, DatabaseError, Security};

/// An open connection. Dropping it closes the socket, which rolls back its transaction.
pub(crate) struct Connection {
    pub(crate) is_standby: bool,
    is_read_only: bool,
    client: Client,
    runtime: Runtime,
}

/// What a connection is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// A parameter of a statement, with its type.
pub(crate) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

impl Connection {
    /// Connects to the first address that can serve, starting with the one that has this `turn`. One that takes no writes is the last resort.
    ///
    /// The driver could try the hosts itself, but would wait for ever at one that is frozen.
    pub(crate) fn open(database: &Database, access: Access, turn: usize) -> Result<Self, DatabaseError> {
        let mut addresses: Vec<_> = database.hosts.iter().flat_map(|host| host.resolve()).collect();
        let first = turn % addresses.len();
        addresses.rotate_left(first);

        let mut read_only = Vec::new();
        let mut errors = Vec::new();
        for address in addresses {
            match address.and_then(|address| Self::open_at(database, &address, access)) {
                Ok(connection) if connection.is_read_only => read_only.push(connection),
                Ok(connection) => return Ok(connection),
                Err(error) => errors.push(error),
            }
        }

        read_only.into_iter().min_by_key(|connection| connection.is_standby).ok_or_else(|| {
            // In the order of the URL, the same errors give the same line in the log.
            errors.rotate_right(first);
            DatabaseError::Hosts(errors)
        })
    }

    fn open_at(database: &Database, address: &Address<'_>, access: Access) -> Result<Self, DatabaseError> {
        let log_in = |tls| Self::log_in(database, address, tls);
        let connection = match &database.security {
            Security::Required(tls) if address.is_tcp() => log_in(Some(tls)),
            Security::Allowed(tls) if address.is_tcp() => log_in(None).or_else(|error| match error.may_demand_tls() {
                true => log_in(Some(tls)).map_err(|second| if second.is_of_login() { second } else { error }),
                false => Err(error),
            }),
            Security::Required(_) | Security::Allowed(_) | Security::Off => log_in(None),
        }?;

        let statement = "SELECT pg_is_in_recovery(), current_setting('transaction_read_only')::boolean";
        let states = connection.query_map(statement, &[], |row| Ok((row.try_get(0)?, row.try_get(1)?)))?;
        let (is_standby, is_read_only) = states.first().copied().unwrap_or_default();
        if is_read_only && access == Access::Write {
            return Err(DatabaseError::ReadOnly);
        }
        if !(database.is_target)(is_standby, is_read_only) {
            return Err(DatabaseError::NotTarget);
        }
        Ok(Self { is_standby, is_read_only, ..connection })
    }

    fn log_in(database: &Database, address: &Address<'_>, tls: Option<&Tls>) -> Result<Self, DatabaseError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(DatabaseError::Runtime)?;

        let mut config = database.config.clone();
        if let Some(password) = database.password_from_file(address) {
            config.password(password);
        }
        // In this mode, the driver sends nothing before it starts the handshake.
        if tls.is_none() {
            config.ssl_negotiation(SslNegotiation::Direct);
        }
        config.ssl_mode(SslMode::Require);

        let socket = runtime.block_on(address.open(&database.socket))?;
        let handshake =
            Handshake { tls: tls.cloned(), host: address.host_name().to_owned(), rules: database.rules.clone() };
        let limit = database.socket.connect_timeout + LOGIN_TIMEOUT;
        let (client, socket) = wait(&runtime, limit, config.connect_raw(socket, handshake))?;
        // If the socket fails, so does the client's next call.
        runtime.spawn(socket);
        Ok(Self { is_standby: false, is_read_only: false, client, runtime })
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

fn wait<T>(
    runtime: &Runtime,
    limit: Duration,
    call: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, DatabaseError> {
    let result = runtime.block_on(async { tokio::time::timeout(limit, call).await });
    Ok(result.map_err(|_| DatabaseError::Timeout(limit))??)
}

/// The time for TLS and authentication, in addition to `connect_timeout`.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the `statement_timeout` that each transaction sets, so that a server that works gives its own reason.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(25);
