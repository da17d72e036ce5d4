//! Goal: a receive among several topics leases from the right one, never more than it has asked for, and within every limit.
//! Method: examples, and random histories beside a model of the choice.

use std::assert_matches;
use std::collections::VecDeque;

use mortarmq_node::{Call, CallResponse, Candidate, ErrorCode, GroupName, Receive, Received, Request, Settlement};
use mortarmq_shard::{LeaseStyle, SettleKind, Times};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{Cause, MemberId, TopicIncarnation};
use mortarmq_util::Rng;

use crate::support::{CONNECTION, Rig, RigOptions, number_of, publish, publish_timed};

/// A node with one topic for each task.
struct Tasks {
    rig: Rig,
    topics: Vec<TopicIncarnation>,
    last_call: u64,
    published: u64,
    /// What each receive asks of each task beyond its slots.
    ahead: u32,
}

impl Tasks {
    fn new(options: &[&str]) -> Self {
        Self::on(RigOptions::DEFAULT, options)
    }

    fn on(node: RigOptions, options: &[&str]) -> Self {
        let mut rig = Rig::start(&MemoryDisk::new(), node).expect("a fresh disk");
        rig.connect(CONNECTION);
        let declare = |(index, options): (usize, &&str)| rig.declare_with(&format!("task{index}"), 1, options);
        let topics = options.iter().enumerate().map(declare).collect::<Result<_, _>>().expect("no crash");
        Self { rig, topics, last_call: 0, published: 0, ahead: 0 }
    }

    fn enqueue(&mut self, task: usize, count: u64, key: &[u8]) {
        let request = publish(self.topics[task], 0, self.published..self.published + count, key);
        self.published += count;
        assert!(self.rig.request(CONNECTION, vec![request]).expect("no crash").iter().all(|it| it.result.is_ok()));
    }

    fn call(&mut self, call: Call) -> u64 {
        self.last_call += 1;
        self.rig.node.handle_call(self.rig.now, self.last_call, call);
        self.rig.pump().expect("no crash");
        self.last_call
    }

    /// Starts a receive among all tasks, of which the worker runs this many jobs each.
    fn ask(&mut self, max_messages: u32, wait_ms: u64, running: &[u32]) -> u64 {
        let running = running.iter().copied().chain(std::iter::repeat(0));
        let candidate = |(&topic, running)| Candidate { topic, running, ahead: self.ahead };
        let among = self.topics.iter().zip(running).map(candidate).collect();
        self.call(Call::Receive(Receive {
            group: GroupName { topic: self.topics[0], name: "default".to_owned() },
            holder: MemberId::new(self.last_call + 1),
            max_messages,
            max_bytes: 0,
            wait_ms,
            lease_ms: None,
            partition: None,
            keeps_order: false,
            style: LeaseStyle::Plain,
            worker: None,
            among,
            is_one_group: false,
        }))
    }

    fn reply(&mut self, call: u64) -> Option<Received> {
        match self.rig.calls.remove(&call)?.result {
            Ok(CallResponse::Received(received)) => Some(received),
            other => panic!("{other:?}"),
        }
    }

    fn receive(&mut self, max_messages: u32, running: &[u32]) -> Received {
        let call = self.ask(max_messages, 0, running);
        self.reply(call).expect("a receive without a wait ends at once")
    }

    /// The task and the number of the messages of a reply.
    fn summary(&self, received: &Received) -> Option<(usize, usize)> {
        let task = self.topics.iter().position(|topic| *topic == received.group.topic).expect("a candidate");
        assert!(received.messages.iter().all(|message| message.topic == received.group.topic));
        (!received.messages.is_empty()).then_some((task, received.messages.len()))
    }

    fn ack(&mut self, Received { group, messages, .. }: Received) {
        let items: Vec<_> = messages.iter().map(|message| (group.receipt(message), SettleKind::Ack)).collect();
        let call = self.call(Call::Settle { group, items, renewer: None });
        let reply = self.rig.calls.remove(&call).expect("it is committed").result;
        assert_matches!(reply, Ok(CallResponse::Settled(all)) if all.iter().all(|it| *it == Settlement::Done));
    }

    fn commands(&self) -> u64 {
        self.rig.node.position().commit_index.get()
    }
}

const PLAIN: &str = r#"{"preset":"jobs"}"#;

/// What the choice depends on.
#[derive(Clone, Copy, Debug, Default)]
struct Modeled {
    waiting: usize,
    leased: usize,
    max_leases: usize,
    last_turn: usize,
}

impl Modeled {
    fn available(self) -> usize {
        self.waiting.min(self.max_leases - self.leased)
    }
}

fn run_history(seed: u64) {
    let rng = &mut Rng::new(seed);
    let mut tasks =
        Tasks::new(&[PLAIN, PLAIN, r#"{"preset":"jobs","max_leases":1}"#, r#"{"preset":"jobs","max_leases":4}"#]);
    let mut model = [1000, 1000, 1, 4].map(|max_leases| Modeled { max_leases, ..Modeled::default() });
    let mut held = VecDeque::new();

    for step in 1..=60 {
        let task = rng.below(4) as usize;
        if rng.coin() {
            let count = 1 + rng.below(5);
            tasks.enqueue(task, count, b"");
            model[task].waiting += count as usize;
        }
        if rng.coin()
            && let Some(received) = held.pop_front()
        {
            let (task, count) = tasks.summary(&received).expect("it has messages");
            model[task].leased -= count;
            tasks.ack(received);
        }

        let (max, running) = (1 + rng.below(3) as usize, [0; 4].map(|_| rng.below(2) as u32));
        let ready = (0..4).filter(|task| model[*task].available() > 0);
        let expected = ready.min_by_key(|task| (running[*task], model[*task].last_turn));
        let expected = expected.map(|task| (task, max.min(model[task].available())));

        let received = tasks.receive(max as u32, &running);
        assert_eq!(tasks.summary(&received), expected, "seed {seed}, step {step}: {model:?}, running {running:?}");
        if let Some((task, count)) = expected {
            let Modeled { waiting, leased, .. } = model[task];
            model[task] = Modeled { waiting: waiting - count, leased: leased + count, last_turn: step, ..model[task] };
            held.push_back(received);
        }
    }
}

#[test]
fn choice_matches_the_model() {
    run_history(0);
}

#[test]
#[ignore = "slow"]
fn choices_match_the_model() {
    (1..200).for_each(run_history);
}

#[test]
fn p5_waiting_receive_leases_once_in_the_commit_of_the_publish() {
    let mut tasks = Tasks::new(&[PLAIN; 3]);
    let call = tasks.ask(2, 5000, &[]);
    assert!(tasks.reply(call).is_none());

    let before = tasks.commands();
    let requests = tasks.topics[1..].iter().map(|topic| publish(*topic, 0, 0..2, b"")).collect::<Vec<Request>>();
    tasks.rig.request(CONNECTION, requests).expect("no crash");

    let received = tasks.reply(call).expect("a publish ends the wait");
    assert_eq!(tasks.summary(&received), Some((1, 2)));
    assert_eq!(tasks.commands() - before, 5, "four publishes and one lease");
    let rest = tasks.receive(5, &[]);
    assert_eq!(tasks.summary(&rest), Some((2, 2)));
}

#[test]
fn only_a_group_that_cannot_be_harmed_leases_ahead() {
    for (setting, expected) in [
        (r#""fair":true"#, 5),
        (r#""max_attempts":10"#, 5),
        (r#""max_attempts":0"#, 5),
        (r#""max_attempts":9"#, 2),
        (r#""order":"key""#, 2),
        (r#""rate_limit":1000"#, 2),
        (r#""max_leases":100"#, 2),
        (r#""max_leases_per_key":100"#, 2),
        (r#""key_interval_ms":1000"#, 2),
    ] {
        let mut tasks = Tasks { ahead: 3, ..Tasks::new(&[&format!(r#"{{"preset":"jobs",{setting}}}"#)]) };
        (b'a'..=b'h').for_each(|key| tasks.enqueue(0, 1, &[key]));
        assert_eq!(tasks.receive(2, &[]).messages.len(), expected, "{setting}");
    }
}

#[test]
fn idle_receives_cost_no_command() {
    let mut tasks = Tasks::new(&[PLAIN, r#"{"preset":"jobs","max_leases":1}"#]);
    tasks.enqueue(1, 2, b"");
    let first = tasks.receive(5, &[]);

    let before = tasks.commands();
    let calls = [tasks.ask(5, 1000, &[]), tasks.ask(5, 5000, &[])];
    tasks.rig.advance(1500).expect("no crash");
    assert!(tasks.reply(calls[0]).expect("its wait is over").messages.is_empty());
    assert_eq!(tasks.commands(), before);

    tasks.ack(first);
    assert_eq!(tasks.reply(calls[1]).expect("the ack frees the limit").messages.len(), 1);
}

#[test]
fn steady_delayed_jobs_of_one_task_starve_no_other() {
    let mut tasks = Tasks::new(&[PLAIN; 2]);
    tasks.receive(1, &[]);
    tasks.enqueue(1, 1, b"");

    tasks.rig.slow = true;
    let delayed = publish_timed(tasks.topics[0], 0, 0..1, b"", Times { delay_ms: 60_000, ttl_ms: 0 });
    tasks.rig.request(CONNECTION, vec![delayed.clone()]).expect("no crash");
    let call = tasks.ask(1, 5000, &[0, 1]);
    for _ in 0..4 {
        tasks.rig.request(CONNECTION, vec![delayed.clone()]).expect("no crash");
        tasks.rig.finish_one(0).expect("no crash");
    }

    let received = tasks.reply(call).expect("the second choice is the other task");
    assert_eq!(tasks.summary(&received), Some((1, 1)));
}

#[test]
fn receive_that_is_abandoned_during_its_read_releases_its_job() {
    let mut tasks = Tasks::on(RigOptions { recent_bytes: 1, read_ahead_bytes: 0, ..RigOptions::DEFAULT }, &[PLAIN; 2]);
    tasks.receive(1, &[]);
    tasks.enqueue(1, 3, b"");

    tasks.rig.slow = true;
    let call = tasks.ask(1, 0, &[]);
    tasks.rig.finish_one(0).expect("no crash");
    assert!(tasks.rig.record_reads > 0 && tasks.reply(call).is_none());
    tasks.rig.node.handle_call_abandoned(tasks.rig.now, call);
    tasks.rig.catch_up().expect("no crash");
    tasks.rig.slow = false;

    assert_eq!(tasks.receive(1, &[]).messages[0].cause, Cause::Released);
}

#[test]
fn p8_ordered_task_gives_one_job_at_a_time() {
    let mut tasks = Tasks::new(&[r#"{"preset":"jobs","order":"key"}"#]);
    tasks.enqueue(0, 3, b"key");

    for number in 0..3 {
        let received = tasks.receive(5, &[]);
        assert_eq!(received.messages.iter().map(number_of).collect::<Vec<_>>(), [number]);
        assert!(tasks.receive(5, &[]).messages.is_empty());
        tasks.ack(received);
    }
}

#[test]
fn p8_ordered_task_gives_the_first_job_of_each_key() {
    for options in [r#"{"preset":"jobs","order":"key"}"#, r#"{"preset":"jobs","order":"key","fair":true}"#] {
        let mut tasks = Tasks::new(&[options]);
        for (count, key) in [(3, b"a"), (1, b"b"), (2, b"c")] {
            tasks.enqueue(0, count, key);
        }

        for expected in [&[0, 3, 4][..], &[1, 5], &[2]] {
            let received = tasks.receive(5, &[]);
            let mut numbers: Vec<_> = received.messages.iter().map(number_of).collect();
            numbers.sort_unstable();
            assert_eq!(numbers, expected, "{options}");
            assert!(tasks.receive(5, &[]).messages.is_empty());
            tasks.ack(received);
        }
    }
}

#[test]
fn suspect_is_marked_even_after_a_release() {
    let mut tasks = Tasks::new(&[PLAIN, r#"{"preset":"jobs","lease_ms":1000,"retry_backoff_base_ms":0}"#]);
    tasks.enqueue(1, 1, b"");

    for _ in 0..2 {
        let received = tasks.receive(5, &[]);
        assert_eq!((received.messages.len(), received.is_isolated), (1, false));
        tasks.rig.advance(1500).expect("no crash");
    }
    for _ in 0..2 {
        let received = tasks.receive(5, &[]);
        assert!(received.is_isolated);
        tasks.call(received.release().expect("it has a message"));
    }
}

#[test]
fn deleted_task_stops_no_other() {
    let mut tasks = Tasks::new(&[PLAIN; 2]);
    let call = tasks.ask(1, 5000, &[]);
    tasks.rig.request(CONNECTION, vec![Request::Delete { name: "task0".to_owned() }]).expect("no crash");
    assert!(tasks.reply(call).is_none());

    tasks.enqueue(1, 2, b"");
    assert_eq!(tasks.reply(call).expect("it still waits for the other").messages.len(), 1);

    let received = tasks.receive(1, &[]);
    let skipped: Vec<_> = received.skipped.iter().map(|(topic, failure)| (*topic, failure.code)).collect();
    assert_eq!((received.messages.len(), skipped), (1, vec![(tasks.topics[0], ErrorCode::UnknownTopic)]));
}
