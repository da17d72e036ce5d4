//! Connects the handshake of rustls to the verification of OpenSSL.
//!
//! OpenSSL does not run the handshake, because its safe interface does not show whether a server has asked for a client certificate,
//! or from which issuers. `sslcertmode=require` and the certificate in `~/.postgresql` need that.

use std::sync::Arc;

use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::x509::X509;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, SignatureScheme};
use x509_parser::prelude::SubjectPublicKeyInfo;

use super::Refusal;
use super::trust::Trust;

/// Verifies the certificate of a server, and that the server has its key.
#[derive(Debug)]
pub(super) struct Verifier {
    /// A certificate must pass one of these. `None` accepts every certificate.
    trusts: Option<Vec<Trust>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn new(trusts: Option<Vec<Trust>>) -> Self {
        Self { trusts, algorithms: mortarmq_transport::provider().signature_verification_algorithms }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trusts) = &self.trusts else { return Ok(ServerCertVerified::assertion()) };
        let certificate = X509::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
        let intermediates: Vec<_> = intermediates.iter().filter_map(|der| X509::from_der(der).ok()).collect();

        let mut refusals = Vec::new();
        for trust in trusts {
            match trust.verify(&certificate, &intermediates, &name.to_str()) {
                Err(revoked @ Refusal::Revoked(_)) => return Err(wrap(revoked)),
                _ if trust.only_revokes => {}
                Ok(()) => return Ok(ServerCertVerified::assertion()),
                Err(refusal) => refusals.push(refusal),
            }
        }

        // The CAs that know the certificate give the most useful reason.
        let is_known = |refusal: &Refusal| !matches!(refusal, Refusal::SelfSigned | Refusal::Untrusted(_));
        Err(wrap(refusals.into_iter().max_by_key(is_known).expect("a verifier has at least one trust")))
    }

    /// The function of rustls for this cannot parse a certificate of version 1.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(der)?;
        let is_valid = if signed.scheme == SignatureScheme::ECDSA_NISTP521_SHA512 {
            is_signed_with_ecdsa_sha512(key.raw, message, signed.signature()).unwrap_or(false)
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
        verify_tls13_signature_with_raw_key(message, &public_key(der)?.raw.into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        [self.algorithms.supported_schemes(), vec![SignatureScheme::ECDSA_NISTP521_SHA512]].concat()
    }
}

fn wrap(refusal: Refusal) -> Error {
    CertificateError::Other(OtherError(Arc::new(refusal))).into()
}

fn public_key<'a>(der: &'a CertificateDer<'_>) -> Result<SubjectPublicKeyInfo<'a>, CertificateError> {
    let (_, parsed) = x509_parser::parse_x509_certificate(der).map_err(|_| CertificateError::BadEncoding)?;
    Ok(parsed.tbs_certificate.subject_pki)
}

/// Verifies the one scheme of a handshake that `ring` lacks.
fn is_signed_with_ecdsa_sha512(key: &[u8], message: &[u8], signature: &[u8]) -> Result<bool, ErrorStack> {
    let key = PKey::from_ec_key(PKey::public_key_from_der(key)?.ec_key()?)?;
    openssl::sign::Verifier::new(MessageDigest::sha512(), &key)?.verify_oneshot(signature, message)
}
