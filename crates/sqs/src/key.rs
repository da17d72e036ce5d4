//! Access keys, which are derived from tokens and stored nowhere.
//!
//! SigV4 is an HMAC, so the node needs each secret access key itself. A token's digest must not serve as one, because anyone who
//! reads the configuration could then sign.

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use crate::text::hex;

/// The cluster's secret, from which all secret access keys are derived.
#[derive(Clone, PartialEq, Eq)]
pub struct KeySecret(String);

impl KeySecret {
    /// The length of the shortest secret that may be configured.
    pub const BYTES_MIN: usize = 32;

    /// Wraps a secret.
    #[must_use]
    pub fn new(secret: &str) -> Self {
        Self(secret.to_owned())
    }

    /// The secret access key of the token with this name and SHA-256 digest.
    #[must_use]
    pub fn secret_access_key(&self, name: &str, digest: &[u8; 32]) -> String {
        let mut mac = Hmac::<Sha256>::new_from_slice(self.0.as_bytes()).expect("HMAC accepts a key of any length");
        [b"mortarmq-sqs-1\0", name.as_bytes(), b"\0", digest].into_iter().for_each(|part| mac.update(part));
        hex(&mac.finalize().into_bytes())
    }
}

/// Omits the secret, because debug output ends up in logs.
impl std::fmt::Debug for KeySecret {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("KeySecret(...)")
    }
}

/// Whether a token's name can be an access key id.
#[must_use]
pub fn is_key_id(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}
