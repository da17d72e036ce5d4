//! The table of configuration keys: each key's type, default and description, and whether this version supports it.

use super::value::Value;

/// A configuration key.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The name in the file. The environment variable is `MORTARMQ_` plus the name in upper case; the flag uses dashes.
    pub name: &'static str,
    /// The type of its value.
    pub kind: Kind,
    /// Its default, as it would be written.
    pub default: &'static str,
    /// The description, for `serve --help` and docs/reference/configuration.md. Empty if the key is not supported.
    pub description: &'static str,
    /// Whether it can be set.
    pub status: Status,
}

/// The type of a key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An integer in this inclusive range. For a key that ends in `_ms`, it may be a duration such as `30s`.
    Number(u64, u64),
    /// A size in this inclusive range, in bytes or with a unit such as `64MiB`.
    Bytes(u64, u64),
    /// An IP address and a port; `localhost` is 127.0.0.1.
    Address,
    /// As `Address`, or `off`.
    AddressOrOff,
    /// A list of browser origins, which may include `loopback`.
    Origins,
    /// A list of host names or IP addresses.
    Hosts,
    /// A list of names of AMQP arguments.
    Arguments,
    /// A directory.
    Path,
    /// A file, or `none`.
    File,
    /// `true` or `false`.
    Flag,
    /// One of these names.
    Choice(&'static [&'static str]),
    /// Tokens, as `hash-token` prints them.
    Tokens,
    /// Users, as `hash-password` prints them.
    Users,
    /// The nodes of a cluster.
    Peers,
    /// An HTTP or HTTPS URL, or `none`.
    Url,
    /// The name of an AWS region.
    Region,
    /// The name of a failure zone, or `none`.
    Zone,
    /// A secret of at least this many bytes, or `none`.
    Secret(usize),
    /// A password, or `none`.
    Password,
}

/// Whether a key can be set.
#[derive(Clone, Copy, Debug)]
pub enum Status {
    /// The key is supported.
    Ready,
    /// The key is reserved for a feature that this version lacks; the text names the feature.
    Unsupported(&'static str),
}

const TLS_CA: &str = "this version does not support client certificates";

/// Every configuration key, in display order.
pub const KEYS: &[Key] = &[
    ready(
        "node_id",
        Kind::Number(0, 65_535),
        "0",
        "This node's id. A data directory is tied to the id that created it",
    ),
    ready(
        "peers",
        Kind::Peers,
        "[]",
        "Nodes of the cluster as `{id, peer, client, http}` (`http` is optional); the same on all nodes that bootstrap it, and empty for a \
         single node",
    ),
    ready(
        "join",
        Kind::Flag,
        "false",
        "Never bootstrap a new cluster, and use `peers` only to find the existing one. Set this on nodes that are added, and before `peers` changes",
    ),
    ready(
        "zone",
        Kind::Zone,
        "none",
        "This node's failure zone, such as a rack or an availability zone. New replicas are spread over zones, and `doctor` warns if \
         one zone holds a majority",
    ),
    ready("listen_client", Kind::Address, "127.0.0.1:7188", "Address for wire protocol clients"),
    ready(
        "listen_peer",
        Kind::Address,
        "0.0.0.0:7189",
        "Address for connections from other nodes; used only with `peers`",
    ),
    ready("listen_admin", Kind::Address, "127.0.0.1:7190", "Address for the admin API, metrics and health checks"),
    ready("listen_http", Kind::AddressOrOff, "127.0.0.1:7191", "Address for the HTTP API of applications"),
    ready(
        "http_max_wait_ms",
        Kind::Number(0, 300_000),
        "10000",
        "Longest time that an HTTP consume waits for messages",
    ),
    ready(
        "http_idle_timeout_ms",
        Kind::Number(1000, 86_400_000),
        "90000",
        "Time after which an idle HTTP, SQS or admin connection is closed; keep it above that of a load balancer",
    ),
    ready(
        "http_cross_site_guard",
        Kind::Choice(&["strict", "standard", "browser"]),
        "standard",
        "HTTP writes that need a JSON or binary content type: all, those with a body or browser headers, or only the latter",
    ),
    ready(
        "http_allowed_hosts",
        Kind::Hosts,
        "[]",
        "Host names that the HTTP, SQS and admin listeners accept besides loopback when no credentials are configured",
    ),
    ready(
        "max_consumes_per_identity",
        Kind::Number(0, 1_000_000),
        "1024",
        "HTTP and SQS consumes in flight per credential, or per address without one; an HTTP batch counts as its `max`, and 0 means no limit",
    ),
    ready(
        "max_produces_per_identity",
        Kind::Number(0, 1_000_000),
        "0",
        "The same limit for the messages of HTTP and SQS produces",
    ),
    ready(
        "listen_sqs",
        Kind::AddressOrOff,
        "off",
        "Address for the Amazon SQS API; `serve --dev` uses 127.0.0.1:9324 if that is free",
    ),
    ready(
        "sqs_public_url",
        Kind::Url,
        "none",
        "Start of SQS queue URLs, such as `https://queue.example`; without it, the `Host` of each request",
    ),
    ready("sqs_region", Kind::Region, "us-east-1", "Region in the ARNs of SQS queues; requests may be signed for any"),
    ready(
        "sqs_secret",
        Kind::Secret(mortarmq_sqs::KeySecret::BYTES_MIN),
        "none",
        "Secret of at least 32 bytes from which SQS access keys are derived, the same on every node; required with \
         `listen_sqs` and credentials",
    ),
    ready(
        "listen_amqp",
        Kind::AddressOrOff,
        "off",
        "Address for AMQP 0-9-1 (RabbitMQ) clients; `serve --dev` uses 127.0.0.1:5672 if that is free",
    ),
    ready(
        "listen_management",
        Kind::AddressOrOff,
        "off",
        "Address for the read-only part of RabbitMQ's management API; with AMQP, `serve --dev` uses 127.0.0.1:15672 if that is free",
    ),
    ready(
        "amqp_consumer_timeout_ms",
        Kind::Number(0, 31_536_000_000),
        "1800000",
        "Time after which an unacked AMQP delivery closes its channel, unless `x-consumer-timeout` is set; 0 means no limit",
    ),
    ready(
        "amqp_ignored_arguments",
        Kind::Arguments,
        "[]",
        "Unknown `x-` arguments of AMQP declares and consumers that are accepted without effect, instead of refused",
    ),
    ready("listen_ws", Kind::AddressOrOff, "off", "Address for the wire protocol over WebSocket"),
    ready(
        "ws_origins",
        Kind::Origins,
        "[\"loopback\"]",
        "Browser origins allowed on `listen_ws`, such as `https://shop.example`; `loopback` matches localhost, \
         127.0.0.1 and [::1] with any scheme and port",
    ),
    ready("data_dir", Kind::Path, "./data", "Directory for all of the node's data"),
    ready("journal_file_bytes", Kind::Bytes(1 << 20, 1 << 34), "64MiB", "Size at which a new journal file is started"),
    ready(
        "journal_keep_bytes",
        Kind::Bytes(0, 1 << 40),
        "0",
        "Checkpointed journal to retain, so that a restarted node can serve lagging peers; they are never served more \
         than 64 MiB of log; 0 means 64 MiB in a cluster and none on a single node",
    ),
    ready(
        "snapshot_journal_bytes",
        Kind::Bytes(1 << 20, 1 << 40),
        "512MiB",
        "Maximum journal growth between checkpoints; a small state is checkpointed sooner",
    ),
    ready(
        "disk_reserve_bytes",
        Kind::Bytes(0, 1 << 40),
        "256MiB",
        "Space preallocated so that acks and deliveries continue on a full disk; 0 disables it",
    ),
    ready(
        "catch_up_bytes_per_s",
        Kind::Bytes(0, 1 << 40),
        "64MiB",
        "Rate at which this node copies the leader's data while it is added or readmitted, and sends topics to another shard; 0 for no limit",
    ),
    ready(
        "scrub_bytes_per_s",
        Kind::Bytes(0, 1 << 40),
        "8MiB",
        "Read rate of the background scan for corruption, which covers all but the journal; 0 disables it",
    ),
    ready(
        "socket_threads",
        Kind::Number(0, 1024),
        "0",
        "Threads that serve connections; 0 for one less than the number of cores. With 1, a single node confirms small \
         publishes sooner",
    ),
    ready("poll_max_wait_ms", Kind::Number(0, 65_535), "5000", "Longest time that a pull waits for messages"),
    ready(
        "publish_timeout_ms",
        Kind::Number(100, 600_000),
        "5000",
        "Time that a publish may wait for its commit before it fails with `QUORUM_LOST` (outcome unknown)",
    ),
    ready(
        "max_pending_bytes",
        Kind::Bytes(1 << 20, 1 << 34),
        "64MiB",
        "Limit on requests waiting to be committed; further ones get `BACKPRESSURE`",
    ),
    ready(
        "max_connections",
        Kind::Number(1, 1_000_000),
        "4096",
        "Connection limit for each listener; reduced if the open file limit is too low",
    ),
    // The minimum must fit the largest frame, which could otherwise never be received.
    ready(
        "receive_budget_bytes",
        Kind::Bytes(32 << 20, 1 << 38),
        "256MiB",
        "Memory for requests that are being received or await their response, on all protocols, beyond 64 KiB per connection",
    ),
    ready(
        "tls_cert",
        Kind::File,
        "none",
        "PEM certificate chain, leaf first; the client, WebSocket, AMQP, HTTP, SQS and admin listeners then require TLS",
    ),
    ready("tls_key", Kind::File, "none", "PEM private key for `tls_cert` (RSA, ECDSA or Ed25519); set both or neither"),
    unsupported("tls_ca", TLS_CA),
    ready(
        "peer_secret",
        Kind::Secret(16),
        "none",
        "Shared secret of at least 16 characters that nodes authenticate with; required with `peers`",
    ),
    ready(
        "peer_tls_cert",
        Kind::File,
        "none",
        "PEM certificate chain for TLS between nodes; must name the host of this node's address in `peers`",
    ),
    ready("peer_tls_key", Kind::File, "none", "PEM private key for `peer_tls_cert`"),
    ready(
        "peer_tls_ca",
        Kind::File,
        "none",
        "PEM certificate of the CA that issued the nodes' certificates; set all three peer TLS keys on every node, \
         or none",
    ),
    ready("tokens", Kind::Tokens, "[]", "Access tokens as `{name, sha256, grants}`, from `mortarmq hash-token`"),
    ready("users", Kind::Users, "[]", "HTTP Basic users as `{name, argon2, grants}`, from `mortarmq hash-password`"),
    ready(
        "admin_password",
        Kind::Password,
        "none",
        "Password of the root user `admin`, in place of an entry in `users`; `NARAD_ADMIN_PASSWORD` also sets it",
    ),
    ready(
        "allow_anonymous",
        Kind::Flag,
        "false",
        "Without credentials, listen on all interfaces, so that anyone who reaches the node has full access; \
         for trials in a container",
    ),
    ready("metrics_enabled", Kind::Flag, "true", "Export Prometheus metrics at `/metrics`"),
    ready("metrics_per_partition", Kind::Flag, "true", "Include the series that have a `partition` label"),
    ready(
        "log_level",
        Kind::Choice(&["error", "warn", "info", "debug", "trace"]),
        "info",
        "Minimum level of the log, which goes to stderr",
    ),
    ready(
        "log_format",
        Kind::Choice(&["text", "json"]),
        "text",
        "Log format; `json` writes one `{time, level, target, message, fields}` object per line",
    ),
    // The cluster's initial values, which only its first start uses. A test checks them against the catalog's table.
    ready(
        "partition_default_count",
        Kind::Number(1, 1024),
        "4",
        "Partitions of a topic created without a count (initial value)",
    ),
    ready(
        "segment_max_bytes",
        Kind::Bytes(1 << 20, 1 << 30),
        "64MiB",
        "Size at which a new segment or ledger file is started (initial value)",
    ),
    ready(
        "producer_window",
        Kind::Number(64, 65_536),
        "1024",
        "Recent publishes remembered per producer stream to deduplicate retries (initial value)",
    ),
    ready(
        "producer_idle_ms",
        Kind::Number(600_000, 3_153_600_000_000),
        "86400000",
        "Time after which an idle producer may be forgotten (initial value)",
    ),
    ready(
        "idempotency_window_ms",
        Kind::Number(60_000, 86_400_000),
        "300000",
        "Time for which an idempotency key is remembered (initial value)",
    ),
    ready(
        "max_delayed_per_partition",
        Kind::Number(1, 100_000_000),
        "1000000",
        "Limit on delayed messages per partition; further ones get `BACKPRESSURE` (initial value)",
    ),
    ready(
        "state_entries_max",
        Kind::Number(1000, 1_000_000_000),
        "8000000",
        "Limit on in-memory state entries; if none can be evicted, new producers, idempotency keys and delays get \
         `QUOTA_EXCEEDED` (initial value)",
    ),
];

const fn ready(name: &'static str, kind: Kind, default: &'static str, description: &'static str) -> Key {
    Key { name, kind, default, description, status: Status::Ready }
}

const fn unsupported(name: &'static str, reason: &'static str) -> Key {
    Key { name, kind: Kind::Flag, default: "", description: "", status: Status::Unsupported(reason) }
}

/// The default of a key that can be set.
pub(super) fn default_of(name: &'static str) -> Value {
    let key = KEYS.iter().find(|key| key.name == name).expect("the caller passes a key from the table");
    Value::from_text(key.kind, key.default).expect("a test parses every default")
}

/// The valid key most similar to `name`, if any is similar enough.
pub(super) fn nearest(name: &str) -> Option<&'static str> {
    let likeness = |key: &Key| strsim::jaro_winkler(key.name, name);
    let settable = KEYS.iter().filter(|key| matches!(key.status, Status::Ready));
    let best = settable.max_by(|left, right| likeness(left).total_cmp(&likeness(right)))?;
    (likeness(best) >= SIMILARITY_MIN).then_some(best.name)
}

/// Below this, a suggestion confuses more than it helps.
const SIMILARITY_MIN: f64 = 0.8;

#[cfg(test)]
mod tests {
    use super::{KEYS, Kind, Status, default_of, nearest};
    use mortarmq_shard::settings::{Range, Setting};
    use mortarmq_shard::{DefaultKey, Defaults};

    #[test]
    fn every_default_is_a_value_of_its_key() {
        for key in KEYS.iter().filter(|key| matches!(key.status, Status::Ready)) {
            assert!(!default_of(key.name).to_string().is_empty(), "{}", key.name);
        }
    }

    #[test]
    fn initial_values_of_the_cluster_have_the_ranges_and_defaults_of_the_catalog() {
        let found = |key: DefaultKey| KEYS.iter().find(|row| row.name == key.key());
        for key in DefaultKey::OF_THE_SHARD.into_iter().chain([DefaultKey::Setting(Setting::Partitions)]) {
            let row = found(key).unwrap_or_else(|| panic!("{} can be set", key.key()));
            let (Kind::Number(least, most) | Kind::Bytes(least, most)) = row.kind else { panic!("{row:?}") };
            assert_eq!(key.range(), Range::Between(least, most), "{}", row.name);
            assert_eq!(default_of(row.name).number(), Defaults::BUILD.get(key), "{}", row.name);
        }
    }

    #[test]
    fn keys_are_unique() {
        let mut names: Vec<&str> = KEYS.iter().map(|key| key.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), KEYS.len());
    }

    #[test]
    fn only_similar_keys_are_suggested() {
        assert_eq!(nearest("data_dri"), Some("data_dir"));
        assert_eq!(nearest("listen_clients"), Some("listen_client"));
        assert_eq!(nearest("qqq"), None);
    }
}
