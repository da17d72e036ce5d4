//! Batches the wake-ups of connection tasks, once per iteration of the shard loop.
//!
//! A cross-thread wake-up costs a system call when the socket threads are asleep, and on a busy system each one lets the woken
//! thread preempt the waker. So the loop wakes a single task, which runs on a socket thread and wakes all the others.

use std::mem::take;
use std::task::Waker;

use mortarmq_node::CallReply;
use mortarmq_service::Responder;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// The shard loop's end. Collects the tasks to wake at the end of a turn.
pub(crate) struct WakeBatcher {
    wakers: Vec<WakeUp>,
    sender: UnboundedSender<Vec<WakeUp>>,
}

enum WakeUp {
    Task(Waker),
    /// Sending the reply wakes the call's task.
    Reply(Responder, Box<CallReply>),
}

impl WakeUp {
    fn wake(self) {
        match self {
            Self::Task(waker) => waker.wake(),
            Self::Reply(responder, reply) => responder.send(*reply),
        }
    }
}

/// The task that performs the wake-ups on a socket thread.
pub(crate) struct WakeTask(UnboundedReceiver<Vec<WakeUp>>);

/// Creates both ends. A batched wake-up is delayed only until [`Round::run`] runs.
pub(crate) fn wake_batcher() -> (WakeBatcher, WakeTask) {
    // Needs no bound: each connection or call appears at most once until it is woken.
    let (sender, rounds) = unbounded_channel();
    (WakeBatcher { wakers: Vec::new(), sender }, WakeTask(rounds))
}

impl WakeBatcher {
    /// Adds a waker to the batch.
    pub(crate) fn add(&mut self, waker: Option<Waker>) {
        self.wakers.extend(waker.map(WakeUp::Task));
    }

    /// Adds the reply to a call.
    pub(crate) fn add_reply(&mut self, responder: Responder, reply: CallReply) {
        self.wakers.push(WakeUp::Reply(responder, Box::new(reply)));
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.wakers.is_empty()
    }

    /// Wakes all tasks in the batch.
    pub(crate) fn flush(&mut self) {
        if self.wakers.len() < BATCH_MIN {
            self.wakers.drain(..).for_each(WakeUp::wake);
        } else if let Err(unsent) = self.sender.send(take(&mut self.wakers)) {
            // The task ends with the runtime, and all connections with it.
            unsent.0.into_iter().for_each(WakeUp::wake);
        }
    }
}

impl WakeTask {
    /// Wakes each batch of tasks, until the shard loop ends.
    pub(crate) async fn run(mut self) {
        while let Some(wakers) = self.0.recv().await {
            wakers.into_iter().for_each(WakeUp::wake);
        }
    }
}

/// For fewer wakers, the extra task hop costs more than it saves.
const BATCH_MIN: usize = 3;

#[cfg(test)]
mod tests {
    use super::{BATCH_MIN, wake_batcher};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Wake, Waker};

    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn add(wake_batcher: &mut super::WakeBatcher, count: &Arc<Count>, wakers: usize) {
        (0..wakers).for_each(|_| wake_batcher.add(Some(Waker::from(Arc::clone(count)))));
        wake_batcher.add(None);
    }

    #[tokio::test]
    async fn each_waker_is_woken_once() {
        let (mut wake_batcher, wake_task) = wake_batcher();
        let woken = Arc::new(Count(AtomicUsize::new(0)));
        let seen = || woken.0.load(Ordering::Relaxed);
        add(&mut wake_batcher, &woken, BATCH_MIN - 1);
        assert_eq!(seen(), 0, "not before the turn is over");
        wake_batcher.flush();
        assert_eq!(seen(), BATCH_MIN - 1, "a few at once");
        add(&mut wake_batcher, &woken, 64);
        wake_batcher.flush();
        wake_batcher.flush();
        assert_eq!(seen(), BATCH_MIN - 1, "many by the round");
        drop(wake_batcher);
        wake_task.run().await;
        assert_eq!(seen(), BATCH_MIN - 1 + 64);
    }

    #[test]
    fn wakes_without_wake_task() {
        let (mut wake_batcher, wake_task) = wake_batcher();
        let woken = Arc::new(Count(AtomicUsize::new(0)));
        drop(wake_task);
        add(&mut wake_batcher, &woken, 64);
        wake_batcher.flush();
        assert_eq!(woken.0.load(Ordering::Relaxed), 64);
    }
}
