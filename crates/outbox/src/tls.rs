//! TLS for the PostgreSQL driver. The published adapter for rustls would add a second X.509 parser to the build.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use mortarmq_transport::{FileFault, Roots};
use ring::digest;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::Socket;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};

/// The CAs that a server's certificate must lead to.
#[derive(Clone)]
pub(crate) struct Tls(Arc<ClientConfig>);

/// The handshake with one host.
pub(crate) struct Handshake {
    /// `None` if the driver is told not to use TLS.
    tls: Option<Tls>,
    host: String,
}

/// Starts handshakes. One type serves with and without TLS, so that the driver is compiled once.
pub(crate) struct Connector(pub(crate) Option<Tls>);

/// An established TLS connection.
pub(crate) struct Stream(tokio_rustls::client::TlsStream<Socket>);

impl Tls {
    pub(crate) fn new(roots: &Roots) -> Result<Self, FileFault> {
        // This rejects a file without a usable certificate.
        mortarmq_transport::Connector::new(roots)?;
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(roots.certificates()?);

        let mut config = ClientConfig::builder_with_provider(mortarmq_transport::provider())
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions")
            .with_root_certificates(store)
            .with_no_client_auth();
        // A server requires this with `sslnegotiation=direct`.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(Self(Arc::new(config)))
    }
}

impl MakeTlsConnect<Socket> for Connector {
    type Stream = Stream;
    type TlsConnect = Handshake;
    type Error = io::Error;

    fn make_tls_connect(&mut self, host: &str) -> io::Result<Handshake> {
        Ok(Handshake { tls: self.0.clone(), host: host.to_owned() })
    }
}

impl TlsConnect<Socket> for Handshake {
    type Stream = Stream;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>;

    fn connect(self, socket: Socket) -> Self::Future {
        Box::pin(async move {
            let Tls(config) = self.tls.expect("without CAs, the driver's mode is `disable`");
            let name = ServerName::try_from(self.host).map_err(io::Error::other)?;
            tokio_rustls::TlsConnector::from(config).connect(name, socket).await.map(Stream)
        })
    }
}

impl TlsStream for Stream {
    fn channel_binding(&self) -> ChannelBinding {
        let certificate = self.0.get_ref().1.peer_certificates().and_then(<[_]>::first);
        certificate
            .and_then(|der| end_point_hash(der))
            .map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// Hashes a certificate with the function of its signature. `None` unless that is RSA or ECDSA with SHA-2.
///
/// # Source
/// RFC 5929, section 4.1.
fn end_point_hash(certificate: &[u8]) -> Option<Vec<u8>> {
    let fields = sequence(certificate)?;
    let algorithm = sequence(fields.get(1)?)?;
    let identifier = yasna::parse_der(algorithm.first()?, |reader| reader.read_oid()).ok()?;

    let function = match identifier.components().as_slice() {
        [1, 2, 840, 113_549, 1, 1, 11] | [1, 2, 840, 10_045, 4, 3, 2] => &digest::SHA256,
        [1, 2, 840, 113_549, 1, 1, 12] | [1, 2, 840, 10_045, 4, 3, 3] => &digest::SHA384,
        [1, 2, 840, 113_549, 1, 1, 13] | [1, 2, 840, 10_045, 4, 3, 4] => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(function, certificate).as_ref().to_vec())
}

/// The encoded elements of a DER sequence.
fn sequence(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(der, |reader| reader.collect_sequence_of(|element| element.read_der())).ok()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519};

    #[test]
    fn channel_binding_uses_the_hash_of_the_signature() {
        for (algorithm, bytes) in
            [(&PKCS_ECDSA_P256_SHA256, Some(32)), (&PKCS_ECDSA_P384_SHA384, Some(48)), (&PKCS_ED25519, None)]
        {
            let key = KeyPair::generate_for(algorithm).unwrap();
            let certificate = CertificateParams::default().self_signed(&key).unwrap();
            assert_eq!(super::end_point_hash(certificate.der()).map(|hash| hash.len()), bytes);
        }
        assert_eq!(super::end_point_hash(b"no certificate"), None);
    }
}
