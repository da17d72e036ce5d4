//! `sqs-key`: prints the SQS access key of a token.

use std::io::Write;
use std::path::PathBuf;

use crate::commands::serve;
use crate::errors::Failure;

/// Print the SQS access key of a token
///
/// Reads the node's configuration and environment, and prints two variable assignments. The key is derived from
/// `sqs_secret` and the token, and has the token's grants. It changes if either is replaced.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq sqs-key shop --config mortarmq.toml")]
pub(crate) struct Args {
    /// Name of a configured token
    name: String,
    /// Configuration file (.toml or .json)
    #[arg(long, env = "MORTARMQ_CONFIG", value_name = "FILE", value_parser = mortarmq_text::path::expand)]
    config: Option<PathBuf>,
}

/// Prints the access key id and the secret access key.
pub(crate) fn run(Args { name, config }: &Args) -> Result<(), Failure> {
    let (config, _) = serve::load(config.as_deref(), Vec::new())?;
    let Some(token) = config.tokens.iter().find(|token| token.name == *name) else {
        let remedy = "pass the node's configuration with --config, or add a token with mortarmq hash-token";
        return Err(Failure::arguments(format!("no token is named {name:?}; users have no SQS key"), remedy));
    };
    if !mortarmq_server::is_sqs_key_id(name) {
        let what = format!("the name {name:?} cannot be an access key id");
        return Err(Failure::arguments(what, "use a token whose name has only A-Z a-z 0-9 . _ -"));
    }
    let Some(secret) = &config.sqs.secret else {
        return Err(Failure::arguments(
            "sqs_secret is not set",
            "set MORTARMQ_SQS_SECRET to the value that the nodes use",
        ));
    };
    let key = secret.secret_access_key(name, &token.digest);
    writeln!(std::io::stdout(), "AWS_ACCESS_KEY_ID={name}\nAWS_SECRET_ACCESS_KEY={key}").map_err(Failure::from_stdout)
}
