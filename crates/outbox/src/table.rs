//! The name and the definition of an outbox table.

use std::fmt;
use std::str::FromStr;

/// The name of an outbox table, optionally with a schema. It displays as SQL, and keeps its case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    sql: String,
}

/// The reason why a text is not a table name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected NAME or SCHEMA.NAME, each of 1 to {NAME_BYTES_MAX} bytes, without quotes or control characters")]
pub struct TableError;

impl Table {
    /// The name that the relay and the clients use unless they are given another.
    pub const DEFAULT: &str = "mortarmq_outbox";

    /// The statements that create the table.
    #[must_use]
    pub fn definition(&self) -> String {
        // The primary key lets a round skip a blocked topic without reading its rows.
        format!(
            "CREATE TABLE {self} (
    id         bigint GENERATED ALWAYS AS IDENTITY,
    message_id uuid NOT NULL DEFAULT gen_random_uuid() UNIQUE,
    topic      text NOT NULL CHECK (topic ~ '^[A-Za-z0-9._@:~-]{{1,200}}$'),
    key        text CHECK (octet_length(key) BETWEEN 1 AND 255),
    value      bytea NOT NULL CHECK (octet_length(value) BETWEEN 1 AND 1048576),
    headers    jsonb NOT NULL DEFAULT '{{}}' CHECK (jsonb_typeof(headers) = 'object'),
    priority   smallint NOT NULL DEFAULT 0 CHECK (priority BETWEEN 0 AND 255),
    run_at     timestamptz CHECK (isfinite(run_at)),
    created_at timestamptz NOT NULL DEFAULT now(),
    error      text,
    retry_at   timestamptz,
    PRIMARY KEY (topic, id)
);
CREATE INDEX ON {self} (topic, key, id) WHERE retry_at IS NOT NULL;
"
        )
    }
}

impl FromStr for Table {
    type Err = TableError;

    fn from_str(text: &str) -> Result<Self, TableError> {
        if text == Self::DEFAULT {
            return Ok(Self { sql: text.to_owned() });
        }

        let parts: Vec<&str> = text.split('.').collect();
        let has_valid_lengths = parts.iter().all(|part| (1..=NAME_BYTES_MAX).contains(&part.len()));
        if parts.len() > 2 || !has_valid_lengths || text.chars().any(|it| it == '"' || it.is_control()) {
            return Err(TableError);
        }
        Ok(Self { sql: format!("\"{}\"", parts.join("\".\"")) })
    }
}

impl fmt::Display for Table {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.sql)
    }
}

/// PostgreSQL would truncate a longer name.
const NAME_BYTES_MAX: usize = 63;

#[cfg(test)]
mod tests {
    use super::{Table, TableError};

    #[test]
    fn a_name_stays_an_identifier() {
        for (name, sql) in [
            ("mortarmq_outbox", "mortarmq_outbox"),
            ("order", r#""order""#),
            ("Shop.Outbox", r#""Shop"."Outbox""#),
            ("a; DROP TABLE b --", r#""a; DROP TABLE b --""#),
        ] {
            assert_eq!(name.parse::<Table>().unwrap().to_string(), sql);
        }
    }

    #[test]
    fn invalid_names_are_rejected() {
        for name in ["", "a.", ".a", "a.b.c", "a\"b", "a\nb", "a\0", &"é".repeat(32)] {
            assert_eq!(name.parse::<Table>(), Err(TableError), "{name:?}");
        }
    }
}
