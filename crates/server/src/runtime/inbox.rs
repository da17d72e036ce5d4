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
use std::time::Duration;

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
    /// A journal write is in flight. Deferrable events wait until they total [`WAKE_BYTES`].
    Writing,
    /// The next batch lingers for `publishers` connections. Publishes wait until all have arrived or they total [`WAKE_BYTES`].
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
    /// Whether the shard thread is busy with the journal.
    is_in_journal: bool,
    /// How many times it has left the loop for the journal.
    journal_jobs: u64,
    /// The standby thread's sleep mode, if it is asleep and has not been woken.
    standby_sleep: Option<Sleep>,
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
        let is_worth_it = self.is_urgent || self.deferrable.bytes >= WAKE_BYTES;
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

    /// Wakes the thread that runs the next turn, and clears its sleep state so that later senders skip the wake-up.
    fn wake(&self, mut queue: MutexGuard<'_, EventQueue>) {
        *queue.sleeper() = None;
        let sleeper = if queue.is_in_journal { &self.standby_wakeup } else { &self.shard_wakeup };
        drop(queue);
        sleeper.notify_one();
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
        let sleep = *queue.sleeper();
        if sleep.is_some_and(|sleep| queue.should_wake(sleep)) {
            self.0.wake(queue);
        }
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
        if queue.events.is_empty() && queue.senders > 0 {
            queue.shard_sleep = Some(plan.sleep);
            (queue, _) =
                self.state.shard_wakeup.wait_timeout(queue, plan.timeout).unwrap_or_else(PoisonError::into_inner);
            queue.shard_sleep = None;
        }
        Self::take(&mut self.taken, &mut queue);
        !self.taken.is_empty() || queue.senders > 0
    }

    /// Ends a turn. Events that were taken but not handled count as urgent, because their summary is lost.
    pub(crate) fn end_turn(&self) {
        if !self.taken.is_empty() {
            self.state.lock().is_urgent = true;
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
/// At this many bytes of requests, it pays to build their commands during the journal write rather than after it. That is about
/// a hundred small messages, which cost many times as much as the wake-up.
const WAKE_BYTES: usize = 32 << 10;
/// The largest event buffer that is kept for reuse.
const KEPT_EVENTS: usize = 4096;

#[cfg(test)]
mod tests {
    use super::{EventSender, Sleep, SleepPlan, WAKE_BYTES, inbox};
    use crate::runtime::event::Event;
    use bytes::Bytes;
    use mortarmq_node::{Request, StreamInput};
    use mortarmq_shard::PublishRun;
    use mortarmq_types::{ConnectionId, TopicIncarnation};
    use std::time::{Duration, Instant};

    const LONG: Duration = Duration::from_secs(20);

    fn ping(number: u64) -> Event {
        Event::Stream { connection: ConnectionId::new(number), input: StreamInput::Requests(vec![Request::Ping]) }
    }

    fn heavy() -> Event {
        let names = vec!["n".repeat(WAKE_BYTES)];
        Event::Stream {
            connection: ConnectionId::new(1),
            input: StreamInput::Requests(vec![Request::Metadata { names }]),
        }
    }

    fn publish(count: u32) -> Request {
        Request::Publish(PublishRun { topic: TopicIncarnation::new(1), count, commands: Bytes::new() })
    }

    fn publishes(count: u32) -> Event {
        Event::Stream { connection: ConnectionId::new(1), input: StreamInput::Requests(vec![publish(count)]) }
    }

    /// Whether `event` wakes a loop in the given sleep mode.
    fn wakes(sender: &EventSender, sleep: Sleep, event: Event) -> bool {
        *sender.0.lock().sleeper() = Some(sleep);
        sender.send(event);
        sender.0.lock().sleeper().take().is_none()
    }

    const fn long(sleep: Sleep) -> SleepPlan {
        SleepPlan { timeout: LONG, sleep }
    }

    fn until(holds: impl Fn() -> bool) {
        let begun = Instant::now();
        while !holds() {
            assert!(begun.elapsed() < LONG, "it does not come to that");
            std::thread::yield_now();
        }
    }

    /// Puts a standby thread to sleep with `plan`, runs `action`, and returns how long the thread took to get a turn.
    fn standby_delay(
        plan: SleepPlan,
        is_in_journal: bool,
        action: impl FnOnce(&EventSender, &super::StandbyHandle),
    ) -> Duration {
        let (sender, inbox) = inbox();
        let (presence, begun) = (inbox.standby_handle(), Instant::now());
        if is_in_journal {
            presence.begin_journal_job();
        }
        std::thread::scope(|scope| {
            // Dropping the inbox ends the standby thread, even if an assertion fails.
            let _inbox = inbox;
            let standby = scope.spawn(|| presence.wait_as_standby(plan));
            until(|| standby.is_finished() || sender.0.lock().standby_sleep.is_some());
            action(&sender, &presence);
            until(|| standby.is_finished());
            assert!(standby.join().expect("it does not panic"), "it has a turn");
        });
        begun.elapsed()
    }

    #[test]
    fn any_event_wakes_idle_loop() {
        for event in [ping(1), Event::Stop] {
            let ((sender, mut inbox), begun) = (inbox(), Instant::now());
            std::thread::scope(|scope| {
                scope.spawn(move || assert!(inbox.wait(long(Sleep::AnyEvent))));
                until(|| sender.0.lock().shard_sleep.is_some());
                sender.send(event);
            });
            assert!(begun.elapsed() < LONG);
        }
    }

    #[test]
    fn urgent_event_wakes_standby() {
        assert!(standby_delay(long(Sleep::Writing), true, |sender, _| sender.send(Event::Stop)) < LONG);
        let before = |sender: &EventSender, presence: &super::StandbyHandle| {
            sender.send(Event::Stop);
            assert!(sender.0.lock().standby_sleep.is_some(), "the shard's thread is there");
            presence.begin_journal_job();
        };
        assert!(standby_delay(long(Sleep::Writing), false, before) < LONG);
    }

    #[test]
    fn rule_2_hung_write_wakes_standby() {
        let after_a_quiet_time = |sender: &EventSender, presence: &super::StandbyHandle| {
            until(|| sender.0.lock().standby_sleep == Some(Sleep::AnyEvent));
            presence.begin_journal_job();
        };
        assert!(standby_delay(SleepPlan::WRITING, false, after_a_quiet_time) < LONG);
        // The standby thread began a long sleep during a write that has since finished.
        let next_write = |_: &EventSender, presence: &super::StandbyHandle| {
            presence.end_journal_job(None);
            presence.begin_journal_job();
        };
        assert!(standby_delay(long(Sleep::AnyEvent), true, next_write) < LONG);
    }

    #[test]
    fn leftover_events_do_not_wait_for_journal() {
        let (sender, mut inbox) = inbox();
        (1..=2).for_each(|number| sender.send(ping(number)));
        assert!(inbox.pop().is_some());
        inbox.end_turn();
        assert!(sender.0.lock().should_wake(Sleep::Writing) && sender.0.lock().should_wake(Sleep::AnyEvent));
    }

    #[test]
    fn only_urgent_or_bulk_events_wake_during_write() {
        let wakes = |event| {
            let (sender, inbox) = inbox();
            inbox.standby_handle().begin_journal_job();
            wakes(&sender, Sleep::Writing, event)
        };
        assert!(!wakes(ping(1)), "it joins the next batch anyway");
        assert!(!wakes(Event::SegmentsWritten { ticket: 1 }));
        assert!(wakes(Event::JournalWritten { ready_number: 1, took: LONG }));
        assert!(wakes(Event::Stream { connection: ConnectionId::new(1), input: StreamInput::Close }));
        assert!(!wakes(publishes(1000)) && !wakes(ping(2)));
        assert!(wakes(heavy()), "its commands are made while the journal writes");
    }

    #[test]
    fn follower_defers_only_publishes() {
        let (sender, inbox) = inbox();
        inbox.set_following(true);

        assert!(!wakes(&sender, Sleep::Writing, publishes(1)));
        assert!(wakes(&sender, Sleep::Writing, ping(1)));
    }

    #[test]
    fn linger_defers_only_publishes() {
        let linger = Sleep::Lingering { publishers: 3 };
        let (sender, mut inbox) = inbox();
        assert!(!wakes(&sender, linger, publishes(2)));
        assert!(!wakes(&sender, linger, publishes(2)));
        assert!(!wakes(&sender, linger, Event::SegmentsWritten { ticket: 1 }));
        assert!(wakes(&sender, linger, publishes(1)), "three were waited for");
        while inbox.pop().is_some() {}
        assert!(!wakes(&sender, linger, publishes(4)), "that is one");
        assert!(wakes(&sender, linger, ping(1)), "what is asked beside may end what the batch waits for");
        while inbox.pop().is_some() {}
        let mixed = vec![publish(1), Request::Ping, publish(1)];
        assert!(wakes(
            &sender,
            linger,
            Event::Stream { connection: ConnectionId::new(1), input: StreamInput::Requests(mixed) }
        ));
        while inbox.pop().is_some() {}
        assert!(wakes(&sender, linger, Event::Stream { connection: ConnectionId::new(1), input: StreamInput::Close }));
    }

    #[test]
    fn deferral_is_bounded() {
        assert!(standby_delay(SleepPlan::WRITING, true, |sender, _| sender.send(ping(1))) < LONG);
    }

    #[test]
    fn events_come_in_their_order_and_all_at_once() {
        let (sender, mut inbox) = inbox();
        for number in 0..100 {
            sender.send(ping(number));
        }
        assert!(inbox.wait(long(Sleep::Writing)), "what is there is taken without sleep");
        sender.send(ping(100));
        for number in 0..=100 {
            let Some(Event::Stream { connection, .. }) = inbox.pop() else { panic!("{number} is there") };
            assert_eq!(connection, ConnectionId::new(number));
        }
        assert!(inbox.pop().is_none());
    }

    #[test]
    fn both_ends_detect_close() {
        let (sender, mut inbox) = inbox();
        let other = sender.clone();
        drop(sender);
        assert!(inbox.wait(SleepPlan { timeout: Duration::ZERO, sleep: Sleep::AnyEvent }), "one is left");
        other.send(ping(1));
        drop(other);
        assert!(inbox.wait(long(Sleep::AnyEvent)) && inbox.pop().is_some(), "what was sent is taken");
        assert!(!inbox.wait(long(Sleep::AnyEvent)));

        let (sender, mut inbox) = super::inbox();
        let (responder, mut asked) = tokio::sync::oneshot::channel();
        sender.send(Event::Gauges { responder });
        assert!(inbox.wait(long(Sleep::AnyEvent)));
        let (later, mut never) = tokio::sync::oneshot::channel();
        sender.send(Event::Gauges { responder: later });
        drop(inbox);
        let (last, mut neither) = tokio::sync::oneshot::channel();
        sender.send(Event::Gauges { responder: last });
        for responder in [&mut asked, &mut never, &mut neither] {
            assert!(matches!(responder.try_recv(), Err(tokio::sync::oneshot::error::TryRecvError::Closed)));
        }
    }
}
