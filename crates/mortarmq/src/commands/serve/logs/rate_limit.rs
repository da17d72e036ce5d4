//! Limits the lines of each log statement, so that no client can flood the log or crowd out other messages.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tracing::callsite::Identifier;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

/// The number of events of each log statement in the current window. Clones share the counts.
#[derive(Clone, Default)]
pub(super) struct RateLimit(Arc<Mutex<Counts>>);

type Counts = HashMap<Identifier, (&'static Metadata<'static>, u64)>;

impl RateLimit {
    /// Starts a new window, and logs how many lines the last one suppressed.
    pub(super) fn end_window(&self) {
        let counts = std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner));
        for (statement, count) in counts.into_values().filter(|(statement, count)| *count > lines_max(statement)) {
            let lines = count - lines_max(statement);
            let source = format!("{}:{}", statement.target(), statement.line().unwrap_or_default());
            if *statement.level() == Level::ERROR {
                tracing::error!(lines, source, "suppressed repeated log lines");
            } else {
                tracing::warn!(lines, source, "suppressed repeated log lines");
            }
        }
    }
}

impl<S: Subscriber> Layer<S> for RateLimit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let statement = event.metadata();
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (_, count) = counts.entry(statement.callsite()).or_insert((statement, 0));
        *count += 1;
        *count <= lines_max(statement)
    }
}

/// The lines per window. Warnings get the fewest, because unauthenticated clients can cause them at the default log level.
fn lines_max(statement: &Metadata<'_>) -> u64 {
    // Otherwise a caller could hide one operation behind many others.
    if statement.target() == mortarmq_server::AUDIT_TARGET {
        return u64::MAX;
    }

    if *statement.level() == Level::WARN { 20 } else { 100 }
}

/// The time between calls of [`RateLimit::end_window`].
pub(super) const WINDOW: Duration = Duration::from_secs(10);
