//! The send queue of one outbound link.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::BytesMut;
use mortarmq_node::{NodeTable, PeerFrame};
use mortarmq_transport::mac::MacWriter;
use mortarmq_types::ShardId;
use tokio::sync::Notify;

use crate::cluster::peers::handshake::Lane;
use crate::cluster::peers::report::put_table;

/// A link's send queue.
pub(super) struct Queue {
    lane: Lane,
    waiting: Mutex<Waiting>,
    wake: Notify,
}

#[derive(Default)]
struct Waiting {
    /// A node table to send before any message.
    table: Option<Arc<NodeTable>>,
    messages: VecDeque<PeerFrame>,
    bytes: usize,
    is_up: bool,
    is_closed: bool,
}

impl Queue {
    pub(super) fn new(lane: Lane) -> Self {
        Self { lane, waiting: Mutex::default(), wake: Notify::new() }
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn push(&self, message: PeerFrame) {
        let mut waiting = self.waiting();
        let bytes = message.held_bytes();
        match self.lane {
            // Keep these while the link is down, since a vote is requested only once. When full, drop the oldest.
            Lane::Control | Lane::Query | Lane::Clients => {
                if waiting.messages.len() >= CONTROL_MESSAGES_MAX {
                    waiting.bytes -= waiting.messages.pop_front().map_or(0, |message| message.held_bytes());
                }
            }
            Lane::Log if !waiting.is_up || waiting.bytes + bytes > LOG_BYTES_MAX => return,
            Lane::Log => {}
        }
        let was_empty = waiting.messages.is_empty();
        waiting.messages.push_back(message);
        waiting.bytes += bytes;
        drop(waiting);
        if was_empty {
            self.wake.notify_one();
        }
    }

    /// Sends the node table next, if there is one and this is the lane for it.
    pub(super) fn announce(&self, table: Arc<NodeTable>) {
        if self.lane == Lane::Control && table.is_in_use() {
            self.waiting().table = Some(table);
            self.wake.notify_one();
        }
    }

    /// Ends the link.
    pub(super) fn close(&self) {
        self.waiting().is_closed = true;
        self.wake.notify_one();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.waiting().is_closed
    }

    pub(super) fn set_up(&self, is_up: bool) {
        let mut waiting = self.waiting();
        waiting.is_up = is_up;
        if !is_up && self.lane == Lane::Log {
            // Safe to drop: the follower reports where its missing entries start.
            waiting.messages.clear();
            waiting.bytes = 0;
        }
    }

    /// Waits for messages and encodes about one buffer of them into `out`, with MACs. Returns `false` once the queue is closed.
    pub(super) async fn take(&self, sealer: &mut MacWriter, out: &mut BytesMut) -> bool {
        loop {
            let taken: Vec<PeerFrame> = {
                let mut waiting = self.waiting();
                if waiting.is_closed {
                    return false;
                }
                if let Some(table) = waiting.table.take() {
                    sealer.seal(out, |out| put_table(out, &table));
                    return true;
                }
                let (mut taken, mut bytes) = (Vec::new(), 0);
                while bytes < WRITE_BYTES
                    && let Some(message) = waiting.messages.pop_front()
                {
                    bytes += message.held_bytes();
                    taken.push(message);
                }
                waiting.bytes -= bytes;
                taken
            };
            if taken.is_empty() {
                self.wake.notified().await;
                continue;
            }
            for message in taken {
                sealer.seal(out, |out| message.encode(ShardId::ZERO, out));
            }
            return true;
        }
    }
}

/// The limit on queued control messages per link: more than a node sends between two clock readings.
const CONTROL_MESSAGES_MAX: usize = 256;
/// The limit on log bytes queued for one node.
const LOG_BYTES_MAX: usize = 32 << 20;
/// The bytes to encode before each write.
const WRITE_BYTES: usize = 256 << 10;
