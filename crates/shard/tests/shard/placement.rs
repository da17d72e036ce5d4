//! Goal: commands about shards keep the invariants among any others, and a mirror that applies changes equals its shard. Method:
//! add them to the random batches.

use bytes::BytesMut;
use mortarmq_shard::command::PlacementCommand;
use mortarmq_shard::family::{Entity, Family, Key};
use mortarmq_shard::lineage::Lineage;
use mortarmq_shard::overview::Changes;
use mortarmq_shard::placement::plan::{Goal, PlanCommand, Step};
use mortarmq_shard::placement::{Instruction, MoveTarget, NewMove, Permit};
use mortarmq_shard::{BatchBuilder, BatchTime, Command, Overview, Shard, State};
use mortarmq_types::{ClusterTime, Epoch, NodeId, ShardId, TopicIncarnation, WallTime};
use mortarmq_util::Rng;

use crate::random::{batch, first_seed};

#[test]
#[ignore = "slow"]
fn mirrors_and_snapshots_follow_random_placement() {
    let mut placed = 0;
    for seed in first_seed()..first_seed() + 200 {
        let mut random = Rng::new(seed);
        let mut shard = Shard::default();
        let mut time = 0;
        let mut sent = Overview::default();
        let mut mirror = Overview::default();

        for version in 1..=60 {
            let bytes = batch(&mut random, &mut time, shard.state());
            shard.apply(bytes, Epoch::new(1)).unwrap();
            if version > seed % 80 {
                apply_placement(&mut shard, &mut random, time);
            }
            shard.check();

            if random.coin() {
                let current = Overview::of(shard.state(), version);
                assert!(mirror.apply(Changes::decode(&current.changes_since(&sent).encode()).unwrap()));
                assert_eq!(mirror, current, "seed {seed}");
                sent = current;
            }
        }

        let mut bytes = BytesMut::new();
        shard.snapshot().encode(&mut bytes);
        let restored = Shard::from_snapshot(bytes.freeze()).unwrap();
        assert_eq!(Overview::of(restored.state(), 0), Overview::of(shard.state(), 0), "seed {seed}");
        placed += shard.state().placement.topics().filter(|row| row.since > 0).count();
    }
    assert!(placed > 20, "the table is hardly used: {placed} rows");
}

fn apply_placement(shard: &mut Shard, random: &mut Rng, time: u64) {
    let mut builder = BatchBuilder::default();
    for _ in 0..3 {
        builder.add(&Command::Placement(Box::new(command(random, shard.state()))));
    }

    let stamp = BatchTime { time: ClusterTime::new(time), gap_ms: 0, wall: WallTime::ZERO };
    shard.apply(builder.close(stamp), Epoch::new(1)).unwrap();
}

fn command(random: &mut Rng, state: &State) -> PlacementCommand {
    let shard = ShardId::new(random.below(3) as u32);
    let node = NodeId::new(random.below(2) as u16);
    let name = (*random.pick(&["a", "b", "A", "orders", "$dlq.a", ""])).to_owned();
    let id = TopicIncarnation::new(random.below(12));

    match random.below(22) {
        0 => PlacementCommand::AddShard([node].into()),
        1 => PlacementCommand::Register(shard, node, 1 + random.below(3) as u32),
        2 => PlacementCommand::Open(shard),
        3 | 4 => PlacementCommand::Place(name, vec![shard]),
        5 => PlacementCommand::Confirm(shard, random.below(4)),
        6 => PlacementCommand::Forget(state.placement.topic(&name).cloned().into_iter().collect()),
        7 => PlacementCommand::Revoke(vec![(name, id)]),
        8 | 9 if let Some(row) = state.placement.shards().get(&shard) => {
            PlacementCommand::Follow(row.confirmed, row.instructions.clone())
        }
        10 => PlacementCommand::MoveReplica(shard, node, NodeId::new(random.below(3) as u16)),
        11 => PlacementCommand::Retire(shard, node, random.below(8)),
        12 => PlacementCommand::BeginMove(NewMove {
            key: Key::Name(name),
            to: MoveTarget::Shard(shard),
            unties: random.coin(),
        }),
        13 => PlacementCommand::CommitMove(
            random.below(3).into(),
            Family([Entity::Topic(id), Entity::Exchange(name.into())].into()),
        ),
        14 => PlacementCommand::AbortMove(random.below(3).into(), name),
        15 => {
            let steps = [
                Step::Replica { shard, from: node, to: NodeId::new(2) },
                Step::Family { key: Key::Name(name), from: ShardId::ZERO, to: shard, bytes: 0 },
            ];
            let goal = *random.pick(&[Goal::Balance, Goal::Remove(shard)]);
            PlacementCommand::Plan(PlanCommand::Start(goal, steps[random.below(3) as usize..].to_vec()))
        }
        16..=18 => PlacementCommand::Plan(PlanCommand::Advance(state.placement.plan().actions)),
        19 if random.one_in(4) => PlacementCommand::Recover(shard, node),
        19 if random.one_in(4) => PlacementCommand::Rejoin(mortarmq_shard::command::Rejoin {
            replica: (node, 1),
            lineage: lineage(random),
            applied: 1 + random.below(8),
            recovery: random.below(3) as u8,
            random: random.next_u64(),
        }),
        19 if random.coin() => PlacementCommand::AddReplica(shard, node),
        19 if random.one_in(4) => PlacementCommand::Restore(node, 1, lineage(random)),
        _ => {
            let permit = Permit { name, id, dead_letters: id.next() };
            let instructions = [Instruction::Lineage(lineage(random)), Instruction::Permit(permit)];
            PlacementCommand::Follow(state.applied_placement.applied, vec![random.pick(&instructions).clone()])
        }
    }
}

fn lineage(random: &mut Rng) -> Lineage {
    let none = std::collections::BTreeMap::<u64, u64>::new();
    let generations: Vec<_> = (0..random.below(3))
        .map(|_| ([random.below(2) as u8; 16], 1 + random.below(999), random.below(9), random.below(3), &none, &none))
        .collect();
    rmp_serde::from_slice(&rmp_serde::to_vec(&generations).unwrap()).unwrap()
}
