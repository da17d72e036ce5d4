//! Decides whether to trust the server's certificate.
//!
//! rustls applies the rules of the web. The certificates that PostgreSQL's manual makes break those: they have no extensions, or call
//! themselves a CA, or name the host only in their subject. So a certificate may pass by the rules of either libpq or the web.

use std::sync::Arc;

use mortarmq_transport::{FileFault, Roots};
use ring::digest::SHA512;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme};
use x509_parser::prelude::{ASN1Time, ParsedExtension, X509Certificate};

use super::revocation::Revocations;
use super::{Refusal, names, signature};

/// Verifies the certificate of a server, and that the server has its key.
#[derive(Debug)]
pub(super) struct Verifier {
    /// `None` accepts every certificate.
    trust: Option<Trust>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// The certificates that a server's may lead to.
#[derive(Debug)]
pub(super) struct Trust {
    /// Trusted by the rules of libpq.
    file: Vec<CertificateDer<'static>>,
    /// Trusted by the rules of the web, which always check the name.
    store: RootCertStore,
    name_check: NameCheck,
    revocations: Option<Revocations>,
}

/// When a certificate must name the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameCheck {
    Always,
    /// Unless the file has the certificate itself.
    UnlessPinned,
    Never,
}

impl Trust {
    /// Without `roots`, this trusts only the system's CAs, and only by the rules of the web.
    pub(super) fn new(
        roots: Option<&Roots>,
        name_check: NameCheck,
        revocations: Option<Revocations>,
    ) -> Result<Self, FileFault> {
        let is_system = roots.is_none_or(|roots| *roots == Roots::System);
        let source = roots.unwrap_or(&Roots::System);
        // This rejects a file without a usable certificate.
        mortarmq_transport::Connector::new(source)?;
        let mut file = source.certificates()?;

        let mut store = RootCertStore::empty();
        // Only the rules of libpq read the revocation lists.
        if revocations.is_none() {
            let may_be_root = |der: &&CertificateDer<'_>| parse(der).is_ok_and(|parsed| may_be_root(&parsed));
            store.add_parsable_certificates(file.iter().filter(may_be_root).cloned());
            if roots.is_none() {
                file.clear();
            }
        }

        // Anybody can get a certificate from the system's CAs, so only its name means anything.
        Ok(Self { file, store, name_check: if is_system { NameCheck::Always } else { name_check }, revocations })
    }

    /// Also trusts the system's CAs, if there are any. They need no revocation lists.
    pub(super) fn and_system(mut self) -> Self {
        self.store.add_parsable_certificates(Roots::System.certificates().unwrap_or_default());
        self
    }

    fn verify_as_libpq(
        &self,
        certificate: &X509Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &str,
        now: ASN1Time,
    ) -> Result<(), Refusal> {
        check_use(certificate, now)?;
        if !certificate.key_usage().is_ok_and(|usage| {
            usage.is_none_or(|usage| usage.value.digital_signature() || usage.value.key_encipherment())
        }) {
            return Err(Refusal::Purpose(certificate.subject().to_string()));
        }

        let file: Vec<_> = self.file.iter().filter_map(|der| parse(der).ok()).collect();
        let intermediates: Vec<_> = intermediates.iter().take(CHAIN_MAX).filter_map(|der| parse(der).ok()).collect();
        let chain = find_chain(certificate, &intermediates, &file, now)?;
        if let Some(revocations) = &self.revocations {
            revocations.check(&chain, now)?;
        }

        let needs_name = match self.name_check {
            NameCheck::Always => true,
            NameCheck::UnlessPinned => !file.contains(certificate),
            NameCheck::Never => false,
        };
        if needs_name && !names::has_name(certificate, host) {
            return Err(Refusal::Name(host.to_owned()));
        }
        Ok(())
    }
}

impl Verifier {
    pub(super) fn new(trust: Option<Trust>) -> Self {
        Self { trust, algorithms: mortarmq_transport::provider().signature_verification_algorithms }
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
        let Some(trust) = &self.trust else { return Ok(ServerCertVerified::assertion()) };
        let host = name.to_str();
        let time = i64::try_from(now.as_secs()).ok().and_then(|now| ASN1Time::from_timestamp(now).ok());
        let time = time.ok_or(Error::FailedToGetCurrentTime)?;
        let by_libpq = parse(der).map(|parsed| trust.verify_as_libpq(&parsed, intermediates, &host, time));

        let mut is_misnamed = false;
        if !matches!(by_libpq, Ok(Ok(()) | Err(Refusal::Revoked(_))))
            && let Ok(parsed) = ParsedCertificate::try_from(der)
            && verify_server_cert_signed_by_trust_anchor(&parsed, &trust.store, intermediates, now, self.algorithms.all)
                .is_ok()
        {
            if verify_server_name(&parsed, name).is_ok() {
                return Ok(ServerCertVerified::assertion());
            }
            is_misnamed = true;
        }

        let Err(refusal) = by_libpq? else { return Ok(ServerCertVerified::assertion()) };
        // The rules of libpq do not know the system's CAs unless the user has asked for them.
        let is_of_system = is_misnamed && matches!(refusal, Refusal::Untrusted(_));
        let refusal = if is_of_system { Refusal::Name(host.into_owned()) } else { refusal };
        Err(CertificateError::Other(OtherError(Arc::new(refusal))).into())
    }

    /// The function of rustls for this cannot parse a certificate of version 1.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = parse(der)?;
        let key = certificate.public_key();
        let is_valid = if signed.scheme == SignatureScheme::ECDSA_NISTP521_SHA512 {
            signature::is_signed_with_ecdsa(key, &SHA512, message, signed.signature()) == Some(true)
        } else {
            let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
            let mut algorithms = schemes.flat_map(|(_, algorithms)| algorithms.iter());
            algorithms.any(|it| it.verify_signature(&key.subject_public_key.data, message, signed.signature()).is_ok())
        };
        if is_valid { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if signed.scheme == SignatureScheme::ECDSA_NISTP521_SHA512 {
            return self.verify_tls12_signature(message, der, signed);
        }
        verify_tls13_signature_with_raw_key(message, &parse(der)?.public_key().raw.into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        [self.algorithms.supported_schemes(), vec![SignatureScheme::ECDSA_NISTP521_SHA512]].concat()
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, CertificateError> {
    x509_parser::parse_x509_certificate(der).map(|(_, parsed)| parsed).map_err(|_| CertificateError::BadEncoding)
}

/// Follows the signatures from a certificate to the highest one in the file, so that a revoked intermediate in the file is found too.
fn find_chain<'a, 'der>(
    certificate: &'a X509Certificate<'der>,
    intermediates: &'a [X509Certificate<'der>],
    file: &'a [X509Certificate<'der>],
    now: ASN1Time,
) -> Result<Vec<&'a X509Certificate<'der>>, Refusal> {
    let issuers = file.iter().filter(|it| may_be_root(it)).chain(intermediates.iter().filter(|it| it.is_ca()));
    let mut chain = vec![certificate];
    let mut refusal = None;
    'chain: while chain.len() <= CHAIN_MAX {
        let name = chain[chain.len() - 1].issuer().as_raw();
        for issuer in issuers.clone().filter(|issuer| issuer.subject().as_raw() == name) {
            if chain.contains(&issuer) {
                continue;
            }
            match has_issued(issuer, &chain, now) {
                Ok(true) => {
                    chain.push(issuer);
                    continue 'chain;
                }
                Ok(false) => {}
                Err(reason) => refusal = Some(reason),
            }
        }
        break;
    }

    // A root may have been issued again with the same key. The chain ends at the first one.
    let is_root = |it: &&X509Certificate<'_>| is_own_issuer(it) && file.contains(it);
    let Some(top) = chain.iter().position(is_root).or_else(|| chain.iter().rposition(|it| file.contains(it))) else {
        return Err(refusal.unwrap_or_else(|| match is_own_issuer(certificate) {
            true => Refusal::SelfSigned,
            false => Refusal::Untrusted(chain[chain.len() - 1].issuer().to_string()),
        }));
    };
    chain.truncate(top + 1);
    Ok(chain)
}

/// Whether a CA has signed the last certificate of a chain. Fails if it has, but may not vouch for the chain.
fn has_issued(issuer: &X509Certificate<'_>, chain: &[&X509Certificate<'_>], now: ASN1Time) -> Result<bool, Refusal> {
    let last = chain[chain.len() - 1];
    let message = last.tbs_certificate.as_ref();
    let is_signed =
        signature::is_signed(issuer.public_key(), &last.signature_algorithm, message, &last.signature_value);
    if !is_signed.ok_or_else(|| Refusal::Algorithm(last.subject().to_string()))? {
        return Ok(false);
    }
    check_use(issuer, now)?;

    let depth_max = issuer.basic_constraints().map(|found| found.and_then(|found| found.value.path_len_constraint));
    let may_sign = issuer.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
        && depth_max.is_ok_and(|max| max.is_none_or(|max| chain.len() as u64 - 1 <= u64::from(max)));
    if !may_sign {
        return Err(Refusal::Purpose(issuer.subject().to_string()));
    }
    if !issuer.name_constraints().is_ok_and(|found| found.is_none_or(|found| names::are_permitted(chain, found.value)))
    {
        return Err(Refusal::NameConstraints(issuer.subject().to_string()));
    }
    Ok(true)
}

fn is_own_issuer(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
}

/// Whether a certificate of the file may vouch for others. An old root does not say that it is a CA, but has signed itself.
fn may_be_root(certificate: &X509Certificate<'_>) -> bool {
    certificate.basic_constraints().is_ok_and(|found| found.map_or(is_own_issuer(certificate), |found| found.value.ca))
}

/// Checks that a certificate of a server's chain is current, and has no restriction that is broken or that this module cannot check.
fn check_use(certificate: &X509Certificate<'_>, now: ASN1Time) -> Result<(), Refusal> {
    if !certificate.validity().is_valid_at(now) {
        return Err(Refusal::Expired(certificate.subject().to_string()));
    }

    let is_met = certificate.extensions().iter().all(|extension| match extension.parsed_extension() {
        ParsedExtension::ExtendedKeyUsage(usage) => usage.server_auth,
        ParsedExtension::ParseError { .. } => false,
        ParsedExtension::BasicConstraints(_)
        | ParsedExtension::CertificatePolicies(_)
        | ParsedExtension::CRLDistributionPoints(_)
        | ParsedExtension::InhibitAnyPolicy(_)
        | ParsedExtension::KeyUsage(_)
        | ParsedExtension::NameConstraints(_)
        | ParsedExtension::PolicyConstraints(_)
        | ParsedExtension::PolicyMappings(_)
        | ParsedExtension::SubjectAlternativeName(_) => true,
        _ => !extension.critical,
    });
    if is_met { Ok(()) } else { Err(Refusal::Purpose(certificate.subject().to_string())) }
}

/// Bounds the signatures that a server can make the relay check.
const CHAIN_MAX: usize = 8;
