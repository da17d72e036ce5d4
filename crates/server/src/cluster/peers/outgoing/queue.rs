//! The send queue of one outbound link.
//!
//! After each commit, Raft sends every follower an append without entries, which the follower answers. Nobody's confirmation waits for
//! such a **commit notice**, so it stays queued for a moment. Under load the next append replaces it, which halves the messages.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use mortarmq_node::{NodeTable, PeerFrame};
use mortarmq_transport::mac::MacWriter;
use mortarmq_types::ShardId;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::cluster::peers::handshake::Lane;
use crate::cluster::peers::report::put_table;

/// A link's send queue.
pub(super) struct Queue {
    lane: Lane,
    waiting: Mutex<Waiting>,
    wake: Notify,
    /// The bytes in the queues of all links.
    total_bytes: Arc<AtomicUsize>,
}

#[derive(Default)]
struct Waiting {
    /// A node table to send before any message.
    table: Option<Arc<NodeTable>>,
    messages: VecDeque<(ShardId, PeerFrame)>,
    bytes: usize,
    is_up: bool,
    is_closed: bool,
}

impl Waiting {
    /// Whether every message, if there is any, can wait.
    fn has_only_notices(&self) -> bool {
        self.messages.iter().all(|(_, message)| is_commit_notice(message))
    }
}

impl Queue {
    pub(super) fn new(lane: Lane, total_bytes: Arc<AtomicUsize>) -> Self {
        Self { lane, waiting: Mutex::default(), wake: Notify::new(), total_bytes }
    }

    /// Takes the oldest message.
    fn pop(&self, waiting: &mut Waiting) -> Option<(ShardId, PeerFrame)> {
        waiting.messages.pop_front().inspect(|(_, message)| self.uncount(waiting, message))
    }

    fn uncount(&self, waiting: &mut Waiting, message: &PeerFrame) {
        waiting.bytes -= message.held_bytes();
        self.total_bytes.fetch_sub(message.held_bytes(), Ordering::Relaxed);
    }

    /// Whether a log link may queue this much more. One with an empty queue always may, so that no slow node stops the others.
    fn has_room(&self, waiting: &Waiting, bytes: usize) -> bool {
        waiting.bytes + bytes <= LOG_BYTES_MAX
            && (waiting.bytes == 0 || self.total_bytes.load(Ordering::Relaxed) + bytes <= TOTAL_BYTES_MAX)
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn push(&self, shard: ShardId, message: PeerFrame) {
        let mut waiting = self.waiting();
        let bytes = message.held_bytes();
        match self.lane {
            // A late announcement would name a leader that may be gone.
            _ if !waiting.is_up && matches!(message, PeerFrame::Leads(_)) => return,
            // Keep these while the link is down, since a vote is requested only once. When full, drop the oldest.
            Lane::Control | Lane::Query | Lane::Registry => {
                if waiting.messages.len() >= CONTROL_MESSAGES_MAX {
                    self.pop(&mut waiting);
                }
            }
            Lane::Log if !waiting.is_up || !self.has_room(&waiting, bytes) => return,
            Lane::Log => {}
        }

        let was_idle = waiting.has_only_notices();
        let is_outdated =
            |(own, last): &mut (ShardId, PeerFrame)| *own == shard && is_commit_notice(last) && is_append(&message);
        if let Some((_, notice)) = waiting.messages.pop_back_if(is_outdated) {
            self.uncount(&mut waiting, &notice);
        }
        waiting.messages.push_back((shard, message));
        self.total_bytes.fetch_add(bytes, Ordering::Relaxed);
        waiting.bytes += bytes;
        drop(waiting);
        if was_idle {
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
            while self.pop(&mut waiting).is_some() {}
        }
    }

    /// Waits for messages and encodes about one buffer of them into `out`, with MACs. Returns `false` once the queue is closed.
    pub(super) async fn take(&self, sealer: &mut MacWriter, out: &mut BytesMut) -> bool {
        let mut notices_due_at = None;
        loop {
            let taken: Vec<(ShardId, PeerFrame)> = {
                let mut waiting = self.waiting();
                if waiting.is_closed {
                    return false;
                }
                if let Some(table) = waiting.table.take() {
                    sealer.seal(out, |out| put_table(out, &table));
                    return true;
                }

                notices_due_at = (!waiting.messages.is_empty() && waiting.has_only_notices())
                    .then(|| notices_due_at.unwrap_or_else(|| Instant::now() + NOTICE_DELAY));
                let (mut taken, mut bytes) = (Vec::new(), 0);
                while bytes < WRITE_BYTES
                    && notices_due_at.is_none_or(|due_at| due_at <= Instant::now())
                    && let Some((shard, message)) = self.pop(&mut waiting)
                {
                    bytes += message.held_bytes();
                    taken.push((shard, message));
                }
                taken
            };
            if taken.is_empty() {
                match notices_due_at {
                    Some(due_at) => _ = timeout_at(due_at, self.wake.notified()).await,
                    None => self.wake.notified().await,
                }
                continue;
            }
            for (shard, message) in taken {
                sealer.seal(out, |out| message.encode(shard, out));
            }
            return true;
        }
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.waiting().bytes, Ordering::Relaxed);
    }
}

fn is_append(frame: &PeerFrame) -> bool {
    matches!(frame, PeerFrame::Log(message) if message.is_of_log())
}

fn is_commit_notice(frame: &PeerFrame) -> bool {
    matches!(frame, PeerFrame::Log(message) if message.is_of_log() && !message.has_entries())
}

/// How long a commit notice waits for an append that replaces it. A follower applies the last entry of a burst this much later.
const NOTICE_DELAY: Duration = Duration::from_millis(1);
/// The limit on queued control messages per link: more than a node sends between two clock readings.
const CONTROL_MESSAGES_MAX: usize = 256;
/// The limit on log bytes queued for one node.
const LOG_BYTES_MAX: usize = 32 << 20;
/// The limit for all nodes together: that of a full queue to each of eight voters.
const TOTAL_BYTES_MAX: usize = 8 * LOG_BYTES_MAX;

/// The bytes to encode before each write.
const WRITE_BYTES: usize = 256 << 10;
