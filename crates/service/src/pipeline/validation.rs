//! Schema validation of publishes. Small valid messages are checked in place. For any other, the pipeline pauses
//! until it has a verdict, so that requests keep their order and the socket thread is not blocked.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use mortarmq_node::{Failure, Outcome};
use mortarmq_types::TopicIncarnation;
use tokio::task::JoinHandle;

use crate::queue::{Queue, stopping};

/// The schema version for a publish, or the reason that it is rejected.
type Verdict = Result<u32, Failure>;

/// The validation of a pipeline's next publish.
#[derive(Default)]
pub(crate) enum Validation {
    #[default]
    Idle,
    Running(JoinHandle<Verdict>),
    Done(Verdict),
}

impl Validation {
    /// Returns the verdict on a publish. After `Pending`, wait for [`Self::poll`] and present the same values again.
    pub(crate) fn check<'a>(
        &mut self,
        queue: &Arc<Queue>,
        (topic, name): (TopicIncarnation, &str),
        values: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Poll<Verdict> {
        if let Self::Done(verdict) = std::mem::take(self) {
            return Poll::Ready(verdict);
        }
        let catalog = queue.catalog();
        // If the catalog is outdated, apply rejects the publish.
        let Some(listing) = catalog.topic(name).filter(|listing| listing.id == topic) else {
            return Poll::Ready(Ok(0));
        };
        if let Some(version) = queue.validate_quickly(name, listing, values.clone()) {
            return Poll::Ready(Ok(version));
        }

        let queue = Arc::clone(queue);
        let name = name.to_owned();
        let values = values.map(Bytes::copy_from_slice).collect();
        *self = Self::Running(tokio::spawn(async move { queue.validate(&name, topic, values).await }));
        Poll::Pending
    }

    pub(crate) const fn is_running(&self) -> bool {
        matches!(self, Self::Running(_))
    }

    /// Becomes ready when a running validation ends.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Self::Running(task) = self else { return Poll::Pending };
        let joined = ready!(Pin::new(task).poll(context));

        *self = Self::Done(joined.unwrap_or_else(|_| Err(stopping(Outcome::Refused))));
        Poll::Ready(())
    }
}
