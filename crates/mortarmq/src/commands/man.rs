//! `man DIR`: writes the manual pages, which are generated from the help.

use std::path::PathBuf;

use crate::errors::Failure;
use crate::output::{note, shell_word};

/// Write a man page for each command into a directory
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq man ~/.local/share/man/man1")]
pub(crate) struct Args {
    /// Directory for the pages; created if missing
    #[arg(value_parser = mortarmq_text::path::expand)]
    dir: PathBuf,
}

/// Writes the pages.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let written =
        std::fs::create_dir_all(&args.dir).and_then(|()| clap_mangen::generate_to(crate::cli::command(), &args.dir));
    written.map_err(|error| {
        Failure::local(format!("cannot write to {}: {error}", args.dir.display()), "choose a writable directory")
    })?;
    note(format_args!("wrote the pages; read them with: man {}", shell_word(&args.dir.join("mortarmq.1"))));
    Ok(())
}
