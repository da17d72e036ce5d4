//! A waker wrapper that avoids polling rarely ready futures on every wake-up.
//!
//! A connection's task wakes twice per request and cannot tell what woke it, so it would poll its timer and signals every time,
//! taking a lock for each. With a `WakeFlag` in place of the task's waker, they are polled only after they have fired.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Wakes one task, and remembers that it did.
pub struct WakeFlag {
    is_woken: AtomicBool,
    task: Waker,
}

impl WakeFlag {
    /// Creates a flag that wakes the calling task. No other task may use it.
    pub async fn for_current_task() -> Arc<Self> {
        let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        Arc::new(Self { is_woken: AtomicBool::new(true), task })
    }

    /// Calls `poll`, unless it was pending last time and has not triggered its waker since.
    pub fn poll<T>(self: &Arc<Self>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        // Clear the flag before polling, so that a wake-up during the poll is not lost. The load usually avoids a write.
        if !self.is_woken.load(Ordering::Acquire) || !self.is_woken.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        let polled = poll(&mut Context::from_waker(&Waker::from(Arc::clone(self))));
        if polled.is_ready() {
            // A ready future has registered no waker, so poll again next time.
            self.is_woken.store(true, Ordering::Release);
        }
        polled
    }
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;
    use std::time::Duration;

    use super::WakeFlag;

    #[tokio::test]
    async fn pending_future_is_polled_only_after_wake() {
        let wake_flag = WakeFlag::for_current_task().await;
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        let mut polls = 0;
        let mut ask = || {
            let polled = wake_flag.poll(|context| {
                polls += 1;
                receiver.poll_recv(context)
            });
            (polled, polls)
        };
        assert_eq!([ask(), ask()], [(Poll::Pending, 1); 2]);
        sender.send(7).and_then(|()| sender.send(8)).expect("it is open");
        assert_eq!([ask(), ask()], [(Poll::Ready(Some(7)), 2), (Poll::Ready(Some(8)), 3)]);
        assert_eq!([ask(), ask()], [(Poll::Pending, 4); 2]);
    }

    #[tokio::test]
    async fn flag_wakes_task() {
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        let task = tokio::spawn(async move {
            let wake_flag = WakeFlag::for_current_task().await;
            poll_fn(|_| wake_flag.poll(|context| receiver.poll_recv(context))).await
        });
        // Let the task run until it blocks.
        tokio::task::yield_now().await;
        sender.send(7).expect("it is open");
        let woken = tokio::time::timeout(Duration::from_secs(20), task).await.expect("it is woken");
        assert_eq!(woken.expect("it does not panic"), Some(7));
    }
}
