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
    route: UnboundedSender<Vec<WakeUp>>,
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
pub(crate) struct Round(UnboundedReceiver<Vec<WakeUp>>);

/// Creates both ends. A batched wake-up is delayed only until [`Round::run`] runs.
pub(crate) fn wake_batcher() -> (WakeBatcher, Round) {
    // Needs no bound: each connection or call appears at most once until it is woken.
    let (route, rounds) = unbounded_channel();
    (WakeBatcher { wakers: Vec::new(), route }, Round(rounds))
}

impl WakeBatcher {
    /// Adds a waker to the batch.
    pub(crate) fn note(&mut self, waker: Option<Waker>) {
        self.wakers.extend(waker.map(WakeUp::Task));
    }

    /// Adds the reply to a call.
    pub(crate) fn note_reply(&mut self, responder: Responder, reply: CallReply) {
        self.wakers.push(WakeUp::Reply(responder, Box::new(reply)));
    }

    /// Wakes all tasks in the batch.
    pub(crate) fn go(&mut self) {
        if self.wakers.len() < WORTH_A_ROUND {
            self.wakers.drain(..).for_each(WakeUp::wake);
        } else if let Err(unsent) = self.route.send(take(&mut self.wakers)) {
            // The task ends with the runtime, and all connections with it.
            unsent.0.into_iter().for_each(WakeUp::wake);
        }
    }
}

impl Round {
    /// Wakes each batch of tasks, until the shard loop ends.
    pub(crate) async fn run(mut self) {
        while let Some(wakers) = self.0.recv().await {
            wakers.into_iter().for_each(WakeUp::wake);
        }
    }
}

/// For fewer wakers, the extra task hop costs more than it saves.
const WORTH_A_ROUND: usize = 3;

#[cfg(test)]
mod tests {
    use super::{WORTH_A_ROUND, wake_batcher};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Wake, Waker};

    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn note(wake_batcher: &mut super::WakeBatcher, count: &Arc<Count>, wakers: usize) {
        (0..wakers).for_each(|_| wake_batcher.note(Some(Waker::from(Arc::clone(count)))));
        wake_batcher.note(None);
    }

    #[tokio::test]
    async fn whoever_was_noted_is_woken_once_by_whichever_way() {
        let (mut wake_batcher, round) = wake_batcher();
        let woken = Arc::new(Count(AtomicUsize::new(0)));
        let seen = || woken.0.load(Ordering::Relaxed);
        note(&mut wake_batcher, &woken, WORTH_A_ROUND - 1);
        assert_eq!(seen(), 0, "not before the turn is over");
        wake_batcher.go();
        assert_eq!(seen(), WORTH_A_ROUND - 1, "a few at once");
        note(&mut wake_batcher, &woken, 64);
        wake_batcher.go();
        wake_batcher.go();
        assert_eq!(seen(), WORTH_A_ROUND - 1, "many by the round");
        drop(wake_batcher);
        round.run().await;
        assert_eq!(seen(), WORTH_A_ROUND - 1 + 64);
    }

    #[test]
    fn without_a_round_they_are_woken_all_the_same() {
        let (mut wake_batcher, round) = wake_batcher();
        let woken = Arc::new(Count(AtomicUsize::new(0)));
        drop(round);
        note(&mut wake_batcher, &woken, 64);
        wake_batcher.go();
        assert_eq!(woken.0.load(Ordering::Relaxed), 64);
    }
}
