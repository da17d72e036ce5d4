//! `Backend`: the service's interface to the node, and the future that waits for a call's reply.

use std::sync::Arc;

use mortarmq_calls::{Call, CallReply, FromConnection, Query};
use mortarmq_shard::{Catalog, Placement, Rule};
use mortarmq_types::{ConnectionId, MonotonicTime};
use tokio::sync::{oneshot, watch};

use crate::pipeline::channel::ConnectionReceiver;
use crate::pipeline::channel::ConnectionSender;

/// The node, as the service sees it. No method waits.
pub trait Backend: Send + Sync + 'static {
    /// Starts a call and returns its id. If the node stops first, `responder` is dropped.
    fn submit(&self, call: Call, responder: Responder) -> u64;

    /// As [`Self::submit`], for a query about all topics that may leave out the shards without a leader.
    fn submit_partial(&self, query: Query, responder: Responder) -> u64 {
        self.submit(Call::Query(query), responder)
    }

    /// Runs `submit`, and lets the node see the calls that it starts all at once, so that they share a commit.
    fn together(&self, submit: &mut dyn FnMut()) {
        submit();
    }

    /// Reports that nobody waits for a call any longer.
    fn abandon(&self, id: u64);

    /// Makes a call whose reply nobody waits for.
    fn detach(&self, call: Call);

    /// Opens a stream to the leader of shard 0, and returns its id and its output.
    fn open_stream(&self) -> (ConnectionId, ConnectionReceiver);

    /// Lets a connection send to shards other than 0, and query the host. `sender` takes their output.
    fn join_host(&self, connection: ConnectionId, sender: ConnectionSender);

    /// Passes on an input of a connection. The inputs of one stream keep their order.
    fn send(&self, connection: ConnectionId, input: FromConnection);

    /// Closes the streams of a connection.
    fn close(&self, connection: ConnectionId, has_joined_host: bool);

    /// The catalog as this node has applied it. It is at least as new as every reply so far, but may lag the leader's.
    fn catalog(&self) -> Arc<Catalog>;

    /// Whether a rule is in force in the cluster.
    fn has(&self, _rule: Rule) -> bool {
        true
    }

    /// Whether the cluster has several shards.
    fn is_sharded(&self) -> bool {
        false
    }

    /// The shard of each topic as this node knows it, if there are several.
    fn placement(&self) -> Option<Arc<Placement>> {
        None
    }

    /// The node's clock, on which the lease times of messages are based.
    fn now(&self) -> MonotonicTime;

    /// Becomes true when the node begins to shut down.
    fn stopping(&self) -> &watch::Receiver<bool>;
}

/// Takes the reply to one call, on any thread.
pub struct Responder {
    sender: oneshot::Sender<CallReply>,
    backend: Arc<dyn Backend>,
}

impl Responder {
    /// Hands the reply to its caller, or releases its messages if the caller has gone.
    pub fn send(self, reply: CallReply) {
        if let Err(reply) = self.sender.send(reply) {
            discard(&*self.backend, reply);
        }
    }
}

/// Makes the call that `submit` starts. Returns `None` if the node has stopped. Dropping the future abandons the call and releases its messages.
pub(crate) async fn call(backend: &Arc<dyn Backend>, submit: impl FnOnce(Responder) -> u64) -> Option<CallReply> {
    let (sender, reply) = oneshot::channel();
    let id = submit(Responder { sender, backend: Arc::clone(backend) });
    let mut pending = Pending { backend: &**backend, id: Some(id), reply };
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
        // After the close, a reply is either already here or stays with its responder.
        self.reply.close();
        match self.reply.try_recv() {
            Ok(reply) => discard(self.backend, reply),
            Err(_) => self.backend.abandon(id),
        }
    }
}

fn discard(backend: &dyn Backend, reply: CallReply) {
    reply.release().into_iter().for_each(|call| backend.detach(call));
}
