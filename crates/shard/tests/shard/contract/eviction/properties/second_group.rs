//! Once `default` has had a consumer, what a second group does or neglects never changes what `default` or its producers see.
//!
//! The same history runs with and without the second group. Apply version 4 tells them apart.

use mortarmq_delivery::JobState;
use mortarmq_shard::command::{Deliver, Settle};
use mortarmq_shard::{
    ChangeTopic, Command, Grant, SeekTarget, Setting, SettingsPatch, SettleItem, SettleKind, Take, Times,
};
use mortarmq_types::{MemberId, Partition};
use mortarmq_util::Rng;

use super::World;
use crate::contract::eviction::{TOPIC, create_group};

const DAY_MS: u64 = 86_400_000;

#[test]
#[ignore = "slow"]
fn second_group_changes_nothing() {
    for seed in 0..200 {
        assert_eq!(first_difference(seed, 5), None, "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn version_4_lets_it_interfere() {
    assert!((0..20).any(|seed| first_difference(seed, 4).is_some()));
}

fn first_difference(seed: u64, apply_version: u32) -> Option<String> {
    let mut worlds = [(); 2].map(|()| World::new(seed, apply_version));
    for world in &mut worlds {
        // The jitter of a backoff depends on the delivery id, which all groups draw from.
        let settings = SettingsPatch::of(vec![(Setting::RetryBackoffBaseMs, 0)]);
        world.run(&Command::ChangeTopic(ChangeTopic { topic: TOPIC, settings }));
        world.consume("default", &SettleKind::Ack);
    }

    let mut rng = Rng::stream(seed, 1);
    (0..60).find_map(|step| {
        worlds[1].use_second_group(&mut rng);
        let [alone, beside] = worlds.each_mut().map(|world| {
            world.use_queue();
            world.evict();
            world.view_of_queue()
        });
        (alone != beside).then(|| format!("step {step}: {alone:?} became {beside:?}"))
    })
}

impl World {
    fn use_queue(&mut self) {
        let rng = &mut self.history.rng;
        match rng.below(10) {
            0..5 => {
                let key = *rng.pick::<&[u8]>(&[b"", b"a", b"b"]);
                let times = Times { delay_ms: *rng.pick(&[0, 0, 200]), ttl_ms: 0 };
                self.history.publish_one(key, 10, times);
            }
            5..8 => {
                let kind = any_settle(rng);
                self.consume("default", &kind);
            }
            8 => {
                let settings =
                    SettingsPatch::of(vec![(Setting::MaxReady, rng.below(9)), (Setting::Overflow, rng.below(2))]);
                self.run(&Command::ChangeTopic(ChangeTopic { topic: TOPIC, settings }));
            }
            _ => self.history.now = self.history.now.after_ms(*rng.pick(&[400, 8 * DAY_MS])),
        }
    }

    fn use_second_group(&mut self, rng: &mut Rng) {
        let second = self.history.topic().groups.get("audit").copied();
        match (rng.below(30), second) {
            (0..3, _) => self.consume("audit", &any_settle(rng)),
            (3, Some(group)) => _ = self.run(&Command::SeekGroup { group, target: SeekTarget::Earliest }),
            (4, Some(group)) => _ = self.run(&Command::DeleteGroup { group }),
            _ => {}
        }
    }

    /// Takes a few messages, and settles them all alike.
    fn consume(&mut self, group: &str, kind: &SettleKind) {
        self.run(&create_group(group));
        let group = self.history.topic().groups[group];
        for partition in (0..self.history.topic().partitions.len()).map(Partition::from_index) {
            let member = MemberId::new(self.history.shard.state().commit_index.get());
            let grant = Grant::Take(Take { partition: Some(partition), ..Take::default() });
            let range = Some(self.history.range(partition));
            self.run(&Command::Deliver(Deliver { group, member, grant, max_messages: 2, range }));
        }

        for (partition, first_seq, first_delivery) in std::mem::take(&mut self.history.leases) {
            let items = vec![SettleItem { partition, first_seq, first_delivery, count: 1, kind: kind.clone() }];
            self.run(&Command::Settle(Settle { group, items }));
        }
    }

    /// The state of each confirmed message in `default`, and its counters.
    fn view_of_queue(&self) -> (Vec<JobState>, mortarmq_delivery::Counters) {
        let state = self.history.shard.state();
        let state_of = |&(partition, seq)| state.job(TOPIC, "default", partition, seq, self.history.now).unwrap().state;
        let counters = state.counters(&state.groups[&self.history.topic().groups["default"]]);
        (self.history.stored.keys().map(state_of).collect(), counters)
    }
}

fn any_settle(rng: &mut Rng) -> SettleKind {
    match rng.below(5) {
        0 => SettleKind::DeadLetter { error: String::new() },
        1 => SettleKind::Nack { delay_ms: 300, error: String::new() },
        _ => SettleKind::Ack,
    }
}
