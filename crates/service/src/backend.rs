//! `Backend`: the service's interface to the node, and the future that waits for a call's reply.

use std::sync::Arc;

use mortarmq_node::{Call, CallReply, CallResponse};
use mortarmq_shard::Catalog;
use mortarmq_types::MonotonicTime;
use tokio::sync::{oneshot, watch};

/// The node, as the service sees it. No method waits.
pub trait Backend: Send + Sync + 'static {
    /// Starts a call and returns its id. If the node stops first, `reply` is dropped. If nobody receives the reply, the backend
    /// releases its messages.
    fn submit(&self, call: Call, reply: oneshot::Sender<CallReply>) -> u64;

    /// Reports that nobody waits for a call any longer.
    fn abandon(&self, id: u64);

    /// Makes a call whose reply nobody waits for.
    fn detach(&self, call: Call);

    /// The catalog as this node has applied it. It is at least as new as every reply so far, but may lag the leader's.
    fn catalog(&self) -> Arc<Catalog>;

    /// Whether every node of the cluster supports calls and the catalog.
    fn is_upgraded(&self) -> bool;

    /// The node's clock, on which the lease times of messages are based.
    fn now(&self) -> MonotonicTime;

    /// Becomes true when the node begins to shut down.
    fn stopping(&self) -> &watch::Receiver<bool>;
}

/// Makes a call. Returns `None` if the node has stopped. Dropping the future abandons the call and releases its messages.
pub(crate) async fn call(backend: &dyn Backend, call: Call) -> Option<CallReply> {
    let (sender, reply) = oneshot::channel();
    let mut pending = Pending { backend, id: Some(backend.submit(call, sender)), reply };
    let reply = (&mut pending.reply).await;
    pending.id = None;
    reply.ok()
}

struct Pending<'a> {
    backend: &'a dyn Backend,
    /// `None` once the reply is taken.
    id: Option<u64>,
    reply: oneshot::Receiver<CallReply>,
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        let Some(id) = self.id else { return };
        // After the close, a reply is either already here or goes back to the backend.
        self.reply.close();
        match self.reply.try_recv().map(|reply| reply.result) {
            Ok(Ok(CallResponse::Received(received))) => {
                received.release().into_iter().for_each(|call| self.backend.detach(call))
            }
            Ok(_) => {}
            Err(_) => self.backend.abandon(id),
        }
    }
}
