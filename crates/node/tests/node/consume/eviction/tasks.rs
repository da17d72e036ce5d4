//! The findings and the times of a task, whose rules take minutes.

use mortarmq_admin_api::{Finding, FindingKind, MessageId, TaskView};
use mortarmq_calls::{TaskFindings, TaskSelection};
use mortarmq_node::{Delivery, Query, QueryResponse};
use mortarmq_shard::ledger::SavedValue;
use mortarmq_shard::{SettleKind, Times};
use serde_json::json;

use super::Queue;
use crate::support::{publish_timed, settle};

/// Also the worker's subscription.
const WINDOW: u16 = 200;
const HOUR_MS: u64 = 3_600_000;

impl Queue {
    fn task(backoff_ms: u64) -> Self {
        let mut task = Self::new(json!({
            "preset": "jobs", "lease_ms": HOUR_MS, "retry_backoff_base_ms": backoff_ms, "retry_backoff_max_ms": backoff_ms,
        }));
        task.join(WINDOW);
        task
    }

    /// Enqueues jobs, and returns their deliveries.
    fn start(&mut self, jobs: u64) -> Vec<Delivery> {
        self.publish(0..jobs, 0);
        let deliveries = self.rig.take_deliveries();
        assert_eq!(deliveries.len() as u64, jobs);
        deliveries
    }

    fn end(&mut self, deliveries: &[Delivery], kind: &SettleKind) {
        for delivery in deliveries {
            assert_eq!(self.request(settle(WINDOW, delivery, kind.clone())), []);
        }
    }

    fn run(&mut self, jobs: u64, kind: &SettleKind) {
        let deliveries = self.start(jobs);
        self.end(&deliveries, kind);
    }

    /// Ends every retry that comes in the next seconds.
    fn retry_for(&mut self, seconds: u64, kind: &SettleKind) {
        for _ in 0..seconds {
            self.rig.advance(1000).unwrap();
            let deliveries = self.rig.take_deliveries();
            self.end(&deliveries, kind);
        }
    }

    fn ask(&mut self, query: Query) -> QueryResponse {
        self.rig.query(query).unwrap().result.unwrap()
    }

    fn task_findings(&mut self) -> TaskFindings {
        let QueryResponse::TaskFindings(found) = self.ask(Query::TaskFindings { visible: None }) else { panic!() };
        found
    }

    fn task_findings_after(&mut self, seconds: u64) -> Vec<Finding> {
        self.rig.advance(seconds * 1000).unwrap();
        self.task_findings().view.findings
    }

    fn view(&mut self) -> TaskView {
        let query = Query::Tasks(TaskSelection { limit: 1, ..TaskSelection::default() });
        let QueryResponse::Tasks(mut view) = self.ask(query) else { panic!() };
        view.tasks.remove(0)
    }

    fn wait_for_children(&mut self, parent: &Delivery, children: &[&Delivery]) {
        let ids: Vec<_> = children.iter().map(|child| self.id_of(child)).collect();
        let value = SavedValue { number: 1, name: "waiting_for", json: &json!(ids).to_string() }.encode().unwrap();
        self.end(std::slice::from_ref(parent), &SettleKind::Save { values: vec![value], is_advanced: false });
        self.end(std::slice::from_ref(parent), &SettleKind::Postpone { delay_ms: HOUR_MS });
    }

    fn id_of(&self, job: &Delivery) -> String {
        let message = mortarmq_shard::MessageLocation { topic: self.topic, partition: job.partition, seq: job.seq };
        MessageId(mortarmq_shard::Catalog::default().job_id(message)).to_string()
    }

    /// The children for which some parent waits in vain.
    fn stalled_children(&mut self) -> Vec<String> {
        let stalls = self.task_findings().stalls;
        let response = self.ask(Query::WaitingParents { visible: None, stalls });
        let QueryResponse::WaitingParents(parents) = response else { panic!() };
        parents.into_iter().flat_map(|parent| parent.children).collect()
    }
}

fn failure(text: &str) -> SettleKind {
    SettleKind::Nack { delay_ms: 0, error: text.to_owned() }
}

#[test]
fn bad_deploy_is_found_despite_earlier_successes() {
    let mut task = Queue::task(HOUR_MS);
    task.run(150, &SettleKind::Ack);
    for user in 0..10 {
        task.run(1, &failure(&format!("KeyError: user {user}\n  at line 1")));
    }
    task.run(1, &failure("Timeout"));
    assert_eq!(task.task_findings_after(10), []);

    let found = task.task_findings_after(15).remove(0);
    assert_eq!((found.kind, found.messages), (FindingKind::FailingTask, 11));
    assert_eq!(found.error.as_deref(), Some("KeyError: user 9"));

    assert_eq!(task.task_findings_after(400).len(), 1, "a long backoff is no recovery");

    task.run(8, &SettleKind::Ack);
    assert_eq!(task.task_findings_after(0), []);
}

#[test]
#[ignore = "slow"]
fn few_failing_jobs_raise_nothing_until_none_succeeds_for_long() {
    let mut task = Queue::task(20_000);
    task.run(3, &failure("poison"));
    task.retry_for(120, &failure("poison"));
    assert_eq!(task.task_findings_after(0), []);

    task.retry_for(490, &failure("poison"));
    assert_eq!(task.task_findings_after(0)[0].kind, FindingKind::FailingTask);
}

#[test]
fn short_outage_and_scattered_failures_raise_nothing() {
    let mut task = Queue::task(5000);
    task.run(30, &failure("refused"));
    task.retry_for(10, &SettleKind::Ack);
    assert_eq!(task.task_findings_after(30), []);

    let mut task = Queue::task(HOUR_MS);
    for _ in 0..12 {
        task.run(1, &failure("refused"));
        task.run(3, &SettleKind::Ack);
    }
    assert_eq!(task.task_findings_after(60), []);
    assert_eq!(task.view().last_hour.failure_share, Some(0.25));
}

#[test]
fn half_failing_task_stays_flagged_through_batches_of_acks() {
    let mut task = Queue::task(HOUR_MS);
    for second in 0..30 {
        task.run(9, &failure("refused"));
        task.run(9, &SettleKind::Ack);
        assert!(second < 21 || task.view().failing, "after {second} s");
        task.rig.advance(1000).unwrap();
    }
}

#[test]
fn commonest_error_keeps_its_status_code() {
    let mut task = Queue::task(HOUR_MS);
    for order in 0..20 {
        task.run(1, &failure(&format!("HTTP 401 for order {order}")));
    }
    task.run(1, &failure("HTTP 500 for order 1"));

    let error = task.view().error.unwrap();
    assert_eq!((&*error.text, &*error.group, error.count), ("HTTP 401 for order 19", "HTTP 401 for order #", 20));
}

#[test]
fn every_hung_job_is_counted() {
    let mut task = Queue::task(HOUR_MS);
    task.start(3);
    task.rig.advance(30_000).unwrap();
    task.start(1);

    let hung = task.task_findings_after(15).remove(0);
    assert_eq!((hung.kind, hung.messages), (FindingKind::OldLease, 3));
}

#[test]
fn times_count_from_the_due_time_and_the_start() {
    let mut task = Queue::new(json!({"preset": "jobs", "lease_ms": HOUR_MS}));
    task.publish(0..1, 0);
    assert_eq!(task.request(publish_timed(task.topic, 0, 1..2, b"", Times { delay_ms: 6000, ttl_ms: 0 })), []);
    task.rig.advance(10_000).unwrap();

    task.join(WINDOW);
    let deliveries = task.rig.take_deliveries();
    for delivery in deliveries.chunks(1) {
        task.rig.advance(5000).unwrap();
        task.end(delivery, &SettleKind::Ack);
    }

    let hour = task.view().last_hour;
    let times = [hour.wait_mean_ms, hour.wait_max_ms, hour.run_mean_ms, hour.run_max_ms];
    assert_eq!(times.map(|ms| (ms.unwrap() + 250) / 500 * 500), [7000, 10_000, 7500, 10_000]);
}

#[test]
fn parent_is_stuck_only_behind_its_own_hung_child() {
    let mut task = Queue::task(HOUR_MS);
    let jobs = task.start(4);
    task.wait_for_children(&jobs[2], &[&jobs[0], &jobs[1]]);
    task.wait_for_children(&jobs[3], &[&jobs[1]]);
    task.rig.advance(35_000).unwrap();
    assert_eq!(task.stalled_children(), [""; 0]);

    let hung = task.task_findings_after(10).remove(0);
    assert_eq!((hung.kind, hung.sequence), (FindingKind::OldLease, Some(jobs[0].seq.get())));
    assert_eq!(task.stalled_children(), [task.id_of(&jobs[0])]);
}

#[test]
fn parent_is_stuck_behind_a_child_that_keeps_failing() {
    let mut task = Queue::task(5000);
    let jobs = task.start(2);
    task.wait_for_children(&jobs[0], &[&jobs[1]]);
    task.end(&jobs[1..], &failure("poison"));

    task.retry_for(35, &failure("poison"));
    assert_eq!(task.stalled_children(), [task.id_of(&jobs[1])]);
    task.retry_for(10, &SettleKind::Ack);
    assert_eq!(task.stalled_children(), [""; 0]);
}
