//! Authentication of a request, and the checks of a caller's grants.

use std::net::IpAddr;
use std::time::Duration;

use mortarmq_calls::Failure;
use mortarmq_wire::ErrorCode;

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
    /// `NOT_AUTHENTICATED`, after a delay and without a hint at which part is wrong; `RATE_LIMITED` after too many wrong passwords; or the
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
            let is_missing = matches!(credentials, Credentials::Missing);
            return Err(if is_missing { no_credentials() } else { wrong_credentials() });
        };
        Ok(Caller { rights, address })
    }

    /// Returns the caller with its current rights. A request that has waited calls this, because its credential may have been
    /// removed or changed in the meantime.
    ///
    /// # Errors
    /// `NOT_AUTHENTICATED`, or the error of a node that cannot confirm that its catalog's users are current.
    pub async fn refresh(&self, caller: &Caller) -> Result<Caller, Failure> {
        let rights = self.current_rights(&caller.rights).await?.ok_or_else(wrong_credentials)?;
        Ok(Caller { rights, address: caller.address })
    }

    /// Whether the caller's token or user has been removed or changed, as far as this node knows.
    #[must_use]
    pub fn is_revoked(&self, caller: &Caller) -> bool {
        let is_current_user = |name| self.account(name).is_some_and(|account| account.is_same(&caller.rights));
        self.access.is_revoked(&caller.rights) && !caller.rights.name().is_some_and(is_current_user)
    }

    /// Returns the rights of a user, if the password is correct.
    ///
    /// Until the password has proved correct, known and unknown names take the same steps, so that neither the response nor
    /// its delay reveals which users exist.
    pub(crate) async fn check_password(&self, name: &str, password: &[u8]) -> Result<Option<Rights>, Failure> {
        let (passwords, account) = (&self.access.passwords, self.account(name));
        if passwords.is_remembered(name, account.as_ref().and_then(Rights::password_hash), password)?
            && let Some(rights) = &account
            && let Some(rights) = self.current_rights(rights).await?
        {
            return Ok(Some(rights));
        }
        // The user or the password may be new.
        let _ = tokio::time::timeout(LOOKUP_MAX, self.current_catalog()).await;
        let account = self.account(name);
        let is_correct = passwords.verify(name, account.as_ref().and_then(Rights::password_hash), password).await?;
        match account.filter(|_| is_correct) {
            Some(rights) => self.current_rights(&rights).await,
            None => Ok(None),
        }
    }

    /// The rights that a verified credential has now; `None` if it has been removed or its secret has changed.
    async fn current_rights(&self, verified: &Rights) -> Result<Option<Rights>, Failure> {
        match (self.access.current(verified), verified.name().zip(verified.password_hash())) {
            (None, Some((name, hash))) => {
                // A node that is cut off must not keep accepting a password that has been changed.
                self.catalog_within(USERS_MAX_AGE).await?;
                Ok(self.account(name).filter(|rights| rights.password_hash() == Some(hash)))
            }
            (configured, _) => Ok(configured),
        }
    }

    /// The rights of the token or user with a name; none if it has been removed.
    pub(crate) fn rights_named(&self, name: &str) -> Rights {
        // Only a request that needed no credentials has no name.
        if name.is_empty() || self.access.is_open() {
            return Rights::all();
        }
        let token = self.access.token_named(name).map(|(rights, _)| rights);
        token.or_else(|| self.account(name)).unwrap_or_else(Rights::none)
    }

    /// The rights of a user as this node knows them. The configuration takes precedence over the catalog.
    fn account(&self, name: &str) -> Option<Rights> {
        if self.access.defines(name) {
            return self.access.user(name);
        }
        self.catalog().user(name).map(|user| Rights::of_stored(name, user))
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
            Action::Read => Err(forbidden("read or consume not allowed on this topic")),
            Action::Produce | Action::Consume | Action::Create => {
                Err(forbidden(&format!("{} not allowed on this topic", action.word())))
            }
        }
    }

    /// Checks for any grant on a topic.
    ///
    /// # Errors
    /// `FORBIDDEN`.
    pub fn require_visible(&self, topic: &str) -> Result<(), Failure> {
        if self.rights.may_see(topic) { Ok(()) } else { Err(forbidden("no grant on this topic")) }
    }

    /// Checks for the `admin` grant.
    ///
    /// # Errors
    /// `FORBIDDEN`.
    pub fn require_admin(&self) -> Result<(), Failure> {
        self.require(Action::Admin, "")
    }
}

fn no_credentials() -> Failure {
    Failure::new(ErrorCode::NotAuthenticated, "authentication required")
}

/// The text does not say which part is wrong, so that it reveals no name.
fn wrong_credentials() -> Failure {
    Failure::new(
        ErrorCode::NotAuthenticated,
        "authentication failed: the token, or the name and password, are not valid",
    )
}

pub(crate) fn forbidden(text: &str) -> Failure {
    Failure::new(ErrorCode::Forbidden, text)
}

/// Leaves time for the sync itself within the second in which a change of a user must reach every node.
const USERS_MAX_AGE: Duration = Duration::from_millis(500);
/// How long a login waits for a current catalog. Configured users must be able to log in without a quorum.
const LOOKUP_MAX: Duration = Duration::from_secs(1);
