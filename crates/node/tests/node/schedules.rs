//! Schedules on one node: outages, clock changes, a full disk, restarts and limits.

use mortarmq_node::{
    AdminOperation, CatalogChange, DiskState, ErrorCode, Failure, Now, Query, QueryResponse, ScheduleChange,
    ScheduleSelection,
};
use mortarmq_shard::command::Editor;
use mortarmq_shard::recurring::{Definition, Timing};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{Partition, Seq, TopicIncarnation, WallTime};

use crate::support::{CONNECTION, Rig, RigOptions};

const HOUR_S: u64 = 3600;
const EVERY_SECOND: Timing = Timing { cron: None, time_zone: None, interval_ms: Some(1000) };

/// A node whose topic `jobs` has the schedule `tick`.
struct Scheduled {
    rig: Rig,
    topic: TopicIncarnation,
    start: WallTime,
}

impl Scheduled {
    fn new(options: RigOptions, timing: Timing) -> Self {
        let mut rig = Rig::start(&MemoryDisk::new(), options).unwrap();
        rig.connect(CONNECTION);
        let topic = rig.declare("jobs", 1).unwrap();

        let mut node = Self { rig, topic, start: options.now.wall };
        node.set("tick", timing).unwrap();
        node
    }

    fn set(&mut self, name: &str, timing: Timing) -> Result<QueryResponse, Failure> {
        self.rig.admin(self.setting(name, timing)).unwrap().result
    }

    /// Sets a thousand in each commit.
    fn set_many(&mut self, thousands: u64, timing: &Timing) {
        for thousand in 0..thousands {
            for number in (1 + thousand * 1000..).take(1000) {
                let setting = self.setting(&number.to_string(), timing.clone());
                self.rig.node.handle_admin(self.rig.now, u64::MAX - number, setting);
            }
            self.rig.pump().unwrap();
        }
    }

    fn setting(&self, name: &str, timing: Timing) -> AdminOperation {
        let definition = Definition { timing, value: "1".into(), ..Definition::default() }.into();
        let change = ScheduleChange::Set { editor: Editor::default(), definition, schema_version: 0 };
        AdminOperation::Catalog(CatalogChange::Schedule { topic: self.topic, name: name.to_owned(), change })
    }

    /// For each message, its occurrence in seconds since the start, and the number of missed ones.
    fn messages(&mut self) -> Vec<(u64, u64)> {
        let mut messages = Vec::new();
        loop {
            let from = Seq::FIRST.plus(messages.len() as u64);
            let peek = Query::Peek { topic: "jobs".to_owned(), partition: Partition::ZERO, from, max: 1000 };
            let Ok(QueryResponse::Peek(page)) = self.rig.query(peek).unwrap().result else { panic!("no page") };
            if page.messages.is_empty() {
                break;
            }
            messages.extend(page.messages);
        }

        let number = |value: &[u8]| str::from_utf8(value).unwrap().parse::<u64>().unwrap();
        let seconds = |value: &[u8]| (number(value) - self.start.get()) / 1000;
        messages.iter().map(|it| (seconds(&it.headers[1].1), number(&it.headers[2].1))).collect()
    }

    fn blocked(&mut self) -> String {
        let query = Query::Schedules(ScheduleSelection { limit: 1, ..ScheduleSelection::default() });
        let Ok(QueryResponse::Schedules(mut list)) = self.rig.query(query).unwrap().result else { panic!("no list") };
        list.schedules.remove(0).blocked.unwrap_or_default()
    }

    /// Sets the wall clock to this many seconds after the start, and holds it there for some ticks.
    fn set_clock(&mut self, seconds: u64) {
        for _ in 0..20 {
            self.rig.now =
                Now { monotonic: self.rig.now.monotonic.after_ms(50), wall: self.start.after_ms(seconds * 1000) };
            self.rig.node.handle_tick(self.rig.now);
            self.rig.pump().unwrap();
        }
    }
}

fn cron(expression: &str) -> Timing {
    Timing { cron: Some(expression.to_owned()), time_zone: Some("Europe/Berlin".to_owned()), interval_ms: None }
}

#[test]
fn identical_schedule_keeps_its_phase() {
    let mut node = Scheduled::new(RigOptions::DEFAULT, EVERY_SECOND);
    node.rig.advance(999).unwrap();
    assert_eq!(node.messages(), []);

    let before = node.rig.node.shard().state().recurring.clone();
    node.set("tick", EVERY_SECOND).unwrap();
    assert_eq!(node.rig.node.shard().state().recurring, before);

    node.rig.advance(2100).unwrap();
    assert_eq!(node.messages(), [(1, 0), (2, 0), (3, 0)]);
}

#[test]
fn retiming_reports_overdue_occurrences() {
    let mut node = Scheduled::new(RigOptions::DEFAULT, EVERY_SECOND);
    let limit = |node: &mut Scheduled, max_ready: u64| {
        let settings = [("max_ready".to_owned(), max_ready.into())].into_iter().collect();
        node.rig.admin(AdminOperation::ChangeTopic { topic: "jobs".to_owned(), settings }).unwrap().result.unwrap();
    };

    limit(&mut node, 0);
    node.rig.advance(8000).unwrap();
    node.set("tick", Timing { interval_ms: Some(2000), ..EVERY_SECOND }).unwrap();
    node.rig.node.handle_checkpoint_request(node.rig.now);
    node.rig.pump().unwrap();
    node.rig = Rig::start(&node.rig.disk, RigOptions { now: node.rig.now, ..RigOptions::DEFAULT }).unwrap();

    limit(&mut node, 10);
    node.rig.advance(4100).unwrap();
    assert_eq!(node.messages(), [(10, 8), (12, 0)]);
}

#[test]
fn equal_definition_tells_a_stranger_nothing() {
    let mut node = Scheduled::new(RigOptions::DEFAULT, EVERY_SECOND);
    let definition = node.rig.node.shard().state().recurring.get("jobs", "tick").unwrap().definition.clone();

    let editor = Editor { name: "stranger".to_owned(), is_manager: false };
    let change = ScheduleChange::Set { editor, definition, schema_version: 0 };
    let change = CatalogChange::Schedule { topic: node.topic, name: "tick".to_owned(), change };
    let failure = node.rig.admin(AdminOperation::Catalog(change)).unwrap().result.unwrap_err();
    assert_eq!(failure.code, ErrorCode::Forbidden);
}

#[test]
fn one_message_covers_ten_years() {
    let outage_s = 3650 * 24 * HOUR_S;
    for (timing, checkpoint_after_bytes) in [(EVERY_SECOND, 1 << 30), (cron("* * * * * *"), 1)] {
        let options = RigOptions { checkpoint_after_bytes, ..RigOptions::DEFAULT };
        let mut node = Scheduled::new(options, timing);
        node.rig.advance(2000).unwrap();

        let now = Now { wall: node.start.after_ms(outage_s * 1000), ..options.now };
        node.rig = Rig::start(&node.rig.disk, RigOptions { boot: 2, now, ..options }).unwrap();
        node.set_clock(outage_s);
        node.set_clock(outage_s + 1);
        assert_eq!(node.messages(), [(1, 0), (2, 0), (outage_s, outage_s - 3), (outage_s + 1, 0)]);
    }
}

#[test]
fn daylight_saving_changes() {
    // Local midnight on March 28 and on October 31, 2027.
    for (midnight_s, expression, hours) in [
        (1_806_188_400, "0 2 * * *", vec![2, 25]),
        (1_824_933_600, "0 2 * * *", vec![2, 27]),
        (1_806_188_400, "0 * * * *", (1..=27).collect()),
        (1_824_933_600, "0 * * * *", (1..=27).collect()),
    ] {
        let now = Now { wall: WallTime::new(midnight_s * 1000), ..RigOptions::DEFAULT.now };
        let mut node = Scheduled::new(RigOptions { now, ..RigOptions::DEFAULT }, cron(expression));
        for hour in 1..=27 {
            node.set_clock(hour * HOUR_S);
        }

        assert_eq!(node.messages(), Vec::from_iter(hours.iter().map(|hour| (hour * HOUR_S, 0))), "{expression}");
    }
}

#[test]
fn clock_set_back_repeats_nothing() {
    let mut node = Scheduled::new(RigOptions::DEFAULT, EVERY_SECOND);
    node.set_clock(100);
    node.set_clock(40);
    assert!(node.blocked().contains("clock is 60 s behind"));

    node.set("tick", cron("* * * * * *")).unwrap();
    for seconds in [41, 100, 101] {
        node.set_clock(seconds);
    }
    assert_eq!(node.messages(), [(100, 99), (101, 0)]);
    assert_eq!(node.blocked(), "");
}

#[test]
fn reset_restarts_only_a_schedule_that_is_ahead() {
    let mut node = Scheduled::new(RigOptions::DEFAULT, EVERY_SECOND);
    let reset = |node: &mut Scheduled| {
        let change = ScheduleChange::Reset(Editor::default());
        let change = CatalogChange::Schedule { topic: node.topic, name: "tick".to_owned(), change };
        node.rig.admin(AdminOperation::Catalog(change)).unwrap().result.unwrap();
    };

    node.set_clock(1000);
    node.set_clock(995);
    reset(&mut node);
    node.set_clock(996);
    assert_eq!(node.messages(), [(1000, 999)], "a small skew repeats nothing");

    node.set_clock(40);
    reset(&mut node);
    node.set_clock(41);
    assert_eq!((node.messages(), node.blocked()), (vec![(1000, 999), (41, 0)], String::new()));
}

#[test]
fn low_disk_reports_the_gap() {
    let mut node = Scheduled::new(RigOptions::DEFAULT, EVERY_SECOND);
    node.rig.node.handle_disk(node.rig.now, DiskState { is_low: true, ..DiskState::default() });
    let position = node.rig.node.position();
    node.rig.advance(5000).unwrap();
    assert!(node.blocked().contains("disk is nearly full"));
    assert_eq!(node.rig.node.position(), position, "nothing is proposed");

    node.rig.node.handle_disk(node.rig.now, DiskState::default());
    node.rig.advance(1000).unwrap();
    assert_eq!(node.messages(), [(5, 4), (6, 0)]);
}

#[test]
fn delay_child_waits_for_detach() {
    let mut node = Scheduled::new(RigOptions::DEFAULT, EVERY_SECOND);
    let parent = node.rig.declare("parent", 1).unwrap();
    let position = node.rig.admin(crate::links::attach(parent, node.topic, 1000)).unwrap().position;
    node.rig.advance(5000).unwrap();
    assert!(node.blocked().contains("delay"));
    assert_eq!(node.rig.node.position(), position, "nothing is proposed");

    node.rig.admin(AdminOperation::Catalog(CatalogChange::Detach { parent, child: node.topic })).unwrap();
    node.rig.advance(1000).unwrap();
    assert_eq!(node.messages(), [(5, 4), (6, 0)]);
}

#[test]
#[ignore = "slow"]
fn more_schedules_than_one_scan_visits_publish_once() {
    let mut node = Scheduled::new(RigOptions::DEFAULT, EVERY_SECOND);
    node.set_many(3, &EVERY_SECOND);

    node.set_clock(1);
    assert_eq!(node.messages(), [(1, 0); 3001]);
}

#[test]
#[ignore = "slow"]
fn many_blocked_schedules_delay_no_other() {
    let mut node = Scheduled::new(RigOptions::DEFAULT, EVERY_SECOND);
    node.topic = node.rig.declare_with("full", 1, r#"{"max_ready": 0}"#).unwrap();
    node.set_many(20, &Timing { interval_ms: Some(1001), ..EVERY_SECOND });

    // The blocked ones are new once, and then take two seconds to visit.
    (1..12).for_each(|second| node.set_clock(second));
    assert!(node.messages().ends_with(&[(7, 0), (8, 0), (9, 0), (10, 0), (11, 0)]), "{:?}", node.messages());

    let Ok(QueryResponse::Stats(stats)) = node.rig.query(Query::Stats { topic: None }).unwrap().result else {
        panic!("no stats")
    };
    let rows = &stats.topics.iter().find(|row| row.topic == "full").unwrap().schedules;
    assert_eq!(rows.iter().map(|row| row.blocked.is_some()).collect::<Vec<_>>(), [true; 10]);
}
