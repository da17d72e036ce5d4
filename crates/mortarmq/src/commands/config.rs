//! `config check` and `config show`: validate and print a node's configuration without starting the node.

use std::io::Write;
use std::path::PathBuf;

use mortarmq_server::{Origin, Source};

use crate::commands::serve;
use crate::errors::{Failure, chain};
use crate::output::{Cell, RowArgs, Rows};

/// Validate or print a node configuration without starting a node
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq config check mortarmq.toml\n  mortarmq config show")]
pub(crate) enum Command {
    /// Validate a configuration file
    ///
    /// Reads only the file and the TLS files that it names, not the environment. Exits with code 2 if the file is
    /// invalid, a TLS file is unusable, or the other nodes would reject this node's certificate.
    #[command(after_help = "Examples:\n  mortarmq config check mortarmq.toml")]
    Check(CheckArgs),
    /// Print the effective value and the source of each key
    ///
    /// Combines the defaults, the file and the environment, as `serve` does. Secrets, digests and password hashes are
    /// never printed.
    #[command(after_help = "Examples:\n  mortarmq config show\n  mortarmq config show --config mortarmq.toml")]
    Show(ShowArgs),
}

/// Arguments of `config check`.
#[derive(Debug, clap::Args)]
pub(crate) struct CheckArgs {
    /// Configuration file to validate (.toml or .json)
    file: PathBuf,
}

/// Arguments of `config show`.
#[derive(Debug, clap::Args)]
pub(crate) struct ShowArgs {
    /// Configuration file (.toml or .json)
    #[arg(long, env = "MORTARMQ_CONFIG", value_name = "FILE", value_parser = mortarmq_text::path::expand)]
    config: Option<PathBuf>,
    #[command(flatten)]
    rows: RowArgs,
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Check(args) => check(args),
        Command::Show(args) => show(args),
    }
}

fn check(args: &CheckArgs) -> Result<(), Failure> {
    let (config, origins) = serve::load_file(&args.file)?;
    if let Some(files) = &config.tls {
        let read = mortarmq_transport::Acceptor::from_files(&files.certificate, &files.key);
        read.map_err(|error| Failure::arguments(chain(&error), "fix tls_cert and tls_key"))?;
    }
    if let Some((files, host)) = config.cluster.as_ref().and_then(|cluster| cluster.tls_of(config.node_id)) {
        let right = mortarmq_transport::Mutual::from_files(files, host);
        let remedy = "fix peer_tls_cert, peer_tls_key and peer_tls_ca";
        right.map_err(|error| Failure::arguments(chain(&error), remedy))?;
    }
    let set = origins.iter().filter(|origin| origin.source != Source::Default).count()
        + config.initial_set.iter().filter(|key| origins.iter().all(|origin| origin.key != key.key())).count();
    let text = format!("{}: valid, {set} keys set\n", args.file.display());
    std::io::stdout().write_all(text.as_bytes()).map_err(Failure::from_stdout)
}

fn show(args: &ShowArgs) -> Result<(), Failure> {
    let (_, origins) = serve::load(args.config.as_deref(), Vec::new())?;
    let mut rows = Rows::listed(&["key", "value", "source"], args.rows);
    for Origin { key, value, source } in origins {
        rows.push(vec![Cell::Text(key.to_owned()), Cell::Text(value), Cell::Text(source.to_string())])?;
    }
    rows.finish()
}
