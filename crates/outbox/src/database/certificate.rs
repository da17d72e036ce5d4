//! Decides whether to trust the server's certificate.
//!
//! rustls applies the rules of the web. The certificates that PostgreSQL's manual makes break those: they have no extensions, or call
//! themselves a CA, or name the host only in their subject. So a file of CAs is also tried by the rules of libpq.

use std::net::IpAddr;

use mortarmq_transport::{FileFault, Roots};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::prelude::{GeneralName, ParsedExtension, X509Certificate};

/// Verifies the certificate of a server, and that the server has its key.
#[derive(Debug)]
pub(super) struct Verifier {
    /// `None` accepts every certificate.
    store: Option<RootCertStore>,
    /// The certificates of the user's file; empty for the system's CAs.
    file: Vec<CertificateDer<'static>>,
    name_check: NameCheck,
    algorithms: WebPkiSupportedAlgorithms,
}

/// When a certificate must name the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameCheck {
    Always,
    /// Unless the file has the certificate itself.
    UnlessPinned,
    Never,
}

impl Verifier {
    pub(super) fn new(roots: &Roots, name_check: NameCheck) -> Result<Self, FileFault> {
        // This rejects a file without a usable certificate.
        mortarmq_transport::Connector::new(roots)?;
        let certificates = roots.certificates()?;
        let mut store = RootCertStore::empty();
        let may_be_root = |der: &&CertificateDer<'_>| parse(der).is_ok_and(|parsed| may_be_root(&parsed));
        store.add_parsable_certificates(certificates.iter().filter(may_be_root).cloned());

        // Anybody can get a certificate from the system's CAs, so only its name means anything.
        let verifier = Self { store: Some(store), ..Self::accepting_all() };
        Ok(if *roots == Roots::System { verifier } else { Self { file: certificates, name_check, ..verifier } })
    }

    pub(super) fn accepting_all() -> Self {
        let algorithms = mortarmq_transport::provider().signature_verification_algorithms;
        Self { store: None, file: Vec::new(), name_check: NameCheck::Always, algorithms }
    }

    fn verify_as_libpq(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let certificate = parse(der)?;
        check_use(&certificate, now)?;
        let usage = certificate.key_usage().map_err(|_| CertificateError::BadEncoding)?;
        if usage.is_some_and(|usage| !usage.value.digital_signature() && !usage.value.key_encipherment()) {
            return Err(CertificateError::InvalidPurpose);
        }

        let is_pinned = self.file.contains(der);
        if !is_pinned && !self.is_issued(&certificate, intermediates, now) {
            return Err(CertificateError::UnknownIssuer);
        }

        let needs_name = match self.name_check {
            NameCheck::Always => true,
            NameCheck::UnlessPinned => !is_pinned,
            NameCheck::Never => false,
        };
        if needs_name && !has_name(&certificate, &name.to_str()) {
            return Err(CertificateError::NotValidForName);
        }
        Ok(())
    }

    /// Whether a chain of signatures leads from a certificate to one in the file.
    fn is_issued(
        &self,
        certificate: &X509Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> bool {
        let roots: Vec<_> = self.file.iter().filter_map(|der| parse(der).ok()).collect();
        let intermediates: Vec<_> = intermediates.iter().take(CHAIN_MAX).filter_map(|der| parse(der).ok()).collect();

        let mut last = certificate;
        for depth in 0..=intermediates.len() {
            let is_issuer = |issuer: &X509Certificate<'_>| has_signed(issuer, last, depth, now);
            if roots.iter().any(|root| may_be_root(root) && is_issuer(root)) {
                return true;
            }
            match intermediates.iter().find(|issuer| issuer.is_ca() && is_issuer(issuer)) {
                Some(issuer) => last = issuer,
                None => break,
            }
        }
        false
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(store) = &self.store else { return Ok(ServerCertVerified::assertion()) };
        let as_web = ParsedCertificate::try_from(der).and_then(|parsed| {
            verify_server_cert_signed_by_trust_anchor(&parsed, store, intermediates, now, self.algorithms.all)?;
            if self.name_check == NameCheck::Never { Ok(()) } else { verify_server_name(&parsed, name) }
        });

        as_web.or_else(|error| {
            self.verify_as_libpq(der, intermediates, name, now).map_err(|second| match error {
                // This is about the form of the certificate, which is not why it is refused.
                Error::InvalidCertificate(CertificateError::Other(_)) => second.into(),
                error => error,
            })
        })?;
        Ok(ServerCertVerified::assertion())
    }

    /// The function of rustls for this cannot parse a certificate of version 1.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = parse(der)?;
        let key = &certificate.public_key().subject_public_key.data;
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| algorithms.iter());
        match algorithms.any(|algorithm| algorithm.verify_signature(key, message, signed.signature()).is_ok()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &parse(der)?.public_key().raw.into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, CertificateError> {
    x509_parser::parse_x509_certificate(der).map(|(_, parsed)| parsed).map_err(|_| CertificateError::BadEncoding)
}

/// Whether a certificate of the file may vouch for others. An old root does not say that it is a CA, but has signed itself.
fn may_be_root(certificate: &X509Certificate<'_>) -> bool {
    let is_own_issuer = certificate.subject().as_raw() == certificate.issuer().as_raw();
    certificate.basic_constraints().is_ok_and(|found| found.map_or(is_own_issuer, |found| found.value.ca))
}

/// Checks that a certificate of a server's chain is current, and has no restriction that is broken or that this module cannot check.
fn check_use(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }

    for extension in certificate.extensions() {
        let is_met = match extension.parsed_extension() {
            ParsedExtension::ExtendedKeyUsage(usage) => usage.server_auth,
            ParsedExtension::NameConstraints(_) | ParsedExtension::ParseError { .. } => false,
            ParsedExtension::BasicConstraints(_)
            | ParsedExtension::CertificatePolicies(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::SubjectAlternativeName(_) => true,
            _ => !extension.critical,
        };
        if !is_met {
            return Err(CertificateError::InvalidPurpose);
        }
    }
    Ok(())
}

/// Whether a CA has signed a certificate, and may do so with `depth` intermediates below it.
fn has_signed(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>, depth: usize, now: UnixTime) -> bool {
    let (Ok(constraints), Ok(usage)) = (issuer.basic_constraints(), issuer.key_usage()) else { return false };
    let depth_max = constraints.and_then(|constraints| constraints.value.path_len_constraint);

    issuer.subject().as_raw() == certificate.issuer().as_raw()
        && check_use(issuer, now).is_ok()
        && usage.is_none_or(|usage| usage.value.key_cert_sign())
        && depth_max.is_none_or(|depth_max| depth as u64 <= u64::from(depth_max))
        && ![OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&certificate.signature_algorithm.algorithm)
        && certificate.verify_signature(Some(issuer.public_key())).is_ok()
}

/// Whether a certificate names a host. Its common name counts only if it has no alternative name of the host's kind.
fn has_name(certificate: &X509Certificate<'_>, host: &str) -> bool {
    let octets = host.parse().ok().map(|address| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    });
    let is_host = |pattern: &str| match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest),
        _ => pattern.eq_ignore_ascii_case(host),
    };

    let Ok(alternatives) = certificate.subject_alternative_name() else { return false };
    let mut has_own_kind = false;
    for name in alternatives.iter().flat_map(|names| &names.value.general_names) {
        match name {
            GeneralName::DNSName(pattern) if is_host(pattern) => return true,
            GeneralName::IPAddress(address) if octets.as_deref() == Some(address) => return true,
            GeneralName::DNSName(_) => has_own_kind |= octets.is_none(),
            GeneralName::IPAddress(_) => has_own_kind |= octets.is_some(),
            _ => {}
        }
    }
    !has_own_kind
        && certificate.subject().iter_common_name().next().is_some_and(|name| name.as_str().is_ok_and(is_host))
}

/// Bounds the signatures that a server can make the relay check.
const CHAIN_MAX: usize = 8;
