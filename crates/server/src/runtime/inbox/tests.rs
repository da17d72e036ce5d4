//! Tests of the order of events, and of the events that wake each thread.

use super::{EventSender, OVERLAP_BYTES, Sleep, SleepPlan, inbox};
use crate::runtime::event::Event;
use bytes::Bytes;
use mortarmq_node::{Request, StreamInput};
use mortarmq_shard::PublishRun;
use mortarmq_types::{ConnectionId, TopicIncarnation};
use std::assert_matches;
use std::time::{Duration, Instant};

const LONG: Duration = Duration::from_secs(20);

fn ping(number: u64) -> Event {
    Event::Stream { connection: ConnectionId::new(number), input: StreamInput::Requests(vec![Request::Ping]) }
}

fn heavy() -> Event {
    let names = vec!["n".repeat(OVERLAP_BYTES)];
    Event::Stream { connection: ConnectionId::new(1), input: StreamInput::Requests(vec![Request::Metadata { names }]) }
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
    assert!(wakes(Event::JournalWritten { ready_number: 1, took: LONG, may_prepare: false }));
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
        assert_matches!(responder.try_recv(), Err(tokio::sync::oneshot::error::TryRecvError::Closed));
    }
}

#[test]
fn requests_that_are_sent_together_wake_the_loop_once_all_are_there() {
    let (sender, _inbox) = inbox();
    sender.send_together(|| {
        assert!(!wakes(&sender, Sleep::AnyEvent, publishes(1)));
        *sender.0.lock().sleeper() = Some(Sleep::AnyEvent);
    });
    assert_eq!(sender.0.lock().sleeper().take(), None);

    sender.send_together(|| assert!(wakes(&sender, Sleep::AnyEvent, Event::Stop), "invariant 2"));
}
