//! Generates access tokens and passwords, and their config entries.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mortarmq_server::access::digest_of;
use serde::Serialize;

use crate::errors::Failure;

/// One grant of a config entry.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct GrantLine {
    action: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    patterns: Vec<String>,
}

impl GrantLine {
    /// Grants an action on topic patterns; `None` if there are no patterns.
    pub(crate) fn on(action: &'static str, patterns: &[String]) -> Option<Self> {
        (!patterns.is_empty()).then(|| Self { action, patterns: patterns.to_vec() })
    }

    /// Grants all actions.
    pub(crate) const fn admin() -> Self {
        Self { action: "admin", patterns: Vec::new() }
    }
}

/// The flags that grant actions on topics.
#[derive(Debug, clap::Args)]
pub(crate) struct TopicGrantArgs {
    /// Allow publishing to this topic, or to a prefix ending in `*`; repeatable
    #[arg(long, value_name = "PATTERN")]
    produce: Vec<String>,
    /// Allow reading the messages, jobs and metrics of matching topics, without changing any; repeatable
    #[arg(long, value_name = "PATTERN")]
    read: Vec<String>,
    /// Allow consuming from matching topics; repeatable
    #[arg(long, value_name = "PATTERN")]
    consume: Vec<String>,
    /// Allow creating matching topics; repeatable
    #[arg(long, value_name = "PATTERN")]
    create: Vec<String>,
}

impl TopicGrantArgs {
    /// The grants that the flags specify.
    pub(crate) fn lines(&self) -> impl Iterator<Item = GrantLine> {
        let grants =
            [("produce", &self.produce), ("read", &self.read), ("consume", &self.consume), ("create", &self.create)];
        grants.into_iter().filter_map(|(action, patterns)| GrantLine::on(action, patterns))
    }
}

/// The grant flags of `hash-token` and `hash-password`.
#[derive(Debug, clap::Args)]
pub(crate) struct GrantArgs {
    #[command(flatten)]
    topics: TopicGrantArgs,
    /// Allow all operations
    #[arg(long)]
    admin: bool,
}

impl GrantArgs {
    /// The grants that the flags specify.
    ///
    /// # Errors
    /// Invalid arguments if there are none.
    pub(crate) fn lines(&self, whose: &str) -> Result<Vec<GrantLine>, Failure> {
        let grants: Vec<_> = self.topics.lines().chain(self.admin.then(GrantLine::admin)).collect();
        if grants.is_empty() {
            return Err(Failure::arguments(
                format!("{whose} would have no permissions"),
                "pass --produce, --read, --consume or --create with a topic pattern, or --admin",
            ));
        }
        Ok(grants)
    }
}

/// An entry of `users`.
#[derive(Serialize)]
pub(crate) struct UserLine {
    name: String,
    argon2: String,
    grants: Vec<GrantLine>,
}

impl UserLine {
    /// The entry of a user.
    pub(crate) fn new(name: &str, argon2: String, grants: Vec<GrantLine>) -> Self {
        Self { name: name.to_owned(), argon2, grants }
    }

    /// The entry as one line of JSON.
    pub(crate) fn json(&self) -> String {
        serde_json::to_string(self).expect("strings always serialize to JSON")
    }

    /// The entry as one line of TOML.
    pub(crate) fn toml(&self) -> String {
        let grants: Vec<String> = self.grants.iter().map(GrantLine::toml).collect();
        format!("{{ name = {:?}, argon2 = {:?}, grants = [{}] }}", self.name, self.argon2, grants.join(", "))
    }
}

/// A generated token and its config entry.
pub(crate) struct GeneratedToken {
    /// The secret that clients present.
    pub(crate) token: String,
    /// The config entry, which holds only a hash of the secret.
    pub(crate) line: TokenLine,
}

/// An entry of `tokens`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct TokenLine {
    name: String,
    sha256: String,
    grants: Vec<GrantLine>,
}

impl TokenLine {
    /// The entry of a token.
    pub(crate) fn of(name: &str, token: &[u8], grants: Vec<GrantLine>) -> Self {
        let sha256 = digest_of(token).iter().map(|byte| format!("{byte:02x}")).collect();
        Self { name: name.to_owned(), sha256, grants }
    }

    /// The entry as one line of JSON.
    pub(crate) fn json(&self) -> String {
        serde_json::to_string(self).expect("strings always serialize to JSON")
    }

    /// The entry as one line of TOML.
    pub(crate) fn toml(&self) -> String {
        let grants: Vec<String> = self.grants.iter().map(GrantLine::toml).collect();
        format!("{{ name = {:?}, sha256 = {:?}, grants = [{}] }}", self.name, self.sha256, grants.join(", "))
    }
}

impl GrantLine {
    fn toml(&self) -> String {
        if self.patterns.is_empty() {
            return format!("{{ action = {:?} }}", self.action);
        }
        format!("{{ action = {:?}, patterns = {:?} }}", self.action, self.patterns)
    }
}

/// Generates a token of 256 random bits.
///
/// # Errors
/// If the system random number generator fails.
pub(crate) fn draw(name: &str, grants: Vec<GrantLine>) -> Result<GeneratedToken, Failure> {
    let token = format!("mq_{}", random_text::<32>()?);
    let line = TokenLine::of(name, token.as_bytes(), grants);
    Ok(GeneratedToken { token, line })
}

/// A generated password and its user's config entry.
pub(crate) struct GeneratedUser {
    /// The plaintext password.
    pub(crate) password: String,
    /// The config entry, which holds only a hash of the secret.
    pub(crate) line: UserLine,
}

/// Generates a password of 144 random bits, short enough to type.
///
/// # Errors
/// If the system random number generator fails.
pub(crate) fn draw_user(name: &str, grants: Vec<GrantLine>) -> Result<GeneratedUser, Failure> {
    let password = random_text::<18>()?;
    let hash = mortarmq_server::access::hash_password(password.as_bytes())
        .map_err(|reason| Failure::local(reason, "check the system random number generator, or use another machine"))?;
    Ok(GeneratedUser { password, line: UserLine::new(name, hash, grants) })
}

/// `BYTES` random bytes as URL-safe Base64, which needs no quoting in a shell or a URL.
pub(crate) fn random_text<const BYTES: usize>() -> Result<String, Failure> {
    Ok(URL_SAFE_NO_PAD.encode(random_bytes::<BYTES>()?))
}

/// `BYTES` bytes from the system's random number generator.
pub(crate) fn random_bytes<const BYTES: usize>() -> Result<[u8; BYTES], Failure> {
    let mut bits = [0; BYTES];
    getrandom::fill(&mut bits).map_err(|error| {
        Failure::local(
            format!("cannot generate random bytes: {error}"),
            "check the system random number generator, or use another machine",
        )
    })?;
    Ok(bits)
}

#[cfg(test)]
mod tests {
    use super::{GrantLine, draw, draw_user};
    use mortarmq_server::access::{Access, Action, read_tokens, read_users};

    #[test]
    fn what_is_drawn_is_a_token_that_a_node_takes() {
        let grants = || {
            let patterns = ["orders".to_owned(), "log.*".to_owned()];
            vec![GrantLine::on("produce", &patterns).expect("two"), GrantLine::admin()]
        };
        let (first, second) = (draw("a", grants()).expect("drawn"), draw("b", grants()).expect("drawn"));
        assert_ne!(first.token, second.token);
        let json = format!("[{},{}]", first.line.json(), second.line.json());
        let access = Access::new(read_tokens(&json).expect("right"), Vec::new());
        let rights = access.rights_of(second.token.as_bytes()).expect("known");
        assert!(rights.name() == Some("b") && rights.may(Action::Produce, "log.x"));
        // The same in TOML.
        let toml: serde_json::Value =
            toml::from_str(&format!("tokens = [{},{}]", first.line.toml(), second.line.toml())).expect("TOML");
        assert_eq!(toml["tokens"], serde_json::from_str::<serde_json::Value>(&json).expect("JSON"));
    }

    #[test]
    fn what_is_drawn_is_a_user_that_a_node_takes_with_a_password_of_its_own() {
        let drawn = || draw_user("admin", vec![GrantLine::admin()]).expect("drawn");
        let (first, second) = (drawn(), drawn());
        assert!(first.password != second.password && first.password.len() == 24);
        assert!(!first.line.json().contains(&first.password), "a configuration has hashes only");
        let users = read_users(&format!("[{}]", first.line.json())).expect("right");
        assert_eq!((users.len(), users[0].grants[0].action), (1, Action::Admin));
        let toml: serde_json::Value = toml::from_str(&format!("users = [{}]", first.line.toml())).expect("TOML");
        assert_eq!(toml["users"][0], serde_json::from_str::<serde_json::Value>(&first.line.json()).expect("JSON"));
    }
}
