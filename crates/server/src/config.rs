//! Node configuration, read from one file, then the environment, then flags. Later sources take precedence.
//!
//! [`KEYS`] lists every key, and docs/reference/configuration.md is generated from it. No key is silently ignored: a
//! key for a feature that this version lacks is rejected with a specific error, and an unknown key is rejected with the
//! nearest valid key as a hint.

mod addresses;
mod amqp;
mod error;
mod file;
mod keys;
mod paths;
mod peers;
mod sqs;
mod tls;
mod value;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use mortarmq_native::Origins;
pub use mortarmq_native::Timeouts;
use mortarmq_service::access::Token;
use mortarmq_service::access::User;
use mortarmq_shard::{DefaultKey, Defaults};
use mortarmq_types::NodeId;

use self::addresses::BindScope;

pub use amqp::{AMQP_PORT, MANAGEMENT_PORT};
pub use error::ConfigError;
pub use keys::{KEYS, Key, Kind, Status};
pub(crate) use peers::host_of;
pub use peers::{Cluster, PeerAddress};
pub use sqs::SQS_PORT;
pub use tls::TlsFiles;
pub use value::Value;

/// A node's validated configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The node's id.
    pub node_id: NodeId,
    /// The cluster; `None` for a single node.
    pub cluster: Option<Cluster>,
    /// The node's failure zone.
    pub zone: Option<String>,
    /// The address for wire protocol clients. Port 0 picks a free port.
    pub listen_client: SocketAddr,
    /// The address for WebSocket clients, if enabled. Port 0 picks a free port.
    pub listen_ws: Option<SocketAddr>,
    /// The browser origins that may open a WebSocket.
    pub ws_origins: Origins,
    /// The address for metrics, health checks and the admin API. Port 0 picks a free port.
    pub listen_admin: SocketAddr,
    /// The address of the HTTP API for applications, unless it is off. Port 0 picks a free port.
    pub listen_http: Option<SocketAddr>,
    /// The options of the HTTP API.
    pub http: mortarmq_http::Options,
    /// The time after which an idle HTTP, SQS or admin connection is closed.
    pub http_idle_timeout_ms: u64,
    /// The address of the SQS API, if enabled. Port 0 picks a free port.
    pub listen_sqs: Option<SocketAddr>,
    /// Whether `listen_sqs` was set explicitly. If not, the node starts even if the address is in use.
    pub is_listen_sqs_set: bool,
    /// The options of the SQS API.
    pub sqs: mortarmq_sqs::Options,
    /// The address for AMQP clients, if enabled. Port 0 picks a free port.
    pub listen_amqp: Option<SocketAddr>,
    /// Whether `listen_amqp` was set explicitly. If not, the node starts even if the address is in use.
    pub is_listen_amqp_set: bool,
    /// The address of RabbitMQ's management API, if it is on.
    pub listen_management: Option<SocketAddr>,
    /// As `is_listen_amqp_set`.
    pub is_listen_management_set: bool,
    /// The options of AMQP.
    pub amqp: mortarmq_amqp::Options,
    /// The hosts that the HTTP API accepts besides loopback when no credentials are required.
    pub http_allowed_hosts: Vec<String>,
    /// Whether the node requires no credentials and still serves any address.
    pub allow_anonymous: bool,
    /// The limits on requests in flight.
    pub limits: mortarmq_service::Limits,
    pub data_dir: PathBuf,
    /// The directory that the file names, if only the same path in the working directory holds data.
    pub unused_data_dir: Option<PathBuf>,
    /// The size at which a new journal file is started.
    ///
    /// # Units
    /// Bytes.
    pub journal_file_bytes: u64,
    /// Bytes of journal retained after a checkpoint covers them.
    pub journal_keep_bytes: u64,
    /// The maximum bytes of journal between checkpoints.
    pub snapshot_journal_bytes: u64,
    /// Space preallocated for use when the disk is full; 0 for none.
    ///
    /// # Units
    /// Bytes.
    pub disk_reserve_bytes: u64,
    /// The cluster's initial defaults. Only the first start uses them; afterward they are in the catalog.
    pub initial: Defaults,
    /// The initial values that were set explicitly. The node warns if the catalog differs from them.
    pub initial_set: Vec<DefaultKey>,
    /// The rate at which a joining node copies the leader's data, in bytes per second; 0 for no limit.
    pub catch_up_bytes_per_s: u64,
    /// The scrub's read rate in bytes per second; 0 disables it.
    pub scrub_bytes_per_s: u64,
    /// The number of socket threads; 0 chooses it from the number of cores.
    pub socket_threads: usize,
    /// The upper limit on the wait of a PULL.
    ///
    /// # Units
    /// Milliseconds.
    pub poll_max_wait_ms: u64,
    /// A publish that waits longer for its commit fails with outcome `unknown`.
    ///
    /// # Units
    /// Milliseconds.
    pub publish_timeout_ms: u64,
    /// The limit on requests waiting to be committed; further ones get BACKPRESSURE.
    ///
    /// # Units
    /// Bytes.
    pub max_pending_bytes: u64,
    /// The connection limit of each listener.
    pub max_connections: u32,
    /// The memory shared by all deliveries queued for slow consumers; exceeding it causes SLOW_CONSUMER. Not
    /// configurable: it is far above every default window.
    ///
    /// # Units
    /// Bytes.
    pub send_budget_bytes: u64,
    /// Client connection timeouts. Not configurable.
    pub timeouts: Timeouts,
    /// Access tokens and their grants. With no tokens or users, everything is allowed.
    pub tokens: Vec<Token>,
    /// HTTP users and their grants, including the root user if `admin_password` is set.
    pub users: Vec<User>,
    /// If set, the client, WebSocket, AMQP, HTTP, SQS and admin listeners accept only TLS.
    pub tls: Option<TlsFiles>,
    /// Whether `/metrics` returns metrics.
    pub metrics_enabled: bool,
    /// Whether metrics include the per-partition series.
    pub metrics_per_partition: bool,
    /// The minimum log level.
    pub log_level: &'static str,
    /// The log format: `text` or `json`.
    pub log_format: &'static str,
}

/// Where the value of a key came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    pub key: &'static str,
    /// Its effective value, as text.
    pub value: String,
    /// Where it was set.
    pub source: Source,
}

/// The source of a value, in increasing order of precedence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The built-in default.
    Default,
    /// The configuration file.
    File(PathBuf),
    /// An environment variable.
    Environment(String),
    /// A command-line flag.
    Flag(String),
}

impl Config {
    /// Loads the configuration: the file, then `MORTARMQ_KEY` environment variables, then the flags.
    ///
    /// The variables of the command line and the client libraries, such as `MORTARMQ_TOKEN`, are ignored. Any other
    /// `MORTARMQ_` variable must name a key.
    ///
    /// # Errors
    /// The first invalid key or value, with its source.
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        flags: impl IntoIterator<Item = (String, String)>,
    ) -> Result<(Self, Vec<Origin>), ConfigError> {
        let mut settings = Settings::default();
        if let Some(path) = file {
            for (key, value) in file::read(path)? {
                settings.set(&key, value::RawValue::Json(value), Source::File(path.to_path_buf()))?;
            }
        }
        // The alias comes first, so that the variable with the broker's own prefix takes precedence.
        let (alias, environment): (Vec<_>, Vec<_>) =
            environment.into_iter().partition(|(name, _)| name == PASSWORD_ALIAS);
        for (name, text) in alias {
            settings.set("admin_password", value::RawValue::Text(text), Source::Environment(name))?;
        }
        for (name, text) in environment {
            let Some(key) = name.strip_prefix(ENVIRONMENT_PREFIX).map(str::to_ascii_lowercase) else { continue };
            if CLIENT_VARIABLES.contains(&key.as_str()) {
                continue;
            }
            settings.set(&key, value::RawValue::Text(text), Source::Environment(name))?;
        }
        for (name, text) in flags {
            let key = name.trim_start_matches("--").replace('-', "_");
            let shown = format!("--{}", key.replace('_', "-"));
            settings.set(&key, value::RawValue::Text(text), Source::Flag(shown))?;
        }
        settings.finish()
    }
}

/// The values set so far.
#[derive(Default)]
struct Settings {
    set: Vec<(&'static Key, Value, Source)>,
    /// The initial defaults for topic and group settings.
    topic_defaults: Vec<(DefaultKey, u64)>,
}

impl Settings {
    fn set(&mut self, name: &str, given: value::RawValue, source: Source) -> Result<(), ConfigError> {
        let Some(key) = KEYS.iter().find(|key| key.name == name) else {
            if let Some(key) = DefaultKey::named(name) {
                return self.set_topic_default(key, given, source);
            }
            return Err(ConfigError::UnknownKey { key: name.to_owned(), origin: source, nearest: keys::nearest(name) });
        };
        if let Status::Unsupported(reason) = key.status {
            return Err(ConfigError::Unsupported { key: key.name, origin: source, reason });
        }
        let value = given.parse(key, &source)?;
        self.set.retain(|(other, _, _)| other.name != key.name);
        self.set.push((key, value, source));
        Ok(())
    }

    fn set_topic_default(
        &mut self,
        key: DefaultKey,
        given: value::RawValue,
        source: Source,
    ) -> Result<(), ConfigError> {
        let value = given.json(key.key());
        let number = key.read(&value).map_err(|_| ConfigError::Value {
            key: key.key(),
            found: value::shown(value.to_string()),
            origin: source,
            expected: format!("expected {}", key.range().accepted()),
        })?;
        self.topic_defaults.retain(|(other, _)| *other != key);
        self.topic_defaults.push((key, number));
        Ok(())
    }

    fn initial(&self) -> Defaults {
        let mut initial = Defaults::BUILD;
        for (key, value, _) in &self.set {
            if let Some(key) = DefaultKey::named(key.name) {
                initial.set(key, value.number());
            }
        }
        self.topic_defaults.iter().for_each(|(key, number)| initial.set(*key, *number));
        initial
    }

    fn initial_set(&self) -> Vec<DefaultKey> {
        let of_the_shard = self.set.iter().filter_map(|(key, ..)| DefaultKey::named(key.name));
        of_the_shard.chain(self.topic_defaults.iter().map(|(key, _)| *key)).collect()
    }

    fn find(&self, name: &str) -> Option<&(&'static Key, Value, Source)> {
        self.set.iter().find(|(key, _, _)| key.name == name)
    }

    fn value(&self, name: &'static str) -> Value {
        self.find(name).map_or_else(|| keys::default_of(name), |(_, value, _)| value.clone())
    }

    fn source(&self, name: &str) -> Source {
        self.find(name).map_or(Source::Default, |(_, _, source)| source.clone())
    }

    fn finish(self) -> Result<(Config, Vec<Origin>), ConfigError> {
        let config = self.config()?;
        config.check_sqs()?;
        let origin = |&Key { name, .. }| Origin {
            key: name,
            value: config.shown(name, &self.value(name)),
            source: self.source(name),
        };
        let origins = KEYS.iter().filter(|key| matches!(key.status, Status::Ready)).map(origin).collect();
        Ok((config, origins))
    }

    fn http_options(&self) -> mortarmq_http::Options {
        mortarmq_http::Options {
            max_wait_ms: self.value("http_max_wait_ms").number(),
            cross_site_guard: self.value("http_cross_site_guard").choice().parse().expect("the key lists the modes"),
        }
    }

    fn sqs_options(&self) -> mortarmq_sqs::Options {
        mortarmq_sqs::Options {
            public_url: self.value("sqs_public_url").text(),
            region: self.value("sqs_region").text().expect("a region cannot be none"),
            secret: self.value("sqs_secret").secret().map(|secret| mortarmq_sqs::KeySecret::new(secret.expose())),
        }
    }

    fn amqp_options(&self) -> mortarmq_amqp::Options {
        mortarmq_amqp::Options {
            consumer_timeout_ms: self.value("amqp_consumer_timeout_ms").number(),
            publish_timeout_ms: self.value("publish_timeout_ms").number(),
            ignored_arguments: self.value("amqp_ignored_arguments").names().into(),
        }
    }

    fn config(&self) -> Result<Config, ConfigError> {
        let (find, value) = (|name| self.find(name), |name| self.value(name));
        let (tokens, users) = (value("tokens").tokens(), with_root(value("users").users(), value("admin_password")));
        let has_credentials = !tokens.is_empty() || !users.is_empty();
        let allow_anonymous = value("allow_anonymous").flag() && !has_credentials;
        let reach = BindScope::new(has_credentials, allow_anonymous);
        let checked = |name, address| addresses::check(name, address, find(name).is_some(), reach);
        let address = |name: &'static str| checked(name, value(name).address());
        let optional = |name| value(name).optional_address().map(|address| checked(name, address)).transpose();
        let (data_dir, unused_data_dir) = paths::data_dir(value("data_dir").path(), Some(&self.source("data_dir")))?;
        let file = |name| Some(paths::file(value(name).file()?, find(name).map(|(.., source)| source)));
        let count = |name| u32::try_from(value(name).number()).expect("the key's range fits in 32 bits");
        let node_id = NodeId::new(u16::try_from(value("node_id").number()).expect("the key's range fits in 16 bits"));
        let peers = (value("peers").peers(), self.source("peers"));
        let peer_tls = ["peer_tls_cert", "peer_tls_key", "peer_tls_ca"].map(file);
        let (peer_tls, secret) = (tls::check_peers(peer_tls)?, value("peer_secret").secret());
        let join = value("join").flag();
        Ok(Config {
            node_id,
            cluster: peers::check(node_id, peers, value("listen_peer").address(), secret, peer_tls, join)?,
            zone: value("zone").text(),
            listen_client: address("listen_client")?,
            listen_ws: optional("listen_ws")?,
            listen_http: optional("listen_http")?,
            http_idle_timeout_ms: value("http_idle_timeout_ms").number(),
            http: self.http_options(),
            listen_sqs: optional("listen_sqs")?,
            is_listen_sqs_set: find("listen_sqs").is_some(),
            sqs: self.sqs_options(),
            listen_amqp: optional("listen_amqp")?,
            is_listen_amqp_set: find("listen_amqp").is_some(),
            amqp: self.amqp_options(),
            listen_management: optional("listen_management")?,
            is_listen_management_set: find("listen_management").is_some(),
            http_allowed_hosts: value("http_allowed_hosts").names(),
            allow_anonymous,
            limits: mortarmq_service::Limits {
                produces_per_identity: count("max_produces_per_identity"),
                consumes_per_identity: count("max_consumes_per_identity"),
                receive_budget_bytes: value("receive_budget_bytes").number(),
            },
            ws_origins: value("ws_origins").origins(),
            listen_admin: address("listen_admin")?,
            data_dir,
            unused_data_dir,
            journal_file_bytes: value("journal_file_bytes").number(),
            journal_keep_bytes: value("journal_keep_bytes").number(),
            snapshot_journal_bytes: value("snapshot_journal_bytes").number(),
            disk_reserve_bytes: value("disk_reserve_bytes").number(),
            initial: self.initial(),
            initial_set: self.initial_set(),
            catch_up_bytes_per_s: value("catch_up_bytes_per_s").number(),
            socket_threads: value("socket_threads").number() as usize,
            scrub_bytes_per_s: value("scrub_bytes_per_s").number(),
            poll_max_wait_ms: value("poll_max_wait_ms").number(),
            publish_timeout_ms: value("publish_timeout_ms").number(),
            max_pending_bytes: value("max_pending_bytes").number(),
            max_connections: count("max_connections"),
            send_budget_bytes: SEND_BUDGET_BYTES,
            timeouts: Timeouts::PROTOCOL,
            tokens,
            users,
            tls: tls::check(file("tls_cert"), file("tls_key"))?,
            metrics_enabled: value("metrics_enabled").flag(),
            metrics_per_partition: value("metrics_per_partition").flag(),
            log_level: value("log_level").choice(),
            log_format: value("log_format").choice(),
        })
    }
}

impl Config {
    /// Whether clients must authenticate.
    #[must_use]
    pub fn requires_credentials(&self) -> bool {
        !self.tokens.is_empty() || !self.users.is_empty()
    }

    /// The number of listeners that share the file descriptors for clients.
    #[must_use]
    pub fn client_listeners(&self) -> u32 {
        [self.listen_ws, self.listen_http, self.listen_sqs, self.listen_amqp, self.listen_management]
            .iter()
            .flatten()
            .fold(1, |count, _| count + 1)
    }

    /// The address of a listener that development mode turns on.
    fn offered_address(&self, port: u16) -> SocketAddr {
        let ip = if self.allow_anonymous { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
        (ip, port).into()
    }

    /// The effective value as text. An address is shown as it will be bound.
    fn shown(&self, key: &str, value: &Value) -> String {
        match key {
            "listen_client" => self.listen_client.to_string(),
            "listen_admin" => self.listen_admin.to_string(),
            "listen_http" => Value::OptionalAddress(self.listen_http).to_string(),
            "data_dir" => self.data_dir.display().to_string(),
            _ => value.to_string(),
        }
    }
}

impl std::fmt::Display for Source {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Default => formatter.write_str("the defaults"),
            Self::File(path) => write!(formatter, "{}", path.display()),
            Self::Environment(name) => write!(formatter, "the environment ({name})"),
            Self::Flag(name) => write!(formatter, "the flags ({name})"),
        }
    }
}

/// Adds the root user that `admin_password` defines, in place of a user of the same name.
fn with_root(mut users: Vec<User>, password: Value) -> Vec<User> {
    if let Value::Root(Some(root)) = password {
        users.retain(|user| user.name != root.name);
        users.push(root);
    }
    users
}

const SEND_BUDGET_BYTES: u64 = 256 << 20;
/// The variable under which deployments of Narad pass the root password.
const PASSWORD_ALIAS: &str = "NARAD_ADMIN_PASSWORD";
const ENVIRONMENT_PREFIX: &str = "MORTARMQ_";
/// Environment variables that belong to the command line or a client library, not to the node.
const CLIENT_VARIABLES: &[&str] =
    &["server", "admin", "token", "tls_ca", "context", "config", "url", "binary", "outbox_url"];

#[cfg(test)]
mod tests;
