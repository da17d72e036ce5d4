//! TLS for the PostgreSQL driver.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mortarmq_text::file::tidy_pem;
use mortarmq_transport::Roots;
use openssl::asn1::Asn1Object;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::PKey;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SignatureScheme};
use x509_parser::asn1_rs::Oid;
use x509_parser::signature_algorithm::SignatureAlgorithm;

use super::socket::Socket;
use super::url::Parameters;
use super::verifier::Verifier;
use super::{UrlError, environment};

/// The settings of a handshake.
#[derive(Clone)]
pub(super) struct Tls {
    config: Arc<ClientConfig>,
    certificate: Option<Arc<ClientCertificate>>,
}

#[derive(Debug)]
struct ClientCertificate {
    key: Arc<CertifiedKey>,
    /// Whether it comes from `~/.postgresql`. It may then be meant for another server, which would end the handshake.
    is_default: bool,
}

/// A connection after its handshake.
pub(super) struct Session {
    pub(super) socket: Socket,
    /// The value for channel binding.
    pub(super) end_point_hash: Option<Vec<u8>>,
    pub(super) has_sent_certificate: bool,
}

/// The client certificate for one handshake.
#[derive(Debug)]
struct Offer {
    certificate: Arc<ClientCertificate>,
    is_sent: AtomicBool,
}

impl Tls {
    /// Takes the parameters that concern the handshake.
    pub(super) fn new(
        verifier: Verifier,
        parameters: &mut Parameters,
        unused_files: &mut Vec<UrlError>,
    ) -> Result<Self, UrlError> {
        let oldest = [("TLSv1", 0), ("TLSv1.1", 0), ("TLSv1.2", 0), ("TLSv1.3", 1)];
        let oldest = parameters.choice("ssl_min_protocol_version", &oldest)?.unwrap_or(0);
        let newest = [("TLSv1.2", 0), ("TLSv1.3", 1)];
        let newest = parameters.choice("ssl_max_protocol_version", &newest[oldest..])?.unwrap_or(1);

        let mut config = ClientConfig::builder_with_provider(mortarmq_transport::provider())
            .with_protocol_versions(&[&TLS12, &TLS13][oldest..=newest])
            .expect("the provider supports both versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();

        config.enable_sni = parameters.choice("sslsni", &[("0", false), ("1", true)])?.unwrap_or(true);
        // A server requires this with `sslnegotiation=direct`.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        // A resumed session would skip the revocation lists and the client certificate.
        config.resumption = Resumption::disabled();

        let may_send = parameters.choice("sslcertmode", &[("allow", true), ("require", true), ("disable", false)])?;
        let is_default = !parameters.has("sslcert") && !parameters.has("sslkey");
        let key = match if may_send == Some(false) { Ok(None) } else { client_certificate(parameters) } {
            Err(error) if is_default => {
                unused_files.push(error);
                None
            }
            key => key?,
        };
        let certificate = key.map(|key| Arc::new(ClientCertificate { key: Arc::new(key), is_default }));
        Ok(Self { config: Arc::new(config), certificate })
    }

    pub(super) async fn connect(mut self, host: String, socket: Socket) -> io::Result<Session> {
        let offer = self.certificate.map(|certificate| Arc::new(Offer { certificate, is_sent: false.into() }));
        if let Some(offer) = &offer {
            Arc::make_mut(&mut self.config).client_auth_cert_resolver = offer.clone();
        }

        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        let stream = tokio_rustls::TlsConnector::from(self.config).connect(name, socket).await?;
        Ok(Session {
            end_point_hash: stream.get_ref().1.peer_certificates().and_then(|chain| end_point_hash(chain.first()?)),
            has_sent_certificate: offer.is_some_and(|offer| offer.is_sent.load(Ordering::Relaxed)),
            socket: Box::new(stream),
        })
    }
}

impl ResolvesClientCert for Offer {
    fn resolve(&self, issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let ClientCertificate { key, is_default } = &*self.certificate;
        let mut chain = key.cert.iter().filter_map(|der| x509_parser::parse_x509_certificate(der).ok());
        if *is_default && !issuers.is_empty() && !chain.any(|(_, parsed)| issuers.contains(&parsed.issuer().as_raw())) {
            return None;
        }

        self.is_sent.store(key.key.choose_scheme(schemes).is_some(), Ordering::Relaxed);
        Some(Arc::clone(key))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn client_certificate(parameters: &mut Parameters) -> Result<Option<CertifiedKey>, UrlError> {
    let Some(file) = parameters.take_file_or("sslcert", ".postgresql/postgresql.crt")? else { return Ok(None) };
    let key_file = parameters.take("sslkey")?.map(PathBuf::from);
    let key_file = key_file.or_else(|| environment::home_file(".postgresql/postgresql.key")).unwrap_or(file.clone());

    let chain = Roots::File(file).certificates().map_err(UrlError::ClientCertificate)?;
    let key = read_key(&key_file, parameters).and_then(|key| {
        let key = mortarmq_transport::provider().key_provider.load_private_key(key);
        key.map_err(|_| io::Error::other("it is not RSA of at least 2,048 bits, ECDSA on P-256 or P-384, or Ed25519"))
    });
    Ok(Some(CertifiedKey::new(chain, key.map_err(|source| UrlError::ClientKey { file: key_file, source })?)))
}

/// Reads a key in PEM or DER format, and takes `sslpassword` if it is encrypted. No error quotes the file.
fn read_key(file: &Path, parameters: &mut Parameters) -> io::Result<PrivateKeyDer<'static>> {
    let bytes = environment::read_bytes(file)?;
    let mut password = None;
    let mut give_password = |buffer: &mut [u8]| {
        let password = password.get_or_insert_with(|| parameters.take_bytes("sslpassword").unwrap_or_default());
        Ok(password.as_slice().read(buffer).unwrap_or(0))
    };

    // A key in DER format is no text, so only the last two parsers can read it.
    let text = tidy_pem(&bytes).unwrap_or_default();
    let key = PKey::private_key_from_pem_callback(&text, &mut give_password)
        .or_else(|_| PKey::private_key_from_pkcs8_callback(&bytes, &mut give_password))
        .or_else(|_| PKey::private_key_from_der(&bytes));

    match key {
        Ok(key) => Ok(PrivateKeyDer::Pkcs8(key.private_key_to_pkcs8()?.into())),
        Err(_) if password.is_some() => Err(io::Error::other(
            "it is encrypted, and sslpassword is missing or wrong, or the cipher is as weak as DES or RC2",
        )),
        Err(_) => Err(io::Error::other("it has no key in DER format, or in PEM format as UTF-8")),
    }
}

/// Hashes a certificate with the function of its signature. `None` if the signature has no single one, as with Ed25519.
///
/// # Source
/// RFC 5929, section 4.1.
fn end_point_hash(certificate: &[u8]) -> Option<Vec<u8>> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let nid_of = |oid: &Oid<'_>| Asn1Object::from_str(&oid.to_id_string()).ok().map(|object| object.nid());
    let function = match SignatureAlgorithm::try_from(&parsed.signature_algorithm) {
        Ok(SignatureAlgorithm::RSASSA_PSS(parameters)) => nid_of(parameters.hash_algorithm_oid())?,
        _ => nid_of(&parsed.signature_algorithm.algorithm)?.signature_algorithms()?.digest,
    };

    let function = if [Nid::MD5, Nid::SHA1].contains(&function) { Nid::SHA256 } else { function };
    Some(openssl::hash::hash(MessageDigest::from_nid(function)?, certificate).ok()?.to_vec())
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
