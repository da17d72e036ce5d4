//! The event loops of the replicas and the host, their threads, and the channels to and from them.

pub(crate) mod backend;
pub(crate) mod clock;
pub(crate) mod event;
pub(crate) mod host_loop;
pub(crate) mod inbox;
pub(crate) mod inboxes;
pub(crate) mod journal_load;
pub(crate) mod shard_loop;
pub(crate) mod shard_threads;
pub(crate) mod shared;
pub(crate) mod socket_loan;
pub(crate) mod sockets;
pub(crate) mod threads;
pub(crate) mod wake_batcher;
