//! TLS errors: unusable certificate or key files, and failures with a peer.

use std::io;
use std::path::PathBuf;

use rustls::{CertificateError, InvalidMessage};

/// A TLS failure that ended a connection. It is the inner error of an [`io::Error`] of kind `InvalidData`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsFault {
    /// The peer uses another protocol. Nothing was sent to it.
    #[error("the peer does not use TLS")]
    NotTls,
    /// This side rejected the peer's certificate.
    #[error("its certificate is not accepted: {reason}")]
    Certificate {
        /// The reason for the rejection.
        reason: String,
    },
    /// The peer violated the protocol or sent an alert.
    #[error("TLS failed: {reason}")]
    Broken {
        /// The violation or the alert.
        reason: String,
    },
}

impl TlsFault {
    /// Extracts the TLS failure, if any, from an error of a [`Stream`](crate::Stream) or of another rustls-based stream.
    #[must_use]
    pub fn of(error: &io::Error) -> Option<Self> {
        let inner = error.get_ref()?;
        let of_rustls = || inner.downcast_ref::<rustls::Error>().cloned().map(Self::from);
        inner.downcast_ref().cloned().or_else(of_rustls)
    }

    pub(crate) fn into_io(self) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, self)
    }
}

impl From<rustls::Error> for TlsFault {
    fn from(error: rustls::Error) -> Self {
        match error {
            rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => Self::NotTls,
            rustls::Error::InvalidCertificate(error) => Self::Certificate { reason: told(&error) },
            other => Self::Broken { reason: other.to_string() },
        }
    }
}

/// Describes a certificate error for operators; the texts of rustls assume knowledge of the library.
fn told(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer => "it was not issued by a trusted CA".to_owned(),
        // Two CAs with the same name and different keys.
        CertificateError::BadSignature => {
            "it was not issued by a trusted CA, although one has the issuer's name".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names: Vec<&str> = presented.iter().map(|name| bare(name)).collect();
            format!("it is not valid for {}, only for {}", expected.to_str(), names.join(", "))
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "it has expired".to_owned(),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "it is not valid yet, or a clock is wrong".to_owned()
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "its extended key usage does not allow this use; it needs serverAuth to accept connections and \
             clientAuth to open them"
                .to_owned()
        }
        other => other.to_string(),
    }
}

/// Strips the kind that rustls prints around a name, as in `DnsName("localhost")`.
fn bare(name: &str) -> &str {
    name.split_once('(').map_or(name, |(_, rest)| rest.trim_end_matches(')').trim_matches('"'))
}

/// An unusable certificate, key or CA list. The text names the file and a remedy.
#[derive(Debug, thiserror::Error)]
pub enum FileFault {
    /// The file cannot be read.
    #[error("cannot read {}; provide a PEM file that this process can read", .path.display())]
    Read {
        /// The file.
        path: PathBuf,
        source: io::Error,
    },
    /// The text is not PEM, or lacks the expected item.
    #[error("{origin} contains no {what} ({reason}); provide one in PEM format, including its BEGIN and END lines")]
    NoPem {
        /// The file or other source.
        origin: String,
        /// The expected item.
        what: &'static str,
        /// The parser's error.
        reason: String,
    },
    /// A certificate or key is corrupt or unsupported, or the two do not match.
    #[error("{origin} cannot be used: {reason}")]
    Unusable {
        /// The files or other source.
        origin: String,
        /// The problem and its remedy.
        reason: String,
    },
    /// The system's CA store was requested, but it is empty.
    #[error(
        "this system has no CA certificates ({reason}); install them (package ca-certificates), or provide a PEM file"
    )]
    NoSystemRoots {
        /// The error from loading the store.
        reason: String,
    },
}
