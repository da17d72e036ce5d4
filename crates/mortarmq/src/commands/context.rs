//! `context add`, `use`, `list` and `remove`: manage contexts, which are named connection settings for brokers.

use crate::contexts::{Context, Contexts};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note};
use crate::{admin, session};

/// Manage named connection settings
///
/// A context supplies defaults for --server, --admin, --token and --tls-ca. Flags override environment variables, which
/// override the context. Contexts are stored with mode 0600 in `mortarmq/contexts.json` under `$XDG_CONFIG_HOME`
/// (default `~/.config`).
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  \
    mortarmq context add prod --server mq1:7188 --admin mq1:7190 --use\n  \
    mortarmq context list")]
pub(crate) enum Command {
    /// Add a context
    #[command(after_help = "Examples:\n  mortarmq context add prod --server mq1:7188 --admin mq1:7190 --use")]
    Add(AddArgs),
    /// Set or clear the current context
    #[command(after_help = "Examples:\n  mortarmq context use prod")]
    Use(UseArgs),
    /// List contexts, without revealing their tokens
    #[command(after_help = "Examples:\n  mortarmq context list")]
    List(ListArgs),
    /// Remove a context
    #[command(after_help = "Examples:\n  mortarmq context remove prod")]
    Remove(RemoveArgs),
}

/// Arguments of `context add`.
#[derive(clap::Args)]
pub(crate) struct AddArgs {
    /// Context name
    name: String,
    /// Client addresses, separated by commas
    #[arg(long, short, value_name = "HOST:PORT", value_delimiter = ',', value_parser = session::address)]
    server: Vec<String>,
    /// Addresses of the admin API, separated by commas
    #[arg(long, short, value_name = "URL", value_parser = admin::url)]
    admin: Option<String>,
    /// Access token
    #[arg(long, short, value_name = "TOKEN", conflicts_with = "token_stdin", value_parser = crate::values::token)]
    token: Option<String>,
    /// Read the token from stdin, to hide it from process lists and shell history
    #[arg(long)]
    token_stdin: bool,
    /// PEM file of the CAs to trust for TLS, or "system"
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<String>,
    /// Make this the current context
    #[arg(long = "use")]
    is_used: bool,
}

/// Omits the token.
impl std::fmt::Debug for AddArgs {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("AddArgs").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Arguments of `context use`.
#[derive(Debug, clap::Args)]
pub(crate) struct UseArgs {
    /// Context name; omit it to use no context
    name: Option<String>,
}

/// Arguments of `context list`.
#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    rows: RowArgs,
}

/// Arguments of `context remove`.
#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    /// Context name
    name: String,
}

/// Runs the subcommand.
pub(crate) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Add(args) => add(args),
        Command::Use(args) => switch(args),
        Command::List(args) => list(&args),
        Command::Remove(args) => remove(&args),
    }
}

fn add(args: AddArgs) -> Result<(), Failure> {
    let AddArgs { name, server, admin, token, token_stdin, tls_ca, is_used } = args;
    let is_name = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if !is_name {
        let what = format!("invalid context name \"{name}\"");
        return Err(Failure::arguments(what, format!("use 1 to {NAME_BYTES_MAX} characters from A-Z a-z 0-9 . _ -")));
    }
    let mut all = Contexts::read()?;
    if all.contexts.contains_key(&name) {
        let remedy = format!("choose another name, or remove it first: mortarmq context remove {name}");
        return Err(Failure::arguments(format!("context \"{name}\" already exists"), remedy));
    }
    let context = Context {
        server: (!server.is_empty()).then(|| server.join(",")),
        admin,
        token: if token_stdin { Some(token_of_stdin()?) } else { token },
        tls_ca: tls_ca.map(full_path).transpose()?,
    };
    if context == Context::default() {
        return Err(Failure::arguments("the context has no settings", "pass --server, --admin, --token or --tls-ca"));
    }
    all.contexts.insert(name.clone(), context);
    if is_used {
        all.current = Some(name.clone());
    }
    all.write()?;
    note(if is_used {
        format!("added and in use: {name}")
    } else {
        format!("added: {name}; use it: mortarmq context use {name}      (or per command: --context {name})")
    });
    Ok(())
}

/// Makes the path absolute, because the context can be used from any directory.
fn full_path(file: String) -> Result<String, Failure> {
    if file == "system" {
        return Ok(file);
    }
    let full = mortarmq_text::path::expand(&file)
        .ok()
        .and_then(|path| std::path::absolute(path).ok())
        .and_then(|path| Some(path.to_str()?.to_owned()));
    full.ok_or_else(|| Failure::arguments(format!("invalid path \"{file}\""), "pass the path of the broker's CA file"))
}

fn token_of_stdin() -> Result<String, Failure> {
    let token = crate::password::read_token()?;
    if token.is_empty() || token.contains(char::is_whitespace) {
        return Err(Failure::arguments(
            "stdin does not contain a valid token",
            "pass the token as one line without spaces",
        ));
    }
    Ok(token)
}

fn switch(args: UseArgs) -> Result<(), Failure> {
    let mut all = Contexts::read()?;
    all.pick(args.name.as_deref())?;
    note(args.name.as_deref().map_or_else(|| "no context is in use".to_owned(), |name| format!("in use: {name}")));
    all.current = args.name;
    all.write()
}

fn list(args: &ListArgs) -> Result<(), Failure> {
    let all = Contexts::read()?;
    let mut rows = Rows::listed(COLUMNS, args.rows);
    for (name, context) in &all.contexts {
        let is_current = all.current.as_ref() == Some(name);
        rows.push(vec![
            Cell::Text(name.clone()),
            Cell::Text(if is_current { "in use" } else { "" }.to_owned()),
            Cell::text(context.server.as_deref()),
            Cell::text(context.admin.as_deref()),
            // Show only whether a token is set.
            Cell::Text(if context.token.is_some() { "set" } else { "none" }.to_owned()),
            Cell::text(context.tls_ca.as_deref()),
        ])?;
    }
    rows.finish()
}

fn remove(args: &RemoveArgs) -> Result<(), Failure> {
    let mut all = Contexts::read()?;
    if all.contexts.remove(&args.name).is_none() {
        return Err(all.unknown(&args.name));
    }
    let was_used = all.current.as_ref() == Some(&args.name);
    if was_used {
        all.current = None;
    }
    all.write()?;
    let rest = if was_used { "; no context is in use" } else { "" };
    note(format_args!("removed: {}{rest}", args.name));
    Ok(())
}

const COLUMNS: &[&str] = &["name", "current", "server", "admin", "token", "tls_ca"];
const NAME_BYTES_MAX: usize = 64;
