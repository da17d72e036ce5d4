//! Model of timed pauses, of keys and of the whole group, in a task whose declarations change: a worker gets exactly the due jobs
//! that no pause covers.

use std::collections::BTreeMap;

use mortarmq_shard::command::{Declare, PauseFor, SetPaused};
use mortarmq_shard::declaration::{Declaration, Declarations};
use mortarmq_shard::{Command, Defaults, Outcome, Refusal, Setting, SettingsPatch, SettleKind, Times};
use mortarmq_types::mutants::{self, Mutant};
use mortarmq_types::{ClusterTime, Partition};

use crate::contract::eviction::job_queue::{Job, JobQueue, Lease};
use crate::contract::eviction::{QUEUE, TOPIC, create_group};
use crate::contract::families::{assert_movable, restart};

struct Model {
    queue: JobQueue,
    /// The jobs that are not leased, with their keys and due times.
    waiting: BTreeMap<Job, (&'static str, ClusterTime)>,
    running: Vec<(Lease, &'static str)>,
    /// The end of the pause of each key, and under `None` of the group.
    pauses: BTreeMap<Option<&'static str>, ClusterTime>,
    max_priority: u64,
}

#[test]
fn worker_gets_the_jobs_that_no_pause_covers() {
    (0..6).for_each(play);
}

#[test]
#[ignore = "slow"]
fn worker_gets_the_jobs_that_no_pause_covers_in_many_histories() {
    (6..300).for_each(play);
}

#[test]
#[ignore = "needs the planted bugs"]
fn ignored_pause_of_a_key_is_caught() {
    if mutants::choose(Some(Mutant::KeyPauseIgnored)) {
        assert!(std::panic::catch_unwind(|| play(0)).is_err());
    }
}

fn play(seed: u64) {
    println!("seed {seed}");
    let mut queue = JobQueue::new(seed, Defaults { apply_version: 6, ..Defaults::BUILD }, &[(Setting::Partitions, 1)]);
    queue.0.run(&create_group("default"));
    let mut model =
        Model { queue, waiting: BTreeMap::new(), running: Vec::new(), pauses: BTreeMap::new(), max_priority: 0 };

    for _ in 0..80 {
        let ms = *model.queue.0.rng.pick(&[1, 50, 300]);
        match model.queue.0.rng.below(20) {
            0 => model.declare(seed % 3),
            1 => model.pause_group(ms),
            2 => model.resume(),
            3 => model.queue.0.shard = restart(&model.queue.0.shard).unwrap(),
            4..10 => model.enqueue(),
            10..16 => model.settle(ms),
            _ => model.queue.wait(ms),
        }
        model.take_all();
    }
    assert_movable(&model.queue.0.shard);
}

impl Model {
    /// The first declaration gives the topic its priorities. One that is based on outdated declarations changes nothing.
    fn declare(&mut self, max_priority: u64) {
        let history = &mut self.queue.0;
        let (old, id) = (history.topic().declarations.clone(), history.rng.between(1, 1 << 20));
        let mut settings = SettingsPatch::of(vec![(Setting::InlineBytes, id)]);
        let declaration = Declaration { id, settings: settings.clone(), terms: id.to_string(), ..Default::default() };
        if old.0.is_empty() && max_priority > 0 {
            settings.add(Setting::MaxPriority, max_priority);
        }

        let declarations = Declarations(vec![declaration]);
        let command = Command::Declare(
            Declare { topic: TOPIC, replaces: old.ids(), declarations, settings, schedule: None }.into(),
        );
        let outcomes = history.run(&command).outcomes;
        if old.0.is_empty()
            && max_priority > 0
            && self.pauses.iter().any(|(key, end)| key.is_some() && history.now < *end)
        {
            return assert_eq!(outcomes, [Outcome::Refused(Refusal::KeysPaused)]);
        }
        assert_eq!(outcomes, [Outcome::Changed]);
        assert_eq!(history.run(&command).outcomes, [Outcome::Refused(Refusal::DeclarationsChanged)]);

        let topic = history.topic();
        assert_eq!(
            (topic.declarations.terms(), topic.settings.get(Setting::InlineBytes)),
            (Some(&*id.to_string()), id)
        );
        assert_eq!(
            (topic.settings.max_priority().into(), topic.partitions.len() as u64),
            (max_priority, max_priority + 1)
        );
        self.max_priority = max_priority;
    }

    fn pause_group(&mut self, duration_ms: u64) {
        self.queue.0.run(&Command::PauseFor(PauseFor { topic: TOPIC, group: "default".to_owned(), duration_ms }));
        self.pause(None, duration_ms);
    }

    fn pause(&mut self, key: Option<&'static str>, duration_ms: u64) {
        let end = self.pauses.entry(key).or_default();
        *end = self.queue.0.now.after_ms(duration_ms).max(*end);
    }

    fn resume(&mut self) {
        self.queue.0.run(&Command::SetPaused(SetPaused {
            topic: TOPIC,
            group: "default".to_owned(),
            is_paused: false,
        }));
        self.pauses.clear();
    }

    fn enqueue(&mut self) {
        let rng = &mut self.queue.0.rng;
        let (key, count, priority) =
            (*rng.pick(&["", "a", "a", "b"]), *rng.pick(&[1, 1, 2, 20]), rng.between(0, self.max_priority));
        let jobs =
            self.queue.enqueue(count, key.as_bytes(), Partition::from_index(priority as usize), Times::default());
        self.waiting.extend(jobs.into_iter().map(|job| (job, (key, ClusterTime::ZERO))));
    }

    /// Throttles a running job, and acks some others. A repeat of the postponement must not pause again.
    fn settle(&mut self, delay_ms: u64) {
        let Some((lease, key)) = self.running.pop() else { return };
        self.queue.settle(&[lease], &SettleKind::PostponeKey { delay_ms });
        self.queue.settle(&[lease], &SettleKind::PostponeKey { delay_ms: 1000 });
        self.waiting.insert((lease.0, lease.1), (key, self.queue.0.now.after_ms(delay_ms)));
        if !key.is_empty() {
            self.pause(Some(key), delay_ms);
        }

        let acked: Vec<_> = self.running.drain(..self.running.len() / 2).map(|(lease, _)| lease).collect();
        self.queue.settle(&acked, &SettleKind::Ack);
    }

    fn take_all(&mut self) {
        let now = self.queue.0.now;
        let is_paused = |key| self.pauses.get(&key).is_some_and(|end| now < *end);
        let is_free = |_: &Job, (key, due): &mut (&'static str, ClusterTime)| {
            *due <= now && !is_paused(None) && !is_paused(Some(key))
        };
        let mut expected: BTreeMap<_, _> = self.waiting.extract_if(.., is_free).collect();

        let state = self.queue.0.shard.state();
        assert!(
            expected.is_empty() || state.demand(&state.groups[&QUEUE], now).total() > 0,
            "no demand for {expected:?}"
        );
        while let leases @ [_, ..] = &self.queue.take(100)[..] {
            for lease in leases {
                let (key, _) = expected.remove(&(lease.0, lease.1)).expect("a job was leased during a pause or delay");
                self.running.push((*lease, key));
            }
        }
        assert_eq!(expected, BTreeMap::new(), "no pause covers these jobs");
    }
}
