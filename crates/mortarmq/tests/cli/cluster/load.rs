//! A recorded load: one producer and one consumer of the topic `load`, which run until they are stopped.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mortarmq_client::{Client, ClientOptions, ConsumerOptions, Message, ProducerOptions, Recording};
use mortarmq_history::{Balance, Counters, End, Options, Record, Recorder};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::LONG;
use super::machines::{Machines, client_options};
use crate::support::{run, wait_for};

pub(super) struct Load {
    state: Arc<State>,
    producer: JoinHandle<Duration>,
    consumer: JoinHandle<()>,
    recorder: Recorder,
    history: PathBuf,
    runtime: Runtime,
}

#[derive(Default)]
struct State {
    /// The messages `1..=confirmed` are confirmed.
    confirmed: AtomicU64,
    stops_producing: AtomicBool,
    stops_consuming: AtomicBool,
}

impl Load {
    pub(super) fn start(machines: &Machines) -> Self {
        let history = PathBuf::from(machines.path("history.jsonl"));
        let recorder = Recorder::create(&history, Options::default()).expect("a file of our own");
        let options = ClientOptions {
            recording: Some(Recording::by_header(recorder.clone(), "id")),
            ..client_options(&machines.servers())
        };
        let (runtime, state) = (Runtime::new().expect("a runtime"), Arc::<State>::default());
        let connect = || runtime.block_on(Client::connect(options.clone())).expect("a node is up");
        let (of_producer, of_consumer) = (connect(), connect());
        runtime.block_on(of_producer.declare_topic("load", Default::default())).expect("a majority is up");
        let producer = runtime.spawn(produce(of_producer, Arc::clone(&state)));
        let consumer = runtime.spawn(consume(of_consumer, Arc::clone(&state)));
        let load = Self { state, producer, consumer, recorder, history, runtime };
        load.go_on();
        load
    }

    pub(super) fn confirmed(&self) -> u64 {
        self.state.confirmed.load(Ordering::SeqCst)
    }

    /// Waits until some more messages are confirmed.
    pub(super) fn go_on(&self) {
        let goal = self.confirmed() + 50;
        wait_for(LONG, || (self.confirmed() >= goal).then_some(()));
    }

    /// Drains the topic and has the checker judge the history. Returns the longest wait for a confirmation.
    pub(super) fn check(self, machines: &Machines) -> Duration {
        let Self { state, producer, consumer, recorder, history, runtime } = self;
        state.stops_producing.store(true, Ordering::SeqCst);
        let longest = runtime.block_on(producer).expect("the producer succeeds");
        let path = wait_for(LONG, || {
            machines.balance()?.paths.into_iter().find(|path| path.topic == "load" && path.depth == 0)
        });
        state.stops_consuming.store(true, Ordering::SeqCst);
        runtime.block_on(consumer).expect("the consumer succeeds");
        assert_eq!([path.produced, path.delivered], [state.confirmed.load(Ordering::SeqCst); 2]);
        let counters = Counters {
            produced: path.produced,
            delivered: path.delivered,
            dropped: path.dropped,
            dlq: path.dlq,
            depth: 0,
        };
        let balance = vec![Balance { path: path.path().into(), counters }];
        recorder.record(&Record::End(End { at: Recording::now_ns(), drained: true, balance }));
        recorder.finish().expect("the disk has room");
        let checked = run(&["check", "--strict", history.to_str().expect("text")]);
        assert!(
            checked.code == Some(0) && checked.stdout.lines().next().is_some_and(|line| line.contains("OK")),
            "{checked:?}"
        );
        longest
    }
}

async fn produce(client: Client, state: Arc<State>) -> Duration {
    let producer = client.producer("load", ProducerOptions::default()).await.expect("the topic exists");
    let mut longest = Duration::ZERO;
    while !state.stops_producing.load(Ordering::SeqCst) {
        let (number, begun) = ((state.confirmed.load(Ordering::SeqCst) + 1).to_string(), Instant::now());
        producer.publish(Message::of(number.as_bytes()).header("id", number.as_bytes())).await.expect("it is retried");
        longest = longest.max(begun.elapsed());
        state.confirmed.fetch_add(1, Ordering::SeqCst);
    }
    client.close().await;
    longest
}

async fn consume(client: Client, state: Arc<State>) {
    let options = ConsumerOptions::default().set("max_attempts", 0).set("lease_ms", 5000);
    let mut consumer = client.consumer("load", "workers", options).await.expect("the topic exists");
    while !state.stops_consuming.load(Ordering::SeqCst) {
        if let Ok(delivery) = tokio::time::timeout(Duration::from_millis(100), consumer.next()).await {
            // The history records the result.
            let _ = delivery.expect("the consumer goes on").expect("and does not fail").ack().await;
        }
    }
    consumer.close().await.expect("a majority is up");
    client.close().await;
}
