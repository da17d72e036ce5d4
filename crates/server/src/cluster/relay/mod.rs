//! Proxying to the leader, so that any node can serve any client.
//!
//! The node itself forwards publishes and routes calls (docs/internals/replication.md). A wire consumer needs a connection that the
//! leader knows, so it is proxied unchanged over a dedicated connection to the leader's `listen_peer`, protected by a MAC or TLS
//! like all peer traffic. So are admin requests until every node is upgraded. Nothing is proxied twice.
//! When the leader changes, the proxied connection closes and the client resumes at any node.
//!
//! Reading order: `client.rs` (client connections), `admin.rs` (admin requests), `handlers.rs` (the leader's side).

mod admin;
mod client;
mod handlers;

use std::io;
use std::sync::Arc;

use mortarmq_transport::Stream;
use mortarmq_transport::mac::{MacReader, MacWriter};
use mortarmq_types::NodeId;

use crate::cluster::peers::{Dial, DialError, Lane, OwnSide, carried, connect};
use crate::runtime::shared::Status;

pub(crate) use client::{Moving, go_on};
pub(crate) use handlers::{AdminHandler, Handlers};

/// Opens proxy connections to the current leader.
pub(crate) struct Relay {
    own: OwnSide,
    others: Vec<Dial>,
    status: Arc<Status>,
}

impl Relay {
    pub(crate) fn new(own: OwnSide, others: Vec<Dial>, status: Arc<Status>) -> Self {
        Self { own, others, status }
    }

    /// The leader, if it is another node.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.status.leader_elsewhere()
    }

    /// Connects to a node.
    async fn dial(&self, to: NodeId, lane: Lane) -> Result<Stream, DialError> {
        let unknown = || io::Error::new(io::ErrorKind::NotFound, "the node is not listed in peers");
        let dial = self.others.iter().find(|dial| dial.node == to).ok_or_else(unknown)?;
        let (stream, keys) = connect(&self.own, dial, lane).await?;
        Ok(carried(stream, MacReader::new(&keys.of_listener), MacWriter::new(&keys.of_dialler)))
    }
}
