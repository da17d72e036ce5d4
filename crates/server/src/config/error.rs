//! The errors of loading a configuration.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::Source;

/// An invalid configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file could not be read.
    #[error("cannot read {}", .path.display())]
    Read {
        /// The file.
        path: PathBuf,
        source: std::io::Error,
    },
    /// The file is not a JSON object or a TOML table.
    #[error("cannot parse {}: {reason}", .path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The parser's error.
        reason: String,
    },
    /// No such key.
    #[error("unknown key {key:?} in {place}{hint}", place = .origin, hint = nearest_hint(.nearest))]
    UnknownKey {
        /// The key given.
        key: String,
        /// Where it was given.
        origin: Source,
        /// The nearest valid key, if one is near.
        nearest: Option<&'static str>,
    },
    /// A key for a feature that this version lacks.
    #[error("{key} in {origin}: {reason}; remove the key")]
    Unsupported {
        key: &'static str,
        /// Where it was given.
        origin: Source,
        /// The missing feature.
        reason: &'static str,
    },
    /// An invalid value.
    #[error("{key} = {found} in {origin}: {expected}")]
    Value {
        key: &'static str,
        /// The value given, unless it may contain a secret.
        found: String,
        /// Where it was given.
        origin: Source,
        /// The accepted values, or a remedy.
        expected: String,
    },
    /// A certificate without a key, or a key without a certificate.
    #[error("{set} is set but {missing} is not; set both for TLS, or neither")]
    IncompleteTls {
        /// The key that is set.
        set: &'static str,
        /// The key that is missing.
        missing: &'static str,
    },
    /// Only some of the files for TLS between nodes are set.
    #[error(
        "{set} is set but {missing} is not; set peer_tls_cert, peer_tls_key and peer_tls_ca for TLS between nodes, \
         or none of them"
    )]
    IncompletePeerTls {
        /// A key that is set.
        set: &'static str,
        /// A key that is missing.
        missing: &'static str,
    },
    /// The SQS API is on and requires signatures, but no access key can be derived.
    #[error(
        "listen_sqs with credentials needs sqs_secret, from which access keys are derived; set MORTARMQ_SQS_SECRET to \
         the same random string of at least 32 bytes on every node"
    )]
    NoSqsSecret,
    /// A non-loopback address without any credentials.
    #[error(
        "{key} {address} without credentials: anyone who can reach it could read and change all data; run mortarmq \
         init, use 127.0.0.1:{port}, or for a trial in a container pass --allow-anonymous", port = .address.port()
    )]
    NotLoopback {
        key: &'static str,
        /// The address given.
        address: SocketAddr,
    },
}

fn nearest_hint(nearest: &Option<&'static str>) -> String {
    nearest.map_or_else(String::new, |name| format!(" (did you mean {name:?}?)"))
}
