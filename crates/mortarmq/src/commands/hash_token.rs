//! `hash-token`: prints the config entry for an access token. Nodes store only token digests.

use std::io::Write;

use crate::errors::Failure;
use crate::output::note;
use crate::tokens::{GrantArgs, TokenLine, draw};

/// Generate an access token and print its config entry
///
/// Add the entry to `tokens` in the node configuration. The token itself is printed once, on stderr, and is not stored.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq hash-token shop --produce orders")]
pub(crate) struct Args {
    /// Name that identifies the token in logs and errors
    name: String,
    /// Read the token (at least 16 bytes) from stdin instead of generating one
    #[arg(long)]
    stdin: bool,
    #[command(flatten)]
    grants: GrantArgs,
    /// Print JSON instead of TOML
    #[arg(long)]
    json: bool,
}

/// Prints the config entry.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let grants = args.grants.lines("the token")?;
    let line = if args.stdin {
        TokenLine::of(&args.name, token_of_stdin()?.as_bytes(), grants)
    } else {
        let drawn = draw(&args.name, grants)?;
        note(format!("token   {}   (shown only once; the config entry holds its hash)", drawn.token));
        drawn.line
    };
    // Reject an invalid name or pattern now, not at the node's next start.
    mortarmq_server::access::read_tokens(&format!("[{}]", line.json()))
        .map_err(|reason| Failure::arguments(reason, "correct the name or pattern and retry"))?;
    let line = if args.json { line.json() } else { line.toml() };
    writeln!(std::io::stdout(), "{line}").map_err(Failure::from_stdout)
}

fn token_of_stdin() -> Result<String, Failure> {
    let token = crate::password::read_token()?;
    if token.len() < TOKEN_BYTES_MIN || token.contains('\n') || token.contains(char::is_whitespace) {
        return Err(Failure::arguments(
            format!("the token must have at least {TOKEN_BYTES_MIN} bytes and no whitespace"),
            "omit --stdin to generate a token",
        ));
    }
    Ok(token)
}

/// Tokens are hashed with a single SHA-256, so a shorter one could be brute-forced.
const TOKEN_BYTES_MIN: usize = 16;
