//! Goal: any command that decodes applies without a panic and preserves the invariants (assertions are about the state, never
//! about a command's fields). Method: random commands drawn from few names and ids, so that they interact, with unusual
//! timestamps, boundary values and false index entries.
//!
//! `MORTARMQ_SEED=N` sets the first seed.

use mortarmq_shard::{Effect, Shard, Topic};
use mortarmq_types::{Epoch, Seq};
use mortarmq_util::Rng;

use crate::random::{batch, first_seed};

#[test]
#[ignore = "slow"]
fn any_command_that_decodes_applies_without_panic_and_the_invariants_hold() {
    let (mut trimmed, mut held_back, mut copies) = (0, 0, 0);
    for seed in first_seed()..first_seed() + 600 {
        let mut random = Rng::new(seed);
        let mut shard = Shard::default();
        let mut time: u64 = 0;
        for _ in 0..60 {
            let bytes = batch(&mut random, &mut time, shard.state());
            let twin = shard.clone().apply(bytes.clone(), Epoch::new(1)).expect("these commands decode");
            let applied = shard.apply(bytes, Epoch::new(1)).expect("these commands decode");
            assert_eq!(twin.effects, applied.effects, "seed {seed}: apply is a function of state and batch");
            shard.check();
            copies += applied.effects.iter().filter(|effect| matches!(effect, Effect::Feed(_))).count();
            let state = shard.state();
            let kept = |topic: &Topic| topic.partitions.iter().any(|partition| partition.kept.first_seq > Seq::FIRST);
            trimmed += u32::from(state.topics.values().any(|topic| kept(topic)));
            let below = |seq: Seq, topic, number: usize| seq < state.topics[&topic].partitions[number].kept.first_seq;
            held_back += u32::from(state.groups.values().any(|group| {
                let mut partitions = group.partitions.made();
                partitions.any(|(at, found)| found.lowest_offered().is_some_and(|seq| below(seq, group.topic, at)))
            }));
        }
    }
    assert!(trimmed > 200 && held_back > 3, "retention is hardly reached: {trimmed} states, {held_back} with a lease");
    assert!(copies > 200, "links hardly copy: {copies} times");
}
