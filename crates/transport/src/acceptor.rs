//! The server's side of TLS: its certificate and key.

use std::io;
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{InconsistentKeys, ServerConfig, ServerConnection};
use tokio::net::TcpStream;

use crate::connector::provider;
use crate::fault::{FileFault, TlsFault};
use crate::pem;
use crate::stream::Stream;
use crate::validity::Validity;

/// Creates server-side TLS streams. Clones share one certificate, including after a reload.
#[derive(Clone, Debug)]
pub struct Acceptor(Arc<RwLock<Loaded>>);

#[derive(Clone, Debug)]
struct Loaded {
    config: Arc<ServerConfig>,
    chain: Validity,
    /// The server's own certificate. Unlike an intermediate, a client cannot replace it with one that it knows.
    leaf: Validity,
}

impl Acceptor {
    /// Reads a certificate chain, the server's own first, and its private key, both in PEM form.
    ///
    /// # Errors
    /// If a file is unreadable or not PEM, or the key does not match the certificate.
    pub fn from_files(certificate: &Path, key: &Path) -> Result<Self, FileFault> {
        let Pair { chain, key: private_key } = Pair::read(certificate, key)?;
        let validity = Validity::from_certificates(&chain);
        let leaf = Validity::from_certificates(&chain[..1]);

        let unusable = |error| pair_unusable(certificate, key, &error);
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .with_no_client_auth()
            .with_single_cert(chain, private_key)
            .map_err(unusable)?;
        Ok(Self(Arc::new(RwLock::new(Loaded { config: Arc::new(config), chain: validity, leaf }))))
    }

    /// Reloads both files. New connections use them; open connections are unaffected.
    ///
    /// # Errors
    /// As for [`Acceptor::from_files`], or if only the previous certificate is valid now. That one then stays in use.
    pub fn reload(&self, certificate: &Path, key: &Path) -> Result<(), FileFault> {
        let read = Self::from_files(certificate, key)?.current();
        if !read.leaf.is_current() && self.current().leaf.is_current() {
            let reason = format!("it {}", read.leaf.warning().unwrap_or_default());
            return Err(FileFault::Unusable { origin: certificate.display().to_string(), reason });
        }

        *self.0.write().unwrap_or_else(PoisonError::into_inner) = read;
        Ok(())
    }

    /// The dates of the certificate chain in use.
    #[must_use]
    pub fn validity(&self) -> Validity {
        self.current().chain
    }

    fn current(&self) -> Loaded {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Wraps an accepted connection in TLS. The handshake runs as the stream is read.
    ///
    /// # Errors
    /// Any error from rustls; none is known to occur.
    pub fn accept(&self, socket: TcpStream) -> io::Result<Stream> {
        let connection =
            ServerConnection::new(self.current().config).map_err(|error| TlsFault::from(error).into_io())?;
        Ok(Stream::with_tls(socket, connection.into()))
    }
}

/// A certificate chain and the key of its first certificate.
pub(crate) struct Pair {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

impl Pair {
    pub(crate) fn read(certificate: &Path, key: &Path) -> Result<Self, FileFault> {
        let chain = pem::certificates(&pem::read(certificate)?, &certificate.display().to_string())?;
        Ok(Self { chain, key: pem::read_private_key(key)? })
    }
}

/// The error for a certificate and key that cannot be used together.
pub(crate) fn pair_unusable(certificate: &Path, key: &Path, error: &rustls::Error) -> FileFault {
    let reason = match error {
        rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
            "the key does not match the first certificate; use a matching pair".to_owned()
        }
        other => format!("{other}; use an X.509 certificate and its RSA, ECDSA or Ed25519 key"),
    };
    FileFault::Unusable { origin: format!("{} with {}", key.display(), certificate.display()), reason }
}
