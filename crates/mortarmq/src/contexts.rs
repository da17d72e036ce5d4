//! Contexts: named broker connection settings, stored in the user's config directory to avoid retyping addresses and
//! tokens.
//!
//! A context supplies defaults for `--server`, `--admin`, `--token` and `--tls-ca`. Precedence, highest first: flag,
//! environment, context, built-in default. Commands that do not contact a broker never read the file. [`addresses`] keeps
//! a mix of these sources from selecting two brokers.

mod addresses;
mod defaults;
pub(crate) mod probe;

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::errors::{Failure, nearest};
use crate::output::note;

pub(crate) use defaults::parse;

/// Selects the context. [`parse`] reads it first, because it supplies the defaults of other arguments.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ContextArg {
    /// Use this context instead of the current one
    #[arg(long, short, env = "MORTARMQ_CONTEXT", value_name = "NAME")]
    context: Option<String>,
}

/// Connection settings for one broker. `Debug` omits the token.
#[derive(Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Context {
    /// `--server`, as comma-separated addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) server: Option<String>,
    /// `--admin`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) admin: Option<String>,
    /// `--token`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// `--tls-ca`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tls_ca: Option<String>,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Context").field("server", &self.server).finish_non_exhaustive()
    }
}

/// All contexts of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Contexts {
    /// The context used when `--context` is not given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    /// The contexts by name.
    #[serde(default)]
    pub(crate) contexts: BTreeMap<String, Context>,
}

impl Contexts {
    /// Reads the contexts file. A missing file means no contexts.
    ///
    /// # Errors
    /// If the file exists but cannot be read or parsed.
    pub(crate) fn read() -> Result<Self, Failure> {
        let Some(path) = path() else { return Ok(Self::default()) };
        let text = match mortarmq_text::file::read_file(&path, FILE_BYTES_MAX) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => {
                let what = format!("cannot read {}: {error}", path.display());
                return Err(Failure::local(what, "fix the file or its permissions, or remove it"));
            }
        };
        let is_open = std::fs::metadata(&path).is_ok_and(|file| file.mode() & 0o077 != 0);
        if is_open && text.contains("\"token\"") {
            let shown = path.display();
            note(format_args!("warning: {shown} contains tokens and is accessible to other users: chmod 600 {shown}"));
        }
        serde_json::from_str(&text).map_err(|error| {
            // The parser's own message could quote a token.
            let what = format!("cannot parse {}: {}", path.display(), mortarmq_server::access::without_values(&error));
            Failure::local(what, "fix the file, or remove it and add the contexts again: mortarmq context add NAME")
        })
    }

    /// Returns the named context, or the current one if `name` is `None`.
    ///
    /// # Errors
    /// If no context has that name.
    pub(crate) fn pick(&self, name: Option<&str>) -> Result<Option<&Context>, Failure> {
        let Some(name) = name.or(self.current.as_deref()) else { return Ok(None) };
        self.contexts.get(name).map(Some).ok_or_else(|| self.unknown(name))
    }

    /// The failure for an unknown context name.
    pub(crate) fn unknown(&self, name: &str) -> Failure {
        let known: Vec<String> = self.contexts.keys().cloned().collect();
        let remedy = match nearest(name, &known) {
            Some(near) => format!("did you mean \"{near}\"?      (see: mortarmq context list)"),
            None => format!("add it: mortarmq context add {name} --server HOST:PORT      (see: mortarmq context list)"),
        };
        Failure::arguments(format!("context \"{name}\" does not exist"), remedy)
    }

    /// Replaces the contexts file atomically, with mode 0600.
    ///
    /// # Errors
    /// If the config directory is unknown or not writable.
    pub(crate) fn write(&self) -> Result<(), Failure> {
        let path = path().ok_or_else(|| {
            Failure::local("cannot determine the config directory", "set HOME or XDG_CONFIG_HOME to an absolute path")
        })?;
        let json = serde_json::to_string_pretty(self).expect("strings always serialize to JSON");
        replace(&path, json.as_bytes()).map_err(|error| {
            Failure::local(
                format!("cannot write {}: {error}", path.display()),
                "check the directory's permissions and free space",
            )
        })
    }
}

fn replace(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let folder = path.parent().unwrap_or(Path::new("."));
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    // The temporary file has mode 0600, and is removed after an error. It may contain tokens.
    let mut aside = tempfile::NamedTempFile::new_in(folder)?;
    aside.write_all(bytes)?;
    aside.write_all(b"\n")?;
    aside.as_file().sync_all()?;
    aside.persist(path)?;
    Ok(())
}

/// The path of the contexts file.
///
/// # Source
/// XDG Base Directory Specification: `$XDG_CONFIG_HOME`, else `$HOME/.config`; relative paths are ignored.
pub(crate) fn path() -> Option<PathBuf> {
    let folder = |name| std::env::var_os(name).map(PathBuf::from).filter(|folder| folder.is_absolute());
    let config = folder("XDG_CONFIG_HOME").or_else(|| Some(folder("HOME")?.join(".config")))?;
    Some(config.join("mortarmq").join("contexts.json"))
}

const FILE_BYTES_MAX: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use super::{Context, Contexts};

    #[test]
    fn nothing_that_is_printed_has_a_token() {
        let context = Context { token: Some("mq_secret".to_owned()), ..Context::default() };
        let all = Contexts { current: None, contexts: [("a".to_owned(), context)].into() };
        assert!(!format!("{all:?}").contains("mq_secret"));
    }

    #[test]
    fn the_named_one_wins_over_the_current_and_a_wrong_name_is_told() {
        let named = |server: &str| Context { server: Some(server.to_owned()), ..Context::default() };
        let contexts = [("a".to_owned(), named("a:1")), ("b".to_owned(), named("b:1"))].into();
        let all = Contexts { current: Some("a".to_owned()), contexts };
        let server = |name| all.pick(name).expect("known").and_then(|context| context.server.as_deref());
        assert_eq!((server(None), server(Some("b"))), (Some("a:1"), Some("b:1")));
        assert!(all.pick(Some("c")).is_err());
        assert!(Contexts::default().pick(None).expect("none is no error").is_none());
    }
}
