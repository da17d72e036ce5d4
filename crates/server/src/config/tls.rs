//! TLS file settings. A certificate and its key must be set together; the files for peer links must be all set or all unset.

use std::path::PathBuf;

use mortarmq_transport::MutualFiles;

use super::ConfigError;

/// The paths of a node's PEM certificate chain and private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate chain, the node's own first.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

/// Rejects a certificate without a key and vice versa: falling back to plain text would expose the traffic.
pub(super) fn check(certificate: Option<PathBuf>, key: Option<PathBuf>) -> Result<Option<TlsFiles>, ConfigError> {
    match (certificate, key) {
        (None, None) => Ok(None),
        (Some(certificate), Some(key)) => Ok(Some(TlsFiles { certificate, key })),
        (Some(_), None) => Err(ConfigError::IncompleteTls { set: "tls_cert", missing: "tls_key" }),
        (None, Some(_)) => Err(ConfigError::IncompleteTls { set: "tls_key", missing: "tls_cert" }),
    }
}

/// Checks that the certificate, key and CA for peer links are all set or all unset.
pub(super) fn check_peers([certificate, key, ca]: [Option<PathBuf>; 3]) -> Result<Option<MutualFiles>, ConfigError> {
    let names = ["peer_tls_cert", "peer_tls_key", "peer_tls_ca"];
    let given = [certificate.is_some(), key.is_some(), ca.is_some()];
    if let (Some(certificate), Some(key), Some(ca)) = (certificate, key, ca) {
        return Ok(Some(MutualFiles { certificate, key, ca }));
    }
    let first = |is_given| given.iter().position(|given| *given == is_given).map(|position| names[position]);
    match (first(true), first(false)) {
        (Some(set), Some(missing)) => Err(ConfigError::IncompletePeerTls { set, missing }),
        _ => Ok(None),
    }
}
