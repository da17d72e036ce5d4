//! The audit log: one line, with its caller, for each operation that changes access or configuration, or destroys data.

use mortarmq_calls::{AdminOperation, Failure};
use mortarmq_wire::Outcome;
use serde_json::{Value, json};

use crate::access::{Grant, Rights};

/// The target of the audit lines.
pub const TARGET: &str = "mortarmq::audit";

/// An operation in flight. It is logged when it is dropped, so that a caller cannot hide it by disconnecting.
#[derive(Debug)]
pub struct Audit {
    caller: String,
    operation: &'static str,
    subject: String,
    details: Option<String>,
    /// `None` if nothing has changed.
    outcome: Option<&'static str>,
}

impl Audit {
    /// Begins an operation on a topic, a user or the cluster.
    #[must_use]
    pub fn new(rights: &Rights, operation: &'static str, subject: &str) -> Self {
        let caller = rights.name().unwrap_or("(anonymous)").to_owned();
        Self { caller, operation, subject: truncated(subject), details: None, outcome: Some("unknown") }
    }

    /// Adds the operation's parameters, which must hold no secret.
    pub(crate) fn with(mut self, details: &Value) -> Self {
        self.details = Some(truncated(&details.to_string()));
        self
    }

    /// Describes an admin operation; `None` if it changes nothing. The other modules describe their catalog changes.
    pub(crate) fn from_operation(rights: &Rights, operation: &AdminOperation) -> Option<Self> {
        let entry = operation.audit()?;
        Some(Self::new(rights, entry.action, operation.topic().unwrap_or("(cluster)")).with(&entry.details))
    }

    /// Logs the operation, unless it was refused or `has_changed` rejects its response.
    pub fn finish<T>(mut self, result: &Result<T, Failure>, has_changed: impl FnOnce(&T) -> bool) {
        match result {
            Ok(response) => self.outcome = has_changed(response).then_some("done"),
            Err(failure) if failure.outcome == Outcome::Refused => self.outcome = None,
            Err(_) => {}
        }
    }
}

impl Drop for Audit {
    fn drop(&mut self) {
        let Some(outcome) = self.outcome else { return };

        tracing::info!(
            target: TARGET,
            caller = self.caller,
            subject = self.subject,
            outcome,
            details = self.details,
            "{}",
            self.operation
        );
    }
}

/// Logs a change of a configured credential.
pub(crate) fn log_reload(operation: &'static str, name: &str, grants: &[Grant]) {
    let caller = "(configuration)".to_owned();
    let audit = Audit { caller, operation, subject: name.to_owned(), details: None, outcome: Some("done") };

    drop(audit.with(&json!({"grants": grants})));
}

fn truncated(text: &str) -> String {
    text[..text.floor_char_boundary(FIELD_BYTES_MAX)].to_owned()
}

/// A field is not validated yet. The longest grants of a user must fit.
const FIELD_BYTES_MAX: usize = mortarmq_shard::catalog::GRANTS_BYTES_MAX + 64;
