//! The four lowest layers of a node, which the subsystems above them borrow together.

mod admission;
mod routes;
pub(crate) mod settles;

use mortarmq_calls::{CallReply, Failure};

use crate::api::address::ReplySlot;
use crate::api::output::ReadJob;
use crate::api::reply::{Reply, Response};
use crate::base::Base;
use crate::connections::Connections;
use crate::read::Reads;
use crate::write::Writes;

/// Everything that a subsystem needs in order to see the state, propose commands, read records and respond.
#[derive(Debug)]
pub(crate) struct Engine {
    pub(crate) base: Base,
    pub(crate) connections: Connections,
    pub(crate) reads: Reads,
    pub(crate) writes: Writes,
}

impl Engine {
    pub(crate) fn new(base: Base) -> Self {
        let reads = Reads::new(base.config.recent_bytes);
        let writes = Writes::new(base.replica.committed_log_index());
        Self { base, connections: Connections::default(), reads, writes }
    }

    /// Responds to a request from the current state.
    pub(crate) fn respond(&mut self, to: ReplySlot, result: Result<Response, Failure>) {
        let reply = Reply { position: self.base.position(), result };
        self.connections.respond(to, reply);
    }

    pub(crate) fn respond_all(&mut self, to: ReplySlot, slots: u64, failure: &Failure) {
        for offset in 0..slots {
            self.respond(to.plus(offset), Err(failure.clone()));
        }
    }

    pub(crate) fn fail_call(&mut self, slot: u64, failure: Failure) {
        let reply = CallReply { position: self.base.position(), is_stale: false, result: Err(failure) };
        self.connections.finish_call(slot, reply);
    }

    /// See [`Reads::start`].
    pub(crate) fn read(&mut self, needed_ticket: u64, job: ReadJob) -> u64 {
        self.reads.start(&mut self.base, needed_ticket, job)
    }
}
