//! The SQL of a round. Every setting and lock ends with its transaction, so that a transaction pooler can be used.

use tokio_postgres::types::Type;

use crate::database::{Access, Connection, DatabaseError};
use crate::row::{Columns, Row};
use crate::table::Table;

/// An open transaction. After an error or without [`Transaction::commit`], drop the connection.
pub(crate) struct Transaction<'a> {
    connection: &'a Connection,
    table: &'a Table,
}

/// A row that may be sent, as listed before it is locked. It has no text, which might fail to decode.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) id: i64,
    /// The id of the first listed row with the same key. Rows without a key have no order, so each has its own id.
    pub(crate) first_of_key: i64,
    /// Whether the row has failed before: it has a `retry_at`, or was held.
    pub(crate) is_retry: bool,
}

impl<'a> Transaction<'a> {
    pub(crate) fn begin(connection: &'a Connection, table: &'a Table) -> Result<Self, DatabaseError> {
        connection.execute(BEGIN)?;
        forbid_hidden_rows(connection, table, Access::Write)?;
        Ok(Self { connection, table })
    }

    /// Takes the lock of the table, unless another relay has it. Every spelling of the table's name gives the same lock.
    pub(crate) fn try_lock(&self) -> Result<bool, DatabaseError> {
        let statement = "SELECT pg_try_advisory_xact_lock($1, $2::regclass::oid::int), current_setting('transaction_read_only')::boolean";
        let name = self.table.to_string();
        let parameters = [(&LOCK_CLASS as _, Type::INT4), (&name as _, Type::TEXT)];
        match self.connection.query_map(statement, &parameters, |row| Ok((row.try_get(0)?, row.try_get(1)?)))?[..] {
            [(is_locked, false)] => Ok(is_locked),
            // After a switchover, the old server has no new rows, so no other statement would fail.
            _ => Err(DatabaseError::ReadOnly),
        }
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

    /// Lists the first rows of a topic, except those that wait for their own `retry_at` or that of an earlier row of their key,
    /// and the `held` rows with their keys. Without `includes_marked`, no `retry_at` counts as reached.
    ///
    /// It keeps no position between rounds, because a lower id can commit later.
    pub(crate) fn candidates(
        &self,
        topic: &str,
        held: &[i64],
        includes_marked: bool,
    ) -> Result<Vec<Candidate>, DatabaseError> {
        let table = self.table;
        let now = if includes_marked { "now()" } else { "'-infinity'" };
        // `OFFSET 0` keeps the subquery one index lookup per row. As a join, it could compare each row with every failed one.
        let statement = format!(
            r#"SELECT id::bigint,
                      (CASE WHEN key IS NULL THEN id ELSE min(id) OVER (PARTITION BY key::text COLLATE "C") END)::bigint,
                      retry_at IS NOT NULL
               FROM (
                   SELECT id, key, retry_at FROM {table} candidate
                   WHERE topic = $1 AND (retry_at IS NULL OR retry_at <= {now})
                     AND id NOT IN (SELECT unnest($2))
                     AND (key IN (SELECT key FROM {table} WHERE topic = $1 AND id = ANY ($2))) IS NOT TRUE
                     AND NOT EXISTS (
                         SELECT FROM {table} failed
                         WHERE failed.topic = $1 AND failed.key = candidate.key AND failed.id < candidate.id
                           AND failed.retry_at > {now}
                         OFFSET 0
                     )
                   ORDER BY id LIMIT {BATCH_ROWS}
               ) listed
               ORDER BY id"#
        );

        self.connection.query_map(&statement, &[(&topic, Type::TEXT), (&held, Type::INT8_ARRAY)], |row| {
            Ok(Candidate { id: row.try_get(0)?, first_of_key: row.try_get(1)?, is_retry: row.try_get(2)? })
        })
    }

    /// Locks these rows, and reads the first of them that fit into a batch.
    ///
    /// It fails if a row is locked: skipping that row would break the order of its key, and waiting for it would hold up the others.
    pub(crate) fn read(&self, topic: &str, ids: &[i64]) -> Result<Vec<Row>, DatabaseError> {
        let table = self.table;
        let statement = format!(
            "SELECT id::bigint, message_id::text, key::text,
                    CASE WHEN bytes <= {BATCH_BYTES} THEN value ELSE ''::bytea END,
                    CASE WHEN bytes <= {BATCH_BYTES} THEN coalesce(headers::text, '{{}}') END,
                    coalesce(priority::int, 0),
                    least(greatest(ceil(1000 * (extract(epoch FROM run_at) - extract(epoch FROM clock_timestamp()))), 0), 1e18)::bigint
             FROM (
                 SELECT *, sum(bytes) OVER (ORDER BY id) AS total_bytes
                 FROM (
                     SELECT id, message_id, key, value, headers, priority, run_at,
                            coalesce(octet_length(value), 0)::bigint + coalesce(octet_length(headers::text), 0) AS bytes
                     FROM {table} WHERE topic = $1 AND id = ANY ($2)
                     ORDER BY id FOR UPDATE NOWAIT
                 ) locked
             ) measured
             WHERE total_bytes <= {BATCH_BYTES} OR total_bytes = bytes
             ORDER BY id"
        );

        self.connection.query_map(&statement, &[(&topic, Type::TEXT), (&ids, Type::INT8_ARRAY)], |row| {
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

    /// Stores the error of a row, which holds back its key for a minute.
    pub(crate) fn postpone(&self, topic: &str, id: i64, error: &str) -> Result<(), DatabaseError> {
        let statement = format!(
            "UPDATE {} SET error = {}, retry_at = clock_timestamp() + interval '1 minute'
             WHERE topic = $1 AND id = $2 RETURNING retry_at > clock_timestamp()",
            self.table,
            as_text("$3"),
        );
        let parameters = [(&topic as _, Type::TEXT), (&id as _, Type::INT8), (&storable(error) as _, Type::BYTEA)];
        let mut changed = self.connection.query(&statement, &parameters)?;
        // A trigger can undo the change, and still return the row.
        changed.retain(|row| row.try_get(0).unwrap_or(false));
        check_count(&[id], &changed)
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

    /// Runs the statements of a round without any row. If that fails, the table is at fault: a column, a privilege or a lock.
    pub(crate) fn check(&self) -> Result<(), DatabaseError> {
        self.candidates("", &[], true)?;
        self.read("", &[])?;
        self.set_error("", 0, "")?;
        self.delete("", &[])
    }

    /// Sets the point that [`Self::restore`] returns to. Until then, no statement waits long for the lock of a row.
    pub(crate) fn save(&self) -> Result<(), DatabaseError> {
        self.connection.execute("SAVEPOINT attempt; SET LOCAL lock_timeout = '1s'")
    }

    /// Undoes everything since the last [`Self::save`].
    pub(crate) fn restore(&self) -> Result<(), DatabaseError> {
        self.connection.execute("ROLLBACK TO attempt; RELEASE attempt")
    }

    /// Restores after a failed statement. Returns its error as `Ok` if the transaction can go on, and as `Err` otherwise.
    pub(crate) fn recover(&self, error: DatabaseError) -> Result<DatabaseError, DatabaseError> {
        if matches!(error, DatabaseError::Timeout(_)) || self.restore().is_err() { Err(error) } else { Ok(error) }
    }

    pub(crate) fn commit(&self) -> Result<(), DatabaseError> {
        self.connection.execute("COMMIT")
    }

    pub(crate) fn roll_back(self) -> Result<(), DatabaseError> {
        self.connection.execute("ROLLBACK")
    }
}

/// Makes the transaction fail where row security would filter the table, unless its policies plainly let this role use every row.
/// For a view, that applies to the tables that it reads.
pub(crate) fn forbid_hidden_rows(connection: &Connection, table: &Table, access: Access) -> Result<(), DatabaseError> {
    let statement = "
        SELECT set_config('row_security', 'off', true)
        FROM unnest($2) command, (
            SELECT $1::regclass::oid
            UNION SELECT refobjid FROM pg_rewrite JOIN pg_depend ON classid = 'pg_rewrite'::regclass AND objid = pg_rewrite.oid
            WHERE ev_class = $1::regclass AND ev_type = '1' AND refclassid = 'pg_class'::regclass
        ) source (id)
        WHERE row_security_active(id) AND NOT (
            SELECT coalesce(bool_or(polpermissive AND is_open) AND bool_and(polpermissive OR is_open), false)
            FROM pg_policy, LATERAL (SELECT pg_get_expr(polqual, polrelid) = 'true' AS is_open) condition
            WHERE polrelid = source.id AND polcmd::text IN ('*', command) AND polqual IS NOT NULL
              AND EXISTS (SELECT FROM unnest(polroles) role WHERE role = 0 OR pg_has_role(nullif(role, 0), 'USAGE'))
        )";
    // The catalog's letters for SELECT, UPDATE and DELETE
    let commands: &[&str] = match access {
        Access::Read => &["r"],
        Access::Write => &["r", "w", "d"],
    };
    connection.query(statement, &[(&table.to_string(), Type::TEXT), (&commands, Type::TEXT_ARRAY)])?;
    Ok(())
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
/// A deferred constraint would fail only at the commit, when the batch is already published.
/// The table's statistics are usually stale, since it is empty until an outage. So the planner is told to use the indexes.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED;
    SET CONSTRAINTS ALL IMMEDIATE;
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
