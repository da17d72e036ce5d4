//! The status of jobs as days pass, and after the deletion of a group (P4, P6).

use mortarmq_admin_api::{JobCount, JobCriteria, JobState};
use mortarmq_calls::{CatalogChange, JobAddress, JobFilter, JobResponse, SavedValues, queries};
use mortarmq_calls::{Search, SearchGoal, SearchScope, SearchStart};
use mortarmq_node::{AdminOperation, QueryResponse, Request};
use mortarmq_shard::ledger::SavedValue;
use mortarmq_shard::{SettleKind, Times};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use serde_json::{Value, json};

use crate::support::{CONNECTION, Rig, RigOptions, publish, publish_timed, settle, subscribe, trace_of};

const DAY_MS: u64 = 86_400_000;

/// A node with the topic `orders`.
struct Jobs {
    rig: Rig,
    topic: TopicIncarnation,
    apply_version_max: u32,
    subscription: u16,
}

impl Jobs {
    fn new(apply_version_max: u32, settings: &Value) -> Self {
        let mut rig = Rig::start(&MemoryDisk::new(), RigOptions { apply_version_max, ..RigOptions::DEFAULT }).unwrap();
        rig.connect(CONNECTION);
        let topic = rig.declare_with("orders", 1, &settings.to_string()).unwrap();
        Self { rig, topic, apply_version_max, subscription: 0 }
    }

    fn enqueue(&mut self, count: u64) {
        self.rig.request(CONNECTION, vec![publish(self.topic, 0, 0..count, b"")]).unwrap();
    }

    /// Settles all that a group has, and returns how many jobs that were.
    fn work(&mut self, group: &str, kind: &SettleKind) -> usize {
        self.work_in_steps(group, &[kind])
    }

    fn work_in_steps(&mut self, group: &str, kinds: &[&SettleKind]) -> usize {
        self.subscription += 1;
        let subscription = self.subscription;
        self.rig
            .request(CONNECTION, vec![subscribe(self.topic, group, subscription, subscription.into(), 2000)])
            .unwrap();
        self.rig.advance(100).unwrap();

        let deliveries = self.rig.take_deliveries();
        let settles = deliveries
            .iter()
            .rev()
            .flat_map(|delivery| kinds.iter().map(|&kind| settle(subscription, delivery, kind.clone())));
        self.rig
            .request(CONNECTION, settles.chain([Request::Heartbeat { subscription, leave: true }]).collect())
            .unwrap();
        deliveries.len()
    }

    /// Lets retention do its work that much later, and restarts from a checkpoint.
    fn pass_days(&mut self, days: u64) {
        self.rig.now.monotonic = self.rig.now.monotonic.after_ms(days * DAY_MS);
        self.rig.advance(2500).unwrap();
        self.rig.node.handle_checkpoint_request(self.rig.now);
        self.rig.pump().unwrap();

        let options =
            RigOptions { now: self.rig.now, apply_version_max: self.apply_version_max, ..RigOptions::DEFAULT };
        self.rig = Rig::start(&self.rig.disk.clone(), options).unwrap();
        self.rig.connect(CONNECTION);
    }

    fn status(&mut self, seq: u64) -> JobResponse {
        match self.rig.query(queries::Job { job: address(seq) }.into()).unwrap().result.unwrap() {
            QueryResponse::Job(job) => *job,
            other => panic!("{other:?}"),
        }
    }

    fn saved(&mut self, seq: u64) -> (usize, bool) {
        let reply = self
            .rig
            .query(queries::Saved { job: address(seq), name: None, max_bytes: None, before: None }.into())
            .unwrap();
        let SavedValues { values, is_complete, .. } = reply.typed().result.unwrap();
        (values.len(), is_complete)
    }

    /// Whether the ledger files still have an event of a job.
    fn is_on_disk(&mut self, seq: u64) -> bool {
        trace_of(&mut self.rig, "orders", seq).events.iter().any(|event| event.delivery_id.is_some())
    }

    fn retry(&mut self, seq: u64) {
        let dead_letter = Seq::new(self.status(seq).view.dead_letter.unwrap().sequence);
        self.rig
            .admin(AdminOperation::RetryJob { job: address(seq), dead_letter, rewind: None })
            .unwrap()
            .result
            .unwrap();
    }

    /// The sequences that a search finds, two in each step, and its totals. `between` runs after each step.
    fn search(&mut self, states: &[JobState], mut between: impl FnMut(&mut Self)) -> (Vec<u64>, JobCount) {
        let mut search = Search {
            topic: "orders".into(),
            scope: SearchScope::Jobs { group: None, states: states.to_vec() },
            criteria: JobCriteria::default(),
            from: SearchStart::Newest { partition: None, to_inclusive: None },
            goal: SearchGoal::List { limit: 2, max_bytes: usize::MAX },
        };
        let (mut found, mut count) = (Vec::new(), JobCount::default());
        loop {
            let query = queries::Search { search: search.clone().into() };
            let QueryResponse::Search(step) = self.rig.query(query.into()).unwrap().result.unwrap() else { panic!() };
            found.extend(step.found.iter().map(|found| found.address.seq.get()));
            count.add(step.count);

            let Some(next) = step.next else { return (found, count) };
            search.from = SearchStart::At(next);
            between(self);
        }
    }

    fn delete(&mut self, group: &str) -> Result<(), String> {
        let delete = AdminOperation::DeleteGroup { topic: "orders".into(), group: group.into() };
        self.rig.admin(delete).unwrap().result.map(drop).map_err(|failure| failure.message)
    }
}

fn address(seq: u64) -> JobAddress {
    JobAddress {
        topic: "orders".into(),
        group: None,
        partition: Partition::ZERO,
        seq: Seq::new(seq),
        incarnation: None,
    }
}

/// An ack whose result fills enough of a ledger file to make that worth removing.
fn succeed() -> SettleKind {
    SettleKind::AckWith { result: "7".repeat(4000) }
}

fn fail(error: &str) -> SettleKind {
    SettleKind::DeadLetter { error: error.to_owned() }
}

#[test]
fn p4_jobs_wait_for_their_first_worker() {
    for (version, preset, kept) in [(4, "jobs", 0), (5, "jobs", 3), (5, "standard", 0)] {
        let mut jobs = Jobs::new(version, &json!({"preset": preset}));
        jobs.enqueue(3);
        jobs.pass_days(30);
        assert_eq!(jobs.work("default", &succeed()), kept, "{preset} at {version}");
    }
}

#[test]
fn search_finds_each_job_once_while_retention_removes_messages() {
    let mut jobs = Jobs::new(6, &json!({"preset": "jobs"}));
    jobs.enqueue(6);
    jobs.work("default", &fail("the bank is down"));
    assert_eq!(jobs.search(&[], |_| ()).0, [6, 5, 4, 3, 2, 1], "a message and its dead letter are one job");

    let mut days = [9].into_iter();
    let (mut found, count) = jobs.search(&[], |jobs| days.by_ref().for_each(|days| jobs.pass_days(days)));
    found.sort_unstable();
    assert_eq!((found, count.states["dead"]), (vec![1, 2, 3, 4, 5, 6], 6));

    jobs.retry(3);
    assert_eq!(jobs.search(&[JobState::Pending], |_| ()).0, [3], "only its settled dead letter has its message");
    assert_eq!(jobs.search(&[JobState::Dead], |_| ()).1.count, 5);
    assert_eq!(jobs.search(&[], |_| ()).1.count, 6);
}

#[test]
fn search_omits_a_job_after_its_retention() {
    let mut jobs = Jobs::new(6, &json!({"preset": "jobs"}));
    let delayed = publish_timed(jobs.topic, 0, 0..1, b"", Times { delay_ms: 365 * DAY_MS, ttl_ms: 0 });
    jobs.rig.request(CONNECTION, vec![delayed]).unwrap();
    jobs.enqueue(1);
    jobs.work("default", &succeed());
    assert_eq!(jobs.search(&[], |_| ()).0, [2, 1]);

    jobs.pass_days(40);
    assert_eq!(jobs.search(&[], |_| ()).0, [1]);
}

#[test]
fn search_reports_an_unreadable_record() {
    let mut jobs = Jobs::new(6, &json!({"preset": "jobs"}));
    jobs.enqueue(40);
    jobs.pass_days(0);
    crate::dead_letters::copies::flip(&jobs.rig, jobs.topic, 17);

    let (found, count) = jobs.search(&[], |_| ());
    assert_eq!(found, Vec::from_iter((1..=40).rev().filter(|seq| *seq != 17)));
    assert_eq!((count.skipped.len(), count.skipped[0].count), (1, Some(1)));
}

#[test]
fn result_lasts_from_the_end() {
    for settings in [json!({"preset": "jobs"}), json!({}), json!({"retention_ms": 7 * DAY_MS})] {
        for (version, state) in [(4, JobState::Ended), (5, JobState::Done)] {
            let mut jobs = Jobs::new(version, &settings);
            jobs.enqueue(20);
            jobs.pass_days(6);
            jobs.work("default", &succeed());

            jobs.pass_days(6);
            let job = jobs.status(20);
            assert_eq!((job.result.is_some(), job.view.state), (version == 5, state), "{settings}");

            jobs.pass_days(1);
            assert_eq!(jobs.status(20).view.state, JobState::Ended);
            assert!(!jobs.is_on_disk(20), "the ledger files are gone");
        }
    }
}

#[test]
fn values_outlast_a_long_sleep_and_are_never_lost_in_silence() {
    let mut jobs = Jobs::new(5, &json!({"preset": "jobs"}));
    let value = SavedValue { number: 1, name: "page", json: &"7".repeat(4000) }.encode().unwrap();
    jobs.enqueue(20);
    jobs.work_in_steps(
        "default",
        &[
            &SettleKind::Save { values: vec![value], is_advanced: false },
            &SettleKind::Postpone { delay_ms: 8 * DAY_MS },
        ],
    );

    jobs.pass_days(9);
    assert_eq!(jobs.work("default", &fail("the bank is down")), 20);
    jobs.pass_days(6);
    assert_eq!(jobs.saved(20), (1, true));

    jobs.pass_days(2);
    jobs.retry(20);
    jobs.work("default", &SettleKind::Release);
    assert_eq!(jobs.saved(20), (0, false));
}

#[test]
fn p4_named_group_waits_for_its_first_consumer() {
    for (version, kept) in [(5, 0), (6, 3)] {
        let mut jobs = Jobs::new(version, &json!({}));
        let create =
            CatalogChange::CreateGroup { topic: jobs.topic, group: "audit".into(), options: serde_json::Map::new() };
        jobs.rig.admin(AdminOperation::Catalog(create)).unwrap().result.unwrap();
        jobs.enqueue(3);
        jobs.work("default", &succeed());

        jobs.pass_days(30);
        assert_eq!(jobs.work("audit", &succeed()), kept, "at {version}");
    }
}

#[test]
fn job_behind_a_long_delay_is_not_served_after_its_retention() {
    let mut jobs = Jobs::new(6, &json!({"preset": "jobs"}));
    let delayed = publish_timed(jobs.topic, 0, 0..1, b"", Times { delay_ms: 365 * DAY_MS, ttl_ms: 0 });
    jobs.rig.request(CONNECTION, vec![delayed]).unwrap();
    jobs.enqueue(1);
    let values = vec![SavedValue { number: 1, name: "page", json: "7" }.encode().unwrap()];
    jobs.work_in_steps("default", &[&SettleKind::Save { values, is_advanced: false }, &succeed()]);

    for (days, is_served) in [(6, true), (2, false)] {
        jobs.pass_days(days);
        assert_eq!(jobs.status(2).result.is_some(), is_served);
        assert_eq!(jobs.saved(2), (is_served.into(), is_served));

        let peek = queries::Peek { topic: "orders".into(), partition: Partition::ZERO, from: Seq::FIRST, max: 2 };
        let QueryResponse::Peek(page) = jobs.rig.query(peek.into()).unwrap().result.unwrap() else { panic!() };
        let have_values: Vec<_> = page.messages.iter().map(|message| !message.value.is_empty()).collect();
        assert_eq!(have_values, [true, is_served]);
    }
}

#[test]
fn jobs_that_end_late_serve_no_other_again() {
    let mut jobs = Jobs::new(6, &json!({"preset": "jobs"}));
    for days in [30, 0, 30, 0, 40] {
        let publish = publish_timed(jobs.topic, 0, 0..1, b"", Times { delay_ms: days * DAY_MS, ttl_ms: 0 });
        jobs.rig.request(CONNECTION, vec![publish]).unwrap();
    }
    assert_eq!(jobs.work("default", &succeed()), 2);

    for (days, ending, expected) in [(31, 2, &[1, 3][..]), (6, 0, &[1, 3]), (4, 1, &[5]), (6, 0, &[5]), (2, 0, &[])] {
        jobs.pass_days(days);
        assert_eq!(jobs.work("default", &succeed()), ending);
        jobs.pass_days(0);
        assert_eq!((1..=5).filter(|seq| jobs.status(*seq).result.is_some()).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn p4_ttl_of_a_topic_counts_from_the_due_time() {
    for (version, days, delivered) in [(5, 3, 0), (6, 3, 1), (6, 5, 0)] {
        let mut jobs = Jobs::new(version, &json!({"ttl_ms": 2 * DAY_MS}));
        let delayed = publish_timed(jobs.topic, 0, 0..1, b"", Times { delay_ms: 2 * DAY_MS, ttl_ms: 0 });
        jobs.rig.request(CONNECTION, vec![delayed]).unwrap();

        jobs.pass_days(days);
        assert_eq!(jobs.work("default", &succeed()), delivered, "at {version}, on day {days}");
    }
}

#[test]
fn job_that_retention_drops_says_so() {
    for (version, state) in [(4, JobState::Ended), (5, JobState::Dropped)] {
        let mut jobs = Jobs::new(version, &json!({"retention_ms": 2 * DAY_MS}));
        jobs.enqueue(20);
        jobs.work("default", &succeed());
        jobs.enqueue(1);
        jobs.pass_days(3);
        assert_eq!(jobs.status(21).view.state, state);
    }
}

#[test]
fn dead_job_outlasts_its_history() {
    for (version, preset) in [(4, "jobs"), (5, "jobs"), (5, "standard")] {
        let mut jobs = Jobs::new(version, &json!({"preset": preset}));
        jobs.enqueue(3);
        jobs.work("audit", &fail("of another group"));
        jobs.work("default", &fail("the first error"));
        jobs.retry(2);
        jobs.work("default", &fail("the bank is down"));
        jobs.delete("audit").unwrap();
        jobs.enqueue(20);
        jobs.work("default", &succeed());

        jobs.apply_version_max = 5;
        jobs.pass_days(30);
        assert!(!jobs.is_on_disk(2), "a dead job keeps no other on disk");
        assert_eq!(jobs.status(4).view.state, JobState::Ended);
        let view = jobs.status(2).view;
        assert_eq!(
            (view.state, view.attempts, view.last_error.unwrap()),
            (JobState::Dead, 1, "the bank is down".into())
        );

        jobs.retry(2);
        assert_eq!(jobs.work("default", &succeed()), 1);
        jobs.pass_days(6);
        assert!(jobs.status(2).result.is_some(), "{preset} at {version}");

        jobs.enqueue(20);
        jobs.work("default", &succeed());
        jobs.pass_days(30);
        assert_eq!([1, 2].map(|seq| jobs.status(seq).view.state), [JobState::Dead, JobState::Ended]);
    }
}

#[test]
fn job_that_keeps_dying_holds_no_other() {
    let mut jobs = Jobs::new(5, &json!({"preset": "jobs"}));
    jobs.enqueue(1);
    jobs.work("default", &fail("0"));
    jobs.enqueue(20);
    jobs.work("default", &succeed());

    for round in 1..5 {
        jobs.pass_days(5);
        jobs.retry(1);
        jobs.work("default", &fail(&round.to_string()));
        assert_eq!(jobs.status(1).view.last_error, Some(round.to_string()));
    }
    assert!(!jobs.is_on_disk(21));

    jobs.retry(1);
    jobs.pass_days(30);
    assert_eq!(trace_of(&mut jobs.rig, "orders", 1).events.last().unwrap().stage, "redriven");
}

#[test]
fn one_search_finds_the_pending_jobs_among_many_others() {
    let mut jobs = Jobs::new(5, &json!({"preset": "jobs"}));
    let delayed = |topic, delay_ms, count| publish_timed(topic, 0, 0..count, b"", Times { delay_ms, ttl_ms: 0 });
    for delay_ms in [1, DAY_MS] {
        (0..5).for_each(|_| _ = jobs.rig.request(CONNECTION, vec![delayed(jobs.topic, DAY_MS, 500)]).unwrap());
        jobs.rig.request(CONNECTION, vec![delayed(jobs.topic, delay_ms, 1)]).unwrap();
        jobs.enqueue(1);
    }
    jobs.rig.advance(10).unwrap();

    for (first, expected) in [(1, &[2501, 2502, 5004][..]), (2502, &[2502, 5004]), (u64::MAX, &[])] {
        let list = queries::JobList { first: address(first), filter: JobFilter::Pending, limit: 100 };
        let QueryResponse::JobPositions(list) = jobs.rig.query(list.into()).unwrap().result.unwrap() else { panic!() };
        assert_eq!(Vec::from_iter(list.found.iter().map(|(_, seq)| seq.get())), expected);
        assert_eq!(list.next, None);
    }
}

#[test]
#[ignore = "slow"]
fn dead_job_is_found_among_many() {
    let mut jobs = Jobs::new(5, &json!({"preset": "jobs"}));
    for round in 0..5 {
        jobs.enqueue(500);
        assert_eq!(jobs.work("default", &fail(&round.to_string())), 500);
    }
    jobs.pass_days(8);

    for seq in (1..=2500).rev().step_by(7) {
        assert_eq!(jobs.status(seq).view.last_error, Some(((seq - 1) / 500).to_string()));
    }
}

#[test]
fn p6_deleting_a_group_repeats_nothing() {
    for (version, preset, repeats) in [(4, "jobs", 3), (5, "jobs", 0), (5, "amqp", 0), (5, "standard", 3)] {
        for group in ["default", "mailers"] {
            let mut jobs = Jobs::new(version, &json!({"preset": preset, "keep_settled": true}));
            jobs.enqueue(3);
            jobs.work(group, &SettleKind::Ack);

            let names_purge = jobs.delete(group).err().map(|message| message.contains("topics purge"));
            assert_eq!(names_purge, (group == "default" && repeats == 0).then_some(true));
            jobs.enqueue(1);
            jobs.pass_days(1);
            assert_eq!(jobs.work(group, &SettleKind::Ack), 1 + repeats, "{group} of {preset} at {version}");
            assert_eq!(jobs.work("archive", &SettleKind::Ack), 4, "another name gets everything");

            assert_eq!(jobs.delete(group).is_err(), names_purge.is_some(), "another group changes nothing");
            assert_eq!(jobs.work(group, &SettleKind::Ack) > 0, repeats > 0);
        }
    }
}
