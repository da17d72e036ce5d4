//! Authentication and authorization: tokens, users and their grants. The same rules apply to every listener.
//!
//! With no tokens or users configured, requests need no credentials, everything is allowed, and the node listens on loopback
//! only. Once at least one is configured, every listener requires credentials.
//!
//! # Source
//! docs/reference/security.md.

pub mod audit;
pub mod headers;
mod locks;
pub(crate) mod login;
pub(crate) mod ownership;
mod passwords;
mod read;
mod routing;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mortarmq_shard::StoredUser;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use tokio::sync::watch;

pub use mortarmq_admin_api::{Action, Grant};
use passwords::Passwords;
pub use passwords::{User, hash_configured_password, hash_password};
pub(crate) use read::{NAME_BYTES_MAX, check_grant};
pub use read::{read_tokens, read_users, without_values};

/// The name of the root user: the configured user or token that may give the `admin` grant to others.
pub const ROOT: &str = "admin";

/// The pattern for all names in the vhost `/`. They have no prefix, so `*` would cover the other vhosts too.
pub const DEFAULT_VHOST_PATTERN: &str = "/*";

/// Delay before a wrong token is rejected, on every listener. It slows down guessing without affecting other clients.
pub const WRONG_TOKEN_DELAY: Duration = Duration::from_millis(100);

/// A configured token. The node stores only its digest, never the token itself.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// The name used in logs and errors.
    pub name: String,
    /// SHA-256 of the token.
    pub digest: [u8; 32],
    /// The permissions of its holder.
    pub grants: Vec<Grant>,
}

/// Omits the digest, because debug output ends up in logs.
impl std::fmt::Debug for Token {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Token").field("name", &self.name).field("grants", &self.grants).finish_non_exhaustive()
    }
}

/// The configured tokens and users of a node. Clones share them.
#[derive(Clone)]
pub struct Access {
    holders: watch::Sender<Vec<Arc<Holder>>>,
    /// Read for every publish, so it takes no lock.
    is_open: Arc<AtomicBool>,
    pub(crate) passwords: Arc<Passwords>,
}

impl std::fmt::Debug for Access {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Access").field("holders", &*self.holders.borrow()).finish_non_exhaustive()
    }
}

/// A token or user.
#[derive(PartialEq, Eq)]
struct Holder {
    name: String,
    grants: Vec<Grant>,
    secret: Secret,
}

/// Omits the secret, because debug output ends up in logs.
impl std::fmt::Debug for Holder {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Holder").field("name", &self.name).field("grants", &self.grants).finish_non_exhaustive()
    }
}

/// The stored form of a holder's secret.
#[derive(PartialEq, Eq)]
enum Secret {
    TokenDigest([u8; 32]),
    PasswordHash(String),
}

impl Access {
    /// Requires one of these tokens, or the password of one of these users. If both lists are empty, access is open.
    #[must_use]
    pub fn new(tokens: Vec<Token>, users: Vec<User>) -> Self {
        let passwords = Arc::new(Passwords::new(users.first()));
        let access = Self { holders: watch::Sender::default(), is_open: Arc::new(AtomicBool::new(true)), passwords };
        access.store(tokens, users);
        access
    }

    /// Replaces the tokens and users. A node that requires credentials keeps doing so even if none are left, because it may
    /// be listening on a public address.
    pub fn replace(&self, tokens: Vec<Token>, users: Vec<User>) {
        let old = self.store(tokens, users);
        let new = self.holders.borrow();

        for (holders, others, operation) in [(&old, &*new, "remove credential"), (&*new, &old, "add credential")] {
            for holder in holders.iter().filter(|holder| !others.contains(holder)) {
                crate::access::audit::log_reload(operation, &holder.name, &holder.grants);
            }
        }
    }

    /// Returns the previous tokens and users.
    fn store(&self, tokens: Vec<Token>, users: Vec<User>) -> Vec<Arc<Holder>> {
        let tokens = tokens.into_iter().map(|token| (token.name, token.grants, Secret::TokenDigest(token.digest)));
        let users = users.into_iter().map(|user| (user.name, user.grants, Secret::PasswordHash(user.hash)));
        let holders: Vec<_> =
            tokens.chain(users).map(|(name, grants, secret)| Arc::new(Holder { name, grants, secret })).collect();
        self.is_open.fetch_and(holders.is_empty(), Ordering::Relaxed);
        self.holders.send_replace(holders)
    }

    /// Completes at the first [`Self::replace`] after this call.
    pub fn replaced(&self) -> impl Future<Output = ()> + Send + use<> {
        // Holding a sender keeps the channel open.
        let (holders, mut changes) = (self.holders.clone(), self.holders.subscribe());
        async move {
            let _ = changes.changed().await;
            drop(holders);
        }
    }

    /// Whether the token that gave these rights has since been removed or changed.
    #[must_use]
    pub fn is_revoked(&self, rights: &Rights) -> bool {
        rights.holder.as_ref().map_or(!self.is_open(), |holder| !self.holders.borrow().contains(holder))
    }

    /// Whether no credentials are required.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// Returns the rights of a token; `None` if it is unknown.
    ///
    /// Timing reveals nothing about the configured tokens: every digest is compared, in constant time.
    #[must_use]
    pub fn rights_of(&self, token: &[u8]) -> Option<Rights> {
        if self.is_open() {
            return Some(Rights::all());
        }
        let digest = digest_of(token);
        let mut found = None;
        for holder in self.holders.borrow().iter() {
            if matches!(&holder.secret, Secret::TokenDigest(known) if bool::from(known.ct_eq(&digest))) {
                found = Some(Rights { holder: Some(Arc::clone(holder)) });
            }
        }
        found
    }

    /// Returns the rights and the digest of the token with this name, from which a protocol can derive a signing key. The caller
    /// must verify a signature before it uses the rights.
    #[must_use]
    pub fn token_named(&self, name: &str) -> Option<(Rights, [u8; 32])> {
        self.holders.borrow().iter().find_map(|holder| match holder.secret {
            Secret::TokenDigest(digest) if holder.name == name => {
                Some((Rights { holder: Some(Arc::clone(holder)) }, digest))
            }
            Secret::TokenDigest(_) | Secret::PasswordHash(_) => None,
        })
    }

    /// The rights that the configuration now gives to the credential behind `rights`; `None` if it lacks that credential.
    pub(crate) fn current(&self, rights: &Rights) -> Option<Rights> {
        let Some(old) = &rights.holder else { return self.is_open().then(Rights::all) };
        self.find(|holder| holder.name == old.name && holder.secret == old.secret)
    }

    /// The rights of a configured user.
    pub(crate) fn user(&self, name: &str) -> Option<Rights> {
        self.find(|holder| holder.name == name && holder.password_hash().is_some())
    }

    pub(crate) fn user_names(&self) -> Vec<String> {
        let holders = self.holders.borrow();
        holders.iter().filter(|holder| holder.password_hash().is_some()).map(|holder| holder.name.clone()).collect()
    }

    /// Whether a configured user or token has this name.
    #[must_use]
    pub fn defines(&self, name: &str) -> bool {
        self.find(|holder| holder.name == name).is_some()
    }

    fn find(&self, is_wanted: impl Fn(&Holder) -> bool) -> Option<Rights> {
        let holder = self.holders.borrow().iter().find(|holder| is_wanted(holder)).cloned()?;
        Some(Rights { holder: Some(holder) })
    }
}

impl Holder {
    fn password_hash(&self) -> Option<&str> {
        match &self.secret {
            Secret::TokenDigest(_) => None,
            Secret::PasswordHash(hash) => Some(hash),
        }
    }
}

/// Decodes the grants of a user in the catalog. Grants that this build cannot read allow nothing.
pub(crate) fn stored_grants(json: &str) -> Vec<Grant> {
    serde_json::from_str(json).unwrap_or_default()
}

impl Default for Access {
    fn default() -> Self {
        Self::new(Vec::new(), Vec::new())
    }
}

/// SHA-256 of a token. Tokens are long and random, so one round of a fast hash is enough to protect them.
#[must_use]
pub fn digest_of(token: &[u8]) -> [u8; 32] {
    Sha256::digest(token).into()
}

/// The permissions of a client.
#[derive(Clone, Debug)]
pub struct Rights {
    /// `None` if no credentials are required.
    holder: Option<Arc<Holder>>,
}

impl Rights {
    /// Rights that allow everything.
    #[must_use]
    pub const fn all() -> Self {
        Self { holder: None }
    }

    /// Rights that allow nothing, for a client that has not authenticated yet.
    #[must_use]
    pub fn none() -> Self {
        let holder = Holder { name: String::new(), grants: Vec::new(), secret: Secret::TokenDigest([0; 32]) };
        Self { holder: Some(Arc::new(holder)) }
    }

    /// The rights of a user in the catalog.
    pub(crate) fn of_stored(name: &str, user: &StoredUser) -> Self {
        let (grants, secret) = (stored_grants(&user.grants), Secret::PasswordHash(user.hash.clone()));
        Self { holder: Some(Arc::new(Holder { name: name.to_owned(), grants, secret })) }
    }

    /// Whether both have the same name, secret and grants.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.holder == other.holder
    }

    /// The password hash, if these are the rights of a user.
    pub(crate) fn password_hash(&self) -> Option<&str> {
        self.holder.as_ref()?.password_hash()
    }

    /// The grants of the token or user; none if no credentials are required.
    #[must_use]
    pub fn grants(&self) -> &[Grant] {
        self.holder.as_ref().map_or(&[], |holder| &holder.grants)
    }

    /// The name of the token or user; `None` if no credentials are required.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.holder.as_ref().map(|holder| holder.name.as_str())
    }

    /// Whether everything is allowed.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        self.holder.as_ref().is_none_or(|holder| holder.grants.iter().any(|grant| grant.action == Action::Admin))
    }

    /// Whether an action on a topic is allowed. A dead-letter topic uses the grants of its source topic, so a consumer of the
    /// source may also consume its dead letters.
    #[must_use]
    pub fn may(&self, action: Action, topic: &str) -> bool {
        self.is_admin() || self.grants_on(topic).any(|grant| grant.action.includes(action))
    }

    /// Whether a topic is visible. Any grant that matches it is enough.
    #[must_use]
    pub fn may_see(&self, topic: &str) -> bool {
        self.is_admin() || self.grants_on(topic).next().is_some()
    }

    fn grants_on(&self, topic: &str) -> impl Iterator<Item = &Grant> {
        let topic = mortarmq_shard::names::source_name(topic).unwrap_or(topic);
        self.grants().iter().filter(move |grant| grant.patterns.iter().any(|pattern| matches(pattern, topic)))
    }
}

/// Whether a pattern matches a topic, exactly, by prefix or by vhost.
fn matches(pattern: &str, topic: &str) -> bool {
    if pattern == DEFAULT_VHOST_PATTERN {
        return mortarmq_shard::names::prefix_of(topic).is_empty();
    }

    match pattern.strip_suffix('*') {
        Some(beginning) => topic.starts_with(beginning),
        None => pattern == topic,
    }
}

#[cfg(test)]
mod tests {
    use super::{Access, Action, Grant, Rights, Token, digest_of};

    fn token(name: &str, secret: &str, grants: &[(Action, &[&str])]) -> Token {
        let grant = |(action, patterns): &(Action, &[&str])| Grant {
            action: *action,
            patterns: patterns.iter().map(|pattern| (*pattern).to_owned()).collect(),
        };
        Token {
            name: name.to_owned(),
            digest: digest_of(secret.as_bytes()),
            grants: grants.iter().map(grant).collect(),
        }
    }

    fn access() -> Access {
        Access::new(
            vec![
                token("shop", "one", &[(Action::Produce, &["orders", "log.*"]), (Action::Consume, &["orders"])]),
                token("ops", "two", &[(Action::Admin, &[])]),
                token("all", "three", &[(Action::Consume, &["*"])]),
            ],
            Vec::new(),
        )
    }

    #[test]
    fn only_a_token_that_is_known_has_rights_and_without_tokens_everybody_has_all() {
        let name = |secret: &str| access().rights_of(secret.as_bytes()).map(|rights| rights.name().map(str::to_owned));
        assert_eq!(name("one"), Some(Some("shop".to_owned())));
        assert_eq!(name("two"), Some(Some("ops".to_owned())));
        for wrong in ["", "on", "one ", "One", "shop"] {
            assert_eq!(name(wrong), None, "{wrong:?}");
        }
        let open = Access::default();
        assert!(open.is_open() && !access().is_open());
        assert!(open.rights_of(b"whatever").is_some_and(|rights| rights.is_admin()));
    }

    #[test]
    fn a_grant_allows_its_action_on_the_topics_it_names_and_nothing_else() {
        let shop = access().rights_of(b"one").expect("known");
        let may = |action, topic| shop.may(action, topic);
        assert!(may(Action::Produce, "orders") && may(Action::Consume, "orders"));
        assert!(may(Action::Produce, "log.web") && may(Action::Produce, "log."));
        assert!(!may(Action::Consume, "log.web") && !may(Action::Create, "orders") && !may(Action::Admin, "orders"));
        for other in ["orders2", "order", "Orders", "log", "", "xlog.a"] {
            assert!(!may(Action::Produce, other), "{other:?}");
            assert!(!shop.may_see(other), "{other:?}");
        }
        assert!(shop.may_see("log.web") && !shop.is_admin());
        let ops = access().rights_of(b"two").expect("known");
        assert!(ops.is_admin() && ops.may(Action::Create, "anything") && ops.may_see("anything"));
        let all = access().rights_of(b"three").expect("known");
        assert!(all.may(Action::Consume, "anything") && !all.may(Action::Produce, "anything"));
        assert!(Rights::all().may(Action::Admin, ""));
    }

    #[test]
    fn dead_letters_belong_to_whom_their_source_does() {
        let shop = access().rights_of(b"one").expect("known");
        assert!(shop.may(Action::Consume, "$dlq.orders") && shop.may_see("$dlq.log.web"));
        assert!(!shop.may(Action::Consume, "$dlq.log.web") && !shop.may_see("$dlq.other"));
    }

    #[tokio::test]
    async fn replacing_the_tokens_revokes_only_the_removed_and_the_changed() {
        let access = access();
        let [shop, ops, all] =
            ["one", "two", "three"].map(|secret| access.rights_of(secret.as_bytes()).expect("known"));
        let kept = vec![token("ops", "two", &[(Action::Admin, &[])]), token("all", "three", &[(Action::Admin, &[])])];
        let replaced = access.replaced();
        access.replace(kept, Vec::new());
        replaced.await;
        assert_eq!([&shop, &ops, &all].map(|rights| access.is_revoked(rights)), [true, false, true]);
        assert!(access.current(&shop).is_none() && access.current(&all).is_some_and(|rights| rights.is_admin()));
    }

    #[test]
    fn replacing_the_tokens_can_close_a_node_but_never_opens_it() {
        let access = Access::default();
        assert!(!access.is_revoked(&Rights::all()));
        access.replace(vec![token("ops", "two", &[(Action::Admin, &[])])], Vec::new());
        assert!(access.is_revoked(&Rights::all()));
        access.replace(Vec::new(), Vec::new());
        assert!(access.rights_of(b"two").is_none() && access.rights_of(b"").is_none());
    }

    #[test]
    fn nothing_that_is_printed_has_a_digest() {
        let printed = format!("{:?} {:?}", access(), access().rights_of(b"one"));
        assert!(printed.contains("shop"));
        assert!(!printed.contains("digest") && !printed.contains("118, 146"), "{printed}");
    }
}
