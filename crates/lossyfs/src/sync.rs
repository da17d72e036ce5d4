//! The fsync path: start, optional delay, completion.
//!
//! Data becomes durable only on completion, so a power loss during the sync may lose all of it. The kernel holds the file's
//! lock for the whole sync: the file cannot change meanwhile, and two syncs of one file never overlap.

use std::sync::Arc;
use std::thread::Builder;
use std::time::{Duration, Instant};

use fuser::{Errno, ReplyEmpty};

use crate::operations::answer_empty;
use crate::state::{Shared, State};

/// A sync in progress.
struct Sync {
    inode: u64,
    fails: bool,
    losses: u64,
}

impl Shared {
    /// Syncs an open file or directory and replies. A delayed sync runs on its own thread, so that reads and writes continue
    /// meanwhile.
    pub(crate) fn sync(self: &Arc<Self>, handle: u64, reply: ReplyEmpty) {
        let mut state = self.lock();
        let sync = match state.start_sync(handle) {
            Ok(sync) => sync,
            Err(error) => return reply.error(error),
        };
        let delay = state.faults.sync_delay;
        if delay.is_zero() {
            let answer = state.finish_sync(&sync);
            drop(state);
            return answer_empty(reply, answer);
        }
        drop(state);
        let shared = Arc::clone(self);
        let finish = move || {
            let answer = shared.finish_sync_after(delay, &sync);
            answer_empty(reply, answer);
        };
        // If the spawn fails, the reply is dropped, which returns EIO.
        drop(Builder::new().name("lossyfs-sync".to_owned()).spawn(finish));
    }

    fn finish_sync_after(&self, delay: Duration, sync: &Sync) -> Result<(), Errno> {
        let end = Instant::now() + delay;
        let mut state = self.lock();
        while state.losses == sync.losses && !state.is_unmounted {
            let rest = end.saturating_duration_since(Instant::now());
            if rest.is_zero() {
                break;
            }
            state = match self.woken.wait_timeout(state, rest) {
                Ok((state, _)) => state,
                Err(poisoned) => poisoned.into_inner().0,
            };
        }
        state.finish_sync(sync)
    }
}

impl State {
    fn start_sync(&mut self, handle: u64) -> Result<Sync, Errno> {
        let inode = self.handles.find(handle)?.inode;
        Ok(Sync { inode, fails: self.faults.next_sync_fails(), losses: self.losses })
    }

    fn finish_sync(&mut self, sync: &Sync) -> Result<(), Errno> {
        if self.losses != sync.losses {
            return Err(Errno::ESTALE);
        }
        if sync.fails {
            self.inodes.forget_pending(sync.inode);
            return Err(Errno::EIO);
        }
        self.inodes.sync(sync.inode)
    }
}
