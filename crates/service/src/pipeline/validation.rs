//! Schema validation of publishes. Small valid messages are checked in place. For any other, the pipeline pauses
//! until it has a verdict, so that requests keep their order and the socket thread is not blocked.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use mortarmq_calls::Failure;
use mortarmq_types::TopicIncarnation;
use mortarmq_wire::{ErrorCode, Outcome};
use tokio::task::JoinHandle;

use crate::queue::{Queue, stopping};

/// The result of a validation in the pool.
pub(crate) struct Verdict {
    /// The topic and value of each check of [`Validation::check_each`].
    checked: Vec<(String, Bytes)>,
    /// The schema version for each topic, or the reason that the request is rejected.
    versions: Result<Vec<u32>, Failure>,
}

/// The validation of a pipeline's next publish.
#[derive(Default)]
pub(crate) enum Validation {
    #[default]
    Idle,
    Running(JoinHandle<Verdict>),
    Done(Box<Verdict>),
}

impl Validation {
    /// Returns the schema version for a publish. After `Pending`, wait for [`Self::poll`] and present the same values again.
    pub(crate) fn check<'a>(
        &mut self,
        queue: &Arc<Queue>,
        (topic, name): (TopicIncarnation, &str),
        values: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Poll<Result<u32, Failure>> {
        if let Self::Done(verdict) = std::mem::take(self) {
            return Poll::Ready(verdict.versions.map(|versions| versions[0]));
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
        *self = Self::Running(tokio::spawn(async move {
            let version = queue.validate(&name, topic, values).await;
            Verdict { checked: Vec::new(), versions: version.map(|version| vec![version]) }
        }));
        Poll::Pending
    }

    /// As [`Self::check`], for values that each name a topic. A missing topic has version 0. An adapter may present other values
    /// after `Pending`, as it does when a failover makes it resend earlier ones.
    pub(crate) fn check_each(
        &mut self,
        queue: &Arc<Queue>,
        checks: &[(&str, &[u8])],
    ) -> Poll<Result<Vec<u32>, Failure>> {
        if let Self::Done(verdict) = std::mem::take(self)
            && verdict.checked.iter().map(|(name, value)| (&**name, &**value)).eq(checks.iter().copied())
        {
            return Poll::Ready(verdict.versions);
        }

        let catalog = queue.catalog();
        let quickly = |&(name, value): &(&str, &[u8])| match catalog.topic(name) {
            Some(listing) if checks.len() == 1 => queue.validate_quickly(name, listing, std::iter::once(value)),
            Some(listing) => listing.schemas.is_empty().then_some(0),
            None => Some(0),
        };
        if let Some(versions) = checks.iter().map(quickly).collect() {
            return Poll::Ready(Ok(versions));
        }

        // The topics of one message share one copy of it.
        let mut checked = Vec::new();
        for message in checks.chunk_by(|first, second| std::ptr::eq(first.1, second.1)) {
            let value = Bytes::copy_from_slice(message[0].1);
            checked.extend(message.iter().map(|&(name, _)| (name.to_owned(), value.clone())));
        }

        let queue = Arc::clone(queue);
        *self =
            Self::Running(tokio::spawn(
                async move { Verdict { versions: validate_each(&queue, &checked).await, checked } },
            ));
        Poll::Pending
    }

    pub(crate) const fn is_running(&self) -> bool {
        matches!(self, Self::Running(_))
    }

    /// Becomes ready when a running validation ends.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Self::Running(task) = self else { return Poll::Pending };
        let joined = ready!(Pin::new(task).poll(context));

        let stopped = |_| Verdict { checked: Vec::new(), versions: Err(stopping(Outcome::Refused)) };
        *self = Self::Done(Box::new(joined.unwrap_or_else(stopped)));
        Poll::Ready(())
    }
}

async fn validate_each(queue: &Queue, checks: &[(String, Bytes)]) -> Result<Vec<u32>, Failure> {
    let catalog = queue.catalog();
    let mut versions = vec![0; checks.len()];

    for ((name, value), version) in checks.iter().zip(&mut versions) {
        let Some(listing) = catalog.topic(name) else { continue };
        match queue.validate(name, listing.id, vec![value.clone()]).await {
            // Apply skips a deleted topic, and compares the version of one that was created again.
            Err(failure) if failure.code == ErrorCode::UnknownTopic => {}
            result => *version = result?,
        }
    }
    Ok(versions)
}
