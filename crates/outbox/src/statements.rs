//! The SQL of a round. Every setting and lock ends with its transaction, so that a transaction pooler can be used.

use tokio_postgres::types::Type;

use crate::batch::InvalidRow;
use crate::connection::{Connection, DatabaseError};
use crate::row::{Columns, Row};
use crate::table::Table;

/// An open transaction. After an error or without [`Transaction::commit`], drop the connection.
pub(crate) struct Transaction<'a> {
    connection: &'a Connection,
    table: &'a Table,
}

impl<'a> Transaction<'a> {
    pub(crate) fn begin(connection: &'a Connection, table: &'a Table) -> Result<Self, DatabaseError> {
        connection.execute(BEGIN)?;
        Ok(Self { connection, table })
    }

    /// Takes the lock of the table, unless another relay has it. Every spelling of the table's name gives the same lock.
    pub(crate) fn try_lock(&self) -> Result<bool, DatabaseError> {
        let statement = "SELECT WHERE pg_try_advisory_xact_lock($1, $2::regclass::oid::int)";
        let name = self.table.to_string();
        Ok(!self.connection.query(statement, &[(&LOCK_CLASS, Type::INT4), (&name, Type::TEXT)])?.is_empty())
    }

    /// Ends the session that has the lock, if it belongs to this user and has sent no statement for 30 s. Returns whether it did.
    ///
    /// No timeout ends a session that is blocked while it writes a result to a Unix socket.
    pub(crate) fn end_frozen_holder(&self) -> Result<bool, DatabaseError> {
        let statement = "
            SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_stat_activity USING (pid)
            WHERE locktype = 'advisory' AND granted AND classid = $1::oid AND objid = $2::regclass::oid AND objsubid = 2
              AND datname = current_database() AND usename = session_user AND query_start < now() - interval '30s'";
        let name = self.table.to_string();
        Ok(!self.connection.query(statement, &[(&LOCK_CLASS, Type::INT4), (&name, Type::TEXT)])?.is_empty())
    }

    /// Up to [`TOPICS_MAX`] topics that have rows, in order from the first after `after`. It reads one index entry for each.
    pub(crate) fn topics(&self, after: &str) -> Result<Vec<String>, DatabaseError> {
        let table = self.table;
        let statement = format!(
            "WITH RECURSIVE _mortarmq_topics (topic) AS (
                 SELECT min(topic) FROM {table} WHERE topic > $1
                 UNION ALL
                 SELECT (SELECT min(later.topic) FROM {table} later WHERE later.topic > previous.topic)
                 FROM _mortarmq_topics previous WHERE previous.topic IS NOT NULL
             )
             SELECT topic FROM _mortarmq_topics WHERE topic IS NOT NULL LIMIT {TOPICS_MAX}"
        );
        let rows = self.connection.query(&statement, &[(&after, Type::TEXT)])?;
        rows.iter().map(|row| Ok(row.try_get(0)?)).collect()
    }

    /// Locks and reads the first rows of a topic, except those that wait for their own `retry_at` or that of an earlier row of their key.
    ///
    /// It keeps no position between rounds, because a lower id can commit later. It fails if a row is locked: skipping that row
    /// would break the order of its key, and waiting for it would hold up the other topics.
    pub(crate) fn read(&self, topic: &str, rows_max: usize) -> Result<Vec<Row>, DatabaseError> {
        let table = self.table;
        // `OFFSET 0` keeps the subquery one index lookup per row. As a join, it could compare each row with every failed one.
        let statement = format!(
            "SELECT id::bigint, message_id::text, key::text,
                    CASE WHEN bytes <= {BATCH_BYTES} THEN value ELSE ''::bytea END,
                    CASE WHEN bytes <= {BATCH_BYTES} THEN headers::text END,
                    priority::int,
                    least(greatest(ceil(1000 * (extract(epoch FROM run_at) - extract(epoch FROM clock_timestamp()))), 0), 1e18)::bigint
             FROM (
                 SELECT *, sum(bytes) OVER (ORDER BY id) AS total_bytes
                 FROM (
                     SELECT id, message_id, key, value, headers, priority, run_at,
                            octet_length(value)::bigint + octet_length(headers::text) AS bytes
                     FROM {table} candidate
                     WHERE topic = $1 AND (retry_at IS NULL OR retry_at <= now()) AND NOT EXISTS (
                         SELECT FROM {table} failed
                         WHERE failed.topic = $1 AND failed.key = candidate.key AND failed.id < candidate.id
                           AND failed.retry_at > now()
                         OFFSET 0
                     )
                     ORDER BY id LIMIT {rows_max} FOR UPDATE NOWAIT
                 ) locked
             ) measured
             WHERE total_bytes <= {BATCH_BYTES} OR total_bytes = bytes
             ORDER BY id"
        );

        self.connection.query_map(&statement, &[(&topic, Type::TEXT)], |row| {
            Ok(Row::new(Columns {
                id: row.try_get(0)?,
                message_id: row.try_get(1)?,
                key: row.try_get(2)?,
                value: row.try_get(3)?,
                headers: row.try_get(4)?,
                priority: row.try_get(5)?,
                delay_ms: row.try_get(6)?,
            }))
        })
    }

    /// Deletes exactly these rows. A range would include a row that has committed since the read.
    pub(crate) fn delete(&self, topic: &str, ids: &[i64]) -> Result<(), DatabaseError> {
        let statement = format!("DELETE FROM {} WHERE topic = $1 AND id = ANY ($2) RETURNING id", self.table);
        let changed = self.connection.query(&statement, &[(&topic, Type::TEXT), (&ids, Type::INT8_ARRAY)])?;
        check_count(ids, &changed)
    }

    /// Stores the errors of invalid rows, which holds back their keys for a minute.
    pub(crate) fn postpone(&self, topic: &str, rows: &[InvalidRow]) -> Result<(), DatabaseError> {
        let ids: Vec<i64> = rows.iter().map(|row| row.id).collect();
        let errors: Vec<Vec<u8>> = rows.iter().map(|row| storable(&row.error)).collect();

        let statement = format!(
            "UPDATE {} SET error = {}, retry_at = clock_timestamp() + interval '1 minute'
             WHERE topic = $1 AND id = ANY ($2) RETURNING id",
            self.table,
            as_text("$3[array_position($2, id::bigint)]"),
        );
        let parameters = [(&topic as _, Type::TEXT), (&ids as _, Type::INT8_ARRAY), (&errors as _, Type::BYTEA_ARRAY)];
        check_count(&ids, &self.connection.query(&statement, &parameters)?)
    }

    /// Stores the error of a whole topic in one of its rows.
    pub(crate) fn set_error(&self, topic: &str, id: i64, error: &str) -> Result<(), DatabaseError> {
        let text = as_text("$3");
        let statement = format!(
            "UPDATE {} SET error = {text} WHERE topic = $1 AND id = $2 AND error IS DISTINCT FROM {text}",
            self.table
        );
        self.connection
            .query(&statement, &[(&topic, Type::TEXT), (&id, Type::INT8), (&storable(error), Type::BYTEA)])?;
        Ok(())
    }

    pub(crate) fn commit(self) -> Result<(), DatabaseError> {
        self.connection.execute("COMMIT")
    }

    pub(crate) fn roll_back(self) -> Result<(), DatabaseError> {
        self.connection.execute("ROLLBACK")
    }
}

/// A row that silently stayed as it was would be published again and again.
fn check_count(ids: &[i64], changed: &[tokio_postgres::Row]) -> Result<(), DatabaseError> {
    if changed.len() == ids.len() {
        return Ok(());
    }
    Err(DatabaseError::RowsSkipped { expected: ids.len(), changed: changed.len() })
}

/// An error may quote a message. A NUL in it would fail the statement, and an escape sequence would reach the terminal of `psql`.
fn storable(error: &str) -> Vec<u8> {
    mortarmq_text::one_line(&error[..error.floor_char_boundary(ERROR_BYTES_MAX)]).into_bytes()
}

/// SQL that converts UTF-8 bytes to text. It escapes them in a database whose encoding may lack their characters.
fn as_text(bytes: &str) -> String {
    format!(
        "(CASE getdatabaseencoding() WHEN 'UTF8' THEN convert_from({bytes}, 'UTF8') ELSE encode({bytes}, 'escape') END)"
    )
}

/// The first two timeouts take the lock from a frozen relay: between statements, and while it does not read a result.
/// The table's statistics are usually stale, since it is empty until an outage. So the planner is told to use the indexes.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED;
    SET LOCAL idle_in_transaction_session_timeout = '30s';
    SET LOCAL tcp_user_timeout = '30s';
    SET LOCAL statement_timeout = '20s';
    SET LOCAL enable_seqscan = off;
    SET LOCAL enable_bitmapscan = off;
    SET LOCAL jit = off";
/// The first half of the advisory lock's key, "MQob" in ASCII. Relays of all versions must agree on it.
const LOCK_CLASS: i32 = 0x4D51_6F62;
/// The topics that a relay lists at once.
pub(crate) const TOPICS_MAX: usize = 1000;
/// The broker's limit on the messages of a batch.
pub(crate) const BATCH_ROWS: usize = 1000;
/// The values and headers of a batch. This bounds the relay's memory, and keeps a request below the broker's limit of 16 MiB.
const BATCH_BYTES: usize = 4 << 20;
/// Enough for the broker's longest error.
const ERROR_BYTES_MAX: usize = 4096;
