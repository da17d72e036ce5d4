//! Password verification for HTTP Basic authentication.
//!
//! Passwords are chosen by people, so each is stored as an Argon2id hash, which takes tens of milliseconds and 19 MiB to verify.
//! Verifications run one at a time, off the async runtime. A verified password is cached in memory as a digest, so a client
//! that sends it with every request pays that cost only once.
//!
//! # Source
//! Handling of wrong passwords: docs/reference/security.md.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher as _, PasswordVerifier as _};
use argon2::{Algorithm, Argon2, Params, Version};
use mortarmq_calls::Failure;
use mortarmq_wire::ErrorCode;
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
    check_length(password)?;
    let hash: PasswordHash = Argon2::default().hash_password(password).map_err(|error| error.to_string())?;
    Ok(hash.to_string())
}

/// Hashes a plain-text password from the configuration. The salt is random but fixed for the process, so that a reload does not
/// look like a password change.
///
/// # Errors
/// As [`hash_password`].
pub fn hash_configured_password(password: &[u8]) -> Result<String, String> {
    static SALT: LazyLock<Result<[u8; 16], getrandom::Error>> = LazyLock::new(|| {
        let mut salt = [0; 16];
        getrandom::fill(&mut salt).map(|()| salt)
    });
    check_length(password)?;
    let salt = SALT.map_err(|error| error.to_string())?;
    let hash: Result<PasswordHash, _> = Argon2::default().hash_password_with_salt(password, &salt);
    Ok(hash.map_err(|error| error.to_string())?.to_string())
}

fn check_length(password: &[u8]) -> Result<(), String> {
    if password.is_empty() || password.len() > PASSWORD_BYTES_MAX {
        return Err(format!("a password must be 1 to {PASSWORD_BYTES_MAX} bytes long"));
    }
    Ok(())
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

/// Verifies and hashes passwords, and throttles guesses.
pub(crate) struct Passwords {
    attempts: Arc<Mutex<Attempts>>,
    /// A hash to verify against for an unknown user, so that the check takes just as long.
    nobody: String,
    turn: Arc<Semaphore>,
}

#[derive(Default)]
struct Attempts {
    /// Each user's last verified password, as a digest that covers the hash and so matches nothing after a change.
    verified: HashMap<String, [u8; 32]>,
    /// Keyed by [`account_key`]. Unknown names are counted too, or the lockout would reveal which users exist.
    wrong: HashMap<[u8; 32], WrongAttempts>,
}

struct WrongAttempts {
    /// The guesses since the last success.
    count: u32,
    last_at: Instant,
    /// The digests of the latest passwords that proved wrong, newest first. Repeating one is not another guess.
    rejected: Vec<[u8; 32]>,
}

impl Attempts {
    fn is_rejected(&self, key: &[u8; 32], digest: &[u8; 32]) -> bool {
        self.wrong.get(key).is_some_and(|wrong| wrong.rejected.contains(digest))
    }

    fn reset_count(&mut self, key: &[u8; 32]) {
        if let Some(wrong) = self.wrong.get_mut(key) {
            wrong.count = 0;
        }
    }

    /// Counts a wrong guess, and returns whether the name is now locked out.
    fn reject(&mut self, key: [u8; 32], digest: [u8; 32]) -> bool {
        if self.wrong.len() >= NAMES_MAX
            && !self.wrong.contains_key(&key)
            && let Some((&oldest, _)) = self.wrong.iter().min_by_key(|(_, attempts)| attempts.last_at)
        {
            self.wrong.remove(&oldest);
        }

        let now = Instant::now();
        let wrong = self.wrong.entry(key).or_insert(WrongAttempts { count: 0, last_at: now, rejected: Vec::new() });
        wrong.count = wrong.count.saturating_add(1);
        wrong.last_at = now;
        wrong.rejected.truncate(REJECTED_MAX - 1);
        wrong.rejected.insert(0, digest);

        wrong.count >= WRONG_MAX
    }
}

impl Passwords {
    /// Unknown users cost as much as `model`, or as a hash with the default parameters.
    pub(super) fn new(model: Option<&User>) -> Self {
        let nobody = model.map_or(NOBODY, |user| &user.hash).to_owned();
        Self { attempts: Arc::default(), nobody, turn: Arc::new(Semaphore::new(1)) }
    }

    /// Whether this password was verified against this hash before. The hash is `None` for an unknown user.
    ///
    /// # Errors
    /// The name is locked out. Even the correct password is rejected then, or guessing could continue.
    pub(crate) fn is_remembered(&self, name: &str, hash: Option<&str>, password: &[u8]) -> Result<bool, Failure> {
        let key = account_key(name, hash);
        let digest = digest(hash, password);
        let mut attempts = lock(&self.attempts);

        let throttled = attempts.wrong.get(&key).filter(|wrong| wrong.count >= WRONG_MAX);
        if let Some(wait) = throttled.and_then(|wrong| ONE_TRY_IN.checked_sub(wrong.last_at.elapsed())) {
            let text = "too many failed authentication attempts; one attempt is allowed every 12 s";
            return Err(rate_limited(text, wait));
        }

        // After a lockout, every attempt has to wait for its turn, so that concurrent guesses cannot share one.
        let is_right =
            throttled.is_none() && attempts.verified.get(name).is_some_and(|right| bool::from(right.ct_eq(&digest)));
        if is_right {
            attempts.reset_count(&key);
        } else if !attempts.is_rejected(&key, &digest) {
            // Otherwise a client could test guesses against the cache, and hang up before each is counted.
            attempts.verified.remove(name);
        }
        Ok(is_right)
    }

    /// Verifies a password against a user's hash, which is `None` for an unknown user, and counts the attempt.
    pub(crate) async fn verify(&self, name: &str, hash: Option<&str>, password: &[u8]) -> Result<bool, Failure> {
        let key = account_key(name, hash);
        let digest = digest(hash, password);
        let is_rejected = || lock(&self.attempts).is_rejected(&key, &digest);
        if password.len() > PASSWORD_BYTES_MAX || is_rejected() {
            return Ok(false);
        }

        // Concurrent requests with one password cost one verification, and concurrent guesses meet the lockout.
        let turn = self.take_turn().await?;
        if self.is_remembered(name, hash, password)? {
            return Ok(true);
        }
        if is_rejected() {
            return Ok(false);
        }

        let user = hash.is_some().then(|| name.to_owned());
        let against = hash.unwrap_or(&self.nobody).to_owned();
        let guess = password.to_vec();
        let attempts = Arc::clone(&self.attempts);

        // The task records the result itself, so that canceling the request does not evade the lockout.
        off_runtime(turn, move || {
            let is_match =
                PasswordHash::new(&against).is_ok_and(|hash| Argon2::default().verify_password(&guess, &hash).is_ok());
            let mut attempts = lock(&attempts);

            if is_match && let Some(user) = &user {
                attempts.reset_count(&key);
                attempts.verified.insert(user.clone(), digest);
                return true;
            }

            if attempts.reject(key, digest) {
                // An unknown name may be a secret in the wrong field.
                tracing::warn!(user = user.as_deref().unwrap_or("(unknown)"), "locked out: too many wrong passwords");
            }
            false
        })
        .await
    }

    /// Runs [`hash_password`] in turn with the verifications.
    pub(crate) async fn hash(&self, password: String) -> Result<Result<String, String>, Failure> {
        off_runtime(self.take_turn().await?, move || hash_password(password.as_bytes())).await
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
) -> Result<T, Failure> {
    let (result, _turn) = tokio::task::spawn_blocking(move || (work(), turn)).await.map_err(|_| busy())?;
    Ok(result)
}

fn busy() -> Failure {
    rate_limited("too many concurrent logins; retry shortly", Duration::from_secs(1))
}

fn rate_limited(text: &str, wait: Duration) -> Failure {
    let retry_after_ms = u32::try_from(wait.as_micros().div_ceil(1000)).expect("a wait of seconds");
    Failure { retry_after_ms, ..Failure::new(ErrorCode::RateLimited, text) }
}

/// The cache digest of a password. Including the hash salts it.
fn digest(hash: Option<&str>, password: &[u8]) -> [u8; 32] {
    Sha256::new().chain_update(hash.unwrap_or_default()).chain_update([0]).chain_update(password).finalize().into()
}

/// Identifies a name in a fixed size. It covers the hash, so creating the user or changing its password ends a lockout.
fn account_key(name: &str, hash: Option<&str>) -> [u8; 32] {
    digest(hash, name.as_bytes())
}

/// A well-formed hash with the default parameters that no known password has.
const NOBODY: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$AAAAAAAAAAAAAAAAAAAAAA$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
const PASSWORD_BYTES_MAX: usize = 72;
/// 256 MiB: any more would make logins too expensive for the broker.
const M_COST_MAX_KIB: u32 = 256 * 1024;
const T_COST_MAX: u32 = 16;
const WRONG_MAX: u32 = 5;
/// The wrong passwords that are remembered per name: enough for clients that have missed several changes.
const REJECTED_MAX: usize = 16;
/// The most names whose wrong attempts are remembered. Evicting one takes this many verifications, which is slower than waiting
/// out its lockout.
const NAMES_MAX: usize = 8192;
const ONE_TRY_IN: Duration = Duration::from_secs(12);
/// Maximum wait for a verification slot. A flood of wrong passwords delays first logins this long, but no other request.
const TURN_LIMIT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::{
        ErrorCode, NAMES_MAX, NOBODY, Passwords, account_key, hash_configured_password, hash_password, is_usable, lock,
    };

    #[tokio::test]
    async fn a_verified_password_is_remembered_until_the_hash_changes() {
        let (passwords, hash) = (Passwords::new(None), hash_password(b"horse").unwrap());
        assert_eq!(passwords.is_remembered("ada", Some(&hash), b"horse"), Ok(false));
        assert_eq!(passwords.verify("ada", Some(&hash), b"horse").await, Ok(true));
        assert_eq!(passwords.is_remembered("ada", Some(&hash), b"horse"), Ok(true));
        for (name, hash) in [("bob", &*hash), ("ada", NOBODY)] {
            assert_eq!(passwords.is_remembered(name, Some(hash), b"horse"), Ok(false), "{name}");
        }
        assert_eq!(passwords.verify("eve", None, b"horse").await, Ok(false));
        assert!(is_usable(NOBODY), "an unknown user costs a real verification");
    }

    #[tokio::test]
    async fn five_wrong_passwords_lock_that_user_and_no_other() {
        let (passwords, hash) = (Passwords::new(None), hash_password(b"horse").unwrap());
        for guess in 0..5 {
            assert_eq!(passwords.verify("ada", Some(&hash), &[guess]).await, Ok(false));
        }
        for password in [b"guess", b"horse"] {
            assert_eq!(passwords.verify("ada", Some(&hash), password).await.unwrap_err().code, ErrorCode::RateLimited);
        }
        assert_eq!(passwords.verify("bob", Some(&hash), b"horse").await, Ok(true));
    }

    #[tokio::test]
    async fn an_unknown_name_is_locked_like_a_user_until_it_is_created() {
        let (passwords, hash) = (Passwords::new(None), hash_password(b"horse").unwrap());
        for guess in 0..5 {
            assert_eq!(passwords.verify("eve", None, &[guess]).await, Ok(false));
        }
        assert_eq!(passwords.is_remembered("eve", None, b"horse").unwrap_err().code, ErrorCode::RateLimited);
        assert_eq!(passwords.verify("eve", Some(&hash), b"horse").await, Ok(true));
    }

    #[test]
    fn guessed_names_take_bounded_memory_and_the_oldest_is_forgotten() {
        let (passwords, key) = (Passwords::new(None), |number: usize| account_key(&number.to_string(), None));
        for number in 0..=NAMES_MAX {
            lock(&passwords.attempts).reject(key(number), [0; 32]);
        }
        let wrong = &lock(&passwords.attempts).wrong;
        assert!(wrong.len() == NAMES_MAX && !wrong.contains_key(&key(0)));
    }

    #[test]
    fn a_configured_password_keeps_its_hash_across_reloads() {
        let [first, again, other] = [b"horse", b"horse", b"house"].map(|text| hash_configured_password(text).unwrap());
        assert!(is_usable(&first) && first == again && first != other);
    }

    #[tokio::test]
    async fn hanging_up_does_not_evade_the_lockout() {
        let (passwords, hash) = (Passwords::new(None), hash_password(b"horse").unwrap());
        assert_eq!(passwords.verify("ada", Some(&hash), b"horse").await, Ok(true));
        for password in [b"guess", b"horse"] {
            assert_eq!(passwords.is_remembered("ada", Some(&hash), password), Ok(false), "the cache answers one guess");
        }
        for guess in [[0], [1], [2], [3], [4]] {
            drop(passwords.take_turn().await);
            tokio::select! {
                biased;
                _ = passwords.verify("ada", Some(&hash), &guess) => {}
                () = std::future::ready(()) => {}
            }
        }
        drop(passwords.take_turn().await);
        assert_eq!(passwords.is_remembered("ada", Some(&hash), b"horse").unwrap_err().code, ErrorCode::RateLimited);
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
