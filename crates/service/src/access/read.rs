//! Parses configured tokens and users: `[{"name", "sha256" or "argon2", "grants": [{"action", "patterns"}]}]`.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::passwords::is_usable;
use super::{Action, DEFAULT_VHOST_PATTERN, Grant, Token, User};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenEntry {
    name: String,
    sha256: String,
    grants: Vec<Grant>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UserEntry {
    name: String,
    argon2: String,
    grants: Vec<Grant>,
}

/// Parses the `tokens` configuration key.
///
/// # Errors
/// The first problem, with the token's name and a remedy. Errors never include a digest.
pub fn read_tokens(json: &str) -> Result<Vec<Token>, String> {
    let entries: Vec<TokenEntry> =
        serde_json::from_str(json).map_err(|error| format!("{}; expected {SHAPE}", without_values(&error)))?;
    check_names("token", entries.iter().map(|entry| entry.name.as_str()))?;
    let token = |entry: TokenEntry| {
        let name = entry.name.clone();
        token_of(entry).map_err(|reason| format!("token {name:?}: {reason}"))
    };
    entries.into_iter().map(token).collect()
}

/// Parses the `users` configuration key.
///
/// # Errors
/// The first problem, with the user's name and a remedy. Errors never include a hash.
pub fn read_users(json: &str) -> Result<Vec<User>, String> {
    let entries: Vec<UserEntry> =
        serde_json::from_str(json).map_err(|error| format!("{}; expected {USERS_SHAPE}", without_values(&error)))?;
    check_names("user", entries.iter().map(|entry| entry.name.as_str()))?;
    let user = |UserEntry { name, argon2, grants }: UserEntry| {
        let grants = grants_of(grants).map_err(|reason| format!("user {name:?}: {reason}"))?;
        if name.contains(':') {
            return Err(format!("user {name:?}: HTTP Basic does not allow a colon in a user name"));
        }
        if !is_usable(&argon2) {
            let text = "argon2 is not a supported hash; use the entry that `mortarmq hash-password` prints";
            return Err(format!("user {name:?}: {text}"));
        }
        Ok(User { name, hash: argon2, grants })
    };
    entries.into_iter().map(user).collect()
}

/// Formats a deserialization error without the input that it quotes, which may be a secret in the wrong place. An unknown field
/// or variant is kept if it is too short to be a token.
pub fn without_values(error: &dyn std::fmt::Display) -> String {
    let text = error.to_string();
    let Some((found, expected)) = text.rsplit_once(", expected ") else { return text };
    let Some((what, quoted)) = found.split_once(['"', '`']) else { return text };
    if what.starts_with("unknown ") && quoted.len() <= SHOWN_NAME_BYTES_MAX + "`".len() {
        return text;
    }
    format!("{}, expected {expected}", what.trim_end())
}

fn check_names<'a>(what: &str, names: impl Iterator<Item = &'a str>) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for name in names {
        if name.is_empty() || name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
            return Err(format!("a {what} needs a name of 1 to {NAME_BYTES_MAX} bytes, without control characters"));
        }
        if !seen.insert(name) {
            return Err(format!("two {what}s are named {name:?}; names must be unique"));
        }
    }
    Ok(())
}

fn token_of(entry: TokenEntry) -> Result<Token, String> {
    let digest = digest(&entry.sha256)
        .ok_or("sha256 is not 64 hexadecimal digits; use the entry that `mortarmq hash-token` prints")?;
    Ok(Token { name: entry.name, digest, grants: grants_of(entry.grants)? })
}

fn grants_of(grants: Vec<Grant>) -> Result<Vec<Grant>, String> {
    if grants.is_empty() {
        return Err("no grants; add at least one".to_owned());
    }
    grants.iter().try_for_each(check_grant)?;
    Ok(grants)
}

/// Checks that a grant has the patterns that its action needs, and that they are valid.
pub(crate) fn check_grant(Grant { action, patterns }: &Grant) -> Result<(), String> {
    match action {
        Action::Admin if !patterns.is_empty() => {
            return Err("the admin action takes no patterns; remove them".to_owned());
        }
        Action::Produce | Action::Read | Action::Consume | Action::Create if patterns.is_empty() => {
            return Err("a grant needs patterns: topic names, or prefixes followed by *".to_owned());
        }
        Action::Produce | Action::Read | Action::Consume | Action::Create | Action::Admin => {}
    }
    match patterns.iter().find(|pattern| !is_pattern(pattern)) {
        Some(bad) => Err(format!(
            "invalid pattern {bad:?}: expected 1 to {PATTERN_BYTES_MAX} characters of A-Z a-z 0-9 . _ - @ : ~, optionally \
             ending in *, or {DEFAULT_VHOST_PATTERN} for the vhost /"
        )),
        None => Ok(()),
    }
}

fn is_pattern(pattern: &str) -> bool {
    let name = pattern.strip_suffix('*').unwrap_or(pattern);
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-@:~".contains(&byte));
    (is_name && (1..=PATTERN_BYTES_MAX).contains(&pattern.len())) || pattern == DEFAULT_VHOST_PATTERN
}

fn digest(hex: &str) -> Option<[u8; 32]> {
    if hex.len() != 64 || !hex.is_ascii() {
        return None;
    }
    let mut digest = [0; 32];
    for (place, byte) in digest.iter_mut().enumerate() {
        let digits = &hex[2 * place..2 * place + 2];
        if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        *byte = u8::from_str_radix(digits, 16).ok()?;
    }
    Some(digest)
}

const SHAPE: &str = r#"[{"name": N, "sha256": H, "grants": [{"action": A, "patterns": [P, ...]}, ...]}, ...]"#;
const USERS_SHAPE: &str = r#"[{"name": N, "argon2": H, "grants": [{"action": A, "patterns": [P, ...]}, ...]}, ...]"#;
/// The longest name of a user or token.
pub(crate) const NAME_BYTES_MAX: usize = 64;
const PATTERN_BYTES_MAX: usize = 255;
/// Tokens and peer secrets have at least 16 bytes.
const SHOWN_NAME_BYTES_MAX: usize = 15;

#[cfg(test)]
mod tests {
    use super::{read_tokens, read_users};
    use crate::access::{Action, digest_of, hash_password};

    fn entry(fields: &str) -> String {
        let hex: String = digest_of(b"secret").iter().map(|byte| format!("{byte:02x}")).collect();
        format!("[{}]", fields.replace("HEX", &hex))
    }

    #[test]
    fn tokens_are_read_as_they_are_documented() {
        let json = entry(
            r#"{"name":"a","sha256":"HEX","grants":[{"action":"produce","patterns":["orders","log.*","*"]}]},
               {"name":"b","sha256":"HEX","grants":[{"action":"admin"}]}"#,
        );
        let tokens = read_tokens(&json).expect("right");
        assert_eq!(
            (tokens.len(), tokens[0].digest, tokens[0].grants[0].action),
            (2, digest_of(b"secret"), Action::Produce)
        );
        assert_eq!(read_tokens("[]"), Ok(Vec::new()));
    }

    #[test]
    fn what_is_wrong_is_named_and_no_digest_is_shown() {
        for (fields, expected) in [
            (r#"{"name":"","sha256":"HEX","grants":[{"action":"admin"}]}"#, "needs a name"),
            (r#"{"name":"a","sha256":"12","grants":[{"action":"admin"}]}"#, "64 hexadecimal digits"),
            (r#"{"name":"a","sha256":"+HEX","grants":[{"action":"admin"}]}"#, "64 hexadecimal digits"),
            (r#"{"name":"a","sha256":"HEX","grants":[]}"#, "no grants"),
            (r#"{"name":"a","sha256":"HEX","grants":[{"action":"admin","patterns":["x"]}]}"#, "takes no patterns"),
            (r#"{"name":"a","sha256":"HEX","grants":[{"action":"consume"}]}"#, "needs patterns"),
            (r#"{"name":"a","sha256":"HEX","grants":[{"action":"consume","patterns":["a*b"]}]}"#, "\"a*b\""),
            (r#"{"name":"a","sha256":"HEX","grants":[{"action":"consume","patterns":[""]}]}"#, "\"\""),
            (r#"{"name":"a","sha256":"HEX","grants":[{"action":"fly","patterns":["a"]}]}"#, "fly"),
            (r#"{"name":"a","sha256":"HEX","grant":[]}"#, "grant"),
            (
                r#"{"name":"a","sha256":"HEX","grants":[{"action":"admin"}]},
                   {"name":"a","sha256":"HEX","grants":[{"action":"admin"}]}"#,
                "two tokens",
            ),
            ("7", "expected [{"),
        ] {
            let json = entry(fields);
            let error = read_tokens(&json).expect_err(fields);
            assert!(error.contains(expected), "{fields}: {error}");
            let digest: String = digest_of(b"secret")[..4].iter().map(|byte| format!("{byte:02x}")).collect();
            assert!(!error.contains(&digest), "{error}");
        }
    }

    #[test]
    fn users_are_read_and_no_error_shows_a_hash() {
        let hash = hash_password(b"secret").expect("hashed");
        let read = |entry: &str| read_users(&entry.replace("HASH", &hash));
        let users = read(r#"[{"name":"ada","argon2":"HASH","grants":[{"action":"admin"}]}]"#).expect("right");
        assert_eq!((users[0].name.as_str(), users[0].hash.as_str()), ("ada", hash.as_str()));
        assert!(!format!("{users:?}").contains("argon2id"));
        for (entry, told) in [
            (r#"[{"name":"a:b","argon2":"HASH","grants":[{"action":"admin"}]}]"#, "colon"),
            (r#"[{"name":"ada","argon2":"HASH","grants":[]}]"#, "no grants"),
            (r#"[{"name":"ada","argon2":"xHASH","grants":[{"action":"admin"}]}]"#, "hash-password"),
            (r#"[{"name":"ada","sha256":"HASH","grants":[{"action":"admin"}]}]"#, "sha256"),
        ] {
            let error = read(entry).expect_err(entry);
            assert!(error.contains(told) && !error.contains("argon2id"), "{error}");
        }
    }
}
