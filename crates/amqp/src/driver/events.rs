//! Passes the events of pipelines to their channels. Each pipeline has a waker of its own, so the task knows which ones to poll.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use mortarmq_service::Pipeline;

use crate::channel::Channel;
use crate::frame::Writer;

pub(super) struct Events {
    woken: Arc<Woken>,
    /// Swapped with the shared list, so that neither allocates again.
    spare: Vec<u16>,
    wakers: BTreeMap<u16, Waker>,
    has_node_stopped: bool,
}

struct Woken {
    numbers: Mutex<Vec<u16>>,
    task: Waker,
}

struct ChannelWaker {
    number: u16,
    woken: Arc<Woken>,
}

impl Events {
    pub(super) async fn for_current_task() -> Self {
        let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        let woken = Arc::new(Woken { numbers: Mutex::default(), task });

        Self { woken, spare: Vec::new(), wakers: BTreeMap::new(), has_node_stopped: false }
    }

    pub(super) const fn has_node_stopped(&self) -> bool {
        self.has_node_stopped
    }

    /// Returns the channels whose pipelines may have events.
    pub(super) fn take_woken(&mut self) -> impl Iterator<Item = u16> {
        std::mem::swap(&mut *self.woken.numbers(), &mut self.spare);
        self.spare.drain(..)
    }

    /// Passes on a channel's events. Returns whether it must advance.
    pub(super) fn fetch(&mut self, number: u16, channel: &mut Channel<Pipeline>, writer: &Writer) -> bool {
        let new_waker = || Arc::new(ChannelWaker { number, woken: Arc::clone(&self.woken) }).into();
        let mut context = Context::from_waker(self.wakers.entry(number).or_insert_with(new_waker));
        let mut has_news = channel.upstream_mut().poll_validation(&mut context).is_ready();

        loop {
            // A channel whose client does not read still needs its replies, and must follow the leader.
            let polled = if channel.wants_events(writer) {
                channel.upstream_mut().poll_event(&mut context)
            } else {
                channel.upstream_mut().poll_event_early(&context).map(Some)
            };

            let Poll::Ready(Some(event)) = polled else {
                self.has_node_stopped |= polled.is_ready();
                return has_news;
            };
            channel.handle_event(event);
            has_news = true;
        }
    }

    /// Forgets the wakers, some of whose channels have closed. Each pipeline keeps the one that it needs.
    pub(super) fn shrink(&mut self) {
        self.wakers.clear();
    }
}

impl Woken {
    fn numbers(&self) -> MutexGuard<'_, Vec<u16>> {
        self.numbers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for ChannelWaker {
    fn wake(self: Arc<Self>) {
        self.woken.numbers().push(self.number);
        self.woken.task.wake_by_ref();
    }
}
