"""The statements for the table `_mortarmq_handled`."""

CREATE_IN_SQLITE = """
CREATE TABLE IF NOT EXISTS _mortarmq_handled (
    scope TEXT NOT NULL,
    key TEXT NOT NULL,
    handled_at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP,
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
