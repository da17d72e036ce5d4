//! The operations that a connection makes on a queue that may be exclusive. `secret` is that of the connection's members.

use std::time::Duration;

use mortarmq_admin_api::Repositioned;
use mortarmq_calls::{
    AdminOperation, CatalogChange, Failure, FromResponse as _, QueryResponse, QueueOperation, QueueStatus,
};
use mortarmq_shard::DeleteIf;
use mortarmq_shard::names::is_reply_queue;

use super::is_conflict;
use crate::access::audit::Audit;
use crate::access::login::Caller;
use crate::queue::Queue;

impl Queue {
    /// Describes a queue, which restarts its `delete_idle_ms`. It needs any grant, or none for a direct reply-to queue.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` or `QUEUE_LOCKED`.
    pub async fn queue_status(&self, caller: &Caller, name: &str, secret: u64) -> Result<QueueStatus, Failure> {
        if !is_reply_queue(name) {
            caller.require_visible(name)?;
        }

        QueueStatus::from_response(self.use_queue(secret, QueueOperation::Status(name.to_owned()), || None).await?)
    }

    /// Deletes a topic that the caller manages, and returns the number of messages that were ready.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `QUEUE_LOCKED`, or `QUEUE_IN_USE` if a condition does not hold.
    pub async fn delete_queue(
        &self,
        caller: &Caller,
        name: &str,
        secret: u64,
        conditions: DeleteIf,
    ) -> Result<u64, Failure> {
        let topic = self.managed_listing(caller, name).await?.id;
        let audit = || Some(Audit::new(&caller.rights, "delete topic", name));
        Ok(Repositioned::from_response(
            self.use_queue(secret, QueueOperation::Delete(topic, conditions), audit).await?,
        )?
        .dropped)
    }

    /// Drops a queue's messages, except leased ones, and returns the number that were ready. The caller must manage the topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` or `QUEUE_LOCKED`.
    pub async fn purge_ready(&self, caller: &Caller, name: &str, secret: u64) -> Result<u64, Failure> {
        let topic = self.managed_listing(caller, name).await?.id;
        let audit = || Some(Audit::new(&caller.rights, "purge", name));
        Ok(Repositioned::from_response(self.use_queue(secret, QueueOperation::Purge(topic), audit).await?)?.dropped)
    }

    /// Repeats an operation while the leader defers it, as it does until a disconnected holder of the lock resumes or ends.
    async fn use_queue(
        &self,
        secret: u64,
        operation: QueueOperation,
        audit: impl Fn() -> Option<Audit>,
    ) -> Result<QueryResponse, Failure> {
        loop {
            let change = CatalogChange::Queue { secret, operation: operation.clone() };
            let failure = match self.run_operation(AdminOperation::Catalog(change), audit()).await {
                Err(failure) if is_conflict(&failure) => failure,
                result => return result.map(|(_, response)| response),
            };
            tokio::time::sleep(Duration::from_millis(failure.retry_after_ms.into())).await;
        }
    }
}
