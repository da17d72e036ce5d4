//! A progress bar for long work. It is drawn only if stderr is a terminal, and disappears when the work ends.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressState, ProgressStyle};

/// A bar on stderr. Dropping it clears its line.
pub(crate) struct Progress(ProgressBar);

impl Progress {
    /// A bar that counts `what`, up to `total` if that is known.
    pub(crate) fn of(what: &'static str, total: Option<u64>) -> Self {
        let started = Instant::now();
        let line = move |state: &ProgressState, out: &mut dyn std::fmt::Write| {
            // A quick command shows nothing.
            if started.elapsed() < DELAY {
                return;
            }
            let done = super::grouped(state.pos());
            let _ = match state.len() {
                Some(total) => {
                    let bar = "=".repeat((state.fraction() * WIDTH as f32) as usize);
                    write!(out, "[{bar:WIDTH$}] {done} of {} {what}", super::grouped(total))
                }
                None => write!(out, "{done} {what}, {} s", started.elapsed().as_secs()),
            };
        };
        let style = ProgressStyle::with_template("{line}").expect("the template is valid").with_key("line", line);
        let bar = total.map_or_else(ProgressBar::no_length, ProgressBar::new).with_style(style);
        if !bar.is_hidden() {
            bar.enable_steady_tick(DELAY);
        }
        Self(bar)
    }

    /// As [`Self::of`], for a command that prints rows as it goes. On a terminal, those already show its progress.
    pub(crate) fn beside_rows(what: &'static str, total: Option<u64>) -> Self {
        if std::io::stdout().is_terminal() { Self(ProgressBar::hidden()) } else { Self::of(what, total) }
    }

    /// A handle that updates the bar.
    pub(crate) fn bar(&self) -> ProgressBar {
        self.0.clone()
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

const DELAY: Duration = Duration::from_millis(250);
const WIDTH: usize = 30;
