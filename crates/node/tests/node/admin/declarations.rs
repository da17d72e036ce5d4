//! Goal: after any order of deploys, the broker has what the surviving workers declare. Method: start, stop and kill the workers of
//! three versions of an app beside those of another, and restart or cut off the node in between.

use std::collections::BTreeMap;

use mortarmq_node::{
    AdminOperation, DeclareTask, DeclarerRights, NewDeclaration, Query, QueryResponse, ServedTask, WorkerHeartbeat,
};
use mortarmq_shard::command::Editor;
use mortarmq_shard::recurring::{Definition, Timing};
use mortarmq_shard::settings::Preset;
use mortarmq_shard::{Setting, State};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{ShardId, TopicIncarnation};
use mortarmq_util::Rng;

use crate::support::{CONNECTION, Rig, RigOptions};

const TOPICS: [&str; 4] = ["shop.tick", "shop.mail", "shop.old", "billing.tick"];
const OPTIONS: [Setting; 2] = [Setting::MaxAttempts, Setting::MaxLeases];

/// The tasks of one version of an app, by topic.
#[derive(Clone)]
struct Version {
    app: &'static str,
    tasks: BTreeMap<&'static str, NewDeclaration>,
}

fn task(settings: &[(Setting, u64)], interval_s: Option<u64>, has_on_dead: bool) -> NewDeclaration {
    let schedule = interval_s.map(|seconds| {
        let timing = Timing { cron: None, time_zone: None, interval_ms: Some(seconds * 1000) };
        Definition { timing, value: "{}".into(), ..Definition::default() }.into()
    });
    let settings = settings.iter().map(|(setting, value)| (setting.key().to_owned(), (*value).into())).collect();
    NewDeclaration { source: "tasks".into(), settings, schedule, has_on_dead, terms: String::new() }
}

/// Every version of `shop` has the same schedule in `shop.tick`. The last entry is the other app.
fn versions() -> [Version; 4] {
    let tick = |attempts| ("shop.tick", task(&[(Setting::MaxAttempts, attempts)], Some(5), false));
    let shop = |tasks: &[_]| Version { app: "shop", tasks: tasks.iter().cloned().collect() };
    let billing = ("billing.tick", task(&[(Setting::MaxLeases, 9)], Some(7), true));
    [
        shop(&[
            tick(1),
            ("shop.mail", task(&[(Setting::MaxAttempts, 2)], None, false)),
            ("shop.old", task(&[], Some(60), true)),
        ]),
        shop(&[tick(2), ("shop.mail", task(&[(Setting::MaxLeases, 3)], Some(30), true))]),
        shop(&[tick(3), ("shop.mail", task(&[], Some(40), false))]),
        Version { app: "billing", tasks: [billing].into() },
    ]
}

struct Worker {
    id: u64,
    version: Version,
    /// The second of every ten at which it sends its heartbeat.
    phase: u64,
}

struct Fleet {
    rig: Rig,
    workers: Vec<Worker>,
    started: u64,
    second: u64,
}

/// What the broker has for one task.
#[derive(Debug, PartialEq, Eq)]
struct InForce {
    settings: [u64; 2],
    interval_ms: Option<u64>,
    has_on_dead: bool,
}

impl Fleet {
    fn new() -> Self {
        let mut rig = Rig::start(&MemoryDisk::new(), RigOptions::DEFAULT).unwrap();
        rig.connect(CONNECTION);
        for topic in TOPICS {
            rig.declare_with(topic, 1, r#"{"preset": "jobs", "lease_ms": 7000}"#).unwrap();
        }
        Self { rig, workers: Vec::new(), started: 0, second: 0 }
    }

    fn state(&self) -> &State {
        self.rig.node.shard().state()
    }

    fn id(&self, topic: &str) -> TopicIncarnation {
        self.state().topic_by_name(topic).unwrap().0
    }

    fn start(&mut self, version: &Version) {
        self.started += 1;
        self.workers.push(Worker { id: self.started, version: version.clone(), phase: self.second % 10 });
        self.report(self.workers.len() - 1, true, false);
    }

    fn stop(&mut self, worker: usize) {
        self.report(worker, false, true);
        self.workers.remove(worker);
    }

    /// Does what the service does for one request of a worker.
    fn report(&mut self, worker: usize, is_starting: bool, is_stopping: bool) {
        let Worker { id, version: Version { app, tasks }, .. } = &self.workers[worker];
        let (app, tasks) = ((*app).to_owned(), tasks.clone());
        let rights = DeclarerRights { editor: Editor::default(), may_create: true, may_schedule: true };
        let served = tasks.iter().map(|(topic, task)| ServedTask {
            topic: self.id(topic),
            declaration: task.id(&app, &rights),
            source: task.source.clone(),
        });
        let (worker, tasks_of_shard) = (id.to_string(), served.collect());
        let heartbeat = WorkerHeartbeat {
            worker,
            app: app.clone(),
            tasks: tasks_of_shard,
            is_stopping,
            ..WorkerHeartbeat::default()
        };

        let reply = self.rig.admin(AdminOperation::Heartbeat(ShardId::ZERO, heartbeat)).unwrap().result;
        let Ok(QueryResponse::Heartbeat(reply)) = reply else { panic!("{reply:?}") };
        assert_eq!(reply.notices, [], "versions of one app are no rivals");

        let own = tasks.into_iter().filter(|(topic, _)| is_starting || reply.outdated.contains(&self.id(topic)));
        let own: Vec<_> = own.map(|(topic, task)| (topic.to_owned(), Some(task))).collect();
        for (topic, declaration) in own.into_iter().chain(reply.orphans.into_iter().map(|topic| (topic, None))) {
            let (app, rights) = (app.clone(), rights.clone());
            let request = DeclareTask { topic, app, declaration, rights, is_starting, ..DeclareTask::default() };
            self.rig.admin(AdminOperation::Declare(request.into())).unwrap().result.unwrap();
        }
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.pass(1);
            for worker in 0..self.workers.len() {
                if self.workers[worker].phase == self.second % 10 {
                    self.report(worker, false, false);
                    self.assert_nothing_live_is_missing();
                }
            }
        }
    }

    /// Lets time pass in which no worker reaches the node.
    fn pass(&mut self, seconds: u64) {
        self.second += seconds;
        self.rig.advance(seconds * 1000).unwrap();
    }

    /// The workers that have missed a heartbeat send it in any order.
    fn cut_off(&mut self, seconds: u64, random: &mut Rng) {
        self.pass(seconds);
        for worker in &mut self.workers {
            worker.phase = (self.second + 1 + random.below(2)) % 10;
        }
        self.run(2);
    }

    fn restart(&mut self, has_checkpoint: bool) {
        if has_checkpoint {
            self.rig.node.handle_checkpoint_request(self.rig.now);
            self.rig.pump().unwrap();
        }
        self.rig = Rig::start(&self.rig.disk, RigOptions { now: self.rig.now, ..RigOptions::DEFAULT }).unwrap();
    }

    fn in_force(&self, name: &str) -> InForce {
        let (id, topic) = self.state().topic_by_name(name).unwrap();
        assert_eq!(topic.settings.get(Setting::LeaseMs), 7000, "the operator's setting of {name}");
        InForce {
            settings: OPTIONS.map(|setting| topic.settings.get(setting)),
            interval_ms: self.state().recurring.get(name, "task").and_then(|it| it.definition.timing.interval_ms),
            has_on_dead: self.state().on_dead_group(id).is_some(),
        }
    }

    fn declared(&self, topic: &'static str) -> impl Iterator<Item = &NewDeclaration> {
        self.workers.iter().filter_map(move |worker| worker.version.tasks.get(topic))
    }

    fn assert_nothing_live_is_missing(&self) {
        for topic in TOPICS {
            let actual = self.in_force(topic);
            for task in self.declared(topic) {
                assert!(task.schedule.is_none() || actual.interval_ms.is_some(), "{topic} lacks its schedule");
                assert!(!task.has_on_dead || actual.has_on_dead, "{topic} lacks on_dead");
                for (setting, value) in OPTIONS.into_iter().zip(actual.settings) {
                    let is_reset = value == Preset::Jobs.value_of(setting);
                    assert!(!(is_reset && task.settings.contains_key(setting.key())), "{topic} lacks {setting:?}");
                }
            }
        }
    }

    /// Each value is one that a live worker declares, or the default if none does.
    fn assert_follows_survivors(&self, topic: &'static str) {
        fn assert_among(actual: u64, mut declared: Vec<u64>, default: u64, what: &str) {
            if declared.is_empty() {
                declared.push(default);
            }
            assert!(declared.contains(&actual), "{what} is {actual}, not one of {declared:?}");
        }

        let actual = self.in_force(topic);
        for (setting, value) in OPTIONS.into_iter().zip(actual.settings) {
            let declared = self.declared(topic).filter_map(|task| task.settings.get(setting.key())?.as_u64());
            assert_among(value, declared.collect(), Preset::Jobs.value_of(setting), setting.key());
        }
        let intervals = self.declared(topic).filter_map(|task| task.schedule.as_ref()?.timing.interval_ms);
        assert_among(actual.interval_ms.unwrap_or(0), intervals.collect(), 0, "the interval");
        assert_eq!(actual.has_on_dead, self.declared(topic).any(|task| task.has_on_dead), "on_dead of {topic}");
    }

    fn findings(&mut self) -> Vec<(String, String)> {
        let reply = self.rig.query(Query::TaskFindings { visible: None }).unwrap().result;
        let Ok(QueryResponse::TaskFindings(found)) = reply else { panic!("{reply:?}") };
        found.view.findings.into_iter().map(|finding| (finding.kind.to_string(), finding.topic.unwrap())).collect()
    }
}

fn deploy_at_random(seed: u64) {
    let (random, versions) = (&mut Rng::new(seed), versions());
    let mut fleet = Fleet::new();
    fleet.start(&versions[3]);
    fleet.start(&versions[0]);
    let billing = fleet.in_force("billing.tick");

    for _ in 0..30 {
        let worker = (!fleet.workers.is_empty()).then(|| random.below(fleet.workers.len() as u64) as usize);
        match (random.below(10), worker) {
            (0..2, Some(worker)) => fleet.stop(worker),
            (2, Some(worker)) => drop(fleet.workers.remove(worker)),
            (3, _) => fleet.restart(random.one_in(2)),
            (4, _) => fleet.cut_off(*random.pick(&[11, 25, 100]), random),
            (5, _) => {
                let before = TOPICS.map(|topic| fleet.in_force(topic));
                fleet.run(55);
                if fleet.workers.iter().any(|worker| worker.version.app == "shop") {
                    TOPICS[..3].iter().for_each(|topic| fleet.assert_follows_survivors(topic));
                } else {
                    assert_eq!(TOPICS.map(|topic| fleet.in_force(topic)), before, "a stopped fleet removes nothing");
                }
            }
            _ => fleet.start(random.pick(&versions)),
        }

        fleet.assert_nothing_live_is_missing();
        fleet.run(random.below(8));
        assert_eq!(fleet.in_force("billing.tick"), billing);
    }

    fleet.pass(1);
    let tick = fleet.state().recurring.get("shop.tick", "task").unwrap();
    assert_eq!((tick.published, tick.missed), (fleet.second / 5, 0), "every occurrence has its job");
    fleet.rig.node.shard().check();
}

#[test]
#[ignore = "slow"]
fn broker_ends_with_what_the_survivors_declare() {
    for seed in 0..40 {
        println!("seed {seed}");
        deploy_at_random(seed);
    }
}

#[test]
fn restart_of_an_old_version_does_not_overrule_a_newer_one() {
    let (mut fleet, versions) = (Fleet::new(), versions());
    for version in [0, 1, 0] {
        fleet.start(&versions[version]);
    }
    assert_eq!(fleet.in_force("shop.tick").settings, [2, 0]);
    assert_eq!(fleet.in_force("shop.mail"), InForce { settings: [2, 3], interval_ms: Some(30_000), has_on_dead: true });

    fleet.stop(1);
    fleet.run(10);
    assert_eq!(fleet.in_force("shop.mail"), InForce { settings: [2, 0], interval_ms: None, has_on_dead: false });
}

#[test]
fn operators_change_lasts_until_the_code_changes_that_value() {
    let (mut fleet, versions) = (Fleet::new(), versions());
    let set_attempts = |fleet: &mut Fleet| {
        let settings = [("max_attempts".to_owned(), 9.into())].into_iter().collect();
        fleet.rig.admin(AdminOperation::ChangeTopic { topic: "shop.mail".into(), settings }).unwrap().result.unwrap();
    };

    fleet.start(&versions[0]);
    set_attempts(&mut fleet);
    fleet.run(10);
    assert_eq!(fleet.in_force("shop.mail").settings[0], 9);
    fleet.start(&versions[0]);
    assert_eq!(fleet.in_force("shop.mail").settings[0], 9);

    let changed = task(&[(Setting::MaxAttempts, 4)], None, false);
    fleet.start(&Version { app: "shop", tasks: [("shop.mail", changed)].into() });
    assert_eq!(fleet.in_force("shop.mail").settings[0], 4);

    set_attempts(&mut fleet);
    (0..3).for_each(|_| fleet.stop(0));
    fleet.start(&versions[2]);
    assert_eq!(fleet.in_force("shop.mail").settings[0], 9);
}

#[test]
fn task_that_has_left_an_unnamed_app_keeps_its_schedule_and_gets_a_finding() {
    let mut fleet = Fleet::new();
    let unnamed = |topic| Version { app: "", tasks: [(topic, task(&[], Some(3600), false))].into() };
    fleet.start(&unnamed("shop.old"));
    fleet.start(&unnamed("shop.mail"));
    fleet.run(30);

    fleet.stop(0);
    fleet.run(10);
    assert_eq!(fleet.findings(), [], "the worker may be restarting");
    fleet.run(21);
    assert_eq!(fleet.findings(), [("orphan_schedule".to_owned(), "shop.old".to_owned())]);
}
