//! Reads of a long history: what they cost, and that the cached summaries give what the ledger has.

use mortarmq_calls::{ErrorCode, JobAddress, SavedValues, queries};
use mortarmq_node::{AdminOperation, Delivery, QueryResponse};
use mortarmq_shard::SettleKind;
use mortarmq_shard::command::Rewind;
use mortarmq_shard::ledger::{SaveEvent, SavedValue};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{Partition, Seq};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::support::{CONNECTION, Rig, RigOptions, publish, settle, subscribe};

/// A node with one job, which is running.
struct Job {
    rig: Rig,
    delivery: Delivery,
}

impl Job {
    fn new(settings: &Value) -> Self {
        let options = RigOptions { segment_bytes: 256 << 10, journal_file_bytes: 8 << 20, ..RigOptions::DEFAULT };
        let mut rig = Rig::start(&MemoryDisk::new(), options).unwrap();
        rig.connect(CONNECTION);
        let topic = rig.declare_with("orders", 1, &settings.to_string()).unwrap();
        rig.request(CONNECTION, vec![subscribe(topic, "default", 1, 1, 1), publish(topic, 0, 0..1, b"")]).unwrap();
        rig.advance(10).unwrap();

        let delivery = rig.take_deliveries().pop().unwrap();
        Self { rig, delivery }
    }

    fn settle(&mut self, kind: SettleKind) {
        self.rig.request(CONNECTION, vec![settle(1, &self.delivery, kind)]).unwrap();
    }

    fn save(&mut self, events: &[SaveEvent<'_>]) {
        self.settle(SettleKind::Save {
            values: events.iter().map(|event| event.encode().unwrap()).collect(),
            is_advanced: false,
        });
    }

    fn await_delivery(&mut self) {
        self.rig.advance(10).unwrap();
        self.delivery = self.rig.take_deliveries().pop().unwrap();
    }

    fn saved(&mut self, name: Option<&str>) -> SavedValues {
        let query = queries::Saved { job: address(), name: name.map(str::to_owned), max_bytes: None, before: None };
        self.rig.query(query.into()).unwrap().typed().result.unwrap()
    }

    fn status(&mut self) -> mortarmq_admin_api::JobView {
        match self.rig.query(queries::Job { job: address() }.into()).unwrap().result.unwrap() {
            QueryResponse::Job(job) => job.view,
            other => panic!("{other:?}"),
        }
    }

    /// Lets the job die, and sends its retry from a step twice. Returns `false` if the job has no such step.
    fn retry_from(&mut self, step: &str) -> bool {
        let Some(saves) = self.saved(Some(step)).saves_since else { return false };
        self.settle(SettleKind::DeadLetter { error: String::new() });

        let dead_letter = Seq::new(self.status().dead_letter.unwrap().sequence);
        let rewind = Some(Rewind { step: step.to_owned(), saves });
        let retry = AdminOperation::RetryJob { job: address(), dead_letter, rewind };
        for _ in 0..2 {
            self.rig.admin(retry.clone()).unwrap().result.unwrap();
        }
        self.await_delivery();
        true
    }

    /// The bytes that an action reads from the disk.
    fn cost(&mut self, action: impl FnOnce(&mut Self)) -> u64 {
        let before = self.rig.disk.read_bytes();
        action(self);
        self.rig.disk.read_bytes() - before
    }
}

fn address() -> JobAddress {
    JobAddress { topic: "orders".into(), group: None, partition: Partition::ZERO, seq: Seq::FIRST, incarnation: None }
}

const fn value<'a>(name: &'a str, json: &'a str) -> SaveEvent<'a> {
    SaveEvent::Value(SavedValue { number: 0, name, json })
}

#[test]
fn burst_of_signals_fills_no_more_than_one_batch() {
    let Job { mut rig, .. } = Job::new(&json!({}));
    let queries = 1000..1012;
    for query in queries.clone() {
        let detail = format!("{query}\n{}", "7".repeat(1 << 20));
        rig.node.handle_admin(rig.now, query, AdminOperation::Signal { job: address(), detail });
    }
    rig.advance(10).unwrap();

    let refusals = Vec::from_iter(queries.map(|query| rig.queries[&query].result.as_ref().err().map(|it| it.code)));
    assert_eq!(refusals, [[None; 4], [Some(ErrorCode::Backpressure); 4], [Some(ErrorCode::Backpressure); 4]].concat());
}

#[test]
fn repeated_read_costs_only_what_is_new() {
    let mut job = Job::new(&json!({}));
    let cursor = "7".repeat(4000);
    job.save(&[value("cursor", &cursor); 250]);

    let reads: [fn(&mut Job); 3] = [
        |job| assert!(job.status().started_at_ms.is_some()),
        |job| assert!(job.saved(Some("missing")).is_complete),
        |job| assert_eq!(job.saved(None).values.len(), 1),
    ];
    for (index, read) in reads.into_iter().enumerate() {
        read(&mut job);
        job.save(&[value("cursor", &cursor)]);
        let bytes = job.cost(read);
        assert!(bytes < 80 << 10, "read {index} took {bytes} bytes, of a history of 1 MB");
    }
}

#[test]
fn each_page_is_read_once_more() {
    let mut job = Job::new(&json!({}));
    let json = "7".repeat(50_000);
    let names = Vec::from_iter((0..20).map(|page| page.to_string()));
    for name in &names {
        job.save(&[SaveEvent::Page(SavedValue { number: 0, name, json: &json })]);
    }

    let bytes = job.cost(|job| {
        for name in &names {
            assert_eq!(job.saved(Some(name)).values, [(name.clone(), json.clone())]);
        }
    });
    assert!(bytes < 2_100_000, "1 MB of pages took {bytes} bytes");
}

#[test]
fn status_keeps_an_error_that_many_events_have_followed() {
    let mut job = Job::new(&json!({}));
    job.settle(SettleKind::Nack { delay_ms: 1, error: "the bank is down".into() });
    for _ in 0..50 {
        job.await_delivery();
        assert_eq!(job.status().last_error.as_deref(), Some("the bank is down"));
        job.settle(SettleKind::Postpone { delay_ms: 1 });
    }

    job.await_delivery();
    let started = job.status().started_at_ms;
    job.save(&[value("cursor", "1"); 100]);
    assert!(started.is_some() && job.status().started_at_ms == started);
}

#[test]
fn cached_values_leave_with_their_history() {
    let mut job = Job::new(&json!({"retention_bytes": 100_000, "lease_ms": 600_000}));
    job.save(&[value("first", "1"); 20]);
    assert!(job.saved(None).is_complete);

    for _ in 0..10 {
        job.save(&[value("cursor", &"7".repeat(60_000))]);
    }
    job.rig.advance(2500).unwrap();
    job.rig.node.handle_checkpoint_request(job.rig.now);
    job.rig.pump().unwrap();

    let SavedValues { values, is_complete, .. } = job.saved(None);
    assert_eq!((values.len(), is_complete), (1, false));
}

/// The live names, oldest first: each with its value, and the number of states before its first save.
type Model = Vec<(&'static str, String, usize)>;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn retry_from_step_returns_to_the_state_before_its_first_save(
        actions in proptest::collection::vec((0..6, proptest::sample::select(&["a", "a/x", "a/y", "b"][..])), 40..60),
    ) {
        let mut job = Job::new(&json!({}));
        let mut states = vec![Model::new()];
        for (step, (action, name)) in actions.into_iter().enumerate() {
            let mut model = states.last().unwrap().clone();
            let first_save = model.iter().find(|live| live.0 == name).map(|live| live.2);
            if action == 0 {
                prop_assert_eq!(job.retry_from(name), first_save.is_some());
                states.truncate(first_save.unwrap_or(states.len()));
            } else if action == 1 {
                job.save(&[SaveEvent::Drop { number: 0, prefix: name }]);
                model.retain(|live| !live.0.starts_with(name));
                states.push(model);
            } else {
                job.save(&[value(name, &step.to_string())]);
                model.retain(|live| live.0 != name);
                model.push((name, step.to_string(), first_save.unwrap_or(states.len())));
                states.push(model);
            }

            let expected = states.last().unwrap().iter().map(|(name, json, _)| ((*name).to_owned(), json.clone()));
            prop_assert_eq!(job.saved(None).values, Vec::from_iter(expected));
        }
    }
}
