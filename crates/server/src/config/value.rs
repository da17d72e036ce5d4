//! Configuration values, parsed into their types once at load time.

use std::net::SocketAddr;
use std::path::PathBuf;

use mortarmq_native::Origins;
use mortarmq_service::access::Token;
use mortarmq_service::access::{Action, Grant, ROOT, User, hash_configured_password, read_tokens, read_users};
use mortarmq_text::address::socket;
use mortarmq_text::units;

use super::keys::{Key, Kind};
use super::peers::{self, PeerAddress};
use super::{ConfigError, Source, amqp, sqs};
use crate::admin::hosts;
use crate::cluster::peers::Secret;
use crate::cluster::peers::zone_report::{ZONE_BYTES_MAX, is_zone};

/// The value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A whole number, or bytes.
    Number(u64),
    /// An address.
    Address(SocketAddr),
    /// An address, or none.
    OptionalAddress(Option<SocketAddr>),
    /// Browser origins.
    Origins(Origins),
    /// Names of hosts or arguments.
    Names(Vec<String>),
    /// A directory.
    Path(PathBuf),
    /// A file, or none.
    File(Option<PathBuf>),
    /// A boolean.
    Flag(bool),
    /// One of the names that the key accepts.
    Choice(&'static str),
    /// A validated text, or none.
    Text(Option<String>),
    /// Tokens.
    Tokens(Vec<Token>),
    /// Users.
    Users(Vec<User>),
    /// Nodes of a cluster.
    Peers(Vec<PeerAddress>),
    /// A secret, or none.
    Secret(Option<Secret>),
    /// The root user that a password defines, or none. Only the hash is kept.
    Root(Option<User>),
}

/// A value as it was written.
pub(super) enum RawValue {
    /// In a file.
    Json(serde_json::Value),
    /// In the environment or as a flag.
    Text(String),
}

impl RawValue {
    /// The value of a key as JSON. Text that is not valid JSON becomes a string, and a size or duration a number.
    pub(super) fn json(self, key: &str) -> serde_json::Value {
        let value = match self {
            Self::Json(value) => value,
            Self::Text(text) => serde_json::from_str(&text).unwrap_or(serde_json::Value::String(text)),
        };
        value.as_str().and_then(|text| units::parser_of(key)?(text).ok()).map_or(value, Into::into)
    }

    /// Parses the value according to the key's type.
    pub(super) fn parse(self, key: &Key, source: &Source) -> Result<Value, ConfigError> {
        let refused = |found, expected| ConfigError::Value { key: key.name, found, origin: source.clone(), expected };
        let text = match self {
            Self::Text(text) | Self::Json(serde_json::Value::String(text)) => text,
            // Otherwise a path or a password would be the word `null`, or the text of a list.
            Self::Json(value) if is_free_text(key.kind) && !value.is_number() => {
                let found = if value.is_null() { "null" } else { HIDDEN };
                return Err(refused(found.to_owned(), key.kind.expected()));
            }
            Self::Json(other) => other.to_string(),
        };
        let is_duration = key.name.ends_with("_ms");
        let ms = units::milliseconds(&text).ok().filter(|_| is_duration).map(|ms| ms.to_string());
        let invalid = |text: &str| {
            let unit = if is_duration { " milliseconds, or a duration such as 30s" } else { "" };
            refused(shown(quoted(text)), format!("{}{unit}", key.kind.expected()))
        };
        let secret = match key.kind {
            Kind::Tokens => read_tokens(&text).map(Value::Tokens),
            Kind::Users => read_users(&text).map(Value::Users),
            Kind::Secret(least) => read_secret(&text, least).ok_or_else(|| key.kind.expected()).map(Value::Secret),
            Kind::Password => read_root(&text).map(Value::Root),
            Kind::Peers => return peers::read(&text).map(Value::Peers).map_err(|why| refused(shown(text), why)),
            _ => return Value::from_text(key.kind, ms.as_ref().unwrap_or(&text)).ok_or_else(|| invalid(&text)),
        };
        secret.map_err(|expected| refused(HIDDEN.to_owned(), expected))
    }
}

impl Value {
    /// Parses a value of the given kind; `None` if it is invalid.
    pub(super) fn from_text(kind: Kind, text: &str) -> Option<Self> {
        let within = |number: u64, least, most| (least..=most).contains(&number).then_some(Self::Number(number));
        let text = if is_free_text(kind) { text } else { text.trim() };
        match kind {
            Kind::Number(least, most) => within(text.parse().ok()?, least, most),
            Kind::Bytes(least, most) => within(units::bytes(text).ok()?, least, most),
            Kind::Address => socket(text).map(Self::Address),
            Kind::AddressOrOff if text.eq_ignore_ascii_case(OFF) => Some(Self::OptionalAddress(None)),
            Kind::AddressOrOff => socket(text).map(|found| Self::OptionalAddress(Some(found))),
            Kind::Origins => Origins::read(text).map(Self::Origins),
            Kind::Hosts => hosts::read(text).map(Self::Names),
            Kind::Arguments => amqp::read_arguments(text).map(Self::Names),
            Kind::Path => path(text).map(Self::Path),
            Kind::File if text == NO_FILE => Some(Self::File(None)),
            Kind::File => path(text).filter(|_| !is_pem(text)).map(|file| Self::File(Some(file))),
            Kind::Flag => text.to_lowercase().parse().ok().map(Self::Flag),
            Kind::Tokens => read_tokens(text).ok().map(Self::Tokens),
            Kind::Users => read_users(text).ok().map(Self::Users),
            Kind::Peers => peers::read(text).ok().map(Self::Peers),
            Kind::Url | Kind::Zone if text == NO_FILE => Some(Self::Text(None)),
            Kind::Url => sqs::read_url(text).map(|url| Self::Text(Some(url))),
            Kind::Zone => is_zone(text).then(|| Self::Text(Some(text.to_owned()))),
            Kind::Region => sqs::is_region(text).then(|| Self::Text(Some(text.to_owned()))),
            Kind::Secret(least) => read_secret(text, least).map(Self::Secret),
            Kind::Password => read_root(text).ok().map(Self::Root),
            Kind::Choice(choices) => {
                choices.iter().find(|choice| choice.eq_ignore_ascii_case(text)).map(|choice| Self::Choice(choice))
            }
        }
    }

    pub(super) fn number(&self) -> u64 {
        let Self::Number(number) = self else { panic!("expected a number, found {self:?}") };
        *number
    }

    pub(super) fn address(&self) -> SocketAddr {
        let Self::Address(address) = self else { panic!("expected an address, found {self:?}") };
        *address
    }

    pub(super) fn optional_address(&self) -> Option<SocketAddr> {
        let Self::OptionalAddress(address) = self else { panic!("expected an optional address, found {self:?}") };
        *address
    }

    pub(super) fn origins(&self) -> Origins {
        let Self::Origins(origins) = self else { panic!("expected origins, found {self:?}") };
        origins.clone()
    }

    pub(super) fn names(&self) -> Vec<String> {
        let Self::Names(names) = self else { panic!("expected names, found {self:?}") };
        names.clone()
    }

    pub(super) fn path(&self) -> PathBuf {
        let Self::Path(path) = self else { panic!("expected a directory, found {self:?}") };
        path.clone()
    }

    pub(super) fn file(&self) -> Option<PathBuf> {
        let Self::File(file) = self else { panic!("expected a file, found {self:?}") };
        file.clone()
    }

    pub(super) fn flag(&self) -> bool {
        let Self::Flag(flag) = self else { panic!("expected a boolean, found {self:?}") };
        *flag
    }

    pub(super) fn tokens(&self) -> Vec<Token> {
        let Self::Tokens(tokens) = self else { panic!("expected tokens, found {self:?}") };
        tokens.clone()
    }

    pub(super) fn users(&self) -> Vec<User> {
        let Self::Users(users) = self else { panic!("expected users, found {self:?}") };
        users.clone()
    }

    pub(super) fn peers(&self) -> Vec<PeerAddress> {
        let Self::Peers(peers) = self else { panic!("expected peers, found {self:?}") };
        peers.clone()
    }

    pub(super) fn secret(&self) -> Option<Secret> {
        let Self::Secret(secret) = self else { panic!("expected a secret, found {self:?}") };
        secret.clone()
    }

    pub(super) fn text(&self) -> Option<String> {
        let Self::Text(text) = self else { panic!("expected a text, found {self:?}") };
        text.clone()
    }

    pub(super) fn choice(&self) -> &'static str {
        let Self::Choice(choice) = self else { panic!("expected a name, found {self:?}") };
        choice
    }
}

impl std::fmt::Display for Value {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Number(number) => number.fmt(formatter),
            Self::Address(address) => address.fmt(formatter),
            Self::OptionalAddress(Some(address)) => address.fmt(formatter),
            Self::OptionalAddress(None) => formatter.write_str(OFF),
            Self::Origins(origins) => origins.fmt(formatter),
            Self::Names(names) => write!(formatter, "{names:?}"),
            Self::Path(path) => path.display().fmt(formatter),
            Self::File(Some(path)) => path.display().fmt(formatter),
            Self::File(None) => formatter.write_str(NO_FILE),
            Self::Flag(flag) => flag.fmt(formatter),
            Self::Choice(choice) => choice.fmt(formatter),
            Self::Text(text) => formatter.write_str(text.as_deref().unwrap_or(NO_FILE)),
            // Show only the names.
            Self::Tokens(tokens) => {
                let names: Vec<&str> = tokens.iter().map(|token| token.name.as_str()).collect();
                write!(formatter, "[{}]", names.join(", "))
            }
            Self::Users(users) => {
                let names: Vec<&str> = users.iter().map(|user| user.name.as_str()).collect();
                write!(formatter, "[{}]", names.join(", "))
            }
            Self::Peers(peers) => {
                let nodes: Vec<String> = peers.iter().map(|peer| format!("{} at {}", peer.id, peer.peer)).collect();
                write!(formatter, "[{}]", nodes.join(", "))
            }
            Self::Secret(Some(_)) | Self::Root(Some(_)) => formatter.write_str(HIDDEN),
            Self::Secret(None) | Self::Root(None) => formatter.write_str(NO_FILE),
        }
    }
}

impl Kind {
    /// Describes the accepted values, for errors.
    fn expected(self) -> String {
        match self {
            Self::Number(least, most) => format!("expected an integer from {least} to {most}"),
            Self::Bytes(least, most) => {
                format!("expected a size from {least} to {most} bytes, as a number or with a unit such as 64MiB")
            }
            Self::Address => "expected an IP address and a port, such as 127.0.0.1:7188".to_owned(),
            Self::AddressOrOff => format!("expected an IP address and a port, such as 127.0.0.1:7192, or {OFF}"),
            Self::Origins => "expected a list of origins such as [\"https://shop.example\", \"loopback\"]".to_owned(),
            Self::Hosts => "expected a list of hosts without ports, such as [\"queue.example\"]".to_owned(),
            Self::Arguments => "expected a list of names that start with x-, such as [\"x-team\"]".to_owned(),
            Self::Path => "expected a directory".to_owned(),
            Self::File => format!("expected the path of a file, or {NO_FILE}"),
            Self::Flag => "expected true or false".to_owned(),
            Self::Choice(choices) => format!("expected one of {}", choices.join(", ")),
            Self::Tokens => "expected a list of entries from `mortarmq hash-token`".to_owned(),
            Self::Users => "expected a list of entries from `mortarmq hash-password`".to_owned(),
            Self::Peers => peers::EXPECTED.to_owned(),
            Self::Url => "expected a URL without a query, such as https://queue.example, or none".to_owned(),
            Self::Zone => {
                format!("expected 1 to {ZONE_BYTES_MAX} letters, digits, dots, dashes or underscores, or none")
            }
            Self::Region => "expected letters, digits and dashes, such as us-east-1".to_owned(),
            Self::Secret(least) => {
                format!("expected a random string of at least {least} and at most 1024 bytes, or none")
            }
            Self::Password => "expected a password, or none".to_owned(),
        }
    }
}

/// The value that disables a listener.
const OFF: &str = "off";
/// The value for no file. A file with this name must be written `./none`.
const NO_FILE: &str = "none";

/// Stands in for a value that must not be printed.
const HIDDEN: &str = "[...]";

/// An invalid value as an error may show it. A value with structure is hidden, because a misplaced table header or quote makes it
/// swallow the keys that follow, and a URL can hold a password.
pub(super) fn shown(text: String) -> String {
    if text.contains(['{', '=', '@', '\n']) || is_pem(&text) { HIDDEN.to_owned() } else { text }
}

/// Whether the text is the content of a PEM file, plain or in Base64. Taken as a path, it would appear in errors.
fn is_pem(text: &str) -> bool {
    text.contains("-----BEGIN") || text.starts_with("LS0tLS1CRUdJT")
}

fn read_root(password: &str) -> Result<Option<User>, String> {
    if password == NO_FILE {
        return Ok(None);
    }
    let grants = vec![Grant { action: Action::Admin, patterns: Vec::new() }];
    Ok(Some(User { name: ROOT.to_owned(), hash: hash_configured_password(password.as_bytes())?, grants }))
}

fn read_secret(text: &str, least_bytes: usize) -> Option<Option<Secret>> {
    if text == NO_FILE { Some(None) } else { Secret::new(text).filter(|_| text.len() >= least_bytes).map(Some) }
}

/// Whether a kind takes any text, so that spaces and case are significant.
const fn is_free_text(kind: Kind) -> bool {
    matches!(kind, Kind::Path | Kind::File | Kind::Secret(_) | Kind::Password)
}

/// Parses a path. A control character in it is the CR of a Windows line ending, or an unescaped backslash.
fn path(text: &str) -> Option<PathBuf> {
    mortarmq_text::path::expand(text).ok().filter(|_| !text.contains(char::is_control))
}

/// Quotes a value whose ends or characters would otherwise be invisible in an error.
fn quoted(text: &str) -> String {
    let is_plain = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
    if is_plain || text.contains('\n') { text.to_owned() } else { format!("{text:?}") }
}
