//! `/v1/users`: users and their grants.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An action that a grant can allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, strum::IntoStaticStr, ToSchema)]
#[strum(serialize_all = "snake_case")]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Publish to a topic.
    Produce,
    /// Read a topic's messages, jobs and errors, without changing any.
    Read,
    /// Consume from a topic and settle. It includes `Read`.
    Consume,
    /// Create a topic.
    Create,
    /// Everything.
    Admin,
}

impl Action {
    /// The action's name in JSON and in the configuration.
    #[must_use]
    pub fn word(self) -> &'static str {
        self.into()
    }

    /// Whether a grant of this action on a topic also allows the other.
    #[must_use]
    pub fn includes(self, other: Self) -> bool {
        self == other || (self, other) == (Self::Consume, Self::Read)
    }
}

/// One permission.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// The allowed action.
    pub action: Action,
    /// The topics that it applies to: exact names, or `prefix*`. None for `admin`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub patterns: Vec<String>,
}

/// One user. The password and its hash are never returned.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct UserView {
    /// The login name.
    pub username: String,
    /// The user's permissions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<Grant>,
    /// Set for the root user, `admin` in the configuration.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub root: bool,
    /// Set for a user that the configuration defines, which the API cannot change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub configured: bool,
    /// When it was created, in milliseconds since 1970; 0 for a configured user.
    pub created_at_ms: u64,
    /// When it was last changed, likewise.
    pub updated_at_ms: u64,
}

/// The caller of `GET /v1/whoami`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Identity {
    /// The name of its user or token; `null` if the node requires no credentials.
    pub name: Option<String>,
    /// Whether it may do everything.
    pub admin: bool,
    /// Its permissions.
    pub grants: Vec<Grant>,
}

/// The body of `POST /v1/users`.
#[derive(Clone, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserRequest {
    /// The login name: 1 to 64 characters of `A-Z a-z 0-9 . _ -`.
    pub username: String,
    /// The password: 1 to 72 bytes.
    pub password: String,
    /// The user's permissions.
    #[serde(default)]
    pub grants: Option<Vec<Grant>>,
}

/// The body of `PUT /v1/users/{username}/grants`.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GrantsRequest {
    /// The permissions that replace the current ones.
    pub grants: Vec<Grant>,
    /// The current ones, as the caller has read them. If they have changed since then, the request is refused with 409.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected: Option<Vec<Grant>>,
}

/// The body of `PUT /v1/users/{username}/password`.
#[derive(Clone, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PasswordRequest {
    /// The new password.
    pub new_password: String,
    /// The current password. Only an admin may omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_password: Option<String>,
}
