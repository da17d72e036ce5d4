//! A summary of the rows that wait in the table.

use std::time::Duration;

use crate::connection::{Connection, DatabaseError};
use crate::database::Database;
use crate::table::Table;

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

/// Summarizes each topic that has rows, in the order of their names. It takes no lock, and needs only the privilege `SELECT`.
///
/// # Errors
/// If the database cannot be reached, or the table cannot be read.
pub fn status(database: &Database, table: &Table) -> Result<Vec<TopicStatus>, DatabaseError> {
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

    let connection = Connection::open(database)?;
    connection.execute("BEGIN READ ONLY; SET LOCAL statement_timeout = '20s'")?;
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
    Ok(topics)
}
