//! Options for clients, topics, producers and consumers. Every default is the choice that cannot lose messages.

use std::time::Duration;

use mortarmq_transport::Roots;
use mortarmq_wire::ops::StartPolicy;
use serde_json::Value;

use crate::recording::Observed;

/// Options for [`Client::connect`](crate::Client::connect).
#[derive(Clone)]
pub struct ClientOptions {
    /// Broker addresses as `host:port`, tried in order. Any node accepts any request. Defaults to `127.0.0.1:7188`.
    pub servers: Vec<String>,
    /// The access token. Leave it empty if the broker does not require one.
    pub token: Vec<u8>,
    /// TLS settings. `None`, the default, connects in plaintext.
    pub tls: Option<TlsOptions>,
    /// The client's name in the broker's logs, truncated to 255 bytes.
    pub name: String,
    /// The timeout for one connection attempt, including the TLS and protocol handshakes. Defaults to 5 s.
    pub connect_timeout: Duration,
    /// How long the broker may stay silent while a response is outstanding before the client reconnects. Defaults to
    /// 8 s.
    ///
    /// This detects a hung node or a broken network path. Keep it above the broker's `publish_timeout_ms` (5 s by
    /// default), so that the broker can report a lost quorum, and below the group's `session_ms` (10 s by default), so
    /// that consumers resume before their sessions expire.
    pub answer_timeout: Duration,
    /// The backoff and time limit for reconnects and retries.
    pub reconnect: ReconnectOptions,
    /// Whether the result of [`Producer::send`](crate::Producer::send) has the job id. Defaults to `false`.
    pub job_ids: bool,
    /// Records the client's operations for `mortarmq check`. `None`, the default, disables recording.
    #[cfg(feature = "history")]
    pub recording: Option<crate::history::Recording>,
}

impl ClientOptions {
    /// Returns the default options for one address or a comma-separated list, such as `"127.0.0.1"` or
    /// `"a:7188,b:7188,c:7188"`. The default port is 7188.
    #[must_use]
    pub fn to(servers: &str) -> Self {
        let servers = servers.split(',').map(str::trim).filter(|server| !server.is_empty());
        let has_port = |server: &str| {
            server.rsplit_once(':').is_some_and(|(host, _)| !host.starts_with('[') || host.ends_with(']'))
        };
        let with_port =
            |server: &str| if has_port(server) { server.to_owned() } else { format!("{server}:{DEFAULT_PORT}") };
        Self { servers: servers.map(with_port).collect(), ..Self::default() }
    }

    /// The observer that records this client's operations, if any.
    #[cfg(feature = "history")]
    pub(crate) fn observed(&self) -> Option<Observed> {
        self.recording.as_ref().map(|recording| recording.observed(&self.name))
    }

    /// Always `None` without the `history` feature.
    #[cfg(not(feature = "history"))]
    pub(crate) const fn observed(&self) -> Option<Observed> {
        None
    }
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            servers: vec![format!("127.0.0.1:{DEFAULT_PORT}")],
            token: Vec::new(),
            tls: None,
            name: "mortarmq-client".to_owned(),
            connect_timeout: Duration::from_secs(5),
            answer_timeout: Duration::from_secs(8),
            reconnect: ReconnectOptions::default(),
            job_ids: false,
            #[cfg(feature = "history")]
            recording: None,
        }
    }
}

/// Omits the token, because debug output ends up in logs.
impl std::fmt::Debug for ClientOptions {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("ClientOptions")
            .field("servers", &self.servers)
            .field("token_bytes", &self.token.len())
            .field("tls", &self.tls)
            .field("name", &self.name)
            .field("connect_timeout", &self.connect_timeout)
            .field("answer_timeout", &self.answer_timeout)
            .field("reconnect", &self.reconnect)
            .field("job_ids", &self.job_ids)
            .finish()
    }
}

/// TLS options. Each server's certificate must be valid for the host in its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsOptions {
    /// The CAs trusted to issue the broker's certificate.
    pub roots: Roots,
}

/// Exponential backoff for reconnects and retries.
///
/// Each delay is randomized between half and all of its nominal value, so that clients do not all reconnect at once
/// after a broker restart.
#[derive(Clone, Debug)]
pub struct ReconnectOptions {
    /// The initial delay, which doubles after each failed attempt. Defaults to 50.
    ///
    /// # Units
    /// Milliseconds.
    pub initial_ms: u64,
    /// The maximum delay. Defaults to 2,000.
    ///
    /// # Units
    /// Milliseconds.
    pub max_ms: u64,
    /// How long to keep reconnecting, or retrying a request that fails with a retryable error.
    ///
    /// `None`, the default, retries forever, except that the initial connection tries each server only once.
    pub give_up_after: Option<Duration>,
}

impl Default for ReconnectOptions {
    fn default() -> Self {
        Self { initial_ms: 50, max_ms: 2_000, give_up_after: None }
    }
}

/// Options for [`Client::producer`](crate::Client::producer).
#[derive(Clone, Debug)]
pub struct ProducerOptions {
    /// The partition for every message. With `None`, the default, the broker partitions by key, or round-robin for
    /// messages without a key. In a topic with [priorities](crate::Client::priority_producer), they then have priority 0.
    pub partition: Option<u16>,
    /// A fixed producer ID. It must be nonzero and must not be shared with another producer.
    ///
    /// `None`, the default, is recommended: the client generates a random ID and replaces it when its sequence cannot
    /// continue. A producer with a fixed ID fails with [`IdentityEnded`](crate::ClientError::IdentityEnded) instead.
    /// Either way, sequence numbers start at 1.
    pub producer_id: Option<u64>,
    /// The maximum number of unconfirmed messages; further sends wait. Defaults to 512.
    ///
    /// The value is clamped to `1..=1024`, because the broker deduplicates retries against a producer's last 1024
    /// sequence numbers.
    pub max_outstanding: usize,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        Self { partition: None, producer_id: None, max_outstanding: 512 }
    }
}

/// Options for [`Client::consumer`](crate::Client::consumer).
#[derive(Clone, Debug)]
pub struct ConsumerOptions {
    /// The prefetch window: how many unsettled messages the broker may push. `None`, the default, uses the group's
    /// `credit_count`. `Some(0)` disables pushes, for use with [`pull`].
    ///
    /// [`pull`]: crate::Consumer::pull
    pub credit_messages: Option<u16>,
    /// The prefetch window in bytes. `None`, the default, uses the group's `credit_bytes`.
    pub credit_bytes: Option<u32>,
    /// Group settings as a JSON object; an empty string means `{}`. See [`set`](Self::set).
    pub options_json: String,
    /// Where the group starts if this consumer creates it; ignored if the group exists. Defaults to
    /// [`StartPolicy::Earliest`].
    ///
    /// [`StartPolicy::FromSequence`] reads a sequence number for each partition from `options_json`, as in
    /// `{"start":{"0":41,"1":17}}`. To move an existing group, use `mortarmq groups seek`.
    pub start: StartPolicy,
    /// Whether to renew leases automatically until their messages are settled. Defaults to `true`. If `false`, a lease
    /// expires unless you call [`Delivery::extend`](crate::Delivery::extend).
    pub renew: bool,
}

impl ConsumerOptions {
    /// Makes the group exclusive: each partition belongs to one consumer at a time. All consumers of the group must ask for this.
    /// [`Consumer::next_event`](crate::Consumer::next_event) reports the partitions.
    #[must_use]
    pub fn exclusive(self) -> Self {
        self.set("type", "exclusive")
    }

    /// Adds a group setting, such as `.set("lease_ms", 60_000)` or `.set("order", "none")`.
    ///
    /// The keys are listed in `docs/reference/settings.md`. If the group exists, the value must match its current
    /// setting.
    #[must_use]
    pub fn set(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.options_json = with_setting(&self.options_json, key, value.into());
        self
    }
}

/// Options for [`Client::declare_topic`](crate::Client::declare_topic).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicOptions {
    /// The number of partitions; 0 uses the cluster's default.
    pub partitions: u16,
    /// Topic settings as a JSON object; an empty string means `{}`. See [`set`](Self::set).
    pub options_json: String,
}

impl TopicOptions {
    /// Returns the default options with the given number of partitions.
    #[must_use]
    pub fn partitions(partitions: u16) -> Self {
        Self { partitions, ..Self::default() }
    }

    /// Adds a topic setting, such as `.set("retention_ms", 86_400_000)`.
    ///
    /// The keys are listed in `docs/reference/settings.md`. If the topic exists, the value must match its current
    /// setting.
    #[must_use]
    pub fn set(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.options_json = with_setting(&self.options_json, key, value.into());
        self
    }
}

/// Appends an entry to a JSON object. Malformed input is left for the broker to reject.
fn with_setting(object: &str, key: &str, value: Value) -> String {
    let before = object.trim();
    let before = before.strip_suffix('}').unwrap_or(if before.is_empty() { "{" } else { before }).trim_end();
    let comma = if before.ends_with('{') { "" } else { "," };
    format!("{before}{comma}{}:{value}}}", Value::from(key))
}

/// Options for [`Consumer::pull`](crate::Consumer::pull).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PullOptions {
    /// The maximum number of messages, at least 1. Defaults to 1.
    pub max_messages: u16,
    /// The maximum total size of keys, headers and values, in bytes. 0, the default, means no limit.
    pub max_bytes: u32,
    /// How long to wait if no message is available. Defaults to 5,000.
    ///
    /// # Units
    /// Milliseconds.
    pub wait_ms: u16,
}

impl Default for PullOptions {
    fn default() -> Self {
        Self { max_messages: 1, max_bytes: 0, wait_ms: 5_000 }
    }
}

impl Default for ConsumerOptions {
    fn default() -> Self {
        Self {
            credit_messages: None,
            credit_bytes: None,
            options_json: String::new(),
            start: StartPolicy::Earliest,
            renew: true,
        }
    }
}

/// The broker's default client port.
const DEFAULT_PORT: u16 = 7188;

#[cfg(test)]
mod tests {
    use super::{ClientOptions, ConsumerOptions};

    #[test]
    fn settings_of_the_group_are_added_to_those_that_are_there() {
        let options = ConsumerOptions::default().set("lease_ms", 60_000).set("order", "none").set("start", "latest");
        assert_eq!(options.options_json, r#"{"lease_ms":60000,"order":"none","start":"latest"}"#);
        for (before, after) in [("", r#"{"a":1}"#), (" { } ", r#"{"a":1}"#), (r#"{"b":{}}"#, r#"{"b":{},"a":1}"#)] {
            let options = ConsumerOptions { options_json: before.to_owned(), ..ConsumerOptions::default() };
            assert_eq!(options.set("a", 1).options_json, after, "{before}");
        }
    }

    #[test]
    fn several_addresses_are_written_with_commas() {
        assert_eq!(ClientOptions::to("a:1, b:2,").servers, ["a:1", "b:2"]);
        assert_eq!(ClientOptions::to("a,[::1],[::1]:9").servers, ["a:7188", "[::1]:7188", "[::1]:9"]);
    }
}
