//! Password verification for HTTP Basic authentication.
//!
//! Passwords are chosen by people, so each is stored as an Argon2id hash, which takes tens of milliseconds and 19 MiB to verify.
//! Verifications run one at a time, off the async runtime. A verified password is cached in memory as a digest, so a client
//! that sends it with every request pays that cost only once.
//!
//! # Source
//! Handling of wrong passwords: docs/operating/security.md.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher as _, PasswordVerifier as _};
use argon2::{Algorithm, Argon2, Params, Version};
use mortarmq_node::{ErrorCode, Failure};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Grant;
use crate::queue::lock;

/// A configured user. The node stores only a hash, never the password itself.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    /// The login name.
    pub name: String,
    /// Argon2 hash of the password, in the PHC string format.
    pub hash: String,
    /// The user's permissions.
    pub grants: Vec<Grant>,
}

/// Omits the hash, because debug output ends up in logs.
impl std::fmt::Debug for User {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("User").field("name", &self.name).field("grants", &self.grants).finish_non_exhaustive()
    }
}

/// Hashes a password with a random salt.
///
/// # Errors
/// The password is empty or longer than 72 bytes, or the system's random number generator fails.
pub fn hash_password(password: &[u8]) -> Result<String, String> {
    if password.is_empty() || password.len() > PASSWORD_BYTES_MAX {
        return Err(format!("a password must be 1 to {PASSWORD_BYTES_MAX} bytes long"));
    }
    let hash: PasswordHash = Argon2::default().hash_password(password).map_err(|error| error.to_string())?;
    Ok(hash.to_string())
}

/// Whether the hash is supported and its cost parameters are within the limits.
pub(super) fn is_usable(hash: &str) -> bool {
    let Ok(parsed) = PasswordHash::new(hash) else { return false };
    let Ok(params) = Params::try_from(&parsed) else { return false };
    let is_known_version = parsed.version.is_none_or(|version| Version::try_from(version).is_ok());
    parsed.hash.is_some()
        && is_known_version
        && Algorithm::try_from(parsed.algorithm.as_str()).is_ok()
        && params.m_cost() <= M_COST_MAX_KIB
        && params.t_cost() <= T_COST_MAX
}

/// Verifies and hashes passwords, and remembers the recent attempts of each user.
pub(crate) struct Passwords {
    /// Only existing users have an entry, so guessing names costs no memory.
    tries: Mutex<HashMap<String, Tries>>,
    /// A hash to verify against for an unknown user, so that the check takes just as long.
    nobody: String,
    turn: Arc<Semaphore>,
}

#[derive(Default)]
struct Tries {
    wrong: u32,
    /// Attempts before this instant are rejected.
    not_before: Option<Instant>,
    /// Cached digest of the verified password. It covers the hash, so it matches nothing once the password has changed.
    right: Option<[u8; 32]>,
}

impl Passwords {
    /// Unknown users cost as much as `model`, or as a hash with the default parameters.
    pub(super) fn new(model: Option<&User>) -> Self {
        let nobody = model.map_or(NOBODY, |user| &user.hash).to_owned();
        Self { tries: Mutex::default(), nobody, turn: Arc::new(Semaphore::new(1)) }
    }

    /// Whether this password was verified against this hash before.
    ///
    /// # Errors
    /// The user is locked out. Even the correct password is rejected then, or guessing could continue.
    pub(crate) fn is_remembered(&self, name: &str, hash: &str, password: &[u8]) -> Result<bool, Failure> {
        let digest = digest(hash, password);
        let mut all = lock(&self.tries);
        let Some(tries) = all.get_mut(name) else { return Ok(false) };
        if tries.not_before.is_some_and(|not_before| Instant::now() < not_before) {
            let text = "too many failed authentication attempts; one attempt is allowed every 12 s";
            return Err(Failure::new(ErrorCode::RateLimited, text));
        }
        // After a lockout, every attempt has to wait for its turn, so that concurrent guesses cannot share one.
        let is_right = tries.wrong < WRONG_MAX && tries.right.is_some_and(|right| bool::from(right.ct_eq(&digest)));
        if is_right {
            tries.wrong = 0;
        } else {
            // Otherwise a client could test guesses against the cache, and hang up before each is counted.
            tries.right = None;
        }
        Ok(is_right)
    }

    /// Verifies a password against a user's hash, which is `None` for an unknown user, and counts the attempt.
    pub(crate) async fn verify(&self, name: &str, hash: Option<&str>, password: &[u8]) -> Result<bool, Failure> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Ok(false);
        }
        let turn = self.take_turn().await?;
        // Concurrent first requests of one client cost one verification, and concurrent guesses meet the lockout.
        if hash.map(|hash| self.is_remembered(name, hash, password)).transpose()? == Some(true) {
            return Ok(true);
        }
        if hash.is_some() {
            self.count_as_wrong(name);
        }
        let (against, guess) = (hash.unwrap_or(&self.nobody).to_owned(), password.to_vec());
        let (is_right, _turn) = off_runtime(turn, move || {
            PasswordHash::new(&against).is_ok_and(|hash| Argon2::default().verify_password(&guess, &hash).is_ok())
        })
        .await?;
        let Some(hash) = hash.filter(|_| is_right) else { return Ok(false) };
        lock(&self.tries).insert(name.to_owned(), Tries { right: Some(digest(hash, password)), ..Tries::default() });
        Ok(true)
    }

    /// An attempt counts as wrong until it has proved right, so that cancelling it does not evade the lockout.
    fn count_as_wrong(&self, name: &str) {
        let mut all = lock(&self.tries);
        let tries = all.entry(name.to_owned()).or_default();
        tries.wrong = tries.wrong.saturating_add(1);
        tries.not_before = (tries.wrong >= WRONG_MAX).then(|| Instant::now() + ONE_TRY_IN);
    }

    /// Runs [`hash_password`] in turn with the verifications.
    pub(crate) async fn hash(&self, password: String) -> Result<Result<String, String>, Failure> {
        Ok(off_runtime(self.take_turn().await?, move || hash_password(password.as_bytes())).await?.0)
    }

    async fn take_turn(&self) -> Result<OwnedSemaphorePermit, Failure> {
        let turn = tokio::time::timeout(TURN_LIMIT, Arc::clone(&self.turn).acquire_owned()).await;
        turn.ok().and_then(Result::ok).ok_or_else(busy)
    }
}

/// Runs work on a blocking thread. The task holds the turn, because it goes on when its request is cancelled.
async fn off_runtime<T: Send + 'static>(
    turn: OwnedSemaphorePermit,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<(T, OwnedSemaphorePermit), Failure> {
    tokio::task::spawn_blocking(move || (work(), turn)).await.map_err(|_| busy())
}

fn busy() -> Failure {
    Failure::new(ErrorCode::RateLimited, "too many concurrent logins; retry shortly")
}

/// The cache digest of a password. Including the hash salts it.
fn digest(hash: &str, password: &[u8]) -> [u8; 32] {
    Sha256::new().chain_update(hash).chain_update([0]).chain_update(password).finalize().into()
}

/// A well-formed hash with the default parameters that no known password has.
const NOBODY: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$AAAAAAAAAAAAAAAAAAAAAA$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
const PASSWORD_BYTES_MAX: usize = 72;
/// 256 MiB: any more would make logins too expensive for the broker.
const M_COST_MAX_KIB: u32 = 256 * 1024;
const T_COST_MAX: u32 = 16;
const WRONG_MAX: u32 = 5;
const ONE_TRY_IN: Duration = Duration::from_secs(12);
/// Maximum wait for a verification slot. A flood of wrong passwords delays first logins this long, but no other request.
const TURN_LIMIT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::{ErrorCode, NOBODY, Passwords, hash_password, is_usable};

    #[tokio::test]
    async fn a_verified_password_is_remembered_until_the_hash_changes() {
        let (passwords, hash) = (Passwords::new(None), hash_password(b"horse").unwrap());
        assert_eq!(passwords.is_remembered("ada", &hash, b"horse"), Ok(false));
        assert_eq!(passwords.verify("ada", Some(&hash), b"horse").await, Ok(true));
        assert_eq!(passwords.is_remembered("ada", &hash, b"horse"), Ok(true));
        for (name, hash) in [("bob", &*hash), ("ada", NOBODY)] {
            assert_eq!(passwords.is_remembered(name, hash, b"horse"), Ok(false), "{name}");
        }
        assert_eq!(passwords.verify("eve", None, b"horse").await, Ok(false));
        assert!(is_usable(NOBODY), "an unknown user costs a real verification");
    }

    #[tokio::test]
    async fn five_wrong_passwords_lock_that_user_and_no_other() {
        let (passwords, hash) = (Passwords::new(None), hash_password(b"horse").unwrap());
        for _ in 0..5 {
            assert_eq!(passwords.verify("ada", Some(&hash), b"guess").await, Ok(false));
        }
        for password in [b"guess", b"horse"] {
            assert_eq!(passwords.verify("ada", Some(&hash), password).await.unwrap_err().code, ErrorCode::RateLimited);
        }
        assert_eq!(passwords.verify("bob", Some(&hash), b"horse").await, Ok(true));
    }

    #[tokio::test]
    async fn hanging_up_does_not_evade_the_lockout() {
        let (passwords, hash) = (Passwords::new(None), hash_password(b"horse").unwrap());
        assert_eq!(passwords.verify("ada", Some(&hash), b"horse").await, Ok(true));
        for password in [b"guess", b"horse"] {
            assert_eq!(passwords.is_remembered("ada", &hash, password), Ok(false), "the cache answers one guess");
        }
        for _ in 0..5 {
            drop(passwords.take_turn().await);
            tokio::select! {
                biased;
                _ = passwords.verify("ada", Some(&hash), b"guess") => {}
                () = std::future::ready(()) => {}
            }
        }
        assert_eq!(passwords.is_remembered("ada", &hash, b"horse").unwrap_err().code, ErrorCode::RateLimited);
    }

    #[test]
    fn a_hash_that_is_none_or_too_dear_is_refused() {
        let hash = hash_password(b"x").expect("hashed");
        assert!(is_usable(&hash) && hash.starts_with("$argon2id$"), "{hash}");
        assert_ne!(hash, hash_password(b"x").expect("hashed"), "each has its own salt");
        for bad in [
            "",
            "x",
            "$argon2id$v=19$m=19456,t=2,p=1",
            &hash.replace("m=19456", "m=4194304"),
            &hash.replace("t=2", "t=999"),
        ] {
            assert!(!is_usable(bad), "{bad}");
        }
        assert!(hash_password(b"").is_err() && hash_password(&[b'x'; 73]).is_err());
    }
}
