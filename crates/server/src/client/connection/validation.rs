//! Schema validation of publishes. Small valid messages are checked in place. For any other, the connection pauses at that frame
//! until the queue service has a verdict, so that requests keep their order and the socket thread is not blocked.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use mortarmq_node::{ErrorCode, Failure};
use mortarmq_service::Queue;
use mortarmq_types::TopicIncarnation;

/// The schema version for a publish, or the reason that it is rejected.
type Verdict = Result<u32, Failure>;

/// The validation of the frame at the front of a connection's input.
#[derive(Default)]
pub(crate) enum Validation {
    #[default]
    Idle,
    Running(Pin<Box<dyn Future<Output = Verdict> + Send + Sync>>),
    Done(Verdict),
}

impl Validation {
    /// Returns the verdict on a frame's values. After `None`, await [`Self::finish`] and present the same frame again.
    pub(crate) fn check<'a>(
        &mut self,
        queue: &Arc<Queue>,
        (topic, name): (TopicIncarnation, &str),
        values: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Option<Verdict> {
        if let Self::Done(verdict) = std::mem::take(self) {
            return Some(verdict);
        }
        let catalog = queue.catalog();
        // If the catalog is outdated, apply rejects the publish.
        let Some(listing) = catalog.topic(name).filter(|listing| listing.id == topic) else { return Some(Ok(0)) };
        if let Some(version) = queue.validate_quickly(name, listing, values.clone()) {
            return Some(Ok(version));
        }
        let (queue, name, values) = (Arc::clone(queue), name.to_owned(), values.map(Bytes::copy_from_slice).collect());
        let task = tokio::spawn(async move { queue.validate(&name, topic, values).await });
        *self = Self::Running(Box::pin(async {
            task.await
                .unwrap_or_else(|_| Err(Failure::new(ErrorCode::ReadOnlyDegraded, "shutting down; nothing was stored")))
        }));
        None
    }

    pub(crate) const fn is_running(&self) -> bool {
        matches!(self, Self::Running(_))
    }

    /// Waits for a running validation. It can be cancelled and called again.
    pub(crate) async fn finish(&mut self) {
        if let Self::Running(task) = self {
            *self = Self::Done(task.await);
        }
    }
}
