//! The shard loop's inbox: a multi-producer queue that the loop drains all at once, with wake-ups avoided where possible.
//!
//! A wake-up costs about as much as handling a message. While the shard thread writes the journal, a request can only join the
//! next batch, so it wakes no thread and is picked up after the write. The standby thread is woken for urgent events or a large
//! backlog, and checks by itself after [`DEFER_MAX`]. Group commit linger is different: while a batch waits for connections to
//! publish again, any other request may end the wait, so it wakes the loop.
//!
//! # Invariants
//! 1. Events are received in the order in which they were sent.
//! 2. An urgent event wakes one of the two threads immediately, which also handles every event before it.
//! 3. While the shard thread is writing the journal, the standby thread never sleeps without a timeout.

use std::collections::VecDeque;
use std::mem::{swap, take};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use mortarmq_node::OVERLAP_BYTES;

use crate::runtime::event::{Deferrable, Event};

/// The shard loop's receiving end.
pub(crate) struct Inbox {
    state: Arc<InboxState>,
    /// Events taken from the queue but not yet handled.
    taken: VecDeque<Event>,
}

/// The sending end.
pub(crate) struct EventSender(Arc<InboxState>);

/// Coordinates the two threads: the shard thread reports when it leaves the loop, and the standby thread waits on it.
#[derive(Clone)]
pub(crate) struct StandbyHandle(Arc<InboxState>);

/// Selects the events that wake a sleeping thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sleep {
    /// Every event.
    AnyEvent,
    /// A journal write is in flight. Deferrable events wait until they total [`OVERLAP_BYTES`].
    Writing,
    /// The next batch lingers for `publishers` connections. Publishes wait until all have arrived or they total [`OVERLAP_BYTES`].
    /// Any other request may end the linger.
    Lingering { publishers: u64 },
}

/// How the loop sleeps until its next turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SleepPlan {
    /// The timeout, after which work is due even without events.
    pub(crate) timeout: Duration,
    pub(crate) sleep: Sleep,
}

impl SleepPlan {
    /// The sleep used from the start of a journal write.
    pub(crate) const WRITING: Self = Self { timeout: DEFER_MAX, sleep: Sleep::Writing };
}

struct InboxState {
    queue: Mutex<EventQueue>,
    /// The shard thread sleeps on this.
    shard_wakeup: Condvar,
    /// The standby thread sleeps on this.
    standby_wakeup: Condvar,
}

#[derive(Default)]
struct EventQueue {
    events: VecDeque<Event>,
    /// A summary of the deferrable events in the queue.
    deferrable: Deferrable,
    /// Whether any queued event is urgent.
    is_urgent: bool,
    /// Whether requests go to another node, so that consumers gain nothing by waiting for this node's journal.
    is_following: bool,
    /// The shard thread's sleep mode, if it is asleep and has not been woken.
    shard_sleep: Option<Sleep>,
    /// Wakes the shard thread while it serves the sockets instead of sleeping.
    shard_waker: Option<Waker>,
    /// Whether the shard thread is busy with the journal.
    is_in_journal: bool,
    /// How many times it has left the loop for the journal.
    journal_jobs: u64,
    /// The standby thread's sleep mode, if it is asleep and has not been woken.
    standby_sleep: Option<Sleep>,
    /// The number of senders inside [`EventSender::send_together`].
    holds: usize,
    /// The number of live senders.
    senders: usize,
    /// Whether the receiving end still exists.
    is_open: bool,
}

/// Creates an inbox and returns both ends.
pub(crate) fn inbox() -> (EventSender, Inbox) {
    let queue = Mutex::new(EventQueue { senders: 1, is_open: true, ..EventQueue::default() });
    let state = Arc::new(InboxState { queue, shard_wakeup: Condvar::new(), standby_wakeup: Condvar::new() });
    (EventSender(Arc::clone(&state)), Inbox { state, taken: VecDeque::new() })
}

impl EventQueue {
    fn push(&mut self, event: Event, deferrable: Option<Deferrable>) {
        match deferrable {
            Some(deferrable) => self.deferrable.add(deferrable),
            None => self.is_urgent = true,
        }
        self.events.push_back(event);
    }

    /// Whether the queued events should wake a thread in this sleep mode.
    fn should_wake(&self, sleep: Sleep) -> bool {
        let is_worth_it = self.is_urgent || self.deferrable.bytes >= OVERLAP_BYTES;
        match sleep {
            Sleep::AnyEvent => is_worth_it || !self.events.is_empty(),
            Sleep::Writing => is_worth_it || (self.is_following && self.deferrable.has_others),
            Sleep::Lingering { publishers } => {
                is_worth_it || self.deferrable.has_others || self.deferrable.publishers >= publishers
            }
        }
    }

    /// The sleep state of the thread that runs the next turn.
    const fn sleeper(&mut self) -> &mut Option<Sleep> {
        if self.is_in_journal { &mut self.standby_sleep } else { &mut self.shard_sleep }
    }
}

impl InboxState {
    fn lock(&self) -> MutexGuard<'_, EventQueue> {
        // A panic elsewhere ends the process, so lock poisoning can be ignored.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake_if_due(&self, mut queue: MutexGuard<'_, EventQueue>) {
        let sleep = *queue.sleeper();
        if sleep.is_some_and(|sleep| queue.should_wake(sleep)) {
            self.wake(queue);
        }
    }

    /// Wakes the thread that runs the next turn, and clears its sleep state so that later senders skip the wake-up.
    fn wake(&self, mut queue: MutexGuard<'_, EventQueue>) {
        *queue.sleeper() = None;
        let sleeper = if queue.is_in_journal { &self.standby_wakeup } else { &self.shard_wakeup };
        let waker = queue.shard_waker.take();
        drop(queue);

        match waker {
            Some(waker) => waker.wake(),
            None => sleeper.notify_one(),
        }
    }
}

impl EventSender {
    /// Sends an event, or drops it if the loop has ended.
    pub(crate) fn send(&self, event: Event) {
        let deferrable = event.deferrable();
        let mut queue = self.0.lock();
        if !queue.is_open {
            return;
        }
        queue.push(event, deferrable);
        if queue.holds == 0 || queue.is_urgent {
            self.0.wake_if_due(queue);
        }
    }

    /// Runs `send`, which must not block. The requests that it sends wake no thread until it returns.
    pub(crate) fn send_together(&self, send: impl FnOnce()) {
        self.0.lock().holds += 1;
        send();

        let mut queue = self.0.lock();
        queue.holds -= 1;
        // Waiting for the other holds too could take forever, because they may overlap.
        self.0.wake_if_due(queue);
    }
}

impl Clone for EventSender {
    fn clone(&self) -> Self {
        self.0.lock().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl Drop for EventSender {
    fn drop(&mut self) {
        let mut queue = self.0.lock();
        queue.senders -= 1;
        if queue.senders == 0 {
            drop(queue);
            self.0.shard_wakeup.notify_one();
        }
    }
}

impl Inbox {
    /// Blocks the shard thread until there is work; it may wake spuriously. Returns `false` once no more events can arrive.
    pub(crate) fn wait(&mut self, plan: SleepPlan) -> bool {
        if !self.taken.is_empty() {
            return true;
        }
        let mut queue = self.state.lock();
        if !queue.should_wake(Sleep::AnyEvent) && queue.senders > 0 {
            queue.shard_sleep = Some(plan.sleep);
            (queue, _) =
                self.state.shard_wakeup.wait_timeout(queue, plan.timeout).unwrap_or_else(PoisonError::into_inner);
            queue.shard_sleep = None;
        }
        Self::take(&mut self.taken, &mut queue);
        !self.taken.is_empty() || queue.senders > 0
    }

    /// Like [`Self::wait`], for a shard thread that serves the sockets meanwhile. It is ready at the latest when `timeout` is.
    pub(crate) fn poll_wait(&self, context: &Context<'_>, sleep: Sleep, timeout: Poll<()>) -> Poll<()> {
        let mut queue = self.state.lock();
        let waits = timeout.is_pending() && !queue.should_wake(sleep);
        queue.shard_sleep = waits.then_some(sleep);
        queue.shard_waker = waits.then(|| context.waker().clone());

        if waits { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Requests another turn at once, from whichever thread is free.
    pub(crate) fn request_turn(&self) {
        self.state.lock().is_urgent = true;
    }

    /// Ends a turn. Events that were taken but not handled count as urgent, because their summary is lost.
    pub(crate) fn end_turn(&self) {
        if !self.taken.is_empty() {
            self.request_turn();
        }
    }

    pub(crate) fn set_following(&self, is_following: bool) {
        self.state.lock().is_following = is_following;
    }

    /// Returns the handle that coordinates the loop's two threads.
    pub(crate) fn standby_handle(&self) -> StandbyHandle {
        StandbyHandle(Arc::clone(&self.state))
    }

    /// Returns the next event without blocking.
    pub(crate) fn pop(&mut self) -> Option<Event> {
        if self.taken.is_empty() {
            Self::take(&mut self.taken, &mut self.state.lock());
        }
        self.taken.pop_front()
    }

    /// Takes all queued events. Reuses the previous buffer, unless a burst has made it large.
    fn take(taken: &mut VecDeque<Event>, queue: &mut EventQueue) {
        if taken.capacity() > KEPT_EVENTS {
            *taken = VecDeque::new();
        }
        swap(taken, &mut queue.events);
        (queue.deferrable, queue.is_urgent) = (Deferrable::default(), false);
    }
}

impl StandbyHandle {
    /// Records that the shard thread has released the loop to work on the journal.
    pub(crate) fn begin_journal_job(&self) {
        let mut queue = self.0.lock();
        queue.is_in_journal = true;
        queue.journal_jobs += 1;
        // A standby thread that is already polling for earlier writes covers this one too, and needs no wake-up.
        if queue.standby_sleep.is_some_and(|sleep| sleep != Sleep::Writing || queue.should_wake(sleep)) {
            self.0.wake(queue);
        }
    }

    /// Records that the shard thread is back, and queues the job's resulting event, if any.
    pub(crate) fn end_journal_job(&self, event: Option<Event>) {
        let mut queue = self.0.lock();
        queue.is_in_journal = false;
        if let Some(event) = event.filter(|_| queue.is_open) {
            queue.push(event, None);
        }
    }

    /// Blocks the standby thread until a turn is due while the shard thread is away. `plan` applies until the shard thread has
    /// returned. Returns `false` once the loop has ended.
    pub(crate) fn wait_as_standby(&self, mut plan: SleepPlan) -> bool {
        let mut queue = self.0.lock();
        let mut is_idle = false;
        while queue.is_open {
            if queue.is_in_journal && queue.should_wake(plan.sleep) {
                return true;
            }
            let journal_jobs = queue.journal_jobs;
            if is_idle {
                queue.standby_sleep = Some(Sleep::AnyEvent);
                queue = self.0.standby_wakeup.wait(queue).unwrap_or_else(PoisonError::into_inner);
            } else {
                queue.standby_sleep = Some(plan.sleep);
                (queue, _) =
                    self.0.standby_wakeup.wait_timeout(queue, plan.timeout).unwrap_or_else(PoisonError::into_inner);
            }
            let is_called = queue.standby_sleep.take().is_none();
            if queue.is_in_journal && !is_called {
                return true;
            }
            if queue.journal_jobs != journal_jobs || !queue.is_in_journal {
                plan = SleepPlan::WRITING;
            }
            is_idle = queue.journal_jobs == journal_jobs && !queue.is_in_journal;
        }
        false
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        let mut queue = self.state.lock();
        queue.is_open = false;
        let left = take(&mut queue.events);
        drop(queue);
        self.state.standby_wakeup.notify_one();
        // Dropping the events tells their requesters that no response will come.
        drop(left);
    }
}

#[cfg(test)]
impl Inbox {
    /// The next event, once it is there.
    pub(crate) fn next_within(&mut self, within: Duration) -> Option<Event> {
        let until = std::time::Instant::now() + within;
        loop {
            if let Some(event) = self.pop() {
                return Some(event);
            }
            let left = until.saturating_duration_since(std::time::Instant::now());
            if left.is_zero() || !self.wait(SleepPlan { timeout: left, sleep: Sleep::AnyEvent }) {
                return None;
            }
        }
    }
}

/// The longest that a request or a due timer waits during a journal write; a healthy disk finishes sooner. The standby thread
/// polls at this interval while batches are being written, and each poll costs as much as a message.
const DEFER_MAX: Duration = Duration::from_millis(5);
/// The largest event buffer that is kept for reuse.
const KEPT_EVENTS: usize = 4096;

#[cfg(test)]
mod tests;
