//! A summary of the rows that wait in the table.

use std::time::Duration;

use crate::database::{Access, Connection, Database, DatabaseError};
use crate::statements::forbid_hidden_rows;
use crate::table::Table;

/// What waits in a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Each topic that has rows, in the order of their names.
    pub topics: Vec<TopicStatus>,
    /// How old a committed row may be that the server cannot show. It is zero on a primary, and [`Duration::MAX`] on a standby that has stopped following.
    pub lag: Duration,
}

/// The rows of one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicStatus {
    /// The topic's name.
    pub topic: String,
    /// The number of rows, including the failed ones.
    pub waiting: u64,
    /// The time since the oldest row was created, by the database's clock.
    pub oldest_age: Duration,
    /// The number of rows that have an error.
    pub failed: u64,
    /// The id and the error of the first failed row.
    pub first_error: Option<(i64, String)>,
}

/// Summarizes a table. It takes no lock, and needs only the privilege `SELECT`.
///
/// # Errors
/// If the database cannot be reached, or the table cannot be read.
pub fn status(database: &Database, table: &Table) -> Result<Status, DatabaseError> {
    let statement = format!(
        "SELECT topic::text, waiting, age_ms, failed, first_id::bigint,
                (SELECT error::text FROM {table} found WHERE found.topic = summary.topic AND found.id = first_id)
         FROM (
             SELECT topic, count(*) AS waiting, count(error) AS failed, min(id) FILTER (WHERE error IS NOT NULL) AS first_id,
                    least(greatest(1000 * (extract(epoch FROM now()) - extract(epoch FROM min(created_at))), 0), 1e18)::bigint AS age_ms
             FROM {table} GROUP BY topic
         ) summary
         ORDER BY topic"
    );

    let connection = Connection::open(database, Access::Read, 0)?;
    connection.execute("BEGIN READ ONLY; SET LOCAL statement_timeout = '20s'")?;
    forbid_hidden_rows(&connection, table, Access::Read)?;
    let lag = if connection.is_standby { standby_lag(&connection)? } else { Duration::ZERO };
    let rows = connection.query(&statement, &[])?;
    connection.execute("COMMIT")?;

    let mut topics = Vec::new();
    for row in rows {
        topics.push(TopicStatus {
            topic: row.try_get(0)?,
            waiting: row.try_get::<_, i64>(1)?.unsigned_abs(),
            oldest_age: Duration::from_millis(row.try_get::<_, i64>(2)?.unsigned_abs()),
            failed: row.try_get::<_, i64>(3)?.unsigned_abs(),
            first_error: row.try_get::<_, Option<i64>>(4)?.zip(row.try_get(5)?),
        });
    }
    Ok(Status { topics, lag })
}

fn standby_lag(connection: &Connection) -> Result<Duration, DatabaseError> {
    let statement = "
        SELECT CASE WHEN pg_last_wal_receive_lsn() <= pg_last_wal_replay_lsn() THEN 0
                    ELSE 1000 * extract(epoch FROM now() - pg_last_xact_replay_timestamp()) END::bigint
        FROM pg_stat_wal_receiver WHERE NOT pg_is_wal_replay_paused()";
    let lags_ms = connection.query_map(statement, &[], |row| row.try_get::<_, Option<i64>>(0))?;
    Ok(lags_ms.first().copied().flatten().map_or(Duration::MAX, |lag_ms| Duration::from_millis(lag_ms.unsigned_abs())))
}
