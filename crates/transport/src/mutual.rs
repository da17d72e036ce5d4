//! Mutual TLS between nodes: each presents a certificate from the cluster's CA and verifies the other's.
//!
//! A certificate names the host by which peers know its node, so a stolen one cannot impersonate another node. Session resumption
//! is disabled: every connection presents its certificate.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock};

use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection};
use tokio::net::TcpStream;

use crate::acceptor::{Pair, pair_unusable};
use crate::connector::{Roots, provider, server_name};
use crate::fault::{FileFault, TlsFault};
use crate::stream::Stream;
use crate::validity::Validity;

/// The paths of a node's certificate, key and trusted CAs, all in PEM form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MutualFiles {
    /// The certificate chain, the node's own first.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The cluster's CA. The file holds more than one during a CA rotation.
    pub ca: PathBuf,
}

/// Creates mutual TLS streams between nodes. Clones share the certificates, including after a reload.
#[derive(Clone, Debug)]
pub struct Mutual(Arc<RwLock<Arc<Sides>>>);

#[derive(Debug)]
struct Sides {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    validity: Validity,
    ca_validity: Validity,
}

impl Mutual {
    /// Loads the files of a node that its peers know as `host`.
    ///
    /// # Errors
    /// If a file is unusable, the files do not match, or peers would reject the certificate.
    pub fn from_files(files: &MutualFiles, host: &str) -> Result<Self, FileFault> {
        Sides::read(files, host).map(|sides| Self(Arc::new(RwLock::new(Arc::new(sides)))))
    }

    /// Reloads the files. New connections use them; open connections are unaffected.
    ///
    /// # Errors
    /// As for [`from_files`](Self::from_files). The previous certificates then stay in use.
    pub fn reload(&self, files: &MutualFiles, host: &str) -> Result<(), FileFault> {
        let read = Sides::read(files, host)?;
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(read);
        Ok(())
    }

    /// The dates of the certificate chain in use.
    #[must_use]
    pub fn validity(&self) -> Validity {
        self.current().validity
    }

    /// The dates of the CAs in use.
    #[must_use]
    pub fn ca_validity(&self) -> Validity {
        self.current().ca_validity
    }

    fn current(&self) -> Arc<Sides> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Wraps an accepted connection in TLS, without performing the handshake. Afterward, verify the peer's identity with
    /// [`Stream::check_peer_name`].
    ///
    /// # Errors
    /// Any error from rustls; none is known to occur.
    pub fn accept(&self, socket: TcpStream) -> io::Result<Stream> {
        let connection = ServerConnection::new(Arc::clone(&self.current().server));
        Ok(Stream::with_tls(socket, connection.map_err(|error| TlsFault::from(error).into_io())?.into()))
    }

    /// Wraps a connection to a node in TLS, without performing the handshake. The node's certificate must match `host`: a name,
    /// or an IP address with or without brackets.
    ///
    /// # Errors
    /// If `host` is not a valid host name or IP address.
    pub fn connect(&self, socket: TcpStream, host: &str) -> io::Result<Stream> {
        let connection = ClientConnection::new(Arc::clone(&self.current().client), server_name(host)?);
        Ok(Stream::with_tls(socket, connection.map_err(|error| TlsFault::from(error).into_io())?.into()))
    }
}

impl Sides {
    fn read(files: &MutualFiles, host: &str) -> Result<Self, FileFault> {
        let pair = Pair::read(&files.certificate, &files.key)?;
        let roots = Roots::File(files.ca.clone());
        let cas = roots.certificates()?;
        let validity = Validity::from_certificates(&pair.chain);
        let ca_validity = Validity::from_certificates(&cas);

        let store = Arc::new(roots.store(cas)?);
        let unusable = |error| pair_unusable(&files.certificate, &files.key, &error);
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&store), provider()).build();
        let verifier = verifier.map_err(|error| roots.unusable(&error.to_string()))?;
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_client_cert_verifier(Arc::clone(&verifier))
            .with_single_cert(pair.chain.clone(), pair.key.clone_key())
            .map_err(unusable)?;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_root_certificates(Arc::clone(&store))
            .with_client_auth_cert(pair.chain.clone(), pair.key.clone_key())
            .map_err(unusable)?;
        client.resumption = Resumption::disabled();
        check(&pair, store, &*verifier, host).map_err(|reason| FileFault::Unusable {
            origin: format!("{} with {}", files.certificate.display(), files.ca.display()),
            reason: format!("the other nodes would not accept the certificate: {reason}"),
        })?;
        Ok(Self { server: Arc::new(server), client: Arc::new(client), validity, ca_validity })
    }
}

/// Verifies a node's own certificate as its peers will, both as a server and as a client.
fn check(pair: &Pair, store: Arc<RootCertStore>, as_client: &dyn ClientCertVerifier, host: &str) -> Result<(), String> {
    let said = |error: rustls::Error| match TlsFault::from(error) {
        TlsFault::Certificate { reason } => reason,
        other => other.to_string(),
    };
    let name = server_name(host).map_err(|error| error.to_string())?;
    let now = UnixTime::now();
    let Some((own, issuers)) = pair.chain.split_first() else {
        return Err("the certificate chain is empty".to_owned());
    };
    let as_server = WebPkiServerVerifier::builder_with_provider(store, provider()).build();
    let as_server = as_server.map_err(|error| error.to_string())?;
    as_server.verify_server_cert(own, issuers, &name, &[], now).map_err(said)?;
    as_client.verify_client_cert(own, issuers, now).map_err(said)?;
    Ok(())
}

#[cfg(test)]
mod tests;
