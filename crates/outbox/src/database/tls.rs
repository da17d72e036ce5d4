//! TLS for the PostgreSQL driver.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use mortarmq_transport::Roots;
use ring::digest;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::Socket;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};

use super::UrlError;
use super::certificate::Verifier;
use super::url::Parameters;

/// The settings of a handshake.
#[derive(Clone)]
pub(crate) struct Tls(Arc<ClientConfig>);

/// The handshake with one host.
pub(crate) struct Handshake {
    /// `None` if the driver is told not to use TLS.
    tls: Option<Tls>,
    host: String,
}

/// Starts handshakes. One type serves with and without TLS, so that the driver is compiled once.
pub(crate) struct Connector(Option<Tls>);

/// An established TLS connection.
pub(crate) struct Stream(tokio_rustls::client::TlsStream<Socket>);

impl Tls {
    /// Takes the parameters that concern the handshake.
    pub(super) fn new(verifier: Verifier, parameters: &mut Parameters) -> Result<Self, UrlError> {
        let oldest = [("TLSv1", 0), ("TLSv1.1", 0), ("TLSv1.2", 0), ("TLSv1.3", 1)];
        let oldest = parameters.choice("ssl_min_protocol_version", &oldest)?.unwrap_or(0);
        let newest = [("TLSv1.2", 0), ("TLSv1.3", 1)];
        let newest = parameters.choice("ssl_max_protocol_version", &newest[oldest..])?.unwrap_or(1);

        let builder = ClientConfig::builder_with_provider(mortarmq_transport::provider())
            .with_protocol_versions(&[&TLS12, &TLS13][oldest..=newest])
            .expect("the provider supports both versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match client_certificate(parameters)? {
            Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => builder.with_no_client_auth(),
        };

        config.enable_sni = parameters.choice("sslsni", &[("0", false), ("1", true)])?.unwrap_or(true);
        // A server requires this with `sslnegotiation=direct`.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(Self(Arc::new(config)))
    }

    pub(super) fn connector(tls: Option<&Self>) -> Connector {
        Connector(tls.cloned())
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
            let Tls(config) = self.tls.expect("without settings, the driver's mode is `disable`");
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

fn client_certificate(parameters: &mut Parameters) -> Result<Option<CertifiedKey>, UrlError> {
    if parameters.choice("sslcertmode", &[("allow", true), ("disable", false)])? == Some(false) {
        return Ok(None);
    }
    let Some(file) = parameters.take_file("sslcert")? else { return Ok(None) };
    let key_file = parameters.take("sslkey")?.unwrap_or_else(|| file.clone());

    let chain = Roots::File(file.into()).certificates().map_err(UrlError::ClientCertificate)?;
    let key = mortarmq_transport::read_private_key(Path::new(&key_file)).map_err(UrlError::ClientCertificate)?;
    let key = mortarmq_transport::provider().key_provider.load_private_key(key);
    Ok(Some(CertifiedKey::new(chain, key.map_err(|_| UrlError::Parameter("sslkey".to_owned()))?)))
}

/// Hashes a certificate with the function of its signature. `None` unless that is RSA or ECDSA with SHA-2.
///
/// # Source
/// RFC 5929, section 4.1.
fn end_point_hash(certificate: &[u8]) -> Option<Vec<u8>> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let identifier: Vec<u64> = parsed.signature_algorithm.algorithm.iter()?.collect();

    let function = match identifier.as_slice() {
        [1, 2, 840, 113_549, 1, 1, 11] | [1, 2, 840, 10_045, 4, 3, 2] => &digest::SHA256,
        [1, 2, 840, 113_549, 1, 1, 12] | [1, 2, 840, 10_045, 4, 3, 3] => &digest::SHA384,
        [1, 2, 840, 113_549, 1, 1, 13] | [1, 2, 840, 10_045, 4, 3, 4] => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(function, certificate).as_ref().to_vec())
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
