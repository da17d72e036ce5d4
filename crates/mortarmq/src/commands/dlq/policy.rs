//! Points to the dead letters that an SQS redrive policy has moved out of the reach of the `dlq` commands.

use mortarmq_admin_api::SqsView;

use crate::admin::{Admin, Route};
use crate::output::{note, one_line};

/// Names the target of the topic's redrive policy, if it has one.
pub(super) fn note_target(admin: &Admin, topic: &str) {
    // This is only a hint, so an error is ignored.
    let view = admin.get::<SqsView>(Route { path: &["v1", "topics", topic, "sqs"], query: &[] }).ok();
    let target = view.and_then(|view| view.sqs?.dead_letter_queue).unwrap_or_default();
    if target.is_empty() {
        return;
    }

    let target = one_line(&target);
    note(format_args!(
        "an SQS redrive policy moves the dead letters of {topic}/default to the queue {target}, which this command does \
         not cover; return them with StartMessageMoveTask, or read them: mortarmq peek {target}"
    ));
}
