//! `hash-password`: prints the config entry for a user. Nodes store only password hashes.

use std::io::Write;

use crate::errors::Failure;
use crate::tokens::{GrantArgs, UserLine};

/// Hash a password from a prompt or stdin and print its config entry
///
/// Add the entry to `users` in the node configuration. A password needs at least 8 characters and works only over HTTP;
/// wire protocol clients need a token.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq hash-password ada --admin < password.txt")]
pub(crate) struct Args {
    /// User name
    name: String,
    #[command(flatten)]
    grants: GrantArgs,
    /// Print JSON instead of TOML
    #[arg(long)]
    json: bool,
}

/// Prints the config entry.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let grants = args.grants.lines("the user")?;
    let password = crate::password::read()?;
    let hash = mortarmq_server::access::hash_password(password.as_bytes())
        .map_err(|reason| Failure::arguments(reason, "pass a different password as one line on stdin"))?;
    let line = UserLine::new(&args.name, hash, grants);
    // Reject an invalid name or pattern now, not at the node's next start.
    mortarmq_server::access::read_users(&format!("[{}]", line.json()))
        .map_err(|reason| Failure::arguments(reason, "correct the name or pattern and retry"))?;
    let line = if args.json { line.json() } else { line.toml() };
    writeln!(std::io::stdout(), "{line}").map_err(Failure::from_stdout)
}
