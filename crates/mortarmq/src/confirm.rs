//! Asks before a command drops or replays messages, or replaces a file. Only a person at a terminal is asked, so scripts are unaffected.

use std::io::{IsTerminal, Write};

use crate::errors::Failure;
use crate::output::one_line;

/// The flag that skips the question.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct ConfirmArgs {
    /// Do not ask for confirmation on a terminal
    #[arg(long, short)]
    yes: bool,
}

impl ConfirmArgs {
    /// Asks whether to do `action` at `address`, which names a broker or a file.
    ///
    /// # Errors
    /// If the answer is not yes.
    pub(crate) fn ask(self, action: &str, address: &str) -> Result<(), Failure> {
        if self.yes || !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
            return Ok(());
        }
        let mut answer = String::new();
        let asked = write!(std::io::stderr(), "{} at {}? [y/N] ", one_line(action), one_line(address));
        match asked.and_then(|()| std::io::stdin().read_line(&mut answer)) {
            Ok(_) if matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") => Ok(()),
            _ => Err(Failure::local("not confirmed; nothing was changed", "answer y, or pass --yes")),
        }
    }
}
