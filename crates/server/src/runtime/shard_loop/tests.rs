//! Tests of the shard loop, stepped by hand and on its real threads.

use super::{Channels, ShardLoop, WRITE_POLL_MAX};
use crate::cluster::peers::Peers;
use crate::disk::journal_writer::JournalJob;
use crate::disk::read_pool::{ReadQueues, ReadTask};
use crate::disk::segment_writer::{self, SegmentJob};
use crate::runtime::clock::NodeClock;
use crate::runtime::event::Event;
use crate::runtime::inbox::{EventSender, Sleep, inbox};
use crate::runtime::inboxes::Inboxes;
use crate::runtime::shard_threads;
use crate::runtime::shared::Status;
use crate::runtime::sockets::Sockets;
use crate::runtime::wake_batcher::{WakeTask, wake_batcher};
use mortarmq_node::{NodeConfig, NodeRecovery, Reply, Request, Response, StreamInput, ToConnection};
use mortarmq_service::pipeline::channel::{BacklogBudget, ConnectionReceiver, connection_channel};
use mortarmq_shard::PublishRunBuilder;
use mortarmq_shard::record::NewRecord;
use mortarmq_types::{ConnectionId, NodeId, Partition, ProducerId, ProducerSeq, TopicIncarnation};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const LONG: Duration = Duration::from_secs(20);
const CONNECTION: ConnectionId = ConnectionId::new(1);

/// A manually stepped shard loop and its channels.
struct Fixture {
    shard_loop: ShardLoop,
    events: EventSender,
    journal: Receiver<JournalJob>,
    segments: Receiver<SegmentJob>,
    receiver: ConnectionReceiver,
    _others: ([Receiver<ReadTask>; 4], Receiver<u64>, WakeTask),
}

impl Fixture {
    /// A leader with one connection.
    fn new() -> Self {
        let recovery = NodeRecovery::new(NodeConfig::new(NodeId::ZERO, [1; 16], 1)).expect("a valid configuration");
        let node = recovery.finish(NodeClock.now()).expect("nothing to recover");
        let ((events, inbox), (journal, written)) = (inbox(), channel());
        let ((segments, worked, _), (reads, read)) = (segment_writer::channel(), ReadQueues::new());
        let ((wake_batcher, round), (ready, is_ready)) = (wake_batcher(), sync_channel(1));
        let peers = Peers::default().sender(NodeId::new(0), Inboxes::new().0);
        let channels = Channels { events: inbox, journal, segments, reads, wake_batcher, peers, ready };
        let (sender, receiver) = connection_channel(&Arc::new(BacklogBudget::new(usize::MAX)));
        events.send(Event::Connected { connection: CONNECTION, sender });
        let shard_loop = ShardLoop::new(node, channels, Arc::new(Status::new()));
        let _others = (read, is_ready, round);
        let mut fixture = Self { shard_loop, events, journal: written, segments: worked, receiver, _others };
        while !fixture.shard_loop.node.is_ready() {
            fixture.turn();
        }
        fixture
    }

    /// Runs one turn of the loop, then its writers. Returns whether the loop continues.
    fn turn(&mut self) -> bool {
        let continues = self.shard_loop.wait_and_turn();
        self.write();
        for job in self.segments.try_iter() {
            self.events.send(match job {
                SegmentJob::Work { ticket, .. } => Event::SegmentsWritten { ticket },
                SegmentJob::CatchUp { .. } => unreachable!("a node that is alone catches up with nobody"),
                SegmentJob::Checkpoint { meta, .. } => {
                    Event::CheckpointWritten { log_index: meta.log_index, written: Default::default() }
                }
            });
        }
        continues
    }

    /// Writes the pending journal batches and returns their count.
    fn write(&self) -> usize {
        let appended = self.journal.try_iter().filter_map(|job| match job {
            JournalJob::Append { ready_number, .. } => Some(ready_number),
            JournalJob::Prepare | JournalJob::Release { .. } | JournalJob::Membership { .. } => None,
        });
        let took = Duration::from_secs(1);
        appended
            .map(|ready_number| self.events.send(Event::JournalWritten { ready_number, took, may_prepare: false }))
            .count()
    }

    fn request(&self, request: Request) {
        self.events.send(Event::Stream { connection: CONNECTION, input: StreamInput::Requests(vec![request]) });
    }

    fn replies(&mut self) -> Vec<Reply> {
        let sent = std::iter::from_fn(|| self.receiver.try_recv());
        sent.flat_map(|(_, sent)| if let ToConnection::Replies(replies) = sent { replies } else { Vec::new() })
            .collect()
    }

    fn declare(&mut self) -> TopicIncarnation {
        self.request(Request::Declare { name: "orders".to_owned(), partitions: 1, options: String::new() });
        loop {
            self.turn();
            if let Some(reply) = self.replies().pop() {
                let Ok(Response::Declared { topic, .. }) = reply.result else { panic!("{reply:?}") };
                return topic;
            }
        }
    }
}

fn publishes(topic: TopicIncarnation, count: u64) -> Request {
    let mut run = PublishRunBuilder::default();
    let (producer_id, producer_seq) = (ProducerId::ZERO, ProducerSeq::ZERO);
    let record = NewRecord { producer_id, producer_seq, key: b"", has_headers: false, body: &[0; 6] };
    (0..count).for_each(|_| run.add(topic, Partition::ANY, 0, 0, &record));
    Request::Publish(run.take().expect("at least one"))
}

#[test]
fn slow_journal_write_stops_polling() {
    let mut fixture = Fixture::new();
    let topic = fixture.declare();
    fixture.request(publishes(topic, 1));
    while !fixture.shard_loop.turns.is_journal_busy() {
        fixture.shard_loop.wait_and_turn();
    }
    fixture.shard_loop.load.begin_write(Instant::now() + Duration::from_secs(3600), 0, false);
    assert_eq!(fixture.shard_loop.sleep_plan().sleep, Sleep::Writing, "it has only just begun");
    fixture.shard_loop.load.begin_write(Instant::now(), 0, false);
    while fixture.shard_loop.load.write_age(Instant::now()) < WRITE_POLL_MAX {
        std::thread::yield_now();
    }
    assert_eq!(fixture.shard_loop.sleep_plan().sleep, Sleep::AnyEvent);
}

#[test]
fn rule_2_loop_runs_without_confirming_during_hung_write() {
    // Use the shard's real threads, with a journal that writes only when the test allows it.
    let mut fixture = Fixture::new();
    let topic = fixture.declare();
    fixture.request(publishes(topic, 1));
    let Fixture { shard_loop, events, journal, segments, mut receiver, _others } = fixture;
    let ((begins, begun), (go_on, may_continue)) = (channel(), channel::<()>());
    let write = move |job, _: &_| {
        let JournalJob::Append { ready_number, .. } = job else { return None };
        let _ = (begins.send(()), may_continue.recv());
        Some(Event::JournalWritten { ready_number, took: Duration::ZERO, may_prepare: false })
    };
    let threads = shard_threads::start(shard_loop, None, journal, write).expect("two threads");
    begun.recv_timeout(LONG).expect("the publish is being written");
    let ((sender, mut other), connection) =
        (connection_channel(&Arc::new(BacklogBudget::new(usize::MAX))), ConnectionId::new(2));
    let wait_for_response = |receiver: &mut ConnectionReceiver| {
        let since = Instant::now();
        while receiver.try_recv().is_none() {
            assert!(since.elapsed() < LONG, "no answer comes");
            std::thread::yield_now();
        }
    };
    events.send(Event::Connected { connection, sender });
    // The second ping has no urgent event ahead of it.
    for _ in 0..2 {
        events.send(Event::Stream { connection, input: StreamInput::Requests(vec![Request::Ping]) });
        wait_for_response(&mut other);
    }
    assert!(receiver.try_recv().is_none(), "P1: it is not on disk");
    drop(go_on);
    wait_for_response(&mut receiver);
    stop(&events, segments, threads);
}

fn stop(events: &EventSender, segments: Receiver<SegmentJob>, threads: [JoinHandle<()>; 2]) {
    events.send(Event::Stop);
    for job in segments {
        if let SegmentJob::Checkpoint { meta, .. } = job {
            events.send(Event::CheckpointWritten { log_index: meta.log_index, written: Default::default() });
        }
    }
    threads.into_iter().for_each(|thread| thread.join().expect("both end with the loop"));
}

#[test]
fn stop_flushes_batch_and_responds() {
    let mut fixture = Fixture::new();
    let topic = fixture.declare();
    fixture.request(publishes(topic, 10));
    while !fixture.shard_loop.turns.is_journal_busy() {
        fixture.shard_loop.wait_and_turn();
    }
    // In the same turn, the journal becomes idle and the next batch has fewer publishes than this one.
    assert_eq!(fixture.write(), 1);
    fixture.request(publishes(topic, 3));
    fixture.events.send(Event::Stop);
    assert!(fixture.shard_loop.wait_and_turn(), "three publishes are not answered yet");
    assert_eq!((fixture.shard_loop.node.is_collecting(), fixture.write()), (false, 1), "they wait for no others");
    while fixture.turn() {}
    assert_eq!(fixture.replies().iter().filter(|reply| reply.result.is_ok()).count(), 13);
}

#[test]
fn rule_2_borrowed_sockets_are_served_during_hung_write() {
    let mut fixture = Fixture::new();
    let topic = fixture.declare();
    let Fixture { shard_loop, events, journal, segments, mut receiver, _others } = fixture;
    let sockets = Sockets::start(1).unwrap();

    // A write hangs until the sender of a queued gate is dropped.
    let (gates, queued_gates) = channel::<Receiver<()>>();
    let write = move |job, _: &_| {
        let JournalJob::Append { ready_number, .. } = job else { return None };
        let _ = queued_gates.try_recv().map(|gate| gate.recv());
        Some(Event::JournalWritten { ready_number, took: Duration::ZERO, may_prepare: false })
    };
    let threads = shard_threads::start(shard_loop, sockets.loan(), journal, write).unwrap();

    let shard_thread = threads[0].thread().id();
    let sender = events.clone();
    let publish = move || {
        sender.send(Event::Stream { connection: CONNECTION, input: StreamInput::Requests(vec![publishes(topic, 1)]) })
    };
    let (report, reported) = channel();
    sockets.spawn(async move {
        while std::thread::current().id() != shard_thread {
            publish();
            poll_fn(|context| receiver.poll_recv(context)).await.unwrap();
        }

        let (hang, gate) = channel();
        gates.send(gate).unwrap();
        publish();
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert!(receiver.try_recv().is_none(), "P1: it is not on disk");

        drop(hang);
        report.send(poll_fn(|context| receiver.poll_recv(context)).await).unwrap();
    });

    let response = reported.recv_timeout(LONG).expect("the task moved to the shard thread, and back");
    assert!(matches!(response, Some((_, ToConnection::Replies(replies))) if replies[0].result.is_ok()));
    stop(&events, segments, threads);
}

#[test]
fn p1_large_batch_is_written_while_the_previous_one_is_answered() {
    let mut fixture = Fixture::new();
    let topic = fixture.declare();
    while fixture.shard_loop.turns.is_journal_busy() {
        fixture.turn();
    }
    fixture.request(publishes(topic, 10));
    fixture.shard_loop.turn();
    fixture.request(publishes(topic, 1000));
    assert_eq!(fixture.write(), 1);

    fixture.shard_loop.turn();
    assert!(fixture.shard_loop.turns.is_journal_busy() && fixture.replies().is_empty(), "the write starts first");
    fixture.shard_loop.turn();
    assert_eq!(fixture.replies().len(), 10, "only the first batch is on disk");

    assert_eq!(fixture.write(), 1);
    fixture.shard_loop.turn();
    assert_eq!(fixture.replies().len(), 1000);
}

#[test]
fn idle_loop_prepares_one_piece_of_the_journal_at_a_time() {
    let mut fixture = Fixture::new();
    while fixture.shard_loop.turns.is_journal_busy() {
        fixture.turn();
    }

    for _ in 0..2 {
        fixture.events.send(Event::JournalPrepared);
        (0..4).for_each(|_| assert!(fixture.shard_loop.wait_and_turn()));
        assert!(matches!(fixture.journal.try_iter().collect::<Vec<_>>()[..], [JournalJob::Prepare]));
    }
}
