//! A recorded load: one producer and one consumer of the topic `load`, which run until they are stopped.

use std::sync::Arc;
use std::time::Duration;

use mortarmq_check::{AsText, Options, Verdict};
use mortarmq_client::{ConsumerOptions, TopicOptions};
use mortarmq_testbed::workload::{Clients, Draft, History, Tally, Traffic, Workload};
use tokio::runtime::Runtime;

use super::LONG;
use super::machines::{Machines, client_options};
use crate::support::wait_for;

pub(super) struct Load {
    clients: Clients,
    pub(super) tally: Arc<Tally>,
    history: History,
    runtime: Runtime,
}

impl Load {
    pub(super) fn start(machines: &Machines) -> Self {
        Self::start_on(machines, &machines.servers())
    }

    /// As [`Self::start`], with clients that know only these servers.
    pub(super) fn start_on(machines: &Machines, servers: &str) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let history = History::create(machines.path("history.jsonl").as_ref()).expect("a file of our own");
        let tally = Arc::new(Tally::default());
        let workload = Workload::new("load", history.attach(client_options(servers)), tally.clone());

        let mut clients = Clients::new(&workload);
        runtime.block_on(async {
            workload.create_topic(TopicOptions::default()).await.expect("a majority is up");

            let options = ConsumerOptions::default().set("max_attempts", 0).set("lease_ms", 5000);
            let subscription = workload.subscribe("consumer", "workers", options).await.expect("the topic exists");
            clients.consumers.spawn(subscription.consume(|received| async move { received.ack().await }));

            let one_at_a_time = Traffic { max_outstanding: 1, ..Traffic::default() };
            let numbers = (1_u64..).map(|number| vec![Draft::new(number.to_string(), 0)]);
            clients.producers.spawn(workload.produce("producer".to_owned(), one_at_a_time, numbers));
        });

        let load = Self { clients, tally, history, runtime };
        load.go_on();
        load
    }

    /// The messages with the ids `1..=confirmed` are confirmed.
    pub(super) fn confirmed(&self) -> u64 {
        self.tally.counts().publishes
    }

    /// Waits until some more messages are confirmed.
    pub(super) fn go_on(&self) {
        let goal = self.confirmed() + 50;
        wait_for(LONG, || (self.confirmed() >= goal).then_some(()));
    }

    /// Drains the topic and has the checker judge the history. Returns the longest wait for a confirmation.
    pub(super) fn check(mut self, machines: &Machines) -> Duration {
        self.runtime.block_on(self.clients.stop_producers()).expect("the producer succeeds");
        let path = wait_for(LONG, || {
            machines.balance()?.paths.into_iter().find(|path| path.topic == "load" && path.depth == 0)
        });
        self.runtime.block_on(self.clients.stop_consumers()).expect("the consumer succeeds");
        assert_eq!([path.produced, path.delivered], [self.confirmed(); 2]);

        self.history.record_end(&[path]);
        let report = self.history.check(&Options { is_strict: true, ..Options::default() }).expect("a whole history");
        assert!(report.verdict == Verdict::Ok, "{}", AsText(&report));
        self.tally.longest_silence()
    }
}
