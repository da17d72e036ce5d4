//! Prints why messages wait.

use mortarmq_admin_api::WaitView;

use super::{note, one_line, utc};

/// Prints a reason and its remedy on stderr, indented under the line that names their group.
pub(crate) fn note_wait(wait: &WaitView) {
    let scope = if wait.partitions > 1 { format!(" in {} partitions", wait.partitions) } else { String::new() };
    let due = wait.due_at_ms.map(|due| format!(" ({})", utc(due))).unwrap_or_default();
    note(format_args!("  {}{scope}: {}{due}", one_line(&wait.reason), one_line(&wait.detail)));

    if let Some(remedy) = &wait.remedy {
        note(format_args!("    {}", one_line(remedy)));
    }
}
