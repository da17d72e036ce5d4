//! Proxying to the leader, so that any node can serve any client.
//!
//! The node itself forwards publishes and routes calls (docs/internals/replication.md). A wire consumer needs a connection that the
//! leader knows, so it is proxied unchanged over a dedicated connection to the leader's `listen_peer`, protected by a MAC or TLS
//! like all peer traffic. So are admin requests until every node is upgraded. Nothing is proxied twice.
//! When the leader changes, the proxied connection closes and the client resumes at any node.
//!
//! Reading order: `client.rs` (handing a client connection over), `pump.rs` (copying its bytes), `leases.rs` (failure rule 7),
//! `admin.rs` (admin requests), `old_leader.rs` (errors of 0.1.0), `handlers.rs` (the leader's side), `slots.rs` (the limit).

mod admin;
mod client;
mod handlers;
mod leases;
mod old_leader;
mod pump;
mod slots;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use mortarmq_node::{ErrorCode, Failure};
use mortarmq_transport::Stream;
use mortarmq_transport::mac::{MacReader, MacWriter};
use mortarmq_types::NodeId;
use mortarmq_util::error_chain;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use crate::cluster::peers::{DialError, Lane, LocalNode, connect_to, proxied_stream};
use crate::runtime::shared::Status;

pub(crate) use client::Moving;
pub(crate) use handlers::Handlers;
pub(crate) use slots::ProxySlots;

/// Opens proxy connections to the current leader.
pub(crate) struct Relay {
    own: LocalNode,
    status: Arc<Status>,
    slots: ProxySlots,
    /// Limits the handshakes in flight, so that a burst of clients does not crowd the leader's peer listener.
    dials: Semaphore,
}

impl Relay {
    pub(crate) fn new(own: LocalNode, status: Arc<Status>, slots: ProxySlots) -> Self {
        Self { own, status, slots, dials: Semaphore::new(DIALS_MAX) }
    }

    /// The leader, if it is another node.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.status.leader_elsewhere()
    }

    /// Connects to the leader. The caller must hold the returned slot for as long as the stream.
    async fn dial(&self, to: NodeId, lane: Lane) -> Result<(Stream, OwnedSemaphorePermit), Failure> {
        let slot = self.slots.take()?;
        let mut cause = "too many connections are waiting for it".to_owned();
        let attempts = async {
            let _turn = self.dials.acquire().await.expect("the semaphore is never closed");
            while self.leader() == Some(to) {
                match connect_to(&self.own, to, lane).await {
                    Ok(connected) => return Ok(connected),
                    // A busy leader responds late, and one of an older version closes the connection.
                    Err(DialError::Unreachable(error)) if error.kind() != io::ErrorKind::ConnectionRefused => {
                        cause = error.to_string();
                    }
                    Err(error) => return Err(error_chain(&error)),
                }
                sleep(RETRY_PAUSE).await;
            }
            Err("it is no longer the leader".to_owned())
        };
        let connected = timeout(DIAL_TIME, attempts).await;
        let (stream, keys) = connected.unwrap_or(Err(cause)).map_err(|cause| unreachable(to, &cause))?;
        Ok((proxied_stream(stream, MacReader::new(&keys.listener), MacWriter::new(&keys.dialer)), slot))
    }
}

/// The error for a request that was not passed on to the leader.
fn unreachable(leader: NodeId, cause: &str) -> Failure {
    let text = format!("cannot proxy to the leader, node {leader} ({cause}); retry, or connect to the leader");
    Failure::new(ErrorCode::ReadOnlyDegraded, text)
}

/// A quarter of the handshakes that a leader runs at once.
const DIALS_MAX: usize = 16;
/// The time allowed to connect, including the wait for a turn and all retries.
const DIAL_TIME: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
