//! Authentication of a request, and the checks of a caller's grants and ownership.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use mortarmq_node::{ErrorCode, Failure};
use mortarmq_shard::names::source_name;
use mortarmq_shard::{Catalog, StoredUser};

use crate::access::{Action, Rights, WRONG_TOKEN_DELAY};
use crate::queue::Queue;

/// The sender of a request.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Its permissions.
    pub rights: Rights,
    /// Its address, which identifies it if no credentials are required.
    pub address: IpAddr,
}

/// The credentials of a request.
#[derive(Clone, Copy)]
pub enum Credentials<'a> {
    /// None, or none that could be read.
    Missing,
    /// A token.
    Token(&'a [u8]),
    /// The name and password of a user, or the name of a token and the token.
    Password(&'a str, &'a [u8]),
}

impl Queue {
    /// Authenticates a request.
    ///
    /// # Errors
    /// `NOT_AUTHENTICATED`, after a delay and without a hint at the reason; `RATE_LIMITED` after too many wrong passwords; or the
    /// error of a node that cannot confirm that its catalog's users are current.
    pub async fn login(&self, credentials: Credentials<'_>, address: IpAddr) -> Result<Caller, Failure> {
        let rights = match credentials {
            _ if self.access.is_open() => Some(Rights::all()),
            Credentials::Missing => None,
            Credentials::Token(token) => self.access.rights_of(token),
            Credentials::Password(name, secret) => match self.access.rights_of(secret) {
                Some(rights) if rights.name() == Some(name) => Some(rights),
                _ => self.check_password(name, secret).await?,
            },
        };
        let Some(rights) = rights else {
            tokio::time::sleep(WRONG_TOKEN_DELAY).await;
            return Err(Failure::new(ErrorCode::NotAuthenticated, "authentication required"));
        };
        Ok(Caller { rights, address })
    }

    /// Returns the rights of a user, if the password is correct.
    pub(crate) async fn check_password(&self, name: &str, password: &[u8]) -> Result<Option<Rights>, Failure> {
        let mut account = self.account(name).await?;
        if let Some((hash, rights)) = &account
            && self.access.passwords.is_remembered(name, hash, password)?
        {
            return Ok(Some(rights.clone()));
        }
        // The user or the password may be new. Every name takes this step, so that its duration reveals none.
        if self.backend.is_upgraded() {
            let _ = tokio::time::timeout(LOOKUP_MAX, self.current_catalog()).await;
            account = self.account(name).await?;
        }
        let hash = account.as_ref().map(|(hash, _)| hash.as_str());
        let is_correct = self.access.passwords.verify(name, hash, password).await?;
        Ok(account.filter(|_| is_correct).map(|(_, rights)| rights))
    }

    /// The password hash and rights of a user. The configuration takes precedence over the catalog.
    async fn account(&self, name: &str) -> Result<Option<(String, Rights)>, Failure> {
        if let Some((user, rights)) = self.access.user(name) {
            return Ok(Some((user.hash.clone(), rights.clone())));
        }
        if self.access.defines(name) || self.catalog().user(name).is_none() {
            return Ok(None);
        }
        // A node that is cut off must not keep accepting a password that has been changed.
        let catalog = self.catalog_within(USERS_MAX_AGE).await?;
        let account = |user: &Arc<StoredUser>| (user.hash.clone(), Rights::of_stored(name, &user.grants));
        Ok(catalog.user(name).map(account))
    }
}

impl Caller {
    /// Checks that a grant allows an action on a topic.
    ///
    /// # Errors
    /// `FORBIDDEN`.
    pub fn require(&self, action: Action, topic: &str) -> Result<(), Failure> {
        match action {
            _ if self.rights.may(action, topic) => Ok(()),
            Action::Admin => Err(forbidden("admin privileges required")),
            Action::Produce | Action::Consume | Action::Create => {
                Err(forbidden(&format!("{} not allowed on this topic", action.word())))
            }
        }
    }

    /// Checks for the `admin` grant.
    ///
    /// # Errors
    /// `FORBIDDEN`.
    pub fn require_admin(&self) -> Result<(), Failure> {
        self.require(Action::Admin, "")
    }

    /// Whether the caller may read about a topic: it has any grant on it, or owns it.
    #[must_use]
    pub fn may_see(&self, catalog: &Catalog, topic: &str) -> bool {
        self.rights.may_see(topic) || self.owns(catalog, topic)
    }

    /// Whether the caller may change a topic. An owner may read the topic's dead letters, but their settings are the operator's.
    pub(crate) fn manages(&self, catalog: &Catalog, topic: &str) -> bool {
        self.rights.is_admin() || (source_name(topic).is_none() && self.owns(catalog, topic))
    }

    /// Whether the caller created the topic, or the source of a dead-letter topic.
    fn owns(&self, catalog: &Catalog, topic: &str) -> bool {
        let owner = catalog.topic(source_name(topic).unwrap_or(topic)).and_then(|listing| listing.owner.as_deref());
        owner.is_some() && owner == self.rights.name()
    }
}

pub(crate) fn forbidden(text: &str) -> Failure {
    Failure::new(ErrorCode::Forbidden, text)
}

/// Leaves time for the sync itself within the second in which a change of a user must reach every node.
const USERS_MAX_AGE: Duration = Duration::from_millis(500);
/// How long a login waits for a current catalog. Configured users must be able to log in without a quorum.
const LOOKUP_MAX: Duration = Duration::from_secs(1);
