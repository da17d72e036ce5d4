//! Shares a cluster with nodes of release 0.2.0, which have no streams. Nothing else depends on this module.
//!
//! An old follower forwards its clients' requests (`forwarders`, `codec`). An old leader cannot serve this node's clients, so this
//! node asks to take over.

mod codec;
mod forwarders;

use std::collections::BTreeSet;

use mortarmq_calls::{AdminOperation, Call, Failure, ToLeader};
use mortarmq_types::{MonotonicTime, NodeId};
use mortarmq_wire::ErrorCode;

use crate::base::Base;
use crate::calls::router::{Leader, Router, View};
use crate::compat::forwarders::Forwarders;

#[derive(Debug, Default)]
pub(crate) struct Compat {
    pub(crate) forwarders: Forwarders,
    old_peers: BTreeSet<NodeId>,
    next_takeover: MonotonicTime,
}

impl Compat {
    pub(crate) fn handle_peer_version(&mut self, node: NodeId, handshake_version: u16) {
        if handshake_version < STREAMS_VERSION {
            self.old_peers.insert(node);
        } else {
            self.old_peers.remove(&node);
        }
    }

    pub(crate) fn has_streams(&self, node: NodeId) -> bool {
        !self.old_peers.contains(&node)
    }

    /// If streams wait for an old leader, requests the leadership or refuses them. The leader checks this node's lag.
    pub(crate) fn tick(&mut self, base: &Base, router: &mut Router, view: &View, is_catching_up: bool) {
        if !matches!(view.leader, Leader::Remote { has_streams: false, .. }) || !router.has_waiting_streams() {
            return;
        }

        if is_catching_up || base.disk.is_low || !base.replica.can_lead() {
            let text = "the leader runs release 0.2.0, and this node cannot take over now; nothing was stored: send the \
                 request to another node";
            router.refuse_waiting(view, 0, &Failure::new(ErrorCode::ReadOnlyDegraded, text));
        } else if view.now >= self.next_takeover {
            self.next_takeover = view.now.after_ms(TAKEOVER_RETRY_MS);

            // No call has this id, so it is not retried. A retry could depose another upgraded node.
            let call = Call::Admin(AdminOperation::Transfer { to: base.config.node_id });
            router.send(view, &ToLeader::Call { id: u64::MAX - view.now.get(), call, is_retry: false });
        }
    }
}

/// The first version of the peer handshake whose nodes have streams.
const STREAMS_VERSION: u16 = 2;
/// A failed transfer pauses the leader for less than half of this.
const TAKEOVER_RETRY_MS: u64 = 1500;
