"""The statements for the table `_mortarmq_handled`."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import sqlite3

CREATE_IN_SQLITE = """
CREATE TABLE IF NOT EXISTS _mortarmq_handled (
    scope TEXT NOT NULL,
    key TEXT NOT NULL,
    handled_at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP,
    digest TEXT,
    result TEXT,
    PRIMARY KEY (scope, key)
) WITHOUT ROWID
"""

# `IF NOT EXISTS` alone fails in concurrent transactions, and for a role that may use the table but not create one.
CREATE_IN_POSTGRES = """
DO $$ BEGIN
    IF to_regclass('_mortarmq_handled') IS NULL THEN
        PERFORM pg_advisory_xact_lock(hashtext('_mortarmq_handled'));
        CREATE TABLE IF NOT EXISTS _mortarmq_handled (
            scope text NOT NULL,
            key text NOT NULL,
            handled_at timestamptz NOT NULL DEFAULT now(),
            digest text,
            result text,
            PRIMARY KEY (scope, key)
        );
    END IF;
END $$
"""

# If a concurrent transaction has inserted the key, this waits for its result.
RECORD = "INSERT INTO _mortarmq_handled (scope, key) VALUES (%s, %s) ON CONFLICT DO NOTHING"

# The ack is durable, so the commit before it must be too.
MAKE_DURABLE_IN_POSTGRES = (
    "SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'"
)

# Only tasks use these columns. A table that 0.5.0 has created lacks them.
_ADD_COLUMNS = (
    "ALTER TABLE _mortarmq_handled ADD COLUMN IF NOT EXISTS digest text, ADD COLUMN IF NOT EXISTS result text"
)
ADD_COLUMNS_IN_POSTGRES = f"""
DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = '_mortarmq_handled'::regclass AND attname = 'result') THEN
        {_ADD_COLUMNS};
    END IF;
EXCEPTION WHEN insufficient_privilege THEN
    RAISE 'an idempotent task needs two more columns; as the owner of the table, run: {_ADD_COLUMNS}';
END $$
"""
READ_OUTCOME = "SELECT digest, result FROM _mortarmq_handled WHERE scope = %s AND key = %s"
STORE_OUTCOME = "UPDATE _mortarmq_handled SET digest = %s, result = %s WHERE scope = %s AND key = %s"


def add_columns_in_sqlite(db: sqlite3.Connection) -> None:
    """A table that 0.5.0 has created lacks those for tasks."""
    columns = [it[0] for it in db.execute("SELECT * FROM _mortarmq_handled LIMIT 0").description]
    for name in ("digest", "result"):
        if name not in columns:
            db.execute(f"ALTER TABLE _mortarmq_handled ADD COLUMN {name} TEXT")
