-- The output of `mortarmq outbox schema` in release 0.4.0. Applications keep this table, so never edit it to fit.
CREATE TABLE mortarmq_outbox (
    id         bigint GENERATED ALWAYS AS IDENTITY,
    message_id uuid NOT NULL DEFAULT gen_random_uuid() UNIQUE,
    topic      text NOT NULL CHECK (topic ~ '^[A-Za-z0-9._@:~-]{1,200}$'),
    key        text CHECK (octet_length(key) BETWEEN 1 AND 255),
    value      bytea NOT NULL CHECK (octet_length(value) BETWEEN 1 AND 1048576),
    headers    jsonb NOT NULL DEFAULT '{}' CHECK (jsonb_typeof(headers) = 'object'),
    priority   smallint NOT NULL DEFAULT 0 CHECK (priority BETWEEN 0 AND 255),
    run_at     timestamptz CHECK (isfinite(run_at)),
    created_at timestamptz NOT NULL DEFAULT now(),
    error      text,
    retry_at   timestamptz,
    PRIMARY KEY (topic, id)
);
CREATE INDEX ON mortarmq_outbox (topic, key, id) WHERE retry_at IS NOT NULL;

-- Rows that wait at the upgrade.
INSERT INTO mortarmq_outbox (message_id, topic, key, priority, value)
VALUES ('00000000-0000-4000-8000-000000000001', 'jobs', 'anna', 2, 'published');
INSERT INTO mortarmq_outbox (message_id, topic, key, priority, value, error, retry_at)
VALUES ('00000000-0000-4000-8000-000000000002', 'jobs', 'anna', 2, 'failed', 'SCHEMA_REFUSED', now());
INSERT INTO mortarmq_outbox (message_id, topic, key, priority, value, headers, run_at)
VALUES ('00000000-0000-4000-8000-000000000003', 'jobs', 'anna', 2, 'delayed', '{"source": "fixture"}', now() + interval '1 day');
