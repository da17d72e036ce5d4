//! The client side of TLS: its trusted CAs.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use tokio::net::TcpStream;

use crate::fault::{FileFault, TlsFault};
use crate::pem;
use crate::stream::Stream;

/// The CAs that a client trusts.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Roots {
    /// The CAs in a PEM file.
    File(PathBuf),
    /// The CAs in a PEM text.
    Pem(Vec<u8>),
    /// The operating system's CAs.
    System,
}

impl Roots {
    /// Loads the CA certificates.
    ///
    /// # Errors
    /// The file or text holds no certificates, or the system has none.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, FileFault> {
        match self {
            Self::File(path) => pem::certificates(&pem::read(path)?, &path.display().to_string()),
            Self::Pem(text) => pem::certificates(text, GIVEN),
            Self::System => {
                let found = rustls_native_certs::load_native_certs();
                if found.certs.is_empty() {
                    let reason = found.errors.first().map_or_else(|| "none found".to_owned(), ToString::to_string);
                    return Err(FileFault::NoSystemRoots { reason });
                }
                Ok(found.certs)
            }
        }
    }

    /// The result of [`Self::certificates`] as a rustls root store.
    pub(crate) fn store(&self, certificates: Vec<CertificateDer<'static>>) -> Result<RootCertStore, FileFault> {
        let mut store = RootCertStore::empty();
        let (usable, _) = store.add_parsable_certificates(certificates);
        if usable == 0 { Err(self.unusable("none of its certificates can be parsed")) } else { Ok(store) }
    }

    /// The error for CAs that cannot be used for this reason.
    #[must_use]
    pub fn unusable(&self, reason: &str) -> FileFault {
        FileFault::Unusable { origin: self.origin(), reason: format!("{reason}; provide a CA certificate") }
    }

    fn origin(&self) -> String {
        match self {
            Self::File(path) => path.display().to_string(),
            Self::Pem(_) => GIVEN.to_owned(),
            Self::System => "the system's CA store".to_owned(),
        }
    }
}

/// `system` for the certificates of the operating system, else a PEM file.
impl From<&Path> for Roots {
    fn from(path: &Path) -> Self {
        if path == Path::new("system") { Self::System } else { Self::File(path.to_path_buf()) }
    }
}

/// Creates client-side TLS streams. Clones share a session cache, which shortens later handshakes.
#[derive(Clone, Debug)]
pub struct Connector(Arc<ClientConfig>);

impl Connector {
    /// Trusts these CAs and no others.
    ///
    /// # Errors
    /// As for [`Roots::certificates`], or if none of the certificates is usable.
    pub fn new(roots: &Roots) -> Result<Self, FileFault> {
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| roots.unusable(&error.to_string()))?
            .with_root_certificates(roots.store(roots.certificates()?)?)
            .with_no_client_auth();
        Ok(Self(Arc::new(config)))
    }

    /// Wraps a connection in TLS. The server's certificate must match `host`: a name, or an IP address with or without brackets.
    /// The handshake runs as the stream is read.
    ///
    /// # Errors
    /// If `host` is not a valid host name or IP address.
    pub fn connect(&self, socket: TcpStream, host: &str) -> io::Result<Stream> {
        let name = server_name(host)?;
        let connection = ClientConnection::new(Arc::clone(&self.0), name);
        let connection = connection.map_err(|error| TlsFault::from(error).into_io())?;
        Ok(Stream::with_tls(socket, connection.into()))
    }
}

/// The name that a certificate must match: a host name, or an IP address with or without brackets.
pub(crate) fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    ServerName::try_from(bare.to_owned()).map_err(|_| {
        let reason = format!("{host:?} is not a valid host name or IP address");
        TlsFault::Certificate { reason }.into_io()
    })
}

/// Whether `name` is valid in a certificate: a host name, or an IP address without brackets.
#[must_use]
pub fn is_host(name: &str) -> bool {
    ServerName::try_from(name).is_ok()
}

/// The crypto provider for both sides. It is always passed explicitly, because other code could set the process default.
#[must_use]
#[expect(
    deprecated,
    reason = "it only lacks post-quantum key exchange, for which every client would have to compile AWS-LC"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

const GIVEN: &str = "the supplied PEM text";
