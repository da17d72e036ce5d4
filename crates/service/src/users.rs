//! The operations on users. The catalog holds those that the API creates; configured ones are listed, but cannot be changed.

use mortarmq_admin_api::{GrantsRequest, PasswordRequest, UserRequest, UserView};
use mortarmq_calls::{CatalogChange, Failure};
use mortarmq_shard::catalog::GRANTS_BYTES_MAX;
use mortarmq_shard::names::check_name;
use mortarmq_shard::{Catalog, ChangeUser, UserChange};
use mortarmq_wire::ErrorCode;
use serde_json::json;

use crate::access::audit::Audit;
use crate::access::login::{Caller, forbidden};
use crate::access::{Action, Grant, NAME_BYTES_MAX, ROOT, check_grant, stored_grants};
use crate::queue::Queue;

impl Queue {
    /// All users, ordered by name.
    ///
    /// # Errors
    /// `FORBIDDEN` unless the caller is an admin.
    pub async fn users(&self, caller: &Caller) -> Result<Vec<UserView>, Failure> {
        caller.require_admin()?;
        let catalog = self.current_catalog().await?;
        let mut names = self.access.user_names();
        names.extend(catalog.users().map(|(name, _)| name.to_string()));
        names.sort_unstable();
        names.dedup();
        Ok(names.iter().filter_map(|name| self.view(&catalog, name).ok()).collect())
    }

    /// One user.
    ///
    /// # Errors
    /// `FORBIDDEN` unless the caller is an admin, or `UNKNOWN_USER`.
    pub async fn user(&self, caller: &Caller, name: &str) -> Result<UserView, Failure> {
        caller.require_admin()?;
        self.view(&*self.current_catalog().await?, name)
    }

    /// Creates a user.
    ///
    /// # Errors
    /// `FORBIDDEN` on an open node, and unless the caller is an admin, or root if the grants include `admin`. `USER_EXISTS` if the name is taken.
    pub async fn create_user(&self, caller: &Caller, user: UserRequest) -> Result<UserView, Failure> {
        caller.require_admin()?;
        if self.access.is_open() {
            return Err(forbidden(
                "this node requires no credentials, so a user would protect nothing; first configure one: mortarmq init",
            ));
        }
        let UserRequest { username, password, grants } = user;
        if username.len() > NAME_BYTES_MAX || check_name(&username).is_err() {
            return Err(invalid(format!(
                "a username has 1 to {NAME_BYTES_MAX} characters of A-Z a-z 0-9 . _ -, and is not . or .."
            )));
        }
        if !self.access.defines(&username) {
            check_inheritance(&*self.current_catalog().await?, &username)?;
        }
        let grants = grants.unwrap_or_default();
        let change =
            UserChange::Create { grants: self.encode_grants(caller, &grants)?, hash: self.hash(password).await? };
        self.change_user(caller, username, change).await
    }

    /// Replaces a user's grants.
    ///
    /// # Errors
    /// As [`Self::create_user`], `UNKNOWN_USER`, or `FORBIDDEN` for the caller's own grants and root's. `USER_EXISTS` unless the
    /// user has the expected grants.
    pub async fn set_grants(&self, caller: &Caller, name: String, request: GrantsRequest) -> Result<UserView, Failure> {
        caller.require_admin()?;
        if caller.rights.name() == Some(&name) {
            return Err(forbidden("cannot modify your own grants"));
        }
        if self.is_root(&name) {
            return Err(forbidden("the root user's grants cannot be changed"));
        }
        if let Some(expected) = request.expected
            && self.user(caller, &name).await?.grants != expected
        {
            let text = "the user's grants have changed since they were read; nothing was changed: read them again";
            return Err(Failure::new(ErrorCode::UserExists, text));
        }
        self.change_user(caller, name, UserChange::Grants(self.encode_grants(caller, &request.grants)?)).await
    }

    /// Replaces a user's password. A caller that is not an admin may change only its own, and must know the current one.
    ///
    /// # Errors
    /// `FORBIDDEN` or `UNKNOWN_USER`.
    pub async fn set_password(&self, caller: &Caller, name: String, request: PasswordRequest) -> Result<(), Failure> {
        let is_own = caller.rights.name() == Some(&name);
        if !is_own {
            caller.require_admin()?;
        }
        if self.is_root(&name) && !is_own {
            return Err(forbidden("only the root user may change its password"));
        }
        let current = request.current_password.unwrap_or_default();
        if !caller.rights.is_admin() && self.check_password(&name, current.as_bytes()).await?.is_none() {
            return Err(forbidden("current password is incorrect"));
        }
        self.change_user(caller, name, UserChange::Password(self.hash(request.new_password).await?)).await.map(drop)
    }

    /// Deletes a user.
    ///
    /// # Errors
    /// `UNKNOWN_USER`, or `FORBIDDEN` unless the caller is an admin and the user is neither the caller nor root.
    pub async fn delete_user(&self, caller: &Caller, name: String) -> Result<(), Failure> {
        caller.require_admin()?;
        if self.is_root(&name) {
            return Err(forbidden("the root user cannot be deleted"));
        }
        if caller.rights.name() == Some(&name) {
            return Err(forbidden("cannot delete your own account"));
        }
        self.change_user(caller, name, UserChange::Delete).await.map(drop)
    }

    /// Commits a change, and returns the user as it is afterward.
    async fn change_user(&self, caller: &Caller, username: String, change: UserChange) -> Result<UserView, Failure> {
        // A stored user that a configured credential hides could otherwise log in again once that is removed.
        if self.access.defines(&username)
            && (change != UserChange::Delete || self.current_catalog().await?.user(&username).is_none())
        {
            let text =
                format!("user already exists in the configuration, where the API cannot change it: {username:?}");
            return Err(Failure::new(ErrorCode::UserExists, text));
        }
        let grants = match &change {
            UserChange::Create { grants, .. } | UserChange::Grants(grants) => stored_grants(grants),
            UserChange::Password(_) | UserChange::Delete => Vec::new(),
        };

        let begin = |operation| Audit::new(&caller.rights, operation, &username);
        let audit = match &change {
            UserChange::Create { .. } => begin("create user").with(&json!({"grants": grants})),
            UserChange::Grants(_) => begin("set grants").with(&json!({"grants": grants})),
            UserChange::Password(_) => begin("set password"),
            UserChange::Delete => begin("delete user"),
        };

        let change = ChangeUser { name: username.clone(), change };
        self.change_catalog(CatalogChange::User(change), audit).await?;
        // The change is committed, so nothing after it may fail the request. The sync makes it take effect on this node.
        let catalog = self.current_catalog().await.unwrap_or_else(|_| self.catalog());
        let (root, configured, created_at_ms, updated_at_ms) = Default::default();
        Ok(self.view(&catalog, &username).unwrap_or(UserView {
            username,
            grants,
            root,
            configured,
            created_at_ms,
            updated_at_ms,
        }))
    }

    fn view(&self, catalog: &Catalog, name: &str) -> Result<UserView, Failure> {
        let (grants, created_at_ms, updated_at_ms) = match (self.access.user(name), catalog.user(name)) {
            (Some(rights), _) => (rights.grants().to_vec(), 0, 0),
            (None, Some(user)) if !self.access.defines(name) => {
                (stored_grants(&user.grants), user.created_at.get(), user.updated_at.get())
            }
            (None, _) => return Err(Failure::new(ErrorCode::UnknownUser, "user not found")),
        };
        let (root, configured) = (self.is_root(name), self.access.defines(name));
        Ok(UserView { username: name.to_owned(), grants, root, configured, created_at_ms, updated_at_ms })
    }

    fn is_root(&self, name: &str) -> bool {
        name == ROOT && self.access.defines(name)
    }

    /// Validates grants that the caller wants to give, and encodes them for the catalog.
    fn encode_grants(&self, caller: &Caller, grants: &[Grant]) -> Result<String, Failure> {
        grants.iter().try_for_each(check_grant).map_err(invalid)?;
        let may_give_admin = caller.rights.name().is_none_or(|name| self.is_root(name));
        if !may_give_admin && grants.iter().any(|grant| grant.action == Action::Admin) {
            return Err(forbidden("only the root user may grant admin"));
        }
        let text = serde_json::to_string(grants).expect("grants are plain data");
        if text.len() > GRANTS_BYTES_MAX {
            return Err(invalid(format!(
                "a user's grants may take at most {GRANTS_BYTES_MAX} bytes as JSON; use prefix patterns"
            )));
        }
        Ok(text)
    }

    async fn hash(&self, password: String) -> Result<String, Failure> {
        self.access.passwords.hash(password).await?.map_err(invalid)
    }
}

/// Ownership goes by name, so a new user would manage what a deleted credential of that name has left.
fn check_inheritance(catalog: &Catalog, name: &str) -> Result<(), Failure> {
    match catalog.topics().find(|(_, listing)| listing.owner.as_deref() == Some(name)) {
        Some((topic, _)) if catalog.user(name).is_none() => {
            let text = format!(
                "a former credential named {name:?} still owns topics; choose another name, or first free each: \
                 mortarmq topics set {topic} owner="
            );
            Err(Failure::new(ErrorCode::UserExists, text))
        }
        Some(_) | None => Ok(()),
    }
}

fn invalid(text: String) -> Failure {
    Failure::new(ErrorCode::MalformedPayload, text)
}
