//! Reads single keys from the terminal.

use std::io::{Read, stdin};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetpgrp, tcsetattr};

/// Stdin without echo or line buffering, until this is dropped.
pub(super) struct Keyboard {
    /// The modes to restore; `None` if stdin is not a terminal that this process may read.
    original: Option<Termios>,
}

impl Keyboard {
    pub(super) fn open() -> Self {
        // The kernel would stop a process that touches the terminal from the background, as under `timeout`.
        let is_background = tcgetpgrp(stdin()).is_ok_and(|group| group != rustix::process::getpgrp());
        Self { original: if is_background { None } else { read_single_keys().ok() } }
    }

    /// Waits for `q`. Returns `false` if no more keys can be read.
    pub(super) async fn wait_for_quit(&self) -> bool {
        let read = || stdin().lock().bytes().map_while(Result::ok).any(|key| key.eq_ignore_ascii_case(&b'q'));
        self.original.is_some() && tokio::task::spawn_blocking(read).await.unwrap_or(false)
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        if let Some(original) = &self.original {
            // This fails only if the terminal is gone.
            _ = tcsetattr(stdin(), OptionalActions::Now, original);
        }
    }
}

/// Changes the terminal's modes, and returns the previous ones.
fn read_single_keys() -> rustix::io::Result<Termios> {
    let original = tcgetattr(stdin())?;

    let mut modes = original.clone();
    modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
    modes.special_codes[SpecialCodeIndex::VMIN] = 1;
    tcsetattr(stdin(), OptionalActions::Now, &modes)?;
    Ok(original)
}
