//! Verifies signatures. `ring` does most of that, but has neither the curve P-521 nor ECDSA with SHA-512.

use p256::ecdsa::signature::hazmat::PrehashVerifier as _;
use ring::digest;
use x509_parser::asn1_rs::BitString;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_PKCS1_RSASSAPSS, OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA,
};
use x509_parser::prelude::{AlgorithmIdentifier, SubjectPublicKeyInfo, X509Error};
use x509_parser::signature_algorithm::RsaSsaPssParams;

/// Whether a key has signed a certificate or a revocation list. `None` if the algorithm is weak or not supported.
pub(super) fn is_signed(
    key: &SubjectPublicKeyInfo<'_>,
    algorithm: &AlgorithmIdentifier<'_>,
    message: &[u8],
    signature: &BitString<'_>,
) -> Option<bool> {
    if [OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&algorithm.algorithm) {
        return None;
    }
    match x509_parser::verify::verify_signature(key, algorithm, signature, message) {
        Ok(()) => Some(true),
        Err(X509Error::SignatureUnsupportedAlgorithm) => {
            is_signed_with_ecdsa(key, hash_function(algorithm)?, message, &signature.data)
        }
        // `ring` reports a short RSA key, and a salt of PSS that is longer than the hash, as a wrong signature.
        Err(_) if algorithm.algorithm == OID_PKCS1_RSASSAPSS || is_short_rsa(key) => None,
        Err(_) => Some(false),
    }
}

/// `None` unless the key is on the curve P-256, P-384 or P-521.
pub(super) fn is_signed_with_ecdsa(
    key: &SubjectPublicKeyInfo<'_>,
    function: &'static digest::Algorithm,
    message: &[u8],
    signature: &[u8],
) -> Option<bool> {
    let hash = digest::digest(function, message);
    macro_rules! verify_on {
        ($curve:ident) => {
            $curve::ecdsa::VerifyingKey::from_sec1_bytes(&key.subject_public_key.data)
                .and_then(|key| key.verify_prehash(hash.as_ref(), &$curve::ecdsa::Signature::from_der(signature)?))
                .is_ok()
        };
    }

    match key.algorithm.parameters.as_ref()?.as_oid().ok()? {
        curve if curve == OID_EC_P256 => Some(verify_on!(p256)),
        curve if curve == OID_NIST_EC_P384 => Some(verify_on!(p384)),
        curve if curve == OID_NIST_EC_P521 => Some(verify_on!(p521)),
        _ => None,
    }
}

/// The hash function of a signature. `None` unless that is RSA or ECDSA with SHA-2.
pub(super) fn hash_function(algorithm: &AlgorithmIdentifier<'_>) -> Option<&'static digest::Algorithm> {
    let identifier: Vec<u64> = if algorithm.algorithm == OID_PKCS1_RSASSAPSS {
        RsaSsaPssParams::try_from(algorithm.parameters.as_ref()?).ok()?.hash_algorithm_oid().iter()?.collect()
    } else {
        algorithm.algorithm.iter()?.collect()
    };

    match identifier.as_slice() {
        [1, 2, 840, 113_549, 1, 1, 11] | [1, 2, 840, 10_045, 4, 3, 2] | [2, 16, 840, 1, 101, 3, 4, 2, 1] => {
            Some(&digest::SHA256)
        }
        [1, 2, 840, 113_549, 1, 1, 12] | [1, 2, 840, 10_045, 4, 3, 3] | [2, 16, 840, 1, 101, 3, 4, 2, 2] => {
            Some(&digest::SHA384)
        }
        [1, 2, 840, 113_549, 1, 1, 13] | [1, 2, 840, 10_045, 4, 3, 4] | [2, 16, 840, 1, 101, 3, 4, 2, 3] => {
            Some(&digest::SHA512)
        }
        _ => None,
    }
}

fn is_short_rsa(key: &SubjectPublicKeyInfo<'_>) -> bool {
    matches!(key.parsed(), Ok(x509_parser::public_key::PublicKey::RSA(key)) if key.key_size() < 2048)
}
